//! Detects lost, duplicated and reordered messages from their sequence numbers.
//!
//! A subscriber that expects every message from a publisher keeps a [`SequenceTracker`]: the next expected number and
//! the gaps before it. Members of a share group each receive a subset. The group as a whole keeps one bit per message
//! ([`ReceivedBitmap`]), and each member only checks that the numbers increase.
//!
//! A broker may send arbitrary numbers. Memory use is bounded and grows only with the messages received.

use std::collections::BTreeMap;

use hashbrown::HashMap;

use crate::limits::HOLES_MAX;

/// Faults found in received messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    pub(crate) lost: u64,
    pub(crate) doubled: u64,
    pub(crate) reordered: u64,
}

impl Faults {
    pub(crate) const fn add(&mut self, other: Self) {
        self.lost += other.lost;
        self.doubled += other.doubled;
        self.reordered += other.reordered;
    }
}

/// Number of messages that one publisher has sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) messages: u64,
    /// How many of those messages the broker rejected.
    pub(crate) refused: u64,
}

/// One publisher's messages, as seen by one subscriber.
#[derive(Debug, Clone, Default)]
pub(crate) struct SequenceTracker {
    next: u64,
    /// Missing numbers below `next`, mapping the first number of each gap to its last.
    holes: BTreeMap<u64, u64>,
    /// Messages in gaps that were discarded because of the limit.
    given_up: u64,
    faults: Faults,
}

impl SequenceTracker {
    /// Creates a tracker that starts at message `first`. Earlier messages are not counted as lost.
    pub(crate) fn from(first: u64) -> Self {
        Self { next: first, ..Self::default() }
    }

    /// Returns the next expected number. All lower numbers were received, or overtaken by a received message.
    pub(crate) const fn next(&self) -> u64 {
        self.next
    }

    /// Records a message; returns true if the message is new.
    #[inline]
    pub(crate) fn note(&mut self, sequence: u64) -> bool {
        if sequence == self.next {
            self.next = sequence.saturating_add(1);
            return true;
        }
        self.record_out_of_sequence(sequence)
    }

    /// Records a message for a subscriber that receives only a subset, so the numbers need only increase.
    #[inline]
    pub(crate) const fn record_increasing(&mut self, sequence: u64) {
        if sequence >= self.next {
            self.next = sequence.saturating_add(1);
        } else {
            self.faults.reordered += 1;
        }
    }

    #[cold]
    fn record_out_of_sequence(&mut self, sequence: u64) -> bool {
        if sequence > self.next {
            self.holes.insert(self.next, sequence - 1);
            self.next = sequence.saturating_add(1);
            if self.holes.len() > HOLES_MAX
                && let Some((first, last)) = self.holes.pop_first()
            {
                self.given_up = self.given_up.saturating_add(last - first + 1);
            }
            return true;
        }
        let hole = self.holes.range(..=sequence).next_back().map(|(first, last)| (*first, *last));
        let Some((first, last)) = hole.filter(|(_, last)| sequence <= *last) else {
            self.faults.doubled += 1;
            return false;
        };
        self.faults.reordered += 1;
        self.holes.remove(&first);
        if first < sequence {
            self.holes.insert(first, sequence - 1);
        }
        if sequence < last {
            self.holes.insert(sequence + 1, last);
        }
        true
    }

    /// Returns the faults, given that the publisher sent `sent` messages. Pass `None` if the count is unknown.
    pub(crate) fn faults(&self, sent: Option<u64>) -> Faults {
        let holes = self.holes.iter().map(|(first, last)| last - first + 1);
        let tail = sent.unwrap_or(0).saturating_sub(self.next);
        let lost = holes.fold(self.given_up, u64::saturating_add).saturating_add(tail);
        Faults { lost, ..self.faults }
    }
}

/// Number of messages per page of [`ReceivedBitmap`].
const PAGE: u64 = 4096;

/// One bit per message from a publisher, for a group of subscribers that each receive a subset.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReceivedBitmap {
    pages: HashMap<u64, Box<[u64; PAGE as usize / 64]>>,
    count: u64,
    doubled: u64,
}

impl ReceivedBitmap {
    /// Records a message; returns true if the message is new.
    #[inline]
    pub(crate) fn note(&mut self, sequence: u64) -> bool {
        let page = self.pages.entry(sequence / PAGE).or_insert_with(|| Box::new([0; PAGE as usize / 64]));
        let word = &mut page[(sequence % PAGE / 64) as usize];
        let bit = 1 << (sequence % 64);
        let is_new = *word & bit == 0;
        if is_new {
            *word |= bit;
            self.count += 1;
        } else {
            self.doubled += 1;
        }
        is_new
    }

    pub(crate) fn faults(&self, sent: u64) -> Faults {
        Faults { lost: sent.saturating_sub(self.count), doubled: self.doubled, reordered: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn track(numbers: &[u64], sent: u64) -> Faults {
        let mut track = SequenceTracker::default();
        for number in numbers {
            track.note(*number);
        }
        track.faults(Some(sent))
    }

    #[test]
    fn lost_duplicate_and_reordered_are_counted_separately() {
        assert_eq!(track(&[0, 1, 2], 3), Faults::default());
        assert_eq!(track(&[0, 1, 2], 5), Faults { lost: 2, ..Faults::default() }, "the tail is lost");
        assert_eq!(track(&[0, 5, 6], 7), Faults { lost: 4, ..Faults::default() }, "the middle is lost");
        assert_eq!(track(&[0, 1, 1, 0], 2), Faults { doubled: 2, ..Faults::default() });
        assert_eq!(track(&[0, 2, 1], 3), Faults { reordered: 1, ..Faults::default() });
        assert_eq!(track(&[0, 9, 4, 4, 1], 10), Faults { lost: 6, doubled: 1, reordered: 2 });
    }

    #[test]
    fn late_subscriber_does_not_count_earlier_messages_as_lost() {
        let mut track = SequenceTracker::from(100);
        assert_eq!([100, 101, 103, 101].map(|number| track.note(number)), [true, true, true, false]);
        assert_eq!(track.faults(None), Faults { lost: 1, doubled: 1, reordered: 0 });
    }

    /// Regression: arbitrary numbers from a broker overflowed the sum of the gaps and made a table grow excessively.
    #[test]
    fn extreme_sequence_numbers_do_not_panic_or_exhaust_memory() {
        assert_eq!(track(&[u64::MAX, u64::MAX - 1, 0], 3).reordered, 2);
        let mut track = SequenceTracker::default();
        for number in 0..HOLES_MAX as u64 * 2 {
            track.note(number * 2 + 1);
        }
        assert_eq!((track.holes.len(), track.faults(None).lost), (HOLES_MAX, HOLES_MAX as u64 * 2));
        let mut bits = ReceivedBitmap::default();
        [u64::MAX, 1 << 50, 3].into_iter().for_each(|number| assert!(bits.note(number)));
        assert_eq!(bits.pages.len(), 3);
    }

    #[test]
    fn share_group_bitmap_detects_duplicates_and_losses() {
        let mut bits = ReceivedBitmap::default();
        assert_eq!([3, 0, 64, 2, 1, 64].map(|number| bits.note(number)), [true, true, true, true, true, false]);
        assert_eq!(bits.faults(66), Faults { lost: 61, doubled: 1, reordered: 0 });
    }
}
