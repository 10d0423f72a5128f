//! Counts received messages and detects lost, duplicated and reordered ones by their sequence numbers.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

/// A message's sequence number. It prefixes the payload in big-endian order: 4 bytes for the publisher, then 8 for the
/// position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Publisher number.
    pub publisher: u32,
    /// Position in the publisher's sequence.
    pub index: u64,
}

impl Stamp {
    /// Length of a stamp in bytes.
    pub const BYTES: usize = 12;

    /// Returns a stamped payload of `length` bytes, or just the stamp if that is longer.
    #[must_use]
    pub fn payload(self, length: usize) -> Bytes {
        let mut payload = BytesMut::with_capacity(length.max(Self::BYTES));
        payload.put_u32(self.publisher);
        payload.put_u64(self.index);
        payload.resize(length.max(Self::BYTES), b'.');
        payload.freeze()
    }

    /// Reads the stamp from a payload.
    ///
    /// # Panics
    /// Panics if the payload is shorter than a stamp.
    #[must_use]
    #[track_caller]
    pub fn of(payload: &[u8]) -> Self {
        let stamp = payload.first_chunk::<12>().expect("the payload must start with a stamp");
        let [a, b, c, d, index @ ..] = *stamp;
        Self { publisher: u32::from_be_bytes([a, b, c, d]), index: u64::from_be_bytes(index) }
    }
}

/// Messages that a client received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    received: u64,
    publishers: BTreeMap<u32, Sequence>,
}

/// One publisher's messages: the number of copies at each position, and the highest position so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Sequence {
    times: BTreeMap<u64, u32>,
    highest: Option<u64>,
    reordered: u64,
}

impl Tally {
    /// Records one message.
    pub fn note(&mut self, stamp: Stamp) {
        self.received += 1;
        let sequence = self.publishers.entry(stamp.publisher).or_default();
        let times = sequence.times.entry(stamp.index).or_default();
        *times += 1;
        // A duplicate is not also counted as out of order.
        if *times == 1 && sequence.highest.is_some_and(|highest| stamp.index < highest) {
            sequence.reordered += 1;
        }
        sequence.highest = sequence.highest.max(Some(stamp.index));
    }

    /// Adds the messages that another client received. Ordering between the two clients is not checked.
    pub fn merge(&mut self, other: &Self) {
        self.received += other.received;
        for (publisher, theirs) in &other.publishers {
            let ours = self.publishers.entry(*publisher).or_default();
            for (index, times) in &theirs.times {
                *ours.times.entry(*index).or_default() += times;
            }
            ours.highest = ours.highest.max(theirs.highest);
            ours.reordered += theirs.reordered;
        }
    }

    /// Number of received messages, duplicates included.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Number of distinct messages.
    #[must_use]
    pub fn distinct(&self) -> u64 {
        self.publishers.values().map(|sequence| sequence.times.len() as u64).sum()
    }

    /// Number of duplicates.
    #[must_use]
    pub fn doubled(&self) -> u64 {
        self.received - self.distinct()
    }

    /// Number of messages that first arrived after a later message from the same publisher.
    #[must_use]
    pub fn reordered(&self) -> u64 {
        self.publishers.values().map(|sequence| sequence.reordered).sum()
    }

    /// Returns the positions in the range for which no message from the publisher arrived.
    #[must_use]
    pub fn lost(&self, publisher: u32, places: std::ops::Range<u64>) -> Vec<u64> {
        let times = self.publishers.get(&publisher).map(|sequence| &sequence.times);
        places.filter(|index| times.is_none_or(|times| !times.contains_key(index))).collect()
    }

    /// Checks that each of the publisher's messages arrived exactly once and in order.
    ///
    /// # Panics
    /// Panics if a message is lost, duplicated or out of order.
    #[track_caller]
    pub fn assert_exact(&self, publisher: u32, places: std::ops::Range<u64>) {
        let lost = self.lost(publisher, places);
        assert!(
            lost.is_empty() && self.doubled() == 0 && self.reordered() == 0,
            "publisher {publisher}: {} lost (first {:?}), {} duplicated, {} out of order, {} received",
            lost.len(),
            lost.first(),
            self.doubled(),
            self.reordered(),
            self.received,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(places: &[u64]) -> Tally {
        let mut tally = Tally::default();
        for index in places {
            tally.note(Stamp { publisher: 7, index: *index });
        }
        tally
    }

    #[test]
    fn stamp_round_trips() {
        let stamp = Stamp { publisher: 3, index: u64::MAX };
        assert_eq!(Stamp::of(&stamp.payload(64)), stamp);
        assert_eq!(stamp.payload(0).len(), Stamp::BYTES);
    }

    #[test]
    fn tally_distinguishes_lost_duplicate_and_reordered() {
        let tally = tally(&[0, 2, 1, 2, 5]);
        assert_eq!((tally.received(), tally.distinct(), tally.doubled(), tally.reordered()), (5, 4, 1, 1));
        assert_eq!(tally.lost(7, 0..6), [3, 4]);
        assert_eq!(tally.lost(8, 0..1), [0]);
    }

    #[test]
    fn merged_tallies_form_exact_sequence() {
        let mut complete = tally(&[0, 1]);
        complete.merge(&tally(&[2, 3]));
        complete.assert_exact(7, 0..4);
        complete.merge(&tally(&[3]));
        assert_eq!(complete.doubled(), 1);
    }

    #[test]
    #[should_panic(expected = "1 lost (first Some(1))")]
    fn assert_exact_reports_first_gap() {
        tally(&[0, 2]).assert_exact(7, 0..3);
    }
}
