//! Walks through segments, which verify each row and make the summary. The scrub walks through all segments again and
//! again, so that damage is found while other nodes still have their copies.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use crate::{
    files::{
        segment::{Part, Segment, SegmentError},
        summary::Summarizer,
    },
    limits::{SCRUB_PAUSE, SCRUB_REST_FACTOR, SCRUB_REST_MIN, WALK_BYTES},
    state::{StoreState, ledger::Ledger},
};

/// Progress through one segment.
#[derive(Debug)]
pub(crate) struct Walk {
    pub(crate) number: u64,
    prefetched_bytes: u64,
    part: Part,
    from: u64,
    /// `None` if the segment could get more rows when the walk began.
    pub(crate) summarizer: Option<Summarizer>,
}

/// Progress of a round of the scrub.
#[derive(Debug)]
pub(crate) struct Scrub {
    pub(crate) due_at: Instant,
    /// Sum of the pauses in this round.
    took: Duration,
    /// Lowest segment that is left in this round.
    pub(crate) number: u64,
    pub(crate) walk: Option<Walk>,
}

impl Walk {
    pub(crate) const fn new(number: u64, summarizer: Option<Summarizer>) -> Self {
        Self { number, prefetched_bytes: 0, part: Part::Kept, from: 0, summarizer }
    }

    /// Verifies the next rows. Returns true at the end of the segment. After an error, the walk has to begin anew.
    pub(crate) fn step(
        &mut self,
        segment: &Segment,
        state: &StoreState,
        ledger: &Ledger,
    ) -> Result<bool, SegmentError> {
        // The first opening reads the whole file at once, and commits must not wait for a slow card meanwhile.
        let prefetch_end = segment.len().min(self.prefetched_bytes + WALK_BYTES as u64);
        if segment.prefetch(self.prefetched_bytes..prefetch_end) {
            self.prefetched_bytes = prefetch_end;
            return Ok(false);
        }
        loop {
            match (self.verify(segment, state, ledger)?, self.part) {
                (Some(from), _) => {
                    self.from = from;
                    return Ok(false);
                }
                (None, Part::Kept) => {
                    self.part = Part::Stream;
                    self.from = 0;
                }
                (None, Part::Stream) => break,
            }
        }
        // A damaged page of the tree can hide sound rows without an error.
        let lacks_records = self.summarizer.as_ref().is_some_and(|one| one.found < ledger.held_in(self.number));
        if lacks_records && !segment.is_salvaged() { Err(SegmentError::damaged_row()) } else { Ok(true) }
    }

    /// Checks some rows of a table. Returns the key to continue with, or `None` at the end.
    fn verify(&mut self, segment: &Segment, state: &StoreState, ledger: &Ledger) -> Result<Option<u64>, SegmentError> {
        let mut bytes = 0;
        let mut is_sound = true;
        let scanned = segment.scan(self.part, self.from..u64::MAX, |sequence, row| {
            if bytes >= WALK_BYTES {
                return ControlFlow::Break(());
            }
            bytes += row.len();
            match segment.seal.read(row, sequence) {
                Some(row) => self.summarizer.iter_mut().for_each(|summarizer| summarizer.take(&row, state, ledger)),
                None => is_sound = false,
            }
            ControlFlow::Continue(())
        })?;
        if is_sound { Ok(scanned.next) } else { Err(SegmentError::damaged_row()) }
    }
}

impl Scrub {
    /// Plans the first round.
    pub(crate) fn new(now: Instant) -> Self {
        Self { due_at: now + SCRUB_REST_MIN, took: Duration::ZERO, number: 0, walk: None }
    }

    /// Plans the next round, because no segment is left.
    pub(crate) fn rest(&mut self, now: Instant) {
        let rest = SCRUB_REST_MIN.max(self.took * SCRUB_REST_FACTOR);
        *self = Self { due_at: now + rest, ..Self::new(now) };
    }

    /// Plans the next step.
    pub(crate) fn pause(&mut self, now: Instant) {
        self.took += SCRUB_PAUSE;
        self.due_at = now + SCRUB_PAUSE;
    }
}
