//! Blocks: short rows that a segment compresses together and stores as one row (docs/design/storage.md#long-backlogs).
//!
//! ```text
//! LEB128  sequence number of the last row, which is that of the block, minus that of the first
//! LEB128  length of the rows without compression
//! ...     an LZ4 block. For each row: u8 kind, LEB128 distance to the row before, the body after its length
//! ```
//!
//! A block fits in one page, so a bad page only loses one block. Only this module and the file readers know about
//! blocks; all other code just sees rows.

use std::ops::{AddAssign, ControlFlow, Range};

use super::{
    cost::{row_cost, scaled},
    record::{self, HEADER_BYTES, NumberedRow, RowKind, RowSeal, VerifiedRow},
    varint::{self, VarintReader},
};
use crate::limits::{BLOCK_RAW_BYTES_MAX, PACKED_ROW_BYTES_MAX, PART_BYTES};

/// Target length for a block. The margin means that most blocks fit on the first attempt.
const TARGET_BYTES: usize = PART_BYTES / 32 * 31;

/// The size of some rows in bytes, and the file space they occupy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RowSizes {
    pub(crate) row_bytes: u64,
    pub(crate) file_bytes: u64,
}

impl RowSizes {
    /// Estimates the file space used by `row_bytes` of these rows.
    pub(crate) fn estimate_file_bytes(self, row_bytes: u64) -> u64 {
        scaled(row_bytes, self.file_bytes, self.row_bytes)
    }

    /// Estimates the size of the rows in `file_bytes` of the file.
    pub(crate) fn estimate_row_bytes(self, file_bytes: u64) -> u64 {
        scaled(file_bytes, self.row_bytes, self.file_bytes)
    }
}

impl AddAssign for RowSizes {
    fn add_assign(&mut self, other: Self) {
        self.row_bytes += other.row_bytes;
        self.file_bytes += other.file_bytes;
    }
}

/// Passes ascending rows to `put`, packing short ones into blocks.
pub(crate) fn pack<E>(
    mut rows: &[NumberedRow<'_>],
    seal: RowSeal,
    mut put: impl FnMut(u64, &[u8]) -> Result<(), E>,
) -> Result<RowSizes, E> {
    let row_bytes = rows.iter().map(|(_, row)| row.len() as u64).sum();
    let mut weight = RowSizes { row_bytes, file_bytes: 0 };
    // The compressed length isn't known in advance, so each attempt refines the estimate for the next.
    let mut raw_bytes_max = BLOCK_RAW_BYTES_MAX;
    while let [(sequence, row), rest @ ..] = rows {
        let (short, raw_bytes) = short_rows(rows, raw_bytes_max);
        let [_, .., (last, _)] = short else {
            put(*sequence, row)?;
            weight.file_bytes += row_cost(row.len());
            rows = rest;
            continue;
        };
        let body = encode(short);
        raw_bytes_max = (raw_bytes * TARGET_BYTES / body.len()).min(BLOCK_RAW_BYTES_MAX);
        if body.len() <= PART_BYTES {
            put(*last, &seal.row(RowKind::Block, *last, &body))?;
            weight.file_bytes += row_cost(HEADER_BYTES + body.len());
            rows = &rows[short.len()..];
        }
    }
    Ok(weight)
}

/// Returns the leading rows that can share a block, and their total length.
fn short_rows<'a, 'r>(rows: &'a [NumberedRow<'r>], bytes_max: usize) -> (&'a [NumberedRow<'r>], usize) {
    let mut bytes = 0;
    for (count, (_, row)) in rows.iter().enumerate() {
        let is_short =
            row.len() <= PACKED_ROW_BYTES_MAX && matches!(RowKind::of(row), Some(RowKind::Message | RowKind::Delta));
        if !is_short || bytes + row.len() > bytes_max {
            return (&rows[..count], bytes);
        }
        bytes += row.len();
    }
    (rows, bytes)
}

fn encode(rows: &[NumberedRow<'_>]) -> Vec<u8> {
    let first = rows.first().map_or(0, |(first, _)| *first);
    let mut last = first;
    let mut raw = Vec::with_capacity(BLOCK_RAW_BYTES_MAX);
    for (sequence, row) in rows {
        raw.push(RowKind::of(row).map_or(0, |kind| kind as u8));
        varint::put(&mut raw, sequence - last);
        varint::put_bytes(&mut raw, &row[HEADER_BYTES..]);
        last = *sequence;
    }
    let mut body = Vec::with_capacity(PART_BYTES);
    varint::put(&mut body, last - first);
    varint::put(&mut body, raw.len() as u64);
    body.extend_from_slice(&lz4_flex::block::compress(&raw));
    body
}

/// Returns the first sequence number contained in a stored row.
pub(crate) fn first_sequence(row: &VerifiedRow<'_>) -> u64 {
    let distance = VarintReader::new(row.body).number().filter(|_| row.kind == RowKind::Block);
    row.sequence.saturating_sub(distance.unwrap_or(0))
}

/// Unpacks one file's rows. Caches the last block, because the next read often needs the same one.
#[derive(Debug)]
pub(crate) struct Unpacker {
    seal: RowSeal,
    /// Key and first sequence number of the block in `raw`.
    block: Option<(u64, u64)>,
    raw: Vec<u8>,
    row: Vec<u8>,
}

impl Unpacker {
    pub(crate) const fn new(seal: RowSeal) -> Self {
        Self { seal, block: None, raw: Vec::new(), row: Vec::new() }
    }

    /// Passes the rows stored under `key` that are `within` a range to `take`. A corrupt block is passed through
    /// unchanged, so it counts as one corrupt row. If `take` breaks, so does this, with that row's sequence number.
    pub(crate) fn unpack(
        &mut self,
        key: u64,
        bytes: &[u8],
        within: &Range<u64>,
        take: &mut impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<u64> {
        let is_block = RowKind::of(bytes) == Some(RowKind::Block);
        let Some(mut sequence) = is_block.then(|| self.decompress(key, bytes)).flatten() else {
            if is_block || within.contains(&key) {
                return take(key, bytes).map_break(|()| key);
            }
            return ControlFlow::Continue(());
        };
        let mut reader = VarintReader::new(&self.raw);
        while let Some((kind, distance, body)) = next_row(&mut reader) {
            sequence = sequence.saturating_add(distance);
            if within.contains(&sequence) {
                self.row.clear();
                record::begin(&mut self.row, kind);
                self.row.extend_from_slice(body);
                self.seal.close(&mut self.row, sequence);
                take(sequence, &self.row).map_break(|()| sequence)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Passes all rows stored under `key` to `take`.
    pub(crate) fn unpack_all(&mut self, key: u64, bytes: &[u8], mut take: impl FnMut(u64, &[u8])) {
        let _ = self.unpack(key, bytes, &(0..u64::MAX), &mut |sequence, row| {
            take(sequence, row);
            ControlFlow::Continue(())
        });
    }

    /// Fills `raw` and returns the first sequence number, or `None` if the block is corrupt.
    fn decompress(&mut self, key: u64, bytes: &[u8]) -> Option<u64> {
        if let Some((_, first)) = self.block.filter(|(known, _)| *known == key) {
            return Some(first);
        }
        self.block = None;
        let row = self.seal.read(bytes, key)?;
        let mut reader = VarintReader::new(row.body);
        let first = key.checked_sub(reader.number()?)?;
        let len = usize::try_from(reader.number()?).ok().filter(|len| *len <= BLOCK_RAW_BYTES_MAX)?;
        self.raw.resize(len, 0);
        lz4_flex::block::decompress_into(reader.rest(), &mut self.raw).ok().filter(|written| *written == len)?;
        self.block = Some((key, first));
        Some(first)
    }
}

fn next_row<'a>(reader: &mut VarintReader<'a>) -> Option<(RowKind, u64, &'a [u8])> {
    Some((RowKind::from_byte(reader.byte()?)?, reader.number()?, reader.bytes()?))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use proptest::prelude::*;

    use super::*;

    type Rows = Vec<(u64, Vec<u8>)>;

    fn packed(rows: &Rows, seal: RowSeal) -> (Rows, RowSizes) {
        let rows: Vec<NumberedRow<'_>> = rows.iter().map(|(sequence, row)| (*sequence, row.as_slice())).collect();
        let mut file = Rows::new();
        let Ok(weight) = pack::<Infallible>(&rows, seal, |key, row| {
            file.push((key, row.to_vec()));
            Ok(())
        });
        (file, weight)
    }

    fn unpacked(file: &Rows, seal: RowSeal) -> Rows {
        let mut unpacker = Unpacker::new(seal);
        let mut rows = Rows::new();
        for (key, bytes) in file {
            unpacker.unpack_all(*key, bytes, |sequence, row| rows.push((sequence, row.to_vec())));
        }
        rows
    }

    fn readings(count: u64, seal: RowSeal) -> Rows {
        let reading =
            |n: u64| format!(r#"{{"id":"pump-{}","seq":{n},"t":{}.{},"ok":true}}"#, n % 50, n * 7 % 90, n % 9);
        (0..count).map(|n| (n + 1, seal.row(RowKind::Message, n + 1, reading(n).as_bytes()))).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn packed_rows_round_trip(shapes in prop::collection::vec((1..300_u64, 0..1_200_usize, 0..8_u8), 0..120)) {
            let seal = RowSeal::new(5);
            let mut random = primer_random::Random::new(1);
            let mut sequence = 0;
            let mut rows = Rows::new();
            for (distance, len, shape) in shapes {
                sequence += distance;
                let mut byte = || {
                    if shape % 2 == 0 { random.byte() } else { shape }
                };
                let body: Vec<u8> = (0..len).map(|_| byte()).collect();
                let kind = [RowKind::Commit, RowKind::Delta].get(usize::from(shape)).copied().unwrap_or(RowKind::Message);
                rows.push((sequence, seal.row(kind, sequence, &body)));
            }
            let (file, _) = packed(&rows, seal);
            prop_assert!(file.iter().all(|(_, row)| row.len() <= HEADER_BYTES + PART_BYTES));
            prop_assert_eq!(unpacked(&file, seal), rows);
        }
    }

    #[test]
    fn blocks_fill_their_pages() {
        let seal = RowSeal::new(5);
        let (file, weight) = packed(&readings(5_000, seal), seal);
        let bytes: usize = file.iter().map(|(_, row)| row.len()).sum();
        assert!(bytes as u64 > weight.file_bytes / 10 * 9, "{bytes} of {weight:?}");
        assert!(weight.file_bytes < weight.row_bytes / 3, "{weight:?}");
    }

    #[test]
    fn corrupt_block_unpacks_as_one_corrupt_row() {
        let seal = RowSeal::new(5);
        let (mut file, _) = packed(&readings(10, seal), seal);
        file[0].1[30] ^= 1;
        assert_eq!(unpacked(&file, seal), file);
        assert_eq!(seal.read(&file[0].1, 10), None);
    }
}
