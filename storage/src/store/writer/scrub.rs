//! Walks through segments, which verify each row and make the summary. A segment that was just sealed gets a quick
//! walk. The scrub walks through all segments again and again, so that damage is found while other nodes still have
//! their copies. It also renews the summaries that have become much too long.

use std::{
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{cleaning::Cleaner, stream::Stream};
use crate::{
    disk,
    files::{
        run::MetaReader,
        segment::{Part, Segment, SegmentError},
        summary::{self, Summarizer},
    },
    limits::{SCRUB_PAUSE, SCRUB_REST_FACTOR, SCRUB_REST_MIN, SPARSE_SHARE, WALK_BYTES},
    state::{StoreState, ledger::Ledger},
    stats::Cause,
};

/// Part of the writer that walks through segments.
pub(super) struct Scrubber {
    scrub: Scrub,
    meta_reader: Option<MetaReader>,
    /// Walk through a segment that has no summary yet.
    summarizing: Option<Walk>,
}

impl Scrubber {
    /// Without a `meta_reader`, no summaries are made.
    pub(super) fn new(meta_reader: Option<MetaReader>, now: Instant) -> Self {
        Self { scrub: Scrub::new(now), meta_reader, summarizing: None }
    }

    /// Returns the time of the scrub's next step.
    pub(super) const fn due_at(&self) -> Instant {
        self.scrub.due_at
    }

    pub(super) const fn is_summarizing(&self) -> bool {
        self.summarizing.is_some()
    }

    /// Begins a walk through the oldest segment that lacks a summary. A sparse segment is about to be cleaned instead.
    pub(super) fn choose_summary(&mut self, stream: &Stream, cleaner: &Cleaner) {
        if self.meta_reader.is_none() || self.summarizing.is_some() {
            return;
        }
        let lacks_summary = |segment: &&Arc<Segment>| {
            let number = segment.about.number;
            let is_new = !stream.summary_lens.contains_key(&number);
            is_new && may_summarize(stream, cleaner, segment) && !stream.is_emptier_than(number, SPARSE_SHARE)
        };
        let next =
            stream.shared.segments.read().values().find(lacks_summary).map(|segment| self.begin_walk(stream, segment));
        self.summarizing = next;
    }

    /// Performs one step of that walk, if there is one.
    pub(super) fn summarize(&mut self, stream: &mut Stream, cleaner: &Cleaner) {
        let Some(walk) = self.summarizing.take() else { return };
        let segment = stream.shared.segments.read().get(&walk.number).map(Arc::clone);
        if let Some(segment) = segment {
            self.summarizing = walk_on(stream, cleaner, walk, &segment);
        }
        self.choose_summary(stream, cleaner);
    }

    /// Performs one step of the scrub. Returns true at the end of a segment.
    pub(super) fn scrub(&mut self, stream: &mut Stream, cleaner: &Cleaner) -> bool {
        let next = stream.shared.segments.read().range(self.scrub.number..).next().map(|(_, one)| Arc::clone(one));
        let Some(segment) = next else {
            self.scrub.rest(stream.now);
            return false;
        };
        let number = segment.about.number;
        let walk = self.scrub.walk.take().filter(|walk| walk.number == number);
        let walk = walk.unwrap_or_else(|| self.begin_walk(stream, &segment));
        self.scrub.walk = walk_on(stream, cleaner, walk, &segment);
        drop(segment);
        if self.scrub.walk.is_some() || stream.shared.broken.lock().contains(&number) {
            self.scrub.number = number;
            self.scrub.pause(stream.now);
            false
        } else {
            self.scrub.number = number + 1;
            true
        }
    }

    fn begin_walk(&self, stream: &Stream, segment: &Segment) -> Walk {
        let number = segment.about.number;
        Walk::new(number, (number != stream.active_number).then(|| Summarizer::new(segment, self.meta_reader)))
    }
}

/// Progress through one segment.
#[derive(Debug)]
struct Walk {
    number: u64,
    prefetched_bytes: u64,
    part: Part,
    from: u64,
    /// `None` if the segment could get more rows when the walk began.
    summarizer: Option<Summarizer>,
}

/// Progress of a round of the scrub.
#[derive(Debug)]
struct Scrub {
    due_at: Instant,
    /// Sum of the pauses in this round.
    took: Duration,
    /// Lowest segment that is left in this round.
    number: u64,
    walk: Option<Walk>,
}

impl Walk {
    const fn new(number: u64, summarizer: Option<Summarizer>) -> Self {
        Self { number, prefetched_bytes: 0, part: Part::Kept, from: 0, summarizer }
    }

    /// Verifies the next rows. Returns true at the end of the segment. After an error, the walk has to begin anew.
    fn step(&mut self, segment: &Segment, state: &StoreState, ledger: &Ledger) -> Result<bool, SegmentError> {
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
    fn new(now: Instant) -> Self {
        Self { due_at: now + SCRUB_REST_MIN, took: Duration::ZERO, number: 0, walk: None }
    }

    /// Plans the next round, because no segment is left.
    fn rest(&mut self, now: Instant) {
        let rest = SCRUB_REST_MIN.max(self.took * SCRUB_REST_FACTOR);
        *self = Self { due_at: now + rest, ..Self::new(now) };
    }

    /// Plans the next step.
    fn pause(&mut self, now: Instant) {
        self.took += SCRUB_PAUSE;
        self.due_at = now + SCRUB_PAUSE;
    }
}

/// Performs one step of a walk. Returns the walk unless it has ended.
fn walk_on(stream: &mut Stream, cleaner: &Cleaner, mut walk: Walk, segment: &Segment) -> Option<Walk> {
    let number = walk.number;
    match walk.step(segment, &stream.state, &stream.ledger) {
        Ok(false) => return Some(walk),
        Ok(true) => {
            let summarizer = walk.summarizer?;
            stream.ledger.recount(number, summarizer.live);
            write_summary(stream, cleaner, segment, summarizer);
        }
        Err(error) => {
            // The scrub makes the next attempt at a summary.
            stream.summary_lens.entry(number).or_default();
            stream.shared.report_error(number, &error);
        }
    }
    None
}

/// Returns true if the records of a segment stay where they are, and the disk is well.
fn may_summarize(stream: &Stream, cleaner: &Cleaner, segment: &Segment) -> bool {
    let number = segment.about.number;
    let is_leaving = stream.suspects.contains_key(&number) || cleaner.segment() == Some(number);
    let is_disk_well = !stream.is_ahead && !stream.is_doubtful && !stream.reserve.lacks_room();
    segment.sealed_bounds().is_some() && !is_leaving && is_disk_well
}

fn write_summary(stream: &mut Stream, cleaner: &Cleaner, segment: &Segment, summarizer: Summarizer) {
    let number = segment.about.number;
    if !may_summarize(stream, cleaner, segment) {
        return;
    }
    let old_len = *stream.summary_lens.entry(number).or_default();
    let is_worth_writing = |bytes: &Vec<u8>| old_len == 0 || bytes.len() as u64 <= old_len / 2;
    let Some(bytes) = summarizer.finish(segment, stream.ledger.weight_of(number)).filter(is_worth_writing) else {
        return;
    };
    stream.shared.stats.set_cause(Cause::Checkpoints);
    // The summary leaves out the dead records, so they must stay dead after a power cut.
    let written = stream.sync_releases().and_then(|()| summary::write(&stream.opener, number, &bytes));
    stream.summary_lens.insert(number, written.as_ref().map_or(0, |()| bytes.len() as u64));
    if let Err(error) = written {
        tracing::debug!(number, %error, "a summary cannot be written");
        disk::remove(&*stream.opener.disk, &summary::name_of(number));
    }
}
