//! Client and session endpoints, backed by the `$CONTROL/client/v1` commands.

use std::{collections::BTreeSet, net::IpAddr};

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use primer_broker::commands::client::{
    ClientCursor, ClientDetails, ClientMessageInfo, DisconnectClient, DisconnectClients, GetClient, ListClientMessages,
    ListClients,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam, missing_header},
    pagination::{Page, Paging, check_bulk, read_time, time},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState},
    error::{ApiError, ApiResult},
    guard::AuditDetail,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(list_clients), routes!(scroll_clients), routes!(get_client)]);
    all.add(
        Role::Operator,
        [routes!(disconnect), routes!(disconnect_all), routes!(list_waiting), routes!(list_in_flight)],
    );
}

/// MQTT client and its session. If `fields` is specified, only those fields are included.
#[derive(Default, Serialize, utoipa::ToSchema)]
#[serde(default)]
struct Client {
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

impl From<ClientDetails> for Client {
    fn from(details: ClientDetails) -> Self {
        Self {
            clientid: details.client,
            username: details.user,
            node: details.node,
            connected: details.connected,
            connected_at: details.connected_unix_ms.map(time),
            disconnected_at: details.disconnected_unix_ms.map(time),
            ip_address: details.address.map(|address| address.ip().to_string()),
            port: details.address.map(|address| address.port()),
            proto_name: if details.protocol_level == Some(3) { "MQIsdp" } else { "MQTT" }.to_owned(),
            proto_ver: details.protocol_level,
            keepalive: details.keep_alive_s,
            clean_start: details.clean_start,
            expiry_interval: details.expiry_s,
            is_persistent: details.expiry_s > 0,
            durable: details.durable,
            subscriptions_cnt: details.subscriptions,
            mqueue_len: details.queued,
            mqueue_max: details.queued_max,
            mqueue_dropped: details.dropped,
            inflight_cnt: details.in_flight,
            inflight_max: details.in_flight_max,
            recv_msg: details.received,
            send_msg: details.sent,
        }
    }
}

#[derive(PartialEq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
enum ConnState {
    Connected,
    Disconnected,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ClientFilter {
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

impl ClientFilter {
    fn into_request(self, paging: Paging, scope: ScopeParam) -> Result<ListClients, ApiError> {
        let bound = |name, text: Option<String>| text.map(|text| read_time(name, &text, 1)).transpose();
        Ok(ListClients {
            client: self.clientid,
            user: self.username,
            client_contains: self.like_clientid,
            user_contains: self.like_username,
            ip_address: self.ip_address,
            connected: self.conn_state.map(|state| state == ConnState::Connected),
            protocol_level: self.proto_ver,
            clean_start: self.clean_start,
            since_unix_ms: bound("gte_connected_at", self.gte_connected_at)?,
            until_unix_ms: bound("lte_connected_at", self.lte_connected_at)?,
            after: self.cursor.as_deref().map(read_cursor).transpose()?,
            node: scope.node,
            skip: Some(paging.skip()),
            limit: Some(paging.limit()),
        })
    }
}

/// Parses `NUMBER-NODE`.
fn read_cursor(text: &str) -> Result<ClientCursor, ApiError> {
    let cursor = text
        .split_once('-')
        .and_then(|(number, node)| Some(ClientCursor { node: node.to_owned(), number: number.parse().ok()? }));
    cursor.ok_or_else(|| {
        ApiError::bad(format!("invalid cursor {text:?}")).with_hint("pass `meta.cursor` from the previous page")
    })
}

/// Lists clients, grouped by node, oldest session first.
#[utoipa::path(
    get,
    path = "/api/v5/clients",
    params(Paging, ClientFilter, ScopeParam),
    responses((status = 200, body = Page<Client>))
)]
async fn list_clients(
    app: AppState,
    paging: Query<Paging>,
    filter: Query<ClientFilter>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Page<Value>> {
    let Query(mut filter) = filter;
    let fields = filter.fields.take();
    let listing = app.list(filter.into_request(*paging, scope.0)?).await?;
    let missing = listing.missing;
    let Page { data, mut meta } = paging.page(listing.rows, listing.count);
    meta.cursor = data.last().filter(|_| meta.hasnext).map(|last| format!("{}-{}", last.number, last.node));
    let fields: Option<BTreeSet<&str>> =
        fields.as_deref().filter(|all| *all != "all").map(|all| all.split(',').collect());
    let row = |details: ClientDetails| {
        let mut row = json!(Client::from(details));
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
    params(Paging, ClientFilter, ScopeParam),
    responses((status = 200, body = Page<Client>))
)]
async fn scroll_clients(
    app: AppState,
    paging: Query<Paging>,
    filter: Query<ClientFilter>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Page<Value>> {
    list_clients(app, paging, filter, scope).await
}

/// Returns a client, regardless of which node it is connected to.
#[utoipa::path(get, path = "/api/v5/clients/{clientid}", responses((status = 200, body = Client)))]
async fn get_client(app: AppState, Path(client): Path<String>) -> ApiResult<Client> {
    Ok(Json(app.call_for_client(GetClient { client }).await?.into()))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DisconnectParams {
    /// Whether to also delete a persistent session and its queued messages.
    discard: Option<bool>,
}

/// Disconnects a client. Unlike in EMQX, a persistent session is kept by default.
#[utoipa::path(delete, path = "/api/v5/clients/{clientid}", params(DisconnectParams), responses((status = 204)))]
async fn disconnect(
    app: AppState,
    id: Path<String>,
    query: Query<DisconnectParams>,
) -> Result<impl IntoResponse, ApiError> {
    let discards = query.discard == Some(true);
    app.call_for_client(DisconnectClient { client: id.0, discard: query.discard }).await?;
    Ok((discards.then(|| Extension(AuditDetail::Detail("(session deleted)".to_owned()))), StatusCode::NO_CONTENT))
}

/// Disconnects multiple clients.
#[utoipa::path(
    post, path = "/api/v5/clients/kickout/bulk", request_body = Vec<String>, responses((status = 204))
)]
async fn disconnect_all(app: AppState, ids: Json<Vec<String>>) -> Result<impl IntoResponse, ApiError> {
    check_bulk(&ids)?;
    let Json(disconnected) = app.call(DisconnectClients { ids: ids.to_vec(), wait: None }).await?;
    Ok((Extension(AuditDetail::Detail(ids.join(", "))), missing_header(&disconnected.missing), StatusCode::NO_CONTENT))
}

#[derive(PartialEq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Base64,
    Plain,
    None,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct SessionMessageParams {
    /// Value of `meta.position` from the previous page.
    position: Option<String>,
    /// Payload encoding. Defaults to `base64`.
    #[param(inline)]
    payload: Option<Encoding>,
}

#[derive(Serialize, utoipa::ToSchema)]
struct Held {
    msgid: String,
    topic: String,
    qos: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
}

#[derive(Serialize, utoipa::ToSchema)]
struct HeldMeta {
    count: usize,
    /// Position of the next page, or `end_of_data`.
    position: String,
}

#[derive(Serialize, utoipa::ToSchema)]
struct HeldPage {
    data: Vec<Held>,
    meta: HeldMeta,
}

async fn list_messages(
    app: &App,
    client: String,
    in_flight: bool,
    paging: Paging,
    query: SessionMessageParams,
) -> ApiResult<HeldPage> {
    const END: &str = "end_of_data";
    let from = match query.position.as_deref() {
        None | Some("none") => 0,
        Some(END) => u64::MAX,
        Some(text) => text.parse().map_err(|_| {
            ApiError::bad(format!("invalid position {text:?}")).with_hint("pass `meta.position` from the previous page")
        })?,
    };
    let request = ListClientMessages {
        client,
        in_flight: Some(in_flight),
        from: Some(from),
        limit: Some(paging.limit()),
        payload: Some(query.payload != Some(Encoding::None)),
    };
    let page = app.call_for_client(request).await?;
    let encode = |base64: String| match query.payload {
        Some(Encoding::Plain) => {
            String::from_utf8_lossy(&BASE64_STANDARD.decode(base64).unwrap_or_default()).into_owned()
        }
        _ => base64,
    };
    let row = |ClientMessageInfo { position, topic, qos, payload }| Held {
        msgid: position.to_string(),
        topic,
        qos,
        payload: payload.map(encode),
    };
    let meta =
        HeldMeta { count: page.count, position: page.next.map_or_else(|| END.to_owned(), |next| next.to_string()) };
    Ok(Json(HeldPage { data: page.messages.into_iter().map(row).collect(), meta }))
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
) -> ApiResult<HeldPage> {
    list_messages(&app, id.0, false, *paging, query.0).await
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
) -> ApiResult<HeldPage> {
    list_messages(&app, id.0, true, *paging, query.0).await
}
