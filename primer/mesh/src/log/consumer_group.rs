//! A consumer group at the node that dispatches it: waiting consumers, the records to read, and the commits of the
//! progress.
//!
//! Each commit expects the last one. A dispatcher whose commit fails ends, so that a group has one dispatcher. While
//! the log is out of reach, a replica dispatches for its own consumers, with the records of its outbox, and commits
//! nothing (see [`provisional`]).
//!
//! The host's turn is: [`handle_pull`](GroupDispatcher::handle_pull) and [`offer`](GroupDispatcher::offer) for all
//! inputs, [`expire`](GroupDispatcher::expire), the move of the [dead letters](GroupDispatcher::dead),
//! [`dispatch`](GroupDispatcher::dispatch), [`publish`](GroupDispatcher::publish), the commit that the dispatch asks
//! for, and [`answer`](GroupDispatcher::answer).

use primer_core::queue::Credit;

use super::{
    GROUP, LocalLog, Past,
    dispatcher::{DeadRecordReason, Dispatched, Dispatcher},
    encoded::{self, Row},
    limits::{BEAT_MS, GROUP_IDLE_MS, GROUPS_MAX, TICK_MS},
    provisional::{self, ProvisionalGroup},
    query::{Answer, Dispatch, Pull, Verdict},
    wire::{Bytes, Entry, Message as _, Progress, Put},
};
use crate::limits::PROCESS_STALL_MS;

/// Separator of a group's name and its filter in the key of the group. No name has this character.
const SEPARATOR: char = '+';

/// Dispatcher of one group with its waiting consumers. `A` stands for the receiver of an answer.
#[derive(Debug)]
pub struct GroupDispatcher<A> {
    /// Name and filter of the group.
    group: String,
    dispatcher: Dispatcher<Dispatch>,
    store: ProgressStore,
    commit_at_ms: u64,
    /// Earliest time of the next move to the dead letters.
    bury_at_ms: u64,
    /// Time at which the dispatcher ends.
    idle_at_ms: u64,
    /// Time before the last commit. Consumers that wait for a slow commit are not silent.
    listened_ms: u64,
    /// Time before which no lease ends, after a stall of the process.
    grace_end_ms: Option<u64>,
    /// Number of records that are gone before the next one.
    skipped: u64,
    /// Trim point at the start of the dispatcher.
    first: u64,
    /// See [`Progress::replays_below`].
    replays_below: u64,
    waiting: Vec<Waiting<A>>,
}

/// Place of a group's progress.
#[derive(Debug)]
enum ProgressStore {
    /// The log, which has this entry.
    Log(Bytes),
    /// The memory of this node, for a provisional dispatcher, for as long as the progress there has this writer.
    Memory { writer: u64 },
}

#[derive(Debug)]
struct Waiting<A> {
    consumer: u64,
    wants_records: bool,
    until_ms: u64,
    asker: A,
}

/// Place of the next records for a dispatcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The log, from this offset on.
    Log(u64),
    /// The outbox, from this offset on.
    Outbox(u64),
}

/// Records that have been dispatched, and not delivered yet.
#[derive(Debug)]
#[must_use = "consumers keep waiting unless the records are delivered"]
pub struct Round {
    hands: Vec<Vec<Dispatched<Dispatch>>>,
    /// Work before the delivery.
    pub save: ProgressSave,
}

/// State of a group's progress after a dispatch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProgressSave {
    /// No verdict waits for a commit.
    Kept,
    /// A later turn commits the progress.
    Deferred,
    /// The host has to commit this change, and ends the dispatcher if that fails.
    Commit(Put),
}

impl<A> GroupDispatcher<A> {
    /// Begins to dispatch a group at the head, from its [committed entry](LocalLog::group_entry). `writer` is random.
    #[must_use]
    pub fn at_head(log: &LocalLog, group: &str, entry: Bytes, writer: u64) -> Self {
        let progress = Progress { writer, ..Progress::decode(&*entry).unwrap_or_default() };
        Self::new(log, group, progress, ProgressStore::Log(entry))
    }

    /// Begins to dispatch a group provisionally; `None` if the group has to wait for the log. The dispatcher goes on
    /// where the last one has ended, unless the log has gone on. `if_new` is the progress of a group that the log does
    /// not have.
    pub fn provisional(
        now_ms: u64,
        log: &mut LocalLog,
        group: &str,
        if_new: &Progress,
        random: impl FnOnce() -> u64,
    ) -> Option<Self> {
        let of_last = log.current_provisional(now_ms, group).map(|known| known.progress.clone());
        let of_log = || log.groups.get(group).and_then(|entry| Progress::decode(&**entry).ok());
        let progress = of_last.or_else(of_log).unwrap_or_else(|| if_new.clone());
        let has_room = log.provisional.groups.len() < GROUPS_MAX || log.provisional.has_group(group);
        if !log.is_provisional(now_ms) || !has_room || progress.is_at_most_once {
            return None;
        }
        // The head may be dispatching all records of the log on the other side of a cut.
        let writer = random();
        let progress = Progress { writer, horizon: log.committed.offset, ..progress };
        let dispatcher = Self::new(log, group, progress.clone(), ProgressStore::Memory { writer });
        let last = log.provisional.groups.remove(group);
        let has_overtaken = last.as_ref().is_some_and(|last| last.has_overtaken);
        let earlier = last.and_then(ProvisionalGroup::into_earlier);
        let new = ProvisionalGroup { base: log.committed, progress, earlier, has_overtaken };
        log.provisional.groups.insert(group.to_owned(), new);
        Some(dispatcher)
    }

    fn new(log: &LocalLog, group: &str, progress: Progress, store: ProgressStore) -> Self {
        Self {
            group: group.to_owned(),
            replays_below: progress.replays_below,
            dispatcher: Dispatcher::new(progress, log.committed.offset),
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

    /// Takes the verdicts of a consumer, and lets it wait for records. `credit` and `deliveries_max` follow from the
    /// definition of the log.
    pub fn handle_pull(&mut self, now_ms: u64, pull: Pull, credit: Credit, deliveries_max: u32, asker: A) {
        let consumer = pull.consumer;
        let wants_records = pull.prefetch > 0;
        self.dispatcher.set_deliveries_max(deliveries_max);
        self.dispatcher.hear(now_ms, consumer, wants_records.then_some(credit));
        self.idle_at_ms = now_ms + GROUP_IDLE_MS;
        for verdict in pull.verdicts {
            self.on_verdict(now_ms, verdict);
        }
        if pull.has_left {
            self.dispatcher.leave(now_ms, consumer);
        }
        self.waiting.retain(|one| one.consumer != consumer || !pull.is_closed);
        let until_ms = if wants_records { now_ms + BEAT_MS } else { 0 };
        self.waiting.push(Waiting { consumer, wants_records, until_ms, asker });
    }

    /// See [`Dispatcher::set_ordering`].
    pub fn set_ordering(&mut self, is_by_key: bool, key_of: impl Fn(&Row) -> Option<u64>) {
        self.dispatcher
            .set_ordering(is_by_key, |dispatch| key_of(&(dispatch.offset, dispatch.unix_ms, dispatch.record.clone())));
    }

    /// Passes over the records before `next`, of which `missing` are gone.
    pub fn skip(&mut self, next: u64, missing: u64) {
        self.dispatcher.skip_to(next);
        self.skipped += missing;
    }

    /// Adds a record to the window, if it is the next one that the group needs. `key_of` returns the hash of its
    /// ordering key.
    pub fn offer(&mut self, row: &Row, past: Past, key_of: impl FnOnce(&Row) -> Option<u64>) {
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
        let dispatch = Dispatch {
            offset,
            unix_ms,
            record: Bytes::copy_from_slice(record), // a slice would keep its whole block in memory
            skipped: std::mem::take(&mut self.skipped),
            is_doubtful: past.was_provisional,
            ..Dispatch::default()
        };
        self.dispatcher.offer(offset, key_of(row), record.len(), dispatch);
    }

    /// Ends the leases whose time is up.
    pub fn expire(&mut self, now_ms: u64) {
        // After a stall, each lease stays until the answers have been read. Leases still end if each turn is slow.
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

    /// Takes the answer of the queue of dead letters. A record counts as acknowledged only when the queue has it, so a
    /// crash in between repeats the record and loses nothing.
    pub fn handle_burial(&mut self, now_ms: u64, offset: u64, is_accepted: bool) {
        if is_accepted {
            self.dispatcher.acknowledge(now_ms, offset);
        } else {
            self.bury_at_ms = now_ms + BEAT_MS;
        }
    }

    /// Forgets the consumers that have given up waiting.
    pub fn retain_askers(&mut self, is_there: impl Fn(&A) -> bool) {
        self.waiting.retain(|one| is_there(&one.asker));
    }

    /// Dispatches records to the waiting consumers. With `is_flushing`, no commit is put off.
    pub fn dispatch(&mut self, now_ms: u64, is_flushing: bool) -> Round {
        let consumers: Vec<u64> = self.waiting.iter().filter(|one| one.wants_records).map(|one| one.consumer).collect();
        for consumer in &consumers {
            self.dispatcher.hear(now_ms, *consumer, None);
        }
        let (hands, must_commit) = self.dispatcher.dispatch(now_ms, &consumers);
        let is_urgent = must_commit || self.dispatcher.consumers() == 0 || is_flushing;
        Round { hands, save: self.keep_progress(now_ms, is_urgent) }
    }

    /// Returns the answers of a round whose progress is kept. Consumers without records wait a while longer.
    ///
    /// # Panics
    /// Panics if consumers have come or gone since the dispatch.
    pub fn answer(&mut self, now_ms: u64, round: Round) -> Vec<(A, Answer)> {
        let mut hands = round.hands.into_iter();
        let mut answers = Vec::new();
        for one in std::mem::take(&mut self.waiting) {
            let hand = if one.wants_records { hands.next().expect("each consumer has a hand") } else { Vec::new() };
            if hand.is_empty() && now_ms < one.until_ms {
                self.waiting.push(one);
                continue;
            }
            let dispatches = hand.into_iter().map(|Dispatched { record, attempts, is_doubtful }| Dispatch {
                attempt: attempts.number(),
                unanswered: attempts.unanswered,
                is_doubtful: is_doubtful || record.is_doubtful,
                ..record
            });
            answers.push((one.asker, Answer { dispatches: dispatches.collect(), ..Answer::default() }));
        }
        assert!(hands.next().is_none(), "each hand has a consumer");
        answers
    }

    /// Shows the state after a dispatch in the log: the number of consumers at the head, or a provisional progress.
    pub fn publish(&mut self, log: &mut LocalLog) {
        let ProgressStore::Memory { writer } = self.store else {
            log.consumers.insert(self.group.clone(), self.dispatcher.consumers() as u32);
            return;
        };
        if let Some(own) = log.provisional.groups.get_mut(&self.group).filter(|own| own.progress.writer == writer) {
            own.progress = self.dispatcher.progress();
        }
    }

    /// Records that the dispatcher has ended. The host calls this before another dispatcher of the group can begin.
    pub fn end(&self, log: &mut LocalLog) {
        if !self.is_provisional() {
            log.consumers.remove(&self.group);
        }
    }

    /// Returns false once the dispatcher has to end, because another one may have begun.
    #[must_use]
    pub fn is_in_charge(&self, log: &LocalLog) -> bool {
        // Without consumers, a window with records that retention has removed is not worth keeping.
        let is_current = self.dispatcher.consumers() > 0 || log.first == self.first;
        let is_kept = match &self.store {
            ProgressStore::Log(entry) => log.is_head && log.groups.get(&self.group) == Some(entry),
            ProgressStore::Memory { writer } => {
                log.provisional.groups.get(&self.group).is_some_and(|known| known.progress.writer == *writer)
            }
        };
        is_current && is_kept && !log.is_deleted
    }

    /// Returns true if no consumer has come for a while, and no delay of a record would be forgotten.
    #[must_use]
    pub fn is_idle(&self, now_ms: u64) -> bool {
        now_ms >= self.idle_at_ms && !self.dispatcher.has_delayed(now_ms)
    }

    /// Returns the place of the next records; `None` if the dispatcher needs none now. A dispatcher with records waits
    /// while the node `lacks_memory`.
    #[must_use]
    pub fn wanted(&self, now_ms: u64, log: &LocalLog, lacks_memory: bool) -> Option<Source> {
        let has_room = self.dispatcher.is_half_empty() && (self.dispatcher.bytes() == 0 || !lacks_memory);
        let offset = self.dispatcher.wanted().filter(|_| has_room && self.dispatcher.consumers() > 0)?;
        if !self.is_provisional() {
            return Some(Source::Log(offset));
        }
        // If the log has gone on, its new records have to come before those of the outbox.
        let is_current = log.provisional.groups.get(&self.group)?.base == log.committed && log.is_provisional(now_ms);
        is_current.then_some(if offset < log.committed.offset { Source::Log(offset) } else { Source::Outbox(offset) })
    }

    /// Returns the records that have to move to the dead letters now, each with its number of failed deliveries.
    pub fn dead(&self, now_ms: u64) -> impl Iterator<Item = (&Dispatch, &DeadRecordReason, u32)> {
        self.dispatcher.dead().filter(move |_| now_ms >= self.bury_at_ms)
    }

    /// Returns the name and the filter of the group, as one text.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.group
    }

    /// Returns true if the dispatcher commits nothing, and goes on with the outbox.
    #[must_use]
    pub const fn is_provisional(&self) -> bool {
        matches!(self.store, ProgressStore::Memory { .. })
    }

    /// Returns the number of bytes of the records in memory.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.dispatcher.bytes()
    }

    fn on_verdict(&mut self, now_ms: u64, answer: Verdict) {
        let kind = answer.kind();
        let Verdict { consumer, offset, time_ms, reason, is_declined, .. } = answer;
        match kind.verdict(time_ms) {
            _ if is_declined => self.dispatcher.decline(now_ms, consumer, offset),
            Some(verdict) => self.dispatcher.settle(now_ms, consumer, offset, verdict, reason),
            None => self.dispatcher.extend(now_ms, consumer, offset, time_ms),
        }
    }

    fn keep_progress(&mut self, now_ms: u64, is_urgent: bool) -> ProgressSave {
        let ProgressStore::Log(committed) = &mut self.store else { return ProgressSave::Kept };
        if !is_urgent && now_ms < self.commit_at_ms {
            return ProgressSave::Deferred;
        }
        let entry = Entry::of(format!("{GROUP}{}", self.group), &self.dispatcher.progress());
        if entry.value == *committed {
            return ProgressSave::Kept;
        }
        self.commit_at_ms = now_ms + BEAT_MS;
        let expected = Some(std::mem::replace(committed, entry.value.clone()));
        ProgressSave::Commit(Put { entry, expected })
    }
}

/// Returns the name and the filter of a group in one text, by which the log knows the group.
#[must_use]
pub fn group_key(name: &str, filter: Option<&str>) -> String {
    filter.map_or_else(|| name.to_owned(), |filter| format!("{name}{SEPARATOR}{filter}"))
}

/// Returns the name and the filter in the key of a group.
#[must_use]
pub fn split_key(key: &str) -> (&str, Option<&str>) {
    key.split_once(SEPARATOR).map_or((key, None), |(name, filter)| (name, Some(filter)))
}

#[cfg(test)]
mod tests;
