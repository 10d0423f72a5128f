//! Responses of `$CONTROL/broker/v1`. Rates are per second. Long names, topics and payloads are truncated.
//!
//! The records that the broker itself creates are defined in [`primer_broker::diagnostics::model`].

use std::{collections::BTreeMap, net::SocketAddr};

use primer_broker::{
    admin::view::TopicList,
    diagnostics::model::{AuditEntry, AuditKind, Finding, Incident, SampledMessage, Severity, TopicRow},
};
use serde::{Deserialize, Serialize};

/// State of a cluster, or of one node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Overview {
    /// Name of the node that handled the request.
    pub node: String,
    /// Nodes included in these statistics, sorted by name.
    pub nodes: Vec<NodeStats>,
    /// Nodes that did not respond in time.
    pub missing: Vec<String>,
    /// Uptime of the node that handled the request.
    pub uptime_ms: u64,
    /// Active alarms, most severe first.
    pub alarms: Vec<Finding>,
    /// Number of connected clients.
    pub connected: u64,
    /// Number of offline sessions.
    pub away: u64,
    /// Messages received from clients per second.
    pub in_rate: f64,
    /// Messages sent to clients per second.
    pub out_rate: f64,
    /// Messages in sessions and queues.
    pub waiting: u64,
    /// Messages dropped or rejected since startup.
    pub dropped: u64,
    /// Top clients in the requested sort order.
    pub clients: Vec<ClientRow>,
    /// Busiest flows.
    pub flows: Vec<Flow>,
    /// Longest queues.
    pub queues: Vec<QueueRow>,
    /// Storage totals of all nodes. Omitted if there is no data directory.
    pub store: Option<StoreRow>,
    /// Time of the snapshot, in Unix milliseconds.
    pub unix_ms: u64,
    /// Total number of flows, including those not listed.
    pub flow_count: u64,
}

/// Part of an [`Overview`] that a viewer wants.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OverviewSelection {
    /// Order of the clients.
    pub sort: ClientSort,
    /// Part of a name, in any case.
    pub filter: String,
    /// Maximum number of rows in each list.
    pub limit: usize,
    /// Name of one node; `None` for the cluster.
    pub node: Option<String>,
}

/// Statistics of one node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeStats {
    /// Name.
    pub name: String,
    /// Connected clients.
    pub connected: u64,
    /// Messages received from clients per second.
    pub in_rate: f64,
    /// Messages sent to clients per second.
    pub out_rate: f64,
    /// Storage statistics. Omitted if there is no data directory.
    pub store: Option<StoreRow>,
}

/// Topics with a retained message, or with a message in the last 5 seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LiveTopics {
    /// Time of the response, in Unix milliseconds.
    pub unix_ms: u64,
    /// Topics, most recently used first.
    pub topics: Vec<TopicRow>,
    /// True if the list was truncated.
    pub is_estimate: bool,
    /// Nodes that did not respond in time.
    pub missing: Vec<String>,
}

impl From<TopicList> for LiveTopics {
    fn from(list: TopicList) -> Self {
        Self { topics: list.topics, is_estimate: list.is_truncated, ..Self::default() }
    }
}

/// A client and its session.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClientRow {
    /// Client identifier.
    pub id: String,
    /// Node that owns the session.
    pub node: String,
    /// User name of the last connection.
    pub user: Option<String>,
    /// Client address. Omitted if the client is offline.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub from: Option<SocketAddr>,
    /// Messages from the client.
    pub in_rate: f64,
    /// Messages to the client.
    pub out_rate: f64,
    /// Bytes sent and received per second.
    pub byte_rate: f64,
    /// Messages for this client dropped or rejected per second.
    pub drop_rate: f64,
    /// Queued and in-flight messages.
    pub waiting: u64,
    /// Lower bound for the age of the oldest message.
    pub oldest_ms: Option<u64>,
    /// In-flight messages.
    pub unacknowledged: u64,
    /// Time since the last packet of a connected client.
    pub heard_ms_ago: Option<u64>,
}

/// A group of similar topics that have the same destinations.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Flow {
    /// Client IDs. Similar IDs are grouped, as in `plc-* (40)`.
    pub publishers: Vec<String>,
    /// Topic pattern, with `+` for the levels that vary.
    pub topic: String,
    /// Rules of stage `ingress`. Rules of stage `queued` appear as queues.
    pub rules: Vec<String>,
    /// Queues.
    pub queues: Vec<String>,
    /// Subscribers and share groups.
    pub subscribers: Vec<String>,
    /// True if any destination stores the messages on disk.
    pub is_stored: bool,
    /// Messages per second.
    pub rate: f64,
    /// Payload bytes per second.
    pub byte_rate: f64,
    /// True if the rates are estimated from samples.
    pub is_estimate: bool,
    /// Recent drops and rejections. These are exact counts, not samples.
    pub losses: Vec<FlowLoss>,
    /// Last sampled messages, newest first.
    pub samples: Vec<SampledMessage>,
}

/// Messages of a flow that were dropped or rejected.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FlowLoss {
    /// Most recently affected client: the subscriber for a drop, or the publisher for a rejection.
    pub client: String,
    /// Stable name of the reason.
    pub reason: String,
    /// `warning` for a rejection, `fault` for a drop, and `fine` for a drop that a client or rule requested.
    pub severity: Severity,
    /// Messages per second.
    pub rate: f64,
}

/// Queue.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueRow {
    /// Name.
    pub name: String,
    /// Messages in the queue.
    pub messages: u64,
    /// Age of the oldest message, if known.
    pub oldest_ms: Option<u64>,
    /// Consumers of all groups.
    pub consumers: u64,
    /// Messages delivered but not yet acknowledged.
    pub leased: u64,
    /// Messages enqueued per second.
    pub in_rate: f64,
    /// Messages acknowledged per second.
    pub out_rate: f64,
    /// Estimated time until the queue or the disk is full. 0 if the queue is already rejecting messages.
    pub full_in_ms: Option<u64>,
    /// True while deliveries are paused.
    pub is_paused: bool,
    /// Fraction of the queue limit in use, from 0 to 1.
    pub fill: f64,
    /// Consumers. Similar client IDs are grouped.
    pub clients: Vec<String>,
    /// Consuming clients that have reached their limit of unacknowledged messages.
    pub at_limit: Vec<String>,
    /// Estimated time until the queue is empty.
    pub empty_in_ms: Option<u64>,
    /// True if a group with consumers has a backlog that is over a minute old and is not shrinking.
    pub is_behind: bool,
    /// True if the queue has dropped its oldest messages within the last minute, or is still near that limit.
    pub is_trimming: bool,
    /// Description of the last trim while `is_trimming` is true. It names the limit and the user who lost the most.
    pub last_trim: Option<String>,
    /// Ordering key whose first message keeps failing while many others wait behind it.
    pub blocked_key: Option<String>,
    /// A group that has a backlog but no consumers.
    pub unattended: Option<String>,
    /// True if the statistics come from the queue's leader. Other nodes do not see all of its traffic.
    #[serde(rename = "is_from_home")]
    pub is_from_leader: bool,
}

/// Store.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreRow {
    /// Bytes written since midnight UTC, or since the start.
    pub written_today_bytes: u64,
    /// Daily write budget; 0 for none.
    pub daily_budget_bytes: u64,
    /// Bytes written per second.
    pub write_rate: f64,
    /// Payload bytes written per second.
    pub payload_rate: f64,
    /// Commits per second.
    pub commit_rate: f64,
    /// Bytes of live records.
    pub live_bytes: u64,
    /// Size of all files.
    pub file_bytes: u64,
    /// Disk limit.
    pub limit_bytes: u64,
    /// Estimated time until the disk limit is reached, based on the last five minutes. Omitted if usage is not growing.
    pub full_in_ms: Option<u64>,
}

/// Sort order for clients. Numbers are sorted in descending order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ClientSort {
    /// Messages from the client.
    #[default]
    In,
    /// Messages to the client.
    Out,
    /// Bytes.
    Bytes,
    /// Waiting messages.
    Wait,
    /// Dropped messages.
    Drops,
    /// Client identifier.
    Name,
}

/// Diagnosis of why a client cannot connect, publish or receive messages.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Why {
    /// True if no check failed.
    pub is_ok: bool,
    /// ID of the client that was checked. If the request named a user, this is one of that user's clients.
    pub client: String,
    /// IDs of up to five of the user's clients, if the request named a user; otherwise empty.
    #[serde(default)]
    pub user_clients: Vec<String>,
    /// Node that ran the checks.
    pub node: String,
    /// Nodes that did not respond in time.
    pub missing: Vec<String>,
    /// Checks, up to the first one that failed.
    pub steps: Vec<Finding>,
    /// Dropped messages of the session, by reason.
    pub drops: BTreeMap<String, u64>,
    /// Recent incidents of the client or the topic, newest first.
    pub incidents: Vec<Incident>,
}

/// Part of the audit trail that a viewer wants.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AuditSelection {
    /// Kind of the entries.
    pub kind: Option<AuditKind>,
    /// User or API key.
    pub user: Option<String>,
    /// Name of one node; `None` for the cluster.
    pub node: Option<String>,
    /// Number of newer entries to leave out.
    pub skip: usize,
    /// Maximum number of entries.
    pub limit: usize,
}

/// Page of the audit trail.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AuditPage {
    /// Entries, newest first.
    pub entries: Vec<AuditEntry>,
    /// Number of entries on all pages.
    pub count: usize,
    /// Nodes that did not respond in time. Their sign-ins and refusals are missing.
    pub missing: Vec<String>,
}

/// New lines of a trace.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TraceOutput {
    /// Trace ID to pass in the next request.
    pub trace: u64,
    /// Lines, each with the time in Unix milliseconds.
    pub lines: Vec<(u64, String)>,
    /// Number of lines skipped because of the limit.
    #[serde(rename = "left_out")]
    pub skipped: u64,
    /// Active topics that resemble the traced topic. Empty once a matching message has arrived.
    pub similar: Vec<String>,
}
