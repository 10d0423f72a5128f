//! Subscriptions, and their filters, which EMQX calls topics.

use std::{
    collections::HashSet,
    hash::{BuildHasher, RandomState},
};

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use primer_broker::console::{Console, SubscriptionInfo};
use primer_core::topic;
use primer_mqtt::codec::packet::{RetainHandling, SubscribeOptions};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::{
    elsewhere::{ClientRequest, at_its_node},
    page::{Page, Paging, cut},
    publish::read_qos,
    routes::Routes,
};
use crate::{
    app::{App, AppState},
    error::{Answer, ApiError},
    guard::Audit,
    limits::ROWS_MAX,
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
    all.add(
        Role::Viewer,
        [routes!(list_subscriptions), routes!(list_client_subscriptions), routes!(list_topics), routes!(get_topic)],
    );
    all.add(Role::Operator, [routes!(subscribe), routes!(unsubscribe)]);
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(super) struct Subscription {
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

impl Subscription {
    fn of(console: &Console, SubscriptionInfo { client, filter, options }: SubscriptionInfo<'_>) -> Self {
        Self {
            node: home(console, client),
            clientid: cut(client),
            topic: cut(filter),
            qos: options.qos as u8,
            nl: options.no_local.into(),
            rap: options.retain_as_published.into(),
            rh: options.retain_handling as u8,
        }
    }
}

fn home(console: &Console, client: &str) -> String {
    console.session(client).and_then(|session| session.home).unwrap_or_else(|| console.node_name())
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    clientid: Option<String>,
    qos: Option<u8>,
    share_group: Option<String>,
    /// The exact filter.
    topic: Option<String>,
    /// Topic that the filter has to match.
    match_topic: Option<String>,
}

impl Filter {
    fn admits(&self, one: SubscriptionInfo<'_>) -> bool {
        let (group, plain) = topic::split_shared(one.filter).ok().flatten().unwrap_or(("", one.filter));
        self.qos.is_none_or(|qos| qos == one.options.qos as u8)
            && self.share_group.as_deref().is_none_or(|name| name == group)
            && self.topic.as_deref().is_none_or(|exact| [one.filter, plain].contains(&exact))
            && self.match_topic.as_deref().is_none_or(|name| topic::matches(plain, name))
    }
}

/// Lists the subscriptions.
#[utoipa::path(
    get,
    path = "/api/v5/subscriptions",
    params(Paging, Filter),
    responses((status = 200, body = Page<Subscription>))
)]
async fn list_subscriptions(app: AppState, paging: Query<Paging>, filter: Query<Filter>) -> Answer<Page<Subscription>> {
    app.walk(move |console| {
        let mut page = paging.begin();
        console.visit_subscriptions(filter.clientid.as_deref(), |one| {
            if filter.admits(one) {
                page.offer(|| Subscription::of(console, one));
            }
        });
        Json(page)
    })
    .await
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListSubscriptions;

impl ClientRequest for ListSubscriptions {
    const CHANNEL: &'static str = "$cluster/http/subscriptions";
    type Reply = Vec<Subscription>;

    async fn carry_out(self, app: &App, client: String) -> Result<Self::Reply, ApiError> {
        app.walk(move |console| {
            let mut all = Vec::new();
            console.visit_subscriptions(Some(&client), |one| {
                all.extend((all.len() < ROWS_MAX).then(|| Subscription::of(console, one)));
            });
            all
        })
        .await
    }
}

/// Lists the first 1,000 subscriptions of a client of any node.
#[utoipa::path(
    get,
    path = "/api/v5/clients/{clientid}/subscriptions",
    responses((status = 200, body = Vec<Subscription>))
)]
async fn list_client_subscriptions(app: AppState, id: Path<String>) -> Answer<Vec<Subscription>> {
    at_its_node(&app, id.0, ListSubscriptions).await.map(Json)
}

#[derive(Deserialize, ToSchema)]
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

/// Subscribes on behalf of a client, within the rights of the client.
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
    let handling = [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never].get(usize::from(body.rh));
    let retain_handling = *handling
        .filter(|_| body.nl.max(body.rap) <= 1)
        .ok_or_else(|| ApiError::bad("`nl` and `rap` are 0 or 1, and `rh` is 0 to 2"))?;
    let options = SubscribeOptions {
        qos: read_qos(body.qos)?.min(app.console.options().protocol.qos_max),
        no_local: body.nl == 1,
        retain_as_published: body.rap == 1,
        retain_handling,
    };
    app.console.set_subscription(&id, &body.topic, Some(options)).await?;
    app.synced().await?;
    let row = Subscription::of(&app.console, SubscriptionInfo { client: &id, filter: &body.topic, options });
    Ok((Extension(Audit::Detail(body.topic)), Json(row)))
}

#[derive(Deserialize, ToSchema)]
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
    app.console.set_subscription(&id, &body.topic, None).await?;
    Ok((Extension(Audit::Detail(body.topic)), app.synced().await?))
}

#[derive(Serialize, ToSchema)]
struct Route {
    topic: String,
    node: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Exact {
    topic: Option<String>,
}

fn routes_of(console: &Console, paging: Paging, exact: Option<&str>) -> Page<Route> {
    let mut page = paging.begin();
    let mut seen = HashSet::new();
    let hasher = RandomState::new();
    console.visit_subscriptions(None, |one| {
        if exact.is_none_or(|exact| exact == one.filter) && seen.insert(hasher.hash_one(one.filter)) {
            page.offer(|| Route { topic: cut(one.filter), node: home(console, one.client) });
        }
    });
    page
}

/// Lists the filters with subscribers.
#[utoipa::path(get, path = "/api/v5/topics", params(Paging, Exact), responses((status = 200, body = Page<Route>)))]
async fn list_topics(app: AppState, paging: Query<Paging>, query: Query<Exact>) -> Answer<Page<Route>> {
    app.walk(move |console| Json(routes_of(console, *paging, query.topic.as_deref()))).await
}

/// Looks up a filter.
#[utoipa::path(get, path = "/api/v5/topics/{topic}", responses((status = 200, body = Vec<Route>)))]
async fn get_topic(app: AppState, topic: Path<String>) -> Answer<Vec<Route>> {
    let page = app.walk(move |console| routes_of(console, Paging::default(), Some(&topic))).await?;
    Some(Json(page.data))
        .filter(|all| !all.is_empty())
        .ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "TOPIC_NOT_FOUND", "nobody subscribes to this filter"))
}
