//! Take-over of sessions and wills from a lost or draining node.
//!
//! No client waits for a take-over, because a CONNECT moves the session by itself. The successor only keeps the time of
//! clients that do not come back: the successor publishes their wills, and ends their sessions.

use primer::cluster::{
    NodeId, Stamp,
    replica::wire::{Message as _, SessionRow},
};

use super::{reconcile, rows::Rows};
use crate::{
    publish::{batch::Batch, uncommitted::Due},
    schema,
    session::will::{StoredWill, Will},
};

/// Takes over a session if the local node is the successor of its home, and places the replica for the present view.
///
/// Nodes with equal views name one successor, so a will is published once. A node cannot tell a dead home from a
/// partition: each side without the home takes over, and publishes the wills of clients that may still be connected.
/// The session itself is safe. A take-over is only a revision of the claim, so it loses against a later CONNECT and
/// against a revision by the claim's node, and a home that still has the connection takes the row back.
pub(super) fn look_at(rows: &Rows<'_>, client_id: &str) {
    let hub = rows.hub;
    let view = rows.hub.replication.view();
    let Some((Some(row), stamp)) = rows.session(client_id) else { return };
    let home = NodeId(row.home);
    let session = hub.registry.get(client_id);
    session.iter().for_each(|session| session.lock().place(hub));
    let lost_at_ms = hub.replication.lost_at_ms(home);
    let is_early = hub.plane.clock.now_ms() < lost_at_ms;
    if home == rows.own {
        // The connection has ended with the last process of this node.
        match &session {
            Some(session) if row.is_connected && row.is_persistent && session.lock().is_free() => rows.update(session),
            None if is_early => hub.replication.sweep_at(lost_at_ms),
            None if !row.is_persistent => publish_will(rows, client_id, &row, stamp),
            _ => {}
        }
        return;
    }
    // A draining home keeps a session until the connection has ended, because it alone knows if the will is due.
    let is_gone = view.get(home).is_none_or(|home| home.is_draining && !row.is_connected);
    if !is_gone || view.successor(client_id) != Some(rows.own) {
        return;
    }

    // A home that is quiet and not yet lost may only have stalled, and a will cannot be taken back.
    if view.get(home).is_none() && is_early {
        return hub.replication.sweep_at(lost_at_ms);
    }
    if view.get(home).is_none() && !row.is_connected && row.will.is_none() {
        // Nothing is due before the expiry, and a link that flaps moves nothing.
        let now_ms = hub.plane.clock.now_ms();
        let gone_at_ms = session.and_then(|one| one.lock().replica.as_ref()?.gone_at_ms);
        let ends_at_ms = gone_at_ms.unwrap_or(now_ms) + u64::from(row.expiry_s) * 1000;
        if now_ms < ends_at_ms {
            return hub.replication.sweep_at(ends_at_ms.next_multiple_of(1000));
        }
    }
    hub.counters.wills_adopted.add(u64::from(row.will.is_some()));
    if row.is_persistent {
        hub.counters.sessions_adopted.add(1);
        rows.revise(
            client_id,
            Some(&SessionRow { home: rows.own.0, is_connected: false, ..row }.encode_to_vec()),
            stamp,
        );
        reconcile::session(rows, client_id);
    } else {
        publish_will(rows, client_id, &row, stamp);
    }
}

/// Publishes the will of a client whose session has ended with its connection.
///
/// The row goes last. If this node dies before, the next successor still finds the will.
fn publish_will(rows: &Rows<'_>, client_id: &str, row: &SessionRow, stamp: Stamp) {
    let hub = rows.hub;
    if let Some(will) = row.will.as_deref().and_then(Will::from_stored) {
        if schema::read_identity(&row.identity).is_none_or(|identity| will.is_allowed(hub, &identity)) {
            let mut batch = Batch::of_task(hub);
            Due { client_id: client_id.into(), will: Some(Box::new(will)), store: StoredWill::Nothing }
                .publish(hub, &mut batch);
            batch.finish(hub);
        } else {
            will.give_up(hub, client_id);
        }
    }
    rows.revise(client_id, None, stamp);
}
