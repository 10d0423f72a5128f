//! Maintains this node's replicas of persistent sessions (docs/design/replication.md#sessions). This module publishes
//! nothing.
//!
//! Every node learns about each session and its subscriptions from `rows`. `replicas` and `exchanges` apply other
//! nodes' reports to a session, and `fetches` serves their requests for messages. `publish::copies` sends each new
//! message to its holders, and `cluster` runs the tasks.

pub(crate) mod event_order;
pub(crate) mod exchanges;
pub(crate) mod fetches;
pub(crate) mod replicas;
pub(crate) mod rows;

use std::sync::Arc;

use primer::{
    NodeId,
    frontend::cluster::{Cluster, Confirmation},
};
use primer_sessions::wire::Notice;

/// Sends a notice from this node. The receiver responds once it has applied the notice.
pub(crate) fn send_notice(cluster: &Cluster, node: NodeId, notice: Notice) -> Arc<Confirmation> {
    cluster.send(node, &Notice { from: cluster.node().0, ..notice })
}
