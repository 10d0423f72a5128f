//! Stored messages in the order of their positions.
//!
//! Most messages come at the back and go at the front. In a cluster, a merge also adds and removes many in the middle of
//! a long backlog. The list of spans is therefore in chunks, and a change moves the spans of one chunk.

use std::{collections::VecDeque, ops::Range};

use super::{
    Position, Stub,
    span::{MergeKey, Span},
};

/// Number of spans at which a chunk is divided: 48 KiB.
const CHUNK_LEN_MAX: usize = 1024;

/// Set of stored messages, by position. Its memory grows with the number of [spans](Span), and not of messages.
#[derive(Debug, Default)]
pub struct Stubs {
    /// No chunk is empty.
    chunks: VecDeque<VecDeque<Span>>,
    spans: usize,
    len: usize,
    /// Sum of the costs.
    bytes: usize,
}

impl Stubs {
    /// Adds a message or a span, unless one of its positions is taken.
    pub fn insert(&mut self, messages: impl Into<Span>) {
        let mut span: Span = messages.into();
        let place = self.place_of(span.all.position);
        if place.is_some_and(|(at, index)| self.chunks[at][index].all.position.0 < span.positions().end) {
            return;
        }
        self.len += usize::from(span.count);
        self.bytes += span.all.cost as usize;
        if self.chunks.is_empty() {
            self.chunks = [VecDeque::with_capacity(1)].into();
        }
        let last = self.chunks.len() - 1;
        let (at, index) = place.unwrap_or((last, self.chunks[last].len()));
        let merge_key = MergeKey::for_len(self.len);
        let chunk = &mut self.chunks[at];
        if chunk.get(index).is_some_and(|next| span.join(next, merge_key)) {
            chunk.remove(index);
            self.spans -= 1;
        }
        let before = index.checked_sub(1).and_then(|before| chunk.get_mut(before));
        if !before.is_some_and(|before| before.join(&span, merge_key)) {
            self.insert_span(at, index, span);
        }
    }

    /// Removes and returns the message at a position.
    pub fn remove(&mut self, position: Position) -> Option<Stub> {
        let (at, index) = self.place_of(position)?;
        let is_there = self.chunks[at][index].all.position <= position;
        is_there.then(|| self.remove_part(at, index, position.0..position.0 + 1).all)
    }

    /// Returns the number of messages.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there are no messages.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the message with the lowest position.
    #[must_use]
    pub fn first(&self) -> Option<Stub> {
        let span = self.chunks.front()?.front()?;
        Some(span.stub(span.all.position.0))
    }

    /// Returns the first message that has at least this position.
    #[must_use]
    pub fn first_from(&self, position: Position) -> Option<Stub> {
        let (at, index) = self.place_of(position)?;
        let span = &self.chunks[at][index];
        Some(span.stub(position.max(span.all.position).0))
    }

    /// Returns all messages, in order.
    pub fn iter(&self) -> impl Iterator<Item = Stub> {
        self.spans().copied().flat_map(Span::stubs)
    }

    /// Removes messages of the first span: at most `count_max`, and no more than it takes to free `bytes`.
    pub(super) fn pop_first(&mut self, count_max: usize, bytes: usize) -> Option<Span> {
        let span = self.chunks.front()?.front()?;
        let mean = (span.all.cost as usize).div_ceil(span.count.into()).max(1);
        let count = bytes.div_ceil(mean).min(count_max).min(span.count.into());
        let first = span.all.position.0;
        Some(self.remove_part(0, 0, first..first + count as u64))
    }

    /// Removes and returns those messages of each span that are below the position which `end_of` returns for it.
    pub(super) fn remove_fronts(&mut self, mut end_of: impl FnMut(&Span) -> u64) -> Vec<Span> {
        let mut removed = Vec::new();
        for chunk in &mut self.chunks {
            chunk.retain_mut(|span| {
                let Range { start, end } = span.positions();
                let cut = end_of(span).clamp(start, end);
                removed.extend((start < cut).then(|| span.part(start..cut)));
                if cut < end {
                    *span = span.part(cut..end);
                }
                cut < end
            });
        }
        self.chunks.retain(|chunk| !chunk.is_empty());
        self.spans = self.chunks.iter().map(VecDeque::len).sum();
        removed.iter().for_each(|span| self.discount(span));
        removed
    }

    /// Returns the spans, for changes that leave their positions and costs as they are.
    pub(super) fn spans_mut(&mut self) -> impl Iterator<Item = &mut Span> {
        self.chunks.iter_mut().flatten()
    }

    pub(super) fn spans(&self) -> impl Iterator<Item = &Span> {
        self.chunks.iter().flatten()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn is_folded(&self) -> bool {
        self.len > self.spans * crate::limits::COMPACT_MESSAGES_MIN
    }

    pub(super) const fn memory(&self) -> usize {
        self.spans * size_of::<Span>()
    }

    fn insert_span(&mut self, at: usize, index: usize, span: Span) {
        self.spans += 1;
        let chunk = &mut self.chunks[at];
        chunk.insert(index, span);
        if chunk.len() == CHUNK_LEN_MAX {
            let later = chunk.split_off(CHUNK_LEN_MAX / 2);
            chunk.shrink_to_fit();
            self.chunks.insert(at + 1, later);
        }
    }

    /// Removes some positions of the span at an index of a chunk.
    fn remove_part(&mut self, at: usize, index: usize, positions: Range<u64>) -> Span {
        let span = self.chunks[at][index];
        let Range { start, end } = span.positions();
        let before = (start < positions.start).then(|| span.part(start..positions.start));
        let after = (positions.end < end).then(|| span.part(positions.end..end));
        if let Some(rest) = before.or(after) {
            self.chunks[at][index] = rest;
            before.and(after).into_iter().for_each(|after| self.insert_span(at, index + 1, after));
        } else {
            self.chunks[at].remove(index);
            self.spans -= 1;
            if self.chunks[at].is_empty() {
                self.chunks.remove(at);
            }
        }
        let removed = span.part(positions);
        self.discount(&removed);
        removed
    }

    fn discount(&mut self, span: &Span) {
        self.len -= usize::from(span.count);
        self.bytes -= span.all.cost as usize;
    }

    /// Returns chunk and index of the first span that has at least this position.
    fn place_of(&self, position: Position) -> Option<(usize, usize)> {
        let is_before = |span: &Span| span.positions().end <= position.0;
        let is_chunk_before = |chunk: &VecDeque<Span>| chunk.back().is_some_and(is_before);
        if self.chunks.back().is_none_or(is_chunk_before) {
            return None;
        }
        let at = self.chunks.partition_point(is_chunk_before);
        Some((at, self.chunks[at].partition_point(is_before)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn neighbours_join_in_any_order_and_part_again() {
        const COUNT: u64 = 5_003;
        let mut stubs = Stubs::default();
        for at in (0..COUNT).map(|number| number * 1_237 % COUNT).chain(0..COUNT) {
            stubs.insert(Stub::exact(Position(at), (100 + at, 1), 3, 0));
        }
        assert!(stubs.iter().map(|stub| stub.reference).eq(100..100 + COUNT));
        assert!(stubs.spans < 10, "{} spans", stubs.spans);
        for at in (0..COUNT).map(|number| number * 71 % COUNT) {
            assert_eq!(stubs.remove(Position(at)), Some(Stub::exact(Position(at), (100 + at, 1), 3, 0)));
        }
        assert_eq!((stubs.len(), stubs.bytes(), stubs.memory()), (0, 0, 0));
    }

    #[test]
    fn stubs_stay_sorted_over_many_chunks() {
        const COUNT: u64 = 5_003;
        let scattered = |step: u64| (0..COUNT).map(move |number| number * step % COUNT);
        let mut stubs = Stubs::default();
        let mut model = BTreeSet::new();
        for at in scattered(1_237) {
            stubs.insert(Stub::exact(Position(2 * at), (at, 1), 3, 0));
            model.insert(2 * at);
        }
        assert!(stubs.chunks.len() > 4 && stubs.chunks.iter().all(|chunk| chunk.len() <= CHUNK_LEN_MAX));
        assert!(stubs.iter().map(|stub| stub.position.0).eq(model.iter().copied()));
        for at in scattered(71) {
            let next = stubs.first_from(Position(2 * at + 1)).map(|stub| stub.position.0);
            assert_eq!(next, model.range(2 * at + 1..).next().copied());
            assert_eq!(stubs.remove(Position(2 * at + 1)), None);
            assert_eq!(stubs.remove(Position(2 * at)).map(|stub| stub.reference), Some(at));
            model.remove(&(2 * at));
            assert_eq!((stubs.len(), stubs.bytes()), (model.len(), 3 * model.len()));
        }
    }
}
