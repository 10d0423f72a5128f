//! Health checks and metrics.

use axum::{
    Json,
    extract::Query,
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use serde_json::json;

use super::routes::{ApiRoutes, routes};
use crate::{
    app::AppState,
    error::ApiError,
    guard::RouteAccess,
    metrics::{self, emqx, mosquitto},
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(RouteAccess::Open, [routes!(livez), routes!(readyz), routes!(clusterz), routes!(status)]);
    all.add(RouteAccess::Metrics, [routes!(prometheus), routes!(prometheus_as_emqx)]);
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct VerboseParam {
    /// If present, lists the result of each check. The value is ignored.
    verbose: Option<String>,
}

impl VerboseParam {
    fn answer(&self, checks: &[(&str, Option<String>)], failure: &str) -> (StatusCode, String) {
        let line = |(name, fault): &(&str, Option<String>)| {
            fault.as_ref().map_or_else(|| format!("[+]{name} ok\n"), |why| format!("[-]{name} failed: {why}\n"))
        };
        let lines: String = checks.iter().filter(|_| self.verbose.is_some()).map(line).collect();
        if checks.iter().all(|(_, fault)| fault.is_none()) {
            (StatusCode::OK, lines + "ok\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, lines + failure + "\n")
        }
    }
}

/// Liveness probe. Fails if the broker's timers have stalled.
#[utoipa::path(
    get,
    path = "/livez",
    params(VerboseParam),
    responses((status = 200, body = String), (status = 503, body = String))
)]
async fn livez(app: AppState, query: Query<VerboseParam>) -> (StatusCode, String) {
    query.answer(&[("timers", (!app.console.is_live()).then(|| "stalled for at least 30s".to_owned()))], "stuck")
}

/// Readiness probe. Checks that this node accepts connections and messages, regardless of other nodes.
#[utoipa::path(
    get,
    path = "/readyz",
    params(VerboseParam),
    responses((status = 200, body = String), (status = 503, body = String))
)]
async fn readyz(app: AppState, query: Query<VerboseParam>) -> (StatusCode, String) {
    query.answer(&app.console.readiness(), "unready")
}

/// Returns the cluster health: `alone`, `ok` or `degraded`.
///
/// The status code is always 200, so that load balancers keep routing to the surviving nodes.
#[utoipa::path(get, path = "/clusterz", params(VerboseParam), responses((status = 200, body = String)))]
async fn clusterz(app: AppState, query: Query<VerboseParam>) -> String {
    match emqx::nodes(&app.console) {
        [1, 0] => "alone\n".to_owned(),
        [running, stopped] => {
            query
                .answer(
                    &[("nodes", (stopped > 0).then(|| format!("{running} of {} reachable", running + stopped)))],
                    "degraded",
                )
                .1
        }
    }
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct FormatParam {
    /// Set to `json` for a JSON response. Defaults to plain text.
    format: Option<String>,
}

/// Returns the broker status in an EMQX-compatible format.
#[utoipa::path(
    get,
    path = "/api/v5/status",
    params(FormatParam),
    responses((status = 200, content((String = "text/plain"), (Object = "application/json"))))
)]
pub(super) async fn status(app: AppState, query: Query<FormatParam>) -> Result<Response, ApiError> {
    if !app.console.is_live() {
        return Err(ApiError::unavailable("broker is unresponsive: its timers have stalled"));
    }
    let node = app.console.node_name();
    let version = env!("CARGO_PKG_VERSION");
    let all = json!({"node_name": node, "rel_vsn": version, "broker_status": "started", "app_status": "running"});
    Ok(match query.format.as_deref() {
        Some("json") => Json(all).into_response(),
        _ => format!("Node {node} is started\nemqx is running").into_response(),
    })
}

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
enum Names {
    Primer,
    Mosquitto,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct MetricNameParams {
    #[param(inline)]
    names: Option<Names>,
}

/// Returns Prometheus metrics.
#[utoipa::path(get, path = "/metrics", params(MetricNameParams), responses((status = 200, body = String)))]
async fn prometheus(app: AppState, query: Query<MetricNameParams>, headers: HeaderMap) -> Result<Response, ApiError> {
    match query.names {
        Some(Names::Mosquitto) if app.console.options().sys_interval.is_zero() => {
            Err(ApiError::bad("mosquitto metric names require $SYS topics, which are disabled")
                .with_hint("set `sys.interval` to a nonzero value"))
        }
        Some(Names::Mosquitto) => mosquitto::scrape(&app.console).respond(&headers),
        Some(Names::Primer) | None => metrics::primer::scrape(&app).await.respond(&headers),
    }
}

/// Returns Prometheus metrics with EMQX-compatible names.
#[utoipa::path(get, path = "/api/v5/prometheus/stats", responses((status = 200, body = String)))]
async fn prometheus_as_emqx(app: AppState, headers: HeaderMap) -> Result<Response, ApiError> {
    emqx::scrape(&app.console, &app.monitor.read(&app.console).await.0).respond(&headers)
}
