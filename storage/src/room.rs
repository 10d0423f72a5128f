//! Eviction requests: the store asks its owner to evict messages when the disk budget is used up.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use crate::{
    cost::record_cost,
    store::{Shared, Store},
};

/// Number of consecutive sequence numbers whose messages are counted, and evicted, together.
const BLOCK_ROWS: u64 = u64::BITS as u64;

/// An eviction request: the bytes to free, and the sequence numbers whose messages may go.
#[derive(Debug, Clone, Default)]
pub struct Room {
    /// Number of the request, in ascending order; 0 if there was no request yet.
    pub number: u64,
    /// Sequence number below which the oldest messages add up to the requested bytes.
    pub below: u64,
    /// Bytes of file space to free.
    pub(crate) wanted: u64,
    /// First sequence number that must stay.
    pub(crate) end: u64,
    pub(crate) asked_at: Option<Instant>,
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

    /// Returns an empty sum, to which the owner adds the messages that it can evict.
    #[must_use]
    pub const fn held(&self) -> Held {
        Held { end: self.end, blocks: BTreeMap::new() }
    }
}

/// Messages that can be evicted, summed up by their place in the store.
#[derive(Debug)]
pub struct Held {
    /// First sequence number that must stay.
    end: u64,
    /// Blocks that have messages, by their first sequence number.
    blocks: BTreeMap<u64, Block>,
}

#[derive(Debug, Default)]
struct Block {
    /// Bytes of file space that the messages take.
    bytes: u64,
    /// One bit for each sequence number whose message is counted in `bytes`.
    counted: u64,
}

impl Held {
    /// Adds a message by its sequence number and its length in the store. A message with several holders counts once.
    pub fn add(&mut self, sequence: u64, len: u32) {
        if sequence >= self.end {
            return;
        }
        let offset = sequence % BLOCK_ROWS;
        let block = self.blocks.entry(sequence - offset).or_default();
        let bit = 1 << offset;
        if block.counted & bit == 0 {
            block.counted |= bit;
            block.bytes += record_cost(len);
        }
    }

    /// Returns the extent of an eviction that frees `wanted` bytes, oldest messages first. Frees less if there are not
    /// enough messages.
    #[must_use]
    pub fn reach(&self, wanted: u64) -> Reach {
        let mut reach = Reach { below: 0, bytes: 0 };
        for (first, block) in &self.blocks {
            if reach.bytes >= wanted {
                break;
            }
            reach.below = self.end.min(first + BLOCK_ROWS);
            reach.bytes += block.bytes;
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
        Room { wanted: 1_600 * record_cost(LEN), end: 4_800, ..Room::default() }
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

    /// Regression: the records were assumed to be spread evenly over the sequence numbers of their segment. After a
    /// restart, which skips millions of numbers, far more was evicted than the store had asked for.
    #[test]
    fn a_gap_in_the_sequence_numbers_costs_no_message() {
        let restart = 1_600 + crate::limits::SEQUENCE_GAP;
        let room = Room { end: restart + 1_600, ..Room::default() };
        let wanted = 640 * record_cost(LEN);
        assert_eq!(reach(&room, wanted, (0..1_600).chain(restart..room.end)), Reach { below: 640, bytes: wanted });
    }

    /// A record of one megabyte takes one sequence number per row, and counts at the first.
    #[test]
    fn a_large_record_counts_in_full() {
        let room = Room { end: 9 * 744, ..Room::default() };
        let mut held = room.held();
        (0..9).for_each(|number| held.add(number * 744, 1_000_000));
        let reach = held.reach(record_cost(1_000_000));
        assert_eq!((reach.below, reach.bytes), (BLOCK_ROWS, record_cost(1_000_000)));
    }

    #[test]
    fn who_has_too_little_lets_go_of_all() {
        let room = room();
        let some = reach(&room, room.wanted(), 92..192);
        assert_eq!((some.below, some.bytes), (192, 100 * record_cost(LEN)));
        let nothing = Reach { below: 0, bytes: 0 };
        assert_eq!(reach(&room, room.wanted(), 0..0), nothing);
        assert_eq!(reach(&room, room.wanted(), 4_800..9_000), nothing, "what is written now stays");
    }
}
