//! Queue endpoints, backed by the `$CONTROL/queue/v1` commands.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use primer::frontend::{
    command::queues::{
        BrowseQueue, BrowsedMessages, ConsumerGroup, CreateQueue, DeleteQueue, GetQueue, MoveMessages, MovedMessages,
        PauseQueue, PurgeQueue, QueueDetails, QueuedMessage, RemoveQueueGroup, RemovedMessages, ResumeQueue,
        UpdateQueue, gather_counts,
    },
    definitions::DefinitionChanges,
};
use serde::{Deserialize, Serialize};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam},
    pagination::{Page, Paging},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{AppState, this_node},
    error::{ApiError, ApiResult, EmptyResult},
    guard::AuditDetail,
    limits::ROWS_MAX,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(list_queues), routes!(get_queue), routes!(get_group)]);
    all.add(
        Role::Administrator,
        [routes!(create_queue), routes!(update_queue), routes!(delete_queue), routes!(delete_group)],
    );
    all.add(
        Role::Operator,
        [routes!(purge_queue), routes!(pause_queue), routes!(resume_queue), routes!(move_messages), routes!(browse)],
    );
}

/// Lists queues, sorted by name.
#[utoipa::path(
    get, path = "/api/v5/queues", params(Paging, ScopeParam),
    responses((status = 200, body = Page<QueueDetails>))
)]
async fn list_queues(
    app: AppState,
    paging: Query<Paging>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Page<QueueDetails>> {
    let Page { data: names, meta } = app
        .console
        .scan(move |console| paging.of(console.node().queues(None, usize::MAX), |queue| queue.name().to_owned()))
        .await?;
    let mut data: Vec<QueueDetails> = Vec::new();
    for name in names {
        data.extend(with_local_counts(&app, name).await.map(|queue| queue.0)); // unless just deleted
        tokio::task::yield_now().await;
    }
    let summaries = data.iter_mut().map(|queue| &mut queue.summary).collect();
    let missing = gather_counts(app.console.node(), summaries, scope.node.as_deref()).await?;
    Ok(ClusterResponse { body: Page { data, meta }, missing })
}

async fn with_local_counts(app: &AppState, name: String) -> ApiResult<QueueDetails> {
    app.call(GetQueue { name, node: this_node(app.console.node()) }).await
}

/// Returns a queue.
#[utoipa::path(
    get, path = "/api/v5/queues/{name}", params(ScopeParam), responses((status = 200, body = QueueDetails))
)]
async fn get_queue(app: AppState, Path(name): Path<String>, scope: Query<ScopeParam>) -> ClusterAnswer<QueueDetails> {
    let Json(body) = app.call(GetQueue { name, node: scope.0.node }).await?;
    Ok(ClusterResponse { missing: body.missing.clone(), body })
}

/// Creates a queue.
#[utoipa::path(
    post, path = "/api/v5/queues", request_body = CreateQueue,
    responses((status = 201, body = QueueDetails))
)]
async fn create_queue(app: AppState, Json(request): Json<CreateQueue>) -> Result<impl IntoResponse, ApiError> {
    Ok((StatusCode::CREATED, Extension(AuditDetail::Detail(request.name.clone())), app.call(request).await?))
}

/// Updates the given fields of a queue's definition.
#[utoipa::path(
    put, path = "/api/v5/queues/{name}", request_body = DefinitionChanges,
    responses((status = 200, body = QueueDetails))
)]
async fn update_queue(
    app: AppState,
    Path(name): Path<String>,
    body: Json<DefinitionChanges>,
) -> ApiResult<QueueDetails> {
    app.call(UpdateQueue { name, definition: body.0 }).await
}

/// Deletes a queue and all its messages.
#[utoipa::path(
    delete, path = "/api/v5/queues/{name}", responses((status = 200, body = RemovedMessages))
)]
async fn delete_queue(app: AppState, Path(name): Path<String>) -> ApiResult<RemovedMessages> {
    app.call(DeleteQueue { name }).await
}

/// Purges all messages from a queue.
#[utoipa::path(
    post, path = "/api/v5/queues/{name}/purge", responses((status = 200, body = RemovedMessages))
)]
async fn purge_queue(app: AppState, Path(name): Path<String>) -> ApiResult<RemovedMessages> {
    app.call(PurgeQueue { name }).await
}

/// Pauses delivery from a queue.
#[utoipa::path(post, path = "/api/v5/queues/{name}/pause", responses((status = 204)))]
async fn pause_queue(app: AppState, Path(name): Path<String>) -> EmptyResult {
    app.run(PauseQueue { name }).await
}

/// Resumes delivery from a queue.
#[utoipa::path(post, path = "/api/v5/queues/{name}/resume", responses((status = 204)))]
async fn resume_queue(app: AppState, Path(name): Path<String>) -> EmptyResult {
    app.run(ResumeQueue { name }).await
}

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct Move {
    /// Destination queue. If omitted, dead letters are returned to their original queues.
    to: Option<String>,
    max: Option<usize>,
}

/// Moves messages to another queue.
#[utoipa::path(
    post, path = "/api/v5/queues/{name}/move", request_body = Move,
    responses((status = 200, body = MovedMessages))
)]
async fn move_messages(app: AppState, Path(from): Path<String>, Json(body): Json<Move>) -> ApiResult<MovedMessages> {
    app.call(MoveMessages { from, to: body.to, max: body.max }).await
}

/// Returns a consumer group.
#[utoipa::path(
    get, path = "/api/v5/queues/{name}/groups/{group}", responses((status = 200, body = ConsumerGroup))
)]
async fn get_group(app: AppState, Path((name, group)): Path<(String, String)>) -> ApiResult<ConsumerGroup> {
    let Json(queue) = with_local_counts(&app, name.clone()).await?;
    let found = queue.summary.groups.into_iter().find(|candidate| candidate.name == group);
    found.map(Json).ok_or_else(|| ApiError::missing(format!("group {group:?} not found in queue {name:?}")))
}

/// Deletes a consumer group and its delivery state.
#[utoipa::path(delete, path = "/api/v5/queues/{name}/groups/{group}", responses((status = 204)))]
async fn delete_group(app: AppState, Path((name, group)): Path<(String, String)>) -> EmptyResult {
    app.run(RemoveQueueGroup { name, group }).await
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct BrowseParams {
    /// `oldest` (default), `newest`, a position, or the value of `meta.cursor` from the previous page.
    from: Option<String>,
    /// Maximum number of messages to return. Defaults to 20.
    limit: Option<usize>,
    /// Topic filter.
    topic: Option<String>,
    since_unix_ms: Option<u64>,
    until_unix_ms: Option<u64>,
    /// Truncates payloads to this many bytes (default and maximum: 65,536).
    payload_max: Option<usize>,
}

#[derive(Serialize, utoipa::ToSchema)]
struct MessagePage {
    data: Vec<QueuedMessage>,
    meta: BrowseMeta,
}

#[derive(Serialize, utoipa::ToSchema)]
struct BrowseMeta {
    hasnext: bool,
    cursor: Option<String>,
    /// Number of messages that could not be read from disk.
    unreadable: usize,
}

/// Lists messages without consuming them.
#[utoipa::path(
    get,
    path = "/api/v5/queues/{name}/messages",
    params(BrowseParams),
    responses((status = 200, body = MessagePage))
)]
async fn browse(app: AppState, Path(name): Path<String>, query: Query<BrowseParams>) -> ApiResult<MessagePage> {
    let BrowseParams { from, limit, topic, since_unix_ms, until_unix_ms, payload_max } = query.0;
    // Cursors and positions are both valid JSON, but `oldest` and `newest` arrive without quotes.
    let from = from.map(|text| serde_json::from_str(&text).or_else(|_| serde_json::from_value(text.into())));
    let from = from.transpose().map_err(|why| ApiError::bad(format!("invalid `from` parameter: {why}")))?;
    let max = limit.map(|limit| limit.min(ROWS_MAX));
    let request = BrowseQueue { name, from, max, topic, since_unix_ms, until_unix_ms, header: None, payload_max };
    let BrowsedMessages { messages, next, unreadable, .. } = app.call(request).await?.0;
    let cursor = next.and_then(|next| serde_json::to_string(&next).ok());
    Ok(Json(MessagePage { data: messages, meta: BrowseMeta { hasnext: cursor.is_some(), cursor, unreadable } }))
}
