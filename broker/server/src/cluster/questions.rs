//! Questions to another node whose answer is one number: may the node be stopped, and does it take a worker's
//! answer to one of its pulls?

use std::{sync::Arc, task::Waker};

use primer::cluster::{Cluster, Confirmation, Forwarded, NodeId};
use primer_core::{
    commit::Refused,
    message::{Message, NEVER_MS, Parts},
};
use tokio::sync::oneshot;

use super::sessions::leaving::{self, OBJECTIONS};
use crate::{
    hub::Hub,
    pulls::{PullAnswer, PullError},
};

/// Topic of the question for objections against a stop. Answer: 1 for none, or 2 plus the index of an objection.
pub(super) const READY: &str = "$cluster/ready";
/// Topic of a [`PullAnswer`] in JSON. Answer: 1 if it was carried out, 2 if there is no such lease.
pub(super) const LEASE: &str = "$cluster/lease";

/// Returns the answer of a node; `None` if the node is silent, or too old for the question.
async fn ask(cluster: &Cluster, node: NodeId, topic: &str, payload: &[u8]) -> Option<u8> {
    let message = Message::new(&Parts { topic, properties: &[], payload, expires_at_ms: NEVER_MS });
    let (sender, answer) = oneshot::channel();
    let mut wakers = Vec::new();
    cluster.send_to(node, Forwarded { message, qos: 1, retain: false }, None, &mut wakers).then(|answer| {
        // The asker may have given up.
        let _ = sender.send(answer);
    });
    wakers.into_iter().for_each(Waker::wake);
    if let Ok(Some(Err(Refused::ByNode(number)))) = answer.await { Some(number) } else { None }
}

/// Answers the question of another node.
pub(super) fn answer(hub: &Arc<Hub>, question: &Message) -> Arc<Confirmation> {
    let hub = Arc::clone(hub);
    let question = question.clone();
    let answer = Confirmation::of(1);
    let answered = Arc::clone(&answer);
    tokio::spawn(async move {
        let number = if question.topic() == LEASE {
            let answer = serde_json::from_slice(question.payload()).ok();
            let is_done = answer.is_some_and(|answer| hub.pulls.answer(hub.plane.clock.now_ms(), &answer).is_ok());
            if is_done { 1 } else { 2 }
        } else {
            leaving::objection(&hub).await.map_or(1, |index| 2 + index as u8)
        };
        answer.confirm(Err(Refused::ByNode(number)));
    });
    answered
}

/// Passes the answer of a worker to the node that has served its pull.
pub(crate) async fn pass_on(cluster: &Cluster, node: NodeId, answer: &PullAnswer) -> Result<(), PullError> {
    if !cluster.peers().iter().any(|peer| peer.id == node) {
        return Err(PullError::NoLease);
    }
    match ask(cluster, node, LEASE, &serde_json::to_vec(answer).unwrap_or_default()).await {
        Some(1) => Ok(()),
        Some(_) => Err(PullError::NoLease),
        None => Err(PullError::Unreachable),
    }
}

/// Returns the reason why a node must not be stopped now.
pub(super) async fn objection(hub: &Hub, cluster: &Cluster, node: NodeId) -> Option<&'static str> {
    let index = if node == cluster.node() {
        leaving::objection(hub).await?
    } else {
        ask(cluster, node, READY, &[]).await.map_or(Some(usize::MAX), |number| usize::from(number).checked_sub(2))?
    };
    Some(OBJECTIONS.get(index).unwrap_or(&"the node does not answer, or has another version: ask the node itself"))
}
