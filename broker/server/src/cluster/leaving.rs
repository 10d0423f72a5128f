//! Hands this node's sessions over to the others before it stops or leaves the cluster.

use std::time::Duration;

use primer::frontend::{
    cluster::{Cluster, Peer},
    command::CommandError,
};
use primer_diagnostic::Diagnostic;
use primer_mqtt::ReasonCode;
use primer_sessions::stop_checks::{StopFindings, StopObjection};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::{
    access::{COMMAND_LINE_PREFIX, Identity},
    limits::{DRAIN_TIMEOUT, MOVE_TIMEOUT, REPLICA_TICK},
    replication::rows::SessionRows,
    session::{
        hub::{Hub, Plane},
        registry::SessionRegistry,
        replication_state::NodeReplication,
    },
};

/// Returns true if another node is responsive and not draining.
pub(crate) fn has_successor(replication: &NodeReplication) -> bool {
    replication.view().staying().next().is_some()
}

/// Starts or stops draining this node.
pub(crate) fn set_draining(plane: &Plane, replication: &NodeReplication, is_draining: bool) {
    if let Some(cluster) = plane.node.cluster().filter(|_| replication.is_on()) {
        cluster.set_draining(is_draining);
    }
}

/// Drains this node at an operator's request.
pub(crate) async fn drain_on_request(hub: &Hub) -> Result<(), CommandError> {
    if !has_successor(&hub.replication) {
        return Err(explain(&hub.plane, StopObjection::NoSuccessor).into());
    }
    if drain(hub, DRAIN_TIMEOUT).await {
        return Ok(());
    }
    if !hub.replication.is_draining() {
        return Err("drain was canceled by `primer cluster resume`".into());
    }
    let why = explain(&hub.plane, objection(hub).await.unwrap_or(StopObjection::SessionsNotCopied));
    Err(still_draining(why))
}

/// Builds the error for a drain that timed out. The cause's hint comes first.
fn still_draining(cause: Diagnostic) -> CommandError {
    const NEXT_STEP: &str = "run `primer cluster drain` again to keep waiting, or `primer cluster resume` to cancel";
    let hint = cause.hint.as_ref().map_or_else(|| NEXT_STEP.to_owned(), |hint| format!("{hint}; {NEXT_STEP}"));
    CommandError::unavailable(cause.context("node is still draining")).with_hint(hint)
}

/// Describes an objection, naming the other nodes that may be causing it.
pub(crate) fn explain(plane: &Plane, objection: StopObjection) -> Diagnostic {
    let problem = |peer: &Peer| {
        let state = match &peer.member {
            _ if !peer.is_steady() => "is not responding",
            member if member.is_draining && !member.is_witness => "is draining",
            member if member.is_full => "is full",
            _ => return None,
        };
        Some(format!("{} {state}", peer.member.name))
    };
    let peers = plane.node.cluster().map(Cluster::peers).unwrap_or_default();
    let problems: Vec<String> = peers.iter().skip(1).filter_map(problem).collect();
    let text = objection.text();
    let message = if problems.is_empty() { text.to_owned() } else { format!("{text} ({})", problems.join(", ")) };
    Diagnostic { message, hint: objection.hint().map(str::to_owned) }
}

/// Spends up to `patience` handing over whatever cannot wait for a restart. Other nodes take over the rest later.
pub(crate) async fn before_stop(hub: &Hub, cluster: &Cluster, patience: Duration) {
    if hub.plane.storage().is_some() && !hub.replication.is_draining() {
        cluster.change_member(|member| {
            member.is_draining = true;
            member.is_restarting = true;
        });
    }
    drain(hub, patience).await;
}

/// Disconnects clients and waits until other nodes have their sessions and messages. Returns false if that takes longer
/// than `patience`, if there is no other node, or after a `resume`.
pub(crate) async fn drain(hub: &Hub, patience: Duration) -> bool {
    let end = Instant::now() + patience;
    set_draining(&hub.plane, &hub.replication, true);
    // Shutdown proceeds even without a response.
    let _ = timeout(patience, check_view(hub)).await;
    let view = hub.replication.view();
    let is_restarting = view.get(view.own).is_some_and(|own| own.is_restarting);
    while has_successor(&hub.replication) && hub.replication.is_draining() {
        let mut is_drained = redirect_clients(&hub.registry) == 0;
        is_drained &=
            timeout_at(end, hub.plane.node.backend().queues_at_risk()).await.is_ok_and(|queues| queues.is_empty());
        is_drained &= timeout_at(end, hub.plane.node.backend().are_logs_safe()).await == Ok(true);
        for session in hub.registry.all() {
            let state = session.lock();
            let Some(replica) = &state.replica else { continue };
            let is_idle = replica.messages.is_idle();
            let must_hand_over = replica.ownership.is_leader() && (!is_restarting || state.will.is_some());
            is_drained &= !must_hand_over && is_idle && replica.is_placed(hub.replication.view_number());
        }
        if is_drained || Instant::now() >= end {
            return is_drained;
        }
        sleep(2 * REPLICA_TICK).await;
    }
    false
}

/// Waits until every node has responded or left the view. A dead node, and the copies it holds, stay in the view for
/// 0.8 s.
async fn check_view(hub: &Hub) {
    let answers = SessionRows::lock(hub).and_then(|rows| rows.barrier([]));
    if let Some(answers) = answers {
        // Nodes never reject a notice.
        let _ = answers.wait().await;
    }
}

/// Returns the first reason this node is not safe to stop.
pub(crate) async fn objection(hub: &Hub) -> Option<StopObjection> {
    // Both checks can block on a hung disk.
    let at_risk = timeout(MOVE_TIMEOUT, hub.plane.node.backend().queues_at_risk()).await;
    let are_logs_safe = timeout(MOVE_TIMEOUT, hub.plane.node.backend().are_logs_safe()).await == Ok(true);
    // On a slow link, the request is queued behind all messages.
    let is_answered = timeout(MOVE_TIMEOUT, check_view(hub)).await.is_ok();
    let are_queues_copied = at_risk.is_ok_and(|queues| queues.is_empty());
    let are_sessions_copied = hub.replication.is_in_sync();
    let peers = hub.plane.node.cluster().map(|cluster| cluster.peers()).unwrap_or_default();
    let are_logs_placed = hub.plane.node.backend().are_logs_placed();
    let findings = StopFindings { are_logs_placed, are_sessions_copied, are_queues_copied, are_logs_safe, is_answered };
    findings.objection(&hub.replication.view(), &peers)
}

pub(crate) fn is_command_line(identity: &Identity, session_expiry_s: u32) -> bool {
    session_expiry_s == 0 && identity.client_id.starts_with(COMMAND_LINE_PREFIX)
}

/// Disconnects all devices with 0x9C, "Use another server". Returns the number of connections still open, excluding
/// clients waiting for a command response, since that command may be the drain itself.
pub(crate) fn redirect_clients(registry: &SessionRegistry) -> usize {
    let mut open = 0;
    for session in registry.all() {
        let mut state = session.lock();
        let is_device =
            state.attachment.identity().is_some_and(|identity| !is_command_line(identity, state.lifetime.expiry_s()));
        let awaits_answer = state.attachment.connected().is_some_and(|connected| connected.awaits_answer);
        if !is_device || awaits_answer && state.lifetime.expiry_s() == 0 {
            continue;
        }
        open += 1;
        if state.attachment.close_reason().is_none() {
            state.attachment.force_close(ReasonCode::USE_ANOTHER_SERVER);
            state.attachment.wake();
        }
    }
    open
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_timeout_preserves_underlying_hint() {
        let error = still_draining(Diagnostic::new("a log is still moving").with_hint("see `primer log ls`"));
        assert_eq!(error.message, "node is still draining: a log is still moving");
        let hint = error.hint.unwrap_or_default();
        assert!(hint.starts_with("see `primer log ls`; run `primer cluster drain` again"), "{hint}");
    }
}
