//! The messages of one priority, by ascending position. An entry has one message in memory, or a [span](Span) of stored
//! ones. A removed entry leaves a gap. Gaps are removed when they reach the front, or when there are too many.

use std::{collections::VecDeque, ops::Range};

use super::{Content, Left, Position, Stub};
use crate::{
    backlog::{Tolerance, span::Span},
    shares::TenantId,
};

/// Number of gaps kept in a list, in addition to one gap per message.
pub(super) const GAPS_MAX: usize = 64;

/// Place of a message.
#[derive(Debug)]
pub(super) enum Slot<T> {
    /// In memory.
    Hot(T),
    /// In the store; see [`Stub`].
    Stored { reference: u64, tolerance: Tolerance },
    /// Removed from the queue.
    Gone,
}

/// Messages at consecutive positions of a list. Only stored messages share an entry.
#[derive(Debug)]
pub(super) struct Entry<T> {
    /// First position.
    pub(super) position: u64,
    pub(super) count: u16,
    pub(super) expires_at_ms: u64,
    /// One bit for each group that has not finished the messages.
    pub(super) wanted: u64,
    pub(super) cost: u32,
    /// Length in the store, in bytes.
    pub(super) len: u32,
    pub(super) tenant: TenantId,
    pub(super) place: Slot<T>,
}

impl<T> Entry<T> {
    pub(super) const fn stored(span: Span, wanted: u64, tenant: TenantId) -> Self {
        let Stub { position, reference, len, cost, expires_at_ms, tolerance } = span.all;
        let place = Slot::Stored { reference, tolerance };
        Self { position: position.0, count: span.count, expires_at_ms, wanted, cost, len, tenant, place }
    }

    pub(super) const fn positions(&self) -> Range<u64> {
        self.position..self.position + self.count as u64
    }

    pub(super) const fn is_gone(&self) -> bool {
        matches!(self.place, Slot::Gone)
    }

    /// Returns the messages if they are only in the store.
    pub(super) const fn cold_span(&self) -> Option<Span> {
        let Slot::Stored { reference, tolerance } = self.place else { return None };
        let Self { position, count, expires_at_ms, cost, len, .. } = *self;
        Some(Span { all: Stub { position: Position(position), reference, len, cost, expires_at_ms, tolerance }, count })
    }
}

impl<T: Content> Entry<T> {
    pub(super) fn hot(position: u64, item: T) -> Self {
        let expires_at_ms = item.expires_at_ms();
        let cost = u32::try_from(item.cost()).unwrap_or(u32::MAX);
        let tenant = item.tenant();
        Self { position, count: 1, expires_at_ms, wanted: 0, cost, len: 0, tenant, place: Slot::Hot(item) }
    }

    /// Returns the messages if the store has them.
    pub(super) fn span(&self) -> Option<Span> {
        let Slot::Hot(item) = &self.place else { return self.cold_span() };
        Some(Stub::exact(Position(self.position), item.stub()?, self.cost, self.expires_at_ms).into())
    }

    /// Returns the message at one of the entry's positions; `None` for a gap.
    pub(super) fn left(&self, position: u64) -> Option<Left<T>> {
        match &self.place {
            Slot::Hot(item) => Some(Left::Item(item.clone())),
            _ => Some(Left::Stub(self.cold_span()?.stub(position))),
        }
    }
}

/// Messages of one priority. Invariant: the first entry is not a gap.
#[derive(Debug)]
pub(super) struct PriorityList<T> {
    pub(super) priority: u8,
    pub(super) entries: VecDeque<Entry<T>>,
    pub(super) gaps: usize,
    /// Number of messages in memory.
    pub(super) hot: usize,
    /// Lowest number of stored entries since they were last joined.
    pub(super) folded: usize,
}

impl<T> PriorityList<T> {
    pub(super) const fn new(priority: u8) -> Self {
        Self { priority, entries: VecDeque::new(), gaps: 0, hot: 0, folded: 0 }
    }

    /// Adds an entry whose positions are free.
    pub(super) fn insert(&mut self, entry: Entry<T>) {
        self.hot += usize::from(matches!(entry.place, Slot::Hot(_)));
        if self.entries.back().is_none_or(|last| last.position < entry.position) {
            self.entries.push_back(entry);
        } else {
            self.entries.insert(self.index(entry.position), entry);
        }
    }

    /// Divides the span at an index, so that an entry begins at each of the ascending positions within it.
    pub(super) fn split(&mut self, index: usize, at: impl IntoIterator<Item = u64>) {
        let Some((entry, span)) = self.at(index).and_then(|entry| Some((entry, entry.cold_span()?))) else { return };
        let Range { start: mut from, end } = span.positions();
        let mut parts = Vec::new();
        for to in at.into_iter().take_while(|position| *position < end).chain([end]) {
            if from < to {
                parts.push(Entry::stored(span.part(from..to), entry.wanted, entry.tenant));
                from = to;
            }
        }
        // The rotations move the entries on the shorter side once, and not once for each part.
        self.entries.rotate_left(index);
        self.entries.pop_front();
        parts.into_iter().rev().for_each(|part| self.entries.push_front(part));
        self.entries.rotate_right(index);
    }

    /// Returns the position of the first message.
    pub(super) fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.position)
    }

    /// Returns the index of the entry with a position, or else of the next one.
    pub(super) fn index(&self, position: u64) -> usize {
        let Some(front) = self.first() else { return 0 };
        // The index is the distance to the front, or less if positions are missing in between.
        let guess = usize::try_from(position.saturating_sub(front)).unwrap_or(usize::MAX);
        match self.entries.get(guess) {
            Some(entry) if entry.position == position => guess,
            _ if position <= front => 0,
            _ => self.entries.partition_point(|entry| entry.positions().end <= position),
        }
    }

    pub(super) fn at(&self, index: usize) -> Option<&Entry<T>> {
        self.entries.get(index)
    }

    pub(super) fn get(&self, position: u64) -> Option<&Entry<T>> {
        self.at(self.index(position)).filter(|entry| entry.position <= position)
    }

    /// Returns the first message at or after a position, with its entry.
    pub(super) fn first_from(&self, position: u64) -> Option<(u64, &Entry<T>)> {
        let entry = self.entries.range(self.index(position)..).find(|entry| !entry.is_gone())?;
        Some((entry.position.max(position), entry))
    }

    /// Returns the last message at or before a position, with its entry.
    pub(super) fn last_up_to(&self, position: u64) -> Option<(u64, &Entry<T>)> {
        let end = self.entries.partition_point(|entry| entry.position <= position);
        let entry = self.entries.range(..end).rfind(|entry| !entry.is_gone())?;
        Some((position.min(entry.positions().end - 1), entry))
    }

    /// Removes and returns an entry, and leaves a gap.
    pub(super) fn take(&mut self, index: usize) -> Option<Entry<T>> {
        let entry = self.entries.get_mut(index).filter(|entry| !entry.is_gone())?;
        let place = std::mem::replace(&mut entry.place, Slot::Gone);
        let taken = Entry { place, ..*entry };
        self.hot -= usize::from(matches!(taken.place, Slot::Hot(_)));
        self.note_gap();
        Some(taken)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry<T>> {
        self.entries.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Entry<T>> {
        self.entries.iter_mut()
    }

    pub(super) fn memory(&self) -> usize {
        self.entries.len() * size_of::<Entry<T>>()
    }

    /// Counts a new gap. Removes the gaps at the front, and all gaps if there are too many.
    fn note_gap(&mut self) {
        self.gaps += 1;
        assert!(self.gaps <= self.entries.len(), "each gap is an entry of the list");
        while self.gaps > 0 && matches!(self.entries.front(), Some(Entry { place: Slot::Gone, .. })) {
            self.entries.pop_front();
            self.gaps -= 1;
        }
        if self.gaps > GAPS_MAX + (self.entries.len() - self.gaps) {
            self.entries.retain(|entry| !matches!(entry.place, Slot::Gone));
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
