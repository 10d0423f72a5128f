//! Calls to other nodes, to check whether a node is safe to stop and to forward a worker's response to a pull.

use std::sync::Arc;

use primer::{
    NodeId,
    frontend::cluster::{Call, Cluster},
};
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

/// Asks whether the receiver is safe to stop now. The reply is the reason if it is not.
#[derive(Clone, Serialize, Deserialize)]
struct StopCheckRequest;

impl Call for StopCheckRequest {
    const CHANNEL: &'static str = "$cluster/ready";
    type State = Hub;
    type Reply = Option<String>;

    async fn answer(self, hub: &Arc<Hub>) -> Option<Self::Reply> {
        Some(local_stop_objection(hub).await)
    }
}

pub(crate) fn serve(hub: &Arc<Hub>) {
    hub.plane.node.backend().channels().serve_call::<PullAnswer>(hub);
    hub.plane.node.backend().channels().serve_call::<StopCheckRequest>(hub);
}

/// Forwards a worker's response to the node that served its pull.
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

/// Returns the reason a node is not safe to stop now, if any.
pub(crate) async fn objection(hub: &Hub, cluster: &Cluster, node: NodeId) -> Option<String> {
    if node == cluster.node() {
        return local_stop_objection(hub).await;
    }
    if cluster.brokers().iter().all(|broker| broker.id != node) {
        return Some("node is embedded in an application, which hands over its queues in `Node::shutdown`".to_owned());
    }
    cluster
        .call(node, &StopCheckRequest)
        .await
        .unwrap_or_else(|| Some("node is not responding (hint: run the command on that node)".to_owned()))
}

async fn local_stop_objection(hub: &Hub) -> Option<String> {
    let objection = leaving::objection(hub).await?;
    Some(with_inline_hint(&leaving::explain(&hub.plane, objection)))
}
