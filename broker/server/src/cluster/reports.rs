//! Exchanges notices with other nodes. They carry replica reports, and rows that a client is waiting on.

use std::{collections::BTreeMap, sync::Arc};

use primer::{
    NodeId,
    frontend::cluster::{Confirmation, Stamp},
};
use primer_sessions::{
    ReplicaReport, ReportPurpose,
    wire::{Notice, SessionReport, UrgentRow},
};
use tokio::time::timeout;

use super::reconcile;
use crate::{
    limits::{NODES_TIMEOUT, SWEEP_PAUSE_MS},
    replication::{exchanges, fetches, replicas, rows::SessionRows, send_notice},
    session::{SessionState, SharedSession, hub::Hub},
};

/// Polls the replicas, and sends each node its reports in a single notice.
pub(crate) fn poll(hub: &Arc<Hub>, sessions: impl IntoIterator<Item = Arc<SharedSession>>) {
    let mut all: BTreeMap<NodeId, Vec<SessionReport>> = BTreeMap::new();
    for session in sessions {
        let reports = replicas::poll(hub, &mut session.lock());
        reports.into_iter().for_each(|(node, report)| all.entry(node).or_default().push(report));
        session.changed.notify_waiters();
    }
    all.into_iter().for_each(|(node, reports)| send(hub, node, reports));
}

fn send(hub: &Arc<Hub>, node: NodeId, reports: Vec<SessionReport>) {
    let Some(cluster) = hub.plane.node.cluster().filter(|_| !reports.is_empty()) else { return };
    let hub = Arc::clone(hub);
    let clients = reports.iter().map(|report| report.client_id.clone()).collect::<Vec<_>>();
    send_notice(cluster, node, Notice { reports, ..Notice::default() }).then(move |answer| {
        // An offer resends everything the node may have missed.
        for session in clients.iter().filter(|_| answer.is_none()).filter_map(|id| hub.registry.get(id)) {
            let mut state = session.lock();
            let at_ms = hub.plane.clock.now_ms() + SWEEP_PAUSE_MS;
            state.replica.iter_mut().for_each(|replica| replica.messages.offer(at_ms));
            state.schedule(&hub.replication);
        }
    });
}

/// Handles a notice. Returns the confirmation that the reply must wait for.
pub(crate) fn handle(hub: &Arc<Hub>, notice: Notice) -> Option<Arc<Confirmation>> {
    let Notice { from, rows, reports, taken_over, .. } = notice;
    let from = NodeId(from);
    let mut merged = Vec::new();
    let mut unknown = Vec::new();
    for session_report in reports {
        let Some(report) = session_report.report() else { continue };
        match merge(hub, from, &session_report, &report) {
            Some(session) if report.purpose == ReportPurpose::Fetch => {
                drop(primer::frontend::system::spawn(fetches::serve(Arc::clone(hub), session, from, report.held)));
            }
            Some(session) => merged.push(session),
            None => unknown.extend(unknown_session_reply(&session_report, report.purpose)),
        }
    }
    send(hub, from, unknown);
    poll(hub, merged);
    // Most clients had no connection here, so they don't need another round of notices.
    let taken_over = taken_over.filter(|_| hub.replication.has_just_yielded(hub.plane.clock.now_ms()));
    let ended = taken_over.map(|client_id| when_ended(hub, client_id.into()));
    Confirmation::all(rows.iter().filter_map(|row| apply_urgent_row(hub, row)).chain(ended))
}

/// Merges a report into the replica with the same epoch. Returns `None` if there is no such replica.
///
/// A different epoch means a different session with the same client ID, whose messages and exchanges must be kept
/// separate.
fn merge(hub: &Hub, from: NodeId, whole: &SessionReport, report: &ReplicaReport) -> Option<Arc<SharedSession>> {
    let session = hub.registry.get(&whole.client_id)?;
    let mut state = session.lock();
    state.replica.as_ref().filter(|replica| replica.note.epoch == whole.epoch)?;
    // Every client move queries all nodes. A stub has nothing to report, and needs nothing until it becomes a holder.
    if matches!(report.purpose, ReportPurpose::Ask(_)) && state.is_stub() {
        return None;
    }
    replicas::ensure_stored(&hub.plane, &hub.registry, &mut state);
    let mut reported = whole.exchanges.clone().unwrap_or_default();
    let orphans = std::mem::take(&mut reported.orphans);
    let has_new_orphans = exchanges::learn(&hub.plane, &hub.replication, &mut state, reported);
    replicas::merge(hub, &mut state, from, report);
    exchanges::adopt_orphans(&hub.plane, &mut state, orphans);
    if has_new_orphans {
        exchanges::offer_orphans(&hub.replication, &mut state);
    }
    drop(state);
    Some(session)
}

/// Builds an empty reply for a session this node doesn't have, so the other node doesn't keep waiting.
fn unknown_session_reply(asked: &SessionReport, purpose: ReportPurpose) -> Option<SessionReport> {
    let purpose = match purpose {
        ReportPurpose::Ask(round) => ReportPurpose::Answer(round),
        ReportPurpose::Fetch => ReportPurpose::Fetched,
        _ => return None,
    };
    Some(SessionReport::new(&asked.client_id, asked.epoch, &ReplicaReport::empty(purpose), None))
}

/// Applies a row. If that closes a local connection, returns a confirmation that completes once all nodes have the
/// connection's will, so the new connection's publishes are ordered after it.
fn apply_urgent_row(hub: &Arc<Hub>, row: &UrgentRow) -> Option<Arc<Confirmation>> {
    hub.plane.node.cluster()?.sessions().put(&row.key, row.value.as_deref(), Stamp::read(&row.stamp)?.0);
    reconcile::apply_changed_rows(hub, &[Box::from(&*row.key)]);
    let ends_connection = hub.registry.get(&row.key).is_some_and(|session| is_ending(&session.lock()));
    ends_connection.then(|| when_ended(hub, Box::from(&*row.key)))
}

const fn is_ending(state: &SessionState) -> bool {
    state.attachment.close_reason().is_some()
}

/// Returns a confirmation that completes once a closing connection has ended and all nodes have its last messages.
fn when_ended(hub: &Arc<Hub>, client_id: Box<str>) -> Arc<Confirmation> {
    let hub = Arc::clone(hub);
    let released = Confirmation::of(1);
    let confirmation = Arc::clone(&released);
    primer::frontend::system::spawn(async move {
        if let Some(session) = hub.registry.get(&client_id) {
            // State that does not arrive in time is merged later.
            let _ = timeout(NODES_TIMEOUT, session.until(|state| !is_ending(state))).await;
        }
        reconcile::apply_changed_rows(&hub, &[client_id]);
        match SessionRows::lock(&hub).and_then(|rows| rows.barrier([])) {
            Some(sent) => sent.then(move |_| released.confirm(Ok(()))),
            None => released.confirm(Ok(())),
        }
    });
    confirmation
}
