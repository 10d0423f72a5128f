//! Segment walks, which verify each row and build the summary. A newly sealed segment gets a quick walk. The scrub
//! walks all segments repeatedly, so that corruption is found while other nodes still have their copies. It also
//! rebuilds summaries that have become much longer than necessary.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{cleaning::Cleaner, stream::WriteStream, walk::SegmentWalk};
use crate::{
    disk,
    files::{
        run::MetaReader,
        segment::{Segment, SegmentError},
        summary::{self, EncodedSummary, Summarizer},
    },
    limits::{SCRUB_PAUSE, SCRUB_ROUND_PAUSE_FACTOR, SCRUB_ROUND_PAUSE_MIN, SPARSE_SHARE},
    stats::Cause,
};

/// The writer component that walks segments.
pub(super) struct Scrubber {
    scrub: ScrubRound,
    meta_reader: Option<MetaReader>,
    /// The walk of a segment that has no summary yet.
    summarizing: Option<ScrubPass>,
}

impl Scrubber {
    /// Without a `meta_reader`, no summaries are built.
    pub(super) fn new(meta_reader: Option<MetaReader>, now: Instant) -> Self {
        Self { scrub: ScrubRound::new(now), meta_reader, summarizing: None }
    }

    /// Returns the time of the scrub's next step.
    pub(super) const fn due_at(&self) -> Instant {
        self.scrub.due_at
    }

    pub(super) const fn is_summarizing(&self) -> bool {
        self.summarizing.is_some()
    }

    /// Starts walking the oldest segment that has no summary. Sparse segments are skipped, because they are about to be
    /// cleaned.
    pub(super) fn choose_summary(&mut self, stream: &WriteStream, cleaner: &Cleaner) {
        if self.meta_reader.is_none() || self.summarizing.is_some() {
            return;
        }
        let lacks_summary = |segment: &&Arc<Segment>| {
            let number = segment.about.number;
            let is_new = !stream.summary_lens.contains_key(&number);
            is_new && may_summarize(stream, cleaner, segment) && !stream.is_emptier_than(number, SPARSE_SHARE)
        };
        let next =
            stream.shared.segments.read().values().find(lacks_summary).map(|segment| self.begin_pass(stream, segment));
        self.summarizing = next;
    }

    /// Performs one step of the summarizing walk, if there is one.
    pub(super) fn summarize(&mut self, stream: &mut WriteStream, cleaner: &Cleaner) {
        let Some(pass) = self.summarizing.take() else { return };
        let segment = stream.shared.segments.read().get(&pass.walk.number).map(Arc::clone);
        if let Some(segment) = segment {
            self.summarizing = pass.step(stream, cleaner, &segment);
        }
        self.choose_summary(stream, cleaner);
    }

    /// Performs one step of the scrub. Returns true at the end of a segment.
    pub(super) fn scrub(&mut self, stream: &mut WriteStream, cleaner: &Cleaner) -> bool {
        let next =
            stream.shared.segments.read().range(self.scrub.number..).next().map(|(_, segment)| Arc::clone(segment));
        let Some(segment) = next else {
            self.scrub.rest(stream.now);
            return false;
        };
        let number = segment.about.number;
        let pass = self.scrub.pass.take().filter(|pass| pass.walk.number == number);
        let pass = pass.unwrap_or_else(|| self.begin_pass(stream, &segment));
        self.scrub.pass = pass.step(stream, cleaner, &segment);
        drop(segment);
        if self.scrub.pass.is_some() || stream.shared.broken.lock().contains(&number) {
            self.scrub.number = number;
            self.scrub.pause(stream.now);
            false
        } else {
            self.scrub.number = number + 1;
            true
        }
    }

    fn begin_pass(&self, stream: &WriteStream, segment: &Segment) -> ScrubPass {
        let number = segment.about.number;
        let summarizer = || Summarizer::new(segment, stream.ledger.weight_of(number), self.meta_reader);
        ScrubPass { walk: SegmentWalk::new(number), summarizer: (number != stream.active_number).then(summarizer) }
    }
}

/// Progress through one segment.
#[derive(Debug)]
struct ScrubPass {
    walk: SegmentWalk,
    /// `None` if the segment could still receive rows when the walk started.
    summarizer: Option<Summarizer>,
}

/// Progress through one scrub round.
#[derive(Debug)]
struct ScrubRound {
    due_at: Instant,
    /// Total pause time in this round.
    took: Duration,
    /// The lowest segment number remaining in this round.
    number: u64,
    pass: Option<ScrubPass>,
}

impl ScrubPass {
    /// Verifies the next rows. Returns the pass unless it has finished.
    fn step(mut self, stream: &mut WriteStream, cleaner: &Cleaner, segment: &Segment) -> Option<Self> {
        let number = self.walk.number;
        let stepped = self.walk.step(segment, |record| {
            if let Some(summarizer) = &mut self.summarizer {
                summarizer.take(record, &stream.state, &stream.ledger);
            }
        });
        // A corrupt B-tree page can hide intact rows without causing an error.
        let lacks_records = |summarizer: &Summarizer| summarizer.found < stream.ledger.held_in(number);
        let error = match stepped {
            Ok(false) => return Some(self),
            Ok(true) if self.summarizer.as_ref().is_some_and(lacks_records) && !segment.is_salvaged() => {
                SegmentError::damaged_row()
            }
            Ok(true) => {
                finish_summary(stream, cleaner, segment, self.summarizer?);
                return None;
            }
            Err(error) => error,
        };
        // Leave the next attempt at a summary to the scrub.
        stream.summary_lens.entry(number).or_default();
        stream.shared.report_error(number, &error);
        None
    }
}

impl ScrubRound {
    /// Schedules the first round.
    fn new(now: Instant) -> Self {
        Self { due_at: now + SCRUB_ROUND_PAUSE_MIN, took: Duration::ZERO, number: 0, pass: None }
    }

    /// Schedules the next round once no segments remain.
    fn rest(&mut self, now: Instant) {
        let rest = SCRUB_ROUND_PAUSE_MIN.max(self.took * SCRUB_ROUND_PAUSE_FACTOR);
        *self = Self { due_at: now + rest, ..Self::new(now) };
    }

    /// Schedules the next step.
    fn pause(&mut self, now: Instant) {
        self.took += SCRUB_PAUSE;
        self.due_at = now + SCRUB_PAUSE;
    }
}

/// Returns true if the segment's records aren't about to be moved and the disk is healthy.
fn may_summarize(stream: &WriteStream, cleaner: &Cleaner, segment: &Segment) -> bool {
    let number = segment.about.number;
    let is_leaving = stream.suspects.contains_key(&number) || cleaner.segment() == Some(number);
    let is_disk_healthy = !stream.is_ahead && !stream.is_doubtful && !stream.reserve.is_disk_full();
    segment.sealed_bounds().is_some() && !is_leaving && is_disk_healthy
}

/// Updates a segment's statistics, and writes its summary if that is worthwhile.
fn finish_summary(stream: &mut WriteStream, cleaner: &Cleaner, segment: &Segment, summarizer: Summarizer) {
    let number = segment.about.number;
    stream.ledger.recount(number, summarizer.live);
    let (usage, encoded) = summarizer.finish(segment, stream.ledger.weight_of(number));
    stream.usages.insert(number, usage);
    if !may_summarize(stream, cleaner, segment) {
        return;
    }
    let old_len = *stream.summary_lens.entry(number).or_default();
    let is_worth_writing = |encoded: &EncodedSummary| old_len == 0 || encoded.bytes.len() as u64 <= old_len / 2;
    let Some(EncodedSummary { bytes, directory }) = encoded.filter(is_worth_writing) else { return };
    stream.shared.stats.set_cause(Cause::Checkpoints);
    // The summary omits dead records, so they must stay dead after a power loss.
    match stream.sync_releases().and_then(|()| summary::write(&stream.opener, number, &bytes)) {
        Ok(()) => stream.add_summary(number, directory),
        Err(error) => {
            tracing::debug!(segment = number, %error, "failed to write segment summary");
            stream.remove_summary(number);
            stream.summary_lens.insert(number, 0);
            disk::remove(&*stream.opener.disk, &summary::name_of(number));
        }
    }
}
