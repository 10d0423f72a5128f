//! Loads queued messages whose content is only in the store, and handles those that cannot be read.

use primer::frontend::storage::{LoadResult, LoadedMessage, Location, Positions, want};
use primer_core::{
    backlog::{ItemOrStub, Position, Stub},
    message::NEVER_MS,
};

use super::{
    delivery::{self, SessionItem},
    hub::{Hub, Plane},
    shared::SharedSession,
    state::SessionState,
};
use crate::{
    limits::{LOAD_BYTES_MAX, LOAD_MESSAGES_MAX},
    schema::{self, SubscriptionIds},
};

/// A message to load from the store.
#[derive(Debug, Clone, Copy)]
enum WantedMessage {
    /// One of the next messages to send.
    Ready(Stub),
    /// An in-flight message that must be retransmitted.
    Leased(Stub),
}

impl WantedMessage {
    const fn stub(&self) -> &Stub {
        match self {
            Self::Ready(stub) | Self::Leased(stub) => stub,
        }
    }
}

/// Loads the next messages to send from the store: either up to `messages_max` new ones, or the in-flight ones that
/// must be retransmitted. Does nothing while an earlier load is in progress.
pub(super) fn load(hub: &Hub, state: &mut SessionState, messages_max: usize) {
    if state.durable.as_ref().is_none_or(|durable| durable.is_loading()) {
        return;
    }
    let messages_max = messages_max.clamp(1, LOAD_MESSAGES_MAX);
    let mut wanted: Vec<WantedMessage> = Vec::new();
    if state.active.machine.has_resends() {
        let leased = state.active.queue.inspect().leased().filter(|(_, item)| item.message.is_none());
        let place = |(position, item): (Position, &SessionItem)| match item.at {
            // A message in flight does not expire.
            Location::At { sequence, len } => {
                Some(WantedMessage::Leased(Stub::exact(position, (sequence, len), item.cost, NEVER_MS)))
            }
            _ => None,
        };
        wanted.extend(leased.filter_map(place).take(LOAD_MESSAGES_MAX));
    }
    if wanted.is_empty() {
        let mut bytes = 0;
        let fitting = next_stubs(&hub.plane, state, messages_max).into_iter().take_while(|stub| {
            let fits = bytes < LOAD_BYTES_MAX;
            bytes += stub.len as usize;
            fits
        });
        wanted.extend(fitting.map(WantedMessage::Ready));
    }
    if wanted.is_empty() {
        return;
    }
    let (Some(durable), Some(storage)) = (&mut state.durable, hub.plane.storage()) else { return };
    let session = durable.begin_load();
    let wants = wanted.iter().map(|wanted| want(durable.queue, wanted.stub())).collect();
    let hub = hub.me();
    storage.store().load(wants, move |loaded| {
        if let Some((hub, session)) = hub.zip(session.upgrade()) {
            apply_loaded(&hub, &session, &wanted, loaded);
        }
    });
}

/// Returns the messages to load, if the client's next one is not in memory.
fn next_stubs(plane: &Plane, state: &mut SessionState, messages_max: usize) -> Vec<Stub> {
    let Some(replica) = &mut state.replica else {
        return state.active.queue.storage().next_to_load().take(messages_max).collect();
    };
    let next = replica.next_to_send(&state.active.queue, plane.clock.now_ms());
    // The next positions are only a guess at the send order. Loaded messages that are still waiting must not pile up,
    // or use the memory needed to fetch older ones.
    let needs_memory = next.is_none() && state.memory.is_exhausted(&plane.budget);
    if needs_memory || next.is_some() && state.active.queue.inspect().ready_bytes() > 4 * LOAD_BYTES_MAX {
        state.active.queue.memory_mut().page_out();
    }
    let Some(next) = next else { return Vec::new() };
    let stub = |position| state.active.stub_at(position);
    state.active.queue.inspect().ready_from(next).take(messages_max).filter_map(stub).collect()
}

/// Drops the queued messages whose records the store has lost.
pub(crate) fn lose_all(hub: &Hub, state: &mut SessionState, lost: &Positions) {
    let Some(lost) = state.durable.as_ref().and_then(|durable| lost.get(&durable.queue)) else { return };
    for position in lost.numbers().map(Position) {
        if let Some(ItemOrStub::Stub(_)) = state.active.queue.inspect().peek(position) {
            state.lose(&hub.plane, &hub.replication, position);
            let was_present = state.active.queue.storage().handle_load_failure(position);
            count_damaged(state, was_present);
        }
    }
    state.count_dropped(hub);
}

/// Puts loaded messages into the queue and wakes the connection. Runs on the store's thread.
fn apply_loaded(hub: &Hub, session: &SharedSession, wanted: &[WantedMessage], loaded: Vec<LoadResult>) {
    // Messages that cannot be read now stay in the store and are requested again.
    let read = wanted.iter().zip(loaded).filter(|(_, loaded)| !loaded.is_unreadable).map(|(wanted, loaded)| {
        (wanted, loaded.message.and_then(|message| read(hub, session, wanted.stub(), &message)))
    });
    // Collecting locks the routing table, which must happen before the session is locked.
    let read: Vec<(&WantedMessage, Option<SessionItem>)> = read.collect();
    let mut guard = session.lock();
    let state = &mut *guard;
    for (wanted, item) in read {
        if item.is_none() {
            state.lose(&hub.plane, &hub.replication, wanted.stub().position); // another node may have an intact copy
        }
        match (wanted, item) {
            (WantedMessage::Ready(stub), Some(item)) => state.active.queue.storage().handle_loaded(stub.position, item),
            (WantedMessage::Ready(stub), None) => {
                let was_present = state.active.queue.storage().handle_load_failure(stub.position);
                count_damaged(state, was_present);
            }
            (WantedMessage::Leased(Stub { position, .. }), Some(item)) => {
                if let Some(leased) = state.active.queue.get_mut(*position) {
                    *leased = item;
                }
            }
            (WantedMessage::Leased(Stub { position, .. }), None) => {
                let was_present = state.take_out(*position).is_some();
                count_damaged(state, was_present);
            }
        }
    }
    if let Some(durable) = &mut state.durable {
        durable.end_load();
    }
    state.attachment.wake();
}

fn count_damaged(state: &mut SessionState, was_present: bool) {
    if let Some(durable) = state.durable.as_mut().filter(|_| was_present) {
        durable.add_damaged();
    }
}

fn read(hub: &Hub, session: &SharedSession, stub: &Stub, loaded: &LoadedMessage) -> Option<SessionItem> {
    let note = &loaded.note[..];
    let mut item = SessionItem::from_note(schema::read_note(note)?);
    let message = schema::loaded_message(hub.plane.storage()?, stub, loaded)?;
    if schema::has_many_ids(note) {
        item.ids = SubscriptionIds::from_slice(&ids_of(&hub.plane, session, message.topic()));
    }
    item.cost = delivery::cost(message.len(), &item.ids);
    item.was_retained = schema::was_retained(note);
    item.expires_at_ms = message.expires_at_ms();
    item.message = Some(message);
    item.at = Location::At { sequence: loaded.sequence, len: loaded.len };
    Some(item)
}

/// Returns the identifiers of the session's subscriptions that match a topic.
pub(crate) fn ids_of(plane: &Plane, session: &SharedSession, topic: &str) -> Vec<u32> {
    let trie = plane.routes.read();
    let mut ids = Vec::new();
    trie.matching(topic, |node| {
        let session_routes = node.direct().filter(|(key, _)| *key == session.key);
        ids.extend(session_routes.filter_map(|(_, subscription)| subscription.id));
    });
    ids
}
