//! The ledger of live records, which tracks the segment for each position that a queue holds
//! (docs/design/storage.md#long-backlogs).
//!
//! A record is live while the [state](crate::StoreState) holds one of its destinations. The ledger applies the same
//! changes as the state, and groups nearby positions into one *extent*. A backlog therefore uses at most one bit per
//! position, and a queue can release any number of messages in one step.

use std::{collections::BTreeMap, ops::Range};

use primer_sets::{Bitmap, RangeSet};

use crate::format::{
    block::RowSizes,
    change::QueueId,
    cost::{record_cost, scaled},
};

/// The pseudo segment number that represents the journal.
const JOURNAL: u64 = u64::MAX;

/// Message positions, by queue.
pub type Positions = BTreeMap<QueueId, RangeSet>;

/// A record count and the records' total size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LiveTotals {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// Tracks the live records in all segments.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Extents, keyed by queue and first position. Their bounds don't overlap.
    extents: BTreeMap<(QueueId, u64), Extent>,
    /// All segments, by number.
    segments: BTreeMap<u64, LedgerSegment>,
    /// The journal's records, which count toward the newest segment.
    journal: Tally,
    /// The first sequence number after the last checkpoint, or `None` while all records are in segments.
    journal_from: Option<u64>,
    /// Each queue's lowest position in the journal since that checkpoint.
    journaled: BTreeMap<QueueId, u64>,
}

/// A set of a queue's positions whose records are all in the same segment or the journal.
#[derive(Debug, Clone)]
pub(crate) struct Extent {
    pub(crate) positions: Bitmap,
    /// The segment number, or [`JOURNAL`].
    pub(crate) place: u64,
    /// The lowest sequence number that the extent has ever contained. Used to order extents by age.
    pub(crate) sequence: u64,
    /// Total length of the records.
    bytes: u64,
}

impl Extent {
    /// Returns the records at a subset of the positions. Their size is estimated from the mean.
    fn part(&self, positions: Bitmap) -> Self {
        Self { bytes: scaled(self.bytes, positions.len(), self.positions.len()), positions, ..*self }
    }

    /// Removes and returns the records at or after position `from`.
    fn split_off(&mut self, from: u64) -> Self {
        let top = self.part(self.positions.slice(from..u64::MAX));
        self.positions = self.positions.slice(0..from);
        self.bytes -= top.bytes;
        top
    }

    fn can_add(&self, other: &Self) -> bool {
        self.place == other.place && self.positions.is_near(&other.positions)
    }

    fn add(&mut self, other: &Self) {
        self.positions.add(&other.positions);
        self.sequence = self.sequence.min(other.sequence);
        self.bytes += other.bytes;
    }
}

#[derive(Debug, Clone, Copy)]
struct LedgerSegment {
    first_sequence: u64,
    /// The next segment's first sequence number. Records at or after it were never written to this segment.
    end_sequence: u64,
    tally: Tally,
}

/// Totals for a segment or the journal. The ledger doesn't know which destinations share a record, so it tracks two
/// upper bounds.
#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    /// Live records, counted once per held destination. Exact unless records are shared.
    held: LiveTotals,
    /// Records that were live when last read or written, each counted once.
    ceiling: LiveTotals,
    weight: RowSizes,
}

impl LiveTotals {
    pub(crate) const fn add(&mut self, other: Self) {
        self.records += other.records;
        self.bytes += other.bytes;
    }

    pub(crate) const fn for_record(len: u32) -> Self {
        Self { records: 1, bytes: len as u64 }
    }
}

impl Tally {
    fn live(&self) -> LiveTotals {
        // Only the exact count may declare a segment dead.
        let records = self.held.records.min(self.ceiling.records.max(1));
        LiveTotals { records, bytes: self.held.bytes.min(self.ceiling.bytes) }
    }

    fn cost(&self) -> u64 {
        self.weight.estimate_file_bytes(self.live().bytes)
    }

    fn discount(&mut self, gone: LiveTotals) {
        assert!(gone.records <= self.held.records, "every position in an extent must be counted");
        self.held.records -= gone.records;
        self.held.bytes = if self.held.records == 0 { 0 } else { self.held.bytes.saturating_sub(gone.bytes) };
        self.ceiling = self.live();
    }
}

impl Ledger {
    /// Adds a segment whose stream starts at `first_sequence`. The journal's records now count toward the new segment.
    pub(crate) fn add_segment(&mut self, number: u64, first_sequence: u64) {
        if let Some((_, before)) = self.segments.range_mut(..number).next_back() {
            before.end_sequence = before.end_sequence.min(first_sequence);
        }
        self.segments.insert(number, LedgerSegment { first_sequence, end_sequence: u64::MAX, tally: Tally::default() });
    }

    /// Removes a segment and any positions still in it.
    pub(crate) fn remove_segment(&mut self, number: u64) {
        if self.segments.remove(&number).is_some_and(|segment| segment.tally.held.records > 0) {
            self.extents.retain(|_, extent| extent.place != number);
        }
    }

    /// Records a checkpoint, meaning that all live records below `next` are in segments. Later records are in the
    /// journal.
    pub(crate) fn checkpointed(&mut self, next: u64) {
        self.journal_from = Some(next);
        let Some(mut newest) = self.segments.last_entry() else { return };
        let number = *newest.key();
        let journal = std::mem::take(&mut self.journal);
        newest.get_mut().tally.held.add(journal.held);
        newest.get_mut().tally.ceiling.add(journal.ceiling);
        for (queue, lowest) in std::mem::take(&mut self.journaled) {
            let later = (queue, lowest)..=(queue, u64::MAX);
            let moving: Vec<_> = self.extents.extract_if(later, |_, extent| extent.place == JOURNAL).collect();
            for (_, extent) in moving {
                self.insert(queue, Extent { place: number, ..extent });
            }
        }
    }

    /// Accounts for rows written to a segment, whether live or not.
    pub(crate) fn add_row_sizes(&mut self, number: u64, weight: RowSizes) {
        self.tally(number).into_iter().for_each(|tally| tally.weight += weight);
    }

    /// Counts a record in a segment, or in the journal if it is newer than the last checkpoint. `held` lists the
    /// destinations that hold it. It supersedes any older record at those positions.
    pub(crate) fn write(&mut self, number: u64, sequence: u64, len: u32, held: &[(QueueId, u64)]) {
        let is_journaled = self.journal_from.is_some_and(|from| sequence >= from);
        let place = if is_journaled { JOURNAL } else { number };
        if held.is_empty() || self.tally(place).is_none() {
            return;
        }
        if is_journaled {
            self.journal.weight += RowSizes { row_bytes: len.into(), file_bytes: record_cost(len) };
        }
        for (queue, position) in held.iter().copied() {
            let positions = Bitmap::run(position, 1);
            self.remove(queue, &positions, Some(len));
            self.insert(queue, Extent { positions, place, sequence, bytes: len.into() });
            if is_journaled {
                let lowest = self.journaled.entry(queue).or_insert(position);
                *lowest = position.min(*lowest);
            }
            self.tally(place).into_iter().for_each(|tally| tally.held.add(LiveTotals::for_record(len)));
        }
        self.tally(place).into_iter().for_each(|tally| tally.ceiling.add(LiveTotals::for_record(len)));
    }

    /// Counts a segment's records at unoccupied positions in a queue. `bytes` is their total length.
    pub(crate) fn write_all(&mut self, number: u64, sequence: u64, queue: QueueId, positions: Bitmap, bytes: u64) {
        let live = LiveTotals { records: positions.len(), bytes };
        let Some(tally) = self.tally(number) else { return };
        tally.held.add(live);
        tally.ceiling.add(live);
        self.insert(queue, Extent { positions, place: number, sequence, bytes });
    }

    /// Removes positions that a queue no longer holds. For a single position, `len` is the record's length, if known.
    /// Otherwise, lengths are estimated from the extent's mean.
    pub(crate) fn remove(&mut self, queue: QueueId, positions: &Bitmap, len: Option<u32>) {
        let mut end = positions.end();
        while let Some(first) =
            self.last_overlapping(queue, positions.first()..end).map(|found| found.positions.first())
        {
            let extent = self.extents.remove(&(queue, first)).expect("the extent was just found");
            end = first;
            let gone = extent.positions.intersection(positions);
            // A wide extent can't have holes, so confine them to the part between the outermost removals.
            let mut between = extent.positions.slice(gone.first()..gone.end());
            between.subtract(&gone);
            let rest = [extent.positions.slice(0..gone.first()), between, extent.positions.slice(gone.end()..u64::MAX)];
            let mut bytes = extent.bytes;
            for part in rest.into_iter().filter(|part| !part.is_empty()).map(|part| extent.part(part)) {
                bytes -= part.bytes;
                self.insert(queue, part);
            }
            if !gone.is_empty() {
                let gone = LiveTotals { records: gone.len(), bytes: len.map_or(bytes, u64::from) };
                self.tally(extent.place).into_iter().for_each(|tally| tally.discount(gone));
            }
        }
    }

    /// Applies the result of walking a sealed segment. `found` is an upper bound on its live records.
    pub(crate) fn recount(&mut self, number: u64, found: LiveTotals) {
        let Some(Tally { ceiling, .. }) = self.tally(number) else { return };
        ceiling.records = ceiling.records.min(found.records);
        ceiling.bytes = ceiling.bytes.min(found.bytes);
    }

    /// Returns true if the ledger knows the record at this queue position.
    pub(crate) fn has(&self, queue: QueueId, position: u64) -> bool {
        self.extent_containing(queue, position).is_some()
    }

    /// Returns the positions whose records are not known.
    pub(crate) fn untracked_positions(&self, queue: QueueId, mut positions: Bitmap) -> Bitmap {
        let end = positions.end();
        for extent in self.extents_from(queue, positions.first()).take_while(|extent| extent.positions.first() < end) {
            positions.subtract(&extent.positions);
        }
        positions
    }

    /// Returns true if the record at this queue position is in the given segment.
    pub(crate) fn is_in(&self, number: u64, queue: QueueId, position: u64) -> bool {
        self.extent_containing(queue, position).is_some_and(|extent| extent.place == number)
    }

    /// Returns a queue's extents that have positions at or after `from`, in ascending order.
    pub(crate) fn extents_from(&self, queue: QueueId, from: u64) -> impl Iterator<Item = &Extent> {
        let begun = self.last_overlapping(queue, from..from.saturating_add(1));
        let first = begun.map_or(from, |extent| extent.positions.first());
        self.extents.range((queue, first)..=(queue, u64::MAX)).map(|(_, extent)| extent)
    }

    /// Returns the range from a queue's lowest to its highest position, or `None` if it has no records.
    pub(crate) fn bounds(&self, queue: QueueId) -> Option<Range<u64>> {
        let first = self.extents_from(queue, 0).next()?.positions.first();
        Some(first..self.last_overlapping(queue, first..u64::MAX)?.positions.end())
    }

    /// Returns the positions whose records are in a segment.
    pub(crate) fn positions_in(&self, number: u64) -> Positions {
        let mut positions = Positions::new();
        for ((queue, _), extent) in self.extents.iter().filter(|(_, extent)| extent.place == number) {
            positions.entry(*queue).or_default().insert_bitmap(0, &extent.positions);
        }
        positions
    }

    /// Returns the total length of the records that a queue holds.
    pub(crate) fn bytes_of(&self, queue: QueueId) -> u64 {
        self.extents_from(queue, 0).map(|extent| extent.bytes).sum()
    }

    /// Returns the total length of the records that each queue holds.
    pub(crate) fn bytes_by_queue(&self) -> BTreeMap<QueueId, u64> {
        let mut totals = BTreeMap::new();
        self.extents.iter().for_each(|((queue, _), extent)| *totals.entry(*queue).or_default() += extent.bytes);
        totals
    }

    /// Returns an upper bound on the space that the journal's live records would use in a segment.
    pub(crate) fn journaled_cost(&self) -> u64 {
        self.journal.cost()
    }

    /// Returns all segment numbers in ascending order.
    pub(crate) fn segments(&self) -> impl Iterator<Item = u64> {
        self.segments.keys().copied()
    }

    /// Returns the range of sequence numbers in a segment's stream.
    pub(crate) fn range(&self, number: u64) -> Range<u64> {
        self.segments.get(&number).map_or(0..0, |segment| segment.first_sequence..segment.end_sequence)
    }

    /// Returns a segment's live records. Both numbers are estimates, but `records` is only 0 if none are live.
    pub(crate) fn live(&self, number: u64) -> LiveTotals {
        let mut live = LiveTotals::default();
        self.segment_tallies(number).for_each(|tally| live.add(tally.live()));
        live
    }

    /// Returns the file space used by a segment's live records. Cleaning needs the same amount in another file.
    pub(crate) fn cost(&self, number: u64) -> u64 {
        self.segment_tallies(number).map(Tally::cost).sum()
    }

    /// Returns the size of a segment's rows, whether live or not.
    pub(crate) fn weight_of(&self, number: u64) -> RowSizes {
        self.segments.get(&number).map(|segment| segment.tally.weight).unwrap_or_default()
    }

    /// Returns the size of all rows in the segments and journal, whether live or not.
    pub(crate) fn weight(&self) -> RowSizes {
        let mut weight = self.journal.weight;
        self.segments.values().for_each(|segment| weight += segment.tally.weight);
        weight
    }

    /// Returns the total number of positions held.
    pub(crate) fn held(&self) -> u64 {
        self.journal.held.records + self.segments.values().map(|segment| segment.tally.held.records).sum::<u64>()
    }

    /// Returns the number of positions whose records are in a segment.
    pub(crate) fn held_in(&self, number: u64) -> u64 {
        self.segments.get(&number).map_or(0, |segment| segment.tally.held.records)
    }

    pub(crate) fn total(&self) -> LiveTotals {
        let mut total = self.journal.live();
        self.segments.values().for_each(|segment| total.add(segment.tally.live()));
        total
    }

    /// Adds unoccupied positions, merging them with neighbors that are in the same segment or the journal.
    fn insert(&mut self, queue: QueueId, mut extent: Extent) {
        // Working from the top down, fit the positions between other extents or into their holes.
        while let Some(last) = self.last_overlapping(queue, extent.positions.first()..extent.positions.end()) {
            let key = (queue, last.positions.first());
            if last.positions.last() < extent.positions.last() {
                let top = extent.split_off(last.positions.end());
                self.insert_disjoint(queue, top);
                continue;
            }
            let mut other = self.extents.remove(&key).expect("the extent was just found");
            if other.place == extent.place {
                // At startup, runs with different priorities fill each other's holes.
                other.add(&extent.split_off(other.positions.first()));
                self.insert_disjoint(queue, other);
            } else {
                let top = other.split_off(extent.positions.end());
                let parts = [other, top].into_iter().filter(|part| !part.positions.is_empty());
                self.extents.extend(parts.map(|part| ((queue, part.positions.first()), part)));
            }
        }
        if !extent.positions.is_empty() {
            self.insert_disjoint(queue, extent);
        }
    }

    /// Adds an extent whose bounds don't overlap any other.
    fn insert_disjoint(&mut self, queue: QueueId, mut extent: Extent) {
        let first = extent.positions.first();
        let next = self.extents.range((queue, first)..=(queue, u64::MAX)).next();
        if let Some(key) = next.filter(|(_, next)| extent.can_add(next)).map(|(key, _)| *key) {
            extent.add(&self.extents.remove(&key).expect("the extent was just found"));
        }
        match self.extents.range_mut((queue, 0)..(queue, first)).next_back() {
            Some((_, before)) if before.can_add(&extent) => before.add(&extent),
            _ => drop(self.extents.insert((queue, first), extent)),
        }
    }

    fn extent_containing(&self, queue: QueueId, position: u64) -> Option<&Extent> {
        let found = self.last_overlapping(queue, position..position.saturating_add(1));
        found.filter(|extent| extent.positions.contains(position))
    }

    /// Returns the last extent whose bounds overlap a range.
    fn last_overlapping(&self, queue: QueueId, range: Range<u64>) -> Option<&Extent> {
        let (_, extent) = self.extents.range((queue, 0)..(queue, range.end)).next_back()?;
        (extent.positions.end() > range.start && !range.is_empty()).then_some(extent)
    }

    fn tally(&mut self, place: u64) -> Option<&mut Tally> {
        if place == JOURNAL {
            return Some(&mut self.journal);
        }
        self.segments.get_mut(&place).map(|segment| &mut segment.tally)
    }

    fn segment_tallies(&self, number: u64) -> impl Iterator<Item = &Tally> {
        let is_newest = self.segments.last_key_value().is_some_and(|(newest, _)| *newest == number);
        let own = self.segments.get(&number).map(|segment| &segment.tally);
        own.into_iter().chain(is_newest.then_some(&self.journal))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const A: QueueId = QueueId(1);
    const B: QueueId = QueueId(2);

    fn with_segments(count: u64) -> Ledger {
        let mut ledger = Ledger::default();
        (1..=count).for_each(|number| ledger.add_segment(number, (number - 1) * 100));
        ledger
    }

    #[test]
    fn record_stays_live_until_last_destination_is_removed() {
        let mut ledger = with_segments(1);
        ledger.write(1, 5, 100, &[(A, 0), (B, 7)]);
        assert_eq!(ledger.live(1), LiveTotals { records: 1, bytes: 100 });
        ledger.remove(A, &(0..1).into(), Some(100));
        assert_eq!(ledger.live(1), LiveTotals { records: 1, bytes: 100 });
        ledger.remove(B, &(0..u64::MAX).into(), None);
        assert_eq!(ledger.live(1), LiveTotals::default());
    }

    #[test]
    fn backlog_uses_one_extent_per_location() {
        let mut ledger = with_segments(2);
        for position in 0..1_000 {
            if position % 10 == 0 {
                ledger.checkpointed(100 + position);
            }
            ledger.write(2, 100 + position, 10, &[(A, position ^ 1)]);
        }
        assert_eq!(ledger.extents.len(), 2, "expected one extent in the segment and one in the journal");
        ledger.remove(A, &(0..900).into(), None);
        assert_eq!(ledger.live(2), LiveTotals { records: 100, bytes: 1_000 });
    }

    /// Regression: startup used 90 MB for four million messages with two priorities.
    #[test]
    fn interleaved_runs_merge_into_one_extent() {
        let mut ledger = with_segments(1);
        let mut runs: Vec<Bitmap> = Vec::new();
        for is_urgent in [false, true] {
            let positions: Vec<u64> = (0..50_000).filter(|position| (position % 20 == 5) == is_urgent).collect();
            for some in positions.chunks(200) {
                let mut run = Bitmap::default();
                some.iter().for_each(|position| run.add(&Bitmap::run(*position, 1)));
                runs.push(run);
            }
        }
        runs.sort_by_key(Bitmap::first);
        runs.into_iter().for_each(|run| ledger.write_all(1, 0, A, run.clone(), 10 * run.len()));
        assert_eq!((ledger.extents.len(), ledger.live(1)), (1, LiveTotals { records: 50_000, bytes: 500_000 }));
    }

    #[test]
    fn moved_record_counts_toward_new_segment() {
        let mut ledger = with_segments(2);
        ledger.write(1, 5, 10, &[(A, 0), (B, 0)]);
        ledger.write(2, 100, 20, &[(A, 1)]);
        ledger.write(2, 5, 10, &[(A, 0), (B, 0)]);
        assert_eq!((ledger.live(1), ledger.live(2)), (LiveTotals::default(), LiveTotals { records: 2, bytes: 30 }));
    }

    /// Regression: cleaning doesn't move a corrupt record, but the owner still releases it later. That release was
    /// counted against another segment, whose file was then removed along with a live message.
    #[test]
    fn release_from_removed_segment_does_not_affect_others() {
        let mut ledger = with_segments(3);
        ledger.write(1, 5, 10, &[(A, 0)]);
        ledger.write(2, 150, 10, &[(A, 1)]);
        ledger.remove_segment(2);
        ledger.remove(A, &(1..2).into(), Some(10));
        assert_eq!(ledger.live(1), LiveTotals { records: 1, bytes: 10 });
    }

    proptest! {
        #[test]
        fn ledger_matches_plain_map(changes in prop::collection::vec((0..4_u64, 0..2_u32, 0..24_u64, 0..5_u64), 0..150)) {
            let mut ledger = with_segments(2);
            let mut plain = BTreeMap::new();
            for (place, queue, first, count) in changes {
                let queue = QueueId(queue);
                if matches!(place, 1 | 2) {
                    ledger.write(place, 0, 10, &[(queue, first)]);
                    plain.insert((queue, first), place);
                } else {
                    ledger.remove(queue, &(first..first + count).into(), None);
                    plain.retain(|(of, position), _| *of != queue || !(first..first + count).contains(position));
                }
                for number in [1, 2] {
                    let records = plain.values().filter(|place| **place == number).count() as u64;
                    prop_assert_eq!(ledger.live(number), LiveTotals { records, bytes: 10 * records });
                }
                prop_assert!(plain.iter().all(|((queue, position), place)| ledger.is_in(*place, *queue, *position)));
            }
        }
    }
}
