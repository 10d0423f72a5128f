//! Connection negotiation: derives the terms from CONNECT, and CONNACK from the terms.
//!
//! This module applies the specification and the server's options. The caller authenticates the
//! client and looks up the session.

use super::options::ServerOptions;
use crate::{
    ReasonCode, Version,
    codec::{
        self,
        packet::{ConnAck, Connect, Packet, QoS},
        properties::{Properties, PropertiesBuf, Property},
    },
};

/// Session expiry value meaning that the session never expires.
pub const SESSION_NEVER_EXPIRES: u32 = u32::MAX;

/// The terms negotiated for one connection, from CONNECT and the server's options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionTerms {
    /// The protocol version.
    pub version: Version,
    /// True if the client identifies itself as a bridge ([`Connect::is_bridge`]).
    pub is_bridge: bool,
    /// True if any existing session must be discarded.
    pub clean_start: bool,
    /// How many seconds the session outlives the connection; [`SESSION_NEVER_EXPIRES`] means no limit.
    pub session_expiry_s: u32,
    /// Maximum number of seconds between two packets from the client; 0 means no limit.
    pub keep_alive_s: u16,
    /// Maximum number of unacknowledged publishes to the client: its Receive Maximum, capped by the server's options.
    pub window: u16,
    /// The client's maximum packet size in bytes.
    pub packet_bytes_max: u32,
    /// Maximum number of topic aliases that the server may set.
    pub alias_out_maximum: u16,
    /// True if the client accepts reason strings and user properties in every packet.
    pub problem_information: bool,
    /// True if the client requested response information.
    pub wants_response_information: bool,
    /// True if the client sent no client identifier, so the server must assign one and announce it in CONNACK (5.0).
    pub assign_client_id: bool,
    /// The enhanced authentication method, if any.
    pub authentication_method: Option<Box<str>>,
    /// True if CONNECT requested a session that ends with the connection.
    pub(super) asked_for_no_expiry: bool,
    /// True if the server shortened the session expiry requested by the client.
    pub(super) shortened_expiry: bool,
    pub(super) server_keep_alive: bool,
}

impl ConnectionTerms {
    /// Forces a clean session that ends with the connection, regardless of what the client requested.
    pub const fn end_with_connection(&mut self) {
        self.shortened_expiry |= self.session_expiry_s > 0;
        self.clean_start = true;
        self.session_expiry_s = 0;
        self.asked_for_no_expiry = true;
    }

    /// Derives the terms from a CONNECT.
    ///
    /// # Errors
    /// Returns the CONNACK reason code to reject the connection with, and a message for the log.
    pub fn negotiate(connect: &Connect<'_>, options: &ServerOptions) -> Result<Self, (ReasonCode, &'static str)> {
        let v5 = connect.version.is_v5();
        let properties = connect.properties;
        if connect.client_id.is_empty() && !v5 {
            if connect.version == Version::V31 {
                return Err((ReasonCode::CLIENT_IDENTIFIER_NOT_VALID, "MQTT 3.1 requires a client ID"));
            }
            if !connect.clean_start {
                let why = "an empty client ID requires a clean session [MQTT-3.1.3-8]";
                return Err((ReasonCode::CLIENT_IDENTIFIER_NOT_VALID, why));
            }
        }
        if let Some(will) = &connect.will {
            if will.qos > options.qos_max {
                return Err((
                    ReasonCode::QOS_NOT_SUPPORTED,
                    "will QoS exceeds the server's Maximum QoS [MQTT-3.2.2-12]",
                ));
            }
            if will.retain && !options.retain_available {
                return Err((
                    ReasonCode::RETAIN_NOT_SUPPORTED,
                    "retained will messages are not supported [MQTT-3.2.2-13]",
                ));
            }
        }
        let wanted_expiry = match (v5, connect.clean_start) {
            (true, _) => properties.session_expiry().unwrap_or(0),
            (false, true) => 0,
            (false, false) => SESSION_NEVER_EXPIRES,
        };
        let session_expiry_s = wanted_expiry.min(options.session_expiry_max_s);
        let capped = options.keep_alive_max_s > 0 && connect.keep_alive > options.keep_alive_max_s;
        let server_keep_alive = v5 && capped; // a 3.x client cannot receive another value, so its own value stays
        Ok(Self {
            version: connect.version,
            is_bridge: connect.is_bridge,
            clean_start: connect.clean_start,
            session_expiry_s,
            keep_alive_s: if server_keep_alive { options.keep_alive_max_s } else { connect.keep_alive },
            window: properties.receive_maximum().unwrap_or(u16::MAX).min(options.inflight_max),
            packet_bytes_max: properties.maximum_packet_size().unwrap_or(u32::MAX),
            alias_out_maximum: properties.topic_alias_maximum().unwrap_or(0).min(options.alias_out_maximum),
            problem_information: properties.request_problem_information().unwrap_or(true),
            wants_response_information: properties.request_response_information().unwrap_or(false),
            assign_client_id: connect.client_id.is_empty(),
            authentication_method: properties.authentication_method().map(Into::into),
            asked_for_no_expiry: wanted_expiry == 0,
            shortened_expiry: session_expiry_s != wanted_expiry,
            server_keep_alive,
        })
    }
}

/// Token for opening a session. [`accept`](super::Session::accept) requires it wrapped in a `Committed`.
#[derive(Debug)]
pub struct OpenToken {
    /// True if the client is resuming an earlier session.
    pub session_present: bool,
}

/// CONNACK values that are not part of the terms.
#[derive(Debug, Default, Clone, Copy)]
pub struct ConnAckOptions<'a> {
    /// Client identifier assigned by the server.
    pub assigned_client_id: Option<&'a str>,
    /// Final data of the enhanced authentication exchange.
    pub authentication_data: Option<&'a [u8]>,
    /// Name and value of a user property.
    pub user_property: Option<(&'a str, &'a str)>,
}

/// Writes a CONNACK that rejects the connection, using the closest return code before 5.0. Omits the reason string if
/// the packet would exceed the client's maximum packet size [MQTT-3.2.2-19].
pub fn refuse_connect(version: Version, reason: ReasonCode, why: &str, packet_bytes_max: u32, out: &mut Vec<u8>) {
    let start = out.len();
    let mut properties = PropertiesBuf::new();
    let reason = if version.is_v5() {
        if !why.is_empty() {
            properties.push(&Property::ReasonString(why));
        }
        reason
    } else {
        ReasonCode(reason.to_v3_connack())
    };
    for properties in [properties.as_properties(), Properties::EMPTY] {
        out.truncate(start);
        write(&Packet::ConnAck(ConnAck { session_present: false, reason, properties }), version, out);
        if out.len() - start <= packet_bytes_max as usize {
            return;
        }
    }
    out.truncate(start); // even the reason code does not fit: the server only closes the connection
}

/// Encodes a packet built by this crate. A packet that cannot be encoded is omitted; the only possible cause is a
/// string longer than 65,535 bytes.
pub(super) fn write(packet: &Packet<'_>, version: Version, out: &mut Vec<u8>) {
    let encoded = codec::encode(packet, version, out);
    debug_assert!(encoded.is_ok(), "failed to encode {packet:?}: {encoded:?}");
}

pub(super) fn announce(
    terms: &ConnectionTerms,
    options: &ServerOptions,
    greeting: ConnAckOptions<'_>,
) -> PropertiesBuf {
    let mut buf = PropertiesBuf::new();
    if terms.shortened_expiry {
        buf.push(&Property::SessionExpiry(terms.session_expiry_s));
    }
    if options.receive_maximum < u16::MAX {
        buf.push(&Property::ReceiveMaximum(options.receive_maximum));
    }
    if options.qos_max < QoS::ExactlyOnce {
        buf.push(&Property::MaximumQos(options.qos_max as u8));
    }
    if !options.retain_available {
        buf.push(&Property::RetainAvailable(false));
    }
    if options.packet_bytes_max <= crate::limits::REMAINING_LENGTH_MAX {
        buf.push(&Property::MaximumPacketSize(options.packet_bytes_max));
    }
    if let Some(id) = greeting.assigned_client_id {
        buf.push(&Property::AssignedClientId(id));
    }
    if options.alias_maximum > 0 {
        buf.push(&Property::TopicAliasMaximum(options.alias_maximum));
    }
    if terms.server_keep_alive {
        buf.push(&Property::ServerKeepAlive(terms.keep_alive_s));
    }
    if let Some(text) = options.response_information.as_deref().filter(|_| terms.wants_response_information) {
        buf.push(&Property::ResponseInformation(text));
    }
    if let Some((name, value)) = greeting.user_property {
        buf.push(&Property::UserProperty(name, value));
    }
    if let Some(method) = &terms.authentication_method {
        buf.push(&Property::AuthenticationMethod(method));
        if let Some(data) = greeting.authentication_data {
            buf.push(&Property::AuthenticationData(data));
        }
    }
    buf
}
