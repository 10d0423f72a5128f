//! Ledger of the live records: counts the remaining destinations of each record and the live bytes of each segment.
//!
//! Only records with several destinations, and moved records, have their own entry. The memory use therefore does
//! not grow with the backlog.

use std::collections::{BTreeMap, HashMap};

use crate::{cost::record_cost, intervals::Intervals};

/// Number and bytes of the live records in a segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Live {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// Ledger of the live records in all segments.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// All segments, by number.
    segments: BTreeMap<u64, Segment>,
    /// Records with more than one remaining destination, and the number of destinations.
    several: HashMap<u64, u32>,
    /// Records that cleaning has moved, and their new segments.
    moved: HashMap<u64, u64>,
    /// First sequence number after the last checkpoint; `None` while all records are in segments.
    journal_from: Option<u64>,
    /// Lengths of the live records in the journal. The records count for the newest segment.
    journaled: BTreeMap<u64, u32>,
    /// Size of the journal's live records in a segment, in bytes.
    journaled_cost: u64,
}

#[derive(Debug, Clone, Copy)]
struct Segment {
    first_sequence: u64,
    /// First sequence number of the next segment. Records from there on were never written to this segment.
    end_sequence: u64,
    live: Live,
    /// Bytes of the file that the live records take.
    cost: u64,
}

impl Ledger {
    /// Adds a segment whose stream begins with this sequence number. The records of the journal now count for the new
    /// segment.
    pub(crate) fn add_segment(&mut self, number: u64, first_sequence: u64) {
        let journaled = std::mem::take(&mut self.journaled);
        journaled.iter().for_each(|(sequence, len)| self.discount(*sequence, *len));
        if let Some((_, before)) = self.segments.range_mut(..number).next_back() {
            before.end_sequence = before.end_sequence.min(first_sequence);
        }
        let segment = Segment { first_sequence, end_sequence: u64::MAX, live: Live::default(), cost: 0 };
        self.segments.insert(number, segment);
        journaled.iter().for_each(|(sequence, len)| self.count(*sequence, *len));
        self.journaled = journaled;
    }

    /// Records a checkpoint: segments have all live records below `next`. Later records are in the journal.
    pub(crate) fn checkpointed(&mut self, next: u64) {
        self.journal_from = Some(next);
        self.journaled.clear();
        self.journaled_cost = 0;
    }

    pub(crate) fn remove_segment(&mut self, number: u64) {
        self.segments.remove(&number);
    }

    /// Counts a record in the segment to which it was written.
    pub(crate) fn write(&mut self, sequence: u64, len: u32, destinations: u32) {
        assert!(destinations > 0, "the ledger counts only records that a queue holds");
        if destinations > 1 {
            self.several.insert(sequence, destinations);
        }
        if self.journal_from.is_some_and(|from| sequence >= from) && !self.moved.contains_key(&sequence) {
            self.journaled.insert(sequence, len);
            self.journaled_cost += record_cost(len);
        }
        self.count(sequence, len);
    }

    /// Counts a record that cleaning has moved to the segment `to`.
    pub(crate) fn write_moved(&mut self, sequence: u64, len: u32, destinations: u32, to: u64) {
        self.moved.insert(sequence, to);
        self.write(sequence, len, destinations);
    }

    /// Moves a live record to the segment `to`.
    pub(crate) fn move_to(&mut self, sequence: u64, len: u32, to: u64) {
        self.discount(sequence, len);
        self.moved.insert(sequence, to);
        self.count(sequence, len);
    }

    /// Releases one destination of a record. After the last release, the record no longer counts.
    pub(crate) fn release(&mut self, sequence: u64, len: u32) {
        if let Some(left) = self.several.get_mut(&sequence) {
            assert!(*left > 1, "only records with several destinations have an entry");
            *left -= 1;
            if *left == 1 {
                self.several.remove(&sequence);
            }
            return;
        }
        self.discount(sequence, len);
        self.moved.remove(&sequence);
        if let Some(len) = self.journaled.remove(&sequence) {
            self.journaled_cost -= record_cost(len);
        }
    }

    /// Returns true for a live record in the journal.
    pub(crate) fn is_journaled(&self, sequence: u64) -> bool {
        self.journaled.contains_key(&sequence)
    }

    /// Returns the size of the journal's live records in a segment, in bytes.
    pub(crate) const fn journaled_cost(&self) -> u64 {
        self.journaled_cost
    }

    /// Returns the numbers of all segments, in ascending order.
    pub(crate) fn segments(&self) -> impl Iterator<Item = u64> {
        self.segments.keys().copied()
    }

    /// Returns the range of sequence numbers in the stream of a segment.
    pub(crate) fn range(&self, number: u64) -> std::ops::Range<u64> {
        self.segments.get(&number).map_or(0..0, |segment| segment.first_sequence..segment.end_sequence)
    }

    pub(crate) fn live(&self, number: u64) -> Live {
        self.segments.get(&number).map_or(Live::default(), |segment| segment.live)
    }

    /// Returns the bytes of a file that a segment's live records take. Cleaning takes as many bytes of another file.
    pub(crate) fn cost(&self, number: u64) -> u64 {
        self.segments.get(&number).map_or(0, |segment| segment.cost)
    }

    pub(crate) fn total(&self) -> Live {
        self.segments.values().fold(Live::default(), |sum, segment| Live {
            records: sum.records + segment.live.records,
            bytes: sum.bytes + segment.live.bytes,
        })
    }

    /// Returns the number of the segment that holds a record.
    pub(crate) fn place(&self, sequence: u64) -> Option<u64> {
        if let Some(number) = self.moved.get(&sequence) {
            return Some(*number);
        }
        let is_in = |segment: &Segment| (segment.first_sequence..segment.end_sequence).contains(&sequence);
        self.segments.iter().rev().find(|(_, segment)| is_in(segment)).map(|(number, _)| *number)
    }

    /// Adds the sequence numbers to `missing` that belong in a segment, and are not among those `found` in its file.
    pub(crate) fn add_missing(&self, number: u64, mut found: Intervals, missing: &mut Intervals) {
        for (sequence, place) in &self.moved {
            if *place == number && !found.contains(*sequence) {
                missing.insert(*sequence, *sequence);
            }
        }
        let range = self.range(number);
        let moved_away = self.moved.keys().filter(|sequence| range.contains(sequence));
        moved_away.for_each(|sequence| found.insert(*sequence, *sequence));
        found.insert(range.end, range.end);
        let mut next = range.start;
        for (first, last) in found.overlapping(range.start, range.end) {
            if next < first {
                missing.insert(next, first - 1);
            }
            next = last.saturating_add(1);
        }
    }

    fn count(&mut self, sequence: u64, len: u32) {
        if let Some(segment) = self.find(sequence) {
            segment.live.records += 1;
            segment.live.bytes += u64::from(len);
            segment.cost += record_cost(len);
        }
    }

    fn discount(&mut self, sequence: u64, len: u32) {
        if let Some(segment) = self.find(sequence) {
            segment.live.records = segment.live.records.saturating_sub(1);
            segment.live.bytes = segment.live.bytes.saturating_sub(u64::from(len));
            segment.cost = segment.cost.saturating_sub(record_cost(len));
        }
    }

    /// Returns the segment that holds a record, or `None` if the segment is gone. Damaged records of a removed
    /// segment no longer count.
    fn find(&mut self, sequence: u64) -> Option<&mut Segment> {
        let number = self.place(sequence)?;
        self.segments.get_mut(&number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_counts_until_its_last_destination_is_done() {
        let mut ledger = Ledger::default();
        ledger.add_segment(1, 0);
        ledger.write(5, 100, 3);
        ledger.write(6, 10, 1);
        assert_eq!(ledger.live(1), Live { records: 2, bytes: 110 });
        ledger.release(5, 100);
        ledger.release(5, 100);
        assert_eq!(ledger.live(1), Live { records: 2, bytes: 110 });
        ledger.release(5, 100);
        ledger.release(6, 10);
        assert_eq!(ledger.live(1), Live::default());
        assert!(ledger.several.is_empty());
    }

    #[test]
    fn a_record_that_moved_counts_where_it_is() {
        let mut ledger = Ledger::default();
        ledger.add_segment(1, 0);
        ledger.add_segment(2, 100);
        ledger.write(5, 10, 2);
        ledger.write(100, 20, 1);
        ledger.move_to(5, 10, 2);
        assert_eq!((ledger.live(1), ledger.live(2)), (Live::default(), Live { records: 2, bytes: 30 }));
        ledger.remove_segment(1);
        ledger.release(5, 10);
        ledger.release(5, 10);
        assert_eq!(ledger.live(2), Live { records: 1, bytes: 20 });
        assert!(ledger.moved.is_empty());
    }

    /// Regression: cleaning does not move a damaged record, but the owner still releases it later. This release was
    /// counted against another segment, whose file was then removed together with a live message.
    #[test]
    fn a_record_of_a_segment_that_is_gone_counts_nowhere() {
        let mut ledger = Ledger::default();
        ledger.add_segment(1, 0);
        ledger.add_segment(2, 100);
        ledger.add_segment(3, 200);
        ledger.write(5, 10, 1);
        ledger.write(150, 10, 1);
        ledger.remove_segment(2);
        ledger.release(150, 10);
        assert_eq!(ledger.live(1), Live { records: 1, bytes: 10 });
    }
}
