//! Collects the messages of a store that is being opened, for the parts of the node that own them.

use crate::{
    clock::Clock,
    log::stored::FoundBatches,
    queue::restore::FoundMessages,
    store::{Outline, Shown, StoreState, Stored},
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
    /// Returns the outline of a message of a queue, unless the message is delayed. This is the store's
    /// [`Outliner`](crate::store::Outliner).
    #[must_use]
    pub fn outline(name: &[u8], stored: &Stored<'_>) -> Option<Outline> {
        FoundMessages::outline(name, stored)
    }

    /// Adds messages. Returns `false` if they belong to no queue, log or keyed table.
    pub fn take(&mut self, clock: &Clock, state: &StoreState, shown: &Shown<'_>) -> bool {
        if self.of_queues.take(clock, state, shown) {
            return true;
        }
        let Shown::Message(stored) = shown else { return false };
        self.of_logs.take(state, stored) || self.rows.take(state, stored)
    }
}
