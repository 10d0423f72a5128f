//! Copies of a burst of publications, gathered so that a holder gets many of them in one frame.
//!
//! Each session first gathers its own [`Bundles`]. [`cut_at_borders`] then joins those of all sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{MessageId, admission::Addressed, wire::Addressee};
use crate::id::NodeId;

/// Consecutive publications of a burst that one session gets at one holder.
#[derive(Debug)]
pub struct Addressing {
    /// The holder.
    pub node: NodeId,
    /// Places of the publications in the burst.
    pub indexes: Range<usize>,
    /// The session, with the number of the first publication.
    pub addressee: Addressee,
}

/// Consecutive publications of a burst that the same sessions get at one holder.
#[derive(Debug, PartialEq, Eq)]
pub struct Piece {
    /// The holder.
    pub node: NodeId,
    /// Places of the publications in the burst.
    pub indexes: Range<usize>,
    /// The sessions, each with the number of the first publication.
    pub all: Vec<Addressee>,
}

/// Copies of a burst for the other holders of one session.
#[derive(Debug, Default)]
pub struct Bundles(Vec<Bundle>);

/// Consecutive publications with consecutive message IDs, for one other holder.
#[derive(Debug)]
struct Bundle {
    node: NodeId,
    indexes: Range<usize>,
    first: MessageId,
    /// True if the node decides about the messages.
    is_first: bool,
}

impl Bundles {
    /// Adds the publication at `index` for each holder but the local node.
    pub fn add(&mut self, own: NodeId, index: usize, message: &Addressed) {
        for &node in message.holders.iter().filter(|node| **node != own) {
            let is_first = message.first == Some(node);
            let new = Bundle { node, indexes: index..index + 1, first: message.message_id, is_first };
            match self.0.iter_mut().rfind(|bundle| bundle.node == node).filter(|last| new.continues(last)) {
                Some(last) => last.indexes.end = new.indexes.end,
                None => self.0.push(new),
            }
        }
    }

    /// Returns the bundles of the session that `session` names.
    pub fn into_addressings(self, session: &Addressee) -> impl Iterator<Item = Addressing> {
        self.0.into_iter().map(|Bundle { node, indexes, first: MessageId { writer, number }, is_first }| Addressing {
            node,
            indexes,
            addressee: Addressee { writer, number, is_first, ..session.clone() },
        })
    }
}

impl Bundle {
    fn continues(&self, last: &Self) -> bool {
        let next_number = last.first.number + last.indexes.len() as u64;
        self.indexes.start == last.indexes.end && self.first.number == next_number && self.is_first == last.is_first
    }
}

/// Cuts the ranges for each node at all their borders, so that no publication goes to a node twice.
pub fn cut_at_borders(addressings: Vec<Addressing>) -> impl Iterator<Item = Piece> {
    let borders: BTreeSet<(NodeId, usize)> =
        addressings.iter().flat_map(|one| [(one.node, one.indexes.start), (one.node, one.indexes.end)]).collect();
    let mut pieces = BTreeMap::new();
    for Addressing { node, indexes, addressee } in addressings {
        let own = borders.range((node, indexes.start)..=(node, indexes.end)).map(|(_, index)| *index);
        for (start, end) in own.clone().zip(own.skip(1)) {
            let piece = pieces.entry((node, start)).or_insert(Piece { node, indexes: start..end, all: Vec::new() });
            piece.all.push(addressee.later(start - indexes.start));
        }
    }
    pieces.into_values()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_with_overlapping_ranges_share_the_middle_and_keep_their_numbers() {
        let of = |indexes, number| Addressing {
            node: NodeId(1),
            indexes,
            addressee: Addressee { number, ..Addressee::default() },
        };
        let numbers = |piece: Piece| (piece.indexes, piece.all.iter().map(|one| one.number).collect());
        let pieces: Vec<(_, Vec<u64>)> = cut_at_borders(vec![of(0..3, 10), of(2..5, 70)]).map(numbers).collect();
        assert_eq!(pieces, [(0..2, vec![10]), (2..3, vec![12, 70]), (3..5, vec![71])]);
    }
}
