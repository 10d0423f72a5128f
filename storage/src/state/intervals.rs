//! Sets of numbers stored as intervals, for example the removed positions above the floor of a queue.

use std::collections::BTreeMap;

/// A set of numbers. Invariant: the intervals neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Intervals {
    /// Last number of each interval, by its first number.
    last_by_first: BTreeMap<u64, u64>,
}

impl Intervals {
    /// Returns true if the set contains the number.
    #[must_use]
    pub fn contains(&self, number: u64) -> bool {
        self.last_by_first.range(..=number).next_back().is_some_and(|(_, last)| number <= *last)
    }

    /// Adds the numbers from `first` to `last`. A `last` below `first` counts as `first`.
    pub fn insert(&mut self, first: u64, last: u64) {
        let mut last = last.max(first);
        let mut first = first;
        if let Some((before, end)) = self.last_by_first.range(..first).next_back()
            && end.saturating_add(1) >= first
        {
            first = *before;
            last = last.max(*end);
        }
        while let Some((next, end)) = self.last_by_first.range(first..=last.saturating_add(1)).next() {
            let next = *next;
            let end = *end;
            self.last_by_first.remove(&next);
            last = last.max(end);
        }
        let replaced = self.last_by_first.insert(first, last);
        assert!(replaced.is_none(), "intervals do not overlap");
    }

    /// Removes all numbers below `floor`.
    pub(crate) fn cut_below(&mut self, floor: u64) {
        while let Some(entry) = self.last_by_first.first_entry() {
            let first = *entry.key();
            let last = *entry.get();
            if first >= floor {
                return;
            }
            entry.remove();
            if last >= floor {
                self.last_by_first.insert(floor, last);
                return;
            }
        }
    }

    /// Returns the first and last number of each interval that overlaps `first..=last`, in ascending order.
    pub fn overlapping(&self, first: u64, last: u64) -> impl Iterator<Item = (u64, u64)> {
        let from = self.last_by_first.range(..=first).next_back().map_or(first, |(from, _)| *from);
        let known = self.last_by_first.range(from..).map(|(first, last)| (*first, *last));
        known.skip_while(move |(_, end)| *end < first).take_while(move |(begin, _)| *begin <= last)
    }

    /// Returns the first and last number of each interval, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.last_by_first.iter().map(|(first, last)| (*first, *last))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    #[ignore = "slow"]
    fn it_is_a_set() {
        let mut intervals = Intervals::default();
        let mut model = BTreeSet::new();
        let mut random = 1_u64;
        for _ in 0..5_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let first = random >> 40 & 511;
            let len = random >> 60;
            if random >> 32 & 63 == 0 {
                intervals.cut_below(first);
                model.retain(|number| *number >= first);
            } else {
                intervals.insert(first, first + len);
                model.extend(first..=first + len);
            }
            let around: Vec<(u64, u64)> = intervals.overlapping(first, first + len).collect();
            let wanted = intervals.iter().filter(|(begin, end)| *end >= first && *begin <= first + len);
            assert_eq!(around, wanted.collect::<Vec<_>>());
            for number in 0..530 {
                assert_eq!(intervals.contains(number), model.contains(&number), "{number}");
            }
            let all: Vec<(u64, u64)> = intervals.iter().collect();
            assert!(all.windows(2).all(|two| two[0].1 + 1 < two[1].0), "they touch: {all:?}");
        }
    }
}
