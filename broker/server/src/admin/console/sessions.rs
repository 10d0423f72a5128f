//! Sessions, their subscriptions and their messages, as a frontend sees them.

use std::sync::Arc;

use primer_core::message::Message;
use primer_diagnostic::{Diagnostic, Hint};
use primer_mqtt::codec::packet::{QoS, SubscribeOptions};

use crate::access::Identity;

/// Session, with its last connection to the node. Times are in milliseconds since 1970.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SessionInfo {
    /// Number of the session. Later sessions have higher numbers.
    pub number: u64,
    /// Client identifier.
    pub id: Arc<str>,
    /// Last client.
    pub identity: Option<Arc<Identity>>,
    /// Name of the leader, for a session of another node.
    pub leader: Option<String>,
    /// True while the client is connected, at any node.
    pub is_connected: bool,
    /// True if the session is on the disk.
    pub is_durable: bool,
    /// True if other nodes hold the session, and this node only passes messages on to them.
    pub is_stub: bool,
    /// Beginning of the connection.
    pub connected_unix_ms: Option<u64>,
    /// End of the connection.
    pub disconnected_unix_ms: Option<u64>,
    /// Protocol level: 3, 4 or 5.
    pub level: Option<u8>,
    /// Keep alive.
    pub keep_alive_s: Option<u16>,
    /// Clean Start flag.
    pub clean_start: bool,
    /// Session expiry.
    pub expiry_s: u32,
    /// Number of subscriptions.
    pub subscriptions: usize,
    /// Unsent messages.
    pub waiting: usize,
    /// Sent messages without an acknowledgement.
    pub in_flight: usize,
    /// Maximum of `in_flight`.
    pub window: usize,
    /// Messages from the client.
    pub received: u64,
    /// Messages to the client. Wraps.
    pub sent: u32,
    /// Dropped messages for the client. Wraps.
    pub dropped: u32,
}

/// Subscription of a session.
#[derive(Debug, Clone, Copy)]
pub struct SubscriptionInfo<'s> {
    /// Client identifier.
    pub client: &'s str,
    /// Filter, with a share prefix if any.
    pub filter: &'s str,
    /// Options.
    pub options: SubscribeOptions,
}

/// Message in a session.
#[derive(Debug)]
pub struct SessionMessage {
    /// Position in the session.
    pub position: u64,
    /// QoS of the delivery.
    pub qos: QoS,
    /// Content.
    pub message: Message,
}

/// Error of a request about a session.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The session does not exist.
    #[error("session not found on this node")]
    Unknown,
    /// Only the leader can change the session.
    #[error("session is owned by node {0:?}")]
    Elsewhere(String),
    /// The change is not possible.
    #[error("{0}")]
    Refused(Diagnostic),
}

impl Hint for SessionError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Unknown => None,
            Self::Elsewhere(node) => Some(format!("send the request to node {node:?}")),
            Self::Refused(error) => error.hint.clone(),
        }
    }
}
