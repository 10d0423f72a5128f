//! Publishes to the client: packet identifiers, the send window, QoS 1 and 2 exchanges, and retransmission
//! (MQTT 5.0, 4.3, 4.4, 4.6, 4.9).
//!
//! The caller keeps the messages in a queue; this module stores the positions of the messages in flight.

use std::{collections::VecDeque, ops::RangeInclusive};

use primer_core::backlog::Position;

use super::{Session, Step, alias::AliasUse, by_packet_id::ByPacketId, link::Link};
use crate::{
    ReasonCode, Version,
    codec::{
        ack::{AckKind, encode_ack},
        packet::{Ack, PacketId, QoS},
        publish::PublishFrame,
    },
    limits::PACKET_BYTES_MAX,
    violation::Violation,
};

/// A message to send to the client.
#[derive(Debug, Clone, Copy)]
pub struct Delivery<'m> {
    /// Topic name.
    pub topic: &'m str,
    /// Encoded properties, forwarded unchanged.
    pub forward: &'m [u8],
    /// Payload.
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

/// Result of sending a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sent {
    /// The packet is in the buffer.
    Written,
    /// The packet exceeds the client's maximum packet size. The message counts as delivered [MQTT-3.1.2-25].
    TooLarge,
    /// There is no connection.
    Offline,
}

/// A publish to retransmit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resend {
    packet_id: PacketId,
    /// Position of the message in the queue.
    pub position: Position,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// QoS 1, waiting for PUBACK.
    AtLeastOnce,
    /// QoS 2, waiting for PUBREC.
    ExactlyOnce,
    /// QoS 2, waiting for PUBCOMP.
    Released,
}

impl Phase {
    fn first(qos: QoS) -> Self {
        if qos == QoS::ExactlyOnce { Self::ExactlyOnce } else { Self::AtLeastOnce }
    }
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    phase: Phase,
    position: Position,
    /// Rank among the exchanges of the same phase. Publishes are retransmitted in the order of their first transmission
    /// [MQTT-4.6.0-1], and PUBRELs in the order of the PUBRECs [MQTT-4.6.0-4].
    order: u64,
    /// True if the publish counts against the window of the current connection.
    counted: bool,
}

/// Exchanges in flight to the client, by packet identifier. They outlive the connection.
#[derive(Debug, Default)]
pub(super) struct Outbound {
    in_flight: ByPacketId<InFlight>,
    pub(super) last_packet_id: u16,
    next_order: u64,
    /// Packet identifiers to retransmit on this connection, oldest first.
    resend: VecDeque<PacketId>,
}

impl Outbound {
    pub(super) fn clear(&mut self) {
        *self = Self { last_packet_id: self.last_packet_id, ..Self::default() };
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Resumes the exchanges on a new connection: writes the PUBRELs again and schedules the unacknowledged publishes
    /// for retransmission [MQTT-4.4.0-1].
    pub(super) fn resume(&mut self, version: Version, out: &mut Vec<u8>) {
        let mut releases = Vec::new();
        let mut publishes = Vec::new();
        for (packet_id, entry) in self.in_flight.iter_mut() {
            entry.counted = false;
            match entry.phase {
                Phase::Released => releases.push((entry.order, packet_id)),
                Phase::AtLeastOnce | Phase::ExactlyOnce => publishes.push((entry.order, packet_id)),
            }
        }
        releases.sort_unstable();
        publishes.sort_unstable();
        self.resend = publishes.into_iter().map(|(_, packet_id)| packet_id).collect();
        for (_, packet_id) in releases {
            encode_ack(AckKind::PubRel, packet_id, ReasonCode::SUCCESS, version, out);
        }
    }

    /// Adds an exchange behind all others.
    fn begin(&mut self, packet_id: PacketId, phase: Phase, position: Position, counted: bool) {
        self.in_flight.insert(packet_id, InFlight { phase, position, order: self.next_order, counted });
        self.next_order += 1;
    }

    fn find(&mut self, packet_id: PacketId) -> Option<&mut InFlight> {
        self.in_flight.get_mut(packet_id)
    }

    fn next_packet_id(&mut self) -> Option<PacketId> {
        for _ in 0..=u16::MAX {
            self.last_packet_id = self.last_packet_id.checked_add(1).unwrap_or(1);
            let packet_id = PacketId::new(self.last_packet_id)?;
            if !self.in_flight.contains(packet_id) {
                return Some(packet_id);
            }
        }
        None
    }

    fn finish(&mut self, packet_id: PacketId) {
        self.in_flight.remove(packet_id);
    }

    fn give_back(&mut self) {
        self.in_flight.give_back();
        if self.resend.is_empty() {
            self.resend = VecDeque::new();
        }
    }
}

impl Session {
    /// Returns the total length in bytes of the topics for which the client has set an alias.
    #[must_use]
    pub fn alias_bytes(&self) -> usize {
        self.link.as_ref().map_or(0, |link| link.aliases_in.bytes())
    }

    /// Returns the number of new QoS 1 and 2 publishes that may be sent now. The number is 0 without a connection and
    /// while retransmissions are pending, and never exceeds the client's Receive Maximum [MQTT-3.3.4-7].
    #[must_use]
    pub fn credit(&self) -> usize {
        match &self.link {
            Some(link) if self.outbound.resend.is_empty() => usize::from(link.window.saturating_sub(link.unacked)),
            _ => 0,
        }
    }

    /// Releases memory that an idle session does not need. Call this occasionally, not for every message: otherwise a
    /// window that empties and fills would reallocate each time.
    pub fn give_back(&mut self) {
        self.outbound.give_back();
    }

    /// Returns true if publishes are waiting for retransmission.
    #[must_use]
    pub fn has_resends(&self) -> bool {
        !self.outbound.resend.is_empty()
    }

    /// Returns the number of open exchanges to the client.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.outbound.in_flight.len()
    }

    /// Returns the protocol version if this connection can take a frame shared by all connections of its version: the
    /// client allows no topic aliases, and the frame does not exceed the maximum packet size.
    #[must_use]
    pub fn takes_plain(&self, frame_bytes: usize) -> Option<Version> {
        let link = self.link.as_ref()?;
        (link.aliases_out.is_off() && frame_bytes <= link.packet_bytes_max as usize).then_some(link.version)
    }

    /// Returns the client's maximum packet size in bytes, or `None` without a connection.
    #[must_use]
    pub fn packet_bytes_max(&self) -> Option<u32> {
        self.link.as_ref().map(|link| link.packet_bytes_max)
    }

    /// Writes a QoS 0 publish.
    pub fn send_at_most_once(&mut self, delivery: &Delivery<'_>, out: &mut Vec<u8>) -> Sent {
        let Some(link) = &mut self.link else { return Sent::Offline };
        write_publish(link, delivery, false, false, None, out)
    }

    /// Writes a new QoS 1 or 2 publish for the message at `position`. The caller must have
    /// checked [`credit`](Self::credit).
    pub fn send(&mut self, delivery: &Delivery<'_>, position: Position, out: &mut Vec<u8>) -> Sent {
        self.send_new(delivery, position, false, out)
    }

    /// Like [`send`](Self::send), for a packet that is held back while later packets overtake it. Uses no topic alias,
    /// because an overtaking packet could use the alias before the client has received it.
    pub fn send_held(&mut self, delivery: &Delivery<'_>, position: Position, out: &mut Vec<u8>) -> Sent {
        self.send_new(delivery, position, true, out)
    }

    fn send_new(&mut self, delivery: &Delivery<'_>, position: Position, held: bool, out: &mut Vec<u8>) -> Sent {
        let Some(link) = &mut self.link else { return Sent::Offline };
        let before = self.outbound.last_packet_id;
        let Some(packet_id) = self.outbound.next_packet_id() else { return Sent::Offline };
        let sent = write_publish(link, delivery, false, held, Some(packet_id), out);
        if sent == Sent::Written {
            link.unacked = link.unacked.saturating_add(1);
            self.outbound.begin(packet_id, Phase::first(delivery.qos), position, true);
        } else {
            self.outbound.last_packet_id = before;
        }
        sent
    }

    /// Writes a publish that another server has sent before: with the same packet identifier, and with DUP. `held` is
    /// true for a packet that is [held back](Self::send_held). The caller must have checked [`credit`](Self::credit).
    ///
    /// # Panics
    /// Panics unless the identifier [is free](Self::is_free).
    pub fn send_resumed(
        &mut self,
        delivery: &Delivery<'_>,
        position: Position,
        packet_id: PacketId,
        held: bool,
        out: &mut Vec<u8>,
    ) -> Sent {
        assert!(self.is_free(packet_id), "a packet identifier has one exchange");
        let Some(link) = &mut self.link else { return Sent::Offline };
        let sent = write_publish(link, delivery, true, held, Some(packet_id), out);
        if sent == Sent::Written {
            link.unacked = link.unacked.saturating_add(1);
            self.outbound.begin(packet_id, Phase::first(delivery.qos), position, true);
        }
        sent
    }

    /// Returns true if no exchange to the client has the packet identifier.
    #[must_use]
    pub fn is_free(&self, packet_id: PacketId) -> bool {
        !self.outbound.in_flight.contains(packet_id)
    }

    /// Returns the publishes waiting for a PUBACK or a PUBREC.
    pub fn unacknowledged(&mut self) -> impl Iterator<Item = (PacketId, QoS, Position)> {
        self.outbound.in_flight.iter_mut().filter_map(|(packet_id, entry)| match entry.phase {
            Phase::AtLeastOnce => Some((packet_id, QoS::AtLeastOnce, entry.position)),
            Phase::ExactlyOnce => Some((packet_id, QoS::ExactlyOnce, entry.position)),
            Phase::Released => None,
        })
    }

    /// Returns the packet identifiers waiting for a PUBCOMP, in the order of their PUBRECs.
    pub fn released(&mut self) -> Vec<PacketId> {
        let mut released = Vec::new();
        for (packet_id, entry) in self.outbound.in_flight.iter_mut() {
            if matches!(entry.phase, Phase::Released) {
                released.push((entry.order, packet_id));
            }
        }
        released.sort_unstable();
        released.into_iter().map(|(_, packet_id)| packet_id).collect()
    }

    /// Makes new packet identifiers begin after `last`.
    pub const fn set_last_packet_id(&mut self, last: u16) {
        self.outbound.last_packet_id = last;
    }

    /// Makes the next new publish take a free packet identifier of `range` that is not reserved. Returns false, and
    /// changes nothing, if there is none.
    pub fn choose_packet_id(&mut self, range: RangeInclusive<u16>, is_reserved: impl Fn(PacketId) -> bool) -> bool {
        let first = usize::from(*range.start());
        let len = range.len();
        // Counts on in a circle, also from an identifier outside of the range.
        let next = usize::from(self.outbound.last_packet_id) + 1 + first * len.saturating_sub(1);
        let mut ids = (next..next + len).filter_map(|number| PacketId::new((first + number % len) as u16));
        let Some(id) = ids.find(|id| self.is_free(*id) && !is_reserved(*id)) else { return false };
        self.outbound.last_packet_id = id.get() - 1;
        true
    }

    /// Returns the next publish to retransmit, if the window allows one. Write it with
    /// [`send_again`](Self::send_again).
    pub fn next_resend(&mut self) -> Option<Resend> {
        let link = self.link.as_ref()?;
        if link.unacked >= link.window {
            return None;
        }
        while let Some(packet_id) = self.outbound.resend.pop_front() {
            // The exchange may have received a late PUBREC; its PUBLISH must not be sent again [MQTT-4.3.3-6].
            if let Some(entry) = self.outbound.find(packet_id)
                && matches!(entry.phase, Phase::AtLeastOnce | Phase::ExactlyOnce)
            {
                return Some(Resend { packet_id, position: entry.position });
            }
        }
        None
    }

    /// Retransmits a publish with the same packet identifier and with DUP [MQTT-3.3.1-1].
    pub fn send_again(&mut self, resend: Resend, delivery: &Delivery<'_>, out: &mut Vec<u8>) -> Sent {
        let Some(link) = &mut self.link else { return Sent::Offline };
        let sent = write_publish(link, delivery, true, false, Some(resend.packet_id), out);
        match sent {
            Sent::Written => {
                link.unacked = link.unacked.saturating_add(1);
                if let Some(entry) = self.outbound.find(resend.packet_id) {
                    entry.counted = true;
                }
            }
            Sent::TooLarge => self.outbound.finish(resend.packet_id),
            Sent::Offline => {}
        }
        sent
    }

    /// Returns a publish to the front of the retransmissions, because its message is not loaded.
    pub fn postpone(&mut self, resend: Resend) {
        self.outbound.resend.push_front(resend.packet_id);
    }

    /// Restores a publish that was in flight before the server restarted. Call this in the order of the transmissions.
    pub fn restore_in_flight(&mut self, packet_id: PacketId, qos: QoS, position: Position) {
        let order = self.outbound.next_order;
        self.restore(packet_id, InFlight { phase: Phase::first(qos), position, order, counted: false });
    }

    /// Restores a QoS 2 publish that was waiting for its PUBCOMP. `order` is the order of the PUBRECs.
    pub fn restore_released(&mut self, packet_id: PacketId, order: u64) {
        self.restore(packet_id, InFlight { phase: Phase::Released, position: Position(0), order, counted: false });
    }

    /// Continues an exchange at QoS 2 with its PUBREL, because another server may have received the PUBREC. The packet
    /// identifier must be free, or waiting for a PUBREC. Without a connection, the next connection writes the PUBREL.
    pub fn send_release(&mut self, packet_id: PacketId, out: &mut Vec<u8>) {
        self.end_exchange(packet_id);
        self.outbound.begin(packet_id, Phase::Released, Position(0), self.link.is_some());
        if let Some(link) = &mut self.link {
            link.unacked = link.unacked.saturating_add(1);
            encode_ack(AckKind::PubRel, packet_id, ReasonCode::SUCCESS, link.version, out);
        }
    }

    fn restore(&mut self, packet_id: PacketId, entry: InFlight) {
        self.outbound.next_order = self.outbound.next_order.max(entry.order + 1);
        if !self.outbound.in_flight.contains(packet_id) {
            self.outbound.in_flight.insert(packet_id, entry);
            self.outbound.last_packet_id = packet_id.get();
        }
    }

    /// Returns the order of a PUBREC that has just been handled, for storage across restarts.
    #[must_use]
    pub const fn last_pubrec(&self) -> u64 {
        self.outbound.next_order.saturating_sub(1)
    }

    /// Returns the latest assigned packet identifier.
    #[must_use]
    pub const fn last_packet_id(&self) -> u16 {
        self.outbound.last_packet_id
    }

    /// Removes an exchange whose message will not be sent again.
    pub fn give_up(&mut self, resend: Resend) {
        self.outbound.finish(resend.packet_id);
    }

    pub(super) fn handle_puback(&mut self, ack: &Ack<'_>) -> Result<Step<'static>, Violation> {
        match self.outbound.find(ack.packet_id).map(|entry| (entry.phase, entry.position)) {
            Some((Phase::AtLeastOnce, position)) => {
                self.end_exchange(ack.packet_id);
                Ok(Step::Delivered { position, reason: ack.reason })
            }
            Some(_) => Err(Violation::protocol("MQTT-4.3.3-1", "PUBACK answers a QoS 2 publish")),
            None => Ok(Step::Nothing),
        }
    }

    pub(super) fn handle_pubrec(&mut self, ack: &Ack<'_>, out: &mut Vec<u8>) -> Result<Step<'static>, Violation> {
        let Some(version) = self.link.as_ref().map(|link| link.version) else { return Ok(Step::Nothing) };
        let order = self.outbound.next_order;
        let mut reason = ReasonCode::SUCCESS;
        let step = match self.outbound.find(ack.packet_id) {
            Some(entry) => match entry.phase {
                Phase::ExactlyOnce if ack.reason.is_error() => {
                    let position = entry.position;
                    self.end_exchange(ack.packet_id);
                    return Ok(Step::Delivered { position, reason: ack.reason });
                }
                Phase::ExactlyOnce => {
                    entry.phase = Phase::Released;
                    entry.order = order;
                    let position = entry.position;
                    self.outbound.next_order += 1;
                    Step::Delivered { position, reason: ack.reason }
                }
                Phase::AtLeastOnce => {
                    return Err(Violation::protocol("MQTT-4.3.2-1", "PUBREC answers a QoS 1 publish"));
                }
                Phase::Released => Step::Nothing,
            },
            None if ack.reason.is_error() => return Ok(Step::Nothing),
            None => {
                reason = ReasonCode::PACKET_IDENTIFIER_NOT_FOUND;
                Step::Nothing
            }
        };
        let reason = if version.is_v5() { reason } else { ReasonCode::SUCCESS };
        encode_ack(AckKind::PubRel, ack.packet_id, reason, version, out);
        Ok(step)
    }

    pub(super) fn handle_pubcomp(&mut self, ack: &Ack<'_>) -> Result<Step<'static>, Violation> {
        match self.outbound.find(ack.packet_id).map(|entry| entry.phase) {
            Some(Phase::Released) => {
                self.end_exchange(ack.packet_id);
                Ok(Step::Credit)
            }
            Some(_) => Err(Violation::protocol("MQTT-4.3.3-6", "PUBCOMP comes before its PUBREL")),
            None => Ok(Step::Nothing),
        }
    }

    /// Ends an exchange and frees its place in the window.
    fn end_exchange(&mut self, packet_id: PacketId) {
        let counted = self.outbound.in_flight.remove(packet_id).is_some_and(|entry| entry.counted);
        if let Some(link) = self.link.as_mut().filter(|_| counted) {
            link.unacked = link.unacked.saturating_sub(1);
        }
    }
}

#[inline(always)]
fn write_publish(
    link: &mut Link,
    delivery: &Delivery<'_>,
    dup: bool,
    held: bool,
    packet_id: Option<PacketId>,
    out: &mut Vec<u8>,
) -> Sent {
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
    let mut may_alias = !held && !link.aliases_out.is_off();
    if may_alias || link.packet_bytes_max != u32::MAX {
        // Checked before an alias is chosen, because a chosen alias must be sent. Length 0 means that no
        // packet can hold the message.
        let len = frame.encoded_len(link.version);
        let max = link.packet_bytes_max.min(PACKET_BYTES_MAX) as usize;
        if len == 0 || len > max {
            return Sent::TooLarge;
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
    if out.len() == start { Sent::TooLarge } else { Sent::Written } // nothing is written if no packet can hold it
}
