//! Recovery of the writer from disk failures: reopens files, and retries until the disk takes writes.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::Writer;
use crate::{
    commit::prepared::Prepared,
    files::segment::{Opener, Segment, SegmentError},
    limits::{ACTIVE_CACHE_BYTES, RETRY_PAUSE, SEGMENTS_RESERVED},
    store::Health,
};

/// Attempts in a row to open a segment. A card can fail single reads or writes.
const REOPENINGS: usize = 10;

/// Pauses that the writer makes at most for a reader of a segment, and the length of each.
const READER_PAUSES: usize = 2000;
const READER_PAUSE: Duration = Duration::from_millis(1);

impl Writer {
    pub(crate) fn fail(&mut self, error: &SegmentError) {
        self.is_ahead = true;
        self.mirror.renew(self.now);
        // The next checkpoint may be far off, and the journal needs no free space. If the sync fails too, that
        // checkpoint makes up for it.
        let _ = self.journal.sync();
        self.look_at_syncs();
        let was_given_up = self.reserve.lacks_room();
        if matches!(error, SegmentError::DiskFull) {
            self.reserve.give_up(&*self.opener.disk, self.now);
            self.cleaning = None; // the rest of the segment may not fit into the reserve
        }
        self.retry_at = Some(self.now + RETRY_PAUSE);
        self.shared.set_health(match error {
            SegmentError::DiskFull if was_given_up => Health::ReserveUsedUp,
            SegmentError::DiskFull => Health::DiskFull,
            SegmentError::Bound => Health::BudgetUsedUp,
            SegmentError::UnknownFormat { .. }
            | SegmentError::Unsure(_)
            | SegmentError::Io(_)
            | SegmentError::Failed(_) => Health::DiskFailed,
        });
    }

    pub(crate) fn recover(&mut self) {
        self.retry_at = None;
        self.look_at_health();
        if self.reserve.lacks_room() {
            tracing::debug!("the disk takes what makes room; it has none for messages yet");
        } else {
            tracing::info!("the disk takes writes again");
        }
    }

    /// Updates the health of the store, which decides whether messages are accepted. Tries to create a missing reserve
    /// first, because the store accepts no messages while the disk has no room for it.
    pub(crate) fn look_at_health(&mut self) {
        self.reserve.refill(&*self.opener.disk, self.now);
        if !self.reserve.lacks_room() {
            self.journal.make(&self.opener, self.now);
        }
        let is_used_up = self.free_slots() <= SEGMENTS_RESERVED
            && self.stream_bytes() > self.rotate_at() / 6 * 5
            && self.making_room_until.is_none();
        self.shared.set_health(match (self.reserve.lacks_room(), is_used_up) {
            (true, _) => Health::DiskFull,
            (false, true) => Health::BudgetUsedUp,
            (false, false) => Health::Well,
        });
    }

    /// Returns true if the active segment is doubtful after a failed sync.
    pub(crate) fn look_at_syncs(&mut self) -> bool {
        let failed = self.shared.stats.failed_syncs.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.failed_syncs, failed) < failed && !self.is_doubtful {
            self.is_doubtful = true;
            tracing::warn!(number = self.active_number, "a sync failed: the segment is left, and what is wanted moves");
            self.suspects.entry(self.active_number).or_default();
        }
        self.is_doubtful
    }

    /// Reopens the active segment. After an error, redb's handle is useless.
    pub(crate) fn reopen(&mut self) -> Result<(), SegmentError> {
        self.active = None;
        self.open_anew(self.active_number)
    }

    /// Closes a segment until it is reopened or repaired.
    pub(crate) fn close_segment(&self, number: u64) {
        // Mark the segment as broken first: a concurrent reader must not treat its messages as lost.
        self.shared.broken.lock().insert(number);
        let old = self.shared.segments.write().remove(&number);
        if let Some(old) = old {
            close(old);
        }
    }

    /// Reopens a segment. Schedules another attempt if the segment does not open.
    fn open_anew(&mut self, number: u64) -> Result<(), SegmentError> {
        self.close_segment(number);
        let is_active = number == self.active_number;
        let last_checkpoint = self.last_checkpoint;
        let open = |opener: &Opener| match is_active {
            true => open_with_last_checkpoint(opener, number, last_checkpoint),
            false => opener.close(opener.open_to_read(number)?),
        };
        let mut result = Ok(());
        for _ in 0..REOPENINGS {
            match open(&self.opener).map(Arc::new) {
                Ok(segment) => {
                    if is_active {
                        self.active = Some(Arc::clone(&segment));
                    }
                    self.shared.segments.write().insert(number, segment);
                    self.shared.broken.lock().remove(&number);
                    return Ok(());
                }
                Err(error @ SegmentError::Failed(_)) => {
                    self.shared.report_error(number, &error);
                    self.reopen_at = Some(self.now + RETRY_PAUSE);
                    return Err(error);
                }
                Err(error) => result = Err(error),
            }
        }
        if self.retry_at.is_none() {
            self.shared.symptoms.lock().entry(number).or_default().read_errors += 1;
        }
        // redb writes to a file when it opens the file. Until that works, the messages can at least be read.
        if let Ok(segment) = self.opener.open_to_read(number) {
            self.shared.segments.write().insert(number, Arc::new(segment));
        }
        self.reopen_at = Some(self.now + RETRY_PAUSE);
        result
    }

    /// Reopens the segments that returned errors, or begins to repair them.
    pub(crate) fn reopen_broken(&mut self) {
        self.reopen_at = Some(self.now + RETRY_PAUSE);
        let numbers: Vec<u64> = self.shared.broken.lock().iter().copied().collect();
        for number in numbers {
            // A backup may still read a segment that the store has removed.
            if !self.ledger.segments().any(|known| known == number) {
                self.shared.symptoms.lock().remove(&number);
                self.shared.broken.lock().remove(&number);
                continue;
            }
            if self.try_repair(number) {
                continue;
            }
            if self.shared.segments.read().get(&number).is_some_and(|segment| segment.is_unverified()) {
                self.shared.broken.lock().remove(&number); // nothing is open, and the next read tries again
                continue;
            }
            if number == self.active_number {
                self.active = None;
            }
            match self.open_anew(number) {
                Ok(()) => tracing::debug!(number, "a segment was opened anew"),
                Err(error) => tracing::warn!(number, %error, "a segment cannot be read"),
            }
        }
        self.tend();
    }

    /// Keeps the time that an attempt to recover took out of the pauses between attempts. Attempts go before commits.
    /// On a slow disk one of them would otherwise always be due, and the acknowledgements that make room would starve.
    pub(crate) fn postpone_attempts(&mut self, took: Duration) {
        self.retry_at = self.retry_at.map(|at| at + took);
        self.reopen_at = self.reopen_at.map(|at| at + took);
    }

    /// Tries to write again after a failure.
    pub(crate) fn come_back(&mut self) {
        self.drop_dead();
        if let Err(error) = self.reopen() {
            tracing::debug!(%error, "the segment that was written does not open yet");
        }
        match self.checkpoint(&mut Prepared::empty(self.next_sequence)) {
            Ok(()) => {
                self.recover();
                self.tend();
            }
            Err(error) => {
                tracing::debug!(%error, "the disk does not take writes yet");
                if matches!(error, SegmentError::Bound) {
                    self.evict_oldest(); // nothing else frees space
                }
                self.fail(&error);
            }
        }
    }
}

/// Opens the active segment for writing, unless it lacks the row of the last checkpoint.
///
/// redb takes a last commit with a bad page for an interrupted one. It would roll the whole commit back, and reuse its
/// sound pages. The file is therefore opened for reading first.
fn open_with_last_checkpoint(opener: &Opener, number: u64, checkpoint: Option<u64>) -> Result<Segment, SegmentError> {
    let last = opener.open_to_read(number)?.last()?.map(|(sequence, _)| sequence);
    if last < checkpoint {
        return Err(SegmentError::Failed("its last commit is damaged".to_owned()));
    }
    opener.open(number, ACTIVE_CACHE_BYTES)
}

/// Closes a segment that no new read can find. Waits for a read that is under way on the loader's thread, because its
/// handle holds the lock of the file. Without threads there is no such read.
fn close(mut segment: Arc<Segment>) {
    for _ in 0..READER_PAUSES {
        // The last owner closes the file. That has to be this thread, so that the lock is free on return.
        let Err(shared) = Arc::try_unwrap(segment) else { return };
        segment = shared;
        std::thread::park_timeout(READER_PAUSE);
    }
}
