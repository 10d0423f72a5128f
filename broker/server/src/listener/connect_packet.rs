//! Parses a CONNECT, and handles the rejections that come before authentication.

use std::{borrow::Cow, sync::Arc};

use primer_core::address::SHADOW;
use primer_diagnostic::{Diagnostic, Hint};
use primer_mqtt::{
    ReasonCode, Version, Violation,
    codec::{
        self, DecodeOptions, Decoded, EndpointRole,
        packet::Packet,
        properties::{Properties, Property},
    },
    session::{ConnectionTerms, ServerOptions, refuse_connect},
};

use crate::{
    access::{Credential, without_secret},
    access_control::AccessControl,
    diagnostics::{
        incidents::{CONNECT_REFUSED, IncidentEvent},
        model::Kind,
    },
    limits::{ASSIGNED_ID_BYTES, CONNECT_BYTES_MAX},
    loops::{BrokerName, is_marked},
    session::{hub::Hub, will::SessionWill},
    transport,
};

pub(super) const NO_IDENTIFIER: &str = "failed to generate a client ID";

/// Why a connection was not given a session. The client has been notified as far as its protocol allows.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectFailure {
    #[error("connection lost: {0}")]
    Lost(std::io::Error),
    #[error("connection closed before CONNECT was complete")]
    Closed,
    #[error("{0}")]
    Violation(Violation),
    #[error("{0}")]
    NotMqtt(Diagnostic),
    #[error("{0}: {1}")]
    Refused(ReasonCode, Cow<'static, str>),
    #[error("memory limit for unauthenticated connections reached")]
    NoRoom,
    #[error("client disconnected while this node was starting or stalled")]
    Abandoned,
    #[error("session taken over by a newer connection")]
    Overtaken,
}

impl From<std::io::Error> for ConnectFailure {
    fn from(error: std::io::Error) -> Self {
        Self::Lost(error)
    }
}

impl Hint for ConnectFailure {
    fn hint(&self) -> Option<String> {
        if let Self::NotMqtt(error) = self { error.hint.clone() } else { None }
    }
}

/// Contents of a CONNECT packet, copied from the read buffer.
pub(crate) struct ConnectRequest {
    pub(super) terms: ConnectionTerms,
    /// The connection's limits, taken from a single snapshot of the options.
    pub(crate) limits: ServerOptions,
    /// Value of [`BrokerSettings::reloads`](crate::settings::BrokerSettings::reloads) before any option was read for
    /// the client.
    pub(super) reloads: u16,
    pub(crate) client_id: Arc<str>,
    pub(crate) username: Option<Arc<str>>,
    pub(super) will: Option<Box<SessionWill>>,
    /// Enhanced authentication data.
    pub(crate) data: Option<Vec<u8>>,
    pub(crate) password: Option<Vec<u8>>,
    /// Password or token, once the client is admitted.
    pub(crate) credential: Credential,
    /// This broker's name, if the client is another Primer's bridge.
    pub(super) own_name: Option<BrokerName>,
    /// True if the client offers to compress all further packets.
    pub(super) offers_deflate: bool,
    /// How many unacknowledged messages the client wants from each queue.
    pub(super) prefetch: Option<u32>,
}

/// A rejection, along with the bytes that report it to the client.
pub(super) struct RejectionResponse {
    pub(crate) bytes: Vec<u8>,
    pub(crate) refusal: ConnectFailure,
}

pub(super) fn parse_connect(hub: &Hub, buffer: &[u8]) -> Result<ConnectRequest, RejectionResponse> {
    let rules = DecodeOptions { role: EndpointRole::Server, version: None, max_packet_size: CONNECT_BYTES_MAX };
    if let Some(error) = transport::detect_other_protocol(buffer) {
        return Err(RejectionResponse { bytes: Vec::new(), refusal: ConnectFailure::NotMqtt(error) });
    }
    let connect = match codec::decode(buffer, &rules) {
        Ok(Decoded::Packet { packet: Packet::Connect(connect), .. }) => connect,
        Ok(_) => {
            let violation = Violation::protocol("MQTT-3.1.0-1", "first packet must be CONNECT");
            return Err(RejectionResponse { bytes: Vec::new(), refusal: ConnectFailure::Violation(violation) });
        }
        Err(violation) => {
            return Err(RejectionResponse {
                bytes: malformed_connect_response(&violation, buffer),
                refusal: ConnectFailure::Violation(violation),
            });
        }
    };
    let refused = |reason, why: &'static str| {
        let detail = &format!("{reason}: {why}");
        hub.diagnostics.note(&IncidentEvent {
            kind: Kind::Refusal,
            client: without_secret(connect.client_id),
            identity: None,
            topic: "",
            reason: CONNECT_REFUSED,
            detail,
            count: 1,
        });
        let mut bytes = Vec::new();
        let wants_reason = connect.properties.request_problem_information().unwrap_or(true);
        let bytes_max = connect.properties.maximum_packet_size().unwrap_or(u32::MAX);
        refuse_connect(connect.version, reason, if wants_reason { why } else { "" }, bytes_max, &mut bytes);
        RejectionResponse { bytes, refusal: ConnectFailure::Refused(reason, why.into()) }
    };
    if hub.shutdown.is_stopping() {
        return Err(refused(ReasonCode::SERVER_SHUTTING_DOWN, "broker is shutting down"));
    }
    let reloads = hub.settings.reloads();
    let limits = hub.settings.options().protocol.clone();
    let terms = ConnectionTerms::negotiate(&connect, &limits).map_err(|(reason, why)| refused(reason, why))?;
    let client_id = match connect.client_id {
        "" => assigned_id().map_err(|reason| refused(reason, NO_IDENTIFIER))?,
        given => given.into(),
    };
    let prefetch =
        parse_prefetch(connect.properties).map_err(|why| refused(ReasonCode::IMPLEMENTATION_SPECIFIC, why))?;
    Ok(ConnectRequest {
        prefetch,
        client_id,
        username: connect.username.and_then(|given| user_name(&hub.access, given)).map(Into::into),
        will: connect.will.as_ref().map(|will| Box::new(SessionWill::from_connect(will))),
        data: connect.properties.authentication_data().map(<[u8]>::to_vec),
        password: connect.password.map(<[u8]>::to_vec),
        credential: Credential::default(),
        own_name: is_marked(connect.properties).then(|| hub.loops.name(&hub.plane.node, hub.plane.clock.now_ms())),
        offers_deflate: connect.properties.user_properties().any(|property| property == primer_dial::deflate::OFFER),
        terms,
        limits,
        reloads,
    })
}

/// Returns the username. As in mosquitto, an empty one is treated as absent, because many libraries send it when the
/// option is unset.
///
/// If the broker serves twins, it strips the metrics that AWS's SDKs append to the name.
fn user_name<'n>(access: &AccessControl, given: &'n str) -> Option<&'n str> {
    let with_metrics = given.split_once("?SDK=").filter(|_| access.devices.serves(SHADOW));
    let name = with_metrics.map_or(given, |(name, _)| name);
    Some(name).filter(|name| !name.is_empty())
}

/// Parses the `primer-prefetch` user property in a CONNECT.
fn parse_prefetch(properties: Properties<'_>) -> Result<Option<u32>, &'static str> {
    let given = properties.iter().find_map(|property| match property {
        Property::UserProperty("primer-prefetch", text) => Some(text.parse().ok().filter(|number| *number > 0)),
        _ => None,
    });
    given.map(|number| number.ok_or("user property `primer-prefetch` must be a positive integer")).transpose()
}

/// Returns the response to a CONNECT that cannot be decoded. Before MQTT 5.0 there is none [MQTT-3.1.4-1], except for
/// an unknown protocol version [MQTT-3.1.2-2].
fn malformed_connect_response(violation: &Violation, buffer: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    match codec::connect_level(buffer) {
        Some(level) if violation.reason == ReasonCode::UNSUPPORTED_PROTOCOL_VERSION => {
            let version = if level > 5 { Version::V5 } else { Version::V311 };
            refuse_connect(version, violation.reason, "", u32::MAX, &mut bytes);
        }
        Some(5) => refuse_connect(Version::V5, violation.reason, violation.detail, u32::MAX, &mut bytes),
        _ => {}
    }
    bytes
}

/// Generates a unique client ID.
pub(super) fn assigned_id() -> Result<Arc<str>, ReasonCode> {
    let mut random = [0_u8; ASSIGNED_ID_BYTES];
    // Without random bytes, the ID could collide with another client's and take over its session.
    primer::frontend::system::fill_secret(&mut random).map_err(|_| ReasonCode::SERVER_UNAVAILABLE)?;
    let mut id = String::from("auto-");
    for byte in random {
        id.push_str(&format!("{byte:02x}"));
    }
    Ok(id.into())
}
