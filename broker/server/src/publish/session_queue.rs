//! Adds messages to a locked session: QoS 0 messages go into the connection's buffer, QoS 1 and 2 messages into the
//! queue.

use std::sync::Arc;

use primer::{
    drops::Reason,
    frontend::storage::{Location, Store},
};
use primer_core::{
    backlog::{BacklogBounds, OverflowPolicy},
    commit::Refused,
};
use primer_mqtt::{
    ReasonCode,
    codec::packet::QoS,
    session::{OutboundMessage, SendOutcome},
};

use super::{batch::PublishBatch, to_queue::dead_letter};
use crate::{
    limits::{PUMP_BYTES_MAX, READY_KEPT_MAX},
    publication::{Burst, Publication},
    schema::SubscriptionIds,
    session::{
        SessionState,
        delivery::{self, DeliveryOptions, DeliveryResult, SessionItem},
        hub::{Hub, Plane},
    },
};

/// Writes QoS 0 messages to the connection's buffer, or drops them if the client is offline.
pub(crate) fn send_now(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    state: &mut SessionState,
    options: &DeliveryOptions<'_>,
    burst: Burst<'_, '_>,
    which: impl ExactSizeIterator<Item = usize>,
) {
    if !state.is_connected() {
        // The broker's own statistics and events don't count as lost messages.
        if !burst.first().topic.starts_with("$SYS/") {
            state.record_topic_drops(hub, Reason::Offline, which.len() as u64, burst.first().topic);
        }
        return;
    }
    state.traffic.sent = state.traffic.sent.wrapping_add(which.len() as u32);
    let all = which.len() == burst.len();
    if all && options.shares_frames && options.ids.is_empty() && options.retain == burst.first().shared_retain {
        let frame_bytes_max = batch.frames.frame_bytes_max(burst);
        if let Some(version) = state.active.machine.shared_frame_version(frame_bytes_max)
            && has_capacity_for(&hub.plane, batch, state, frame_bytes_max * burst.len())
        {
            state.active.outbox.extend_from_slice(batch.frames.frames(version, burst));
            let payload_bytes = batch.frames.payload_bytes();
            batch.count_sent(burst.len(), payload_bytes);
            return;
        }
    }
    for index in which {
        send_one_now(hub, batch, state, options, burst.get(index));
    }
}

/// Returns true if `bytes` more fit within the limits, so messages needn't be checked individually.
fn has_capacity_for(plane: &Plane, batch: &PublishBatch<'_>, state: &SessionState, bytes: usize) -> bool {
    let bytes = state.backlog() + bytes;
    bytes <= batch.options.outbox_bytes_max && (bytes <= PUMP_BYTES_MAX || !state.memory.is_exhausted(&plane.budget))
}

fn send_one_now(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    state: &mut SessionState,
    options: &DeliveryOptions<'_>,
    publication: &Publication<'_>,
) {
    if state.backlog() > PUMP_BYTES_MAX && state.memory.is_exhausted(&hub.plane.budget) {
        drop_unsent(hub, state, Reason::MemoryFull, publication);
        return;
    }
    if state.backlog() > batch.options.outbox_bytes_max {
        drop_unsent(hub, state, Reason::SlowConsumer, publication);
        if batch.options.disconnect_slow_consumers && state.attachment.close_reason().is_none() {
            state.attachment.force_close(ReasonCode::QUOTA_EXCEEDED);
            hub.stats.counters.totals.slow_closed.add(1);
        }
        return;
    }
    let delivery = OutboundMessage {
        topic: publication.topic,
        forward: publication.forward,
        payload: publication.payload,
        expiry_s: publication.expiry_s,
        qos: QoS::AtMostOnce,
        retain: options.retain,
        subscription_ids: options.ids,
    };
    match state.active.send_at_most_once(&delivery) {
        SendOutcome::Written => batch.count_sent(1, publication.payload.len()),
        SendOutcome::TooLarge => drop_unsent(hub, state, Reason::TooLarge, publication),
        SendOutcome::Offline => drop_unsent(hub, state, Reason::Offline, publication),
    }
}

#[cold]
fn drop_unsent(hub: &Hub, state: &mut SessionState, reason: Reason, publication: &Publication<'_>) {
    state.traffic.sent = state.traffic.sent.wrapping_sub(1);
    state.record_topic_drops(hub, reason, 1, publication.topic);
}

/// Queues QoS 1 and 2 messages, and sends them immediately as far as the client's window allows.
pub(crate) fn enqueue(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    state: &mut SessionState,
    options: &DeliveryOptions<'_>,
    burst: Burst<'_, '_>,
    which: impl ExactSizeIterator<Item = usize> + Clone,
    answer: &mut impl FnMut(usize, DeliveryResult),
) {
    state.page_out_if_offline(&hub.plane);
    let mut credit = if state.has_next() { 0 } else { state.credit(&hub.plane) };
    let mut bytes_left = PUMP_BYTES_MAX.saturating_sub(state.backlog());
    let can_send = credit > 0 && bytes_left > 0;
    // Messages that are sent immediately don't hold memory for long.
    let is_greedy = !can_send && state.memory.account().is_greedy(&hub.plane.budget);
    let keeps_dead = batch.options.overflow_to_dead_letters;
    let rejects = state.active.queue.bounds().overflow == OverflowPolicy::Reject;
    if state.must_trim_backlog(&hub.plane) {
        evict_oldest_messages(state, which.clone().map(|index| burst.get(index).len()).sum());
        state.account(&hub.plane);
    }
    let is_at_limit = state.memory.account().is_at_hard_limit(&hub.plane.budget, burst.first().len());
    if is_at_limit || (is_greedy && !keeps_dead && rejects) {
        state.count_drops(hub, Reason::MemoryFull, which.len() as u64);
        which.for_each(|index| answer(index, DeliveryResult::Queued(Err(Refused::MemoryFull))));
        return;
    }
    // Messages that are sent immediately share the buffer they were read into. Queued messages must not pin that
    // buffer.
    for index in which {
        let sends_now = credit > 0 && bytes_left > 0;
        let ids = SubscriptionIds::from_slice(options.ids);
        let share = options.share.cloned();
        let publication = burst.get(index);
        credit = credit.saturating_sub(1);
        bytes_left = bytes_left.saturating_sub(publication.len());
        if can_send && is_full(state, delivery::cost(publication.len(), &ids) as usize) {
            state.pump(hub, batch.now_ms); // messages that can be sent now are not trimmed
        }
        let cost = delivery::cost(publication.len(), &ids) as usize;
        if keeps_dead && (is_greedy || !state.active.queue.fits(batch.now_ms, cost)) {
            let dead = dead_letter(&hub.plane, batch, burst, index, &state.client_id);
            if let Err(why) = &dead {
                state.count_drops(hub, primer::drops::reason_of(*why), 1);
            }
            answer(index, dead.unwrap_or_else(|why| DeliveryResult::Queued(Err(why))));
            continue;
        }
        let answered = if state.durable.is_none() {
            let message = if sends_now { batch.message(publication) } else { batch.own_message(burst, index) };
            let mut item = SessionItem::new(message, options.qos, options.retain, ids, share);
            item.was_retained = publication.retain;
            DeliveryResult::Queued(state.active.queue.push(batch.now_ms, item))
        } else {
            let message = sends_now.then(|| batch.message(publication));
            let item =
                SessionItem { message, qos: options.qos, retain: options.retain, ids, share, ..SessionItem::blank() };
            store(hub, batch, state, options, publication, index, item)
        };
        if !sends_now && matches!(answered, DeliveryResult::Queued(Ok(_)) | DeliveryResult::Stored) {
            state.record_publisher(state.active.queue.last_position(), publication.user, cost as u32);
        }
        answer(index, answered);
    }
    if can_send {
        state.pump(hub, batch.now_ms);
    } else {
        if state.active.queue.inspect().ready_len() > READY_KEPT_MAX || !state.is_connected() {
            state.active.queue.memory_mut().page_out();
        }
        state.count_dropped(hub);
    }
}

/// Checks that a burst fits in a session that rejects messages when full.
pub(crate) fn check_capacity_for(
    hub: &Hub,
    state: &mut SessionState,
    now_ms: u64,
    burst: Burst<'_, '_>,
) -> Result<(), Refused> {
    // The replica of a session whose client is on another node learns of acknowledgements late.
    let is_away = state.replica.as_ref().is_some_and(|replica| !replica.ownership.is_connected());
    let BacklogBounds { messages_max, overflow, .. } = **state.active.queue.bounds();
    let decides = overflow == OverflowPolicy::Reject && (is_away || state.is_served_here());
    if !decides || !state.takes(&hub.access, burst.first().topic) {
        return Ok(());
    }
    let cost = burst.iter().map(|publication| delivery::cost(publication.len(), &SubscriptionIds::None) as usize).sum();
    let fits = state.active.queue.fits(now_ms, cost) && state.active.queue.len() + burst.len() <= messages_max;
    state.count_dropped(hub);
    if !fits {
        return Err(Refused::QueueFull);
    }
    if state.active.queue.has_ready() && state.memory.is_exhausted(&hub.plane.budget) {
        Err(Refused::MemoryFull)
    } else {
        Ok(())
    }
}

/// Drops a queue's oldest in-memory messages, as at its high watermark. Frees at least `bytes` if possible, so
/// replacing small messages with large ones doesn't grow the queue.
fn evict_oldest_messages(state: &mut SessionState, bytes: usize) {
    let goal = state.active.queue.inspect().memory().saturating_sub(bytes);
    while state.active.queue.memory_mut().trim_tenth() > 0 && state.active.queue.inspect().memory() > goal {}
}

/// Adds a publication to a persistent session's queue and to the store. `item` includes the content only if the message
/// is sent immediately.
fn store(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    state: &mut SessionState,
    options: &DeliveryOptions<'_>,
    publication: &Publication<'_>,
    index: usize,
    mut item: SessionItem,
) -> DeliveryResult {
    let (Some(durable), Some(storage)) = (&mut state.durable, hub.plane.storage()) else { return DeliveryResult::Gone };
    if let Err(why) = storage.admits() {
        state.count_drops(hub, primer::drops::reason_of(why), 1);
        return DeliveryResult::Queued(Err(why));
    }
    let ticket = batch.ticket(index);
    ticket.add();
    item.at = Location::With(Arc::clone(&ticket));
    item.cost = delivery::cost(publication.len(), &item.ids);
    item.was_retained = publication.retain;
    item.expires_at_ms = publication.expires_at_ms;
    let sends_now = item.message.is_some();
    let qos = item.qos;
    match state.active.queue.push(batch.now_ms, item) {
        // The proof comes from the store, not the queue.
        Ok(_) => {
            let position = state.active.queue.last_position().0;
            // At QoS 2, the delivery itself waits for the store.
            if sends_now && qos != QoS::ExactlyOnce {
                let wait = batch.options.data.as_ref().map(|data| data.store.delivery_wait).unwrap_or_default();
                durable.latency_probe.on_arrival(batch.now_ms, wait, position, &ticket);
            }
            batch.destination(index, durable.queue, position, &DeliveryOptions { qos, ..*options }, publication.retain);
            DeliveryResult::Stored
        }
        Err(why) => {
            // The message hasn't been submitted yet, so the release doesn't need to be recorded.
            let _ = Store::release(&ticket);
            DeliveryResult::Queued(Err(why))
        }
    }
}

/// Returns true if the queue must free space for a message of `cost` bytes.
fn is_full(state: &SessionState, cost: usize) -> bool {
    let BacklogBounds { messages_max, bytes_max, .. } = **state.active.queue.bounds();
    state.active.queue.len() >= messages_max || state.active.queue.bytes() + cost > bytes_max
}
