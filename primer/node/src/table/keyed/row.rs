//! Keyed table rows, as encoded in memory and in store records.
//!
//! ```text
//! queue name   "k", name of the table
//! content      u8 flags (1 deleted, 2 a stamp follows the key; other bits are 0), u16 length of the key, key (UTF-8),
//!              stamp (u64 milliseconds since 1970, u64 node), value; numbers are little-endian
//! ```
//! If several records have the same key, the one with the highest position wins.

use primer_core::row::{RowReader, RowWriter};
use primer_mesh::id::Stamp;

/// Prefix byte of a keyed table's name in the store.
const KEYED: u8 = b'k';
const DELETED: u8 = 1;
const HAS_STAMP: u8 = 2;
/// In-memory flag indicating that the record's location follows the flags.
const HAS_PLACE: u8 = 0x80;
const HEAD_BYTES: usize = 3;
const STAMP_BYTES: usize = 16;

/// Returns a keyed table's name in the store.
#[must_use]
pub fn keyed_name(name: &str) -> Box<[u8]> {
    [&[KEYED], name.as_bytes()].concat().into()
}

/// Decodes a name produced by [`keyed_name`]. Returns `None` for any other name.
#[must_use]
pub fn read_keyed_name(name: &[u8]) -> Option<&str> {
    std::str::from_utf8(name.strip_prefix(&[KEYED])?).ok()
}

/// A row in a keyed table, or its deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyedRow<'a> {
    /// The key that identifies the row within its table.
    pub key: &'a str,
    /// When the row was changed, if in a cluster.
    pub stamp: Option<Stamp>,
    /// The row's value, or `None` for a deletion.
    pub value: Option<&'a [u8]>,
}

/// Position, sequence number and length of a row's last durable record.
pub(super) type RecordLocation = (u64, u64, u32);

impl<'a> KeyedRow<'a> {
    /// Encodes the row as a record's content.
    ///
    /// # Panics
    /// Panics if the key is longer than 65,535 bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let len = u16::try_from(self.key.len()).expect("callers limit key length");
        self.with_tail([&[self.flags()][..], &len.to_le_bytes(), self.key.as_bytes()].concat())
    }

    /// Decodes a record's content. Returns `None` if it is invalid or from a later version.
    pub(super) fn decode(content: &'a [u8]) -> Option<Self> {
        let (&[flags, low, high], rest) = content.split_first_chunk()?;
        let (key, tail) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
        Self::of(key, flags, tail).filter(|_| flags & !(DELETED | HAS_STAMP) == 0)
    }

    /// Packs the row into the value of its in-memory entry.
    pub(super) fn pack(&self, place: Option<RecordLocation>) -> Vec<u8> {
        let mut entry = RowWriter(Vec::with_capacity(self.len() + 16));
        entry.0.push(self.flags() | if place.is_some() { HAS_PLACE } else { 0 });
        if let Some((position, sequence, len)) = place {
            entry.number(position).number(sequence).number(len.into());
        }
        self.with_tail(entry.0)
    }

    /// Decodes an entry whose value was produced by [`pack`](Self::pack).
    pub(super) fn unpack((key, packed): (&'a [u8], &'a [u8])) -> Option<(Self, Option<RecordLocation>)> {
        let (&flags, mut rest) = packed.split_first().map(|(flags, rest)| (flags, RowReader(rest)))?;
        let place = match flags & HAS_PLACE {
            0 => None,
            _ => Some((rest.number()?, rest.number()?, rest.number()?.try_into().ok()?)),
        };
        Some((Self::of(key, flags, rest.0)?, place))
    }

    /// Returns the row's encoded length.
    pub(super) fn len(&self) -> usize {
        HEAD_BYTES + self.key.len() + self.stamp.map_or(0, |_| STAMP_BYTES) + self.value.map_or(0, <[u8]>::len)
    }

    /// Returns true for a deletion without a stamp. It needs no record, because either the cluster has it or the table
    /// is local.
    pub(super) const fn is_plain_deletion(&self) -> bool {
        self.flags() == DELETED
    }

    const fn flags(&self) -> u8 {
        (if self.value.is_none() { DELETED } else { 0 }) | if self.stamp.is_some() { HAS_STAMP } else { 0 }
    }

    /// Appends the stamp and the value.
    fn with_tail(&self, mut head: Vec<u8>) -> Vec<u8> {
        head.extend(self.stamp.into_iter().flat_map(Stamp::to_bytes));
        head.extend_from_slice(self.value.unwrap_or_default());
        head
    }

    fn of(key: &'a [u8], flags: u8, tail: &'a [u8]) -> Option<Self> {
        let (stamp, value) = match flags & HAS_STAMP {
            0 => (None, tail),
            _ => Stamp::read(tail).map(|(stamp, value)| (Some(stamp), value))?,
        };
        Some(Self { key: std::str::from_utf8(key).ok()?, stamp, value: (flags & DELETED == 0).then_some(value) })
    }
}

#[cfg(test)]
mod tests {
    use primer_core::time::ClusterTime;
    use primer_mesh::id::NodeId;

    use super::*;

    #[test]
    fn row_round_trips_and_truncation_does_not_panic() {
        for stamp in [None, Some(Stamp { time: ClusterTime::from_ms(7), node: NodeId(9) })] {
            for value in [None, Some(&b""[..]), Some(b"a value of more than sixteen bytes")] {
                let row = KeyedRow { key: "schlüssel", stamp, value };
                let content = row.encode();
                assert_eq!((KeyedRow::decode(&content), content.len()), (Some(row), row.len()));
                for cut in (0..content.len()).filter_map(|len| KeyedRow::decode(&content[..len])) {
                    assert_eq!((cut.key, cut.stamp, cut.value.is_some()), ("schlüssel", stamp, value.is_some()));
                }
                for place in [None, Some((0, u64::MAX, 300))] {
                    assert_eq!(KeyedRow::unpack((row.key.as_bytes(), &row.pack(place))), Some((row, place)));
                }
            }
        }
        assert_eq!(KeyedRow { key: "k", stamp: None, value: Some(b"v") }.encode(), b"\0\x01\0kv");
        assert!(KeyedRow::decode(b"\x04\x01\0kv").is_none(), "a newer version must be rejected");
    }
}
