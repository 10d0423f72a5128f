//! Division of the packet identifiers for QoS 2 among the members of a cluster (decision 0051).
//!
//! A client drops a PUBLISH whose identifier it still holds. A node knows its own open identifiers from its disk, but
//! not those of a node that is out of reach. No two members therefore assign the same identifier.

use std::ops::RangeInclusive;

use crate::{endpoint::Peer, id::NodeId};

/// Returns the identifiers that the local node may assign. `name` is given, because a node that is leaving has already
/// deleted its own among the `brokers`.
#[must_use]
pub fn own_range(name: &str, node: NodeId, brokers: &[Peer]) -> RangeInclusive<u16> {
    // By name, so that the replacement of a box moves no range for good.
    let rank = brokers.iter().filter(|peer| peer.id != node && (&*peer.member.name, peer.id) < (name, node)).count();
    range(rank, brokers.len(), brokers.iter().all(Peer::is_steady))
}

/// Returns one of the two ranges of a member. A lost follower may repeat the publishes that were open when it was last
/// reached, so their identifiers rest until the cluster is whole again.
fn range(rank: usize, members: usize, is_whole: bool) -> RangeInclusive<u16> {
    let len = (usize::from(u16::MAX) / (2 * members.max(1))).max(1);
    let before = (2 * rank + usize::from(!is_whole)) * len;
    let id = |number: usize| u16::try_from(number).unwrap_or(u16::MAX);
    id(before + 1)..=id(before + len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::content::Member;

    #[test]
    fn a_node_that_has_deleted_its_name_keeps_its_range() {
        let peer = |(id, name): (u64, &str)| {
            let member = Member { name: name.to_owned(), ..Member::default() };
            Peer { id: NodeId(id), term: 1, member, link: None, copy_at: None }
        };
        let range_with = |own| own_range("kitchen", NodeId(1), &[(1, own), (2, "garage")].map(peer));
        assert_eq!(range_with(""), range_with("kitchen"));
    }

    #[test]
    fn no_two_ranges_share_an_identifier() {
        for members in 1..=100 {
            let mut last = 0;
            for one in (0..members).flat_map(|rank| [true, false].map(|is_whole| range(rank, members, is_whole))) {
                assert!(*one.start() > last && one.len() >= 32_767 / members, "{one:?} of {members} members");
                last = *one.end();
            }
        }
    }
}
