//! A range of numbers that may have holes.

use std::ops::Range;

const WORD_BITS: u64 = u64::BITS as u64;

/// A range of numbers that may have holes. Only a range with holes allocates, and its width is limited to
/// [`WIDTH_MAX`](Self::WIDTH_MAX).
///
/// Invariants: the first and last numbers are members, words are only allocated if there is a hole, and an empty bitmap
/// equals the default one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bitmap {
    first: u64,
    /// Length of the range from the first member to the last, inclusive.
    width: u64,
    words: Option<Box<Words>>,
}

/// One bit per number, starting at the multiple of 64 at or below the first member. Double-boxed so that the many
/// bitmaps without holes are one word smaller.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Words(Box<[u64]>);

impl From<Range<u64>> for Bitmap {
    #[inline]
    fn from(range: Range<u64>) -> Self {
        Self::run(range.start, range.end.saturating_sub(range.start))
    }
}

impl Bitmap {
    /// Every number except the highest.
    pub const ALL: Self = Self::run(0, u64::MAX);

    /// Maximum width of a bitmap with holes. At this width, its bits occupy 512 bytes.
    pub const WIDTH_MAX: u64 = 4_096;

    /// The widest hole worth bridging. Its bits occupy 32 bytes, which is less than a separate bitmap and its owner.
    const GAP_MAX: u64 = 256;

    /// Creates a bitmap of `len` consecutive numbers.
    #[must_use]
    #[inline]
    pub const fn run(first: u64, len: u64) -> Self {
        Self { first: if len == 0 { 0 } else { first }, width: len, words: None }
    }

    /// Returns the lowest member, or 0 if there is none.
    #[must_use]
    #[inline]
    pub const fn first(&self) -> u64 {
        self.first
    }

    /// Returns the highest member, or 0 if there is none.
    #[must_use]
    #[inline]
    pub const fn last(&self) -> u64 {
        self.first + self.width.saturating_sub(1)
    }

    /// Returns the number after the highest member, saturating at `u64::MAX`.
    #[must_use]
    #[inline]
    pub const fn end(&self) -> u64 {
        self.first.saturating_add(self.width)
    }

    /// Returns the number of members.
    #[must_use]
    #[inline]
    pub fn len(&self) -> u64 {
        self.words.as_ref().map_or(self.width, |words| count_ones(&words.0))
    }

    /// Returns true if there are no members.
    #[must_use]
    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.width == 0
    }

    /// Returns true if any number between the first and last members is missing.
    #[must_use]
    pub const fn has_holes(&self) -> bool {
        self.words.is_some()
    }

    /// Returns the heap memory used, in bytes.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        self.words.as_ref().map_or(0, |words| size_of::<Words>() + size_of_val(&*words.0))
    }

    /// Returns true if `number` is a member.
    #[must_use]
    #[inline]
    pub fn contains(&self, number: u64) -> bool {
        let is_within = number.wrapping_sub(self.first) < self.width;
        is_within && (self.words.is_none() || self.word(number / WORD_BITS) >> (number % WORD_BITS) & 1 == 1)
    }

    /// Returns the lowest member that is at least `number`.
    #[must_use]
    #[inline]
    pub fn first_from(&self, number: u64) -> Option<u64> {
        let from = number.max(self.first);
        if from - self.first >= self.width {
            return None;
        }
        if self.words.is_none() { Some(from) } else { self.search_up(from, 0) }
    }

    /// Returns the highest member that is at most `number`.
    #[must_use]
    pub fn last_up_to(&self, number: u64) -> Option<u64> {
        self.nth((self.rank(number) + u64::from(self.contains(number))).checked_sub(1)?)
    }

    /// Returns the number of members below `number`.
    #[must_use]
    pub fn rank(&self, number: u64) -> u64 {
        let Some(words) = &self.words else { return number.saturating_sub(self.first).min(self.width) };
        let index = number / WORD_BITS;
        let whole = index.saturating_sub(self.first / WORD_BITS).min(words.0.len() as u64) as usize;
        count_ones(&words.0[..whole]) + u64::from((self.word(index) & bits_below(number)).count_ones())
    }

    /// Returns the member that has `rank` members below it.
    #[must_use]
    pub fn nth(&self, mut rank: u64) -> Option<u64> {
        let Some(words) = &self.words else { return (rank < self.width).then(|| self.first + rank) };
        for (index, word) in (self.first / WORD_BITS..).zip(&words.0) {
            let ones = u64::from(word.count_ones());
            if rank < ones {
                let rest = (0..rank).fold(*word, |rest, _| rest & (rest - 1)); // clears the lowest bit
                return Some(index * WORD_BITS + u64::from(rest.trailing_zeros()));
            }
            rank -= ones;
        }
        None
    }

    /// Returns the length of the run of consecutive members starting at `number`.
    #[must_use]
    pub fn run_len_from(&self, number: u64) -> u64 {
        if !self.contains(number) {
            return 0;
        }
        let hole = self.words.as_ref().and_then(|_| self.search_up(number, u64::MAX));
        hole.map_or(self.last() - number + 1, |hole| hole - number)
    }

    /// Returns the members in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> {
        std::iter::successors(self.first_from(0), |number| self.first_from(number.checked_add(1)?))
    }

    /// Returns the first and last number of each run of consecutive members, in ascending order.
    pub fn runs(&self) -> impl Iterator<Item = (u64, u64)> {
        let run_from = |from: u64| self.first_from(from).map(|first| (first, first + (self.run_len_from(first) - 1)));
        std::iter::successors(run_from(0), move |(_, last)| run_from(last.checked_add(1)?))
    }

    /// Returns the number of runs.
    pub(crate) fn run_count(&self) -> usize {
        let Some(words) = &self.words else { return usize::from(!self.is_empty()) };
        let mut carry = 0;
        let starts = |word: &u64| (word & !(word << 1 | std::mem::replace(&mut carry, word >> 63))).count_ones();
        words.0.iter().map(starts).sum::<u32>() as usize
    }

    /// Returns the first number of the run that contains `member`.
    pub(crate) fn run_start(&self, member: u64) -> u64 {
        let is_run_from = |first: u64| self.rank(member) - self.rank(first) == member - first;
        let mut candidates = self.first..member;
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            if is_run_from(middle) {
                candidates.end = middle;
            } else {
                candidates.start = middle + 1;
            }
        }
        candidates.start
    }
}

/// Set operations.
impl Bitmap {
    /// Returns the members within a range.
    #[must_use]
    pub fn slice(&self, range: Range<u64>) -> Self {
        self.intersection(&range.into())
    }

    /// Returns the members common to both bitmaps.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let first = self.first.max(other.first);
        let last = self.last().min(other.last());
        if self.is_empty() || other.is_empty() || first > last {
            return Self::default();
        }
        if !self.has_holes() && !other.has_holes() {
            return Self::run(first, last - first + 1);
        }
        Self::from_words(first, last, |index| self.word(index) & other.word(index))
    }

    /// Counts the members common to both bitmaps, without allocating.
    #[must_use]
    #[inline]
    pub fn intersection_len(&self, other: &Self) -> u64 {
        let (first, last) = (self.first.max(other.first), self.last().min(other.last()));
        if self.is_empty() || other.is_empty() || first > last {
            return 0;
        }
        if !self.has_holes() && !other.has_holes() {
            return last - first + 1;
        }
        let common = |index| u64::from((self.word(index) & other.word(index)).count_ones());
        (first / WORD_BITS..=last / WORD_BITS).map(common).sum()
    }

    /// Returns the members whose ranks match the ranks of `subset`'s members within `all`.
    pub(crate) fn project(&self, all: &Self, subset: &Self) -> Self {
        let (from, to) = (all.rank(subset.first), all.rank(subset.last()));
        let Some((first, last)) = self.nth(from).zip(self.nth(to)).filter(|_| !subset.is_empty()) else {
            return Self::default();
        };
        let between = self.intersection(&Self::run(first, last - first + 1));
        if subset.len() == to - from + 1 {
            return between;
        }
        let mut words = [0; (Self::WIDTH_MAX / WORD_BITS) as usize + 1];
        let counterparts = all.intersection(&Self::run(subset.first, subset.width));
        for (number, _) in between.iter().zip(counterparts.iter()).filter(|(_, other)| subset.contains(*other)) {
            words[(number / WORD_BITS - first / WORD_BITS) as usize] |= 1 << (number % WORD_BITS);
        }
        Self::from_words(first, last, |index| words[(index - first / WORD_BITS) as usize])
    }

    /// Returns true if the bitmaps can be [merged](Self::add).
    #[must_use]
    pub fn can_add(&self, other: &Self) -> bool {
        let width = self.last().max(other.last()) - self.first.min(other.first);
        width < Self::WIDTH_MAX || self.is_empty() || other.is_empty() || self.forms_run_with(other)
    }

    /// Returns true if the bitmaps can be merged and the result uses less memory than keeping them separate.
    #[must_use]
    pub fn is_near(&self, other: &Self) -> bool {
        self.gap_to(other) <= Self::GAP_MAX && self.can_add(other)
    }

    /// Adds the members of another bitmap.
    ///
    /// # Panics
    /// Panics unless [`can_add`](Self::can_add) returns true.
    pub fn add(&mut self, other: &Self) {
        if other.is_empty() {
            return;
        }
        if self.is_empty() {
            return self.clone_from(other);
        }
        assert!(self.can_add(other), "a bitmap with holes must not exceed the maximum width");
        let first = self.first.min(other.first);
        let last = self.last().max(other.last());
        let indices = self.first / WORD_BITS..=self.last() / WORD_BITS;
        if self.forms_run_with(other) {
            *self = Self::run(first, last - first + 1);
        } else if let Some(words) = self.words.as_mut().filter(|_| indices == (first / WORD_BITS..=last / WORD_BITS)) {
            for index in other.first / WORD_BITS..=other.last() / WORD_BITS {
                words.0[(index - indices.start()) as usize] |= other.word(index);
            }
            if other.first > self.last() {
                self.width = last - first + 1; // appending fills no hole, so the members need not be counted
            } else {
                self.set_bounds(first, last);
            }
        } else {
            *self = Self::from_words(first, last, |index| self.word(index) | other.word(index));
        }
    }

    /// Removes the members of another bitmap.
    ///
    /// # Panics
    /// Panics if this would create a hole in a bitmap wider than [`WIDTH_MAX`](Self::WIDTH_MAX).
    pub fn subtract(&mut self, other: &Self) {
        let (first, last) = (self.first, self.last());
        if self.is_empty() || other.is_empty() || other.last() < first || last < other.first {
            return;
        }
        let is_one_run = !self.has_holes() && !other.has_holes();
        *self = if is_one_run && other.first <= first {
            Self::run(other.end(), last.saturating_sub(other.last()))
        } else if is_one_run && last <= other.last() {
            Self::run(first, other.first - first)
        } else {
            Self::from_words(first, last, |index| self.word(index) & !other.word(index))
        };
    }

    /// Returns the size of the gap between two bitmaps' ranges.
    fn gap_to(&self, other: &Self) -> u64 {
        self.first.max(other.first).saturating_sub(self.end().min(other.end()))
    }

    fn forms_run_with(&self, other: &Self) -> bool {
        !self.has_holes() && !other.has_holes() && self.gap_to(other) == 0
    }
}

/// Encoding.
impl Bitmap {
    /// Returns the first number, the width, and the bits as little-endian words. The bits are empty if there are no
    /// holes.
    #[must_use]
    pub fn to_parts(&self) -> (u64, u64, Vec<u8>) {
        let words = self.words.iter().flat_map(|words| &words.0);
        (self.first, self.width, words.flat_map(|word| word.to_le_bytes()).collect())
    }

    /// Decodes the result of [`to_parts`](Self::to_parts). Returns `None` if the parts are invalid or have no members.
    #[must_use]
    pub fn from_parts(first: u64, width: u64, bits: &[u8]) -> Option<Self> {
        let last = first.checked_add(width.checked_sub(1)?)?;
        let run = Self::run(first, width);
        if bits.is_empty() {
            return Some(run);
        }
        let base = first / WORD_BITS;
        let (words, []) = bits.as_chunks() else { return None };
        if width > Self::WIDTH_MAX || words.len() as u64 != last / WORD_BITS - base + 1 {
            return None;
        }
        let word = |index: u64| u64::from_le_bytes(words[(index - base) as usize]) & run.word(index);
        Some(Self::from_words(first, last, word)).filter(|bitmap| !bitmap.is_empty())
    }
}

/// Word-level helpers. Word `i` holds the bits for the numbers starting at `64 * i`.
impl Bitmap {
    fn word(&self, index: u64) -> u64 {
        let (first_index, last_index) = (self.first / WORD_BITS, self.last() / WORD_BITS);
        if self.is_empty() || index < first_index || index > last_index {
            return 0;
        }
        if let Some(words) = &self.words {
            return words.0[(index - first_index) as usize];
        }
        let low = if index == first_index { !bits_below(self.first) } else { u64::MAX };
        let high = if index == last_index { bits_below(self.last()) << 1 | 1 } else { u64::MAX };
        low & high
    }

    /// Builds a bitmap whose members are all between `first` and `last`.
    fn from_words(first: u64, last: u64, word: impl Fn(u64) -> u64) -> Self {
        assert!(last - first < Self::WIDTH_MAX, "a bitmap with holes must not exceed the maximum width");
        let mut used = (first / WORD_BITS..=last / WORD_BITS).filter(|index| word(*index) != 0);
        let Some(low) = used.next() else { return Self::default() };
        let high = used.next_back().unwrap_or(low);
        let mut bitmap = Self { words: Some(Box::new(Words((low..=high).map(&word).collect()))), ..Self::default() };
        let first = low * WORD_BITS + u64::from(word(low).trailing_zeros());
        bitmap.set_bounds(first, high * WORD_BITS + u64::from(word(high).ilog2()));
        bitmap
    }

    /// Sets the first and last members, and frees the words if there are no holes between them.
    fn set_bounds(&mut self, first: u64, last: u64) {
        self.first = first;
        self.width = last - first + 1;
        if self.len() == self.width {
            self.words = None;
        }
    }

    /// Returns the first member at or after `from`, or the first non-member if `flip` is `u64::MAX`.
    fn search_up(&self, from: u64, flip: u64) -> Option<u64> {
        (from / WORD_BITS..=self.last() / WORD_BITS).find_map(|index| {
            let skipped = if index == from / WORD_BITS { bits_below(from) } else { 0 };
            let word = (self.word(index) ^ flip) & !skipped;
            (word != 0).then(|| index * WORD_BITS + u64::from(word.trailing_zeros()))
        })
    }
}

/// Returns the mask of the bits below a number in its word.
const fn bits_below(number: u64) -> u64 {
    (1 << (number % WORD_BITS)) - 1
}

fn count_ones(words: &[u64]) -> u64 {
    words.iter().map(|word| u64::from(word.count_ones())).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const SPREAD: u64 = 300;

    fn build(base: u64, runs: &[(u64, u64)]) -> (Bitmap, BTreeSet<u64>) {
        let mut bitmap = Bitmap::default();
        let mut model = BTreeSet::new();
        for (offset, len) in runs {
            let len = (*len).min(SPREAD - offset);
            bitmap.add(&Bitmap::run(base + offset, len));
            model.extend((0..len).map(|step| base + offset + step));
        }
        (bitmap, model)
    }

    fn assert_matches(bitmap: &Bitmap, model: &BTreeSet<u64>, base: u64) {
        assert!(bitmap.iter().eq(model.iter().copied()));
        assert!(bitmap.runs().flat_map(|(first, last)| first..=last).eq(model.iter().copied()));
        assert_eq!((bitmap.len(), bitmap.run_count()), (model.len() as u64, bitmap.runs().count()));
        assert_eq!(bitmap.has_holes(), bitmap.run_count() > 1);
        assert!(bitmap.runs().all(|(first, last)| bitmap.run_start(last) == first));
        for number in base..=base + (SPREAD - 1) {
            assert_eq!(bitmap.contains(number), model.contains(&number));
            assert_eq!(bitmap.rank(number), model.range(..number).count() as u64);
            assert_eq!(bitmap.last_up_to(number), model.range(..=number).next_back().copied());
        }
        let (first, width, bits) = bitmap.to_parts();
        assert_eq!(&Bitmap::from_parts(first, width, &bits).unwrap_or_default(), bitmap);
    }

    proptest! {
        #[test]
        fn bitmap_matches_plain_set(
            base in prop::sample::select(vec![0, 1_000, u64::MAX - (SPREAD - 1)]),
            left in prop::collection::vec((0..SPREAD, 0..100_u64), 0..6),
            right in prop::collection::vec((0..SPREAD, 0..100_u64), 0..6),
        ) {
            let (left, left_model) = build(base, &left);
            let (right, right_model) = build(base, &right);
            assert_matches(&left.intersection(&right), &(&left_model & &right_model), base);
            prop_assert_eq!(left.intersection_len(&right), (&left_model & &right_model).len() as u64);
            let mut sum = left.clone();
            sum.add(&right);
            assert_matches(&sum, &(&left_model | &right_model), base);
            let mut rest = left;
            rest.subtract(&right);
            assert_matches(&rest, &(&left_model - &right_model), base);
        }

        #[test]
        fn from_parts_accepts_any_input(first: u64, width in 0..200_u64, bits in prop::collection::vec(0..3_u8, 0..33)) {
            if let Some(bitmap) = Bitmap::from_parts(first, width, &bits) {
                prop_assert!(bitmap.iter().all(|number| number - first < width));
            }
        }
    }
}
