//! Formats packets as human-readable lines. Passwords and authentication data are never included.

use std::fmt::Write;

use primer_core::address::{CONTROL, PROVISION_REQUEST, PROVISION_RESPONSE};
use primer_mqtt::{
    ReasonCode,
    codec::{
        self, DecodeOptions, Decoded,
        packet::{Packet, Publish},
    },
};

use super::model::cut;
use crate::limits::SHOWN_BYTES_MAX;

/// Maximum number of filters, reason codes or properties in a line.
const ITEMS_MAX: usize = 4;

/// Returns the complete packets at the beginning of `bytes`.
pub(crate) fn all<'b>(mut bytes: &'b [u8], rules: &DecodeOptions) -> impl Iterator<Item = Packet<'b>> {
    std::iter::from_fn(move || {
        let Ok(Decoded::Packet { packet, len }) = codec::decode(bytes, rules) else { return None };
        bytes = bytes.get(len..)?;
        Some(packet)
    })
}

pub(crate) fn line(packet: &Packet<'_>) -> String {
    let codes = |codes: &[u8]| {
        list(codes.iter().map(|code| if *code < 3 { format!("QoS {code}") } else { ReasonCode(*code).to_string() }))
    };
    let (name, ack) = match packet {
        Packet::PubAck(ack) => ("PUBACK", ack),
        Packet::PubRec(ack) => ("PUBREC", ack),
        Packet::PubRel(ack) => ("PUBREL", ack),
        Packet::PubComp(ack) => ("PUBCOMP", ack),
        Packet::Publish(publish) => return format_publish(publish),
        Packet::Connect(_) => return "CONNECT".to_owned(),
        Packet::ConnAck(ack) => {
            return format!("CONNACK, {} session", if ack.session_present { "resumed" } else { "new" });
        }
        Packet::Subscribe(one) => {
            let filters =
                one.filters.iter().map(|(filter, options)| format!("{} QoS {}", cut(filter), options.qos as u8));
            return format!("SUBSCRIBE #{} {}", one.packet_id.get(), list(filters));
        }
        Packet::Unsubscribe(one) => {
            return format!(
                "UNSUBSCRIBE #{} {}",
                one.packet_id.get(),
                list(one.filters.iter().map(|(filter, _)| cut(filter).to_owned()))
            );
        }
        Packet::SubAck(ack) => return format!("SUBACK #{} {}", ack.packet_id.get(), codes(ack.codes)),
        Packet::UnsubAck(ack) => return format!("UNSUBACK #{}", ack.packet_id.get()),
        Packet::PingReq => return "PINGREQ".to_owned(),
        Packet::PingResp => return "PINGRESP".to_owned(),
        Packet::Disconnect(outcome) => return format!("DISCONNECT {}", outcome.reason),
        Packet::Auth(outcome) => return format!("AUTH {}", outcome.reason),
    };
    format!("{name} #{} {}", ack.packet_id.get(), ack.reason)
}

fn format_publish(publish: &Publish<'_>) -> String {
    let id = publish.packet_id.map_or_else(String::new, |id| format!(" #{}", id.get()));
    let mut line = format!("PUBLISH{id} {} QoS {}", cut(publish.topic), publish.qos as u8);
    for (is_set, flag) in [(publish.retain, ", retained"), (publish.dup, ", duplicate")] {
        line.push_str(if is_set { flag } else { "" });
    }
    if !publish.properties.is_empty() {
        let _ = write!(
            line,
            ", {}",
            list(publish.properties.iter().map(|property| cut(&format!("{property:?}")).to_owned()))
        );
    }
    format!("{line}, {}", payload(publish.topic, publish.payload))
}

/// Returns a payload's size and a preview. Commands, claims and their responses get no preview, because they can
/// contain secrets.
pub(crate) fn payload(topic: &str, payload: &[u8]) -> String {
    let len = payload.len();
    let head = payload.get(..SHOWN_BYTES_MAX).unwrap_or(payload);
    match std::str::from_utf8(head) {
        _ if len == 0
            || payload.starts_with(br#"{"responses":"#)
            || topic.contains(CONTROL) // also behind `$delayed/`
            || [PROVISION_REQUEST, PROVISION_RESPONSE].contains(&topic) =>
        {
            format!("{len} bytes")
        }
        Err(error) if error.error_len().is_some() || len == head.len() => {
            format!("{len} bytes: {:02x?}", head.get(..32).unwrap_or(head))
        }
        _ => format!("{len} bytes: {}", String::from_utf8_lossy(head)),
    }
}

/// Joins the first few items with commas, and adds an ellipsis if there are more.
pub fn list(mut items: impl Iterator<Item = String>) -> String {
    let first = items.by_ref().take(ITEMS_MAX).collect::<Vec<_>>().join(", ");
    if items.next().is_some() { first + ", ..." } else { first }
}
