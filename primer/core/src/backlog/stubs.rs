//! Stored messages, ordered by position.
//!
//! Most messages are added at the back and removed from the front. In a cluster, however, a merge also adds and removes
//! many in the middle of a long backlog. The span list is therefore chunked, so that a change only shifts the spans in
//! one chunk.

use std::collections::VecDeque;

use primer_sets::Bitmap;

use super::{Position, StoredSpan, Stub};
use crate::publishers::PublisherIndex;

/// Number of spans at which a chunk is split (56 KiB).
const CHUNK_LEN_MAX: usize = 1024;

/// A set of stored messages, ordered by position. Memory use grows with the number of [spans](StoredSpan), not
/// messages.
#[derive(Debug, Default)]
pub struct Stubs {
    /// No chunk is empty, and span bounds never overlap.
    chunks: VecDeque<VecDeque<StoredSpan>>,
    spans: usize,
    /// Lowest span count since the spans were last merged.
    folded: usize,
    len: usize,
    /// Total cost of all messages.
    bytes: usize,
    /// Memory used by the spans' bitmaps.
    heap_bytes: usize,
}

impl Stubs {
    /// Adds a message or span, skipping positions that are already occupied.
    pub fn insert(&mut self, messages: impl Into<StoredSpan>) {
        let mut rest = Some(messages.into());
        while let Some(span) = rest.take() {
            let first = span.positions.first();
            let place = self.place_of(first);
            let Some((at, index)) = place else {
                self.insert_disjoint(None, span);
                break;
            };
            let next = &self.chunks[at][index].positions;
            if next.contains(first) {
                rest = span.partition(next).1;
            } else if next.first() < first {
                let (before, after) = self.remove_span(at, index).split_at(first);
                for part in [after, before].into_iter().flatten() {
                    self.insert_span(self.place_of(part.positions.first()), part);
                }
                rest = Some(span);
            } else {
                let (before, after) = span.split_at(next.first());
                before.into_iter().for_each(|before| self.insert_disjoint(place, before));
                rest = after;
            }
        }
        // Spans that had to stay separate while the backlog was shorter may be mergeable now.
        if self.spans > self.folded + self.folded / 2 + 4 {
            self.fold();
        }
    }

    /// Removes and returns the message at a position.
    pub fn remove(&mut self, position: Position) -> Option<Stub> {
        let (at, index) = self.place_of(position.0)?;
        Some(self.remove_part(at, index, &Bitmap::run(position.0, 1), None)?.stub(position.0))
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
        Some(span.stub(span.positions.first()))
    }

    /// Returns the first message at or after `position`.
    #[must_use]
    pub fn first_from(&self, position: Position) -> Option<Stub> {
        let (at, index) = self.place_of(position.0)?;
        let span = &self.chunks[at][index];
        Some(span.stub(span.positions.first_from(position.0)?))
    }

    /// Returns all messages, in order.
    pub fn iter(&self) -> impl Iterator<Item = Stub> {
        self.spans().flat_map(|span| span.clone().stubs_from(0))
    }

    /// Removes and returns the messages that `select` picks from each span.
    pub(super) fn remove_selected(
        &mut self,
        publishers: &PublisherIndex,
        mut select: impl FnMut(&StoredSpan) -> Bitmap,
    ) -> Vec<StoredSpan> {
        let mut removed = Vec::new();
        let mut next = 0;
        while let Some((at, index)) = self.place_of(next) {
            let span = &self.chunks[at][index];
            next = span.positions.end();
            let positions = select(span);
            if !positions.is_empty() {
                let cost = publishers.cost_of(&positions, &span.positions, span.cost);
                removed.extend(self.remove_part(at, index, &positions, Some(cost)));
            }
        }
        removed
    }

    /// Returns the spans mutably. The caller must not change their positions or costs.
    pub(super) fn spans_mut(&mut self) -> impl Iterator<Item = &mut StoredSpan> {
        self.chunks.iter_mut().flatten()
    }

    pub(super) fn spans(&self) -> impl Iterator<Item = &StoredSpan> {
        self.chunks.iter().flatten()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn memory(&self) -> usize {
        self.spans * size_of::<StoredSpan>() + self.heap_bytes
    }

    /// Merges all adjacent spans that can be merged.
    fn fold(&mut self) {
        let Self { chunks, len, .. } = std::mem::take(self);
        let mut open: Option<StoredSpan> = None;
        for span in chunks.into_iter().flatten() {
            if !open.as_mut().is_some_and(|open| open.join(&span, len)) {
                open.replace(span).into_iter().for_each(|closed| self.insert_span(None, closed));
            }
        }
        open.into_iter().for_each(|last| self.insert_span(None, last));
        self.folded = self.spans;
    }

    /// Adds a span that overlaps no other, merging it with its predecessor if possible. `next` is the location of its
    /// successor.
    fn insert_disjoint(&mut self, next: Option<(usize, usize)>, span: StoredSpan) {
        let backlog_len = self.len + span.count();
        let before = match next {
            Some((at, index)) => index.checked_sub(1).map(|before| &mut self.chunks[at][before]),
            None => self.chunks.back_mut().and_then(VecDeque::back_mut),
        };
        let Some(before) = before else { return self.insert_span(next, span) };
        let heap_bytes = before.positions.heap_bytes();
        if !before.join(&span, backlog_len) {
            return self.insert_span(next, span);
        }
        self.heap_bytes = self.heap_bytes + before.positions.heap_bytes() - heap_bytes;
        self.len = backlog_len;
        self.bytes += span.cost as usize;
    }

    /// Inserts a span before the one at `next`, or at the end.
    fn insert_span(&mut self, next: Option<(usize, usize)>, span: StoredSpan) {
        self.spans += 1;
        self.len += span.count();
        self.bytes += span.cost as usize;
        self.heap_bytes += span.positions.heap_bytes();
        if self.chunks.is_empty() {
            self.chunks = [VecDeque::with_capacity(1)].into();
        }
        let last = self.chunks.len() - 1;
        let (at, index) = next.unwrap_or((last, self.chunks[last].len()));
        let chunk = &mut self.chunks[at];
        chunk.insert(index, span);
        if chunk.len() == CHUNK_LEN_MAX {
            let later = chunk.split_off(CHUNK_LEN_MAX / 2);
            chunk.shrink_to_fit();
            self.chunks.insert(at + 1, later);
        }
    }

    fn remove_span(&mut self, at: usize, index: usize) -> StoredSpan {
        let span = self.chunks[at].remove(index).expect("the span was just found");
        if self.chunks[at].is_empty() {
            self.chunks.remove(at);
        }
        self.spans -= 1;
        self.folded = self.folded.min(self.spans);
        self.len -= span.count();
        self.bytes -= span.cost as usize;
        self.heap_bytes -= span.positions.heap_bytes();
        span
    }

    /// Removes some positions from the span at `index` in chunk `at`. If `cost` is `None`, they are charged the mean
    /// cost.
    fn remove_part(&mut self, at: usize, index: usize, positions: &Bitmap, cost: Option<u32>) -> Option<StoredSpan> {
        let span = &mut self.chunks[at][index];
        let (removed, rest) = span.partition(positions);
        let mut removed = removed?;
        let Some(mut rest) = rest else { return Some(self.remove_span(at, index)) };
        removed.cost = cost.unwrap_or(removed.cost);
        rest.cost = span.cost - removed.cost;
        self.heap_bytes = self.heap_bytes + rest.positions.heap_bytes() - span.positions.heap_bytes();
        self.len -= removed.count();
        self.bytes -= removed.cost as usize;
        *span = rest;
        Some(removed)
    }

    /// Returns the chunk and index of the first span that contains a position at or after `position`.
    fn place_of(&self, position: u64) -> Option<(usize, usize)> {
        let is_before = |span: &StoredSpan| span.positions.end() <= position;
        let is_chunk_before = |chunk: &VecDeque<StoredSpan>| chunk.back().is_some_and(is_before);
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
    fn adjacent_stubs_merge_and_split_in_any_order() {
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
            // The references are too far apart to share a span.
            stubs.insert(Stub::exact(Position(2 * at), (at << 32, 1), 3, 0));
            model.insert(2 * at);
        }
        assert!(stubs.chunks.len() > 4 && stubs.chunks.iter().all(|chunk| chunk.len() <= CHUNK_LEN_MAX));
        assert!(stubs.iter().map(|stub| stub.position.0).eq(model.iter().copied()));
        for at in scattered(71) {
            let next = stubs.first_from(Position(2 * at + 1)).map(|stub| stub.position.0);
            assert_eq!(next, model.range(2 * at + 1..).next().copied());
            assert_eq!(stubs.remove(Position(2 * at + 1)), None);
            assert_eq!(stubs.remove(Position(2 * at)).map(|stub| stub.reference), Some(at << 32));
            model.remove(&(2 * at));
            assert_eq!((stubs.len(), stubs.bytes()), (model.len(), 3 * model.len()));
        }
    }
}
