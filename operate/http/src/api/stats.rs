//! EMQX-compatible endpoints for nodes, counters, listeners and alarms.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use axum::{
    Json,
    extract::{Path, Query},
};
use primer::frontend::cluster::{Call, Cluster};
use primer_broker::{
    admin::console::Replies,
    diagnostics::model::{Finding, ListenerRow},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam},
    pagination::{Page, Paging, time},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState},
    error::{ApiError, ApiResult},
    metrics::emqx,
    monitor::history::RaisedAlarm,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(
        Role::Viewer,
        [
            routes!(list_nodes),
            routes!(get_node),
            routes!(get_stats),
            routes!(get_metrics),
            routes!(get_node_stats),
            routes!(get_node_metrics),
            routes!(get_current),
            routes!(list_listeners),
            routes!(list_alarms),
            routes!(list_authenticators),
            routes!(list_authorizers),
        ],
    );
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub(super) struct NodeRow {
    node: String,
    version: String,
    edition: String,
    role: String,
    /// `running` or `stopped`.
    node_status: String,
    /// Uptime in milliseconds. This field and the following ones are omitted if the node is unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    uptime: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    connections: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    live_connections: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_fds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory_used: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    load1: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    load5: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    load15: Option<f64>,
}

impl NodeRow {
    fn new(node: String, version: String, is_running: bool) -> Self {
        Self {
            node,
            version,
            edition: "Opensource".to_owned(),
            role: "core".to_owned(),
            node_status: if is_running { "running" } else { "stopped" }.to_owned(),
            ..Self::default()
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GetNode;

impl Call for GetNode {
    const CHANNEL: &'static str = "$cluster/http/node";
    type State = App;
    type Reply = NodeRow;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        let (now, census) = app.monitor.read(&app.console).await;
        let now = now.without_copies();
        let [load1, load5, load15] = census.process.load;
        Some(NodeRow {
            uptime: Some(now.uptime.as_millis() as u64),
            connections: Some(now.sessions),
            live_connections: Some(now.connected),
            max_fds: census.process.files_max.map(|max| max as u64),
            memory_used: Some(now.memory_bytes),
            memory_total: Some(app.console.options().node.memory_bytes_max as u64),
            load1,
            load5,
            load15,
            ..NodeRow::new(app.console.node_name(), env!("CARGO_PKG_VERSION").to_owned(), true)
        })
    }
}

/// Lists the nodes, starting with the one that received the request.
#[utoipa::path(
    get, path = "/api/v5/nodes", params(ScopeParam), responses((status = 200, body = Vec<NodeRow>))
)]
async fn list_nodes(app: AppState, scope: Query<ScopeParam>) -> ClusterAnswer<Vec<NodeRow>> {
    let Replies { by_node, missing } = scope.ask(&app, GetNode).await?;
    let mut rows: Vec<NodeRow> = by_node.into_iter().map(|(_, row)| row).collect();
    for peer in app.console.node().cluster().into_iter().flat_map(Cluster::peers) {
        let has_answered = rows.iter().any(|row| row.node == peer.member.name);
        if scope.node.is_none() && peer.link.is_some() && !has_answered {
            rows.push(NodeRow::new(peer.member.name.clone(), peer.member.version.clone(), peer.is_steady()));
        }
    }
    Ok(ClusterResponse { body: rows, missing })
}

/// Returns a node.
#[utoipa::path(get, path = "/api/v5/nodes/{node}", responses((status = 200, body = NodeRow)))]
async fn get_node(app: AppState, node: Path<String>) -> ApiResult<NodeRow> {
    let rows = list_nodes(app, Query(ScopeParam { node: None })).await?.body;
    rows.into_iter().find(|row| row.node == *node).map(Json).ok_or_else(|| ApiError::unknown_node(&node))
}

/// Metric values by name.
#[derive(Serialize, utoipa::ToSchema)]
struct Numbers {
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(flatten)]
    all: BTreeMap<String, u64>,
}

#[derive(Serialize, utoipa::ToSchema)]
#[serde(untagged)]
enum PerNode {
    Sum(Numbers),
    Each(Vec<Numbers>),
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Aggregate {
    /// Whether to return cluster-wide totals instead of one entry per node.
    aggregate: Option<bool>,
}

/// Gauges that have the same value at all nodes.
const REPLICATED: [&str; 3] = ["retained.count", "retained_msg_count", "delayed.count"];

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum GetMetricValues {
    Gauges,
    Counters,
    Current,
}

impl Call for GetMetricValues {
    const CHANNEL: &'static str = "$cluster/http/numbers";
    type State = App;
    type Reply = BTreeMap<String, u64>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        let now = app.monitor.read(&app.console).await.0.without_copies();
        let all = match self {
            Self::Gauges => emqx::stats(&now),
            Self::Counters => emqx::metrics(&now),
            Self::Current => emqx::current(&now, app.monitor.history.lock().rates(&now)),
        };
        Some(all.into_iter().map(|(name, number)| (name.to_owned(), number)).collect())
    }
}

async fn sum(app: &Arc<App>, scope: &ScopeParam, request: GetMetricValues) -> ClusterAnswer<Numbers> {
    let Replies { by_node, missing } = scope.ask(app, request).await?;
    let mut all = BTreeMap::new();
    for (name, number) in by_node.into_iter().flat_map(|(_, part)| part) {
        let add = if REPLICATED.contains(&name.as_str()) { u64::max } else { u64::saturating_add };
        let known = all.entry(name).or_insert(0);
        *known = add(*known, number);
    }
    Ok(ClusterResponse { body: Numbers { node: None, all }, missing })
}

async fn per_node(
    app: &Arc<App>,
    query: &Aggregate,
    scope: &ScopeParam,
    request: GetMetricValues,
) -> ClusterAnswer<PerNode> {
    if query.aggregate == Some(true) {
        let ClusterResponse { body, missing } = sum(app, scope, request).await?;
        return Ok(ClusterResponse { body: PerNode::Sum(body), missing });
    }
    let Replies { by_node, missing } = scope.ask(app, request).await?;
    let each = by_node.into_iter().map(|(node, all)| Numbers { node: Some(node), all }).collect();
    Ok(ClusterResponse { body: PerNode::Each(each), missing })
}

/// Returns gauges. Sessions and their subscriptions are counted on the node that serves them.
#[utoipa::path(
    get, path = "/api/v5/stats", params(Aggregate, ScopeParam), responses((status = 200, body = PerNode))
)]
async fn get_stats(app: AppState, query: Query<Aggregate>, scope: Query<ScopeParam>) -> ClusterAnswer<PerNode> {
    per_node(&app, &query, &scope, GetMetricValues::Gauges).await
}

/// Returns the counters.
#[utoipa::path(
    get, path = "/api/v5/metrics", params(Aggregate, ScopeParam), responses((status = 200, body = PerNode))
)]
async fn get_metrics(app: AppState, query: Query<Aggregate>, scope: Query<ScopeParam>) -> ClusterAnswer<PerNode> {
    per_node(&app, &query, &scope, GetMetricValues::Counters).await
}

/// Returns the gauges of a node.
#[utoipa::path(get, path = "/api/v5/nodes/{node}/stats", responses((status = 200, body = Numbers)))]
async fn get_node_stats(app: AppState, node: Path<String>) -> ClusterAnswer<Numbers> {
    sum(&app, &ScopeParam { node: Some(node.0) }, GetMetricValues::Gauges).await
}

/// Returns the counters of a node.
#[utoipa::path(get, path = "/api/v5/nodes/{node}/metrics", responses((status = 200, body = Numbers)))]
async fn get_node_metrics(app: AppState, node: Path<String>) -> ClusterAnswer<Numbers> {
    sum(&app, &ScopeParam { node: Some(node.0) }, GetMetricValues::Counters).await
}

/// Returns the main gauges, and message rates averaged over the last 10 to 20 seconds.
#[utoipa::path(
    get, path = "/api/v5/monitor_current", params(ScopeParam), responses((status = 200, body = Numbers))
)]
async fn get_current(app: AppState, scope: Query<ScopeParam>) -> ClusterAnswer<Numbers> {
    sum(&app, &scope, GetMetricValues::Current).await
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(super) struct Listener {
    node: String,
    id: String,
    r#type: String,
    name: String,
    bind: String,
    enable: bool,
    status: ListenerStatus,
    certificate_expires_at: Option<String>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
struct ListenerStatus {
    running: bool,
    current_connections: u64,
    max_connections: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListListeners;

impl Call for ListListeners {
    const CHANNEL: &'static str = "$cluster/http/listeners";
    type State = App;
    type Reply = Vec<Listener>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        Some(own_listeners(app))
    }
}

/// Lists listeners, with one entry per node and address.
#[utoipa::path(
    get, path = "/api/v5/listeners", params(ScopeParam), responses((status = 200, body = Vec<Listener>))
)]
async fn list_listeners(app: AppState, scope: Query<ScopeParam>) -> ClusterAnswer<Vec<Listener>> {
    let Replies { by_node, missing } = scope.ask(&app, ListListeners).await?;
    Ok(ClusterResponse { body: by_node.into_iter().flat_map(|(_, rows)| rows).collect(), missing })
}

fn own_listeners(app: &App) -> Vec<Listener> {
    let row = |listener: ListenerRow| {
        let (kind, name) = listener.name.split_once(':').unwrap_or(("tcp", &listener.name));
        let max_connections = listener.connections_max.min(app.console.options().connections_max as u64);
        Listener {
            node: app.console.node_name(),
            r#type: kind.to_owned(),
            name: name.to_owned(),
            id: listener.name,
            bind: listener.bind,
            enable: true,
            status: ListenerStatus {
                running: listener.is_open,
                current_connections: listener.connections,
                max_connections,
            },
            certificate_expires_at: listener.certificate_ends_unix_s.map(|at| time(at.max(0).cast_unsigned() * 1_000)),
        }
    };
    app.console.listeners().into_iter().map(row).collect()
}

#[derive(Serialize, utoipa::ToSchema)]
struct Alarm {
    /// First node that raised the alarm. See `details.nodes` for the full list.
    node: String,
    name: String,
    message: String,
    details: Finding,
    activate_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    deactivate_at: Option<String>,
    /// Duration in milliseconds.
    duration: u64,
}

#[derive(Clone, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListAlarms {
    /// Set to `false` to list the last 100 cleared alarms of each node.
    activated: Option<bool>,
}

impl Call for ListAlarms {
    const CHANNEL: &'static str = "$cluster/http/alarms";
    type State = App;
    type Reply = Vec<RaisedAlarm>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        app.monitor.read(&app.console).await; // brings the alarms up to date
        let history = app.monitor.history.lock();
        Some(if self.activated == Some(false) { history.ended.clone().into() } else { history.alarms.clone() })
    }
}

/// Joins the alarms that several nodes have raised about the same thing at the same time.
fn join_alarms(by_node: Vec<(String, Vec<RaisedAlarm>)>) -> Vec<RaisedAlarm> {
    let mut all: Vec<RaisedAlarm> = Vec::new();
    for (node, alarms) in by_node {
        for mut alarm in alarms {
            match all.iter_mut().find(|known| known.overlaps(&alarm) && !known.finding.nodes.contains(&node)) {
                Some(known) => {
                    known.since_unix_ms = known.since_unix_ms.min(alarm.since_unix_ms);
                    known.until_unix_ms = known.until_unix_ms.max(alarm.until_unix_ms);
                    known.finding.nodes.push(node.clone());
                }
                None => {
                    alarm.finding.nodes = vec![node.clone()];
                    all.push(alarm);
                }
            }
        }
    }
    all.sort_by_key(|alarm| Reverse((alarm.until_unix_ms, alarm.finding.severity)));
    all
}

/// Lists the alarms.
#[utoipa::path(
    get,
    path = "/api/v5/alarms",
    params(Paging, ListAlarms, ScopeParam),
    responses((status = 200, body = Page<Alarm>))
)]
async fn list_alarms(
    app: AppState,
    paging: Query<Paging>,
    query: Query<ListAlarms>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Page<Alarm>> {
    let Replies { by_node, missing } = scope.ask(&app, query.0).await?;
    let now_unix_ms = app.console.node().backend().clock().unix_ms();
    let row = |RaisedAlarm { finding, since_unix_ms, until_unix_ms, .. }: RaisedAlarm| Alarm {
        node: finding.nodes.first().cloned().unwrap_or_default(),
        name: finding.name.clone(),
        message: finding.text.clone(),
        details: finding,
        activate_at: time(since_unix_ms),
        deactivate_at: until_unix_ms.map(time),
        duration: until_unix_ms.unwrap_or(now_unix_ms).saturating_sub(since_unix_ms),
    };
    Ok(ClusterResponse { body: paging.of(join_alarms(by_node), row), missing })
}

/// Returns an empty list of authenticators, for compatibility with EMQX.
#[utoipa::path(get, path = "/api/v5/authentication", responses((status = 200, body = Vec<Object>)))]
async fn list_authenticators() -> Json<Value> {
    Json(json!([]))
}

/// Returns an empty list of authorization sources, for compatibility with EMQX.
#[utoipa::path(get, path = "/api/v5/authorization/sources", responses((status = 200, body = Object)))]
async fn list_authorizers() -> Json<Value> {
    Json(json!({"sources": []}))
}
