//! Logs, through the commands of `$CONTROL/log/v1`.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Extension, Json,
    body::Body,
    extract::{Path, Query},
    http::{StatusCode, header::CONTENT_TYPE},
    response::IntoResponse,
};
use primer::{
    Start,
    face::unix_ms_of,
    log::{LogError, Reader, Record},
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
    csv_export::CsvExport,
    error::{Answer, ApiError, Done},
    guard::Audit,
    limits::CSV_CHUNK_BYTES,
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
    all.add(Role::Viewer, [routes!(list_logs), routes!(get_log)]);
    all.add(
        Role::Operator,
        [routes!(read_records), routes!(read_last_records), routes!(export_records), routes!(trim_log)],
    );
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
    /// Messages in the queue `$dead/$log/NAME`.
    dead_letters: u64,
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
    /// Topic filter. The same name with another filter is another group.
    topic: Option<String>,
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
    /// Topic filter.
    topic: Option<String>,
    /// Number of records, 1 to 1,000.
    limit: Option<u32>,
    /// True for the last page.
    last: Option<bool>,
    /// Bytes at which payloads are cut.
    payload_max: Option<u32>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct LastReading {
    /// Topic filter.
    topic: Option<String>,
    /// `after` of the page before.
    after: Option<String>,
    /// Number of records, 1 to 1,000.
    limit: Option<u32>,
    /// Bytes at which payloads are cut.
    payload_max: Option<u32>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Export {
    /// `earliest`, `last` for the last record of each topic, an offset, a time as in RFC 3339, or an age such as `1h`.
    from: Option<String>,
    /// End: an offset, a time or an age.
    to: Option<String>,
    /// Topic filter.
    topic: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct GroupFilter {
    /// Topic filter of the group, if it has one.
    topic: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct LastRecords {
    records: Vec<LogRecord>,
    /// Topic behind which the next page begins.
    after: Option<String>,
    /// True if there is no next page. The first search in a large log gives empty pages for a while.
    is_complete: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct LogRecords {
    records: Vec<LogRecord>,
    /// Offset for the next page. There is none once it has reached `end`. With a filter, earlier pages can be empty.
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
    /// The payload, if UTF-8.
    text: Option<String>,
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
    let Page { data: names, meta } = paging.of(app.console.node().log_infos(), |log| log.name);
    let mut data = Vec::new();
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
    let Reading { from, to, topic, limit, last, payload_max } = query.0;
    let fields = json!({
        "name": *name, "from": from, "to": to, "topic": topic, "max": limit, "last": last, "payload_max": payload_max,
    });
    app.ask("log", "read", fields).await
}

/// Returns the last record of each topic, in the order of the topics.
#[utoipa::path(
    get, path = "/api/v5/logs/{name}/last", params(LastReading),
    responses((status = 200, body = LastRecords))
)]
async fn read_last_records(app: AppState, name: Path<String>, query: Query<LastReading>) -> Answer<LastRecords> {
    let LastReading { topic, after, limit, payload_max } = query.0;
    let fields = json!({"name": *name, "topic": topic, "after": after, "max": limit, "payload_max": payload_max});
    app.ask("log", "readLast", fields).await
}

/// Returns records as CSV, with a column for each field of the JSON payloads.
#[utoipa::path(
    get, path = "/api/v5/logs/{name}/csv", params(Export),
    responses((status = 200, body = String, content_type = "text/csv"))
)]
async fn export_records(
    app: AppState,
    name: Path<String>,
    query: Query<Export>,
) -> Result<impl IntoResponse, ApiError> {
    let start = |given: &Option<String>, default| given.as_deref().map_or(Ok(default), str::parse);
    let from = start(&query.from, Start::Earliest).map_err(|why| ApiError::bad(format!("`from`: {why}")))?;
    let to = start(&query.to, Start::Latest).map_err(|why| ApiError::bad(format!("`to`: {why}")))?;
    let place =
        Arc::clone(&app.pulls).try_acquire_owned().map_err(|_| ApiError::busy("too many exports are running"))?;
    let open = async {
        let log = app.console.node().log(&name)?.filtered(query.topic.as_deref().unwrap_or("#"))?;
        let from = if from == Start::Last { from } else { Start::Offset(log.offset_of(from).await?) };
        // The reader for the columns ends no earlier than that for the rows.
        let rows = log.read_between(from, to).await?;
        if from == Start::Last {
            log.last_records(None, 1).await?; // a log with too many topics has to fail before the status is sent
        }
        Ok::<_, LogError>(Exporting {
            columns: Some(log.read_between(from, to).await?),
            rows,
            csv: CsvExport::default(),
        })
    };
    let exporting = open.await.map_err(ApiError::of_node)?;
    let chunks = futures_util::stream::try_unfold((exporting, place), |(mut exporting, place)| async move {
        let chunk = exporting.next_chunk().await?;
        Ok::<_, LogError>((!chunk.is_empty()).then_some((chunk, (exporting, place))))
    });
    Ok(([(CONTENT_TYPE, "text/csv; charset=utf-8")], Body::from_stream(chunks)))
}

/// Export that is being sent.
struct Exporting {
    /// Reader for the columns, until the first line has been sent.
    columns: Option<Reader>,
    rows: Reader,
    csv: CsvExport,
}

impl Exporting {
    /// Returns the next lines; none at the end.
    async fn next_chunk(&mut self) -> Result<Vec<u8>, LogError> {
        if let Some(mut columns) = self.columns.take() {
            while let Some(record) = next_record(&mut columns).await? {
                self.csv.add_columns(record.payload());
            }
            return Ok(self.csv.header());
        }
        let mut chunk = Vec::new();
        while chunk.len() < CSV_CHUNK_BYTES
            && let Some(record) = next_record(&mut self.rows).await?
        {
            chunk.extend(self.csv.row(Some(record.offset), unix_ms_of(record.time), record.topic(), record.payload()));
        }
        Ok(chunk)
    }
}

/// Returns the next record. A gap shows in the offsets.
async fn next_record(reader: &mut Reader) -> Result<Option<Record>, LogError> {
    loop {
        match reader.next().await {
            Some(Err(LogError::Skipped { .. })) => {}
            other => return other.transpose(),
        }
    }
}

/// Moves the position of a group, or creates the group.
#[utoipa::path(
    put,
    path = "/api/v5/logs/{name}/groups/{group}",
    params(GroupFilter),
    request_body = LogPosition,
    responses((status = 200, body = Log))
)]
async fn reset_log_group(
    app: AppState,
    Path((name, group)): Path<(String, String)>,
    filter: Query<GroupFilter>,
    body: Json<LogPosition>,
) -> Answer<Log> {
    app.ask("log", "resetGroup", json!({"name": name, "group": group, "topic": filter.topic, "to": body.to})).await
}

/// Removes a group with its position.
#[utoipa::path(delete, path = "/api/v5/logs/{name}/groups/{group}", params(GroupFilter), responses((status = 204)))]
async fn delete_log_group(
    app: AppState,
    Path((name, group)): Path<(String, String)>,
    filter: Query<GroupFilter>,
) -> Done {
    app.tell("log", "removeGroup", json!({"name": name, "group": group, "topic": filter.topic})).await
}
