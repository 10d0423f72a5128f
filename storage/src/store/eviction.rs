//! Eviction requests: the store asks its owner to evict messages when the disk budget is used up.

use std::{collections::BTreeMap, time::Instant};

/// Number of consecutive sequence numbers whose messages are counted, and evicted, together.
const SLICE_ROWS: u64 = u64::BITS as u64;

/// An eviction request: the bytes to free, and the sequence numbers whose messages may go.
#[derive(Debug, Clone, Default)]
pub struct Room {
    /// Number of the request, in ascending order; 0 if there was no request yet.
    pub number: u64,
    /// Sequence number below which the oldest messages add up to the requested bytes.
    pub below: u64,
    /// Bytes of records to free.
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
    /// Returns the bytes of records to free.
    #[must_use]
    pub const fn wanted(&self) -> u64 {
        self.wanted
    }

    /// Returns an empty sum for an eviction of `wanted` bytes. The owner adds the messages that it can evict.
    #[must_use]
    pub const fn held(&self, wanted: u64) -> Held {
        Held { wanted, end: self.end, bytes: 0, slices: BTreeMap::new() }
    }
}

/// Oldest messages that can be evicted, summed up by their place in the store.
#[derive(Debug)]
pub struct Held {
    wanted: u64,
    /// First sequence number that must stay, or that is not needed to reach `wanted`.
    end: u64,
    /// Bytes of all slices.
    bytes: u64,
    /// Slices that have messages, by their first sequence number.
    slices: BTreeMap<u64, Slice>,
}

#[derive(Debug, Default)]
struct Slice {
    /// Bytes of the records.
    bytes: u64,
    /// One bit for each sequence number whose message is counted in `bytes`.
    counted: u64,
}

impl Held {
    /// Adds a message by its sequence number and its length in the store. A message with several holders counts once.
    /// Returns false if neither this message nor a later one is needed.
    pub fn add(&mut self, sequence: u64, len: u32) -> bool {
        if sequence >= self.end {
            return false;
        }
        let offset = sequence % SLICE_ROWS;
        let slice = self.slices.entry(sequence - offset).or_default();
        let bit = 1 << offset;
        if slice.counted & bit == 0 {
            slice.counted |= bit;
            slice.bytes += u64::from(len);
            self.bytes += u64::from(len);
        }
        while let Some(last) = self.slices.last_entry().filter(|last| self.bytes - last.get().bytes >= self.wanted) {
            self.end = *last.key();
            self.bytes -= last.remove().bytes;
        }
        true
    }

    /// Returns the extent of an eviction that frees the wanted bytes, oldest messages first. Frees less if there are
    /// not enough messages.
    #[must_use]
    pub fn reach(&self) -> Reach {
        let below = self.slices.last_key_value().map_or(0, |(first, _)| self.end.min(first + SLICE_ROWS));
        Reach { below, bytes: self.bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: u32 = 1_000;

    /// Returns a request for three segments of 1,600 records each.
    fn room() -> Room {
        Room { wanted: 1_600 * u64::from(LEN), end: 4_800, ..Room::default() }
    }

    fn reach(room: &Room, wanted: u64, sequences: impl Iterator<Item = u64>) -> Reach {
        let mut held = room.held(wanted);
        sequences.for_each(|sequence| _ = held.add(sequence, LEN));
        held.reach()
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
        let wanted = 640 * u64::from(LEN);
        assert_eq!(reach(&room, wanted, (0..1_600).chain(restart..room.end)), Reach { below: 640, bytes: wanted });
    }

    /// A record of one megabyte takes one sequence number per row, and counts at the first.
    #[test]
    fn a_large_record_counts_in_full() {
        let room = Room { end: 9 * 744, ..Room::default() };
        let mut held = room.held(1_000_000);
        (0..9).for_each(|number| _ = held.add(number * 744, 1_000_000));
        let reach = held.reach();
        assert_eq!((reach.below, reach.bytes), (SLICE_ROWS, 1_000_000));
    }

    #[test]
    fn who_has_too_little_lets_go_of_all() {
        let room = room();
        let some = reach(&room, room.wanted(), 92..192);
        assert_eq!((some.below, some.bytes), (192, 100 * u64::from(LEN)));
        let nothing = Reach { below: 0, bytes: 0 };
        assert_eq!(reach(&room, room.wanted(), 0..0), nothing);
        assert_eq!(reach(&room, room.wanted(), 4_800..9_000), nothing, "what is written now stays");
    }
}
