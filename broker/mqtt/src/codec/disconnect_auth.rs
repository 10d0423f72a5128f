//! DISCONNECT (3.14) and AUTH (3.15), which share one format, and PINGREQ and PINGRESP, which have no body.
//!
//! Decoding accepts every short form. DISCONNECT is always written in the long form, because some clients
//! mishandle the short forms.

use super::{
    EncodeError, EndpointRole, clause,
    packet::{Packet, ReasonPacket},
    properties::{self, Properties, PropertyPlace},
    reader::PacketReader,
    reason_table,
    writer::PacketWriter,
};
use crate::{ReasonCode, Version, Violation};

const NOTHING: ReasonPacket<'static> = ReasonPacket { reason: ReasonCode::SUCCESS, properties: Properties::EMPTY };

pub(super) fn decode_ping<'a>(ping: Packet<'a>, body: &[u8], version: Version) -> Result<Packet<'a>, Violation> {
    PacketReader::new(body, version).finish()?;
    Ok(ping)
}

pub(super) fn decode_disconnect(
    body: &[u8],
    version: Version,
    role: EndpointRole,
) -> Result<ReasonPacket<'_>, Violation> {
    let mut reader = PacketReader::new(body, version);
    if !version.is_v5() {
        reader.finish()?;
    }
    if reader.is_empty() {
        return Ok(NOTHING);
    }
    let reason = reason_table::check_disconnect(reader.u8()?, role)?;
    let properties = if reader.is_empty() {
        Properties::EMPTY
    } else {
        properties::read(&mut reader, PropertyPlace::disconnect_to(role))?.0
    };
    reader.finish()?;
    Ok(ReasonPacket { reason, properties })
}

/// Decodes AUTH. An empty AUTH means success, and only a server may send it. Any other AUTH must name its method.
pub(super) fn decode_auth(body: &[u8], role: EndpointRole) -> Result<ReasonPacket<'_>, Violation> {
    let mut reader = PacketReader::new(body, Version::V5);
    if reader.is_empty() {
        reason_table::check_auth(ReasonCode::SUCCESS.0, role)?;
        return Ok(NOTHING);
    }
    let reason = reason_table::check_auth(reader.u8()?, role)?;
    let (properties, found) = properties::read(&mut reader, PropertyPlace::Auth)?;
    reader.finish()?;
    if !found.has_auth_method {
        return Err(clause::AUTH_METHOD.protocol(Version::V5, "AUTH packet is missing the authentication method"));
    }
    Ok(ReasonPacket { reason, properties })
}

pub(super) fn encode_disconnect(outcome: &ReasonPacket<'_>, writer: &mut PacketWriter<'_>) -> Result<(), EncodeError> {
    writer.packet(0xE0, |writer| {
        if !writer.version().is_v5() {
            return Ok(());
        }
        writer.u8(outcome.reason.0);
        writer.properties(outcome.properties)
    })
}

pub(super) fn encode_auth(outcome: &ReasonPacket<'_>, writer: &mut PacketWriter<'_>) -> Result<(), EncodeError> {
    if !writer.version().is_v5() {
        return Err(EncodeError::NotInVersion);
    }
    writer.packet(0xF0, |writer| {
        if *outcome == NOTHING {
            return Ok(());
        }
        writer.u8(outcome.reason.0);
        writer.properties(outcome.properties)
    })
}
