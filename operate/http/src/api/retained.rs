//! Retained messages.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use primer::face::RetainedMessage;
use primer_broker::console::Branch;
use primer_core::topic::check_filter;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::{
    page::{Page, Paging, cut, time},
    routes::Routes,
};
use crate::{
    app::{App, AppState},
    auth::caller::Caller,
    error::{Answer, ApiError, Done},
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
    all.add(Role::Viewer, [routes!(list_retained), routes!(get_level)]);
    all.add(Role::Operator, [routes!(get_retained), routes!(delete_retained)]);
}

/// Bytes of a payload in the tree.
const PREVIEW_BYTES_MAX: usize = 256;

#[derive(Serialize, ToSchema)]
struct Retained {
    topic: String,
    qos: u8,
    bytes: usize,
    publish_at: Option<String>,
    /// Known at the publisher's node.
    from_clientid: Option<String>,
    /// Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
}

impl Retained {
    fn of(one: &RetainedMessage, bytes_max: Option<usize>) -> Self {
        let payload = one.message.payload();
        Self {
            topic: cut(one.message.topic()),
            qos: one.qos,
            bytes: payload.len(),
            publish_at: (one.unix_s > 0).then(|| time(u64::from(one.unix_s) * 1_000)),
            from_clientid: one.publisher.as_deref().map(str::to_owned),
            payload: bytes_max.map(|max| BASE64_STANDARD.encode(payload.get(..max).unwrap_or(payload))),
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Topic filter: `#` by default.
    topic: Option<String>,
    /// Part of the topic, in any case. Operators then get the first 256 bytes of each payload.
    like_topic: Option<String>,
}

/// Lists the retained messages, without payloads.
#[utoipa::path(
    get,
    path = "/api/v5/mqtt/retainer/messages",
    params(Paging, Filter),
    responses((status = 200, body = Page<Retained>))
)]
async fn list_retained(
    app: AppState,
    caller: Extension<Caller>,
    paging: Query<Paging>,
    Query(query): Query<Filter>,
) -> Answer<Page<Retained>> {
    let filter = query.topic.unwrap_or_else(|| "#".to_owned());
    let part = query.like_topic.unwrap_or_default().to_lowercase();
    let bytes_max = (caller.sees_payloads() && !part.is_empty()).then_some(PREVIEW_BYTES_MAX);
    check_filter(&filter).map_err(|error| ApiError::bad(format!("`topic` {error}")))?;
    app.walk(move |console| {
        let mut page = paging.begin();
        console.visit_retained(&filter, |one| {
            if part.is_empty() || one.message.topic().to_lowercase().contains(&part) {
                page.offer(|| Retained::of(one, bytes_max));
            }
        });
        Json(page)
    })
    .await
}

fn find(app: &App, topic: &str) -> Result<RetainedMessage, ApiError> {
    app.console.retained(topic).ok_or_else(|| ApiError::missing("the topic has no retained message"))
}

/// Returns a retained message.
#[utoipa::path(get, path = "/api/v5/mqtt/retainer/message/{topic}", responses((status = 200, body = Retained)))]
async fn get_retained(app: AppState, topic: Path<String>) -> Answer<Retained> {
    Ok(Json(Retained::of(&find(&app, &topic)?, Some(usize::MAX))))
}

/// Deletes a retained message at all nodes. No subscriber gets an empty message, which a device might act on.
#[utoipa::path(delete, path = "/api/v5/mqtt/retainer/message/{topic}", responses((status = 204)))]
async fn delete_retained(app: AppState, topic: Path<String>) -> Done {
    find(&app, &topic)?;
    app.console.delete_retained(&topic).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Below {
    /// Beginning of the topics, with the final `/`.
    prefix: Option<String>,
    /// `next` of the page before.
    from: Option<String>,
}

#[derive(Default, Serialize, ToSchema)]
struct Level {
    prefixes: Vec<String>,
    messages: Vec<Retained>,
    next: Option<String>,
}

/// Returns 100 entries of one level of the retained topics. Operators get the first 256 bytes of each payload.
#[utoipa::path(get, path = "/api/v5/mqtt/retainer/tree", params(Below), responses((status = 200, body = Level)))]
async fn get_level(app: AppState, caller: Extension<Caller>, query: Query<Below>) -> Json<Level> {
    let mut all =
        app.console.branches(query.prefix.as_deref().unwrap_or_default(), query.from.as_deref().unwrap_or_default());
    let mut level = Level::default();
    for branch in all.by_ref().take(100) {
        match branch {
            Branch::Prefix(prefix) => level.prefixes.push(cut(&prefix)),
            Branch::Leaf(one) => {
                level.messages.push(Retained::of(&one, caller.sees_payloads().then_some(PREVIEW_BYTES_MAX)));
            }
        }
    }
    level.next = all.next().map(|branch| match branch {
        Branch::Prefix(prefix) => prefix,
        Branch::Leaf(one) => one.message.topic().to_owned(),
    });
    Json(level)
}
