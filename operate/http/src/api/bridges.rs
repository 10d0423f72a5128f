//! Bridge endpoints, backed by the `$CONTROL/bridge/v1` commands. The list and metrics also include EMQX's fields.

use std::collections::BTreeMap;

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use primer_bridge::{
    commands::{
        BridgeDetails, BridgeRetried, BridgeSynced, BridgeTrial, CreateBridge, DeleteBridge, GetBridge, ListBridges,
        PauseBridge, ResumeBridge, RetryBridge, SyncBridge, TestBridge, UpdateBridge,
    },
    status::{BridgeStatus, Phase},
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{AppState, this_node},
    auth::caller::HttpCaller,
    error::{ApiError, ApiResult, EmptyResult},
    guard::AuditDetail,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(list_bridges), routes!(get_bridge), routes!(get_bridge_metrics)]);
    all.add(
        Role::Operator,
        [
            routes!(pause_bridge),
            routes!(resume_bridge),
            routes!(retry_bridge),
            routes!(sync_bridge),
            routes!(test_bridge),
        ],
    );
    all.add(Role::Administrator, [routes!(create_bridge), routes!(update_bridge), routes!(delete_bridge)]);
}

#[derive(Serialize, utoipa::ToSchema)]
struct BridgeRow {
    /// `mqtt` or `http`.
    r#type: &'static str,
    /// EMQX-compatible status: `connected`, `connecting`, `disconnected` or `stopped`.
    status: &'static str,
    enable: bool,
    #[serde(flatten)]
    details: BridgeStatus,
}

impl BridgeRow {
    fn of(details: BridgeStatus) -> Self {
        let status = match details.state {
            _ if details.is_connected => "connected",
            Phase::Connecting => "connecting",
            Phase::Paused | Phase::Disabled => "stopped",
            _ => "disconnected",
        };
        let r#type = if details.address.starts_with("http") { "http" } else { "mqtt" };
        Self { r#type, status, enable: details.state != Phase::Disabled, details }
    }
}

#[derive(Serialize, utoipa::ToSchema)]
struct BridgeMetrics {
    /// This node's counters, with EMQX-compatible names.
    metrics: BTreeMap<&'static str, u64>,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct RetryParams {
    /// Whether to also move dead letters back to the outbox.
    dead_letters: Option<bool>,
}

/// Returns the name of a bridge. Tools for EMQX write it as `TYPE:NAME`.
fn bridge_name(id: &str) -> String {
    id.strip_prefix("mqtt:").or_else(|| id.strip_prefix("http:")).unwrap_or(id).to_owned()
}

/// Lists bridges, sorted by name, with counters aggregated across all nodes.
#[utoipa::path(
    get, path = "/api/v5/bridges", params(ScopeParam), responses((status = 200, body = Vec<BridgeRow>))
)]
async fn list_bridges(app: AppState, query: Query<ScopeParam>) -> ClusterAnswer<Vec<BridgeRow>> {
    if app.console.node().backend().commands("bridge").is_none() {
        return Ok(ClusterResponse { body: Vec::new(), missing: Vec::new() });
    }
    let Json(list) = app.call(ListBridges { node: query.0.node }).await?;
    Ok(ClusterResponse { body: list.bridges.into_iter().map(BridgeRow::of).collect(), missing: list.missing })
}

/// Returns a bridge, with counters aggregated across all nodes.
#[utoipa::path(
    get, path = "/api/v5/bridges/{name}", params(ScopeParam), responses((status = 200, body = BridgeDetails))
)]
async fn get_bridge(
    app: AppState,
    caller: Extension<HttpCaller>,
    name: Path<String>,
    query: Query<ScopeParam>,
) -> ClusterAnswer<BridgeDetails> {
    let Json(mut bridge) = app.call(GetBridge { name: bridge_name(&name), node: query.0.node }).await?;
    if caller.require(Role::Administrator).is_err() {
        bridge.definition.retain(|key, _| key == "out" || key == "in");
    }
    Ok(ClusterResponse { missing: bridge.missing.clone(), body: bridge })
}

/// Returns a bridge's metrics in the format that emqx-exporter expects.
#[utoipa::path(
    get, path = "/api/v5/bridges/{name}/metrics", responses((status = 200, body = BridgeMetrics))
)]
async fn get_bridge_metrics(app: AppState, name: Path<String>) -> ApiResult<BridgeMetrics> {
    let request = GetBridge { name: bridge_name(&name), node: this_node(app.console.node()) };
    let BridgeStatus { backlog, in_flight, out_rate, lanes, counters, .. } = app.call(request).await?.0.status;
    let metrics = BTreeMap::from([
        ("queuing", backlog as u64),
        ("inflight", in_flight as u64),
        ("rate", out_rate.round() as u64),
        ("success", counters.acknowledged),
        ("retried", counters.again),
        ("received", counters.received),
        ("failed", counters.refused.values().sum()),
        ("dropped", lanes.iter().map(|lane| lane.dropped + lane.expired).sum()),
    ]);
    Ok(Json(BridgeMetrics { metrics }))
}

/// Creates a bridge.
#[utoipa::path(
    post, path = "/api/v5/bridges", request_body = CreateBridge,
    responses((status = 201, body = BridgeDetails))
)]
async fn create_bridge(app: AppState, Json(new): Json<CreateBridge>) -> Result<impl IntoResponse, ApiError> {
    Ok((StatusCode::CREATED, Extension(AuditDetail::Detail(new.name.clone())), app.call(new).await?))
}

/// Updates the given fields of a bridge. Set a field to `null` to restore its default.
#[utoipa::path(
    put,
    path = "/api/v5/bridges/{name}",
    request_body = BTreeMap<String, Value>,
    responses((status = 200, body = BridgeDetails))
)]
async fn update_bridge(app: AppState, name: Path<String>, keys: Json<Map<String, Value>>) -> ApiResult<BridgeDetails> {
    app.call(UpdateBridge { name: bridge_name(&name), definition: keys.0 }).await
}

/// Deletes a bridge. Lanes that still contain messages are kept as queues.
#[utoipa::path(delete, path = "/api/v5/bridges/{name}", responses((status = 204)))]
async fn delete_bridge(app: AppState, name: Path<String>) -> EmptyResult {
    app.run(DeleteBridge { name: bridge_name(&name) }).await
}

/// Pauses a bridge and closes its connection. Messages continue to accumulate in the outbox.
#[utoipa::path(post, path = "/api/v5/bridges/{name}/pause", responses((status = 204)))]
async fn pause_bridge(app: AppState, name: Path<String>) -> EmptyResult {
    app.run(PauseBridge { name: bridge_name(&name) }).await
}

/// Resumes a paused bridge.
#[utoipa::path(post, path = "/api/v5/bridges/{name}/resume", responses((status = 204)))]
async fn resume_bridge(app: AppState, name: Path<String>) -> EmptyResult {
    app.run(ResumeBridge { name: bridge_name(&name) }).await
}

/// Retries the connection immediately, skipping the backoff delay.
#[utoipa::path(
    post, path = "/api/v5/bridges/{name}/retry", params(RetryParams),
    responses((status = 200, body = BridgeRetried))
)]
async fn retry_bridge(app: AppState, name: Path<String>, query: Query<RetryParams>) -> ApiResult<BridgeRetried> {
    let Json(answer) = app.call(RetryBridge { name: bridge_name(&name), dead_letters: query.dead_letters }).await?;
    Ok(Json(answer.outcome))
}

/// Resends all retained messages that match the bridge's outgoing topics.
#[utoipa::path(
    post, path = "/api/v5/bridges/{name}/sync", responses((status = 200, body = BridgeSynced))
)]
async fn sync_bridge(app: AppState, name: Path<String>) -> ApiResult<BridgeSynced> {
    Ok(Json(app.call(SyncBridge { name: bridge_name(&name) }).await?.0.outcome))
}

/// Tests each remote address without affecting the current connection. Returns 200 even if a check fails.
#[utoipa::path(
    post, path = "/api/v5/bridges/{name}/test", responses((status = 200, body = BridgeTrial))
)]
async fn test_bridge(app: AppState, name: Path<String>) -> ApiResult<BridgeTrial> {
    app.call(TestBridge { name: bridge_name(&name) }).await
}
