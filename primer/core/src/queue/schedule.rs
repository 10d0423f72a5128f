//! Messages with an individual due time: scheduled messages, and retries that hold their key.

use std::collections::BTreeMap;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::attempts::Attempts;

#[derive(Debug, Clone, Copy)]
pub(super) struct DelayedMessage {
    /// Previous deliveries; none for a scheduled message.
    pub(super) attempts: Attempts,
    /// The message's key, if it is known and the group is key-ordered. A message holds its key during a retry delay.
    pub(super) key: Option<u64>,
}

/// Delayed messages, ordered by due time.
#[derive(Debug, Default)]
pub(super) struct Delays {
    by_time: BTreeMap<(u64, u64), DelayedMessage>,
    /// Due time by position, for finding messages that are removed from the queue.
    until_ms: HashMap<u64, u64, FixedState>,
}

impl Delays {
    pub(super) fn len(&self) -> usize {
        self.by_time.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_time.is_empty()
    }

    pub(super) fn contains(&self, position: u64) -> bool {
        self.until_ms.contains_key(&position)
    }

    pub(super) fn insert(&mut self, until_ms: u64, position: u64, waiting: DelayedMessage) {
        self.remove(position);
        self.by_time.insert((until_ms, position), waiting);
        self.until_ms.insert(position, until_ms);
        assert_eq!(self.by_time.len(), self.until_ms.len(), "each delayed message must have exactly one due time");
    }

    pub(super) fn remove(&mut self, position: u64) -> Option<DelayedMessage> {
        if self.until_ms.is_empty() {
            return None;
        }
        let until_ms = self.until_ms.remove(&position)?;
        self.by_time.remove(&(until_ms, position))
    }

    /// Removes and returns the next message whose delay has elapsed.
    pub(super) fn pop_due(&mut self, now_ms: u64) -> Option<(u64, DelayedMessage)> {
        let first = self.by_time.first_entry().filter(|first| first.key().0 <= now_ms)?;
        let ((_, position), waiting) = first.remove_entry();
        self.until_ms.remove(&position);
        if self.by_time.is_empty() {
            self.until_ms.shrink_to_fit();
        }
        Some((position, waiting))
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.by_time.first_key_value().map(|((until_ms, _), _)| *until_ms)
    }
}

#[cfg(test)]
impl Delays {
    pub(super) fn positions(&self) -> impl Iterator<Item = u64> {
        self.by_time.keys().map(|(_, position)| *position)
    }

    /// Returns the keys held by messages during a retry delay.
    pub(super) fn keys_held(&self) -> impl Iterator<Item = u64> {
        self.by_time.values().filter(|waiting| waiting.attempts.is_redelivery()).filter_map(|waiting| waiting.key)
    }
}
