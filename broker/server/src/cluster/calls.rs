//! Questions to another node: may the node be stopped, and does it take a worker's answer to one of its pulls?

use std::sync::Arc;

use primer::internal::cluster::{Call, Cluster, NodeId};
use primer_diagnostic::with_inline_hint;
use serde::{Deserialize, Serialize};

use super::leaving;
use crate::{
    http_leases::{PullAnswer, PullError},
    session::hub::Hub,
};

/// The reply is false if the node has no such lease.
impl Call for PullAnswer {
    const CHANNEL: &'static str = "$cluster/lease";
    type State = Hub;
    type Reply = bool;

    async fn answer(self, hub: &Arc<Hub>) -> Option<Self::Reply> {
        Some(hub.pulls.answer(hub.plane.clock.now_ms(), &self).is_ok())
    }
}

/// Question whether the receiver may be stopped now. The reply is an objection, if there is one.
#[derive(Clone, Serialize, Deserialize)]
struct MayStop;

impl Call for MayStop {
    const CHANNEL: &'static str = "$cluster/ready";
    type State = Hub;
    type Reply = Option<String>;

    async fn answer(self, hub: &Arc<Hub>) -> Option<Self::Reply> {
        Some(own_objection(hub).await)
    }
}

pub(crate) fn serve(hub: &Arc<Hub>) {
    hub.plane.node.backend().channels().serve_call::<PullAnswer>(hub);
    hub.plane.node.backend().channels().serve_call::<MayStop>(hub);
}

/// Passes the answer of a worker to the node that has served its pull.
pub(crate) async fn pass_on(cluster: &Cluster, node: NodeId, answer: &PullAnswer) -> Result<(), PullError> {
    if !cluster.peers().iter().any(|peer| peer.id == node) {
        return Err(PullError::NoLease);
    }
    match cluster.call(node, answer).await {
        Some(true) => Ok(()),
        Some(false) => Err(PullError::NoLease),
        None => Err(PullError::Unreachable),
    }
}

/// Returns the reason why a node must not be stopped now.
pub(crate) async fn objection(hub: &Hub, cluster: &Cluster, node: NodeId) -> Option<String> {
    if node == cluster.node() {
        return own_objection(hub).await;
    }
    if cluster.brokers().iter().all(|broker| broker.id != node) {
        return Some("node is embedded in an application, which hands over its queues in `Node::shutdown`".to_owned());
    }
    cluster
        .call(node, &MayStop)
        .await
        .unwrap_or_else(|| Some("node is not responding (hint: run the command on that node)".to_owned()))
}

async fn own_objection(hub: &Hub) -> Option<String> {
    let objection = leaving::objection(hub).await?;
    Some(with_inline_hint(&leaving::explain(&hub.plane, objection)))
}
