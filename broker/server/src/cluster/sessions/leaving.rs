//! A node that is about to stop, or to leave its cluster, and hands its sessions to the other nodes.

use std::time::Duration;

use primer_mqtt::ReasonCode;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::rows::Rows;
use crate::{
    hub::Hub,
    limits::{MOVE_PATIENCE, REPLICA_TURN},
    session::end,
};

/// Error of a drain that has run out of time.
pub(crate) const NOT_DRAINED: &str = "the other nodes do not have all messages of this node yet, and it \
    goes on draining: look for full or old nodes in `primer cluster status`, then run the command again, or \
    `primer cluster resume`";

/// Returns true if another node answers and is not draining.
pub(crate) fn has_successor(hub: &Hub) -> bool {
    let view = hub.replication.view();
    view.nodes.iter().any(|one| one.node != view.own && !one.is_draining)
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
                !replica.ownership.is_home() && is_at_rest && replica.is_placed(hub.replication.view_number());
            if state.is_connected() && state.attachment.close_reason().is_none() {
                state.attachment.force_close(ReasonCode::USE_ANOTHER_SERVER);
                state.wake();
            }
        }
        if is_drained || Instant::now() >= end {
            return is_drained;
        }
        sleep(2 * REPLICA_TURN).await;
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

/// Reason against a stop. The numbers travel between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Objection {
    NoSuccessor = 2,
    SessionsNotCopied = 3,
    OnlyCopy = 4,
    QueuesNotCopied = 5,
    LogsNotCopied = 6,
    OtherDiskFailed = 7,
    SlowLink = 8,
}

impl Objection {
    pub(crate) const ALL: [Self; 7] = [
        Self::NoSuccessor,
        Self::SessionsNotCopied,
        Self::OnlyCopy,
        Self::QueuesNotCopied,
        Self::LogsNotCopied,
        Self::OtherDiskFailed,
        Self::SlowLink,
    ];

    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::NoSuccessor => "all other nodes are lost or draining",
            Self::SessionsNotCopied => "messages of sessions are still being copied, or a node has no room for them",
            Self::OnlyCopy => "cluster.copies is 1: run `primer cluster drain` first",
            Self::QueuesNotCopied => {
                "messages of queues are still being copied, or the other nodes are full, or of feature level 0"
            }
            Self::LogsNotCopied => {
                "records of logs have no copy yet, or too few other voters answer: see `primer log ls`"
            }
            Self::OtherDiskFailed => "the disk of another node takes no writes: see `primer cluster status`",
            Self::SlowLink => "messages between nodes wait for seconds: see `primer cluster status`",
        }
    }
}

/// Returns the first objection against a stop of the local node.
pub(crate) async fn objection(hub: &Hub) -> Option<Objection> {
    // Both questions can wait for a disk that hangs.
    let at_risk = timeout(MOVE_PATIENCE, hub.plane.node.backend().queues_at_risk()).await;
    let are_logs_safe = timeout(MOVE_PATIENCE, hub.plane.node.backend().are_logs_safe()).await == Ok(true);
    // On a thin link, the question waits behind all messages.
    let is_answered = timeout(MOVE_PATIENCE, check_view(hub)).await.is_ok();
    let view = hub.replication.view();
    let peers = hub.plane.node.cluster().map(|cluster| cluster.peers()).unwrap_or_default();
    Objection::ALL.into_iter().find(|objection| match objection {
        Objection::NoSuccessor => !has_successor(hub),
        Objection::SessionsNotCopied => !hub.replication.is_in_step(),
        Objection::OnlyCopy => view.copies < 2 && !hub.replication.is_draining(),
        Objection::QueuesNotCopied => !at_risk.as_ref().is_ok_and(Vec::is_empty),
        Objection::LogsNotCopied => !are_logs_safe,
        Objection::OtherDiskFailed => view.nodes.iter().any(|one| one.node != view.own && one.is_unwritable),
        Objection::SlowLink => !is_answered || peers.iter().flat_map(|peer| &peer.link).any(|link| link.is_slow),
    })
}

/// Drops the sessions of a cluster that the local node has left.
pub(crate) fn forget_all(hub: &Hub) {
    let _order_guard = hub.replication.order.lock();
    for session in hub.registry.all() {
        if session.lock().replica.as_ref().is_some_and(|replica| !replica.ownership.is_home()) {
            end::discard(hub, &session);
        }
        session.lock().stop_replicating();
        session.changed.notify_waiters();
    }
}
