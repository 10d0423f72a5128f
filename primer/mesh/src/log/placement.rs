//! Choice of replicas and voters among the nodes that answer. A wrong view costs time, and never safety.

use super::wire::{Directory, Incarnation, Layout};
use crate::{
    copies::placement::{Candidate, View},
    id::NodeId,
    limits::{GRACE_PERIOD_MS, LARGE_BACKLOG_MESSAGES},
};

/// Node that answers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogPeer {
    /// Incarnation of its storage.
    pub incarnation: Incarnation,
    /// Number of its process. A restart thus makes a new view.
    pub start: u64,
    /// Site of the node.
    pub zone: String,
    /// True if the node votes, and stores no records.
    pub is_witness: bool,
    /// True if the node is about to stop.
    pub is_draining: bool,
    /// True if the node is expected back after that.
    pub is_restarting: bool,
    /// True for a program without a broker.
    pub is_program: bool,
    /// True if the disk of the node is nearly full.
    pub is_full: bool,
    /// True if messages to or from the node wait for seconds.
    pub is_slow: bool,
}

/// Nodes as one node sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogView {
    /// Nodes that answer, including the local one.
    pub peers: Vec<LogPeer>,
    /// Silent nodes within their grace period.
    pub absent: Vec<LogPeer>,
    /// Incarnations that have ended for good.
    pub ended: Vec<Incarnation>,
    /// False shortly after a start, while missing nodes may be about to connect.
    pub is_settled: bool,
    /// True while a new member is about to appear in `peers`.
    pub expects_peer: bool,
    /// Number of voters in a cluster with enough nodes: 3 or 5.
    pub voters_max: usize,
}

impl LogView {
    /// Returns a node if it answers.
    #[must_use]
    pub fn get(&self, incarnation: Incarnation) -> Option<&LogPeer> {
        self.peers.iter().find(|peer| peer.incarnation == incarnation)
    }

    /// Returns the chain for a log: the nodes that would hold a queue. Draining nodes count while there are too few.
    ///
    /// The first node becomes the head. Replicas keep their order, so the head changes only if it has to. The result is
    /// a proposal: nodes may compute different chains, and only the one in the directory counts.
    pub fn chain(&self, layout: &Layout, is_usable: impl Fn(Incarnation) -> bool) -> Vec<Incarnation> {
        let view = self.candidates(layout, is_usable);
        let copies = layout.copies as usize;
        let place = |node: &NodeId| layout.chain.iter().position(|replica| *replica == node.0).unwrap_or(usize::MAX);
        let mut chosen = view.choose(&layout.name, None, copies);
        chosen.sort_by_key(place);
        let mut draining: Vec<NodeId> = view.nodes.iter().filter(|one| one.is_draining).map(|one| one.node).collect();
        draining.sort_by_key(|node| (place(node), *node));
        chosen.into_iter().chain(draining).take(copies).map(|node| node.0).collect()
    }

    /// Returns true if a replica may fetch the older records that it has lacked for `waited_ms`.
    ///
    /// A replica that only stands in leaves many records alone for the grace period. It is still in the chain for a
    /// moment after the return of the usual replica.
    #[must_use]
    pub fn may_fetch(&self, layout: &Layout, replica: Incarnation, records: u64, waited_ms: u64) -> bool {
        if records < LARGE_BACKLOG_MESSAGES || waited_ms >= GRACE_PERIOD_MS {
            return true;
        }
        let holders = self.candidates(layout, |_| true).backlog_holders(&layout.name, None, layout.copies as usize);
        holders.contains(&NodeId(replica))
    }

    /// Returns true if all replicas of a log answer, and other nodes should be its replicas.
    #[must_use]
    pub fn is_misplaced(&self, layout: &Layout) -> bool {
        let is_whole = layout.chain.iter().all(|replica| self.get(*replica).is_some());
        is_whole && self.chain(layout, |_| true) != layout.chain
    }

    /// Returns the best voters: an odd number, in different zones. A voter stays until its incarnation ends,
    /// or a zone without a voter needs its place.
    ///
    /// An even number needs a larger majority and survives no more failures. Two nodes therefore have one voter.
    /// Silence removes none of three or more voters, because a silent voter may return. The present voters decide the
    /// change (V1), so a minority cannot make itself the majority.
    #[must_use]
    pub fn voters(&self, directory: &Directory) -> Vec<Incarnation> {
        let staying = || self.peers.iter().filter(|peer| !peer.is_draining);
        let mut voters: Vec<Incarnation> =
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
        // The only voter passes its vote on before it stops. The founder gets the vote back.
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

    /// Moves a vote from a zone that has two to a zone that has none, while all voters answer.
    fn spread(&self, voters: &mut [Incarnation]) {
        let Some(present) = voters.iter().map(|voter| self.get(*voter)).collect::<Option<Vec<_>>>() else { return };
        let second = (1..voters.len()).rfind(|at| self.has_zone(&voters[..*at], present[*at]));
        let is_wanted = |peer: &&LogPeer| !peer.is_draining && !peer.is_program && !self.has_zone(voters, peer);
        let newcomer = self.peers.iter().filter(is_wanted).map(|peer| peer.incarnation).min();
        if let Some((at, newcomer)) = second.zip(newcomer) {
            voters[at] = newcomer;
        }
    }

    /// Returns the view from which the replicas of a log are chosen, with incarnations in the place of nodes.
    fn candidates(&self, layout: &Layout, is_usable: impl Fn(Incarnation) -> bool) -> View {
        let candidate = |peer: &LogPeer| Candidate {
            node: NodeId(peer.incarnation),
            zone: peer.zone.clone(),
            is_draining: peer.is_draining,
            is_restarting: peer.is_restarting,
            is_program: peer.is_program,
            // Another node in the place of a full replica would fetch the same records, and become full in turn.
            is_full: peer.is_full && !layout.chain.contains(&peer.incarnation),
            ..Candidate::default()
        };
        let usable = self.peers.iter().filter(|peer| !peer.is_witness && is_usable(peer.incarnation));
        View {
            nodes: usable.map(candidate).collect(),
            absent: self.absent.iter().map(candidate).collect(),
            ..View::default()
        }
    }

    fn has_zone(&self, chosen: &[Incarnation], peer: &LogPeer) -> bool {
        chosen.iter().filter_map(|incarnation| self.get(*incarnation)).any(|other| other.zone == peer.zone)
    }
}
