//! Stubs in the order of their positions.
//!
//! Most stubs come at the back and go at the front. In a cluster, a merge also adds and removes many in the middle of a
//! long backlog. The list is therefore in chunks, and a change moves the stubs of one chunk.

use std::collections::VecDeque;

use super::{Position, Stub};

/// Maximum number of stubs in a chunk: 32 KiB.
const CHUNK_LEN_MAX: usize = 1024;

/// Sorted list of stubs. No chunk is empty.
#[derive(Debug, Default)]
pub(super) struct Stubs {
    chunks: VecDeque<VecDeque<Stub>>,
    len: usize,
    /// Sum of the costs.
    bytes: usize,
}

impl Stubs {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn first(&self) -> Option<&Stub> {
        self.chunks.front()?.front()
    }

    /// Returns the first stub that has at least this position.
    pub(super) fn first_from(&self, position: Position) -> Option<&Stub> {
        let (chunk, index) = self.place_of(position)?;
        self.chunks[chunk].get(index)
    }

    pub(super) fn insert(&mut self, stub: Stub) {
        self.len += 1;
        self.bytes += stub.cost as usize;
        let Some((at, index)) = self.place_of(stub.position) else { return self.push_back(stub) };
        let chunk = &mut self.chunks[at];
        if chunk.len() < CHUNK_LEN_MAX {
            return chunk.insert(index, stub);
        }
        let mut later = chunk.split_off(CHUNK_LEN_MAX / 2);
        match index.checked_sub(chunk.len()) {
            Some(later_index) => later.insert(later_index, stub),
            None => chunk.insert(index, stub),
        }
        chunk.shrink_to_fit();
        self.chunks.insert(at + 1, later);
    }

    pub(super) fn remove(&mut self, position: Position) -> Option<Stub> {
        let is_first = self.first()?.position == position;
        let (at, index) = if is_first { (0, 0) } else { self.place_of(position)? };
        let chunk = &mut self.chunks[at];
        if chunk[index].position != position {
            return None;
        }
        let stub = chunk.remove(index)?;
        if chunk.is_empty() {
            self.chunks.remove(at);
        }
        self.len -= 1;
        self.bytes -= stub.cost as usize;
        Some(stub)
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&Stub) -> bool) {
        for chunk in &mut self.chunks {
            chunk.retain(&mut keep);
        }
        self.chunks.retain(|chunk| !chunk.is_empty());
        self.len = self.chunks.iter().map(VecDeque::len).sum();
        self.bytes = self.iter().map(|stub| stub.cost as usize).sum();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Stub> {
        self.chunks.iter().flatten()
    }

    /// Returns the stubs, for changes that leave their positions and costs as they are.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Stub> {
        self.chunks.iter_mut().flatten()
    }

    fn push_back(&mut self, stub: Stub) {
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK_LEN_MAX => last.push_back(stub),
            Some(_) => self.chunks.push_back([stub].into()),
            None => self.chunks = [[stub].into()].into(),
        }
    }

    /// Returns chunk and index of the first stub that has at least this position.
    fn place_of(&self, position: Position) -> Option<(usize, usize)> {
        let is_before = |chunk: &VecDeque<Stub>| chunk.back().is_some_and(|last| last.position < position);
        if self.chunks.back().is_none_or(is_before) {
            return None;
        }
        let at = self.chunks.partition_point(is_before);
        Some((at, self.chunks[at].partition_point(|stub| stub.position < position)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn stubs_stay_sorted_over_many_chunks() {
        const COUNT: u64 = 5_003;
        let scattered = |step: u64| (0..COUNT).map(move |number| number * step % COUNT);
        let mut stubs = Stubs::default();
        let mut model = BTreeSet::new();
        for at in scattered(1_237) {
            stubs.insert(Stub { position: Position(2 * at), reference: at, len: 1, cost: 3, expires_at_ms: 0 });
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
