//! Lets a connected client consume from queues and logs, by joining them and moving their messages into the session
//! while the client has capacity. [`ConsumerSet`] holds the subscriptions.

use std::{sync::Arc, task::Context};

use primer::ConsumeOptions;
use primer_core::commit::Refused;
use primer_mqtt::Version;

use super::{
    feed::{FeedError, WorkerContext, lease::DisconnectCause},
    hub::{Hub, Plane},
    state::{
        SessionState,
        consuming::{ConsumeOutcome, ConsumerSet, NewFeed},
    },
};
use crate::{
    limits::{PREFETCH_MAX, PUMP_BYTES_MAX, SKIPPED_RECORDS_MAX},
    timers::BrokerTimers,
};

/// Sets the prefetch requested by a new connection, and starts consuming from the subscribed queues and logs.
pub(crate) fn begin(hub: &Hub, state: &mut SessionState, prefetch: Option<u32>) {
    if prefetch.is_some() || state.consuming.is_some() {
        state.consuming.get_or_insert_default().set_prefetch(prefetch);
    }
    join(hub, state);
}

/// Applies changed permissions by leaving queues the client may no longer consume from, and joining others. Leaving one
/// queue requeues the session's messages from all queues.
pub(crate) fn rejoin_queues(hub: &Hub, state: &mut SessionState) {
    let Some(consuming) = &state.consuming else { return };
    if consuming.has_lost_permission(&hub.settings, &hub.access, state.permissions.reader_with_rules(&hub.access)) {
        state.leave_queues(&hub.plane, &hub.timers, DisconnectCause::Dismissed);
    }
    join(hub, state);
}

fn join(hub: &Hub, state: &mut SessionState) {
    if let Some(ConsumerContext { consuming, client_id, worker }) = ConsumerContext::of(hub, state) {
        consuming.join(&hub.settings, &hub.access, client_id, worker);
    }
}

/// Subscribes to a queue or a log.
///
/// # Errors
/// Fails if the subscription cannot be served, or the session has too many of its kind.
pub(crate) fn subscribe(hub: &Hub, state: &mut SessionState, new: NewFeed<'_>) -> Result<(), FeedError> {
    state.consuming.get_or_insert_default();
    ConsumerContext::of(hub, state)
        .map_or(Ok(()), |ConsumerContext { consuming, worker, .. }| consuming.subscribe(worker, new))
}

/// Handles a worker's publish to `$ack/TOKEN`.
///
/// # Errors
/// See [`OpenLeases::answer`](super::feed::lease::OpenLeases::answer).
pub(crate) fn answer(state: &mut SessionState, token: &str, payload: &[u8]) -> Result<(), Refused> {
    state.consuming.as_mut().ok_or(Refused::NoLease)?.leases.answer(token, payload)
}

/// Sends messages from queues as far as the client's window and the buffer allow, rotating between subscriptions.
pub(crate) fn advance(hub: &Hub, state: &mut SessionState, cx: &Context<'_>, now_ms: u64) {
    let count = state.consuming.as_deref().map_or(0, ConsumerSet::len);
    if let Some(consuming) = state.consuming.as_mut().filter(|_| count > 1) {
        consuming
            .leases
            .renew_waiting(now_ms, state.active.queue.inspect().leased().filter_map(|(_, item)| item.lease.as_deref()));
    }
    let mut idle = 0;
    let mut withheld = 0;
    while idle < count && withheld < SKIPPED_RECORDS_MAX && has_capacity(state) {
        let Some(ConsumerContext { consuming, client_id, worker }) = ConsumerContext::of(hub, state) else { break };
        match consuming.take_turn(&hub.timers, client_id, worker, cx, now_ms) {
            ConsumeOutcome::Taken(item) => {
                // No publisher is waiting for this entry, which is sent immediately.
                let _ = state.active.queue.append(item);
                state.pump(hub, now_ms);
                idle = 0;
            }
            ConsumeOutcome::Withheld => {
                idle = 0;
                withheld += 1;
            }
            ConsumeOutcome::Idle => idle += 1,
        }
    }
    if let Some(consuming) = &mut state.consuming {
        consuming.set_has_more(idle < count);
    }
    state.store_positions(&hub.plane, &hub.timers);
}

/// Returns true if there may be more messages and there is now space for them.
pub(crate) fn can_advance(state: &SessionState) -> bool {
    state.consuming.as_ref().is_some_and(|consuming| consuming.has_more()) && has_capacity(state)
}

pub(crate) fn has_capacity(state: &SessionState) -> bool {
    state.is_connected()
        && !state.holds_packets()
        && state.attachment.close_reason().is_none()
        && !state.has_next()
        && !state.active.machine.has_resends()
        && state.active.machine.credit() > 0
        && state.backlog() < PUMP_BYTES_MAX
        && !state.active.queue.is_full() // a refused message would come again at once, over and over
}

impl SessionState {
    /// Leaves all queues and logs, and releases their messages to other consumers.
    pub(crate) fn leave_queues(&mut self, plane: &Plane, timers: &BrokerTimers, leaving: DisconnectCause) {
        self.store_positions(plane, timers);
        if let Some(consuming) = &mut self.consuming {
            consuming.leave(&mut self.active.queue, leaving);
        }
    }

    /// Stores the log positions that acknowledgements have advanced.
    fn store_positions(&mut self, plane: &Plane, timers: &BrokerTimers) {
        if let Some(consuming) = &mut self.consuming {
            consuming.store_positions(
                &plane.node,
                &plane.clock,
                timers,
                &self.client_id,
                self.durable.as_deref_mut(),
                self.replica.is_some(),
            );
        }
    }
}

/// A session's queue and log subscriptions, along with their view of the client.
struct ConsumerContext<'s> {
    consuming: &'s mut ConsumerSet,
    client_id: &'s Arc<str>,
    worker: WorkerContext<'s>,
}

impl<'s> ConsumerContext<'s> {
    /// Returns `None` if the session has no such subscriptions.
    fn of(hub: &'s Hub, state: &'s mut SessionState) -> Option<Self> {
        let consuming = state.consuming.as_mut()?;
        // A consumer never holds more messages than its client's in-flight window allows.
        let window =
            u32::try_from(state.active.machine.credit() + state.active.machine.in_flight()).unwrap_or(u32::MAX);
        let prefetch = window.min(consuming.prefetch().unwrap_or(u32::MAX)).clamp(1, PREFETCH_MAX);
        let is_adaptive = consuming.prefetch().is_none();
        let tenant = state.permissions.reader().map(|reader| reader.tenant()).unwrap_or_default();
        let worker = WorkerContext {
            node: &hub.plane.node,
            budget: &hub.plane.budget,
            clock: &hub.plane.clock,
            decider: &*hub.access.decider,
            denials: &hub.stats.denials,
            dialect: hub.settings.options().dialect,
            is_stopping: hub.shutdown.is_stopping(),
            account: state.memory.account(),
            restricted: state.permissions.reader_with_rules(&hub.access),
            options: ConsumeOptions { is_adaptive, keeps_leases: true, tenant, ..ConsumeOptions::prefetch(prefetch) },
            is_v5: state.active.machine.inspect().version().is_some_and(Version::is_v5),
        };
        Some(Self { consuming, client_id: &state.client_id, worker })
    }
}
