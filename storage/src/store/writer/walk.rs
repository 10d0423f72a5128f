//! Walks all of a segment's rows, in small steps that leave time for commits.

use std::ops::ControlFlow;

use crate::{
    files::segment::{RecordTable, Segment, SegmentError},
    format::message::{RecordAssembler, StoredRecord},
    limits::WALK_BYTES,
};

/// Progress through one segment.
#[derive(Debug)]
pub(super) struct SegmentWalk {
    pub(super) number: u64,
    prefetched_bytes: u64,
    part: RecordTable,
    from: u64,
    assembler: RecordAssembler,
}

impl SegmentWalk {
    pub(super) fn new(number: u64) -> Self {
        Self { number, prefetched_bytes: 0, part: RecordTable::Kept, from: 0, assembler: RecordAssembler::default() }
    }

    /// Verifies the next rows and passes their records to `take`. Returns true at the end of the segment. The walk
    /// cannot continue after an error.
    pub(super) fn step(
        &mut self,
        segment: &Segment,
        mut take: impl FnMut(StoredRecord<'_>),
    ) -> Result<bool, SegmentError> {
        // The first open reads the whole file at once, so prefetch it to keep commits from waiting on a slow card.
        let prefetch_end = segment.len().min(self.prefetched_bytes + WALK_BYTES as u64);
        if segment.prefetch(self.prefetched_bytes..prefetch_end) {
            self.prefetched_bytes = prefetch_end;
            return Ok(false);
        }
        loop {
            match (self.verify(segment, &mut take)?, self.part) {
                (Some(from), _) => {
                    self.from = from;
                    return Ok(false);
                }
                (None, RecordTable::Kept) => {
                    self.part = RecordTable::Stream;
                    self.from = 0;
                }
                (None, RecordTable::Stream) => return Ok(true),
            }
        }
    }

    /// Verifies some of a table's rows. Returns the key to continue from, or `None` at the end.
    fn verify(
        &mut self,
        segment: &Segment,
        mut take: impl FnMut(StoredRecord<'_>),
    ) -> Result<Option<u64>, SegmentError> {
        let mut bytes = 0;
        let mut is_intact = true;
        let scanned = segment.scan(self.part, self.from..u64::MAX, |sequence, row| {
            if bytes >= WALK_BYTES {
                return ControlFlow::Break(());
            }
            bytes += row.len();
            match segment.seal.read(row, sequence) {
                Some(row) => self.assembler.take(&row).into_iter().for_each(&mut take),
                None => is_intact = false,
            }
            ControlFlow::Continue(())
        })?;
        if is_intact { Ok(scanned.next) } else { Err(SegmentError::damaged_row()) }
    }
}
