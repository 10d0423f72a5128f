//! IDs of replicated messages, and sets of them.
//!
//! This is the scheme used by dotted version vectors (Preguiça et al., 2010), where a [`MessageId`] is called a *dot*
//! and its writer an *actor*.

use primer_core::time::ClusterTime;
use primer_sets::{Bitmap, Numbered, RangeSet};
use prost::{
    DecodeError, Message,
    bytes::{Buf, BufMut},
    encoding::{DecodeContext, WireType},
};

use crate::id::NodeId;

/// The bits of a writer ID that identify its node.
const NODE_BITS: u64 = 0x3FF << 22;

/// Returns the writer ID for a new replica on `node`: 32 bits of cluster time in units of about a second, 10 bits of
/// the node ID, and 22 bits of `random`.
///
/// The node bits are only used for ordering messages. In rare cases they also match a second node, which makes a
/// message wait longer than necessary or a queue keep an extra copy.
#[must_use]
pub const fn new_writer(now: ClusterTime, node: NodeId, random: u64) -> u64 {
    let seconds = now.as_ms() >> 10;
    let random_bits = random >> 42;
    (seconds << 32) | node_bits(node) | random_bits
}

const fn node_bits(node: NodeId) -> u64 {
    (node.0 << NODE_BITS.trailing_zeros()) & NODE_BITS
}

/// Identifies a message within one session, and is the same on all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId {
    /// The replica that numbered the message. A replica becomes a new writer each time its node starts.
    pub writer: u64,
    /// The writer's sequence number for the message, starting at 1 with no gaps.
    pub number: u64,
}

impl Numbered for MessageId {
    fn number(self) -> u64 {
        self.number
    }

    fn with(self, number: u64) -> Self {
        Self { number, ..self }
    }
}

impl MessageId {
    /// Encodes the ID: u64 writer, u64 number (little-endian).
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        ((self.number as u128) << 64 | self.writer as u128).to_le_bytes()
    }

    /// Decodes the bytes written by [`to_bytes`](Self::to_bytes).
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        let both = u128::from_le_bytes(bytes);
        Self { writer: both as u64, number: (both >> 64) as u64 }
    }

    /// Returns true if the message was published on `node`.
    #[must_use]
    pub const fn is_from_node(self, node: NodeId) -> bool {
        self.writer & NODE_BITS == node_bits(node)
    }

    /// Returns true if both messages were published on the same node, by any of its processes.
    pub const fn is_from_same_node(self, other: Self) -> bool {
        (self.writer ^ other.writer) & NODE_BITS == 0
    }

    /// Returns the ID with the same writer and another number.
    #[must_use]
    pub const fn with(self, number: u64) -> Self {
        Self { writer: self.writer, number }
    }
}

/// A set of message IDs. Memory use grows with the number of gaps, up to about one bit per ID between them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageIdSet(RangeSet<MessageId>);

impl From<MessageId> for MessageIdSet {
    fn from(message_id: MessageId) -> Self {
        let mut set = Self::default();
        set.insert(message_id);
        set
    }
}

impl MessageIdSet {
    /// Adds an ID.
    pub fn insert(&mut self, message_id: MessageId) {
        self.insert_run(message_id, message_id.number);
    }

    /// Removes an ID.
    pub fn remove(&mut self, message_id: MessageId) {
        self.remove_run(message_id, message_id.number);
    }

    /// Adds one writer's IDs from `first` through number `last`.
    pub fn insert_run(&mut self, first: MessageId, last: u64) {
        self.0.insert(first, last);
    }

    /// Adds the IDs with the given numbers and the same writer as `scope`.
    pub fn insert_bitmap(&mut self, scope: MessageId, numbers: &Bitmap) {
        self.0.insert_bitmap(scope, numbers);
    }

    /// Removes the IDs from `first` through the number `last` of the same writer.
    pub fn remove_run(&mut self, first: MessageId, last: u64) {
        self.0.remove(first, last);
    }

    /// Removes the lowest runs until at most `runs_max` are left.
    pub fn keep_last(&mut self, runs_max: usize) {
        let lowest: Vec<_> = self.runs().take(self.run_count().saturating_sub(runs_max)).collect();
        lowest.into_iter().for_each(|(first, last)| self.remove_run(first, last));
    }

    /// Adds all IDs in `other`.
    pub fn add(&mut self, other: &Self) {
        other.runs().for_each(|(first, last)| self.insert_run(first, last));
    }

    /// Removes all IDs in `other`.
    pub fn subtract(&mut self, other: &Self) {
        other.runs().for_each(|(first, last)| self.remove_run(first, last));
    }

    /// Returns the IDs that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        for (first, last) in self.runs() {
            other.0.within(first, last).for_each(|(start, end)| rest.remove_run(start, end));
        }
        rest
    }

    /// Returns the IDs that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    /// Returns the IDs in one writer's first `runs_max` runs.
    #[must_use]
    pub fn writer_subset(&self, writer: u64, runs_max: usize) -> Self {
        let mut some = Self::default();
        let runs = self.0.within(MessageId { writer, number: 0 }, u64::MAX);
        runs.take(runs_max).for_each(|(first, last)| some.insert_run(first, last));
        some
    }

    /// Returns true if the set contains the ID.
    #[must_use]
    pub fn contains(&self, message_id: MessageId) -> bool {
        self.0.contains(message_id)
    }

    /// Returns the number of consecutive IDs in the set starting at `first`.
    #[must_use]
    pub fn run_len_from(&self, first: MessageId) -> u64 {
        let run = self.0.run_from(first).filter(|(start, _)| *start == first);
        run.map_or(0, |(_, last)| (last - first.number).saturating_add(1))
    }

    /// Returns the subset of `numbers` that the set contains for `scope`'s writer. The bitmap must not be wider than
    /// [`Bitmap::WIDTH_MAX`].
    pub fn numbers_among(&self, scope: MessageId, numbers: &Bitmap) -> Bitmap {
        self.0.intersection_in(scope, numbers)
    }

    /// Returns true if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of IDs.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.len()
    }

    /// Returns the first ID and last number of each run of consecutive IDs, in ascending order.
    pub fn runs(&self) -> impl Iterator<Item = (MessageId, u64)> {
        self.0.iter()
    }

    /// Returns the number of runs, possibly slightly overestimated.
    #[must_use]
    pub fn run_count(&self) -> usize {
        self.0.run_count()
    }

    /// Returns the numbers as they are stored, in ascending order: bitmaps, each paired with an ID that identifies its
    /// writer.
    pub fn pieces(&self) -> impl Iterator<Item = (MessageId, Bitmap)> {
        self.0.pieces()
    }

    /// Returns the same writer's last run that starts at or before `message_id`.
    pub fn run_up_to(&self, message_id: MessageId) -> Option<(MessageId, u64)> {
        self.0.run_up_to(message_id)
    }
}

/// The wire encoding of a [`MessageIdSet`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireMessageIds {
    /// Three numbers per run: the writer, the first number, and the count of additional numbers.
    #[prost(uint64, repeated, tag = "1")]
    pub numbers: Vec<u64>,
    /// Runs with many holes.
    #[prost(message, repeated, tag = "2")]
    pub bitmaps: Vec<SparseRun>,
}

/// One writer's message IDs, encoded as by [`Bitmap::to_parts`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SparseRun {
    #[prost(uint64, tag = "1")]
    writer: u64,
    #[prost(uint64, tag = "2")]
    first: u64,
    #[prost(uint64, tag = "3")]
    width: u64,
    #[prost(bytes = "vec", tag = "4")]
    bits: Vec<u8>,
}

impl From<&MessageIdSet> for WireMessageIds {
    fn from(set: &MessageIdSet) -> Self {
        let mut runs = Self::default();
        for (MessageId { writer, .. }, numbers) in set.pieces() {
            match numbers.to_parts() {
                (first, width, bits) if bits.is_empty() => runs.numbers.extend([writer, first, width - 1]),
                (first, width, bits) => runs.bitmaps.push(SparseRun { writer, first, width, bits }),
            }
        }
        runs
    }
}

impl From<&WireMessageIds> for MessageIdSet {
    fn from(runs: &WireMessageIds) -> Self {
        let mut set = Self::default();
        for &[writer, number, more] in runs.numbers.as_chunks().0 {
            set.insert_run(MessageId { writer, number }, number.saturating_add(more));
        }
        for SparseRun { writer, first, width, bits } in &runs.bitmaps {
            let numbers = Bitmap::from_parts(*first, *width, bits).unwrap_or_default();
            set.insert_bitmap(MessageId { writer: *writer, number: 0 }, &numbers);
        }
        set
    }
}

/// A set is encoded as [`WireMessageIds`].
impl Message for MessageIdSet {
    fn encode_raw(&self, out: &mut impl BufMut) {
        WireMessageIds::from(self).encode_raw(out);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        bytes: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        let mut runs = WireMessageIds::default();
        runs.merge_field(tag, kind, bytes, context)?;
        self.add(&Self::from(&runs));
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        WireMessageIds::from(self).encoded_len()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn both(runs: &[(u64, u64, u64)]) -> (MessageIdSet, BTreeSet<MessageId>) {
        let mut set = MessageIdSet::default();
        let mut model = BTreeSet::new();
        for &(writer, first, more) in runs {
            let last = first.saturating_add(more);
            set.insert_run(MessageId { writer, number: first }, last);
            model.extend((first..=last).map(|number| MessageId { writer, number }));
        }
        (set, model)
    }

    fn one_by_one<'d>(message_ids: impl Iterator<Item = &'d MessageId>) -> MessageIdSet {
        let mut set = MessageIdSet::default();
        message_ids.for_each(|message_id| set.insert(*message_id));
        set
    }

    fn runs() -> impl Strategy<Value = Vec<(u64, u64, u64)>> {
        prop::collection::vec((0..3_u64, prop_oneof![0..30_u64, u64::MAX - 9..=u64::MAX], 0..6_u64), 0..16)
    }

    proptest! {
        #[test]
        fn message_id_set_matches_btreeset_model(a in runs(), b in runs()) {
            let (a, a_model) = both(&a);
            let (b, b_model) = both(&b);
            prop_assert_eq!(a.len(), a_model.len() as u64);
            prop_assert_eq!(a.without(&b), one_by_one(a_model.difference(&b_model)));
            prop_assert_eq!(a.intersection(&b), one_by_one(a_model.intersection(&b_model)));
            for message_id in &b_model {
                prop_assert_eq!(a.contains(*message_id), a_model.contains(message_id));
                prop_assert_eq!(MessageId::from_bytes(message_id.to_bytes()), *message_id);
            }
        }
    }
}
