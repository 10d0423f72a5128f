//! Delivers retained messages to new subscriptions, incrementally and subject to the client's flow control.
//! `subscribe::look_up_retained` decides whether a subscription gets them.
//!
//! A lookup is parked in its session and resumes when the connection has capacity, so a wildcard over 100,000 topics
//! neither stalls the broker nor gets truncated. A session has at most one lookup per filter.

use std::sync::Arc;

use primer::{
    drops::Reason,
    frontend::{
        cluster::MessageId,
        routing::{RetainedMessage, RetainedPage},
        storage::{Draft, DraftDestinations, Location, Ticket},
    },
};
use primer_core::time::SteadyTime;
use primer_mqtt::{
    codec::packet::QoS,
    session::{OutboundMessage, SendOutcome},
};

use crate::{
    limits::{PUMP_BYTES_MAX, REPLAY_STEPS_MAX},
    schema::{self, SubscriptionIds},
    session::{
        SessionState, SharedSession,
        delivery::SessionItem,
        hub::{Hub, Plane},
        state::retained_lookups::RetainedLookup,
    },
};

/// Advances the session's lookups by one turn.
///
/// The retained store is read-locked while messages enter the session. Publishers update the store before delivering,
/// so a retained message never arrives after a newer message on its topic.
pub(crate) fn advance(hub: &Hub, session: &SharedSession) {
    let mut steps = REPLAY_STEPS_MAX;
    while steps > 0 {
        let Some((turn, mut replay)) = take_replay(&mut session.lock()) else { return };
        let now_ms = hub.plane.clock.now_ms();
        let after = replay.after.take();
        let take = |kept: &RetainedMessage| {
            let mut state = session.lock();
            // Queued messages go first, and the lookup resumes after them.
            has_capacity(&state) && deliver_retained(hub, &mut state, kept, &replay, now_ms)
        };
        let page = match replay.is_at_device_service {
            true => hub.access.devices.look_up(&replay.filter, after.as_deref(), &mut steps, take),
            false => hub.plane.retained.look_up(&replay.filter, after.as_deref(), &mut steps, now_ms, take),
        };
        match page {
            RetainedPage::More(after) => replay.after = Some(after),
            RetainedPage::End if !replay.is_at_device_service && replay.filter.starts_with('$') => {
                replay.is_at_device_service = true;
            }
            RetainedPage::End => continue,
        }
        session.lock().active.replays.put_back(turn, replay);
    }
}

/// Returns true if a lookup can make progress now.
pub(crate) fn can_advance(state: &SessionState) -> bool {
    !state.active.replays.is_empty() && has_capacity(state)
}

fn take_replay(state: &mut SessionState) -> Option<(u64, RetainedLookup)> {
    if can_advance(state) { state.active.replays.take_first() } else { None }
}

/// Delivers a retained message to the session. Returns false if the connection has closed, so the message must be
/// offered again.
fn deliver_retained(
    hub: &Hub,
    state: &mut SessionState,
    kept: &RetainedMessage,
    replay: &RetainedLookup,
    now_ms: u64,
) -> bool {
    if !state.permissions.may_read(&hub.access, kept.message.topic()) {
        return true; // skipped
    }
    hub.replication.record_replay(kept.message.topic());
    let published = match kept.qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    };
    let qos = replay.qos.min(published);
    let ids = replay.id.map_or(SubscriptionIds::None, SubscriptionIds::One);
    if qos != QoS::AtMostOnce {
        if !push_retained(&hub.plane, state, kept, qos, ids, now_ms) {
            state.count_dropped(hub);
            return true; // counted; the message exceeds the bounds of the queue, or those in flight fill it
        }
        state.account(&hub.plane); // the pump stops at the share of the user
        state.pump(hub, now_ms);
        return true;
    }
    let delivery = OutboundMessage {
        topic: kept.message.topic(),
        forward: kept.message.properties(),
        payload: kept.message.payload(),
        expiry_s: kept.message.seconds_left(now_ms),
        qos,
        retain: true,
        subscription_ids: ids.as_slice(),
    };
    match state.active.send_at_most_once(&delivery) {
        SendOutcome::Written => {
            hub.stats.counters.publishes_sent.add([1, 0, 0]);
            hub.stats.counters.totals.payload_sent_bytes.add(delivery.payload.len() as u64);
        }
        SendOutcome::TooLarge => hub.plane.drops.add(Reason::TooLarge, 1),
        SendOutcome::Offline => return false,
    }
    true
}

/// Adds a retained message to the queue and, for a persistent session, to the store. The store skips the write if the
/// client has acknowledged the message by then. Returns false if the queue rejected it.
fn push_retained(
    plane: &Plane,
    state: &mut SessionState,
    kept: &RetainedMessage,
    qos: QoS,
    ids: SubscriptionIds,
    now_ms: u64,
) -> bool {
    let mut item = SessionItem::new(kept.message.clone(), qos, true, ids, None);
    let (Some(queue), Some(storage)) = (state.durable.as_ref().map(|durable| durable.queue), plane.storage()) else {
        return state.active.queue.push(now_ms, item).map(|_| number_last(state, now_ms)).is_ok();
    };
    if let Err(why) = storage.admits() {
        plane.drops.add(primer::drops::reason_of(why), 1);
        return true; // counted
    }
    let ticket = Arc::new(Ticket::new());
    ticket.add();
    item.at = Location::With(Arc::clone(&ticket));
    let mut note = Vec::new();
    schema::note(&mut note, qos, true, item.ids.as_slice(), None);
    if state.active.queue.push(now_ms, item).is_err() {
        return false;
    }
    number_last(state, now_ms).into_iter().for_each(|message_id| schema::add_message_id(&mut note, message_id));
    let mut draft = Draft::default();
    let mut destinations = DraftDestinations::default();
    destinations.push(queue, state.active.queue.last_position().0, &note);
    let message = &kept.message;
    let head = schema::content_head(message.topic(), message.properties());
    let content = [&head[..], message.topic().as_bytes(), message.properties(), message.payload()];
    let expires_at = storage.to_steady(message.expires_at_ms());
    draft.message(ticket, &destinations, expires_at.map(SteadyTime::as_ms), &content);
    if qos == QoS::ExactlyOnce {
        storage.store().submit(draft);
    } else {
        storage.store().note(draft);
    }
    true
}

/// Returns true if retained messages may be sent now, meaning no queued message is waiting and the buffer has space.
fn has_capacity(state: &SessionState) -> bool {
    let holds = state.holds_packets()
        || state.replica.as_ref().is_some_and(|replica| replica.messages.inspect().is_catching_up());
    // While the queue is waiting for older messages, each retained message may make it grow.
    let is_backed_up = state.active.queue.has_ready() && state.active.queue.inspect().memory() > PUMP_BYTES_MAX;
    state.is_connected() && !holds && !is_backed_up && !state.has_next() && state.backlog() < PUMP_BYTES_MAX
}

/// Numbers the last message in a replicated session's queue.
fn number_last(state: &mut SessionState, now_ms: u64) -> Option<MessageId> {
    Some(state.replica.as_mut()?.assign_message_id(now_ms, state.active.queue.last_position()))
}
