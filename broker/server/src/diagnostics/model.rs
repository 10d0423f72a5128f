//! The records that a broker keeps for operators. Rates are per second. Long names, topics and payloads are truncated.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

pub use crate::limits::cut;

/// An active topic.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicRow {
    /// Messages per second.
    pub rate: f64,
    /// Latest message, with up to 1 KiB of its payload.
    pub last: SampledMessage,
}

/// Sampled message.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SampledMessage {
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
    /// Start of the payload. Omitted if the caller is not allowed to see payloads.
    pub text: Option<String>,
    /// Acknowledgment latency in microseconds, if this publish was timed.
    pub ack_us: Option<u64>,
    /// Rejection reason, if this publish was timed and rejected.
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

/// Severity of a finding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nothing is wrong.
    #[default]
    Fine,
    /// Messages may be delayed or lost.
    Warning,
    /// Messages are not being delivered.
    Fault,
}

/// An alarm, or the result of one diagnostic check.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Finding {
    /// Severity.
    pub severity: Severity,
    /// Stable name of the check, for scripts.
    pub name: String,
    /// Description of the finding.
    pub text: String,
    /// Suggested fix. Empty if no action is needed.
    #[serde(alias = "advice")] // its name in the alarm history of store format 5
    pub hint: String,
    /// Client that the alarm is about.
    pub client: Option<String>,
    /// Queue that the alarm is about.
    pub queue: Option<String>,
    /// Bridge that the alarm is about.
    pub bridge: Option<String>,
    /// Log that the alarm is about.
    pub log: Option<String>,
    /// Rule that the alarm is about.
    pub rule: Option<String>,
    /// Why messages or requests were dropped or rejected. Each cause has its own alarm.
    pub cause: Option<String>,
    /// Node that the alarm is about. It is raised by the other nodes.
    pub node: Option<String>,
    /// Nodes that raised the alarm. Empty for a standalone broker.
    pub nodes: Vec<String>,
}

/// Kind of an incident.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A message for the client was dropped, or a rule dropped a message from the client.
    #[default]
    Drop,
    /// A CONNECT, PUBLISH or SUBSCRIBE from the client was rejected.
    Refusal,
    /// The client disconnected.
    Ending,
    /// The client ran a command that changed something.
    Change,
}

/// Identical events for one client within one second.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Incident {
    /// Time of the first event, in Unix milliseconds.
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
    /// Description of the reason.
    pub detail: String,
    /// Number of events.
    pub count: u64,
}

/// Kind of an entry in the audit trail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AuditKind {
    /// A command, HTTP request or reload changed something.
    Change,
    /// A user signed in over HTTP.
    SignIn,
    /// A login, publish, subscription, HTTP request or command was denied.
    Refusal,
}

/// Entry in the audit trail.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditEntry {
    /// Time of the first event, in Unix milliseconds.
    pub unix_ms: u64,
    /// Kind.
    pub kind: AuditKind,
    /// Name of the node at which it happened.
    pub node: String,
    /// User or API key. For a failed login, the name that was tried.
    pub user: Option<String>,
    /// Client identifier of the first event.
    pub client: String,
    /// Network address.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub from: IpAddr,
    /// Description of the first event.
    pub what: String,
    /// Number of events. Repeated sign-ins and denials within an hour share one entry.
    pub count: u64,
}

impl Finding {
    /// Creates a finding that is not about a particular client, queue or other object.
    #[must_use]
    pub fn new(severity: Severity, name: &str, text: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { severity, name: name.to_owned(), text: text.into(), hint: hint.into(), ..Self::default() }
    }

    /// Returns the parts of an alarm that stay while it lasts, and that are the same at each node that raises it.
    #[must_use]
    pub fn subject(&self) -> (&str, Option<&str>) {
        let about = match &*self.name {
            "duplicate_client_id" | "flapping" | "reconnects" => self.client.as_deref(),
            "rule_suspended" | "rule_failing" | "rule_delayed" => self.rule.as_deref(),
            "rule_field" | "certificate" | "bridge_refused" | "clock" => Some(&*self.text),
            name if name.starts_with("node") || name.starts_with("log_") => Some(&*self.text),
            _ => self.queue.as_deref().or(self.bridge.as_deref()),
        };
        // A queue that lags, loses its worker and then fills up is a single problem.
        let is_backlog = self.queue.is_some() && self.name.starts_with("queue_");
        (if is_backlog { "queue" } else { &self.name }, about)
    }
}
