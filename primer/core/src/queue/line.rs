//! The messages of one priority, by ascending position. A removed message leaves a gap. Gaps are removed when they
//! reach the front, or when there are too many.

use std::collections::VecDeque;

use super::{Content, Left, Position, Stub};
use crate::shares::PartyId;

/// Number of gaps kept in a line, in addition to one gap per message.
pub(super) const GAPS_MAX: usize = 64;

/// Place of a message.
#[derive(Debug)]
pub(super) enum Slot<T> {
    /// In memory.
    Hot(T),
    /// In the store, under this reference.
    Stored(u64),
    /// Removed from the queue.
    Gone,
}

/// A message in a line.
#[derive(Debug)]
pub(super) struct Entry<T> {
    pub(super) position: u64,
    pub(super) expires_at_ms: u64,
    /// One bit for each group that has not finished the message.
    pub(super) wanted: u64,
    pub(super) cost: u32,
    /// Length in the store, in bytes.
    pub(super) len: u32,
    pub(super) party: PartyId,
    pub(super) place: Slot<T>,
}

impl<T: Content> Entry<T> {
    pub(super) fn hot(position: u64, item: T) -> Self {
        let expires_at_ms = item.expires_at_ms();
        let cost = u32::try_from(item.cost()).unwrap_or(u32::MAX);
        Self { position, expires_at_ms, wanted: 0, cost, len: 0, party: item.party(), place: Slot::Hot(item) }
    }

    pub(super) const fn stored(stub: &Stub, party: PartyId) -> Self {
        let Stub { position, reference, len, cost, expires_at_ms } = *stub;
        Self { position: position.0, expires_at_ms, wanted: 0, cost, len, party, place: Slot::Stored(reference) }
    }

    pub(super) const fn is_gone(&self) -> bool {
        matches!(self.place, Slot::Gone)
    }

    /// Returns the reference to the message in the store, if the message is stored.
    pub(super) fn stub(&self) -> Option<Stub> {
        let (reference, len) = match &self.place {
            Slot::Hot(item) => item.stub()?,
            Slot::Stored(reference) => (*reference, self.len),
            Slot::Gone => return None,
        };
        let position = Position(self.position);
        Some(Stub { position, reference, len, cost: self.cost, expires_at_ms: self.expires_at_ms })
    }

    /// Returns the message; `None` for a gap.
    pub(super) fn left(&self) -> Option<Left<T>> {
        match &self.place {
            Slot::Hot(item) => Some(Left::Item(item.clone())),
            Slot::Stored(_) => self.stub().map(Left::Stub),
            Slot::Gone => None,
        }
    }

    /// Removes the message and leaves a gap in the line.
    pub(super) fn take(&mut self) -> Option<Left<T>> {
        let stub = if let Slot::Stored(_) = self.place { self.stub() } else { None };
        match std::mem::replace(&mut self.place, Slot::Gone) {
            Slot::Hot(item) => Some(Left::Item(item)),
            Slot::Stored(_) => stub.map(Left::Stub),
            Slot::Gone => None,
        }
    }
}

/// Messages of one priority. Invariant: the first entry is not a gap.
#[derive(Debug)]
pub(super) struct Line<T> {
    pub(super) priority: u8,
    pub(super) entries: VecDeque<Entry<T>>,
    pub(super) gaps: usize,
    /// Number of messages in memory.
    pub(super) hot: usize,
}

impl<T> Line<T> {
    pub(super) const fn new(priority: u8) -> Self {
        Self { priority, entries: VecDeque::new(), gaps: 0, hot: 0 }
    }

    pub(super) fn push(&mut self, entry: Entry<T>) {
        debug_assert!(self.entries.back().is_none_or(|last| last.position < entry.position));
        self.hot += usize::from(matches!(entry.place, Slot::Hot(_)));
        self.entries.push_back(entry);
    }

    /// Returns the position of the first message.
    pub(super) fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.position)
    }

    /// Returns the index of the first entry at or after a position.
    pub(super) fn index(&self, position: u64) -> usize {
        let Some(front) = self.first() else { return 0 };
        // The index is the distance to the front, or less if positions are missing in between.
        let guess = usize::try_from(position.saturating_sub(front)).unwrap_or(usize::MAX);
        match self.entries.get(guess) {
            Some(entry) if entry.position == position => guess,
            _ if position <= front => 0,
            _ => self.entries.partition_point(|entry| entry.position < position),
        }
    }

    pub(super) fn at(&self, index: usize) -> Option<&Entry<T>> {
        self.entries.get(index)
    }

    pub(super) fn get(&self, position: u64) -> Option<&Entry<T>> {
        self.at(self.index(position)).filter(|entry| entry.position == position)
    }

    pub(super) fn get_mut(&mut self, position: u64) -> Option<(usize, &mut Entry<T>)> {
        let index = self.index(position);
        let entry = self.entries.get_mut(index).filter(|entry| entry.position == position)?;
        Some((index, entry))
    }

    /// Removes a message. Returns the cost and the message.
    pub(super) fn take(&mut self, index: usize) -> Option<(u32, Left<T>)>
    where
        T: Content,
    {
        let entry = self.entries.get_mut(index)?;
        let cost = entry.cost;
        let left = entry.take()?;
        self.hot -= usize::from(matches!(left, Left::Item(_)));
        self.note_gap();
        Some((cost, left))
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
        assert!(self.gaps <= self.entries.len(), "each gap is an entry of the line");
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
    pub(super) fn give_back(&mut self) {
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
    }
}
