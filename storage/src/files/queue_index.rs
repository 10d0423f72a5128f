//! A per-queue segment index, which records the rows that may contain each queue's records
//! (docs/design/storage.md#summaries).
//!
//! The index is the second part of a summary file. Startup only reads its [`IndexDirectory`], and the loader reads one
//! page at a time on demand. The newest segments have no summary yet, so their indexes are kept in memory. An index is
//! only a hint: if the loader doesn't find a record, it searches without the index.

use std::{collections::BTreeMap, ops::Range};

use primer_sets::RangeSet;

use crate::{
    format::{
        change::QueueId,
        varint::{self, VarintReader},
    },
    limits::{INDEX_CLUSTER_BYTES_MAX, INDEX_GAP_BYTES_MAX, MEMORY_INDEXES_MAX, PAGE_BYTES},
};

/// A range of rows that contains some of a queue's records, and the range of their positions.
#[derive(Debug, Clone, Default)]
struct RowCluster {
    rows: Range<u64>,
    positions: Range<u64>,
}

/// Indexes by segment number.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    pub(crate) stored: BTreeMap<u64, IndexDirectory>,
    pub(crate) in_memory: BTreeMap<u64, IndexBuilder>,
}

/// An in-memory index.
#[derive(Debug, Default)]
pub(crate) struct IndexBuilder {
    queues: BTreeMap<QueueId, QueueClusters>,
    /// Total length of the records so far.
    offset: u64,
}

#[derive(Debug, Default)]
struct QueueClusters {
    encoded: Vec<u8>,
    /// Last cluster in `encoded`.
    closed: RowCluster,
    open: RowCluster,
    /// Offsets of the records in the open cluster.
    open_bytes: Range<u64>,
}

/// The locations of an index's pages.
#[derive(Debug, Clone, Default)]
pub(crate) struct IndexDirectory {
    /// Offset of the first page in the file.
    pub(crate) offset: u64,
    /// First queue and length of each page, in ascending order.
    pages: Vec<(QueueId, u32)>,
}

impl Indexes {
    /// Returns the index for a segment that has no summary, evicting the oldest such index if there are too many.
    pub(crate) fn building(&mut self, number: u64) -> &mut IndexBuilder {
        if self.in_memory.len() >= MEMORY_INDEXES_MAX && !self.in_memory.contains_key(&number) {
            self.in_memory.pop_first();
        }
        self.in_memory.entry(number).or_default()
    }
}

impl IndexBuilder {
    /// Adds the next record, given its length in bytes and the queues and positions that hold it.
    pub(crate) fn add(&mut self, sequence: u64, len: u64, places: &[(QueueId, u64)]) {
        let bytes = self.offset..self.offset + len;
        self.offset = bytes.end;
        for (queue, position) in places {
            let single = RowCluster { rows: sequence..sequence + 1, positions: *position..position + 1 };
            let begin =
                || QueueClusters { open: single.clone(), open_bytes: bytes.clone(), ..QueueClusters::default() };
            self.queues.entry(*queue).or_insert_with(begin).add(single, bytes.clone());
        }
    }

    /// Adds to `rows` the rows that may contain any of the queue's `positions`.
    pub(crate) fn find_rows(&self, queue: QueueId, positions: &RangeSet, rows: &mut RangeSet) -> Option<()> {
        let Some(clusters) = self.queues.get(&queue) else { return Some(()) };
        clusters.open.add_rows_if_overlapping(positions, rows)?;
        find_in_clusters(&clusters.encoded, positions, rows)
    }

    /// Returns the directory and the pages. Each page ends with the queue that fills it, followed by a checksum.
    pub(crate) fn finish(self) -> (IndexDirectory, Vec<u8>) {
        let mut directory = IndexDirectory::default();
        let mut bytes = Vec::new();
        let mut queues = self.queues.into_iter().peekable();
        while let Some((first, _)) = queues.peek() {
            let (first, start) = (*first, bytes.len());
            while let Some((queue, mut clusters)) = queues.next_if(|_| ((bytes.len() - start) as u64) < PAGE_BYTES) {
                clusters.close(RowCluster::default());
                varint::put(&mut bytes, queue.0.into());
                varint::put_bytes(&mut bytes, &clusters.encoded);
            }
            bytes.extend(crc32c::crc32c(&bytes[start..]).to_le_bytes());
            directory.pages.push((first, (bytes.len() - start) as u32));
        }
        (directory, bytes)
    }
}

impl QueueClusters {
    fn add(&mut self, single: RowCluster, bytes: Range<u64>) {
        let RowCluster { rows, positions } = &mut self.open;
        let limit = (self.open_bytes.end + INDEX_GAP_BYTES_MAX).min(self.open_bytes.start + INDEX_CLUSTER_BYTES_MAX);
        // Moved records are interleaved with newer ones, whose sequence numbers are far from theirs.
        let is_next = (rows.start..rows.end + INDEX_GAP_BYTES_MAX).contains(&single.rows.start);
        if bytes.start <= limit && is_next {
            rows.end = rows.end.max(single.rows.end);
            *positions = positions.start.min(single.positions.start)..positions.end.max(single.positions.end);
            self.open_bytes.end = bytes.end;
        } else {
            self.close(single);
            self.open_bytes = bytes;
        }
    }

    /// Delta-encodes the open cluster against the previous one. Negative deltas are rare, and wrap around.
    fn close(&mut self, next: RowCluster) {
        let RowCluster { rows, positions } = &self.open;
        let is_single = rows.end - rows.start == 1 && positions.end - positions.start == 1;
        varint::put(&mut self.encoded, rows.start.wrapping_sub(self.closed.rows.end));
        let step = positions.start.wrapping_sub(self.closed.positions.end);
        if is_single && step == 0 {
            self.encoded.push(0);
        } else {
            let numbers = [rows.end - rows.start, step, positions.end - positions.start];
            numbers.into_iter().for_each(|number| varint::put(&mut self.encoded, number));
        }
        self.closed = std::mem::replace(&mut self.open, next);
    }
}

impl RowCluster {
    fn add_rows_if_overlapping(&self, positions: &RangeSet, rows: &mut RangeSet) -> Option<()> {
        if positions.within(self.positions.start, self.positions.end.checked_sub(1)?).next().is_some() {
            rows.insert(self.rows.start, self.rows.end - 1);
        }
        Some(())
    }

    fn decode_next(&self, reader: &mut VarintReader<'_>) -> Option<Self> {
        let first_row = self.rows.end.wrapping_add(reader.number()?);
        let (rows, step, width) = match reader.number()? {
            0 => (1, 0, 1),
            rows => (rows, reader.number()?, reader.number()?),
        };
        let first = self.positions.end.wrapping_add(step);
        Some(Self { rows: first_row..first_row.checked_add(rows)?, positions: first..first.checked_add(width)? })
    }
}

impl IndexDirectory {
    /// Returns the byte range of the page for a queue, or `None` if no page can contain it.
    pub(crate) fn page_of(&self, queue: QueueId) -> Option<Range<u64>> {
        let index = self.pages.partition_point(|(first, _)| *first <= queue).checked_sub(1)?;
        let start = self.offset + self.pages[..index].iter().map(|(_, len)| u64::from(*len)).sum::<u64>();
        Some(start..start + u64::from(self.pages[index].1))
    }

    /// Returns the offset after the last page.
    pub(crate) fn end(&self) -> u64 {
        self.offset + self.pages.iter().map(|(_, len)| u64::from(*len)).sum::<u64>()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.pages.len() as u64);
        self.pages.iter().flat_map(|(queue, len)| [queue.0, *len]).for_each(|number| varint::put(out, number.into()));
    }

    pub(crate) fn decode(reader: &mut VarintReader<'_>, offset: u64) -> Option<Self> {
        let pages = (0..reader.number()?).map(|_| Some((QueueId(reader.small()?), reader.small()?)));
        Some(Self { offset, pages: pages.collect::<Option<_>>()? })
    }
}

/// Adds to `rows` the rows that may contain any of the queue's `positions`. Returns `None` if the page is corrupt.
pub(crate) fn find_rows(page: &[u8], queue: QueueId, positions: &RangeSet, rows: &mut RangeSet) -> Option<()> {
    let (body, crc) = page.split_last_chunk()?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let mut queues = VarintReader::new(body);
    while !queues.is_empty() {
        let is_wanted = queues.small()? == queue.0;
        let clusters = queues.bytes()?;
        if is_wanted {
            find_in_clusters(clusters, positions, rows)?;
        }
    }
    Some(())
}

fn find_in_clusters(encoded: &[u8], positions: &RangeSet, rows: &mut RangeSet) -> Option<()> {
    let mut reader = VarintReader::new(encoded);
    let mut cluster = RowCluster::default();
    while !reader.is_empty() {
        cluster = cluster.decode_next(&mut reader)?;
        cluster.add_rows_if_overlapping(positions, rows)?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_finds_only_rows_of_requested_positions() {
        const QUEUES: u64 = 500;
        let mut builder = IndexBuilder::default();
        for sequence in 0..40 * QUEUES {
            builder.add(sequence, 100, &[(QueueId((sequence % QUEUES) as u32), (sequence / QUEUES) ^ 1)]);
        }
        let (directory, bytes) = builder.finish();
        assert!(directory.pages.len() > 1 && directory.end() == bytes.len() as u64);
        let mut positions = RangeSet::new();
        positions.insert(10, 11);
        for queue in 0..QUEUES {
            let page = directory.page_of(QueueId(queue as u32)).expect("a page");
            let mut rows = RangeSet::new();
            find_rows(&bytes[page.start as usize..page.end as usize], QueueId(queue as u32), &positions, &mut rows);
            assert!(rows.iter().eq([10, 11].map(|round| round * QUEUES + queue).map(|row| (row, row))));
        }
    }
}
