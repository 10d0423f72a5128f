//! Deferred changes, which aren't worth a write of their own and wait in memory for the next commit.

use std::collections::BTreeMap;

use super::draft::Draft;
use crate::{
    format::change::{QueueId, StoreChange},
    limits::DEFERRED_BYTES_MAX,
};

/// Changes waiting for the next commit.
#[derive(Debug, Default)]
pub(crate) struct DeferredChanges {
    /// The latest change to each entry.
    entries: BTreeMap<(QueueId, Box<[u8]>), StoreChange>,
    others: Vec<StoreChange>,
    bytes: usize,
}

impl DeferredChanges {
    /// Absorbs the changes from a draft that has nothing else to write.
    pub(crate) fn add(&mut self, draft: &mut Draft) {
        draft.changes_len = 0;
        for change in draft.changes.drain(..) {
            self.bytes += change.len();
            if let StoreChange::PutLater { queue, key, .. } = &change {
                let replaced = self.entries.insert((*queue, key.clone()), change);
                self.bytes -= replaced.map_or(0, |replaced| replaced.len());
            } else {
                self.others.push(change);
            }
        }
    }

    /// Returns true if the changes use too much memory and must be written.
    pub(crate) const fn is_full(&self) -> bool {
        self.bytes > DEFERRED_BYTES_MAX
    }

    /// Returns all changes as a draft.
    pub(crate) fn take(&mut self) -> Draft {
        let Self { entries, mut others, bytes } = std::mem::take(self);
        others.extend(entries.into_values());
        Draft { changes: others, changes_len: bytes, ..Draft::default() }
    }
}
