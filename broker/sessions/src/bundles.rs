//! Bundles the copies of a burst of publishes, so that a holder receives many of them in one frame.
//!
//! Each session first collects its own [`Bundles`]. [`split_at_boundaries`] then combines the bundles of all sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use primer_mesh::id::NodeId;

use super::{MessageId, admission::AddressedMessage, wire::Addressee};

/// Consecutive publishes in a burst that one session receives on one holder.
#[derive(Debug)]
pub struct AddressedRange {
    /// The holder.
    pub node: NodeId,
    /// Indexes of the publishes within the burst.
    pub indexes: Range<usize>,
    /// The session, with the number of the first publish.
    pub addressee: Addressee,
}

/// Consecutive publishes in a burst that the same set of sessions receives on one holder.
#[derive(Debug, PartialEq, Eq)]
pub struct BurstSegment {
    /// The holder.
    pub node: NodeId,
    /// Indexes of the publishes within the burst.
    pub indexes: Range<usize>,
    /// The sessions, each with the number of the first publish.
    pub all: Vec<Addressee>,
}

/// The copies of a burst for one session's other holders.
#[derive(Debug, Default)]
pub struct Bundles(Vec<Bundle>);

/// Consecutive publishes with consecutive message IDs, for one other holder.
#[derive(Debug)]
struct Bundle {
    node: NodeId,
    indexes: Range<usize>,
    first: MessageId,
    /// True if the node decides whether to accept the messages.
    is_first: bool,
}

impl Bundles {
    /// Adds the publish at `index` for every holder except the local node.
    pub fn add(&mut self, own: NodeId, index: usize, message: &AddressedMessage) {
        for &node in message.holders.iter().filter(|node| **node != own) {
            let is_first = message.first == Some(node);
            let new = Bundle { node, indexes: index..index + 1, first: message.message_id, is_first };
            match self.0.iter_mut().rfind(|bundle| bundle.node == node).filter(|last| new.continues(last)) {
                Some(last) => last.indexes.end = new.indexes.end,
                None => self.0.push(new),
            }
        }
    }

    /// Returns the bundles, addressed to `session`.
    pub fn into_addressings(self, session: &Addressee) -> impl Iterator<Item = AddressedRange> {
        self.0.into_iter().map(|Bundle { node, indexes, first: MessageId { writer, number }, is_first }| {
            AddressedRange { node, indexes, addressee: Addressee { writer, number, is_first, ..session.clone() } }
        })
    }
}

impl Bundle {
    fn continues(&self, last: &Self) -> bool {
        let next_number = last.first.number + last.indexes.len() as u64;
        self.indexes.start == last.indexes.end && self.first.number == next_number && self.is_first == last.is_first
    }
}

/// Splits each node's ranges at all of their boundaries, so that no publish is sent to a node twice.
pub fn split_at_boundaries(addressings: Vec<AddressedRange>) -> impl Iterator<Item = BurstSegment> {
    let borders: BTreeSet<(NodeId, usize)> = addressings
        .iter()
        .flat_map(|addressing| [(addressing.node, addressing.indexes.start), (addressing.node, addressing.indexes.end)])
        .collect();
    let mut pieces = BTreeMap::new();
    for AddressedRange { node, indexes, addressee } in addressings {
        let own = borders.range((node, indexes.start)..=(node, indexes.end)).map(|(_, index)| *index);
        for (start, end) in own.clone().zip(own.skip(1)) {
            let piece =
                pieces.entry((node, start)).or_insert(BurstSegment { node, indexes: start..end, all: Vec::new() });
            piece.all.push(addressee.later(start - indexes.start));
        }
    }
    pieces.into_values()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_split_and_keep_message_numbers() {
        let of = |indexes, number| AddressedRange {
            node: NodeId(1),
            indexes,
            addressee: Addressee { number, ..Addressee::default() },
        };
        let numbers =
            |piece: BurstSegment| (piece.indexes, piece.all.iter().map(|addressee| addressee.number).collect());
        let pieces: Vec<(_, Vec<u64>)> = split_at_boundaries(vec![of(0..3, 10), of(2..5, 70)]).map(numbers).collect();
        assert_eq!(pieces, [(0..2, vec![10]), (2..3, vec![12, 70]), (3..5, vec![71])]);
    }
}
