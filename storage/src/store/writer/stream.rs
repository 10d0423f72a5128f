//! The on-disk record stream: the journal and the segments, and the state that they hold.
//!
//! The stream writes commits, creates and removes segments, tracks the disk budget, and recovers from disk failures.
//! The writer and its tasks decide when each of these happens.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use crate::{
    commit::{
        draft::{Draft, Patience},
        prepared::PreparedCommit,
    },
    files::{
        journal::{Journal, RowMap},
        manifest::Manifest,
        mirror::Mirror,
        queue_index::IndexDirectory,
        reserve::Reserve,
        segment::{
            CommitRows, Segment, SegmentError, SegmentHeader, SegmentOpener, name_of, row_capacity, snapshot_bytes,
        },
        summary,
        usage::SegmentUsage,
    },
    format::{
        block::RowSizes,
        cost::{row_cost, scaled},
        message,
        record::{NumberedRow, RowKind, RowSeal},
    },
    limits::{
        ACTIVE_CACHE_BYTES, CHECKPOINT_BYTES, GARBAGE_SHARE, JOURNAL_COMMIT_BYTES_MAX, RESERVE_SHARE_BYTES,
        RETRY_PAUSE, ROWS_PER_LARGE_SNAPSHOT, ROWS_PER_SNAPSHOT_MIN, SEGMENTS_RESERVED, SPARSE_SHARE,
    },
    recover::{RecoveredStore, last_snapshot},
    state::{StoreState, is_wanted, ledger::Ledger},
    stats::Cause,
    store::{
        error::DiskError,
        image_hold::ImageHold,
        shared::{SharedState, StoreHealth},
    },
};

/// Maximum attempts to write one commit.
const ATTEMPTS: usize = 3;

/// Maximum consecutive attempts to open a segment. A card can fail individual reads or writes.
const REOPENINGS: usize = 10;

/// Maximum number of times that the writer pauses for a segment's reader, and the length of each pause.
const READER_PAUSES: usize = 2000;

const READER_PAUSE: Duration = Duration::from_millis(1);

const BACKUP_ABORTED: &str = "backup aborted to free disk space held by segments that it had not read yet (hint: use a \
                       faster connection, retry when there is less traffic, or raise the disk limit)";

/// The writer's view of a running store's files.
pub(crate) struct WriteStream {
    /// Time of the current step.
    pub(crate) now: Instant,
    pub(crate) journal: Journal,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) opener: SegmentOpener,
    pub(crate) seal: RowSeal,
    /// The active segment, or `None` while its file can't be opened.
    pub(super) active: Option<Arc<Segment>>,
    pub(super) active_number: u64,
    pub(crate) state: StoreState,
    pub(crate) ledger: Ledger,
    pub(crate) next_sequence: u64,
    pub(crate) incarnation: u64,
    manifest: Manifest,
    pub(super) mirror: Mirror,
    pub(super) reserve: Reserve,
    /// Summary lengths by segment, or 0 if an attempt didn't produce one.
    pub(super) summary_lens: BTreeMap<u64, u64>,
    /// Statistics for the sealed segments that have been read or summarized.
    pub(super) usages: BTreeMap<u64, SegmentUsage>,
    pub(super) usual_segment_bytes: u64,
    /// Images that are being read.
    pub(crate) images: Vec<Arc<ImageHold<Segment>>>,
    /// Segments with corrupt rows or a failed sync, and their corrupt row counts.
    pub(super) suspects: BTreeMap<u64, u64>,
    /// The segment with the newest snapshot. Recovery replays the deltas from this segment onward.
    snapshot_segment: u64,
    /// Number of rows in that snapshot.
    snapshot_parts: u32,
    /// Space used by the active segment's rows in bytes, including its snapshot unless that is large.
    pub(super) active_bytes: u64,
    /// The portion of `active_bytes` used by the snapshot.
    begun_bytes: u64,
    /// Size of the largest recent commit in bytes. Decays with every commit.
    large_commit: u64,
    /// A segment file's capacity in row bytes, as learned from files that filled up early.
    learned_capacity: u64,
    /// Set after a failed commit, when the in-memory state is ahead of the files, until the whole state is rewritten.
    pub(super) is_ahead: bool,
    /// True if the active segment may have a successor on disk that the writer does not use. Rows written to the active
    /// segment now would count as older than the successor's snapshot.
    is_superseded: bool,
    /// Set after a failed sync of the active segment. The kernel marks the unwritten pages as clean, and reads don't
    /// reveal the loss. The writer abandons the segment and moves its live records to another one.
    pub(super) is_doubtful: bool,
    /// Number of failed syncs that the writer has handled.
    failed_syncs: u64,
    /// True if rows were committed after the last [`Segment::confirm_last_commit`].
    pub(super) has_unconfirmed_commit: bool,
    /// Sequence number of the last row that this writer knows to be in the active segment.
    last_checkpoint: Option<u64>,
    /// True during the final commit, which marks a clean shutdown.
    pub(super) is_closing: bool,
    /// Time of the next write attempt, or `None` while the disk is writable.
    pub(super) retry_at: Option<Instant>,
    /// Time of the next attempt to reopen segments that returned errors.
    pub(super) reopen_at: Option<Instant>,
    /// Number of writes that failed because the disk was full.
    pub(super) full_disk_errors: u64,
}

impl WriteStream {
    /// # Panics
    /// Panics if `recovered` has no segment. Recovery always returns one.
    pub(super) fn new(shared: Arc<SharedState>, recovered: RecoveredStore, now: Instant) -> Self {
        let RecoveredStore { opener, segments, state, ledger, manifest, suspects, tail, .. } = recovered;
        let active = segments
            .last_key_value()
            .map(|(_, segment)| Arc::clone(segment))
            .expect("recovery leaves at least one segment");
        let active_number = active.about.number;
        let (snapshot_segment, snapshot_parts) =
            last_snapshot(&segments).map_or((0, 0), |about| (about.number, about.snapshot_rows()));
        let parts = active.about.snapshot_rows();
        // Exclude the last part, because it may be almost empty.
        let begun_bytes = if opener.is_large_snapshot(parts) { 0 } else { snapshot_bytes(parts.saturating_sub(1)) };
        // A startup after corruption leaves older segments open. Reopening them seals them.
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
            learned_capacity: u64::MAX,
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

/// Writing commits. A small one goes to the journal. A large one goes to a segment, along with the journal rows that
/// are still needed.
impl WriteStream {
    /// Writes a commit. If `must_sync` is set, it and all earlier commits are durable afterward.
    pub(super) fn write(&mut self, prepared: &mut PreparedCommit, must_sync: bool) -> Result<(), SegmentError> {
        assert_eq!(prepared.first, self.next_sequence, "commits must be consecutive");
        if prepared.is_empty() && !must_sync {
            return Ok(());
        }
        if self.should_use_journal(prepared) {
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

    fn should_use_journal(&self, prepared: &PreparedCommit) -> bool {
        let is_small = prepared.cost <= JOURNAL_COMMIT_BYTES_MAX;
        let is_below_watermark = self.journal_cost() + prepared.cost <= CHECKPOINT_BYTES;
        // On a full disk, what is left of the reserve may not fit another checkpoint.
        let has_capacity =
            !self.reserve.is_disk_full() && self.stream_bytes() + prepared.cost <= self.early_rotation_bytes();
        let may_append = is_small && is_below_watermark && has_capacity && self.journal.takes(prepared);
        // After a failure, the whole state must be written.
        !self.is_ahead && (may_append || prepared.is_empty())
    }

    fn write_to_journal(&mut self, prepared: &mut PreparedCommit, must_sync: bool) -> std::io::Result<()> {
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

    /// Atomically writes the journal rows that are still needed, and a commit's rows, to a segment.
    pub(super) fn checkpoint(&mut self, prepared: &mut PreparedCommit) -> Result<(), SegmentError> {
        let written = self.write_to_segment(prepared);
        self.next_sequence = prepared.next;
        written
    }

    fn write_to_segment(&mut self, prepared: &mut PreparedCommit) -> Result<(), SegmentError> {
        let is_full = self.stream_bytes() + prepared.cost > self.early_rotation_bytes();
        if self.is_ahead || is_full || self.is_doubtful {
            self.remove_dead_segments();
            match self.rotate(prepared) {
                Ok(()) => return Ok(()),
                Err(error)
                    if self.is_superseded
                        || self.is_doubtful
                        || (self.is_ahead && !matches!(error, SegmentError::Bound)) =>
                {
                    return Err(error);
                }
                // Keep using the active segment while its file has space.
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
                self.lower_capacity_estimate();
                self.reopen()?;
                self.remove_dead_segments();
                return self.rotate(prepared);
            }
            tracing::warn!(%error, "commit failed; reopening segment");
            if matches!(error, SegmentError::DiskFull) {
                self.remove_dead_segments();
            }
            if matches!(error, SegmentError::Failed(_)) {
                self.shared.report_error(self.active_number, &error);
                self.is_doubtful = true;
            }
            if self.check_failed_syncs() {
                return self.rotate(prepared);
            }
            self.reopen()?;
            // A commit may have become durable even though it returned an error.
            if self.active()?.last()?.is_some_and(|(last, _)| last + 1 >= prepared.next) {
                let at_most = self.journal_cost() + prepared.cost;
                break RowSizes { row_bytes: at_most, file_bytes: at_most };
            }
            if attempts == ATTEMPTS {
                return Err(error);
            }
        };
        self.on_checkpoint(prepared, weight);
        Ok(())
    }

    /// Adds a checkpoint's last row.
    fn end_checkpoint(&self, prepared: &mut PreparedCommit) {
        prepared.add_row(self.checkpoint_kind(), &[], self.seal);
    }

    /// Returns the kind for a checkpoint's last row, which tells the next startup whether to expect a journal.
    const fn checkpoint_kind(&self) -> RowKind {
        match (self.is_closing, self.journal.exists()) {
            (true, _) => RowKind::Clean,
            (false, true) => RowKind::Checkpoint,
            (false, false) => RowKind::Commit,
        }
    }

    fn append(&self, prepared: &PreparedCommit) -> Result<RowSizes, SegmentError> {
        let active = self.active()?;
        let tail = self.journal.tail.read();
        // A failed checkpoint may still have reached the file.
        let present = if tail.is_empty() { None } else { active.last()?.map(|(last, _)| last) };
        let needed = needed(&tail, &self.state, true).filter(|(sequence, _)| Some(*sequence) > present);
        let stream: Vec<_> = needed.chain(prepared.rows()).collect();
        self.add_to_index(self.active_number, &stream);
        active.append(CommitRows { stream: &stream, kept: &[] })
    }

    /// Adds the records in ascending `rows` to a segment's index. A failed write leaves spurious entries behind.
    pub(super) fn add_to_index(&self, number: u64, rows: &[NumberedRow<'_>]) {
        let mut indexes = self.shared.indexes.lock();
        let index = indexes.building(number);
        let mut places = Vec::new();
        for record in rows.chunk_by(|_, (_, row)| RowKind::of(row) == Some(RowKind::Chunk)) {
            message::read_destinations(record.iter().map(|(_, row)| *row), &mut places);
            index.add(record[0].0, record.iter().map(|(_, row)| row.len() as u64).sum(), &places);
        }
    }

    /// Starts the next segment with a checkpoint and, if one is due, a snapshot of the state, in one atomic commit.
    fn rotate(&mut self, prepared: &mut PreparedCommit) -> Result<(), SegmentError> {
        // An oversized or suspect segment must be replaced, even if the store exceeds its budget until the old file is
        // removed.
        let is_oversized = self.active.as_ref().is_some_and(|active| self.is_oversized(active));
        if self.free_slots() == 0 && !is_oversized && !self.is_doubtful {
            return Err(SegmentError::Bound);
        }
        let snapshot = self.is_snapshot_due().then(|| {
            self.state.record_bounds(&self.ledger);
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
        // Startup reapplies the deltas on top of the snapshot. They would undo the changes of a later, failed commit,
        // which exist only in the snapshot.
        let stream: Vec<_> = needed(&tail, &self.state, !self.is_ahead).chain(prepared.rows()).collect();
        let created = self.opener.make(about, &snapshot, CommitRows { stream: &stream, kept: &[] }, ACTIVE_CACHE_BYTES);
        self.is_superseded |= matches!(created, Err(SegmentError::Unsure(_)));
        let (segment, weight) = created?;
        self.add_to_index(number, &stream);
        let segment = Arc::new(segment);
        self.ledger.add_segment(number, base);
        self.shared.segments.write().insert(number, Arc::clone(&segment));
        self.active = Some(segment);
        // Reopening the previous segment seals it.
        self.shared.report_broken(std::mem::replace(&mut self.active_number, number));
        self.reopen_at = None;
        self.raise_capacity_estimate();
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
        // If this fails, the next change retries.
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

    /// Returns true if recovery needs the segment to rebuild the state. Always true for the active segment.
    pub(super) const fn holds_state(&self, number: u64) -> bool {
        number >= self.snapshot_segment
    }

    /// Returns true if a sealed segment has no live records, and can be removed after the next snapshot.
    pub(super) fn is_kept_for_state(&self, number: u64) -> bool {
        number != self.active_number && self.holds_state(number) && self.ledger.live(number).records == 0
    }

    /// Returns true if a segment has a large snapshot that a newer one has replaced.
    pub(super) fn has_obsolete_large_snapshot(&self, number: u64) -> bool {
        let is_large = |segment: &Arc<Segment>| self.opener.is_large_snapshot(segment.about.snapshot_rows());
        !self.holds_state(number) && self.shared.segments.read().get(&number).is_some_and(is_large)
    }

    /// Builds the description for a segment whose snapshot has `parts` rows.
    pub(super) fn about(&self, number: u64, base: u64, parts: Option<u32>) -> SegmentHeader {
        SegmentHeader {
            salt: self.opener.salt,
            number,
            base,
            parts,
            incarnation: self.incarnation,
            next_queue: self.shared.next_queue().max(self.state.next_id()),
            damaged: self.suspects.values().sum(),
        }
    }

    /// Starts the next segment without a commit from the owner.
    pub(super) fn start_next_segment(&mut self) -> Result<(), SegmentError> {
        let mut nothing = PreparedCommit::empty(self.next_sequence);
        let rotated = self.rotate(&mut nothing);
        self.next_sequence = nothing.next;
        rotated
    }

    fn on_checkpoint(&mut self, prepared: &PreparedCommit, weight: RowSizes) {
        self.active_bytes += weight.file_bytes;
        self.ledger.add_row_sizes(self.active_number, weight);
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

    /// Syncs the journal, since a record may only be dead because an unsynced commit replaced it.
    pub(super) fn sync_releases(&mut self) -> std::io::Result<()> {
        // If this fails, a checkpoint replaces the sync.
        self.journal.sync().inspect_err(|_| self.journal.sync_at = Some(self.now))
    }

    /// Returns true if the in-memory state is durable and the disk has space for a copy of it.
    pub(super) const fn may_write_mirror(&self) -> bool {
        self.journal.sync_at.is_none() && !self.is_ahead && !self.reserve.is_disk_full()
    }

    pub(super) fn write_mirror(&mut self) {
        assert!(self.may_write_mirror(), "the mirror must never be ahead of the other files");
        let about = self.about(self.active_number, self.next_sequence, None);
        self.mirror.write(&self.opener, &self.state, &about, self.now);
    }
}

/// Capacity of the active segment.
impl WriteStream {
    /// Returns an upper bound on the segment space that a checkpoint would use, in bytes.
    fn journal_cost(&self) -> u64 {
        self.ledger.journaled_cost() + self.journal.deltas_cost
    }

    /// Returns the size of the active segment's rows after a checkpoint, in bytes.
    pub(super) fn stream_bytes(&self) -> u64 {
        self.active_bytes + self.journal_cost()
    }

    /// Returns the total row size at which the writer moves on from the active segment. If the budget has space for
    /// another segment, this is long before it is full, so that startup has little to read.
    pub(super) fn early_rotation_bytes(&self) -> u64 {
        if self.free_slots() <= SEGMENTS_RESERVED {
            return self.rotate_at();
        }
        let for_snapshot = self.begun_bytes * ROWS_PER_SNAPSHOT_MIN;
        row_capacity(self.usual_segment_bytes).max(for_snapshot).min(self.rotate_at())
    }

    /// Returns the total row size at which the active segment is full.
    pub(super) fn rotate_at(&self) -> u64 {
        let space = row_capacity(self.opener.len_max);
        // If the snapshot alone could fill a segment, every commit would trigger a rotation.
        let learned_capacity = self.learned_capacity.max(2 * self.begun_bytes);
        // If there is no free slot for the next segment, fill the file as far as possible.
        if self.free_slots() == 0 { space } else { space.min(learned_capacity) }
    }

    /// Lowers the assumed segment capacity after a file filled up earlier than its row sizes predicted, which happens
    /// because large rows leave gaps. The writer then rotates later segments in time, without a commit having to fail
    /// first. This matters most when no more segments are free.
    pub(super) fn lower_capacity_estimate(&mut self) {
        let least = self.opener.len_max / 4;
        self.learned_capacity = (self.active_bytes / 20 * 19).max(least).min(self.learned_capacity);
    }

    /// Raises the assumed capacity again, because rows may have become smaller. Only done while enough segments are
    /// free to absorb a wrong guess.
    fn raise_capacity_estimate(&mut self) {
        if self.learned_capacity < self.opener.len_max && self.free_slots() > SEGMENTS_RESERVED + 2 {
            self.learned_capacity += self.opener.len_max / 50;
        }
    }
}

/// The disk budget and its high watermark.
impl WriteStream {
    /// Withdraws messages that don't fit in the budget, before anything is written. Changes are kept, because they may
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
            self.remove_dead_segments();
        }
        // Messages admitted before the disk filled up would use up the reserve.
        let is_out_of_space = self.reserve.is_disk_full() || (needs_next && self.free_slots() <= SEGMENTS_RESERVED);
        let is_refused = is_too_large || is_out_of_space;
        if is_refused {
            tracing::warn!(size_bytes = cost, is_too_large, "not enough storage space; rejecting messages");
            self.shared.set_error(match (is_too_large, self.reserve.is_disk_full()) {
                (true, _) => DiskError::TooLarge,
                (false, true) => DiskError::Full,
                (false, false) => DiskError::LimitReached,
            });
            drafts.iter_mut().for_each(Draft::withdraw_messages);
        }
        is_refused
    }

    /// Returns how many more maximum-length segments fit in the budget.
    pub(super) fn free_slots(&self) -> u64 {
        self.free_bytes() / self.opener.len_max
    }

    /// Returns the bytes of the budget not used by segments. A segment from an earlier, larger budget doesn't count if
    /// eviction is allowed, because its messages need space to move to. Neither does a segment that is only kept for
    /// the state, because no eviction could free it.
    fn free_bytes(&self) -> u64 {
        let options = self.shared.options.load();
        let segments = self.shared.segments.read();
        let closed = self.shared.broken.lock().iter().filter(|number| !segments.contains_key(number)).count();
        let counted = segments.values().filter(|segment| !(options.evicts && self.is_oversized(segment)));
        let counted = counted.filter(|segment| !self.is_kept_for_state(segment.about.number));
        // Half of the reserved segment is enough for the summaries, unless they have long indexes.
        let summary_bytes = self.summary_lens.values().sum::<u64>().saturating_sub(self.opener.len_max / 2);
        let used = counted.map(|segment| self.charge(segment)).sum::<u64>() + summary_bytes;
        (options.slots() * self.opener.len_max).saturating_sub(used + closed as u64 * self.usual_segment_bytes)
    }

    /// Returns the bytes of the budget charged to a segment, allowing for the active one to grow.
    pub(super) fn charge(&self, segment: &Segment) -> u64 {
        let least =
            if segment.about.number == self.active_number { self.opener.len_max } else { self.usual_segment_bytes };
        least.max(self.counted_len(segment))
    }

    /// Returns a segment's length, excluding any large snapshot.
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

    /// Returns true if the live records use at most the segment's size divided by `share`.
    pub(super) fn is_emptier_than(&self, number: u64, share: u64) -> bool {
        self.ledger.cost(number) <= self.size_of(number) / share
    }

    /// Returns true if a segment with `live_bytes` of live records would be sparse enough to clean at any time.
    pub(super) fn is_sparse_with(&self, number: u64, live_bytes: u64) -> bool {
        self.ledger.weight_of(number).estimate_file_bytes(live_bytes) <= self.size_of(number) / SPARSE_SHARE
    }

    fn size_of(&self, number: u64) -> u64 {
        self.ledger.weight_of(number).file_bytes.clamp(self.usual_segment_bytes, self.opener.len_max)
    }

    /// Returns how much of a segment's file is used by dead rows, in budget bytes, or 0 if it is too little to be worth
    /// compacting. Unused space doesn't count, because the new segment would have some too.
    pub(super) fn garbage_bytes(&self, number: u64) -> u64 {
        let file_bytes = self.ledger.weight_of(number).file_bytes;
        let dead_bytes = file_bytes.saturating_sub(self.ledger.cost(number));
        let garbage = scaled(dead_bytes, self.opener.len_max, row_capacity(self.opener.len_max));
        if garbage >= self.size_of(number) / GARBAGE_SHARE { garbage } else { 0 }
    }

    /// Returns true at the budget's high watermark, where one segment is left for messages, or two if a few large
    /// commits could fill a segment.
    pub(super) fn is_at_high_watermark(&self) -> bool {
        self.missing_bytes() > 0
    }

    /// Returns how many bytes must be freed to get below the high watermark.
    pub(super) fn missing_bytes(&self) -> u64 {
        let missing = (self.wanted_slots() * self.opener.len_max).saturating_sub(self.free_bytes());
        missing.max(u64::from(self.has_oversized() && self.oversized_excess() > 0))
    }

    /// Returns how many budget bytes an eviction must free. For an oversized segment, this is the excess plus one more
    /// segment, because moved records don't fill their new segments completely.
    pub(super) fn bytes_to_evict(&self) -> u64 {
        let excess = if self.has_oversized() { self.oversized_excess() } else { 0 };
        if excess > 0 { excess + self.rotate_at() } else { self.missing_bytes().max(1) }
    }

    /// Returns the number of slots that are free just below the high watermark.
    fn wanted_slots(&self) -> u64 {
        let fills_fast = self.large_commit > self.rotate_at() / 4;
        SEGMENTS_RESERVED + 2 + u64::from(fills_fast)
    }

    /// Returns the live bytes in oversized segments that don't fit below the high watermark. Only these need to be
    /// evicted, since cleaning moves the rest.
    pub(super) fn oversized_excess(&self) -> u64 {
        let spare_slots = self.free_slots().saturating_sub(self.wanted_slots());
        let space = spare_slots * self.rotate_at() + self.rotate_at().saturating_sub(self.active_bytes);
        let segments = self.shared.segments.read();
        let oversized = segments.iter().filter(|(_, segment)| self.is_oversized(segment));
        oversized.map(|(number, _)| self.ledger.cost(*number)).sum::<u64>().saturating_sub(space)
    }

    /// Starts a new segment if the active one is larger than the current budget allows. An active segment is never
    /// removed, so the large file would otherwise stay forever.
    pub(super) fn rotate_if_oversized(&mut self) {
        let is_oversized = self.active.as_ref().is_some_and(|active| self.is_oversized(active));
        if is_oversized && self.retry_at.is_none() {
            let budget_bytes = self.shared.options.load().budget_bytes;
            match self.start_next_segment() {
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

    /// On a full disk, starts a new segment after each share of the reserve is used. Only an inactive segment can be
    /// removed, whether it holds a backlog or obsolete changes.
    pub(super) fn rotate_if_disk_full(&mut self) {
        let has_grown = self.active_bytes > self.begun_bytes + RESERVE_SHARE_BYTES;
        if !(has_grown && self.reserve.is_disk_full() && self.retry_at.is_none()) {
            return;
        }
        match self.start_next_segment() {
            Ok(()) | Err(SegmentError::Bound) => {} // without a free slot, another segment has to go first
            Err(error) => self.fail(&error),
        }
    }

    /// Returns true while publishers are waiting for an eviction or compaction.
    pub(super) fn is_freeing_space(&self) -> bool {
        self.shared.is_freeing_space.load(Ordering::Acquire)
    }
}

/// Removing segments.
impl WriteStream {
    /// Removes all segments that have no live records.
    pub(super) fn remove_dead_segments(&mut self) {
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
            assert!(!self.holds_state(*number), "a segment needed for recovery must not be removed");
            self.shared.removed_segments.fetch_add(1, Ordering::Release);
            let removed = self.shared.segments.write().remove(number);
            removed.into_iter().for_each(|segment| self.pin_for_images(&segment));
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
        self.reserve.on_space_freed(self.now);
        if let Err(error) = self.opener.disk.sync() {
            tracing::warn!(%error, "failed to sync data directory; obsolete segments may reappear after a crash");
        }
    }

    /// Records that a segment has a summary, whose index the loader may use.
    pub(super) fn add_summary(&mut self, number: u64, directory: IndexDirectory) {
        self.summary_lens.insert(number, directory.end());
        let mut indexes = self.shared.indexes.lock();
        indexes.in_memory.remove(&number);
        indexes.stored.insert(number, directory);
    }

    /// Removes a segment's summary, so that startup reads the segment itself.
    pub(super) fn remove_summary(&mut self, number: u64) {
        self.shared.indexes.lock().stored.remove(&number);
        // No sync is needed, because a summary that reappears after a power loss is still valid.
        if self.summary_lens.remove(&number).is_some_and(|len| len > 0)
            && let Err(error) = self.opener.disk.remove(&summary::name_of(number))
        {
            tracing::debug!(segment = number, %error, "failed to remove segment summary");
        }
    }

    /// Keeps a removed segment open for the images that have not read it.
    fn pin_for_images(&self, segment: &Arc<Segment>) {
        for hold in &self.images {
            let mut held = hold.held.lock();
            if held.unread.contains(&segment.about.number) {
                segment.pin();
                held.removed.insert(segment.about.number, Arc::clone(segment));
            }
        }
    }

    /// Abandons images whose removed files exceed the disk limit, or occupy space on a full disk.
    pub(super) fn limit_images(&mut self) {
        self.images.retain(|hold| hold.held.lock().abandoned.is_none());
        if self.images.is_empty() {
            return;
        }
        let mut removed = BTreeMap::new();
        for hold in &self.images {
            removed.extend(hold.held.lock().removed.iter().map(|(number, segment)| (*number, self.charge(segment))));
        }
        let is_disk_full = self.reserve.is_disk_full();
        if !is_disk_full && removed.values().sum::<u64>() <= self.free_bytes() {
            return;
        }
        let names = is_disk_full.then(|| self.opener.disk.list().ok()).flatten();
        let is_deleted = |name: &String| names.as_ref().is_some_and(|names| !names.contains(name));
        for hold in &self.images {
            let held = hold.held.lock();
            let holds_space = !held.removed.is_empty() || held.log_files.keys().any(is_deleted);
            drop(held);
            if holds_space {
                hold.abandon(BACKUP_ABORTED);
            }
        }
    }

    /// Returns when the pause requested by an image ends, or `None` if the writer may continue.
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

/// Handling disk failures by reopening files and retrying until the disk is writable.
impl WriteStream {
    pub(super) fn fail(&mut self, error: &SegmentError) {
        self.is_ahead = true;
        self.mirror.renew(self.now);
        // The next checkpoint may be a long way off, and the journal needs no free space. If the sync fails too, that
        // checkpoint makes up for it.
        let _ = self.journal.sync();
        self.check_failed_syncs();
        let was_given_up = self.reserve.is_disk_full();
        if matches!(error, SegmentError::DiskFull) {
            self.reserve.give_up(&*self.opener.disk, self.now);
            self.full_disk_errors += 1;
        }
        self.retry_at = Some(self.now + RETRY_PAUSE);
        self.shared.set_error(DiskError::of(error));
        self.shared.set_health(match error {
            SegmentError::DiskFull if was_given_up => StoreHealth::ReserveUsedUp,
            SegmentError::DiskFull => StoreHealth::DiskFull,
            SegmentError::Bound => StoreHealth::BudgetUsedUp,
            SegmentError::UnknownFormat { .. }
            | SegmentError::Unsure(_)
            | SegmentError::Io(_)
            | SegmentError::Failed(_) => StoreHealth::DiskFailed,
        });
    }

    pub(super) fn recover(&mut self) {
        self.retry_at = None;
        self.update_health();
        if self.reserve.is_disk_full() {
            tracing::debug!("disk has space for cleanup but not yet for new messages");
        } else {
            tracing::info!("disk is writable again");
        }
    }

    /// Updates the store's health, which determines whether messages are accepted. First tries to recreate a missing
    /// reserve, because the store rejects messages while there is no space for it.
    pub(super) fn update_health(&mut self) {
        self.reserve.refill(&*self.opener.disk, self.now);
        if !self.reserve.is_disk_full() {
            self.journal.make(&self.opener, self.now);
        }
        let is_exhausted = self.free_slots() <= SEGMENTS_RESERVED
            && self.stream_bytes() > self.rotate_at() / 6 * 5
            && !self.is_freeing_space();
        self.shared.set_health(match (self.reserve.is_disk_full(), is_exhausted) {
            (true, _) => StoreHealth::DiskFull,
            (false, true) => StoreHealth::BudgetUsedUp,
            (false, false) => StoreHealth::Well,
        });
    }

    /// Returns true if the active segment is suspect after a failed sync.
    fn check_failed_syncs(&mut self) -> bool {
        let failed = self.shared.stats.failed_syncs.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.failed_syncs, failed) < failed && !self.is_doubtful {
            self.is_doubtful = true;
            tracing::warn!(segment = self.active_number, "failed to sync segment; moving live data to a new segment");
            self.suspects.entry(self.active_number).or_default();
        }
        self.is_doubtful
    }

    /// Reopens the active segment, since redb's handle is unusable after an error.
    pub(super) fn reopen(&mut self) -> Result<(), SegmentError> {
        self.active = None;
        self.reopen_segment(self.active_number)
    }

    /// Closes a segment until it is reopened or repaired.
    pub(super) fn close_segment(&self, number: u64) {
        // Mark the segment as broken first, so that a concurrent reader doesn't treat its messages as lost.
        self.shared.broken.lock().insert(number);
        let old = self.shared.segments.write().remove(&number);
        if let Some(old) = old {
            close(old);
        }
    }

    /// Reopens a segment, scheduling another attempt if that fails.
    pub(super) fn reopen_segment(&mut self, number: u64) -> Result<(), SegmentError> {
        self.close_segment(number);
        let is_active = number == self.active_number;
        let last_checkpoint = self.last_checkpoint;
        let open = |opener: &SegmentOpener| match is_active {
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
        // redb writes to a file when opening it. Until that works, at least keep the messages readable.
        if let Ok(segment) = self.opener.open_to_read(number) {
            self.shared.segments.write().insert(number, Arc::new(segment));
        }
        self.reopen_at = Some(self.now + RETRY_PAUSE);
        result
    }

    /// Excludes the time spent on a recovery attempt from the pause between attempts. Attempts take priority over
    /// commits, so on a slow disk one would otherwise always be due, starving the acknowledgements that free up space.
    pub(super) fn postpone_attempts(&mut self, took: Duration) {
        self.retry_at = self.retry_at.map(|at| at + took);
        self.reopen_at = self.reopen_at.map(|at| at + took);
    }
}

/// Returns the journal rows to include in a checkpoint. Messages that were already released never reach a segment.
fn needed<'r>(tail: &'r RowMap, state: &'r StoreState, with_deltas: bool) -> impl Iterator<Item = NumberedRow<'r>> {
    // A record's chunks follow its head.
    let mut is_live = false;
    let rows = tail.iter().map(|(sequence, row)| (*sequence, row.as_slice()));
    rows.filter(move |(_, row)| match RowKind::of(row) {
        Some(RowKind::Message | RowKind::Head) => {
            is_live = is_wanted(row, state);
            is_live
        }
        Some(RowKind::Chunk) => is_live,
        kind => with_deltas && kind.is_some_and(RowKind::is_delta),
    })
}

/// Opens the active segment for writing, unless the last checkpoint's row is missing from it.
///
/// If the last commit has a bad page, redb treats it as interrupted, rolls the whole commit back, and reuses its intact
/// pages. The file is therefore opened read-only first.
fn open_with_last_checkpoint(
    opener: &SegmentOpener,
    number: u64,
    checkpoint: Option<u64>,
) -> Result<Segment, SegmentError> {
    let last = opener.open_to_read(number)?.last()?.map(|(sequence, _)| sequence);
    if last < checkpoint {
        return Err(SegmentError::Failed("last commit in segment is corrupt".to_owned()));
    }
    opener.open(number, ACTIVE_CACHE_BYTES)
}

/// Closes a segment that new reads can no longer find. Waits for any read in progress on the loader's thread, because
/// its handle holds the file lock. Without threads, there can be no such read.
fn close(mut segment: Arc<Segment>) {
    for _ in 0..READER_PAUSES {
        // The last owner closes the file. That must be this thread, so that the lock is released on return.
        let Err(shared) = Arc::try_unwrap(segment) else { return };
        segment = shared;
        std::thread::park_timeout(READER_PAUSE);
    }
}
