//! CONNACK (3.2), decoded by clients and encoded by servers.
//!
//! Before 5.0 the reason holds the return code unchanged. MQTT 3.1 has no session-present flag: the decoder ignores the
//! byte, and the encoder writes 0.

use super::{
    EncodeError, clause,
    packet::ConnAck,
    properties::{self, PropertyPlace},
    reader::PacketReader,
    reason_table,
    writer::PacketWriter,
};
use crate::{ReasonCode, Version, Violation};

pub(super) fn decode(body: &[u8], version: Version) -> Result<ConnAck<'_>, Violation> {
    let mut reader = PacketReader::new(body, version);
    let flags = reader.u8()?;
    let session_present = version != Version::V31 && flags & 0x01 != 0;
    if version != Version::V31 && flags & 0xFE != 0 {
        return Err(clause::CONNACK_FLAGS.malformed(version, "reserved CONNACK flags must be 0"));
    }
    let reason = reason_table::check_connack(reader.u8()?, version)?;
    if session_present && reason != ReasonCode::SUCCESS {
        return Err(
            clause::CONNACK_SESSION.protocol(version, "Session Present must be 0 when the connection is refused")
        );
    }
    let (properties, _) = properties::read(&mut reader, PropertyPlace::ConnAck)?;
    reader.finish()?;
    Ok(ConnAck { session_present, reason, properties })
}

pub(super) fn encode(connack: &ConnAck<'_>, writer: &mut PacketWriter<'_>) -> Result<(), EncodeError> {
    let has_flag = writer.version() != Version::V31;
    writer.packet(0x20, |writer| {
        writer.u8(u8::from(connack.session_present && has_flag));
        writer.u8(connack.reason.0);
        writer.properties(connack.properties)
    })
}
