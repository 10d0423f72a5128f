//! Rows of the replicated table in the store of a node. Each is an entry under its key in the feed:
//!
//! ```text
//! u64 cluster time in milliseconds, u64 node, u64 steady milliseconds at which the row was saved (little-endian);
//! the value as it travels between nodes, or nothing for a deletion
//! ```
//!
//! Beside them, each [`SavedWriter`] is under a zero byte and the writer (u32, little-endian).

use primer_core::time::SteadyTime;
use prost::Message as _;

use super::content::Common;
use crate::{id::Stamp, link::wire::Content as _, table::SavedWriter};

/// First byte of the keys of writers.
const WRITER: u8 = 0;

/// Row in the store.
#[derive(Debug, Clone, PartialEq)]
pub struct SavedRow {
    /// Key in the feed.
    pub key: Box<[u8]>,
    /// The value; `None` for a deletion.
    pub value: Option<Common>,
    /// Time and writer of the change.
    pub stamp: Stamp,
    /// Time at which the row was saved.
    pub saved_at: SteadyTime,
}

impl SavedRow {
    /// Decodes an entry. Returns `None` if the entry is no row.
    #[must_use]
    pub fn read(key: &[u8], entry: &[u8]) -> Option<Self> {
        if key.starts_with(&[WRITER]) {
            return None;
        }
        let (stamp, rest) = Stamp::read(entry)?;
        let (saved, encoded) = rest.split_first_chunk()?;
        let value = if encoded.is_empty() { None } else { Some(Common::decode(0, encoded)?) };
        Some(Self { key: key.into(), value, stamp, saved_at: SteadyTime::from_le_bytes(*saved) })
    }

    /// Returns the key and the value of the entry.
    #[must_use]
    pub fn into_entry(self) -> (Box<[u8]>, Box<[u8]>) {
        let mut entry = [&self.stamp.to_bytes()[..], &self.saved_at.to_le_bytes()].concat();
        if let Some(value) = &self.value {
            value.encode(0, &mut entry);
        }
        (self.key, entry.into())
    }
}

/// Decodes the history of a writer. Returns `None` for any other entry.
#[must_use]
pub fn read_writer(key: &[u8], entry: &[u8]) -> Option<SavedWriter> {
    if !key.starts_with(&[WRITER]) {
        return None;
    }
    SavedWriter::decode(entry).ok()
}

/// Returns the key and the value of the entry with the history of a writer.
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
    fn entries_are_read_as_written_and_never_as_the_other_kind() {
        for value in [None, Some(Common::Session([1, 2].into()))] {
            let stamp = Stamp { time: ClusterTime::from_ms(5), node: NodeId(6) };
            let row = SavedRow { key: (*b"spump").into(), value, stamp, saved_at: SteadyTime::from_ms(7) };
            let (key, entry) = row.clone().into_entry();
            assert_eq!(SavedRow::read(&key, &entry), Some(row));
            assert_eq!(read_writer(&key, &entry), None);
        }
        // With these times, the entry is as long as that of a row.
        let history = SavedWriter { writer: 1, had_cluster_ms: u64::MAX, forgotten_cluster_ms: u64::MAX };
        let (key, entry) = writer_entry(history);
        assert_eq!(read_writer(&key, &entry), Some(history));
        assert_eq!(SavedRow::read(&key, &entry), None);
    }
}
