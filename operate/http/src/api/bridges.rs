//! Bridges, through the commands of `$CONTROL/bridge/v1`. The list and the metrics also have the fields of EMQX.

use std::collections::BTreeMap;

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use primer_bridge::status::{BridgeStatus, Phase, TrialStep};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::routes::Routes;
use crate::{
    app::AppState,
    auth::caller::Caller,
    error::{Answer, ApiError, Done},
    guard::Audit,
    monitor::AllBridges,
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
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

#[derive(Serialize, ToSchema)]
struct BridgeRow {
    /// `mqtt` or `http`.
    r#type: &'static str,
    /// State in the words of EMQX: `connected`, `connecting`, `disconnected` or `stopped`.
    status: &'static str,
    enable: bool,
    #[serde(flatten)]
    figures: BridgeStatus,
}

impl BridgeRow {
    fn of(figures: BridgeStatus) -> Self {
        let status = match figures.state {
            _ if figures.is_connected => "connected",
            Phase::Connecting => "connecting",
            Phase::Paused | Phase::Disabled => "stopped",
            _ => "disconnected",
        };
        let r#type = if figures.address.starts_with("http") { "http" } else { "mqtt" };
        Self { r#type, status, enable: figures.state != Phase::Disabled, figures }
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Bridge {
    #[serde(flatten)]
    figures: BridgeStatus,
    /// Keys without a default value, with `***` for each secret. Only administrators get more than `out` and `in`.
    definition: BTreeMap<String, Value>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewBridge {
    name: String,
    /// Keys as in the guide "Bridges".
    definition: BTreeMap<String, Value>,
}

#[derive(Serialize, ToSchema)]
struct BridgeMetrics {
    /// Counters of this node under the names of EMQX.
    metrics: BTreeMap<&'static str, u64>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Retrying {
    /// True to return the dead letters to the outbox as well.
    dead_letters: Option<bool>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct BridgeRetried {
    /// Number of dead letters that are back in the outbox.
    moved: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct BridgeSynced {
    /// Number of retained messages that were put into the outbox.
    queued: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct BridgeTrial {
    /// Steps for each address, up to the first failure.
    steps: Vec<TrialStep>,
}

/// Returns the fields of a command about one bridge. Tools for EMQX write the name as `TYPE:NAME`.
fn named(id: &str) -> Value {
    json!({"name": id.strip_prefix("mqtt:").or_else(|| id.strip_prefix("http:")).unwrap_or(id)})
}

/// Lists the bridges by name.
#[utoipa::path(get, path = "/api/v5/bridges", responses((status = 200, body = Vec<BridgeRow>)))]
async fn list_bridges(app: AppState) -> Answer<Vec<BridgeRow>> {
    Ok(Json(AllBridges::read(app.console.node()).await?.bridges.into_iter().map(BridgeRow::of).collect()))
}

/// Returns a bridge.
#[utoipa::path(get, path = "/api/v5/bridges/{name}", responses((status = 200, body = Bridge)))]
async fn get_bridge(app: AppState, caller: Extension<Caller>, name: Path<String>) -> Answer<Bridge> {
    let mut bridge = app.ask::<Bridge>("bridge", "getBridge", named(&name)).await?;
    if caller.require(Role::Administrator).is_err() {
        bridge.definition.retain(|key, _| key == "out" || key == "in");
    }
    Ok(bridge)
}

/// Returns the counters of a bridge in the form for emqx-exporter.
#[utoipa::path(get, path = "/api/v5/bridges/{name}/metrics", responses((status = 200, body = BridgeMetrics)))]
async fn get_bridge_metrics(app: AppState, name: Path<String>) -> Answer<BridgeMetrics> {
    let BridgeStatus { backlog, in_flight, out_rate, lanes, counters, .. } =
        app.ask("bridge", "getBridge", named(&name)).await?.0;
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
#[utoipa::path(post, path = "/api/v5/bridges", request_body = NewBridge, responses((status = 201, body = Bridge)))]
async fn create_bridge(app: AppState, Json(new): Json<NewBridge>) -> Result<impl IntoResponse, ApiError> {
    let bridge = app.ask::<Bridge>("bridge", "createBridge", json!(new)).await?;
    Ok((StatusCode::CREATED, Extension(Audit::Detail(new.name)), bridge))
}

/// Changes the given keys of a definition. `null` stands for the default.
#[utoipa::path(
    put,
    path = "/api/v5/bridges/{name}",
    request_body = BTreeMap<String, Value>,
    responses((status = 200, body = Bridge))
)]
async fn update_bridge(app: AppState, name: Path<String>, Json(keys): Json<Value>) -> Answer<Bridge> {
    let mut fields = named(&name);
    fields["definition"] = keys;
    app.ask("bridge", "updateBridge", fields).await
}

/// Deletes a bridge. Lanes with messages stay as queues.
#[utoipa::path(delete, path = "/api/v5/bridges/{name}", responses((status = 204)))]
async fn delete_bridge(app: AppState, name: Path<String>) -> Done {
    app.tell("bridge", "deleteBridge", named(&name)).await
}

/// Closes the connection. The outbox keeps filling.
#[utoipa::path(post, path = "/api/v5/bridges/{name}/pause", responses((status = 204)))]
async fn pause_bridge(app: AppState, name: Path<String>) -> Done {
    app.tell("bridge", "pauseBridge", named(&name)).await
}

/// Lets a paused bridge connect again.
#[utoipa::path(post, path = "/api/v5/bridges/{name}/resume", responses((status = 204)))]
async fn resume_bridge(app: AppState, name: Path<String>) -> Done {
    app.tell("bridge", "resumeBridge", named(&name)).await
}

/// Ends the backoff, so that the next attempt is made at once.
#[utoipa::path(
    post, path = "/api/v5/bridges/{name}/retry", params(Retrying),
    responses((status = 200, body = BridgeRetried))
)]
async fn retry_bridge(app: AppState, name: Path<String>, query: Query<Retrying>) -> Answer<BridgeRetried> {
    let mut fields = named(&name);
    fields["dead_letters"] = query.dead_letters.unwrap_or(false).into();
    app.ask("bridge", "retryBridge", fields).await
}

/// Puts the retained messages of the outgoing topics into the outbox again.
#[utoipa::path(post, path = "/api/v5/bridges/{name}/sync", responses((status = 200, body = BridgeSynced)))]
async fn sync_bridge(app: AppState, name: Path<String>) -> Answer<BridgeSynced> {
    app.ask("bridge", "syncBridge", named(&name)).await
}

/// Tries each address, without disturbing the bridge's connection. A failed step is no error of the request.
#[utoipa::path(post, path = "/api/v5/bridges/{name}/test", responses((status = 200, body = BridgeTrial)))]
async fn test_bridge(app: AppState, name: Path<String>) -> Answer<BridgeTrial> {
    app.ask("bridge", "testBridge", named(&name)).await
}
