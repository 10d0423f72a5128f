//! The cluster's nodes, as seen by this node.

use super::content::MemberRecord;
use crate::{
    copies::placement::Candidate,
    id::NodeId,
    limits::{SETTLED_MS, SILENT_MS},
    link::mesh::{PeerInfo, PeerLiveness},
    membership::ObservedMember,
};

/// A cluster node, as seen by this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The node's ID.
    pub id: NodeId,
    /// A number that changes each time the node starts.
    pub term: u64,
    /// The node's name, zone, addresses and version.
    pub member: MemberRecord,
    /// The link to the node, or `None` for the local node.
    pub link: Option<PeerInfo>,
    /// Address of a second machine that is running with this node's ID.
    pub copy_at: Option<String>,
}

impl Peer {
    /// Returns false for a node that is known only from the store, because it has not been up at the same time as any
    /// running node.
    #[must_use]
    pub const fn has_introduced_itself(&self) -> bool {
        !self.member.version.is_empty()
    }

    /// Returns true if the node is responding or is the local node.
    #[must_use]
    pub fn is_steady(&self) -> bool {
        self.link.as_ref().is_none_or(|link| link.presence == PeerLiveness::Steady)
    }

    pub(super) fn into_observed(self) -> ObservedMember {
        let is_steady = self.is_steady();
        let has_introduced_itself = self.has_introduced_itself();
        let Self { id, term, member, link, .. } = self;
        let is_slow = link.as_ref().is_some_and(|link| link.is_slow);
        let candidate = Candidate {
            node: id,
            term,
            steady_since_ms: link.as_ref().map_or(0, |link| link.steady_since_ms),
            zone: member.zone,
            is_draining: member.is_draining,
            is_restarting: member.is_restarting,
            is_full: member.is_full,
            is_unwritable: member.is_unwritable,
            is_unsteady: link.is_some_and(|link| link.is_unsteady),
            is_program: member.is_program,
        };
        ObservedMember {
            name: member.name,
            candidate,
            is_steady,
            is_slow,
            is_witness: member.is_witness,
            has_introduced_itself,
            logs: member.logs,
        }
    }
}

/// Returns the pairs of connected nodes in which the first cannot reach the second directly. Nodes that have just
/// connected or are stopping are excluded.
#[must_use]
pub fn blocked_pairs(peers: &[Peer]) -> Vec<(&Peer, &Peer)> {
    let is_settled = |peer: &&Peer| {
        peer.link.as_ref().is_none_or(|link| link.steady_ms >= SETTLED_MS && link.heard_ms_ago < SILENT_MS)
    };
    let settled = || peers.iter().filter(is_settled);
    let reaches = |from: &Peer, to: &Peer| match (&from.link, &to.link) {
        (Some(link), _) => !link.misses.contains(&to.id),
        (None, Some(link)) => link.through.is_none(),
        (None, None) => true,
    };
    let pairs = settled().flat_map(|from| settled().map(move |to| (from, to)));
    pairs.filter(|(from, to)| from.id != to.id && !reaches(from, to)).collect()
}
