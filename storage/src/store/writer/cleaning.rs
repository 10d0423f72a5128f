//! Cleaning: moves an old segment's live records to the active one, so that the old file can be removed.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc, time::Instant};

use super::stream::WriteStream;
use crate::{
    files::segment::{CommitRows, RecordTable, Segment, SegmentError},
    format::{
        change::QueueId,
        cost::row_cost,
        message::{self, chunk_count},
        record::{NumberedRow, RowKind},
    },
    limits::{
        CLEAN_ATTEMPTS, CLEAN_BACKOFF, CLEAN_BYTES, CLEAN_ROWS, DRAIN_PAUSE_MAX, REFILL_PAUSE_MAX, RESERVE_SHARE_BYTES,
        SPARSE_SHARE,
    },
    state::{StoreState, is_wanted},
    stats::{Cause, StoreCounters},
};

/// The writer component that chooses a segment to clean and cleans it in steps.
#[derive(Debug, Default)]
pub(super) struct Cleaner {
    cleaning: Option<CleaningProgress>,
    spared: Option<PostponedSegment>,
    /// Failed cleaning attempts, by segment.
    clean_failures: BTreeMap<u64, u32>,
    /// How many bytes the last cleaning that ran out of disk space needed to move, and when the resulting backoff ends.
    too_large_to_clean: Option<(u64, Instant)>,
    /// The value of [`WriteStream::full_disk_errors`] at the last check.
    full_disk_errors: u64,
}

impl Cleaner {
    /// Returns the segment that is being cleaned.
    pub(super) fn segment(&self) -> Option<u64> {
        self.cleaning.map(|cleaning| cleaning.number)
    }

    /// Returns when to recheck a segment that is still being drained.
    pub(super) fn spared_until(&self) -> Option<Instant> {
        self.spared.map(|spared| spared.until)
    }

    /// Forgets removed segments. Abandons the cleaning if the disk has filled up, because the rest of the segment may
    /// not fit in the reserve.
    pub(super) fn forget_obsolete(&mut self, stream: &WriteStream) {
        let has_disk_filled = self.full_disk_errors != stream.full_disk_errors;
        self.full_disk_errors = stream.full_disk_errors;
        self.cleaning.take_if(|cleaning| has_disk_filled || !stream.has_segment(cleaning.number));
        self.clean_failures.retain(|number, _| stream.has_segment(*number));
    }

    /// Resets all attempts to clean a segment, because a repair has made it readable.
    pub(super) fn reset_attempts(&mut self, number: u64) {
        self.clean_failures.remove(&number);
        self.cleaning.take_if(|cleaning| cleaning.number == number);
    }

    /// Starts cleaning a segment, unless it is still being drained.
    ///
    /// A draining backlog empties one segment after another, and copying what remains of each would be wasteful.
    /// `can_evict` is false if compaction is the only way to free space.
    pub(super) fn choose(&mut self, stream: &mut WriteStream, can_evict: bool) {
        let spared = self.spared.take();
        if self.cleaning.is_some() {
            return;
        }
        let numbers: Vec<u64> = stream.shared.segments.read().keys().copied().collect();
        let Some(CleaningCandidate { number, may_wait }) = self.pick_candidate(stream, &numbers, can_evict) else {
            return;
        };
        let cost = stream.ledger.cost(number);
        let unchanged = spared.filter(|spared| (spared.number, spared.cost) == (number, cost));
        let until = unchanged.map_or(stream.now + DRAIN_PAUSE_MAX, |spared| spared.until);
        if may_wait && stream.now < until {
            self.spared = Some(PostponedSegment { number, cost, until });
        } else {
            // Without the summary, startup prefers the moved records to their originals.
            stream.remove_summary(number);
            self.cleaning = Some(CleaningProgress::of(number));
        }
    }

    /// Picks the segment to clean. Corrupt segments come first, so that later startups don't run into the corruption
    /// again, then oversized ones, then the emptiest.
    fn pick_candidate(&self, stream: &WriteStream, numbers: &[u64], can_evict: bool) -> Option<CleaningCandidate> {
        let space = stream.rotate_at().saturating_sub(stream.active_bytes) + stream.free_slots() * stream.rotate_at();
        // The rest of the reserve is for the state, and for cleaning that frees more than it uses.
        let space = if stream.reserve.is_disk_full() { space.min(RESERVE_SHARE_BYTES) } else { space };
        let too_large = self.too_large_to_clean.filter(|(_, until)| stream.now < *until);
        let space = too_large.map_or(space, |(cost, _)| space.min(cost / 2));
        let may_be = |number: &&u64| {
            let has_failed = self.clean_failures.get(number).is_some_and(|times| *times >= CLEAN_ATTEMPTS);
            let has_records = **number != stream.active_number && !stream.is_kept_for_state(**number);
            has_records && !has_failed && stream.ledger.cost(**number) < space
        };
        if let Some(suspect) = numbers.iter().filter(may_be).find(|number| stream.suspects.contains_key(number)) {
            return Some(CleaningCandidate { number: *suspect, may_wait: false });
        }
        let segments = stream.shared.segments.read();
        let is_oversized = |number: &&u64| segments.get(number).is_some_and(|segment| stream.is_oversized(segment));
        if let Some(oversized) = numbers.iter().filter(may_be).find(is_oversized) {
            let must_evict = can_evict && stream.oversized_excess() > 0;
            return (!must_evict).then_some(CleaningCandidate { number: *oversized, may_wait: false });
        }
        drop(segments);
        let is_under_pressure = stream.is_at_high_watermark();
        let garbage = || numbers.iter().filter(may_be).map(|number| stream.garbage_bytes(*number)).sum::<u64>();
        // Less garbage wouldn't free a file. It is usually the consumed start of a backlog, whose remainder is evicted
        // next.
        let compacts = is_under_pressure && (!can_evict || garbage() >= stream.usual_segment_bytes);
        let is_worthwhile = |number: &&u64| {
            stream.is_emptier_than(**number, SPARSE_SHARE)
                || stream.has_obsolete_large_snapshot(**number)
                || (compacts && stream.garbage_bytes(**number) > 0)
        };
        let worthwhile = || numbers.iter().filter(may_be).filter(is_worthwhile);
        let emptiest = worthwhile().min_by_key(|number| stream.ledger.cost(**number))?;
        let may_wait = worthwhile().count() == 1 && !is_under_pressure && !stream.reserve.is_disk_full();
        Some(CleaningCandidate { number: *emptiest, may_wait })
    }

    /// Performs one step of cleaning. Returns true if the segment is done.
    pub(super) fn step(&mut self, stream: &mut WriteStream) -> bool {
        let Some(cleaning) = self.cleaning.take() else { return false };
        let number = cleaning.number;
        let segment = stream.shared.segments.read().get(&number).map(Arc::clone);
        let Some(segment) = segment else { return false };
        let step = match cleaning.next(&segment, &stream.state) {
            Ok(step) => step,
            Err(error) => {
                tracing::warn!(segment = number, %error, "failed to read segment for compaction");
                *self.clean_failures.entry(number).or_default() += 1;
                stream.shared.report_error(number, &error);
                return false;
            }
        };
        let is_salvaged = segment.is_salvaged();
        drop(segment);
        if step.damaged > 0 && !stream.suspects.contains_key(&number) {
            stream.shared.report_error(number, &SegmentError::damaged_row());
            self.clean_failures.insert(number, CLEAN_ATTEMPTS);
            return false;
        }
        match move_to_active(stream, number, &step.moving) {
            Ok(()) if step.next.is_none() && is_salvaged => {
                // Keep the file until the owner has removed the lost messages.
                stream.shared.report_lost(stream.ledger.positions_in(number));
                self.clean_failures.insert(number, CLEAN_ATTEMPTS);
                return true;
            }
            // Some of the file's rows were hidden from the scan.
            Ok(()) if step.next.is_none() && stream.ledger.held_in(number) > 0 => {
                stream.shared.report_error(number, &SegmentError::damaged_row());
                self.clean_failures.insert(number, CLEAN_ATTEMPTS);
            }
            Ok(()) if step.next.is_none() => {
                if !stream.holds_state(number) {
                    stream.drop_segments(&[number]);
                }
                return true;
            }
            Ok(()) => self.cleaning = step.next,
            Err(error) => {
                tracing::warn!(segment = number, %error, "failed to compact segment");
                if matches!(error, SegmentError::DiskFull) {
                    // A cleaning that fits in the reserve is cheap to retry, and may be the only way to free space.
                    let cost = stream.ledger.cost(number);
                    let rest = if cost < RESERVE_SHARE_BYTES { REFILL_PAUSE_MAX } else { CLEAN_BACKOFF };
                    self.too_large_to_clean = Some((cost, stream.now + rest));
                } else {
                    *self.clean_failures.entry(number).or_default() += 1;
                }
                stream.fail(&error);
            }
        }
        false
    }
}

/// A segment that is worth cleaning.
struct CleaningCandidate {
    number: u64,
    /// True if no other segment is worth cleaning and space isn't short.
    may_wait: bool,
}

/// Progress of cleaning a segment.
#[derive(Debug, Clone, Copy)]
struct CleaningProgress {
    number: u64,
    /// The table to read next. `kept` comes first, because its records are older.
    part: RecordTable,
    from: u64,
}

/// A segment whose cleaning is postponed because its records are still being released.
#[derive(Debug, Clone, Copy)]
struct PostponedSegment {
    number: u64,
    /// Space used by its live records, in bytes.
    cost: u64,
    /// When cleaning starts, unless `cost` drops.
    until: Instant,
}

/// A record to move.
#[derive(Debug)]
struct RecordToMove {
    sequence: u64,
    len: u32,
    rows: Vec<(u64, Vec<u8>)>,
}

/// Result of one cleaning step.
#[derive(Debug)]
struct CleaningStep {
    moving: Vec<RecordToMove>,
    /// Number of corrupt rows, which can't be moved.
    damaged: u64,
    next: Option<CleaningProgress>,
}

impl RecordToMove {
    /// Returns false if the record has fewer chunks than its head specifies.
    fn has_all_chunks(&self) -> bool {
        self.rows.first().is_some_and(|(_, head)| usize::from(chunk_count(head)) < self.rows.len())
    }
}

impl CleaningProgress {
    const fn of(number: u64) -> Self {
        Self { number, part: RecordTable::Kept, from: 0 }
    }

    /// Returns the next live records, and where to continue, or `None` at the end.
    fn next(&self, segment: &Segment, state: &StoreState) -> Result<CleaningStep, SegmentError> {
        let mut moving: Vec<RecordToMove> = Vec::new();
        let mut damaged: u64 = 0;
        let mut bytes = 0;
        // A record's rows are contiguous, so chunks belong to the preceding head.
        let mut takes_chunks = false;
        let mut rows = 0;
        let scanned = segment.scan(self.part, self.from..u64::MAX, |sequence, bytes_of_row| {
            rows += 1;
            if rows > CLEAN_ROWS {
                return ControlFlow::Break(());
            }
            let Some(row) = segment.seal.read(bytes_of_row, sequence) else {
                damaged += 1;
                takes_chunks = false;
                return ControlFlow::Continue(());
            };
            let len = bytes_of_row.len();
            if row.kind == RowKind::Chunk {
                if let Some(last) = moving.last_mut().filter(|_| takes_chunks) {
                    last.len = last.len.saturating_add(len as u32);
                    last.rows.push((sequence, bytes_of_row.to_vec()));
                    bytes += len;
                }
                return ControlFlow::Continue(());
            }
            if bytes >= CLEAN_BYTES {
                takes_chunks = false;
                return ControlFlow::Break(());
            }
            takes_chunks = is_wanted(bytes_of_row, state);
            if takes_chunks {
                bytes += len;
                let rows = vec![(sequence, bytes_of_row.to_vec())];
                moving.push(RecordToMove { sequence, len: len as u32, rows });
            }
            ControlFlow::Continue(())
        })?;
        let next = match scanned.next {
            // If the scan stopped in the middle of a record, the next step starts at that record's head.
            Some(from) => Some(Self { from: self.whole(&mut moving, takes_chunks, from), ..*self }),
            None if self.part == RecordTable::Kept => Some(Self { part: RecordTable::Stream, from: 0, ..*self }),
            None => None,
        };
        moving.retain(RecordToMove::has_all_chunks);
        Ok(CleaningStep { moving, damaged, next })
    }

    /// Defers the last record to the next step if more of its rows may follow. Returns the sequence number at which the
    /// next step starts. No record has as many rows as one step reads.
    fn whole(&self, moving: &mut Vec<RecordToMove>, takes_chunks: bool, from: u64) -> u64 {
        let is_open = takes_chunks && moving.last().is_some_and(|last| last.sequence > self.from);
        if is_open && let Some(last) = moving.pop() { last.sequence } else { from }
    }
}

/// Moves records from the segment `from` to the active one, skipping any that an earlier attempt already moved.
fn move_to_active(stream: &mut WriteStream, from: u64, records: &[RecordToMove]) -> Result<(), SegmentError> {
    let mut moving: Vec<(&RecordToMove, Vec<(QueueId, u64)>)> = Vec::new();
    let mut rows: Vec<NumberedRow<'_>> = Vec::new();
    for record in records {
        let mut held = Vec::new();
        message::read_destinations(record.rows.iter().map(|(_, row)| row.as_slice()), &mut held);
        held.retain(|(queue, position)| stream.ledger.is_in(from, *queue, *position));
        if !held.is_empty() {
            rows.extend(record.rows.iter().map(|(key, row)| (*key, row.as_slice())));
            moving.push((record, held));
        }
    }
    if moving.is_empty() {
        return Ok(());
    }
    let cost: u64 = rows.iter().map(|(_, row)| row_cost(row.len())).sum();
    let rows = CommitRows { stream: &[], kept: &rows };
    stream.shared.stats.set_cause(Cause::Cleaning);
    if stream.stream_bytes() + cost > stream.early_rotation_bytes() {
        stream.start_next_segment()?;
    }
    let weight = match stream.active()?.append(rows) {
        Err(SegmentError::Bound) => {
            stream.lower_capacity_estimate();
            stream.reopen()?;
            stream.start_next_segment()?;
            stream.active()?.append(rows)?
        }
        other => other?,
    };
    stream.add_to_index(stream.active_number, rows.kept);
    stream.active_bytes += weight.file_bytes;
    stream.ledger.add_row_sizes(stream.active_number, weight);
    stream.has_unconfirmed_commit = true;
    for (record, held) in moving {
        stream.ledger.write(stream.active_number, record.sequence, record.len, &held);
        StoreCounters::add(&stream.shared.stats.cleaned_bytes, u64::from(record.len));
    }
    Ok(())
}
