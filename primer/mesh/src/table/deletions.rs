//! Remembered deletions of a feed: when each is forgotten, and which one has to go if there are too many.

use std::collections::BTreeMap;

use primer_core::deadlines::Deadlines;

use crate::{id::Mark, limits::DELETION_OVERHEAD_BYTES};

/// Deletions by table.
#[derive(Debug, Clone, Default)]
pub(super) struct Deletions {
    tables: BTreeMap<Box<[u8]>, Share>,
    bytes: usize,
}

/// Deletions of one table.
#[derive(Debug, Clone, Default)]
struct Share {
    /// Times at which the deletions are forgotten.
    due: Deadlines<Mark>,
    bytes: usize,
}

impl Deletions {
    /// Returns the bytes that all deletions count for.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn insert(&mut self, table: &[u8], key: &[u8], mark: Mark, due_ms: u64) {
        let share = self.tables.entry(table.into()).or_default();
        assert!(share.due.get(&mark).is_none(), "a deletion counts once");
        share.due.insert(due_ms, mark);
        share.bytes += bytes_of(key);
        self.bytes += bytes_of(key);
    }

    pub(super) fn reschedule(&mut self, table: &[u8], mark: Mark, due_ms: u64) {
        let share = self.tables.get_mut(table).expect("each deletion is listed");
        share.due.insert(due_ms, mark);
    }

    /// Removes a deletion, and returns the time at which it was due. Returns `None` for the mark of a value.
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

    /// Returns a deletion that is due.
    pub(super) fn due(&self, now_ms: u64) -> Option<Mark> {
        let mut oldest = self.tables.values().filter_map(|share| share.due.first());
        oldest.find(|(due_ms, _)| *due_ms <= now_ms).map(|(_, mark)| *mark)
    }

    /// Returns the oldest deletion of the table whose deletions take the most room. The churn of clients thus pushes
    /// out its own deletions, and not that of an API key.
    pub(super) fn most_dispensable(&self) -> Option<Mark> {
        let largest = self.tables.values().max_by_key(|share| share.bytes)?;
        largest.due.first().map(|(_, mark)| *mark)
    }
}

const fn bytes_of(key: &[u8]) -> usize {
    key.len() + DELETION_OVERHEAD_BYTES
}
