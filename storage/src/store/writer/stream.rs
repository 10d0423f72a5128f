//! The stream of records on the disk: the journal and the segments, with the state that they hold.
//!
//! The stream writes commits, begins and removes segments, accounts for the disk budget, and recovers after failures of
//! the disk. It does not decide when: the writer and its tasks do.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use crate::{
    commit::{
        draft::{Draft, Patience},
        prepared::Prepared,
    },
    files::{
        journal::{Journal, RowMap},
        manifest::Manifest,
        mirror::Mirror,
        queue_index::Directory,
        reserve::Reserve,
        segment::{About, Opener, Rows, Segment, SegmentError, name_of, room_of, snapshot_bytes},
        summary,
        usage::Usage,
    },
    format::{
        block::Weight,
        cost::{row_cost, scaled},
        message,
        record::{Kind, Numbered, Seal},
    },
    limits::{
        ACTIVE_CACHE_BYTES, CHECKPOINT_BYTES, GARBAGE_SHARE, JOURNAL_COMMIT_BYTES_MAX, RESERVE_SHARE_BYTES,
        RETRY_PAUSE, ROWS_PER_LARGE_SNAPSHOT, ROWS_PER_SNAPSHOT_MIN, SEGMENTS_RESERVED, SPARSE_SHARE,
    },
    recover::{Recovered, last_snapshot},
    state::{StoreState, is_wanted, ledger::Ledger},
    stats::Cause,
    store::{
        error::DiskError,
        image_hold::ImageHold,
        shared::{Health, Shared},
    },
};

/// Attempts to write one commit.
const ATTEMPTS: usize = 3;

/// Attempts in a row to open a segment. A card can fail single reads or writes.
const REOPENINGS: usize = 10;

/// Pauses that the writer makes at most for a reader of a segment, and the length of each.
const READER_PAUSES: usize = 2000;

const READER_PAUSE: Duration = Duration::from_millis(1);

const NO_ROOM: &str = "backup aborted to free disk space held by segments that it had not read yet (hint: use a \
                       faster connection, retry when there is less traffic, or raise the disk limit)";

/// Files of a running store, as its writer has them.
pub(crate) struct Stream {
    /// Time of the present step.
    pub(crate) now: Instant,
    pub(crate) journal: Journal,
    pub(crate) shared: Arc<Shared>,
    pub(crate) opener: Opener,
    pub(crate) seal: Seal,
    /// Active segment; `None` while the file cannot be opened.
    pub(super) active: Option<Arc<Segment>>,
    pub(super) active_number: u64,
    pub(crate) state: StoreState,
    pub(crate) ledger: Ledger,
    pub(crate) next_sequence: u64,
    pub(crate) incarnation: u64,
    manifest: Manifest,
    pub(super) mirror: Mirror,
    pub(super) reserve: Reserve,
    /// Lengths of the summaries, by segment; 0 after an attempt without a result.
    pub(super) summary_lens: BTreeMap<u64, u64>,
    /// Statistics of the sealed segments that have been read or summarized.
    pub(super) usages: BTreeMap<u64, Usage>,
    pub(super) usual_segment_bytes: u64,
    /// Images that are being read.
    pub(crate) images: Vec<Arc<ImageHold<Segment>>>,
    /// Segments with damaged rows or a failed sync, and the number of damaged rows.
    pub(super) suspects: BTreeMap<u64, u64>,
    /// Segment with the newest snapshot. Recovery replays the deltas of this segment and of all later ones.
    snapshot_segment: u64,
    /// Number of rows in that snapshot.
    snapshot_parts: u32,
    /// Bytes that the rows of the active segment take, including a snapshot unless it is large.
    pub(super) active_bytes: u64,
    /// Part of `active_bytes` that the snapshot takes.
    begun_bytes: u64,
    /// Bytes that the largest recent commit took. Decays with every commit.
    large_commit: u64,
    /// Capacity of a segment file in bytes of rows, as learned from files that were full too early.
    learned_room: u64,
    /// True after a failed commit: the state in memory is ahead of the files until the whole state is written again.
    pub(super) is_ahead: bool,
    /// True if the active segment may have a successor on disk that the writer does not use. Rows written to the active
    /// segment now would count as older than the successor's snapshot.
    is_superseded: bool,
    /// True after a failed sync of the active segment. The kernel treats the unwritten pages as written, and reads do
    /// not reveal the loss. The writer leaves the segment and moves its live records to another one.
    pub(super) is_doubtful: bool,
    /// Number of failed syncs that the writer has handled.
    failed_syncs: u64,
    /// True if rows were committed after the last [`Segment::confirm_last_commit`].
    pub(super) has_unconfirmed_commit: bool,
    /// Sequence number of the last row that this writer knows to be in the active segment.
    last_checkpoint: Option<u64>,
    /// True during the last commit, which marks a clean stop.
    pub(super) is_closing: bool,
    /// Time of the next attempt to write; `None` while the disk takes writes.
    pub(super) retry_at: Option<Instant>,
    /// Time of the next attempt to reopen segments that returned errors.
    pub(super) reopen_at: Option<Instant>,
    /// Number of writes that have failed because the disk was full.
    pub(super) full_disk_errors: u64,
}

impl Stream {
    /// # Panics
    /// Panics if `recovered` has no segment. Recovery always returns one.
    pub(super) fn new(shared: Arc<Shared>, recovered: Recovered, now: Instant) -> Self {
        let Recovered { opener, segments, state, ledger, manifest, suspects, tail, .. } = recovered;
        let active = segments.last_key_value().map(|(_, segment)| Arc::clone(segment)).expect("a segment to write to");
        let active_number = active.about.number;
        let (snapshot_segment, snapshot_parts) =
            last_snapshot(&segments).map_or((0, 0), |about| (about.number, about.snapshot_rows()));
        let parts = active.about.snapshot_rows();
        // The last part is left out, because it may be almost empty.
        let begun_bytes = if opener.is_large_snapshot(parts) { 0 } else { snapshot_bytes(parts.saturating_sub(1)) };
        // A start after damage leaves older segments open. The reopening seals them.
        let unsealed = segments.range(..active_number).filter(|(_, segment)| segment.sealed_bounds().is_none());
        unsealed.for_each(|(number, _)| shared.report_broken(*number));
        *shared.segments.write() = segments;
        *shared.indexes.lock() = recovered.indexes;
        let reserve = Reserve::open(&*opener.disk, now);
        let journal = Journal::open(&opener, tail, now);
        *shared.tail.lock() = Arc::clone(&journal.tail);
        let usual_segment_bytes = shared.options.load().usual_segment_bytes();
        let last_checkpoint = active.last().ok().flatten().map(|(sequence, _)| sequence);
        let mut stream = Self {
            now,
            journal,
            shared,
            seal: opener.seal(),
            opener,
            active: Some(active),
            active_number,
            state,
            ledger,
            next_sequence: recovered.next_sequence,
            incarnation: recovered.report.incarnation,
            manifest,
            mirror: Mirror::new(recovered.last_sequence, now),
            reserve,
            summary_lens: BTreeMap::new(),
            usages: BTreeMap::new(),
            usual_segment_bytes,
            images: Vec::new(),
            suspects,
            snapshot_segment,
            snapshot_parts,
            active_bytes: begun_bytes + recovered.active_bytes,
            begun_bytes,
            large_commit: 0,
            learned_room: u64::MAX,
            is_ahead: false,
            is_superseded: false,
            is_doubtful: false,
            failed_syncs: 0,
            has_unconfirmed_commit: true,
            last_checkpoint,
            is_closing: false,
            retry_at: None,
            reopen_at: None,
            full_disk_errors: 0,
        };
        for (number, head) in recovered.summaries {
            stream.usages.insert(number, head.usage);
            stream.add_summary(number, head.directory);
        }
        stream
    }
}

/// Writing commits: a small one goes into the journal, and a large one into a segment, together with the needed rows
/// of the journal.
impl Stream {
    /// Writes a commit. With `must_sync`, the commit and all earlier ones are then durable.
    pub(super) fn write(&mut self, prepared: &mut Prepared, must_sync: bool) -> Result<(), SegmentError> {
        assert_eq!(prepared.first, self.next_sequence, "each commit follows the one before it");
        if prepared.is_empty() && !must_sync {
            return Ok(());
        }
        if self.suits_journal(prepared) {
            match self.write_to_journal(prepared, must_sync) {
                Ok(()) => return Ok(()),
                Err(error) => tracing::warn!(%error, "failed to write to journal; committing directly to segment"),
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
    pub(super) fn checkpoint(&mut self, prepared: &mut Prepared) -> Result<(), SegmentError> {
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
                Err(error) => tracing::debug!(%error, "failed to create next segment"),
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
            tracing::warn!(%error, "commit failed; reopening segment");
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
        self.add_to_index(self.active_number, &stream);
        active.append(Rows { stream: &stream, kept: &[] })
    }

    /// Adds the records among ascending rows to the index of a segment. A failed write leaves needless entries.
    pub(super) fn add_to_index(&self, number: u64, rows: &[Numbered<'_>]) {
        let mut indexes = self.shared.indexes.lock();
        let index = indexes.building(number);
        let mut places = Vec::new();
        for record in rows.chunk_by(|_, (_, row)| Kind::of(row) == Some(Kind::Chunk)) {
            message::read_places(record.iter().map(|(_, row)| *row), &mut places);
            index.add(record[0].0, record.iter().map(|(_, row)| row.len() as u64).sum(), &places);
        }
    }

    /// Starts the next segment with a checkpoint and, if one is due, a snapshot of the state, in one atomic commit.
    fn rotate(&mut self, prepared: &mut Prepared) -> Result<(), SegmentError> {
        // An oversized or doubtful segment must be replaced, even if the store exceeds its budget until
        // the old file is removed.
        let is_oversized = self.active.as_ref().is_some_and(|active| self.is_oversized(active));
        if self.free_slots() == 0 && !is_oversized && !self.is_doubtful {
            return Err(SegmentError::Bound);
        }
        let snapshot = self.is_snapshot_due().then(|| {
            self.state.note_bounds(&self.ledger);
            self.state.snapshot()
        });
        let parts = snapshot.as_ref().map(|snapshot| snapshot.len() as u32);
        let snapshot = snapshot.unwrap_or_default();
        let newest = self.shared.segments.read().keys().next_back().copied().unwrap_or(0);
        let tail = Arc::clone(&self.journal.tail);
        let tail = tail.read();
        let number = newest.max(self.active_number) + 1;
        let base = tail.first_key_value().map_or(prepared.first, |(first, _)| *first);
        let about = self.about(number, base, parts);
        if self.retry_at.is_none()
            && let Err(error) = self.active().and_then(Segment::confirm_last_commit)
        {
            tracing::debug!(%error, "failed to confirm last commit of full segment");
        }
        self.end_checkpoint(prepared);
        // A start applies the deltas to the snapshot once more. They would undo the changes of a later commit that has
        // failed, which only the snapshot has.
        let stream: Vec<_> = needed(&tail, &self.state, !self.is_ahead).chain(prepared.rows()).collect();
        let made = self.opener.make(about, &snapshot, Rows { stream: &stream, kept: &[] }, ACTIVE_CACHE_BYTES);
        self.is_superseded |= matches!(made, Err(SegmentError::Unsure(_)));
        let (segment, weight) = made?;
        self.add_to_index(number, &stream);
        let segment = Arc::new(segment);
        self.ledger.add_segment(number, base);
        self.shared.segments.write().insert(number, Arc::clone(&segment));
        self.active = Some(segment);
        // The reopening seals the previous segment.
        self.shared.report_broken(std::mem::replace(&mut self.active_number, number));
        self.reopen_at = None;
        self.unlearn_room();
        self.active_bytes = 0;
        if let Some(parts) = parts {
            (self.snapshot_segment, self.snapshot_parts) = (number, parts);
            self.mirror.follow_rotation(self.now);
            if !self.opener.is_large_snapshot(parts) {
                self.active_bytes = snapshot.iter().map(|body| row_cost(body.len())).sum();
            }
        }
        self.begun_bytes = self.active_bytes;
        self.is_superseded = false;
        self.is_doubtful = false;
        self.failed_syncs = self.shared.stats.failed_syncs.load(Ordering::Relaxed);
        self.on_checkpoint(prepared, weight);
        tracing::debug!(segment = number, base, "created segment");
        // After a failure, the next change tries again.
        let _ = self.list(&[]);
        Ok(())
    }

    /// Returns true if the next segment needs a snapshot. A large one is rewritten only after enough rows, so that
    /// snapshots remain a fixed share of all writes, however large the state is.
    fn is_snapshot_due(&self) -> bool {
        // After a failure, the deltas on disk may not add up to the state in memory.
        let has_failed = self.is_ahead || self.is_doubtful || self.is_superseded;
        let since_snapshot = self.ledger.segments().filter(|number| self.holds_state(*number));
        let row_bytes: u64 = since_snapshot.map(|number| self.ledger.weight_of(number).file_bytes).sum();
        has_failed
            || !self.opener.is_large_snapshot(self.snapshot_parts)
            || row_bytes >= snapshot_bytes(self.snapshot_parts) * ROWS_PER_LARGE_SNAPSHOT
    }

    /// Returns true if recovery needs the segment to rebuild the state. This is always true of the active segment.
    pub(super) const fn holds_state(&self, number: u64) -> bool {
        number >= self.snapshot_segment
    }

    /// Returns true if a sealed segment has no live records, and is only waiting for the next snapshot to be removed.
    pub(super) fn is_kept_for_state(&self, number: u64) -> bool {
        number != self.active_number && self.holds_state(number) && self.ledger.live(number).records == 0
    }

    /// Returns true if a segment has a large snapshot that a newer one has replaced.
    pub(super) fn has_obsolete_large_snapshot(&self, number: u64) -> bool {
        let is_large = |segment: &Arc<Segment>| self.opener.is_large_snapshot(segment.about.snapshot_rows());
        !self.holds_state(number) && self.shared.segments.read().get(&number).is_some_and(is_large)
    }

    /// Returns the description of a file whose snapshot has `parts` rows.
    pub(super) fn about(&self, number: u64, base: u64, parts: Option<u32>) -> About {
        About {
            salt: self.opener.salt,
            number,
            base,
            parts,
            incarnation: self.incarnation,
            next_queue: self.shared.next_queue().max(self.state.next_id()),
            damaged: self.suspects.values().sum(),
        }
    }

    /// Starts the next segment without a commit of the owner.
    pub(super) fn begin_next(&mut self) -> Result<(), SegmentError> {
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

    pub(super) fn active(&self) -> Result<&Segment, SegmentError> {
        self.active.as_deref().ok_or_else(|| SegmentError::Io("segment is not open".to_owned()))
    }

    /// Syncs the journal. A record may be dead only because a commit without a sync has replaced it.
    pub(super) fn sync_releases(&mut self) -> std::io::Result<()> {
        // After a failure, a checkpoint takes the place of the sync.
        self.journal.sync().inspect_err(|_| self.journal.sync_at = Some(self.now))
    }

    /// Returns true if the state in memory is durable, and the disk has room for a copy of it.
    pub(super) const fn may_write_mirror(&self) -> bool {
        self.journal.sync_at.is_none() && !self.is_ahead && !self.reserve.lacks_room()
    }

    pub(super) fn write_mirror(&mut self) {
        assert!(self.may_write_mirror(), "the copy is never ahead of the other files");
        let about = self.about(self.active_number, self.next_sequence, None);
        self.mirror.write(&self.opener, &self.state, &about, self.now);
    }
}

/// Capacity of the active segment.
impl Stream {
    /// Returns the most bytes that a checkpoint takes in a segment.
    fn journal_cost(&self) -> u64 {
        self.ledger.journaled_cost() + self.journal.deltas_cost
    }

    /// Returns the size of the active segment's rows after a checkpoint, in bytes.
    pub(super) fn stream_bytes(&self) -> u64 {
        self.active_bytes + self.journal_cost()
    }

    /// Returns the bytes of rows at which the writer leaves the active segment. That is long before the segment is
    /// full, if the budget has room for another one, so that a start has little to read.
    pub(super) fn leave_at(&self) -> u64 {
        if self.free_slots() <= SEGMENTS_RESERVED {
            return self.rotate_at();
        }
        let for_snapshot = self.begun_bytes * ROWS_PER_SNAPSHOT_MIN;
        room_of(self.usual_segment_bytes).max(for_snapshot).min(self.rotate_at())
    }

    /// Returns the bytes of rows at which the active segment is full.
    pub(super) fn rotate_at(&self) -> u64 {
        let room = room_of(self.opener.len_max);
        // A segment that its snapshot alone could fill would be replaced by every commit.
        let learned_room = self.learned_room.max(2 * self.begun_bytes);
        // Without a free slot for the next segment, the writer fills the file as far as possible.
        if self.free_slots() == 0 { room } else { room.min(learned_room) }
    }

    /// Lowers the assumed capacity of a segment after a file was full earlier than its row sizes predicted: large rows
    /// leave gaps. The writer then leaves later segments in time, and no commit has to fail first. This matters most
    /// when no further segment is free.
    pub(super) fn learn_room(&mut self) {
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

/// The disk budget and its high watermark.
impl Stream {
    /// Withdraws messages for which the budget has no room, before anything is written. Changes stay, because they may
    /// free space.
    pub(super) fn refuse(&mut self, drafts: &mut [Draft]) -> bool {
        let cost: u64 = drafts.iter().map(Draft::cost).sum();
        let changes_len: usize = drafts.iter().map(|draft| draft.changes_len).sum();
        if changes_len as u64 > self.shared.options.load().draft_cost_max() {
            tracing::error!(size_bytes = changes_len, "changes exceed the maximum commit size; rejecting them");
            self.shared.set_error(DiskError::TooLarge);
            drafts.iter_mut().for_each(Draft::refuse);
            return true;
        }
        self.large_commit = (self.large_commit / 16 * 15).max(cost);
        if cost == 0 {
            return false;
        }
        let is_too_large = cost > self.shared.options.load().draft_cost_max();
        let needs_next = self.stream_bytes() + cost > self.rotate_at();
        if needs_next {
            self.drop_dead();
        }
        // Messages that were admitted before the disk was full would use up the reserve.
        let has_no_room = self.reserve.lacks_room() || (needs_next && self.free_slots() <= SEGMENTS_RESERVED);
        let is_refused = is_too_large || has_no_room;
        if is_refused {
            tracing::warn!(size_bytes = cost, is_too_large, "not enough storage space; rejecting messages");
            self.shared.set_error(match (is_too_large, self.reserve.lacks_room()) {
                (true, _) => DiskError::TooLarge,
                (false, true) => DiskError::Full,
                (false, false) => DiskError::LimitReached,
            });
            drafts.iter_mut().for_each(Draft::refuse_messages);
        }
        is_refused
    }

    /// Returns the number of further segments of the maximum length that fit into the budget.
    pub(super) fn free_slots(&self) -> u64 {
        self.free_bytes() / self.opener.len_max
    }

    /// Returns the bytes of the budget that no segment takes. A segment of an earlier, larger budget does not count if
    /// evictions are allowed, because its messages need the room to move. Neither does a segment that is only kept for
    /// the state, because no eviction could free it.
    fn free_bytes(&self) -> u64 {
        let options = self.shared.options.load();
        let segments = self.shared.segments.read();
        let closed = self.shared.broken.lock().iter().filter(|number| !segments.contains_key(number)).count();
        let counted = segments.values().filter(|segment| !(options.evicts && self.is_oversized(segment)));
        let counted = counted.filter(|segment| !self.is_kept_for_state(segment.about.number));
        // Half of the reserved segment is enough for the summaries, unless they have long indexes.
        let of_summaries = self.summary_lens.values().sum::<u64>().saturating_sub(self.opener.len_max / 2);
        let used = counted.map(|segment| self.charge(segment)).sum::<u64>() + of_summaries;
        (options.slots() * self.opener.len_max).saturating_sub(used + closed as u64 * self.usual_segment_bytes)
    }

    /// Returns the bytes of the budget that a segment takes. The active one may still grow.
    pub(super) fn charge(&self, segment: &Segment) -> u64 {
        let least =
            if segment.about.number == self.active_number { self.opener.len_max } else { self.usual_segment_bytes };
        least.max(self.counted_len(segment))
    }

    /// Returns the length of a segment without a large snapshot.
    fn counted_len(&self, segment: &Segment) -> u64 {
        // A salvaged segment has lost its description, so it may have had a large snapshot.
        let may_be_extended = segment.is_salvaged() || self.opener.is_large_snapshot(segment.about.snapshot_rows());
        if may_be_extended && segment.len() > self.opener.len_max {
            self.ledger.weight_of(segment.about.number).file_bytes
        } else {
            segment.len()
        }
    }

    /// Returns true if the segment was created under a larger budget.
    pub(super) fn is_oversized(&self, segment: &Segment) -> bool {
        !segment.is_salvaged() && self.counted_len(segment) > self.opener.len_max
    }

    pub(super) fn has_oversized(&self) -> bool {
        self.shared.segments.read().values().any(|segment| self.is_oversized(segment))
    }

    /// Returns true if the live records take at most the segment's size divided by `share`.
    pub(super) fn is_emptier_than(&self, number: u64, share: u64) -> bool {
        self.ledger.cost(number) <= self.size_of(number) / share
    }

    /// Returns true if a segment would be cleaned at any time, given the total length of its live records.
    pub(super) fn is_sparse_with(&self, number: u64, live_bytes: u64) -> bool {
        self.ledger.weight_of(number).file_bytes_of(live_bytes) <= self.size_of(number) / SPARSE_SHARE
    }

    fn size_of(&self, number: u64) -> u64 {
        self.ledger.weight_of(number).file_bytes.clamp(self.usual_segment_bytes, self.opener.len_max)
    }

    /// Returns the share of a segment's file that dead rows take, in bytes of the budget; 0 if it is too small to be
    /// worth compacting. Unused space does not count, because the new segment would have some too.
    pub(super) fn garbage_in(&self, number: u64) -> u64 {
        let file_bytes = self.ledger.weight_of(number).file_bytes;
        let dead_bytes = file_bytes.saturating_sub(self.ledger.cost(number));
        let garbage = scaled(dead_bytes, self.opener.len_max, room_of(self.opener.len_max));
        if garbage >= self.size_of(number) / GARBAGE_SHARE { garbage } else { 0 }
    }

    /// Returns true at the high watermark of the budget: one segment is left for messages, or two if a few large
    /// commits can fill a segment.
    pub(super) fn is_pressed(&self) -> bool {
        self.missing_bytes() > 0
    }

    /// Returns the bytes to free until the store is below the high watermark.
    pub(super) fn missing_bytes(&self) -> u64 {
        let missing = (self.wanted_slots() * self.opener.len_max).saturating_sub(self.free_bytes());
        missing.max(u64::from(self.has_oversized() && self.oversized_excess() > 0))
    }

    /// Returns the bytes of the budget that an eviction must free. Of an oversized segment, that is the excess and one
    /// more segment, because moved records do not fill their new segments to the last byte.
    pub(super) fn bytes_to_evict(&self) -> u64 {
        let excess = if self.has_oversized() { self.oversized_excess() } else { 0 };
        if excess > 0 { excess + self.rotate_at() } else { self.missing_bytes().max(1) }
    }

    /// Returns the number of slots that are free just below the high watermark.
    fn wanted_slots(&self) -> u64 {
        let fills_fast = self.large_commit > self.rotate_at() / 4;
        SEGMENTS_RESERVED + 2 + u64::from(fills_fast)
    }

    /// Returns the live bytes in oversized segments that have no room below the high watermark. Only these have to be
    /// evicted: cleaning moves the others.
    pub(super) fn oversized_excess(&self) -> u64 {
        let spare_slots = self.free_slots().saturating_sub(self.wanted_slots());
        let room = spare_slots * self.rotate_at() + self.rotate_at().saturating_sub(self.active_bytes);
        let segments = self.shared.segments.read();
        let oversized = segments.iter().filter(|(_, segment)| self.is_oversized(segment));
        oversized.map(|(number, _)| self.ledger.cost(*number)).sum::<u64>().saturating_sub(room)
    }

    /// Starts a new segment if the active one is larger than the present budget allows. An active segment is never
    /// removed, so the large file would stay forever.
    pub(super) fn leave_oversized(&mut self) {
        let is_oversized = self.active.as_ref().is_some_and(|active| self.is_oversized(active));
        if is_oversized && self.retry_at.is_none() {
            let budget_bytes = self.shared.options.load().budget_bytes;
            match self.begin_next() {
                Ok(()) => {
                    tracing::warn!(
                        limit_bytes = budget_bytes,
                        "segments are too large for the disk limit; compacting or evicting their contents"
                    );
                }
                Err(error) => tracing::debug!(%error, "failed to create next segment"), // the next commit retries
            }
        }
    }

    /// On a full disk, starts a new segment after each share of the reserve. Only a segment that was left can be
    /// removed, whether it holds a backlog or outdated changes.
    pub(super) fn leave_on_full_disk(&mut self) {
        let has_grown = self.active_bytes > self.begun_bytes + RESERVE_SHARE_BYTES;
        if !(has_grown && self.reserve.lacks_room() && self.retry_at.is_none()) {
            return;
        }
        match self.begin_next() {
            Ok(()) | Err(SegmentError::Bound) => {} // without a free slot, another segment has to go first
            Err(error) => self.fail(&error),
        }
    }

    /// Returns true while publishers wait for an eviction or a compaction.
    pub(super) fn is_making_room(&self) -> bool {
        self.shared.is_making_room.load(Ordering::Acquire)
    }
}

/// Removal of segments.
impl Stream {
    /// Removes all segments without live records.
    pub(super) fn drop_dead(&mut self) {
        let segments = self.shared.segments.read();
        let is_dead = |number: &u64| !self.holds_state(*number) && self.ledger.live(*number).records == 0;
        let dead: Vec<u64> = segments.keys().copied().filter(is_dead).collect();
        drop(segments);
        self.drop_segments(&dead);
    }

    /// Writes the manifest with all segments except those in `without`.
    fn list(&mut self, without: &[u64]) -> std::io::Result<()> {
        let numbers: Vec<u64> = self.ledger.segments().filter(|number| !without.contains(number)).collect();
        self.manifest.write(&*self.opener.disk, self.opener.salt, &numbers, self.next_sequence)
    }

    pub(super) fn drop_segments(&mut self, numbers: &[u64]) {
        if numbers.is_empty() || (self.is_ahead && self.active.is_none()) {
            return; // the deltas in these segments may be needed to rebuild the state
        }
        if let Err(error) = self.sync_releases() {
            tracing::warn!(segments = ?numbers, %error, "failed to sync journal; keeping obsolete segments");
            return;
        }
        // Update the manifest first: a listed segment without a file counts as missing.
        if let Err(error) = self.list(numbers) {
            tracing::warn!(segments = ?numbers, %error, "failed to write manifest; keeping obsolete segments");
            return;
        }
        for number in numbers {
            assert!(!self.holds_state(*number), "a segment that recovery needs is never removed");
            self.shared.removed_segments.fetch_add(1, Ordering::Release);
            let removed = self.shared.segments.write().remove(number);
            removed.into_iter().for_each(|segment| self.hand_to_images(&segment));
            self.shared.broken.lock().remove(number);
            self.shared.symptoms.lock().remove(number);
            self.suspects.remove(number);
            self.ledger.remove_segment(*number);
            self.usages.remove(number);
            self.shared.indexes.lock().in_memory.remove(number);
            self.remove_summary(*number);
            match self.opener.disk.remove(&name_of(*number)) {
                Ok(()) => tracing::debug!(segment = number, "removed segment"),
                Err(error) => tracing::warn!(segment = number, %error, "failed to remove obsolete segment"),
            }
        }
        self.reserve.room_was_made(self.now);
        if let Err(error) = self.opener.disk.sync() {
            tracing::warn!(%error, "failed to sync data directory; obsolete segments may reappear after a crash");
        }
    }

    /// Records that a segment has a summary, whose index the loader may use.
    pub(super) fn add_summary(&mut self, number: u64, directory: Directory) {
        self.summary_lens.insert(number, directory.end());
        let mut indexes = self.shared.indexes.lock();
        indexes.in_memory.remove(&number);
        indexes.stored.insert(number, directory);
    }

    /// Removes the summary of a segment, so that a start reads the segment itself.
    pub(super) fn remove_summary(&mut self, number: u64) {
        self.shared.indexes.lock().stored.remove(&number);
        // Without a sync: a summary that is there again after a power cut is still true.
        if self.summary_lens.remove(&number).is_some_and(|len| len > 0)
            && let Err(error) = self.opener.disk.remove(&summary::name_of(number))
        {
            tracing::debug!(segment = number, %error, "failed to remove segment summary");
        }
    }

    /// Keeps a removed segment open for the images that have not read it.
    fn hand_to_images(&self, segment: &Arc<Segment>) {
        for hold in &self.images {
            let mut held = hold.held.lock();
            if held.unread.contains(&segment.about.number) {
                segment.pin();
                held.removed.insert(segment.about.number, Arc::clone(segment));
            }
        }
    }

    /// Abandons the images whose removed files exceed the disk limit, or take room on a full disk.
    pub(super) fn limit_images(&mut self) {
        self.images.retain(|hold| hold.held.lock().abandoned.is_none());
        if self.images.is_empty() {
            return;
        }
        let mut removed = BTreeMap::new();
        for hold in &self.images {
            removed.extend(hold.held.lock().removed.iter().map(|(number, segment)| (*number, self.charge(segment))));
        }
        let is_disk_full = self.reserve.lacks_room();
        if !is_disk_full && removed.values().sum::<u64>() <= self.free_bytes() {
            return;
        }
        let names = is_disk_full.then(|| self.opener.disk.list().ok()).flatten();
        let is_deleted = |name: &String| names.as_ref().is_some_and(|names| !names.contains(name));
        for hold in &self.images {
            let held = hold.held.lock();
            let takes_room = !held.removed.is_empty() || held.log_files.keys().any(is_deleted);
            drop(held);
            if takes_room {
                hold.abandon(NO_ROOM);
            }
        }
    }

    /// Returns the end of the pause that an image has asked for; `None` if the writer may go on.
    pub(super) fn pause_for_images(&self) -> Option<Instant> {
        let paused_until = |hold: &Arc<ImageHold<Segment>>| {
            let mut held = hold.held.lock();
            held.paused_until.take_if(|until| self.now >= *until);
            held.paused_until
        };
        self.images.iter().filter_map(paused_until).max()
    }

    /// Returns false if the segment was removed.
    pub(super) fn has_segment(&self, number: u64) -> bool {
        self.ledger.segments().any(|known| known == number)
    }
}

/// Failures of the disk: reopens files, and retries until the disk takes writes.
impl Stream {
    pub(super) fn fail(&mut self, error: &SegmentError) {
        self.is_ahead = true;
        self.mirror.renew(self.now);
        // The next checkpoint may be far off, and the journal needs no free space. If the sync fails too, that
        // checkpoint makes up for it.
        let _ = self.journal.sync();
        self.look_at_syncs();
        let was_given_up = self.reserve.lacks_room();
        if matches!(error, SegmentError::DiskFull) {
            self.reserve.give_up(&*self.opener.disk, self.now);
            self.full_disk_errors += 1;
        }
        self.retry_at = Some(self.now + RETRY_PAUSE);
        self.shared.set_error(DiskError::of(error));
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

    pub(super) fn recover(&mut self) {
        self.retry_at = None;
        self.look_at_health();
        if self.reserve.lacks_room() {
            tracing::debug!("disk has space for cleanup but not yet for new messages");
        } else {
            tracing::info!("disk is writable again");
        }
    }

    /// Updates the health of the store, which decides whether messages are accepted. Tries to create a missing reserve
    /// first, because the store accepts no messages while the disk has no room for it.
    pub(super) fn look_at_health(&mut self) {
        self.reserve.refill(&*self.opener.disk, self.now);
        if !self.reserve.lacks_room() {
            self.journal.make(&self.opener, self.now);
        }
        let is_used_up = self.free_slots() <= SEGMENTS_RESERVED
            && self.stream_bytes() > self.rotate_at() / 6 * 5
            && !self.is_making_room();
        self.shared.set_health(match (self.reserve.lacks_room(), is_used_up) {
            (true, _) => Health::DiskFull,
            (false, true) => Health::BudgetUsedUp,
            (false, false) => Health::Well,
        });
    }

    /// Returns true if the active segment is doubtful after a failed sync.
    fn look_at_syncs(&mut self) -> bool {
        let failed = self.shared.stats.failed_syncs.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.failed_syncs, failed) < failed && !self.is_doubtful {
            self.is_doubtful = true;
            tracing::warn!(segment = self.active_number, "failed to sync segment; moving live data to a new segment");
            self.suspects.entry(self.active_number).or_default();
        }
        self.is_doubtful
    }

    /// Reopens the active segment. After an error, redb's handle is useless.
    pub(super) fn reopen(&mut self) -> Result<(), SegmentError> {
        self.active = None;
        self.open_anew(self.active_number)
    }

    /// Closes a segment until it is reopened or repaired.
    pub(super) fn close_segment(&self, number: u64) {
        // Mark the segment as broken first: a concurrent reader must not treat its messages as lost.
        self.shared.broken.lock().insert(number);
        let old = self.shared.segments.write().remove(&number);
        if let Some(old) = old {
            close(old);
        }
    }

    /// Reopens a segment. Schedules another attempt if the segment does not open.
    pub(super) fn open_anew(&mut self, number: u64) -> Result<(), SegmentError> {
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

    /// Keeps the time that an attempt to recover took out of the pauses between attempts. Attempts go before commits.
    /// On a slow disk one of them would otherwise always be due, and the acknowledgements that make room would starve.
    pub(super) fn postpone_attempts(&mut self, took: Duration) {
        self.retry_at = self.retry_at.map(|at| at + took);
        self.reopen_at = self.reopen_at.map(|at| at + took);
    }
}

/// Returns the rows of the journal for a checkpoint. Messages already released never reach a segment.
fn needed<'r>(tail: &'r RowMap, state: &'r StoreState, with_deltas: bool) -> impl Iterator<Item = Numbered<'r>> {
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

/// Opens the active segment for writing, unless it lacks the row of the last checkpoint.
///
/// redb takes a last commit with a bad page for an interrupted one. It would roll the whole commit back, and reuse its
/// sound pages. The file is therefore opened for reading first.
fn open_with_last_checkpoint(opener: &Opener, number: u64, checkpoint: Option<u64>) -> Result<Segment, SegmentError> {
    let last = opener.open_to_read(number)?.last()?.map(|(sequence, _)| sequence);
    if last < checkpoint {
        return Err(SegmentError::Failed("last commit in segment is corrupt".to_owned()));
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
