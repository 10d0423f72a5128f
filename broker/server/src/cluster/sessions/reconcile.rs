//! Reconciliation of the sessions of a node with the rows of the cluster. Each function reads the present row, so that
//! late and repeated calls do no harm.

use std::sync::Arc;

use primer::cluster::{
    NodeId, Stamp,
    replica::{DotSet, claim, wire::SessionRow},
};
use primer_mqtt::session::SESSION_NEVER_EXPIRES;

use super::rows::{Rows, key_of, subscription_row};
use crate::{
    hub::{Hub, Timer},
    limits::SWEEP_PAUSE_MS,
    schema,
    session::{SessionState, SharedSession, end, state::durable::Durable, stored_subscription, will::Will},
};

/// Carries out rows that other nodes have changed.
pub(crate) fn changed(hub: &Hub, keys: &[Box<str>]) {
    let (subscriptions, sessions): (Vec<&Box<str>>, _) = keys.iter().partition(|key| key.contains('\0'));
    for key in sessions.into_iter().chain(subscriptions) {
        let Some(rows) = Rows::lock(hub) else { return };
        rows.store(key);
        match key.split_once('\0') {
            Some((client_id, whole)) => {
                hub.registry.get(client_id).iter().for_each(|one| subscription(&rows, one, whole));
            }
            None => session(&rows, key),
        }
    }
}

/// Makes the sessions of a starting or joining node known. Rows of the cluster win over sessions from before.
pub(super) fn begin(rows: &Rows<'_>) {
    let hub = rows.hub;
    let first = claim::of(rows.cluster.first_stamp());
    for one in hub.registry.all() {
        let mut state = one.lock();
        if state.replica.is_none() && state.session_expiry_s > 0 {
            state.replicate(hub, None, DotSet::default(), |_| None);
        }
        state.claim = Some(Box::new(rows.session(&one.client_id).map_or(first, |(_, stamp)| claim::of(stamp))));
        if let Some(row) = rows.row_of(&state).filter(|_| rows.session(&one.client_id).is_none()) {
            rows.write(&one.client_id, Some(&row), first);
        }
        if state.will.is_some() && state.connected.is_none() {
            // After a quick restart, the client has as much time to return as after the loss of the node.
            state.will_due_ms = state.will_due_ms.max(hub.replication.lost_at_ms(rows.own));
            hub.arm(state.will_due_ms, Timer::Will(Arc::clone(&one.client_id)));
        }
        state.announce_all(hub);
        drop(state);
        session(rows, &one.client_id);
        subscriptions(rows, &one);
    }
    rows.cluster.session_keys("").iter().filter(|key| !key.contains('\0')).for_each(|key| session(rows, key));
}

/// Carries out the row of a session.
pub(super) fn session(rows: &Rows<'_>, client_id: &str) {
    let hub = rows.hub;
    let is_partial = rows.cluster.is_partial();
    let (row, stamp) = rows.session(client_id).unzip();
    let row = row.flatten();
    if let Some(row) = row.as_ref().filter(|row| row.home != rows.own.0) {
        match hub.replication.view().get(NodeId(row.home)) {
            None => hub
                .replication
                .sweep_at(hub.replication.lost_at_ms(NodeId(row.home)).max(hub.plane.clock.now_ms() + SWEEP_PAUSE_MS)),
            Some(home) if home.is_draining => hub.replication.sweep_at(0),
            Some(_) => {}
        }
    }
    if let Some(local) = hub.registry.get(client_id) {
        let mut state = local.lock();
        if state.connected.is_some() {
            return stamp.into_iter().for_each(|stamp| while_connected(rows, &local, &mut state, row.as_ref(), stamp));
        }
        if state.is_leaving || stamp.is_none() && (is_partial || rows.cluster.is_partial()) {
            return hub.replication.defer(client_id);
        }
        // A higher epoch in the row means that the session has ended since, so the messages here are void. A lower
        // epoch comes from a node that has missed an end. The replica is then the newer one: it stays, and takes the
        // row's epoch.
        let goes_on = |epoch| row.as_ref().is_some_and(|row| row.is_persistent && row.epoch <= epoch);
        if state.replica.as_ref().is_some_and(|replica| !goes_on(replica.note.epoch)) {
            drop(state);
            if !end::discard(hub, &local) {
                return hub.replication.defer(client_id);
            }
        }
    }
    if let Some((row, stamp)) = row.filter(|row| row.is_persistent).zip(stamp) {
        follow(rows, &hub.registry.get_or_create(&hub.queue_bounds, &client_id.into()), &row, stamp);
    }
}

/// Decides between a connection at the local node and the row.
///
/// The later claim wins [MQTT-3.1.4-3]. All nodes order the claims alike, so of two connections one stays. Within one
/// claim the local node is right, because it has the connection and other nodes only presume its end.
fn while_connected(
    rows: &Rows<'_>,
    session: &SharedSession,
    state: &mut SessionState,
    row: Option<&SessionRow>,
    stamp: Stamp,
) {
    let hub = rows.hub;
    // A connection without a claim is about to make one.
    let Some(own) = state.claim.as_deref().copied() else { return };
    let is_here = row.is_some_and(|row| row.home == rows.own.0);
    if claim::of(stamp) > own {
        state.yield_to_later(hub);
        if let Some((replica, row)) = state.replica.as_mut().zip(row) {
            replica.set_home(NodeId(row.home), rows.own);
        }
        hub.replication.defer(&session.client_id);
    } else if claim::of(stamp) < own {
        if row.is_some() {
            rows.write(&session.client_id, rows.row_of(state).as_deref(), own); // an earlier session that was not known
        }
    } else if !is_here && state.close.is_some() {
        state.cancel_will(hub); // the successor has published the will
        hub.replication.defer(&session.client_id);
    } else if !is_here && hub.replication.membership().is_waking(hub.plane.clock.now_ms()) {
        hub.replication.defer(&session.client_id); // the end of the connection may be unread in the socket
    } else if let Some(row) = rows.row_of(state).filter(|_| !is_here) {
        // Another node has presumed the client gone.
        rows.revise(&session.client_id, Some(&row), stamp);
        state.replica.iter_mut().for_each(|replica| replica.placed = None);
        state.place(hub);
    }
}

/// Makes a session without a connection equal to its row.
fn follow(rows: &Rows<'_>, session: &Arc<SharedSession>, row: &SessionRow, stamp: Stamp) {
    let hub = rows.hub;
    let home = NodeId(row.home);
    let mut guard = session.lock();
    let state = &mut *guard;
    if state.connected.is_some() || state.is_leaving || state.ended {
        return hub.replication.defer(&session.client_id);
    }
    let is_new = state.replica.is_none();
    if is_new {
        if let Some(journal) = hub.plane.journal().filter(|_| state.durable.is_none()) {
            state.durable = Some(Box::new(Durable::define(journal, session)));
        }
        state.replicate(hub, None, DotSet::default(), |_| None);
        state.opened = true;
    }
    let Some(replica) = state.replica.as_mut().filter(|one| one.applied != Some((stamp, home))) else { return };
    let is_same_claim = state.claim.as_deref() == Some(&claim::of(stamp));
    // A successor has only presumed the time at which the client has left.
    let was_presumed = replica.applied.is_some() && replica.home != home && claim::is_by(stamp, home);
    let stays_home = !is_new && is_same_claim && replica.is_home && home == rows.own;
    let has_new_epoch = std::mem::replace(&mut replica.note.epoch, row.epoch) != row.epoch;
    replica.applied = Some((stamp, home));
    replica.set_home(home, rows.own);
    state.claim = Some(Box::new(claim::of(stamp)));
    if !stays_home {
        // A move to this node is no connection yet, so that an expired session stays expired.
        let known_ms = replica.gone_at_ms.filter(|_| is_same_claim && !was_presumed || replica.moving.is_some());
        replica.gone_at_ms =
            (!row.is_connected || replica.is_home).then(|| known_ms.unwrap_or(hub.plane.clock.now_ms()));
        take_terms(hub, session, state, row);
    }
    state.store_note();
    state.place(hub);
    state.count_dropped(hub); // also notifies the store
    state.account(hub);
    drop(guard);
    if is_new || has_new_epoch {
        subscriptions(rows, session);
    }
}

/// Takes over expiry, identity and will. Only the home has a will and timers.
fn take_terms(hub: &Hub, session: &SharedSession, state: &mut SessionState, row: &SessionRow) {
    let Some((is_home, gone_at_ms)) = state.replica.as_ref().map(|one| (one.is_home, one.gone_at_ms)) else { return };
    state.session_expiry_s = row.expiry_s;
    state.will = row.will.as_deref().filter(|_| is_home).and_then(Will::from_stored).map(Box::new);
    if let Some(identity) = schema::read_identity(&row.identity) {
        state.was_read_by(hub, identity);
    }
    let after = |seconds: u32| gone_at_ms.unwrap_or(0) + u64::from(seconds) * 1000;
    state.ends_at_ms = u64::MAX;
    if is_home && row.expiry_s != SESSION_NEVER_EXPIRES {
        state.ends_at_ms = after(row.expiry_s);
        hub.arm(state.ends_at_ms, Timer::SessionEnd(Arc::clone(&session.client_id)));
    }
    if let Some(will) = &state.will {
        state.will_due_ms = after(will.delay_s.min(row.expiry_s));
        hub.arm(state.will_due_ms, Timer::Will(Arc::clone(&session.client_id)));
    }
    state.store_terms(hub, gone_at_ms);
}

/// Carries out the rows of all subscriptions of a session.
pub(super) fn subscriptions(rows: &Rows<'_>, session: &Arc<SharedSession>) {
    let prefix = key_of(&session.client_id, "");
    let mut all = session.lock().subscriptions.all();
    all.extend(rows.cluster.session_keys(&prefix).iter().filter_map(|key| key.strip_prefix(&prefix)).map(Box::from));
    all.sort_unstable();
    all.dedup();
    all.iter().for_each(|whole| subscription(rows, session, whole));
}

/// Carries out the row of a subscription.
fn subscription(rows: &Rows<'_>, session: &Arc<SharedSession>, whole: &str) {
    let Some(epoch) = session.lock().replica.as_ref().map(|replica| replica.note.epoch) else { return };
    if !rows
        .session(&session.client_id)
        .and_then(|(row, _)| row)
        .is_some_and(|row| row.is_persistent && row.epoch <= epoch)
    {
        return; // the replica is about to be discarded
    }
    let hub = rows.hub;
    let key = key_of(&session.client_id, whole);
    let (value, stamp) = rows.cluster.session_row(&key).unzip();
    let value = value.flatten();
    let valid =
        value.as_deref().and_then(<[u8]>::split_first_chunk).filter(|(of, _)| u64::from_le_bytes(**of) >= epoch);
    // Only an UNSUBSCRIBE, whose stamp is a claim without a revision, removes a subscription from a session that goes
    // on. Other deletions come from an end of the session that has lost against a later CONNECT.
    let is_unsubscribed = value.is_none() && stamp.is_some_and(|stamp| claim::of(stamp) == stamp);
    match (valid, stored_subscription::get(hub, session, whole)) {
        (Some((_, wanted)), own) if own.as_deref() != Some(wanted) => {
            stored_subscription::set(hub, session, whole, Some(wanted));
        }
        (None, Some(_)) if is_unsubscribed => stored_subscription::set(hub, session, whole, None),
        // The subscription is from before the cluster, or another node has presumed the session over.
        (None, Some(own)) => {
            let stamp =
                stamp.map_or_else(|| claim::of(rows.cluster.first_stamp()), |stamp| claim::revise(stamp, rows.own));
            rows.write(&key, Some(&subscription_row(epoch, &own)), stamp);
        }
        _ => {}
    }
}
