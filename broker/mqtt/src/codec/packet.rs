//! Control packets that borrow from the buffer holding their bytes.
//!
//! Packets returned by [`super::decode`] have passed every check that requires no session state.

use crate::{ReasonCode, Version, codec::properties::Properties};

/// A packet identifier; never zero [MQTT-2.2.1-3].
pub type PacketId = std::num::NonZeroU16;

/// Quality of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum QoS {
    /// QoS 0: the message may be lost.
    AtMostOnce = 0,
    /// QoS 1: the message may be duplicated.
    AtLeastOnce = 1,
    /// QoS 2: the message is delivered exactly once.
    ExactlyOnce = 2,
}

/// Any control packet of any version.
#[derive(Debug, Clone, PartialEq)]
pub enum Packet<'a> {
    /// CONNECT, boxed because it is large and arrives only once per connection.
    Connect(Box<Connect<'a>>),
    /// CONNACK.
    ConnAck(ConnAck<'a>),
    /// PUBLISH.
    Publish(Publish<'a>),
    /// PUBACK.
    PubAck(Ack<'a>),
    /// PUBREC.
    PubRec(Ack<'a>),
    /// PUBREL.
    PubRel(Ack<'a>),
    /// PUBCOMP.
    PubComp(Ack<'a>),
    /// SUBSCRIBE.
    Subscribe(Subscribe<'a>),
    /// SUBACK.
    SubAck(SubAck<'a>),
    /// UNSUBSCRIBE.
    Unsubscribe(Unsubscribe<'a>),
    /// UNSUBACK; `codes` is empty before MQTT 5.0.
    UnsubAck(SubAck<'a>),
    /// PINGREQ.
    PingReq,
    /// PINGRESP.
    PingResp,
    /// DISCONNECT.
    Disconnect(ReasonPacket<'a>),
    /// AUTH (MQTT 5.0).
    Auth(ReasonPacket<'a>),
}

/// CONNECT (MQTT 5.0, 3.1).
#[derive(Debug, Clone, PartialEq)]
pub struct Connect<'a> {
    /// The client's protocol version.
    pub version: Version,
    /// True if the protocol level has the bridge bit set (0x83, 0x84), which in MQTT 3.1 and 3.1.1 identifies a client
    /// that forwards another broker's messages. Always `false` in MQTT 5.0, where bridges use subscription options
    /// instead.
    pub is_bridge: bool,
    /// Clean start (5.0) or clean session (3.x).
    pub clean_start: bool,
    /// Keep alive in seconds; 0 disables it.
    pub keep_alive: u16,
    /// Client identifier; may be empty.
    pub client_id: &'a str,
    /// The will, if the will flag is set.
    pub will: Option<Will<'a>>,
    /// User name; may be empty.
    pub username: Option<&'a str>,
    /// Password, which may contain arbitrary bytes.
    pub password: Option<&'a [u8]>,
    /// Properties (empty before 5.0).
    pub properties: Properties<'a>,
}

/// The will message in a CONNECT.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Will<'a> {
    /// The will's QoS.
    pub qos: QoS,
    /// True if the server should retain the will message.
    pub retain: bool,
    /// The will's topic, which is a valid topic name.
    pub topic: &'a str,
    /// The will's payload.
    pub payload: &'a [u8],
    /// Will properties (empty before 5.0).
    pub properties: Properties<'a>,
}

/// CONNACK. Before 5.0, `reason` holds the raw return code, 0 to 5.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ConnAck<'a> {
    /// True if the server resumed an existing session.
    pub session_present: bool,
    /// Reason code (5.0) or return code (3.x).
    pub reason: ReasonCode,
    /// Properties (empty before 5.0).
    pub properties: Properties<'a>,
}

/// PUBLISH (3.3).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Publish<'a> {
    /// True on a retransmission.
    pub dup: bool,
    /// Quality of service.
    pub qos: QoS,
    /// Retain flag.
    pub retain: bool,
    /// Topic name; empty only with a topic alias (5.0).
    pub topic: &'a str,
    /// Packet identifier; `Some` for QoS 1 and 2, `None` for QoS 0.
    pub packet_id: Option<PacketId>,
    /// The topic alias, 1 to 65,535.
    pub topic_alias: Option<u16>,
    /// Message expiry interval in seconds.
    pub expiry: Option<u32>,
    /// All properties, including the topic alias and the expiry (empty before 5.0).
    pub properties: Properties<'a>,
    /// True if `properties` only holds properties that a server forwards unchanged: payload format, content type,
    /// response topic, correlation data and user properties. The bytes can then be copied as is.
    pub forwards_unchanged: bool,
    /// The application message.
    pub payload: &'a [u8],
}

/// PUBACK, PUBREC, PUBREL, PUBCOMP (3.4 to 3.7).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Ack<'a> {
    /// Packet identifier of the acknowledged delivery.
    pub packet_id: PacketId,
    /// Reason code; `SUCCESS` if the packet has none.
    pub reason: ReasonCode,
    /// Properties (empty before 5.0).
    pub properties: Properties<'a>,
}

/// SUBSCRIBE (3.8).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Subscribe<'a> {
    /// Packet identifier, echoed in SUBACK.
    pub packet_id: PacketId,
    /// Subscription identifier, 1 to 268,435,455.
    pub subscription_id: Option<u32>,
    /// Properties (empty before 5.0).
    pub properties: Properties<'a>,
    /// Topic filters, at least one.
    pub filters: Filters<'a>,
}

/// UNSUBSCRIBE (3.10).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Unsubscribe<'a> {
    /// Packet identifier, echoed in UNSUBACK.
    pub packet_id: PacketId,
    /// Properties (empty before 5.0).
    pub properties: Properties<'a>,
    /// Topic filters, at least one, each with the default options.
    pub filters: Filters<'a>,
}

/// SUBACK and UNSUBACK (3.9, 3.11).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SubAck<'a> {
    /// Packet identifier of the request.
    pub packet_id: PacketId,
    /// Properties (empty before 5.0).
    pub properties: Properties<'a>,
    /// Reason codes, one per filter, in request order.
    pub codes: &'a [u8],
}

/// DISCONNECT and AUTH (3.14, 3.15).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ReasonPacket<'a> {
    /// Reason code; `SUCCESS` if the packet has none.
    pub reason: ReasonCode,
    /// Properties (empty before 5.0).
    pub properties: Properties<'a>,
}

/// Subscription options in SUBSCRIBE (3.8.3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscribeOptions {
    /// Maximum QoS for messages delivered on this subscription.
    pub qos: QoS,
    /// True if the client does not receive its own messages.
    pub no_local: bool,
    /// True if forwarded messages keep the retain flag that they were published with.
    pub retain_as_published: bool,
    /// When the server sends retained messages.
    pub retain_handling: RetainHandling,
}

/// When the server sends retained messages for a subscription (3.8.3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RetainHandling {
    /// On every SUBSCRIBE.
    Always = 0,
    /// Only if the subscription is new.
    IfNew = 1,
    /// Never on SUBSCRIBE.
    Never = 2,
}

impl SubscribeOptions {
    /// Returns the options for an MQTT 3.1.1 subscription, which only has a QoS.
    #[must_use]
    pub const fn from_qos(qos: QoS) -> Self {
        Self { qos, no_local: false, retain_as_published: false, retain_handling: RetainHandling::Always }
    }
}

/// The validated filters of a SUBSCRIBE or UNSUBSCRIBE, still in encoded form.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Filters<'a> {
    /// The packet's validated payload.
    pub(crate) bytes: &'a [u8],
    /// True if an options byte follows each filter (SUBSCRIBE).
    pub(crate) with_options: bool,
    /// Number of filters, at least 1.
    pub(crate) count: u16,
}
