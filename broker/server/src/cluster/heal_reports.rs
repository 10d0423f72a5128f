//! Reports about network partitions, from all nodes (docs/design/operation.md#cluster-wide-queries).

use std::sync::Arc;

use primer::internal::{
    cluster::{Call, Replies},
    frontend::CommandError,
};
use serde::{Deserialize, Serialize};

use crate::{
    commands::cluster::{Heal, Heals},
    session::hub::Hub,
};

/// Asks a node for its reports.
#[derive(Clone, Serialize, Deserialize)]
struct AskHeals {}

impl Call for AskHeals {
    const CHANNEL: &'static str = "$cluster/heals/list";
    type State = Hub;
    type Reply = Vec<Heal>;

    async fn answer(self, hub: &Arc<Hub>) -> Option<Self::Reply> {
        Some(hub.replication.heals.lock().clone().into())
    }
}

/// Lets this node answer the other nodes.
pub(crate) fn serve(hub: &Arc<Hub>) {
    hub.plane.node.backend().channels().serve_call::<AskHeals>(hub);
}

/// Returns the reports of all nodes, or of the node `only`.
pub(crate) async fn of_cluster(hub: &Arc<Hub>, only: Option<&str>) -> Result<Heals, CommandError> {
    let Replies { by_node, missing } = hub.plane.node.backend().gather(AskHeals {}, hub, only).await?;
    let mut heals = Vec::new();
    for (node, reports) in by_node {
        heals.extend(reports.into_iter().map(|report| Heal { node: Some(node.clone()), ..report }));
    }
    heals.sort_by_key(|report| report.id);
    Ok(Heals { heals, missing })
}
