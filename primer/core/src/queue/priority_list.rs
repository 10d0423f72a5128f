//! The messages of one priority, in ascending position order. An entry holds either one in-memory message or a
//! [span](StoredSpan) of stored ones. Removing an entry leaves a gap. Gaps are cleaned up when they reach the front, or
//! when there are too many.
//!
//! A *position* is a message's sequence number in the whole queue, so a list lacks the positions of other priorities.
//! An *index* is an entry's place in the list. An entry's *bounds* run from its first position to its last, and may
//! include positions that it doesn't hold. *Hot* messages are in memory, and *cold* ones are only in the store.
//!
//! This module splits spans. The reverse, merging adjacent stored entries, is called *folding* and is done by
//! `Messages::fold`, which also maintains the `folded` and `heap_bytes` fields.

use std::collections::VecDeque;

use primer_sets::Bitmap;

use super::{ItemOrStub, QueueItem};
use crate::backlog::StoredSpan;

/// Number of gaps tolerated in a list, in addition to one per live entry.
pub(super) const GAPS_MAX: usize = 64;

/// Where a message is held.
#[derive(Debug)]
pub(super) enum MessageSlot<T> {
    /// In memory.
    Hot(T),
    /// Only in the store. `reference` is a lower bound on the first message's location there, and `slack` is how far
    /// past its bound each message may be. See [`StoredSpan`].
    Stored { reference: u64, slack: u32 },
    /// Removed from the queue, so the entry is a gap.
    Gone,
}

/// Messages at nearby positions in a list. Only stored messages share an entry.
#[derive(Debug)]
pub(super) struct PriorityEntry<T> {
    /// The messages' positions. A gap keeps only its first position, so that the list can still be searched.
    pub(super) positions: Bitmap,
    /// Latest expiry time of any of the messages.
    pub(super) expires_at_ms: u64,
    /// One bit for each consumer group that has not finished the messages, indexed by the group's slot.
    pub(super) wanted: u64,
    /// Total bytes charged for the messages.
    pub(super) cost: u32,
    /// Total length in the store, in bytes.
    pub(super) len: u32,
    pub(super) place: MessageSlot<T>,
}

impl<T> PriorityEntry<T> {
    pub(super) fn stored(span: StoredSpan, wanted: u64) -> Self {
        let StoredSpan { positions, reference, slack, len, cost, expires_at_ms } = span;
        Self { positions, expires_at_ms, wanted, cost, len, place: MessageSlot::Stored { reference, slack } }
    }

    /// Returns the first position.
    pub(super) const fn position(&self) -> u64 {
        self.positions.first()
    }

    pub(super) fn count(&self) -> usize {
        self.positions.len() as usize
    }

    pub(super) const fn is_single(&self) -> bool {
        self.positions.first() == self.positions.last()
    }

    pub(super) const fn is_gone(&self) -> bool {
        matches!(self.place, MessageSlot::Gone)
    }

    /// Returns the messages if they are only in the store.
    pub(super) fn cold_span(&self) -> Option<StoredSpan> {
        let MessageSlot::Stored { reference, slack } = self.place else { return None };
        let Self { expires_at_ms, cost, len, .. } = *self;
        Some(StoredSpan { positions: self.positions.clone(), reference, slack, len, cost, expires_at_ms })
    }

    /// Splits stored messages into those at `positions` and the rest. Each side is `None` if it is empty, and `cost`
    /// and `len` are divided by message count. Panics if the entry is hot or a gap.
    pub(super) fn partition(&self, positions: &Bitmap) -> (Option<Self>, Option<Self>) {
        let (selected, rest) = self.cold_span().expect("only stored messages share an entry").partition(positions);
        let entry = |span| Self::stored(span, self.wanted);
        (selected.map(entry), rest.map(entry))
    }
}

impl<T: QueueItem> PriorityEntry<T> {
    /// Creates an entry for an in-memory message. The caller sets `wanted`.
    pub(super) fn hot(position: u64, item: T) -> Self {
        let expires_at_ms = item.expires_at_ms();
        let cost = u32::try_from(item.cost()).unwrap_or(u32::MAX);
        let positions = Bitmap::run(position, 1);
        Self { positions, expires_at_ms, wanted: 0, cost, len: 0, place: MessageSlot::Hot(item) }
    }

    /// Returns the message at one of the entry's positions: a clone if it is in memory, otherwise a stub that locates
    /// it in the store. Returns `None` for a gap.
    pub(super) fn left(&self, position: u64) -> Option<ItemOrStub<T>> {
        match &self.place {
            MessageSlot::Hot(item) => Some(ItemOrStub::Item(item.clone())),
            _ => Some(ItemOrStub::Stub(self.cold_span()?.stub(position))),
        }
    }
}

/// The messages of one priority. Invariants: the first entry is not a gap, and entry bounds never overlap.
#[derive(Debug)]
pub(super) struct PriorityList<T> {
    pub(super) priority: u8,
    pub(super) entries: VecDeque<PriorityEntry<T>>,
    /// Number of entries that are gaps.
    pub(super) gaps: usize,
    /// Number of messages in memory.
    pub(super) hot: usize,
    /// Lowest number of stored entries since the last fold. Growth beyond this number triggers the next fold.
    pub(super) folded: usize,
    /// Memory used by the entries' bitmaps at the last fold.
    pub(super) heap_bytes: usize,
}

impl<T> PriorityList<T> {
    pub(super) const fn new(priority: u8) -> Self {
        Self { priority, entries: VecDeque::new(), gaps: 0, hot: 0, folded: 0, heap_bytes: 0 }
    }

    /// Adds an entry whose positions are free.
    #[inline]
    pub(super) fn insert(&mut self, entry: PriorityEntry<T>) {
        self.hot += usize::from(matches!(entry.place, MessageSlot::Hot(_)));
        if self.entries.back().is_none_or(|last| last.positions.end() <= entry.position()) {
            self.entries.push_back(entry);
        } else {
            self.insert_interleaved(entry);
        }
    }

    /// Adds an entry whose positions may interleave with those of other entries. Spans are split so that bounds never
    /// overlap. For example, inserting {2, 6} into a list with {1, 4} results in {1}, {2}, {4} and {6}.
    #[cold]
    pub(super) fn insert_interleaved(&mut self, entry: PriorityEntry<T>) {
        let mut rest = Some(entry);
        while let Some(entry) = rest.take() {
            let first = entry.position();
            let index = self.index(first);
            match self.entries.get(index).map(|next| (next.position(), next.is_gone())) {
                // The new entry starts within an existing span. Split that span and try again.
                Some((next, _)) if next < first => {
                    self.split(index, [first]);
                    rest = Some(entry);
                }
                // A gap occupies the new entry's first position. Remove it and try again.
                Some((next, is_gone)) if next == first => {
                    assert!(is_gone, "two messages at the same position");
                    self.entries.remove(index);
                    self.gaps -= 1;
                    rest = Some(entry);
                }
                // An existing entry starts within the new one. Insert the part before it, and continue with the rest.
                Some((next, _)) if next < entry.positions.end() => {
                    let (before, after) = entry.partition(&(0..next).into());
                    before.into_iter().for_each(|before| self.entries.insert(index, before));
                    rest = after;
                }
                _ => self.entries.insert(index, entry),
            }
        }
    }

    /// Splits the span at `index` just before each position in `boundaries`, which must be ascending. Does nothing if
    /// the entry is hot or a gap.
    pub(super) fn split(&mut self, index: usize, boundaries: impl IntoIterator<Item = u64>) {
        let Some((entry, mut rest)) = self.at(index).and_then(|entry| Some((entry, entry.cold_span()?))) else {
            return;
        };
        let mut parts = Vec::new();
        for position in boundaries {
            let (before, Some(after)) = rest.split_at(position) else { break };
            parts.extend(before);
            rest = after;
        }
        let wanted = entry.wanted;
        // Rotating moves the entries on the shorter side just once, rather than once per part.
        self.entries.rotate_left(index);
        self.entries.pop_front();
        parts
            .into_iter()
            .chain([rest])
            .rev()
            .for_each(|part| self.entries.push_front(PriorityEntry::stored(part, wanted)));
        self.entries.rotate_right(index);
    }

    /// Returns the position of the first message.
    pub(super) fn first(&self) -> Option<u64> {
        self.entries.front().map(PriorityEntry::position)
    }

    /// Returns the index of the entry whose bounds include `position`, or of the next entry if there is none.
    pub(super) fn index(&self, position: u64) -> usize {
        let Some(front) = self.first() else { return 0 };
        // Fast path: with one entry per position, the index is the distance from the front. Spans and missing positions
        // make it lower, which requires a binary search.
        let guess = usize::try_from(position.saturating_sub(front)).unwrap_or(usize::MAX);
        match self.entries.get(guess) {
            Some(entry) if entry.position() == position => guess,
            _ if position <= front => 0,
            _ => self.entries.partition_point(|entry| entry.positions.end() <= position),
        }
    }

    pub(super) fn at(&self, index: usize) -> Option<&PriorityEntry<T>> {
        self.entries.get(index)
    }

    /// Returns the entry that holds `position`, which may be a gap.
    pub(super) fn get(&self, position: u64) -> Option<&PriorityEntry<T>> {
        self.at(self.index(position)).filter(|entry| entry.positions.contains(position))
    }

    /// Returns the first message at or after a position, with its entry.
    pub(super) fn first_from(&self, position: u64) -> Option<(u64, &PriorityEntry<T>)> {
        let entry = self.entries.range(self.index(position)..).find(|entry| !entry.is_gone())?;
        Some((entry.positions.first_from(position)?, entry))
    }

    /// Returns the last message at or before a position, with its entry.
    pub(super) fn last_up_to(&self, position: u64) -> Option<(u64, &PriorityEntry<T>)> {
        let end = self.entries.partition_point(|entry| entry.position() <= position);
        let entry = self.entries.range(..end).rfind(|entry| !entry.is_gone())?;
        Some((entry.positions.last_up_to(position)?, entry))
    }

    /// Removes and returns an entry, leaving a gap.
    pub(super) fn take(&mut self, index: usize) -> Option<PriorityEntry<T>> {
        let entry = self.entries.get_mut(index).filter(|entry| !entry.is_gone())?;
        let place = std::mem::replace(&mut entry.place, MessageSlot::Gone);
        let first = Bitmap::run(entry.position(), 1);
        let taken = PriorityEntry { place, positions: std::mem::replace(&mut entry.positions, first), ..*entry };
        entry.wanted = 0;
        self.hot -= usize::from(matches!(taken.place, MessageSlot::Hot(_)));
        self.record_gap();
        Some(taken)
    }

    /// Removes and returns the entry's stored messages at `positions`. `cost` is the caller's estimate of their total
    /// cost, which replaces the division by message count. It is ignored if the whole entry is removed.
    pub(super) fn take_part(&mut self, index: usize, positions: &Bitmap, cost: u32) -> Option<PriorityEntry<T>> {
        let entry = self.entries.get_mut(index)?;
        let (taken, Some(rest)) = entry.partition(positions) else { return self.take(index) };
        let taken = taken?;
        *entry = PriorityEntry { cost: entry.cost - cost, ..rest };
        Some(PriorityEntry { cost, ..taken })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &PriorityEntry<T>> {
        self.entries.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PriorityEntry<T>> {
        self.entries.iter_mut()
    }

    pub(super) fn memory(&self) -> usize {
        self.entries.len() * size_of::<PriorityEntry<T>>() + self.bitmap_memory()
    }

    /// Returns the estimated memory used by the bitmaps.
    pub(super) fn bitmap_memory(&self) -> usize {
        // `heap_bytes` is only measured during a fold, so cap it at what the remaining folded entries could use.
        self.heap_bytes.min(self.folded * (Bitmap::WIDTH_MAX / 8) as usize)
    }

    /// Counts a new gap, then removes gaps from the front, or all gaps if there are too many.
    fn record_gap(&mut self) {
        self.gaps += 1;
        assert!(self.gaps <= self.entries.len(), "gap count exceeds the number of entries");
        while self.gaps > 0 && matches!(self.entries.front(), Some(PriorityEntry { place: MessageSlot::Gone, .. })) {
            self.entries.pop_front();
            self.gaps -= 1;
        }
        if self.gaps > GAPS_MAX + (self.entries.len() - self.gaps) {
            self.entries.retain(|entry| !matches!(entry.place, MessageSlot::Gone));
            self.gaps = 0;
        }
        if self.entries.capacity() > 1024 && self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
    }

    /// Releases memory that an idle queue does not need.
    pub(super) fn shrink(&mut self) {
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
    }
}
