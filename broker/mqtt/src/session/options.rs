//! Server options for all connections: the limits announced in CONNACK and enforced by the session.

use crate::codec::packet::QoS;

/// The server's side of connection negotiation. The ranges come from MQTT 5.0, 3.2.2.3.
#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// Maximum number of unacknowledged QoS 1 and 2 publishes from a client, 1 to 65,535.
    pub receive_maximum: u16,
    /// Maximum number of unacknowledged QoS 1 and 2 publishes to a client, 1 to 65,535, even if the client allows more.
    pub inflight_max: u16,
    /// Maximum size in bytes of a packet from a client, including the fixed header; at most 268,435,460.
    pub packet_bytes_max: u32,
    /// Maximum number of topic aliases that a client may set, 0 to 65,535.
    pub alias_maximum: u16,
    /// Maximum number of topic aliases that the server sets for a client, 0 to 65,535, even if the client allows more.
    pub alias_out_maximum: u16,
    /// Maximum QoS of publishes from clients.
    pub qos_max: QoS,
    /// True if the server stores retained messages.
    pub retain_available: bool,
    /// Maximum time in seconds that a session outlives its connection; `u32::MAX` means no limit.
    pub session_expiry_max_s: u32,
    /// Maximum keep alive in seconds, announced to 5.0 clients; 3.x clients keep their own value. 0 leaves the keep
    /// alive up to the client, because not every client honors the server's value. If a client has disabled the keep
    /// alive, it stays disabled.
    pub keep_alive_max_s: u16,
    /// Response information for clients that request it (MQTT 5.0, 3.2.2.3.15).
    pub response_information: Option<Box<str>>,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            receive_maximum: u16::MAX,
            inflight_max: 512,
            packet_bytes_max: 1024 * 1024 * 16,
            alias_maximum: 32,
            alias_out_maximum: 32,
            qos_max: QoS::ExactlyOnce,
            retain_available: true,
            session_expiry_max_s: u32::MAX,
            keep_alive_max_s: 0,
            response_information: None,
        }
    }
}
