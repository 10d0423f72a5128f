//! Decoder and encoder for MQTT 3.1, 3.1.1 and 5.0 packets, for both servers and clients.
//!
//! [`decode`] enforces every normative statement that requires no session state, and returns a packet that borrows from
//! the buffer. The caller checks which packet identifiers are in use, the limits announced in CONNECT or CONNACK
//! (except the packet size, which is in [`DecodeOptions`]) and permissions.

pub mod ack;
mod clause;
mod connack;
mod connect;
mod disconnect_auth;
mod fixed_header;
pub mod packet;
pub mod properties;
pub mod publish;
mod reader;
mod reason_table;
mod suback;
pub mod subscribe;
mod varint;
mod writer;

use crate::{Version, Violation};
pub use ack::{AckKind, encode_ack};
use fixed_header::{FixedHeader, PacketType};
use packet::Packet;
pub use publish::PublishFrame;
pub use subscribe::FiltersBuf;
use writer::PacketWriter;

/// The local end of the connection. A server decodes the packets that clients may send and rejects all others; a client
/// decodes the packets that servers may send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointRole {
    /// The local end accepted the connection.
    Server,
    /// The local end opened the connection.
    Client,
}

/// Connection parameters for [`decode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecodeOptions {
    /// Whether the local end is the server or the client.
    pub role: EndpointRole,
    /// The connection's protocol version. It is `None` until CONNECT, and no other packet is allowed until then.
    /// Afterward, a second CONNECT is rejected [MQTT-3.1.0-2].
    pub version: Option<Version>,
    /// Largest accepted packet in bytes, including its fixed header.
    pub max_packet_size: u32,
}

/// Result of decoding the start of a buffer.
#[derive(Debug, Clone, PartialEq)]
pub enum Decoded<'a> {
    /// A complete packet.
    Packet {
        /// The packet, borrowed from the buffer.
        packet: Packet<'a>,
        /// Number of bytes that the packet occupies in the buffer.
        len: usize,
    },
    /// An incomplete packet that is valid so far.
    Incomplete {
        /// Length of the whole packet in bytes, once the fixed header is complete.
        need: Option<usize>,
    },
}

/// Why a packet cannot be encoded. Nothing is appended to the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// A string or binary field is longer than 65,535 bytes.
    #[error("packet field exceeds 65,535 bytes")]
    FieldTooLong,
    /// The packet exceeds the maximum remaining length.
    #[error("packet exceeds 268,435,455 bytes")]
    PacketTooLong,
    /// The packet type doesn't exist in this version, or the packet is for another version.
    #[error("packet is not valid in this MQTT version")]
    NotInVersion,
    /// A packet identifier is missing (QoS 1 and 2).
    #[error("missing packet identifier")]
    NoPacketId,
    /// SUBSCRIBE or UNSUBSCRIBE without a filter, or an acknowledgment without a reason code.
    #[error("packet must contain at least one topic filter or reason code")]
    Empty,
}

/// Decodes the packet at the start of `buf`.
///
/// # Errors
/// Returns the first rule that the bytes violate, as early as possible: the type and flags are checked after the first
/// byte, the size after the fixed header, and the rest once the packet is complete. The connection must be closed after
/// an error.
pub fn decode<'a>(buf: &'a [u8], rules: &DecodeOptions) -> Result<Decoded<'a>, Violation> {
    let Some(header) = fixed_header::read(buf, rules)? else {
        return Ok(Decoded::Incomplete { need: None });
    };
    let len = header.header_len + header.remaining_len;
    let Some(body) = buf.get(header.header_len..len) else {
        return Ok(Decoded::Incomplete { need: Some(len) });
    };
    let packet = decode_body(&header, body, rules)?;
    Ok(Decoded::Packet { packet, len })
}

fn decode_body<'a>(header: &FixedHeader, body: &'a [u8], rules: &DecodeOptions) -> Result<Packet<'a>, Violation> {
    let Some(version) = rules.version else {
        return Ok(Packet::Connect(Box::new(connect::decode(body, header.is_minimal)?)));
    };
    let role = rules.role;
    Ok(match header.kind {
        PacketType::Publish => Packet::Publish(publish::decode(header.flags, body, version, role)?),
        PacketType::PubAck => Packet::PubAck(ack::decode(AckKind::PubAck, body, version, role)?),
        PacketType::PubRec => Packet::PubRec(ack::decode(AckKind::PubRec, body, version, role)?),
        PacketType::PubRel => Packet::PubRel(ack::decode(AckKind::PubRel, body, version, role)?),
        PacketType::PubComp => Packet::PubComp(ack::decode(AckKind::PubComp, body, version, role)?),
        PacketType::Connect => Packet::Connect(Box::new(connect::decode(body, header.is_minimal)?)),
        PacketType::ConnAck => Packet::ConnAck(connack::decode(body, version)?),
        PacketType::Subscribe => Packet::Subscribe(subscribe::decode_subscribe(body, version)?),
        PacketType::SubAck => Packet::SubAck(suback::decode_suback(body, version)?),
        PacketType::Unsubscribe => Packet::Unsubscribe(subscribe::decode_unsubscribe(body, version)?),
        PacketType::UnsubAck => Packet::UnsubAck(suback::decode_unsuback(body, version)?),
        PacketType::PingReq => disconnect_auth::decode_ping(Packet::PingReq, body, version)?,
        PacketType::PingResp => disconnect_auth::decode_ping(Packet::PingResp, body, version)?,
        PacketType::Disconnect => Packet::Disconnect(disconnect_auth::decode_disconnect(body, version, role)?),
        PacketType::Auth => Packet::Auth(disconnect_auth::decode_auth(body, role)?),
    })
}

/// Returns the protocol level requested by a CONNECT at the start of `buf`, whether supported or not, without the
/// bridge bit (0x80). A server uses it to choose the format of the CONNACK that rejects the connection: the 5.0 format
/// for level 5 and above.
///
/// Returns `None` if the bytes end before the level or are not an MQTT CONNECT.
#[must_use]
pub fn connect_level(buf: &[u8]) -> Option<u8> {
    let (&first, rest) = buf.split_first()?;
    if first >> 4 != PacketType::Connect as u8 {
        return None;
    }
    let varint::VarintResult::Value { len, .. } = varint::read(rest) else {
        return None;
    };
    connect::level(rest.get(len..)?)
}

/// Returns the length of the last packet in a sequence of encoded packets. Reads only their fixed headers.
#[must_use]
pub fn last_packet_len(mut packets: &[u8]) -> usize {
    while let Some(varint::VarintResult::Value { value, len, .. }) = packets.get(1..).map(varint::read)
        && let Some(rest @ [_, ..]) = packets.get(1 + len + value as usize..)
    {
        packets = rest;
    }
    packets.len()
}

/// Appends the encoded `packet` to `out`. Before 5.0, properties are omitted, as are reason codes for packets that have
/// none.
///
/// The packet is not validated: a wildcard in a topic, or a reason code that the sender may not use, is written as is,
/// even though [`decode`] rejects it at the other end. PUBLISH takes its properties from `properties`; `topic_alias`
/// and `expiry` are ignored because they are copies.
///
/// # Errors
/// Returns an error if the packet cannot be encoded, in which case nothing is appended to `out`.
pub fn encode(packet: &Packet<'_>, version: Version, out: &mut Vec<u8>) -> Result<(), EncodeError> {
    let start = out.len();
    let result = encode_packet(packet, &mut PacketWriter::new(out, version));
    if result.is_err() {
        out.truncate(start);
    }
    result
}

fn encode_packet(packet: &Packet<'_>, writer: &mut PacketWriter<'_>) -> Result<(), EncodeError> {
    match packet {
        Packet::Connect(connect) => connect::encode(connect, writer),
        Packet::ConnAck(connack) => connack::encode(connack, writer),
        Packet::Publish(publish) => publish::encode(publish, writer),
        Packet::PubAck(ack) => ack::encode(AckKind::PubAck, ack, writer),
        Packet::PubRec(ack) => ack::encode(AckKind::PubRec, ack, writer),
        Packet::PubRel(ack) => ack::encode(AckKind::PubRel, ack, writer),
        Packet::PubComp(ack) => ack::encode(AckKind::PubComp, ack, writer),
        Packet::Subscribe(subscribe) => subscribe::encode_subscribe(subscribe, writer),
        Packet::SubAck(suback) => suback::encode_suback(suback, writer),
        Packet::Unsubscribe(unsubscribe) => subscribe::encode_unsubscribe(unsubscribe, writer),
        Packet::UnsubAck(unsuback) => suback::encode_unsuback(unsuback, writer),
        Packet::PingReq => writer.packet(0xC0, |_| Ok(())),
        Packet::PingResp => writer.packet(0xD0, |_| Ok(())),
        Packet::Disconnect(outcome) => disconnect_auth::encode_disconnect(outcome, writer),
        Packet::Auth(outcome) => disconnect_auth::encode_auth(outcome, writer),
    }
}
