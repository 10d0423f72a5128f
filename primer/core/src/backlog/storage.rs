//! The interface between a backlog and its store: loading, eviction and recovery.

use primer_sets::RangeSet;

use super::{Backlog, BacklogEntry, BacklogItem, Position, Stub, Stubs, cold::PendingRemoval};
use crate::{message::advanced_deadline, publishers::PublisherIndex};

/// Returned by [`Backlog::storage`].
#[derive(Debug)]
pub struct BacklogStorageView<'b, T> {
    pub(super) backlog: &'b mut Backlog<T>,
}

impl<T: BacklogItem> BacklogStorageView<'_, T> {
    /// Returns the next stored messages to load, if no ready message is in memory. Pass the result of each read to
    /// [`handle_loaded`](Self::handle_loaded) or [`handle_load_failure`](Self::handle_load_failure).
    pub fn next_to_load(self) -> impl Iterator<Item = Stub> {
        let has_loaded = self.backlog.inspect().ready_len() > 0;
        let next = self.backlog.cold.iter().filter(move |_| !has_loaded);
        next.flat_map(|cold| cold.stored.iter())
    }

    /// Supplies the loaded content of a stored message. Does nothing if the message is leased or was removed.
    pub fn handle_loaded(self, position: Position, item: T) {
        if self.backlog.remove_ready(position).is_some() {
            self.backlog.replication().insert(position, item);
            self.backlog.warm_up();
        }
    }

    /// Drops a message that failed to load. Returns false if the message is leased or was already removed.
    pub fn handle_load_failure(self, position: Position) -> bool {
        self.backlog.discard_ready(position)
    }

    /// Drops the messages that the store selected on reaching its disk limit, except for leased ones.
    pub fn evict(self, expired: &RangeSet, evicted: &RangeSet) {
        let backlog = self.backlog;
        let expired = backlog.drop_at_positions(expired);
        // The store has read their exact deadlines, whereas a span only knows the latest one.
        for departure in backlog.cold.iter_mut().flat_map(|cold| &mut cold.left).filter(|_| expired > 0) {
            if let PendingRemoval::Stored(span) = departure {
                span.expires_at_ms = 0;
            }
        }
        let evicted = backlog.drop_at_positions(evicted);
        if expired + evicted > 0 {
            backlog.dropped_counts_mut().expired += expired;
            backlog.dropped_counts_mut().evicted += evicted;
        }
    }

    /// Restores the stored messages from a previous run, after the leased ones.
    ///
    /// # Panics
    /// Panics if the queue already has stored messages.
    pub fn restore(self, stubs: Stubs, publishers: PublisherIndex) {
        let backlog = self.backlog;
        assert_eq!(backlog.cold_len(), 0, "stored messages must be restored only once");
        backlog.publishers = publishers;
        for span in stubs.spans() {
            backlog.next = backlog.next.max(span.positions.end());
            backlog.soonest_expiry_ms = backlog.soonest_expiry_ms.min(span.expires_at_ms);
        }
        if !stubs.is_empty() {
            backlog.cold.get_or_insert_default().stored = stubs;
        }
    }

    /// Restores a leased message from a previous run. Leased messages must be restored before all others.
    pub fn restore_leased(self, position: Position, item: T) {
        let backlog = self.backlog;
        backlog.next = backlog.next.max(position.0 + 1);
        backlog.leased_bytes += item.cost();
        backlog.leased_count += 1;
        backlog.leased_entries += 1;
        backlog.entries.push_back(BacklogEntry { position: position.0, item: Some(item) });
    }

    /// Moves the expiry time of some stored messages earlier. `is_affected` selects them by their store reference.
    pub fn shorten_expiry(self, by_ms: i64, is_affected: impl Fn(u64) -> bool) {
        let spans = self.backlog.cold.iter_mut().flat_map(|cold| cold.stored.spans_mut());
        for span in spans.filter(|span| is_affected(span.reference)) {
            span.expires_at_ms = advanced_deadline(span.expires_at_ms, by_ms);
            self.backlog.soonest_expiry_ms = self.backlog.soonest_expiry_ms.min(span.expires_at_ms);
        }
    }

    /// Advances the next position to `position`, unless it is already higher.
    pub fn skip_to(self, position: Position) {
        self.backlog.next = self.backlog.next.max(position.0);
    }
}
