//! A consumer group: place in the queue, state of the consumers, and messages to deliver again.

use std::collections::{BTreeMap, VecDeque};

use super::name::DEFAULT_GROUP;
use super::{ConsumerId, Content, Fate, GroupId, LeaseId, Position, Queue, leases::Leases, sticky::Keys, waits::Waits};
use crate::limits::GROUPS_MAX;

/// Delivery guarantee of a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Delivers a message until a consumer has acknowledged it.
    #[default]
    AtLeastOnce,
    /// Delivers a message once. The message is finished when it is dealt, whatever happens afterwards.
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

/// Flow control of a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Credit {
    /// Maximum number of messages that the consumer holds at a time.
    pub messages: u32,
    /// Duration of each lease in milliseconds; `None` for leases that last until the consumer leaves.
    pub lease_ms: Option<u64>,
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
    pub(super) credit: Credit,
    /// Number of messages charged to the consumer's credit. After its lease has expired, a message counts until the
    /// consumer responds.
    pub(super) leased: u32,
    /// Number of messages in `leased` with an expired lease.
    pub(super) overdue: u32,
    /// True while the consumer is in the ring.
    pub(super) is_free: bool,
    /// True while the consumer gets no messages, whatever its credit.
    pub(super) is_standby: bool,
}

impl Consumer {
    pub(super) const fn free(&self) -> u32 {
        if self.is_standby { 0 } else { self.credit.messages.saturating_sub(self.leased) }
    }

    /// Returns true if the consumer can own keys. A consumer without credit, or with expired leases for all of its
    /// credit, would block the keys.
    pub(super) const fn can_own(&self) -> bool {
        self.credit.messages > self.overdue && !self.is_standby
    }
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
    /// For each line, the position from which on nothing has been dealt.
    pub(super) cursors: Vec<u64>,
    pub(super) pending: usize,
    /// Messages to deliver again, with the number of earlier deliveries.
    pub(super) returned: BTreeMap<Rank, u32>,
    /// Messages that are not ready before a certain time.
    pub(super) waits: Waits,
    pub(super) leases: Leases,
    /// First lease identifier of this group. Older leases belong to a removed group with the same [`GroupId`] and have
    /// no effect here.
    pub(super) first_lease: LeaseId,
    /// Expired leases to which the consumers have not responded yet.
    pub(super) overdue: BTreeMap<LeaseId, ConsumerId>,
    pub(super) consumers: Vec<Consumer>,
    /// Consumers with free credit, in the order of their turns.
    pub(super) ring: VecDeque<ConsumerId>,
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
            leases: Leases::default(),
            first_lease,
            overdue: BTreeMap::new(),
            consumers: Vec::new(),
            ring: VecDeque::new(),
            keys: (options.order == Order::ByKey).then(Box::default),
            attempts_before: BTreeMap::new(),
            idle_since_ms: None,
            has_worked: false,
        }
    }

    /// Returns the consumer with this identifier.
    pub(super) fn consumer(&mut self, id: ConsumerId) -> Option<&mut Consumer> {
        let at = self.consumers.binary_search_by_key(&id, |consumer| consumer.id).ok()?;
        self.consumers.get_mut(at)
    }

    /// Returns the consumer whose turn it is: of the next two, the one with more free credit.
    pub(super) fn next_consumer(&mut self) -> Option<ConsumerId> {
        let first = *self.ring.front()?;
        if let Some(second) = self.ring.get(1).copied()
            && self.free_of(second) > self.free_of(first)
        {
            self.ring.swap(0, 1);
            return Some(second);
        }
        Some(first)
    }

    pub(super) fn free_of(&self, id: ConsumerId) -> u32 {
        let found = self.consumers.binary_search_by_key(&id, |consumer| consumer.id);
        found.ok().and_then(|at| self.consumers.get(at)).map_or(0, Consumer::free)
    }

    /// Charges a message to a consumer's credit. Returns the duration of the lease.
    pub(super) fn charge(&mut self, id: ConsumerId) -> Option<u64> {
        let consumer = self.consumer(id)?;
        consumer.leased += 1;
        let is_free = consumer.free() > 0;
        consumer.is_free = is_free;
        let lease_ms = consumer.credit.lease_ms;
        if is_free && self.ring.len() == 1 {
            return lease_ms; // the only consumer with free credit has every turn
        }
        let at = if self.ring.front() == Some(&id) { Some(0) } else { self.ring.iter().position(|one| *one == id) };
        if let Some(at) = at {
            self.ring.remove(at);
            if is_free {
                self.ring.push_back(id);
            }
        }
        lease_ms
    }

    /// Frees the credit of a consumer for a number of messages.
    pub(super) fn release(&mut self, id: ConsumerId, messages: u32) {
        let Some(consumer) = self.consumer(id) else { return };
        consumer.leased = consumer.leased.saturating_sub(messages);
        if !consumer.is_free {
            self.offer(id);
        }
    }

    /// Adds a consumer with free credit to the ring.
    fn offer(&mut self, id: ConsumerId) {
        let Some(consumer) = self.consumer(id) else { return };
        if consumer.free() > 0 && !consumer.is_free {
            consumer.is_free = true;
            self.ring.push_back(id);
        }
    }

    /// Records an expired lease. The message still uses the consumer's credit until the consumer responds, so that a
    /// consumer that is stuck receives no further messages.
    pub(super) fn note_overdue(&mut self, lease: LeaseId, id: ConsumerId) {
        let Some(consumer) = self.consumer(id) else { return };
        consumer.overdue += 1;
        self.overdue.insert(lease, id);
        self.review_keys(id);
    }

    /// Frees the credit of an expired lease, because the consumer has responded to the message.
    pub(super) fn forgive(&mut self, lease: LeaseId) {
        if let Some(id) = self.overdue.remove(&lease) {
            self.forgive_messages(id, 1);
        }
    }

    /// Frees the credit of all expired leases of a consumer that is active again without a response to the messages.
    pub(super) fn forgive_all(&mut self, id: ConsumerId) {
        let owes = self.consumer(id).map_or(0, |consumer| consumer.overdue);
        if owes > 0 {
            self.overdue.retain(|_, of| *of != id);
            self.forgive_messages(id, owes);
        }
    }

    fn forgive_messages(&mut self, id: ConsumerId, messages: u32) {
        if let Some(consumer) = self.consumer(id) {
            assert!(consumer.overdue >= messages, "a consumer is forgiven only leases that are overdue");
            consumer.overdue -= messages;
            self.release(id, messages);
            self.review_keys(id);
        }
    }

    /// Removes a consumer and its expired leases. Returns false if there is no such consumer.
    pub(super) fn drop_consumer(&mut self, id: ConsumerId) -> bool {
        let Ok(at) = self.consumers.binary_search_by_key(&id, |one| one.id) else { return false };
        let gone = self.consumers.remove(at);
        self.ring.retain(|one| *one != id);
        if gone.overdue > 0 {
            self.overdue.retain(|_, of| *of != id);
        }
        true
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
        waiting.key.filter(|_| waiting.attempts > 0)
    }

    /// Releases memory that an idle group does not need.
    pub(super) fn give_back(&mut self) {
        self.leases.give_back();
        self.ring.shrink_to_fit();
        if let Some(keys) = self.keys.as_mut().filter(|keys| keys.busy.is_empty()) {
            **keys = Keys::default();
        }
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.leases.next_deadline_ms().into_iter().chain(self.waits.next_deadline_ms()).min()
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
        for position in self.positions(|entry| entry.wanted & (1 << slot) != 0) {
            self.finish(slot, position, Fate::Removed, 0);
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
        group.consumers.push(Consumer { id, credit, leased: 0, overdue: 0, is_free: false, is_standby: false });
        group.offer(id);
        group.review_keys(id);
        Some(id)
    }

    /// Changes the number of messages that a consumer can hold.
    pub fn set_credit(&mut self, group: GroupId, consumer: ConsumerId, messages: u32) {
        let Some(Some(group)) = self.groups.get_mut(usize::from(group.0)) else { return };
        let Some(known) = group.consumer(consumer) else { return };
        known.credit.messages = messages;
        if known.free() == 0 && known.is_free {
            known.is_free = false;
            group.ring.retain(|one| *one != consumer);
        }
        group.offer(consumer);
        group.review_keys(consumer);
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
            (group.idle_since_ms, group.has_worked) = (Some(idle.since_ms), idle.has_worked);
        }
    }

    /// Restores the number of deliveries of a message to a group after a restart.
    pub fn restore_attempts(&mut self, group: GroupId, position: Position, attempts: u32) {
        if let Some(Some(group)) = self.groups.get_mut(usize::from(group.0)) {
            group.attempts_before.insert(position.0, attempts);
        }
    }
}
