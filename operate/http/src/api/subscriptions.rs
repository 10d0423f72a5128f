//! Endpoints for subscriptions and their filters, which EMQX calls topics. They are backed by the `$CONTROL/client/v1`
//! commands.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use primer_broker::commands::client::{
    AddSubscription, ListClientSubscriptions, ListSubscribedTopics, ListSubscriptions, RemoveSubscription,
    SubscribedTopic, SubscriptionDetails,
};
use serde::{Deserialize, Serialize};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam},
    pagination::{Page, Paging},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::AppState,
    error::{ApiError, ApiResult},
    guard::AuditDetail,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(
        Role::Viewer,
        [routes!(list_subscriptions), routes!(list_client_subscriptions), routes!(list_topics), routes!(get_topic)],
    );
    all.add(Role::Operator, [routes!(subscribe), routes!(unsubscribe)]);
}

#[derive(Serialize, utoipa::ToSchema)]
struct Subscription {
    node: String,
    clientid: String,
    topic: String,
    qos: u8,
    /// No Local.
    nl: u8,
    /// Retain As Published.
    rap: u8,
    /// Retain Handling.
    rh: u8,
}

impl From<SubscriptionDetails> for Subscription {
    fn from(details: SubscriptionDetails) -> Self {
        Self {
            node: details.node,
            clientid: details.client,
            topic: details.topic,
            qos: details.qos,
            nl: details.no_local.into(),
            rap: details.retain_as_published.into(),
            rh: details.retain_handling,
        }
    }
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct SubscriptionFilter {
    clientid: Option<String>,
    qos: Option<u8>,
    share_group: Option<String>,
    /// Topic filter to match exactly.
    topic: Option<String>,
    /// Returns only subscriptions that match this topic.
    match_topic: Option<String>,
}

/// Lists subscriptions, grouped by node.
#[utoipa::path(
    get,
    path = "/api/v5/subscriptions",
    params(Paging, SubscriptionFilter, ScopeParam),
    responses((status = 200, body = Page<Subscription>))
)]
async fn list_subscriptions(
    app: AppState,
    paging: Query<Paging>,
    filter: Query<SubscriptionFilter>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Page<Subscription>> {
    let SubscriptionFilter { clientid: client, qos, share_group, topic, match_topic } = filter.0;
    let (node, skip, limit) = (scope.0.node, Some(paging.skip()), Some(paging.limit()));
    let request = ListSubscriptions { client, qos, share_group, topic, match_topic, node, skip, limit };
    Ok(ClusterResponse::from_listing(*paging, app.list(request).await?))
}

/// Lists up to 1,000 of a client's subscriptions.
#[utoipa::path(
    get,
    path = "/api/v5/clients/{clientid}/subscriptions",
    responses((status = 200, body = Vec<Subscription>))
)]
async fn list_client_subscriptions(app: AppState, id: Path<String>) -> ApiResult<Vec<Subscription>> {
    let listing = app.call_for_client(ListClientSubscriptions { client: id.0 }).await?;
    Ok(Json(listing.rows.into_iter().map(Subscription::from).collect()))
}

#[derive(Deserialize, utoipa::ToSchema)]
struct Subscribe {
    topic: String,
    #[serde(default)]
    #[schema(maximum = 2)]
    qos: u8,
    #[serde(default)]
    #[schema(maximum = 1)]
    nl: u8,
    #[serde(default)]
    #[schema(maximum = 1)]
    rap: u8,
    #[serde(default)]
    #[schema(maximum = 2)]
    rh: u8,
}

/// Subscribes on behalf of a client. The client's own permissions apply.
#[utoipa::path(
    post,
    path = "/api/v5/clients/{clientid}/subscribe",
    request_body = Subscribe,
    responses((status = 200, body = Subscription))
)]
async fn subscribe(
    app: AppState,
    id: Path<String>,
    Json(body): Json<Subscribe>,
) -> Result<impl IntoResponse, ApiError> {
    if body.nl > 1 || body.rap > 1 || body.rh > 2 {
        return Err(ApiError::bad("`nl` and `rap` must be 0 or 1, and `rh` must be 0, 1 or 2"));
    }
    let request = AddSubscription {
        client: id.0,
        topic: body.topic.clone(),
        qos: body.qos,
        no_local: body.nl == 1,
        retain_as_published: body.rap == 1,
        retain_handling: body.rh,
    };
    let row = Subscription::from(app.call_for_client(request).await?);
    Ok((Extension(AuditDetail::Detail(body.topic)), Json(row)))
}

#[derive(Deserialize, utoipa::ToSchema)]
struct Unsubscribe {
    topic: String,
}

/// Unsubscribes on behalf of a client.
#[utoipa::path(
    post,
    path = "/api/v5/clients/{clientid}/unsubscribe",
    request_body = Unsubscribe,
    responses((status = 204))
)]
async fn unsubscribe(
    app: AppState,
    id: Path<String>,
    Json(body): Json<Unsubscribe>,
) -> Result<impl IntoResponse, ApiError> {
    app.call_for_client(RemoveSubscription { client: id.0, topic: body.topic.clone() }).await?;
    Ok((Extension(AuditDetail::Detail(body.topic)), StatusCode::NO_CONTENT))
}

#[derive(Serialize, utoipa::ToSchema)]
struct Route {
    topic: String,
    node: String,
}

impl From<SubscribedTopic> for Route {
    fn from(SubscribedTopic { topic, node }: SubscribedTopic) -> Self {
        Self { topic, node }
    }
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ExactTopicFilter {
    topic: Option<String>,
}

/// Lists subscribed topic filters, with one entry per filter and node.
#[utoipa::path(
    get,
    path = "/api/v5/topics",
    params(Paging, ExactTopicFilter, ScopeParam),
    responses((status = 200, body = Page<Route>))
)]
async fn list_topics(
    app: AppState,
    paging: Query<Paging>,
    query: Query<ExactTopicFilter>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Page<Route>> {
    let (skip, limit) = (Some(paging.skip()), Some(paging.limit()));
    let request = ListSubscribedTopics { topic: query.0.topic, node: scope.0.node, skip, limit };
    Ok(ClusterResponse::from_listing(*paging, app.list(request).await?))
}

/// Lists the nodes that have subscribers for a topic filter.
#[utoipa::path(
    get, path = "/api/v5/topics/{topic}", params(ScopeParam), responses((status = 200, body = Vec<Route>))
)]
async fn get_topic(app: AppState, topic: Path<String>, scope: Query<ScopeParam>) -> ClusterAnswer<Vec<Route>> {
    let query = Query(ExactTopicFilter { topic: Some(topic.clone()) });
    let ClusterResponse { body, missing } = list_topics(app, Query::default(), query, scope).await?;
    if body.data.is_empty() {
        let silent =
            if missing.is_empty() { String::new() } else { format!(" (no response from {})", missing.join(", ")) };
        let message = format!("no subscribers for topic filter {:?}{silent}", topic.0);
        return Err(ApiError::new(StatusCode::NOT_FOUND, "TOPIC_NOT_FOUND", message));
    }
    Ok(ClusterResponse { body: body.data, missing })
}
