//! Sessions, their subscriptions and their messages, as a frontend sees them.

use std::sync::Arc;

use primer::frontend::command::CommandError;
use primer_core::message::Message;
use primer_diagnostic::{Diagnostic, Hint};
use primer_mqtt::codec::packet::{QoS, SubscribeOptions};

use crate::access::Identity;

/// A session and its most recent connection to this node. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SessionInfo {
    /// Sequence number of the session. Later sessions have higher numbers.
    pub number: u64,
    /// Client identifier.
    pub id: Arc<str>,
    /// Identity of the most recent client.
    pub identity: Option<Arc<Identity>>,
    /// Name of the leader, if the session belongs to another node.
    pub leader: Option<String>,
    /// True while the client is connected to any node.
    pub is_connected: bool,
    /// True if the session is stored on disk.
    pub is_durable: bool,
    /// True if other nodes hold the session and this node only forwards messages to them.
    pub is_stub: bool,
    /// When the connection was established.
    pub connected_unix_ms: Option<u64>,
    /// When the connection ended.
    pub disconnected_unix_ms: Option<u64>,
    /// Protocol level: 3, 4 or 5.
    pub level: Option<u8>,
    /// Keep alive in seconds.
    pub keep_alive_s: Option<u16>,
    /// The connection's Clean Start flag.
    pub clean_start: bool,
    /// Session expiry interval in seconds.
    pub expiry_s: u32,
    /// Number of subscriptions.
    pub subscriptions: usize,
    /// Number of messages not yet sent.
    pub waiting: usize,
    /// Number of messages sent but not yet acknowledged.
    pub in_flight: usize,
    /// Upper limit for `in_flight`.
    pub window: usize,
    /// Number of messages received from the client.
    pub received: u64,
    /// Number of messages sent to the client. Wraps on overflow.
    pub sent: u32,
    /// Number of messages for the client that were dropped. Wraps on overflow.
    pub dropped: u32,
}

/// One of a session's subscriptions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SubscriptionInfo<'s> {
    /// Client identifier.
    pub(crate) client: &'s str,
    /// Topic filter, including any share prefix.
    pub(crate) filter: &'s str,
    /// The subscription's QoS and flags.
    pub(crate) options: SubscribeOptions,
}

/// A message queued in a session.
#[derive(Debug)]
pub(crate) struct SessionMessage {
    /// Position in the session's queue.
    pub(crate) position: u64,
    /// QoS at which the message is delivered.
    pub(crate) qos: QoS,
    /// The message itself.
    pub(crate) message: Message,
    /// True if the message is leased from a queue or a log.
    pub(crate) is_leased: bool,
}

/// An error from a session request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The session does not exist.
    #[error("session not found on this node")]
    Unknown,
    /// Only the session's leader, named here, can modify it.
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

impl From<SessionError> for CommandError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Unknown => Self::not_found(error),
            SessionError::Elsewhere(_) | SessionError::Refused(_) => Self::invalid(error),
        }
    }
}
