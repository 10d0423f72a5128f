//! Log endpoints, backed by the `$CONTROL/log/v1` commands.

use std::sync::Arc;

use axum::{
    Extension, Json,
    body::Body,
    extract::{Path, Query},
    http::{StatusCode, header::CONTENT_TYPE},
    response::IntoResponse,
};
use primer::{
    Start,
    frontend::{
        command::logs::{
            CreateLog, DeleteLog, GetLog, LastRecords, LogPosition, LogRecords, ReadLastRecords, ReadRecords,
            RemoveLogGroup, ResetGroup, TrimLog, UpdateLog,
        },
        definitions::DefinitionChanges,
        system::unix_ms_of,
    },
    log::{LogError, LogInfo, Reader, Record},
};
use primer_dump::CsvExport;
use serde::Deserialize;

use super::{
    pagination::{Page, Paging},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::AppState,
    error::{ApiError, ApiResult, EmptyResult},
    guard::AuditDetail,
    limits::CSV_CHUNK_BYTES,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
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

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct NewPosition {
    /// `earliest`, `latest`, an offset, an RFC 3339 timestamp, or an age such as `1h`.
    to: String,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ReadParams {
    /// Start position: `earliest`, an offset, an RFC 3339 timestamp, or an age such as `1h`.
    from: Option<String>,
    /// End position, in the same format as `from`.
    to: Option<String>,
    /// `since_unix_ms` of the previous page, which keeps a time range in effect when `from` is an offset.
    since_unix_ms: Option<u64>,
    /// `until_unix_ms` of the previous page, which keeps a time range in effect when `to` is an offset.
    until_unix_ms: Option<u64>,
    /// Topic filter.
    topic: Option<String>,
    /// Maximum number of records to return (1 to 1,000).
    limit: Option<usize>,
    /// Whether to return the last page instead of the first.
    last: Option<bool>,
    /// Truncates payloads to this many bytes.
    payload_max: Option<usize>,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct LastRecordsParams {
    /// Topic filter.
    topic: Option<String>,
    /// Value of `after` from the previous page.
    after: Option<String>,
    /// Maximum number of records to return (1 to 1,000).
    limit: Option<usize>,
    /// Truncates payloads to this many bytes.
    payload_max: Option<usize>,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ExportParams {
    /// Start position: `earliest`, an offset, an RFC 3339 timestamp, or an age such as `1h`. Use `last` to export the
    /// latest record of each topic.
    from: Option<String>,
    /// End position: an offset, a timestamp or an age.
    to: Option<String>,
    /// Topic filter.
    topic: Option<String>,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct GroupFilter {
    /// Topic filter of the group, if it has one.
    topic: Option<String>,
}

/// Creates a log.
#[utoipa::path(
    post, path = "/api/v5/logs", request_body = CreateLog, responses((status = 201, body = LogInfo))
)]
async fn create_log(app: AppState, Json(request): Json<CreateLog>) -> Result<impl IntoResponse, ApiError> {
    Ok((StatusCode::CREATED, Extension(AuditDetail::Detail(request.name.clone())), app.call(request).await?))
}

/// Lists logs, sorted by name.
#[utoipa::path(
    get, path = "/api/v5/logs", params(Paging), responses((status = 200, body = Page<LogInfo>))
)]
async fn list_logs(app: AppState, paging: Query<Paging>) -> ApiResult<Page<LogInfo>> {
    let Page { data: names, meta } = paging.of(app.console.node().log_infos(), |log| log.name);
    let mut data = Vec::new();
    for name in names {
        data.extend(get_log(app.clone(), Path(name)).await.map(|log| log.0));
    }
    Ok(Json(Page { data, meta }))
}

/// Returns a log.
#[utoipa::path(get, path = "/api/v5/logs/{name}", responses((status = 200, body = LogInfo)))]
async fn get_log(app: AppState, Path(name): Path<String>) -> ApiResult<LogInfo> {
    app.call(GetLog { name }).await
}

/// Updates the given fields of a log's definition.
#[utoipa::path(
    put, path = "/api/v5/logs/{name}", request_body = DefinitionChanges,
    responses((status = 200, body = LogInfo))
)]
async fn update_log(app: AppState, Path(name): Path<String>, body: Json<DefinitionChanges>) -> ApiResult<LogInfo> {
    app.call(UpdateLog { name, definition: body.0 }).await
}

/// Deletes a log and all its records.
#[utoipa::path(delete, path = "/api/v5/logs/{name}", responses((status = 204)))]
async fn delete_log(app: AppState, Path(name): Path<String>) -> EmptyResult {
    app.run(DeleteLog { name }).await
}

/// Deletes all records before the given position.
#[utoipa::path(
    post, path = "/api/v5/logs/{name}/trim", request_body = NewPosition,
    responses((status = 200, body = LogInfo))
)]
async fn trim_log(app: AppState, Path(name): Path<String>, Json(body): Json<NewPosition>) -> ApiResult<LogInfo> {
    app.call(TrimLog { name, before: LogPosition::Text(body.to) }).await
}

/// Returns a page of records.
#[utoipa::path(
    get, path = "/api/v5/logs/{name}/records", params(ReadParams),
    responses((status = 200, body = LogRecords))
)]
async fn read_records(app: AppState, Path(name): Path<String>, query: Query<ReadParams>) -> ApiResult<LogRecords> {
    let ReadParams { from, to, since_unix_ms, until_unix_ms, topic, limit: max, last, payload_max } = query.0;
    let from = from.map(LogPosition::Text);
    let to = to.map(LogPosition::Text);
    let last = last.unwrap_or(false);
    app.call(ReadRecords {
        name,
        topic,
        from,
        to,
        since_unix_ms,
        until_unix_ms,
        max,
        payload_max,
        last,
        wait: false,
        provisional: None,
    })
    .await
}

/// Returns the latest record of each topic, sorted by topic.
#[utoipa::path(
    get, path = "/api/v5/logs/{name}/last", params(LastRecordsParams),
    responses((status = 200, body = LastRecords))
)]
async fn read_last_records(
    app: AppState,
    Path(name): Path<String>,
    query: Query<LastRecordsParams>,
) -> ApiResult<LastRecords> {
    let LastRecordsParams { topic, after, limit: max, payload_max } = query.0;
    app.call(ReadLastRecords { name, topic, after, max, payload_max }).await
}

/// Exports records as CSV, with one column per JSON payload field.
#[utoipa::path(
    get, path = "/api/v5/logs/{name}/csv", params(ExportParams),
    responses((status = 200, body = String, content_type = "text/csv"))
)]
async fn export_records(
    app: AppState,
    name: Path<String>,
    query: Query<ExportParams>,
) -> Result<impl IntoResponse, ApiError> {
    let start = |given: &Option<String>, default| given.as_deref().map_or(Ok(default), str::parse);
    let from =
        start(&query.from, Start::Earliest).map_err(|why| ApiError::bad(format!("invalid `from` parameter: {why}")))?;
    let to = start(&query.to, Start::Latest).map_err(|why| ApiError::bad(format!("invalid `to` parameter: {why}")))?;
    let place = Arc::clone(&app.pulls)
        .try_acquire_owned()
        .map_err(|_| ApiError::busy("too many concurrent exports and pull requests").with_hint("try again later"))?;
    let open = async {
        let log = app.console.node().log(&name)?.filtered(query.topic.as_deref().unwrap_or("#"))?;
        // Both readers must start at the same record, so resolve a relative start position only once.
        let from = match from {
            Start::Last | Start::Time(_) => from,
            Start::Ago(_) => log.bookmark(from).start,
            _ => Start::Offset(log.offset_of(from).await?),
        };
        // Open the row reader first, so that the column reader ends no earlier than it does.
        let rows = log.read_between(from, to).await?;
        if from == Start::Last {
            log.last_records(None, 1).await?; // a log with too many topics has to fail before the status is sent
        }
        Ok::<_, LogError>(CsvExportStream {
            columns: Some(log.read_between(from, to).await?),
            rows,
            csv: CsvExport::default(),
        })
    };
    let exporting = open.await.map_err(ApiError::from_node_error)?;
    let chunks = futures_util::stream::try_unfold((exporting, place), |(mut exporting, place)| async move {
        let chunk = exporting.next_chunk().await?;
        Ok::<_, LogError>((!chunk.is_empty()).then_some((chunk, (exporting, place))))
    });
    Ok(([(CONTENT_TYPE, "text/csv; charset=utf-8")], Body::from_stream(chunks)))
}

/// Export that is being sent.
struct CsvExportStream {
    /// Reader for the columns, until the first line has been sent.
    columns: Option<Reader>,
    rows: Reader,
    csv: CsvExport,
}

impl CsvExportStream {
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

/// Resets a consumer group's position, creating the group if needed.
#[utoipa::path(
    put,
    path = "/api/v5/logs/{name}/groups/{group}",
    params(GroupFilter),
    request_body = NewPosition,
    responses((status = 200, body = LogInfo))
)]
async fn reset_log_group(
    app: AppState,
    Path((name, group)): Path<(String, String)>,
    Query(GroupFilter { topic }): Query<GroupFilter>,
    Json(body): Json<NewPosition>,
) -> ApiResult<LogInfo> {
    let to = LogPosition::Text(body.to);
    app.call(ResetGroup { name, group, topic, to, by_key: false, at_most_once: false }).await
}

/// Deletes a consumer group and its position.
#[utoipa::path(
    delete, path = "/api/v5/logs/{name}/groups/{group}", params(GroupFilter), responses((status = 204))
)]
async fn delete_log_group(
    app: AppState,
    Path((name, group)): Path<(String, String)>,
    Query(GroupFilter { topic }): Query<GroupFilter>,
) -> EmptyResult {
    app.run(RemoveLogGroup { name, group, topic }).await
}
