//! The `SEGMENTS` file: a manifest of all segments, used to detect missing files.
//!
//! The file has two one-page slots, at bytes 0 and 4096, which are written alternately. The intact slot with the higher
//! turn is current:
//!
//! ```text
//!  0  [8]  "PrimerSg"
//!  8  u8   format, 6
//!  9  [7]  zero
//! 16  u64  turn
//! 24  u64  next sequence number at the time of writing
//! 32  u16  length of the list
//! 34  ...  list: LEB128 pairs, ascending: numbers skipped since the last pair, length of the run
//!     u32  CRC-32C of the store's salt (u64), and of all bytes before
//! ```
//!
//! A segment is listed once it is durable, and durably delisted before its file is removed. If a listed file is
//! missing, the store therefore didn't remove it. A store without a manifest reports no missing segments. If the
//! manifest can't be written, it is deleted, which needs no disk space. Having no list is better than having a wrong
//! one.

use std::io;

use super::segment::{FORMAT, FORMATS};
use crate::{
    disk::Disk,
    format::varint::{self, VarintReader},
};

pub(crate) const NAME: &str = "SEGMENTS";

const MAGIC: &[u8; 8] = b"PrimerSg";
const PLACE_BYTES: usize = 4096;
const PLACES: u64 = 2;
const HEAD_BYTES: usize = 34;
const LIST_BYTES_MAX: usize = PLACE_BYTES - HEAD_BYTES - 4;

/// The file's length in bytes.
pub(crate) const ROSTER_BYTES: u64 = PLACES * PLACE_BYTES as u64;

/// The manifest's contents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ManifestContents {
    turn: u64,
    /// Next sequence number at the time of writing.
    pub(crate) next_sequence: u64,
    /// Segment numbers in ascending order.
    pub(crate) numbers: Vec<u64>,
}

/// Writes the manifest.
#[derive(Debug, Default)]
pub(crate) struct Manifest {
    turn: u64,
    exists: bool,
}

impl Manifest {
    /// Reads the manifest. Returns an empty list if the file does not exist.
    pub(crate) fn read(disk: &dyn Disk, salt: u64) -> io::Result<(Self, ManifestContents)> {
        let file = match disk.open(NAME, false) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Default::default()),
            Err(error) => return Err(error),
        };
        let mut listed = ManifestContents::default();
        let mut is_known = true;
        let exists = file.len()? >= ROSTER_BYTES;
        for place in (0..PLACES).filter(|_| exists) {
            let mut bytes = [0; PLACE_BYTES];
            if file.read(place * PLACE_BYTES as u64, &mut bytes).is_err() {
                is_known = false;
                continue;
            }
            if let Some(found) = decode(&bytes, salt).filter(|found| found.turn > listed.turn) {
                listed = found;
            }
        }
        file.close()?;
        if !is_known {
            listed.numbers.clear(); // the other slot may be the older one, and list a segment that was removed since
        }
        Ok((Self { turn: listed.turn, exists }, listed))
    }

    /// Durably writes the segment list. Removes the file if the list cannot be written.
    ///
    /// # Errors
    /// Returns an error if the file cannot be removed either. The list on disk may then be outdated.
    pub(crate) fn write(&mut self, disk: &dyn Disk, salt: u64, numbers: &[u64], next_sequence: u64) -> io::Result<()> {
        let turn = self.turn + 1;
        match self.put(disk, turn, &encode(turn, next_sequence, numbers, salt)) {
            Ok(()) => {
                self.turn = turn;
                self.exists = true;
                return Ok(());
            }
            Err(error) => tracing::debug!(%error, "failed to write segment manifest"),
        }
        self.exists = false;
        match disk.remove(NAME) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => disk.sync(),
        }
    }

    fn put(&self, disk: &dyn Disk, turn: u64, bytes: &[u8]) -> io::Result<()> {
        let file = disk.open(NAME, true)?;
        let put = || {
            if !self.exists {
                file.set_len(ROSTER_BYTES)?;
            }
            file.write(turn % PLACES * PLACE_BYTES as u64, bytes)?;
            file.sync_data()
        };
        let done = put();
        file.close()?;
        done?;
        if self.exists { Ok(()) } else { disk.sync() }
    }
}

fn encode(turn: u64, next_sequence: u64, numbers: &[u64], salt: u64) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&[FORMAT, 0, 0, 0, 0, 0, 0, 0]);
    bytes.extend_from_slice(&turn.to_le_bytes());
    bytes.extend_from_slice(&next_sequence.to_le_bytes());
    let list = encode_list(numbers);
    bytes.extend_from_slice(&(list.len() as u16).to_le_bytes());
    bytes.extend_from_slice(&list);
    let crc = checksum(&bytes, salt);
    bytes.extend_from_slice(&crc.to_le_bytes());
    assert!(bytes.len() <= PLACE_BYTES, "the list must not overflow into the next slot");
    bytes
}

/// Encodes the list as runs. The oldest segments are usually removed first, so nearly all remaining numbers are
/// consecutive. If the runs don't fit in a page, the last ones are omitted.
fn encode_list(numbers: &[u64]) -> Vec<u8> {
    let mut list = Vec::new();
    let mut next = 0;
    for stretch in numbers.chunk_by(|a, b| a + 1 == *b) {
        let before = list.len();
        let first = stretch.first().copied().unwrap_or(next);
        assert!(first >= next, "segment numbers must be ascending");
        varint::put(&mut list, first - next);
        varint::put(&mut list, stretch.len() as u64);
        if list.len() > LIST_BYTES_MAX {
            list.truncate(before);
            break;
        }
        next = first + stretch.len() as u64;
    }
    list
}

fn decode(bytes: &[u8; PLACE_BYTES], salt: u64) -> Option<ManifestContents> {
    let number = |at: usize| bytes.get(at..at + 8)?.first_chunk::<8>().map(|bytes| u64::from_le_bytes(*bytes));
    let end = HEAD_BYTES + usize::from(u16::from_le_bytes([bytes[32], bytes[33]]));
    let crc = bytes.get(end..end + 4)?;
    // Ignore a list in an unknown format. Segments in that format prevent startup anyway.
    let is_supported = bytes.starts_with(MAGIC) && FORMATS.contains(&bytes[8]);
    if !is_supported || checksum(&bytes[..end], salt).to_le_bytes() != *crc {
        return None;
    }
    let mut numbers = Vec::new();
    let mut next = 0_u64;
    let mut reader = VarintReader::new(&bytes[HEAD_BYTES..end]);
    while !reader.is_empty() {
        let first = next.checked_add(reader.number()?)?;
        next = first.checked_add(reader.number()?)?;
        numbers.extend(first..next);
    }
    Some(ManifestContents { turn: number(16)?, next_sequence: number(24)?, numbers })
}

fn checksum(bytes: &[u8], salt: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn place(bytes: &[u8]) -> [u8; PLACE_BYTES] {
        let mut place = [0; PLACE_BYTES];
        place[..bytes.len()].copy_from_slice(bytes);
        place
    }

    proptest! {
        #[test]
        fn manifest_round_trips_and_detects_corruption(
            numbers in proptest::collection::btree_set(0..5_000_u64, 0..300),
            bit in 0..40_000_usize,
        ) {
            let numbers: Vec<u64> = numbers.into_iter().collect();
            let mut bytes = encode(7, 99, &numbers, 5);
            let listed = ManifestContents { turn: 7, next_sequence: 99, numbers };
            prop_assert_eq!(decode(&place(&bytes), 5), Some(listed));
            prop_assert_eq!(decode(&place(&bytes), 6), None, "another store's");
            let bit = bit % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(decode(&place(&bytes), 5), None);
        }
    }

    #[test]
    fn oversized_segment_list_is_truncated() {
        let numbers: Vec<u64> = (0..10_000).map(|number| number * 1_000).collect();
        let listed = decode(&place(&encode(1, 1, &numbers, 0)), 0).expect("a list");
        assert!(listed.numbers.len() > 1_000 && numbers.starts_with(&listed.numbers));
    }
}
