//! A queue as one of several replicas: another node may dispatch, and may end messages.

use std::ops::Range;

use super::{ConsumerId, Content, Credit, Fate, GroupId, Left, Mode, Occupancy, Overflow, Position, Queue, Role};
use crate::shares::PartyId;

/// Returns true if one of the ascending ranges has a position.
#[must_use]
pub fn is_among(ranges: &[Range<u64>], position: u64) -> bool {
    ranges.get(ranges.partition_point(|range| range.end <= position)).is_some_and(|range| range.start <= position)
}

impl Role {
    pub(super) const fn dispatches(self, mode: Mode) -> bool {
        matches!((self, mode), (Self::Leader, _) | (Self::Successor, Mode::AtLeastOnce))
    }
}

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
        let is_above = self.len > self.terms.messages_max || self.bytes() > self.terms.bytes_max;
        if is_above && self.role != Role::Follower {
            self.make_room(overflow, now_ms, 0);
        }
    }

    /// Returns the role.
    #[must_use]
    pub const fn role(&self) -> Role {
        self.role
    }

    pub(super) fn is_trimmed_elsewhere(&self, cost: usize) -> bool {
        self.role == Role::Follower && cost as u64 <= self.terms.bytes_max
    }

    /// Sets the occupancy of the replica that dispatches; `None` if this replica has all messages. A queue that rejects
    /// new messages at its high watermark then counts those of the other replica.
    pub fn set_occupancy_at_leader(&mut self, occupancy: Option<Occupancy>) {
        self.occupancy_at_leader = occupancy.map(Box::new);
    }

    pub(super) fn is_full_at_leader(&self, party: PartyId, messages: usize, cost: usize) -> bool {
        self.occupancy_at_leader.as_ref().is_some_and(|there| !there.admits(&self.terms, party, messages, cost))
    }

    /// Removes the messages at ascending positions, which other replicas keep. No counter changes. Their identifiers
    /// are forgotten, because a copy that returns would otherwise look like the duplicate of a finished message.
    pub fn give_away(&mut self, positions: &[Range<u64>]) {
        let counts = self.counts;
        positions.iter().for_each(|positions| self.end_all(positions.clone(), Fate::Removed));
        self.counts = counts;
        self.dedupe.iter_mut().for_each(|dedupe| dedupe.forget_messages(|position| is_among(positions, position)));
    }

    /// Ends messages that were handled at another node: for one group, or for all groups. Leases stay until their end.
    pub fn settle(&mut self, group: Option<GroupId>, positions: Range<u64>) {
        match group {
            Some(group) => {
                self.note_ended(usize::from(group.0));
                self.finish_all(usize::from(group.0), positions, Fate::Acked);
            }
            None => self.end_all(positions, Fate::Acked),
        }
    }

    /// Removes a group without ending a message. Call [`drop_finished`](Self::drop_finished) after the last change of
    /// groups, so that the result does not depend on the order of the changes.
    pub fn abandon_group(&mut self, group: GroupId) {
        if self.groups.get_mut(usize::from(group.0)).and_then(Option::take).is_some() {
            self.each_entry(|entry| entry.wanted &= !(1 << group.0));
            self.soonest_expiry_ms = 0; // leased messages can expire now
        }
    }

    /// Removes the messages that no group needs, unless there is no group.
    pub fn drop_finished(&mut self) {
        if self.all_groups() != 0 {
            self.drop_unwanted();
        }
    }

    /// Returns the positions of all messages, ascending.
    #[must_use]
    pub fn all_positions(&self) -> Vec<Range<u64>> {
        let mut all = self.positions(|_| true);
        all.sort_unstable_by_key(|positions| positions.start);
        all
    }

    /// Returns the positions of the messages that a group has finished, or never needed.
    #[must_use]
    pub fn finished_by(&self, group: GroupId) -> Vec<Range<u64>> {
        self.positions(|entry| entry.wanted & (1 << group.0) == 0)
    }

    /// Returns a message, or its reference in the store.
    #[must_use]
    pub fn get(&self, position: Position) -> Option<Left<T>> {
        self.find(position.0)?.1.left(position.0)
    }

    /// Returns true if a group has not finished a message.
    #[must_use]
    pub fn is_pending(&self, group: GroupId, position: Position) -> bool {
        self.wants(usize::from(group.0), position.0)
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

    /// Changes the delivery guarantee of a group, after two nodes have created the group at once.
    pub fn set_mode(&mut self, group: GroupId, mode: Mode) {
        if let Some(Some(group)) = self.groups.get_mut(usize::from(group.0)) {
            group.options.mode = mode;
        }
    }

    /// Returns the name of a group.
    #[must_use]
    pub fn name_of(&self, group: GroupId) -> Option<&str> {
        Some(&self.groups.get(usize::from(group.0))?.as_ref()?.name)
    }

    /// Returns the credit of a consumer, with true while the consumer is on standby.
    #[must_use]
    pub fn credit(&self, group: GroupId, consumer: ConsumerId) -> Option<(Credit, bool)> {
        let known = self.groups.get(usize::from(group.0))?.as_ref()?.consumer(consumer)?;
        Some((known.window.credit(), known.is_standby))
    }

    /// Stops or resumes the deliveries to a consumer. The consumer keeps its credit and its leases.
    pub fn set_standby(&mut self, group: GroupId, consumer: ConsumerId, is_standby: bool) {
        if let Some(Some(group)) = self.groups.get_mut(usize::from(group.0)) {
            group.with_consumer(consumer, |known| known.is_standby = is_standby);
        }
    }
}
