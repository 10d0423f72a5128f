//! A replicated session's open exchanges (MQTT 5.0, 4.3), which follow the client from node to node. The decisions are
//! made by [`primer_sessions::in_flight`].
//!
//! No packet in a QoS 2 exchange reaches the client until the followers know about the exchange. Otherwise, a follower
//! that takes over could deliver a message twice, or give a new message a packet identifier that the client mistakes
//! for an old one.
//!
//! *Orphans* are PUBRELs owed to a client whose current leader never received the PUBREC.

use primer::frontend::{cluster::MessageId, storage::StoreChange};
use primer_core::{backlog::Position, time::SteadyTime};
use primer_mqtt::{
    codec::packet::{PacketId, QoS},
    session::UnacknowledgedPublish,
};
use primer_sessions::{
    in_flight::ExchangeUpdate,
    wire::{Exchanges, Message as _, ReceivedPublish, SentPublish},
};

use crate::{
    limits::{PACKET_ID_SPREAD, PACKET_ID_STRIDE},
    schema::{self, INBOUND, OUTBOUND, by_packet_id},
    session::{
        SessionState,
        hub::Plane,
        replication_state::NodeReplication,
        state::replica::{ReplicaState, packet_id},
    },
};

/// Returns the latest exchanges known to this node. QoS 1 publishes are included only if `includes_qos1` is set.
pub(crate) fn report(plane: &Plane, state: &mut SessionState, includes_qos1: bool) -> Option<Exchanges> {
    let orphans = orphans(state);
    let last_packet_id = state.active.machine.inspect().last_packet_id().into();
    let open = Exchanges { orphans, last_packet_id, ..list_open(state, includes_qos1) };
    let clock = &plane.clock;
    let replica = state.replica.as_mut()?;
    replica.exchanges.report(replica.note.served(), clock.to_steady(clock.now_ms()).unwrap_or(SteadyTime::ZERO), open)
}

/// Returns the exchanges that are open on this node. QoS 1 publishes are included only if `includes_qos1` is set.
pub(super) fn list_open(state: &mut SessionState, includes_qos1: bool) -> Exchanges {
    let Some(ReplicaState { messages, exchanges, .. }) = state.replica.as_deref_mut() else {
        return Exchanges::default();
    };
    exchanges.forget_done(messages);
    let wanted = state
        .active
        .machine
        .inspect()
        .unacknowledged()
        .filter(|publish| includes_qos1 || publish.qos == QoS::ExactlyOnce);
    let sent = wanted.filter_map(|UnacknowledgedPublish { packet_id, qos, position }| {
        let MessageId { writer, number } = messages.inspect().message_id_at(position.0)?;
        Some(SentPublish {
            packet_id: packet_id.get().into(),
            writer,
            number,
            is_exactly_once: qos == QoS::ExactlyOnce,
        })
    });
    let sent =
        sent.chain(exchanges.resumed().filter(|publish| includes_qos1 || publish.is_exactly_once).cloned()).collect();
    let released =
        state.active.machine.inspect().released().into_iter().map(|packet_id| packet_id.get().into()).collect();
    let received = state
        .active
        .machine
        .inspect()
        .received()
        .map(|(id, fingerprint)| ReceivedPublish { packet_id: id.get().into(), fingerprint });
    Exchanges { sent, released, received: received.collect(), ..Exchanges::default() }
}

/// Keeps another node's exchanges if they are the latest. Returns true if the ones they replace left orphans.
pub(crate) fn learn(plane: &Plane, replication: &NodeReplication, state: &mut SessionState, new: Exchanges) -> bool {
    let Some(replica) = &mut state.replica else { return false };
    let before = replica.exchanges.left_behind();
    let membership = replication.membership();
    if membership.lacks_brokers() && membership.is_healing(plane.clock.now_ms()) {
        replica.exchanges.suspect_former_leader();
    }
    match (replica.exchanges.learn(replica.note.served(), new), &mut state.durable) {
        (ExchangeUpdate::Own(reported), _) => recover_exchanges(plane, state, &reported),
        (ExchangeUpdate::Store(later), Some(durable)) => {
            durable.put(schema::EXCHANGES.into(), later.encode_to_vec().into());
            durable.sync_soon();
        }
        _ => {}
    }
    state.replica.as_ref().is_some_and(|replica| replica.exchanges.left_behind() > before)
}

/// Replaces this node's exchanges with those from a later connection on another node. The packet identifiers skip
/// ahead, because the client may hold some from a node that lost its disk.
pub(crate) fn adopt(plane: &Plane, replication: &NodeReplication, state: &mut SessionState) {
    let own_orphans = orphans(state);
    if let Some(later) = state.replica.as_mut().and_then(|replica| replica.exchanges.adopt_later()) {
        replace(state, &later);
    }
    // Include the term, because a node restored from an old image has the same state as its previous process.
    let view = replication.view();
    let term = view.get(view.own).map_or(0, |own| own.term);
    let stride = PACKET_ID_STRIDE + ((view.own.0 ^ term) % PACKET_ID_SPREAD) as u16;
    let machine = &mut state.active.machine;
    let last_packet_id = machine.inspect().last_packet_id().wrapping_add(stride);
    machine.replication().set_last_packet_id(last_packet_id);
    release_done(plane, state, &[]);
    adopt_orphans(plane, state, own_orphans);
}

fn replace(state: &mut SessionState, later: &Exchanges) {
    clear(state);
    state.active.machine.replication().set_last_packet_id(later.last_packet_id as u16);
    let mut entries = Vec::new();
    for (packet_id, order) in later.released.iter().filter_map(|id| packet_id(*id)).zip(0_u64..) {
        state.active.machine.storage().restore_released(packet_id, order);
        entries.push((by_packet_id(OUTBOUND, packet_id), order.to_le_bytes().into()));
    }
    for (id, fingerprint) in
        later.received.iter().filter_map(|publish| Some((packet_id(publish.packet_id)?, publish.fingerprint)))
    {
        state.active.machine.storage().restore_received(id, fingerprint);
        entries.push((by_packet_id(INBOUND, id), fingerprint.into_iter().flat_map(u32::to_le_bytes).collect()));
    }
    if let Some(durable) = &mut state.durable {
        entries.into_iter().for_each(|(key, value)| durable.put(key, value));
    }
}

fn clear(state: &mut SessionState) {
    let leased = state.active.queue.replication().unlease_all();
    state.replica.iter_mut().for_each(|replica| replica.messages.sending().handle_all_unsent());
    if let Some(durable) = &mut state.durable {
        let queue = durable.queue;
        leased.into_iter().for_each(|Position(position)| {
            durable.change(StoreChange::Lease { queue, position, tag: 0, ticket: None });
        });
        state.active.machine.inspect().released().into_iter().for_each(|id| durable.remove(by_packet_id(OUTBOUND, id)));
        state.active.machine.inspect().received().for_each(|(id, _)| durable.remove(by_packet_id(INBOUND, id)));
    }
    state.active.machine.clear();
}

/// Returns a former leader's open packet identifiers. Discards the exchanges once a later leader has settled them.
pub(crate) fn orphans(state: &mut SessionState) -> Vec<u32> {
    let is_former =
        state.replica.as_ref().is_some_and(|replica| !replica.ownership.is_leader() || replica.exchanges.has_later());
    if !is_former || state.is_connected() {
        return Vec::new();
    }
    let open = list_open(state, false);
    let unsettled = state.replica.as_mut().and_then(|replica| replica.exchanges.check_orphans(&open));
    if unsettled.is_none() {
        clear(state);
    }
    unsettled.unwrap_or_default()
}

/// Schedules a report to the leader if the local node has orphans.
pub(crate) fn offer_orphans(replication: &NodeReplication, state: &mut SessionState) {
    if !orphans(state).is_empty() {
        state.replica.iter_mut().for_each(|replica| replica.messages.offer(0));
        state.schedule(replication);
    }
}

/// Settles a former leader's orphans once a move has finished. Does nothing unless the client last connected here.
pub(crate) fn adopt_orphans(plane: &Plane, state: &mut SessionState, orphans: Vec<u32>) {
    let Some(replica) = &mut state.replica else { return };
    replica.exchanges.add_orphans(orphans);
    if replica.ownership.moving().is_none() {
        let owed = replica.exchanges.settle_orphans(replica.ownership.is_leader());
        let ids = unused_packet_ids(state, owed);
        release(plane, state, &ids);
    }
}

/// Continues the exchanges whose messages were completed on another node. `removed` holds their positions in ascending
/// order.
pub(super) fn release_done(plane: &Plane, state: &mut SessionState, removed: &[u64]) {
    let Some(replica) = &mut state.replica else { return };
    let owed = replica.exchanges.take_done(&replica.messages);
    let mut ids = unused_packet_ids(state, owed);
    if !removed.is_empty() {
        let sent = state.active.machine.inspect().unacknowledged().filter(|publish| publish.qos == QoS::ExactlyOnce);
        let done = sent.filter(|publish| removed.binary_search(&publish.position.0).is_ok());
        ids.extend(done.map(|publish| publish.packet_id));
    }
    release(plane, state, &ids);
}

/// Recovers exchanges that an earlier process on this node reported to a follower, but that are missing from its disk,
/// which may be an older image. After a crash, this at worst resends some PUBREL packets.
fn recover_exchanges(plane: &Plane, state: &mut SessionState, reported: &Exchanges) {
    let open = list_open(state, false);
    let Some(replica) = &mut state.replica else { return };
    replica.exchanges.recover(&open, reported);
    let ids = unused_packet_ids(state, reported.released.iter().copied());
    release(plane, state, &ids);
    release_done(plane, state, &[]);
}

/// Returns the packet identifiers that no local exchange uses.
fn unused_packet_ids(state: &SessionState, numbers: impl IntoIterator<Item = u32>) -> Vec<PacketId> {
    numbers
        .into_iter()
        .filter_map(packet_id)
        .filter(|id| state.active.machine.inspect().is_packet_id_free(*id))
        .collect()
}

/// Sends PUBRELs once the store and the followers have recorded them.
fn release(plane: &Plane, state: &mut SessionState, ids: &[PacketId]) {
    let Some(replica) = state.replica.as_mut().filter(|_| !ids.is_empty()) else { return };
    replica.exchanges.handle_exactly_once();
    let mut packets = Vec::new();
    for id in ids {
        state.active.machine.replication().send_release(*id, &mut packets);
        if let Some(durable) = &mut state.durable {
            durable.put(by_packet_id(OUTBOUND, *id), state.active.machine.inspect().last_pubrec().to_le_bytes().into());
        }
    }
    match state.durable {
        Some(_) => state.hold_packets(plane, packets),
        None => state.active.outbox.extend(packets),
    }
    state.attachment.wake();
}
