//! Notes of a node about the retained messages of its cluster.

use std::collections::BTreeSet;

use parking_lot::{Mutex, MutexGuard};

/// Notes of a node. Their lock also keeps the retained store and the cluster in the same order.
#[derive(Debug, Default)]
pub(crate) struct RetainedNotes(Mutex<Notes>);

#[derive(Debug, Default)]
pub(super) struct Notes {
    /// Topics whose message at the other nodes this node could not store. It tries again.
    pub(super) refused: BTreeSet<Box<str>>,
}

impl RetainedNotes {
    pub(super) fn lock(&self) -> MutexGuard<'_, Notes> {
        self.0.lock()
    }
}
