//! Takes over sessions and wills, as decided by [`TakeoverContext`].

use primer::frontend::cluster::Stamp;
use primer_sessions::{
    take_over::{LocalSession, TakeoverAction, TakeoverContext},
    wire::{Message as _, SessionRow},
};

use super::reconcile;
use crate::{
    publish::batch::PublishBatch,
    replication::{replicas, rows::SessionRows},
    schema,
    session::{
        authorization,
        will::{DueWill, SessionWill, StoredWill},
    },
    will::due,
};

/// Takes over a session if this node is its leader's successor, and places the replica according to the current view.
pub(super) fn review_session(rows: &SessionRows<'_>, client_id: &str) {
    let hub = rows.hub;
    let now_ms = hub.plane.clock.now_ms();
    let Some((Some(row), stamp)) = rows.session(client_id) else { return };
    let session = hub.registry.get(client_id);
    let local = session.as_ref().map(|session| {
        let mut state = session.lock();
        replicas::place(hub, &mut state);
        let absent_ms = state.replica.as_ref().and_then(|replica| replica.ownership.absent_ms(now_ms));
        LocalSession { is_free: state.is_free(), absent_ms }
    });
    if rows.is_publishing_will(client_id, stamp) {
        return;
    }
    let lost_at_ms = |node| hub.replication.lost_at_ms(now_ms, node);
    let situation = TakeoverContext { client_id, row: &row, local, lost_at_ms };
    match situation.decide(now_ms, &hub.replication.view()) {
        TakeoverAction::Nothing => {}
        TakeoverAction::WaitUntil(at_ms) => hub.replication.sweep_at(at_ms),
        TakeoverAction::ReportEnd => session.iter().for_each(|session| rows.update(session)),
        TakeoverAction::Adopt => {
            hub.stats.counters.wills_adopted.add(u64::from(row.will.is_some()));
            hub.stats.counters.sessions_adopted.add(1);
            let absent_ms = local.and_then(|local| local.absent_ms).unwrap_or(0);
            let is_presumed = row.is_presumed || row.is_connected;
            let adopted = SessionRow { leader: rows.own.0, is_connected: false, absent_ms, is_presumed, ..row };
            rows.revise(client_id, Some(&adopted.encode_to_vec()), stamp);
            reconcile::apply_session_row(rows, client_id);
        }
        TakeoverAction::PublishWill => {
            hub.stats.counters.wills_adopted.add(u64::from(row.will.is_some() && row.leader != rows.own.0));
            publish_will(rows, client_id, &row, stamp);
        }
    }
}

/// Publishes the will of a client whose session ended with its connection.
///
/// The row is deleted last, so the next successor still finds the will if this node dies first.
fn publish_will(rows: &SessionRows<'_>, client_id: &str, row: &SessionRow, stamp: Stamp) {
    let hub = rows.hub;
    if let Some(will) = SessionWill::from_row(row) {
        if schema::read_identity(&row.identity).is_none_or(|identity| will.is_allowed(&hub.access, &identity)) {
            let mut batch = PublishBatch::for_task(hub);
            due::publish(DueWill::new(client_id.into(), Some(Box::new(will)), StoredWill::Nothing), hub, &mut batch);
            batch.finish(hub);
        } else {
            authorization::drop_denied_will(&hub.plane, &hub.stats, &will, client_id);
        }
    }
    if !rows.is_publishing_will(client_id, stamp) {
        rows.revise(client_id, None, stamp);
    }
}
