//! Builds a client's packets from its options and messages.

use super::{OutgoingMessage, SessionOptions};
use crate::{
    Version,
    codec::packet::{Connect, Packet, PacketId, Publish, SubscribeOptions, Will},
};

/// Builds a CONNECT packet.
#[must_use]
pub fn connect_packet(options: &SessionOptions) -> Packet<'_> {
    Packet::Connect(Box::new(Connect {
        version: options.version,
        is_bridge: false,
        clean_start: options.clean_start,
        keep_alive: options.keep_alive,
        client_id: options.client_id.as_deref().unwrap_or_default(),
        will: options.will.as_ref().map(|will| Will {
            qos: will.qos,
            retain: will.retain,
            topic: &will.topic,
            payload: &will.payload,
            properties: will.properties.as_properties(),
        }),
        username: options.username.as_deref(),
        password: options.password.as_deref(),
        properties: options.connect_properties.as_properties(),
    }))
}

/// Builds a PUBLISH packet.
#[must_use]
pub fn publish_packet(message: &OutgoingMessage, packet_id: Option<PacketId>, version: Version) -> Publish<'_> {
    let properties = message.properties.as_properties();
    Publish {
        dup: false,
        qos: message.qos,
        retain: message.retain,
        topic: &message.topic,
        packet_id,
        topic_alias: properties.topic_alias().filter(|_| version.is_v5()),
        expiry: properties.message_expiry(),
        properties,
        forwards_unchanged: false,
        payload: &message.payload,
    }
}

/// Returns the SUBSCRIBE options byte, without the QoS.
pub(super) fn options_byte(options: SubscribeOptions) -> u8 {
    (options.retain_handling as u8) << 4 | u8::from(options.retain_as_published) << 3
}

/// Converts a packet identifier, which is never 0 here.
pub(super) fn packet_id(mid: u16) -> PacketId {
    PacketId::new(mid).unwrap_or(PacketId::MIN)
}
