//! The consumer group dispatcher, which assigns a window of records to consumers and tracks the group's progress.
//!
//! The dispatcher runs at the head. Its host reads the records, moves dead letters to their queue, and commits the
//! [`GroupProgress`] as a log entry. Prefetch, leases and blame work as they do for queues; see [`DeliveryWindow`].
//!
//! The *window* is the set of unacknowledged records in memory. The progress is described by two offsets:
//!
//! - `next`: no record at or after it has been acknowledged. Unacknowledged offsets below it are *pending*.
//! - `horizon`: no record at or after it has been delivered. It is committed ahead of the deliveries, so that few of
//!   them wait for a commit. A new dispatcher treats the unacknowledged records below it as possibly delivered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use primer_core::queue::{Assignment, Attempts, Credit, DeliveryWindow, LeaseId, OtherConsumers, Verdict};

use super::{
    limits::{CONSUMER_SILENT_MS, DISPATCH_BYTES, HORIZON, WINDOW_BYTES_MAX, WINDOW_RECORDS_MAX},
    wire::{GroupProgress, RecordAttempts},
};

/// Dispatches records of type `T` to consumers, which are identified by number.
#[derive(Debug)]
pub struct RecordDispatcher<T> {
    /// The group's options, `next` and `horizon`. Its `pending` and `tried` lists are kept empty here. That data lives
    /// in `pending`, `tried_before` and `window`, and [`Self::progress`] reassembles it.
    progress: GroupProgress,
    /// Unacknowledged offsets below `progress.next`.
    pending: BTreeSet<u64>,
    /// Delivery attempts by earlier dispatchers, for records that are not in the window yet.
    tried_before: BTreeMap<u64, Attempts>,
    /// Offset below which an earlier dispatcher may have delivered records.
    doubtful_below: u64,
    /// Offset just past the last record that may have been delivered.
    dispatched_below: u64,
    /// Offset below which all unacknowledged records are in the window.
    cursor: u64,
    /// The unacknowledged records in memory, by offset.
    window: BTreeMap<u64, RecordSlot<T>>,
    bytes: usize,
    members: BTreeMap<u64, DispatchMember>,
    /// Records in the window that are waiting to be dead-lettered.
    dead: BTreeMap<u64, DeadRecordReason>,
    deliveries_max: u32,
    /// True if the log's definition orders this group by key.
    is_by_key: bool,
    next_lease: u64,
}

/// A record assigned to a consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DispatchedRecord<T> {
    /// The record.
    pub record: T,
    /// Earlier delivery attempts, as far as they are known.
    pub attempts: Attempts,
    /// True if an earlier dispatcher may have delivered the record.
    pub is_doubtful: bool,
}

/// Why a record is dead-lettered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeadRecordReason {
    /// A consumer rejected the record, optionally giving a reason.
    Rejected(Option<String>),
    /// The record exceeded the limit on failed deliveries.
    Deliveries,
    /// No consumer in the group can accept the record, and it is blocking the group.
    Declined,
}

#[derive(Debug)]
struct DispatchMember {
    /// Time of the last request.
    heard_ms: u64,
    /// The consumer's credit, and its leases on records in the window.
    leases: DeliveryWindow,
}

#[derive(Debug)]
struct RecordSlot<T> {
    record: T,
    bytes: usize,
    key: Option<u64>,
    attempts: Attempts,
    holder: Option<(u64, LeaseId)>,
    due_ms: u64,
    /// Consumers that cannot accept the record.
    declined_by: Vec<u64>,
}

/// A consumer that can accept more records in the current dispatch.
struct ConsumerTurn {
    consumer: u64,
    /// The consumer's index among those that requested records.
    index: usize,
    bytes: usize,
}

impl GroupProgress {
    /// Returns the offset below which all records are acknowledged.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.pending.first().copied().unwrap_or(self.next)
    }
}

impl<T: Clone> RecordDispatcher<T> {
    /// Resumes from a group's committed progress. `end` is the offset of the log's next record.
    #[must_use]
    pub fn new(mut progress: GroupProgress, end: u64) -> Self {
        let doubtful_below = if progress.is_at_most_once { 0 } else { progress.horizon.min(end) };
        let pending = std::mem::take(&mut progress.pending).into_iter().collect();
        let tried = std::mem::take(&mut progress.tried).into_iter();
        Self {
            progress,
            pending,
            tried_before: tried
                .map(|RecordAttempts { offset, failed, unanswered }| (offset, Attempts { failed, unanswered }))
                .collect(),
            doubtful_below,
            dispatched_below: doubtful_below,
            cursor: 0,
            window: BTreeMap::new(),
            bytes: 0,
            members: BTreeMap::new(),
            dead: BTreeMap::new(),
            deliveries_max: 0,
            is_by_key: false,
            next_lease: 0,
        }
    }

    /// Sets the number of failed deliveries after which a record is dead-lettered. 0 means no limit.
    pub const fn set_deliveries_max(&mut self, deliveries_max: u32) {
        self.deliveries_max = deliveries_max;
    }

    /// Applies the ordering settings from the log's definition, including to records already in the window. A group
    /// with [`GroupProgress::is_by_key`] set is always ordered.
    pub fn set_ordering(&mut self, is_by_key: bool, key_of: impl Fn(&T) -> Option<u64>) {
        self.is_by_key = is_by_key;
        for slot in self.window.values_mut() {
            slot.key = key_of(&slot.record);
        }
    }

    /// Adds the log's next record to the window, unless the window is full or the record is already acknowledged.
    pub fn offer(&mut self, offset: u64, key: Option<u64>, bytes: usize, record: T) {
        if self.wanted() != Some(offset) {
            return;
        }
        let attempts = self.tried_before.remove(&offset).unwrap_or_default();
        let slot = RecordSlot { record, bytes, key, attempts, holder: None, due_ms: 0, declined_by: Vec::new() };
        self.window.insert(offset, slot);
        self.cursor = offset + 1;
        self.bytes += bytes;
    }

    /// Skips the records before `offset`, because the log no longer has them or the group does not want them.
    pub fn skip_to(&mut self, offset: u64) {
        // Records that are already in the window are not skipped. Mark them as pending first, or moving `next` past
        // them would count them as acknowledged.
        self.advance_next_to(self.cursor);
        while let Some(skipped) = self.pending.range(self.cursor..).next().copied().filter(|first| *first < offset) {
            self.pending.remove(&skipped);
        }
        while self.tried_before.first_key_value().is_some_and(|(first, _)| *first < offset) {
            self.tried_before.pop_first();
        }
        self.progress.next = self.progress.next.max(offset);
    }

    /// Records that a consumer is alive. `credit` is only present on a request for records.
    pub fn record_activity(&mut self, now_ms: u64, consumer: u64, credit: Option<Credit>) {
        let new = || DispatchMember { heard_ms: now_ms, leases: DeliveryWindow::new(Credit::default()) };
        let member = self.members.entry(consumer).or_insert_with(new);
        member.heard_ms = now_ms;
        if let Some(credit) = credit {
            member.leases.set_credit(credit);
        }
    }

    /// Removes a consumer that has settled every record it received. Its remaining records were still in flight.
    pub fn leave(&mut self, now_ms: u64, consumer: u64) {
        for assignment in self.remove_member(consumer).iter().flat_map(DeliveryWindow::assignments) {
            self.end_assignment(now_ms, assignment.position, Verdict::Release, None);
        }
    }

    /// Removes the consumers that had timed out as of `listened_ms`, and expires overdue leases.
    ///
    /// `listened_ms` is when the host last listened for requests. Silence is measured up to then rather than `now_ms`,
    /// so that consumers are not blamed for time that the host spent on a slow commit.
    pub fn expire(&mut self, now_ms: u64, listened_ms: u64) {
        let silent = self.members.iter().filter(|(_, member)| listened_ms >= member.heard_ms + CONSUMER_SILENT_MS);
        let mut lost = Vec::new();
        for consumer in silent.map(|(consumer, _)| *consumer).collect::<Vec<_>>() {
            lost.extend(self.remove_member(consumer).into_iter().flat_map(DeliveryWindow::close));
        }
        let others =
            OtherConsumers { has_consumers: self.members.len() > 1, has_messages: self.window.len() > self.held() };
        for member in self.members.values_mut() {
            lost.extend(member.leases.expire(now_ms, others));
        }
        for (assignment, verdict) in lost {
            self.end_assignment(now_ms, assignment.position, verdict, None);
        }
    }

    /// Settles a lease with its consumer's verdict. `why` is the reason for a rejection. A late acknowledgment is still
    /// honored, because the record was processed.
    pub fn settle(&mut self, now_ms: u64, consumer: u64, offset: u64, verdict: Verdict, why: Option<String>) {
        if self.take_back(now_ms, consumer, offset, verdict) {
            self.end_assignment(now_ms, offset, verdict, why);
        } else if verdict == Verdict::Ack {
            self.acknowledge(now_ms, offset);
        }
    }

    /// Releases a record that its consumer cannot accept. The record then waits for another consumer.
    pub fn decline(&mut self, now_ms: u64, consumer: u64, offset: u64) {
        if !self.take_back(now_ms, consumer, offset, Verdict::Release) {
            return;
        }
        if self.progress.is_at_most_once {
            self.dead.insert(offset, DeadRecordReason::Declined);
        } else if let Some(slot) = self.window.get_mut(&offset) {
            slot.declined_by.push(consumer);
        }
    }

    /// Extends a lease to `lease_ms` from now, or by the default duration if that is `None`.
    pub fn extend(&mut self, now_ms: u64, consumer: u64, offset: u64, lease_ms: Option<u64>) {
        let lease = self.lease_of(consumer, offset);
        if let Some((member, lease)) = self.members.get_mut(&consumer).zip(lease) {
            member.leases.extend(now_ms, lease, lease_ms);
        }
    }

    /// Completes a record that has been processed or dead-lettered.
    pub fn acknowledge(&mut self, now_ms: u64, offset: u64) {
        // Ignore acknowledgments for records that cannot have been delivered. Also ignore those more than a window
        // ahead of `next`, because every offset in between would become pending. Such a record is delivered again
        // later.
        let is_near = offset < self.progress.next.saturating_add(WINDOW_RECORDS_MAX as u64);
        if offset >= self.dispatched_below || !is_near {
            return;
        }
        if let Some(slot) = self.window.remove(&offset) {
            self.bytes -= slot.bytes;
            // If the acknowledgment is late, another consumer may hold the record by now.
            if let Some((holder, lease)) = slot.holder
                && let Some(member) = self.members.get_mut(&holder)
            {
                member.leases.answer(now_ms, lease, Verdict::Release);
            }
        }
        self.dead.remove(&offset);
        self.tried_before.remove(&offset);
        self.mark_acknowledged(offset);
    }

    /// Dispatches records round-robin to the given consumers. Returns each consumer's records, and whether the progress
    /// must be committed before they are delivered.
    pub fn dispatch(&mut self, now_ms: u64, consumers: &[u64]) -> (Vec<Vec<DispatchedRecord<T>>>, bool) {
        let mut hands = vec![Vec::new(); consumers.len()];
        let turns =
            consumers.iter().enumerate().map(|(index, consumer)| ConsumerTurn { consumer: *consumer, index, bytes: 0 });
        let mut turns: VecDeque<ConsumerTurn> = turns.collect();
        let is_by_key = self.is_by_key || self.progress.is_by_key;
        let mut keys = BTreeSet::new();
        let mut dispatched = Vec::new();
        for (offset, slot) in &mut self.window {
            if turns.is_empty() {
                break;
            }
            let waits_for_key = is_by_key && slot.key.is_some_and(|key| !keys.insert(key));
            if waits_for_key || slot.holder.is_some() || now_ms < slot.due_ms || self.dead.contains_key(offset) {
                continue;
            }
            let assignment = Assignment { lease: LeaseId(self.next_lease), position: *offset, attempts: slot.attempts };
            let is_isolated = slot.attempts.is_suspect() && self.deliveries_max > 0;
            let Some(mut turn) =
                assign(&mut self.members, &mut turns, now_ms, assignment, is_isolated, &slot.declined_by)
            else {
                continue;
            };
            self.next_lease += 1;
            slot.holder = Some((turn.consumer, assignment.lease));
            let is_doubtful = *offset < self.doubtful_below;
            hands[turn.index].push(DispatchedRecord {
                record: slot.record.clone(),
                attempts: slot.attempts,
                is_doubtful,
            });
            dispatched.push(*offset);
            turn.bytes += slot.bytes;
            if turn.bytes < DISPATCH_BYTES {
                turns.push_back(turn);
            }
        }
        let Some(last) = dispatched.last() else {
            self.dead_letter_declined();
            return (hands, false);
        };
        self.dispatched_below = self.dispatched_below.max(last + 1);
        let is_beyond = self.dispatched_below > self.progress.horizon;
        if is_beyond {
            self.progress.horizon = self.dispatched_below + HORIZON;
        }
        if self.progress.is_at_most_once {
            dispatched.into_iter().for_each(|offset| self.mark_acknowledged(offset));
        }
        (hands, is_beyond || self.progress.is_at_most_once)
    }

    /// Returns true if any record is waiting out a delay. Delays are not part of the saved progress.
    #[must_use]
    pub fn has_delayed(&self, now_ms: u64) -> bool {
        self.window.values().any(|slot| slot.due_ms > now_ms)
    }

    /// Returns the progress to commit.
    pub fn progress(&mut self) -> GroupProgress {
        if self.members.is_empty() {
            self.progress.horizon = self.dispatched_below; // the next dispatcher marks no more records than it has to
        }
        let in_window = self.window.iter().map(|(offset, slot)| (offset, &slot.attempts));
        let tried = in_window.chain(&self.tried_before).filter(|(_, attempts)| attempts.is_redelivery());
        let tried =
            tried.map(|(&offset, &Attempts { failed, unanswered })| RecordAttempts { offset, failed, unanswered });
        GroupProgress {
            pending: self.pending.iter().copied().collect(),
            tried: tried.collect(),
            ..self.progress.clone()
        }
    }

    /// Returns the records that must be dead-lettered, each with its number of failed deliveries. The host
    /// [acknowledges](Self::acknowledge) each record after moving it.
    pub fn dead(&self) -> impl Iterator<Item = (&T, &DeadRecordReason, u32)> {
        self.dead.iter().filter_map(|(offset, cause)| {
            let slot = self.window.get(offset)?;
            Some((&slot.record, cause, slot.attempts.failed))
        })
    }

    /// Returns the offset of the next record to add to the window, or `None` if the window is full.
    #[must_use]
    pub fn wanted(&self) -> Option<u64> {
        let next = || self.pending.range(self.cursor..).next().copied().unwrap_or(self.progress.next.max(self.cursor));
        (self.window.len() < WINDOW_RECORDS_MAX && self.bytes < WINDOW_BYTES_MAX).then(next)
    }

    /// Returns true if the window has enough free space to make reading a block worthwhile.
    #[must_use]
    pub fn is_half_empty(&self) -> bool {
        self.window.len() < WINDOW_RECORDS_MAX / 2
    }

    /// Returns the number of consumers.
    #[must_use]
    pub fn consumers(&self) -> usize {
        self.members.len()
    }

    /// Returns the number of bytes in the window.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    fn held(&self) -> usize {
        self.members.values().map(|member| member.leases.len() as usize).sum()
    }

    fn lease_of(&self, consumer: u64, offset: u64) -> Option<LeaseId> {
        let (holder, lease) = self.window.get(&offset)?.holder?;
        (holder == consumer).then_some(lease)
    }

    fn remove_member(&mut self, consumer: u64) -> Option<DeliveryWindow> {
        let member = self.members.remove(&consumer)?;
        for slot in self.window.values_mut() {
            slot.declined_by.retain(|other| *other != consumer);
        }
        Some(member.leases)
    }

    /// Releases a record from the consumer that is settling it. Returns false if the lease has already ended.
    fn take_back(&mut self, now_ms: u64, consumer: u64, offset: u64, verdict: Verdict) -> bool {
        let Some(member) = self.members.get_mut(&consumer) else { return false };
        member.leases.record_activity(now_ms, |overdue| overdue.position == offset);
        let holder =
            self.window.get_mut(&offset).and_then(|slot| slot.holder.take_if(|(holder, _)| *holder == consumer));
        holder.and_then(|(_, lease)| member.leases.answer(now_ms, lease, verdict)).is_some()
    }

    /// Completes, dead-letters or reschedules a record that a consumer no longer holds.
    fn end_assignment(&mut self, now_ms: u64, offset: u64, verdict: Verdict, why: Option<String>) {
        let Some(slot) = self.window.get_mut(&offset) else { return };
        slot.holder = None;
        slot.attempts = slot.attempts.after(verdict);
        if verdict == Verdict::Reject {
            self.dead.insert(offset, DeadRecordReason::Rejected(why));
        } else if verdict == Verdict::Ack || self.progress.is_at_most_once {
            self.acknowledge(now_ms, offset);
        } else if slot.attempts.has_reached_delivery_limit(self.deliveries_max) {
            self.dead.insert(offset, DeadRecordReason::Deliveries);
        } else if let Verdict::Nack { delay_ms } = verdict {
            slot.due_ms = now_ms.saturating_add(delay_ms.unwrap_or_else(|| slot.attempts.backoff_ms()));
        }
    }

    /// Dead-letters the records that every consumer has declined, once they keep later records out of the window. Until
    /// then, a consumer with more permissions may still join.
    fn dead_letter_declined(&mut self) {
        let is_stuck = (!self.is_half_empty() || self.wanted().is_none()) && self.held() == 0;
        if !is_stuck || self.members.is_empty() {
            return;
        }
        let declined = self.window.iter().filter(|(_, slot)| slot.declined_by.len() == self.members.len());
        self.dead.extend(declined.map(|(offset, _)| (*offset, DeadRecordReason::Declined)));
    }

    /// Records `offset` as acknowledged in the progress, without changing the window.
    fn mark_acknowledged(&mut self, offset: u64) {
        self.advance_next_to(offset + 1);
        self.pending.remove(&offset);
    }

    /// Moves `next` forward to `offset`, if it is not there yet. The offsets that it passes become pending.
    fn advance_next_to(&mut self, offset: u64) {
        self.pending.extend(self.progress.next..offset);
        self.progress.next = self.progress.next.max(offset);
    }
}

/// Assigns a record to the next consumer that accepts it, and returns that consumer's turn. Consumers with no capacity
/// lose their turn.
fn assign(
    members: &mut BTreeMap<u64, DispatchMember>,
    turns: &mut VecDeque<ConsumerTurn>,
    now_ms: u64,
    assignment: Assignment,
    is_isolated: bool,
    declined_by: &[u64],
) -> Option<ConsumerTurn> {
    loop {
        let turn = turns.remove(turns.iter().position(|turn| !declined_by.contains(&turn.consumer))?)?;
        let leases = members.get_mut(&turn.consumer).map(|member| &mut member.leases);
        if !leases.is_some_and(|leases| leases.free() > 0 && leases.assign(now_ms, assignment, is_isolated)) {
            continue;
        }
        if is_isolated {
            members.values_mut().for_each(|member| member.leases.stop_draining());
        }
        return Some(turn);
    }
}

#[cfg(test)]
mod tests;
