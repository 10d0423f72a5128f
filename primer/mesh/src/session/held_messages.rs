//! Messages that a replica holds, by their positions in the host's queue and by their IDs.

use std::collections::BTreeMap;

use super::message_ids::{MessageId, MessageIdSet};
use crate::run_map::RunMap;

/// Distance between the numbers in the index. A whole index would double the memory of a waiting message.
const INDEX_STEP: u64 = 256;

#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    by_position: RunMap<u64, MessageId>,
    message_ids: MessageIdSet,
    /// Positions of some messages, at which a search can begin.
    index: BTreeMap<MessageId, u64>,
}

impl HeldMessages {
    pub(super) fn insert(&mut self, position: u64, message_id: MessageId) {
        self.by_position.insert(position, message_id);
        if message_id.number.is_multiple_of(INDEX_STEP) || self.message_ids.run_up_to(message_id).is_none() {
            self.index.insert(message_id, position);
        }
        self.message_ids.insert(message_id);
    }

    pub(super) fn remove(&mut self, position: u64) -> Option<MessageId> {
        let message_id = self.by_position.remove(position)?;
        self.message_ids.remove(message_id);
        self.index.remove(&message_id);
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

    /// Returns the number of entries in memory.
    pub(super) fn entry_count(&self) -> usize {
        self.by_position.run_count().max(self.index.len())
    }

    /// Returns the held messages among `message_ids`. The order is that of the queue if each writer's messages are in
    /// order.
    pub(super) fn find(&self, message_ids: &MessageIdSet) -> impl Iterator<Item = (u64, MessageId)> {
        let wanted = message_ids.intersection(&self.message_ids);
        let start =
            |(first, _): (MessageId, u64)| self.index.range(first.with(0)..=first).next_back().map_or(0, |(_, at)| *at);
        let start = wanted.runs().map(start).min().unwrap_or(0);
        let count = usize::try_from(wanted.len()).unwrap_or(usize::MAX);
        let earlier = self.iter().take_while(move |(position, _)| *position < start);
        self.by_position
            .iter_from(start)
            .chain(earlier)
            .filter(move |(_, message_id)| wanted.contains(*message_id))
            .take(count)
    }
}
