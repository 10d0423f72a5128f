//! A queue's consumer groups, indexed by slot. A slot is both the value of a [`GroupId`] and the index of the group's
//! bit in an entry.

use std::ops::Range;

use super::{ConsumerId, Credit, GroupId, IdleGroup, group::ConsumerGroupState, keys::KeyStates, name::DEFAULT_GROUP};
use crate::{limits::GROUPS_MAX, time::SteadyTime};

const _: () = assert!(GROUPS_MAX <= u64::BITS as usize, "each group must fit in an entry's bitmask");

#[derive(Debug)]
pub(super) struct GroupSlots {
    slots: Vec<Option<Box<ConsumerGroupState>>>,
    next_consumer: u32,
    /// True if removing a message has freed one of a group's keys since the last dispatch pass.
    pub(super) has_freed: bool,
}

impl GroupSlots {
    pub(super) const fn new() -> Self {
        Self { slots: Vec::new(), next_consumer: 0, has_freed: false }
    }

    /// Puts a group into a [free slot](Self::free_slot).
    pub(super) fn insert(&mut self, slot: usize, group: ConsumerGroupState) {
        if slot == self.slots.len() {
            self.slots.push(None);
        }
        self.slots[slot] = Some(Box::new(group));
    }

    /// Removes a group. Returns false if the slot is empty.
    pub(super) fn remove(&mut self, slot: usize) -> bool {
        self.slots.get_mut(slot).and_then(Option::take).is_some()
    }

    pub(super) fn clear(&mut self) {
        self.slots.clear();
    }

    /// Adds a consumer to a group. Returns `None` if the group does not exist.
    pub(super) fn attach(&mut self, slot: usize, credit: Credit) -> Option<ConsumerId> {
        let id = ConsumerId(self.next_consumer);
        let group = self.slots.get_mut(slot)?.as_mut()?;
        self.next_consumer = self.next_consumer.checked_add(1)?;
        group.attach(id, credit);
        Some(id)
    }

    /// Returns the groups that have no consumers.
    pub(super) fn idle(&mut self, now: SteadyTime) -> impl Iterator<Item = IdleGroup> {
        let groups = self.slots.iter_mut().enumerate();
        groups.filter_map(move |(slot, group)| group.as_mut()?.idle(GroupId(slot as u8), now))
    }

    #[inline]
    pub(super) fn get_mut(&mut self, slot: usize) -> Option<&mut ConsumerGroupState> {
        self.slots.get_mut(slot)?.as_deref_mut()
    }

    /// Returns the keys of a key-ordered group.
    #[inline]
    pub(super) fn keys_mut(&mut self, slot: usize) -> Option<&mut KeyStates> {
        self.get_mut(slot)?.keys.as_deref_mut()
    }

    #[inline]
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut ConsumerGroupState> {
        self.slots.iter_mut().filter_map(Option::as_deref_mut)
    }

    #[inline]
    pub(super) fn get(&self, slot: usize) -> Option<&ConsumerGroupState> {
        self.slots.get(slot)?.as_deref()
    }

    #[inline]
    pub(super) fn iter(&self) -> impl Iterator<Item = &ConsumerGroupState> {
        self.slots.iter().filter_map(Option::as_deref)
    }

    /// Returns the groups with their slots.
    #[inline]
    pub(super) fn by_slot(&self) -> impl Iterator<Item = (usize, &ConsumerGroupState)> {
        self.slots.iter().enumerate().filter_map(|(slot, group)| Some((slot, group.as_deref()?)))
    }

    /// Returns the range of slots that may hold a group.
    #[inline]
    pub(super) const fn slots(&self) -> Range<usize> {
        0..self.slots.len()
    }

    /// Returns a bitmask of the occupied slots.
    #[inline]
    pub(super) fn mask(&self) -> u64 {
        self.by_slot().map(|(slot, _)| 1_u64 << slot).sum()
    }

    /// Returns the slot for a new group with this name, or `None` if there are too many groups.
    pub(super) fn free_slot(&self, name: &str) -> Option<usize> {
        let slot = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        // The last slot is reserved for the default group.
        let others = self.iter().filter(|group| *group.name != *DEFAULT_GROUP).count();
        let is_full = slot >= GROUPS_MAX || (name != DEFAULT_GROUP && others >= GROUPS_MAX - 1);
        (!is_full).then_some(slot)
    }
}
