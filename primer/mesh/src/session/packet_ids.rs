//! Division of the packet identifiers for QoS 2 among the members of a cluster
//! (docs/design/replication.md#packet-identifiers).
//!
//! A client drops a PUBLISH whose identifier it still holds. A node knows its own open identifiers from its disk, but
//! not those of a node that is out of reach. No two members therefore assign the same identifier.

use std::ops::RangeInclusive;

use crate::{id::NodeId, link::endpoint::Peer};

/// Returns the identifiers that the local node may assign.
#[must_use]
pub fn own_range(node: NodeId, brokers: &[Peer]) -> RangeInclusive<u16> {
    // By name, so that the replacement of a box moves no range for good.
    let own = brokers.iter().find(|peer| peer.id == node).map_or("", |own| &own.member.name);
    let rank = brokers.iter().filter(|peer| (&*peer.member.name, peer.id) < (own, node)).count();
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
