//! Way of a commit to the disk: a small commit goes into the journal, and a large commit into a segment, together with
//! the needed rows of the journal.

use std::sync::{Arc, atomic::Ordering};

use super::Writer;
use crate::{
    commit::{draft::Patience, prepared::Prepared},
    files::{
        journal::RowMap,
        segment::{About, Rows, Segment, SegmentError, room_of},
    },
    format::{
        block::Weight,
        cost::row_cost,
        message::is_wanted,
        record::{Kind, Numbered},
    },
    limits::{
        ACTIVE_CACHE_BYTES, CHECKPOINT_BYTES, JOURNAL_COMMIT_BYTES_MAX, ROWS_PER_SNAPSHOT_MIN, SEGMENTS_RESERVED,
    },
    state::StoreState,
    stats::Cause,
};

/// Attempts to write one commit.
const ATTEMPTS: usize = 3;

impl Writer {
    /// Writes a commit. With `must_sync`, the commit and all earlier ones are then durable.
    pub(crate) fn write(&mut self, prepared: &mut Prepared, must_sync: bool) -> Result<(), SegmentError> {
        assert_eq!(prepared.first, self.next_sequence, "each commit follows the one before it");
        if prepared.is_empty() && !must_sync {
            return Ok(());
        }
        if self.suits_journal(prepared) {
            match self.write_to_journal(prepared, must_sync) {
                Ok(()) => return Ok(()),
                Err(error) => tracing::warn!(%error, "the journal has failed; the commit goes to a segment"),
            }
        }
        if prepared.cost <= JOURNAL_COMMIT_BYTES_MAX {
            self.shared.stats.set_cause(Cause::Checkpoints);
        }
        self.checkpoint(prepared)
    }

    fn suits_journal(&self, prepared: &Prepared) -> bool {
        let is_small = prepared.cost <= JOURNAL_COMMIT_BYTES_MAX;
        let is_below_watermark = self.journal_cost() + prepared.cost <= CHECKPOINT_BYTES;
        // On a full disk, the rest of the reserve may have no room for another checkpoint.
        let has_room = !self.reserve.lacks_room() && self.stream_bytes() + prepared.cost <= self.leave_at();
        let may_append = is_small && is_below_watermark && has_room && self.journal.takes(prepared);
        // After a failure, the whole state has to be written.
        !self.is_ahead && (may_append || prepared.is_empty())
    }

    fn write_to_journal(&mut self, prepared: &mut Prepared, must_sync: bool) -> std::io::Result<()> {
        if !prepared.is_empty() {
            let interval = self.shared.options.load().sync_interval;
            let delay = if prepared.syncs_soon { self.shared.gather_time(Patience::Patient, 0) } else { interval };
            self.journal.append(prepared, self.seal, self.now + delay.min(interval))?;
        }
        if must_sync {
            self.journal.sync()?;
        }
        self.journal.keep(prepared);
        self.next_sequence = prepared.next;
        Ok(())
    }

    /// Writes the needed rows of the journal and the rows of a commit to a segment, in one atomic commit.
    pub(crate) fn checkpoint(&mut self, prepared: &mut Prepared) -> Result<(), SegmentError> {
        let written = self.write_to_segment(prepared);
        self.next_sequence = prepared.next;
        written
    }

    fn write_to_segment(&mut self, prepared: &mut Prepared) -> Result<(), SegmentError> {
        let is_full = self.stream_bytes() + prepared.cost > self.leave_at();
        if self.is_ahead || is_full || self.is_doubtful {
            self.drop_dead();
            match self.rotate(prepared) {
                Ok(()) => return Ok(()),
                Err(error)
                    if self.is_superseded
                        || self.is_doubtful
                        || (self.is_ahead && !matches!(error, SegmentError::Bound)) =>
                {
                    return Err(error);
                }
                // The active segment stays in use while its file has room.
                Err(error) => tracing::debug!(%error, "the next segment cannot be begun"),
            }
        }
        if self.is_ahead {
            prepared.add_deltas(&self.state.restatement(), self.seal);
            prepared.add_moves(self.seal);
        }
        self.end_checkpoint(prepared);
        let mut attempts = 0;
        let weight = loop {
            let error = match self.append(prepared) {
                Ok(weight) => break weight,
                Err(error) => error,
            };
            attempts += 1;
            if matches!(error, SegmentError::Bound) {
                self.learn_room();
                self.reopen()?;
                self.drop_dead();
                return self.rotate(prepared);
            }
            tracing::warn!(%error, "a commit failed; opening the segment anew");
            if matches!(error, SegmentError::DiskFull) {
                self.drop_dead();
            }
            if matches!(error, SegmentError::Failed(_)) {
                self.shared.report_error(self.active_number, &error);
                self.is_doubtful = true;
            }
            if self.look_at_syncs() {
                return self.rotate(prepared);
            }
            self.reopen()?;
            // A commit may have become durable although it returned an error.
            if self.active()?.last()?.is_some_and(|(last, _)| last + 1 >= prepared.next) {
                let at_most = self.journal_cost() + prepared.cost;
                break Weight { row_bytes: at_most, file_bytes: at_most };
            }
            if attempts == ATTEMPTS {
                return Err(error);
            }
        };
        self.on_checkpoint(prepared, weight);
        Ok(())
    }

    /// Adds the last row of a checkpoint.
    fn end_checkpoint(&self, prepared: &mut Prepared) {
        prepared.add_row(self.checkpoint_kind(), &[], self.seal);
    }

    /// Returns the kind of the last row of a checkpoint. The kind tells the next start whether to expect a journal.
    const fn checkpoint_kind(&self) -> Kind {
        match (self.is_closing, self.journal.exists()) {
            (true, _) => Kind::Clean,
            (false, true) => Kind::Checkpoint,
            (false, false) => Kind::Commit,
        }
    }

    fn append(&self, prepared: &Prepared) -> Result<Weight, SegmentError> {
        let active = self.active()?;
        let tail = self.journal.tail.read();
        // A checkpoint that has failed may be in the file nevertheless.
        let present = if tail.is_empty() { None } else { active.last()?.map(|(last, _)| last) };
        let needed = needed(&tail, &self.state, true).filter(|(sequence, _)| Some(*sequence) > present);
        let stream: Vec<_> = needed.chain(prepared.rows()).collect();
        active.append(Rows { stream: &stream, kept: &[] })
    }

    /// Starts the next segment with a snapshot of the state and a checkpoint, in one atomic commit.
    fn rotate(&mut self, prepared: &mut Prepared) -> Result<(), SegmentError> {
        // An oversized or doubtful segment must be replaced, even if the store exceeds its budget until
        // the old file is removed.
        let is_oversized = self.active.as_ref().is_some_and(|active| self.is_oversized(active));
        if self.free_slots() == 0 && !is_oversized && !self.is_doubtful {
            return Err(SegmentError::Bound);
        }
        let snapshot = self.state.snapshot();
        let newest = self.shared.segments.read().keys().next_back().copied().unwrap_or(0);
        let tail = Arc::clone(&self.journal.tail);
        let tail = tail.read();
        let number = newest.max(self.active_number) + 1;
        let base = tail.first_key_value().map_or(prepared.first, |(first, _)| *first);
        let about = self.about(number, base, &snapshot);
        if self.retry_at.is_none()
            && let Err(error) = self.active().and_then(Segment::confirm_last_commit)
        {
            tracing::debug!(%error, "the last commit of the full segment stays unconfirmed");
        }
        self.end_checkpoint(prepared);
        // A start applies the deltas to the snapshot once more. They would undo the changes of a later commit that has
        // failed, which only the snapshot has.
        let stream: Vec<_> = needed(&tail, &self.state, !self.is_ahead).chain(prepared.rows()).collect();
        let made = self.opener.make(about, &snapshot, Rows { stream: &stream, kept: &[] }, ACTIVE_CACHE_BYTES);
        self.is_superseded |= matches!(made, Err(SegmentError::Unsure(_)));
        let (segment, weight) = made?;
        let segment = Arc::new(segment);
        self.ledger.add_segment(number, base);
        self.shared.segments.write().insert(number, Arc::clone(&segment));
        self.active = Some(segment);
        // The reopening seals the previous segment.
        self.shared.report_broken(std::mem::replace(&mut self.active_number, number));
        self.reopen_at = None;
        self.mirror.follow_rotation(self.now);
        self.unlearn_room();
        self.active_bytes = snapshot.iter().map(|body| row_cost(body.len())).sum();
        self.begun_bytes = self.active_bytes;
        self.is_superseded = false;
        self.is_doubtful = false;
        self.failed_syncs = self.shared.stats.failed_syncs.load(Ordering::Relaxed);
        self.on_checkpoint(prepared, weight);
        tracing::debug!(number, base, "a segment begins");
        // After a failure, the next change tries again.
        let _ = self.list(&[]);
        Ok(())
    }

    /// Returns the description of a file that begins with this snapshot.
    pub(crate) fn about(&self, number: u64, base: u64, snapshot: &[Vec<u8>]) -> About {
        About {
            salt: self.opener.salt,
            number,
            base,
            parts: snapshot.len() as u32,
            incarnation: self.incarnation,
            next_queue: self.shared.next_queue().max(self.state.next_id()),
            damaged: self.suspects.values().sum(),
        }
    }

    /// Starts the next segment without a commit of the owner.
    pub(crate) fn begin_next(&mut self) -> Result<(), SegmentError> {
        let mut nothing = Prepared::empty(self.next_sequence);
        let rotated = self.rotate(&mut nothing);
        self.next_sequence = nothing.next;
        rotated
    }

    fn on_checkpoint(&mut self, prepared: &Prepared, weight: Weight) {
        self.active_bytes += weight.file_bytes;
        self.ledger.weigh(self.active_number, weight);
        self.ledger.checkpointed(prepared.next);
        self.journal.checkpointed(prepared.next);
        *self.shared.tail.lock() = Arc::clone(&self.journal.tail);
        self.is_ahead = false;
        self.has_unconfirmed_commit = true;
        self.last_checkpoint = prepared.next.checked_sub(1);
    }

    /// Returns the most bytes that a checkpoint takes in a segment.
    fn journal_cost(&self) -> u64 {
        self.ledger.journaled_cost() + self.journal.deltas_cost
    }

    /// Returns the size of the active segment's rows after a checkpoint, in bytes.
    pub(crate) fn stream_bytes(&self) -> u64 {
        self.active_bytes + self.journal_cost()
    }

    /// Returns the bytes of rows at which the writer leaves the active segment. That is long before the segment is
    /// full, if the budget has room for another one, so that a start has little to read.
    pub(crate) fn leave_at(&self) -> u64 {
        if self.free_slots() <= SEGMENTS_RESERVED {
            return self.rotate_at();
        }
        let for_snapshot = self.begun_bytes * ROWS_PER_SNAPSHOT_MIN;
        room_of(self.usual_segment_bytes).max(for_snapshot).min(self.rotate_at())
    }

    /// Returns the bytes of rows at which the active segment is full.
    pub(crate) fn rotate_at(&self) -> u64 {
        let room = self.active.as_ref().map_or(room_of(self.opener.len_max), |segment| segment.room());
        // Without a free slot for the next segment, the writer fills the file as far as possible.
        if self.free_slots() == 0 { room } else { room.min(self.learned_room) }
    }

    /// Lowers the assumed capacity of a segment after a file was full earlier than its row sizes predicted: large rows
    /// leave gaps. The writer then leaves later segments in time, and no commit has to fail first. This matters most
    /// when no further segment is free.
    pub(crate) fn learn_room(&mut self) {
        let least = self.opener.len_max / 4;
        self.learned_room = (self.active_bytes / 20 * 19).max(least).min(self.learned_room);
    }

    /// Raises the assumed capacity again, because rows may have become smaller. Only done while enough segments are
    /// free to absorb a wrong guess.
    fn unlearn_room(&mut self) {
        if self.learned_room < self.opener.len_max && self.free_slots() > SEGMENTS_RESERVED + 2 {
            self.learned_room += self.opener.len_max / 50;
        }
    }
}

/// Returns the rows of the journal for a checkpoint. Messages already released never reach a segment.
pub(crate) fn needed<'r>(
    tail: &'r RowMap,
    state: &'r StoreState,
    with_deltas: bool,
) -> impl Iterator<Item = Numbered<'r>> {
    // The chunks of a record follow its head.
    let mut is_live = false;
    let rows = tail.iter().map(|(sequence, row)| (*sequence, row.as_slice()));
    rows.filter(move |(_, row)| match Kind::of(row) {
        Some(Kind::Message | Kind::Head) => {
            is_live = is_wanted(row, state);
            is_live
        }
        Some(Kind::Chunk) => is_live,
        kind => with_deltas && kind.is_some_and(Kind::is_delta),
    })
}
