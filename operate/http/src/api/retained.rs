//! Retained message endpoints, backed by the `$CONTROL/retained/v1` commands.

use axum::{
    Extension, Json,
    extract::{Path, Query},
};
use primer_broker::commands::retained::{
    DeleteRetained, GetRetained, ListRetained, ListRetainedLevel, RetainedDetails, RetainedLevel,
};
use serde::{Deserialize, Serialize};

use super::{
    pagination::{Page, Paging, time},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::AppState,
    auth::caller::HttpCaller,
    error::{ApiResult, EmptyResult},
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(list_retained), routes!(get_level)]);
    all.add(Role::Operator, [routes!(get_retained), routes!(delete_retained)]);
}

#[derive(Serialize, utoipa::ToSchema)]
struct Retained {
    topic: String,
    qos: u8,
    bytes: usize,
    publish_at: Option<String>,
    /// Publisher's client ID. May be missing if its node is unreachable, or after the first 100 messages of a list.
    from_clientid: Option<String>,
    /// Base64-encoded payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
}

impl From<RetainedDetails> for Retained {
    fn from(RetainedDetails { topic, qos, bytes, published_unix_ms, publisher, payload }: RetainedDetails) -> Self {
        Self { topic, qos, bytes, publish_at: published_unix_ms.map(time), from_clientid: publisher, payload }
    }
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct RetainedFilter {
    /// Topic filter. Defaults to `#`.
    topic: Option<String>,
    /// Case-insensitive substring of the topic. If set, operators also receive the first 256 bytes of each payload.
    like_topic: Option<String>,
}

/// Lists the retained messages, without payloads.
#[utoipa::path(
    get,
    path = "/api/v5/mqtt/retainer/messages",
    params(Paging, RetainedFilter),
    responses((status = 200, body = Page<Retained>))
)]
async fn list_retained(
    app: AppState,
    caller: Extension<HttpCaller>,
    paging: Query<Paging>,
    Query(query): Query<RetainedFilter>,
) -> ApiResult<Page<Retained>> {
    let is_search = query.like_topic.as_ref().is_some_and(|part| !part.is_empty());
    let request = ListRetained {
        filter: query.topic,
        topic_contains: query.like_topic,
        preview: Some(is_search && caller.can_view_payloads()),
        skip: Some(paging.skip()),
        limit: Some(paging.limit()),
    };
    Ok(Json(paging.page_from_listing(app.list(request).await?)))
}

/// Returns a retained message.
#[utoipa::path(
    get, path = "/api/v5/mqtt/retainer/message/{topic}", responses((status = 200, body = Retained))
)]
async fn get_retained(app: AppState, Path(topic): Path<String>) -> ApiResult<Retained> {
    Ok(Json(app.call(GetRetained { topic }).await?.0.into()))
}

/// Deletes a retained message on all nodes, without sending an empty message to subscribers.
#[utoipa::path(delete, path = "/api/v5/mqtt/retainer/message/{topic}", responses((status = 204)))]
async fn delete_retained(app: AppState, Path(topic): Path<String>) -> EmptyResult {
    app.run(DeleteRetained { topic }).await
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct TreeParams {
    /// Topic prefix, including the trailing `/`.
    prefix: Option<String>,
    /// Value of `next` from the previous page.
    from: Option<String>,
}

#[derive(Serialize, utoipa::ToSchema)]
struct Level {
    prefixes: Vec<String>,
    messages: Vec<Retained>,
    next: Option<String>,
}

/// Lists up to 100 entries of one level of the retained topic tree.
///
/// Operators also receive the first 256 bytes of each payload.
#[utoipa::path(
    get, path = "/api/v5/mqtt/retainer/tree", params(TreeParams), responses((status = 200, body = Level))
)]
async fn get_level(app: AppState, caller: Extension<HttpCaller>, Query(query): Query<TreeParams>) -> ApiResult<Level> {
    let request =
        ListRetainedLevel { prefix: query.prefix, from: query.from, preview: Some(caller.can_view_payloads()) };
    let RetainedLevel { prefixes, messages, next } = app.list(request).await?;
    Ok(Json(Level { prefixes, messages: messages.into_iter().map(Retained::from).collect(), next }))
}
