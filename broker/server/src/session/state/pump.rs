//! Sending to the client: moves messages from the session's queue to the connection's buffer, and removes finished
//! messages from the queue.

use primer::{
    cluster::last_values::Recipient,
    drops::Reason,
    journal::{Change, CommitId, Whereabouts},
};
use primer_core::backlog::{Item, Position};
use primer_mqtt::{
    ReasonCode,
    codec::packet::{PacketId, QoS},
    session::Sent,
};

use super::{SessionState, rights};
use crate::{
    hub::Hub,
    inspect::{incidents::Event, model::Kind},
    limits::PUMP_BYTES_MAX,
    session::{delivery::Queued, lease::OpenLeases, state::durable},
};

/// Number of sent messages and of their payload bytes.
#[derive(Debug, Default)]
struct Tally {
    messages: [u64; 3],
    bytes: u64,
}

impl Tally {
    const fn add(&mut self, qos: QoS, payload: &[u8]) {
        self.messages[qos as usize] += 1;
        self.bytes += payload.len() as u64;
    }
}

/// Records that a replicated session has sent a message that was published with the retain flag.
#[cold]
fn note_last_value(hub: &Hub, now_ms: u64, client_id: &str, topic: &str, payload: &[u8]) {
    let session = &[Recipient::Session(client_id.into())];
    hub.replication.before_retained(session, topic);
    hub.replication.after_retained(&hub.plane.node, now_ms, session, topic, payload);
}

impl SessionState {
    /// Returns true if there may be messages to send.
    pub(crate) fn may_pump(&self) -> bool {
        self.queue.has_ready() || self.machine.has_resends()
    }

    /// Returns true if a queued message waits only for the client, or for the store.
    pub(crate) fn has_next(&self) -> bool {
        self.queue.has_ready() && !self.is_waiting_for_older()
    }

    /// Returns the number of further messages that may be in flight.
    pub(crate) fn credit(&self, hub: &Hub) -> usize {
        // Messages in flight can be neither dropped nor left to the disk. Without this limit, a client with a large
        // window that acknowledges nothing would take the memory of all others.
        let in_flight = self.queue.leased_bytes();
        let lacks_memory = || self.membership.is_crowded_by(&hub.plane.budget, in_flight) || self.has_no_memory(hub);
        let must_acknowledge =
            in_flight >= self.queue.bounds().bytes_max || in_flight > PUMP_BYTES_MAX && lacks_memory();
        if must_acknowledge { 0 } else { self.machine.credit() }
    }

    /// Moves messages from the queue to the buffer, as far as the client's window and the buffer allow.
    pub(crate) fn pump(&mut self, hub: &Hub, now_ms: u64) {
        let mut tally = Tally::default();
        self.send_again(hub, now_ms, &mut tally);
        self.send_ready(hub, now_ms, &mut tally);
        hub.counters.publishes_sent.add(tally.messages);
        self.traffic.sent = self.traffic.sent.wrapping_add(tally.messages.iter().sum::<u64>() as u32);
        hub.counters.totals.payload_sent_bytes.add(tally.bytes);
        self.count_dropped(hub);
    }

    fn send_again(&mut self, hub: &Hub, now_ms: u64, tally: &mut Tally) {
        let reader = self.restricted_reader();
        while self.backlog() < PUMP_BYTES_MAX
            && let Some(resend) = self.machine.next_resend()
        {
            let Some(item) = self.queue.get(resend.position) else {
                self.machine.give_up(resend);
                continue;
            };
            if !rights::may_go(hub, reader.as_deref(), item) {
                self.machine.give_up(resend);
                self.withhold(hub, resend.position);
                continue;
            }
            let Some(delivery) = item.as_delivery(now_ms) else {
                self.machine.postpone(resend);
                self.load(hub, 1);
                return;
            };
            let sent = self.machine.send_again(resend, &delivery, &mut self.outbox);
            tally.add(delivery.qos, delivery.payload);
            if sent == Sent::TooLarge {
                self.take_out(resend.position);
                self.count_drops(hub, Reason::TooLarge, 1);
            }
        }
    }

    /// Ends a message that gets no acknowledgement, because it was sent at QoS 0 or is too large.
    fn end_without_answer(&mut self, position: Position, sent: Sent) {
        match self.take_out(position).and_then(|item| item.lease) {
            Some(lease) if sent == Sent::Written => self.leases().acknowledge(*lease, ReasonCode::SUCCESS),
            Some(lease) => lease.pass_on(),
            None => {}
        }
    }

    #[expect(clippy::too_many_lines, reason = "all steps borrow one message of the queue, which ties up the session")]
    fn send_ready(&mut self, hub: &Hub, now_ms: u64, tally: &mut Tally) {
        if self.machine.has_resends() {
            return; // retransmissions come first, and are being loaded
        }
        // Read before the messages are checked: a message that is not durable at its check is in this commit
        // or a later one.
        let next = hub.plane.journal().filter(|_| self.durable.is_some()).map(|journal| journal.store().next());
        let reader = self.restricted_reader();
        let mut held = Vec::new();
        let mut holds = self.durable.as_ref().is_some_and(|durable| durable.waits_for().is_some());
        while self.backlog() + held.len() < PUMP_BYTES_MAX && self.credit(hub) > 0 {
            let leased = if self.replica.is_some() {
                self.next_in_memory(hub, now_ms).and_then(|position| self.queue.lease_at(position))
            } else {
                self.queue.lease(now_ms)
            };
            let Some((position, item)) = leased else {
                if self.durable.is_some() {
                    self.load(hub, self.machine.credit());
                }
                break;
            };
            if item.is_withdrawn() {
                self.queue.ack(position);
                self.lose_withdrawn(hub);
                continue;
            }
            if !rights::may_go(hub, reader.as_deref(), item) {
                self.withhold(hub, position);
                continue;
            }
            // A QoS 2 message is sent only after the store has recorded its packet identifier. Otherwise a restarted
            // broker might send the message again under another identifier. Later messages above QoS 0 do not overtake
            // it, stored or not: the session machine has to see the order of the first transmission [MQTT-4.6.0-1].
            let is_durable = item.is_durable();
            let must_be_settled = is_durable && item.qos == QoS::ExactlyOnce;
            let is_held = must_be_settled || (holds && item.qos != QoS::AtMostOnce);
            let is_settled = item.is_settled();
            let ticket = item.unwritten().cloned();
            let Some(delivery) = item.as_delivery(now_ms).filter(|_| !must_be_settled || is_settled) else {
                self.queue.unlease(position);
                self.wait_for_store(hub, next.filter(|_| !is_settled));
                break;
            };
            let at_most_once = item.qos == QoS::AtMostOnce;
            let resumed = self.replica.as_mut().and_then(|replica| replica.sends(position, item.qos));
            let resumed = resumed.filter(|id| self.machine.is_free(*id));
            let replica = self.replica.as_ref();
            let sent = match (item.qos, resumed) {
                (QoS::AtMostOnce, _) => self.machine.send_at_most_once(&delivery, &mut self.outbox),
                (_, Some(id)) => {
                    let out = if is_held { &mut held } else { &mut self.outbox };
                    self.machine.send_resumed(&delivery, position, id, is_held, out)
                }
                // Without a free identifier, the message waits for the end of an exchange.
                _ if replica.is_some_and(|one| !one.choose_id(hub, item.qos, &mut self.machine)) => Sent::Offline,
                _ if is_held => self.machine.send_held(&delivery, position, &mut held),
                _ => self.machine.send(&delivery, position, &mut self.outbox),
            };
            match sent {
                Sent::Written => {
                    holds |= is_held;
                    tally.add(delivery.qos, delivery.payload);
                    if item.was_retained && replica.is_some() {
                        note_last_value(hub, now_ms, &self.client_id, delivery.topic, delivery.payload);
                    }
                    if item.lease.is_some() {
                        self.on_lease_sent(position);
                    } else if let Some(replica) = &mut self.replica {
                        replica.messages.handle_sent(position.0);
                    }
                }
                Sent::TooLarge => self.count_drops(hub, Reason::TooLarge, 1),
                Sent::Offline => {
                    self.queue.unlease(position);
                    break;
                }
            }
            if at_most_once || sent == Sent::TooLarge {
                self.end_without_answer(position, sent);
            } else if let Some(durable) = self.durable.as_mut().filter(|_| is_durable) {
                let tag = resumed.map_or(self.machine.last_packet_id(), PacketId::get);
                durable.change(Change::Lease { queue: durable.queue, position: position.0, tag, ticket });
            }
        }
        self.hold_packets(hub, held);
    }

    #[inline(never)]
    fn on_lease_sent(&mut self, position: Position) {
        let lease = self.queue.get_mut(position).and_then(|item| item.lease.as_mut());
        if let Some((consuming, lease)) = self.consuming.as_mut().zip(lease) {
            consuming.leases.on_sent(lease);
        }
    }

    fn leases(&mut self) -> &mut OpenLeases {
        &mut self.consuming.get_or_insert_default().leases
    }

    /// Holds packets back until the changes of the session are durable.
    pub(super) fn hold_packets(&mut self, hub: &Hub, held: Vec<u8>) {
        if !held.is_empty()
            && let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal())
        {
            let commit = durable.submit(journal);
            durable.hold(commit, held);
        }
    }

    /// Prepares a message that cannot be sent yet: loads a message that is only in the store, or else waits
    /// for its commit.
    fn wait_for_store(&mut self, hub: &Hub, commit: Option<CommitId>) {
        if commit.is_none() {
            self.queue.chill();
            self.load(hub, self.machine.credit());
        } else if let Some(durable) = &mut self.durable {
            durable.waiting_for = commit;
        }
    }

    /// Removes a message from the queue for good.
    #[inline(always)]
    pub(crate) fn take_out(&mut self, position: Position) -> Option<Queued> {
        let item = self.queue.ack(position)?;
        if let Some(replica) = &mut self.replica {
            replica.messages.finish(position.0);
        }
        if self.durable.is_some() && item.lease.is_none() {
            self.store_gone(position, item.at.clone());
        }
        Some(item)
    }

    /// Ends the delivery of a message that the client has acknowledged or refused.
    pub(crate) fn end_delivery(&mut self, hub: &Hub, position: Position, reason: ReasonCode) {
        if let Some(durable) = &mut self.durable {
            durable.promptness.on_finished(position.0, || hub.plane.clock.now_ms());
        }
        let item = self.take_out(position);
        if let Some(lease) = item.and_then(|item| item.lease) {
            match self.receiving.filter(|_| !reason.is_error()) {
                // The client's program gets the message only at PUBREL.
                Some(packet_id) => self.leases().await_completion(packet_id, *lease),
                None => self.leases().acknowledge_in_read(*lease, reason),
            }
        } else if reason.is_error() {
            self.count_drops(hub, Reason::RejectedByConsumer, 1);
        }
    }

    /// Counts messages that this session has lost, for the node and for the session.
    pub(crate) fn count_drops(&self, hub: &Hub, reason: Reason, messages: u64) {
        if messages > 0 {
            self.note_drops(hub, reason, messages, "");
        }
    }

    /// Does the same for at least one message. `topic` is empty if unknown.
    #[cold]
    pub(crate) fn note_drops(&self, hub: &Hub, reason: Reason, count: u64, topic: &str) {
        hub.plane.drops.add(reason, count);
        hub.session_drops.add(&self.client_id, reason, count);
        self.traffic.dropped.update(|dropped| dropped.wrapping_add(count as u32));
        let identity = self.identity().map(|identity| &**identity);
        hub.note(&Event {
            kind: Kind::Drop,
            client: &self.client_id,
            identity,
            topic,
            reason: reason.name(),
            detail: &reason.text(),
            count,
        });
    }

    /// Accounts for the messages that the queue has dropped, and passes all changes to the store.
    pub(crate) fn count_dropped(&mut self, hub: &Hub) {
        self.note_dropped(hub);
        if let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal()) {
            durable.note(journal);
        }
    }

    /// Accounts for the messages that the queue has dropped, and leaves the changes for the next draft.
    #[inline]
    pub(super) fn note_dropped(&mut self, hub: &Hub) {
        let dropped = self.queue.take_dropped();
        self.count_drops(hub, Reason::Expired, dropped.expired);
        self.count_drops(hub, Reason::QueueOverflow, dropped.overflow);
        self.count_drops(hub, Reason::QueueFull, dropped.refused);
        self.count_drops(hub, Reason::Evicted, dropped.evicted);
        let damaged = self.durable.as_mut().map_or(0, |durable| durable.take_damaged());
        self.count_drops(hub, Reason::Damaged, damaged);
        if self.replica.is_some() {
            self.note_left(hub, dropped.evicted > 0);
        }
        if self.durable.is_some() {
            for (position, left) in self.queue.take_left() {
                self.store_gone(position, durable::whereabouts(left));
            }
        }
    }

    /// Records for the store that a message has left the queue.
    #[inline]
    pub(super) fn store_gone(&mut self, position: Position, at: Whereabouts) {
        // A fetched message may still get a position before the first one of the queue.
        let reserved = self.replica.as_ref().and_then(|replica| replica.messages.first_reserved());
        let floor = self.queue.floor().min(Position(reserved.unwrap_or(u64::MAX)));
        if let Some(durable) = &mut self.durable {
            durable.gone(position, floor, at);
        }
    }
}
