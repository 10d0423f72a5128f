//! Choice of replicas and voters among the nodes that answer. A wrong view costs time, and never safety.

use super::wire::{Directory, Incarnation, Layout};

/// Node that answers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogPeer {
    /// Incarnation of its storage.
    pub incarnation: Incarnation,
    /// Number of its process.
    pub start: u64,
    /// Site of the node.
    pub zone: String,
    /// True if the node votes, and stores no records.
    pub is_witness: bool,
    /// True if the node is about to stop.
    pub is_draining: bool,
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

    /// Returns the best chain for a log. Replicas stay, and new ones prefer other zones.
    ///
    /// The first node becomes the head. Replicas keep their order, so the head changes only if it is absent, unusable
    /// or draining. The result is a proposal: nodes may compute different chains, and only the one in the directory
    /// counts.
    pub fn chain(&self, layout: &Layout, is_usable: impl Fn(Incarnation) -> bool) -> Vec<Incarnation> {
        let mut chain = Vec::new();
        while chain.len() < layout.copies as usize {
            let place = |peer: &LogPeer| layout.chain.iter().position(|incarnation| *incarnation == peer.incarnation);
            let free = self
                .peers
                .iter()
                .filter(|peer| !peer.is_witness && is_usable(peer.incarnation) && !chain.contains(&peer.incarnation));
            let best = free.min_by_key(|peer| {
                (
                    peer.is_draining,
                    place(peer).unwrap_or(usize::MAX),
                    peer.is_full,
                    self.has_zone(&chain, peer),
                    peer.incarnation ^ layout.id,
                )
            });
            let Some(best) = best else { break };
            chain.push(best.incarnation);
        }
        chain
    }

    /// Returns the best voters: an odd number, in different zones. A voter stays for as long as its incarnation lasts.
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

    fn has_zone(&self, chosen: &[Incarnation], peer: &LogPeer) -> bool {
        chosen.iter().filter_map(|incarnation| self.get(*incarnation)).any(|other| other.zone == peer.zone)
    }
}
