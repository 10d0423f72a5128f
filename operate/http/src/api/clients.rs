//! Endpoints for the clients and sessions on all nodes.

use std::{collections::BTreeSet, net::IpAddr, ops::RangeInclusive, sync::Arc};

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::future::join_all;
use primer::internal::cluster::Call;
use primer_broker::admin::console::{Console, SessionError, SessionInfo, SessionMessage};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ListRange, Rows, Scope, missing_header},
    forward::{ForClient, Outcome, call_session_owner},
    pagination::{Page, Paging, check_bulk, cut, read_time, time},
    routes::{Routes, routes},
};
use crate::{
    app::{App, AppState},
    error::{Answer, ApiError},
    guard::Audit,
    options::Role,
};

pub(super) fn add(all: &mut Routes) {
    all.add(Role::Viewer, [routes!(list_clients), routes!(scroll_clients), routes!(get_client)]);
    all.add(
        Role::Operator,
        [routes!(disconnect), routes!(disconnect_all), routes!(list_waiting), routes!(list_in_flight)],
    );
}

/// MQTT client and its session. If `fields` is specified, only those fields are included.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default)]
pub(super) struct Client {
    clientid: String,
    username: Option<String>,
    node: String,
    connected: bool,
    connected_at: Option<String>,
    disconnected_at: Option<String>,
    ip_address: Option<String>,
    port: Option<u16>,
    proto_name: String,
    proto_ver: Option<u8>,
    keepalive: Option<u16>,
    clean_start: bool,
    expiry_interval: u32,
    is_persistent: bool,
    durable: bool,
    subscriptions_cnt: usize,
    mqueue_len: usize,
    mqueue_max: u64,
    mqueue_dropped: u32,
    inflight_cnt: usize,
    inflight_max: usize,
    recv_msg: u64,
    send_msg: u32,
}

impl Client {
    fn of(console: &Console, one: SessionInfo) -> Self {
        let peer = one.identity.as_ref().map(|identity| identity.peer);
        Self {
            clientid: cut(&one.id),
            username: one.identity.and_then(|identity| identity.username.as_deref().map(cut)),
            node: one.leader.unwrap_or_else(|| console.node_name()),
            connected: one.is_connected,
            connected_at: one.connected_unix_ms.map(time),
            disconnected_at: one.disconnected_unix_ms.map(time),
            ip_address: peer.map(|peer| peer.ip().to_string()),
            port: peer.map(|peer| peer.port()),
            proto_name: if one.level == Some(3) { "MQIsdp" } else { "MQTT" }.to_owned(),
            proto_ver: one.level,
            keepalive: one.keep_alive_s,
            clean_start: one.clean_start,
            expiry_interval: one.expiry_s,
            is_persistent: one.expiry_s > 0,
            durable: one.is_durable,
            subscriptions_cnt: one.subscriptions,
            mqueue_len: one.waiting,
            mqueue_max: console.options().queue.messages_max as u64,
            mqueue_dropped: one.dropped,
            inflight_cnt: one.in_flight,
            inflight_max: one.window,
            recv_msg: one.received,
            send_msg: one.sent,
        }
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
enum ConnState {
    Connected,
    Disconnected,
}

#[derive(Clone, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    clientid: Option<String>,
    username: Option<String>,
    /// Substring of the client ID.
    like_clientid: Option<String>,
    /// Substring of the user name.
    like_username: Option<String>,
    #[param(value_type = Option<String>)]
    ip_address: Option<IpAddr>,
    #[param(inline)]
    conn_state: Option<ConnState>,
    proto_ver: Option<u8>,
    clean_start: Option<bool>,
    /// Earliest connection time, as an RFC 3339 timestamp or a Unix timestamp in milliseconds.
    gte_connected_at: Option<String>,
    lte_connected_at: Option<String>,
    /// Comma-separated list of fields to return, or `all`.
    fields: Option<String>,
    /// Value of `meta.cursor` from the previous page.
    cursor: Option<String>,
}

impl Filter {
    fn admits(&self, one: &SessionInfo) -> bool {
        let user = one.identity.as_ref().and_then(|identity| identity.username.as_deref()).unwrap_or_default();
        self.clientid.as_deref().is_none_or(|id| *id == *one.id)
            && self.username.as_deref().is_none_or(|name| name == user)
            && self.like_clientid.as_deref().is_none_or(|part| one.id.contains(part))
            && self.like_username.as_deref().is_none_or(|part| user.contains(part))
            && self.ip_address.is_none_or(|ip| one.identity.as_ref().is_some_and(|identity| identity.peer.ip() == ip))
            && self.conn_state.as_ref().is_none_or(|state| (*state == ConnState::Connected) == one.is_connected)
            && self.proto_ver.is_none_or(|level| Some(level) == one.level)
            && self.clean_start.is_none_or(|is| is == one.clean_start)
    }
}

/// List of clients. Each row has the number of its session.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Clients {
    filter: Filter,
    connected_unix_ms: RangeInclusive<u64>,
    /// Node and number of the last session of the page before.
    after: Option<(String, u64)>,
}

impl Clients {
    fn of(filter: Filter) -> Result<Self, ApiError> {
        let bound = |name, text: &Option<String>| text.as_ref().map(|text| read_time(name, text, 1)).transpose();
        let earliest = bound("gte_connected_at", &filter.gte_connected_at)?.unwrap_or(0);
        let latest = bound("lte_connected_at", &filter.lte_connected_at)?.unwrap_or(u64::MAX);
        let read_cursor = |text: &str| {
            let place = text.split_once('-').and_then(|(number, node)| Some((node.to_owned(), number.parse().ok()?)));
            place.ok_or_else(|| {
                ApiError::bad(format!("invalid cursor {text:?}")).with_hint("pass `meta.cursor` from the previous page")
            })
        };
        let after = filter.cursor.as_deref().map(read_cursor).transpose()?;
        Ok(Self { filter, connected_unix_ms: earliest..=latest, after })
    }
}

impl Call for ListRange<Clients> {
    const CHANNEL: &'static str = "$cluster/http/clients";
    type State = App;
    type Reply = Rows<(u64, Client)>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        self.walk(app, Clients::offer_rows).await
    }
}

impl Clients {
    fn offer_rows(&self, console: &Console, leader: &str, rows: &mut Rows<(u64, Client)>) {
        let own = console.node_name();
        let is_wanted = |one: &SessionInfo| {
            one.leader.as_deref().unwrap_or(&own) == leader
                && self.after.as_ref().is_none_or(|(node, number)| (leader, one.number) > (node.as_str(), *number))
                && self.connected_unix_ms.contains(&one.connected_unix_ms.unwrap_or(0))
                && self.filter.admits(one)
        };
        for session in console.sessions().filter(is_wanted) {
            rows.offer(|| (session.number, Client::of(console, session)));
        }
    }
}

/// Lists clients, grouped by node, oldest session first.
#[utoipa::path(
    get,
    path = "/api/v5/clients",
    params(Paging, Filter, Scope),
    responses((status = 200, body = Page<Client>))
)]
async fn list_clients(
    app: AppState,
    paging: Query<Paging>,
    filter: Query<Filter>,
    scope: Query<Scope>,
) -> ClusterAnswer<Page<Value>> {
    let ClusterResponse { body, missing } = scope.page(&app, *paging, Clients::of(filter.0.clone())?).await?;
    let Page { data, mut meta } = body;
    meta.cursor = data.last().filter(|_| meta.hasnext).map(|(number, last)| format!("{number}-{}", last.node));
    let fields: Option<BTreeSet<&str>> =
        filter.fields.as_deref().filter(|all| *all != "all").map(|all| all.split(',').collect());
    let row = |(_, client): (u64, Client)| {
        let mut row = json!(client);
        if let Some((row, fields)) = row.as_object_mut().zip(fields.as_ref()) {
            row.retain(|name, _| fields.contains(&**name));
        }
        row
    };
    Ok(ClusterResponse { body: Page { data: data.into_iter().map(row).collect(), meta }, missing })
}

/// Lists clients with cursor-based pagination, which is stable while clients connect and disconnect.
#[utoipa::path(
    get,
    path = "/api/v5/clients_v2",
    params(Paging, Filter, Scope),
    responses((status = 200, body = Page<Client>))
)]
async fn scroll_clients(
    app: AppState,
    paging: Query<Paging>,
    filter: Query<Filter>,
    scope: Query<Scope>,
) -> ClusterAnswer<Page<Value>> {
    list_clients(app, paging, filter, scope).await
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GetClient;

impl Call for ForClient<GetClient> {
    const CHANNEL: &'static str = "$cluster/http/client";
    type State = App;
    type Reply = Outcome<Client>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        let session = app.console.session(&self.client).ok_or_else(|| ApiError::from(SessionError::Unknown).into());
        Some(session.map(|session| Client::of(&app.console, session)))
    }
}

/// Returns a client, regardless of which node it is connected to.
#[utoipa::path(get, path = "/api/v5/clients/{clientid}", responses((status = 200, body = Client)))]
async fn get_client(app: AppState, id: Path<String>) -> Answer<Client> {
    call_session_owner(&app, id.0, GetClient).await.map(Json)
}

#[derive(Clone, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DisconnectParams {
    /// Whether to also delete a persistent session and its queued messages.
    discard: Option<bool>,
}

impl Call for ForClient<DisconnectParams> {
    const CHANNEL: &'static str = "$cluster/http/disconnect";
    type State = App;
    type Reply = Outcome<()>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        Some(self.request.carry_out(app, self.client).await.map_err(Into::into))
    }
}

impl DisconnectParams {
    async fn carry_out(self, app: &App, client: String) -> Result<(), ApiError> {
        let discards = self.discard == Some(true);
        app.console.disconnect(&client, discards).await?;
        if discards {
            app.synced().await?;
        }
        Ok(())
    }
}

/// Disconnects a client. Unlike in EMQX, a persistent session is kept by default.
#[utoipa::path(delete, path = "/api/v5/clients/{clientid}", params(DisconnectParams), responses((status = 204)))]
async fn disconnect(
    app: AppState,
    id: Path<String>,
    query: Query<DisconnectParams>,
) -> Result<impl IntoResponse, ApiError> {
    let discards = query.discard == Some(true);
    call_session_owner(&app, id.0, query.0).await?;
    Ok((discards.then(|| Extension(Audit::Detail("(session deleted)".to_owned()))), StatusCode::NO_CONTENT))
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct DisconnectAll(Vec<String>);

impl Call for DisconnectAll {
    const CHANNEL: &'static str = "$cluster/http/disconnect-all";
    type State = App;
    type Reply = ();

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        join_all(self.0.iter().map(|id| app.console.disconnect(id, false))).await;
        Some(())
    }
}

/// Disconnects multiple clients.
#[utoipa::path(
    post, path = "/api/v5/clients/kickout/bulk", request_body = Vec<String>, responses((status = 204))
)]
async fn disconnect_all(app: AppState, ids: Json<Vec<String>>) -> Result<impl IntoResponse, ApiError> {
    check_bulk(&ids)?;
    let replies = Scope { node: None }.ask(&app, DisconnectAll(ids.to_vec())).await?;
    Ok((Extension(Audit::Detail(ids.join(", "))), missing_header(&replies.missing), StatusCode::NO_CONTENT))
}

#[derive(Clone, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Base64,
    Plain,
    None,
}

#[derive(Clone, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct SessionMessageParams {
    /// Value of `meta.position` from the previous page.
    position: Option<String>,
    /// Payload encoding. Defaults to `base64`.
    #[param(inline)]
    payload: Option<Encoding>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
struct Held {
    msgid: String,
    topic: String,
    qos: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
struct HeldMeta {
    count: usize,
    /// Position of the next page, or `end_of_data`.
    position: String,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(super) struct HeldPage {
    data: Vec<Held>,
    meta: HeldMeta,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListSessionMessages {
    is_sent: bool,
    limit: usize,
    query: SessionMessageParams,
}

impl Call for ForClient<ListSessionMessages> {
    const CHANNEL: &'static str = "$cluster/http/held";
    type State = App;
    type Reply = Outcome<HeldPage>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        Some(held(app, &self.client, self.request).await.map_err(Into::into))
    }
}

async fn held(
    app: &App,
    id: &str,
    ListSessionMessages { is_sent, limit, query }: ListSessionMessages,
) -> Result<HeldPage, ApiError> {
    const END: &str = "end_of_data";
    let from = match query.position.as_deref() {
        None | Some("none") => 0,
        Some(END) => u64::MAX,
        Some(text) => text.parse().map_err(|_| {
            ApiError::bad(format!("invalid position {text:?}")).with_hint("pass `meta.position` from the previous page")
        })?,
    };
    let ((messages, next), session) = app
        .console
        .session_messages(id, is_sent, from, limit)
        .await
        .zip(app.console.session(id))
        .ok_or(SessionError::Unknown)?;
    let row = |SessionMessage { position, qos, message }| Held {
        msgid: position.to_string(),
        topic: message.topic().to_owned(),
        qos: qos as u8,
        payload: match query.payload {
            Some(Encoding::None) => None,
            Some(Encoding::Plain) => Some(String::from_utf8_lossy(message.payload()).into_owned()),
            Some(Encoding::Base64) | None => Some(BASE64_STANDARD.encode(message.payload())),
        },
    };
    let meta = HeldMeta {
        count: if is_sent { session.in_flight } else { session.waiting },
        position: next.map_or_else(|| END.to_owned(), |next| next.to_string()),
    };
    Ok(HeldPage { data: messages.into_iter().map(row).collect(), meta })
}

/// Lists the messages that are queued for a client.
#[utoipa::path(
    get,
    path = "/api/v5/clients/{clientid}/mqueue_messages",
    params(Paging, SessionMessageParams),
    responses((status = 200, body = HeldPage))
)]
async fn list_waiting(
    app: AppState,
    id: Path<String>,
    paging: Query<Paging>,
    query: Query<SessionMessageParams>,
) -> Answer<HeldPage> {
    call_session_owner(&app, id.0, ListSessionMessages { is_sent: false, limit: paging.limit(), query: query.0 })
        .await
        .map(Json)
}

/// Lists a client's in-flight (unacknowledged) messages.
#[utoipa::path(
    get,
    path = "/api/v5/clients/{clientid}/inflight_messages",
    params(Paging, SessionMessageParams),
    responses((status = 200, body = HeldPage))
)]
async fn list_in_flight(
    app: AppState,
    id: Path<String>,
    paging: Query<Paging>,
    query: Query<SessionMessageParams>,
) -> Answer<HeldPage> {
    call_session_owner(&app, id.0, ListSessionMessages { is_sent: true, limit: paging.limit(), query: query.0 })
        .await
        .map(Json)
}
