//! Cleaning: moves the live records of an old segment to the active one, so that the old file can be removed.

use std::{ops::ControlFlow, time::Instant};

use crate::{
    files::segment::{Part, Segment, SegmentError},
    format::{
        message::{chunk_count, is_wanted},
        record::Kind,
    },
    limits::{CLEAN_BYTES, CLEAN_ROWS},
    state::StoreState,
};

/// Progress of cleaning a segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cleaning {
    pub(crate) number: u64,
    /// Table to read next. The table `kept` comes first, because its records are older.
    part: Part,
    from: u64,
}

/// Segment that is not cleaned yet, because its records are still being released.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Spared {
    pub(crate) number: u64,
    /// Bytes that its live records take.
    pub(crate) cost: u64,
    /// Time at which the cleaning begins, unless `cost` falls.
    pub(crate) until: Instant,
}

/// A record to move.
#[derive(Debug)]
pub(crate) struct Moving {
    pub(crate) sequence: u64,
    pub(crate) len: u32,
    pub(crate) rows: Vec<(u64, Vec<u8>)>,
}

/// Result of one cleaning step.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) moving: Vec<Moving>,
    /// Number of damaged rows. They cannot be moved.
    pub(crate) damaged: u64,
    pub(crate) next: Option<Cleaning>,
}

impl Moving {
    /// Returns false if the record has fewer chunks than its head counts.
    fn is_whole(&self) -> bool {
        self.rows.first().is_some_and(|(_, head)| usize::from(chunk_count(head)) < self.rows.len())
    }
}

impl Cleaning {
    pub(crate) const fn of(number: u64) -> Self {
        Self { number, part: Part::Kept, from: 0 }
    }

    /// Returns the next live records, and the progress after them or `None` at the end.
    pub(crate) fn next(&self, segment: &Segment, state: &StoreState) -> Result<Step, SegmentError> {
        let mut moving: Vec<Moving> = Vec::new();
        let mut damaged: u64 = 0;
        let mut bytes = 0;
        // The rows of a record are adjacent: chunks belong to the head before them.
        let mut takes_chunks = false;
        let mut rows = 0;
        let scanned = segment.scan(self.part, self.from..u64::MAX, |sequence, bytes_of_row| {
            rows += 1;
            if rows > CLEAN_ROWS {
                return ControlFlow::Break(());
            }
            let Some(row) = segment.seal.read(bytes_of_row, sequence) else {
                damaged += 1;
                takes_chunks = false;
                return ControlFlow::Continue(());
            };
            let len = bytes_of_row.len();
            if row.kind == Kind::Chunk {
                if let Some(last) = moving.last_mut().filter(|_| takes_chunks) {
                    last.len = last.len.saturating_add(len as u32);
                    last.rows.push((sequence, bytes_of_row.to_vec()));
                    bytes += len;
                }
                return ControlFlow::Continue(());
            }
            if bytes >= CLEAN_BYTES {
                takes_chunks = false;
                return ControlFlow::Break(());
            }
            takes_chunks = is_wanted(bytes_of_row, state);
            if takes_chunks {
                bytes += len;
                let rows = vec![(sequence, bytes_of_row.to_vec())];
                moving.push(Moving { sequence, len: len as u32, rows });
            }
            ControlFlow::Continue(())
        })?;
        let next = match scanned.next {
            // If the scan has stopped within a record, the next step starts at the head of this record.
            Some(from) => Some(Self { from: self.whole(&mut moving, takes_chunks, from), ..*self }),
            None if self.part == Part::Kept => Some(Self { part: Part::Stream, from: 0, ..*self }),
            None => None,
        };
        moving.retain(Moving::is_whole);
        Ok(Step { moving, damaged, next })
    }

    /// Leaves the last record to the next step if more of its rows may follow. Returns the sequence number at which the
    /// next step starts. No record has as many rows as one step reads.
    fn whole(&self, moving: &mut Vec<Moving>, takes_chunks: bool, from: u64) -> u64 {
        let is_open = takes_chunks && moving.last().is_some_and(|last| last.sequence > self.from);
        if is_open && let Some(last) = moving.pop() { last.sequence } else { from }
    }
}
