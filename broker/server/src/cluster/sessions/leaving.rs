//! A node that is about to stop, or to leave its cluster, and hands its sessions to the other nodes.

use std::time::Duration;

use primer::cluster::replica::stopping::{Findings, Objection};
use primer_mqtt::ReasonCode;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::rows::Rows;
use crate::{
    hub::Hub,
    limits::{MOVE_PATIENCE, REPLICA_TICK},
    session::end,
};

/// Error of a drain that has run out of time.
pub(crate) const NOT_DRAINED: &str = "the other nodes do not have all messages of this node yet, and it \
    goes on draining: look for full nodes in `primer cluster status`, then run the command again, or \
    `primer cluster resume`";

/// Returns true if another node answers and is not draining.
pub(crate) fn has_successor(hub: &Hub) -> bool {
    hub.replication.view().staying().next().is_some()
}

/// Begins or ends the draining of the local node.
pub(crate) fn set_draining(hub: &Hub, is_draining: bool) {
    if let Some(cluster) = hub.plane.node.cluster().filter(|_| hub.replication.is_on()) {
        cluster.set_draining(is_draining);
    }
}

/// Disconnects the clients with persistent sessions, and waits until other nodes have the sessions and their messages.
/// Returns false if that takes longer than `patience`, if there is no other node, or after a `resume`.
pub(crate) async fn drain(hub: &Hub, patience: Duration) -> bool {
    let end = Instant::now() + patience;
    set_draining(hub, true);
    // A stop goes on without the answer.
    let _ = timeout(patience, check_view(hub)).await;
    while has_successor(hub) && hub.replication.is_draining() {
        let mut is_drained =
            timeout_at(end, hub.plane.node.backend().queues_at_risk()).await.is_ok_and(|queues| queues.is_empty());
        is_drained &= timeout_at(end, hub.plane.node.backend().are_logs_safe()).await == Ok(true);
        for session in hub.registry.all() {
            let mut state = session.lock();
            let Some(replica) = &state.replica else { continue };
            let is_at_rest = replica.messages.is_idle();
            is_drained &=
                !replica.ownership.is_leader() && is_at_rest && replica.is_placed(hub.replication.view_number());
            if state.is_connected() && state.attachment.close_reason().is_none() {
                state.attachment.force_close(ReasonCode::USE_ANOTHER_SERVER);
                state.wake();
            }
        }
        if is_drained || Instant::now() >= end {
            return is_drained;
        }
        sleep(2 * REPLICA_TICK).await;
    }
    false
}

/// Waits until each node has answered or left the view. A dead node stays in the view for 0.8 s, with its copies.
async fn check_view(hub: &Hub) {
    let answers = Rows::lock(hub).and_then(|rows| rows.barrier([]));
    if let Some(answers) = answers {
        // Nodes never refuse a notice.
        let _ = answers.wait().await;
    }
}

/// Returns the first objection against a stop of the local node.
pub(crate) async fn objection(hub: &Hub) -> Option<Objection> {
    // Both questions can wait for a disk that hangs.
    let at_risk = timeout(MOVE_PATIENCE, hub.plane.node.backend().queues_at_risk()).await;
    let are_logs_safe = timeout(MOVE_PATIENCE, hub.plane.node.backend().are_logs_safe()).await == Ok(true);
    // On a thin link, the question waits behind all messages.
    let is_answered = timeout(MOVE_PATIENCE, check_view(hub)).await.is_ok();
    let are_queues_copied = at_risk.is_ok_and(|queues| queues.is_empty());
    let are_sessions_copied = hub.replication.is_in_step();
    let peers = hub.plane.node.cluster().map(|cluster| cluster.peers()).unwrap_or_default();
    let findings = Findings { are_sessions_copied, are_queues_copied, are_logs_safe, is_answered };
    findings.objection(&hub.replication.view(), &peers)
}

/// Drops the sessions of a cluster that the local node has left.
pub(crate) fn forget_all(hub: &Hub) {
    let _order_guard = hub.replication.order.lock();
    for session in hub.registry.all() {
        if session.lock().replica.as_ref().is_some_and(|replica| !replica.ownership.is_leader()) {
            end::discard(hub, &session);
        }
        session.lock().stop_replicating();
        session.changed.notify_waiters();
    }
}
