//! Endpoints for subscriptions and their filters, which EMQX calls topics.

use std::{
    collections::HashSet,
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use primer::internal::cluster::Call;
use primer_broker::admin::console::{Console, SubscriptionInfo};
use primer_core::topic;
use primer_mqtt::codec::packet::{RetainHandling, SubscribeOptions};
use serde::{Deserialize, Serialize};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ListRange, Rows, Scope},
    forward::{ForClient, Outcome, call_session_owner},
    pagination::{Page, Paging, cut},
    publish::read_qos,
    routes::{Routes, routes},
};
use crate::{
    app::{App, AppState},
    error::{Answer, ApiError},
    guard::Audit,
    limits::ROWS_MAX,
    options::Role,
};

pub(super) fn add(all: &mut Routes) {
    all.add(
        Role::Viewer,
        [routes!(list_subscriptions), routes!(list_client_subscriptions), routes!(list_topics), routes!(get_topic)],
    );
    all.add(Role::Operator, [routes!(subscribe), routes!(unsubscribe)]);
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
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
    fn of(node: &str, SubscriptionInfo { client, filter, options }: SubscriptionInfo<'_>) -> Self {
        Self {
            node: node.to_owned(),
            clientid: cut(client),
            topic: cut(filter),
            qos: options.qos as u8,
            nl: options.no_local.into(),
            rap: options.retain_as_published.into(),
            rh: options.retain_handling as u8,
        }
    }
}

fn leader(console: &Console, client: &str) -> String {
    console.session(client).and_then(|session| session.leader).unwrap_or_else(|| console.node_name())
}

#[derive(Clone, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Filter {
    clientid: Option<String>,
    qos: Option<u8>,
    share_group: Option<String>,
    /// Topic filter to match exactly.
    topic: Option<String>,
    /// Returns only subscriptions that match this topic.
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

impl Call for ListRange<Filter> {
    const CHANNEL: &'static str = "$cluster/http/all-subscriptions";
    type State = App;
    type Reply = Rows<Subscription>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        self.walk(app, Filter::offer_rows).await
    }
}

impl Filter {
    fn offer_rows(&self, console: &Console, leader: &str, rows: &mut Rows<Subscription>) {
        console.visit_subscriptions(leader, self.clientid.as_deref(), |sub| {
            if self.admits(sub) {
                rows.offer(|| Subscription::of(leader, sub));
            }
        });
    }
}

/// Lists subscriptions, grouped by node.
#[utoipa::path(
    get,
    path = "/api/v5/subscriptions",
    params(Paging, Filter, Scope),
    responses((status = 200, body = Page<Subscription>))
)]
async fn list_subscriptions(
    app: AppState,
    paging: Query<Paging>,
    filter: Query<Filter>,
    scope: Query<Scope>,
) -> ClusterAnswer<Page<Subscription>> {
    scope.page(&app, *paging, filter.0).await
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListSubscriptions;

impl Call for ForClient<ListSubscriptions> {
    const CHANNEL: &'static str = "$cluster/http/subscriptions";
    type State = App;
    type Reply = Outcome<Vec<Subscription>>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        Some(self.request.carry_out(app, self.client).await.map_err(Into::into))
    }
}

impl ListSubscriptions {
    async fn carry_out(self, app: &App, client: String) -> Result<Vec<Subscription>, ApiError> {
        app.walk(move |console| {
            let mut all = Vec::new();
            let leader = leader(console, &client);
            console.visit_subscriptions(&leader, Some(&client), |sub| {
                all.extend((all.len() < ROWS_MAX).then(|| Subscription::of(&leader, sub)));
            });
            all
        })
        .await
    }
}

/// Lists up to 1,000 of a client's subscriptions.
#[utoipa::path(
    get,
    path = "/api/v5/clients/{clientid}/subscriptions",
    responses((status = 200, body = Vec<Subscription>))
)]
async fn list_client_subscriptions(app: AppState, id: Path<String>) -> Answer<Vec<Subscription>> {
    call_session_owner(&app, id.0, ListSubscriptions).await.map(Json)
}

#[derive(Clone, Default, Serialize, Deserialize, utoipa::ToSchema)]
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

impl Subscribe {
    fn options(&self, console: &Console) -> Result<SubscribeOptions, ApiError> {
        let handling = [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never].get(usize::from(self.rh));
        let retain_handling = *handling
            .filter(|_| self.nl.max(self.rap) <= 1)
            .ok_or_else(|| ApiError::bad("`nl` and `rap` must be 0 or 1, and `rh` must be 0, 1 or 2"))?;
        Ok(SubscribeOptions {
            qos: read_qos(self.qos)?.min(console.options().protocol.qos_max),
            no_local: self.nl == 1,
            retain_as_published: self.rap == 1,
            retain_handling,
        })
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SetSubscription {
    subscription: Subscribe,
    is_wanted: bool,
}

impl Call for ForClient<SetSubscription> {
    const CHANNEL: &'static str = "$cluster/http/subscribe";
    type State = App;
    type Reply = Outcome<Subscription>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        Some(self.request.carry_out(app, self.client).await.map_err(Into::into))
    }
}

impl SetSubscription {
    async fn carry_out(self, app: &App, client: String) -> Result<Subscription, ApiError> {
        let filter = &self.subscription.topic;
        let options = self.subscription.options(&app.console)?;
        app.console.set_subscription(&client, filter, self.is_wanted.then_some(options)).await?;
        app.synced().await?;
        Ok(Subscription::of(&app.console.node_name(), SubscriptionInfo { client: &client, filter, options }))
    }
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
    let row = call_session_owner(&app, id.0, SetSubscription { subscription: body.clone(), is_wanted: true }).await?;
    Ok((Extension(Audit::Detail(body.topic)), Json(row)))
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
    let subscription = Subscribe { topic: body.topic.clone(), ..Subscribe::default() };
    call_session_owner(&app, id.0, SetSubscription { subscription, is_wanted: false }).await?;
    Ok((Extension(Audit::Detail(body.topic)), StatusCode::NO_CONTENT))
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(super) struct Route {
    topic: String,
    node: String,
}

#[derive(Clone, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ExactTopicFilter {
    topic: Option<String>,
}

impl Call for ListRange<ExactTopicFilter> {
    const CHANNEL: &'static str = "$cluster/http/routes";
    type State = App;
    type Reply = Rows<Route>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        self.walk(app, ExactTopicFilter::offer_rows).await
    }
}

impl ExactTopicFilter {
    fn offer_rows(&self, console: &Console, leader: &str, rows: &mut Rows<Route>) {
        let mut seen = HashSet::new();
        let hasher = RandomState::new();
        console.visit_subscriptions(leader, None, |sub| {
            let is_wanted = self.topic.as_deref().is_none_or(|exact| exact == sub.filter);
            if is_wanted && seen.insert(hasher.hash_one(sub.filter)) {
                rows.offer(|| Route { topic: cut(sub.filter), node: leader.to_owned() });
            }
        });
    }
}

/// Lists subscribed topic filters, with one entry per filter and node.
#[utoipa::path(
    get,
    path = "/api/v5/topics",
    params(Paging, ExactTopicFilter, Scope),
    responses((status = 200, body = Page<Route>))
)]
async fn list_topics(
    app: AppState,
    paging: Query<Paging>,
    query: Query<ExactTopicFilter>,
    scope: Query<Scope>,
) -> ClusterAnswer<Page<Route>> {
    scope.page(&app, *paging, query.0).await
}

/// Lists the nodes that have subscribers for a topic filter.
#[utoipa::path(
    get, path = "/api/v5/topics/{topic}", params(Scope), responses((status = 200, body = Vec<Route>))
)]
async fn get_topic(app: AppState, topic: Path<String>, scope: Query<Scope>) -> ClusterAnswer<Vec<Route>> {
    let ClusterResponse { body, missing } =
        scope.page(&app, Paging::default(), ExactTopicFilter { topic: Some(topic.clone()) }).await?;
    if body.data.is_empty() {
        let silent =
            if missing.is_empty() { String::new() } else { format!(" (no response from {})", missing.join(", ")) };
        let message = format!("no subscribers for topic filter {:?}{silent}", topic.0);
        return Err(ApiError::new(StatusCode::NOT_FOUND, "TOPIC_NOT_FOUND", message));
    }
    Ok(ClusterResponse { body: body.data, missing })
}
