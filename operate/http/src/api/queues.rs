//! Queues, through the commands of `$CONTROL/queue/v1`.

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
    limits::ROWS_MAX,
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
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

#[derive(Serialize, Deserialize, ToSchema)]
struct Queue {
    name: String,
    messages: u64,
    bytes: u64,
    is_paused: bool,
    /// True if the messages are on the disk.
    is_kept: bool,
    oldest_unix_ms: Option<u64>,
    consumers: u64,
    dead_letters: u64,
    groups: Vec<ConsumerGroup>,
    /// Messages since the start, by their fate.
    counts: BTreeMap<String, u64>,
    /// Node that deals the messages, and alone knows the leases.
    home: Option<String>,
    /// Nodes that hold all messages.
    copies_at: Option<Vec<String>>,
    /// Messages that take room at the node that answers.
    messages_here: Option<u64>,
    definition: BTreeMap<String, Value>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct ConsumerGroup {
    name: String,
    /// Unfinished messages.
    pending: u64,
    /// Messages at consumers.
    leased: u64,
    /// Delayed messages.
    waiting: u64,
    consumers: u64,
    at_most_once: bool,
    by_key: bool,
}

/// Lists the queues by name.
#[utoipa::path(get, path = "/api/v5/queues", params(Paging), responses((status = 200, body = Page<Queue>)))]
async fn list_queues(app: AppState, paging: Query<Paging>) -> Answer<Page<Queue>> {
    let Page { data: names, meta } = app
        .walk(move |console| paging.of(console.node().queues(None, usize::MAX), |queue| queue.name().to_owned()))
        .await?;
    let mut data = Vec::new();
    for name in names {
        data.extend(get_queue(app.clone(), Path(name)).await.map(|queue| queue.0)); // unless just deleted
        tokio::task::yield_now().await;
    }
    Ok(Json(Page { data, meta }))
}

/// Returns a queue.
#[utoipa::path(get, path = "/api/v5/queues/{name}", responses((status = 200, body = Queue)))]
async fn get_queue(app: AppState, name: Path<String>) -> Answer<Queue> {
    app.ask("queue", "getQueue", json!({"name": *name})).await
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewQueue {
    name: String,
    /// Fields as in `config/queues.toml`.
    definition: Option<BTreeMap<String, Value>>,
}

/// Creates a queue.
#[utoipa::path(post, path = "/api/v5/queues", request_body = NewQueue, responses((status = 201, body = Queue)))]
async fn create_queue(app: AppState, Json(new): Json<NewQueue>) -> Result<impl IntoResponse, ApiError> {
    let queue = app.ask::<Queue>("queue", "createQueue", json!(new)).await?;
    Ok((StatusCode::CREATED, Extension(Audit::Detail(new.name)), queue))
}

/// Changes the given fields of a definition.
#[utoipa::path(
    put,
    path = "/api/v5/queues/{name}",
    request_body = BTreeMap<String, Value>,
    responses((status = 200, body = Queue))
)]
async fn update_queue(app: AppState, name: Path<String>, fields: Json<Value>) -> Answer<Queue> {
    app.ask("queue", "updateQueue", json!({"name": *name, "definition": *fields})).await
}

/// Number of removed messages.
#[derive(Serialize, Deserialize, ToSchema)]
struct Removed {
    messages: u64,
}

/// Deletes a queue with all messages.
#[utoipa::path(delete, path = "/api/v5/queues/{name}", responses((status = 200, body = Removed)))]
async fn delete_queue(app: AppState, name: Path<String>) -> Answer<Removed> {
    app.ask("queue", "deleteQueue", json!({"name": *name})).await
}

/// Removes all messages.
#[utoipa::path(post, path = "/api/v5/queues/{name}/purge", responses((status = 200, body = Removed)))]
async fn purge_queue(app: AppState, name: Path<String>) -> Answer<Removed> {
    app.ask("queue", "purgeQueue", json!({"name": *name})).await
}

/// Pauses the deliveries.
#[utoipa::path(post, path = "/api/v5/queues/{name}/pause", responses((status = 204)))]
async fn pause_queue(app: AppState, name: Path<String>) -> Done {
    app.tell("queue", "pauseQueue", json!({"name": *name})).await
}

/// Resumes the deliveries.
#[utoipa::path(post, path = "/api/v5/queues/{name}/resume", responses((status = 204)))]
async fn resume_queue(app: AppState, name: Path<String>) -> Done {
    app.tell("queue", "resumeQueue", json!({"name": *name})).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Move {
    /// Target. Without a target, dead letters return to their queues.
    to: Option<String>,
    max: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Moved {
    moved: u64,
    refused: u64,
    unreadable: u64,
}

/// Moves messages to another queue.
#[utoipa::path(post, path = "/api/v5/queues/{name}/move", request_body = Move, responses((status = 200, body = Moved)))]
async fn move_messages(app: AppState, name: Path<String>, body: Json<Move>) -> Answer<Moved> {
    app.ask("queue", "moveMessages", json!({"from": *name, "to": body.to, "max": body.max})).await
}

/// Returns a group.
#[utoipa::path(get, path = "/api/v5/queues/{name}/groups/{group}", responses((status = 200, body = ConsumerGroup)))]
async fn get_group(app: AppState, Path((name, group)): Path<(String, String)>) -> Answer<ConsumerGroup> {
    get_queue(app, Path(name))
        .await?
        .0
        .groups
        .into_iter()
        .find(|one| one.name == group)
        .map(Json)
        .ok_or_else(|| ApiError::missing("the queue has no such group"))
}

/// Removes a group with its progress.
#[utoipa::path(delete, path = "/api/v5/queues/{name}/groups/{group}", responses((status = 204)))]
async fn delete_group(app: AppState, Path((name, group)): Path<(String, String)>) -> Done {
    let group = get_group(app.clone(), Path((name.clone(), group))).await?;
    app.tell("queue", "removeGroup", json!({"name": name, "group": group.name})).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Browse {
    /// `oldest` (the default), `newest`, a position, or `meta.cursor` of the page before.
    from: Option<String>,
    /// Messages: 20 by default.
    limit: Option<usize>,
    /// Topic filter.
    topic: Option<String>,
    since_unix_ms: Option<u64>,
    until_unix_ms: Option<u64>,
    /// Bytes of each payload: 65,536 by default and at most.
    payload_max: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct QueuedMessage {
    position: u64,
    time_unix_ms: u64,
    priority: u8,
    state: String,
    topic: String,
    bytes: u64,
    /// Base64.
    payload: String,
    /// The payload, if UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    due_unix_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<Vec<Vec<String>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    publisher: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dead: Option<Death>,
}

/// Origin of a dead letter.
#[derive(Serialize, Deserialize, ToSchema)]
struct Death {
    queue: String,
    group: String,
    reason: String,
    deliveries: u64,
    died_unix_ms: u64,
}

#[derive(Deserialize)]
struct Browsed {
    messages: Vec<QueuedMessage>,
    next: Value,
    unreadable: u64,
}

#[derive(Serialize, ToSchema)]
struct MessagePage {
    data: Vec<QueuedMessage>,
    meta: BrowseMeta,
}

#[derive(Serialize, ToSchema)]
struct BrowseMeta {
    hasnext: bool,
    cursor: Option<String>,
    /// Messages that the disk did not return.
    unreadable: u64,
}

/// Lists messages without consuming them.
#[utoipa::path(
    get,
    path = "/api/v5/queues/{name}/messages",
    params(Browse),
    responses((status = 200, body = MessagePage))
)]
async fn browse(app: AppState, name: Path<String>, query: Query<Browse>) -> Answer<MessagePage> {
    let Browse { from, limit, topic, since_unix_ms, until_unix_ms, payload_max } = query.0;
    let from = from.map(|text| serde_json::from_str(&text).unwrap_or(Value::String(text)));
    let fields = json!({
        "name": *name, "from": from, "max": limit.map(|limit| limit.min(ROWS_MAX)), "topic": topic,
        "since_unix_ms": since_unix_ms, "until_unix_ms": until_unix_ms, "payload_max": payload_max,
    });
    let Browsed { messages, next, unreadable } = app.ask("queue", "browse", fields).await?.0;
    let hasnext = !next.is_null();
    Ok(Json(MessagePage {
        data: messages,
        meta: BrowseMeta { hasnext, cursor: hasnext.then(|| next.to_string()), unreadable },
    }))
}
