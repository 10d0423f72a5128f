//! A node that is about to stop: do other nodes have its queues?

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer_core::commit::Refused;

use super::replicator::QueueCopies;
use crate::{
    cluster::Peer,
    node::{Backend, Node},
    queue::shared_queue::QueueState,
};

/// Pause between two checks during a hand-over.
const PAUSE: Duration = Duration::from_millis(20);

impl Node {
    /// Hands the queues to the other nodes, as long as there are any, and for `patience` at most.
    pub(crate) async fn hand_over_queues(&self, patience: Duration) {
        let Some(cluster) = self.cluster().filter(|cluster| !cluster.has_ended()) else { return };
        cluster.set_draining(true);
        let stays = |peer: &Peer| peer.is_steady() && !peer.member.is_draining;
        let handed_over = async {
            while cluster.peers().iter().any(stays)
                && !(self.backend().queues_at_risk().await.is_empty() && self.backend().are_logs_safe().await)
            {
                tokio::time::sleep(PAUSE).await;
            }
        };
        // Other nodes take over later what is not handed over in time.
        let _ = tokio::time::timeout(patience, handed_over).await;
    }

    /// Ends all waits for other nodes.
    pub(crate) fn end_replication(&self) {
        let inner = &self.inner;
        inner.replicator.is_on.store(false, Ordering::Release);
        for queue in inner.registry.all() {
            queue.with(inner, |state, _| {
                let Some(replicated) = &mut state.replicated else { return };
                for waiter in replicated.replica.take_waiters() {
                    waiter.token.confirm(Err(Refused::Stopping));
                }
            });
        }
    }
}

impl Backend<'_> {
    /// Returns the counters about copies of queues.
    #[must_use]
    pub fn queue_copies(self) -> QueueCopies {
        self.node.inner.replicator.counters.lock().clone()
    }

    /// Returns true if, at the last look, the local node and all reachable nodes had each other's older messages.
    #[must_use]
    pub fn are_queues_in_step(self) -> bool {
        !self.node.inner.replicator.is_behind.load(Ordering::Relaxed)
    }

    /// Tells whether messages that the frontend keeps have too few copies. They may be the results of a
    /// [transaction](crate::Transaction), whose sources the other nodes then keep.
    pub fn set_frontend_under_replicated(self, is_under_replicated: bool) {
        self.node.inner.replicator.is_frontend_under_replicated.store(is_under_replicated, Ordering::Relaxed);
    }

    /// Asks the other nodes, and returns the queues with messages that no staying node has. At a draining node, also
    /// returns the queues that the node has not handed over yet. Local queues are left out.
    pub async fn queues_at_risk(self) -> Vec<Arc<str>> {
        let inner = &self.node.inner;
        let is_draining =
            self.node.cluster().is_some_and(|one| one.peers().first().is_some_and(|own| own.member.is_draining));
        let ask = |state: &mut QueueState| {
            let replicated = state.replicated.as_ref()?;
            let last = replicated.replica.messages().next_back().map(|(position, _)| position);
            Some((is_draining && replicated.has_role(), last, state.await_summary(inner)?))
        };
        let all = inner.registry.all().into_iter().filter(|queue| queue.is_known());
        let asked: Vec<_> = all
            .filter_map(|queue| {
                Some((
                    queue.with(inner, |state, now_ms| {
                        queue.replicate(inner, state, now_ms);
                        ask(state)
                    })?,
                    queue,
                ))
            })
            .collect();
        let mut at_risk = Vec::new();
        for ((is_needed, last, answered), queue) in asked {
            // The replica has recorded the answers.
            let _ = answered.wait().await;
            let is_safe =
                queue.state.lock().replicated.as_ref().zip(last).is_none_or(|(one, last)| one.check_copies(last));
            if is_needed || !is_safe {
                at_risk.push(Arc::clone(&queue.name));
            }
        }
        at_risk
    }
}
