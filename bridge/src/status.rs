//! Bridge status types returned by the commands.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// State of a bridge on a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Phase {
    /// The last connection attempt failed, and the bridge is waiting to retry.
    Disconnected,
    /// The bridge is opening a connection.
    #[default]
    Connecting,
    /// The remote accepted the connection and acknowledged the subscriptions.
    Connected,
    /// A lazy bridge is waiting for messages.
    Idle,
    /// The bridge was paused by an operator. Messages are still queued in the outbox.
    Paused,
    /// The bridge is running on another cluster node.
    Standby,
    /// The bridge is disabled in its definition.
    Disabled,
}

impl Phase {
    /// Returns the name, as in JSON.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// State and statistics of a bridge.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BridgeStatus {
    /// Name of the bridge.
    pub name: String,
    /// State on the node that runs the bridge, or on the requested node.
    pub state: Phase,
    /// Whether the bridge is connected on any node.
    pub is_connected: bool,
    /// Node that runs the bridge. Not set outside a cluster.
    pub node: Option<String>,
    /// True if the bridge is defined in a configuration file, false if it was created by a command.
    pub is_configured: bool,
    /// Current or most recently tried address.
    pub address: String,
    /// Client ID used on the remote.
    pub client_id: String,
    /// Time since the bridge last connected or disconnected, in milliseconds.
    pub since_ms: u64,
    /// Error that ended the last connection or connection attempt.
    pub error: Option<String>,
    /// Time until the next attempt, in milliseconds.
    pub retry_in_ms: Option<u64>,
    /// MQTT version of the connection.
    pub version: Option<String>,
    /// Maximum number of unacknowledged messages.
    pub window: usize,
    /// Number of unacknowledged messages.
    pub in_flight: usize,
    /// Recent acknowledgement latency, in milliseconds.
    pub ack_ms: Option<f64>,
    /// Number of messages in all lanes.
    pub backlog: usize,
    /// Size of the backlog in bytes, as counted against the lane limits.
    pub backlog_bytes: u64,
    /// Age of the oldest message, in milliseconds.
    pub oldest_ms: Option<u64>,
    /// Messages added to the outbox per second.
    pub in_rate: f64,
    /// Messages acknowledged by the remote per second.
    pub out_rate: f64,
    /// Estimated time until the outbox is empty, in milliseconds. Only set while the outbox is shrinking.
    pub drain_ms: Option<u64>,
    /// Estimated time until a lane is full, in milliseconds. Only set while a lane is growing.
    pub full_ms: Option<u64>,
    /// Lanes, highest priority first.
    pub lanes: Vec<LaneStatus>,
    /// Counters since the nodes started.
    pub counters: BridgeCounters,
    /// Problems that do not close the connection, such as a rejected subscription.
    pub problems: Vec<String>,
}

/// Statistics of a lane.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LaneStatus {
    /// Name of the queue.
    pub queue: String,
    /// Priority, 0 to 9.
    pub priority: u8,
    /// Number of messages.
    pub messages: usize,
    /// Total size of the messages, in bytes.
    pub bytes: u64,
    /// High watermark in bytes. Not set if the lane is limited only by the disk.
    pub max_bytes: Option<u64>,
    /// Number of messages dropped or rejected because the lane or the disk was full.
    pub dropped: u64,
    /// If messages were dropped in the last minute, the limit that was reached and the most affected user.
    pub last_trim: Option<String>,
    /// Number of messages that expired.
    pub expired: u64,
    /// Number of messages in the lane's dead-letter queue.
    pub dead_letters: usize,
}

/// Counters of a bridge.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BridgeCounters {
    /// Connections opened.
    pub connects: u64,
    /// Messages sent, including retries.
    pub sent: u64,
    /// Messages acknowledged by the remote or sent at QoS 0.
    pub acknowledged: u64,
    /// Messages returned to the outbox to be retried.
    pub again: u64,
    /// Messages received from the remote.
    pub received: u64,
    /// Messages dropped because they had already passed through the receiving broker.
    pub looped: u64,
    /// Incoming messages dropped because they had already arrived by another path.
    pub seen: u64,
    /// Incoming messages dropped because they looped through brokers that strip the `primer-via` property.
    pub ring: u64,
    /// Incoming messages that were echoes of messages sent by this bridge.
    pub echo: u64,
    /// Retained messages received on subscribing that matched the local retained message.
    pub unchanged: u64,
    /// Incoming messages that matched no mapping.
    pub unwanted: u64,
    /// Retained messages on QoS 0 mappings that were not sent because a newer one replaced them during an outage.
    #[serde(default)]
    pub superseded: u64,
    /// Messages not sent because the ACL denies the bridge access to the topic.
    pub denied: u64,
    /// Rejections by the remote, by reason.
    pub refused: BTreeMap<String, u64>,
    /// Incoming messages rejected by this broker, by reason.
    pub refused_here: BTreeMap<String, u64>,
    /// Total time that messages were delayed by the rate limit, in seconds.
    pub held_s: f64,
}

/// One step of a connection test.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TrialStep {
    /// Address that was tried.
    pub address: String,
    /// Whether the step succeeded.
    pub is_ok: bool,
    /// Description of the result.
    pub text: String,
}
