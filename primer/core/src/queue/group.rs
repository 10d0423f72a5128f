//! A consumer group: its position in the queue, its consumers' state, and the messages to redeliver.

use std::collections::{BTreeMap, VecDeque};

use crate::time::SteadyTime;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use primer_sets::Bitmap;

use super::{
    Assignment, Attempts, ConsumerId, Credit, DeliveryWindow, GroupId, LeaseId, OtherConsumers, Verdict,
    keys::KeyStates, retries::Retries, schedule::Delays,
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

/// A group that has no consumers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdleGroup {
    /// The idle group.
    pub group: GroupId,
    /// When the group was first seen without a consumer.
    pub since: SteadyTime,
    /// True if the group has ever acknowledged a message.
    pub has_worked: bool,
}

#[derive(Debug)]
pub(super) struct ConsumerState {
    pub(super) id: ConsumerId,
    pub(super) window: DeliveryWindow,
    /// True while the consumer is in the ring.
    pub(super) is_free: bool,
    /// True while the consumer receives no messages, regardless of its credit.
    pub(super) is_standby: bool,
    /// True if the consumer may receive a key's next message before finishing the previous one.
    pub(super) is_pipelined: bool,
}

impl ConsumerState {
    pub(super) fn free(&self) -> u32 {
        if self.is_standby { 0 } else { self.window.free() }
    }

    /// Returns true if the consumer can own keys. One that is unresponsive or has no credit would block them.
    pub(super) fn can_own(&self) -> bool {
        self.window.credit().messages > 0 && !self.window.is_resting() && !self.is_standby
    }
}

/// A message held by a consumer. The rest of the lease state is in the consumer's window.
#[derive(Debug)]
pub(super) struct GroupLease {
    pub(super) consumer: ConsumerId,
    /// The key that the message blocks, in a key-ordered group.
    pub(super) key: Option<u64>,
}

/// Sort key for a message awaiting redelivery: highest priority first, then by position.
pub(super) type RedeliveryRank = (u8, u64);

pub(super) const fn rank(priority: u8, position: u64) -> RedeliveryRank {
    (u8::MAX - priority, position)
}

#[derive(Debug)]
pub(super) struct ConsumerGroupState {
    pub(super) name: Box<str>,
    /// Options that the group was created with.
    pub(super) options: GroupOptions,
    /// The order currently in effect. See [`ConsumersView::set_order`](super::ConsumersView::set_order).
    pub(super) order: Order,
    /// True while messages dispatched before the group became key-ordered are still in flight.
    has_unordered_leases: bool,
    /// For each list, the position from which nothing has been dispatched yet.
    pub(super) cursors: Vec<u64>,
    pub(super) pending: usize,
    /// Messages to redeliver, with their previous attempts.
    pub(super) returned: BTreeMap<RedeliveryRank, Attempts>,
    /// Due retries that are only in the store. They move to `returned` once loaded, so that no other message has to
    /// wait for the read.
    pub(super) unloaded: BTreeMap<u64, Attempts>,
    /// Messages that are not ready before a certain time.
    pub(super) delays: Delays,
    /// Retries that have not yet moved to `unloaded` or `returned`. Boxed because most groups have none.
    pub(super) retries: Option<Box<Retries>>,
    /// Leases by position.
    pub(super) leases: HashMap<u64, GroupLease, FixedState>,
    /// No window has a deadline before this time.
    pub(super) soonest_ms: u64,
    /// This group's first lease ID. Older leases belong to a removed group with the same [`GroupId`] and are ignored.
    pub(super) first_lease: LeaseId,
    pub(super) consumers: Vec<ConsumerState>,
    /// Consumers with free credit, in round-robin order.
    pub(super) ring: VecDeque<ConsumerId>,
    /// Consumers that receive nothing because a suspect message is waiting for the first of them to become idle.
    draining: Vec<ConsumerId>,
    pub(super) keys: Option<Box<KeyStates>>,
    /// Number of deliveries in previous runs, by position.
    pub(super) attempts_before: BTreeMap<u64, u32>,
    /// When the group was first seen without a consumer.
    idle_since: Option<SteadyTime>,
    has_worked: bool,
}

impl ConsumerGroupState {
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

    pub(super) fn consumer(&self, id: ConsumerId) -> Option<&ConsumerState> {
        self.consumers.get(self.index_of(id)?)
    }

    fn index_of(&self, id: ConsumerId) -> Option<usize> {
        self.consumers.binary_search_by_key(&id, |consumer| consumer.id).ok()
    }

    /// Returns the next consumer: of the first two in the ring, the one that holds fewer messages. Comparing free
    /// credit would favor a consumer that fails immediately, because its window grows.
    pub(super) fn next_consumer(&mut self) -> Option<ConsumerId> {
        let first = *self.ring.front()?;
        if let Some(second) = self.ring.get(1).copied()
            && self.held_count(second) < self.held_count(first)
        {
            self.ring.swap(0, 1);
            return Some(second);
        }
        Some(first)
    }

    fn held_count(&self, id: ConsumerId) -> u32 {
        self.consumer(id).map_or(0, |consumer| consumer.window.len())
    }

    pub(super) fn free_credit(&self, id: ConsumerId) -> u32 {
        self.consumer(id).map_or(0, ConsumerState::free)
    }

    /// Modifies a consumer, then updates the ring, keys and deadline that depend on it.
    #[inline]
    pub(super) fn with_consumer<R>(
        &mut self,
        id: ConsumerId,
        change: impl FnOnce(&mut ConsumerState) -> R,
    ) -> Option<R> {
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
            self.reassign_keys(id);
        }
        Some(result)
    }

    /// Like `with_consumer`, but modifies the consumer's window.
    #[inline]
    pub(super) fn with_window<R>(
        &mut self,
        id: ConsumerId,
        change: impl FnOnce(&mut DeliveryWindow) -> R,
    ) -> Option<R> {
        self.with_consumer(id, |consumer| change(&mut consumer.window))
    }

    /// Assigns a message to a consumer using [`DeliveryWindow::assign`], and ends the consumer's turn.
    pub(super) fn assign(&mut self, now_ms: u64, id: ConsumerId, assignment: Assignment, is_isolated: bool) -> bool {
        if self.with_window(id, |window| window.assign(now_ms, assignment, is_isolated)) != Some(true) {
            self.draining.push(id);
            return false;
        }
        if self.ring.len() > 1 && self.free_credit(id) > 0 {
            leave_ring(&mut self.ring, id);
            self.ring.push_back(id);
        }
        if is_isolated {
            while let Some(other) = self.draining.pop() {
                self.with_window(other, DeliveryWindow::stop_draining);
            }
        }
        true
    }

    /// Ends expired leases and rest periods. Returns the messages taken back from the consumers.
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

    /// Adds a consumer. Its ID must be higher than all existing ones.
    pub(super) fn attach(&mut self, id: ConsumerId, credit: Credit) {
        self.idle_since = None;
        assert!(self.consumers.last().is_none_or(|last| last.id < id), "consumer IDs must be increasing");
        self.consumers.push(ConsumerState {
            id,
            window: DeliveryWindow::new(Credit::default()),
            is_free: false,
            is_standby: false,
            is_pipelined: false,
        });
        self.with_window(id, |window| window.set_credit(credit));
    }

    /// Removes a consumer and returns its window.
    pub(super) fn drop_consumer(&mut self, id: ConsumerId) -> Option<DeliveryWindow> {
        let gone = self.consumers.remove(self.index_of(id)?);
        leave_ring(&mut self.ring, id);
        self.draining.retain(|other| *other != id);
        Some(gone.window)
    }

    /// Removes a finished message from the group's lists. Returns the key that it held, if it was in a retry delay.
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

    /// Removes finished messages from the group's lists that can refer to messages without their own entries.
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

    /// Returns the number of messages waiting for a scheduled time or a retry delay.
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
            **keys = KeyStates::default();
        }
    }

    /// Records that the group has acknowledged a message.
    pub(super) fn note_work(&mut self) {
        self.has_worked = true;
    }

    /// Returns the idle state if the group has no consumers. The first such call sets [`IdleGroup::since`].
    pub(super) fn idle(&mut self, group: GroupId, now: SteadyTime) -> Option<IdleGroup> {
        if !self.consumers.is_empty() {
            return None;
        }
        let since = *self.idle_since.get_or_insert(now);
        Some(IdleGroup { group, since, has_worked: self.has_worked })
    }

    pub(super) fn restore_idle(&mut self, idle: IdleGroup) {
        self.idle_since = Some(idle.since);
        self.has_worked = idle.has_worked;
    }

    /// Returns true if the group refers to the message at `position`.
    pub(super) fn refers_to(&self, priority: u8, position: u64) -> bool {
        self.leases.contains_key(&position)
            || self.returned.contains_key(&rank(priority, position))
            || self.delays.contains(position)
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        let window_deadline = (self.soonest_ms != u64::MAX).then_some(self.soonest_ms);
        let retry_deadline = self.retries.as_ref().and_then(|retries| retries.next_deadline_ms());
        [window_deadline, self.delays.next_deadline_ms(), retry_deadline].into_iter().flatten().min()
    }
}

/// Key ownership in a key-ordered group.
impl ConsumerGroupState {
    pub(super) fn set_order(&mut self, order: Order) {
        if std::mem::replace(&mut self.order, order) == order {
            return;
        }
        self.has_unordered_leases = order == Order::ByKey;
        // `keys` is kept even when ordering is turned off, because leases, delays and waiting messages refer to it.
        self.keys.get_or_insert_default();
    }

    /// Returns true while dispatching must wait for in-flight messages that do not block their keys.
    pub(super) fn awaits_unordered_leases(&mut self) -> bool {
        self.has_unordered_leases &= !self.leases.is_empty();
        self.has_unordered_leases
    }

    /// Returns the consumer that owns a key, using rendezvous hashing.
    pub(super) fn owner(&self, key: u64) -> Option<ConsumerId> {
        let able = self.consumers.iter().filter(|consumer| consumer.can_own());
        able.map(|consumer| consumer.id).max_by_key(|id| mix(key ^ mix(u64::from(id.0))))
    }

    /// Queues a scheduled message that is now due after the other messages with its key.
    pub(super) fn arrive(&mut self, key: u64, position: u64) {
        let Some(keys) = &mut self.keys else { return };
        let was_free = keys.push_back(key, position);
        if was_free {
            self.park(key);
        }
    }

    /// Puts a message back ahead of the others with its key, so that it is delivered next.
    pub(super) fn return_to_key(&mut self, key: u64, position: u64, attempts: Attempts) {
        let Some(keys) = &mut self.keys else { return };
        keys.push_front(key, position, attempts);
        self.park(key);
    }

    /// Releases a key whose in-flight message has finished, so that its next message can be delivered.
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

    /// Reassigns keys after a consumer's credit changes, or its rest period starts or ends.
    fn reassign_keys(&mut self, id: ConsumerId) {
        if self.keys.is_none() {
            return;
        }
        if self.consumer(id).is_some_and(|consumer| consumer.can_own()) {
            self.adopt_orphans();
        } else {
            self.orphan(id);
        }
    }

    /// Moves the parked keys of a removed or stuck consumer to other consumers.
    pub(super) fn orphan(&mut self, consumer: ConsumerId) {
        let Some(keys) = &mut self.keys else { return };
        let parked = keys.parked.remove(&consumer).unwrap_or_default();
        parked.into_iter().for_each(|key| self.park(key));
    }

    /// Assigns the orphaned keys now that a consumer has become available.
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

/// Mixes the bits of a number (the splitmix64 finalizer).
const fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
