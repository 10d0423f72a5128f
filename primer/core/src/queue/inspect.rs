//! Read-only queries about a queue, its groups and its messages.

use primer_sets::{Bitmap, RangeSet};

use super::{
    ConsumerId, Counts, Credit, DeliveryState, GroupId, GroupOptions, GroupStats, ItemOrStub, Occupancy, Overflow,
    PeekedMessage, Position, Queue, QueueItem, ReplicaRole, keys,
};
use crate::{limits::PEEK_MAX, publishers::TrimCause, shares::TenantId};

/// Returned by [`Queue::inspect`].
#[derive(Debug)]
pub struct InspectView<'q, T> {
    pub(super) queue: &'q Queue<T>,
}

impl<T> Clone for InspectView<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for InspectView<'_, T> {}

impl<'q, T: QueueItem> InspectView<'q, T> {
    /// Returns the counters.
    #[must_use]
    pub const fn counts(self) -> &'q Counts {
        &self.queue.tracker.counts
    }

    /// Returns true if deleting the queue would lose nothing: it has no messages, groups, message IDs or holds, and is
    /// not paused.
    #[must_use]
    pub fn is_unused(self) -> bool {
        self.queue.tracker.messages.len == 0
            && self.queue.tracker.groups.mask() == 0
            && self.queue.dedupe.is_none()
            && !self.queue.is_paused
            && self.queue.holds == 0
    }

    /// Returns a lower bound on the positions of all current and future messages.
    #[must_use]
    pub fn floor(self) -> Position {
        self.queue.tracker.messages.floor()
    }

    /// Returns the position that the next pushed message will get.
    #[must_use]
    pub const fn next_position(self) -> Position {
        Position(self.queue.tracker.messages.next)
    }

    /// Returns this queue's role among its replicas.
    #[must_use]
    pub const fn role(self) -> ReplicaRole {
        self.queue.role
    }

    /// Returns the usage that counts against the watermarks.
    #[must_use]
    pub fn occupancy(self) -> Occupancy {
        self.queue.tracker.messages.occupancy(&self.queue.terms)
    }

    /// Returns true if another tenant holds more than four fifths of the messages or bytes.
    #[must_use]
    pub fn is_filled_by_another(self, tenant: TenantId) -> bool {
        self.queue.tracker.messages.is_filled_by_another(tenant)
    }

    /// Returns true if messages may be dropped to free disk space. A queue that rejects new messages never drops
    /// accepted ones.
    #[must_use]
    pub fn may_evict(self) -> bool {
        self.queue.terms.overflow != Overflow::Reject
    }

    /// Returns the reason for the last trim.
    #[must_use]
    pub fn last_trim(self) -> Option<&'q TrimCause> {
        self.queue.last_trim.as_deref()
    }

    /// Returns the memory used by the messages, in bytes.
    #[must_use]
    pub fn memory_bytes(self) -> usize {
        let id_bytes = self.queue.dedupe.as_ref().map_or(0, |dedupe| dedupe.memory());
        let key_bytes: usize =
            self.queue.tracker.groups.iter().filter_map(|group| Some(group.keys.as_ref()?.memory())).sum();
        self.queue.tracker.messages.memory() + id_bytes + key_bytes
    }

    /// Returns the portion of that memory used to index on-disk and delayed messages.
    #[must_use]
    pub fn index_memory_bytes(self) -> usize {
        self.queue.tracker.messages.index_memory()
    }

    /// Returns the groups with their names and options.
    pub fn groups(self) -> impl Iterator<Item = (GroupId, &'q str, GroupOptions)> {
        self.queue.tracker.groups.by_slot().map(|(slot, group)| (GroupId(slot as u8), &*group.name, group.options))
    }

    /// Returns the group with this name.
    #[must_use]
    pub fn group_named(self, name: &str) -> Option<GroupId> {
        let (slot, _) = self.queue.tracker.groups.by_slot().find(|(_, group)| &*group.name == name)?;
        Some(GroupId(slot as u8))
    }

    /// Returns a group's name.
    #[must_use]
    pub fn group_name(self, group: GroupId) -> Option<&'q str> {
        Some(&self.queue.tracker.groups.get(usize::from(group.0))?.name)
    }

    /// Returns a group's statistics.
    #[must_use]
    pub fn group_stats(self, group: GroupId) -> GroupStats {
        let Some(group) = self.queue.tracker.groups.get(usize::from(group.0)) else { return GroupStats::default() };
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
    pub fn retry_count(self, group: GroupId) -> usize {
        let group = self.queue.tracker.groups.get(usize::from(group.0));
        group.map_or(0, |group| group.delays.len() + group.retries.as_ref().map_or(0, |retries| retries.len()))
    }

    /// Returns true if a group has reached the limit set by [`limit_keys`](super::MemoryView::limit_keys).
    #[must_use]
    pub fn is_blocked_by_keys(self, group: GroupId) -> bool {
        let keys = self.queue.tracker.groups.get(usize::from(group.0)).and_then(|group| group.keys.as_ref());
        keys.is_some_and(|keys| keys.memory() >= self.queue.keys_bytes_max as usize)
    }

    /// Returns the number of messages that a group has set aside because their key is busy.
    #[must_use]
    pub fn waiting_for_key(self, group: GroupId, key: u64) -> usize {
        let keys = self.queue.tracker.groups.get(usize::from(group.0)).and_then(|group| group.keys.as_ref());
        keys.and_then(|keys| keys.busy.get(&key)).map_or(0, keys::KeyState::len)
    }

    /// Returns a consumer's credit, and whether it is on standby.
    #[must_use]
    pub fn credit(self, group: GroupId, consumer: ConsumerId) -> Option<(Credit, bool)> {
        let known = self.queue.tracker.groups.get(usize::from(group.0))?.consumer(consumer)?;
        Some((known.window.credit(), known.is_standby))
    }

    /// Returns the number of messages that a consumer holds.
    #[must_use]
    pub fn in_flight(self, group: GroupId, consumer: ConsumerId) -> u32 {
        let group = self.queue.tracker.groups.get(usize::from(group.0));
        group.and_then(|group| group.consumer(consumer)).map_or(0, |consumer| consumer.window.len())
    }

    /// Returns a message, or its reference in the store.
    #[must_use]
    pub fn get(self, position: Position) -> Option<ItemOrStub<T>> {
        self.queue.tracker.messages.find(position.0)?.1.left(position.0)
    }

    /// Returns the messages at or after `from`, oldest first, or those at or before `from`, newest first. Returns at
    /// most `messages_max` messages, and at most [`PEEK_MAX`].
    #[must_use]
    pub fn peek(self, from: Position, is_backward: bool, messages_max: usize) -> Vec<PeekedMessage<T>> {
        let mut seen = Vec::new();
        let mut next = Some(from.0);
        while let Some(from) = next.filter(|_| seen.len() < messages_max.min(PEEK_MAX)) {
            let nearest = self.queue.tracker.messages.lists.iter().filter_map(|list| {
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
    pub fn first_item(self) -> Option<&'q T> {
        self.queue.tracker.messages.first_item()
    }

    /// Returns the positions of all messages.
    #[must_use]
    pub fn all_positions(self) -> RangeSet {
        self.queue.tracker.messages.positions(|_| true).into_iter().collect()
    }

    /// Returns the positions of the messages that a group has finished, or never needed.
    #[must_use]
    pub fn finished_by(self, group: GroupId) -> Vec<Bitmap> {
        self.queue.tracker.messages.positions(|entry| entry.wanted & (1 << group.0) == 0)
    }

    /// Returns true if a group has not finished a message.
    #[must_use]
    pub fn is_pending(self, group: GroupId, position: Position) -> bool {
        self.queue.tracker.messages.wants(usize::from(group.0), position.0)
    }

    /// Returns the position of the message with this ID, and the time left in its deduplication window in milliseconds.
    #[must_use]
    pub fn find_id(self, now_ms: u64, id: &[u8]) -> Option<(Position, u64)> {
        let dedupe = self.queue.dedupe.as_ref().filter(|_| self.queue.terms.dedupe_window_ms > 0)?;
        dedupe.get(now_ms, id)
    }

    /// Returns how much longer a message's ID will be remembered, in milliseconds.
    #[must_use]
    pub fn window_left_ms(self, now_ms: u64, id: Option<&[u8]>, position: Position) -> u64 {
        id.and_then(|id| self.find_id(now_ms, id))
            .filter(|(known, _)| *known == position)
            .map_or(0, |(_, left_ms)| left_ms)
    }

    /// Returns the position of a message with the same ID as a copy, if both were definitely published within one
    /// window. `left_ms` is the time left in the copy's window, and `doubt_ms` is the maximum transit time.
    #[must_use]
    pub fn find_original(self, now_ms: u64, id: &[u8], left_ms: u64, doubt_ms: u64) -> Option<Position> {
        let (position, own_ms) = self.find_id(now_ms, id)?;
        let window_ms = self.queue.terms.dedupe_window_ms;
        (left_ms > 0 && own_ms.abs_diff(left_ms) < window_ms - doubt_ms.min(window_ms / 2)).then_some(position)
    }

    fn state(self, position: u64) -> DeliveryState {
        if self.queue.tracker.is_leased(position) {
            return DeliveryState::Leased;
        }
        self.queue
            .tracker
            .messages
            .due
            .get(&position)
            .map_or(DeliveryState::Ready, |due_ms| DeliveryState::Waiting(*due_ms))
    }
}
