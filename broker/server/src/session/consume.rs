//! Consuming of queues and logs by a connected client: joins them, and moves their messages into the session while the
//! client has room. [`Consuming`] has the subscriptions.

pub(crate) mod feed;
pub(crate) mod lease;
pub(crate) mod log_feed;
mod presentation;

use std::{sync::Arc, task::Context};

use primer::ConsumeOptions;
use primer_core::commit::Refused;
use primer_mqtt::Version;

use self::{
    feed::{Unserved, Worker},
    lease::Leaving,
};
use super::hub::Hub;
use crate::{
    limits::{PASSED_OVER_MAX, PREFETCH_MAX, PUMP_BYTES_MAX},
    session::{
        SessionState,
        state::consuming::{Consuming, NewFeed, Turn},
    },
};

/// Sets the prefetch that a new connection has asked for, and starts to consume from the subscribed queues and logs.
pub(crate) fn begin(hub: &Hub, state: &mut SessionState, prefetch: Option<u32>) {
    if prefetch.is_some() || state.consuming.is_some() {
        state.consuming.get_or_insert_default().set_prefetch(prefetch);
    }
    join(hub, state);
}

/// Applies changed rights: leaves queues that may not be consumed from any more, and joins others. Leaving one queue
/// returns the session's messages of all queues.
pub(crate) fn join_anew(hub: &Hub, state: &mut SessionState) {
    let Some(consuming) = &state.consuming else { return };
    if consuming.has_lost_right(&hub.settings, &hub.access, state.rights.reader_with_rules(&hub.access)) {
        state.leave_queues(&hub.plane, &hub.timers, Leaving::Dismissed);
    }
    join(hub, state);
}

fn join(hub: &Hub, state: &mut SessionState) {
    if let Some(Consumer { consuming, client_id, worker }) = Consumer::of(hub, state) {
        consuming.join(hub, client_id, worker);
    }
}

/// Subscribes to a queue or a log.
///
/// # Errors
/// The subscription cannot be served, or the session has too many of its kind.
pub(crate) fn subscribe(hub: &Hub, state: &mut SessionState, new: NewFeed<'_>) -> Result<(), Unserved> {
    state.consuming.get_or_insert_default();
    Consumer::of(hub, state).map_or(Ok(()), |Consumer { consuming, worker, .. }| consuming.subscribe(worker, new))
}

/// Carries out a worker's publish to `$ack/TOKEN`.
///
/// # Errors
/// See [`OpenLeases::answer`](lease::OpenLeases::answer).
pub(crate) fn answer(state: &mut SessionState, token: &str, payload: &[u8]) -> Result<(), Refused> {
    state.consuming.as_mut().ok_or(Refused::NoLease)?.leases.answer(token, payload)
}

/// Sends messages from queues, as far as the client's window and the buffer allow. Takes turns between the
/// subscriptions.
pub(crate) fn advance(hub: &Hub, state: &mut SessionState, cx: &Context<'_>, now_ms: u64) {
    let count = state.consuming.as_deref().map_or(0, Consuming::len);
    if let Some(consuming) = state.consuming.as_mut().filter(|_| count > 1) {
        consuming
            .leases
            .renew_waiting(now_ms, state.active.queue.leased().filter_map(|(_, item)| item.lease.as_deref()));
    }
    let mut idle = 0;
    let mut withheld = 0;
    while idle < count && withheld < PASSED_OVER_MAX && has_room(state) {
        let Some(Consumer { consuming, client_id, worker }) = Consumer::of(hub, state) else { break };
        match consuming.take_turn(hub, client_id, worker, cx, now_ms) {
            Turn::Taken(item) => {
                // No publisher waits for this entry, which is sent at once.
                let _ = state.active.queue.append(item);
                state.pump(hub, now_ms);
                idle = 0;
            }
            Turn::Withheld => {
                idle = 0;
                withheld += 1;
            }
            Turn::Idle => idle += 1,
        }
    }
    if let Some(consuming) = &mut state.consuming {
        consuming.set_has_more(idle < count);
    }
    state.store_positions(&hub.plane, &hub.timers);
}

/// Returns true if there may be more messages, and there is room for them now.
pub(crate) fn can_advance(state: &SessionState) -> bool {
    state.consuming.as_ref().is_some_and(|consuming| consuming.has_more()) && has_room(state)
}

pub(crate) fn has_room(state: &SessionState) -> bool {
    state.is_connected()
        && !state.holds_packets()
        && state.attachment.close_reason().is_none()
        && !state.has_next()
        && !state.active.machine.has_resends()
        && state.active.machine.credit() > 0
        && state.backlog() < PUMP_BYTES_MAX
        && !state.active.queue.is_full() // a refused message would come again at once, over and over
}

/// Subscriptions of a session to queues and logs, with their view of the client.
struct Consumer<'s> {
    consuming: &'s mut Consuming,
    client_id: &'s Arc<str>,
    worker: Worker<'s>,
}

impl<'s> Consumer<'s> {
    /// Returns `None` if the session has no such subscriptions.
    fn of(hub: &'s Hub, state: &'s mut SessionState) -> Option<Self> {
        let consuming = state.consuming.as_mut()?;
        // A consumer never holds more than its client takes without an acknowledgement.
        let window =
            u32::try_from(state.active.machine.credit() + state.active.machine.in_flight()).unwrap_or(u32::MAX);
        let prefetch = window.min(consuming.prefetch().unwrap_or(u32::MAX)).clamp(1, PREFETCH_MAX);
        let is_adaptive = consuming.prefetch().is_none();
        let tenant = state.rights.reader().map(|reader| reader.tenant()).unwrap_or_default();
        let worker = Worker {
            node: &hub.plane.node,
            budget: &hub.plane.budget,
            clock: &hub.plane.clock,
            decider: &*hub.access.decider,
            denials: &hub.stats.denials,
            dialect: hub.settings.options().dialect,
            is_stopping: hub.shutdown.is_stopping(),
            account: state.memory.account(),
            restricted: state.rights.reader_with_rules(&hub.access),
            options: ConsumeOptions { is_adaptive, keeps_leases: true, tenant, ..ConsumeOptions::prefetch(prefetch) },
            is_v5: state.active.machine.version().is_some_and(Version::is_v5),
        };
        Some(Self { consuming, client_id: &state.client_id, worker })
    }
}
