//! Exchange of notices with other nodes: reports of replicas, and rows for which a client waits.

use std::{collections::BTreeMap, sync::Arc};

use primer::internal::cluster::{
    Confirmation, NodeId, Stamp,
    session::{
        Purpose, Report,
        wire::{Notice, SessionReport, UrgentRow},
    },
};
use tokio::time::timeout;

use super::reconcile;
use crate::{
    limits::{NODES_TIMEOUT, SWEEP_PAUSE_MS},
    replication::{exchanges, fetches, replicas, rows::Rows},
    session::{SessionState, SharedSession, hub::Hub},
};

/// Lets replicas act, and sends each node its reports in one notice.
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
    let clients = reports.iter().map(|one| one.client_id.clone()).collect::<Vec<_>>();
    cluster.send_notice(node, Notice { reports, ..Notice::default() }).then(move |answer| {
        // An offer repeats everything that the node may have missed.
        for session in clients.iter().filter(|_| answer.is_none()).filter_map(|id| hub.registry.get(id)) {
            let mut state = session.lock();
            let at_ms = hub.plane.clock.now_ms() + SWEEP_PAUSE_MS;
            state.replica.iter_mut().for_each(|replica| replica.messages.offer(at_ms));
            state.schedule(&hub.replication);
        }
    });
}

/// Carries out a notice. Returns the confirmation that the answer has to wait for.
pub(crate) fn handle(hub: &Arc<Hub>, notice: Notice) -> Option<Arc<Confirmation>> {
    let Notice { from, rows, reports, taken_over, .. } = notice;
    let from = NodeId(from);
    let mut merged = Vec::new();
    let mut unknown = Vec::new();
    for one in reports {
        let Some(report) = one.report() else { continue };
        match merge(hub, from, &one, &report) {
            Some(session) if report.purpose == Purpose::Fetch => {
                drop(primer::internal::system::spawn(fetches::serve(Arc::clone(hub), session, from, report.held)));
            }
            Some(session) => merged.push(session),
            None => unknown.extend(answer_for_nothing(&one, report.purpose)),
        }
    }
    send(hub, from, unknown);
    poll(hub, merged);
    // Most clients had no connection here, and need no further round of notices.
    let taken_over = taken_over.filter(|_| hub.replication.has_just_yielded(hub.plane.clock.now_ms()));
    let ended = taken_over.map(|client_id| when_ended(hub, client_id.into()));
    Confirmation::all(rows.iter().filter_map(|row| carry_out(hub, row)).chain(ended))
}

/// Merges a report into the replica of the same epoch; `None` without such a replica.
///
/// Another epoch is another session with the same client identifier, whose messages and exchanges must not mix with
/// these.
fn merge(hub: &Hub, from: NodeId, whole: &SessionReport, report: &Report) -> Option<Arc<SharedSession>> {
    let session = hub.registry.get(&whole.client_id)?;
    let mut state = session.lock();
    state.replica.as_ref().filter(|replica| replica.note.epoch == whole.epoch)?;
    // Each move of a client asks all nodes. A stub has nothing to say, and needs nothing until it becomes a holder.
    if matches!(report.purpose, Purpose::Ask(_)) && state.is_stub() {
        return None;
    }
    replicas::ensure_stored(&hub.plane, &hub.registry, &mut state);
    let mut told = whole.exchanges.clone().unwrap_or_default();
    let orphans = std::mem::take(&mut told.orphans);
    let has_new_orphans = exchanges::learn(&hub.plane, &hub.replication, &mut state, told);
    replicas::merge(hub, &mut state, from, report);
    exchanges::take_orphans(&hub.plane, &mut state, orphans);
    if has_new_orphans {
        exchanges::offer_orphans(&hub.replication, &mut state);
    }
    drop(state);
    Some(session)
}

/// Returns the answer about a session that the local node does not have, so that the other node does not wait.
fn answer_for_nothing(asked: &SessionReport, purpose: Purpose) -> Option<SessionReport> {
    let purpose = match purpose {
        Purpose::Ask(round) => Purpose::Answer(round),
        Purpose::Fetch => Purpose::Fetched,
        _ => return None,
    };
    Some(SessionReport::new(&asked.client_id, asked.epoch, &Report::empty(purpose), None))
}

/// Carries out a row. If the row ends a connection here, returns a confirmation for the time at which all nodes have
/// the will of that connection. The first publishes of the new connection then come after the will.
fn carry_out(hub: &Arc<Hub>, row: &UrgentRow) -> Option<Arc<Confirmation>> {
    hub.plane.node.cluster()?.put_session_row(&row.key, row.value.as_deref(), Stamp::read(&row.stamp)?.0);
    reconcile::changed(hub, &[Box::from(&*row.key)]);
    let ends_connection = hub.registry.get(&row.key).is_some_and(|session| is_ending(&session.lock()));
    ends_connection.then(|| when_ended(hub, Box::from(&*row.key)))
}

const fn is_ending(state: &SessionState) -> bool {
    state.attachment.close_reason().is_some()
}

/// Returns a confirmation for the time at which a closing connection has ended, and all nodes have its last messages.
fn when_ended(hub: &Arc<Hub>, client_id: Box<str>) -> Arc<Confirmation> {
    let hub = Arc::clone(hub);
    let released = Confirmation::of(1);
    let confirmation = Arc::clone(&released);
    primer::internal::system::spawn(async move {
        if let Some(session) = hub.registry.get(&client_id) {
            // State that does not arrive in time is merged later.
            let _ = timeout(NODES_TIMEOUT, session.until(|state| !is_ending(state))).await;
        }
        reconcile::changed(&hub, &[client_id]);
        match Rows::lock(&hub).and_then(|rows| rows.barrier([])) {
            Some(sent) => sent.then(move |_| released.confirm(Ok(()))),
            None => released.confirm(Ok(())),
        }
    });
    confirmation
}
