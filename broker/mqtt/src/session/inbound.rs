//! Publishes from the client: Receive Maximum, topic aliases, and the QoS 1 and 2 exchanges (MQTT 5.0, 4.3, 4.9).
//!
//! A publish is returned as [`InboundPublish`] with a token. Its successful PUBACK or PUBREC is written only when the
//! token comes back in a [`Committed`](primer_core::commit::Committed).

use std::{collections::BTreeMap, sync::Arc};

use super::{connect::write, link::ConnectionState};
use crate::{
    ReasonCode,
    codec::{
        ack::{AckKind, encode_ack},
        packet::{Ack, Packet, PacketId, QoS},
        properties::{Properties, PropertiesBuf, Property},
    },
    violation::Violation,
};

/// A publish's topic, taken from the packet or from a topic alias.
#[derive(Debug, Clone)]
pub enum TopicRef<'a> {
    /// Topic name in the packet.
    Packet(&'a str),
    /// Topic name previously set for the packet's alias.
    Alias(Arc<str>),
}

impl std::ops::Deref for TopicRef<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Packet(topic) => topic,
            Self::Alias(topic) => topic,
        }
    }
}

/// A publish that the session has accepted but not yet acknowledged.
#[derive(Debug, Clone)]
pub struct InboundPublish<'a> {
    /// Topic name, with any alias resolved.
    pub topic: TopicRef<'a>,
    /// QoS that the message was published with.
    pub qos: QoS,
    /// Whether the publisher set the retain flag.
    pub retain: bool,
    /// Message expiry interval in seconds.
    pub expiry_s: Option<u32>,
    /// All of the packet's properties.
    pub properties: Properties<'a>,
    /// True if all properties can be forwarded unchanged.
    pub forwards_unchanged: bool,
    /// The application message.
    pub payload: &'a [u8],
}

/// Identifies a QoS 1 or 2 publish on one connection until it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishToken {
    pub(super) packet_id: PacketId,
    pub(super) qos: QoS,
    pub(super) epoch: u32,
    /// Distinguishes a QoS 2 exchange from an earlier one with the same packet identifier.
    pub(super) serial: u32,
    /// Checksum of the topic and payload; 0 for QoS 1.
    pub(super) fingerprint: u32,
}

impl PublishToken {
    /// Token for a publish that has no connection, for callers that read the outcome themselves.
    pub const DETACHED: Self =
        Self { packet_id: PacketId::MIN, qos: QoS::AtLeastOnce, epoch: 0, serial: 0, fingerprint: 0 };

    /// Returns the packet identifier of a QoS 2 publish. Until the PUBREL, a publish with the same
    /// identifier may be a retransmission.
    #[must_use]
    pub fn exactly_once(&self) -> Option<PacketId> {
        (self.qos == QoS::ExactlyOnce).then_some(self.packet_id)
    }

    /// Returns the checksum of the topic and payload, which distinguishes a retransmitted QoS 2 publish from a new
    /// publish with the same identifier.
    #[must_use]
    pub const fn fingerprint(&self) -> u32 {
        self.fingerprint
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Exchange {
    pub(super) serial: u32,
    /// `None` if the exchange was restored from a dump, which has no fingerprints.
    pub(super) fingerprint: Option<u32>,
    /// The connection on which the client last sent the publish and is waiting for PUBREC.
    pub(super) epoch: u32,
    /// The connection on which the publish was counted against the Receive Maximum.
    pub(super) counted: u32,
    /// True once all destinations have accepted the message, so that PUBREC may be sent.
    pub(super) is_committed: bool,
}

/// QoS 2 exchanges started by the client. They outlive the connection.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    pub(super) received: BTreeMap<PacketId, Exchange>,
    pub(super) serials: u32,
}

impl Inbound {
    pub(super) fn clear(&mut self) {
        self.received.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.received.is_empty()
    }
}

pub(super) fn take_place(link: &mut ConnectionState) -> Result<(), Violation> {
    if !link.take_place() {
        let detail = "in-flight messages exceed the server's Receive Maximum";
        return Err(Violation::with(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED, "MQTT-3.3.4-9", detail));
    }
    Ok(())
}

impl Inbound {
    /// Returns true if the publish is a retransmission. If so, and the message is committed, resends the PUBREC.
    ///
    /// A different message with the same identifier is a new publish: the client has restarted its identifiers, as a
    /// device does if it reboots before its PUBREL, and will never complete the old exchange. The DUP flag is not
    /// reliable: some clients never set it, and a client that restarts and then loses its connection again sets it on a
    /// message that the server has never received.
    pub(super) fn is_retransmission(
        &mut self,
        packet_id: PacketId,
        fingerprint: u32,
        link: &mut ConnectionState,
        epoch: u32,
        out: &mut Vec<u8>,
    ) -> Result<bool, Violation> {
        let Some(exchange) = self.received.get_mut(&packet_id) else { return Ok(false) };
        if exchange.fingerprint.is_some_and(|known| known != fingerprint) {
            if exchange.counted == epoch {
                link.release_receive_quota(true);
            }
            return Ok(false);
        }
        if exchange.counted != epoch {
            take_place(link)?; // a retransmission on a new connection takes a place there
            exchange.counted = epoch;
        }
        exchange.epoch = epoch;
        if exchange.is_committed {
            encode_ack(AckKind::PubRec, packet_id, ReasonCode::SUCCESS, link.version, out);
        }
        Ok(true)
    }

    pub(super) fn next_serial(&mut self) -> u32 {
        self.serials = self.serials.wrapping_add(1);
        self.serials
    }

    /// Adds a new QoS 2 publish and returns its serial.
    pub(super) fn begin(&mut self, packet_id: PacketId, fingerprint: u32, epoch: u32) -> u32 {
        let serial = self.next_serial();
        let fingerprint = Some(fingerprint);
        self.received.insert(packet_id, Exchange { serial, fingerprint, epoch, counted: epoch, is_committed: false });
        serial
    }

    /// Marks a QoS 2 publish as committed. Returns the connection on which the client is waiting for PUBREC.
    pub(super) fn commit(&mut self, token: PublishToken) -> Option<u32> {
        let exchange = self.received.get_mut(&token.packet_id).filter(|exchange| exchange.serial == token.serial)?;
        exchange.is_committed = true;
        Some(exchange.epoch)
    }

    /// Removes and returns the QoS 2 exchange for `token`.
    pub(super) fn forget(&mut self, token: PublishToken) -> Option<Exchange> {
        self.received.get(&token.packet_id).filter(|exchange| exchange.serial == token.serial)?;
        self.received.remove(&token.packet_id)
    }
}

/// Writes an MQTT 5.0 PUBACK or PUBREC, with a reason string if the client accepts one.
#[cold]
pub(super) fn write_ack_with_reason(
    link: &ConnectionState,
    token: PublishToken,
    reason: ReasonCode,
    why: &str,
    out: &mut Vec<u8>,
) {
    let mut properties = PropertiesBuf::new();
    if link.problem_information {
        properties.push(&Property::ReasonString(why));
    }
    let start = out.len();
    for properties in [properties.as_properties(), Properties::EMPTY] {
        let ack = Ack { packet_id: token.packet_id, reason, properties };
        let packet = if token.qos == QoS::AtLeastOnce { Packet::PubAck(ack) } else { Packet::PubRec(ack) };
        write(&packet, link.version, out);
        if out.len() - start <= link.packet_bytes_max as usize {
            break; // the packet fits, with or without the reason string [MQTT-3.4.2-2]
        }
        out.truncate(start);
    }
}
