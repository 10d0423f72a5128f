//! Continues exchanges that another server started, and avoids the packet identifiers that it may have used.

use std::ops::RangeInclusive;

use primer_core::backlog::Position;

use super::{
    OutboundMessage, SendOutcome, Session, WriteOrder,
    outbound::{OutboundPhase, write_publish},
};
use crate::{
    ReasonCode,
    codec::{
        ack::{AckKind, encode_ack},
        packet::PacketId,
    },
};

/// Returned by [`Session::replication`].
#[derive(Debug)]
pub struct SessionReplicationView<'s> {
    pub(super) session: &'s mut Session,
}

impl SessionReplicationView<'_> {
    /// Writes a publish that another server has already sent, with the same packet identifier and DUP set. The caller
    /// must have checked [`Session::credit`].
    ///
    /// # Panics
    /// Panics unless the identifier [is free](super::SessionInspectView::is_packet_id_free).
    pub fn send_resumed(
        self,
        delivery: &OutboundMessage<'_>,
        position: Position,
        packet_id: PacketId,
        order: WriteOrder,
        out: &mut Vec<u8>,
    ) -> SendOutcome {
        let session = self.session;
        assert!(session.inspect().is_packet_id_free(packet_id), "packet identifier is already in use");
        let Some(link) = &mut session.link else { return SendOutcome::Offline };
        let sent = write_publish(link, delivery, true, order, Some(packet_id), out);
        if sent == SendOutcome::Written {
            link.unacked = link.unacked.saturating_add(1);
            session.outbound.begin(packet_id, OutboundPhase::first(delivery.qos), position, true);
        }
        sent
    }

    /// Resumes a QoS 2 exchange at its PUBREL, because another server may have received the PUBREC. The packet
    /// identifier must be free or waiting for a PUBREC. If there is no connection, the PUBREL is written on the next
    /// one.
    pub fn send_release(self, packet_id: PacketId, out: &mut Vec<u8>) {
        let session = self.session;
        session.end_exchange(packet_id);
        session.outbound.begin(packet_id, OutboundPhase::Released, Position(0), session.link.is_some());
        if let Some(link) = &mut session.link {
            link.unacked = link.unacked.saturating_add(1);
            encode_ack(AckKind::PubRel, packet_id, ReasonCode::SUCCESS, link.version, out);
        }
    }

    /// Makes the next new publish use a free, unreserved packet identifier from `range`. Returns false and changes
    /// nothing if there is none.
    pub fn choose_packet_id(self, range: RangeInclusive<u16>, is_reserved: impl Fn(PacketId) -> bool) -> bool {
        let session = self.session;
        let first = usize::from(*range.start());
        let len = range.len();
        // Continue cyclically through the range, even if the last identifier was outside it.
        let next = usize::from(session.outbound.last_packet_id) + 1 + first * len.saturating_sub(1);
        let mut ids = (next..next + len).filter_map(|number| PacketId::new((first + number % len) as u16));
        let Some(id) = ids.find(|id| session.inspect().is_packet_id_free(*id) && !is_reserved(*id)) else {
            return false;
        };
        session.outbound.last_packet_id = id.get() - 1;
        true
    }

    /// Makes new packet identifiers start after `last`.
    pub const fn set_last_packet_id(self, last: u16) {
        self.session.outbound.last_packet_id = last;
    }
}
