//! A feed's tombstones: when each one is purged, and which one to evict if there are too many.

use std::collections::BTreeMap;

use primer_core::deadlines::Deadlines;

use crate::{id::Mark, limits::DELETION_OVERHEAD_BYTES};

/// Deletions, grouped by table.
#[derive(Debug, Clone, Default)]
pub(super) struct Deletions {
    tables: BTreeMap<Box<[u8]>, TableDeletions>,
    bytes: usize,
}

/// One table's deletions.
#[derive(Debug, Clone, Default)]
struct TableDeletions {
    /// When each deletion is purged.
    due: Deadlines<Mark>,
    bytes: usize,
}

impl Deletions {
    /// Returns the total size charged for all deletions, in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn insert(&mut self, table: &[u8], key: &[u8], mark: Mark, due_ms: u64) {
        let share = self.tables.entry(table.into()).or_default();
        assert!(share.due.get(&mark).is_none(), "a deletion must be counted only once");
        share.due.insert(due_ms, mark);
        share.bytes += bytes_of(key);
        self.bytes += bytes_of(key);
    }

    pub(super) fn reschedule(&mut self, table: &[u8], mark: Mark, due_ms: u64) {
        let share = self.tables.get_mut(table).expect("each deletion is listed");
        share.due.insert(due_ms, mark);
    }

    /// Removes a deletion and returns the time at which it was due. Returns `None` if the mark belongs to a value.
    pub(super) fn remove(&mut self, table: &[u8], key: &[u8], mark: Mark) -> Option<u64> {
        let share = self.tables.get_mut(table)?;
        let due_ms = share.due.get(&mark)?;
        share.due.cancel(&mark);
        share.bytes -= bytes_of(key);
        self.bytes -= bytes_of(key);
        if share.due.is_empty() {
            self.tables.remove(table);
        }
        Some(due_ms)
    }

    /// Returns a deletion that is due to be purged.
    pub(super) fn due(&self, now_ms: u64) -> Option<Mark> {
        let mut oldest = self.tables.values().filter_map(|share| share.due.first());
        oldest.find(|(due_ms, _)| *due_ms <= now_ms).map(|(_, mark)| *mark)
    }

    /// Returns the oldest deletion in the table whose deletions use the most space. Client churn therefore evicts its
    /// own deletions rather than, say, that of an API key.
    pub(super) fn eviction_candidate(&self) -> Option<Mark> {
        let largest = self.tables.values().max_by_key(|share| share.bytes)?;
        largest.due.first().map(|(_, mark)| *mark)
    }
}

const fn bytes_of(key: &[u8]) -> usize {
    key.len() + DELETION_OVERHEAD_BYTES
}
