//! Collects the messages of a store that is being opened, for the parts of the node that own them.

use crate::{
    clock::Clock,
    log::stored::FoundBatches,
    queue::restore::FoundMessages,
    store::{MessageMeta, ScanItem, StoreState, Stored},
    table::keyed::content::FoundRows,
};

/// Messages of queues, logs and keyed tables, collected while the store is opened.
#[derive(Debug, Default)]
pub struct FoundQueues {
    pub(crate) of_queues: FoundMessages,
    pub(crate) of_logs: FoundBatches,
    pub(crate) rows: FoundRows,
}

impl FoundQueues {
    /// Returns the metadata of a message of a queue, unless the message is delayed. This is the store's
    /// [`MetaReader`](crate::store::MetaReader).
    #[must_use]
    pub fn meta(name: &[u8], stored: &Stored<'_>) -> Option<MessageMeta> {
        FoundMessages::meta(name, stored)
    }

    /// Adds messages. Returns `false` if they belong to no queue, log or keyed table.
    pub fn take(&mut self, clock: &Clock, state: &StoreState, scan_item: &ScanItem<'_>) -> bool {
        if self.of_queues.take(clock, state, scan_item) {
            return true;
        }
        let ScanItem::Message(stored) = scan_item else { return false };
        self.of_logs.take(state, stored) || self.rows.take(state, stored)
    }
}
