//! Reconciles a node's sessions with the cluster's rows. Each function reads the current row, so late or repeated calls
//! are harmless. The decisions are made by [`ownership`].
//!
//! - A session's *row key* is its client ID. A subscription's is the client ID, a NUL and the full filter, including
//!   any prefix such as `$share/group/`.
//! - A *claim* is the stamp with which a connection takes a session. The later claim wins.
//! - To *revise* a row is to change or delete it under its existing claim. A revision never beats a later claim.
//! - An *epoch* distinguishes successive sessions with the same client ID. Messages and subscriptions from an earlier
//!   epoch are obsolete.
//! - A *sweep* checks every session row for something that this node must take over or report; see `take_over`.

use std::sync::Arc;

use primer::{
    NodeId,
    frontend::cluster::{MessageIdSet, Stamp},
};
use primer_mqtt::session::SESSION_NEVER_EXPIRES;
use primer_sessions::{
    claim,
    ownership::{self, LocalConnection, OwnershipDecision, RowEffect, SubscriptionStep, subscription_row},
    wire::{Message as _, SessionRow},
};

use super::client_ids;
use crate::{
    lifecycle::end,
    limits::SWEEP_PAUSE_MS,
    replication::{exchanges, replicas, rows::SessionRows},
    schema::{self, subscription_key},
    session::{SessionState, SharedSession, authorization, hub::Hub, will::SessionWill},
    subscription::stored,
    timers::Timer,
};

/// Applies rows that other nodes have changed.
pub(crate) fn apply_changed_rows(hub: &Hub, keys: &[Box<str>]) {
    // Apply sessions first. A subscription row is ignored unless the session has a local replica, and is judged by that
    // replica's epoch. The session's row may create the replica or change its epoch.
    let (subscriptions, sessions): (Vec<&Box<str>>, _) = keys.iter().partition(|key| key.contains('\0'));
    for key in sessions.into_iter().chain(subscriptions) {
        let Some(rows) = SessionRows::lock(hub) else { return };
        match key.split_once('\0') {
            Some((client_id, full_filter)) => {
                hub.registry.get(client_id).iter().for_each(|local| apply_subscription_row(&rows, local, full_filter));
            }
            None => apply_session_row(&rows, key),
        }
    }
}

/// Announces the sessions of a node that is starting or joining. The cluster's rows take precedence over existing local
/// sessions.
pub(crate) fn announce_sessions(rows: &SessionRows<'_>) {
    let hub = rows.hub;
    let first = claim::of(rows.cluster.rows().first_stamp());
    for local in hub.registry.all() {
        let mut state = local.lock();
        if state.replica.is_none() && state.lifetime.expiry_s() > 0 {
            replicas::replicate(&hub.plane, &mut state, None, MessageIdSet::default(), |_| None);
        }
        state.claim = Some(Box::new(rows.session(&local.client_id).map_or(first, |(_, stamp)| claim::of(stamp))));
        if let Some(row) = rows.encode_session_row(&state).filter(|_| rows.session(&local.client_id).is_none()) {
            rows.write(&local.client_id, Some(&row), first);
        }
        if state.will.is_some() && !state.is_connected() {
            // After a quick restart, give the client as long to reconnect as it would have if the node were lost.
            let due_ms = state.will.due_ms().max(hub.replication.lost_at_ms(hub.plane.clock.now_ms(), rows.own));
            state.will.schedule(&hub.timers, &local.client_id, due_ms);
        }
        state.announce_all(hub);
        drop(state);
        apply_session_row(rows, &local.client_id);
        apply_subscription_rows(rows, &local);
    }
    rows.cluster
        .sessions()
        .keys("")
        .iter()
        .filter(|key| !key.contains('\0'))
        .for_each(|key| apply_session_row(rows, key));
}

/// Applies a session's row.
pub(crate) fn apply_session_row(rows: &SessionRows<'_>, client_id: &str) {
    let hub = rows.hub;
    let was_partial = rows.cluster.rows().is_partial();
    // There are three cases. With neither a stamp nor a row, the table has no entry for the client. With only a stamp,
    // the session has ended (or its row failed to decode). With both, the session exists.
    let (row, stamp) = rows.session(client_id).unzip();
    let row = row.flatten();
    if let Some(row) = row.as_ref().filter(|row| row.leader != rows.own.0) {
        // Schedule a sweep if the session may need a new leader: once an absent leader counts as lost, or immediately
        // if the leader is draining.
        match hub.replication.view().get(NodeId(row.leader)) {
            None => {
                let now_ms = hub.plane.clock.now_ms();
                let lost_at_ms = hub.replication.lost_at_ms(now_ms, NodeId(row.leader));
                hub.replication.sweep_at(lost_at_ms.max(now_ms + SWEEP_PAUSE_MS));
            }
            Some(leader) if leader.is_draining => hub.replication.sweep_at(0),
            Some(_) => {}
        }
    }
    if let Some(local) = hub.registry.get(client_id) {
        let mut state = local.lock();
        if state.is_connected() {
            return stamp
                .into_iter()
                .for_each(|stamp| apply_to_connected(rows, &local, &mut state, row.as_ref(), stamp));
        }
        // Retry later if a connection is opening or releasing the session, or if a missing row may still be in transit.
        // Rows arrive concurrently, so `is_partial` is read both before and after the lookup: a transfer may have
        // finished just after it, or started just before it.
        if !state.is_free() || stamp.is_none() && (was_partial || rows.cluster.rows().is_partial()) {
            return hub.replication.defer(client_id);
        }
        if state.replica.as_ref().is_some_and(|replica| !ownership::continues(row.as_ref(), replica.note.epoch)) {
            drop(state);
            if !end::discard(hub, &local) {
                return hub.replication.defer(client_id);
            }
        }
    }
    // After starting from an outdated disk, other nodes may report connections that ended with the previous process.
    // The sweep handles the end of such a connection.
    if let Some((row, stamp)) = row.as_ref().zip(stamp)
        && row.leader == rows.own.0
        && row.is_connected
        && !rows.is_publishing_will(client_id, stamp)
    {
        hub.replication.sweep_at(hub.plane.clock.now_ms() + SWEEP_PAUSE_MS);
    }
    if let Some((row, stamp)) = row.filter(|row| row.is_persistent).zip(stamp) {
        apply_to_disconnected(
            rows,
            &hub.registry.get_or_create(&hub.settings.queue_bounds(), &client_id.into()),
            &row,
            stamp,
        );
    }
}

/// Applies a row while the client is connected to this node.
fn apply_to_connected(
    rows: &SessionRows<'_>,
    session: &SharedSession,
    state: &mut SessionState,
    row: Option<&SessionRow>,
    stamp: Stamp,
) {
    let hub = rows.hub;
    // A connection without a claim is about to make one.
    let Some(claim) = state.claim.as_deref().copied() else { return };
    let client_id = &*session.client_id;
    let is_waking = rows.cluster.membership().is_waking(hub.plane.clock.now_ms());
    let connection =
        LocalConnection { node: rows.own, claim, is_closing: state.attachment.close_reason().is_some(), is_waking };
    match connection.judge(row, stamp) {
        OwnershipDecision::Keep => {}
        // The guard has a side effect. If the other claim may come from a client that this node rejected, `defend`
        // makes a newer claim, announces it and defers the row. The connection then stays open.
        OwnershipDecision::Yield if client_ids::defend(&hub.plane, &hub.replication, state, stamp) => {}
        OwnershipDecision::Yield => {
            replicas::yield_to_newer_connection(hub, state);
            if let Some((replica, row)) = state.replica.as_mut().zip(row) {
                replica.ownership.handle_yield(NodeId(row.leader));
                replica.forget_placement(); // also if the session returns before the next message
            }
            hub.replication.defer(client_id);
        }
        OwnershipDecision::Replace => rows.write(client_id, rows.encode_session_row(state).as_deref(), claim),
        OwnershipDecision::CancelWill => {
            state.cancel_will(&hub.replication);
            hub.replication.defer(client_id);
        }
        OwnershipDecision::Wait => hub.replication.defer(client_id),
        OwnershipDecision::TakeBack => {
            if row.is_none() {
                // The other node ended the session and deleted its subscriptions too.
                for full_filter in state.subscriptions.filters().all() {
                    hub.replication.defer(&subscription_key(client_id, &full_filter));
                }
            }
            // A session that has no will and ends with its connection needs no row.
            let Some(row) = rows.encode_session_row(state) else { return };
            rows.revise(client_id, Some(&row), stamp);
            state.replica.iter_mut().for_each(|replica| replica.forget_placement()); // the successor had other holders
            replicas::place(hub, state);
        }
    }
}

/// Updates a disconnected session to match its row.
fn apply_to_disconnected(rows: &SessionRows<'_>, session: &Arc<SharedSession>, row: &SessionRow, stamp: Stamp) {
    let hub = rows.hub;
    let mut guard = session.lock();
    let state = &mut *guard;
    if !state.is_free() || state.has_ended() {
        return hub.replication.defer(&session.client_id);
    }
    exchanges::offer_orphans(&hub.replication, state); // the connection may have ended after the last report
    let is_new = state.replica.is_none();
    if is_new {
        replicas::replicate(&hub.plane, state, None, MessageIdSet::default(), |_| None);
        state.lifetime.establish();
    }
    let Some(replica) = &mut state.replica else { return };
    let known_claim = state.claim.as_deref().copied().filter(|_| !is_new);
    let now_ms = hub.plane.clock.now_ms();
    let was_cut_off = hub.replication.lost_before_start().contains(&NodeId(row.leader));
    if known_claim == Some(claim::of(stamp))
        && let Some(corrected) = replica.ownership.correct(now_ms, row, stamp, was_cut_off)
    {
        rows.revise(&session.client_id, Some(&corrected.encode_to_vec()), stamp);
        drop(guard);
        // Apply the corrected row. It names this node as the leader, so it is not corrected again.
        return apply_session_row(rows, &session.client_id);
    }
    let effect = replica.ownership.handle_row(now_ms, row, stamp, known_claim);
    if effect == RowEffect::Known {
        return;
    }
    let has_new_epoch = std::mem::replace(&mut replica.note.epoch, row.epoch) != row.epoch;
    state.claim = Some(Box::new(claim::of(stamp)));
    // Such a will comes from a disk that missed the DISCONNECT or the will's publication.
    let has_stale_will = state.will.is_some() && row.will.is_none() && !row.is_connected;
    if effect == RowEffect::NewTerms || has_stale_will {
        apply_row_terms(hub, session, state, row);
    }
    replicas::store_note(state);
    replicas::place(hub, state);
    state.count_dropped(hub); // also notifies the store
    state.account(&hub.plane);
    drop(guard);
    if is_new || has_new_epoch {
        apply_subscription_rows(rows, session);
    }
}

/// Applies the row's expiry, identity and will. Only the leader holds the will and timers.
fn apply_row_terms(hub: &Hub, session: &SharedSession, state: &mut SessionState, row: &SessionRow) {
    let Some(replica) = &state.replica else { return };
    let is_leader = replica.ownership.is_leader();
    let now_ms = hub.plane.clock.now_ms();
    let absent_ms = replica.ownership.absent_ms(now_ms);
    state.lifetime.set_expiry_s(row.expiry_s);
    state.will.set(SessionWill::from_row(row).filter(|_| is_leader).map(Box::new));
    if let Some(identity) = schema::read_identity(&row.identity) {
        authorization::restore_reader(hub, state, identity);
    }
    let after = |seconds: u32| (now_ms + u64::from(seconds) * 1000).saturating_sub(absent_ms.unwrap_or(0));
    state.lifetime.set_ends_at_ms(u64::MAX);
    if is_leader && row.expiry_s != SESSION_NEVER_EXPIRES {
        state.lifetime.set_ends_at_ms(after(row.expiry_s));
        hub.timers.arm(state.lifetime.ends_at_ms(), Timer::SessionEnd(Arc::clone(&session.client_id)));
    }
    if let Some(will) = state.will.get() {
        let due_ms = after(will.delay_s.min(row.expiry_s));
        state.will.schedule(&hub.timers, &session.client_id, due_ms);
    }
    state.store_terms(&hub.plane, absent_ms);
}

/// Applies the rows for all of a session's subscriptions.
pub(crate) fn apply_subscription_rows(rows: &SessionRows<'_>, session: &Arc<SharedSession>) {
    let prefix = subscription_key(&session.client_id, "");
    let mut all = session.lock().subscriptions.filters().all();
    all.extend(rows.cluster.sessions().keys(&prefix).iter().filter_map(|key| key.strip_prefix(&prefix)).map(Box::from));
    all.sort_unstable();
    all.dedup();
    all.iter().for_each(|full_filter| apply_subscription_row(rows, session, full_filter));
}

/// Applies a subscription's row.
fn apply_subscription_row(rows: &SessionRows<'_>, session: &Arc<SharedSession>, full_filter: &str) {
    let Some(epoch) = session.lock().replica.as_ref().map(|replica| replica.note.epoch) else { return };
    let session_row = rows.session(&session.client_id).and_then(|(row, _)| row);
    if !ownership::continues(session_row.as_ref(), epoch) {
        return; // the replica is about to be discarded
    }
    let hub = rows.hub;
    let key = subscription_key(&session.client_id, full_filter);
    let row = rows.cluster.sessions().get(&key);
    let row = row.as_ref().map(|(value, stamp)| (value.as_deref(), *stamp));
    let own = stored::get(&hub.plane, session, full_filter);
    match ownership::merge_subscription(epoch, own.as_deref(), row) {
        SubscriptionStep::Keep => {}
        SubscriptionStep::Set(wanted) => stored::set(hub, session, full_filter, Some(wanted)),
        SubscriptionStep::Remove => stored::set(hub, session, full_filter, None),
        SubscriptionStep::Restore(own) => {
            let stamp = match row {
                Some((_, stamp)) => claim::revise(stamp, rows.own),
                None => claim::of(rows.cluster.rows().first_stamp()),
            };
            rows.write(&key, Some(&subscription_row(epoch, own)), stamp);
        }
    }
}
