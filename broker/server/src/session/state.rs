//! The state behind a session's lock. Each part has its own file; this module has the methods that span several of
//! them.
//!
//! The logic that operates *on* a session lives elsewhere and calls into this module: `lifecycle`, `subscription`,
//! `publish::session_queue` for new messages, `consume` for queues and logs, and `replication`.

pub(crate) mod active;
pub(crate) mod attachment;
pub(crate) mod cluster_routes;
mod connections;
pub(crate) mod consuming;
pub(crate) mod durable;
pub(crate) mod filters;
mod lifetime;
pub(crate) mod loading;
mod memory;
pub(crate) mod replica;
pub(crate) mod retained_lookups;
mod rights;
pub(crate) mod subscriptions;
mod will_slot;

use std::{sync::Arc, task::Waker};

use primer::{
    drops::Reason,
    internal::{
        cluster::{Stamp, last_values::Recipient},
        storage::{self, Change, CommitId, Location},
    },
};
use primer_core::{
    backlog::{Backlog, DrainedBacklog, Item, Left, Position, Stubs},
    message::Message,
};
use primer_mqtt::{
    ReasonCode, Violation,
    codec::packet::{Packet, PacketId, QoS},
    session::{Sent, Session, SessionStep, Terms, WriteOrder},
};
use primer_sessions::admission::Dropped;

use self::{
    active::{ActiveSession, ActiveSlot},
    attachment::{Attachment, Connected},
    connections::ConnectionOrder,
    consuming::ConsumerSet,
    durable::DurableSession,
    lifetime::SessionLifetime,
    memory::MemoryAccount,
    replica::ReplicaState,
    rights::ReadPermissions,
    subscriptions::{SubscriberStatus, Subscriptions},
    will_slot::WillSlot,
};
use super::{
    buffers,
    consume::lease::{DisconnectCause, OpenLeases},
    delivery::Queued,
    hub::{Hub, Plane},
    replication_state::Replication,
    will::Will,
};
use crate::{
    access::Identity,
    access_control::AccessControl,
    diagnostics::{incidents::IncidentEvent, model::Kind},
    limits::{ANSWERS_BYTES_MAX, PUMP_BYTES_MAX, SESSION_BYTES, UNACCOUNTED_BYTES_MAX},
    schema,
    settings::Settings,
    shutdown::Shutdown,
    stats::traffic::{LastConnection, Traffic},
    timers::{Timers, keep_alive},
};

/// The state protected by a session's lock.
#[derive(Debug)]
pub(crate) struct SessionState {
    pub(crate) client_id: Arc<str>,
    /// The queue, protocol state machine and output. This is the only part that is dropped during hibernation.
    pub(crate) active: ActiveSlot,
    pub(crate) lifetime: SessionLifetime,
    pub(crate) attachment: Attachment,
    pub(crate) connections: ConnectionOrder,
    pub(crate) rights: ReadPermissions,
    pub(crate) subscriptions: Subscriptions,
    /// Queue and log subscriptions, if any.
    pub(crate) consuming: Option<Box<ConsumerSet>>,
    pub(crate) will: WillSlot,
    pub(crate) memory: MemoryAccount,
    /// The stored part of the session. `None` if the session doesn't outlive the process, or does so only through its
    /// rows.
    pub(crate) durable: Option<Box<DurableSession>>,
    /// Replication state for a persistent session in a cluster.
    pub(crate) replica: Option<Box<ReplicaState>>,
    /// The cluster time of the client's last connection to any node.
    pub(crate) claim: Option<Box<Stamp>>,
    pub(crate) traffic: Traffic,
    pub(crate) visit: Option<LastConnection>,
}

impl SessionState {
    pub(crate) fn new(client_id: Arc<str>, queue: Backlog<Queued>) -> Self {
        Self {
            client_id,
            active: ActiveSlot::new(queue),
            lifetime: SessionLifetime::default(),
            attachment: Attachment::Free,
            connections: ConnectionOrder::default(),
            rights: ReadPermissions::default(),
            subscriptions: Subscriptions::default(),
            consuming: None,
            will: WillSlot::default(),
            memory: MemoryAccount::default(),
            durable: None,
            replica: None,
            claim: None,
            traffic: Traffic::default(),
            visit: None,
        }
    }

    // Connection and session lifecycle.

    /// Starts a connection.
    pub(crate) fn attach(&mut self, identity: Arc<Identity>, terms: &Terms, will: Option<Box<Will>>) {
        if let Some(durable) = &mut self.durable {
            durable.attach();
        }
        let connected = Connected::new(identity, keep_alive::silence_ms_max(terms.keep_alive_s));
        self.attachment = Attachment::Connected(Box::new(connected));
        self.claim = None;
        self.will.set(will);
        self.lifetime.set_expiry_s(terms.session_expiry_s);
        self.lifetime.establish();
        self.active.outbox.clear();
    }

    /// Ends a connection. In-flight messages stay in the session, either in the store or in their own allocations.
    pub(crate) fn detach(&mut self, hub: &Hub, now_ms: u64, leaving: DisconnectCause) {
        self.active.machine.detach();
        self.active.apply_queue_limits(&hub.settings); // the client may have taken enough by now
        self.active.forget_marks();
        self.visit.iter_mut().for_each(|visit| visit.left_unix_ms = hub.plane.clock.unix_ms());
        self.forget_retained_will(&hub.replication);
        self.leave_queues(&hub.plane, &hub.timers, leaving);
        self.attachment = Attachment::Releasing { close: self.attachment.close_reason() };
        if let Some(replica) = &mut self.replica {
            replica.ownership.handle_disconnect(now_ms, 0);
            replica.messages.sending().handle_disconnect();
        }
        self.announce_all(hub);
        self.active.outbox = Vec::new();
        self.lifetime.start_expiry_interval(now_ms);
        self.active.queue.for_each_leased(|item| match item.stub().filter(|_| item.is_durable()) {
            Some((sequence, len)) => {
                item.message = None;
                item.at = Location::At { sequence, len };
            }
            None => item.message = item.message.as_ref().map(Message::compact),
        });
        if let (Some(durable), Some(storage)) = (&mut self.durable, hub.plane.storage()) {
            self.active.queue.memory_mut().page_out();
            durable.detach();
            let gone_at = storage.to_steady(now_ms).unwrap_or(schema::ENDED);
            durable.put(schema::GONE_AT.into(), gone_at.to_le_bytes().into());
            durable.put(schema::EXPIRY.into(), self.lifetime.expiry_s().to_le_bytes().into());
            durable.note(storage);
            durable.give_back();
        }
        self.account(&hub.plane);
    }

    /// Ends the session. Returns the queued messages that were in memory, and the stored part, which
    /// [`share_handover::end`](crate::publish::share_handover::end) removes from the store.
    pub(crate) fn end(&mut self, hub: &Hub) -> (Vec<Queued>, Option<StoredRemnant>) {
        let mut rest = None;
        self.lifetime.end();
        self.announce_all(hub);
        self.replica = None;
        self.active.queue.replication().report_all(false);
        self.active.machine.clear();
        self.active.replays.clear();
        self.consuming = None;
        let DrainedBacklog { head: mut left, stored: stubs, tail } = self.active.queue.drain();
        if let Some(durable) = self.durable.take() {
            left.extend(tail);
            left.iter().for_each(|item| storage::release(&item.at));
            let is_shared = self.subscriptions.filters().any(|filter| filter.starts_with("$share/"));
            rest = Some(StoredRemnant { durable, stubs, is_shared, has_will: self.will.is_some() });
        }
        self.active.outbox = Vec::new();
        self.memory.set(&hub.plane.budget, 0);
        (left, rest)
    }

    /// Adds a filter to the session and charges it to the user's quotas, unless the session already has it.
    pub(crate) fn add_subscription(&mut self, whole: &str) {
        self.subscriptions.insert(self.memory.account(), whole);
    }

    /// Removes and returns an ended session's filters.
    pub(crate) fn take_subscriptions(&mut self) -> impl Iterator<Item = Box<str>> + use<> {
        self.subscriptions.take(self.memory.account())
    }

    /// Stores the terms of a session that has no local connection. `absent_ms` is `None` while the client is connected
    /// elsewhere.
    pub(crate) fn store_terms(&mut self, plane: &Plane, absent_ms: Option<u64>) {
        let (Some(durable), Some(storage)) = (&mut self.durable, plane.storage()) else { return };
        let now = storage.to_steady(plane.clock.now_ms());
        let earliest = schema::ENDED.plus_ms(1);
        match absent_ms.zip(now).map(|(absent_ms, now)| now.minus_ms(absent_ms).max(earliest)) {
            Some(gone_at) => durable.put(schema::GONE_AT.into(), gone_at.to_le_bytes().into()),
            None => durable.remove(schema::GONE_AT.into()),
        }
        durable.put(schema::EXPIRY.into(), self.lifetime.expiry_s().to_le_bytes().into());
        match self.will.get() {
            Some(will) => durable.put(schema::WILL.into(), will.to_stored()),
            None => durable.remove(schema::WILL.into()),
        }
        match self.rights.reader() {
            Some(reader) => durable.put(schema::USER.into(), schema::identity(reader).into()),
            None => durable.remove(schema::USER.into()),
        }
        durable.note(storage);
    }

    /// Drops a connected client's will.
    pub(crate) fn cancel_will(&mut self, replication: &Replication) {
        self.forget_retained_will(replication);
        self.will.set(None);
    }

    fn forget_retained_will(&self, replication: &Replication) {
        if let Some(will) = self.will.get().and_then(|will| will.retained()).filter(|_| self.claim.is_some()) {
            replication.forget_will(&self.client_id, will);
        }
    }

    /// Leaves all queues and logs, and releases their messages to other consumers.
    pub(crate) fn leave_queues(&mut self, plane: &Plane, timers: &Timers, leaving: DisconnectCause) {
        self.store_positions(plane, timers);
        if let Some(consuming) = &mut self.consuming {
            consuming.leave(&mut self.active.queue, leaving);
        }
    }

    /// Stores the log positions that acknowledgements have advanced.
    pub(super) fn store_positions(&mut self, plane: &Plane, timers: &Timers) {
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

    /// Updates the routes for all filters after the connection or the client's permissions have changed.
    pub(crate) fn announce_all(&mut self, hub: &Hub) {
        if hub.plane.node.cluster().is_some() {
            self.subscriptions.filters().all().iter().for_each(|whole| self.announce(hub, whole));
        }
    }

    /// Updates the routes for one filter.
    pub(crate) fn announce(&mut self, hub: &Hub, whole: &str) {
        if hub.plane.node.cluster().is_some() {
            let subscriber = SubscriberStatus {
                has_ended: self.has_ended(),
                is_replicated: self.replica.is_some(),
                is_connected: self.is_connected(),
                restricted: self.rights.restricted_reader(),
            };
            self.subscriptions.announce(&hub.plane.node, &hub.settings, &hub.access, whole, subscriber);
        }
    }

    // Sending: from the queue, through the state machine, to the output.

    /// Takes an output buffer from the pool. A connection whose socket is full doesn't get one, because it might hold
    /// on to it for a long time.
    pub(crate) fn ensure_buffer(&mut self) {
        if self.active.outbox.capacity() == 0
            && self.attachment.connected().is_some_and(|connected| !connected.is_blocked)
        {
            self.active.outbox = buffers::take();
        }
    }

    /// Accounts for new output. Moves a sleeping connection's waker to `wakers`, so it is woken once at the end of the
    /// batch.
    pub(crate) fn touch(&mut self, plane: &Plane, wakers: &mut Vec<Waker>) {
        // A connection with a full socket is woken by the socket.
        let can_act = |connected: &&mut Connected| !connected.is_blocked || connected.close.is_some();
        let Some(connected) = self.attachment.connected_mut().filter(can_act) else { return self.account(plane) };
        if let Some(waker) = connected.waker.take() {
            self.account(plane);
            wakers.push(waker);
        } else if self.active.queue.inspect().memory() + self.active.outbox.len()
            > self.memory.charged() + UNACCOUNTED_BYTES_MAX
        {
            self.account(plane);
        }
    }

    /// Moves messages from the queue to the buffer, as far as the client's window and the buffer allow.
    pub(crate) fn pump(&mut self, hub: &Hub, now_ms: u64) {
        let mut tally = SendTally::default();
        self.send_again(hub, now_ms, &mut tally);
        self.send_ready(hub, now_ms, &mut tally);
        hub.stats.counters.publishes_sent.add(tally.messages);
        self.traffic.sent = self.traffic.sent.wrapping_add(tally.messages.iter().sum::<u64>() as u32);
        hub.stats.counters.totals.payload_sent_bytes.add(tally.bytes);
        self.count_dropped(hub);
    }

    fn send_again(&mut self, hub: &Hub, now_ms: u64, tally: &mut SendTally) {
        while self.backlog() < PUMP_BYTES_MAX
            && let Some(resend) = self.active.machine.poll_resend()
        {
            let ActiveSession { machine, queue, outbox, .. } = &mut *self.active;
            let Some(item) = queue.get(resend.position) else {
                machine.give_up(resend);
                continue;
            };
            if !self.rights.may_send(&hub.access, item) {
                machine.give_up(resend);
                self.withhold(hub, resend.position);
                continue;
            }
            let Some(delivery) = item.as_delivery(now_ms) else {
                machine.postpone(resend);
                loading::load(hub, self, 1);
                return;
            };
            let sent = machine.send_again(resend, &delivery, outbox);
            if self.replica.is_some() && item.lease.is_none() {
                let order = &hub.replication.inbound_order;
                order.handle_sent(&hub.plane.node, &self.client_id, delivery.topic, delivery.forward);
            }
            tally.add(delivery.qos, delivery.payload);
            if sent == Sent::TooLarge {
                self.take_out(resend.position);
                self.count_drops(hub, Reason::TooLarge, 1);
            }
        }
    }

    #[expect(clippy::too_many_lines, reason = "all steps borrow one message of the queue, which ties up the session")]
    fn send_ready(&mut self, hub: &Hub, now_ms: u64, tally: &mut SendTally) {
        if self.active.machine.has_resends() {
            return; // retransmissions come first, and are being loaded
        }
        // Read this before checking the messages: any message that isn't durable when checked is in this commit or a
        // later one.
        let next = hub.plane.storage().filter(|_| self.durable.is_some()).map(|storage| storage.store().next());
        let mut held = Vec::new();
        let mut holds = self.holds_packets();
        while self.backlog() + held.len() < PUMP_BYTES_MAX && self.credit(&hub.plane) > 0 {
            let chosen = self.replica.is_some().then(|| self.next_in_memory(hub, now_ms));
            let ActiveSession { machine, queue, outbox, .. } = &mut *self.active;
            let leased = match chosen {
                Some(position) => position.and_then(|position| queue.replication().lease_at(position)),
                None => queue.lease(now_ms),
            };
            let Some((position, item)) = leased else {
                if self.durable.is_some() {
                    self.load_next(hub);
                }
                break;
            };
            if item.is_withdrawn() {
                queue.ack(position);
                self.lose_withdrawn(&hub.plane, &hub.replication);
                continue;
            }
            if !self.rights.may_send(&hub.access, item) {
                self.withhold(hub, position);
                continue;
            }
            // A QoS 2 message is sent only after the store has recorded its packet identifier. Otherwise a restarted
            // broker might resend it under a different one. Later QoS 1 and 2 messages must not overtake it, stored or
            // not, because the state machine has to see the order of first transmission [MQTT-4.6.0-1].
            let is_durable = item.is_durable();
            let must_be_settled = is_durable && item.qos == QoS::ExactlyOnce;
            let is_held = must_be_settled || (holds && item.qos != QoS::AtMostOnce);
            let is_settled = item.is_settled();
            let ticket = item.unwritten().cloned();
            let Some(delivery) = item.as_delivery(now_ms).filter(|_| !must_be_settled || is_settled) else {
                queue.unlease(position);
                self.wait_for_store(hub, next.filter(|_| !is_settled));
                break;
            };
            let at_most_once = item.qos == QoS::AtMostOnce;
            let resumed = self.replica.as_mut().and_then(|replica| replica.handle_send(position, item.qos));
            let resumed = resumed.filter(|id| machine.inspect().is_packet_id_free(*id));
            let replica = self.replica.as_ref();
            let (order, out) = if is_held { (WriteOrder::Held, &mut held) } else { (WriteOrder::Immediate, outbox) };
            let sent = match (item.qos, resumed) {
                (QoS::AtMostOnce, _) => machine.send_at_most_once(&delivery, out),
                (_, Some(id)) => machine.replication().send_resumed(&delivery, position, id, order, out),
                // If no identifier is free, the message waits for an exchange to finish.
                _ if replica
                    .is_some_and(|replica_state| !replica_state.choose_id(&hub.replication, item.qos, machine)) =>
                {
                    Sent::Offline
                }
                _ => machine.send(&delivery, position, order, out),
            };
            match sent {
                Sent::Written => {
                    holds |= is_held;
                    tally.add(delivery.qos, delivery.payload);
                    if item.was_retained && replica.is_some() {
                        record_last_value(
                            &hub.plane,
                            &hub.replication,
                            now_ms,
                            &self.client_id,
                            delivery.topic,
                            delivery.payload,
                        );
                    }
                    if replica.is_some() && !delivery.forward.is_empty() && item.lease.is_none() {
                        let order = &hub.replication.inbound_order;
                        order.handle_sent(&hub.plane.node, &self.client_id, delivery.topic, delivery.forward);
                    }
                    if item.lease.is_some() {
                        self.on_lease_sent(position);
                    } else if let Some(replica) = &mut self.replica {
                        replica.messages.sending().handle_sent(position.0);
                    }
                }
                Sent::TooLarge => self.count_drops(hub, Reason::TooLarge, 1),
                Sent::Offline => {
                    queue.unlease(position);
                    break;
                }
            }
            if at_most_once || sent == Sent::TooLarge {
                self.finish_without_ack(position, sent);
            } else if let Some(durable) = self.durable.as_mut().filter(|_| is_durable) {
                let tag = resumed.map_or(self.active.machine.inspect().last_packet_id(), PacketId::get);
                durable.change(Change::Lease { queue: durable.queue, position: position.0, tag, ticket });
            }
        }
        self.hold_packets(&hub.plane, held);
    }

    /// Returns the client's next message if it is in memory. Drops expired messages along the way.
    #[inline(never)]
    fn next_in_memory(&mut self, hub: &Hub, now_ms: u64) -> Option<Position> {
        loop {
            self.collect_dropped(hub); // later messages must not wait for these
            let position = self.replica.as_mut()?.next_to_send(&self.active.queue, now_ms)?;
            match self.active.queue.inspect().peek(position) {
                Some(Left::Item(item)) if now_ms > item.expires_at_ms => {
                    self.active.queue.replication().expire_at(position);
                }
                Some(Left::Item(_)) => return Some(position),
                Some(Left::Stub(_)) => return None,
                None => self.lose(&hub.plane, &hub.replication, position), // the store has refused the message
            }
        }
    }

    /// Handles a message that cannot be sent yet, by loading it if it is only in the store, or else waiting for its
    /// commit.
    fn wait_for_store(&mut self, hub: &Hub, commit: Option<CommitId>) {
        let Some(commit) = commit else {
            self.active.queue.memory_mut().page_out();
            return self.load_next(hub);
        };
        if let Some(durable) = &mut self.durable {
            durable.wait_for(commit);
        }
    }

    /// Loads as many upcoming messages as fit in the client's window.
    fn load_next(&mut self, hub: &Hub) {
        let credit = self.active.machine.credit();
        loading::load(hub, self, credit);
    }

    /// Holds packets back until the session's changes are durable.
    pub(crate) fn hold_packets(&mut self, plane: &Plane, held: Vec<u8>) {
        if !held.is_empty()
            && let (Some(durable), Some(storage)) = (&mut self.durable, plane.storage())
        {
            let commit = durable.submit(storage);
            durable.hold(commit, held);
        }
    }

    #[inline(never)]
    fn on_lease_sent(&mut self, position: Position) {
        let lease = self.active.queue.get_mut(position).and_then(|item| item.lease.as_mut());
        if let Some((consuming, lease)) = self.consuming.as_mut().zip(lease) {
            consuming.leases.on_sent(lease);
        }
    }

    fn leases(&mut self) -> &mut OpenLeases {
        &mut self.consuming.get_or_insert_default().leases
    }

    // Acknowledgements, and other ways a message leaves the queue.

    /// Passes a packet to the session state machine. If it acknowledges a delivery, ends that delivery and returns
    /// [`SessionStep::Credit`].
    ///
    /// # Errors
    /// Returns any protocol violation that the state machine detects.
    #[inline]
    pub(crate) fn handle<'a>(&mut self, hub: &Hub, packet: Packet<'a>) -> Result<SessionStep<'a>, Violation> {
        let is_exactly_once = matches!(packet, Packet::PubRec(_) | Packet::PubRel(_) | Packet::PubComp(_));
        let pubrec = match &packet {
            Packet::PubRec(ack) => Some(ack.packet_id),
            _ => None,
        };
        if let Packet::PubComp(ack) = &packet
            && let Some(consuming) = &mut self.consuming
        {
            consuming.leases.complete(ack.packet_id);
        }
        if is_exactly_once && self.durable.is_some() {
            let has_credit = self.handle_durable_qos2(hub, packet, pubrec)?;
            return Ok(if has_credit { SessionStep::Credit } else { SessionStep::Nothing });
        }
        let ActiveSession { machine, outbox, .. } = &mut *self.active;
        let step = machine.handle_packet(packet, outbox);
        if let Ok(SessionStep::Delivered { position, reason }) = step {
            self.end_delivery(hub, position, reason, pubrec);
            return Ok(SessionStep::Credit);
        }
        step
    }

    /// Handles a packet in a persistent session's QoS 2 exchange. The change is made durable before the response is
    /// sent; otherwise a restarted broker would have no record of the response, and could misinterpret the next
    /// packets. Returns true if a slot in the send window was freed.
    fn handle_durable_qos2(
        &mut self,
        hub: &Hub,
        packet: Packet<'_>,
        pubrec: Option<PacketId>,
    ) -> Result<bool, Violation> {
        let (kind, packet_id) = match &packet {
            Packet::PubRec(ack) | Packet::PubComp(ack) => (schema::OUTBOUND, ack.packet_id),
            Packet::PubRel(ack) => (schema::INBOUND, ack.packet_id),
            _ => return Ok(false),
        };
        let key = schema::by_packet_id(kind, packet_id);
        let is_complete = matches!(packet, Packet::PubComp(_));
        let mut answer = Vec::new();
        let step = self.active.machine.handle_packet(packet, &mut answer)?;
        let delivered = match step {
            SessionStep::Delivered { position, reason } => {
                self.end_delivery(hub, position, reason, pubrec);
                // A later leader that knows the exchange but not its message waits until some node has the message or
                // reports it complete. The disk must always allow one of the two.
                if let Some(replica) = &mut self.replica {
                    replica.store_done(self.durable.as_deref_mut(), true);
                }
                Some(reason)
            }
            _ => None,
        };
        let (Some(durable), Some(storage)) = (&mut self.durable, hub.plane.storage()) else { return Ok(false) };
        if is_complete {
            durable.remove(key);
            durable.note(storage);
            return Ok(matches!(step, SessionStep::Credit));
        }
        if pubrec.is_none() {
            durable.remove(key);
        } else if delivered.is_some_and(|reason| !reason.is_error()) {
            durable.put(key, self.active.machine.inspect().last_pubrec().to_le_bytes().into());
        }
        let commit = durable.submit(storage);
        durable.hold(commit, answer);
        Ok(delivered.is_some())
    }

    /// Ends the delivery of a message that the client has acknowledged or rejected. `pubrec` is the packet identifier
    /// if the response was a PUBREC.
    fn end_delivery(&mut self, hub: &Hub, position: Position, reason: ReasonCode, pubrec: Option<PacketId>) {
        if let Some(durable) = &mut self.durable {
            durable.latency_probe.on_finished(position.0, || hub.plane.clock.now_ms());
        }
        let item = self.take_out(position);
        if let Some(lease) = item.and_then(|item| item.lease) {
            match pubrec.filter(|_| !reason.is_error()) {
                // The client application doesn't receive the message until PUBREL.
                Some(packet_id) => self.leases().await_completion(packet_id, *lease),
                None => self.leases().acknowledge_in_read(*lease, reason),
            }
        } else if reason.is_error() {
            self.count_drops(hub, Reason::RejectedByConsumer, 1);
        }
    }

    /// Finishes a message that won't be acknowledged, because it was sent at QoS 0 or is too large.
    fn finish_without_ack(&mut self, position: Position, sent: Sent) {
        match self.take_out(position).and_then(|item| item.lease) {
            Some(lease) if sent == Sent::Written => self.leases().acknowledge(*lease, ReasonCode::SUCCESS),
            Some(lease) => lease.pass_on(),
            None => {}
        }
    }

    /// Removes and counts a queued message that the client may not read.
    fn withhold(&mut self, hub: &Hub, position: Position) {
        self.take_out(position);
        self.count_drops(hub, Reason::NotReadable, 1);
    }

    /// Permanently removes a message from the queue.
    #[inline(always)]
    fn take_out(&mut self, position: Position) -> Option<Queued> {
        let item = self.active.queue.ack(position)?;
        if let Some(replica) = &mut self.replica {
            replica.messages.finish(position.0);
        }
        if self.durable.is_some() && item.lease.is_none() {
            self.store_removal(position, item.at.clone());
        }
        Some(item)
    }

    /// Removes messages that the replica no longer holds.
    pub(crate) fn remove_all(&mut self, positions: &[u64]) {
        for position in positions.iter().copied().map(Position) {
            if let Some(left) = self.active.queue.replication().remove(position) {
                self.store_removal(position, durable::location(left));
            }
        }
    }

    /// Records that a message was lost on this node only.
    pub(crate) fn lose(&mut self, plane: &Plane, replication: &Replication, position: Position) {
        self.replica.iter_mut().for_each(|replica| replica.messages.lose(plane.clock.now_ms(), position.0));
        self.schedule(replication);
    }

    /// Forgets the messages from failed commits, so other nodes resend them.
    #[cold]
    pub(crate) fn lose_withdrawn(&mut self, plane: &Plane, replication: &Replication) {
        let Some(replica) = &self.replica else { return };
        let is_lost = |position: &Position| match self.active.queue.inspect().peek(*position) {
            Some(Left::Item(item)) => item.is_withdrawn(),
            Some(Left::Stub(_)) => false,
            None => true,
        };
        let lost: Vec<Position> =
            replica.messages.inspect().messages().map(|(at, _)| Position(at)).filter(is_lost).collect();
        for position in lost {
            self.lose(plane, replication, position);
            let is_in_flight = self.active.queue.get(position).is_some();
            if !is_in_flight {
                self.remove_all(&[position.0]);
            }
        }
    }

    /// Accounts for the messages that the queue has dropped, and passes all changes to the store.
    pub(crate) fn count_dropped(&mut self, hub: &Hub) {
        self.collect_dropped(hub);
        if let (Some(durable), Some(storage)) = (&mut self.durable, hub.plane.storage()) {
            durable.note(storage);
        }
    }

    /// Accounts for the messages that the queue has dropped, but leaves the changes for the next draft.
    #[inline]
    fn collect_dropped(&mut self, hub: &Hub) {
        let dropped = self.active.queue.poll_dropped();
        self.count_drops(hub, Reason::Expired, dropped.expired);
        if let Some(cause) = &dropped.trim_cause {
            let detail = cause.describe("sessions.max_queued_messages", "sessions.max_queued_bytes");
            self.record_drops(hub, Reason::QueueOverflow, dropped.overflow, "", &detail);
        }
        self.count_drops(hub, Reason::QueueFull, dropped.refused);
        self.count_drops(hub, Reason::Evicted, dropped.evicted);
        let damaged = self.durable.as_mut().map_or(0, |durable| durable.take_damaged());
        self.count_drops(hub, Reason::Damaged, damaged);
        if self.replica.is_some() {
            self.record_replica_drops(hub, dropped.evicted > 0);
        }
        if self.durable.is_some() {
            for (position, left) in self.active.queue.poll_removed() {
                self.store_removal(position, durable::location(left));
            }
        }
    }

    /// Updates the replica and the store for the messages that the queue has dropped.
    #[cold]
    fn record_replica_drops(&mut self, hub: &Hub, is_evicted: bool) {
        for (position, left) in self.active.queue.poll_removed() {
            let Some(replica) = &mut self.replica else { return };
            let now_ms = hub.plane.clock.now_ms();
            let (expires_at_ms, sequence) = match &left {
                Left::Item(item) => (item.expires_at_ms, item.stub().map(|(sequence, _)| sequence)),
                Left::Stub(stub) => (stub.expires_at_ms, Some(stub.reference)),
            };
            let at = durable::location(left);
            let dropped = match now_ms > expires_at_ms {
                true => {
                    Dropped::Expired { is_in_doubt: is_evicted || predates_uncertain_downtime(&hub.plane, sequence) }
                }
                false if is_evicted => Dropped::Evicted,
                false => Dropped::ByPolicy,
            };
            let is_under_replicated =
                replica.messages.handle_drop(now_ms, &hub.replication.view(), position.0, dropped);
            hub.count_under_replicated(u64::from(is_under_replicated));
            self.store_removal(position, at);
        }
        self.schedule(&hub.replication);
    }

    /// Records in the store that a message has left the queue.
    #[inline]
    fn store_removal(&mut self, position: Position, at: Location) {
        // A fetched message may still be placed ahead of the queue's first position.
        let reserved = self.replica.as_ref().and_then(|replica| replica.messages.inspect().first_reserved());
        let floor = self.active.queue.inspect().floor().min(Position(reserved.unwrap_or(u64::MAX)));
        if let Some(durable) = &mut self.durable {
            durable.gone(position, floor, at);
        }
    }

    /// Records a queued message's publisher if the queue may be trimmed. The store reads it from the record.
    pub(crate) fn record_publisher(&mut self, position: Position, user: Option<&Arc<str>>, cost: u32) {
        if let Some(user) = user.filter(|_| self.durable.is_none() || self.active.queue.bounds().trims()) {
            self.active.queue.record_publisher(position, user, cost);
        }
    }

    /// Adds lost messages to both the node's and the session's drop counters.
    pub(crate) fn count_drops(&self, hub: &Hub, reason: Reason, messages: u64) {
        if messages > 0 {
            self.record_topic_drops(hub, reason, messages, "");
        }
    }

    /// Like `count_drops`, but `count` must be at least 1. `topic` is empty if unknown.
    #[cold]
    pub(crate) fn record_topic_drops(&self, hub: &Hub, reason: Reason, count: u64, topic: &str) {
        self.record_drops(hub, reason, count, topic, reason.text());
    }

    fn record_drops(&self, hub: &Hub, reason: Reason, count: u64, topic: &str, detail: &str) {
        hub.plane.drops.add(reason, count);
        hub.stats.session_drops.add(&self.client_id, reason, count);
        self.traffic.dropped.update(|dropped| dropped.wrapping_add(count as u32));
        let identity = self.attachment.identity().map(|identity| &**identity);
        hub.diagnostics.note(&IncidentEvent {
            kind: Kind::Drop,
            client: &self.client_id,
            identity,
            topic,
            reason: reason.name(),
            detail: &detail,
            count,
        });
    }

    /// Schedules a replicated session for the next turn if its replica has work to do.
    pub(crate) fn schedule(&mut self, replication: &Replication) {
        if let Some(replica) = &mut self.replica {
            replica.schedule(replication, &self.client_id);
        }
    }

    /// Records in the next commit which of a replicated session's messages are spare copies.
    pub(crate) fn store_spares(&mut self, plane: &Plane) {
        if let Some(replica) = &mut self.replica {
            replica.store_spares(plane.storage(), self.durable.as_deref_mut());
        }
    }

    // Memory.

    /// Updates the charges against the node's and the tenant's budgets.
    pub(crate) fn account(&mut self, plane: &Plane) {
        let names = self.rights.reader().map_or(0, |reader| reader.bytes());
        let fixed = SESSION_BYTES
            + names
            + self.attachment.connected().map_or(0, |connected| connected.alias_bytes)
            + self.subscriptions.bytes()
            + self.will.get().map_or(0, |will| will.bytes());
        let held = self.durable.as_ref().map_or(0, |durable| durable.held_bytes());
        let bytes = fixed
            + self.active.memory()
            + self.attachment.unwritten()
            + held
            + self.replica.as_ref().map_or(0, |replica| replica.memory());
        self.memory.set(&plane.budget, bytes);
    }

    /// Updates the charge if the topic aliases have changed.
    pub(crate) fn account_aliases(&mut self, plane: &Plane) {
        let bytes = self.active.machine.inspect().alias_bytes();
        if let Some(connected) = self.attachment.connected_mut().filter(|connected| connected.alias_bytes != bytes) {
            connected.alias_bytes = bytes;
            self.account(plane);
        }
    }

    /// Releases the memory of an offline session's written messages, so that it does not count against a new message.
    pub(crate) fn page_out_if_offline(&mut self, plane: &Plane) {
        if self.durable.is_some() && !self.is_connected() && plane.budget.is_short() {
            self.active.queue.memory_mut().page_out();
            self.account(plane);
        }
    }

    /// Frees memory in a session whose tenant is over its share. Closes a connection that isn't reading, or else pages
    /// queued messages out to the store. Without a store, drops the oldest. Returns the number of bytes freed.
    pub(crate) fn let_go(&mut self, hub: &Hub) -> usize {
        if self.attachment.is_blocked() && self.attachment.close_reason().is_none() {
            tracing::warn!(
                parent: None,
                client = &*self.client_id,
                "client is not reading and its user or address is over its memory quota; disconnecting"
            );
            self.attachment.force_close(ReasonCode::QUOTA_EXCEEDED);
            hub.stats.counters.totals.slow_closed.add(1);
            self.attachment.wake();
            return self.backlog();
        }
        let before = self.memory.charged();
        if self.durable.is_some() {
            self.active.queue.memory_mut().page_out();
            self.active.queue.memory_mut().clear_publishers();
        } else {
            self.active.queue.memory_mut().trim_tenth();
        }
        self.count_dropped(hub);
        self.account(&hub.plane);
        before.saturating_sub(self.memory.charged())
    }

    /// Hibernates an [unused](Attachment::is_unused) session if nothing would be lost. A stub always hibernates.
    #[cold]
    #[inline(never)]
    pub(super) fn shrink(&mut self, may_hibernate: bool) {
        if self.is_stub() {
            return self.hibernate_as_stub();
        }
        let is_opening = !self.is_established() || self.connections.waiting_len() > 0;
        if !may_hibernate || is_opening || !self.active.is_empty() {
            return;
        }
        if self.is_connected() {
            return self.active.hibernate(None); // the replica of a connected client stays whole
        }
        if self.will.is_some() || self.will.has_queue() {
            return; // the session is needed again when its will is due
        }
        let Some(replica) = &mut self.replica else { return self.active.hibernate(None) };
        if let Some(small) = replica.hibernate() {
            self.replica = None;
            self.active.hibernate(Some(small));
        }
    }

    /// Hibernates, and discards what remains of past connections to this node.
    fn hibernate_as_stub(&mut self) {
        self.connections.forget_last();
        self.visit = None;
        self.will = WillSlot::default();
        self.active.machine = Session::default();
        self.active.hibernate(self.replica.take().map(|mut replica| replica.take_stub()));
    }

    #[cold]
    pub(super) fn leave_hibernation(&mut self) {
        if let Some(small) = self.active.wake_up() {
            self.replica = Some(small.expand());
        }
        self.active.queue.replication().report_all(self.replica.is_some());
    }

    // Queries that span several parts or are widely used.

    /// Returns true if no connection holds the session, or is opening or releasing it.
    pub(crate) const fn is_free(&self) -> bool {
        matches!(self.attachment, Attachment::Free)
    }

    pub(crate) const fn is_connected(&self) -> bool {
        self.attachment.connected().is_some()
    }

    pub(crate) const fn has_ended(&self) -> bool {
        self.lifetime.has_ended()
    }

    /// Returns true if a connection has opened the session, and the session has not ended.
    pub(crate) const fn is_established(&self) -> bool {
        self.lifetime.is_established()
    }

    pub(crate) const fn is_expired(&self, now_ms: u64) -> bool {
        !self.is_connected() && self.lifetime.is_over(now_ms)
    }

    /// Returns true if the session counts as a subscriber for a topic that matches one of its filters.
    pub(crate) fn takes(&self, access: &AccessControl, topic: &str) -> bool {
        !self.has_ended() && self.rights.may_read(access, topic)
    }

    /// Returns the number of bytes waiting to be sent to the client.
    pub(crate) fn backlog(&self) -> usize {
        self.active.outbox.len()
            + self.attachment.unwritten()
            + self.durable.as_ref().map_or(0, |durable| durable.held_bytes())
    }

    /// Returns true if packets for the client are waiting for a commit.
    pub(crate) fn holds_packets(&self) -> bool {
        self.durable.as_ref().is_some_and(|durable| durable.waits_for().is_some())
    }

    /// Returns true if a queued message is waiting only for the client or the store.
    pub(crate) fn has_next(&self) -> bool {
        let waits_for_older = || self.replica.as_ref().is_some_and(|replica| replica.messages.inspect().is_blocked());
        self.active.queue.has_ready() && !waits_for_older()
    }

    /// Returns how many more messages may be put in flight.
    pub(crate) fn credit(&self, plane: &Plane) -> usize {
        // In-flight messages can't be dropped or paged out. Without this limit, a client with a large window that never
        // acknowledges would use up everyone else's memory.
        let in_flight = self.active.queue.inspect().leased_bytes();
        let lacks_memory =
            || self.memory.account().is_crowded_by(&plane.budget, in_flight) || self.memory.is_exhausted(&plane.budget);
        let must_acknowledge =
            in_flight >= self.active.queue.bounds().bytes_max || in_flight > PUMP_BYTES_MAX && lacks_memory();
        if must_acknowledge { 0 } else { self.active.machine.credit() }
    }

    /// Returns true if the client has unacknowledged messages. If its group also has messages ready, the client has
    /// reached its prefetch limit.
    pub(crate) fn owes_answer(&self) -> bool {
        self.active.machine.in_flight() > 0 || self.consuming.as_ref().is_some_and(|all| all.leases.awaits_answer())
    }

    /// Returns true if the client keeps triggering responses without reading them.
    pub(crate) fn has_unread_overflow(&self, settings: &Settings) -> bool {
        self.backlog() > settings.unread_bytes_max().saturating_add(ANSWERS_BYTES_MAX)
    }

    /// Returns the reason code if the connection must close now. During shutdown, it stays open until the client has
    /// received all pending messages or the deadline passes.
    pub(crate) fn must_close(&self, shutdown: &Shutdown) -> Option<ReasonCode> {
        let reason = self.attachment.close_reason()?;
        let drains = reason == ReasonCode::SERVER_SHUTTING_DOWN && !shutdown.is_force_closing();
        let is_at_work = || self.consuming.as_ref().is_some_and(|consuming| consuming.leases.awaits_answer());
        let waits = self.has_next() || self.backlog() > 0 || self.active.machine.in_flight() > 0 || is_at_work();
        let stays = self.attachment.owes_answer() || drains && waits;
        (!stays).then_some(reason)
    }

    /// Returns true if the backlog must shrink because memory is low. Short backlogs are trimmed last, and connected
    /// clients' last of all.
    pub(crate) fn must_trim_backlog(&self, plane: &Plane) -> bool {
        let budget = &plane.budget;
        match self.active.queue.inspect().memory() - self.active.queue.inspect().leased_bytes() {
            0 => false,
            // A stored backlog uses too little memory for trimming to help.
            _ if self.durable.is_some() => false,
            1..=PUMP_BYTES_MAX if self.is_connected() => self.memory.account().is_greedy(budget),
            1..=PUMP_BYTES_MAX => self.memory.account().is_nearly_greedy(budget),
            bytes => self.memory.account().is_crowded_by(budget, bytes),
        }
    }

    /// Returns true if this node knows nothing about the session beyond its rows.
    pub(crate) fn is_stub(&self) -> bool {
        self.durable.is_none()
            && self.is_unused()
            && self
                .replica
                .as_ref()
                .is_some_and(|replica| replica.messages.inspect().is_blank() && replica.exchanges.is_blank())
    }

    /// Returns true for a replica that is neither the leader nor a holder, and has no messages, connection or pending
    /// work.
    pub(crate) fn is_unused(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_unused())
            && self.is_established()
            && self.is_free()
            && self.connections.waiting_len() == 0
            && self.active.queue.is_empty()
            && self.will.get().is_none()
            && self.lifetime.ends_at_ms() == u64::MAX
            && self.active.machine.in_flight() == 0
            && self.active.machine.inspect().received().next().is_none()
    }

    /// Returns false for a copy or stub of a session that another node serves.
    pub(crate) fn is_served_here(&self) -> bool {
        self.is_connected() || self.replica.as_ref().is_none_or(|replica| replica.ownership.is_leader())
    }

    /// Returns true if the session outlives the process, in the store or in its rows.
    pub(crate) fn is_durable(&self, plane: &Plane) -> bool {
        self.durable.is_some() || self.replica.is_some() && plane.storage().is_some()
    }
}

/// The stored part of a session that has ended.
#[derive(Debug)]
pub(crate) struct StoredRemnant {
    pub(crate) durable: Box<DurableSession>,
    pub(crate) stubs: Stubs,
    /// True if the session was a member of a share group. Other members then get its messages.
    pub(crate) is_shared: bool,
    /// True if the session's will is published as it ends.
    pub(crate) has_will: bool,
}

/// Counts of sent messages and their payload bytes.
#[derive(Debug, Default)]
struct SendTally {
    messages: [u64; 3],
    bytes: u64,
}

impl SendTally {
    const fn add(&mut self, qos: QoS, payload: &[u8]) {
        self.messages[qos as usize] += 1;
        self.bytes += payload.len() as u64;
    }
}

/// Records that a replicated session has sent a message that was published with the retain flag.
#[cold]
fn record_last_value(
    plane: &Plane,
    replication: &Replication,
    now_ms: u64,
    client_id: &str,
    topic: &str,
    payload: &[u8],
) {
    let session = &[Recipient::Session(client_id.into())];
    replication.before_retained(session, topic);
    replication.after_retained(&plane.node, now_ms, session, topic, payload);
}

/// Returns true if a message was stored before a period of downtime of uncertain length.
fn predates_uncertain_downtime(plane: &Plane, sequence: Option<u64>) -> bool {
    let (Some(sequence), Some(storage)) = (sequence, plane.storage()) else { return false };
    storage.is_restored(sequence) && plane.clock.doubtful_off_ms() > 0
}
