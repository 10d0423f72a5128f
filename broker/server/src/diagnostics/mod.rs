//! Diagnostics that connections record for operators as events happen: incidents, the audit trail, traces and samples.
//!
//! This module only records. `primer-inspect` reads the records through a
//! [`BrokerView`](crate::admin::view::BrokerView) and analyzes them (docs/design/operation.md#inspection).

mod arguments;
pub(crate) mod audit;
pub mod expiry;
pub mod incidents;
pub mod model;
pub(crate) mod packets;
mod sampled_alarm;
pub(crate) mod topics;
pub(crate) mod trace;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::OnceLock,
};

use parking_lot::Mutex;
use primer::{
    Node, NodeId,
    frontend::{storage::RecoveryReport, system::Clock},
};

pub use self::{arguments::format_arguments, packets::list};
use self::{
    audit::AuditTrail,
    expiry::{CertificateExpiry, ClientExpiries},
    incidents::{CONNECT_REFUSED, IncidentEvent, IncidentLog},
    model::{AuditEntry, AuditKind, Kind, cut},
    sampled_alarm::SampledAlarm,
    topics::RecentTopics,
    trace::TrafficMonitor,
};
use crate::access::{Identity, without_secret};

/// One node's diagnostic records.
pub(crate) struct Diagnostics {
    node: Node,
    clock: Clock,
    /// The node's name while it is standalone.
    lone_name: String,
    pub(crate) incidents: IncidentLog,
    pub(crate) audit: AuditTrail,
    pub(crate) watch: TrafficMonitor,
    pub(crate) topics: RecentTopics,
    pub(crate) subscription_load: SampledAlarm,
    /// Certificate file expiry times, by listener.
    pub(crate) certificates: Mutex<BTreeMap<String, Vec<CertificateExpiry>>>,
    pub(crate) client_certificates: Mutex<ClientExpiries>,
    report: OnceLock<RecoveryReport>,
}

impl Diagnostics {
    pub(crate) fn new(node: Node, clock: Clock, lone_name: String) -> Self {
        Self {
            node,
            clock,
            lone_name,
            incidents: IncidentLog::default(),
            audit: AuditTrail::default(),
            watch: TrafficMonitor::default(),
            topics: RecentTopics::default(),
            subscription_load: SampledAlarm::default(),
            certificates: Mutex::default(),
            client_certificates: Mutex::default(),
            report: OnceLock::new(),
        }
    }

    /// Returns this node's name as used in topics. Cluster nodes default to their host name.
    pub(crate) fn node_name(&self) -> String {
        match self.node.cluster() {
            Some(cluster) => cluster.name().replace(['/', '+', '#'], "_"),
            None => self.lone_name.clone(),
        }
    }

    /// Records an incident.
    #[cold]
    pub(crate) fn note(&self, event: &IncidentEvent<'_>) {
        let now_ms = self.clock.now_ms();
        self.incidents.note(now_ms, || self.clock.unix_ms(), event);
        self.watch.trace_event(now_ms, event);
        if let Some(identity) = event.identity.filter(|_| event.is_denial()) {
            // The detail of a rejected CONNECT already names the will topic.
            let what = if event.topic.is_empty() || event.reason == CONNECT_REFUSED {
                event.detail.to_string()
            } else {
                format!("{}: {}", event.detail, cut(event.topic))
            };
            // An attempt to run commands must not be counted as a repeat of a harmless rejection.
            let reason = if event.topic.starts_with("$CONTROL") { cut(event.topic) } else { event.reason };
            self.audit_as(AuditKind::Refusal, identity, reason, &what);
        }
    }

    /// Records a change in the log, in the audit trail, and as an incident.
    pub(crate) fn record_change(&self, by: &Identity, reason: &str, what: &str) {
        // No connection span: its client ID and username are whatever the client claimed.
        let author = by.proven().map_or(if by.is_operator { "(operator)" } else { "(anonymous)" }, cut);
        let change = truncate_change(what);
        tracing::info!(parent: None, author, peer = %by.peer, change, "applied administrative change");
        self.note(&IncidentEvent::of(Kind::Change, by, reason, &what));
        self.audit(AuditKind::Change, by, what);
    }

    /// Like [`record_change`](Self::record_change), for a configuration reload. The broker performs it, so there is no
    /// client. A command or HTTP request that triggers a reload is recorded separately, with its caller.
    pub(crate) fn note_reload(&self, what: &str) {
        tracing::info!(change = cut(what), "applied administrative change");
        let broker = Identity::remote("".into(), Some("(broker)".into()), (Ipv4Addr::LOCALHOST, 0).into());
        self.note(&IncidentEvent { identity: None, ..IncidentEvent::of(Kind::Change, &broker, "reload", &what) });
        self.audit(AuditKind::Change, &broker, what);
    }

    /// Adds an entry to the audit trail. The next sweep makes it durable.
    pub(crate) fn audit(&self, kind: AuditKind, by: &Identity, what: &str) {
        self.audit_as(kind, by, cut(what), what);
    }

    /// Adds an entry for another node that connected to the cluster port.
    pub(crate) fn audit_node(&self, kind: AuditKind, node: NodeId, from: IpAddr, what: &str) {
        let entry = AuditEntry {
            unix_ms: self.clock.unix_ms(),
            kind,
            node: cut(&self.node_name()).to_owned(),
            user: None,
            client: node.to_string(),
            from: from.to_canonical(),
            what: format!("node {node} {what}"),
            count: 1,
        };
        // An unknown peer can use a new ID on every attempt.
        let reason = if kind == AuditKind::Refusal { what.to_owned() } else { entry.what.clone() };
        self.audit.note(&self.node, &reason, entry);
    }

    /// Returns the report from opening the store.
    pub(crate) fn report(&self) -> Option<&RecoveryReport> {
        self.report.get()
    }

    pub(crate) fn set_report(&self, report: RecoveryReport) {
        // Only the first call has an effect.
        let _ = self.report.set(report);
    }

    fn audit_as(&self, kind: AuditKind, by: &Identity, reason: &str, what: &str) {
        // Only rejections show an unverified name, which may be a secret entered in the wrong field.
        let user = if kind == AuditKind::Refusal { by.username.as_deref().map(without_secret) } else { by.proven() };
        let user = user.or(by.is_operator.then_some("(operator)"));
        let kept = if kind == AuditKind::Change { truncate_change(what) } else { cut(what) };
        let rest = if kept.len() < what.len() { "…" } else { "" };
        let entry = AuditEntry {
            unix_ms: self.clock.unix_ms(),
            kind,
            node: cut(&self.node_name()).to_owned(),
            user: user.map(|name| cut(name).to_owned()),
            client: cut(&by.client_id).to_owned(),
            from: by.peer.ip().to_canonical(),
            what: format!("{kept}{rest}"),
            count: 1,
        };
        self.audit.note(&self.node, reason, entry);
    }
}

/// Truncates the description of a change, which needs more space than other text because it lists the arguments.
fn truncate_change(what: &str) -> &str {
    const CHARS_MAX: usize = 1_024;
    what.char_indices().nth(CHARS_MAX).map_or(what, |(end, _)| what.split_at(end).0)
}
