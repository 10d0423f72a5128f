//! The messages that a replica holds, indexed by their position in the host's queue and by ID.

use primer_mesh::message_id::{MessageId, MessageIdSet};
use primer_sets::{RangeSet, RunMap};

#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    by_position: RunMap<u64, MessageId>,
    message_ids: MessageIdSet,
}

impl HeldMessages {
    pub(super) fn insert(&mut self, position: u64, message_id: MessageId) {
        self.by_position.insert(position, message_id);
        self.message_ids.insert(message_id);
    }

    pub(super) fn remove(&mut self, position: u64) -> Option<MessageId> {
        let message_id = self.by_position.remove(position)?;
        self.message_ids.remove(message_id);
        Some(message_id)
    }

    pub(super) const fn message_ids(&self) -> &MessageIdSet {
        &self.message_ids
    }

    pub(super) fn get(&self, position: u64) -> Option<MessageId> {
        self.by_position.get(position)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, MessageId)> {
        self.iter_from(0)
    }

    pub(super) fn iter_from(&self, position: u64) -> impl Iterator<Item = (u64, MessageId)> {
        self.by_position.iter_from(position)
    }

    pub(super) const fn len(&self) -> usize {
        self.by_position.len()
    }

    /// Returns an estimate of the allocated bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.by_position.heap_bytes()
    }

    /// Returns the held messages among `message_ids`, in queue order.
    pub(super) fn find(&self, message_ids: &MessageIdSet) -> impl Iterator<Item = (u64, MessageId)> + use<'_> {
        let wanted = message_ids.intersection(&self.message_ids);
        let mut missing = wanted.len();
        let mut positions = RangeSet::new();
        let mut lanes = self.by_position.lanes().peekable();
        let mut next = 0;
        std::iter::from_fn(move || {
            // Lanes overlap, so a position is only next if no remaining lane starts before it.
            while missing > 0
                && let Some((_, lane)) =
                    lanes.next_if(|(first, _)| positions.run_from(next).is_none_or(|(found, _)| *first < found))
            {
                let numbers = wanted.numbers_among(lane.first_value(), lane.values());
                if let Some(found) = (!numbers.is_empty()).then(|| lane.inverse(0).with_keys(&numbers)).flatten() {
                    positions.insert_bitmap(0, found.values());
                    missing = missing.saturating_sub(numbers.len());
                }
            }
            let (position, _) = positions.run_from(next)?;
            next = position + 1;
            Some((position, self.by_position.get(position)?))
        })
    }
}
