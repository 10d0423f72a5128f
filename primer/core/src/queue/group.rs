//! A consumer group: place in the queue, state of the consumers, and messages to deliver again.

use std::collections::{BTreeMap, VecDeque};

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::{
    Attempts, ConsumerId, Content, Credit, Fate, GroupId, LeaseId, Loan, Others, Position, Queue, Verdict, Window,
    name::DEFAULT_GROUP, sticky::Keys, waits::Waits,
};
use crate::limits::GROUPS_MAX;

/// Delivery guarantee of a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Delivers a message until a consumer has acknowledged it.
    #[default]
    AtLeastOnce,
    /// Delivers a message once. The message is finished when it is dispatched, whatever happens afterwards.
    AtMostOnce,
}

/// Delivery order of a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Order {
    /// Queue order, to any consumer with free credit.
    #[default]
    Any,
    /// Messages with the same key in sequence, to the owner of the key.
    ByKey,
}

/// Options of a new group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupOptions {
    /// Delivery guarantee.
    pub mode: Mode,
    /// Order of the messages.
    pub order: Order,
}

/// Figures of a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupFigures {
    /// Messages that the group has not finished.
    pub pending: usize,
    /// Messages leased to consumers of the group.
    pub leased: usize,
    /// Messages that wait for a scheduled time or a retry delay.
    pub waiting: usize,
    /// Consumers of the group.
    pub consumers: usize,
}

impl GroupFigures {
    /// Returns the number of messages that wait only for a consumer.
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
    pub since_ms: u64,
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
    pub(super) options: GroupOptions,
    /// For each line, the position from which on nothing has been dispatched.
    pub(super) cursors: Vec<u64>,
    pub(super) pending: usize,
    /// Messages to deliver again, with their earlier deliveries.
    pub(super) returned: BTreeMap<Rank, Attempts>,
    /// Messages that are not ready before a certain time.
    pub(super) waits: Waits,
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
    idle_since_ms: Option<u64>,
    has_worked: bool,
}

impl ConsumerGroup {
    fn new(name: &str, options: GroupOptions, lines: usize, first_lease: LeaseId) -> Self {
        Self {
            name: name.into(),
            options,
            cursors: vec![0; lines],
            pending: 0,
            returned: BTreeMap::new(),
            waits: Waits::default(),
            leases: HashMap::default(),
            soonest_ms: u64::MAX,
            first_lease,
            consumers: Vec::new(),
            ring: VecDeque::new(),
            draining: Vec::new(),
            keys: (options.order == Order::ByKey).then(Box::default),
            attempts_before: BTreeMap::new(),
            idle_since_ms: None,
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

    /// Gives a message to a consumer as [`Window::lend`] does, and ends the consumer's turn.
    pub(super) fn lend(&mut self, now_ms: u64, id: ConsumerId, loan: Loan, is_isolated: bool) -> bool {
        if self.with_window(id, |window| window.lend(now_ms, loan, is_isolated)) != Some(true) {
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
    pub(super) fn expire(&mut self, now_ms: u64, others: Others) -> Vec<(Loan, Verdict)> {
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
        if self.returned.is_empty() && self.waits.is_empty() && self.attempts_before.is_empty() {
            return None;
        }
        if !self.returned.is_empty() {
            self.returned.remove(&rank(priority, position));
        }
        if !self.attempts_before.is_empty() {
            self.attempts_before.remove(&position);
        }
        let waiting = self.waits.remove(position)?;
        waiting.key.filter(|_| waiting.attempts.is_redelivery())
    }

    /// Releases memory that an idle group does not need.
    pub(super) fn give_back(&mut self) {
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

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        let of_windows = (self.soonest_ms != u64::MAX).then_some(self.soonest_ms);
        of_windows.into_iter().chain(self.waits.next_deadline_ms()).min()
    }
}

fn leave_ring(ring: &mut VecDeque<ConsumerId>, id: ConsumerId) {
    if let Some(index) = ring.iter().position(|other| *other == id) {
        ring.remove(index);
    }
}

impl<T: Content> Queue<T> {
    /// Adds a group, or returns the existing group with this name, whose options stay the same. A new group starts with
    /// the messages in the queue, or with the next push if `from_now` is true. The returned flag is true for a new
    /// group. Returns `None` if there are [`GROUPS_MAX`] groups; one place is reserved for [`DEFAULT_GROUP`].
    pub fn add_group(&mut self, name: &str, options: GroupOptions, from_now: bool) -> Option<(GroupId, bool)> {
        if let Some(known) = self.group_named(name) {
            return Some((known, false));
        }
        let is_first = self.all_groups() == 0;
        let slot = self.groups.iter().position(Option::is_none).unwrap_or(self.groups.len());
        // The last place is reserved for consumers that name no group. Other groups cannot take this place.
        let others = self.groups.iter().flatten().filter(|group| *group.name != *DEFAULT_GROUP).count();
        if slot >= GROUPS_MAX || (name != DEFAULT_GROUP && others >= GROUPS_MAX - 1) {
            return None;
        }
        let mut group = Box::new(ConsumerGroup::new(name, options, self.lines.len(), LeaseId(self.next_lease)));
        if from_now {
            group.cursors.fill(self.next);
        } else {
            group.pending = self.want_all(slot);
        }
        if slot == self.groups.len() {
            self.groups.push(None);
        }
        self.groups[slot] = Some(group);
        if is_first && from_now {
            self.drop_unwanted();
        }
        Some((GroupId(slot as u8), true))
    }

    /// Removes a group and ends the leases of its consumers. Also removes the messages that no other group needs,
    /// unless the group is the last one.
    pub fn remove_group(&mut self, group: GroupId) {
        let slot = usize::from(group.0);
        if self.groups.get(slot).is_none_or(Option::is_none) {
            return;
        }
        let is_last = self.all_groups() == 1 << slot;
        if is_last {
            // Without a group, messages wait for the next one.
            self.groups[slot] = None;
            let mut soonest_ms = u64::MAX;
            self.each_entry(|entry| {
                entry.wanted = 0;
                soonest_ms = soonest_ms.min(entry.expires_at_ms);
            });
            self.soonest_expiry_ms = soonest_ms; // leased messages can expire now
            return;
        }
        for positions in self.positions(|entry| entry.wanted & (1 << slot) != 0) {
            self.finish_all(slot, positions, Fate::Removed);
        }
        self.groups[slot] = None;
    }

    /// Returns the group with this name.
    #[must_use]
    pub fn group_named(&self, name: &str) -> Option<GroupId> {
        let slot = self.groups.iter().position(|group| group.as_ref().is_some_and(|group| &*group.name == name))?;
        Some(GroupId(slot as u8))
    }

    /// Returns the groups with their names and options.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &str, GroupOptions)> {
        let groups = self.groups.iter().enumerate();
        groups.filter_map(|(slot, group)| {
            let group = group.as_ref()?;
            Some((GroupId(slot as u8), &*group.name, group.options))
        })
    }

    /// Returns the figures of a group.
    #[must_use]
    pub fn group_figures(&self, group: GroupId) -> GroupFigures {
        let Some(Some(group)) = self.groups.get(usize::from(group.0)) else { return GroupFigures::default() };
        GroupFigures {
            pending: group.pending,
            leased: group.leases.len(),
            waiting: group.waits.len(),
            consumers: group.consumers.len(),
        }
    }

    /// Adds a consumer to a group. Returns `None` if the group does not exist.
    pub fn attach(&mut self, group: GroupId, credit: Credit) -> Option<ConsumerId> {
        let id = ConsumerId(self.next_consumer);
        let group = self.groups.get_mut(usize::from(group.0))?.as_mut()?;
        self.next_consumer = self.next_consumer.checked_add(1)?;
        group.idle_since_ms = None;
        assert!(group.consumers.last().is_none_or(|last| last.id < id), "identifiers of consumers ascend");
        group.consumers.push(Consumer {
            id,
            window: Window::new(Credit::default()),
            is_free: false,
            is_standby: false,
            is_pipelined: false,
        });
        group.with_window(id, |window| window.set_credit(credit));
        Some(id)
    }

    /// Changes the credit of a consumer.
    pub fn set_credit(&mut self, group: GroupId, consumer: ConsumerId, credit: Credit) {
        if let Some(Some(group)) = self.groups.get_mut(usize::from(group.0)) {
            group.with_window(consumer, |window| window.set_credit(credit));
        }
    }

    pub(super) fn note_work(&mut self, slot: usize) {
        if let Some(Some(group)) = self.groups.get_mut(slot) {
            group.has_worked = true;
        }
    }

    /// Returns the groups without a consumer. [`Idle::since_ms`] is the time of the first call that found
    /// the group idle.
    pub fn idle_groups(&mut self, now_ms: u64) -> impl Iterator<Item = Idle> {
        let groups = self.groups.iter_mut().enumerate();
        groups.filter_map(move |(slot, group)| {
            let group = group.as_mut().filter(|group| group.consumers.is_empty())?;
            let since_ms = *group.idle_since_ms.get_or_insert(now_ms);
            Some(Idle { group: GroupId(slot as u8), since_ms, has_worked: group.has_worked })
        })
    }

    /// Restores the state of an idle group after a restart.
    pub fn restore_idle(&mut self, idle: Idle) {
        if let Some(Some(group)) = self.groups.get_mut(usize::from(idle.group.0)) {
            group.idle_since_ms = Some(idle.since_ms);
            group.has_worked = idle.has_worked;
        }
    }

    /// Restores the number of failed deliveries of a message to a group after a restart. The message is a suspect.
    pub fn restore_attempts(&mut self, group: GroupId, position: Position, attempts: u32) {
        if let Some(Some(group)) = self.groups.get_mut(usize::from(group.0)) {
            group.attempts_before.insert(position.0, attempts);
            self.find_mut(position.0); // the message needs an entry of its own
        }
    }
}
