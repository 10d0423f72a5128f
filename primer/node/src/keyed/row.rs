//! Row of a keyed table, in memory and as the content of a record in the store.
//!
//! ```text
//! queue name   "k", name of the table
//! content      u8 flags (1 deleted, 2 a stamp follows the key; other bits are 0), u16 length of the key, key (UTF-8),
//!              stamp (u64 milliseconds since 1970, u64 node), value; numbers are little-endian
//! ```
//! Of several records with one key, the record with the highest position counts.

use std::{borrow::Borrow, cmp::Ordering};

use primer_mesh::id::Stamp;

/// First byte of a keyed table's name in the store.
const KEYED: u8 = b'k';
const DELETED: u8 = 1;
const HAS_STAMP: u8 = 2;
const HEAD_BYTES: usize = 3;
const STAMP_BYTES: usize = 16;

/// Returns the name of a keyed table in the store.
#[must_use]
pub fn keyed_name(name: &str) -> Box<[u8]> {
    [&[KEYED], name.as_bytes()].concat().into()
}

/// Decodes a name made by [`keyed_name`]. Returns `None` for any other name.
#[must_use]
pub fn read_keyed_name(name: &[u8]) -> Option<&str> {
    std::str::from_utf8(name.strip_prefix(&[KEYED])?).ok()
}

/// Key, stamp and value in one allocation. Rows compare by their keys.
#[derive(Debug, Clone)]
pub struct KeyedRow(Box<[u8]>);

impl KeyedRow {
    /// Creates a row, or a deletion if `value` is `None`.
    ///
    /// # Panics
    /// Panics if the key has more than 65,535 bytes.
    #[must_use]
    pub fn new(key: &str, stamp: Option<Stamp>, value: Option<&[u8]>) -> Self {
        let len = u16::try_from(key.len()).expect("callers limit their keys");
        let flags = if value.is_none() { DELETED } else { 0 } | if stamp.is_some() { HAS_STAMP } else { 0 };
        let stamp = stamp.map(Stamp::to_bytes);
        let stamp = stamp.as_ref().map_or(&[][..], |bytes| bytes);
        Self([&[flags][..], &len.to_le_bytes(), key.as_bytes(), stamp, value.unwrap_or_default()].concat().into())
    }

    /// Decodes the content of a record. Returns `None` if the content is invalid, or of a later version.
    #[must_use]
    pub fn read(content: &[u8]) -> Option<Self> {
        let (&[flags, low, high], rest) = content.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
        let is_valid = flags & !(DELETED | HAS_STAMP) == 0
            && std::str::from_utf8(key).is_ok()
            && (flags & HAS_STAMP == 0 || rest.len() >= STAMP_BYTES);
        is_valid.then(|| Self(content.into()))
    }

    /// Returns the content for a record.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &str {
        std::str::from_utf8(self.split().0).unwrap_or_default()
    }

    /// Returns the value; `None` for a deletion.
    #[must_use]
    pub fn value(&self) -> Option<&[u8]> {
        let skipped = if self.0[0] & HAS_STAMP == 0 { 0 } else { STAMP_BYTES };
        self.split().1.get(skipped..).filter(|_| self.0[0] & DELETED == 0)
    }

    /// Returns the time of the change in a cluster.
    pub(super) fn stamp(&self) -> Option<Stamp> {
        Stamp::read(self.split().1).map(|(stamp, _)| stamp).filter(|_| self.0[0] & HAS_STAMP != 0)
    }

    /// Returns true for a deletion that no other node has to learn of. Such a deletion needs no record.
    pub(super) fn is_plain_deletion(&self) -> bool {
        self.0[0] == DELETED
    }

    fn split(&self) -> (&[u8], &[u8]) {
        self.0[HEAD_BYTES..].split_at(u16::from_le_bytes([self.0[1], self.0[2]]).into())
    }
}

impl Borrow<[u8]> for KeyedRow {
    fn borrow(&self) -> &[u8] {
        self.split().0
    }
}

impl Ord for KeyedRow {
    fn cmp(&self, other: &Self) -> Ordering {
        self.split().0.cmp(other.split().0)
    }
}

impl PartialOrd for KeyedRow {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for KeyedRow {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for KeyedRow {}

#[cfg(test)]
mod tests {
    use primer_mesh::id::NodeId;

    use super::*;

    #[test]
    fn a_row_goes_there_and_back_and_no_cut_of_it_panics() {
        for stamp in [None, Some(Stamp { unix_ms: 7, node: NodeId(9) })] {
            for value in [None, Some(&b""[..]), Some(b"a value of more than sixteen bytes")] {
                let row = KeyedRow::new("schlüssel", stamp, value);
                let read = KeyedRow::read(row.as_bytes()).unwrap();
                assert_eq!((read.key(), read.stamp(), read.value()), ("schlüssel", stamp, value));
                for cut in (0..row.as_bytes().len()).filter_map(|len| KeyedRow::read(&row.as_bytes()[..len])) {
                    assert_eq!((cut.key(), cut.stamp(), cut.value().is_some()), ("schlüssel", stamp, value.is_some()));
                }
            }
        }
        assert_eq!(KeyedRow::new("k", None, Some(b"v")).as_bytes(), b"\0\x01\0kv");
        assert!(KeyedRow::read(b"\x04\x01\0kv").is_none(), "a later version");
    }
}
