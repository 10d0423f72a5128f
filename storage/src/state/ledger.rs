//! Ledger of the live records: says which segment has each position that a queue holds
//! (docs/design/storage.md#long-backlogs).
//!
//! A record is live while the [state](crate::StoreState) holds one of its destinations. The ledger follows the same
//! changes as the state, and keeps consecutive positions as one *extent*. Its memory therefore does not grow with a
//! backlog, and a queue can give up any number of messages in one step.

use std::{collections::BTreeMap, ops::Range};

use super::intervals::Intervals;
use crate::format::{
    block::Weight,
    change::QueueId,
    cost::{record_cost, scaled},
};

/// Stands for the journal in place of the number of a segment.
const JOURNAL: u64 = u64::MAX;

/// Positions of messages, by queue.
pub type Positions = BTreeMap<QueueId, Intervals>;

/// Number and bytes of records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Live {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// Ledger of the live records in all segments.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Extents by their queues and first positions. They do not overlap.
    extents: BTreeMap<(QueueId, u64), Extent>,
    /// All segments, by number.
    segments: BTreeMap<u64, Segment>,
    /// Records of the journal. They count for the newest segment.
    journal: Tally,
    /// First sequence number after the last checkpoint; `None` while all records are in segments.
    journal_from: Option<u64>,
    /// Lowest position that each queue has had in the journal since then.
    journaled: BTreeMap<QueueId, u64>,
}

/// Consecutive positions of a queue whose records are in one place.
#[derive(Debug, Clone, Copy)]
struct Extent {
    /// Position after the last one.
    end: u64,
    /// Number of the segment, or [`JOURNAL`].
    place: u64,
    /// Length of the records together.
    bytes: u64,
}

#[derive(Debug, Clone, Copy)]
struct Segment {
    first_sequence: u64,
    /// First sequence number of the next segment. Records from there on were never written to this segment.
    end_sequence: u64,
    tally: Tally,
}

/// Sums of one place. The ledger does not know which destinations share a record, so it keeps two upper bounds.
#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    /// Live records, counted once for each destination that is held. Exact unless records are shared.
    held: Live,
    /// Records that were live when they were last read or written, each counted once.
    ceiling: Live,
    weight: Weight,
}

impl Live {
    pub(crate) const fn add(&mut self, other: Self) {
        self.records += other.records;
        self.bytes += other.bytes;
    }

    pub(crate) const fn of_record(len: u32) -> Self {
        Self { records: 1, bytes: len as u64 }
    }
}

impl Tally {
    fn live(&self) -> Live {
        // Only the exact count may declare a segment dead.
        let records = self.held.records.min(self.ceiling.records.max(1));
        Live { records, bytes: self.held.bytes.min(self.ceiling.bytes) }
    }

    fn cost(&self) -> u64 {
        self.weight.file_bytes_of(self.live().bytes)
    }

    fn discount(&mut self, gone: Live) {
        assert!(gone.records <= self.held.records, "each position of an extent is counted");
        self.held.records -= gone.records;
        self.held.bytes = if self.held.records == 0 { 0 } else { self.held.bytes.saturating_sub(gone.bytes) };
        self.ceiling = self.live();
    }
}

impl Ledger {
    /// Adds a segment whose stream begins with this sequence number. The records of the journal now count for the new
    /// segment.
    pub(crate) fn add_segment(&mut self, number: u64, first_sequence: u64) {
        if let Some((_, before)) = self.segments.range_mut(..number).next_back() {
            before.end_sequence = before.end_sequence.min(first_sequence);
        }
        self.segments.insert(number, Segment { first_sequence, end_sequence: u64::MAX, tally: Tally::default() });
    }

    /// Removes a segment with the positions that are left in it.
    pub(crate) fn remove_segment(&mut self, number: u64) {
        if self.segments.remove(&number).is_some_and(|segment| segment.tally.held.records > 0) {
            self.extents.retain(|_, extent| extent.place != number);
        }
    }

    /// Records a checkpoint: segments have all live records below `next`. Later records are in the journal.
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
            for ((_, first), extent) in moving {
                self.insert(queue, first, Extent { place: number, ..extent });
            }
        }
    }

    /// Adds the rows that were written to a segment, live or not.
    pub(crate) fn weigh(&mut self, number: u64, weight: Weight) {
        self.tally(number).into_iter().for_each(|tally| tally.weight += weight);
    }

    /// Counts a record in a segment, or in the journal if the record is newer than the last checkpoint. `held` has the
    /// destinations that hold it. An older record at one of these positions no longer counts for it.
    pub(crate) fn write(&mut self, number: u64, sequence: u64, len: u32, held: &[(QueueId, u64)]) {
        let is_journaled = self.journal_from.is_some_and(|from| sequence >= from);
        let place = if is_journaled { JOURNAL } else { number };
        if held.is_empty() || self.tally(place).is_none() {
            return;
        }
        if is_journaled {
            self.journal.weight += Weight { row_bytes: len.into(), file_bytes: record_cost(len) };
        }
        for (queue, position) in held.iter().copied() {
            let positions = position..position.saturating_add(1);
            self.remove(queue, positions.clone(), Some(len));
            self.insert(queue, position, Extent { end: positions.end, place, bytes: len.into() });
            if is_journaled {
                let lowest = self.journaled.entry(queue).or_insert(position);
                *lowest = position.min(*lowest);
            }
            self.tally(place).into_iter().for_each(|tally| tally.held.add(Live::of_record(len)));
        }
        self.tally(place).into_iter().for_each(|tally| tally.ceiling.add(Live::of_record(len)));
    }

    /// Counts the records of a segment at free positions of a queue. `bytes` is their length together.
    pub(crate) fn write_all(&mut self, number: u64, queue: QueueId, positions: Range<u64>, bytes: u64) {
        let live = Live { records: positions.end - positions.start, bytes };
        let Some(tally) = self.tally(number) else { return };
        tally.held.add(live);
        tally.ceiling.add(live);
        self.insert(queue, positions.start, Extent { end: positions.end, place: number, bytes });
    }

    /// Removes positions that a queue no longer holds. `len` is the length of the record at a single position, if
    /// known. Other records count with the mean length of their extent.
    pub(crate) fn remove(&mut self, queue: QueueId, positions: Range<u64>, len: Option<u32>) {
        while let Some((first, extent)) = self.last_overlapping(queue, &positions) {
            let from = first.max(positions.start);
            let to = extent.end.min(positions.end);
            let bytes_of = |count: u64| scaled(extent.bytes, count, extent.end - first);
            let before = Extent { end: from, bytes: bytes_of(from - first), ..extent };
            let after = Extent { bytes: bytes_of(extent.end - to), ..extent };
            self.extents.remove(&(queue, first));
            if first < from {
                self.extents.insert((queue, first), before);
            }
            if to < extent.end {
                self.extents.insert((queue, to), after);
            }
            let bytes = len.map_or(extent.bytes - before.bytes - after.bytes, u64::from);
            let gone = Live { records: to - from, bytes };
            self.tally(extent.place).into_iter().for_each(|tally| tally.discount(gone));
        }
    }

    /// Takes the result of a walk through a segment that gets no more records: all live ones were among those `found`.
    pub(crate) fn recount(&mut self, number: u64, found: Live) {
        let Some(Tally { ceiling, .. }) = self.tally(number) else { return };
        ceiling.records = ceiling.records.min(found.records);
        ceiling.bytes = ceiling.bytes.min(found.bytes);
    }

    /// Returns true if the record at a position of a queue is known.
    pub(crate) fn has(&self, queue: QueueId, position: u64) -> bool {
        self.last_overlapping(queue, &(position..position.saturating_add(1))).is_some()
    }

    /// Returns the end of the positions from `first` on whose records are all known, or all unknown.
    pub(crate) fn alike_until(&self, queue: QueueId, first: u64) -> u64 {
        match self.last_overlapping(queue, &(first..first.saturating_add(1))) {
            Some((_, extent)) => extent.end,
            None => {
                self.extents.range((queue, first)..(queue, u64::MAX)).next().map_or(u64::MAX, |((_, next), _)| *next)
            }
        }
    }

    /// Returns true if the record at a position of a queue is in this segment.
    pub(crate) fn is_in(&self, number: u64, queue: QueueId, position: u64) -> bool {
        let found = self.last_overlapping(queue, &(position..position.saturating_add(1)));
        found.is_some_and(|(_, extent)| extent.place == number)
    }

    /// Returns the positions whose records are in a segment.
    pub(crate) fn positions_in(&self, number: u64) -> Positions {
        let mut positions = Positions::new();
        for ((queue, first), extent) in self.extents.iter().filter(|(_, extent)| extent.place == number) {
            positions.entry(*queue).or_default().insert(*first, extent.end - 1);
        }
        positions
    }

    /// Returns the most bytes that the journal's live records take in a segment.
    pub(crate) fn journaled_cost(&self) -> u64 {
        self.journal.cost()
    }

    /// Returns the numbers of all segments, in ascending order.
    pub(crate) fn segments(&self) -> impl Iterator<Item = u64> {
        self.segments.keys().copied()
    }

    /// Returns the range of sequence numbers in the stream of a segment.
    pub(crate) fn range(&self, number: u64) -> Range<u64> {
        self.segments.get(&number).map_or(0..0, |segment| segment.first_sequence..segment.end_sequence)
    }

    /// Returns the live records of a segment. Both numbers are estimates, but `records` is 0 only if none is live.
    pub(crate) fn live(&self, number: u64) -> Live {
        let mut live = Live::default();
        self.tallies_of(number).for_each(|tally| live.add(tally.live()));
        live
    }

    /// Returns the bytes of a file that a segment's live records take. Cleaning takes as many bytes of another file.
    pub(crate) fn cost(&self, number: u64) -> u64 {
        self.tallies_of(number).map(Tally::cost).sum()
    }

    /// Returns the rows of a segment, live or not.
    pub(crate) fn weight_of(&self, number: u64) -> Weight {
        self.segments.get(&number).map(|segment| segment.tally.weight).unwrap_or_default()
    }

    /// Returns the rows of all places, live or not.
    pub(crate) fn weight(&self) -> Weight {
        let mut weight = self.journal.weight;
        self.segments.values().for_each(|segment| weight += segment.tally.weight);
        weight
    }

    /// Returns the number of all positions.
    pub(crate) fn held(&self) -> u64 {
        self.journal.held.records + self.segments.values().map(|segment| segment.tally.held.records).sum::<u64>()
    }

    /// Returns the number of positions whose records are in a segment.
    pub(crate) fn held_in(&self, number: u64) -> u64 {
        self.segments.get(&number).map_or(0, |segment| segment.tally.held.records)
    }

    pub(crate) fn total(&self) -> Live {
        let mut total = self.journal.live();
        self.segments.values().for_each(|segment| total.add(segment.tally.live()));
        total
    }

    /// Adds free positions, and joins them with their neighbours in the same place.
    fn insert(&mut self, queue: QueueId, first: u64, mut extent: Extent) {
        if let Some(next) = self.extents.get(&(queue, extent.end)).filter(|next| next.place == extent.place).copied() {
            self.extents.remove(&(queue, extent.end));
            extent.end = next.end;
            extent.bytes += next.bytes;
        }
        match self.extents.range_mut((queue, 0)..(queue, first)).next_back() {
            Some((_, before)) if before.end == first && before.place == extent.place => {
                before.end = extent.end;
                before.bytes += extent.bytes;
            }
            _ => drop(self.extents.insert((queue, first), extent)),
        }
    }

    fn last_overlapping(&self, queue: QueueId, positions: &Range<u64>) -> Option<(u64, Extent)> {
        let ((_, first), extent) = self.extents.range((queue, 0)..(queue, positions.end)).next_back()?;
        (extent.end > positions.start && !positions.is_empty()).then_some((*first, *extent))
    }

    fn tally(&mut self, place: u64) -> Option<&mut Tally> {
        if place == JOURNAL {
            return Some(&mut self.journal);
        }
        self.segments.get_mut(&place).map(|segment| &mut segment.tally)
    }

    fn tallies_of(&self, number: u64) -> impl Iterator<Item = &Tally> {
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
    fn a_record_counts_until_its_last_destination_is_done() {
        let mut ledger = with_segments(1);
        ledger.write(1, 5, 100, &[(A, 0), (B, 7)]);
        assert_eq!(ledger.live(1), Live { records: 1, bytes: 100 });
        ledger.remove(A, 0..1, Some(100));
        assert_eq!(ledger.live(1), Live { records: 1, bytes: 100 });
        ledger.remove(B, 0..u64::MAX, None);
        assert_eq!(ledger.live(1), Live::default());
    }

    #[test]
    fn a_backlog_is_one_extent_in_each_segment() {
        let mut ledger = with_segments(2);
        for position in 0..1_000 {
            if position % 10 == 0 {
                ledger.checkpointed(100 + position);
            }
            ledger.write(2, 100 + position, 10, &[(A, position ^ 1)]);
        }
        assert_eq!(ledger.extents.len(), 2, "one in the segment, and one in the journal");
        ledger.remove(A, 0..900, None);
        assert_eq!(ledger.live(2), Live { records: 100, bytes: 1_000 });
    }

    #[test]
    fn a_record_that_moved_counts_where_it_is() {
        let mut ledger = with_segments(2);
        ledger.write(1, 5, 10, &[(A, 0), (B, 0)]);
        ledger.write(2, 100, 20, &[(A, 1)]);
        ledger.write(2, 5, 10, &[(A, 0), (B, 0)]);
        assert_eq!((ledger.live(1), ledger.live(2)), (Live::default(), Live { records: 2, bytes: 30 }));
    }

    /// Regression: cleaning does not move a damaged record, but the owner still releases it later. This release was
    /// counted against another segment, whose file was then removed together with a live message.
    #[test]
    fn a_record_of_a_segment_that_is_gone_counts_nowhere() {
        let mut ledger = with_segments(3);
        ledger.write(1, 5, 10, &[(A, 0)]);
        ledger.write(2, 150, 10, &[(A, 1)]);
        ledger.remove_segment(2);
        ledger.remove(A, 1..2, Some(10));
        assert_eq!(ledger.live(1), Live { records: 1, bytes: 10 });
    }

    proptest! {
        #[test]
        fn extents_answer_like_a_plain_map(changes in prop::collection::vec((0..4_u64, 0..2_u32, 0..24_u64, 0..5_u64), 0..150)) {
            let mut ledger = with_segments(2);
            let mut plain = BTreeMap::new();
            for (place, queue, first, count) in changes {
                let queue = QueueId(queue);
                if matches!(place, 1 | 2) {
                    ledger.write(place, 0, 10, &[(queue, first)]);
                    plain.insert((queue, first), place);
                } else {
                    ledger.remove(queue, first..first + count, None);
                    plain.retain(|(of, position), _| *of != queue || !(first..first + count).contains(position));
                }
                for number in [1, 2] {
                    let records = plain.values().filter(|place| **place == number).count() as u64;
                    prop_assert_eq!(ledger.live(number), Live { records, bytes: 10 * records });
                }
                prop_assert!(plain.iter().all(|((queue, position), place)| ledger.is_in(*place, *queue, *position)));
            }
        }
    }
}
