//! Will Delay Interval (MQTT 5.0, 3.1.3.2.2): the timer that is set when a connection closes, and what happens when it
//! fires.
//!
//! A connection that resumes the session cancels the timer; see `SessionState::cancel_will`. If the session ends before
//! the delay elapses, `lifecycle::end` publishes the will.

use std::sync::Arc;

use super::due;
use crate::{
    publish::batch::PublishBatch,
    replication::rows::SessionRows,
    session::{
        SessionState, SharedSession,
        disconnect_reason::WillAction,
        hub::Hub,
        will::{DueWill, SessionWill},
    },
    timers::BrokerTimers,
};

/// Handles the will when a connection closes, and returns it if it is due now. A delayed will is scheduled, and a clean
/// disconnect drops it.
pub(crate) fn take_or_schedule(
    timers: &BrokerTimers,
    state: &mut SessionState,
    client_id: &Arc<str>,
    will_action: WillAction,
    now_ms: u64,
) -> Option<Box<SessionWill>> {
    let expiry_s = state.lifetime.expiry_s();
    let mut due = None;
    if will_action == WillAction::Clean {
        state.will.set(None);
    } else if state.will.get().is_some_and(|will| will.delay_s == 0 || expiry_s == 0) {
        due = state.will.take();
    } else if let Some(will) = state.will.get() {
        let due_ms = now_ms + u64::from(will.delay_s.min(expiry_s)) * 1000;
        state.will.schedule(timers, client_id, due_ms);
    }
    due
}

/// Publishes a disconnected session's will if `is_due` returns true for its due time. During shutdown, a will is
/// published early if its session ends with the process.
pub(crate) fn publish_will_if_due(
    hub: &Hub,
    batch: &mut PublishBatch,
    session: &SharedSession,
    is_due: impl FnOnce(u64) -> bool,
) {
    let due = {
        let mut state = session.lock();
        let queue = state.durable.as_ref().map(|durable| durable.queue);
        if state.is_connected() || !is_due(state.will.due_ms()) { None } else { state.will.take_due(queue) }
    };
    if let Some((will, store)) = due {
        due::publish(DueWill::new(Arc::clone(&session.client_id), Some(will), store), hub, batch);
        SessionRows::lock(hub).iter().for_each(|rows| rows.update(session));
    }
}
