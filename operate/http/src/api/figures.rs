//! Nodes, counters, listeners and alarms, as EMQX shows them. Each node has only its own figures.

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::{Path, Query},
};
use primer::cluster::Cluster;
use primer_broker::{
    Snapshot,
    inspect::model::{Finding, ListenerRow},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::{
    page::{Page, Paging, time},
    routes::Routes,
};
use crate::{
    app::{App, AppState},
    error::{Answer, ApiError},
    metrics::emqx::{self, Named},
    monitor::history::{Point, Raised},
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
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
            routes!(get_history),
            routes!(list_listeners),
            routes!(list_alarms),
            routes!(list_authenticators),
            routes!(list_authorizers),
        ],
    );
}

#[derive(Default, Serialize, ToSchema)]
struct NodeRow {
    node: String,
    version: String,
    edition: &'static str,
    role: &'static str,
    /// `running` or `stopped`.
    node_status: &'static str,
    /// Milliseconds. Only the asked node has this figure and the next figures.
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

/// Lists the nodes.
#[utoipa::path(get, path = "/api/v5/nodes", responses((status = 200, body = Vec<NodeRow>)))]
async fn list_nodes(app: AppState) -> Json<Vec<NodeRow>> {
    let (now, census) = app.monitor.read(&app.console).await;
    let row = |node, version, is_running| NodeRow {
        node,
        version,
        edition: "Opensource",
        role: "core",
        node_status: if is_running { "running" } else { "stopped" },
        ..NodeRow::default()
    };
    let [load1, load5, load15] = census.process.load;
    let own = NodeRow {
        uptime: Some(now.uptime.as_millis() as u64),
        connections: Some(now.sessions),
        live_connections: Some(now.connected),
        max_fds: census.process.files_max.map(|max| max as u64),
        memory_used: Some(now.memory_bytes),
        memory_total: Some(app.console.options().node.memory_bytes_max as u64),
        load1,
        load5,
        load15,
        ..row(app.console.node_name(), env!("CARGO_PKG_VERSION").to_owned(), true)
    };
    let others = app.console.node().cluster().into_iter().flat_map(Cluster::peers).filter(|peer| peer.link.is_some());
    Json(
        [own]
            .into_iter()
            .chain(others.map(|peer| row(peer.member.name.clone(), peer.member.version.clone(), peer.is_steady())))
            .collect(),
    )
}

/// Returns a node.
#[utoipa::path(get, path = "/api/v5/nodes/{node}", responses((status = 200, body = NodeRow)))]
async fn get_node(app: AppState, node: Path<String>) -> Answer<NodeRow> {
    list_nodes(app)
        .await
        .0
        .into_iter()
        .find(|row| row.node == *node)
        .map(Json)
        .ok_or_else(|| ApiError::missing("there is no such node"))
}

/// Numbers by name.
#[derive(Serialize, ToSchema)]
struct Numbers {
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(flatten)]
    all: BTreeMap<&'static str, u64>,
}

#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum PerNode {
    Sum(Numbers),
    Each(Vec<Numbers>),
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Aggregate {
    /// Gives an object in place of a list of nodes.
    aggregate: Option<bool>,
}

async fn per_node(app: &App, query: &Aggregate, of: fn(&Snapshot) -> Named) -> Json<PerNode> {
    let all = of(&app.monitor.read(&app.console).await.0);
    Json(match query.aggregate {
        Some(true) => PerNode::Sum(Numbers { node: None, all }),
        _ => PerNode::Each(vec![Numbers { node: Some(app.console.node_name()), all }]),
    })
}

async fn of_node(app: &App, node: &str, of: fn(&Snapshot) -> Named) -> Answer<Numbers> {
    let own = app.console.node_name();
    if node != own {
        return Err(ApiError::missing(format!("this node is {own}: ask each node for its own figures")));
    }
    Ok(Json(Numbers { node: None, all: of(&app.monitor.read(&app.console).await.0) }))
}

/// Returns the gauges.
#[utoipa::path(get, path = "/api/v5/stats", params(Aggregate), responses((status = 200, body = PerNode)))]
async fn get_stats(app: AppState, query: Query<Aggregate>) -> Json<PerNode> {
    per_node(&app, &query, emqx::stats).await
}

/// Returns the counters.
#[utoipa::path(get, path = "/api/v5/metrics", params(Aggregate), responses((status = 200, body = PerNode)))]
async fn get_metrics(app: AppState, query: Query<Aggregate>) -> Json<PerNode> {
    per_node(&app, &query, emqx::metrics).await
}

/// Returns the gauges of a node.
#[utoipa::path(get, path = "/api/v5/nodes/{node}/stats", responses((status = 200, body = Numbers)))]
async fn get_node_stats(app: AppState, node: Path<String>) -> Answer<Numbers> {
    of_node(&app, &node, emqx::stats).await
}

/// Returns the counters of a node.
#[utoipa::path(get, path = "/api/v5/nodes/{node}/metrics", responses((status = 200, body = Numbers)))]
async fn get_node_metrics(app: AppState, node: Path<String>) -> Answer<Numbers> {
    of_node(&app, &node, emqx::metrics).await
}

#[derive(Serialize, ToSchema)]
struct Current {
    connections: u64,
    live_connections: u64,
    subscriptions: u64,
    shared_subscriptions: u64,
    retained_msg_count: u64,
    received_msg_rate: u64,
    sent_msg_rate: u64,
    dropped_msg_rate: u64,
}

/// Returns the gauges, and the messages per second over the last 10 to 20 seconds.
#[utoipa::path(get, path = "/api/v5/monitor_current", responses((status = 200, body = Current)))]
async fn get_current(app: AppState) -> Json<Current> {
    let now = app.monitor.read(&app.console).await.0;
    let last = app.monitor.history.lock().current(&now);
    let [received_msg_rate, sent_msg_rate, dropped_msg_rate] = [last.received, last.sent, last.dropped]
        .map(|count| (count as f64 * 1e3 / last.interval_ms.max(1_000) as f64).round() as u64);
    Json(Current {
        connections: now.sessions,
        live_connections: now.connected,
        subscriptions: now.subscriptions,
        shared_subscriptions: now.shared_subscriptions,
        retained_msg_count: now.retained,
        received_msg_rate,
        sent_msg_rate,
        dropped_msg_rate,
    })
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Latest {
    /// Seconds: an hour by default, and up to a day.
    latest: Option<u64>,
}

/// Returns the history of the messages.
#[utoipa::path(get, path = "/api/v5/monitor", params(Latest), responses((status = 200, body = Vec<Point>)))]
async fn get_history(app: AppState, query: Query<Latest>) -> Json<Vec<Point>> {
    Json(app.monitor.history.lock().latest(query.latest.unwrap_or(3_600)))
}

#[derive(Serialize, ToSchema)]
struct Listener {
    id: String,
    r#type: String,
    name: String,
    bind: String,
    enable: bool,
    status: ListenerStatus,
    certificate_expires_at: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct ListenerStatus {
    running: bool,
    current_connections: u64,
    max_connections: u64,
}

/// Lists the listeners, with a row for each address.
#[utoipa::path(get, path = "/api/v5/listeners", responses((status = 200, body = Vec<Listener>)))]
async fn list_listeners(app: AppState) -> Json<Vec<Listener>> {
    let row = |one: ListenerRow| {
        let (kind, name) = one.name.split_once(':').unwrap_or(("tcp", &one.name));
        let max_connections = one.connections_max.min(app.console.options().connections_max as u64);
        Listener {
            r#type: kind.to_owned(),
            name: name.to_owned(),
            id: one.name,
            bind: one.bind,
            enable: true,
            status: ListenerStatus { running: one.is_open, current_connections: one.connections, max_connections },
            certificate_expires_at: one.certificate_ends_unix_s.map(|at| time(at.max(0).cast_unsigned() * 1_000)),
        }
    };
    Json(app.console.listeners().into_iter().map(row).collect())
}

#[derive(Serialize, ToSchema)]
struct Alarm {
    node: String,
    name: String,
    message: String,
    details: Finding,
    activate_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    deactivate_at: Option<String>,
    /// Milliseconds.
    duration: u64,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Activated {
    /// `false` gives the last 100 ended alarms.
    activated: Option<bool>,
}

/// Lists the alarms.
#[utoipa::path(get, path = "/api/v5/alarms", params(Paging, Activated), responses((status = 200, body = Page<Alarm>)))]
async fn list_alarms(app: AppState, paging: Query<Paging>, query: Query<Activated>) -> Json<Page<Alarm>> {
    let now = app.monitor.read(&app.console).await.0;
    let row = |Raised { finding, since_unix_ms, until_unix_ms }: &Raised| Alarm {
        node: app.console.node_name(),
        name: finding.name.clone(),
        message: finding.text.clone(),
        details: finding.clone(),
        activate_at: time(*since_unix_ms),
        deactivate_at: until_unix_ms.map(time),
        duration: until_unix_ms.unwrap_or(now.unix_ms).saturating_sub(*since_unix_ms),
    };
    let history = app.monitor.history.lock();
    Json(if query.activated == Some(false) { paging.of(&history.ended, row) } else { paging.of(&history.alarms, row) })
}

/// Lists the authenticators of EMQX: none.
#[utoipa::path(get, path = "/api/v5/authentication", responses((status = 200, body = Vec<Object>)))]
async fn list_authenticators() -> Json<Value> {
    Json(json!([]))
}

/// Lists the authorization sources of EMQX: none.
#[utoipa::path(get, path = "/api/v5/authorization/sources", responses((status = 200, body = Object)))]
async fn list_authorizers() -> Json<Value> {
    Json(json!({"sources": []}))
}
