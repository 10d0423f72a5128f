//! Answers of `$CONTROL/broker/v1`. Rates are per second. Long names, topics and payloads are cut.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};

/// State of a cluster, or of one node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Overview {
    /// Name of the node that was asked.
    pub node: String,
    /// Nodes that the figures are about, by name.
    pub nodes: Vec<NodeShare>,
    /// Nodes that have not answered in time.
    pub missing: Vec<String>,
    /// Time since the start of the node that was asked.
    pub uptime_ms: u64,
    /// Present troubles, worst first.
    pub alarms: Vec<Finding>,
    /// Sessions with a connection.
    pub connected: u64,
    /// Other sessions.
    pub away: u64,
    /// Messages from clients.
    pub in_rate: f64,
    /// Messages to clients.
    pub out_rate: f64,
    /// Messages in sessions and queues.
    pub waiting: u64,
    /// Messages dropped or refused since the start.
    pub dropped: u64,
    /// First clients in the requested order.
    pub clients: Vec<ClientRow>,
    /// Busiest flows.
    pub flows: Vec<Flow>,
    /// Longest queues.
    pub queues: Vec<QueueRow>,
    /// Sums over the stores of the nodes; missing for brokers in memory.
    pub store: Option<StoreRow>,
    /// Time of the figures, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Number of flows, listed or not.
    pub flow_count: u64,
}

/// Part of an [`Overview`] that a viewer wants.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Selection {
    /// Order of the clients.
    pub sort: Sort,
    /// Part of a name, in any case.
    pub filter: String,
    /// Maximum number of rows in each list.
    pub limit: usize,
    /// Name of one node; `None` for the cluster.
    pub node: Option<String>,
}

/// Share of one node in an overview.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeShare {
    /// Name.
    pub name: String,
    /// Connected clients.
    pub connected: u64,
    /// Messages from clients.
    pub in_rate: f64,
    /// Messages to clients.
    pub out_rate: f64,
    /// Figures of the store; missing for a broker in memory.
    pub store: Option<StoreRow>,
}

/// Topics with a retained message, or with a message in the last 5 seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LiveTopics {
    /// Time of the answer, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Topics, the one with the latest message first.
    pub topics: Vec<TopicRow>,
    /// True if topics may be missing, because there are too many.
    pub is_estimate: bool,
    /// Nodes that have not answered in time.
    pub missing: Vec<String>,
}

/// Topic in use.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicRow {
    /// Messages.
    pub rate: f64,
    /// Latest message, with up to 1 KiB of its payload.
    pub last: Passed,
}

/// Session with its client.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClientRow {
    /// Client identifier.
    pub id: String,
    /// Node that has the session.
    pub node: String,
    /// User name of the last connection.
    pub user: Option<String>,
    /// Address of the client; missing without a connection.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub from: Option<SocketAddr>,
    /// Messages from the client.
    pub in_rate: f64,
    /// Messages to the client.
    pub out_rate: f64,
    /// Bytes in both directions.
    pub byte_rate: f64,
    /// Messages for the client dropped or refused.
    pub drop_rate: f64,
    /// Messages in the session, sent or not.
    pub waiting: u64,
    /// Lower bound for the age of the oldest message.
    pub oldest_ms: Option<u64>,
    /// Sent messages without an acknowledgement.
    pub unacknowledged: u64,
    /// Time since the last packet of a connected client.
    pub heard_ms_ago: Option<u64>,
}

/// Similar topics with the same destinations.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Flow {
    /// Client identifiers. Similar identifiers are joined, as in `plc-* (40)`.
    pub publishers: Vec<String>,
    /// Topics, with `+` for differing levels.
    pub topic: String,
    /// Rules of stage `ingress`. Rules of stage `queued` appear as queues.
    pub rules: Vec<String>,
    /// Queues.
    pub queues: Vec<String>,
    /// Subscribers and share groups.
    pub subscribers: Vec<String>,
    /// True if a destination writes the messages to the disk.
    pub is_stored: bool,
    /// Messages.
    pub rate: f64,
    /// Bytes of payloads.
    pub byte_rate: f64,
    /// True if the rates come from samples.
    pub is_estimate: bool,
    /// Drops and refusals of the last seconds. The figures are counted, not sampled.
    pub losses: Vec<Loss>,
    /// Last sampled messages, newest first.
    pub samples: Vec<Passed>,
}

/// Dropped or refused messages of a flow.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Loss {
    /// Subscriber of a drop, or publisher of a refusal. With several clients, the latest.
    pub client: String,
    /// Stable name of the reason.
    pub reason: String,
    /// Warning for a refusal, fault for a drop, and fine if a client or a rule has asked for the drop.
    pub severity: Severity,
    /// Messages.
    pub rate: f64,
}

/// Sampled message.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Passed {
    /// Time of the publish, in milliseconds since the start of its node.
    pub at_ms: u64,
    /// Time since the publish.
    pub age_ms: u64,
    /// Publisher.
    pub client: String,
    /// Topic.
    pub topic: String,
    /// QoS.
    pub qos: u8,
    /// Retain flag.
    pub retain: bool,
    /// Size of the payload.
    pub bytes: u64,
    /// Beginning of the payload; missing without the right to see payloads.
    pub text: Option<String>,
    /// Time until the acknowledgement in microseconds. A connection measures one publish at a time.
    pub ack_us: Option<u64>,
    /// Reason, if the measured acknowledgement was a refusal.
    pub refusal: Option<String>,
}

/// Listener.
#[derive(Debug, Clone, Default)]
pub struct ListenerRow {
    /// Name. A listener with several addresses has a row for each.
    pub name: String,
    /// Address or path.
    pub bind: String,
    /// False while the machine lacks the address.
    pub is_open: bool,
    /// Open connections.
    pub connections: u64,
    /// Maximum number of connections.
    pub connections_max: u64,
    /// Expiry of the certificate, in seconds since 1970.
    pub certificate_ends_unix_s: Option<i64>,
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
    /// Messages at consumers.
    pub leased: u64,
    /// New messages.
    pub in_rate: f64,
    /// Acknowledged messages.
    pub out_rate: f64,
    /// Time until its own or the disk's high watermark at the present growth; 0 for a queue that refuses messages.
    pub full_in_ms: Option<u64>,
    /// True while deliveries are paused.
    pub is_paused: bool,
    /// Share of the high watermark in use, from 0 to 1.
    pub fill: f64,
    /// Consuming clients. Similar identifiers are joined.
    pub clients: Vec<String>,
    /// Consuming clients that have reached their limit of unacknowledged messages.
    pub at_limit: Vec<String>,
    /// Time until the queue is empty at the present rates.
    pub empty_in_ms: Option<u64>,
    /// True if a group has consumers, and a backlog that is a minute old and does not shrink.
    pub is_behind: bool,
    /// True if the queue has dropped its oldest messages within the last minute, or is still near that limit.
    pub is_trimming: bool,
    /// Description of the last trim while `is_trimming` is true. It names the limit and the user who lost the most.
    pub last_trim: Option<String>,
    /// Ordering key whose first message keeps failing while many others wait behind it.
    pub blocked_key: Option<String>,
    /// Group for which messages wait, and that has no consumer.
    pub unattended: Option<String>,
    /// True if the figures are those of the queue's leader. Other nodes do not see all of its traffic.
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
    /// Bytes written.
    pub write_rate: f64,
    /// Bytes of payloads among the written bytes.
    pub payload_rate: f64,
    /// Commits.
    pub commit_rate: f64,
    /// Bytes of live records.
    pub live_bytes: u64,
    /// Size of all files.
    pub file_bytes: u64,
    /// Disk limit.
    pub limit_bytes: u64,
    /// Time until the disk is at its high watermark, at the growth of the last five minutes; none without growth.
    pub full_in_ms: Option<u64>,
}

/// Order of clients. Figures descend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Sort {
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

/// Weight of a finding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nothing is wrong.
    #[default]
    Fine,
    /// Messages can be late or missing.
    Warning,
    /// Messages do not arrive.
    Fault,
}

/// Alarm, or step on the way of a message.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Finding {
    /// Weight.
    pub severity: Severity,
    /// Stable name of the check, for scripts.
    pub name: String,
    /// The finding as a sentence.
    pub text: String,
    /// Remedy; empty if there is nothing to do.
    pub advice: String,
    /// Client that an alarm is about.
    pub client: Option<String>,
    /// Queue that an alarm is about.
    pub queue: Option<String>,
    /// Bridge that an alarm is about.
    pub bridge: Option<String>,
    /// Log that an alarm is about.
    pub log: Option<String>,
    /// Node that an alarm is about. Other nodes raise the alarm.
    pub node: Option<String>,
    /// Nodes that raise the alarm; empty for a broker that is alone.
    pub nodes: Vec<String>,
}

/// Way of a message to a client.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Why {
    /// True if no step is a fault.
    pub arrives: bool,
    /// Node that knows the client best, and has found the steps.
    pub node: String,
    /// Nodes that have not answered in time.
    pub missing: Vec<String>,
    /// Steps up to the first fault.
    pub steps: Vec<Finding>,
    /// Dropped messages of the session, by reason.
    pub drops: BTreeMap<String, u64>,
    /// Last incidents of the client or the topic, newest first.
    pub incidents: Vec<Incident>,
}

/// Kind of an incident.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A message for the client was dropped, or a rule has dropped a message of the client.
    #[default]
    Drop,
    /// A CONNECT, PUBLISH or SUBSCRIBE of the client was refused or denied.
    Refusal,
    /// A connection of the client has ended.
    Ending,
    /// The client has changed something by a command.
    Change,
}

/// Equal events of a client within a second.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Incident {
    /// Time of the first event, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Name of the node at which it happened.
    pub node: String,
    /// Kind.
    pub kind: Kind,
    /// Client identifier.
    pub client: String,
    /// User name.
    pub user: Option<String>,
    /// Address of the client.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub from: Option<SocketAddr>,
    /// Topic or filter of the first event; empty if unknown.
    pub topic: String,
    /// Stable name of the reason.
    pub reason: String,
    /// The reason in words.
    pub detail: String,
    /// Number of events.
    pub count: u64,
}

/// Kind of an entry in the audit trail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AuditKind {
    /// A command, a request or a reload has changed something.
    Change,
    /// Somebody has signed in over HTTP.
    SignIn,
    /// A login, a use of a topic, a request or a command was refused.
    Refusal,
}

/// Entry in the audit trail.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditEntry {
    /// Time of the first event, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Kind.
    pub kind: AuditKind,
    /// Name of the node at which it happened.
    pub node: String,
    /// User or API key; for a refused login, the name that was tried.
    pub user: Option<String>,
    /// Client identifier of the first event.
    pub client: String,
    /// Network address.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub from: IpAddr,
    /// The first event in words.
    pub what: String,
    /// Number of events. Repeated sign-ins and refusals share an entry for an hour.
    pub count: u64,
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
    /// Nodes that have not answered in time. Their sign-ins and refusals are missing.
    pub missing: Vec<String>,
}

impl AuditEntry {
    /// Returns true if the entry has the kind and the user, as far as these are given.
    #[must_use]
    pub fn matches(&self, kind: Option<AuditKind>, user: Option<&str>) -> bool {
        kind.is_none_or(|kind| kind == self.kind) && (user.is_none() || user == self.user.as_deref())
    }
}

/// New lines of a trace.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Traced {
    /// Number of the trace, for the next request.
    pub trace: u64,
    /// Lines, each with the time in milliseconds since 1970.
    pub lines: Vec<(u64, String)>,
    /// Number of lines beyond the limit.
    pub left_out: u64,
    /// Topics in use and similar to the followed topic, until a message of the topic arrives.
    pub similar: Vec<String>,
}

impl Finding {
    pub(crate) fn new(severity: Severity, name: &str, text: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { severity, name: name.to_owned(), text: text.into(), advice: advice.into(), ..Self::default() }
    }

    /// Returns the parts of an alarm that stay while it lasts, and that are the same at each node that raises it.
    #[must_use]
    pub fn subject(&self) -> (&str, Option<&str>) {
        let about = match &*self.name {
            "two_devices" | "flapping" | "reconnects" => self.client.as_deref(),
            "rule_rests" | "rule_field" | "certificate" | "bridge_refused" | "clock" => Some(&*self.text),
            name if name.starts_with("node") || name.starts_with("log_") => Some(&*self.text),
            _ => self.queue.as_deref().or(self.bridge.as_deref()),
        };
        // A queue that lags, loses its worker and then fills has one trouble.
        let is_backlog = self.queue.is_some() && self.name.starts_with("queue_");
        (if is_backlog { "queue" } else { &self.name }, about)
    }
}

/// Cuts a text of a client to a length for people.
pub(crate) fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(crate::limits::SHOWN_BYTES_MAX)]
}
