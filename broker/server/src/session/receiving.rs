//! Passes a client's packets to the protocol state machine, and ends the deliveries that they acknowledge.

use primer::drops::Reason;
use primer_core::backlog::Position;
use primer_mqtt::{
    ReasonCode, Violation,
    codec::packet::{Packet, PacketId},
    session::SessionStep,
};

use super::{
    hub::Hub,
    state::{SessionState, active::ActiveSession},
};
use crate::schema;

impl SessionState {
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
}
