//! Parses `-D PACKET PROPERTY VALUE`: MQTT 5.0 properties, named as in mosquitto_pub.

use std::{ffi::OsString, os::unix::ffi::OsStrExt, str::FromStr};

use primer_diagnostic::Diagnostic;
use primer_mqtt::codec::properties::{PropertiesBuf, Property};

const KNOWN: &str = "supported properties are content-type, correlation-data, message-expiry-interval, \
                     payload-format-indicator and response-topic (publish, will); will-delay-interval (will); \
                     receive-maximum and maximum-packet-size (connect); subscription-identifier (subscribe); and \
                     user-property NAME VALUE (all four)";

/// Properties for each packet.
#[derive(Debug, Default)]
pub(crate) struct PacketProperties {
    pub(crate) connect: PropertiesBuf,
    pub(crate) publish: PropertiesBuf,
    pub(crate) subscribe: PropertiesBuf,
    pub(crate) will: PropertiesBuf,
}

impl PacketProperties {
    /// Parses the arguments of all `-D` options.
    pub(crate) fn read(words: &[OsString]) -> Result<Self, Diagnostic> {
        let mut all = Self::default();
        let mut words = words.iter();
        while let Some(packet) = words.next() {
            let mut next =
                || words.next().ok_or("`-D` requires PACKET PROPERTY VALUE, or PACKET user-property NAME VALUE");
            let name = next()?.to_string_lossy();
            let value = next()?;
            let packet = packet.to_string_lossy();
            let property = match (&*packet, &*name) {
                (_, "user-property") => Property::UserProperty(text(value)?, text(next()?)?),
                ("publish" | "will", "content-type") => Property::ContentType(text(value)?),
                ("publish" | "will", "correlation-data") => Property::CorrelationData(value.as_bytes()),
                ("publish" | "will", "message-expiry-interval") => Property::MessageExpiry(number(value)?),
                ("publish" | "will", "payload-format-indicator") => Property::PayloadFormat(number(value)?),
                ("publish" | "will", "response-topic") => Property::ResponseTopic(text(value)?),
                ("will", "will-delay-interval") => Property::WillDelay(number(value)?),
                ("connect", "receive-maximum") => Property::ReceiveMaximum(number(value)?),
                ("connect", "maximum-packet-size") => Property::MaximumPacketSize(number(value)?),
                ("subscribe", "subscription-identifier") => Property::SubscriptionId(number(value)?),
                _ => {
                    let error = Diagnostic::new(format!("unsupported `-D` property {name:?} for packet {packet:?}"));
                    return Err(error.with_hint(KNOWN));
                }
            };
            let packet_properties = match &*packet {
                "connect" => &mut all.connect,
                "publish" => &mut all.publish,
                "subscribe" => &mut all.subscribe,
                "will" => &mut all.will,
                _ => {
                    return Err(
                        format!("`-D` packet must be connect, publish, subscribe or will, got {packet:?}").into()
                    );
                }
            };
            if !packet_properties.push(&property) {
                return Err(format!("value of `-D {packet} {name}` is too large").into());
            }
        }
        Ok(all)
    }
}

fn text(value: &OsString) -> Result<&str, Diagnostic> {
    value.to_str().ok_or_else(|| format!("`-D` value must be valid UTF-8, got {value:?}").into())
}

fn number<N: FromStr>(value: &OsString) -> Result<N, Diagnostic> {
    text(value)?
        .parse()
        .map_err(|_| format!("`-D` value must be a number within the property's range, got {value:?}").into())
}
