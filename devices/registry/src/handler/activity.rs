//! Counters of a device in the whole cluster (docs/design/operation.md#cluster-wide-queries). Each node counts what the
//! device does there.

use std::sync::Arc;

use primer::internal::{cluster::Call, frontend::CommandError};
use serde::{Deserialize, Serialize};

use crate::service::Service;

/// Counters of a device since the start of each node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Activity {
    pub(super) connects: u64,
    pub(super) refusals: u64,
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// Asks a node for its counters of a device.
#[derive(Clone, Serialize, Deserialize)]
struct AskActivity {
    id: String,
}

impl Call for AskActivity {
    const CHANNEL: &'static str = "$cluster/devices/activity";
    type State = Service;
    type Reply = Activity;

    async fn answer(self, service: &Arc<Service>) -> Option<Self::Reply> {
        Some(of_this_node(service, &self.id))
    }
}

/// Lets this node answer the other nodes.
pub(crate) fn serve(service: &Arc<Service>) {
    service.host.node().backend().channels().serve_call::<AskActivity>(service);
}

/// Returns the sums of all nodes, or the counters of one `node`, and the nodes that do not answer.
pub(super) async fn of_cluster(
    service: &Arc<Service>,
    id: &str,
    node: Option<&str>,
) -> Result<(Activity, Vec<String>), CommandError> {
    let question = AskActivity { id: id.to_owned() };
    let replies = service.host.node().backend().gather(question, service, node).await?;
    let mut sums = Activity::default();
    for (_, part) in &replies.by_node {
        sums.connects = sums.connects.saturating_add(part.connects);
        sums.refusals = sums.refusals.saturating_add(part.refusals);
        sums.messages = sums.messages.saturating_add(part.messages);
        sums.bytes = sums.bytes.saturating_add(part.bytes);
    }
    Ok((sums, replies.missing))
}

fn of_this_node(service: &Service, id: &str) -> Activity {
    let totals = service.host.totals(id);
    let mut counters = service.presences.counters(id);
    if let Some(totals) = totals.filter(|_| counters.is_connected) {
        counters.add(totals, u64::wrapping_add);
    }
    // At the very end of a connection, its totals are in neither place.
    let [messages, bytes] =
        [counters.totals.messages, counters.totals.bytes].map(|sum| sum.cast_signed().max(0) as u64);
    Activity { connects: counters.connects, refusals: counters.refusals, messages, bytes }
}
