//! Disk space management of the writer: removes segments without live records, cleans the emptiest one, requests
//! evictions, and refuses messages.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use super::{
    Writer,
    cleaning::{Cleaning, Moving, Spared},
};
use crate::{
    commit::draft::Draft,
    files::segment::{Rows, Segment, SegmentError, name_of},
    format::{block::Weight, change::QueueId, cost::row_cost, message, record::Numbered},
    limits::{
        CLEAN_ATTEMPTS, CLEAN_REST, DRAIN_PAUSE_MAX, FORECAST_INTERVAL, REFILL_PAUSE_MAX, RESERVE_SHARE_BYTES,
        ROOM_PATIENCE, ROOM_REST, SEGMENTS_RESERVED, SPARSE_SHARE,
    },
    stats::{Cause, Stats},
    store::eviction::Room,
};

/// Segment that is worth cleaning.
struct Candidate {
    number: u64,
    /// True if no other segment is worth cleaning, and there is no lack of room.
    may_wait: bool,
}

impl Writer {
    /// Withdraws messages for which the budget has no room, before anything is written. Changes stay, because they may
    /// free space.
    pub(crate) fn refuse(&mut self, drafts: &mut [Draft]) -> bool {
        let cost: u64 = drafts.iter().map(Draft::cost).sum();
        let changes_len: usize = drafts.iter().map(|draft| draft.changes_len).sum();
        if changes_len as u64 > self.shared.options.load().draft_cost_max() {
            tracing::error!(changes_len, "changes that no segment has room for are refused");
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
            tracing::warn!(cost, is_too_large, "messages are refused: there is no room for them");
            drafts.iter_mut().for_each(Draft::refuse_messages);
        }
        is_refused
    }

    /// Returns the number of further segments of the maximum length that fit into the budget.
    pub(crate) fn free_slots(&self) -> u64 {
        self.free_bytes() / self.opener.len_max
    }

    /// Returns the bytes of the budget that no segment takes. A segment of an earlier, larger budget does not count if
    /// evictions are allowed, because its messages need the room to move.
    pub(crate) fn free_bytes(&self) -> u64 {
        let options = self.shared.options.load();
        let segments = self.shared.segments.read();
        let closed = self.shared.broken.lock().iter().filter(|number| !segments.contains_key(number)).count();
        let counted = segments.values().filter(|segment| !(options.evicts && self.is_oversized(segment)));
        let used: u64 = counted.map(|segment| self.charge(segment)).sum();
        (options.slots() * self.opener.len_max).saturating_sub(used + closed as u64 * self.usual_segment_bytes)
    }

    /// Returns the bytes of the budget that a segment takes. The active one may still grow. Summaries are short, and
    /// fit into the reserved segment.
    pub(crate) fn charge(&self, segment: &Segment) -> u64 {
        let least =
            if segment.about.number == self.active_number { self.opener.len_max } else { self.usual_segment_bytes };
        least.max(segment.len())
    }

    /// Returns true if the segment was created under a larger budget.
    pub(crate) fn is_oversized(&self, segment: &Segment) -> bool {
        let is_long = segment.len() > self.opener.len_max;
        is_long && !segment.is_salvaged() && segment.len() > self.opener.bound(segment.about.parts)
    }

    pub(crate) fn has_oversized(&self) -> bool {
        self.shared.segments.read().values().any(|segment| self.is_oversized(segment))
    }

    /// Starts a new segment if the active one is larger than the present budget allows. An active segment is never
    /// removed, so the large file would stay forever.
    fn leave_oversized(&mut self) {
        let is_oversized = self.active.as_ref().is_some_and(|active| self.is_oversized(active));
        if is_oversized && self.retry_at.is_none() {
            let budget_bytes = self.shared.options.load().budget_bytes;
            match self.begin_next() {
                Ok(()) => {
                    tracing::warn!(budget_bytes, "the files are of a larger budget: what is in them moves or goes");
                }
                Err(error) => tracing::debug!(%error, "the next segment cannot be begun"), // the next commit retries
            }
        }
    }

    /// On a full disk, starts a new segment after each share of the reserve. Only a segment that was left can be
    /// removed, whether it holds a backlog or outdated changes.
    fn leave_on_full_disk(&mut self) {
        let has_grown = self.active_bytes > self.begun_bytes + RESERVE_SHARE_BYTES;
        if !(has_grown && self.reserve.lacks_room() && self.retry_at.is_none()) {
            return;
        }
        match self.begin_next() {
            Ok(()) | Err(SegmentError::Bound) => {} // without a free slot, another segment has to go first
            Err(error) => self.fail(&error),
        }
    }

    /// Removes all segments without live records.
    pub(crate) fn drop_dead(&mut self) {
        let segments = self.shared.segments.read();
        let is_dead = |number: &u64| *number != self.active_number && self.ledger.live(*number).records == 0;
        let dead: Vec<u64> = segments.keys().copied().filter(is_dead).collect();
        drop(segments);
        self.drop_segments(&dead);
    }

    /// Writes the manifest with all segments except those in `without`.
    pub(crate) fn list(&mut self, without: &[u64]) -> std::io::Result<()> {
        let numbers: Vec<u64> = self.ledger.segments().filter(|number| !without.contains(number)).collect();
        self.manifest.write(&*self.opener.disk, self.opener.salt, &numbers, self.next_sequence)
    }

    /// Syncs the journal. A record may be dead only because a commit without a sync has replaced it.
    pub(crate) fn sync_releases(&mut self) -> std::io::Result<()> {
        // After a failure, a checkpoint takes the place of the sync.
        self.journal.sync().inspect_err(|_| self.journal.sync_at = Some(self.now))
    }

    fn drop_segments(&mut self, numbers: &[u64]) {
        if numbers.is_empty() || (self.is_ahead && self.active.is_none()) {
            return; // the deltas in these segments may be needed to rebuild the state
        }
        if let Err(error) = self.sync_releases() {
            tracing::warn!(?numbers, %error, "segments that are not wanted stay: the journal cannot be synced");
            return;
        }
        // Update the manifest first: a listed segment without a file counts as missing.
        if let Err(error) = self.list(numbers) {
            tracing::warn!(?numbers, %error, "segments that are not wanted stay: the list of them cannot be written");
            return;
        }
        for number in numbers {
            assert_ne!(*number, self.active_number, "the active segment is never removed");
            if self.cleaning.is_some_and(|cleaning| cleaning.number == *number) {
                self.cleaning = None;
            }
            let removed = self.shared.segments.write().remove(number);
            removed.into_iter().for_each(|segment| self.hand_to_images(&segment));
            self.shared.broken.lock().remove(number);
            self.shared.symptoms.lock().remove(number);
            self.repair.take_if(|(searched, _)| searched == number);
            self.suspects.remove(number);
            self.clean_failures.remove(number);
            self.ledger.remove_segment(*number);
            self.remove_summary(*number);
            match self.opener.disk.remove(&name_of(*number)) {
                Ok(()) => tracing::debug!(number, "a segment is gone"),
                Err(error) => tracing::warn!(number, %error, "a segment that is not wanted cannot be removed"),
            }
        }
        self.reserve.room_was_made(self.now);
        if let Err(error) = self.opener.disk.sync() {
            tracing::warn!(%error, "segments that are not wanted may be there again after a crash");
        }
    }

    /// Manages the disk space: removes segments, selects one to clean, requests evictions, and updates the health.
    pub(crate) fn tend(&mut self) {
        self.leave_oversized();
        self.leave_on_full_disk();
        self.drop_dead();
        let live = self.ledger.total();
        self.shared.stats.live_bytes.store(live.bytes, Ordering::Relaxed);
        let usable = self.shared.options.load().slots().saturating_sub(SEGMENTS_RESERVED + 3) * self.rotate_at();
        let taken: u64 = self.ledger.segments().map(|number| self.ledger.cost(number)).sum();
        self.shared.stats.room_bytes.store(usable, Ordering::Relaxed);
        self.shared.stats.taken_bytes.store(taken, Ordering::Relaxed);
        self.shared.stats.live_records.store(live.records, Ordering::Relaxed);
        let room_bytes = self.ledger.weight().row_bytes_of(usable.saturating_sub(taken));
        let full_in = self.forecast.update(self.now, live.bytes, room_bytes);
        *self.shared.stats.full_in.lock() = full_in;
        self.forecast_at = full_in.map(|_| self.now + FORECAST_INTERVAL);
        if !self.is_pressed() || self.shared.has_evicted() {
            self.set_making_room(None);
        }
        // Eviction frees a whole segment without any writes. Cleaning is for space that eviction cannot free.
        if self.is_pressed() && self.making_room_until.is_none() {
            self.evict_oldest();
        }
        self.choose_cleaning();
        self.choose_summary();
        // The oldest segments may hold messages that must stay. The next request is then for newer messages, but only
        // after the owner has answered: a slow owner would otherwise evict more with every second.
        if self.is_pressed() && self.shared.has_evicted() && self.cleaning.is_none() {
            self.evict_more();
        }
        if self.retry_at.is_none() {
            self.look_at_health();
        }
    }

    /// Begins to clean a segment, unless that one is still being emptied.
    ///
    /// A backlog that drains empties one segment after the other, and to copy the rest of each would be a waste.
    fn choose_cleaning(&mut self) {
        let spared = self.spared.take();
        if self.cleaning.is_some() {
            return;
        }
        let numbers: Vec<u64> = self.shared.segments.read().keys().copied().collect();
        let Some(Candidate { number, may_wait }) = self.worth_cleaning(&numbers) else { return };
        let cost = self.ledger.cost(number);
        let unchanged = spared.filter(|spared| (spared.number, spared.cost) == (number, cost));
        let until = unchanged.map_or(self.now + DRAIN_PAUSE_MAX, |spared| spared.until);
        if may_wait && self.now < until {
            self.spared = Some(Spared { number, cost, until });
        } else {
            // A start then prefers the moved records to their originals.
            self.remove_summary(number);
            self.cleaning = Some(Cleaning::of(number));
        }
    }

    /// Returns the segment to clean: a damaged one first, so that later starts do not find the damage again, then an
    /// oversized one, then the emptiest.
    fn worth_cleaning(&self, numbers: &[u64]) -> Option<Candidate> {
        let room = self.rotate_at().saturating_sub(self.active_bytes) + self.free_slots() * self.rotate_at();
        // The rest of the reserve is for the state, and for cleaning that frees more than it takes.
        let room = if self.reserve.lacks_room() { room.min(RESERVE_SHARE_BYTES) } else { room };
        let too_large = self.too_large_to_clean.filter(|(_, until)| self.now < *until);
        let room = too_large.map_or(room, |(cost, _)| room.min(cost / 2));
        let may_be = |number: &&u64| {
            let has_failed = self.clean_failures.get(number).is_some_and(|times| *times >= CLEAN_ATTEMPTS);
            **number != self.active_number && !has_failed && self.ledger.cost(**number) < room
        };
        if let Some(suspect) = numbers.iter().filter(may_be).find(|number| self.suspects.contains_key(number)) {
            return Some(Candidate { number: *suspect, may_wait: false });
        }
        let segments = self.shared.segments.read();
        let is_oversized = |number: &&u64| segments.get(number).is_some_and(|segment| self.is_oversized(segment));
        if let Some(oversized) = numbers.iter().filter(may_be).find(is_oversized) {
            return (self.making_room_until.is_none()).then_some(Candidate { number: *oversized, may_wait: false });
        }
        drop(segments);
        // Cleaning is worthwhile for up to an eighth of a segment at any time, and for up to half a segment when space
        // is needed and no eviction is in progress.
        let is_needed = self.is_pressed() && self.making_room_until.is_none();
        let share = if is_needed { 2 } else { SPARSE_SHARE };
        let sparse = || numbers.iter().filter(may_be).filter(|number| self.is_emptier_than(**number, share));
        let emptiest = sparse().min_by_key(|number| self.ledger.cost(**number))?;
        let may_wait = sparse().count() == 1 && !self.is_pressed() && !self.reserve.lacks_room();
        Some(Candidate { number: *emptiest, may_wait })
    }

    /// Returns true if the live records take at most the segment's size divided by `share`.
    pub(crate) fn is_emptier_than(&self, number: u64, share: u64) -> bool {
        let size = self.ledger.weight_of(number).file_bytes.clamp(self.usual_segment_bytes, self.opener.len_max);
        self.ledger.cost(number) <= size / share
    }

    /// Returns true at the high watermark of the budget: one segment is left for messages, or two if a few large
    /// commits can fill a segment.
    pub(crate) fn is_pressed(&self) -> bool {
        self.missing_bytes() > 0
    }

    /// Returns the bytes to free until the store is below the high watermark.
    fn missing_bytes(&self) -> u64 {
        let missing = (self.wanted_slots() * self.opener.len_max).saturating_sub(self.free_bytes());
        missing.max(u64::from(self.has_oversized() && self.oversized_excess() > 0))
    }

    /// Returns the number of slots that are free just below the high watermark.
    fn wanted_slots(&self) -> u64 {
        let fills_fast = self.large_commit > self.rotate_at() / 4;
        SEGMENTS_RESERVED + 2 + u64::from(fills_fast)
    }

    /// Returns the live bytes in oversized segments that have no room below the high watermark. Only these have to be
    /// evicted: cleaning moves the others.
    fn oversized_excess(&self) -> u64 {
        let spare_slots = self.free_slots().saturating_sub(self.wanted_slots());
        let room = spare_slots * self.rotate_at() + self.rotate_at().saturating_sub(self.active_bytes);
        let segments = self.shared.segments.read();
        let oversized = segments.iter().filter(|(_, segment)| self.is_oversized(segment));
        oversized.map(|(number, _)| self.ledger.cost(*number)).sum::<u64>().saturating_sub(room)
    }

    /// Returns the bytes of records to evict so that a segment can go. Of an oversized segment, that is the excess and
    /// one new segment more, because moved records do not fill their new segments to the last byte.
    fn bytes_to_evict(&self, segment: &Segment) -> u64 {
        let bytes = self.ledger.live(segment.about.number).bytes;
        if !self.is_oversized(segment) {
            return bytes;
        }
        let weight = Weight { row_bytes: bytes, file_bytes: self.ledger.cost(segment.about.number) };
        bytes.min(weight.row_bytes_of(self.oversized_excess() + self.rotate_at()))
    }

    /// Requests the eviction of the messages in the oldest segments.
    pub(crate) fn evict_oldest(&mut self) {
        let segments = self.shared.segments.read();
        if segments.len() < self.ledger.segments().count() {
            return; // the oldest segment is known only when all are open
        }
        let mut missing_bytes = self.missing_bytes();
        let mut first_to_stay = 0;
        for segment in segments.values().take(segments.len() - 1) {
            first_to_stay += usize::from(missing_bytes > 0);
            missing_bytes = missing_bytes.saturating_sub(self.charge(segment));
        }
        let mut base = segments.values().nth(first_to_stay).map(|segment| segment.about.base);
        let mut wanted: u64 = segments.keys().take(first_to_stay).map(|number| self.ledger.live(*number).bytes).sum();
        if let Some((number, oldest)) = segments.first_key_value().filter(|(_, oldest)| self.is_oversized(oldest)) {
            // The newest messages of an oversized segment stay, as many as there is room for. The estimate
            // assumes records of equal size.
            let bytes = self.ledger.live(*number).bytes.max(1);
            wanted = self.bytes_to_evict(oldest);
            let end = oldest.last().ok().flatten().map_or(self.next_sequence, |(last, _)| last + 1);
            let stay = u128::from(end - oldest.about.base) * u128::from(bytes - wanted) / u128::from(bytes);
            base = Some(end - u64::try_from(stay).unwrap_or(0));
        }
        drop(segments);
        base.into_iter().for_each(|base| self.ask_for_room(base, wanted));
    }

    /// Requests the eviction of one more segment, if there is one.
    fn evict_more(&mut self) {
        let asked = self.shared.room.lock().below;
        let segments = self.shared.segments.read();
        let next = segments.values().zip(segments.values().skip(1)).find(|(_, next)| next.about.base > asked);
        let next = next.map(|(segment, next)| (next.about.base, self.bytes_to_evict(segment)));
        drop(segments);
        next.into_iter().for_each(|(base, bytes)| self.ask_for_room(base, bytes));
    }

    /// Requests `wanted` bytes from the owner. Evicting the messages below `below` would free them, but the owner may
    /// choose other messages. The request is repeated if the result was not enough.
    fn ask_for_room(&mut self, below: u64, wanted: u64) {
        let is_answered = self.shared.has_evicted();
        let mut asked = self.shared.room.lock();
        // An owner without anything to evict gets no second request for the same messages.
        let is_rested = || {
            self.shared.has_freed.load(Ordering::Acquire) && asked.asked_at.is_none_or(|at| self.now >= at + ROOM_REST)
        };
        if !self.shared.options.load().evicts || (below <= asked.below && !(is_answered && is_rested())) {
            return;
        }
        // The active segment is left out, because its file stays in any case.
        let older = self.ledger.segments().filter(|number| *number != self.active_number);
        let end = older.map(|number| self.ledger.range(number).end).max().unwrap_or(0);
        *asked = Arc::new(Room {
            number: asked.number + 1,
            below: below.max(asked.below),
            wanted: wanted.max(1),
            asked_at: Some(self.now),
            end: end.min(self.next_sequence),
        });
        drop(asked);
        self.set_making_room(Some(self.now + ROOM_PATIENCE));
        self.shared.call();
    }

    /// Makes publishers wait for an eviction until the given time, or ends their wait.
    pub(crate) fn set_making_room(&mut self, until: Option<Instant>) {
        self.making_room_until = until;
        self.shared.is_making_room.store(until.is_some(), Ordering::Release);
    }

    /// Performs one step of cleaning.
    pub(crate) fn clean(&mut self) {
        let Some(cleaning) = self.cleaning.take() else { return };
        let number = cleaning.number;
        let segment = self.shared.segments.read().get(&number).map(Arc::clone);
        let Some(segment) = segment else { return };
        let step = match cleaning.next(&segment, &self.state) {
            Ok(step) => step,
            Err(error) => {
                tracing::warn!(%error, number, "a segment cannot be read to be cleaned");
                *self.clean_failures.entry(number).or_default() += 1;
                self.shared.report_error(number, &error);
                return;
            }
        };
        let is_salvaged = segment.is_salvaged();
        drop(segment);
        if step.damaged > 0 && !self.suspects.contains_key(&number) {
            self.shared.report_error(number, &SegmentError::damaged_row());
            self.clean_failures.insert(number, CLEAN_ATTEMPTS);
            return;
        }
        match self.move_here(number, &step.moving) {
            Ok(()) if step.next.is_none() && is_salvaged => {
                // The file stays until the owner has removed the lost messages.
                self.shared.report_lost(self.ledger.positions_in(number));
                self.clean_failures.insert(number, CLEAN_ATTEMPTS);
                self.tend();
            }
            // The file has hidden some of its rows.
            Ok(()) if step.next.is_none() && self.ledger.held_in(number) > 0 => {
                self.shared.report_error(number, &SegmentError::damaged_row());
                self.clean_failures.insert(number, CLEAN_ATTEMPTS);
            }
            Ok(()) if step.next.is_none() => {
                self.drop_segments(&[number]);
                self.tend();
            }
            Ok(()) => self.cleaning = step.next,
            Err(error) => {
                tracing::warn!(%error, number, "a segment could not be cleaned");
                if matches!(error, SegmentError::DiskFull) {
                    // A cleaning that fits into the reserve is cheap to repeat, and may be the only way to make room.
                    let cost = self.ledger.cost(number);
                    let rest = if cost < RESERVE_SHARE_BYTES { REFILL_PAUSE_MAX } else { CLEAN_REST };
                    self.too_large_to_clean = Some((cost, self.now + rest));
                } else {
                    *self.clean_failures.entry(number).or_default() += 1;
                }
                self.fail(&error);
            }
        }
    }

    /// Moves records from the segment `from` to the active one, unless an earlier attempt has moved them.
    fn move_here(&mut self, from: u64, records: &[Moving]) -> Result<(), SegmentError> {
        let mut moving: Vec<(&Moving, Vec<(QueueId, u64)>)> = Vec::new();
        let mut rows: Vec<Numbered<'_>> = Vec::new();
        for record in records {
            let mut held = Vec::new();
            message::read_places(record.rows.iter().map(|(_, row)| row.as_slice()), &mut held);
            held.retain(|(queue, position)| self.ledger.is_in(from, *queue, *position));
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
        self.shared.stats.set_cause(Cause::Cleaning);
        if self.stream_bytes() + cost > self.leave_at() {
            self.begin_next()?;
        }
        let weight = match self.active()?.append(rows) {
            Err(SegmentError::Bound) => {
                self.learn_room();
                self.reopen()?;
                self.begin_next()?;
                self.active()?.append(rows)?
            }
            other => other?,
        };
        self.active_bytes += weight.file_bytes;
        self.ledger.weigh(self.active_number, weight);
        self.has_unconfirmed_commit = true;
        for (record, held) in moving {
            self.ledger.write(self.active_number, record.sequence, record.len, &held);
            Stats::add(&self.shared.stats.cleaned_bytes, u64::from(record.len));
        }
        Ok(())
    }
}
