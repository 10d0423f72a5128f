//! A set of numbers, stored as ranges and bitmaps.

use std::{collections::BTreeMap, ops::Range};

use crate::{Bitmap, Numbered};

/// The size of a block. Blocks start at multiples of this.
const BLOCK: u64 = Bitmap::WIDTH_MAX;

/// A block with more runs than this is converted to a bitmap. At this point, both forms use about the same amount of
/// memory.
const BLOCK_RUNS_MAX: usize = 16;

/// A set of numbers. Memory usage grows with the number of runs, up to about one bit per number spanned.
///
/// A run is represented by its first value and its last number, and never crosses a [scope](Numbered).
#[derive(Debug, Clone)]
pub struct RangeSet<T = u64> {
    /// Each run's last number, keyed by its first value. Runs neither overlap nor touch.
    runs: BTreeMap<T, u64>,
    /// Boxed, because most sets have none.
    blocks: Option<Box<Blocks<T>>>,
}

/// Blocks with many runs. No block is empty or full, or overlaps an entry in [`RangeSet::runs`].
#[derive(Debug, Clone)]
struct Blocks<T> {
    /// Each block's members, keyed by the block's first value.
    bitmaps: BTreeMap<T, Bitmap>,
    run_count: usize,
}

impl<T> Default for RangeSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Numbered> PartialEq for RangeSet<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Numbered> Eq for RangeSet<T> {}

impl<T> RangeSet<T> {
    /// Creates an empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self { runs: BTreeMap::new(), blocks: None }
    }

    /// Returns true if the set has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.blocks.is_none()
    }

    /// Estimates the heap memory used, in bytes. Assumes half-full B-tree nodes, as results from appending.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        let block_bytes = 2 * size_of::<(T, Bitmap)>() + (BLOCK / 8) as usize;
        let blocks = self.blocks.as_ref().map_or(0, |blocks| blocks.bitmaps.len());
        2 * self.runs.len() * size_of::<(T, u64)>() + blocks * block_bytes
    }

    /// Returns the number of runs. A run that crosses a bitmap boundary is counted again.
    #[must_use]
    pub fn run_count(&self) -> usize {
        self.runs.len() + self.blocks.as_ref().map_or(0, |blocks| blocks.run_count)
    }
}

/// Queries.
impl<T: Numbered> RangeSet<T> {
    /// Returns true if `value` is a member.
    #[must_use]
    pub fn contains(&self, value: T) -> bool {
        match self.blocks.as_ref().and_then(|blocks| blocks.bitmaps.get(&block_start(value))) {
            Some(bitmap) => bitmap.contains(value.number()),
            None => self.plain_run_up_to(value).is_some_and(|(_, last)| value.number() <= last),
        }
    }

    /// Returns the number of members, saturating at `u64::MAX`.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.pieces().fold(0, |sum, (_, bitmap)| sum.saturating_add(bitmap.len()))
    }

    /// Returns the runs in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (T, u64)> {
        let first_of_blocks = self.blocks.as_ref().and_then(|blocks| blocks.bitmaps.keys().next());
        let first = self.runs.keys().next().into_iter().chain(first_of_blocks).min();
        std::iter::successors(first.and_then(|first| self.run_from(*first)), |run| self.run_after(*run))
    }

    /// Returns the runs from `first` to the number `last` in ascending order, clipped to those bounds.
    pub fn within(&self, first: T, last: u64) -> impl Iterator<Item = (T, u64)> {
        let next = move |run: &(T, u64)| if run.1 < last { self.run_after(*run) } else { None };
        let runs = std::iter::successors(self.run_from(first), next);
        runs.take_while(move |(start, _)| *start <= first.with(last)).map(move |(start, end)| (start, end.min(last)))
    }

    /// Returns the first run with members at or after `from`, clipped to exclude earlier members.
    #[must_use]
    pub fn run_from(&self, from: T) -> Option<(T, u64)> {
        let (first, last) = self.piece_from(from)?;
        Some((first, self.extend_up(first.with(last))))
    }

    /// Returns the last run in `value`'s scope that starts at or before it.
    #[must_use]
    pub fn run_up_to(&self, value: T) -> Option<(T, u64)> {
        if self.blocks.is_none() {
            return self.plain_run_up_to(value);
        }
        let (mut first, last) = self.piece_up_to(value)?;
        while let Some(before) = first.number().checked_sub(1)
            && let Some((earlier, _)) = self.piece_up_to(first.with(before)).filter(|(_, end)| *end == before)
        {
            first = earlier;
        }
        Some((first, self.extend_up(first.with(last))))
    }

    /// Returns the members in their stored form, as bitmaps paired with a value in their scope, in ascending order.
    /// This is much faster than [`iter`](Self::iter) if there are many holes.
    pub fn pieces(&self) -> impl Iterator<Item = (T, Bitmap)> {
        // A bitmap can't hold all 2^64 numbers, so split such a run in two.
        let split = |(first, last): (&T, &u64)| match last - first.number() {
            u64::MAX => [Some((*first, last - 1)), Some((first.with(*last), *last))],
            _ => [Some((*first, *last)), None],
        };
        let mut runs = self.runs.iter().flat_map(split).flatten().peekable();
        let mut blocks = self.blocks.iter().flat_map(|blocks| &blocks.bitmaps).peekable();
        std::iter::from_fn(move || {
            let next_block = blocks.peek().map(|(base, _)| **base);
            match runs.next_if(|(first, _)| next_block.is_none_or(|base| *first < base)) {
                Some((first, last)) => Some((first, run_bitmap(first.number(), last))),
                None => blocks.next().map(|(base, bitmap)| (*base, bitmap.clone())),
            }
        })
    }

    /// Like [`intersection`](RangeSet::intersection), but within the scope of `scope`.
    #[must_use]
    pub fn intersection_in(&self, scope: T, bitmap: &Bitmap) -> Bitmap {
        let mut common = Bitmap::default();
        let runs = self.within(scope.with(bitmap.first()), bitmap.last());
        runs.for_each(|(first, last)| common.add(&run_bitmap(first.number(), last)));
        common.intersection(bitmap)
    }

    fn run_after(&self, (first, last): (T, u64)) -> Option<(T, u64)> {
        if let Some(next) = last.checked_add(1) {
            return self.run_from(first.with(next));
        }
        // The last block of a scope is never a bitmap, so both maps continue with the next scope.
        let after = (std::ops::Bound::Excluded(first.with(last)), std::ops::Bound::Unbounded);
        let from_blocks = self.blocks.as_ref().and_then(|blocks| blocks.bitmaps.range(after).next());
        let from_runs = self.runs.range(after).next().map(|(next, _)| *next);
        self.run_from(from_runs.into_iter().chain(from_blocks.map(|(base, _)| *base)).min()?)
    }

    /// Follows a run past the last member of a piece, and returns its last number.
    fn extend_up(&self, member: T) -> u64 {
        let mut last = member.number();
        while self.blocks.is_some()
            && let Some(next) = last.checked_add(1).map(|next| member.with(next))
            && (next.number().is_multiple_of(BLOCK))
            && let Some((_, end)) = self.piece_from(next).filter(|(start, _)| *start == next)
        {
            last = end;
        }
        last
    }

    /// Like [`run_from`](Self::run_from), but stops at a bitmap boundary.
    fn piece_from(&self, from: T) -> Option<(T, u64)> {
        let from_runs = match self.plain_run_up_to(from) {
            Some((_, last)) if from.number() <= last => return Some((from, last)),
            _ => self.runs.range(from..).next().map(|(first, last)| (*first, *last)),
        };
        let Some(blocks) = &self.blocks else { return from_runs };
        let from_blocks = blocks.bitmaps.range(block_start(from)..).find_map(|(base, bitmap)| {
            let first = bitmap.first_from(if *base <= from { from.number() } else { 0 })?;
            Some((base.with(first), first + bitmap.run_len_from(first) - 1))
        });
        from_runs.into_iter().chain(from_blocks).min()
    }

    /// Like [`run_up_to`](Self::run_up_to), but stops at bitmap boundaries.
    fn piece_up_to(&self, value: T) -> Option<(T, u64)> {
        let mut bitmaps = self.blocks.iter().flat_map(|blocks| blocks.bitmaps.range(value.with(0)..=value).rev());
        let from_blocks = bitmaps.find_map(|(_, bitmap)| {
            let member = bitmap.last_up_to(value.number())?;
            Some((value.with(bitmap.run_start(member)), member + bitmap.run_len_from(member) - 1))
        });
        self.plain_run_up_to(value).max(from_blocks)
    }

    fn plain_run_up_to(&self, value: T) -> Option<(T, u64)> {
        let (first, last) = match self.runs.last_key_value()? {
            newest if *newest.0 <= value => newest, // saves the search for most values
            _ => self.runs.range(..=value).next_back()?,
        };
        first.shares_scope(value).then_some((*first, *last))
    }
}

/// Mutations.
impl<T: Numbered> RangeSet<T> {
    /// Adds the values from `first` to the number `last`. Does nothing if `last` is lower.
    pub fn insert(&mut self, first: T, last: u64) {
        if first.number() <= last {
            self.change(first, last, Bitmap::add, Self::insert_plain);
        }
    }

    /// Removes the values from `first` to the number `last`.
    pub fn remove(&mut self, first: T, last: u64) {
        if first.number() <= last {
            self.change(first, last, Bitmap::subtract, Self::remove_plain);
        }
    }

    /// Adds a bitmap's members within the scope of `scope`.
    pub fn insert_bitmap(&mut self, scope: T, bitmap: &Bitmap) {
        if bitmap.run_count() <= BLOCK_RUNS_MAX || bitmap.last() > u64::MAX - BLOCK {
            return bitmap.runs().for_each(|(first, last)| self.insert(scope.with(first), last));
        }
        for first in (block_start(bitmap.first())..=bitmap.last()).step_by(BLOCK as usize) {
            let mut members = self.take_members(scope.with(first));
            members.add(&bitmap.slice(first..first + BLOCK));
            self.put_block(scope.with(first), members);
        }
    }

    /// Applies a change to the bitmaps that a range touches, and to the runs between them.
    fn change(&mut self, first: T, last: u64, in_bitmap: fn(&mut Bitmap, &Bitmap), in_runs: fn(&mut Self, T, u64)) {
        let runs_before = self.runs.len();
        let mut rest = Some(first);
        while let Some(from) = rest {
            let Some((base, bitmap)) = self.take_block(from, last) else {
                in_runs(self, from, last);
                break;
            };
            if from < base {
                in_runs(self, from, base.number() - 1);
            }
            let block_last = base.number() + (BLOCK - 1);
            let mut bitmap = bitmap;
            in_bitmap(&mut bitmap, &run_bitmap(from.max(base).number(), last.min(block_last)));
            self.put_block(base, bitmap);
            rest = (block_last < last).then(|| base.with(block_last + 1));
        }
        if self.runs.len() > runs_before.max(BLOCK_RUNS_MAX) {
            self.pack(block_start(first));
        }
    }

    /// Converts a block to a bitmap if it has too many runs.
    fn pack(&mut self, base: T) {
        let last = base.number() + (BLOCK - 1);
        if last == u64::MAX || self.runs.range(base..=base.with(last)).nth(BLOCK_RUNS_MAX).is_none() {
            return;
        }
        let members = self.take_members(base);
        self.put_block(base, members);
    }

    /// Removes and returns the members of a block.
    fn take_members(&mut self, base: T) -> Bitmap {
        let last = base.number() + (BLOCK - 1);
        if let Some((_, bitmap)) = self.take_block(base, last) {
            return bitmap;
        }
        let mut members = Bitmap::default();
        self.within(base, last).for_each(|(first, last)| members.add(&run_bitmap(first.number(), last)));
        self.remove_plain(base, last);
        members
    }

    /// Removes and returns the first bitmap whose block overlaps a range.
    fn take_block(&mut self, first: T, last: u64) -> Option<(T, Bitmap)> {
        let blocks = self.blocks.as_mut()?;
        let base = *blocks.bitmaps.range(block_start(first)..=first.with(last)).next()?.0;
        let bitmap = blocks.bitmaps.remove(&base)?;
        blocks.run_count -= bitmap.run_count();
        Some((base, bitmap))
    }

    /// Fills a block that is currently empty.
    fn put_block(&mut self, base: T, bitmap: Bitmap) {
        if bitmap.has_holes() {
            let blocks = self.blocks.get_or_insert_with(|| Box::new(Blocks { bitmaps: BTreeMap::new(), run_count: 0 }));
            blocks.run_count += bitmap.run_count();
            blocks.bitmaps.insert(base, bitmap);
            return;
        }
        if !bitmap.is_empty() {
            self.insert_plain(base.with(bitmap.first()), bitmap.last());
        }
        self.blocks.take_if(|blocks| blocks.bitmaps.is_empty());
    }

    fn insert_plain(&mut self, mut first: T, mut last: u64) {
        // Most values extend the last run in their scope.
        if let Some((start, end)) = self.runs.range_mut(..=first.with(u64::MAX)).next_back()
            && start.shares_scope(first)
            && end.checked_add(1) == Some(first.number())
        {
            *end = last;
            return;
        }
        while let Some((start, end)) = self.plain_run_up_to(first.with(last.saturating_add(1)))
            && end.saturating_add(1) >= first.number()
        {
            self.runs.remove(&start);
            first = first.min(start);
            last = last.max(end);
        }
        self.runs.insert(first, last);
    }

    fn remove_plain(&mut self, first: T, last: u64) {
        while let Some((start, end)) = self.plain_run_up_to(first.with(last))
            && end >= first.number()
        {
            self.runs.remove(&start);
            if end > last {
                self.runs.insert(first.with(last + 1), end);
            }
            if start < first {
                self.runs.insert(start, first.number() - 1);
            }
        }
    }
}

impl From<Range<u64>> for RangeSet {
    fn from(range: Range<u64>) -> Self {
        Self::from_iter([range.into()])
    }
}

impl FromIterator<Bitmap> for RangeSet {
    fn from_iter<I: IntoIterator<Item = Bitmap>>(bitmaps: I) -> Self {
        let mut set = Self::new();
        bitmaps.into_iter().for_each(|bitmap| set.insert_bitmap(0, &bitmap));
        set
    }
}

impl RangeSet {
    /// Returns the members in ascending order.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        self.iter().flat_map(|(first, last)| first..=last)
    }

    /// Returns the members as non-overlapping bitmaps, in ascending order.
    pub fn bitmaps(&self) -> impl Iterator<Item = Bitmap> {
        self.pieces().map(|(_, bitmap)| bitmap)
    }

    /// Returns the members of `bitmap` that are also in the set.
    ///
    /// # Panics
    /// Panics if the bitmap is wider than [`Bitmap::WIDTH_MAX`] and the result would have holes.
    #[must_use]
    pub fn intersection(&self, bitmap: &Bitmap) -> Bitmap {
        self.intersection_in(0, bitmap)
    }
}

fn block_start<T: Numbered>(value: T) -> T {
    value.with(value.number() - value.number() % BLOCK)
}

/// Returns the numbers from `first` to `last`. If they span the whole type, the last one is omitted.
const fn run_bitmap(first: u64, last: u64) -> Bitmap {
    Bitmap::run(first, (last - first).saturating_add(1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const SPREAD: u64 = 240;

    proptest! {
        /// The numbers straddle a block boundary, including that of the last block.
        #[test]
        fn range_set_matches_plain_set(
            edge in prop::sample::select(vec![BLOCK, u64::MAX - (BLOCK - 1), u64::MAX - SPREAD / 2]),
            changes in prop::collection::vec((0..2_u64, 0..SPREAD, prop_oneof![30 => 0..2_u64, 1 => 0..90_u64], 0..3), 0..400),
        ) {
            let base = edge - SPREAD / 2;
            let mut set = RangeSet::new();
            let mut model = BTreeSet::new();
            for (scope, offset, more, action) in changes {
                let (first, last) = (base + offset, base + (offset + more).min(SPREAD));
                if action == 0 {
                    set.remove((scope, first), last);
                    (first..=last).for_each(|number| _ = model.remove(&(scope, number)));
                } else {
                    set.insert((scope, first), last);
                    model.extend((first..=last).map(|number| (scope, number)));
                }
            }
            let expand = |((scope, first), last): ((u64, u64), u64)| (first..=last).map(move |number| (scope, number));
            let runs: Vec<_> = set.iter().collect();
            prop_assert!(runs.iter().copied().flat_map(expand).eq(model.iter().copied()));
            prop_assert!(runs.windows(2).all(|two| two[0].0.0 < two[1].0.0 || two[0].1 + 1 < two[1].0.1));
            prop_assert_eq!((set.len(), set.is_empty()), (model.len() as u64, model.is_empty()));
            prop_assert!((runs.len()..=runs.len() + 2).contains(&set.run_count()));
            for value in (0..2).flat_map(|scope| (base..=base + SPREAD).map(move |number| (scope, number))) {
                prop_assert_eq!(set.contains(value), model.contains(&value));
                let up_to = runs.iter().rfind(|(first, _)| *first <= value && first.0 == value.0);
                prop_assert_eq!(set.run_up_to(value), up_to.copied());
                let last = value.1.saturating_add(9);
                prop_assert!(set.within(value, last).flat_map(expand).eq(model.range(value..=value.with(last)).copied()));
            }
        }
    }

    #[test]
    fn pieces_include_highest_number_of_full_set() {
        let mut set = RangeSet::new();
        set.insert(0, u64::MAX);
        assert_eq!(set.bitmaps().collect::<RangeSet>(), set);
    }

    #[test]
    fn scattered_numbers_become_bitmaps_and_merge_into_one_run() {
        let mut set = RangeSet::new();
        (0..10 * BLOCK).step_by(2).for_each(|number| set.insert(number, number));
        assert_eq!(set.pieces().count(), 10);
        (1..10 * BLOCK).step_by(2).for_each(|number| set.insert(number, number));
        assert!(set.pieces().eq([(0, Bitmap::run(0, 10 * BLOCK))]));
    }
}
