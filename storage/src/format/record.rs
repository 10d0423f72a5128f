//! Rows: the values in a segment's tables. Salvage can find them without redb.
//!
//! ```text
//!  0  u16  magic 0x7250 ("Pr")
//!  2  u8   kind
//!  3  u8   version of the row format, 1
//!  4  u32  CRC-32C of the store's salt, of bytes 0..4, and of all from byte 8 on
//!  8  u48  sequence number
//! 14  u16  length of the body
//! 16  ...  body
//! ```
//!
//! Numbers are little-endian. The writer seals each row with its sequence number. Every read checks the magic, version,
//! length, sequence number and CRC.
//!
//! The salt is a random number that is chosen when the store is created and never leaves the directory. Salvage accepts
//! any bytes that have a valid row CRC, so without the salt, a client could publish a payload that passes for a row.

use crate::limits::BODY_BYTES_MAX;

/// Length of the header that precedes the body.
pub(crate) const HEADER_BYTES: usize = 16;

/// First bytes of every row.
pub(crate) const MAGIC: [u8; 2] = *b"Pr";

const _: () = assert!(BODY_BYTES_MAX <= u16::MAX as usize, "the body length must fit in a u16");

const VERSION: u8 = 1;
const SEQUENCE_BYTES: usize = 6;

/// A row's kind, which determines the format of its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RowKind {
    /// A message; see `message`.
    Message = 1,
    /// The state changes in one commit; see `change`.
    Delta = 2,
    /// The first part of a body that is longer than a row: the number of following chunks (u16), then the data.
    Head = 3,
    /// A subsequent part of such a body.
    Chunk = 4,
    /// Part of the snapshot at the start of a segment, which consists of changes that build the state from scratch.
    Snapshot = 5,
    /// A segment's description; see `segment`.
    About = 6,
    /// Marks a clean shutdown. This is the last row that a store writes when it is closed.
    Clean = 7,
    /// Part of a delta that continues in the next row, because a single change is longer than a row.
    More = 8,
    /// End of a commit in the journal (see `journal`), or in a segment of a store without a journal.
    Commit = 9,
    /// End of a commit in a segment, after which the journal continues the stream.
    Checkpoint = 10,
    /// Several short rows compressed together in a segment; see `block`.
    Block = 11,
}

impl RowKind {
    /// Returns the kind of a row that is known to be intact.
    pub(crate) fn of(row: &[u8]) -> Option<Self> {
        parse(row).map(|(kind, _)| kind)
    }

    /// Returns true for a row that contains state changes.
    pub(crate) const fn is_delta(self) -> bool {
        matches!(self, Self::Delta | Self::More)
    }

    pub(crate) const fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Message,
            2 => Self::Delta,
            3 => Self::Head,
            4 => Self::Chunk,
            5 => Self::Snapshot,
            6 => Self::About,
            7 => Self::Clean,
            8 => Self::More,
            9 => Self::Commit,
            10 => Self::Checkpoint,
            11 => Self::Block,
            _ => return None,
        })
    }
}

/// A row that has passed every check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VerifiedRow<'a> {
    pub(crate) kind: RowKind,
    pub(crate) sequence: u64,
    pub(crate) body: &'a [u8],
}

/// A sealed row with its sequence number.
pub(crate) type NumberedRow<'r> = (u64, &'r [u8]);

/// Returns the total length of a record's rows, in bytes.
pub(crate) fn record_len(body: usize, rows: u32) -> u32 {
    let count = if rows > 1 { 2 } else { 0 };
    u32::try_from(body + count + rows as usize * HEADER_BYTES).unwrap_or(u32::MAX)
}

/// Seals one store's rows. Holds the CRC state after the salt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RowSeal(u32);

/// Starts a row with an empty header, which [`RowSeal::close`] fills in.
pub(crate) fn begin(out: &mut Vec<u8>, kind: RowKind) {
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&[kind as u8, VERSION]);
    out.extend_from_slice(&[0; HEADER_BYTES - 4]);
}

impl RowSeal {
    pub(crate) fn new(salt: u64) -> Self {
        Self(crc32c::crc32c(&salt.to_le_bytes()))
    }

    /// Completes a row with its sequence number, length and checksum.
    pub(crate) fn close(self, row: &mut [u8], sequence: u64) {
        let is_row = (HEADER_BYTES..=HEADER_BYTES + BODY_BYTES_MAX).contains(&row.len());
        assert!(is_row, "a row must have a header and a body within the size limit");
        let len = row.len() - HEADER_BYTES;
        let sequence = sequence.to_le_bytes();
        row[8..14].copy_from_slice(&sequence[..SEQUENCE_BYTES]);
        row[14..16].copy_from_slice(&(len as u16).to_le_bytes());
        let crc = self.checksum(row);
        row[4..8].copy_from_slice(&crc.to_le_bytes());
    }

    /// Returns a complete row with the given body.
    pub(crate) fn row(self, kind: RowKind, sequence: u64, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
        begin(&mut out, kind);
        out.extend_from_slice(body);
        self.close(&mut out, sequence);
        out
    }

    /// Reads the row at the start of `bytes`, ignoring anything after it. Returns `None` if there is no intact row.
    pub(crate) fn read_prefix(self, bytes: &[u8]) -> Option<VerifiedRow<'_>> {
        let (kind, row) = parse(bytes)?;
        if row[3] != VERSION || row[4..8] != self.checksum(row).to_le_bytes() {
            return None;
        }
        Some(VerifiedRow { kind, sequence: header_sequence(row), body: &row[HEADER_BYTES..] })
    }

    /// Reads the row stored under the key `sequence`. Returns `None` if it is corrupt or has a different sequence
    /// number.
    pub(crate) fn read(self, bytes: &[u8], sequence: u64) -> Option<VerifiedRow<'_>> {
        let row = self.read_prefix(bytes)?;
        (row.sequence == sequence && row.body.len() + HEADER_BYTES == bytes.len()).then_some(row)
    }

    fn checksum(self, row: &[u8]) -> u32 {
        let head = row.get(..4).unwrap_or_default();
        let tail = row.get(8..).unwrap_or_default();
        crc32c::crc32c_append(crc32c::crc32c_append(self.0, head), tail)
    }
}

/// Returns the body of the row at the start of `bytes` if it is an intact [`RowKind::About`] row. `salt_of` extracts
/// the seal's salt from the body. Accepts every format version, because this row's layout never changes.
pub(crate) fn read_about(bytes: &[u8], salt_of: impl Fn(&[u8]) -> Option<u64>) -> Option<&[u8]> {
    let (kind, row) = parse(bytes)?;
    let body = &row[HEADER_BYTES..];
    let is_valid = kind == RowKind::About && row[4..8] == RowSeal::new(salt_of(body)?).checksum(row).to_le_bytes();
    is_valid.then_some(body)
}

/// Returns the sequence number that the row at the start of `bytes` claims to have. Does not check the CRC.
pub(crate) fn claimed_sequence(bytes: &[u8]) -> Option<u64> {
    parse(bytes).map(|(_, row)| header_sequence(row))
}

/// Parses a row's kind and bytes using its magic and length. Does not check the CRC.
fn parse(bytes: &[u8]) -> Option<(RowKind, &[u8])> {
    let header = bytes.first_chunk::<HEADER_BYTES>()?;
    if header[..2] != MAGIC {
        return None;
    }
    let len = usize::from(u16::from_le_bytes([header[14], header[15]]));
    Some((RowKind::from_byte(header[2])?, bytes.get(..HEADER_BYTES + len)?))
}

fn header_sequence(row: &[u8]) -> u64 {
    let mut sequence = [0; 8];
    sequence[..SEQUENCE_BYTES].copy_from_slice(&row[8..14]);
    u64::from_le_bytes(sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_round_trips_and_detects_bit_flips() {
        let seal = RowSeal::new(77);
        for body in [&b""[..], b"x", &[7; 5_000]] {
            let intact = seal.row(RowKind::Message, 0xFFFF_1234_5678, body);
            assert_eq!(
                seal.read(&intact, 0xFFFF_1234_5678),
                Some(VerifiedRow { kind: RowKind::Message, sequence: 0xFFFF_1234_5678, body })
            );
            assert_eq!(seal.read(&intact, 1), None, "another row's key must be rejected");
            for bit in 0..intact.len().min(200) * 8 {
                let mut damaged = intact.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(seal.read(&damaged, 0xFFFF_1234_5678), None, "bit {bit}");
            }
            assert_eq!(seal.read_prefix(&intact[..intact.len() - 1]), None, "cut off");
        }
    }

    #[test]
    fn only_prefix_read_accepts_trailing_bytes() {
        let seal = RowSeal::new(1);
        let bytes = [seal.row(RowKind::Delta, 9, b"abc"), vec![1, 2, 3]].concat();
        assert_eq!(seal.read_prefix(&bytes).map(|row| row.body), Some(&b"abc"[..]));
        assert_eq!(seal.read(&bytes, 9), None);
    }

    #[test]
    fn row_with_different_salt_is_rejected() {
        let row = RowSeal::new(1).row(RowKind::Delta, 9, b"abc");
        assert!(RowSeal::new(1).read(&row, 9).is_some());
        assert_eq!(RowSeal::new(2).read(&row, 9), None);
    }
}
