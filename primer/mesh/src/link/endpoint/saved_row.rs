//! Rows of the replicated table, as saved in a node's store. Each is stored under its feed key:
//!
//! ```text
//! u64 cluster time in milliseconds, u64 node, u64 steady milliseconds at which the row was saved (little-endian);
//! the value as it travels between nodes, or nothing for a deletion
//! ```
//!
//! Alongside them, each [`SavedWriter`] is stored under a key made of a zero byte and the writer (u32, little-endian).

use primer_core::time::SteadyTime;
use prost::Message as _;

use super::content::ReplicatedValue;
use crate::{id::Stamp, link::wire::FrameContent as _, table::SavedWriter};

/// First byte of writer keys.
const WRITER: u8 = 0;

/// A row as saved in the store.
#[derive(Debug, Clone, PartialEq)]
pub struct SavedRow {
    /// The row's key in the feed.
    pub key: Box<[u8]>,
    /// The value, or `None` for a deletion.
    pub value: Option<ReplicatedValue>,
    /// Time and writer of the change.
    pub stamp: Stamp,
    /// When the row was saved.
    pub saved_at: SteadyTime,
}

impl SavedRow {
    /// Decodes an entry. Returns `None` if it is not a row.
    #[must_use]
    pub fn read(key: &[u8], entry: &[u8]) -> Option<Self> {
        if key.starts_with(&[WRITER]) {
            return None;
        }
        let (stamp, rest) = Stamp::read(entry)?;
        let (saved, encoded) = rest.split_first_chunk()?;
        let value = if encoded.is_empty() { None } else { Some(ReplicatedValue::decode(0, encoded)?) };
        Some(Self { key: key.into(), value, stamp, saved_at: SteadyTime::from_le_bytes(*saved) })
    }

    /// Encodes the row as a store key and value.
    #[must_use]
    pub fn into_entry(self) -> (Box<[u8]>, Box<[u8]>) {
        let mut entry = [&self.stamp.to_bytes()[..], &self.saved_at.to_le_bytes()].concat();
        if let Some(value) = &self.value {
            value.encode(0, &mut entry);
        }
        (self.key, entry.into())
    }
}

/// Decodes a writer's history. Returns `None` for any other entry.
#[must_use]
pub fn read_writer(key: &[u8], entry: &[u8]) -> Option<SavedWriter> {
    if !key.starts_with(&[WRITER]) {
        return None;
    }
    SavedWriter::decode(entry).ok()
}

/// Encodes a writer's history as a store key and value.
#[must_use]
pub fn writer_entry(history: SavedWriter) -> (Box<[u8]>, Box<[u8]>) {
    let key = [&[WRITER][..], &history.writer.to_le_bytes()].concat();
    (key.into(), history.encode_to_vec().into())
}

#[cfg(test)]
mod tests {
    use primer_core::time::ClusterTime;

    use super::*;
    use crate::id::NodeId;

    #[test]
    fn row_and_writer_entries_round_trip_distinctly() {
        for value in [None, Some(ReplicatedValue::Session([1, 2].into()))] {
            let stamp = Stamp { time: ClusterTime::from_ms(5), node: NodeId(6) };
            let row = SavedRow { key: (*b"spump").into(), value, stamp, saved_at: SteadyTime::from_ms(7) };
            let (key, entry) = row.clone().into_entry();
            assert_eq!(SavedRow::read(&key, &entry), Some(row));
            assert_eq!(read_writer(&key, &entry), None);
        }
        // These times make the entry as long as a row's.
        let history = SavedWriter { writer: 1, had_cluster_ms: u64::MAX, forgotten_cluster_ms: u64::MAX };
        let (key, entry) = writer_entry(history);
        assert_eq!(read_writer(&key, &entry), Some(history));
        assert_eq!(SavedRow::read(&key, &entry), None);
    }
}
