//! The durable side of the replicated table: every deletion, and the values that have no other place in the store.
//!
//! The feed decides which rows there are, and when a deletion is forgotten. This module follows it, and decides
//! nothing. The rows are the entries of one queue of the store, in the format of [`SavedRow`].

use primer_core::time::SteadyTime;
use primer_mesh::{
    id::Stamp,
    link::endpoint::{
        SavedRow,
        content::{Common, RETAINED, common_key},
        read_writer, writer_entry,
    },
    table::{SavedWriter, Unsaved},
};

use crate::store::{Change, Draft, NodeStorage, QueueId, StoreState};

/// Name of the queue in the store.
const NAME: &[u8] = b"X";

/// Rows of the cluster in the store of a node.
#[derive(Debug, Default)]
pub(crate) struct SavedRows {
    /// Queue in the store, from the first row on.
    queue: Option<QueueId>,
    /// Rows that the start has found, until the node joins its cluster.
    found: Vec<SavedRow>,
    writers: Vec<SavedWriter>,
    /// Prefixes of the keys whose rows are not saved.
    skipped: Vec<Vec<u8>>,
}

impl SavedRows {
    pub(crate) fn find(state: &StoreState) -> Self {
        let Some((queue, known)) = state.queues().find(|(_, one)| &*one.name == NAME) else { return Self::default() };
        let found = known.entries.iter().filter_map(|(key, entry)| SavedRow::read(key, entry)).collect();
        let writers = known.entries.iter().filter_map(|(key, entry)| read_writer(key, entry)).collect();
        Self { queue: Some(queue), found, writers, ..Self::default() }
    }

    pub(super) fn take_found(&mut self) -> (Vec<SavedRow>, Vec<SavedWriter>) {
        (std::mem::take(&mut self.found), std::mem::take(&mut self.writers))
    }

    /// Drops the history that the start has found, for a node that has not stored all the rows that it has had.
    pub(crate) fn drop_history(&mut self) {
        self.writers.clear();
    }

    /// Saves no rows of a table whose keys begin with `prefix`.
    pub(crate) fn skip(&mut self, table: &str, prefix: &str) {
        self.skipped.push(common_key(table, prefix));
    }

    /// Returns the stamp of a saved row while the node is in no cluster.
    pub(crate) fn found_stamp(&self, table: &str, key: &str) -> Option<Stamp> {
        let key = common_key(table, key);
        self.found.iter().find(|row| *row.key == *key).map(|row| row.stamp)
    }

    /// Hands changes to the store. Commits end in order, so whoever waits for a later commit waits for these as well.
    pub(super) fn save(&mut self, storage: &NodeStorage, now: SteadyTime, mut changes: Vec<Unsaved<Common>>) {
        changes.retain(|change| match change {
            Unsaved::Row { key, .. } | Unsaved::Gone(key) => !self.skipped.iter().any(|prefix| key.starts_with(prefix)),
            Unsaved::Writer(_) => true,
        });
        if changes.is_empty() {
            return;
        }
        let store = storage.store();
        let mut draft = Draft::default();
        let queue = *self.queue.get_or_insert_with(|| {
            let queue = store.new_queue();
            draft.change(Change::Define { queue, name: NAME.into() });
            queue
        });
        for change in changes {
            match change {
                Unsaved::Row { key, value, stamp } => {
                    // Whether the deletion of a retained message gets a sync depends on the QoS of its publish.
                    if key.first() != Some(&RETAINED) {
                        draft.sync_soon();
                    }
                    let row = SavedRow { key: (*key).into(), value, stamp, saved_at: now };
                    let (key, value) = row.into_entry();
                    draft.change(Change::Put { queue, key, value });
                }
                // The store has refused the retained message that replaces this deletion. After a restart, an older
                // message of another node would meet neither of them.
                Unsaved::Gone(key) if key.first() == Some(&RETAINED) && storage.admits().is_err() => {}
                Unsaved::Gone(key) => draft.change(Change::Remove { queue, key: (*key).into() }),
                Unsaved::Writer(history) => {
                    let (key, value) = writer_entry(history);
                    draft.change(Change::Put { queue, key, value });
                }
            }
            // One draft for each row: the store groups drafts, and refuses one that no segment has room for.
            store.note(std::mem::take(&mut draft));
        }
    }
}
