//! A packet's fixed header, two to five bytes long (MQTT 5.0, 2.1; MQTT 3.1.1, 2.2).
//!
//! A packet is rejected as soon as its first byte is invalid: a reserved type, a type that the peer may not send (at
//! all, or yet), or invalid flags. In MQTT 3.1, only the PUBLISH flags are checked, because that version leaves most
//! packets' flags unused and allows DUP on a retransmission.

use super::{
    DecodeOptions, EndpointRole,
    clause::{self, Clause},
    varint,
};
use crate::{ReasonCode, Version, Violation};

/// Control packet types and their numbers (table 2.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum PacketType {
    Connect = 1,
    ConnAck = 2,
    Publish = 3,
    PubAck = 4,
    PubRec = 5,
    PubRel = 6,
    PubComp = 7,
    Subscribe = 8,
    SubAck = 9,
    Unsubscribe = 10,
    UnsubAck = 11,
    PingReq = 12,
    PingResp = 13,
    Disconnect = 14,
    Auth = 15,
}

/// A fixed header whose type, flags and size have been validated.
#[derive(Debug, Clone, Copy)]
pub(super) struct FixedHeader {
    pub(super) kind: PacketType,
    /// Lower four bits of the first byte.
    pub(super) flags: u8,
    /// Length of the fixed header, 2 to 5 bytes.
    pub(super) header_len: usize,
    /// Length of the rest of the packet in bytes.
    pub(super) remaining_len: usize,
    /// True if the remaining length is minimally encoded. For CONNECT, this is checked later, because the version is in
    /// the body.
    pub(super) is_minimal: bool,
}

/// Reads the fixed header. Returns `None` if the header is incomplete.
#[inline]
pub(super) fn read(buf: &[u8], rules: &DecodeOptions) -> Result<Option<FixedHeader>, Violation> {
    let Some((&first, rest)) = buf.split_first() else {
        return Ok(None);
    };
    let version = rules.version.unwrap_or(Version::V311);
    let kind = kind(first >> 4, rules)?;
    let flags = first & 0x0F;
    check_flags(kind, flags, version)?;
    match varint::read(rest) {
        varint::VarintResult::Value { value, len, is_minimal } => {
            if version.is_v5() && !is_minimal {
                return Err(clause::VARINT_MINIMAL.malformed(version, "remaining length is not minimally encoded"));
            }
            check_size(value, len, rules)?;
            let remaining_len =
                usize::try_from(value).map_err(|_| too_large(rules, "packet is too large for this platform"))?;
            Ok(Some(FixedHeader { kind, flags, header_len: len + 1, remaining_len, is_minimal }))
        }
        varint::VarintResult::Incomplete => Ok(None),
        varint::VarintResult::TooLong => {
            Err(clause::VARINT.malformed(version, "remaining length field exceeds 4 bytes"))
        }
    }
}

#[inline]
fn check_size(remaining_len: u32, length_bytes: usize, rules: &DecodeOptions) -> Result<(), Violation> {
    let header_len = u32::try_from(length_bytes + 1).unwrap_or(u32::MAX);
    if remaining_len.saturating_add(header_len) > rules.max_packet_size {
        return Err(too_large(rules, "packet exceeds the maximum packet size"));
    }
    Ok(())
}

#[cold]
fn too_large(rules: &DecodeOptions, detail: &'static str) -> Violation {
    let clause = match rules.role {
        EndpointRole::Server => clause::SIZE_TO_SERVER,
        EndpointRole::Client => clause::SIZE_TO_CLIENT,
    };
    clause.with(rules.version.unwrap_or(Version::V311), ReasonCode::PACKET_TOO_LARGE, detail)
}

/// Returns the packet type if the peer is currently allowed to send it.
#[inline]
fn kind(number: u8, rules: &DecodeOptions) -> Result<PacketType, Violation> {
    let kind = match number {
        1 => PacketType::Connect,
        2 => PacketType::ConnAck,
        3 => PacketType::Publish,
        4 => PacketType::PubAck,
        5 => PacketType::PubRec,
        6 => PacketType::PubRel,
        7 => PacketType::PubComp,
        8 => PacketType::Subscribe,
        9 => PacketType::SubAck,
        10 => PacketType::Unsubscribe,
        11 => PacketType::UnsubAck,
        12 => PacketType::PingReq,
        13 => PacketType::PingResp,
        14 => PacketType::Disconnect,
        15 => PacketType::Auth,
        _ => {
            let version = rules.version.unwrap_or(Version::V311);
            return Err(clause::PACKET_TYPE.malformed(version, "invalid packet type 0"));
        }
    };
    check_sender(kind, rules)?;
    Ok(kind)
}

#[inline]
fn check_sender(kind: PacketType, rules: &DecodeOptions) -> Result<(), Violation> {
    let Some(version) = rules.version else {
        if kind == PacketType::Connect && rules.role == EndpointRole::Server {
            return Ok(());
        }
        return Err(clause::CONNECT_FIRST.protocol(Version::V311, "first packet must be CONNECT"));
    };
    let is_sent = match kind {
        PacketType::Subscribe | PacketType::Unsubscribe | PacketType::PingReq => rules.role == EndpointRole::Server,
        PacketType::ConnAck | PacketType::SubAck | PacketType::UnsubAck | PacketType::PingResp => {
            rules.role == EndpointRole::Client
        }
        PacketType::Disconnect => rules.role == EndpointRole::Server || version.is_v5(),
        PacketType::Auth if !version.is_v5() => {
            return Err(clause::PACKET_TYPE.malformed(version, "AUTH packets require MQTT 5.0"));
        }
        PacketType::Publish
        | PacketType::PubAck
        | PacketType::PubRec
        | PacketType::PubRel
        | PacketType::PubComp
        | PacketType::Auth => true,
        PacketType::Connect if rules.role == EndpointRole::Server => {
            return Err(clause::CONNECT_ONCE.protocol(version, "duplicate CONNECT packet"));
        }
        PacketType::Connect => false,
    };
    if is_sent {
        return Ok(());
    }
    Err(clause::PACKET_TYPE.protocol(version, "unexpected packet type from peer"))
}

#[inline]
fn check_flags(kind: PacketType, flags: u8, version: Version) -> Result<(), Violation> {
    let (expected, clause) = match kind {
        PacketType::Publish => return check_publish_flags(flags, version),
        PacketType::PubRel => (0x02, clause::FLAGS_PUBREL),
        PacketType::Subscribe => (0x02, clause::FLAGS_SUBSCRIBE),
        PacketType::Unsubscribe => (0x02, clause::FLAGS_UNSUBSCRIBE),
        PacketType::Disconnect => (0x00, clause::FLAGS_DISCONNECT),
        PacketType::Auth => (0x00, clause::FLAGS_AUTH),
        PacketType::Connect
        | PacketType::ConnAck
        | PacketType::PubAck
        | PacketType::PubRec
        | PacketType::PubComp
        | PacketType::SubAck
        | PacketType::UnsubAck
        | PacketType::PingReq
        | PacketType::PingResp => (0x00, clause::FLAGS),
    };
    if flags == expected || version == Version::V31 {
        return Ok(());
    }
    Err(wrong_flags(clause, version))
}

#[cold]
fn wrong_flags(clause: Clause, version: Version) -> Violation {
    clause.malformed(version, "invalid reserved flags in fixed header")
}

#[inline]
fn check_publish_flags(flags: u8, version: Version) -> Result<(), Violation> {
    match (flags >> 1) & 0x03 {
        3 => Err(clause::PUBLISH_QOS.malformed(version, "PUBLISH QoS must be 0, 1 or 2, got 3")),
        0 if flags & 0x08 != 0 => Err(clause::PUBLISH_DUP.malformed(version, "DUP flag must be 0 for QoS 0 messages")),
        _ => Ok(()),
    }
}
