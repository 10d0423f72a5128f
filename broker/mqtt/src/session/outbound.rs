//! Publishes to the client: packet identifiers, the send window, QoS 1 and 2 exchanges, and retransmission
//! (MQTT 5.0, 4.3, 4.4, 4.6, 4.9).
//!
//! The caller keeps the messages in a queue; this module stores the positions of the messages in flight.

use std::collections::VecDeque;

use primer_core::backlog::Position;

use super::{alias::AliasUse, by_packet_id::ByPacketId, link::ConnectionState};
use crate::{
    ReasonCode, Version,
    codec::{
        ack::{AckKind, encode_ack},
        packet::{PacketId, QoS},
        publish::PublishFrame,
    },
    limits::PACKET_BYTES_MAX,
};

/// A message to send to the client.
#[derive(Debug, Clone, Copy)]
pub struct OutboundMessage<'m> {
    /// Topic name.
    pub topic: &'m str,
    /// Encoded properties, forwarded unchanged.
    pub forward: &'m [u8],
    /// The application message.
    pub payload: &'m [u8],
    /// Remaining message expiry in seconds.
    pub expiry_s: Option<u32>,
    /// QoS of this delivery.
    pub qos: QoS,
    /// Retain flag of this delivery.
    pub retain: bool,
    /// Identifiers of the matching subscriptions.
    pub subscription_ids: &'m [u32],
}

/// When a written publish goes out, relative to the packets written after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOrder {
    /// Packets reach the client in the order in which they were written.
    Immediate,
    /// The caller holds the packet back, so later packets may overtake it. It uses no topic alias, because an
    /// overtaking packet could use the alias before the client has received it.
    Held,
}

/// Result of sending a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendOutcome {
    /// The packet was written to the buffer.
    Written,
    /// The packet exceeds the client's maximum packet size. The message is treated as delivered [MQTT-3.1.2-25].
    TooLarge,
    /// There is no connection.
    Offline,
}

/// A publish to retransmit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resend {
    pub(super) packet_id: PacketId,
    /// Position of the message in the queue.
    pub position: Position,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutboundPhase {
    /// QoS 1, waiting for PUBACK.
    AtLeastOnce,
    /// QoS 2, waiting for PUBREC.
    ExactlyOnce,
    /// QoS 2, waiting for PUBCOMP.
    Released,
}

impl OutboundPhase {
    pub(super) fn first(qos: QoS) -> Self {
        if qos == QoS::ExactlyOnce { Self::ExactlyOnce } else { Self::AtLeastOnce }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct InFlight {
    pub(super) phase: OutboundPhase,
    pub(super) position: Position,
    /// Rank among the exchanges of the same phase. Publishes are retransmitted in the order of their first transmission
    /// [MQTT-4.6.0-1], and PUBRELs in the order of the PUBRECs [MQTT-4.6.0-4].
    pub(super) order: u64,
    /// True if the publish counts against the window of the current connection.
    pub(super) counted: bool,
}

/// Outbound exchanges in flight, by packet identifier. They outlive the connection.
#[derive(Debug, Default)]
pub(super) struct Outbound {
    pub(super) in_flight: ByPacketId<InFlight>,
    pub(super) last_packet_id: u16,
    pub(super) next_order: u64,
    /// Packet identifiers to retransmit on this connection, oldest first.
    pub(super) resend: VecDeque<PacketId>,
}

impl Outbound {
    pub(super) fn clear(&mut self) {
        *self = Self { last_packet_id: self.last_packet_id, ..Self::default() };
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Resumes the exchanges on a new connection: resends the PUBRELs and schedules unacknowledged publishes for
    /// retransmission [MQTT-4.4.0-1].
    pub(super) fn resume(&mut self, version: Version, out: &mut Vec<u8>) {
        let mut releases = Vec::new();
        let mut publishes = Vec::new();
        for (packet_id, entry) in self.in_flight.iter_mut() {
            entry.counted = false;
            match entry.phase {
                OutboundPhase::Released => releases.push((entry.order, packet_id)),
                OutboundPhase::AtLeastOnce | OutboundPhase::ExactlyOnce => publishes.push((entry.order, packet_id)),
            }
        }
        releases.sort_unstable();
        publishes.sort_unstable();
        self.resend = publishes.into_iter().map(|(_, packet_id)| packet_id).collect();
        for (_, packet_id) in releases {
            encode_ack(AckKind::PubRel, packet_id, ReasonCode::SUCCESS, version, out);
        }
    }

    /// Adds an exchange after all existing ones.
    pub(super) fn begin(&mut self, packet_id: PacketId, phase: OutboundPhase, position: Position, counted: bool) {
        self.in_flight.insert(packet_id, InFlight { phase, position, order: self.next_order, counted });
        self.next_order += 1;
    }

    pub(super) fn find(&mut self, packet_id: PacketId) -> Option<&mut InFlight> {
        self.in_flight.get_mut(packet_id)
    }

    pub(super) fn next_packet_id(&mut self) -> Option<PacketId> {
        for _ in 0..=u16::MAX {
            self.last_packet_id = self.last_packet_id.checked_add(1).unwrap_or(1);
            let packet_id = PacketId::new(self.last_packet_id)?;
            if !self.in_flight.contains(packet_id) {
                return Some(packet_id);
            }
        }
        None
    }

    pub(super) fn finish(&mut self, packet_id: PacketId) {
        self.in_flight.remove(packet_id);
    }

    pub(super) fn release_idle_memory(&mut self) {
        self.in_flight.release_idle_memory();
        if self.resend.is_empty() {
            self.resend = VecDeque::new();
        }
    }
}

#[inline(always)]
pub(super) fn write_publish(
    link: &mut ConnectionState,
    delivery: &OutboundMessage<'_>,
    dup: bool,
    order: WriteOrder,
    packet_id: Option<PacketId>,
    out: &mut Vec<u8>,
) -> SendOutcome {
    let mut frame = PublishFrame {
        dup,
        qos: delivery.qos,
        retain: delivery.retain,
        topic: delivery.topic,
        packet_id,
        topic_alias: None,
        expiry: delivery.expiry_s,
        subscription_ids: delivery.subscription_ids,
        forward: delivery.forward,
        payload: delivery.payload,
    };
    let mut may_alias = order == WriteOrder::Immediate && !link.aliases_out.is_off();
    if may_alias || link.packet_bytes_max != u32::MAX {
        // Check the size before choosing an alias, because a chosen alias must be sent. A length of 0 means that the
        // message doesn't fit in any packet.
        let len = frame.encoded_len(link.version);
        let max = link.packet_bytes_max.min(PACKET_BYTES_MAX) as usize;
        if len == 0 || len > max {
            return SendOutcome::TooLarge;
        }
        may_alias &= len + 8 <= max; // leaves room for the alias property and a longer length field
    }
    if may_alias {
        match link.aliases_out.choose(delivery.topic) {
            AliasUse::None => {}
            AliasUse::Set(alias) => frame.topic_alias = Some(alias),
            AliasUse::Known(alias) => {
                frame.topic = "";
                frame.topic_alias = Some(alias);
            }
        }
    }
    let start = out.len();
    frame.encode(link.version, out);
    // Nothing is written if no packet can hold the message.
    if out.len() == start { SendOutcome::TooLarge } else { SendOutcome::Written }
}
