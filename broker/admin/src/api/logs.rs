//! Logs, through the commands of `$CONTROL/log/v1`.

use std::collections::BTreeMap;

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::{
    page::{Page, Paging},
    routes::Routes,
};
use crate::{
    app::AppState,
    error::{Answer, ApiError, Done},
    guard::Audit,
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
    all.add(Role::Viewer, [routes!(list_logs), routes!(get_log)]);
    all.add(Role::Operator, [routes!(read_records), routes!(trim_log)]);
    all.add(
        Role::Administrator,
        [
            routes!(create_log),
            routes!(update_log),
            routes!(delete_log),
            routes!(reset_log_group),
            routes!(delete_log_group),
        ],
    );
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Log {
    name: String,
    /// True while the log takes no records from this node.
    is_blocked: bool,
    /// False if no replica answers, so that the figures are old.
    is_current: bool,
    first_offset: u64,
    next_offset: u64,
    messages: u64,
    bytes: u64,
    first_unix_ms: Option<u64>,
    last_unix_ms: Option<u64>,
    /// Bytes that wait at this node.
    outbox_bytes: u64,
    /// Chain, the head first.
    replicas: Vec<LogReplica>,
    groups: Vec<LogGroup>,
    definition: BTreeMap<String, Value>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct LogReplica {
    node: String,
    is_up: bool,
    /// Older records that the replica lacks.
    missing: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct LogGroup {
    name: String,
    offset: u64,
    /// Records that are not acknowledged.
    lag: u64,
    consumers: u64,
    at_most_once: bool,
    by_key: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewLog {
    name: String,
    /// Fields as in the guide "Logs".
    definition: Option<BTreeMap<String, Value>>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LogPosition {
    /// `earliest`, `latest`, an offset, a time as in RFC 3339, or an age such as `1h`.
    to: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Reading {
    /// `earliest`, an offset, a time as in RFC 3339, or an age such as `1h`.
    from: Option<String>,
    /// End, in the same form.
    to: Option<String>,
    /// Number of records, 1 to 1,000.
    limit: Option<u32>,
    /// True for the last page.
    last: Option<bool>,
    /// Bytes at which payloads are cut.
    payload_max: Option<u32>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct LogRecords {
    records: Vec<LogRecord>,
    /// Offset for the next page. There is none once it has reached `end`.
    next: u64,
    end: u64,
    /// Number of records in a gap that the page has crossed.
    skipped: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct LogRecord {
    offset: u64,
    time_unix_ms: u64,
    topic: String,
    publisher: Option<String>,
    headers: Vec<Vec<String>>,
    bytes: u64,
    /// In base64.
    payload: String,
}

/// Creates a log.
#[utoipa::path(post, path = "/api/v5/logs", request_body = NewLog, responses((status = 201, body = Log)))]
async fn create_log(app: AppState, Json(new): Json<NewLog>) -> Result<impl IntoResponse, ApiError> {
    let log = app.ask::<Log>("log", "createLog", json!(new)).await?;
    Ok((StatusCode::CREATED, Extension(Audit::Detail(new.name)), log))
}

/// Lists the logs by name.
#[utoipa::path(get, path = "/api/v5/logs", params(Paging), responses((status = 200, body = Page<Log>)))]
async fn list_logs(app: AppState, paging: Query<Paging>) -> Answer<Page<Log>> {
    let (Page { data: names, meta }, mut data) =
        (paging.of(app.console.node().log_infos(), |log| log.name), Vec::new());
    for name in names {
        data.extend(get_log(app.clone(), Path(name)).await.map(|log| log.0));
    }
    Ok(Json(Page { data, meta }))
}

/// Returns a log.
#[utoipa::path(get, path = "/api/v5/logs/{name}", responses((status = 200, body = Log)))]
async fn get_log(app: AppState, name: Path<String>) -> Answer<Log> {
    app.ask("log", "getLog", json!({"name": *name})).await
}

/// Changes the given fields of a definition.
#[utoipa::path(
    put,
    path = "/api/v5/logs/{name}",
    request_body = BTreeMap<String, Value>,
    responses((status = 200, body = Log))
)]
async fn update_log(app: AppState, name: Path<String>, fields: Json<Value>) -> Answer<Log> {
    app.ask("log", "updateLog", json!({"name": *name, "definition": *fields})).await
}

/// Deletes a log with all records.
#[utoipa::path(delete, path = "/api/v5/logs/{name}", responses((status = 204)))]
async fn delete_log(app: AppState, name: Path<String>) -> Done {
    app.tell("log", "deleteLog", json!({"name": *name})).await
}

/// Removes the records before a position.
#[utoipa::path(
    post,
    path = "/api/v5/logs/{name}/trim",
    request_body = LogPosition,
    responses((status = 200, body = Log))
)]
async fn trim_log(app: AppState, name: Path<String>, body: Json<LogPosition>) -> Answer<Log> {
    app.ask("log", "trim", json!({"name": *name, "before": body.to})).await
}

/// Returns a page of records.
#[utoipa::path(
    get, path = "/api/v5/logs/{name}/records", params(Reading),
    responses((status = 200, body = LogRecords))
)]
async fn read_records(app: AppState, name: Path<String>, query: Query<Reading>) -> Answer<LogRecords> {
    let Reading { from, to, limit, last, payload_max } = query.0;
    let fields = json!({"name": *name, "from": from, "to": to, "max": limit, "last": last, "payload_max": payload_max});
    app.ask("log", "read", fields).await
}

/// Moves the position of a group, or creates the group.
#[utoipa::path(
    put,
    path = "/api/v5/logs/{name}/groups/{group}",
    request_body = LogPosition,
    responses((status = 200, body = Log))
)]
async fn reset_log_group(
    app: AppState,
    Path((name, group)): Path<(String, String)>,
    body: Json<LogPosition>,
) -> Answer<Log> {
    app.ask("log", "resetGroup", json!({"name": name, "group": group, "to": body.to})).await
}

/// Removes a group with its position.
#[utoipa::path(delete, path = "/api/v5/logs/{name}/groups/{group}", responses((status = 204)))]
async fn delete_log_group(app: AppState, Path((name, group)): Path<(String, String)>) -> Done {
    app.tell("log", "removeGroup", json!({"name": name, "group": group})).await
}
