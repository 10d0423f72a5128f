//! A queue with consumer groups: the state machine behind `$queue/NAME`.
//!
//! Every group receives each message, and one of the group's consumers handles it. A message stays queued until every
//! group has finished with it. If there are no groups, messages wait for the first one. A group added later starts
//! either with the messages already queued or with the next push.
//!
//! [`Queue::dispatch`] leases messages to consumers as far as each consumer's [`DeliveryWindow`] allows. A lease ends
//! when the consumer responds ([`Queue::end_lease`]), when it expires, or when the consumer leaves. An unfinished
//! message is redelivered until it has failed too many times, and is then dead-lettered. In an at-most-once group, a
//! message is finished as soon as it is dispatched.
//!
//! Each priority has its own list, in which messages stay in push order. A key-ordered group has at most one message
//! per key in flight, always at the consumer that owns the key.
//!
//! The state machine belongs to a single node and assigns its own positions; copies of a message on other nodes are in
//! separate queues. It never reads a clock. Everything that the owner must act on is reported as an ordered sequence of
//! [`QueueEvent`]s.
//!
//! [`Queue`] applies the policies. Its `tracker` adds and removes messages, and owns the `messages` and `groups`. A
//! `dispatcher` borrows the tracker to deliver to one group.

mod attempts;
mod consumers;
mod dedupe;
mod dispatcher;
mod event;
mod group;
mod groups;
mod inspect;
mod keys;
mod memory;
mod messages;
pub mod name;
mod occupancy;
mod options;
mod peek;
mod position_queue;
mod priority_list;
mod replication;
mod retries;
mod schedule;
mod storage;
mod tracker;
mod window;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use self::{
    attempts::{Attempts, Verdict},
    consumers::ConsumersView,
    dedupe::{Dedupe, user_scoped_id},
    event::{Counts, DeadLetterReason, EndReason, QueueEvent},
    group::{GroupOptions, GroupStats, IdleGroup, Mode, Order},
    inspect::InspectView,
    memory::MemoryView,
    occupancy::{Occupancy, WatermarkUsage},
    options::{Overflow, QueueTerms, ReplicaRole},
    peek::{DeliveryState, PeekedMessage},
    replication::ReplicationView,
    storage::StorageView,
    window::{Assignment, Credit, DeliveryWindow, LeaseId, OtherConsumers},
};
use self::{dispatcher::DispatchPass, priority_list::MessageSlot, schedule::DelayedMessage, tracker::MessageTracker};
pub use crate::backlog::{ItemOrStub, Position, Stub};
use crate::{
    commit::{Accepted, Refused},
    limits::KEYS_BYTES_MAX,
    publishers::{Limit, Measure, TrimCause},
    shares::TenantId,
};

/// A message that can be held in a queue. It is cloned for each delivery.
pub trait QueueItem: Clone {
    /// Returns the number of bytes charged for the message.
    fn cost(&self) -> usize;
    /// Returns the expiry time in milliseconds on the node's clock, or [`crate::message::NEVER_MS`].
    fn expires_at_ms(&self) -> u64;
    /// Returns the hash of the ordering key. Keys with colliding hashes wait for each other, which is harmless.
    fn key(&self) -> Option<u64>;
    /// Returns the name of the user who published the message.
    fn user(&self) -> Option<&Arc<str>> {
        None
    }
    /// Returns true if the store rejected the message after it was pushed. Such a message is treated as never pushed.
    fn is_rejected_by_store(&self) -> bool;
    /// Returns the store's reference to the message and its stored length in bytes, or `None` if it is not stored yet.
    fn stub(&self) -> Option<(u64, u32)>;
}

/// Identifies a group within its queue. The IDs of removed groups are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(u8);

/// Identifies a consumer within its group. Never reused during the queue's lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(pub u32);

/// Result of a push.
#[derive(Debug)]
pub enum PushOutcome {
    /// The message was added to the queue.
    New(Position, Accepted),
    /// A message with the same ID was already pushed within the deduplication window.
    Duplicate(Position, Accepted),
}

/// Identifies the delivery that a consumer is responding to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryRef {
    /// The consumer's group.
    pub group: GroupId,
    /// The consumer that received the message.
    pub consumer: ConsumerId,
    /// The message's position in the queue.
    pub position: Position,
    /// The lease under which the message was delivered.
    pub lease: LeaseId,
}

/// The lease has ended, because it expired or the message was removed. The message is unaffected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("message lease has expired")]
pub struct StaleLease;

/// A queue with consumer groups. It performs no I/O and has no clock; times are the node's monotonic milliseconds.
///
/// The driver runs this loop:
///
/// 1. Apply inputs: [`push`](Self::push) messages, [`end_lease`](Self::end_lease) when a consumer responds, and call
///    [`handle_timeout`](Self::handle_timeout) when the timer fires.
/// 2. Call [`dispatch`](Self::dispatch). No other input delivers messages, except [`ConsumersView::pull`].
/// 3. Drain the events with [`swap_events`](Self::swap_events), and apply them in order.
/// 4. If the queue is stored, start the reads from [`StorageView::poll_loads`]. Their results are inputs for step 1.
/// 5. Set the timer to [`next_deadline_ms`](Self::next_deadline_ms).
///
/// Each of the queue's other collaborators has its own view:
///
/// | View | Purpose |
/// |---|---|
/// | [`consumers`](Self::consumers) | add and remove groups and consumers, and set their credit |
/// | [`storage`](Self::storage) | load, evict and restore stored messages |
/// | [`memory_mut`](Self::memory_mut) | limit and release memory |
/// | [`replication`](Self::replication) | apply changes from other replicas |
/// | [`inspect`](Self::inspect) | read statistics and messages |
#[derive(Debug)]
pub struct Queue<T> {
    terms: QueueTerms,
    tracker: MessageTracker<T>,
    next_lease: u64,
    dedupe: Option<Box<Dedupe>>,
    is_paused: bool,
    role: ReplicaRole,
    /// While this replica is missing messages: the dispatching replica's occupancy, plus any local pushes since.
    occupancy_at_leader: Option<Box<Occupancy>>,
    /// Number of active holds; see [`Queue::hold`].
    holds: u32,
    last_trim: Option<Box<TrimCause>>,
    // `u32` rather than `usize` to save memory, since a node can have a million queues.
    keys_bytes_max: u32,
    windows_bytes_max: u32,
}

impl<T: QueueItem> Queue<T> {
    /// Creates an empty queue.
    #[must_use]
    pub const fn new(terms: QueueTerms) -> Self {
        Self {
            terms,
            tracker: MessageTracker::new(),
            next_lease: 0,
            dedupe: None,
            is_paused: false,
            role: ReplicaRole::Leader,
            occupancy_at_leader: None,
            holds: 0,
            last_trim: None,
            keys_bytes_max: KEYS_BYTES_MAX as u32,
            windows_bytes_max: u32::MAX,
        }
    }

    /// Appends a message. If `due_ms` is set, the message is not delivered before that time. `id` is used to detect
    /// duplicate pushes. The priority is clamped to [`PRIORITY_MAX`](crate::limits::PRIORITY_MAX).
    ///
    /// This does not deliver anything; call [`dispatch`](Self::dispatch) for that.
    ///
    /// # Errors
    /// Returns [`Refused::QueueFull`] if the queue is at its high watermark and rejects new messages, or if the message
    /// is larger than the watermark.
    pub fn push(
        &mut self,
        now_ms: u64,
        priority: u8,
        due_ms: Option<u64>,
        id: Option<&[u8]>,
        item: T,
    ) -> Result<PushOutcome, Refused> {
        self.push_with_overflow(self.terms.overflow, now_ms, priority, due_ms, id, item)
    }

    /// Like [`push`](Self::push), but overrides the overflow policy for this message.
    ///
    /// # Errors
    /// Same as [`push`](Self::push).
    pub fn push_with_overflow(
        &mut self,
        overflow: Overflow,
        now_ms: u64,
        priority: u8,
        due_ms: Option<u64>,
        id: Option<&[u8]>,
        item: T,
    ) -> Result<PushOutcome, Refused> {
        if let Some((known, _)) = id.and_then(|id| self.inspect().find_id(now_ms, id)) {
            if !self.is_rejected_by_store(known) {
                self.tracker.counts.duplicates += 1;
                return Ok(PushOutcome::Duplicate(known, Accepted::new()));
            }
            self.tracker.end(known.0, EndReason::Void);
        }
        let cost = item.cost();
        let fits = match overflow {
            // In a queue that trims, using the reserve for other users would cause old messages to be dropped.
            Overflow::Reject if self.inspect().may_evict() && !self.has_capacity(cost) => false,
            Overflow::Reject => self.admits(now_ms, TenantId::for_user(item.user().map(|user| &**user)), 1, cost),
            _ => self.has_capacity(cost) || self.is_trimmed_elsewhere(cost) || self.make_room(overflow, now_ms, cost),
        };
        if !fits {
            self.tracker.counts.refused += 1;
            return Err(Refused::QueueFull);
        }
        self.occupancy_at_leader.iter_mut().for_each(|at_leader| at_leader.add(cost));
        let id = id.map(|id| (id, self.terms.dedupe_window_ms));
        let position = self.replication().push_accepted(now_ms, priority, due_ms, id, item);
        Ok(PushOutcome::New(position, Accepted::new()))
    }

    /// Returns true if a tenant's `messages` messages, totaling `cost` bytes, fit without trimming. Removes expired
    /// messages first. Whatever another user holds beyond four fifths of the queue is ignored, so a single user can
    /// fill the queue but cannot lock others out.
    pub fn admits(&mut self, now_ms: u64, tenant: TenantId, messages: usize, cost: usize) -> bool {
        if !self.has_capacity(cost) {
            self.expire(now_ms);
        }
        self.inspect().occupancy().admits(&self.terms, tenant, messages, cost)
            && !self.is_full_at_leader(tenant, messages, cost)
    }

    /// Counts a message that was rejected without being pushed.
    pub const fn count_refusal(&mut self) {
        self.tracker.counts.refused += 1;
    }

    /// Ends the leases and delays that are due at `now_ms`, and removes expired messages. Call
    /// [`dispatch`](Self::dispatch) afterward.
    pub fn handle_timeout(&mut self, now_ms: u64) {
        for slot in self.tracker.groups.slots() {
            self.end_leases(slot, now_ms);
            self.end_delays(slot, now_ms);
        }
        self.expire(now_ms);
        self.forget_ids(now_ms);
    }

    /// Returns the events since the last call.
    pub fn take_events(&mut self) -> Vec<QueueEvent<T>> {
        std::mem::take(&mut self.tracker.events)
    }

    /// Swaps the pending events with an empty vector, reusing its allocation.
    ///
    /// # Panics
    /// Panics if `events` is not empty.
    pub fn swap_events(&mut self, events: &mut Vec<QueueEvent<T>>) {
        assert!(events.is_empty(), "all earlier events must have been handled");
        std::mem::swap(&mut self.tracker.events, events);
    }

    /// Changes the limits and policies. Messages that exceed the new limits stay until the next push.
    pub fn set_terms(&mut self, terms: QueueTerms) {
        self.terms = terms;
    }

    /// Stops dispatching until [`resume`](Self::resume) is called. Pushes and acknowledgments are still accepted.
    pub fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Resumes dispatching after a [`pause`](Self::pause).
    pub fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Stops dispatching until the matching [`release_hold`](Self::release_hold). A transaction holds the queue until
    /// its messages have been handed to the store.
    pub fn hold(&mut self) {
        self.holds += 1;
    }

    /// Releases one [`hold`](Self::hold).
    ///
    /// # Panics
    /// Panics if there is no active hold.
    pub fn release_hold(&mut self) {
        assert!(self.holds > 0, "hold released more often than it was taken");
        self.holds -= 1;
    }

    /// Returns proof that the queue exists and accepts messages.
    pub fn confirm(&self) -> Accepted {
        Accepted::new()
    }

    /// Returns true while the queue is paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Returns the limits and policies.
    #[must_use]
    pub const fn terms(&self) -> &QueueTerms {
        &self.terms
    }

    /// Returns the number of messages, including leased ones.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.tracker.messages.len
    }

    /// Returns true if the queue has no messages.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.tracker.messages.len == 0
    }

    /// Returns the total size of all messages in bytes, including those not in memory.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.tracker.messages.bytes
    }

    /// Returns the next time at which a lease, delay or message expires. There is no need to call
    /// [`handle_timeout`](Self::handle_timeout) before then, unless another call changes the queue.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let groups = self.tracker.groups.iter().filter_map(|group| group.next_deadline_ms());
        groups.chain(self.tracker.messages.next_expiry_ms()).min()
    }
}

/// Delivering messages and ending leases. A lease ends on a verdict, on expiry, or when the consumer leaves.
impl<T: QueueItem> Queue<T> {
    /// Leases messages to consumers until either messages or credit run out. A group's consumers take turns; of the
    /// next two in line, the one holding fewer messages is chosen.
    pub fn dispatch(&mut self, now_ms: u64) {
        if self.is_paused || self.holds > 0 || self.tracker.messages.len == 0 {
            return;
        }
        loop {
            self.tracker.groups.has_freed = false;
            for slot in self.tracker.groups.slots() {
                if self.tracker.groups.get(slot).is_some_and(|group| self.role.dispatches(group.options.mode)) {
                    let deliveries_max = self.terms.deliveries_max;
                    DispatchPass {
                        tracker: &mut self.tracker,
                        next_lease: &mut self.next_lease,
                        slot,
                        now_ms,
                        deliveries_max,
                        keys_bytes_max: self.keys_bytes_max as usize,
                        windows_bytes_max: self.windows_bytes_max as usize,
                    }
                    .run();
                }
            }
            if !self.tracker.groups.has_freed {
                return; // otherwise, a removed message has freed a key of an earlier group
            }
        }
    }

    /// Ends a lease with the consumer's verdict. A late acknowledgment is still accepted unless another consumer now
    /// holds the message.
    ///
    /// # Errors
    /// Returns [`StaleLease`] if the lease has already ended.
    pub fn end_lease(&mut self, now_ms: u64, receipt: DeliveryRef, verdict: Verdict) -> Result<(), StaleLease> {
        let DeliveryRef { group, consumer, position: Position(position), lease } = receipt;
        let slot = usize::from(group.0);
        let Some(known) = self.tracker.groups.get_mut(slot) else { return Err(StaleLease) };
        let answered = known.with_window(consumer, |window| window.answer(now_ms, lease, verdict));
        if let Some(assignment) = answered.flatten() {
            self.end_assignment(slot, now_ms, assignment, verdict);
            return Ok(());
        }
        let is_elsewhere = known.leases.get(&position).is_some_and(|other| other.consumer != consumer);
        let belongs_to_group = lease >= known.first_lease;
        if verdict != Verdict::Ack || is_elsewhere || !belongs_to_group || !self.tracker.messages.wants(slot, position)
        {
            return Err(StaleLease);
        }
        self.tracker.finish(slot, position, EndReason::Acked, 0);
        Ok(())
    }

    /// Extends a lease to end `lease_ms` from now, or after the consumer's default lease time if `None`.
    ///
    /// # Errors
    /// Returns [`StaleLease`] if the lease has already ended.
    pub fn extend(&mut self, now_ms: u64, receipt: DeliveryRef, lease_ms: Option<u64>) -> Result<(), StaleLease> {
        let Some(group) = self.tracker.groups.get_mut(usize::from(receipt.group.0)) else { return Err(StaleLease) };
        let extended = group.with_window(receipt.consumer, |window| window.extend(now_ms, receipt.lease, lease_ms));
        if extended == Some(true) { Ok(()) } else { Err(StaleLease) }
    }

    /// Ends expired leases.
    fn end_leases(&mut self, slot: usize, now_ms: u64) {
        let Some(group) = self.tracker.groups.get_mut(slot) else { return };
        let others = OtherConsumers {
            has_consumers: group.consumers.len() > 1,
            has_messages: group.pending > group.leases.len() + group.waiting_len(),
        };
        for (assignment, verdict) in group.expire(now_ms, others) {
            let verdict = match verdict {
                Verdict::Nack { delay_ms } => Verdict::Nack { delay_ms: delay_ms.max(self.terms.retry_delay_ms) },
                other => other,
            };
            self.end_assignment(slot, now_ms, assignment, verdict);
        }
    }

    /// Ends elapsed delays.
    fn end_delays(&mut self, slot: usize, now_ms: u64) {
        if let Some(retries) = self.tracker.groups.get_mut(slot).and_then(|group| group.retries.as_mut()) {
            retries.on_time(now_ms);
        }
        loop {
            let Some(group) = self.tracker.groups.get_mut(slot) else { return };
            let Some((position, DelayedMessage { attempts, key })) = group.delays.pop_due(now_ms) else { return };
            self.tracker.messages.unschedule(position);
            match key {
                // The message has not been delivered yet, so its key was free during the delay.
                Some(key) if !attempts.is_redelivery() => group.arrive(key, position),
                key => self.tracker.give_back(slot, position, attempts, key),
            }
        }
    }

    /// Finishes, dead-letters or reschedules a message that has left a consumer's window.
    fn end_assignment(&mut self, slot: usize, now_ms: u64, assignment: Assignment, verdict: Verdict) {
        let Assignment { position, attempts, .. } = assignment;
        let Some(group) = self.tracker.groups.get_mut(slot) else { return };
        let Some(lease) = group.leases.remove(&position) else { return }; // an at-most-once message has no lease
        let attempts = attempts.after(verdict);
        let fate = match verdict {
            Verdict::Ack => Some(EndReason::Acked),
            Verdict::Reject => Some(EndReason::Dead(DeadLetterReason::Rejected)),
            _ => attempts
                .has_reached_delivery_limit(self.terms.deliveries_max)
                .then_some(EndReason::Dead(DeadLetterReason::Deliveries)),
        };
        if let Some(fate) = fate {
            self.tracker.finish(slot, position, fate, attempts.failed);
            if let Some(key) = lease.key
                && let Some(group) = self.tracker.groups.get_mut(slot)
            {
                group.free_key(key);
            }
            return;
        }
        self.tracker.messages.recheck_expiry(position);
        let delay_ms = match verdict {
            Verdict::Nack { delay_ms: Some(delay_ms) } => delay_ms,
            Verdict::Nack { delay_ms: None } => self.terms.retry_delay_ms.unwrap_or_else(|| attempts.backoff_ms()),
            // Waiting does not help a message that crashes its consumer.
            Verdict::Crash => self.terms.retry_delay_ms.unwrap_or(0),
            _ => 0,
        };
        if delay_ms == 0 || !self.tracker.messages.wants(slot, position) {
            self.tracker.give_back(slot, position, attempts, lease.key);
        } else if let Some(group) = self.tracker.groups.get_mut(slot) {
            match lease.key {
                None => group.retries.get_or_insert_default().insert(now_ms, delay_ms, position, attempts),
                key => group.delays.insert(now_ms.saturating_add(delay_ms), position, DelayedMessage { attempts, key }),
            }
        }
    }
}

/// Removing expired, trimmed, evicted and purged messages. Leased messages are never removed.
impl<T: QueueItem> Queue<T> {
    /// Drops expired unleased messages. The queue is only scanned if a message may have expired, and a long queue is
    /// scanned rarely enough to keep the overhead small. Messages that expire between scans are still never delivered.
    pub fn expire(&mut self, now_ms: u64) {
        if self.tracker.messages.next_expiry_ms().is_some_and(|at_ms| now_ms >= at_ms) {
            self.tracker.expire_all(now_ms);
        }
    }

    /// Removes all unleased messages. Returns the number of removed messages.
    pub fn purge(&mut self) -> usize {
        let before = self.tracker.messages.len;
        self.tracker.end_unleased(self.tracker.messages.positions(|_| true), EndReason::Removed);
        before - self.tracker.messages.len
    }

    /// Removes and returns a message, unless it is leased.
    pub fn remove_one(&mut self, position: Position) -> Option<ItemOrStub<T>> {
        if self.tracker.is_leased(position.0) {
            return None;
        }
        let (_, entry) = self.tracker.messages.find(position.0)?;
        let left = entry.left(position.0);
        self.tracker.end(position.0, EndReason::Removed);
        left
    }

    fn has_capacity(&self, cost: usize) -> bool {
        self.tracker.messages.has_capacity(&self.terms, cost)
    }

    /// Removes expired messages and then, if the policy allows, trims down to the low watermark (90% of the high one).
    /// Returns true if a message of `cost` bytes may be added.
    ///
    /// Leased messages cannot be trimmed, but they do not block the new message; otherwise a hung consumer would stall
    /// the publishers. The consumers' credit bounds the excess.
    fn make_room(&mut self, overflow: Overflow, now_ms: u64, cost: usize) -> bool {
        let Some(fate) = overflow.fate() else {
            self.expire(now_ms);
            return self.has_capacity(cost);
        };
        if now_ms > self.tracker.messages.soonest_expiry_ms {
            self.tracker.expire_all(now_ms);
        }
        let never_fits = self.terms.messages_max == 0 || cost as u64 > self.terms.bytes_max;
        if self.has_capacity(cost) || never_fits {
            return self.has_capacity(cost);
        }
        let QueueTerms { messages_max, bytes_max, .. } = self.terms;
        let messages_low = (messages_max - messages_max / 10 - 1) as u64;
        let bytes_low = (bytes_max - bytes_max / 10).saturating_sub(cost as u64);
        for (measure, low) in [(Measure::Messages, messages_low), (Measure::Bytes, bytes_low)] {
            self.trim(fate, Limit::Watermark(measure), measure, low);
        }
        true
    }

    /// Removes unleased messages until the queue holds at most `amount_max`. The largest users' messages go first,
    /// starting with the lowest priority and the oldest.
    fn trim(&mut self, fate: EndReason, limit: Limit, measure: Measure, amount_max: u64) {
        let mut cause = None;
        while let Some(victims) = self.tracker.select_victims(measure, amount_max) {
            victims.positions.iter().for_each(|positions| self.tracker.end_all(positions, fate));
            cause.get_or_insert(TrimCause { limit, user: victims.user });
        }
        if let Some(cause) = cause {
            self.last_trim = Some(Box::new(cause));
        }
    }

    fn remember(&mut self, now_ms: u64, id: &[u8], window_ms: u64, position: u64) {
        if window_ms == 0 {
            return;
        }
        self.forget_ids(now_ms);
        self.storage().restore_id(now_ms.saturating_add(window_ms), id, Position(position));
    }

    fn forget_ids(&mut self, now_ms: u64) {
        let Some(dedupe) = &mut self.dedupe else { return };
        dedupe.expire(now_ms);
        if dedupe.is_empty() {
            self.dedupe = None;
        }
    }

    /// Returns true if the store rejected the message at `position`.
    fn is_rejected_by_store(&self, position: Position) -> bool {
        let found = self.tracker.messages.find(position.0);
        found.is_some_and(|(_, entry)| matches!(&entry.place, MessageSlot::Hot(item) if item.is_rejected_by_store()))
    }

    /// Empties a queue that is being deleted. Returns the messages that were in memory.
    pub fn drain(&mut self) -> Vec<T> {
        self.tracker.groups.clear();
        self.tracker.messages.drain()
    }

    fn is_trimmed_elsewhere(&self, cost: usize) -> bool {
        self.role == ReplicaRole::Follower && cost as u64 <= self.terms.bytes_max
    }

    fn is_full_at_leader(&self, tenant: TenantId, messages: usize, cost: usize) -> bool {
        self.occupancy_at_leader.as_ref().is_some_and(|there| !there.admits(&self.terms, tenant, messages, cost))
    }
}

/// Views for the queue's other collaborators.
impl<T: QueueItem> Queue<T> {
    /// Returns the view that manages groups and consumers.
    pub const fn consumers(&mut self) -> ConsumersView<'_, T> {
        ConsumersView { queue: self }
    }

    /// Returns the view for the store, which loads, evicts and restores messages.
    pub const fn storage(&mut self) -> StorageView<'_, T> {
        StorageView { queue: self }
    }

    /// Returns the view that limits and releases memory.
    pub const fn memory_mut(&mut self) -> MemoryView<'_, T> {
        MemoryView { queue: self }
    }

    /// Returns the view that applies changes from other replicas.
    pub const fn replication(&mut self) -> ReplicationView<'_, T> {
        ReplicationView { queue: self }
    }

    /// Returns the read-only view.
    #[must_use]
    pub const fn inspect(&self) -> InspectView<'_, T> {
        InspectView { queue: self }
    }
}
