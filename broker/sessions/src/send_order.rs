//! The order in which a replica sends its messages to the client.
//!
//! Faults can leave the messages in the host's queue in any order. The order is therefore decided at the last moment,
//! based on message IDs, which survive restarts: a message is sent after all earlier messages from its writer. Among
//! the eligible messages, the one with the lowest position is sent first.
//!
//! Message IDs cannot order the messages of a publisher that has switched nodes. To handle that, a catch-up *parks* new
//! messages: they are given positions after a reserve for the fetched ones, and wait until the catch-up ends. Spare
//! copies also wait, and are fetched along with other nodes' messages, because only a holder knows where they belong
//! among those.

use std::{collections::BTreeMap, ops::Range};

use primer_mesh::message_id::{MessageId, MessageIdSet};

use super::held_messages::HeldMessages;
use crate::limits::PARKING_DISTANCE;

/// Tracks the messages that the client has not received yet.
#[derive(Debug, Default)]
pub(super) struct SendOrder {
    unsent: MessageIdSet,
    /// The position up to which the queue has been scanned for an eligible message.
    cursor: u64,
    /// Unsent messages below the cursor, with their positions.
    held_back: BTreeMap<MessageId, u64>,
    /// Free positions before the parked messages.
    reserve: Option<Range<u64>>,
    /// Unsent [spare copies](super::DeliveryPath::Spare) that no catch-up has handled yet.
    spares: MessageIdSet,
    /// Lowest position that any of them has had.
    spares_from: u64,
    /// The persisted value of `spares_from`, or `None` if the store knows of no spare copies.
    stored_spares_from: Option<u64>,
    /// True if the last scan only found messages that must wait.
    is_blocked: bool,
    /// True if something has changed since the last scan.
    has_changed: bool,
}

impl SendOrder {
    /// Creates an empty order whose scan resumes at `cursor`.
    pub(super) fn at(cursor: u64) -> Self {
        Self { cursor, ..Self::default() }
    }

    /// Returns the cursor from which [`at`](Self::at) can recreate this order, or `None` if there is other state.
    pub(super) fn cursor_if_empty(&self) -> Option<u64> {
        let has_messages = !self.unsent.is_empty() || !self.held_back.is_empty() || self.has_spares();
        (!has_messages && self.reserve.is_none() && self.stored_spares_from.is_none()).then_some(self.cursor)
    }

    /// Returns the position for a new message during a catch-up. `end` is the end of the queue.
    pub(super) fn park(&mut self, end: u64) -> u64 {
        self.reserve.get_or_insert(end..end + PARKING_DISTANCE).end.max(end)
    }

    /// Returns the position for a fetched message, which precedes the parked ones if there is space.
    pub(super) fn place_fetched(&mut self, end: u64) -> u64 {
        self.reserve.as_mut().and_then(Iterator::next).unwrap_or(end)
    }

    /// Releases the parked messages.
    pub(super) fn end_parking(&mut self) {
        self.reserve = None;
        self.spares = MessageIdSet::default();
        self.has_changed = true;
    }

    /// Marks the message at `position` as a spare copy.
    pub(super) fn add_spare(&mut self, message_id: MessageId, position: u64) {
        self.spares_from = if self.has_spares() { self.spares_from.min(position) } else { position };
        self.spares.insert(message_id);
    }

    /// Marks the parked messages as spare copies.
    pub(super) fn mark_parked_as_spare(&mut self, held: &HeldMessages) {
        let Some(from) = self.reserve.as_ref().map(|reserve| reserve.end) else { return };
        held.iter_from(from).for_each(|(position, message_id)| self.add_spare(message_id, position));
    }

    /// Stops a spare copy from waiting for its fetched counterpart. Returns false if the message is not a spare copy.
    pub(super) fn take_spare(&mut self, message_id: MessageId) -> bool {
        let is_spare = self.spares.contains(message_id);
        self.spares.remove(message_id);
        self.has_changed |= is_spare;
        is_spare
    }

    pub(super) fn has_spares(&self) -> bool {
        !self.spares.is_empty()
    }

    /// Returns the position from which messages are spare copies, if it has changed. `u64::MAX` means that there are
    /// none.
    pub(super) fn take_unstored_spares(&mut self) -> Option<u64> {
        let from = self.has_spares().then_some(self.spares_from);
        let has_changed = std::mem::replace(&mut self.stored_spares_from, from) != from;
        has_changed.then_some(from.unwrap_or(u64::MAX))
    }

    /// Marks the unsent messages at or after `from` as spare copies.
    pub(super) fn restore_spares(&mut self, from: u64, held: impl Iterator<Item = (u64, MessageId)>) {
        self.stored_spares_from = Some(from);
        for (position, message_id) in held {
            if position >= from && self.unsent.contains(message_id) {
                self.add_spare(message_id, from);
            }
        }
    }

    /// Returns the messages in `seen` that a catch-up does not need to fetch.
    pub(super) fn without_spares(&self, seen: &MessageIdSet) -> MessageIdSet {
        seen.without(&self.spares)
    }

    /// Records that a gap may need to be reevaluated.
    pub(super) const fn handle_change(&mut self) {
        self.has_changed = true;
    }

    /// Returns the lowest position that a fetched message may still be given, if that is not the end of the queue.
    pub(super) fn first_reserved(&self) -> Option<u64> {
        self.reserve.as_ref().map(|reserve| reserve.start)
    }

    pub(super) fn insert(&mut self, position: u64, message_id: MessageId) {
        self.unsent.insert(message_id);
        self.has_changed = true;
        if position < self.cursor {
            self.held_back.insert(message_id, position);
        }
    }

    /// Records that a message was sent or removed. Returns true if it was unsent.
    pub(super) fn remove(&mut self, message_id: MessageId) -> bool {
        let was_unsent = self.unsent.contains(message_id);
        self.unsent.remove(message_id);
        self.spares.remove(message_id);
        self.held_back.remove(&message_id);
        self.is_blocked &= !self.held_back.is_empty();
        self.has_changed = true;
        was_unsent
    }

    /// Marks messages as unsent again.
    pub(super) fn take_back(&mut self, message_ids: &MessageIdSet) {
        self.unsent.add(message_ids);
        self.rewind();
    }

    /// Resets the scan to the front of the queue.
    pub(super) fn rewind(&mut self) {
        self.cursor = 0;
        self.held_back.clear();
        self.is_blocked = false;
    }

    /// Returns the position of the next message to send.
    ///
    /// `first_from` returns the first unsent message in the queue at or after a position. A message without an ID is
    /// local to this node and never waits. `follows_gap` reports whether an earlier message from the same writer is
    /// missing. Spare copies wait while the replica `is_catching_up`.
    pub(super) fn next(
        &mut self,
        is_catching_up: bool,
        first_from: impl Fn(u64) -> Option<(u64, Option<MessageId>)>,
        mut follows_gap: impl FnMut(MessageId) -> bool,
    ) -> Option<u64> {
        self.is_blocked = false;
        self.has_changed = false;
        let mut must_wait = |message_id| is_catching_up && self.spares.contains(message_id) || follows_gap(message_id);
        let free = self
            .oldest_held_back()
            .filter(|(message_id, position)| self.is_next_in_order(*message_id, *position) && !must_wait(*message_id));
        if let Some(position) = free.map(|(_, position)| position).min() {
            return Some(position);
        }
        while let Some((position, message_id)) = first_from(self.cursor) {
            let Some(waiting) =
                message_id.filter(|message_id| !self.is_next_in_order(*message_id, position) || must_wait(*message_id))
            else {
                return Some(position);
            };
            self.held_back.insert(waiting, position);
            self.cursor = position + 1;
        }
        self.is_blocked = !self.held_back.is_empty();
        None
    }

    /// Returns true if the client could accept a message but all messages must wait.
    pub(super) const fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Returns true unless every message has been sent or is known to be waiting.
    pub(super) fn may_send(&self) -> bool {
        !self.unsent.is_empty() && (!self.is_blocked || self.has_changed)
    }

    /// Returns true if the client is waiting and another scan may find a message.
    pub(super) const fn may_unblock(&self) -> bool {
        self.is_blocked && self.has_changed
    }

    /// Returns the number of messages that had to wait and are still unsent.
    pub(super) fn held_back_len(&self) -> usize {
        self.held_back.len()
    }

    /// Returns true unless the message is parked or another unsent message must go first.
    fn is_next_in_order(&self, message_id: MessageId, position: u64) -> bool {
        let is_parked = self.reserve.as_ref().is_some_and(|reserve| position >= reserve.end);
        let is_oldest = self
            .unsent
            .run_up_to(message_id.with(message_id.number.saturating_sub(1)))
            .is_none_or(|(first, _)| first == message_id);
        // A publisher that outlives a restart of its node continues under a new writer.
        let follows_restart = self
            .oldest_held_back()
            .any(|(other, _)| other.writer < message_id.writer && other.is_from_same_node(message_id));
        !is_parked && is_oldest && !follows_restart
    }

    /// Returns each writer's oldest held-back message.
    fn oldest_held_back(&self) -> impl Iterator<Item = (MessageId, u64)> {
        let next_writer_entry = |(message_id, _): &(&MessageId, &u64)| {
            self.held_back.range(MessageId { writer: message_id.writer.checked_add(1)?, number: 0 }..).next()
        };
        std::iter::successors(self.held_back.first_key_value(), next_writer_entry)
            .map(|(message_id, position)| (*message_id, *position))
    }
}

/// Returns the order in which the messages at the given ascending positions were sent. This is position order, except
/// that each writer's messages fill its slots in number order.
#[must_use]
pub fn in_sending_order(positions: &[u64], message_id_of: impl Fn(u64) -> Option<MessageId>) -> Vec<u64> {
    let mut unplaced: BTreeMap<MessageId, u64> =
        positions.iter().filter_map(|at| Some((message_id_of(*at)?, *at))).collect();
    let mut oldest_of_writer = |message_id: MessageId| {
        let (&oldest, _) = unplaced.range(message_id.with(0)..=message_id.with(u64::MAX)).next()?;
        unplaced.remove(&oldest)
    };
    positions.iter().map(|at| message_id_of(*at).and_then(&mut oldest_of_writer).unwrap_or(*at)).collect()
}
