//! Eviction requests: the store asks its owner to evict messages when the disk budget is used up.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use crate::{
    cost::record_cost,
    store::{Shared, Store},
};

/// Number of parts per segment. Messages are evicted by part, so small parts keep the loss small.
const PARTS: u64 = 16;

/// An eviction request: the bytes to free, and their places in the store.
#[derive(Debug, Clone, Default)]
pub struct Room {
    /// Number of the request, in ascending order; 0 if there was no request yet.
    pub number: u64,
    /// Sequence number below which the oldest messages add up to the requested bytes.
    pub below: u64,
    /// Bytes of file space to free.
    pub(crate) wanted: u64,
    /// Parts of the segments, in ascending order.
    pub(crate) spans: Vec<Span>,
    /// First sequence number that must stay.
    pub(crate) end: u64,
    pub(crate) asked_at: Option<Instant>,
}

/// Part of a segment: the sequence numbers from `first` to the start of the next span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    first: u64,
    /// Bytes of file space that the live records of the span take, assuming records of equal size.
    cost: u64,
}

/// Extent of an eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reach {
    /// Sequence number below which messages are evicted.
    pub below: u64,
    /// Maximum bytes that the eviction frees.
    pub bytes: u64,
}

impl Room {
    /// Returns the bytes of file space to free.
    #[must_use]
    pub const fn wanted(&self) -> u64 {
        self.wanted
    }

    /// Adds a segment with the records from `first` up to `end`.
    pub(crate) fn add(&mut self, first: u64, end: u64, cost: u64) {
        self.end = self.end.max(end);
        let parts = PARTS.min(end.saturating_sub(first)).max(1);
        let part = |number: u64| first + (end.saturating_sub(first)) / parts * number;
        self.spans.extend((0..parts).map(|number| Span { first: part(number), cost: cost.div_ceil(parts) }));
    }

    /// Returns an empty sum, to which the owner adds the messages that it can evict.
    #[must_use]
    pub fn held(&self) -> Held<'_> {
        Held { room: self, sums: vec![Sum::default(); self.spans.len() + 1] }
    }
}

/// Messages that can be evicted, summed up by their place in the store.
#[derive(Debug)]
pub struct Held<'r> {
    room: &'r Room,
    /// Sums by span. The first sum is for older messages, which cleaning has moved out of removed segments.
    sums: Vec<Sum>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Sum {
    bytes: u64,
    largest: u64,
}

impl Held<'_> {
    /// Adds a message by its sequence number and its length in the store.
    pub fn add(&mut self, sequence: u64, len: u32) {
        let spans = &self.room.spans;
        let at = spans.partition_point(|span| span.first <= sequence);
        // Messages in the active segment do not count, because evicting them frees no file.
        if sequence < self.room.end
            && let Some(sum) = self.sums.get_mut(at)
        {
            let cost = record_cost(len);
            sum.bytes += cost;
            sum.largest = cost.max(sum.largest);
        }
    }

    /// Returns the extent of an eviction that frees `wanted` bytes, oldest messages first. Frees less if there are not
    /// enough messages. A message with several holders counts approximately once.
    #[must_use]
    pub fn reach(&self, wanted: u64) -> Reach {
        assert_eq!(self.sums.len(), self.room.spans.len() + 1, "each span has a sum, and so have older messages");
        let costs = std::iter::once(u64::MAX).chain(self.room.spans.iter().map(|span| span.cost));
        let ends = self.room.spans.iter().map(|span| span.first).chain([self.room.end]);
        let mut reach = Reach { below: 0, bytes: 0 };
        for ((sum, cost), end) in self.sums.iter().zip(costs).zip(ends) {
            if reach.bytes >= wanted {
                break;
            }
            if sum.bytes > 0 {
                reach = Reach { below: end, bytes: reach.bytes + sum.bytes.min(cost.max(sum.largest)) };
            }
        }
        reach
    }
}

impl Shared {
    /// Returns true if the owner has answered the last request and the evictions are committed.
    pub(crate) fn has_evicted(&self) -> bool {
        self.evicted_number.load(Ordering::Acquire) >= self.room.lock().number
            && self.evicted_with.load(Ordering::Acquire) <= self.done.load(Ordering::Acquire)
    }
}

impl Store {
    /// Returns the bytes of file space that messages take, and the maximum.
    #[must_use]
    pub fn taken_of_room(&self) -> (u64, u64) {
        let stats = &self.shared.stats;
        (stats.taken_bytes.load(Ordering::Relaxed), stats.room_bytes.load(Ordering::Relaxed))
    }

    /// Returns the latest eviction request. The store makes a request when the disk budget is used up and messages may
    /// be evicted. Each [number](Room::number) must be answered once.
    #[must_use]
    pub fn room(&self) -> Arc<Room> {
        Arc::clone(&self.shared.room.lock())
    }

    /// Answers the [eviction request](Self::room) with this number, after the evictions were submitted. `bytes` is the
    /// space that they free. Speeds up the commit, because publishers wait for the space.
    pub fn evicted(&self, number: u64, bytes: u64) {
        self.hurry();
        self.shared.has_freed.store(bytes > 0, Ordering::Release);
        self.shared.evicted_with.store(self.last().0, Ordering::Release);
        self.shared.evicted_number.store(number, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: u32 = 1_000;

    /// Returns a request for three segments of 1,600 records each.
    fn room() -> Room {
        let mut room = Room { wanted: 1_600 * record_cost(LEN), ..Room::default() };
        (0..3).for_each(|number| room.add(number * 1_600, (number + 1) * 1_600, 1_600 * record_cost(LEN)));
        room
    }

    fn reach(room: &Room, wanted: u64, sequences: impl Iterator<Item = u64>) -> Reach {
        let mut held = room.held();
        sequences.for_each(|sequence| held.add(sequence, LEN));
        held.reach(wanted)
    }

    #[test]
    fn who_has_all_lets_go_of_the_oldest_segment() {
        let room = room();
        assert_eq!(reach(&room, room.wanted(), 0..4_800), Reach { below: 1_600, bytes: room.wanted() });
    }

    #[test]
    fn who_has_every_other_record_goes_twice_as_far() {
        let room = room();
        assert_eq!(reach(&room, room.wanted(), (0..4_800).step_by(2)).below, 3_200);
    }

    /// A record with many sessions is freed once, after all of them have evicted it.
    #[test]
    fn what_several_hold_counts_once() {
        let room = room();
        let five = (0..5).flat_map(|_| 0..4_800);
        assert_eq!(reach(&room, room.wanted(), five), Reach { below: 1_600, bytes: room.wanted() });
    }

    /// A record of one megabyte takes one sequence number per row, and counts at the first.
    #[test]
    fn a_large_record_counts_in_full() {
        let mut room = Room::default();
        (0..9).for_each(|number| room.add(number * 744, (number + 1) * 744, record_cost(1_000_000)));
        let mut held = room.held();
        (0..9).for_each(|number| held.add(number * 744, 1_000_000));
        let reach = held.reach(record_cost(1_000_000));
        assert_eq!((reach.below, reach.bytes), (744 / PARTS, record_cost(1_000_000)));
    }

    #[test]
    fn who_has_too_little_lets_go_of_all() {
        let room = room();
        let some = reach(&room, room.wanted(), 100..200);
        assert_eq!((some.below, some.bytes), (200, 100 * record_cost(LEN)));
        let nothing = Reach { below: 0, bytes: 0 };
        assert_eq!(reach(&room, room.wanted(), 0..0), nothing);
        assert_eq!(reach(&room, room.wanted(), 4_800..9_000), nothing, "what is written now stays");
    }
}
