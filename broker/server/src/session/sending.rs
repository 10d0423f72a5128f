//! Sends a session's messages: from the queue, through the protocol state machine, to the output buffer.

use primer::{
    drops::Reason,
    frontend::{
        cluster::retained::Recipient,
        storage::{CommitId, StoreChange},
    },
};
use primer_core::backlog::{BacklogItem, ItemOrStub, Position};
use primer_mqtt::{
    ReasonCode,
    codec::packet::{PacketId, QoS},
    session::{SendOutcome, WriteOrder},
};

use super::{
    hub::{Hub, Plane},
    loading,
    replication_state::NodeReplication,
    state::{SessionState, active::ActiveSession},
};
use crate::limits::PUMP_BYTES_MAX;

impl SessionState {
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
            if !self.permissions.may_send(&hub.access, item) {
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
            if sent == SendOutcome::TooLarge {
                self.take_out(resend.position);
                self.count_drops(hub, Reason::TooLarge, 1);
            }
        }
    }

    #[expect(
        clippy::too_many_lines,
        reason = "all steps borrow the same queued message, which keeps the session borrowed"
    )]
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
            if !self.permissions.may_send(&hub.access, item) {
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
                    SendOutcome::Offline
                }
                _ => machine.send(&delivery, position, order, out),
            };
            match sent {
                SendOutcome::Written => {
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
                SendOutcome::TooLarge => self.count_drops(hub, Reason::TooLarge, 1),
                SendOutcome::Offline => {
                    queue.unlease(position);
                    break;
                }
            }
            if at_most_once || sent == SendOutcome::TooLarge {
                self.finish_without_ack(position, sent);
            } else if let Some(durable) = self.durable.as_mut().filter(|_| is_durable) {
                let tag = resumed.map_or(self.active.machine.inspect().last_packet_id(), PacketId::get);
                durable.change(StoreChange::Lease { queue: durable.queue, position: position.0, tag, ticket });
            }
        }
        self.hold_packets(&hub.plane, held);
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

    /// Returns the client's next message if it is in memory. Drops expired messages along the way.
    #[inline(never)]
    fn next_in_memory(&mut self, hub: &Hub, now_ms: u64) -> Option<Position> {
        loop {
            self.collect_dropped(hub); // later messages must not wait for these
            let position = self.replica.as_mut()?.next_to_send(&self.active.queue, now_ms)?;
            match self.active.queue.inspect().peek(position) {
                Some(ItemOrStub::Item(item)) if now_ms > item.expires_at_ms => {
                    self.active.queue.replication().expire_at(position);
                }
                Some(ItemOrStub::Item(_)) => return Some(position),
                Some(ItemOrStub::Stub(_)) => return None,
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

    #[inline(never)]
    fn on_lease_sent(&mut self, position: Position) {
        let lease = self.active.queue.get_mut(position).and_then(|item| item.lease.as_mut());
        if let Some((consuming, lease)) = self.consuming.as_mut().zip(lease) {
            consuming.leases.on_sent(lease);
        }
    }

    /// Finishes a message that won't be acknowledged, because it was sent at QoS 0 or is too large.
    fn finish_without_ack(&mut self, position: Position, sent: SendOutcome) {
        match self.take_out(position).and_then(|item| item.lease) {
            Some(lease) if sent == SendOutcome::Written => self.leases().acknowledge(*lease, ReasonCode::SUCCESS),
            Some(lease) => lease.pass_on(),
            None => {}
        }
    }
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
    replication: &NodeReplication,
    now_ms: u64,
    client_id: &str,
    topic: &str,
    payload: &[u8],
) {
    let session = &[Recipient::Session(client_id.into())];
    replication.before_retained(session, topic);
    replication.after_retained(&plane.node, now_ms, session, topic, payload);
}
