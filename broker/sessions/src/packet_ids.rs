//! Partitions the QoS 2 packet identifiers among a cluster's members (docs/design/replication.md#packet-identifiers).
//!
//! A client drops a PUBLISH whose identifier it still holds. A node knows its own open identifiers from its disk, but
//! not those of an unreachable node, so no two members may assign the same identifier.

use std::ops::RangeInclusive;

use primer_mesh::{id::NodeId, link::endpoint::Peer};

/// Returns the identifiers that the local node may assign.
#[must_use]
pub fn own_range(node: NodeId, brokers: &[Peer]) -> RangeInclusive<u16> {
    // Rank by name, so that replacing a node does not permanently shift any range.
    let own = brokers.iter().find(|peer| peer.id == node).map_or("", |own| &own.member.name);
    let rank = brokers.iter().filter(|peer| (&*peer.member.name, peer.id) < (own, node)).count();
    range(rank, brokers.len(), brokers.iter().all(Peer::is_steady))
}

/// Returns one of a member's two ranges. A lost follower may resend the publishes that were open when it was last
/// reachable, so their identifiers are not used until the cluster is complete again.
fn range(rank: usize, members: usize, is_cluster_complete: bool) -> RangeInclusive<u16> {
    let len = (usize::from(u16::MAX) / (2 * members.max(1))).max(1);
    let before = (2 * rank + usize::from(!is_cluster_complete)) * len;
    let id = |number: usize| u16::try_from(number).unwrap_or(u16::MAX);
    id(before + 1)..=id(before + len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_id_ranges_do_not_overlap() {
        for members in 1..=100 {
            let mut last = 0;
            for ids in (0..members)
                .flat_map(|rank| [true, false].map(|is_cluster_complete| range(rank, members, is_cluster_complete)))
            {
                assert!(*ids.start() > last && ids.len() >= 32_767 / members, "{ids:?} with {members} members");
                last = *ids.end();
            }
        }
    }
}
