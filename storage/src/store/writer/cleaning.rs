//! Cleaning: moves the live records of an old segment to the active one, so that the old file can be removed.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc, time::Instant};

use super::stream::Stream;
use crate::{
    files::segment::{Part, Rows, Segment, SegmentError},
    format::{
        change::QueueId,
        cost::row_cost,
        message::{self, chunk_count},
        record::{Kind, Numbered},
    },
    limits::{
        CLEAN_ATTEMPTS, CLEAN_BYTES, CLEAN_REST, CLEAN_ROWS, DRAIN_PAUSE_MAX, REFILL_PAUSE_MAX, RESERVE_SHARE_BYTES,
        SPARSE_SHARE,
    },
    state::{StoreState, is_wanted},
    stats::{Cause, Stats},
};

/// Part of the writer that chooses the segment to clean, and cleans it in steps.
#[derive(Debug, Default)]
pub(super) struct Cleaner {
    cleaning: Option<Cleaning>,
    spared: Option<Spared>,
    /// Failed attempts to clean, by segment.
    clean_failures: BTreeMap<u64, u32>,
    /// Bytes that the last cleaning without room on the disk had to move, and the end of the rest after it.
    too_large_to_clean: Option<(u64, Instant)>,
    /// Value of [`Stream::full_disk_errors`] at the last look.
    full_disk_errors: u64,
}

impl Cleaner {
    /// Returns the segment that is being cleaned.
    pub(super) fn segment(&self) -> Option<u64> {
        self.cleaning.map(|cleaning| cleaning.number)
    }

    /// Returns the time at which a segment that is still being emptied has to be looked at again.
    pub(super) fn spared_until(&self) -> Option<Instant> {
        self.spared.map(|spared| spared.until)
    }

    /// Forgets the segments that were removed. Gives up the cleaning if the disk has become full, because the rest of
    /// the segment may not fit into the reserve.
    pub(super) fn forget_obsolete(&mut self, stream: &Stream) {
        let has_disk_filled = self.full_disk_errors != stream.full_disk_errors;
        self.full_disk_errors = stream.full_disk_errors;
        self.cleaning.take_if(|cleaning| has_disk_filled || !stream.has_segment(cleaning.number));
        self.clean_failures.retain(|number, _| stream.has_segment(*number));
    }

    /// Forgets all attempts to clean a segment, because a repair has made the segment readable.
    pub(super) fn start_over(&mut self, number: u64) {
        self.clean_failures.remove(&number);
        self.cleaning.take_if(|cleaning| cleaning.number == number);
    }

    /// Begins to clean a segment, unless that one is still being emptied.
    ///
    /// A backlog that drains empties one segment after the other, and to copy the rest of each would be a waste.
    /// `can_evict` is false if compaction is the only way to free space.
    pub(super) fn choose(&mut self, stream: &mut Stream, can_evict: bool) {
        let spared = self.spared.take();
        if self.cleaning.is_some() {
            return;
        }
        let numbers: Vec<u64> = stream.shared.segments.read().keys().copied().collect();
        let Some(Candidate { number, may_wait }) = self.worth_cleaning(stream, &numbers, can_evict) else { return };
        let cost = stream.ledger.cost(number);
        let unchanged = spared.filter(|spared| (spared.number, spared.cost) == (number, cost));
        let until = unchanged.map_or(stream.now + DRAIN_PAUSE_MAX, |spared| spared.until);
        if may_wait && stream.now < until {
            self.spared = Some(Spared { number, cost, until });
        } else {
            // A start then prefers the moved records to their originals.
            stream.remove_summary(number);
            self.cleaning = Some(Cleaning::of(number));
        }
    }

    /// Returns the segment to clean: a damaged one first, so that later starts do not find the damage again, then an
    /// oversized one, then the emptiest.
    fn worth_cleaning(&self, stream: &Stream, numbers: &[u64], can_evict: bool) -> Option<Candidate> {
        let room = stream.rotate_at().saturating_sub(stream.active_bytes) + stream.free_slots() * stream.rotate_at();
        // The rest of the reserve is for the state, and for cleaning that frees more than it takes.
        let room = if stream.reserve.lacks_room() { room.min(RESERVE_SHARE_BYTES) } else { room };
        let too_large = self.too_large_to_clean.filter(|(_, until)| stream.now < *until);
        let room = too_large.map_or(room, |(cost, _)| room.min(cost / 2));
        let may_be = |number: &&u64| {
            let has_failed = self.clean_failures.get(number).is_some_and(|times| *times >= CLEAN_ATTEMPTS);
            let has_records = **number != stream.active_number && !stream.is_kept_for_state(**number);
            has_records && !has_failed && stream.ledger.cost(**number) < room
        };
        if let Some(suspect) = numbers.iter().filter(may_be).find(|number| stream.suspects.contains_key(number)) {
            return Some(Candidate { number: *suspect, may_wait: false });
        }
        let segments = stream.shared.segments.read();
        let is_oversized = |number: &&u64| segments.get(number).is_some_and(|segment| stream.is_oversized(segment));
        if let Some(oversized) = numbers.iter().filter(may_be).find(is_oversized) {
            let must_evict = can_evict && stream.oversized_excess() > 0;
            return (!must_evict).then_some(Candidate { number: *oversized, may_wait: false });
        }
        drop(segments);
        let is_pressed = stream.is_pressed();
        let garbage = || numbers.iter().filter(may_be).map(|number| stream.garbage_in(*number)).sum::<u64>();
        // Less garbage frees no file. It is usually the consumed start of a backlog, whose rest is evicted next.
        let compacts = is_pressed && (!can_evict || garbage() >= stream.usual_segment_bytes);
        let is_worthwhile = |number: &&u64| {
            stream.is_emptier_than(**number, SPARSE_SHARE)
                || stream.has_obsolete_large_snapshot(**number)
                || (compacts && stream.garbage_in(**number) > 0)
        };
        let worthwhile = || numbers.iter().filter(may_be).filter(is_worthwhile);
        let emptiest = worthwhile().min_by_key(|number| stream.ledger.cost(**number))?;
        let may_wait = worthwhile().count() == 1 && !is_pressed && !stream.reserve.lacks_room();
        Some(Candidate { number: *emptiest, may_wait })
    }

    /// Performs one step of cleaning. Returns true if the segment is done.
    pub(super) fn step(&mut self, stream: &mut Stream) -> bool {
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
        match move_here(stream, number, &step.moving) {
            Ok(()) if step.next.is_none() && is_salvaged => {
                // The file stays until the owner has removed the lost messages.
                stream.shared.report_lost(stream.ledger.positions_in(number));
                self.clean_failures.insert(number, CLEAN_ATTEMPTS);
                return true;
            }
            // The file has hidden some of its rows.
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
                    // A cleaning that fits into the reserve is cheap to repeat, and may be the only way to make room.
                    let cost = stream.ledger.cost(number);
                    let rest = if cost < RESERVE_SHARE_BYTES { REFILL_PAUSE_MAX } else { CLEAN_REST };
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

/// Segment that is worth cleaning.
struct Candidate {
    number: u64,
    /// True if no other segment is worth cleaning, and there is no lack of room.
    may_wait: bool,
}

/// Progress of cleaning a segment.
#[derive(Debug, Clone, Copy)]
struct Cleaning {
    number: u64,
    /// Table to read next. The table `kept` comes first, because its records are older.
    part: Part,
    from: u64,
}

/// Segment that is not cleaned yet, because its records are still being released.
#[derive(Debug, Clone, Copy)]
struct Spared {
    number: u64,
    /// Bytes that its live records take.
    cost: u64,
    /// Time at which the cleaning begins, unless `cost` falls.
    until: Instant,
}

/// A record to move.
#[derive(Debug)]
struct Moving {
    sequence: u64,
    len: u32,
    rows: Vec<(u64, Vec<u8>)>,
}

/// Result of one cleaning step.
#[derive(Debug)]
struct Step {
    moving: Vec<Moving>,
    /// Number of damaged rows. They cannot be moved.
    damaged: u64,
    next: Option<Cleaning>,
}

impl Moving {
    /// Returns false if the record has fewer chunks than its head counts.
    fn is_whole(&self) -> bool {
        self.rows.first().is_some_and(|(_, head)| usize::from(chunk_count(head)) < self.rows.len())
    }
}

impl Cleaning {
    const fn of(number: u64) -> Self {
        Self { number, part: Part::Kept, from: 0 }
    }

    /// Returns the next live records, and the progress after them or `None` at the end.
    fn next(&self, segment: &Segment, state: &StoreState) -> Result<Step, SegmentError> {
        let mut moving: Vec<Moving> = Vec::new();
        let mut damaged: u64 = 0;
        let mut bytes = 0;
        // The rows of a record are adjacent: chunks belong to the head before them.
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
            if row.kind == Kind::Chunk {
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
                moving.push(Moving { sequence, len: len as u32, rows });
            }
            ControlFlow::Continue(())
        })?;
        let next = match scanned.next {
            // If the scan has stopped within a record, the next step starts at the head of this record.
            Some(from) => Some(Self { from: self.whole(&mut moving, takes_chunks, from), ..*self }),
            None if self.part == Part::Kept => Some(Self { part: Part::Stream, from: 0, ..*self }),
            None => None,
        };
        moving.retain(Moving::is_whole);
        Ok(Step { moving, damaged, next })
    }

    /// Leaves the last record to the next step if more of its rows may follow. Returns the sequence number at which the
    /// next step starts. No record has as many rows as one step reads.
    fn whole(&self, moving: &mut Vec<Moving>, takes_chunks: bool, from: u64) -> u64 {
        let is_open = takes_chunks && moving.last().is_some_and(|last| last.sequence > self.from);
        if is_open && let Some(last) = moving.pop() { last.sequence } else { from }
    }
}

/// Moves records from the segment `from` to the active one, unless an earlier attempt has moved them.
fn move_here(stream: &mut Stream, from: u64, records: &[Moving]) -> Result<(), SegmentError> {
    let mut moving: Vec<(&Moving, Vec<(QueueId, u64)>)> = Vec::new();
    let mut rows: Vec<Numbered<'_>> = Vec::new();
    for record in records {
        let mut held = Vec::new();
        message::read_places(record.rows.iter().map(|(_, row)| row.as_slice()), &mut held);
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
    let rows = Rows { stream: &[], kept: &rows };
    stream.shared.stats.set_cause(Cause::Cleaning);
    if stream.stream_bytes() + cost > stream.leave_at() {
        stream.begin_next()?;
    }
    let weight = match stream.active()?.append(rows) {
        Err(SegmentError::Bound) => {
            stream.learn_room();
            stream.reopen()?;
            stream.begin_next()?;
            stream.active()?.append(rows)?
        }
        other => other?,
    };
    stream.add_to_index(stream.active_number, rows.kept);
    stream.active_bytes += weight.file_bytes;
    stream.ledger.weigh(stream.active_number, weight);
    stream.has_unconfirmed_commit = true;
    for (record, held) in moving {
        stream.ledger.write(stream.active_number, record.sequence, record.len, &held);
        Stats::add(&stream.shared.stats.cleaned_bytes, u64::from(record.len));
    }
    Ok(())
}
