//! Questions to another node: may the node be stopped, and does it take a worker's answer to one of its pulls?

use primer::cluster::{
    Answer, Cluster, NodeId, Request,
    replica::stopping::{MayStop, Objection, Readiness},
};

use super::sessions::leaving;
use crate::{
    hub::Hub,
    pulls::{PullAnswer, PullError},
};

/// Answer to a [`PullAnswer`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LeaseOutcome {
    Settled,
    NoLease,
}

impl Request for PullAnswer {
    const CHANNEL: &'static str = "$cluster/lease";
    type Answer = LeaseOutcome;

    fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

impl Answer for LeaseOutcome {
    fn to_code(&self) -> Option<u8> {
        Some(if *self == Self::Settled { 1 } else { 2 })
    }

    fn from_code(code: Option<u8>) -> Option<Self> {
        Some(if code? == 1 { Self::Settled } else { Self::NoLease })
    }
}

/// Passes the answer of a worker to the node that has served its pull.
pub(crate) async fn pass_on(cluster: &Cluster, node: NodeId, answer: &PullAnswer) -> Result<(), PullError> {
    if !cluster.peers().iter().any(|peer| peer.id == node) {
        return Err(PullError::NoLease);
    }
    match cluster.ask(node, answer).await {
        Some(LeaseOutcome::Settled) => Ok(()),
        Some(LeaseOutcome::NoLease) => Err(PullError::NoLease),
        None => Err(PullError::Unreachable),
    }
}

/// Carries out the answer of a worker that another node has passed on.
pub(super) fn settle(hub: &Hub, answer: &PullAnswer) -> LeaseOutcome {
    match hub.pulls.answer(hub.plane.clock.now_ms(), answer) {
        Ok(()) => LeaseOutcome::Settled,
        Err(_) => LeaseOutcome::NoLease,
    }
}

/// Returns the reason why a node must not be stopped now.
pub(super) async fn objection(hub: &Hub, cluster: &Cluster, node: NodeId) -> Option<&'static str> {
    if node == cluster.node() {
        return leaving::objection(hub).await.map(Objection::text);
    }
    if cluster.brokers().iter().all(|broker| broker.id != node) {
        return Some("that node is a program, which hands its queues over in `Node::shutdown`");
    }
    match cluster.ask(node, &MayStop).await {
        Some(Readiness(objection)) => objection.map(Objection::text),
        None => Some("the node does not answer, or has another version: ask the node itself"),
    }
}
