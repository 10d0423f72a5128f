//! Messages that a replica holds, by their positions in the host's queue and by their dots.

use std::collections::BTreeMap;

use super::dots::{Dot, DotSet};
use crate::run_map::RunMap;

/// Distance between the numbers in the index. A whole index would double the memory of a waiting message.
const INDEX_STEP: u64 = 256;

#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    by_position: RunMap<u64, Dot>,
    dots: DotSet,
    /// Positions of some messages, at which a search can begin.
    index: BTreeMap<Dot, u64>,
}

impl HeldMessages {
    pub(super) fn insert(&mut self, position: u64, dot: Dot) {
        self.by_position.insert(position, dot);
        if dot.number.is_multiple_of(INDEX_STEP) || self.dots.run_up_to(dot).is_none() {
            self.index.insert(dot, position);
        }
        self.dots.insert(dot);
    }

    pub(super) fn remove(&mut self, position: u64) -> Option<Dot> {
        let dot = self.by_position.remove(position)?;
        self.dots.remove(dot);
        self.index.remove(&dot);
        Some(dot)
    }

    pub(super) const fn dots(&self) -> &DotSet {
        &self.dots
    }

    pub(super) fn get(&self, position: u64) -> Option<Dot> {
        self.by_position.get(position)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, Dot)> {
        self.by_position.iter_from(0)
    }

    pub(super) const fn len(&self) -> usize {
        self.by_position.len()
    }

    /// Returns the held messages among `dots`. The order is that of the queue if each actor's messages are in order.
    pub(super) fn find(&self, dots: &DotSet) -> impl Iterator<Item = (u64, Dot)> {
        let wanted = dots.intersection(&self.dots);
        let start =
            |(first, _): (Dot, u64)| self.index.range(first.with(0)..=first).next_back().map_or(0, |(_, at)| *at);
        let start = wanted.runs().map(start).min().unwrap_or(0);
        let count = usize::try_from(wanted.len()).unwrap_or(usize::MAX);
        let earlier = self.iter().take_while(move |(position, _)| *position < start);
        self.by_position.iter_from(start).chain(earlier).filter(move |(_, dot)| wanted.contains(*dot)).take(count)
    }
}
