//! Limits on a queue's memory use, and ways to reduce it.

use super::{EndReason, Queue, QueueItem, group::ConsumerGroupState};
use crate::publishers::{Limit, Measure, PublisherIndex};

/// Returned by [`Queue::memory_mut`].
#[derive(Debug)]
pub struct MemoryView<'q, T> {
    pub(super) queue: &'q mut Queue<T>,
}

impl<T: QueueItem> MemoryView<'_, T> {
    /// Limits the memory that each group uses for its busy keys and the messages waiting on them. At the limit, the
    /// group stops reading ahead until some are finished.
    pub fn limit_keys(&mut self, bytes_max: usize) {
        self.queue.keys_bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
    }

    /// Limits the approximate total size of the messages held by one group's consumers. Each consumer can always hold
    /// [`WINDOW_BYTES_MIN`](crate::limits::WINDOW_BYTES_MIN), or one message.
    pub fn limit_windows(&mut self, bytes_max: usize) {
        self.queue.windows_bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
    }

    /// Evicts message IDs early until they use at most `bytes_max` of memory.
    pub fn limit_ids(&mut self, bytes_max: usize) {
        if let Some(dedupe) = &mut self.queue.dedupe {
            dedupe.limit(bytes_max);
        }
    }

    /// Keeps the first [`READY_HOT_MAX`](crate::limits::READY_HOT_MAX) messages in memory and pages out the stored
    /// messages after them. Leased messages are paged out too, and reloaded if they are returned. If the messages are
    /// large, only about [`READY_HOT_BYTES`](crate::limits::READY_HOT_BYTES) are kept.
    pub fn page_out(&mut self) {
        self.queue.tracker.messages.page_out(&self.queue.tracker.groups);
    }

    /// Like [`page_out`](Self::page_out), but only once in-memory messages exceed `bytes_max`. At most half of that is
    /// kept. Cheap enough to call on every turn.
    pub fn page_out_above(&mut self, bytes_max: usize) {
        // At the disk limit, the store reads the publishers from the records instead.
        let is_unlimited = self.queue.terms.messages_max == usize::MAX && self.queue.terms.bytes_max == u64::MAX;
        let tracks_publishers = !(is_unlimited && self.queue.inspect().may_evict());
        self.queue.tracker.messages.tracks_publishers = tracks_publishers;
        if !tracks_publishers {
            self.clear_publishers();
        }
        self.queue.tracker.messages.page_out_above(bytes_max, &self.queue.tracker.groups);
    }

    /// Frees the publisher index. The queued messages are then treated as belonging to a single user.
    pub fn clear_publishers(&mut self) {
        self.queue.tracker.messages.publishers = PublisherIndex::new();
    }

    /// Releases memory that an idle queue does not need.
    pub fn release_idle_memory(&mut self) {
        self.queue.tracker.messages.shrink();
        self.queue.tracker.groups.iter_mut().for_each(ConsumerGroupState::shrink);
    }

    /// Trims a tenth of the bytes, in the same way as at the high watermark, because the node has reached `limit`.
    pub fn trim_tenth(&mut self, limit: Limit) {
        let bytes_max = self.queue.bytes() - self.queue.bytes().div_ceil(10);
        self.queue.trim(EndReason::Trimmed, limit, Measure::Bytes, bytes_max);
    }
}
