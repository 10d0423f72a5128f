//! Reports about network partitions, from all nodes (docs/decisions/0079).

use std::sync::Arc;

use primer::{
    cluster::{Call, Replies},
    frontend::CommandError,
};
use serde::{Deserialize, Serialize};

use super::commands::{Heal, Heals};
use crate::hub::Hub;

/// Asks a node for its reports.
#[derive(Clone, Serialize, Deserialize)]
struct AskHeals {}

impl Call for AskHeals {
    const CHANNEL: &'static str = "$cluster/heals/list";
    type Reply = Vec<Heal>;
}

/// Lets this node answer the other nodes.
pub(super) fn serve(hub: &Arc<Hub>) {
    let weak = Arc::downgrade(hub);
    hub.plane.node.backend().channels().serve_call(move |_: AskHeals| {
        let hub = weak.upgrade();
        async move { Some(of_this_node(&*hub?)) }
    });
}

/// Returns the reports of all nodes, or of the node `only`.
pub(super) async fn of_cluster(hub: &Hub, only: Option<&str>) -> Result<Heals, CommandError> {
    let own = async { of_this_node(hub) };
    let Replies { by_node, missing } = hub.plane.node.backend().call_all(&AskHeals {}, only, own).await?;
    let mut heals = Vec::new();
    for (node, reports) in by_node {
        heals.extend(reports.into_iter().map(|report| Heal { node: Some(node.clone()), ..report }));
    }
    heals.sort_by_key(|report| report.id);
    Ok(Heals { heals, missing })
}

fn of_this_node(hub: &Hub) -> Vec<Heal> {
    hub.replication.heals.lock().clone().into()
}
