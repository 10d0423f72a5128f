//! Collects network partition reports from all nodes (docs/design/operation.md#cluster-wide-queries).

use std::sync::Arc;

use primer::frontend::{
    cluster::{Call, Replies},
    command::CommandError,
};
use serde::{Deserialize, Serialize};

use crate::{
    commands::cluster::{Heal, Heals},
    session::hub::Hub,
};

/// Asks a node for its reports.
#[derive(Clone, Serialize, Deserialize)]
struct ListHealsRequest {}

impl Call for ListHealsRequest {
    const CHANNEL: &'static str = "$cluster/heals/list";
    type State = Hub;
    type Reply = Vec<Heal>;

    async fn answer(self, hub: &Arc<Hub>) -> Option<Self::Reply> {
        Some(hub.replication.heals.lock().clone().into())
    }
}

/// Registers the handler for queries from other nodes.
pub(crate) fn serve(hub: &Arc<Hub>) {
    hub.plane.node.backend().channels().serve_call::<ListHealsRequest>(hub);
}

/// Returns the reports from all nodes, or only from the node named by `only`.
pub(crate) async fn collect_from_nodes(hub: &Arc<Hub>, only: Option<&str>) -> Result<Heals, CommandError> {
    let Replies { by_node, missing } = hub.plane.node.backend().gather(ListHealsRequest {}, hub, only).await?;
    let mut heals = Vec::new();
    for (node, reports) in by_node {
        heals.extend(reports.into_iter().map(|report| Heal { node: Some(node.clone()), ..report }));
    }
    heals.sort_by_key(|report| report.id);
    Ok(Heals { heals, missing })
}
