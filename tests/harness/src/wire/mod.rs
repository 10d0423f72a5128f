//! Builds and parses raw MQTT packets. Written from the specifications, independently of Primer's codec.
//!
//! Builders return one whole packet and reject nothing: a filter containing U+0000, QoS 3, or a property from another
//! packet type is encoded as given. For any other malformed packet, [`frame`] prepends a fixed header to an arbitrary
//! body. [`parse`] reads one whole packet. It detects incorrect lengths but does not enforce protocol rules.

mod build;
mod bytes;
mod connect;
mod parse;
pub mod prop;
mod publish;

pub use self::build::{
    Ack, ack_with, auth, disconnect, disconnect_with, pingreq, pingresp, puback, pubcomp, pubrec, pubrel, subscribe,
    subscribe_with, unsubscribe, unsubscribe_with,
};
pub use self::bytes::{binary, frame, string, varint};
pub use self::connect::{Connect, Will, connect};
pub use self::parse::{Packet, packet_length, parse, try_parse};
pub use self::prop::{Prop, Value};
pub use self::publish::{Publish, publish};

/// Protocol version in a CONNECT packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Version {
    /// MQTT 3.1: `MQIsdp`, level 3.
    V31,
    /// MQTT 3.1.1: `MQTT`, level 4.
    V311,
    /// MQTT 5.0: `MQTT`, level 5.
    V5,
}

impl Version {
    /// Versions covered by the conformance tests.
    pub const BOTH: [Self; 2] = [Self::V311, Self::V5];

    /// Returns true if packets of this version carry properties and reason codes.
    #[must_use]
    pub fn is_v5(self) -> bool {
        self == Self::V5
    }

    /// Returns the protocol name for CONNECT.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::V31 => "MQIsdp",
            Self::V311 | Self::V5 => "MQTT",
        }
    }

    /// Returns the protocol level for CONNECT.
    #[must_use]
    pub fn level(self) -> u8 {
        match self {
            Self::V31 => 3,
            Self::V311 => 4,
            Self::V5 => 5,
        }
    }
}
