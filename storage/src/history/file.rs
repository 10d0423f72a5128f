//! A log history file: a sequence of blocks, followed by an index once the file is complete. Numbers are little-endian.
//!
//! ```text
//! block    header, body compressed with LZ4
//! header   "PLG" and the format 1, u32 CRC32C of the log's identifier and the rest of the header, then u64 each:
//!          position in the file, first offset, offset behind the last record, earliest time, last time
//!          (milliseconds since 1970), length of the body, its length before the compression, its CRC32C
//! index    the headers of all blocks again, and a header without records whose position and length are the index's
//! ```

use std::io;

use redb::StorageBackend;

use super::Block;
use crate::files::salvage::read_skipping_bad_pages;

const MAGIC: &[u8; 4] = b"PLG\x01";
const HEADER_BYTES: usize = 72;
/// Maximum number of bytes written before a sync, except for a single long block. This many bytes are verified at
/// startup.
pub(super) const UNSYNCED_BYTES_MAX: u64 = 2 << 20;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BlockHeader {
    pub(super) position: u64,
    pub(super) first: u64,
    pub(super) end: u64,
    pub(super) earliest_unix_ms: u64,
    pub(super) last_unix_ms: u64,
    len: u64,
    plain_len: u64,
    checksum: u64,
}

impl BlockHeader {
    /// Appends a block to `out`, whose first byte is at position `base` in the file.
    pub(super) fn write_block(log: u64, base: u64, block: &Block, out: &mut Vec<u8>) -> Self {
        let body = lz4_flex::block::compress(&block.body);
        let header = Self {
            position: base + out.len() as u64,
            first: block.offsets.start,
            end: block.offsets.end,
            earliest_unix_ms: block.earliest_unix_ms,
            last_unix_ms: block.last_unix_ms,
            len: body.len() as u64,
            plain_len: block.body.len() as u64,
            checksum: crc32c::crc32c(&body).into(),
        };
        out.extend(header.encode(log));
        out.extend(body);
        header
    }

    /// Returns the block's body, or `None` if it is corrupt.
    pub(super) fn read_body(&self, file: &dyn StorageBackend) -> io::Result<Option<Vec<u8>>> {
        if self.next_position() > file.len()? || self.plain_len / 255 > self.len {
            return Ok(None);
        }
        let body = Some(read(file, self.position + HEADER_BYTES as u64, self.len)?)
            .filter(|body| u64::from(crc32c::crc32c(body)) == self.checksum);
        Ok(body.and_then(|body| lz4_flex::block::decompress(&body, self.plain_len as usize).ok()))
    }

    pub(super) const fn next_position(&self) -> u64 {
        self.position.saturating_add(self.len).saturating_add(HEADER_BYTES as u64)
    }

    fn encode(&self, log: u64) -> Vec<u8> {
        let Self { position, first, end, earliest_unix_ms, last_unix_ms, len, plain_len, checksum } = *self;
        let fields = [position, first, end, earliest_unix_ms, last_unix_ms, len, plain_len, checksum]
            .map(u64::to_le_bytes)
            .concat();
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&log.to_le_bytes()), &fields);
        [&MAGIC[..], &checksum.to_le_bytes(), &fields].concat()
    }

    fn decode(log: u64, bytes: &[u8]) -> Option<Self> {
        let fields: [[u8; 8]; 8] = bytes.strip_prefix(MAGIC)?.get(4..)?.as_chunks().0.try_into().ok()?;
        let [position, first, end, earliest_unix_ms, last_unix_ms, len, plain_len, checksum] =
            fields.map(u64::from_le_bytes);
        Some(Self { position, first, end, earliest_unix_ms, last_unix_ms, len, plain_len, checksum })
            .filter(|header| header.encode(log) == bytes)
    }
}

/// Encodes a file's index, to be written at `position`.
pub(super) fn index(log: u64, position: u64, blocks: &[BlockHeader]) -> Vec<u8> {
    let last = BlockHeader { position, len: (blocks.len() * HEADER_BYTES) as u64, ..BlockHeader::default() };
    blocks.iter().chain([&last]).flat_map(|header| header.encode(log)).collect()
}

/// Returns the blocks listed in the index, or `None` if there is no intact index.
pub(super) fn read_index(log: u64, file: &dyn StorageBackend) -> io::Result<Option<Vec<BlockHeader>>> {
    let len = file.len()?;
    let Some(at) = len.checked_sub(HEADER_BYTES as u64) else { return Ok(None) };
    let last = BlockHeader::decode(log, &read_or_zeros(file, at, HEADER_BYTES as u64, &mut Vec::new()));
    let Some(last) = last.filter(|last| last.end == 0 && last.next_position() == len) else { return Ok(None) };
    Ok(read_or_zeros(file, last.position, last.len, &mut Vec::new())
        .chunks(HEADER_BYTES)
        .map(|bytes| BlockHeader::decode(log, bytes))
        .collect())
}

/// Scans a file without an index for blocks. Also returns true if the file contains nothing else. Appends unreadable
/// positions to `unreadable`.
pub(super) fn scan(
    log: u64,
    file: &dyn StorageBackend,
    unreadable: &mut Vec<u64>,
) -> io::Result<(Vec<BlockHeader>, bool)> {
    const SEARCH_BYTES: u64 = 64 << 10;
    let len = file.len()?;
    let mut at = 0;
    let mut blocks = Vec::new();
    let mut is_clean = true;
    while at + HEADER_BYTES as u64 <= len {
        let bytes = read_or_zeros(
            file,
            at,
            if is_clean { HEADER_BYTES as u64 } else { SEARCH_BYTES.min(len - at) },
            unreadable,
        );
        let header_at = |(at, bytes)| {
            BlockHeader::decode(log, bytes).filter(|header| header.position == at && header.first < header.end)
        };
        let Some(header) = (at..).zip(bytes.windows(HEADER_BYTES)).find_map(header_at) else {
            at += (bytes.len() - HEADER_BYTES + 1) as u64;
            is_clean = false;
            continue;
        };
        at = header.next_position();
        if at.saturating_add(UNSYNCED_BYTES_MAX) < len
            || header.read_body(file).inspect_err(|_| unreadable.push(header.position)).is_ok_and(|body| body.is_some())
        {
            blocks.push(header);
        } else {
            is_clean = false;
        }
    }
    Ok((blocks, is_clean && at == len))
}

/// Reads bytes, substituting zeros for unreadable pages so that only the blocks in those pages are lost.
fn read_or_zeros(file: &dyn StorageBackend, position: u64, len: u64, unreadable: &mut Vec<u64>) -> Vec<u8> {
    let mut bytes = vec![0; len as usize];
    read_skipping_bad_pages(file, position, &mut bytes, unreadable);
    bytes
}

pub(super) fn read(file: &dyn StorageBackend, position: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    file.read(position, &mut bytes)?;
    Ok(bytes)
}
