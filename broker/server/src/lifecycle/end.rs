//! Handles the end of a session's connection, and of the session itself.
//!
//! This module applies `session_expiry_max_s` to the expiry in a DISCONNECT. `primer_mqtt::session` applies it to the
//! one in a CONNECT.

use std::sync::Arc;

use primer::{
    drops::Reason,
    frontend::storage::{CommitId, Draft, StoreChange},
};

use crate::{
    blocking,
    limits::{DELIVERIES_PER_TURN_MAX, FILTERS_PER_TURN_MAX},
    publish::{batch::PublishBatch, share_handover},
    replication::rows::SessionRows,
    schema,
    session::{
        SharedSession,
        disconnect_reason::WillAction,
        feed::lease::DisconnectCause,
        hub::Hub,
        state::attachment::Attachment,
        will::{DueWill, StoredWill},
    },
    subscription::subscribe,
    timers::Timer,
    will::{delay, due},
};

/// Releases the session when its connection closes. Calls `notify` to announce the disconnect, publishes or schedules
/// the will, and ends the session or schedules its expiry. Only then can another connection open the session, so this
/// connection's effects come first.
pub(crate) fn release_session(
    hub: &Hub,
    session: &Arc<SharedSession>,
    will_action: WillAction,
    session_expiry_s: Option<u32>,
    notify: impl FnOnce(),
) {
    let now_ms = hub.plane.clock.now_ms();
    let mut guard = session.lock();
    let state = &mut *guard;
    session.set_online(false);
    if let Some(seconds) = session_expiry_s {
        state.lifetime.set_expiry_s(seconds.min(hub.settings.options().protocol.session_expiry_max_s));
    }
    let leaving = match will_action {
        _ if hub.shutdown.is_stopping() => DisconnectCause::Dismissed,
        WillAction::Clean => DisconnectCause::Goodbye,
        WillAction::WithWill => DisconnectCause::Lost,
    };
    state.detach(hub, now_ms, leaving);
    session.update_capacity(state);
    let expiry_s = state.lifetime.expiry_s();
    let due = delay::take_or_schedule(&hub.timers, state, &session.client_id, will_action, now_ms);
    let queue = state.durable.as_ref().map(|durable| durable.queue);
    let is_over = will_action == WillAction::Clean || due.is_some();
    drop(guard);
    notify();
    let mut batch = PublishBatch::for_task(hub);
    if due.is_some() {
        // If the session ends too, do that in the same commit as the will.
        if expiry_s == 0 {
            session.lock().will.set(due);
        } else {
            let store = queue.map_or(StoredWill::Nothing, StoredWill::Will);
            due::publish(DueWill::new(Arc::clone(&session.client_id), due, store), hub, &mut batch);
        }
    } else if let Some(queue) = queue.filter(|_| is_over) {
        batch.draft.change(StoreChange::Remove { queue, key: schema::WILL.into() });
    }
    batch.finish(hub);
    if expiry_s == 0 {
        // No acknowledgement depends on the confirmation.
        let _ = end_session(hub, session);
    } else if expiry_s != primer_mqtt::session::SESSION_NEVER_EXPIRES {
        hub.timers.arm(now_ms + u64::from(expiry_s) * 1000, Timer::SessionEnd(Arc::clone(&session.client_id)));
    }
    SessionRows::lock(hub).iter().for_each(|rows| rows.update(session));
    session.lock().attachment = Attachment::Free;
    session.changed.notify_waiters();
}

/// Ends a disconnected session. Removes its subscriptions, publishes its will, and hands undelivered share group
/// messages over to other members, except at QoS 2 [MQTT-4.8.2-5]. Returns the commit that removes the session from the
/// store, if it was stored.
pub(crate) fn end_session(hub: &Hub, session: &Arc<SharedSession>) -> Option<CommitId> {
    let is_heavy = {
        let state = session.lock();
        state.active.queue.len() > DELIVERIES_PER_TURN_MAX || state.subscriptions.filters().len() > FILTERS_PER_TURN_MAX
    };
    blocking::run(is_heavy, || end_session_in_batch(hub, session, PublishBatch::for_task(hub)))
}

/// Like [`end_session`], but safe to call from outside the broker's own tasks.
pub(crate) fn end_session_now(hub: &Hub, session: &Arc<SharedSession>) -> Option<CommitId> {
    end_session_in_batch(hub, session, PublishBatch::begin(hub))
}

fn end_session_in_batch(hub: &Hub, session: &Arc<SharedSession>, mut batch: PublishBatch<'_>) -> Option<CommitId> {
    let rows = SessionRows::lock(hub);
    let (queue, (left, stored), subscriptions, will, will_queue) = {
        let mut state = session.lock();
        if state.has_ended() || state.is_connected() {
            return None;
        }
        let queue = state.durable.as_ref().map(|durable| durable.queue);
        let ended = state.end(hub);
        (queue, ended, state.take_subscriptions(), state.will.take(), state.will.take_queue())
    };
    let rest = stored.and_then(|stored| share_handover::end(&hub.plane, &mut batch.draft, stored));
    unregister(hub, session, subscriptions);
    share_handover::reassign_from_memory(hub, &mut batch, left);
    if will.is_some() {
        // Use a single commit, so that if the process exits first, the next one finds both the session and its will.
        let store = match (&rest, queue.or(will_queue)) {
            (Some(rest), _) => StoredWill::Will(rest.queue),
            (None, Some(queue)) => StoredWill::Session(queue),
            (None, None) => StoredWill::Nothing,
        };
        due::publish(DueWill::new(Arc::clone(&session.client_id), will, store), hub, &mut batch);
    } else if let (Some(queue), Some(storage)) = (will_queue, hub.plane.storage()) {
        let mut draft = Draft::default();
        draft.change(StoreChange::Drop(queue)); // the client has disconnected cleanly
        storage.store().note(draft);
    }
    rows.into_iter().for_each(|rows| rows.end(session));
    // Sync the end of a persistent session, because it may be reported to a client.
    let commit = if queue.is_some() { batch.submit_awaited(hub) } else { None };
    batch.finish(hub);
    if let Some(rest) = rest {
        share_handover::resume_handover(rest, hub, false);
    }
    commit
}

/// Drops the replica of a session that another node has ended. Returns false if a connection is using the session.
pub(crate) fn discard(hub: &Hub, session: &SharedSession) -> bool {
    let mut state = session.lock();
    if !state.is_free() {
        return false;
    }
    // The node that ended the session already counted the messages it knew about.
    if state
        .replica
        .as_ref()
        .is_some_and(|replica| replica.ownership.is_leader() || !replica.messages.inspect().is_in_sync())
    {
        hub.plane.drops.add(Reason::SessionEnded, state.active.queue.len() as u64);
    }
    state.will.set(None);
    let (_, stored) = state.end(hub);
    let subscriptions = state.take_subscriptions();
    drop(state);
    if let Some((mut stored, storage)) = stored.zip(hub.plane.storage()) {
        let mut draft = Draft::default();
        stored.durable.move_changes(&mut draft);
        draft.change(StoreChange::Drop(stored.durable.queue));
        storage.store().note(draft);
    }
    unregister(hub, session, subscriptions);
    true
}

/// Removes an ended session from the timers, the routing table and the registry.
fn unregister(hub: &Hub, session: &SharedSession, filters: impl Iterator<Item = Box<str>>) {
    hub.timers.disarm(&Timer::Will(Arc::clone(&session.client_id)));
    hub.timers.disarm(&Timer::SessionEnd(Arc::clone(&session.client_id)));
    subscribe::unroute(&hub.plane, session, &filters.collect::<Vec<_>>());
    hub.registry.remove(session);
    hub.stats.session_drops.forget(&session.client_id);
    session.changed.notify_waiters();
}
