//! A consumer group on the node that dispatches it: its waiting consumers, the records to read, and its progress
//! commits.
//!
//! Each commit is conditional on the previous one, and a dispatcher stops when its commit fails, so a group has only
//! one dispatcher. While the log is unreachable, a replica dispatches to its own consumers, including the records in
//! its outbox, and commits nothing (see [`provisional`]).
//!
//! On each turn, the host calls [`handle_pull`](GroupDispatcher::handle_pull) and [`offer`](GroupDispatcher::offer) for
//! all inputs, calls [`expire`](GroupDispatcher::expire), moves the [dead letters](GroupDispatcher::dead), calls
//! [`dispatch`](GroupDispatcher::dispatch) and [`publish`](GroupDispatcher::publish), performs any commit that the
//! dispatch requested, and finally calls [`answer`](GroupDispatcher::answer).

use primer_core::queue::Credit;

use super::{
    GROUP, LocalLog, ProvisionalHistory,
    dispatcher::{DeadRecordReason, DispatchedRecord, RecordDispatcher},
    encoded::{self, EncodedRecord},
    limits::{BEAT_MS, GROUP_IDLE_MS, GROUPS_MAX, TICK_MS},
    provisional::{self, ProvisionalGroup},
    query::{LogDispatch, LogVerdict, Pull, QueryAnswer},
    wire::{Bytes, GroupProgress, Message as _, MetadataEntry, PutRequest},
};
use crate::limits::PROCESS_STALL_MS;

/// Separates the name from the filter in a group key. Names never contain this character.
const SEPARATOR: char = '+';

/// The dispatcher of one group, together with its waiting consumers. `A` identifies the recipient of an answer.
#[derive(Debug)]
pub struct GroupDispatcher<A> {
    /// The group key: name and filter.
    group: String,
    dispatcher: RecordDispatcher<LogDispatch>,
    store: ProgressStore,
    commit_at_ms: u64,
    /// Earliest time for the next attempt to move dead letters.
    bury_at_ms: u64,
    /// When the dispatcher stops for being idle.
    idle_at_ms: u64,
    /// The time just before the last commit, so that consumers waiting on a slow commit are not considered silent.
    listened_ms: u64,
    /// After a process stall, no lease expires before this time.
    grace_end_ms: Option<u64>,
    /// Number of missing records immediately before the next one.
    skipped: u64,
    /// The trim point when the dispatcher started.
    first: u64,
    /// See [`GroupProgress::replays_below`].
    replays_below: u64,
    waiting: Vec<PendingPull<A>>,
}

/// Where a group's progress is stored.
#[derive(Debug)]
enum ProgressStore {
    /// In the log, whose current entry is this value.
    Log(Bytes),
    /// In this node's memory, for a provisional dispatcher. Valid as long as the progress there still names this
    /// writer.
    Memory { writer: u64 },
}

#[derive(Debug)]
struct PendingPull<A> {
    consumer: u64,
    wants_records: bool,
    until_ms: u64,
    asker: A,
}

/// Where a dispatcher reads its next records from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordSource {
    /// The log, starting at this offset.
    Log(u64),
    /// The outbox, starting at this offset.
    Outbox(u64),
}

/// Records that have been dispatched but not yet delivered.
#[derive(Debug)]
#[must_use = "consumers keep waiting unless the records are delivered"]
pub struct DispatchRound {
    hands: Vec<Vec<DispatchedRecord<LogDispatch>>>,
    /// What must be saved before the records are delivered.
    pub save: ProgressSave,
}

/// Whether a group's progress needs to be saved after a dispatch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProgressSave {
    /// No verdicts are waiting to be committed.
    Kept,
    /// The progress will be committed on a later turn.
    Deferred,
    /// The host must commit this change, and stop the dispatcher if the commit fails.
    Commit(PutRequest),
}

impl<A> GroupDispatcher<A> {
    /// Starts dispatching a group at the head from its [committed entry](LocalLog::group_entry). `writer` is a random
    /// ID.
    #[must_use]
    pub fn at_head(log: &LocalLog, group: &str, entry: Bytes, writer: u64) -> Self {
        let progress = GroupProgress { writer, ..GroupProgress::decode(&*entry).unwrap_or_default() };
        Self::new(log, group, progress, ProgressStore::Log(entry))
    }

    /// Starts dispatching a group provisionally, or returns `None` if the group must wait for the log. The dispatcher
    /// resumes where the previous one stopped, unless the log has advanced since. `if_new` is the progress to use if
    /// the log does not know the group.
    pub fn provisional(
        now_ms: u64,
        log: &mut LocalLog,
        group: &str,
        if_new: &GroupProgress,
        random: impl FnOnce() -> u64,
    ) -> Option<Self> {
        let from_provisional = log.current_provisional(now_ms, group).map(|known| known.progress.clone());
        let from_log = || log.groups.get(group).and_then(|entry| GroupProgress::decode(&**entry).ok());
        let progress = from_provisional.or_else(from_log).unwrap_or_else(|| if_new.clone());
        let has_capacity = log.provisional.groups.len() < GROUPS_MAX || log.provisional.has_group(group);
        if !log.is_provisional(now_ms) || !has_capacity || progress.is_at_most_once {
            return None;
        }
        // The head may be dispatching all of the log's records on the other side of a partition.
        let writer = random();
        let progress = GroupProgress { writer, horizon: log.committed.offset, ..progress };
        let dispatcher = Self::new(log, group, progress.clone(), ProgressStore::Memory { writer });
        let last = log.provisional.groups.remove(group);
        let has_overtaken = last.as_ref().is_some_and(|last| last.has_overtaken);
        let earlier = last.and_then(ProvisionalGroup::into_earlier);
        let new = ProvisionalGroup { base: log.committed, progress, earlier, has_overtaken };
        log.provisional.groups.insert(group.to_owned(), new);
        Some(dispatcher)
    }

    fn new(log: &LocalLog, group: &str, progress: GroupProgress, store: ProgressStore) -> Self {
        Self {
            group: group.to_owned(),
            replays_below: progress.replays_below,
            dispatcher: RecordDispatcher::new(progress, log.committed.offset),
            store,
            commit_at_ms: 0,
            bury_at_ms: 0,
            idle_at_ms: 0,
            listened_ms: 0,
            grace_end_ms: None,
            skipped: 0,
            first: log.first,
            waiting: Vec::new(),
        }
    }

    /// Applies a consumer's verdicts and queues the consumer to wait for records. `credit` and `deliveries_max` come
    /// from the log's definition.
    pub fn handle_pull(&mut self, now_ms: u64, pull: Pull, credit: Credit, deliveries_max: u32, asker: A) {
        let consumer = pull.consumer;
        let wants_records = pull.prefetch > 0;
        self.dispatcher.set_deliveries_max(deliveries_max);
        self.dispatcher.record_activity(now_ms, consumer, wants_records.then_some(credit));
        self.idle_at_ms = now_ms + GROUP_IDLE_MS;
        for verdict in pull.verdicts {
            self.on_verdict(now_ms, verdict);
        }
        if pull.has_left {
            self.dispatcher.leave(now_ms, consumer);
        }
        self.waiting.retain(|waiter| waiter.consumer != consumer || !pull.is_closed);
        let until_ms = if wants_records { now_ms + BEAT_MS } else { 0 };
        self.waiting.push(PendingPull { consumer, wants_records, until_ms, asker });
    }

    /// See [`RecordDispatcher::set_ordering`].
    pub fn set_ordering(&mut self, is_by_key: bool, key_of: impl Fn(&EncodedRecord) -> Option<u64>) {
        self.dispatcher
            .set_ordering(is_by_key, |dispatch| key_of(&(dispatch.offset, dispatch.unix_ms, dispatch.record.clone())));
    }

    /// Skips the records before `next`, `missing` of which no longer exist.
    pub fn skip(&mut self, next: u64, missing: u64) {
        self.dispatcher.skip_to(next);
        self.skipped += missing;
    }

    /// Adds a record to the window if it is the next one the group needs. `key_of` returns the hash of its ordering
    /// key.
    pub fn offer(
        &mut self,
        row: &EncodedRecord,
        past: ProvisionalHistory,
        key_of: impl FnOnce(&EncodedRecord) -> Option<u64>,
    ) {
        let (offset, unix_ms, ref record) = *row;
        // Provisional offsets have gaps.
        if provisional::is_offset(offset) && self.dispatcher.wanted().is_some_and(|wanted| wanted < offset) {
            self.dispatcher.skip_to(offset);
        }
        if self.dispatcher.wanted() != Some(offset) {
            return;
        }
        if (past.is_done && offset >= self.replays_below) || !encoded::is_wanted(split_key(&self.group).1, record) {
            return self.dispatcher.skip_to(offset + 1);
        }
        let dispatch = LogDispatch {
            offset,
            unix_ms,
            record: Bytes::copy_from_slice(record), // a slice would keep its whole block in memory
            skipped: std::mem::take(&mut self.skipped),
            is_doubtful: past.was_provisional,
            ..LogDispatch::default()
        };
        self.dispatcher.offer(offset, key_of(row), record.len(), dispatch);
    }

    /// Expires overdue leases.
    pub fn expire(&mut self, now_ms: u64) {
        // After a stall, keep all leases until the answers have been read. Leases still expire if every turn is slow.
        let was_stalled = now_ms > self.listened_ms + TICK_MS + PROCESS_STALL_MS;
        if was_stalled && self.grace_end_ms.is_none() {
            self.grace_end_ms = Some(now_ms + PROCESS_STALL_MS);
        }
        if self.grace_end_ms.is_none_or(|end_ms| now_ms >= end_ms) {
            self.grace_end_ms = None;
            self.dispatcher.expire(now_ms, self.listened_ms);
        }
        self.listened_ms = now_ms;
    }

    /// Handles the dead-letter queue's response. A record is only acknowledged once that queue has it, so a crash in
    /// between duplicates the record rather than losing it.
    pub fn handle_dead_letter_result(&mut self, now_ms: u64, offset: u64, is_accepted: bool) {
        if is_accepted {
            self.dispatcher.acknowledge(now_ms, offset);
        } else {
            self.bury_at_ms = now_ms + BEAT_MS;
        }
    }

    /// Removes the consumers that have stopped waiting.
    pub fn retain_waiters(&mut self, is_waiting: impl Fn(&A) -> bool) {
        self.waiting.retain(|waiter| is_waiting(&waiter.asker));
    }

    /// Dispatches records to the waiting consumers. If `is_flushing` is set, the commit is never deferred.
    pub fn dispatch(&mut self, now_ms: u64, is_flushing: bool) -> DispatchRound {
        let consumers: Vec<u64> =
            self.waiting.iter().filter(|waiter| waiter.wants_records).map(|waiter| waiter.consumer).collect();
        for consumer in &consumers {
            self.dispatcher.record_activity(now_ms, *consumer, None);
        }
        let (hands, must_commit) = self.dispatcher.dispatch(now_ms, &consumers);
        let is_urgent = must_commit || self.dispatcher.consumers() == 0 || is_flushing;
        DispatchRound { hands, save: self.save_group_progress(now_ms, is_urgent) }
    }

    /// Returns the answers for a round whose progress has been saved. Consumers that received no records keep waiting
    /// for a while.
    ///
    /// # Panics
    /// Panics if consumers were added or removed since the dispatch.
    pub fn answer(&mut self, now_ms: u64, round: DispatchRound) -> Vec<(A, QueryAnswer)> {
        let mut hands = round.hands.into_iter();
        let mut answers = Vec::new();
        for waiter in std::mem::take(&mut self.waiting) {
            let hand = if waiter.wants_records { hands.next().expect("each consumer has a batch") } else { Vec::new() };
            if hand.is_empty() && now_ms < waiter.until_ms {
                self.waiting.push(waiter);
                continue;
            }
            let dispatches = hand.into_iter().map(|DispatchedRecord { record, attempts, is_doubtful }| LogDispatch {
                attempt: attempts.number(),
                unanswered: attempts.unanswered,
                is_doubtful: is_doubtful || record.is_doubtful,
                ..record
            });
            answers.push((waiter.asker, QueryAnswer { dispatches: dispatches.collect(), ..QueryAnswer::default() }));
        }
        assert!(hands.next().is_none(), "each batch must have a consumer");
        answers
    }

    /// Publishes the state after a dispatch to the log: the consumer count at the head, or otherwise the provisional
    /// progress.
    pub fn publish(&mut self, log: &mut LocalLog) {
        let ProgressStore::Memory { writer } = self.store else {
            log.consumers.insert(self.group.clone(), self.dispatcher.consumers() as u32);
            return;
        };
        if let Some(own) = log.provisional.groups.get_mut(&self.group).filter(|own| own.progress.writer == writer) {
            own.progress = self.dispatcher.progress();
        }
    }

    /// Records that the dispatcher has stopped. The host must call this before starting another dispatcher for the
    /// group.
    pub fn end(&self, log: &mut LocalLog) {
        if !self.is_provisional() {
            log.consumers.remove(&self.group);
        }
    }

    /// Returns false once the dispatcher must stop because another one may have started.
    #[must_use]
    pub fn is_responsible(&self, log: &LocalLog) -> bool {
        // With no consumers, there is no point in keeping a window of records that retention has removed.
        let is_current = self.dispatcher.consumers() > 0 || log.first == self.first;
        let is_owner = match &self.store {
            ProgressStore::Log(entry) => log.is_head && log.groups.get(&self.group) == Some(entry),
            ProgressStore::Memory { writer } => {
                log.provisional.groups.get(&self.group).is_some_and(|known| known.progress.writer == *writer)
            }
        };
        is_current && is_owner && !log.is_deleted
    }

    /// Returns true if no consumer has pulled for a while and stopping would not lose any record's delay.
    #[must_use]
    pub fn is_idle(&self, now_ms: u64) -> bool {
        now_ms >= self.idle_at_ms && !self.dispatcher.has_delayed(now_ms)
    }

    /// Returns where to read the next records from, or `None` if the dispatcher needs none right now. While the node
    /// `lacks_memory`, a dispatcher that already holds records waits.
    #[must_use]
    pub fn wanted(&self, now_ms: u64, log: &LocalLog, lacks_memory: bool) -> Option<RecordSource> {
        let has_capacity = self.dispatcher.is_half_empty() && (self.dispatcher.bytes() == 0 || !lacks_memory);
        let offset = self.dispatcher.wanted().filter(|_| has_capacity && self.dispatcher.consumers() > 0)?;
        if !self.is_provisional() {
            return Some(RecordSource::Log(offset));
        }
        // If the log has advanced, its new records must come before those in the outbox.
        let is_current = log.provisional.groups.get(&self.group)?.base == log.committed && log.is_provisional(now_ms);
        is_current.then_some(if offset < log.committed.offset {
            RecordSource::Log(offset)
        } else {
            RecordSource::Outbox(offset)
        })
    }

    /// Returns the records that are due to be dead-lettered, each with its number of failed deliveries.
    pub fn dead(&self, now_ms: u64) -> impl Iterator<Item = (&LogDispatch, &DeadRecordReason, u32)> {
        self.dispatcher.dead().filter(move |_| now_ms >= self.bury_at_ms)
    }

    /// Returns the group key, which combines the group's name and filter.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.group
    }

    /// Returns true if the dispatcher commits nothing and continues into the outbox.
    #[must_use]
    pub const fn is_provisional(&self) -> bool {
        matches!(self.store, ProgressStore::Memory { .. })
    }

    /// Returns the total size of the records held in memory, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.dispatcher.bytes()
    }

    fn on_verdict(&mut self, now_ms: u64, answer: LogVerdict) {
        let kind = answer.kind();
        let LogVerdict { consumer, offset, time_ms, reason, is_declined, .. } = answer;
        match kind.verdict(time_ms) {
            _ if is_declined => self.dispatcher.decline(now_ms, consumer, offset),
            Some(verdict) => self.dispatcher.settle(now_ms, consumer, offset, verdict, reason),
            None => self.dispatcher.extend(now_ms, consumer, offset, time_ms),
        }
    }

    fn save_group_progress(&mut self, now_ms: u64, is_urgent: bool) -> ProgressSave {
        let ProgressStore::Log(committed) = &mut self.store else { return ProgressSave::Kept };
        if !is_urgent && now_ms < self.commit_at_ms {
            return ProgressSave::Deferred;
        }
        let entry = MetadataEntry::of(format!("{GROUP}{}", self.group), &self.dispatcher.progress());
        if entry.value == *committed {
            return ProgressSave::Kept;
        }
        self.commit_at_ms = now_ms + BEAT_MS;
        let expected = Some(std::mem::replace(committed, entry.value.clone()));
        ProgressSave::Commit(PutRequest { entry, expected })
    }
}

/// Combines a group's name and filter into the key that identifies the group in the log.
#[must_use]
pub fn group_key(name: &str, filter: Option<&str>) -> String {
    filter.map_or_else(|| name.to_owned(), |filter| format!("{name}{SEPARATOR}{filter}"))
}

/// Splits a group key into its name and filter.
#[must_use]
pub fn split_key(key: &str) -> (&str, Option<&str>) {
    key.split_once(SEPARATOR).map_or((key, None), |(name, filter)| (name, Some(filter)))
}

#[cfg(test)]
mod tests;
