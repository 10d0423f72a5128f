//! Choice of replicas and voters among the nodes that answer. A wrong view costs time, and never safety.

use super::wire::{Directory, Layout, Life};

/// Node that answers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogPeer {
    /// Life of its storage.
    pub life: Life,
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
    /// Lives that have ended for good.
    pub ended: Vec<Life>,
    /// False shortly after a start, while missing nodes may be about to connect.
    pub is_settled: bool,
    /// Number of voters in a cluster with enough nodes: 3 or 5.
    pub voters_max: usize,
}

impl LogView {
    /// Returns a node if it answers.
    #[must_use]
    pub fn get(&self, life: Life) -> Option<&LogPeer> {
        self.peers.iter().find(|peer| peer.life == life)
    }

    /// Returns the best chain for a log. Replicas stay, and new ones prefer other zones.
    ///
    /// The first node becomes the head. Replicas keep their order, so the head changes only if it is absent, unusable
    /// or draining. The result is a proposal: nodes may compute different chains, and only the one in the directory
    /// counts.
    pub fn chain(&self, layout: &Layout, is_usable: impl Fn(Life) -> bool) -> Vec<Life> {
        let mut chain = Vec::new();
        while chain.len() < layout.copies as usize {
            let place = |peer: &LogPeer| layout.chain.iter().position(|life| *life == peer.life);
            let free = self
                .peers
                .iter()
                .filter(|peer| !peer.is_witness && is_usable(peer.life) && !chain.contains(&peer.life));
            let best = free.min_by_key(|peer| {
                (
                    peer.is_draining,
                    place(peer).unwrap_or(usize::MAX),
                    peer.is_full,
                    self.has_zone(&chain, peer),
                    peer.life ^ layout.id,
                )
            });
            let Some(best) = best else { break };
            chain.push(best.life);
        }
        chain
    }

    /// Returns the best voters: an odd number, in different zones. A voter stays for as long as its life lasts.
    ///
    /// An even number needs a larger majority and survives no more failures. Two nodes therefore have one voter.
    /// Silence removes none of three or more voters, because a silent voter may return. The present voters decide the
    /// change (V1), so a minority cannot make itself the majority.
    #[must_use]
    pub fn voters(&self, directory: &Directory) -> Vec<Life> {
        let staying = || self.peers.iter().filter(|peer| !peer.is_draining);
        let mut voters: Vec<Life> =
            directory.voters.iter().copied().filter(|life| !self.ended.contains(life)).collect();
        while voters.len() < self.voters_max
            && let Some(best) = staying()
                .filter(|peer| !voters.contains(&peer.life))
                .min_by_key(|peer| (self.has_zone(&voters, peer), peer.life))
        {
            voters.push(best.life);
        }
        if voters.len() >= 3 {
            voters.truncate((voters.len() - 1) | 1);
            return voters;
        }
        // The only voter passes its vote on before it stops. The founder gets the vote back.
        let best = staying().min_by_key(|peer| {
            (peer.is_witness, peer.life != directory.founder, !directory.voters.contains(&peer.life), peer.life)
        });
        best.map_or_else(|| directory.voters.clone(), |peer| vec![peer.life])
    }

    fn has_zone(&self, chosen: &[Life], peer: &LogPeer) -> bool {
        chosen.iter().filter_map(|life| self.get(*life)).any(|other| other.zone == peer.zone)
    }
}
