//! Order of the events `disconnected` and `connected` of a client that moves between nodes.

use primer::internal::cluster::{Confirmation, session::wire::Notice};
use tokio::time::timeout;

use super::rows::Rows;
use crate::{
    limits::MOVE_TIMEOUT,
    session::{
        hub::{Hub, Plane},
        replication_state::Replication,
    },
};

/// Waits until all nodes have heard of the end of a client's earlier connection at another node, if there was one.
pub(crate) async fn await_predecessor(plane: &Plane, replication: &Replication, client_id: &str) {
    let Some(cluster) = plane.node.cluster() else { return };
    let notice = Notice { taken_over: Some(client_id.to_owned()), ..Notice::default() };
    let view = replication.view();
    if let Some(answers) = Confirmation::all(view.others().map(|node| cluster.send_notice(node, notice.clone()))) {
        // After a late answer, `tell_successor` puts the events right.
        let _ = timeout(MOVE_TIMEOUT, answers.wait()).await;
    }
}

/// Tells the other nodes of a client's event `disconnected`. The node of its next connection cannot wait for a node
/// that is stalled or cut off, and may have published `connected` already.
pub(crate) fn tell_successor(hub: &Hub, client_id: &str) {
    let Some(cluster) = hub.plane.node.cluster().cloned() else { return };
    // Subscribers at a third node need the event before its correction.
    let Some(received) = Rows::lock(hub).and_then(|rows| rows.barrier([])) else { return };
    let notice = Notice { disconnected: Some(client_id.to_owned()), ..Notice::default() };
    let others: Vec<_> = hub.replication.view().others().collect();
    received.then(move |_| {
        for node in others {
            // Nobody waits for an event.
            let _ = cluster.send_notice(node, notice.clone());
        }
    });
}
