//! Restores the previous process's state from the store: retained messages, and sessions with their subscriptions,
//! messages, exchanges and wills. This completes before any listener opens.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use primer::{
    drops::Reason,
    frontend::{
        cluster::{MessageId, MessageIdSet, WireMessageIds},
        routing::RetainedMessage,
        storage::{
            self, Draft, Location, MessageMeta, MessageRun, NodeStorage, QueueId, RETAINED, RunMap, ScanItem,
            ScannedMessages, StoreChange, StoreState, StoredMessageView, StoredQueueState,
        },
        system::Clock,
    },
};
use primer_core::{
    backlog::{Position, Stub, Stubs},
    message::Message,
    publishers::PublisherIndex,
    shares::TenantId,
    time::SteadyTime,
};
use primer_mqtt::{codec::packet::QoS, session::SESSION_NEVER_EXPIRES};
use primer_sessions::{
    in_flight::ExchangeReplica,
    in_sending_order,
    wire::{Exchanges, Message as _},
};

use crate::{
    lifecycle::end,
    publish::{retained_in_cluster, share_handover},
    replication::replicas,
    schema::{self, ReplicaNote, SubscriptionIds},
    session::{
        SharedSession, StoredRemnant, authorization,
        delivery::{self, SessionItem},
        hub::{Hub, Plane},
        state::durable::DurableSession,
        will::{DueWill, SessionWill, StoredWill},
    },
    subscription::stored,
    timers::Timer,
};

/// A retained message found in the store.
struct FoundRetained {
    position: u64,
    at: Location,
    note: Vec<u8>,
    message: Message,
}

/// The messages found for one session.
#[derive(Default)]
struct FoundSessionMessages {
    waiting: Stubs,
    publishers: PublisherIndex,
    /// Messages that were in flight, by position.
    leased: BTreeMap<u64, (Stub, QoS)>,
    /// IDs of replicated messages, by position.
    message_ids: RunMap<u64, MessageId>,
}

impl FoundSessionMessages {
    fn has(&self, position: u64) -> bool {
        let is_waiting = self.waiting.first_from(Position(position)).is_some_and(|stub| stub.position.0 == position);
        is_waiting || self.leased.contains_key(&position)
    }

    /// Adds messages at unoccupied positions. `leased` is the QoS if this is a single message that was in flight.
    fn add(&mut self, clock: &Clock, run: &MessageRun, leased: Option<QoS>) {
        let span = storage::span(clock, run, delivery::cost(0, &SubscriptionIds::None));
        match leased {
            Some(qos) => drop(self.leased.insert(span.positions.first(), (span.stub(span.positions.first()), qos))),
            None => {
                self.publishers.add(TenantId::from_bits(run.tenant), None, &span.positions, span.cost.into());
                self.waiting.insert(span);
            }
        }
    }

    fn into_stubs(mut self) -> Stubs {
        self.leased.values().for_each(|(stub, _)| self.waiting.insert(*stub));
        self.waiting
    }
}

/// Data found in the store, collected until the hub is ready for it.
#[derive(Default)]
pub(crate) struct RecoveredData {
    sessions: HashMap<QueueId, FoundSessionMessages>,
    retained: Vec<FoundRetained>,
    /// Number of messages that this broker cannot decode or has no space for.
    skipped: u64,
}

impl RecoveredData {
    /// Returns the metadata for a session or queue message. This is the store's [`storage::MetaReader`].
    pub(crate) fn meta(name: &[u8], stored: &StoredMessageView<'_>) -> Option<MessageMeta> {
        if name.first() == Some(&schema::SESSION) {
            Some(session_message_meta(stored))
        } else {
            ScannedMessages::meta(name, stored)
        }
    }

    /// Adds messages that don't belong to a queue.
    pub(crate) fn take(&mut self, clock: &Clock, state: &StoreState, scan_item: &ScanItem<'_>) {
        match scan_item {
            ScanItem::Run(run) => self.sessions.entry(run.queue).or_default().add(clock, run, None),
            ScanItem::MessageIds(queue, lane) => {
                self.sessions.entry(*queue).or_default().message_ids.insert_lane(0, &storage::message_ids(lane));
            }
            ScanItem::Message(stored) => self.add_stored_message(clock, state, stored),
        }
    }

    fn add_stored_message(&mut self, clock: &Clock, state: &StoreState, stored: &StoredMessageView<'_>) {
        let Some(queue) = state.queue(stored.queue) else { return };
        let expires_at_ms = clock.from_steady(stored.expires_steady_ms.map(SteadyTime::from_ms));
        let own = || {
            let message = schema::message(stored.content, expires_at_ms)?;
            let at = Location::At { sequence: stored.sequence, len: stored.len };
            Some(FoundRetained { position: stored.position, at, note: stored.note.to_vec(), message })
        };
        if &*queue.name == RETAINED {
            match own() {
                Some(own) => self.retained.push(own),
                None => self.skipped += 1,
            }
            return;
        }
        let position = stored.position;
        let found = self.sessions.entry(stored.queue).or_default();
        if found.has(position) {
            return; // a damaged store can have two records for one position
        }
        // A tag of 0 cancels a lease.
        let is_leased = queue.leases.get(&position).is_some_and(|tag| *tag != 0);
        let leased = stored.note.first().and_then(|flags| schema::qos_of(*flags)).filter(|_| is_leased);
        found.add(clock, &MessageRun::of(stored, session_message_meta(stored)), leased);
        if let Some(message_id) =
            schema::message_id_of(stored.note).filter(|_| found.message_ids.get(position).is_none())
        {
            found.message_ids.insert(position, message_id);
        }
    }

    /// Moves the collected data into the hub. Returns the wills of connections that were lost when the previous process
    /// exited.
    pub(crate) fn restore(mut self, hub: &Hub, storage: &NodeStorage, state: &StoreState) -> Vec<DueWill> {
        let mut draft = Draft::default();
        self.restore_retained(&hub.plane, storage, &mut draft);
        let mut ended: Vec<Arc<SharedSession>> = Vec::new();
        let mut leftovers = Vec::new();
        let newest: BTreeMap<_, _> = state.queues().map(|(queue, known)| (known.name.clone(), queue)).collect();
        let mut wills = Vec::new();
        for (queue, known) in state.queues() {
            if known.name.first() == Some(&schema::CONNECTION) {
                let is_newest = newest.get(&known.name) == Some(&queue);
                match is_newest.then(|| recover_connection_will(hub, queue, known)).flatten() {
                    Some(due) => wills.push(due),
                    None => draft.change(StoreChange::Drop(queue)),
                }
            }
            let Some(client_id) = known.name.strip_prefix(&[schema::SESSION]) else { continue };
            let Ok(client_id) = std::str::from_utf8(client_id) else { continue };
            let messages = self.sessions.remove(&queue).unwrap_or_default();
            if newest.get(&known.name) != Some(&queue) {
                // The client started a new session while this one's messages were being handed over. Resume the
                // handover.
                let session = hub.registry.create(&hub.settings.queue_bounds(), &Arc::from(client_id));
                leftovers.push((DurableSession::new(queue, Arc::downgrade(&session)), messages.into_stubs()));
                continue;
            }
            let session = hub.registry.create(&hub.settings.queue_bounds(), &Arc::from(client_id));
            let is_over = Self::restore_session(hub, storage, &session, queue, known, messages);
            if is_over {
                ended.push(session);
            }
        }
        storage.store().note(draft);
        if self.skipped > 0 {
            tracing::error!(count = self.skipped, "failed to restore stored messages; dropping them");
            hub.plane.drops.add(Reason::Damaged, self.skipped);
        }
        for session in &ended {
            // No acknowledgement depends on the confirmation.
            let _ = end::end_session_now(hub, session);
        }
        for (durable, stubs) in leftovers {
            let mut draft = Draft::default();
            let rest = share_handover::end(
                &hub.plane,
                &mut draft,
                StoredRemnant { durable: Box::new(durable), stubs, is_shared: true, has_will: false },
            );
            // No acknowledgement depends on the commit.
            let _ = storage.store().submit(draft);
            if let Some(rest) = rest {
                share_handover::resume_handover(rest, hub, false);
            }
        }
        wills
    }

    fn restore_retained(&mut self, plane: &Plane, storage: &NodeStorage, draft: &mut Draft) {
        plane
            .drops
            .add(Reason::Damaged, storage.lost_before_start(storage.retained.id).map_or(0, storage::RangeSet::len));
        // If an earlier message for a topic is still present, the last one wins.
        self.retained.sort_unstable_by_key(|own| own.position);
        for own in self.retained.drain(..) {
            storage.retained.take(own.position);
            let kept = storage::StoredMessage { position: own.position, at: own.at };
            if retained_in_cluster::is_deleted(plane, own.message.topic(), &own.note) {
                draft.change(kept.gone(storage.retained.id));
                continue;
            }
            let qos = own.note.first().copied().unwrap_or(0) & 3;
            let (unix_s, publisher) = schema::retained_origin(&own.note).unwrap_or_default();
            let new = RetainedMessage {
                publisher,
                unix_s,
                message: own.message.clone(),
                qos,
                kept: Some(kept),
                stamp: schema::retained_stamp(&own.note).map(Box::new),
                deposit: None,
            };
            match plane.retained.publish(&plane.budget, new, true) {
                Ok(published) => {
                    retained_in_cluster::restore(plane, &own.message, qos, &own.note);
                    if let Some(replaced) = published.replaced.and_then(|replaced| replaced.kept) {
                        draft.change(replaced.gone(storage.retained.id));
                    }
                }
                Err(_no_room) => self.skipped += 1,
            }
        }
    }

    /// Restores a session. Returns true if the session has expired.
    fn restore_session(
        hub: &Hub,
        storage: &NodeStorage,
        session: &Arc<SharedSession>,
        queue: QueueId,
        known: &StoredQueueState,
        mut messages: FoundSessionMessages,
    ) -> bool {
        let now_ms = hub.plane.clock.now_ms();
        let mut guard = session.lock();
        let state = &mut *guard;
        let mut durable = DurableSession::new(queue, Arc::downgrade(session));
        state.lifetime.establish();
        state
            .lifetime
            .set_expiry_s(entry::<4>(known, schema::EXPIRY).map_or(SESSION_NEVER_EXPIRES, u32::from_le_bytes));
        // If this entry is missing, the client was connected when the process exited.
        let mut stored_gone_at = entry::<8>(known, schema::GONE_AT).map(SteadyTime::from_le_bytes);
        // Ending a session affects all nodes, so a local wall clock that runs ahead must not trigger it.
        let off_ms = hub.plane.clock.doubtful_off_ms();
        let may_end_early = off_ms > 0 && hub.replication.is_on() && state.lifetime.expiry_s() != SESSION_NEVER_EXPIRES;
        if let Some(gone_at) = stored_gone_at.as_mut().filter(|gone_at| may_end_early && **gone_at != schema::ENDED) {
            *gone_at = gone_at.plus_ms(off_ms);
            durable.put(schema::GONE_AT.into(), gone_at.to_le_bytes().into());
        }
        let gone_at = stored_gone_at.unwrap_or_else(|| hub.plane.clock.steady_time());
        if stored_gone_at.is_none() && state.lifetime.expiry_s() != SESSION_NEVER_EXPIRES {
            // Otherwise, every further crash would restart the expiry interval.
            durable.put(schema::GONE_AT.into(), gone_at.to_le_bytes().into());
            durable.submit(storage);
        }
        let life_ms = u64::from(state.lifetime.expiry_s()) * 1000;
        let ends_at_ms = match state.lifetime.expiry_s() {
            SESSION_NEVER_EXPIRES => u64::MAX,
            _ if stored_gone_at.is_none() => now_ms + life_ms,
            // This process's clock resumes from the last stamp, which can be a second older than the entry.
            _ => hub.plane.clock.from_steady(Some(gone_at.plus_ms(life_ms))).min(life_ms),
        };
        state.lifetime.set_ends_at_ms(ends_at_ms);
        state.will.set(stored_will(known).map(Box::new));
        let lost_leases: Vec<u64> = known.leases.keys().copied().filter(|position| !messages.has(*position)).collect();
        Self::restore_messages(state, known, &mut messages);
        state.count_drops(hub, Reason::Damaged, storage.lost_before_start(queue).map_or(0, storage::RangeSet::len));
        restore_exchanges(state, known);
        // Messages that were never written, or have been removed, are no longer in flight.
        let floor = if state.active.queue.is_empty() {
            known.next_free()
        } else {
            state.active.queue.inspect().floor().0.max(known.floor())
        };
        for position in &lost_leases {
            let at = Location::Nowhere;
            durable.change(StoreChange::Gone { queue, position: *position, floor, at });
        }
        state.active.queue.storage().skip_to(Position(known.next_free()));
        durable.note(storage);
        state.durable = Some(Box::new(durable));
        // A session that has not ended may have continued on another node.
        if gone_at != schema::ENDED {
            Self::restore_replica(&hub.plane, state, &messages, known, gone_at);
        }
        let is_over = state.is_expired(now_ms) && state.replica.is_none();
        if !is_over && state.lifetime.expiry_s() != SESSION_NEVER_EXPIRES {
            hub.timers.arm(state.lifetime.ends_at_ms(), Timer::SessionEnd(Arc::clone(&session.client_id)));
        }
        if let Some(will) = state.will.get() {
            let delay_ms = u64::from(will.delay_s.min(state.lifetime.expiry_s())) * 1000;
            let due_ms = hub.plane.clock.from_steady(Some(gone_at.plus_ms(delay_ms)));
            state.will.schedule(&hub.timers, &session.client_id, due_ms);
        }
        drop(guard);
        restore_subscriptions(hub, session, known);
        let mut state = session.lock();
        if let Some(identity) = known.entries.get(schema::USER).and_then(schema::read_identity) {
            authorization::restore_reader(hub, &mut state, identity);
        }
        state.account(&hub.plane);
        is_over
    }

    fn restore_replica(
        plane: &Plane,
        state: &mut crate::session::SessionState,
        messages: &FoundSessionMessages,
        known: &StoredQueueState,
        gone_at: SteadyTime,
    ) {
        let mut done = MessageIdSet::default();
        for (_, value) in known.entries.iter().filter(|(key, _)| key.first() == Some(&schema::DONE)) {
            done.add(&MessageIdSet::from(&WireMessageIds::decode(value).unwrap_or_default()));
        }
        let note = known.entries.get(schema::REPLICA).and_then(ReplicaNote::read);
        replicas::replicate(plane, state, note, done, |position| messages.message_ids.get(position));
        let Some(replica) = &mut state.replica else { return };
        let gaps = WireMessageIds::decode(known.entries.get(schema::GAPS).unwrap_or_default()).unwrap_or_default();
        replica.messages.storage().restore_gaps(MessageIdSet::from(&gaps));
        replica
            .messages
            .storage()
            .restore_spares(entry::<8>(known, schema::SPARES).map_or(u64::MAX, u64::from_le_bytes));
        // A disk restored from an older image doesn't know which packet identifiers the client holds from this node.
        state.active.machine.replication().set_last_packet_id(primer::frontend::system::random() as u16);
        let absent_ms = plane.clock.steady_time().ms_since(gone_at);
        replica.ownership.handle_disconnect(plane.clock.now_ms(), absent_ms);
        let stored = known.entries.get(schema::EXCHANGES).and_then(|value| Exchanges::decode(value).ok());
        replica.exchanges = ExchangeReplica::restore(replica.note.served(), plane.clock.stored_steady_time(), stored);
    }

    fn restore_messages(
        state: &mut crate::session::SessionState,
        known: &StoredQueueState,
        messages: &mut FoundSessionMessages,
    ) {
        for (stub, qos) in messages.leased.values() {
            let at = Location::At { sequence: stub.reference, len: stub.len };
            let item = SessionItem {
                at,
                qos: *qos,
                cost: stub.cost,
                expires_at_ms: stub.expires_at_ms,
                ..SessionItem::blank()
            };
            state.active.queue.storage().restore_leased(stub.position, item);
        }
        let in_flight: Vec<u64> = messages.leased.keys().copied().collect();
        for position in in_sending_order(&in_flight, |position| messages.message_ids.get(position)) {
            let packet_id = known.leases.get(&position).and_then(|tag| packet_id(*tag));
            if let (Some(packet_id), Some((_, qos))) = (packet_id, messages.leased.get(&position)) {
                state.active.machine.storage().restore_in_flight(packet_id, *qos, Position(position));
            }
        }
        let queue = &mut state.active.queue;
        queue.storage().restore(std::mem::take(&mut messages.waiting), std::mem::take(&mut messages.publishers));
        if !queue.bounds().trims() {
            queue.memory_mut().clear_publishers();
        }
    }
}

/// Returns the metadata for a session message.
fn session_message_meta(stored: &StoredMessageView<'_>) -> MessageMeta {
    let message_id = schema::message_id_of(stored.note).map(|id| (id.writer, id.number));
    let tenant = TenantId::for_user(str::from_utf8(stored.user).ok().filter(|user| !user.is_empty())).to_bits();
    MessageMeta { tenant, message_id, expires_steady_ms: stored.expires_steady_ms, ..MessageMeta::default() }
}

/// Moves the expiry of restored messages and sessions earlier, because the broker was down for longer than its wall
/// clock indicated at startup. A negative `missed_ms` postpones message expiry instead.
pub(crate) fn advance_expiry(hub: &Hub, missed_ms: i64) {
    let Some(storage) = hub.plane.storage() else { return };
    let is_restored = |retained: &RetainedMessage| match retained.kept.as_ref().map(|kept| &kept.at) {
        Some(Location::At { sequence, .. }) => storage.is_restored(*sequence),
        _ => false,
    };
    hub.plane.retained.advance_expiry(&hub.plane.budget, missed_ms, is_restored);
    for session in hub.registry.all() {
        let mut state = session.lock();
        state.active.queue.storage().shorten_expiry(missed_ms, |sequence| storage.is_restored(sequence));
        // A session with at most its full lifetime left at time 0 was disconnected before startup. In a cluster, the
        // session's row determines when it ends.
        let life_ms = u64::from(state.lifetime.expiry_s()) * 1000;
        if state.lifetime.ends_at_ms() <= life_ms && !state.is_connected() && state.replica.is_none() {
            let ends_at_ms = state.lifetime.ends_at_ms().saturating_sub(missed_ms.max(0).cast_unsigned());
            state.lifetime.set_ends_at_ms(ends_at_ms);
            hub.timers.arm(ends_at_ms, Timer::SessionEnd(Arc::clone(&session.client_id)));
        }
    }
}

/// Returns the will of a client that was connected when the process exited, if its session ended with the connection.
fn recover_connection_will(hub: &Hub, queue: QueueId, known: &StoredQueueState) -> Option<DueWill> {
    let client_id = std::str::from_utf8(known.name.get(1..)?).ok()?;
    let will = stored_will(known)?;
    let identity = known.entries.get(schema::USER).and_then(schema::read_identity);
    if identity.is_some_and(|identity| !will.is_allowed(&hub.access, &identity)) {
        authorization::drop_denied_will(&hub.plane, &hub.stats, &will, client_id);
        return None;
    }
    Some(DueWill::new(client_id.into(), Some(Box::new(will)), StoredWill::Session(queue)))
}

fn stored_will(known: &StoredQueueState) -> Option<SessionWill> {
    SessionWill::from_stored_with(known.entries.get(schema::WILL)?, known.entries.get(schema::USER).unwrap_or_default())
}

fn packet_id(tag: u16) -> Option<primer_mqtt::codec::packet::PacketId> {
    primer_mqtt::codec::packet::PacketId::new(tag)
}

fn entry<const N: usize>(known: &StoredQueueState, key: &[u8]) -> Option<[u8; N]> {
    schema::ValueReader(known.entries.get(key)?).array()
}

/// Restores the QoS 2 exchanges in both directions.
fn restore_exchanges(state: &mut crate::session::SessionState, known: &StoredQueueState) {
    let mut released: BTreeMap<u64, primer_mqtt::codec::packet::PacketId> = BTreeMap::new();
    for (key, value) in known.entries.iter() {
        let Some(packet_id) = schema::packet_id_from_key(key) else { continue };
        match key.first() {
            Some(&schema::INBOUND) => {
                state.active.machine.storage().restore_received(packet_id, schema::ValueReader(value).u32());
            }
            Some(&schema::OUTBOUND) => {
                let order = schema::ValueReader(value).u64().unwrap_or(0);
                released.insert(order, packet_id);
            }
            _ => {}
        }
    }
    for (order, packet_id) in released {
        state.active.machine.storage().restore_released(packet_id, order);
    }
}

fn restore_subscriptions(hub: &Hub, session: &Arc<SharedSession>, known: &StoredQueueState) {
    for (key, value) in known.entries.iter() {
        if let Some(whole) = key.strip_prefix(&[schema::FILTER]).and_then(|whole| std::str::from_utf8(whole).ok()) {
            stored::restore(hub, session, whole, value);
        }
    }
}
