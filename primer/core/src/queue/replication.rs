//! Changes that a queue receives from its other replicas.
//!
//! The leader dispatches messages to consumers and trims the queue. Followers keep copies and do neither (see
//! [`ReplicaRole`]). The high watermarks are the queue's limits, `messages_max` and `bytes_max`.

use primer_sets::{Bitmap, RangeSet};

use super::{EndReason, GroupId, Mode, Occupancy, Overflow, Position, Queue, QueueItem, ReplicaRole};

/// Returned by [`Queue::replication`].
#[derive(Debug)]
pub struct ReplicationView<'q, T> {
    pub(super) queue: &'q mut Queue<T>,
}

impl<T: QueueItem> ReplicationView<'_, T> {
    /// Appends a message that another node has already accepted, ignoring watermarks and duplicates. `id` is the
    /// message's deduplication ID and the time left in its deduplication window, in milliseconds.
    #[inline]
    pub fn push_accepted(
        &mut self,
        now_ms: u64,
        priority: u8,
        due_ms: Option<u64>,
        id: Option<(&[u8], u64)>,
        item: T,
    ) -> Position {
        let position = self.queue.tracker.messages.next;
        if let Some((id, window_ms)) = id {
            self.queue.remember(now_ms, id, window_ms, position);
        }
        self.queue.tracker.push(priority, due_ms.filter(|due_ms| *due_ms > now_ms), item);
        Position(position)
    }

    /// Sets the role. Unless the queue is a follower, applies the overflow policy to messages above the watermarks.
    pub fn set_role(&mut self, now_ms: u64, role: ReplicaRole) {
        self.queue.role = role;
        if role == ReplicaRole::Follower {
            return;
        }
        self.queue.occupancy_at_leader = None;
        self.trim_excess(self.queue.terms.overflow, now_ms);
    }

    /// Applies an overflow policy if replicated copies have pushed the queue above a watermark. Does nothing on a
    /// follower.
    pub fn trim_excess(&mut self, overflow: Overflow, now_ms: u64) {
        let is_above = self.queue.tracker.messages.len > self.queue.terms.messages_max
            || self.queue.bytes() > self.queue.terms.bytes_max;
        if is_above && self.queue.role != ReplicaRole::Follower {
            self.queue.make_room(overflow, now_ms, 0); // no bytes are needed for a new message
        }
    }

    /// Sets the occupancy of the dispatching replica, or `None` if this replica has all messages. A queue that rejects
    /// new messages at its high watermark then also checks the other replica's occupancy.
    pub fn set_occupancy_at_leader(&mut self, occupancy: Option<Occupancy>) {
        self.queue.occupancy_at_leader = occupancy.map(Box::new);
    }

    /// Removes messages that other replicas will keep, without changing any counters. Their deduplication IDs are
    /// forgotten, because a copy that comes back would otherwise look like a duplicate of a finished message.
    pub fn hand_off(&mut self, positions: &RangeSet) {
        let counts = self.queue.tracker.counts;
        positions.bitmaps().for_each(|positions| self.queue.tracker.end_all(&positions, EndReason::Removed));
        self.queue.tracker.counts = counts;
        self.queue.dedupe.iter_mut().for_each(|dedupe| dedupe.forget_messages(|position| positions.contains(position)));
    }

    /// Acknowledges messages that were handled on another node, for one consumer group, or for all if `group` is
    /// `None`. A message is removed once no group needs it. Existing leases remain until they end.
    pub fn settle(&mut self, group: Option<GroupId>, positions: &Bitmap) {
        match group {
            Some(group) => {
                // A key-ordered group may have set these messages aside until their keys are free. It uses this count
                // to decide when to purge stale positions.
                if let Some(keys) = self.queue.tracker.groups.keys_mut(usize::from(group.0)) {
                    keys.record_removed(positions.len() as usize);
                }
                self.queue.tracker.finish_all(usize::from(group.0), positions, EndReason::Acked);
            }
            None => self.queue.tracker.end_all(positions, EndReason::Acked),
        }
    }

    /// Removes a group without removing any messages. Call [`drop_finished`](Self::drop_finished) after the last group
    /// change, so that the result does not depend on the order of the changes.
    pub fn abandon_group(&mut self, group: GroupId) {
        let slot = usize::from(group.0);
        if self.queue.tracker.groups.remove(slot) {
            self.queue.tracker.messages.mark_all_unneeded(slot);
        }
    }

    /// Removes the messages that no group needs. Does nothing if there are no groups.
    pub fn drop_finished(&mut self) {
        // A queue without groups keeps its messages for a future group.
        if self.queue.tracker.groups.mask() != 0 {
            self.queue.tracker.drop_unwanted();
        }
    }

    /// Changes a group's delivery guarantee, after two nodes created the group concurrently.
    pub fn set_mode(&mut self, group: GroupId, mode: Mode) {
        if let Some(group) = self.queue.tracker.groups.get_mut(usize::from(group.0)) {
            group.options.mode = mode;
        }
    }
}
