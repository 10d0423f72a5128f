//! A consumer group: place in the queue, state of the consumers, and messages to deliver again.

use std::collections::{BTreeMap, VecDeque};

use crate::time::SteadyTime;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use primer_sets::Bitmap;

use super::{
    Assignment, Attempts, ConsumerId, Credit, GroupId, LeaseId, OtherConsumers, Verdict, Window, delays::Delays,
    keys::Keys, retries::Retries,
};

/// The delivery guarantee of a consumer group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Each message is redelivered until a consumer acknowledges it.
    #[default]
    AtLeastOnce,
    /// Each message is settled as soon as it is dispatched and is never redelivered.
    AtMostOnce,
}

/// The order in which a consumer group receives messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Order {
    /// Messages are dispatched in queue order to any consumer that has spare capacity.
    #[default]
    Any,
    /// Messages with the same key are delivered in order to the consumer that owns the key.
    ByKey,
}

/// Options for creating a consumer group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupOptions {
    /// Whether messages are delivered at least once or at most once.
    pub mode: Mode,
    /// Whether messages with the same key are delivered in order. [`Order::Any`] leaves this to the `by_key` setting of
    /// the queue or log.
    pub order: Order,
}

/// Statistics for a consumer group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupStats {
    /// Number of messages that the group has not settled yet.
    pub pending: usize,
    /// Number of messages currently leased to the group's consumers.
    pub leased: usize,
    /// Number of messages waiting for their scheduled time or a retry delay.
    pub waiting: usize,
    /// Number of consumers in the group.
    pub consumers: usize,
}

impl GroupStats {
    /// Returns the number of messages that are ready to be delivered.
    #[must_use]
    pub const fn ready(&self) -> usize {
        self.pending.saturating_sub(self.leased + self.waiting)
    }
}

/// A group without a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Idle {
    /// Identifier of the group.
    pub group: GroupId,
    /// Time at which the group was first seen without a consumer.
    pub since: SteadyTime,
    /// True if the group has ever acknowledged a message.
    pub has_worked: bool,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) id: ConsumerId,
    pub(super) window: Window,
    /// True while the consumer is in the ring.
    pub(super) is_free: bool,
    /// True while the consumer gets no messages, whatever its credit.
    pub(super) is_standby: bool,
    /// True if the consumer gets the next message of a key before it has finished the last one.
    pub(super) is_pipelined: bool,
}

impl Consumer {
    pub(super) fn free(&self) -> u32 {
        if self.is_standby { 0 } else { self.window.free() }
    }

    /// Returns true if the consumer can own keys. A consumer that is silent or has no credit would block the keys.
    pub(super) fn can_own(&self) -> bool {
        self.window.credit().messages > 0 && !self.window.is_resting() && !self.is_standby
    }
}

/// Message that a consumer holds. The consumer's window has the rest of the lease.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) consumer: ConsumerId,
    /// Key that the message blocks, in a group that keeps keys in order.
    pub(super) key: Option<u64>,
}

/// Sort key of a message that is to be delivered again: priority, highest first, then position.
pub(super) type Rank = (u8, u64);

pub(super) const fn rank(priority: u8, position: u64) -> Rank {
    (u8::MAX - priority, position)
}

/// State of a consumer group.
#[derive(Debug)]
pub(super) struct ConsumerGroup {
    pub(super) name: Box<str>,
    /// Options that the group was created with.
    pub(super) options: GroupOptions,
    /// Order in effect. See [`Queue::set_order`](super::Queue::set_order).
    pub(super) order: Order,
    /// True while messages are in flight that were dispatched before the group began to keep keys in order.
    has_unordered_leases: bool,
    /// For each list, the position from which on nothing has been dispatched.
    pub(super) cursors: Vec<u64>,
    pub(super) pending: usize,
    /// Messages to deliver again, with their earlier deliveries.
    pub(super) returned: BTreeMap<Rank, Attempts>,
    /// Retries that are due, but only in the store. They join `returned` when they are loaded, so that no other message
    /// waits for the read.
    pub(super) unloaded: BTreeMap<u64, Attempts>,
    /// Messages that are not ready before a certain time.
    pub(super) delays: Delays,
    /// Retries that have not reached `unloaded` or `returned`. Boxed, because most groups have none.
    pub(super) retries: Option<Box<Retries>>,
    /// Leases by position.
    pub(super) leases: HashMap<u64, Lease, FixedState>,
    /// No window has a deadline before this time.
    pub(super) soonest_ms: u64,
    /// First lease identifier of this group. Older leases belong to a removed group with the same [`GroupId`] and have
    /// no effect here.
    pub(super) first_lease: LeaseId,
    pub(super) consumers: Vec<Consumer>,
    /// Consumers with free credit, in the order of their turns.
    pub(super) ring: VecDeque<ConsumerId>,
    /// Consumers that get nothing because a suspect waits for the first idle one.
    draining: Vec<ConsumerId>,
    pub(super) keys: Option<Box<Keys>>,
    /// Number of deliveries in previous runs, by position.
    pub(super) attempts_before: BTreeMap<u64, u32>,
    /// Time at which the group was first seen without a consumer.
    idle_since: Option<SteadyTime>,
    has_worked: bool,
}

impl ConsumerGroup {
    pub(super) fn new(name: &str, options: GroupOptions, lists: usize, first_lease: LeaseId) -> Self {
        Self {
            name: name.into(),
            options,
            order: options.order,
            has_unordered_leases: false,
            cursors: vec![0; lists],
            pending: 0,
            returned: BTreeMap::new(),
            unloaded: BTreeMap::new(),
            delays: Delays::default(),
            retries: None,
            leases: HashMap::default(),
            soonest_ms: u64::MAX,
            first_lease,
            consumers: Vec::new(),
            ring: VecDeque::new(),
            draining: Vec::new(),
            keys: (options.order == Order::ByKey).then(Box::default),
            attempts_before: BTreeMap::new(),
            idle_since: None,
            has_worked: false,
        }
    }

    /// Returns the consumer with this identifier.
    pub(super) fn consumer(&self, id: ConsumerId) -> Option<&Consumer> {
        self.consumers.get(self.index_of(id)?)
    }

    fn index_of(&self, id: ConsumerId) -> Option<usize> {
        self.consumers.binary_search_by_key(&id, |consumer| consumer.id).ok()
    }

    /// Returns the consumer whose turn it is: of the next two, the one that holds fewer messages. Free credit
    /// would favour a consumer that fails at once, because its window grows.
    pub(super) fn next_consumer(&mut self) -> Option<ConsumerId> {
        let first = *self.ring.front()?;
        if let Some(second) = self.ring.get(1).copied()
            && self.held_by(second) < self.held_by(first)
        {
            self.ring.swap(0, 1);
            return Some(second);
        }
        Some(first)
    }

    fn held_by(&self, id: ConsumerId) -> u32 {
        self.consumer(id).map_or(0, |consumer| consumer.window.len())
    }

    pub(super) fn free_of(&self, id: ConsumerId) -> u32 {
        self.consumer(id).map_or(0, Consumer::free)
    }

    /// Changes a consumer, and then the ring, the keys and the deadline, which depend on the consumer.
    #[inline]
    pub(super) fn with_consumer<R>(&mut self, id: ConsumerId, change: impl FnOnce(&mut Consumer) -> R) -> Option<R> {
        let index = self.index_of(id)?;
        let consumer = self.consumers.get_mut(index)?;
        let could_own = consumer.can_own();
        let result = change(consumer);
        self.soonest_ms = self.soonest_ms.min(consumer.window.deadline_ms());
        let is_free = consumer.free() > 0;
        if is_free != consumer.is_free {
            consumer.is_free = is_free;
            if is_free {
                self.ring.push_back(id);
            } else {
                leave_ring(&mut self.ring, id);
            }
        }
        if consumer.can_own() != could_own {
            self.review_keys(id);
        }
        Some(result)
    }

    /// Does the same for a change of the consumer's window.
    #[inline]
    pub(super) fn with_window<R>(&mut self, id: ConsumerId, change: impl FnOnce(&mut Window) -> R) -> Option<R> {
        self.with_consumer(id, |consumer| change(&mut consumer.window))
    }

    /// Gives a message to a consumer as [`Window::assign`] does, and ends the consumer's turn.
    pub(super) fn assign(&mut self, now_ms: u64, id: ConsumerId, assignment: Assignment, is_isolated: bool) -> bool {
        if self.with_window(id, |window| window.assign(now_ms, assignment, is_isolated)) != Some(true) {
            self.draining.push(id);
            return false;
        }
        if self.ring.len() > 1 && self.free_of(id) > 0 {
            leave_ring(&mut self.ring, id);
            self.ring.push_back(id);
        }
        if is_isolated {
            while let Some(other) = self.draining.pop() {
                self.with_window(other, Window::stop_draining);
            }
        }
        true
    }

    /// Ends the leases and the rests whose time is up. Returns the messages that the consumers lose.
    pub(super) fn expire(&mut self, now_ms: u64, others: OtherConsumers) -> Vec<(Assignment, Verdict)> {
        if now_ms < self.soonest_ms {
            return Vec::new();
        }
        let due = self.consumers.iter().filter(|consumer| consumer.window.deadline_ms() <= now_ms);
        let due: Vec<ConsumerId> = due.map(|consumer| consumer.id).collect();
        let mut lost = Vec::new();
        for id in due {
            lost.extend(self.with_window(id, |window| window.expire(now_ms, others)).unwrap_or_default());
        }
        self.soonest_ms = self.consumers.iter().map(|consumer| consumer.window.deadline_ms()).min().unwrap_or(u64::MAX);
        lost
    }

    /// Adds a consumer, whose identifier is higher than all others.
    pub(super) fn attach(&mut self, id: ConsumerId, credit: Credit) {
        self.idle_since = None;
        assert!(self.consumers.last().is_none_or(|last| last.id < id), "identifiers of consumers ascend");
        self.consumers.push(Consumer {
            id,
            window: Window::new(Credit::default()),
            is_free: false,
            is_standby: false,
            is_pipelined: false,
        });
        self.with_window(id, |window| window.set_credit(credit));
    }

    /// Removes a consumer, and returns its window.
    pub(super) fn drop_consumer(&mut self, id: ConsumerId) -> Option<Window> {
        let gone = self.consumers.remove(self.index_of(id)?);
        leave_ring(&mut self.ring, id);
        self.draining.retain(|other| *other != id);
        Some(gone.window)
    }

    /// Removes a finished message from the lists of the group. Returns the key held by the message
    /// during a retry delay.
    pub(super) fn forget(&mut self, priority: u8, position: u64) -> Option<u64> {
        self.forget_all(&Bitmap::run(position, 1));
        if self.returned.is_empty() && self.delays.is_empty() {
            return None;
        }
        if !self.returned.is_empty() {
            self.returned.remove(&rank(priority, position));
        }
        let waiting = self.delays.remove(position)?;
        waiting.key.filter(|_| waiting.attempts.is_redelivery())
    }

    /// Removes finished messages from those lists of the group whose messages need no entries of their own.
    #[inline]
    pub(super) fn forget_all(&mut self, positions: &Bitmap) {
        let bounds = || positions.first()..positions.end();
        if !self.attempts_before.is_empty() {
            self.attempts_before.extract_if(bounds(), |position, _| positions.contains(*position)).for_each(drop);
        }
        if let Some(retries) = &mut self.retries {
            retries.remove(positions);
            self.unloaded.extract_if(bounds(), |position, _| positions.contains(*position)).for_each(drop);
        }
    }

    /// Returns the number of messages that wait for a scheduled time or a retry delay.
    pub(super) fn waiting_len(&self) -> usize {
        self.delays.len() + self.retries.as_ref().map_or(0, |retries| retries.waiting_len())
    }

    /// Releases memory that an idle group does not need.
    pub(super) fn shrink(&mut self) {
        self.retries.take_if(|retries| retries.len() == 0 && self.unloaded.is_empty());
        if self.leases.is_empty() {
            self.leases = HashMap::default();
        }
        self.consumers.iter_mut().for_each(|consumer| consumer.window.shrink());
        self.consumers.shrink_to_fit();
        self.ring.shrink_to_fit();
        if let Some(keys) = self.keys.as_mut().filter(|keys| keys.busy.is_empty()) {
            **keys = Keys::default();
        }
    }

    /// Records that the group has acknowledged a message.
    pub(super) fn note_work(&mut self) {
        self.has_worked = true;
    }

    /// Returns the state of a group without a consumer. The first such call sets [`Idle::since`].
    pub(super) fn idle(&mut self, group: GroupId, now: SteadyTime) -> Option<Idle> {
        if !self.consumers.is_empty() {
            return None;
        }
        let since = *self.idle_since.get_or_insert(now);
        Some(Idle { group, since, has_worked: self.has_worked })
    }

    pub(super) fn restore_idle(&mut self, idle: Idle) {
        self.idle_since = Some(idle.since);
        self.has_worked = idle.has_worked;
    }

    /// Returns true if the group knows a message by its position.
    pub(super) fn refers_to(&self, priority: u8, position: u64) -> bool {
        self.leases.contains_key(&position)
            || self.returned.contains_key(&rank(priority, position))
            || self.delays.contains(position)
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        let of_windows = (self.soonest_ms != u64::MAX).then_some(self.soonest_ms);
        let of_retries = self.retries.as_ref().and_then(|retries| retries.next_deadline_ms());
        [of_windows, self.delays.next_deadline_ms(), of_retries].into_iter().flatten().min()
    }
}

/// Owners of keys, in a group that keeps keys in order.
impl ConsumerGroup {
    pub(super) fn set_order(&mut self, order: Order) {
        if std::mem::replace(&mut self.order, order) == order {
            return;
        }
        self.has_unordered_leases = order == Order::ByKey;
        // `keys` also stays when ordering is turned off, because leases, delays and waiting messages refer to it.
        self.keys.get_or_insert_default();
    }

    /// Returns true while dispatching must wait, because a message in flight does not block its key.
    pub(super) fn awaits_unordered_leases(&mut self) -> bool {
        self.has_unordered_leases &= !self.leases.is_empty();
        self.has_unordered_leases
    }

    /// Returns the consumer that owns a key, by rendezvous hashing.
    pub(super) fn owner(&self, key: u64) -> Option<ConsumerId> {
        let able = self.consumers.iter().filter(|consumer| consumer.can_own());
        able.map(|consumer| consumer.id).max_by_key(|id| mix(key ^ mix(u64::from(id.0))))
    }

    /// Adds a scheduled message whose time has come, behind the other messages of its key.
    pub(super) fn arrive(&mut self, key: u64, position: u64) {
        let Some(keys) = &mut self.keys else { return };
        let was_free = keys.push_back(key, position);
        if was_free {
            self.park(key);
        }
    }

    /// Puts a message back in front of the other messages of its key, to be delivered next.
    pub(super) fn return_to_key(&mut self, key: u64, position: u64, attempts: Attempts) {
        let Some(keys) = &mut self.keys else { return };
        keys.push_front(key, position, attempts);
        self.park(key);
    }

    /// Frees a key whose message in flight is finished. The next message of the key can be delivered.
    pub(super) fn free_key(&mut self, key: u64) {
        let Some(keys) = &mut self.keys else { return };
        let has_more = keys.release(key);
        if has_more {
            self.park(key);
        }
    }

    fn park(&mut self, key: u64) {
        let owner = self.owner(key);
        if let Some(keys) = &mut self.keys {
            keys.park(key, owner);
        }
    }

    /// Reassigns keys after a change to a consumer's credit, or the beginning or end of its rest.
    fn review_keys(&mut self, id: ConsumerId) {
        if self.keys.is_none() {
            return;
        }
        if self.consumer(id).is_some_and(|consumer| consumer.can_own()) {
            self.adopt_orphans();
        } else {
            self.orphan(id);
        }
    }

    /// Moves the parked keys of a consumer that is gone or stuck to other consumers.
    pub(super) fn orphan(&mut self, consumer: ConsumerId) {
        let Some(keys) = &mut self.keys else { return };
        let its = keys.parked.remove(&consumer).unwrap_or_default();
        its.into_iter().for_each(|key| self.park(key));
    }

    /// Assigns the keys without a consumer, because a consumer has become available.
    fn adopt_orphans(&mut self) {
        let Some(keys) = self.keys.as_mut().filter(|keys| !keys.orphans.is_empty()) else { return };
        let orphans = std::mem::take(&mut keys.orphans);
        orphans.into_iter().for_each(|key| self.park(key));
    }
}

fn leave_ring(ring: &mut VecDeque<ConsumerId>, id: ConsumerId) {
    if let Some(index) = ring.iter().position(|other| *other == id) {
        ring.remove(index);
    }
}

/// Spreads a number over all bits (the finaliser of splitmix64).
const fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
