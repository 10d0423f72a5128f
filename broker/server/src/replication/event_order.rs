//! Orders the `disconnected` and `connected` events of a client that moves between nodes.

use primer::frontend::cluster::Confirmation;
use primer_sessions::wire::Notice;
use tokio::time::timeout;

use super::rows::SessionRows;
use crate::{
    limits::MOVE_TIMEOUT,
    replication::send_notice,
    session::{
        hub::{Hub, Plane},
        replication_state::NodeReplication,
    },
};

/// If the client was previously connected to another node, waits until all nodes have seen that connection end.
pub(crate) async fn await_predecessor(plane: &Plane, replication: &NodeReplication, client_id: &str) {
    let Some(cluster) = plane.node.cluster() else { return };
    let notice = Notice { taken_over: Some(client_id.to_owned()), ..Notice::default() };
    let view = replication.view();
    if let Some(answers) = Confirmation::all(view.others().map(|node| send_notice(cluster, node, notice.clone()))) {
        // If a reply is late, `announce_disconnect` corrects the event order.
        let _ = timeout(MOVE_TIMEOUT, answers.wait()).await;
    }
}

/// Notifies the other nodes of a client's `disconnected` event. The node with its next connection cannot wait for a
/// stalled or partitioned node, and may already have published `connected`.
pub(crate) fn announce_disconnect(hub: &Hub, client_id: &str) {
    let Some(cluster) = hub.plane.node.cluster().cloned() else { return };
    // Subscribers on a third node must get the event before its correction.
    let Some(received) = SessionRows::lock(hub).and_then(|rows| rows.barrier([])) else { return };
    let notice = Notice { disconnected: Some(client_id.to_owned()), ..Notice::default() };
    let others: Vec<_> = hub.replication.view().others().collect();
    received.then(move |_| {
        for node in others {
            // Nothing waits for an event.
            let _ = send_notice(&cluster, node, notice.clone());
        }
    });
}
