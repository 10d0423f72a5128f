//! The writer's walks through segments: a quick one for the summary of a segment that was just sealed, and the scrub,
//! which also renews the summaries that have become much too long.

use std::sync::Arc;

use super::{Writer, scrub::Walk};
use crate::{
    disk,
    files::{
        segment::Segment,
        summary::{self, Summarizer},
    },
    limits::SPARSE_SHARE,
    stats::Cause,
};

impl Writer {
    /// Begins a walk through the oldest segment that lacks a summary. A sparse segment is about to be cleaned instead.
    pub(crate) fn choose_summary(&mut self) {
        if self.outliner.is_none() || self.summarizing.is_some() {
            return;
        }
        let lacks_summary = |segment: &&Arc<Segment>| {
            let number = segment.about.number;
            let is_new = !self.summary_lens.contains_key(&number);
            is_new && self.may_summarize(segment) && !self.is_emptier_than(number, SPARSE_SHARE)
        };
        let next = self.shared.segments.read().values().find(lacks_summary).map(|segment| self.begin_walk(segment));
        self.summarizing = next;
    }

    /// Performs one step of that walk, if there is one.
    pub(crate) fn summarize(&mut self) {
        let Some(walk) = self.summarizing.take() else { return };
        let segment = self.shared.segments.read().get(&walk.number).map(Arc::clone);
        if let Some(segment) = segment {
            self.summarizing = self.walk_on(walk, &segment);
        }
        self.choose_summary();
    }

    /// Performs one step of the scrub.
    pub(crate) fn scrub(&mut self) {
        let next = self.shared.segments.read().range(self.scrub.number..).next().map(|(_, one)| Arc::clone(one));
        let Some(segment) = next else { return self.scrub.rest(self.now) };
        let number = segment.about.number;
        let walk = self.scrub.walk.take().filter(|walk| walk.number == number);
        self.scrub.walk = self.walk_on(walk.unwrap_or_else(|| self.begin_walk(&segment)), &segment);
        drop(segment);
        if self.scrub.walk.is_some() || self.shared.broken.lock().contains(&number) {
            self.scrub.number = number;
            self.scrub.pause(self.now);
        } else {
            self.scrub.number = number + 1;
            self.tend();
        }
    }

    /// Removes the summary of a segment, so that a start reads the segment itself.
    pub(crate) fn remove_summary(&mut self, number: u64) {
        // Without a sync: a summary that is there again after a power cut is still true.
        if self.summary_lens.remove(&number).is_some_and(|len| len > 0)
            && let Err(error) = self.opener.disk.remove(&summary::name_of(number))
        {
            tracing::debug!(number, %error, "a summary cannot be removed");
        }
    }

    fn begin_walk(&self, segment: &Segment) -> Walk {
        let number = segment.about.number;
        Walk::new(number, (number != self.active_number).then(|| Summarizer::new(segment, self.outliner)))
    }

    /// Performs one step of a walk. Returns the walk unless it has ended.
    fn walk_on(&mut self, mut walk: Walk, segment: &Segment) -> Option<Walk> {
        let number = walk.number;
        match walk.step(segment, &self.state, &self.ledger) {
            Ok(false) => return Some(walk),
            Ok(true) => {
                let summarizer = walk.summarizer?;
                self.ledger.recount(number, summarizer.live);
                self.write_summary(segment, summarizer);
            }
            Err(error) => {
                // The scrub makes the next attempt at a summary.
                self.summary_lens.entry(number).or_default();
                self.shared.report_error(number, &error);
            }
        }
        None
    }

    /// Returns true if the records of a segment stay where they are, and the disk is well.
    fn may_summarize(&self, segment: &Segment) -> bool {
        let number = segment.about.number;
        let is_leaving = self.suspects.contains_key(&number) || self.cleaning.is_some_and(|one| one.number == number);
        let is_disk_well = !self.is_ahead && !self.is_doubtful && !self.reserve.lacks_room();
        segment.sealed_bounds().is_some() && !is_leaving && is_disk_well
    }

    fn write_summary(&mut self, segment: &Segment, summarizer: Summarizer) {
        let number = segment.about.number;
        if !self.may_summarize(segment) {
            return;
        }
        let old_len = *self.summary_lens.entry(number).or_default();
        let is_worth_writing = |bytes: &Vec<u8>| old_len == 0 || bytes.len() as u64 <= old_len / 2;
        let Some(bytes) = summarizer.finish(segment, self.ledger.weight_of(number)).filter(is_worth_writing) else {
            return;
        };
        self.shared.stats.set_cause(Cause::Checkpoints);
        // The summary leaves out the dead records, so they must stay dead after a power cut.
        let written = self.sync_releases().and_then(|()| summary::write(&self.opener, number, &bytes));
        self.summary_lens.insert(number, written.as_ref().map_or(0, |()| bytes.len() as u64));
        if let Err(error) = written {
            tracing::debug!(number, %error, "a summary cannot be written");
            disk::remove(&*self.opener.disk, &summary::name_of(number));
        }
    }
}
