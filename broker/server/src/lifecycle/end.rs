//! End of a session's connection, and end of a session.
//!
//! `session_expiry_max_s` caps the expiry that a DISCONNECT sets here. `primer_mqtt::session` caps that of a CONNECT.

use std::sync::Arc;

use primer::{
    drops::Reason,
    internal::storage::{Change, CommitId, Draft},
};

use crate::{
    blocking,
    limits::{DELIVERIES_PER_TURN_MAX, FILTERS_PER_TURN_MAX},
    publish::{batch::Batch, share_handover},
    replication::rows::Rows,
    schema,
    session::{
        SharedSession,
        consume::lease::Leaving,
        disconnect_reason::WillAction,
        hub::Hub,
        state::attachment::Attachment,
        will::{Due, StoredWill},
    },
    subscription::subscribe,
    timers::Timer,
    will::{delay, due},
};

/// Releases the session at the end of a connection. Calls `told` to announce the end, publishes or schedules the will,
/// and ends the session or schedules its expiry. Another connection can open the session only afterwards, so that the
/// effects of this connection come first.
pub(crate) fn let_go(
    hub: &Hub,
    session: &Arc<SharedSession>,
    will_action: WillAction,
    session_expiry_s: Option<u32>,
    told: impl FnOnce(),
) {
    let now_ms = hub.plane.clock.now_ms();
    let mut guard = session.lock();
    let state = &mut *guard;
    session.set_online(false);
    if let Some(seconds) = session_expiry_s {
        state.lifetime.set_expiry_s(seconds.min(hub.settings.options().protocol.session_expiry_max_s));
    }
    let leaving = match will_action {
        _ if hub.shutdown.is_stopping() => Leaving::Dismissed,
        WillAction::Clean => Leaving::Goodbye,
        WillAction::WithWill => Leaving::Lost,
    };
    state.detach(hub, now_ms, leaving);
    session.note_room(state);
    let expiry_s = state.lifetime.expiry_s();
    let due = delay::take_or_schedule(&hub.timers, state, &session.client_id, will_action, now_ms);
    let queue = state.durable.as_ref().map(|durable| durable.queue);
    let is_over = will_action == WillAction::Clean || due.is_some();
    drop(guard);
    told();
    let mut batch = Batch::of_task(hub);
    if due.is_some() {
        // If the session ends as well, its end and the will are one commit.
        if expiry_s == 0 {
            session.lock().will.set(due);
        } else {
            let store = queue.map_or(StoredWill::Nothing, StoredWill::Will);
            due::publish(Due::new(Arc::clone(&session.client_id), due, store), hub, &mut batch);
        }
    } else if let Some(queue) = queue.filter(|_| is_over) {
        batch.draft.change(Change::Remove { queue, key: schema::WILL.into() });
    }
    batch.finish(hub);
    if expiry_s == 0 {
        // No acknowledgement depends on the confirmation.
        let _ = end_session(hub, session);
    } else if expiry_s != primer_mqtt::session::SESSION_NEVER_EXPIRES {
        hub.timers.arm(now_ms + u64::from(expiry_s) * 1000, Timer::SessionEnd(Arc::clone(&session.client_id)));
    }
    Rows::lock(hub).iter().for_each(|rows| rows.update(session));
    session.lock().attachment = Attachment::Free;
    session.changed.notify_waiters();
}

/// Ends a session without a connection. Removes the subscriptions, publishes the will, and hands undelivered messages
/// of share groups on to other members, except for QoS 2 [MQTT-4.8.2-5]. Returns the commit that ends the session in
/// the store, if it was stored.
pub(crate) fn end_session(hub: &Hub, session: &Arc<SharedSession>) -> Option<CommitId> {
    let is_heavy = {
        let state = session.lock();
        state.active.queue.len() > DELIVERIES_PER_TURN_MAX || state.subscriptions.filters().len() > FILTERS_PER_TURN_MAX
    };
    blocking::run(is_heavy, || end_in(hub, session, Batch::of_task(hub)))
}

/// Like [`end_session`], but may be called from outside of the broker's own tasks.
pub(crate) fn end_session_now(hub: &Hub, session: &Arc<SharedSession>) -> Option<CommitId> {
    end_in(hub, session, Batch::begin(hub))
}

fn end_in(hub: &Hub, session: &Arc<SharedSession>, mut batch: Batch<'_>) -> Option<CommitId> {
    let rows = Rows::lock(hub);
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
    share_handover::hand_on_from_memory(hub, &mut batch, left);
    if will.is_some() {
        // In one commit: if the process ends before it, the next process finds both the session and its will.
        let store = match (&rest, queue.or(will_queue)) {
            (Some(rest), _) => StoredWill::Will(rest.queue),
            (None, Some(queue)) => StoredWill::Session(queue),
            (None, None) => StoredWill::Nothing,
        };
        due::publish(Due::new(Arc::clone(&session.client_id), will, store), hub, &mut batch);
    } else if let (Some(queue), Some(storage)) = (will_queue, hub.plane.storage()) {
        let mut draft = Draft::default();
        draft.change(Change::Drop(queue)); // the client has disconnected cleanly
        storage.store().note(draft);
    }
    rows.into_iter().for_each(|rows| rows.end(session));
    // The end of a persistent session is synced, because a client may be told of it.
    let commit = if queue.is_some() { batch.submit_awaited(hub) } else { None };
    batch.finish(hub);
    if let Some(rest) = rest {
        share_handover::go_on(rest, hub, false);
    }
    commit
}

/// Drops the replica of a session that another node has ended. Returns false if a connection has the session.
pub(crate) fn discard(hub: &Hub, session: &SharedSession) -> bool {
    let mut state = session.lock();
    if !state.is_free() {
        return false;
    }
    // The node that has ended the session has counted the messages that it knew of.
    if state.replica.as_ref().is_some_and(|replica| replica.ownership.is_leader() || !replica.messages.is_in_step()) {
        hub.plane.drops.add(Reason::SessionEnded, state.active.queue.len() as u64);
    }
    state.will.set(None);
    let (_, stored) = state.end(hub);
    let subscriptions = state.take_subscriptions();
    drop(state);
    if let Some((mut stored, storage)) = stored.zip(hub.plane.storage()) {
        let mut draft = Draft::default();
        stored.durable.move_changes(&mut draft);
        draft.change(Change::Drop(stored.durable.queue));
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
