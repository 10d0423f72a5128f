//! MQTT 5.0 properties (2.2.2): a validated block of bytes with getters, and a builder.
//!
//! [`Properties`] keeps the encoded bytes and each getter scans them, since packets have few properties and most are
//! read only once. Per-packet rules (which properties, and how often) are in `allowed`; per-property rules are in
//! `property`.

mod allowed;
mod buf;
mod property;

use std::fmt;

use crate::{Version, Violation, codec::reader::PacketReader};

pub(super) use allowed::{PropertyPlace, read};
pub use buf::PropertiesBuf;
pub use property::Property;
use property::{ForwardableIter, Iter, id, skip};

/// Properties of one packet, without the length prefix. Blocks returned by [`super::decode`] are well formed and hold
/// only properties allowed in their packet, repeated only where allowed.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Properties<'a> {
    bytes: &'a [u8],
}

impl<'a> Properties<'a> {
    /// No properties.
    pub const EMPTY: Self = Self { bytes: &[] };

    /// Returns the properties of a stored message, which are the concatenated items of
    /// [`forwardable`](Self::forwardable).
    ///
    /// # Errors
    /// The bytes are malformed, or hold properties not allowed in PUBLISH.
    pub fn from_stored(bytes: &'a [u8]) -> Result<Self, Violation> {
        allowed::check(bytes, PropertyPlace::PublishToServer).map(|_| Self { bytes })
    }

    /// Returns the encoded identifiers and values.
    #[must_use]
    pub const fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Returns true if there are no properties.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns all properties in their order.
    pub fn iter(self) -> impl Iterator<Item = Property<'a>> {
        Iter::new(self.bytes)
    }

    /// Returns the encoded bytes, identifier and value, of each property that a server forwards with a message, in
    /// their order: payload format, content type, response topic, correlation data and user properties.
    pub fn forwardable(self) -> impl Iterator<Item = &'a [u8]> {
        ForwardableIter::new(self.bytes)
    }
}

macro_rules! getters {
    ($($name:ident: $variant:ident, $id:ident, $type:ty, $doc:literal;)*) => {
        impl<'a> Properties<'a> {
            $(#[doc = $doc]
            #[must_use]
            pub fn $name(self) -> Option<$type> {
                match self.find(id::$id)? {
                    Property::$variant(value) => Some(value),
                    _ => None,
                }
            })*
        }
    };
}

getters! {
    payload_format: PayloadFormat, PAYLOAD_FORMAT, u8, "Payload format indicator: 0 for bytes, 1 for UTF-8.";
    message_expiry: MessageExpiry, MESSAGE_EXPIRY, u32, "Message expiry interval in seconds.";
    content_type: ContentType, CONTENT_TYPE, &'a str, "Content type.";
    response_topic: ResponseTopic, RESPONSE_TOPIC, &'a str, "Response topic, a topic name.";
    correlation_data: CorrelationData, CORRELATION_DATA, &'a [u8], "Correlation data.";
    session_expiry: SessionExpiry, SESSION_EXPIRY, u32, "Session expiry interval in seconds; `u32::MAX` is for ever.";
    assigned_client_id: AssignedClientId, ASSIGNED_CLIENT_ID, &'a str, "The client identifier that the server chose.";
    server_keep_alive: ServerKeepAlive, SERVER_KEEP_ALIVE, u16, "The keep alive in seconds that the server chose.";
    authentication_method: AuthenticationMethod, AUTHENTICATION_METHOD, &'a str, "Authentication method.";
    authentication_data: AuthenticationData, AUTHENTICATION_DATA, &'a [u8], "Authentication data.";
    request_problem_information: RequestProblemInformation, REQUEST_PROBLEM_INFORMATION, bool,
        "Whether reason strings and user properties are wanted with failures.";
    will_delay: WillDelay, WILL_DELAY, u32, "Will delay interval in seconds.";
    request_response_information: RequestResponseInformation, REQUEST_RESPONSE_INFORMATION, bool,
        "Whether response information is wanted in CONNACK.";
    response_information: ResponseInformation, RESPONSE_INFORMATION, &'a str, "Basis of response topics.";
    server_reference: ServerReference, SERVER_REFERENCE, &'a str, "Another server to use.";
    reason_string: ReasonString, REASON_STRING, &'a str, "The reason, for people.";
    receive_maximum: ReceiveMaximum, RECEIVE_MAXIMUM, u16, "Receive maximum, at least 1.";
    topic_alias_maximum: TopicAliasMaximum, TOPIC_ALIAS_MAXIMUM, u16, "Topic alias maximum; 0 disables aliases.";
    topic_alias: TopicAlias, TOPIC_ALIAS, u16, "Topic alias, at least 1.";
    maximum_qos: MaximumQos, MAXIMUM_QOS, u8, "The highest QoS of the server, 0 or 1.";
    retain_available: RetainAvailable, RETAIN_AVAILABLE, bool, "Whether the server retains messages.";
    maximum_packet_size: MaximumPacketSize, MAXIMUM_PACKET_SIZE, u32, "Maximum packet size in bytes, at least 1.";
    wildcard_subscription_available: WildcardSubscriptionAvailable, WILDCARD_SUBSCRIPTION_AVAILABLE, bool,
        "Whether the server takes filters with wildcards.";
    subscription_ids_available: SubscriptionIdsAvailable, SUBSCRIPTION_IDS_AVAILABLE, bool,
        "Whether the server takes subscription identifiers.";
    shared_subscription_available: SharedSubscriptionAvailable, SHARED_SUBSCRIPTION_AVAILABLE, bool,
        "Whether the server takes shared subscriptions.";
}

/// Getters of repeatable properties. Like all getters, they scan the block once.
impl<'a> Properties<'a> {
    /// Returns all subscription identifiers. A PUBLISH to a client may have several.
    pub fn subscription_ids(self) -> impl Iterator<Item = u32> + 'a {
        self.iter().filter_map(|property| match property {
            Property::SubscriptionId(value) => Some(value),
            _ => None,
        })
    }

    /// Returns all user properties in their order, which servers must preserve [MQTT-3.3.2-18].
    pub fn user_properties(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.iter().filter_map(|property| match property {
            Property::UserProperty(name, value) => Some((name, value)),
            _ => None,
        })
    }

    fn find(self, wanted: u8) -> Option<Property<'a>> {
        let mut reader = PacketReader::new(self.bytes, Version::V5);
        loop {
            let id = reader.u8().ok()?;
            if id == wanted {
                return Property::read(id, &mut reader).ok()?;
            }
            skip(id, &mut reader)?;
        }
    }
}

impl fmt::Debug for Properties<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
