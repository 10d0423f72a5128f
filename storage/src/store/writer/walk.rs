//! A walk through all rows of a segment, in steps that leave time for commits.

use std::ops::ControlFlow;

use crate::{
    files::segment::{Part, Segment, SegmentError},
    format::message::{Assembler, Record},
    limits::WALK_BYTES,
};

/// Progress through one segment.
#[derive(Debug)]
pub(super) struct Walk {
    pub(super) number: u64,
    prefetched_bytes: u64,
    part: Part,
    from: u64,
    assembler: Assembler,
}

impl Walk {
    pub(super) fn new(number: u64) -> Self {
        Self { number, prefetched_bytes: 0, part: Part::Kept, from: 0, assembler: Assembler::default() }
    }

    /// Verifies the next rows, and passes their records to `take`. Returns true at the end of the segment. After an
    /// error, the walk cannot continue.
    pub(super) fn step(&mut self, segment: &Segment, mut take: impl FnMut(Record<'_>)) -> Result<bool, SegmentError> {
        // The first opening reads the whole file at once, and commits must not wait for a slow card meanwhile.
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
                (None, Part::Kept) => {
                    self.part = Part::Stream;
                    self.from = 0;
                }
                (None, Part::Stream) => return Ok(true),
            }
        }
    }

    /// Checks some rows of a table. Returns the key to continue with, or `None` at the end.
    fn verify(&mut self, segment: &Segment, mut take: impl FnMut(Record<'_>)) -> Result<Option<u64>, SegmentError> {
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
