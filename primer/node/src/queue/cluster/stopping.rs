//! A node that is about to stop: do other nodes have its queues?

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::replicator::QueueCopies;
use crate::{
    cluster::Peer,
    node::{Backend, Node},
    queue::cluster::handover,
};

/// Pause between two checks during a hand-over.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(20);

impl Node {
    /// Hands the queues and logs to the other nodes, as long as there are any, and for `patience` at most.
    pub(crate) async fn hand_over(&self, patience: Duration) {
        let Some(cluster) = self.cluster().filter(|cluster| !cluster.has_ended()) else { return };
        cluster.set_draining(true);
        let stays = |peer: &Peer| peer.is_steady() && !peer.member.is_draining;
        let handed_over = async {
            while cluster.peers().iter().any(stays)
                && !(self.backend().queues_at_risk().await.is_empty() && self.backend().are_logs_safe().await)
            {
                tokio::time::sleep(HAND_OVER_PAUSE).await;
            }
        };
        // Other nodes take over later what is not handed over in time.
        let _ = tokio::time::timeout(patience, handed_over).await;
    }
}

impl Backend<'_> {
    /// Returns the counters about copies of queues.
    #[must_use]
    pub fn queue_copies(self) -> QueueCopies {
        self.node.parts.queues.replicator.counters.lock().clone()
    }

    /// Returns true if, at the last look, the local node and all reachable nodes had each other's older messages.
    #[must_use]
    pub fn are_queues_in_step(self) -> bool {
        !self.node.parts.queues.replicator.is_behind.load(Ordering::Relaxed)
    }

    /// Tells whether messages that the frontend keeps have too few copies. They may be the results of a
    /// [transaction](crate::Transaction), whose sources the other nodes then keep.
    pub fn set_frontend_under_replicated(self, is_under_replicated: bool) {
        self.node.parts.queues.replicator.is_frontend_under_replicated.store(is_under_replicated, Ordering::Relaxed);
    }

    /// Asks the other nodes, and returns the queues with messages that no staying node has. At a draining node, also
    /// returns the queues that the node has not handed over yet. Local queues are left out.
    pub async fn queues_at_risk(self) -> Vec<Arc<str>> {
        handover::queues_at_risk(&self.node.parts.queues).await
    }
}
