//! Open exchanges of a replicated session (MQTT 5.0, 4.3), which follow the client from node to node.
//! [`exchanges`](primer::cluster::replica::exchanges) makes the decisions.
//!
//! No packet of a QoS 2 exchange reaches the client before the followers know the exchange. A follower that takes over
//! would otherwise deliver a message twice, or give a new message a packet identifier that the client takes for an old
//! one.

use std::sync::Arc;

use primer::{
    cluster::{
        Confirmation,
        replica::{
            MessageId,
            exchanges::Learned,
            wire::{Exchanges, Message as _, Notice, ReceivedPublish, SentPublish},
        },
    },
    journal::Change,
};
use primer_core::backlog::Position;
use primer_mqtt::{
    codec::packet::{PacketId, QoS},
    session::Session,
};

use super::SessionState;
use crate::{
    hub::Hub,
    limits::{PACKET_ID_SPREAD, PACKET_ID_STRIDE},
    schema::{self, INBOUND, OUTBOUND, by_packet_id},
    session::replica::SessionReplica,
};

impl SessionState {
    /// Returns the latest exchanges that the local node knows. Publishes at QoS 1 are included only with `is_whole`.
    pub(super) fn exchanges(&mut self, hub: &Hub, is_whole: bool) -> Option<Exchanges> {
        let orphans = self.orphans();
        let last_packet_id = self.machine.last_packet_id().into();
        let open = Exchanges { orphans, last_packet_id, ..self.open_exchanges(is_whole) };
        let clock = &hub.plane.clock;
        let replica = self.replica.as_mut()?;
        replica.exchanges.report(replica.note.served_ms, clock.to_steady_ms(clock.now_ms()).unwrap_or(0), open)
    }

    pub(super) fn open_exchanges(&mut self, is_whole: bool) -> Exchanges {
        let Some(SessionReplica { messages, exchanges, .. }) = self.replica.as_deref_mut() else {
            return Exchanges::default();
        };
        exchanges.forget_done(messages);
        let wanted = self.machine.unacknowledged().filter(|(_, qos, _)| is_whole || *qos == QoS::ExactlyOnce);
        let sent = wanted.filter_map(|(packet_id, qos, position)| {
            let MessageId { writer, number } = messages.message_id_at(position.0)?;
            Some(SentPublish {
                packet_id: packet_id.get().into(),
                writer,
                number,
                is_exactly_once: qos == QoS::ExactlyOnce,
            })
        });
        let sent = sent.chain(exchanges.resumed().filter(|one| is_whole || one.is_exactly_once).cloned()).collect();
        let released = self.machine.released().into_iter().map(|packet_id| packet_id.get().into()).collect();
        let received = self
            .machine
            .received()
            .map(|(id, fingerprint)| ReceivedPublish { packet_id: id.get().into(), fingerprint });
        Exchanges { sent, released, received: received.collect(), ..Exchanges::default() }
    }

    /// Keeps the exchanges of another node if they are the latest. Returns true if those that they replace have left
    /// orphans.
    pub(crate) fn learn_exchanges(&mut self, hub: &Hub, new: Exchanges) -> bool {
        let Some(replica) = &mut self.replica else { return false };
        let before = replica.exchanges.left_behind();
        let membership = hub.replication.membership();
        if membership.lacks_brokers() && membership.is_healing(hub.plane.clock.now_ms()) {
            replica.exchanges.doubt_former_leader();
        }
        match (replica.exchanges.learn(replica.note.served_ms, new), &mut self.durable) {
            (Learned::Own(told), _) => self.recover_exchanges(hub, &told),
            (Learned::Store(later), Some(durable)) => {
                durable.put(schema::EXCHANGES.into(), later.encode_to_vec().into());
                durable.sync_soon();
            }
            _ => {}
        }
        self.replica.as_ref().is_some_and(|replica| replica.exchanges.left_behind() > before)
    }

    /// Replaces the exchanges of this node by those of a later connection at another node. The packet identifiers jump,
    /// because the client may hold some from a node that has lost its disk.
    pub(crate) fn adopt_exchanges(&mut self, hub: &Hub) {
        let own_orphans = self.orphans();
        if let Some(later) = self.replica.as_mut().and_then(|replica| replica.exchanges.adopt_later()) {
            self.replace_exchanges(&later);
        }
        // The term counts, because a node on an old image has the same knowledge as in its last process.
        let view = hub.replication.view();
        let term = view.get(view.own).map_or(0, |own| own.term);
        let stride = PACKET_ID_STRIDE + ((view.own.0 ^ term) % PACKET_ID_SPREAD) as u16;
        self.machine.set_last_packet_id(self.machine.last_packet_id().wrapping_add(stride));
        self.release_done(hub, &[]);
        self.take_orphans(hub, own_orphans);
    }

    fn replace_exchanges(&mut self, later: &Exchanges) {
        self.clear_exchanges();
        self.machine.set_last_packet_id(later.last_packet_id as u16);
        let mut entries = Vec::new();
        for (packet_id, order) in later.released.iter().filter_map(|id| packet_id(*id)).zip(0_u64..) {
            self.machine.restore_released(packet_id, order);
            entries.push((by_packet_id(OUTBOUND, packet_id), order.to_le_bytes().into()));
        }
        for (id, fingerprint) in
            later.received.iter().filter_map(|one| Some((packet_id(one.packet_id)?, one.fingerprint)))
        {
            self.machine.restore_received(id, fingerprint);
            entries.push((by_packet_id(INBOUND, id), fingerprint.into_iter().flat_map(u32::to_le_bytes).collect()));
        }
        if let Some(durable) = &mut self.durable {
            entries.into_iter().for_each(|(key, value)| durable.put(key, value));
        }
    }

    pub(super) fn clear_exchanges(&mut self) {
        let leased = self.queue.unlease_all();
        self.replica.iter_mut().for_each(|replica| replica.messages.handle_all_unsent());
        if let Some(durable) = &mut self.durable {
            let queue = durable.queue;
            leased
                .into_iter()
                .for_each(|Position(position)| durable.change(Change::Lease { queue, position, tag: 0, ticket: None }));
            self.machine.released().into_iter().for_each(|id| durable.remove(by_packet_id(OUTBOUND, id)));
            self.machine.received().for_each(|(id, _)| durable.remove(by_packet_id(INBOUND, id)));
        }
        self.machine.clear();
    }

    /// Makes all output that the connection has not taken yet wait for other nodes.
    pub(crate) fn add_gate(&mut self, confirmations: impl IntoIterator<Item = Arc<Confirmation>>) {
        if let Some(connected) = self.attachment.connected_mut() {
            connected.gate = Confirmation::all(connected.gate.take().into_iter().chain(confirmations));
        }
    }

    /// Returns the confirmation that the present output has to wait for.
    #[inline]
    pub(crate) fn take_gate(&mut self, hub: &Hub) -> Option<Arc<Confirmation>> {
        if self.replica.is_some() {
            self.tell_exchanges(hub);
        }
        self.attachment.connected_mut()?.gate.take()
    }

    /// Sends changed exchanges at QoS 2 to the followers.
    #[cold]
    fn tell_exchanges(&mut self, hub: &Hub) {
        if self.replica.as_ref().is_none_or(|one| !one.exchanges.is_telling())
            && self.machine.received().next().is_none()
        {
            return;
        }
        self.place(hub);
        let open = self.open_exchanges(false);
        let (Some(replica), Some(cluster)) = (&mut self.replica, hub.plane.node.cluster()) else { return };
        if !replica.exchanges.note_told(open) {
            return;
        }
        for (node, report) in replica.messages.progress(&hub.replication.view()) {
            let reports = vec![self.encode(hub, &report)];
            self.add_gate([cluster.send_notice(node, Notice { reports, ..Notice::default() })]);
        }
    }
}

impl SessionReplica {
    /// Chooses the packet identifier of a new publish, if the client might hold the next one from another node
    /// (decision 0051). Returns false if all identifiers of the local node are in use.
    pub(super) fn choose_id(&self, hub: &Hub, qos: QoS, machine: &mut Session) -> bool {
        let is_resumed = |id: PacketId| self.exchanges.resumed().any(|one| one.packet_id == u32::from(id.get()));
        qos != QoS::ExactlyOnce && self.exchanges.resumed().len() == 0
            || machine.choose_packet_id(hub.replication.packet_ids(), is_resumed)
    }

    /// Records that a message is being sent. Returns the packet identifier if another node has sent the message before.
    #[cold]
    pub(super) fn sends(&mut self, position: Position, qos: QoS) -> Option<PacketId> {
        if qos == QoS::ExactlyOnce {
            self.exchanges.handle_exactly_once();
        }
        if self.exchanges.resumed().len() == 0 {
            return None;
        }
        packet_id(self.exchanges.take_resumed(self.messages.message_id_at(position.0)?)?)
    }
}

pub(super) fn packet_id(number: u32) -> Option<PacketId> {
    PacketId::new(u16::try_from(number).ok()?)
}
