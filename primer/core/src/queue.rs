//! A queue with consumer groups: the state machine behind `$queue/NAME`.
//!
//! Every group receives each message, and one of the group's consumers handles it. A message stays queued until every
//! group has finished with it. If there are no groups, messages wait for the first one. A group added later starts
//! either with the messages already queued or with the next push.
//!
//! [`Queue::dispatch`] leases messages to consumers as far as each consumer's [`Window`] allows. A lease ends when the
//! consumer responds ([`Queue::end_lease`]), when it expires, or when the consumer leaves. An unfinished message is
//! redelivered until it has failed too many times, and is then dead-lettered. In an at-most-once group, a message is
//! finished as soon as it is dispatched.
//!
//! Each priority has its own list, in which messages stay in push order. A key-ordered group has at most one message
//! per key in flight, always at the consumer that owns the key.
//!
//! The state machine belongs to a single node and assigns its own positions; copies of a message on other nodes are in
//! separate queues. It never reads a clock. Everything that the owner must act on is reported as an ordered sequence of
//! [`Event`]s.
//!
//! [`Queue`] applies the policies. Its `tracker` adds and removes messages, and owns the `messages` and `groups`. A
//! `dispatcher` borrows the tracker to deliver to one group.

mod dedupe;
mod delays;
mod dispatcher;
mod event;
mod group;
mod groups;
mod keys;
mod messages;
pub mod name;
mod occupancy;
mod options;
mod peek;
mod position_queue;
mod priority_list;
mod retries;
mod tracker;
mod verdict;
mod window;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use primer_sets::{Bitmap, RangeSet};

pub use self::{
    dedupe::{Dedupe, user_scoped_id},
    event::{Counts, DeadLetterReason, EndReason, Event},
    group::{GroupOptions, GroupStats, IdleGroup, Mode, Order},
    occupancy::{Occupancy, Usage},
    options::{Overflow, Role, Terms},
    peek::{DeliveryState, PeekedMessage},
    verdict::{Attempts, Verdict},
    window::{Assignment, Credit, LeaseId, OtherConsumers, Window},
};
use self::{
    delays::Waiting, dispatcher::Dispatcher, group::ConsumerGroup, priority_list::Slot, tracker::MessageTracker,
};
pub use crate::backlog::{Left, Position, Stub};
use crate::{
    backlog::Span,
    commit::{Accepted, Refused},
    limits::{KEYS_BYTES_MAX, LOAD_WINDOW, PEEK_MAX},
    publishers::{Limit, Measure, PublisherIndex, TrimCause},
    shares::TenantId,
    time::SteadyTime,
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
    fn is_void(&self) -> bool;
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
pub enum Pushed {
    /// The message was added to the queue.
    New(Position, Accepted),
    /// A message with the same ID was already pushed within the deduplication window.
    Duplicate(Position, Accepted),
}

/// Identifies the delivery that a consumer is responding to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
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

/// A queue with consumer groups.
#[derive(Debug)]
pub struct Queue<T> {
    terms: Terms,
    tracker: MessageTracker<T>,
    next_lease: u64,
    dedupe: Option<Box<Dedupe>>,
    is_paused: bool,
    role: Role,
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
    pub const fn new(terms: Terms) -> Self {
        Self {
            terms,
            tracker: MessageTracker::new(),
            next_lease: 0,
            dedupe: None,
            is_paused: false,
            role: Role::Leader,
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
    ) -> Result<Pushed, Refused> {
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
    ) -> Result<Pushed, Refused> {
        if let Some((known, _)) = id.and_then(|id| self.known(now_ms, id)) {
            if !self.is_void(known) {
                self.tracker.counts.duplicates += 1;
                return Ok(Pushed::Duplicate(known, Accepted::new()));
            }
            self.tracker.end(known.0, EndReason::Void);
        }
        let cost = item.cost();
        let fits = match overflow {
            // In a queue that trims, using the reserve for other users would cause old messages to be dropped.
            Overflow::Reject if self.may_evict() && !self.has_room(cost) => false,
            Overflow::Reject => self.admits(now_ms, TenantId::of_user(item.user().map(|user| &**user)), 1, cost),
            _ => self.has_room(cost) || self.is_trimmed_elsewhere(cost) || self.make_room(overflow, now_ms, cost),
        };
        if !fits {
            self.tracker.counts.refused += 1;
            return Err(Refused::QueueFull);
        }
        self.occupancy_at_leader.iter_mut().for_each(|at_leader| at_leader.add(cost));
        Ok(Pushed::New(
            self.push_accepted(now_ms, priority, due_ms, id.map(|id| (id, self.terms.dedupe_window_ms)), item),
            Accepted::new(),
        ))
    }

    /// Appends a message that another node has already accepted, ignoring watermarks and duplicates. `id` includes the
    /// time left in its deduplication window, in milliseconds.
    #[inline]
    pub fn push_accepted(
        &mut self,
        now_ms: u64,
        priority: u8,
        due_ms: Option<u64>,
        id: Option<(&[u8], u64)>,
        item: T,
    ) -> Position {
        let position = self.tracker.messages.next;
        if let Some((id, window_ms)) = id {
            self.remember(now_ms, id, window_ms, position);
        }
        self.tracker.push(priority, due_ms.filter(|due_ms| *due_ms > now_ms), item);
        Position(position)
    }

    /// Returns true if a tenant's `messages` messages, totaling `cost` bytes, fit without trimming. Removes expired
    /// messages first. Whatever another user holds beyond four fifths of the queue is ignored, so a single user can
    /// fill the queue but cannot lock others out.
    pub fn admits(&mut self, now_ms: u64, tenant: TenantId, messages: usize, cost: usize) -> bool {
        if !self.has_room(cost) {
            self.expire(now_ms);
        }
        self.occupancy().admits(&self.terms, tenant, messages, cost) && !self.is_full_at_leader(tenant, messages, cost)
    }

    /// Counts a message that was rejected without being pushed.
    pub const fn count_refusal(&mut self) {
        self.tracker.counts.refused += 1;
    }

    /// Ends the leases and delays that are due at `now_ms`, and removes expired messages. Call
    /// [`dispatch`](Self::dispatch) afterward.
    pub fn on_time(&mut self, now_ms: u64) {
        for slot in self.tracker.groups.slots() {
            self.end_leases(slot, now_ms);
            self.end_delays(slot, now_ms);
        }
        self.expire(now_ms);
        self.forget_ids(now_ms);
    }

    /// Returns the events since the last call.
    pub fn take_events(&mut self) -> Vec<Event<T>> {
        std::mem::take(&mut self.tracker.events)
    }

    /// Swaps the pending events with an empty vector, reusing its allocation.
    ///
    /// # Panics
    /// Panics if `events` is not empty.
    pub fn swap_events(&mut self, events: &mut Vec<Event<T>>) {
        assert!(events.is_empty(), "all earlier events have been carried out");
        std::mem::swap(&mut self.tracker.events, events);
    }

    /// Discards acknowledgment events, which the owner of an in-memory queue does not need.
    pub fn drop_acked_events(&mut self) {
        self.tracker.events.retain(|event| {
            !matches!(event, Event::Gone { fate: EndReason::Acked, .. } | Event::Done { fate: EndReason::Acked, .. })
        });
    }

    /// Changes the limits and policies. Messages that exceed the new limits stay until the next push.
    pub fn set_terms(&mut self, terms: Terms) {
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
        assert!(self.holds > 0, "a hold is released as often as it is taken");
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
    pub const fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the number of messages, including leased ones.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.tracker.messages.len
    }

    /// Returns true if deleting the queue would lose nothing: it has no messages, groups, message IDs or holds, and is
    /// not paused.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.tracker.messages.len == 0
            && self.tracker.groups.mask() == 0
            && self.dedupe.is_none()
            && !self.is_paused
            && self.holds == 0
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

    /// Returns the counters.
    #[must_use]
    pub const fn counts(&self) -> &Counts {
        &self.tracker.counts
    }

    /// Returns a lower bound on the positions of all current and future messages.
    #[must_use]
    pub fn floor(&self) -> Position {
        self.tracker.messages.floor()
    }

    /// Returns the position that the next pushed message will get.
    #[must_use]
    pub const fn next_position(&self) -> Position {
        Position(self.tracker.messages.next)
    }

    /// Returns the next time at which a lease, delay or message expires. There is no need to call
    /// [`on_time`](Self::on_time) before then, unless another call changes the queue.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let groups = self.tracker.groups.iter().filter_map(|group| group.next_deadline_ms());
        groups.chain(self.tracker.messages.next_expiry_ms()).min()
    }
}

/// Groups and their consumers.
impl<T: QueueItem> Queue<T> {
    /// Adds a group, or returns the existing group with this name without changing its options. A new group starts with
    /// the messages already queued, or with the next push if `from_now` is true. The returned flag is true if the group
    /// is new. Returns `None` if there are already [`GROUPS_MAX`](crate::limits::GROUPS_MAX) groups; one slot is
    /// reserved for [`DEFAULT_GROUP`](name::DEFAULT_GROUP).
    pub fn add_group(&mut self, name: &str, options: GroupOptions, from_now: bool) -> Option<(GroupId, bool)> {
        if let Some(known) = self.group_named(name) {
            return Some((known, false));
        }
        let is_first = self.tracker.groups.mask() == 0;
        let slot = self.tracker.groups.free_slot(name)?;
        let mut group = ConsumerGroup::new(name, options, self.tracker.messages.lists.len(), LeaseId(self.next_lease));
        if from_now {
            group.cursors.fill(self.tracker.messages.next);
        } else {
            group.pending = self.tracker.messages.mark_all_needed(slot);
        }
        self.tracker.groups.insert(slot, group);
        if is_first && from_now {
            self.tracker.drop_unwanted();
        }
        Some((GroupId(slot as u8), true))
    }

    /// Sets the order in which a group receives messages from now on. [`groups`](Self::groups) still returns the
    /// options that the group was created with. After a change to [`Order::ByKey`], the group receives nothing until
    /// its current leases have ended, so that no message overtakes one that is in flight.
    pub fn set_order(&mut self, group: GroupId, order: Order) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.set_order(order);
        }
    }

    /// Removes a group and ends its consumers' leases. Unless it is the last group, also removes the messages that no
    /// other group needs.
    pub fn remove_group(&mut self, group: GroupId) {
        let slot = usize::from(group.0);
        if self.tracker.groups.get(slot).is_none() {
            return;
        }
        let is_last = self.tracker.groups.mask() == 1 << slot;
        if is_last {
            // With no groups left, messages wait for the next one.
            self.tracker.groups.remove(slot);
            self.tracker.messages.mark_none_needed();
            return;
        }
        for positions in self.tracker.messages.positions(|entry| entry.wanted & (1 << slot) != 0) {
            self.tracker.finish_all(slot, &positions, EndReason::Removed);
        }
        self.tracker.groups.remove(slot);
    }

    /// Adds a consumer to a group. Returns `None` if the group does not exist.
    pub fn attach(&mut self, group: GroupId, credit: Credit) -> Option<ConsumerId> {
        self.tracker.groups.attach(usize::from(group.0), credit)
    }

    /// Changes a consumer's credit.
    pub fn set_credit(&mut self, group: GroupId, consumer: ConsumerId, credit: Credit) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.with_window(consumer, |window| window.set_credit(credit));
        }
    }

    /// Stops or resumes deliveries to a consumer, which keeps its credit and leases.
    pub fn set_standby(&mut self, group: GroupId, consumer: ConsumerId, is_standby: bool) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.with_consumer(consumer, |known| known.is_standby = is_standby);
        }
    }

    /// Sets whether a consumer may hold several messages with the same key. If so, ordering is only preserved if it is
    /// the group's only consumer, handles its messages sequentially, and never returns one for a retry.
    pub fn set_pipelined(&mut self, group: GroupId, consumer: ConsumerId, is_pipelined: bool) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.with_consumer(consumer, |known| known.is_pipelined = is_pipelined);
        }
    }

    /// Returns the groups that have no consumers. [`IdleGroup::since`] is the time of the first call that found the
    /// group idle.
    pub fn idle_groups(&mut self, now: SteadyTime) -> impl Iterator<Item = IdleGroup> {
        self.tracker.groups.idle(now)
    }

    /// Returns the group with this name.
    #[must_use]
    pub fn group_named(&self, name: &str) -> Option<GroupId> {
        let (slot, _) = self.tracker.groups.by_slot().find(|(_, group)| &*group.name == name)?;
        Some(GroupId(slot as u8))
    }

    /// Returns a group's name.
    #[must_use]
    pub fn name_of(&self, group: GroupId) -> Option<&str> {
        Some(&self.tracker.groups.get(usize::from(group.0))?.name)
    }

    /// Returns the groups with their names and options.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &str, GroupOptions)> {
        self.tracker.groups.by_slot().map(|(slot, group)| (GroupId(slot as u8), &*group.name, group.options))
    }

    /// Returns a group's statistics.
    #[must_use]
    pub fn group_stats(&self, group: GroupId) -> GroupStats {
        let Some(group) = self.tracker.groups.get(usize::from(group.0)) else { return GroupStats::default() };
        GroupStats {
            pending: group.pending,
            leased: group.leases.len(),
            waiting: group.waiting_len(),
            consumers: group.consumers.len(),
        }
    }

    /// Returns the approximate number of a group's messages that are awaiting a retry, whether or not their delay has
    /// elapsed.
    #[must_use]
    pub fn retry_count(&self, group: GroupId) -> usize {
        let group = self.tracker.groups.get(usize::from(group.0));
        group.map_or(0, |group| group.delays.len() + group.retries.as_ref().map_or(0, |retries| retries.len()))
    }

    /// Limits the memory that each group uses for its busy keys and the messages waiting on them. At the limit, the
    /// group stops reading ahead until some are finished.
    pub fn limit_keys(&mut self, bytes_max: usize) {
        self.keys_bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
    }

    /// Limits the approximate total size of the messages held by one group's consumers. Each consumer can always hold
    /// [`WINDOW_BYTES_MIN`](crate::limits::WINDOW_BYTES_MIN), or one message.
    pub fn limit_windows(&mut self, bytes_max: usize) {
        self.windows_bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
    }

    /// Returns true if a group has reached the limit set by [`limit_keys`](Self::limit_keys).
    #[must_use]
    pub fn is_blocked_by_keys(&self, group: GroupId) -> bool {
        let keys = self.tracker.groups.get(usize::from(group.0)).and_then(|group| group.keys.as_ref());
        keys.is_some_and(|keys| keys.memory() >= self.keys_bytes_max as usize)
    }

    /// Returns the number of messages that a group has set aside because their key is busy.
    #[must_use]
    pub fn waiting_for_key(&self, group: GroupId, key: u64) -> usize {
        let keys = self.tracker.groups.get(usize::from(group.0)).and_then(|group| group.keys.as_ref());
        keys.and_then(|keys| keys.busy.get(&key)).map_or(0, keys::Key::len)
    }

    /// Returns a consumer's credit, and whether it is on standby.
    #[must_use]
    pub fn credit(&self, group: GroupId, consumer: ConsumerId) -> Option<(Credit, bool)> {
        let known = self.tracker.groups.get(usize::from(group.0))?.consumer(consumer)?;
        Some((known.window.credit(), known.is_standby))
    }

    /// Returns the number of messages that a consumer holds.
    #[must_use]
    pub fn has(&self, group: GroupId, consumer: ConsumerId) -> u32 {
        let group = self.tracker.groups.get(usize::from(group.0));
        group.and_then(|group| group.consumer(consumer)).map_or(0, |consumer| consumer.window.len())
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
                    Dispatcher {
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

    /// Leases up to `messages_max` messages to one consumer, for pull consumers that otherwise have no credit. The
    /// consumer's credit is ignored and left unchanged. Messages that must be read from the store are not included: if
    /// [`take_to_load`](Self::take_to_load) returns any, load them and pull again.
    pub fn pull(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId, messages_max: u32) {
        let Some(known) = self.tracker.groups.get_mut(usize::from(group.0)) else { return };
        known.with_window(consumer, |window| window.hear(now_ms, |_| true));
        let Some(window) = known.consumer(consumer).map(|known| &known.window) else { return };
        let credit = window.credit();
        let messages = window.len().saturating_add(messages_max);
        self.set_credit(group, consumer, Credit { messages, is_adaptive: false, ..credit });
        self.dispatch(now_ms);
        self.set_credit(group, consumer, credit);
    }

    /// Frees the credit for one message that a consumer in an at-most-once group has received.
    pub fn taken(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) else { return };
        let mut assignments = group.consumer(consumer).into_iter().flat_map(|known| known.window.assignments());
        // A group whose mode has changed can have both leased and unleased messages.
        let unleased = assignments.find(|assignment| !group.leases.contains_key(&assignment.position));
        drop(assignments);
        if let Some(assignment) = unleased {
            group.with_window(consumer, |window| window.answer(now_ms, assignment.lease, Verdict::Ack));
        }
    }

    /// Ends a lease with the consumer's verdict. A late acknowledgment is still accepted unless another consumer now
    /// holds the message.
    ///
    /// # Errors
    /// Returns [`StaleLease`] if the lease has already ended.
    pub fn end_lease(&mut self, now_ms: u64, receipt: Receipt, verdict: Verdict) -> Result<(), StaleLease> {
        let Receipt { group, consumer, position: Position(position), lease } = receipt;
        let slot = usize::from(group.0);
        let Some(known) = self.tracker.groups.get_mut(slot) else { return Err(StaleLease) };
        let answered = known.with_window(consumer, |window| window.answer(now_ms, lease, verdict));
        if let Some(assignment) = answered.flatten() {
            self.end_assignment(slot, now_ms, assignment, verdict);
            return Ok(());
        }
        let is_elsewhere = known.leases.get(&position).is_some_and(|other| other.consumer != consumer);
        let is_of_group = lease >= known.first_lease;
        if verdict != Verdict::Ack || is_elsewhere || !is_of_group || !self.tracker.messages.wants(slot, position) {
            return Err(StaleLease);
        }
        self.tracker.finish(slot, position, EndReason::Acked, 0);
        Ok(())
    }

    /// Extends a lease to end `lease_ms` from now, or after the consumer's default lease time if `None`.
    ///
    /// # Errors
    /// Returns [`StaleLease`] if the lease has already ended.
    pub fn extend(&mut self, now_ms: u64, receipt: Receipt, lease_ms: Option<u64>) -> Result<(), StaleLease> {
        let Some(group) = self.tracker.groups.get_mut(usize::from(receipt.group.0)) else { return Err(StaleLease) };
        let extended = group.with_window(receipt.consumer, |window| window.extend(now_ms, receipt.lease, lease_ms));
        if extended == Some(true) { Ok(()) } else { Err(StaleLease) }
    }

    /// Takes back all messages from a consumer that has not seen them, and stops delivering to it.
    pub fn release_all(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let Some(known) = self.tracker.groups.get_mut(usize::from(group.0)) else { return };
        let emptied = known.with_window(consumer, |window| std::mem::replace(window, Window::new(Credit::default())));
        for assignment in emptied.iter().flat_map(Window::assignments) {
            self.end_assignment(usize::from(group.0), now_ms, assignment, Verdict::Release);
        }
    }

    /// Removes a consumer from its group. Its messages are redelivered as determined by [`Window::close`].
    pub fn detach(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let slot = usize::from(group.0);
        let Some(known) = self.tracker.groups.get_mut(slot) else { return };
        let Some(window) = known.drop_consumer(consumer) else { return };
        known.orphan(consumer);
        for (assignment, verdict) in window.close() {
            self.end_assignment(slot, now_ms, assignment, verdict);
        }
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
            let Some((position, Waiting { attempts, key })) = group.delays.pop_due(now_ms) else { return };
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
                key => group.delays.insert(now_ms.saturating_add(delay_ms), position, Waiting { attempts, key }),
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

    /// Trims a tenth of the bytes, in the same way as at the high watermark, because the node has reached `limit`.
    pub fn trim_tenth(&mut self, limit: Limit) {
        let bytes_max = self.bytes() - self.bytes().div_ceil(10);
        self.trim(EndReason::Trimmed, limit, Measure::Bytes, bytes_max);
    }

    /// Returns the reason for the last trim.
    #[must_use]
    pub fn last_trim(&self) -> Option<&TrimCause> {
        self.last_trim.as_deref()
    }

    /// Drops the messages that the store selected on reaching its disk limit, except for leased ones. A queue that [may
    /// not evict](Self::may_evict) drops only the expired ones.
    pub fn evict(&mut self, expired: &RangeSet, evicted: &RangeSet) {
        self.tracker.end_unleased(expired.bitmaps(), EndReason::Expired);
        if self.may_evict() {
            self.tracker.end_unleased(evicted.bitmaps(), EndReason::Evicted);
        }
    }

    /// Removes all unleased messages. Returns the number of removed messages.
    pub fn purge(&mut self) -> usize {
        let before = self.tracker.messages.len;
        self.tracker.end_unleased(self.tracker.messages.positions(|_| true), EndReason::Removed);
        before - self.tracker.messages.len
    }

    /// Removes and returns a message, unless it is leased.
    pub fn remove_one(&mut self, position: Position) -> Option<Left<T>> {
        if self.tracker.is_leased(position.0) {
            return None;
        }
        let (_, entry) = self.tracker.messages.find(position.0)?;
        let left = entry.left(position.0);
        self.tracker.end(position.0, EndReason::Removed);
        left
    }

    /// Returns the usage that counts against the watermarks.
    #[must_use]
    pub fn occupancy(&self) -> Occupancy {
        self.tracker.messages.occupancy(&self.terms)
    }

    /// Returns true if another tenant holds more than four fifths of the messages or bytes.
    #[must_use]
    pub fn is_filled_by_another(&self, tenant: TenantId) -> bool {
        self.tracker.messages.is_filled_by_another(tenant)
    }

    /// Returns true if messages may be dropped to free disk space. A queue that rejects new messages never drops
    /// accepted ones.
    #[must_use]
    pub fn may_evict(&self) -> bool {
        self.terms.overflow != Overflow::Reject
    }

    fn has_room(&self, cost: usize) -> bool {
        self.tracker.messages.has_room(&self.terms, cost)
    }

    /// Removes expired messages and then, if the policy allows, trims down to the low watermark (90% of the high one).
    /// Returns true if a message of `cost` bytes may be added.
    ///
    /// Leased messages cannot be trimmed, but they do not block the new message; otherwise a hung consumer would stall
    /// the publishers. The consumers' credit bounds the excess.
    fn make_room(&mut self, overflow: Overflow, now_ms: u64, cost: usize) -> bool {
        let Some(fate) = overflow.fate() else {
            self.expire(now_ms);
            return self.has_room(cost);
        };
        if now_ms > self.tracker.messages.soonest_expiry_ms {
            self.tracker.expire_all(now_ms);
        }
        let never_fits = self.terms.messages_max == 0 || cost as u64 > self.terms.bytes_max;
        if self.has_room(cost) || never_fits {
            return self.has_room(cost);
        }
        let Terms { messages_max, bytes_max, .. } = self.terms;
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
}

/// Deduplication by message ID.
impl<T: QueueItem> Queue<T> {
    /// Remembers a message ID until `until_ms`, such as one from a previous run. IDs restored out of order are cleaned
    /// up late, but still stop matching on time.
    pub fn restore_id(&mut self, until_ms: u64, id: &[u8], position: Position) {
        self.dedupe.get_or_insert_default().insert(until_ms, id, position);
    }

    /// Evicts message IDs early until they use at most `bytes_max` of memory.
    pub fn limit_ids(&mut self, bytes_max: usize) {
        if let Some(dedupe) = &mut self.dedupe {
            dedupe.limit(bytes_max);
        }
    }

    /// Forgets the ID of a message that was not accepted after all. Returns true if the ID belonged to that message.
    pub fn forget_dedupe_id(&mut self, id: &[u8], position: Position) -> bool {
        self.dedupe.as_mut().is_some_and(|dedupe| dedupe.remove(id, position))
    }

    /// Returns the IDs that were forgotten since the last call. Owners without a store must call this too, to release
    /// the memory.
    pub fn take_forgotten_ids(&mut self) -> Vec<Box<[u8]>> {
        self.dedupe.as_mut().map(|dedupe| dedupe.take_forgotten()).unwrap_or_default()
    }

    /// Returns the position of the message with this ID, and the time left in its deduplication window in milliseconds.
    #[must_use]
    pub fn known(&self, now_ms: u64, id: &[u8]) -> Option<(Position, u64)> {
        let dedupe = self.dedupe.as_ref().filter(|_| self.terms.dedupe_window_ms > 0)?;
        dedupe.get(now_ms, id)
    }

    fn remember(&mut self, now_ms: u64, id: &[u8], window_ms: u64, position: u64) {
        if window_ms == 0 {
            return;
        }
        self.forget_ids(now_ms);
        self.restore_id(now_ms.saturating_add(window_ms), id, Position(position));
    }

    fn forget_ids(&mut self, now_ms: u64) {
        let Some(dedupe) = &mut self.dedupe else { return };
        dedupe.expire(now_ms);
        if dedupe.is_empty() {
            self.dedupe = None;
        }
    }

    /// Returns true if the store rejected the message at `position`.
    fn is_void(&self, position: Position) -> bool {
        let found = self.tracker.messages.find(position.0);
        found.is_some_and(|(_, entry)| matches!(&entry.place, Slot::Hot(item) if item.is_void()))
    }
}

/// Stored messages: paging them out, loading them back, and restoring them after a restart.
impl<T: QueueItem> Queue<T> {
    /// Returns the messages that need to be loaded before they can be dispatched, and clears the list. The owner should
    /// call [`fill`](Self::fill) or [`lose`](Self::lose) for each, and then [`dispatch`](Self::dispatch).
    pub fn take_to_load(&mut self) -> Vec<Stub> {
        let MessageTracker { messages, groups, .. } = &mut self.tracker;
        for group in groups.iter().filter(|group| !group.unloaded.is_empty()) {
            if !group.consumers.is_empty() && group.returned.len() < LOAD_WINDOW {
                messages.ask_for(group.unloaded.keys().copied(), 2 * LOAD_WINDOW);
            }
        }
        messages.take_to_load()
    }

    /// Supplies the loaded content of a stored message. Call [`dispatch`](Self::dispatch) before the next
    /// [`page_out`](Self::page_out), which may release the content again.
    pub fn fill(&mut self, position: Position, item: T) {
        self.tracker.messages.fill(position, item);
        for slot in self.tracker.groups.slots() {
            let retry = self.tracker.groups.get_mut(slot).and_then(|group| group.unloaded.remove(&position.0));
            retry.into_iter().for_each(|attempts| self.tracker.give_back(slot, position.0, attempts, None));
        }
    }

    /// Removes a stored message that could not be read.
    pub fn lose(&mut self, position: Position) {
        self.lose_all(&Bitmap::run(position.0, 1));
    }

    /// Removes messages that the store has lost, unless they are also in memory.
    pub fn lose_all(&mut self, positions: &Bitmap) {
        self.tracker.end_where(positions, EndReason::Lost, |_, entry| matches!(entry.place, Slot::Stored { .. }));
    }

    /// Counts messages that were missing at startup.
    pub const fn count_lost(&mut self, messages: u64) {
        self.tracker.counts.lost += messages;
    }

    /// Keeps the first [`READY_HOT_MAX`](crate::limits::READY_HOT_MAX) messages in memory and pages out the stored
    /// messages after them. Leased messages are paged out too, and reloaded if they are returned. If the messages are
    /// large, only about [`READY_HOT_BYTES`](crate::limits::READY_HOT_BYTES) are kept.
    pub fn page_out(&mut self) {
        self.tracker.messages.page_out(&self.tracker.groups);
    }

    /// Like [`page_out`](Self::page_out), but only once in-memory messages exceed `bytes_max`. At most half of that is
    /// kept. Cheap enough to call on every turn.
    pub fn page_out_above(&mut self, bytes_max: usize) {
        // At the disk limit, the store reads the publishers from the records instead.
        let is_unlimited = self.terms.messages_max == usize::MAX && self.terms.bytes_max == u64::MAX;
        let tracks_publishers = !(is_unlimited && self.may_evict());
        self.tracker.messages.tracks_publishers = tracks_publishers;
        if !tracks_publishers {
            self.forget_publishers();
        }
        self.tracker.messages.page_out_above(bytes_max, &self.tracker.groups);
    }

    /// Frees the publisher index. The queued messages are then treated as belonging to a single user.
    pub fn forget_publishers(&mut self) {
        self.tracker.messages.publishers = PublisherIndex::new();
    }

    /// Releases memory that an idle queue does not need.
    pub fn release_idle_memory(&mut self) {
        self.tracker.messages.shrink();
        self.tracker.groups.iter_mut().for_each(ConsumerGroup::shrink);
    }

    /// Removes the messages that the store rejected. Returns true if there were any.
    pub fn remove_rejected(&mut self) -> bool {
        let void = self.tracker.messages.positions(|entry| matches!(&entry.place, Slot::Hot(item) if item.is_void()));
        for positions in &void {
            self.tracker.end(positions.first(), EndReason::Void);
        }
        !void.is_empty()
    }

    /// Restores messages from a previous run, in any order. Returns false if one of their positions is already
    /// occupied. `wants` returns true for the groups that still need the messages. If there are no groups, the messages
    /// wait for the first one; if there are groups but none needs the messages, they were already finished and are
    /// removed. `due_ms` is as in [`push`](Self::push). Groups must be restored first, and a message that is due later
    /// must be restored on its own.
    pub fn restore(
        &mut self,
        priority: u8,
        due_ms: Option<u64>,
        span: Span,
        tenant: TenantId,
        wants: impl Fn(GroupId) -> bool,
    ) -> bool {
        self.tracker.restore(priority, due_ms, span, tenant, wants)
    }

    /// Restores the state of an idle group after a restart.
    pub fn restore_idle(&mut self, idle: IdleGroup) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(idle.group.0)) {
            group.restore_idle(idle);
        }
    }

    /// Restores a message's failed delivery count for a group after a restart, and marks the message as a suspect.
    pub fn restore_attempts(&mut self, group: GroupId, position: Position, attempts: u32) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.attempts_before.insert(position.0, attempts);
        }
    }

    /// Moves the expiry time of all messages before position `below` earlier.
    pub fn hasten_expiry(&mut self, by_ms: i64, below: Position) {
        self.tracker.messages.hasten_expiry(by_ms, below);
    }

    /// Advances the next position to `position`, unless it is already higher.
    pub fn skip_to(&mut self, position: Position) {
        self.tracker.messages.skip_to(position);
    }

    /// Empties a queue that is being deleted. Returns the messages that were in memory.
    pub fn drain(&mut self) -> Vec<T> {
        self.tracker.groups.clear();
        self.tracker.messages.drain()
    }

    /// Returns the memory used by the messages, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        let of_ids = self.dedupe.as_ref().map_or(0, |dedupe| dedupe.memory());
        let of_keys: usize = self.tracker.groups.iter().filter_map(|group| Some(group.keys.as_ref()?.memory())).sum();
        self.tracker.messages.memory() + of_ids + of_keys
    }

    /// Returns the portion of that memory used to index on-disk and delayed messages.
    #[must_use]
    pub fn index_memory(&self) -> usize {
        self.tracker.messages.index_memory()
    }
}

/// Operating as one of several replicas, where another node may dispatch and settle messages.
impl<T: QueueItem> Queue<T> {
    /// Sets the role. Unless the queue is a follower, applies the overflow policy to messages above the watermarks.
    pub fn set_role(&mut self, now_ms: u64, role: Role) {
        self.role = role;
        if role == Role::Follower {
            return;
        }
        self.occupancy_at_leader = None;
        self.trim_excess(self.terms.overflow, now_ms);
    }

    /// Applies an overflow policy if replicated copies have pushed the queue above a watermark. Does nothing on a
    /// follower.
    pub fn trim_excess(&mut self, overflow: Overflow, now_ms: u64) {
        let is_above = self.tracker.messages.len > self.terms.messages_max || self.bytes() > self.terms.bytes_max;
        if is_above && self.role != Role::Follower {
            self.make_room(overflow, now_ms, 0);
        }
    }

    /// Sets the occupancy of the dispatching replica, or `None` if this replica has all messages. A queue that rejects
    /// new messages at its high watermark then also checks the other replica's occupancy.
    pub fn set_occupancy_at_leader(&mut self, occupancy: Option<Occupancy>) {
        self.occupancy_at_leader = occupancy.map(Box::new);
    }

    /// Removes messages that other replicas will keep, without changing any counters. Their IDs are forgotten, because
    /// a copy that comes back would otherwise look like a duplicate of a finished message.
    pub fn give_away(&mut self, positions: &RangeSet) {
        let counts = self.tracker.counts;
        positions.bitmaps().for_each(|positions| self.tracker.end_all(&positions, EndReason::Removed));
        self.tracker.counts = counts;
        self.dedupe.iter_mut().for_each(|dedupe| dedupe.forget_messages(|position| positions.contains(position)));
    }

    /// Settles messages that were handled on another node, for one group or for all. Existing leases remain until they
    /// end.
    pub fn settle(&mut self, group: Option<GroupId>, positions: &Bitmap) {
        match group {
            Some(group) => {
                if let Some(keys) = self.tracker.groups.keys_mut(usize::from(group.0)) {
                    keys.record_removed(positions.len() as usize);
                }
                self.tracker.finish_all(usize::from(group.0), positions, EndReason::Acked);
            }
            None => self.tracker.end_all(positions, EndReason::Acked),
        }
    }

    /// Removes a group without removing any messages. Call [`drop_finished`](Self::drop_finished) after the last group
    /// change, so that the result does not depend on the order of the changes.
    pub fn abandon_group(&mut self, group: GroupId) {
        let slot = usize::from(group.0);
        if self.tracker.groups.remove(slot) {
            self.tracker.messages.mark_all_unneeded(slot);
        }
    }

    /// Removes the messages that no group needs. Does nothing if there are no groups.
    pub fn drop_finished(&mut self) {
        if self.tracker.groups.mask() != 0 {
            self.tracker.drop_unwanted();
        }
    }

    /// Changes a group's delivery guarantee, after two nodes created the group concurrently.
    pub fn set_mode(&mut self, group: GroupId, mode: Mode) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.options.mode = mode;
        }
    }

    /// Returns this queue's role among its replicas.
    #[must_use]
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Returns the positions of all messages.
    #[must_use]
    pub fn all_positions(&self) -> RangeSet {
        self.tracker.messages.positions(|_| true).into_iter().collect()
    }

    /// Returns the positions of the messages that a group has finished, or never needed.
    #[must_use]
    pub fn finished_by(&self, group: GroupId) -> Vec<Bitmap> {
        self.tracker.messages.positions(|entry| entry.wanted & (1 << group.0) == 0)
    }

    /// Returns true if a group has not finished a message.
    #[must_use]
    pub fn is_pending(&self, group: GroupId, position: Position) -> bool {
        self.tracker.messages.wants(usize::from(group.0), position.0)
    }

    /// Returns how much longer a message's ID will be remembered, in milliseconds.
    #[must_use]
    pub fn window_left_ms(&self, now_ms: u64, id: Option<&[u8]>, position: Position) -> u64 {
        id.and_then(|id| self.known(now_ms, id))
            .filter(|(known, _)| *known == position)
            .map_or(0, |(_, left_ms)| left_ms)
    }

    /// Returns the position of a message with the same ID as a copy, if both were definitely published within one
    /// window. `left_ms` is the time left in the copy's window, and `doubt_ms` is the maximum transit time.
    #[must_use]
    pub fn original(&self, now_ms: u64, id: &[u8], left_ms: u64, doubt_ms: u64) -> Option<Position> {
        let (position, own_ms) = self.known(now_ms, id)?;
        let window_ms = self.terms.dedupe_window_ms;
        (left_ms > 0 && own_ms.abs_diff(left_ms) < window_ms - doubt_ms.min(window_ms / 2)).then_some(position)
    }

    fn is_trimmed_elsewhere(&self, cost: usize) -> bool {
        self.role == Role::Follower && cost as u64 <= self.terms.bytes_max
    }

    fn is_full_at_leader(&self, tenant: TenantId, messages: usize, cost: usize) -> bool {
        self.occupancy_at_leader.as_ref().is_some_and(|there| !there.admits(&self.terms, tenant, messages, cost))
    }
}

/// Read-only view of the messages.
impl<T: QueueItem> Queue<T> {
    /// Returns a message, or its reference in the store.
    #[must_use]
    pub fn get(&self, position: Position) -> Option<Left<T>> {
        self.tracker.messages.find(position.0)?.1.left(position.0)
    }

    /// Returns the messages at or after `from`, oldest first, or those at or before `from`, newest first. Returns at
    /// most `messages_max` messages, and at most [`PEEK_MAX`].
    #[must_use]
    pub fn peek(&self, from: Position, is_backward: bool, messages_max: usize) -> Vec<PeekedMessage<T>> {
        let mut seen = Vec::new();
        let mut next = Some(from.0);
        while let Some(from) = next.filter(|_| seen.len() < messages_max.min(PEEK_MAX)) {
            let nearest = self.tracker.messages.lists.iter().filter_map(|list| {
                let (position, entry) = if is_backward { list.last_up_to(from)? } else { list.first_from(from)? };
                Some((position, list.priority, entry))
            });
            let nearest = nearest.min_by_key(|(position, ..)| position.abs_diff(from));
            let Some((position, priority, entry)) = nearest else { break };
            let state = self.state(position);
            let left = entry.left(position);
            seen.extend(left.map(|left| PeekedMessage { position: Position(position), priority, left, state }));
            next = if is_backward { position.checked_sub(1) } else { Some(position + 1) };
        }
        seen
    }

    /// Returns the oldest message, if it is in memory.
    #[must_use]
    pub fn first_item(&self) -> Option<&T> {
        self.tracker.messages.first_item()
    }

    fn state(&self, position: u64) -> DeliveryState {
        if self.tracker.is_leased(position) {
            return DeliveryState::Leased;
        }
        self.tracker.messages.due.get(&position).map_or(DeliveryState::Ready, |due_ms| DeliveryState::Waiting(*due_ms))
    }
}
