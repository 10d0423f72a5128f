//! The scrub: reads all rows again and again, so that damage is found while other nodes still have their copies.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use crate::{
    limits::{SCRUB_BYTES, SCRUB_PAUSE, SCRUB_REST_FACTOR, SCRUB_REST_MIN},
    segment::{Part, Segment, SegmentError},
};

/// Progress of a round.
#[derive(Debug)]
pub(crate) struct Scrub {
    pub(crate) due_at: Instant,
    /// Sum of the pauses in this round.
    took: Duration,
    /// Lowest segment that is left in this round, and the place in it.
    pub(crate) number: u64,
    part: Part,
    from: u64,
}

impl Scrub {
    /// Plans the first round. The start has just verified all pages.
    pub(crate) fn new(now: Instant) -> Self {
        Self { due_at: now + SCRUB_REST_MIN, took: Duration::ZERO, number: 0, part: Part::Kept, from: 0 }
    }

    /// Plans the next round, because no segment is left.
    pub(crate) fn rest(&mut self, now: Instant) {
        let rest = SCRUB_REST_MIN.max(self.took * SCRUB_REST_FACTOR);
        *self = Self { due_at: now + rest, ..Self::new(now) };
    }

    /// Verifies the next rows of the first segment that is left. After an error, the next step reads the same rows.
    pub(crate) fn step(&mut self, segment: &Segment, now: Instant) -> Result<(), SegmentError> {
        if self.number != segment.about.number {
            self.go_to(segment.about.number, Part::Kept);
        }
        let next = verify(segment, self.part, self.from).inspect_err(|_| self.pause(now))?;
        match (next, self.part) {
            (Some(from), _) => {
                self.from = from;
                self.pause(now);
            }
            (None, Part::Kept) => self.go_to(self.number, Part::Stream),
            (None, Part::Stream) => self.go_to(self.number + 1, Part::Kept),
        }
        Ok(())
    }

    const fn go_to(&mut self, number: u64, part: Part) {
        self.number = number;
        self.part = part;
        self.from = 0;
    }

    fn pause(&mut self, now: Instant) {
        self.took += SCRUB_PAUSE;
        self.due_at = now + SCRUB_PAUSE;
    }
}

/// Checks some rows of a table. Returns the key to continue with, or `None` at the end.
fn verify(segment: &Segment, part: Part, from: u64) -> Result<Option<u64>, SegmentError> {
    let mut bytes = 0;
    let mut is_sound = true;
    let next = segment.scan(part, from, usize::MAX, |sequence, row| {
        if bytes >= SCRUB_BYTES {
            return ControlFlow::Break(());
        }
        bytes += row.len();
        is_sound &= segment.seal.read(row, sequence).is_some();
        ControlFlow::Continue(())
    })?;
    if is_sound { Ok(next) } else { Err(SegmentError::damaged_row()) }
}
