//! The scrub: reads all rows again and again, so that damage is found while other nodes still have their copies.
//! On its way it counts the live records, which the ledger can only estimate if they are shared.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use crate::{
    ledger::Live,
    limits::{SCRUB_BYTES, SCRUB_PAUSE, SCRUB_REST_FACTOR, SCRUB_REST_MIN},
    message::is_wanted,
    record::Kind,
    segment::{Part, Segment, SegmentError},
    state::StoreState,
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
    /// Live records before that place; `None` if the segment can get more.
    found: Option<Live>,
    /// True if the last record was live, and so are its chunks.
    is_in_live_record: bool,
}

impl Scrub {
    /// Plans the first round. The start has just verified all pages.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            due_at: now + SCRUB_REST_MIN,
            took: Duration::ZERO,
            number: 0,
            part: Part::Kept,
            from: 0,
            found: None,
            is_in_live_record: false,
        }
    }

    /// Plans the next round, because no segment is left.
    pub(crate) fn rest(&mut self, now: Instant) {
        let rest = SCRUB_REST_MIN.max(self.took * SCRUB_REST_FACTOR);
        *self = Self { due_at: now + rest, ..Self::new(now) };
    }

    /// Verifies the next rows of the first segment that is left. After an error, the next step reads the same rows.
    /// Returns the live records at the end of a segment that was not active meanwhile.
    pub(crate) fn step(
        &mut self,
        segment: &Segment,
        state: &StoreState,
        is_active: bool,
        now: Instant,
    ) -> Result<Option<Live>, SegmentError> {
        if self.number != segment.about.number {
            self.go_to(segment.about.number, Part::Kept);
        }
        if (self.part, self.from) == (Part::Kept, 0) {
            self.found = (!is_active).then(Live::default);
        }
        let next = self.verify(segment, state).inspect_err(|_| self.pause(now))?;
        match (next, self.part) {
            (Some(from), _) => {
                self.from = from;
                self.pause(now);
            }
            (None, Part::Kept) => self.go_to(self.number, Part::Stream),
            (None, Part::Stream) => {
                self.go_to(self.number + 1, Part::Kept);
                return Ok(self.found.take());
            }
        }
        Ok(None)
    }

    /// Checks some rows of a table. Returns the key to continue with, or `None` at the end.
    fn verify(&mut self, segment: &Segment, state: &StoreState) -> Result<Option<u64>, SegmentError> {
        let mut bytes = 0;
        let mut is_sound = true;
        let scanned = segment.scan(self.part, self.from..u64::MAX, |sequence, row| {
            if bytes >= SCRUB_BYTES {
                return ControlFlow::Break(());
            }
            bytes += row.len();
            match segment.seal.read(row, sequence) {
                Some(_) => self.count(row, state),
                None => is_sound = false,
            }
            ControlFlow::Continue(())
        })?;
        if is_sound { Ok(scanned.next) } else { Err(SegmentError::damaged_row()) }
    }

    fn count(&mut self, row: &[u8], state: &StoreState) {
        let Some(found) = &mut self.found else { return };
        let is_chunk = Kind::of(row) == Some(Kind::Chunk);
        if !is_chunk {
            self.is_in_live_record = is_wanted(row, state);
        }
        if self.is_in_live_record {
            found.add(Live { records: u64::from(!is_chunk), bytes: row.len() as u64 });
        }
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
