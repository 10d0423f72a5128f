//! Queries that each node answers about itself, whether the viewer is on this node or another.

use std::{collections::BTreeSet, sync::Arc};

use primer::{
    Node,
    frontend::{cluster::Call, system::spawn_blocking},
};
use primer_broker::diagnostics::model::{AuditEntry, AuditKind, Incident, Kind, cut};
use serde::{Deserialize, Serialize};

use crate::{
    flows,
    inspector::Inspector,
    merge,
    model::{AuditSelection, LiveTopics, Overview, OverviewSelection, TraceOutput, Why},
    why,
};

/// Maximum number of similar topics in a reply.
const SIMILAR_MAX: usize = 8;

/// Registers the handlers for queries from other nodes.
pub(crate) fn serve_all(node: &Node, inspector: &Arc<Inspector>) {
    let channels = node.backend().channels();
    channels.serve_call::<GetOverview>(inspector);
    channels.serve_call::<ListSubscribers>(inspector);
    channels.serve_call::<ListTopics>(inspector);
    channels.serve_call::<DiagnoseClient>(inspector);
    channels.serve_call::<ListIncidents>(inspector);
    channels.serve_call::<ListAuditEntries>(inspector);
    channels.serve_call::<TraceRequest>(inspector);
}

/// Requests the statistics and the top rows.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct GetOverview(pub(crate) OverviewSelection);

impl Call for GetOverview {
    const CHANNEL: &'static str = "$cluster/inspect/overview";
    type State = Inspector;
    type Reply = Overview;

    async fn answer(self, inspector: &Arc<Inspector>) -> Option<Self::Reply> {
        let broker = inspector.view().ok()?;
        let all = inspector.overviews.overview(&broker).await;
        spawn_blocking(move || all.page(&self.0)).await.ok()
    }
}

/// Requests the subscribers of flows, each identified by some of its topics.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ListSubscribers(pub(crate) Vec<Vec<String>>);

impl Call for ListSubscribers {
    const CHANNEL: &'static str = "$cluster/inspect/subscribers";
    type State = Inspector;
    type Reply = Vec<Vec<String>>;

    async fn answer(self, inspector: &Arc<Inspector>) -> Option<Self::Reply> {
        let broker = inspector.view().ok()?;
        spawn_blocking(move || self.0.iter().map(|topics| flows::subscribers(&broker, topics)).collect()).await.ok()
    }
}

/// Requests the active topics.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ListTopics {
    pub(crate) filter: String,
    pub(crate) limit: usize,
}

impl Call for ListTopics {
    const CHANNEL: &'static str = "$cluster/inspect/topics";
    type State = Inspector;
    type Reply = LiveTopics;

    async fn answer(self, inspector: &Arc<Inspector>) -> Option<Self::Reply> {
        let broker = inspector.view().ok()?;
        spawn_blocking(move || merge::topics([broker.active_topics(&self.filter).into()], self.limit)).await.ok()
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct WhyReply {
    pub(crate) found: why::ClientMatch,
    pub(crate) why: Why,
}

/// Requests a diagnosis of a message's path to or from a client.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DiagnoseClient {
    pub(crate) client: String,
    pub(crate) topic: Option<String>,
    pub(crate) publishes: bool,
}

impl Call for DiagnoseClient {
    const CHANNEL: &'static str = "$cluster/inspect/why";
    type State = Inspector;
    type Reply = WhyReply;

    async fn answer(self, inspector: &Arc<Inspector>) -> Option<Self::Reply> {
        let broker = inspector.view().ok()?;
        let (found, why) =
            spawn_blocking(move || why::why(&broker, &self.client, self.topic.as_deref(), self.publishes))
                .await
                .ok()?;
        Some(WhyReply { found, why })
    }
}

/// Requests the latest incidents, newest first.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ListIncidents {
    pub(crate) kind: Option<Kind>,
    pub(crate) client: Option<String>,
    pub(crate) limit: usize,
}

impl Call for ListIncidents {
    const CHANNEL: &'static str = "$cluster/inspect/incidents";
    type State = Inspector;
    type Reply = Vec<Incident>;

    async fn answer(self, inspector: &Arc<Inspector>) -> Option<Self::Reply> {
        let broker = inspector.view().ok()?;
        let Self { kind, client, limit } = self;
        let last = broker.incidents(limit, |entry| {
            kind.is_none_or(|kind| kind == entry.incident.kind)
                && client.as_ref().is_none_or(|client| entry.incident.client == cut(client))
        });
        Some(last.into_iter().take(limit).map(|entry| entry.incident).collect())
    }
}

/// Requests the newest audit trail entries, up to the end of a page.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ListAuditEntries {
    pub(crate) selection: AuditSelection,
    /// The only node that lists changes, since every node has all of them.
    pub(crate) changes_from: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AuditReply {
    /// Entries with their keys, which order the entries across all nodes.
    pub(crate) entries: Vec<(String, AuditEntry)>,
    pub(crate) count: usize,
}

impl Call for ListAuditEntries {
    const CHANNEL: &'static str = "$cluster/inspect/audit";
    type State = Inspector;
    type Reply = AuditReply;

    async fn answer(self, inspector: &Arc<Inspector>) -> Option<Self::Reply> {
        let broker = inspector.view().ok()?;
        let AuditSelection { kind, user, node, skip, limit } = self.selection;
        let lists_changes = broker.node_name() == self.changes_from;
        let is_wanted = move |entry: &AuditEntry| {
            let matches_node = node.as_ref().is_none_or(|node| *node == entry.node);
            let is_listed_here = entry.kind != AuditKind::Change || lists_changes && matches_node;
            is_listed_here && kind.is_none_or(|kind| kind == entry.kind) && (user.is_none() || user == entry.user)
        };
        let mut entries = spawn_blocking(move || broker.audit_entries(is_wanted)).await.ok()?;
        let count = entries.len();
        entries.truncate(skip.saturating_add(limit));
        Some(AuditReply { entries, count })
    }
}

/// Starts or extends a trace and collects its lines. A node with too many traces does not reply.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TraceRequest {
    pub(crate) trace: u64,
    pub(crate) client: String,
    pub(crate) topic: Option<String>,
}

impl Call for TraceRequest {
    const CHANNEL: &'static str = "$cluster/inspect/trace";
    type State = Inspector;
    type Reply = TraceOutput;

    async fn answer(self, inspector: &Arc<Inspector>) -> Option<Self::Reply> {
        let broker = inspector.view().ok()?;
        let Self { trace, client, topic } = self;
        let now_ms = broker.clock().now_ms();
        let unix_ms = broker.clock().unix_ms();
        let taken = broker.poll_trace(now_ms, trace, &client, topic.as_deref())?;
        let mut similar = Vec::new();
        if let Some(topic) = topic.filter(|_| !taken.has_met) {
            let used: BTreeSet<String> =
                broker.samples(now_ms).samples.iter().map(|sample| sample.topic.clone()).collect();
            similar
                .extend(used.into_iter().filter(|used| *used != topic && why::is_near(used, &topic)).take(SIMILAR_MAX));
        }
        let lines =
            taken.all.into_iter().map(|(at_ms, line)| ((unix_ms + at_ms).saturating_sub(now_ms), line)).collect();
        Some(TraceOutput { trace, lines, skipped: taken.skipped, similar })
    }
}
