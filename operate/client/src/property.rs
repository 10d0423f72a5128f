//! `-D PACKET PROPERTY VALUE`: properties of MQTT 5.0, by the names of mosquitto_pub.

use std::{ffi::OsString, os::unix::ffi::OsStrExt, str::FromStr};

use primer_mqtt::codec::properties::{PropertiesBuf, Property};

const KNOWN: &str = "publish and will take content-type, correlation-data, message-expiry-interval, \
                     payload-format-indicator and response-topic; will takes will-delay-interval; connect takes \
                     receive-maximum and maximum-packet-size; subscribe takes subscription-identifier; all four take \
                     user-property NAME VALUE";

/// Properties for each packet.
#[derive(Debug, Default)]
pub(crate) struct PacketProperties {
    pub(crate) connect: PropertiesBuf,
    pub(crate) publish: PropertiesBuf,
    pub(crate) subscribe: PropertiesBuf,
    pub(crate) will: PropertiesBuf,
}

impl PacketProperties {
    /// Reads the words behind all `-D`.
    pub(crate) fn read(words: &[OsString]) -> Result<Self, String> {
        let mut all = Self::default();
        let mut words = words.iter();
        while let Some(packet) = words.next() {
            let mut next =
                || words.next().ok_or("-D takes a packet, a property and a value, and for user-property two");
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
                _ => return Err(format!("-D {packet} {name}: {KNOWN}")),
            };
            let of_packet = match &*packet {
                "connect" => &mut all.connect,
                "publish" => &mut all.publish,
                "subscribe" => &mut all.subscribe,
                "will" => &mut all.will,
                _ => return Err(format!("-D {packet}: {KNOWN}")),
            };
            if !of_packet.push(&property) {
                return Err(format!("-D {packet} {name}: the value is too large"));
            }
        }
        Ok(all)
    }
}

fn text(value: &OsString) -> Result<&str, String> {
    value.to_str().ok_or_else(|| format!("-D: {value:?} is not UTF-8"))
}

fn number<N: FromStr>(value: &OsString) -> Result<N, String> {
    text(value)?.parse().map_err(|_| format!("-D: {value:?} is no number in the range of the property"))
}
