//! Division of the packet identifiers for QoS 2 among the members of a cluster (decision 0051).
//!
//! A client drops a PUBLISH whose identifier it still holds. A node knows its own open identifiers from its disk, but
//! not those of a node that is out of reach. No two members therefore assign the same identifier.

use std::{collections::BTreeMap, ops::RangeInclusive};

use primer::{Table, cluster::Cluster};

use crate::hub::Hub;

/// Shared table with the name of each member by its identifier. A node that starts in a cut knows the others only from
/// this table.
const MEMBERS: &str = "$cluster-members";

/// Keeps the table of the members, and the range of the local node, up to date.
#[derive(Debug)]
pub(super) struct PacketIdRanges {
    table: Table,
    /// Identifiers of the members that the mesh knew at the last turn.
    known: Vec<String>,
}

impl PacketIdRanges {
    pub(super) fn new(hub: &Hub) -> Self {
        Self { table: hub.plane.node.shared_table(MEMBERS), known: Vec::new() }
    }

    pub(super) fn turn(&mut self, hub: &Hub, cluster: &Cluster) {
        let peers = cluster.peers();
        let own = cluster.node().to_string();
        if cluster.has_ended() {
            return; // the local node has forgotten the others, which are still members
        }
        let before = std::mem::replace(&mut self.known, peers.iter().map(|peer| peer.id.to_string()).collect());
        for gone in before.iter().filter(|id| !self.known.contains(id)) {
            // If this fails, another member deletes the entry.
            let _ = self.table.set(gone, None);
        }
        if self.table.get(&own).as_deref() != Some(cluster.name().as_bytes()) {
            // After a failure, the next turn tries again.
            let _ = self.table.set(&own, Some(cluster.name().as_bytes()));
        }
        let mut names: BTreeMap<String, Vec<u8>> = self.table.entries("").into_iter().collect();
        for (id, peer) in self.known.iter().zip(&peers) {
            names.entry(id.clone()).or_insert_with(|| peer.member.name.clone().into_bytes());
        }
        // By name, so that the replacement of a box moves no range for good.
        let rank = names.iter().filter(|(id, name)| (&name[..], *id) < (cluster.name().as_bytes(), &own)).count();
        let is_whole = peers.iter().filter(|peer| peer.is_steady()).count() == names.len();
        *hub.replication.packet_ids.write() = range(rank, names.len(), is_whole);
    }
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
    use super::range;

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
