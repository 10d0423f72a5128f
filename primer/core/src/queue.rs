//! A queue with consumer groups: the state machine behind `$queue/NAME`.
//!
//! Every group receives each message, and one consumer of the group handles it. A message stays in the queue until
//! every group has finished it. While there is no group, messages wait for the first one. A later group starts with the
//! messages in the queue, or with the next push.
//!
//! [`Queue::dispatch`] leases messages to consumers as far as the [`Window`] of each allows. A lease ends with the
//! consumer's verdict ([`Queue::end_lease`]), at its deadline, or when the consumer leaves. A message that is not
//! finished is delivered again, until it has failed too often and moves to the dead letters. In an at-most-once group,
//! a message is finished when it is dispatched.
//!
//! Each priority has a list of its own. Within a list, messages keep the order in which they were pushed. A group that
//! keeps keys in order has at most one message of a key in flight, at the consumer that owns the key.
//!
//! The state machine belongs to a single node and assigns its own positions. Copies of a message on other nodes
//! are in other queues. There is no clock. The queue reports everything that its owner has to carry out as
//! [`Event`]s, in order.
//!
//! [`Queue`] applies the policies. Its `tracker` adds and ends messages, and owns the `messages` and the `groups`. A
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
    dedupe::{Dedupe, id_of_user},
    event::{Counts, DeadLetterReason, EndReason, Event},
    group::{GroupOptions, GroupStats, Idle, Mode, Order},
    occupancy::{Occupancy, Usage},
    options::{Overflow, Role, Terms},
    peek::{DeliveryState, Peeked},
    verdict::{Attempts, Verdict},
    window::{Assignment, Credit, LeaseId, OtherConsumers, Window},
};
use self::{delays::Waiting, dispatcher::Dispatcher, group::ConsumerGroup, priority_list::Slot, tracker::Tracker};
pub use crate::backlog::{Left, Position, Stub};
use crate::{
    backlog::Span,
    commit::{Accepted, Refused},
    limits::{KEYS_BYTES_MAX, LOAD_WINDOW, PEEK_MAX},
    publishers::{Limit, Measure, Publishers, TrimCause},
    shares::TenantId,
    time::SteadyTime,
};

/// Message that a queue can hold. Each delivery clones the message.
pub trait Content: Clone {
    /// Returns the number of bytes that the message is charged with.
    fn cost(&self) -> usize;
    /// Returns the deadline in the node's milliseconds, or [`crate::message::NEVER_MS`].
    fn expires_at_ms(&self) -> u64;
    /// Returns the hash of the ordering key. Two keys with the same hash wait for each other, which is harmless.
    fn key(&self) -> Option<u64>;
    /// Returns the name of the user who published the message.
    fn user(&self) -> Option<&Arc<str>> {
        None
    }
    /// Returns true if the store refused the message after the push. Such a message counts as never pushed.
    fn is_void(&self) -> bool;
    /// Returns the store's reference to the message and the stored length in bytes; `None` until the message is stored.
    fn stub(&self) -> Option<(u64, u32)>;
}

/// Identifier of a group in its queue. Identifiers of removed groups are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(u8);

/// Identifier of a consumer in its group; never reused in a queue's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(pub u32);

/// Result of a push.
#[derive(Debug)]
pub enum Pushed {
    /// The message is in the queue.
    New(Position, Accepted),
    /// A message with the same identifier was pushed before, within the window.
    Duplicate(Position, Accepted),
}

/// Delivery that a consumer answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// Group of the consumer.
    pub group: GroupId,
    /// Consumer that has received the message.
    pub consumer: ConsumerId,
    /// Position of the message.
    pub position: Position,
    /// Lease of the message.
    pub lease: LeaseId,
}

/// The lease is over, because its time was up or the message is gone. The message has not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("message lease has expired")]
pub struct Stale;

/// Queue with consumer groups.
#[derive(Debug)]
pub struct Queue<T> {
    terms: Terms,
    tracker: Tracker<T>,
    next_lease: u64,
    dedupe: Option<Box<Dedupe>>,
    is_paused: bool,
    role: Role,
    /// Occupancy of the replica that dispatches, with the local pushes since, while this replica lacks messages.
    occupancy_at_leader: Option<Box<Occupancy>>,
    /// Number of active holds; see [`Queue::hold`].
    holds: u32,
    last_trim: Option<Box<TrimCause>>,
    // Not `usize`, because a node can have a million queues.
    keys_bytes_max: u32,
    windows_bytes_max: u32,
}

impl<T: Content> Queue<T> {
    /// Creates an empty queue.
    #[must_use]
    pub const fn new(terms: Terms) -> Self {
        Self {
            terms,
            tracker: Tracker::new(),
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

    /// Appends a message. A message with a `due_ms` is not delivered before that time. `id` identifies a message that
    /// is pushed again. A priority above [`PRIORITY_MAX`](crate::limits::PRIORITY_MAX) is lowered to it.
    ///
    /// Only [`dispatch`](Self::dispatch) delivers messages.
    ///
    /// # Errors
    /// [`Refused::QueueFull`] if the queue is at its high watermark and rejects new messages, or if the message
    /// is larger than the watermark.
    pub fn push(
        &mut self,
        now_ms: u64,
        priority: u8,
        due_ms: Option<u64>,
        id: Option<&[u8]>,
        item: T,
    ) -> Result<Pushed, Refused> {
        self.push_under(self.terms.overflow, now_ms, priority, due_ms, id, item)
    }

    /// Like [`push`](Self::push), with an overflow policy for this message alone.
    ///
    /// # Errors
    /// As for [`push`](Self::push).
    pub fn push_under(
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
            // In a queue that trims, the reserve for other users would cost old messages.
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

    /// Appends a message regardless of watermarks and duplicates, because another node has accepted the message.
    /// The identifier comes with the rest of the window, in milliseconds.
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

    /// Returns true if `messages` messages of a tenant, with `cost` bytes together, fit without trimming. Removes
    /// expired messages first. What another user has above four fifths of the queue does not count, so that a user
    /// alone can fill the queue, and still cannot keep the others out.
    pub fn admits(&mut self, now_ms: u64, tenant: TenantId, messages: usize, cost: usize) -> bool {
        if !self.has_room(cost) {
            self.expire(now_ms);
        }
        self.occupancy().admits(&self.terms, tenant, messages, cost) && !self.is_full_at_leader(tenant, messages, cost)
    }

    /// Counts a message that was refused without a push.
    pub const fn count_refusal(&mut self) {
        self.tracker.counts.refused += 1;
    }

    /// Ends the leases and delays that are due at `now_ms`, and removes expired messages. Call
    /// [`dispatch`](Self::dispatch) afterwards.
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

    /// Swaps the events since the last call with an empty vector, whose memory is reused.
    ///
    /// # Panics
    /// If `events` is not empty.
    pub fn swap_events(&mut self, events: &mut Vec<Event<T>>) {
        assert!(events.is_empty(), "all earlier events have been carried out");
        std::mem::swap(&mut self.tracker.events, events);
    }

    /// Removes the events of acknowledgements, which are of no use to the owner of a queue in memory.
    pub fn drop_acked_events(&mut self) {
        self.tracker.events.retain(|event| {
            !matches!(event, Event::Gone { fate: EndReason::Acked, .. } | Event::Done { fate: EndReason::Acked, .. })
        });
    }

    /// Changes the bounds and policies. Messages above the new bounds stay until the next push.
    pub fn set_terms(&mut self, terms: Terms) {
        self.terms = terms;
    }

    /// Stops dispatching until [`resume`](Self::resume). Pushes and acknowledgements continue.
    pub fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Ends a [`pause`](Self::pause).
    pub fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Stops dispatching until the matching [`unhold`](Self::unhold). A transaction holds the queue until its messages
    /// have been handed to the store.
    pub fn hold(&mut self) {
        self.holds += 1;
    }

    /// Ends one [`hold`](Self::hold).
    ///
    /// # Panics
    /// If there is no hold.
    pub fn unhold(&mut self) {
        assert!(self.holds > 0, "a hold is released as often as it is taken");
        self.holds -= 1;
    }

    /// Returns the proof that the queue exists and accepts messages.
    pub fn confirm(&self) -> Accepted {
        Accepted::new()
    }

    /// Returns true while the queue is paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Returns the bounds and policies.
    #[must_use]
    pub const fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the number of messages, leased ones included.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.tracker.messages.len
    }

    /// Returns true if the queue can be deleted without a loss: no message, group, identifier, pause or hold.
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

    /// Returns the bytes of all messages, in memory or not.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.tracker.messages.bytes
    }

    /// Returns the counters.
    #[must_use]
    pub const fn counts(&self) -> &Counts {
        &self.tracker.counts
    }

    /// Returns a position below which the queue has no message, now or later.
    #[must_use]
    pub fn floor(&self) -> Position {
        self.tracker.messages.floor()
    }

    /// Returns the position of the next push.
    #[must_use]
    pub const fn next_position(&self) -> Position {
        Position(self.tracker.messages.next)
    }

    /// Returns the time of the next deadline of a lease, a delay or a message. Until then, [`on_time`](Self::on_time)
    /// is not needed unless another call changes the queue.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let groups = self.tracker.groups.iter().filter_map(|group| group.next_deadline_ms());
        groups.chain(self.tracker.messages.next_expiry_ms()).min()
    }
}

/// Groups and their consumers.
impl<T: Content> Queue<T> {
    /// Adds a group, or returns the existing group with this name, whose options stay the same. A new group starts with
    /// the messages in the queue, or with the next push if `from_now` is true. The returned flag is true for a new
    /// group. Returns `None` if there are [`GROUPS_MAX`](crate::limits::GROUPS_MAX) groups; one place is reserved for
    /// [`DEFAULT_GROUP`](name::DEFAULT_GROUP).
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
            group.pending = self.tracker.messages.want_all(slot);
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

    /// Removes a group and ends the leases of its consumers. Also removes the messages that no other group needs,
    /// unless the group is the last one.
    pub fn remove_group(&mut self, group: GroupId) {
        let slot = usize::from(group.0);
        if self.tracker.groups.get(slot).is_none() {
            return;
        }
        let is_last = self.tracker.groups.mask() == 1 << slot;
        if is_last {
            // Without a group, messages wait for the next one.
            self.tracker.groups.remove(slot);
            self.tracker.messages.want_none();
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

    /// Changes the credit of a consumer.
    pub fn set_credit(&mut self, group: GroupId, consumer: ConsumerId, credit: Credit) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.with_window(consumer, |window| window.set_credit(credit));
        }
    }

    /// Stops or resumes the deliveries to a consumer. The consumer keeps its credit and its leases.
    pub fn set_standby(&mut self, group: GroupId, consumer: ConsumerId, is_standby: bool) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.with_consumer(consumer, |known| known.is_standby = is_standby);
        }
    }

    /// Lets a consumer hold several messages of one key, or ends that. The order then holds only if the consumer is
    /// the only one of its group, handles its messages in sequence, and returns none for a retry.
    pub fn set_pipelined(&mut self, group: GroupId, consumer: ConsumerId, is_pipelined: bool) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.with_consumer(consumer, |known| known.is_pipelined = is_pipelined);
        }
    }

    /// Returns the groups without a consumer. [`Idle::since`] is the time of the first call that found
    /// the group idle.
    pub fn idle_groups(&mut self, now: SteadyTime) -> impl Iterator<Item = Idle> {
        self.tracker.groups.idle(now)
    }

    /// Returns the group with this name.
    #[must_use]
    pub fn group_named(&self, name: &str) -> Option<GroupId> {
        let (slot, _) = self.tracker.groups.by_slot().find(|(_, group)| &*group.name == name)?;
        Some(GroupId(slot as u8))
    }

    /// Returns the name of a group.
    #[must_use]
    pub fn name_of(&self, group: GroupId) -> Option<&str> {
        Some(&self.tracker.groups.get(usize::from(group.0))?.name)
    }

    /// Returns the groups with their names and options.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &str, GroupOptions)> {
        self.tracker.groups.by_slot().map(|(slot, group)| (GroupId(slot as u8), &*group.name, group.options))
    }

    /// Returns the statistics of a group.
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

    /// Returns about how many messages of a group wait for another attempt, whether or not their delay has ended.
    #[must_use]
    pub fn retry_count(&self, group: GroupId) -> usize {
        let group = self.tracker.groups.get(usize::from(group.0));
        group.map_or(0, |group| group.delays.len() + group.retries.as_ref().map_or(0, |retries| retries.len()))
    }

    /// Limits the memory in which each group keeps its busy keys and the messages that wait for them. At the limit, the
    /// group reads no further until some are finished.
    pub fn limit_keys(&mut self, bytes_max: usize) {
        self.keys_bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
    }

    /// Limits the approximate size of the messages that the consumers of one group hold together. Each consumer can
    /// always hold [`WINDOW_BYTES_MIN`](crate::limits::WINDOW_BYTES_MIN), or one message.
    pub fn limit_windows(&mut self, bytes_max: usize) {
        self.windows_bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
    }

    /// Returns true if a group has reached the limit of [`limit_keys`](Self::limit_keys).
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

    /// Returns the credit of a consumer, with true while the consumer is on standby.
    #[must_use]
    pub fn credit(&self, group: GroupId, consumer: ConsumerId) -> Option<(Credit, bool)> {
        let known = self.tracker.groups.get(usize::from(group.0))?.consumer(consumer)?;
        Some((known.window.credit(), known.is_standby))
    }

    /// Returns the number of messages that a consumer has.
    #[must_use]
    pub fn has(&self, group: GroupId, consumer: ConsumerId) -> u32 {
        let group = self.tracker.groups.get(usize::from(group.0));
        group.and_then(|group| group.consumer(consumer)).map_or(0, |consumer| consumer.window.len())
    }
}

/// Deliveries, and the end of leases: by a verdict, by expiry, or because the consumer leaves.
impl<T: Content> Queue<T> {
    /// Leases messages to consumers, as long as there are messages and credit. The consumers of a group take turns. Of
    /// the next two consumers, the one that holds fewer messages gets the message.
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

    /// Leases up to `messages_max` messages to one consumer, for consumers that request messages and have no credit
    /// otherwise. The consumer's credit is ignored and stays the same. Messages that have to be read from the store are
    /// not included: if [`take_to_load`](Self::take_to_load) returns any, load them and pull again.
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

    /// Frees the credit for one message that a consumer of an at-most-once group has taken.
    pub fn taken(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) else { return };
        let mut assignments = group.consumer(consumer).into_iter().flat_map(|known| known.window.assignments());
        // A group that has changed its mode can have messages of both kinds.
        let unleased = assignments.find(|assignment| !group.leases.contains_key(&assignment.position));
        drop(assignments);
        if let Some(assignment) = unleased {
            group.with_window(consumer, |window| window.answer(now_ms, assignment.lease, Verdict::Ack));
        }
    }

    /// Ends a lease with the consumer's verdict. An acknowledgement after the end of the lease still counts, unless
    /// another consumer has the message.
    ///
    /// # Errors
    /// [`Stale`] if the lease is over.
    pub fn end_lease(&mut self, now_ms: u64, receipt: Receipt, verdict: Verdict) -> Result<(), Stale> {
        let Receipt { group, consumer, position: Position(position), lease } = receipt;
        let slot = usize::from(group.0);
        let Some(known) = self.tracker.groups.get_mut(slot) else { return Err(Stale) };
        let answered = known.with_window(consumer, |window| window.answer(now_ms, lease, verdict));
        if let Some(assignment) = answered.flatten() {
            self.end_assignment(slot, now_ms, assignment, verdict);
            return Ok(());
        }
        let is_elsewhere = known.leases.get(&position).is_some_and(|other| other.consumer != consumer);
        let is_of_group = lease >= known.first_lease;
        if verdict != Verdict::Ack || is_elsewhere || !is_of_group || !self.tracker.messages.wants(slot, position) {
            return Err(Stale);
        }
        self.tracker.finish(slot, position, EndReason::Acked, 0);
        Ok(())
    }

    /// Extends a lease: it ends `lease_ms` from now, or after the consumer's usual time.
    ///
    /// # Errors
    /// [`Stale`] if the lease is over.
    pub fn extend(&mut self, now_ms: u64, receipt: Receipt, lease_ms: Option<u64>) -> Result<(), Stale> {
        let Some(group) = self.tracker.groups.get_mut(usize::from(receipt.group.0)) else { return Err(Stale) };
        let extended = group.with_window(receipt.consumer, |window| window.extend(now_ms, receipt.lease, lease_ms));
        if extended == Some(true) { Ok(()) } else { Err(Stale) }
    }

    /// Takes back all messages of a consumer that has not seen them, and gives the consumer no more.
    pub fn release_all(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let Some(known) = self.tracker.groups.get_mut(usize::from(group.0)) else { return };
        let emptied = known.with_window(consumer, |window| std::mem::replace(window, Window::new(Credit::default())));
        for assignment in emptied.iter().flat_map(Window::assignments) {
            self.end_assignment(usize::from(group.0), now_ms, assignment, Verdict::Release);
        }
    }

    /// Removes a consumer from its group. Its messages are delivered again, as [`Window::close`] decides.
    pub fn detach(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let slot = usize::from(group.0);
        let Some(known) = self.tracker.groups.get_mut(slot) else { return };
        let Some(window) = known.drop_consumer(consumer) else { return };
        known.orphan(consumer);
        for (assignment, verdict) in window.close() {
            self.end_assignment(slot, now_ms, assignment, verdict);
        }
    }

    /// Ends the leases that have expired.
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

    /// Ends the delays that have passed.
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

    /// Finishes a message that has left a consumer's window, gives it up, or schedules its next delivery.
    fn end_assignment(&mut self, slot: usize, now_ms: u64, assignment: Assignment, verdict: Verdict) {
        let Assignment { position, attempts, .. } = assignment;
        let Some(group) = self.tracker.groups.get_mut(slot) else { return };
        let Some(lease) = group.leases.remove(&position) else { return }; // an at-most-once message has no lease
        let attempts = attempts.after(verdict);
        let fate = match verdict {
            Verdict::Ack => Some(EndReason::Acked),
            Verdict::Reject => Some(EndReason::Dead(DeadLetterReason::Rejected)),
            _ => {
                attempts.is_used_up(self.terms.deliveries_max).then_some(EndReason::Dead(DeadLetterReason::Deliveries))
            }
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
        self.tracker.messages.note_expiry(position);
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

/// Removal of expired, trimmed, evicted and purged messages. Leased messages stay.
impl<T: Content> Queue<T> {
    /// Drops expired unleased messages. Scans the queue only if a message may have expired, and scans a long queue so
    /// rarely that the scans take a small part of the time. Messages that expire between two scans are not delivered.
    pub fn expire(&mut self, now_ms: u64) {
        if self.tracker.messages.next_expiry_ms().is_some_and(|at_ms| now_ms >= at_ms) {
            self.tracker.expire_all(now_ms);
        }
    }

    /// Trims a tenth of the bytes as at the high watermark, because the node has reached a limit.
    pub fn thin_out(&mut self, limit: Limit) {
        let bytes_max = self.bytes() - self.bytes().div_ceil(10);
        self.trim(EndReason::Trimmed, limit, Measure::Bytes, bytes_max);
    }

    /// Returns the reason for the last trim.
    #[must_use]
    pub fn last_trim(&self) -> Option<&TrimCause> {
        self.last_trim.as_deref()
    }

    /// Drops the messages that the store has selected at its disk limit, unless they are leased. A queue that
    /// [may not evict](Self::may_evict) drops only the expired ones.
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

    /// Returns what counts against the watermarks.
    #[must_use]
    pub fn occupancy(&self) -> Occupancy {
        self.tracker.messages.occupancy(&self.terms)
    }

    /// Returns true if a tenant other than this one holds more than four fifths of the messages or of their bytes.
    #[must_use]
    pub fn is_filled_by_another(&self, tenant: TenantId) -> bool {
        self.tracker.messages.is_filled_by_another(tenant)
    }

    /// Returns true if messages can be dropped to make room on the disk. A queue that rejects new messages keeps
    /// the accepted ones.
    #[must_use]
    pub fn may_evict(&self) -> bool {
        self.terms.overflow != Overflow::Reject
    }

    fn has_room(&self, cost: usize) -> bool {
        self.tracker.messages.has_room(&self.terms, cost)
    }

    /// Removes expired messages first. Then, if the policy allows, trims down to the low watermark, which is nine tenths
    /// of the high one. Returns true if a message of `cost` bytes may be added.
    ///
    /// Leased messages cannot be trimmed, and do not keep the new one out: a consumer that hangs would stop the
    /// publishers. The credit of the consumers bounds the excess.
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

    /// Ends unleased messages until the queue holds at most `amount_max`: those of the largest users, lowest priority and
    /// oldest first.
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

/// Deduplication by message identifier.
impl<T: Content> Queue<T> {
    /// Remembers an identifier until `until_ms`, for example one of a previous run. Identifiers that are restored out
    /// of order are removed late, but are not recognised any longer than the others.
    pub fn restore_id(&mut self, until_ms: u64, id: &[u8], position: Position) {
        self.dedupe.get_or_insert_default().insert(until_ms, id, position);
    }

    /// Forgets identifiers before their time, until they take no more than `bytes_max` of memory.
    pub fn limit_ids(&mut self, bytes_max: usize) {
        if let Some(dedupe) = &mut self.dedupe {
            dedupe.limit(bytes_max);
        }
    }

    /// Forgets the identifier of a message that was not accepted after all. Returns true if the identifier was that
    /// of the message.
    pub fn unremember(&mut self, id: &[u8], position: Position) -> bool {
        self.dedupe.as_mut().is_some_and(|dedupe| dedupe.remove(id, position))
    }

    /// Returns the identifiers that have been forgotten since the last call. Owners without a store have to call this
    /// function as well, to release the memory.
    pub fn take_forgotten_ids(&mut self) -> Vec<Box<[u8]>> {
        self.dedupe.as_mut().map(|dedupe| dedupe.take_forgotten()).unwrap_or_default()
    }

    /// Returns the position of the message with an identifier, and the rest of the window in milliseconds.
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

    /// Returns true if the store has refused the message at a position.
    fn is_void(&self, position: Position) -> bool {
        let found = self.tracker.messages.find(position.0);
        found.is_some_and(|(_, entry)| matches!(&entry.place, Slot::Hot(item) if item.is_void()))
    }
}

/// Messages in a store: releasing their memory, loading them again, and restoring them after a restart.
impl<T: Content> Queue<T> {
    /// Returns the messages that have to be loaded before they can be dispatched, since the last call. The owner calls
    /// [`fill`](Self::fill) or [`lose`](Self::lose) for each of them, and then [`dispatch`](Self::dispatch).
    pub fn take_to_load(&mut self) -> Vec<Stub> {
        let Tracker { messages, groups, .. } = &mut self.tracker;
        for group in groups.iter().filter(|group| !group.unloaded.is_empty()) {
            if !group.consumers.is_empty() && group.returned.len() < LOAD_WINDOW {
                messages.ask_for(group.unloaded.keys().copied(), 2 * LOAD_WINDOW);
            }
        }
        messages.take_to_load()
    }

    /// Adds the loaded content of a stored message. Call [`dispatch`](Self::dispatch) before the next
    /// [`page_out`](Self::page_out), which can release the content again.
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

    /// Removes the messages at some positions that are only in the store, because the store has lost them.
    pub fn lose_all(&mut self, positions: &Bitmap) {
        self.tracker.end_where(positions, EndReason::Lost, |_, entry| matches!(entry.place, Slot::Stored { .. }));
    }

    /// Counts messages that a start has not found.
    pub const fn count_lost(&mut self, messages: u64) {
        self.tracker.counts.lost += messages;
    }

    /// Keeps the first [`READY_HOT_MAX`](crate::limits::READY_HOT_MAX) messages in memory and releases the
    /// memory of the stored messages behind them. Leased messages are released as well, and loaded again if they are
    /// returned. Of large messages, about [`READY_HOT_BYTES`](crate::limits::READY_HOT_BYTES) stay.
    pub fn page_out(&mut self) {
        self.tracker.messages.page_out(&self.tracker.groups);
    }

    /// Like [`page_out`](Self::page_out), once the messages in memory take more than `bytes_max`. At most half of that stays.
    /// Cheap enough for each turn.
    pub fn chill_above(&mut self, bytes_max: usize) {
        // At the disk limit, the store finds the publishers in the records.
        let is_unlimited = self.terms.messages_max == usize::MAX && self.terms.bytes_max == u64::MAX;
        let tracks_publishers = !(is_unlimited && self.may_evict());
        self.tracker.messages.tracks_publishers = tracks_publishers;
        if !tracks_publishers {
            self.forget_publishers();
        }
        self.tracker.messages.chill_above(bytes_max, &self.tracker.groups);
    }

    /// Frees the memory that records the publishers. The present messages then count as those of one user.
    pub fn forget_publishers(&mut self) {
        self.tracker.messages.publishers = Publishers::new();
    }

    /// Releases memory that an idle queue does not need.
    pub fn give_back_memory(&mut self) {
        self.tracker.messages.shrink();
        self.tracker.groups.iter_mut().for_each(ConsumerGroup::shrink);
    }

    /// Removes the messages that the store has refused. Returns true if there were any.
    pub fn end_void(&mut self) -> bool {
        let void = self.tracker.messages.positions(|entry| matches!(&entry.place, Slot::Hot(item) if item.is_void()));
        for positions in &void {
            self.tracker.end(positions.first(), EndReason::Void);
        }
        !void.is_empty()
    }

    /// Restores messages of a previous run, in any order. Returns false if one of their positions is taken. The
    /// groups for which `wants` returns true need the messages. If there are no groups, the messages wait for the first
    /// one. If there are groups and none needs the messages, they were finished before and are removed. `due_ms` is the
    /// same as in [`push`](Self::push). Groups have to be restored first. A message that is due later must
    /// come alone.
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
    pub fn restore_idle(&mut self, idle: Idle) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(idle.group.0)) {
            group.restore_idle(idle);
        }
    }

    /// Restores the number of failed deliveries of a message to a group after a restart. The message is a suspect.
    pub fn restore_attempts(&mut self, group: GroupId, position: Position, attempts: u32) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.attempts_before.insert(position.0, attempts);
        }
    }

    /// Brings the expiry of the messages below a position nearer.
    pub fn hasten_expiry(&mut self, by_ms: i64, below: Position) {
        self.tracker.messages.hasten_expiry(by_ms, below);
    }

    /// Advances the position of the next message to `position`, or leaves it unchanged if already higher.
    pub fn skip_to(&mut self, position: Position) {
        self.tracker.messages.skip_to(position);
    }

    /// Empties a queue that is being deleted. Returns the messages that were in memory.
    pub fn drain(&mut self) -> Vec<T> {
        self.tracker.groups.clear();
        self.tracker.messages.drain()
    }

    /// Returns the bytes of memory that the messages take.
    #[must_use]
    pub fn memory(&self) -> usize {
        let of_ids = self.dedupe.as_ref().map_or(0, |dedupe| dedupe.memory());
        let of_keys: usize = self.tracker.groups.iter().filter_map(|group| Some(group.keys.as_ref()?.memory())).sum();
        self.tracker.messages.memory() + of_ids + of_keys
    }

    /// Returns the part of that memory which describes the messages on the disk, and the delayed ones.
    #[must_use]
    pub fn index_memory(&self) -> usize {
        self.tracker.messages.index_memory()
    }
}

/// One of several replicas: another node may dispatch, and may end messages.
impl<T: Content> Queue<T> {
    /// Sets the role. Unless the queue is a follower, applies the overflow policy to messages above the watermarks.
    pub fn set_role(&mut self, now_ms: u64, role: Role) {
        self.role = role;
        if role == Role::Follower {
            return;
        }
        self.occupancy_at_leader = None;
        self.trim_excess(self.terms.overflow, now_ms);
    }

    /// Applies an overflow policy to the copies that have taken the queue above a watermark, unless it is a follower.
    pub fn trim_excess(&mut self, overflow: Overflow, now_ms: u64) {
        let is_above = self.tracker.messages.len > self.terms.messages_max || self.bytes() > self.terms.bytes_max;
        if is_above && self.role != Role::Follower {
            self.make_room(overflow, now_ms, 0);
        }
    }

    /// Sets the occupancy of the replica that dispatches; `None` if this replica has all messages. A queue that rejects
    /// new messages at its high watermark then counts those of the other replica.
    pub fn set_occupancy_at_leader(&mut self, occupancy: Option<Occupancy>) {
        self.occupancy_at_leader = occupancy.map(Box::new);
    }

    /// Removes the messages at some positions, which other replicas keep. No counter changes. Their identifiers
    /// are forgotten, because a copy that returns would otherwise look like the duplicate of a finished message.
    pub fn give_away(&mut self, positions: &RangeSet) {
        let counts = self.tracker.counts;
        positions.bitmaps().for_each(|positions| self.tracker.end_all(&positions, EndReason::Removed));
        self.tracker.counts = counts;
        self.dedupe.iter_mut().for_each(|dedupe| dedupe.forget_messages(|position| positions.contains(position)));
    }

    /// Ends messages that were handled at another node: for one group, or for all groups. Leases stay until their end.
    pub fn settle(&mut self, group: Option<GroupId>, positions: &Bitmap) {
        match group {
            Some(group) => {
                if let Some(keys) = self.tracker.groups.keys_mut(usize::from(group.0)) {
                    keys.note_ended(positions.len() as usize);
                }
                self.tracker.finish_all(usize::from(group.0), positions, EndReason::Acked);
            }
            None => self.tracker.end_all(positions, EndReason::Acked),
        }
    }

    /// Removes a group without ending a message. Call [`drop_finished`](Self::drop_finished) after the last change of
    /// groups, so that the result does not depend on the order of the changes.
    pub fn abandon_group(&mut self, group: GroupId) {
        let slot = usize::from(group.0);
        if self.tracker.groups.remove(slot) {
            self.tracker.messages.unwant_all(slot);
        }
    }

    /// Removes the messages that no group needs, unless there is no group.
    pub fn drop_finished(&mut self) {
        if self.tracker.groups.mask() != 0 {
            self.tracker.drop_unwanted();
        }
    }

    /// Changes the delivery guarantee of a group, after two nodes have created the group at once.
    pub fn set_mode(&mut self, group: GroupId, mode: Mode) {
        if let Some(group) = self.tracker.groups.get_mut(usize::from(group.0)) {
            group.options.mode = mode;
        }
    }

    /// Returns the role.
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

    /// Returns the time for which the identifier of a message stays known, in milliseconds.
    #[must_use]
    pub fn window_left_ms(&self, now_ms: u64, id: Option<&[u8]>, position: Position) -> u64 {
        id.and_then(|id| self.known(now_ms, id))
            .filter(|(known, _)| *known == position)
            .map_or(0, |(_, left_ms)| left_ms)
    }

    /// Returns the position of a message with the same identifier as a copy, if both were clearly published within one
    /// window. `left_ms` is the rest of the copy's window; `doubt_ms` is the longest time on the way.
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
impl<T: Content> Queue<T> {
    /// Returns a message, or its reference in the store.
    #[must_use]
    pub fn get(&self, position: Position) -> Option<Left<T>> {
        self.tracker.messages.find(position.0)?.1.left(position.0)
    }

    /// Returns the messages at or after `from`, oldest first, or those at or before `from`, newest first. Returns at
    /// most `messages_max` messages, and at most [`PEEK_MAX`].
    #[must_use]
    pub fn peek(&self, from: Position, is_backward: bool, messages_max: usize) -> Vec<Peeked<T>> {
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
            seen.extend(left.map(|left| Peeked { position: Position(position), priority, left, state }));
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
