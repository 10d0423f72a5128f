//! Chooses replicas and voters among the responsive nodes. An incorrect view can cost time, but never compromises
//! safety.

use super::wire::{Directory, IncarnationId, LogLayout};
use crate::{
    copies::placement::{Candidate, ClusterView},
    id::NodeId,
    limits::{GRACE_PERIOD_MS, LARGE_BACKLOG_MESSAGES},
};

/// A responsive node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogPeer {
    /// The incarnation of the node's storage.
    pub incarnation: IncarnationId,
    /// The node's start number, so that a restart changes the view.
    pub start: u64,
    /// The site where the node is located.
    pub zone: String,
    /// True if the node votes but stores no records.
    pub is_witness: bool,
    /// True if the node is about to stop.
    pub is_draining: bool,
    /// True if the node is expected to come back after stopping.
    pub is_restarting: bool,
    /// True for an application that does not run a broker.
    pub is_program: bool,
    /// True if the node's disk is nearly full.
    pub is_full: bool,
    /// True if messages to or from the node are delayed by seconds.
    pub is_slow: bool,
}

/// One node's view of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogView {
    /// Responsive nodes, including the local one.
    pub peers: Vec<LogPeer>,
    /// Silent nodes within their grace period.
    pub absent: Vec<LogPeer>,
    /// Incarnations that have permanently ended.
    pub ended: Vec<IncarnationId>,
    /// False shortly after startup, while missing nodes may still be about to connect.
    pub is_settled: bool,
    /// True while a new member is about to appear in `peers`.
    pub expects_peer: bool,
    /// Number of voters in a cluster with enough nodes: 3 or 5.
    pub voters_max: usize,
}

impl LogView {
    /// Returns the given node if it is responsive.
    #[must_use]
    pub fn get(&self, incarnation: IncarnationId) -> Option<&LogPeer> {
        self.peers.iter().find(|peer| peer.incarnation == incarnation)
    }

    /// Chooses a log's chain: the same nodes that would hold a queue. Draining nodes are included if there are too few
    /// others.
    ///
    /// The first node becomes the head. Replicas keep their order, so the head only changes when it must. The result is
    /// just a proposal: nodes may compute different chains, and only the one in the directory is authoritative.
    pub fn chain(&self, layout: &LogLayout, is_usable: impl Fn(IncarnationId) -> bool) -> Vec<IncarnationId> {
        let view = self.candidates(layout, is_usable);
        let copies = layout.copies as usize;
        let place = |node: &NodeId| layout.chain.iter().position(|replica| *replica == node.0).unwrap_or(usize::MAX);
        let mut chosen = view.choose(&layout.name, None, copies);
        chosen.sort_by_key(place);
        let mut draining: Vec<NodeId> =
            view.nodes.iter().filter(|candidate| candidate.is_draining).map(|candidate| candidate.node).collect();
        draining.sort_by_key(|node| (place(node), *node));
        chosen.into_iter().chain(draining).take(copies).map(|node| node.0).collect()
    }

    /// Returns true if a replica may fetch the older records that it has been missing for `waited_ms`.
    ///
    /// A stand-in replica does not fetch a large backlog during the grace period. It stays in the chain briefly after
    /// the usual replica returns.
    #[must_use]
    pub fn may_fetch(&self, layout: &LogLayout, replica: IncarnationId, records: u64, waited_ms: u64) -> bool {
        if records < LARGE_BACKLOG_MESSAGES || waited_ms >= GRACE_PERIOD_MS {
            return true;
        }
        let holders = self.candidates(layout, |_| true).backlog_holders(&layout.name, None, layout.copies as usize);
        holders.contains(&NodeId(replica))
    }

    /// Returns true if all of a log's replicas are responsive but the log belongs on different nodes.
    #[must_use]
    pub fn is_misplaced(&self, layout: &LogLayout) -> bool {
        let all_reachable = layout.chain.iter().all(|replica| self.get(*replica).is_some());
        all_reachable && self.chain(layout, |_| true) != layout.chain
    }

    /// Chooses the best set of voters: an odd number, in different zones. A voter stays until its incarnation ends or
    /// its seat is needed for a zone that has no voter.
    ///
    /// An even number needs a larger majority without tolerating more failures, so a two-node cluster has one voter.
    /// With three or more voters, none is removed for being silent, because it may return. The current voters decide on
    /// the change (V1), so a minority cannot make itself the majority.
    #[must_use]
    pub fn voters(&self, directory: &Directory) -> Vec<IncarnationId> {
        let staying = || self.peers.iter().filter(|peer| !peer.is_draining);
        let mut voters: Vec<IncarnationId> =
            directory.voters.iter().copied().filter(|incarnation| !self.ended.contains(incarnation)).collect();
        while voters.len() < self.voters_max
            && let Some(best) = staying()
                .filter(|peer| !voters.contains(&peer.incarnation))
                .min_by_key(|peer| (self.has_zone(&voters, peer), peer.incarnation))
        {
            voters.push(best.incarnation);
        }
        if voters.len() >= 3 {
            voters.truncate((voters.len() - 1) | 1);
            self.spread(&mut voters);
            return voters;
        }
        // A sole voter hands over its vote before it stops. The founder gets the vote back.
        let best = staying().min_by_key(|peer| {
            (
                peer.is_witness,
                peer.incarnation != directory.founder,
                !directory.voters.contains(&peer.incarnation),
                peer.incarnation,
            )
        });
        best.map_or_else(|| directory.voters.clone(), |peer| vec![peer.incarnation])
    }

    /// Moves a vote from a zone that has two to a zone that has none, provided that all voters are responsive.
    fn spread(&self, voters: &mut [IncarnationId]) {
        let Some(present) = voters.iter().map(|voter| self.get(*voter)).collect::<Option<Vec<_>>>() else { return };
        let second = (1..voters.len()).rfind(|at| self.has_zone(&voters[..*at], present[*at]));
        let is_wanted = |peer: &&LogPeer| !peer.is_draining && !peer.is_program && !self.has_zone(voters, peer);
        let newcomer = self.peers.iter().filter(is_wanted).map(|peer| peer.incarnation).min();
        if let Some((at, newcomer)) = second.zip(newcomer) {
            voters[at] = newcomer;
        }
    }

    /// Returns the view from which a log's replicas are chosen, using incarnations in place of node IDs.
    fn candidates(&self, layout: &LogLayout, is_usable: impl Fn(IncarnationId) -> bool) -> ClusterView {
        let candidate = |peer: &LogPeer| Candidate {
            node: NodeId(peer.incarnation),
            zone: peer.zone.clone(),
            is_draining: peer.is_draining,
            is_restarting: peer.is_restarting,
            is_program: peer.is_program,
            // A node that replaced a full replica would fetch the same records and fill up too.
            is_full: peer.is_full && !layout.chain.contains(&peer.incarnation),
            ..Candidate::default()
        };
        let usable = self.peers.iter().filter(|peer| !peer.is_witness && is_usable(peer.incarnation));
        ClusterView {
            nodes: usable.map(candidate).collect(),
            absent: self.absent.iter().map(candidate).collect(),
            ..ClusterView::default()
        }
    }

    fn has_zone(&self, chosen: &[IncarnationId], peer: &LogPeer) -> bool {
        chosen.iter().filter_map(|incarnation| self.get(*incarnation)).any(|other| other.zone == peer.zone)
    }
}
