//! Cluster-wide device counters (docs/design/operation.md#cluster-wide-queries). Each node counts the device's local
//! activity.

use std::sync::Arc;

use primer::frontend::{cluster::Call, command::CommandError};
use serde::{Deserialize, Serialize};

use crate::service::RegistryService;

/// A device's counters since each node started.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct DeviceActivity {
    pub(super) connects: u64,
    pub(super) refusals: u64,
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// Requests a node's counters for a device.
#[derive(Clone, Serialize, Deserialize)]
struct ActivityRequest {
    id: String,
}

impl Call for ActivityRequest {
    const CHANNEL: &'static str = "$cluster/devices/activity";
    type State = RegistryService;
    type Reply = DeviceActivity;

    async fn answer(self, service: &Arc<RegistryService>) -> Option<Self::Reply> {
        Some(local_activity(service, &self.id))
    }
}

/// Registers the handler for requests from other nodes.
pub(crate) fn serve(service: &Arc<RegistryService>) {
    service.host.node().backend().channels().serve_call::<ActivityRequest>(service);
}

/// Returns the counters summed over all nodes, or those of a single `node`, along with the nodes that did not respond.
pub(super) async fn collect_from_nodes(
    service: &Arc<RegistryService>,
    id: &str,
    node: Option<&str>,
) -> Result<(DeviceActivity, Vec<String>), CommandError> {
    let question = ActivityRequest { id: id.to_owned() };
    let replies = service.host.node().backend().gather(question, service, node).await?;
    let mut sums = DeviceActivity::default();
    for (_, part) in &replies.by_node {
        sums.connects = sums.connects.saturating_add(part.connects);
        sums.refusals = sums.refusals.saturating_add(part.refusals);
        sums.messages = sums.messages.saturating_add(part.messages);
        sums.bytes = sums.bytes.saturating_add(part.bytes);
    }
    Ok((sums, replies.missing))
}

fn local_activity(service: &RegistryService, id: &str) -> DeviceActivity {
    let totals = service.host.totals(id);
    let mut counters = service.presences.counters(id);
    if let Some(totals) = totals.filter(|_| counters.is_connected) {
        counters.add(totals, u64::wrapping_add);
    }
    // While a connection is closing, its totals are briefly in neither place.
    let [messages, bytes] =
        [counters.totals.messages, counters.totals.bytes].map(|sum| sum.cast_signed().max(0) as u64);
    DeviceActivity { connects: counters.connects, refusals: counters.refusals, messages, bytes }
}
