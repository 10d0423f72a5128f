//! Collects messages while a store is being opened, and sorts them by the component that owns them.

use crate::{
    clock::Clock,
    log::stored::FoundBatches,
    queue::restore::FoundQueueMessages,
    store::{MessageMeta, ScanItem, StoreState, StoredMessageView},
    table::keyed::content::FoundRows,
};

/// Queue, log and keyed table messages collected while opening the store.
#[derive(Debug, Default)]
pub struct ScannedMessages {
    pub(crate) queue_messages: FoundQueueMessages,
    pub(crate) log_batches: FoundBatches,
    pub(crate) rows: FoundRows,
}

impl ScannedMessages {
    /// Returns a queue message's metadata, unless it is delayed. This is the store's
    /// [`MetaReader`](primer_storage::MetaReader).
    #[must_use]
    pub fn meta(name: &[u8], stored: &StoredMessageView<'_>) -> Option<MessageMeta> {
        FoundQueueMessages::meta(name, stored)
    }

    /// Adds messages. Returns `false` if they don't belong to a queue, log or keyed table.
    pub fn take(&mut self, clock: &Clock, state: &StoreState, scan_item: &ScanItem<'_>) -> bool {
        if self.queue_messages.take(clock, state, scan_item) {
            return true;
        }
        let ScanItem::Message(stored) = scan_item else { return false };
        self.log_batches.take(state, stored) || self.rows.take(state, stored)
    }
}
