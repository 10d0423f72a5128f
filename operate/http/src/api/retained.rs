//! Endpoints for retained messages.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use primer::internal::{cluster::Call, frontend::RetainedMessage};
use primer_broker::admin::console::{Console, RetainedTreeEntry};
use primer_core::topic::check_filter;
use serde::{Deserialize, Serialize};

use super::{
    pagination::{Page, Paging, cut, time},
    routes::{Routes, routes},
};
use crate::{
    app::{App, AppState},
    auth::caller::Caller,
    error::{Answer, ApiError, Done},
    options::Role,
};

pub(super) fn add(all: &mut Routes) {
    all.add(Role::Viewer, [routes!(list_retained), routes!(get_level)]);
    all.add(Role::Operator, [routes!(get_retained), routes!(delete_retained)]);
}

/// Bytes of a payload in the tree.
const PREVIEW_BYTES_MAX: usize = 256;

/// Number of messages of an answer whose publishers are asked for at other nodes.
const PUBLISHERS_MAX: usize = 100;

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

/// Asks a node for the publishers of some retained topics. Copies at other nodes do not have the publisher.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListPublishers(Vec<String>);

impl Call for ListPublishers {
    const CHANNEL: &'static str = "$cluster/http/retained-publishers";
    type State = App;

    /// An entry for each topic.
    type Reply = Vec<Option<String>>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        let publisher = |topic: &String| Some(app.console.retained(topic)?.publisher?.to_string());
        Some(self.0.iter().map(publisher).collect())
    }
}

/// Adds the publishers that only other nodes know.
async fn add_publishers(app: &App, messages: &mut [Retained]) {
    let lacks_publisher = |one: &&mut Retained| one.from_clientid.is_none() && !one.topic.starts_with("$SYS/");
    let mut unknown: Vec<_> = messages.iter_mut().take(PUBLISHERS_MAX).filter(lacks_publisher).collect();
    if unknown.is_empty() {
        return;
    }
    let question = ListPublishers(unknown.iter().map(|message| message.topic.clone()).collect());
    for (_, publishers) in app.console.node().backend().call_others(&question, |_| true).await.by_node {
        for (message, publisher) in unknown.iter_mut().zip(publishers) {
            message.from_clientid = message.from_clientid.take().or(publisher);
        }
    }
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Topic filter. Defaults to `#`.
    topic: Option<String>,
    /// Case-insensitive substring of the topic. If set, operators also receive the first 256 bytes of each payload.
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
    let bytes_max = (caller.can_view_payloads() && !part.is_empty()).then_some(PREVIEW_BYTES_MAX);
    check_filter(&filter).map_err(|error| ApiError::bad(format!("invalid topic filter {filter:?}: {error}")))?;
    let list = move |console: &Console| {
        let mut page = paging.begin();
        console.visit_retained(&filter, |retained| {
            if part.is_empty() || retained.message.topic().to_lowercase().contains(&part) {
                page.offer(|| Retained::of(retained, bytes_max));
            }
        });
        page
    };
    let mut page = app.walk(list).await?;
    add_publishers(&app, &mut page.data).await;
    Ok(Json(page))
}

fn find(app: &App, topic: &str) -> Result<RetainedMessage, ApiError> {
    app.console.retained(topic).ok_or_else(|| ApiError::missing(format!("no retained message for topic {topic:?}")))
}

/// Returns a retained message.
#[utoipa::path(
    get, path = "/api/v5/mqtt/retainer/message/{topic}", responses((status = 200, body = Retained))
)]
async fn get_retained(app: AppState, topic: Path<String>) -> Answer<Retained> {
    let mut message = Retained::of(&find(&app, &topic)?, Some(usize::MAX));
    add_publishers(&app, std::slice::from_mut(&mut message)).await;
    Ok(Json(message))
}

/// Deletes a retained message on all nodes, without sending an empty message to subscribers.
#[utoipa::path(delete, path = "/api/v5/mqtt/retainer/message/{topic}", responses((status = 204)))]
async fn delete_retained(app: AppState, topic: Path<String>) -> Done {
    find(&app, &topic)?;
    app.console.delete_retained(&topic).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct TreeParams {
    /// Topic prefix, including the trailing `/`.
    prefix: Option<String>,
    /// Value of `next` from the previous page.
    from: Option<String>,
}

#[derive(Default, Serialize, utoipa::ToSchema)]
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
async fn get_level(app: AppState, caller: Extension<Caller>, query: Query<TreeParams>) -> Json<Level> {
    let mut level = level_of(&app, &caller, &query);
    add_publishers(&app, &mut level.messages).await;
    Json(level)
}

fn level_of(app: &App, caller: &Caller, query: &TreeParams) -> Level {
    let mut all =
        app.console.branches(query.prefix.as_deref().unwrap_or_default(), query.from.as_deref().unwrap_or_default());
    let mut level = Level::default();
    for branch in all.by_ref().take(100) {
        match branch {
            RetainedTreeEntry::Prefix(prefix) => level.prefixes.push(cut(&prefix)),
            RetainedTreeEntry::Leaf(one) => {
                level.messages.push(Retained::of(&one, caller.can_view_payloads().then_some(PREVIEW_BYTES_MAX)));
            }
        }
    }
    level.next = all.next().map(|branch| match branch {
        RetainedTreeEntry::Prefix(prefix) => prefix,
        RetainedTreeEntry::Leaf(one) => one.message.topic().to_owned(),
    });
    level
}
