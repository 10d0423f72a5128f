//! Read models of bridges, as returned by the commands.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Activity of a bridge at a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Phase {
    /// The last attempt has failed, and the next one follows after a pause.
    Disconnected,
    /// The bridge is opening a connection.
    #[default]
    Connecting,
    /// The remote has accepted the connection and has answered the subscriptions.
    Connected,
    /// A lazy bridge waits for messages.
    Idle,
    /// An operator has paused the bridge. The outbox keeps filling.
    Paused,
    /// Another node of the cluster runs the bridge.
    Standby,
    /// The definition turns the bridge off.
    Disabled,
}

impl Phase {
    /// Returns the name, as in JSON.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// State and figures of a bridge.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BridgeStatus {
    /// Name of the bridge.
    pub name: String,
    /// Activity at the node that runs the bridge, or at the one node that is wanted.
    pub state: Phase,
    /// True while the bridge is connected, at this node or at another one.
    pub is_connected: bool,
    /// Node that runs the bridge; `None` without a cluster.
    pub node: Option<String>,
    /// True if a configuration file defines the bridge, and false if a command does.
    pub is_configured: bool,
    /// Address in use, or tried last.
    pub address: String,
    /// Client identifier at the remote.
    pub client_id: String,
    /// Time since the bridge has connected or lost the connection, in milliseconds.
    pub since_ms: u64,
    /// Reason why the last attempt or the last connection has ended.
    pub error: Option<String>,
    /// Time until the next attempt, in milliseconds.
    pub retry_in_ms: Option<u64>,
    /// Version of MQTT of the connection.
    pub version: Option<String>,
    /// Maximum number of unacknowledged messages.
    pub window: usize,
    /// Number of unacknowledged messages.
    pub in_flight: usize,
    /// Recent time from a publish to the acknowledgement, in milliseconds.
    pub ack_ms: Option<f64>,
    /// Number of messages in all lanes.
    pub backlog: usize,
    /// Bytes of the backlog, as counted by the bounds.
    pub backlog_bytes: u64,
    /// Age of the oldest message, in milliseconds.
    pub oldest_ms: Option<u64>,
    /// Messages a second into the outbox.
    pub in_rate: f64,
    /// Messages a second that the remote acknowledges.
    pub out_rate: f64,
    /// Time until the outbox is empty at these rates, in milliseconds; `None` unless the outbox shrinks.
    pub drain_ms: Option<u64>,
    /// Time until the first lane is full at these rates, in milliseconds; `None` unless a lane grows.
    pub full_ms: Option<u64>,
    /// Lanes, highest priority first.
    pub lanes: Vec<LaneStatus>,
    /// Counters since the start of the nodes.
    pub counters: BridgeCounters,
    /// Faults that do not end the connection, such as a refused subscription.
    pub problems: Vec<String>,
}

/// Figures of a lane.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LaneStatus {
    /// Name of the queue.
    pub queue: String,
    /// Priority, 0 to 9.
    pub priority: u8,
    /// Number of messages.
    pub messages: usize,
    /// Bytes of the messages.
    pub bytes: u64,
    /// High watermark in bytes; `None` if only the disk bounds the lane.
    pub max_bytes: Option<u64>,
    /// Number of messages that the full lane or the full disk has dropped or refused.
    pub dropped: u64,
    /// Description of a trim within the last minute, which names the limit and the user who lost the most.
    pub last_trim: Option<String>,
    /// Number of messages dropped at the end of the time to live.
    pub expired: u64,
    /// Number of messages in the dead letters of the lane.
    pub dead_letters: usize,
}

/// Counters of a bridge, in messages unless the name says otherwise.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BridgeCounters {
    /// Connections that were opened.
    pub connects: u64,
    /// Sent, with repetitions.
    pub sent: u64,
    /// Acknowledged by the remote, or sent at QoS 0.
    pub acknowledged: u64,
    /// Sent, and returned to the outbox for another attempt.
    pub again: u64,
    /// Received from the remote.
    pub received: u64,
    /// Neither sent nor delivered, because the message has passed the receiving broker before.
    pub looped: u64,
    /// Received, and known from another path.
    pub seen: u64,
    /// Received at the end of a ring that loses marks.
    pub ring: u64,
    /// Received as the echo of a message that the bridge has sent.
    pub echo: u64,
    /// Received with a new subscription, and retained here already.
    pub unchanged: u64,
    /// Received, and matched by no mapping.
    pub unwanted: u64,
    /// Not sent, because a later retained message has replaced it during an outage, on a mapping with QoS 0.
    #[serde(default)]
    pub superseded: u64,
    /// Not sent, because the ACL denies the bridge the topic.
    pub denied: u64,
    /// Refusals by the remote, by reason.
    pub refused: BTreeMap<String, u64>,
    /// Received messages that this broker has refused, by reason.
    pub refused_here: BTreeMap<String, u64>,
    /// Seconds for which the rate limit has held messages back.
    pub held_s: f64,
}

/// One step of a trial connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TrialStep {
    /// Address that was tried.
    pub address: String,
    /// False if the step has failed.
    pub is_fine: bool,
    /// Result in words.
    pub text: String,
}
