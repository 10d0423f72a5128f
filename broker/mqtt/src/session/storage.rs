//! Restores a session's open exchanges, either from the store or from another server's report.

use primer_core::backlog::Position;

use super::{
    Session,
    inbound::Exchange,
    outbound::{InFlight, OutboundPhase},
};
use crate::codec::packet::{PacketId, QoS};

/// Returned by [`Session::storage`].
#[derive(Debug)]
pub struct SessionStorageView<'s> {
    pub(super) session: &'s mut Session,
}

impl SessionStorageView<'_> {
    /// Restores a QoS 2 exchange whose message was committed before the server restarted. `fingerprint` is the
    /// value from the token, if known.
    pub fn restore_received(self, packet_id: PacketId, fingerprint: Option<u32>) {
        let session = self.session;
        let serial = session.inbound.next_serial();
        let epoch = session.epoch;
        let counted = epoch.wrapping_sub(1); // takes its place when the client sends the publish again
        session
            .inbound
            .received
            .insert(packet_id, Exchange { serial, fingerprint, epoch, counted, is_committed: true });
    }

    /// Restores a publish that was in flight before the server restarted. Call this in transmission order.
    pub fn restore_in_flight(self, packet_id: PacketId, qos: QoS, position: Position) {
        let order = self.session.outbound.next_order;
        self.restore(packet_id, InFlight { phase: OutboundPhase::first(qos), position, order, counted: false });
    }

    /// Restores a QoS 2 publish that was waiting for its PUBCOMP. `order` is its position in PUBREC order.
    pub fn restore_released(self, packet_id: PacketId, order: u64) {
        self.restore(
            packet_id,
            InFlight { phase: OutboundPhase::Released, position: Position(0), order, counted: false },
        );
    }

    fn restore(self, packet_id: PacketId, entry: InFlight) {
        let session = self.session;
        session.outbound.next_order = session.outbound.next_order.max(entry.order + 1);
        if !session.outbound.in_flight.contains(packet_id) {
            session.outbound.in_flight.insert(packet_id, entry);
            session.outbound.last_packet_id = packet_id.get();
        }
    }
}
