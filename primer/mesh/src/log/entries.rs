//! A log's metadata: a small map that is updated by batches.
//!
//! ```text
//! g NAME     `Progress` of a group
//! l NUMBER   `Receipt` of the last request of an appender
//! p NAME     `Receipt` of the last record of a producer
//! t          first offset that is kept
//! x FROM     end of the offsets that a forced range has skipped
//! ```

use std::{collections::BTreeMap, ops::Bound};

use super::wire::{Bytes, Message, MetadataEntry};

/// Key prefix for groups.
pub const GROUP: &str = "g";
/// Key of the trim point.
pub const TRIM: &str = "t";
/// Key prefix for gaps.
pub const GAP: &str = "x";
pub(super) const APPENDER: &str = "l";
pub(super) const PRODUCER: &str = "p";

/// A log's key-value entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entries {
    values: BTreeMap<String, Bytes>,
    bytes: usize,
}

impl Entries {
    /// Sets an entry, or removes it if the value is empty.
    pub fn apply(&mut self, MetadataEntry { key, value }: &MetadataEntry) {
        self.bytes -= self.values.remove(key).map_or(0, |old| key.len() + old.len());
        if !value.is_empty() {
            self.bytes += key.len() + value.len();
            self.values.insert(key.clone(), Bytes::copy_from_slice(value)); // a slice would keep its packet in memory
        }
    }

    /// Returns the value for `key`, or an empty value if there is none.
    #[must_use]
    pub fn get(&self, key: &str) -> Bytes {
        self.values.get(key).cloned().unwrap_or_default()
    }

    /// Returns the decoded values whose keys start with `prefix`, each with the rest of its key.
    pub fn with_prefix<'e, T: Message + Default>(&'e self, prefix: &'e str) -> impl Iterator<Item = (&'e str, T)> {
        let from = self.values.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(key, value)| Some((key.strip_prefix(prefix)?, T::decode(&**value).unwrap_or_default())))
    }

    /// Returns all entries.
    #[must_use]
    pub fn to_vec(&self) -> Vec<MetadataEntry> {
        self.values.iter().map(|(key, value)| MetadataEntry { key: key.clone(), value: value.clone() }).collect()
    }

    /// Returns the number of entries and their total size in bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.values.len(), self.bytes)
    }
}
