//! Persistence for the replicated table: all deletions, and the values that are not kept elsewhere in the store.
//!
//! The feed decides which rows exist and when a deletion is forgotten; this module only mirrors it. The rows are stored
//! as the entries of a single store queue, in the [`SavedRow`] format.

use primer_core::time::SteadyTime;
use primer_mesh::{
    id::Stamp,
    link::endpoint::{
        SavedRow,
        content::{RETAINED, ReplicatedValue, common_key},
        read_writer, writer_entry,
    },
    table::{SavedWriter, UnsavedChange},
};

use crate::store::{Draft, NodeStorage, QueueId, StoreChange, StoreState};

/// Name of the queue in the store.
const NAME: &[u8] = b"X";

/// The cluster's rows in a node's store.
#[derive(Debug, Default)]
pub(crate) struct SavedRows {
    /// The store queue, created when the first row is saved.
    queue: Option<QueueId>,
    /// Rows found at startup, held until the node joins its cluster.
    found: Vec<SavedRow>,
    writers: Vec<SavedWriter>,
    /// Key prefixes whose rows are not saved.
    skipped: Vec<Vec<u8>>,
}

impl SavedRows {
    pub(crate) fn find(state: &StoreState) -> Self {
        let Some((queue, known)) = state.queues().find(|(_, stored)| &*stored.name == NAME) else {
            return Self::default();
        };
        let found = known.entries.iter().filter_map(|(key, entry)| SavedRow::read(key, entry)).collect();
        let writers = known.entries.iter().filter_map(|(key, entry)| read_writer(key, entry)).collect();
        Self { queue: Some(queue), found, writers, ..Self::default() }
    }

    pub(super) fn take_found(&mut self) -> (Vec<SavedRow>, Vec<SavedWriter>) {
        (std::mem::take(&mut self.found), std::mem::take(&mut self.writers))
    }

    /// Discards the history found at startup, for a node that did not persist all the rows it had.
    pub(crate) fn drop_history(&mut self) {
        self.writers.clear();
    }

    /// Excludes a table's rows from being saved if their keys start with `prefix`.
    pub(crate) fn skip(&mut self, table: &str, prefix: &str) {
        self.skipped.push(common_key(table, prefix));
    }

    /// Returns a saved row's stamp while the node is not in a cluster.
    pub(crate) fn found_stamp(&self, table: &str, key: &str) -> Option<Stamp> {
        let key = common_key(table, key);
        self.found.iter().find(|row| *row.key == *key).map(|row| row.stamp)
    }

    /// Passes changes to the store. Commits complete in order, so waiting for a later commit also waits for these.
    pub(super) fn save(
        &mut self,
        storage: &NodeStorage,
        now: SteadyTime,
        mut changes: Vec<UnsavedChange<ReplicatedValue>>,
    ) {
        changes.retain(|change| match change {
            UnsavedChange::Row { key, .. } | UnsavedChange::Gone(key) => {
                !self.skipped.iter().any(|prefix| key.starts_with(prefix))
            }
            UnsavedChange::Writer(_) => true,
        });
        if changes.is_empty() {
            return;
        }
        let store = storage.store();
        let mut draft = Draft::default();
        let queue = *self.queue.get_or_insert_with(|| {
            let queue = store.new_queue();
            draft.change(StoreChange::Define { queue, name: NAME.into() });
            queue
        });
        for change in changes {
            match change {
                UnsavedChange::Row { key, value, stamp } => {
                    // Whether a retained message's deletion is synced depends on the QoS of its publish.
                    if key.first() != Some(&RETAINED) {
                        draft.sync_soon();
                    }
                    let row = SavedRow { key: (*key).into(), value, stamp, saved_at: now };
                    let (key, value) = row.into_entry();
                    draft.change(StoreChange::Put { queue, key, value });
                }
                // The store rejected the retained message that replaces this deletion. Keep the deletion, or after a
                // restart neither would be there to supersede an older message from another node.
                UnsavedChange::Gone(key) if key.first() == Some(&RETAINED) && storage.admits().is_err() => {}
                UnsavedChange::Gone(key) => draft.change(StoreChange::Remove { queue, key: (*key).into() }),
                UnsavedChange::Writer(history) => {
                    let (key, value) = writer_entry(history);
                    draft.change(StoreChange::Put { queue, key, value });
                }
            }
            // Use one draft per row, because the store groups drafts and rejects any that does not fit in a segment.
            store.note(std::mem::take(&mut draft));
        }
    }
}
