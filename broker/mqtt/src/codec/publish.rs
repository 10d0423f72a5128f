//! PUBLISH (3.3), the most frequent packet.
//!
//! Decoding takes a single pass and doesn't allocate; encoding reserves once and then copies. The session checks topic
//! aliases and in-flight packet identifiers.

use super::{
    EncodeError, EndpointRole, clause,
    packet::{PacketId, Publish, QoS},
    properties::{self, PropertyPlace},
    reader::PacketReader,
    varint,
    writer::PacketWriter,
};
use crate::{ReasonCode, Version, Violation, limits};
use primer_core::topic::{self, TopicError};

const FIRST_BYTE: u8 = 0x30;
const DUP: u8 = 0x08;
const RETAIN: u8 = 0x01;
/// Encoded length of the property, including its identifier.
const TOPIC_ALIAS_BYTES: usize = 3;
const EXPIRY_BYTES: usize = 5;

/// A PUBLISH to send, split into fields that vary by receiver and bytes that are copied unchanged.
///
/// [`Self::encode`] appends nothing and [`Self::encoded_len`] returns 0 if the frame cannot be encoded: a topic over
/// 65,535 bytes, a packet over 268,435,455 bytes, QoS 1 or 2 without `packet_id`, or a subscription identifier over
/// 268,435,455.
#[derive(Debug, Clone, Copy)]
pub struct PublishFrame<'a> {
    /// Set on a retransmission; omitted with QoS 0.
    pub dup: bool,
    /// Quality of service.
    pub qos: QoS,
    /// Retain flag.
    pub retain: bool,
    /// Topic name; may be empty with a topic alias.
    pub topic: &'a str,
    /// Packet identifier; omitted with QoS 0.
    pub packet_id: Option<PacketId>,
    /// Topic alias; omitted before 5.0.
    pub topic_alias: Option<u16>,
    /// Message expiry interval in seconds; omitted before 5.0.
    pub expiry: Option<u32>,
    /// Subscription identifiers, each 1 to 268,435,455; omitted before 5.0.
    pub subscription_ids: &'a [u32],
    /// Encoded properties, copied unchanged; omitted before 5.0.
    pub forward: &'a [u8],
    /// The application message.
    pub payload: &'a [u8],
}

/// The two length fields of a PUBLISH.
#[derive(Clone, Copy)]
struct PublishLengths {
    properties: u32,
    remaining: u32,
}

impl PublishFrame<'_> {
    /// Returns the exact number of bytes that [`Self::encode`] appends.
    #[must_use]
    #[inline]
    pub fn encoded_len(&self, version: Version) -> usize {
        self.lengths(version).map_or(0, PublishLengths::total)
    }

    /// Appends the encoded packet to `out`.
    #[inline]
    pub fn encode(&self, version: Version, out: &mut Vec<u8>) {
        let (Some(lengths), Ok(topic_len)) = (self.lengths(version), u16::try_from(self.topic.len())) else {
            return;
        };
        out.reserve(lengths.total());
        self.encode_start(lengths.remaining, topic_len, out);
        out.extend_from_slice(self.topic.as_bytes());
        if let Some(packet_id) = self.packet_id
            && self.qos != QoS::AtMostOnce
        {
            out.extend_from_slice(&packet_id.get().to_be_bytes());
        }
        if version.is_v5() {
            self.encode_properties(lengths.properties, out);
        }
        out.extend_from_slice(self.payload);
    }

    /// Appends the fixed header and the topic length, in a single write for short packets.
    #[inline]
    fn encode_start(&self, remaining: u32, topic_len: u16, out: &mut Vec<u8>) {
        let [high, low] = topic_len.to_be_bytes();
        if let Ok(one_byte @ ..=0x7F) = u8::try_from(remaining) {
            out.extend_from_slice(&[self.first_byte(), one_byte, high, low]);
        } else {
            out.push(self.first_byte());
            varint::write(remaining, out);
            out.extend_from_slice(&[high, low]);
        }
    }

    fn encode_properties(&self, len: u32, out: &mut Vec<u8>) {
        varint::write(len, out);
        if let Some(alias) = self.topic_alias {
            let [high, low] = alias.to_be_bytes();
            out.extend_from_slice(&[0x23, high, low]);
        }
        if let Some(expiry) = self.expiry {
            let [a, b, c, d] = expiry.to_be_bytes();
            out.extend_from_slice(&[0x02, a, b, c, d]);
        }
        for &id in self.subscription_ids {
            out.push(0x0B);
            varint::write(id, out);
        }
        out.extend_from_slice(self.forward);
    }

    #[inline]
    fn first_byte(&self) -> u8 {
        let dup = if self.dup && self.qos != QoS::AtMostOnce { DUP } else { 0 };
        FIRST_BYTE | dup | ((self.qos as u8) << 1) | u8::from(self.retain)
    }

    #[inline]
    fn lengths(&self, version: Version) -> Option<PublishLengths> {
        if self.topic.len() > limits::FIELD_BYTES_MAX {
            return None;
        }
        let id_len = match (self.qos, self.packet_id) {
            (QoS::AtMostOnce, _) => 0,
            (_, Some(_)) => 2,
            (_, None) => return None,
        };
        let mut remaining = 2 + self.topic.len() + id_len;
        let mut properties = 0;
        if version.is_v5() {
            properties = u32::try_from(self.properties_len()?).ok().filter(|&len| len <= limits::VARINT_MAX)?;
            remaining += varint::len(properties) + usize::try_from(properties).ok()?;
        }
        let remaining = u32::try_from(remaining.checked_add(self.payload.len())?).ok()?;
        (remaining <= limits::REMAINING_LENGTH_MAX).then_some(PublishLengths { properties, remaining })
    }

    #[inline]
    fn properties_len(&self) -> Option<usize> {
        let mut len = self.forward.len();
        len += self.topic_alias.map_or(0, |_| TOPIC_ALIAS_BYTES);
        len += self.expiry.map_or(0, |_| EXPIRY_BYTES);
        for &id in self.subscription_ids {
            if id > limits::VARINT_MAX {
                return None;
            }
            len += 1 + varint::len(id);
        }
        Some(len)
    }
}

impl PublishLengths {
    #[inline]
    fn total(self) -> usize {
        // The remaining length has 28 bits, which fits in a usize on every supported target.
        1 + varint::len(self.remaining) + usize::try_from(self.remaining).unwrap_or(usize::MAX - 5)
    }
}

#[inline]
pub(super) fn decode(flags: u8, body: &[u8], version: Version, role: EndpointRole) -> Result<Publish<'_>, Violation> {
    let qos = match (flags >> 1) & 0x03 {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        2 => QoS::ExactlyOnce,
        _ => return Err(clause::PUBLISH_QOS.malformed(version, "PUBLISH QoS must be 0, 1 or 2, got 3")),
    };
    let mut reader = PacketReader::new(body, version);
    let topic = reader.utf8()?;
    if !topic.is_empty() || !version.is_v5() {
        topic::check_topic(topic).map_err(|error| invalid_topic_violation(error, version))?;
    }
    let packet_id = match (qos, role) {
        (QoS::AtMostOnce, _) => None,
        (_, EndpointRole::Server) => Some(reader.packet_id(clause::ID_TO_SERVER)?),
        (_, EndpointRole::Client) => Some(reader.packet_id(clause::ID_TO_CLIENT)?),
    };
    let (properties, found) = properties::read(&mut reader, PropertyPlace::publish_to(role))?;
    if topic.is_empty() && found.topic_alias.is_none() {
        return Err(clause::ALIAS_MISSING.protocol(version, "PUBLISH must have a topic name or a topic alias"));
    }
    Ok(Publish {
        dup: flags & DUP != 0,
        qos,
        retain: flags & RETAIN != 0,
        topic,
        packet_id,
        topic_alias: found.topic_alias,
        expiry: found.expiry,
        properties,
        forwards_unchanged: found.forwards_unchanged,
        payload: reader.rest(),
    })
}

#[cold]
fn invalid_topic_violation(error: TopicError, version: Version) -> Violation {
    const INVALID: ReasonCode = ReasonCode::TOPIC_NAME_INVALID;
    match error {
        TopicError::Nul => clause::NUL.malformed(version, "topic name contains a null character"),
        TopicError::Character => {
            clause::CHARACTER.malformed(version, "topic name contains a control character or Unicode noncharacter")
        }
        TopicError::Empty => clause::TOPIC_EMPTY.with(version, INVALID, "topic name must not be empty"),
        TopicError::TooLong => clause::TOPIC_LONG.with(version, INVALID, "topic name is too long"),
        _ => clause::TOPIC_WILDCARD.with(version, INVALID, "topic name must not contain wildcards"),
    }
}

pub(super) fn encode(publish: &Publish<'_>, writer: &mut PacketWriter<'_>) -> Result<(), EncodeError> {
    if publish.qos != QoS::AtMostOnce && publish.packet_id.is_none() {
        return Err(EncodeError::NoPacketId);
    }
    if publish.topic.len() > limits::FIELD_BYTES_MAX {
        return Err(EncodeError::FieldTooLong);
    }
    let frame = PublishFrame {
        dup: publish.dup,
        qos: publish.qos,
        retain: publish.retain,
        topic: publish.topic,
        packet_id: publish.packet_id,
        topic_alias: None,
        expiry: None,
        subscription_ids: &[],
        forward: publish.properties.as_bytes(),
        payload: publish.payload,
    };
    let version = writer.version();
    if frame.encoded_len(version) == 0 {
        return Err(EncodeError::PacketTooLong);
    }
    frame.encode(version, writer.out());
    Ok(())
}
