//! Damage under a running store: finds it, and goes on with the sound rows (decision 0089).
//!
//! 1. A read, a write or the scrub meets a bad page, and reports the segment.
//! 2. The writer leaves the segment if it is the active one, and searches the file for sound rows, in steps.
//! 3. Reads use the index of these rows from then on.
//! 4. Cleaning moves the live records. What the ledger then still has in the segment is lost, and the owner learns it.
//! 5. The file goes once the owner has removed the lost messages. A start before then finds the damage again, which
//!    matters to an owner that has such a message only in its memory.

use std::sync::Arc;

use super::Writer;
use crate::{
    files::{
        identity,
        row_index::RowIndex,
        salvage::Search,
        segment::{Segment, SegmentError, name_of},
    },
    state::ledger::Positions,
    stats::Stats,
    store::{Shared, Store},
};

impl Store {
    /// Returns the messages that were lost to damage since the last call; `None` if no repair has ended. The owner
    /// has to remove them from their queues. The store [wakes](Self::on_alarm) the owner for this.
    #[must_use]
    pub fn take_lost(&self) -> Option<Positions> {
        self.shared.lost.lock().take()
    }
}

impl Shared {
    /// Reports an error of a segment. The writer reopens the segment, or repairs it.
    pub(crate) fn report_error(&self, number: u64, error: &SegmentError) {
        let mut all = self.symptoms.lock();
        let symptoms = all.entry(number).or_default();
        symptoms.is_corrupt |= matches!(error, SegmentError::Failed(_));
        // Until the segment is reopened, redb repeats the error.
        symptoms.read_errors += u32::from(!self.broken.lock().contains(&number));
        drop(all);
        self.report_broken(number);
    }

    /// Tells the owner the result of a repair.
    pub(crate) fn report_lost(&self, positions: Positions) {
        let mut guard = self.lost.lock();
        let lost = guard.get_or_insert_default();
        for (queue, intervals) in positions {
            let known = lost.entry(queue).or_default();
            intervals.iter().for_each(|(first, last)| known.insert(first, last));
        }
        drop(guard);
        self.call();
    }
}

impl Writer {
    /// Begins to repair a broken segment, if it is damaged. Returns false if the segment is to be reopened instead.
    pub(crate) fn try_repair(&mut self, number: u64) -> bool {
        if self.repair.as_ref().is_some_and(|(searched, _)| *searched == number) {
            return true;
        }
        let symptoms = self.shared.symptoms.lock().get(&number).copied().unwrap_or_default();
        // While the disk takes no writes, its read errors say nothing about single pages.
        let is_conclusive = symptoms.is_corrupt || self.retry_at.is_none();
        if !symptoms.need_repair() || !is_conclusive {
            return false;
        }
        if number == self.active_number && !self.leave_damaged() {
            return false;
        }
        if self.repair.is_some() {
            return true; // one search at a time
        }
        self.close_segment(number);
        match self.opener.disk.open(&name_of(number), false) {
            Ok(file) => self.repair = Some((number, Search::new(file, self.seal))),
            Err(_) if self.is_file_gone(number) => self.use_index(number, RowIndex::default()),
            // A corrupt file never goes back to redb, which could hide sound rows.
            Err(_) => return symptoms.is_corrupt,
        }
        true
    }

    /// Returns true if the folder lacks a segment, and is not the empty place at which it was mounted.
    fn is_file_gone(&self, number: u64) -> bool {
        let names = self.opener.disk.list().unwrap_or_default();
        names.iter().any(|name| name == identity::NAME) && !names.contains(&name_of(number))
    }

    /// Returns true if the disk opens a file and makes a write durable. A read would prove nothing: the kernel may
    /// answer it from its cache.
    fn is_disk_there(&mut self) -> bool {
        if self.opener.disk.open(identity::NAME, false).is_err() {
            return false;
        }
        self.active().and_then(Segment::confirm_last_commit).inspect_err(|error| self.fail(error)).is_ok()
    }

    /// Begins the next segment, whose snapshot replaces the state in the damaged one. Returns false after a failure.
    fn leave_damaged(&mut self) -> bool {
        self.is_doubtful = true;
        if self.retry_at.is_some() {
            return false; // the next attempt to write begins a segment
        }
        self.begin_next().inspect_err(|error| self.fail(error)).is_ok()
    }

    /// Performs one step of the search.
    pub(crate) fn continue_repair(&mut self) {
        let Some((number, mut search)) = self.repair.take() else { return };
        let is_corrupt = self.shared.symptoms.lock().get(&number).is_some_and(|symptoms| symptoms.is_corrupt);
        let is_conclusive = match search.step() {
            Ok(false) => {
                self.repair = Some((number, search));
                return;
            }
            Ok(true) if search.has_bad_pages() => {
                self.is_disk_there() && search.are_pages_still_bad() && self.is_disk_there()
            }
            Ok(true) => is_corrupt,
            Err(_) => false,
        };
        if is_conclusive {
            self.use_index(number, search.into_index());
        } else if !is_corrupt {
            tracing::debug!(number, "no bad page was found; the segment is opened anew");
            self.shared.symptoms.lock().remove(&number);
            self.reopen_at = None; // readers have waited long enough
        }
    }

    /// Lets readers use the sound rows of a damaged segment.
    fn use_index(&mut self, number: u64, index: RowIndex) {
        let file = name_of(number);
        tracing::error!("The file {file} of the store is damaged. Its intact records are saved. Replace the disk");
        let about = self.about(number, self.ledger.range(number).start, &[]);
        let segment = Segment::of_index(about, index);
        self.shared.segments.write().insert(number, Arc::new(segment));
        self.shared.symptoms.lock().entry(number).or_default().is_corrupt = true;
        self.shared.broken.lock().remove(&number);
        self.suspects.entry(number).or_default();
        self.remove_summary(number);
        self.clean_failures.remove(&number);
        self.cleaning.take_if(|cleaning| cleaning.number == number);
        // A disk that has damaged one file may have damaged this one.
        self.mirror.renew(self.now);
        Stats::add(&self.shared.stats.damaged_files, 1);
        self.shared.call();
        self.tend();
    }
}
