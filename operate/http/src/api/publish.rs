//! Publish endpoints. At any QoS, the response is sent at the point when a client would receive PUBACK.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Extension, Json,
    body::Body,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::{StreamExt, future::join_all};
use primer_broker::admin::console::{ConsoleMessage, ConsolePublishError};
use primer_core::{text, topic};
use primer_mqtt::codec::{
    packet::QoS,
    properties::{PropertiesBuf, Property},
};
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};

use super::{
    pagination::check_bulk,
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState},
    auth::{caller::HttpCaller, tokens::secret},
    error::ApiError,
    limits::{GRACE, PARSE_ERROR_BYTES_MAX},
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Publisher, [routes!(publish), routes!(publish_all)]);
}

#[derive(Default, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
enum PayloadEncoding {
    #[default]
    Plain,
    Base64,
}

#[derive(Deserialize, utoipa::ToSchema)]
struct Publish {
    topic: String,
    payload: String,
    #[serde(default)]
    payload_encoding: PayloadEncoding,
    #[serde(default)]
    #[schema(maximum = 2)]
    qos: u8,
    #[serde(default)]
    retain: bool,
    #[serde(default)]
    properties: Properties,
}

#[derive(Default, Deserialize, utoipa::ToSchema)]
struct Properties {
    #[schema(maximum = 1)]
    payload_format_indicator: Option<u8>,
    /// Message expiry interval in seconds.
    message_expiry_interval: Option<u32>,
    response_topic: Option<String>,
    correlation_data: Option<String>,
    content_type: Option<String>,
    #[serde(default)]
    user_properties: BTreeMap<String, String>,
}

#[derive(Serialize, utoipa::ToSchema)]
#[serde(untagged)]
enum Published {
    Accepted {
        /// Randomly generated ID, for compatibility with EMQX.
        id: String,
    },
    /// Reason code 16 means that there are no matching subscribers. Any other code means that the message was rejected.
    Other { reason_code: u8, message: String },
}

fn read_qos(qos: u8) -> Result<QoS, ApiError> {
    [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce]
        .get(usize::from(qos))
        .copied()
        .ok_or_else(|| ApiError::bad(format!("QoS must be 0, 1 or 2, got {qos}")))
}

impl Properties {
    fn encode(&self, payload: &[u8]) -> Result<PropertiesBuf, ApiError> {
        if self
            .payload_format_indicator
            .is_some_and(|format| format > 1 || format == 1 && std::str::from_utf8(payload).is_err())
        {
            return Err(ApiError::bad("`payload_format_indicator` must be 0, or 1 if the payload is valid UTF-8"));
        }
        self.response_topic
            .as_deref()
            .map_or(Ok(()), topic::check_topic)
            .map_err(|error| ApiError::bad(format!("invalid `response_topic`: {error}")))?;
        let single = [
            self.payload_format_indicator.map(Property::PayloadFormat),
            self.response_topic.as_deref().map(Property::ResponseTopic),
            self.correlation_data.as_ref().map(|data| Property::CorrelationData(data.as_bytes())),
            self.content_type.as_deref().map(Property::ContentType),
        ];
        let users = &self.user_properties;
        let mut all = PropertiesBuf::new();
        let is_valid = users.keys().chain(users.values()).chain(&self.content_type).all(|value| text::is_clean(value))
            && single
                .into_iter()
                .flatten()
                .chain(users.iter().map(|(name, value)| Property::UserProperty(name, value)))
                .all(|property| all.push(&property));
        is_valid.then_some(all).ok_or_else(|| {
            ApiError::bad("properties must be at most 65,535 bytes long and must not contain control characters")
        })
    }
}

impl Publish {
    fn decode(self) -> Result<ConsoleMessage, ApiError> {
        let payload = match self.payload_encoding {
            PayloadEncoding::Plain => self.payload.into_bytes(),
            PayloadEncoding::Base64 => BASE64_STANDARD
                .decode(self.payload)
                .map_err(|error| ApiError::bad(format!("`payload` is not valid Base64: {error}")))?,
        };
        Ok(ConsoleMessage {
            properties: self.properties.encode(&payload)?,
            topic: self.topic,
            payload,
            qos: read_qos(self.qos)?,
            retain: self.retain,
            expiry_s: self.properties.message_expiry_interval,
        })
    }
}

impl From<ConsolePublishError> for ApiError {
    fn from(error: ConsolePublishError) -> Self {
        Self::from_node_error(error)
    }
}

impl Published {
    fn of(outcome: Result<bool, ConsolePublishError>) -> Self {
        match outcome {
            Ok(true) => Self::Accepted { id: secret()[..32].to_uppercase() },
            Ok(false) => Self::Other { reason_code: 16, message: "no_matching_subscribers".to_owned() },
            Err(error) => Self::Other { reason_code: error.code.0, message: error.text },
        }
    }
}

/// Size of a body that needs no part of the shared budget.
const FREE_BYTES_MAX: usize = 64 << 10;

/// Reads a body within the limits that all publishes share. Returns the bytes with their permits.
async fn receive(app: &App, caller: &HttpCaller, body: Body) -> Result<(Vec<u8>, Vec<OwnedSemaphorePermit>), ApiError> {
    let busy = || {
        ApiError::busy("too many concurrent publish requests").with_hint("try again later, or use /api/v5/publish/bulk")
    };
    let own_turn = timeout(GRACE, app.caller_publish_permits(&caller.actor.name).acquire_owned());
    let own_turn = own_turn.await.ok().and_then(Result::ok).ok_or_else(busy)?;
    let turn =
        timeout(GRACE, Arc::clone(&app.publishes).acquire_owned()).await.ok().and_then(Result::ok).ok_or_else(busy)?;
    let bytes_max = app.allow_publish_bytes();
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    let mut permits = vec![turn];
    while let Some(chunk) = chunks.next().await {
        bytes
            .extend_from_slice(&chunk.map_err(|error| ApiError::bad(format!("failed to read request body: {error}")))?);
        if bytes.len() > bytes_max {
            return Err(ApiError::too_large());
        }
        while bytes.len() > permits.len() * FREE_BYTES_MAX {
            permits.push(Arc::clone(&app.bodies).try_acquire_many_owned(FREE_BYTES_MAX as u32).map_err(|_| busy())?);
        }
    }
    permits.push(own_turn);
    Ok((bytes, permits))
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    Json::from_bytes(bytes).map(|json| json.0).map_err(|error| {
        let text = error.body_text();
        ApiError::bad(&text[..text.floor_char_boundary(PARSE_ERROR_BYTES_MAX)])
    })
}

fn decode_all(bytes: &[u8]) -> Result<Vec<ConsoleMessage>, ApiError> {
    check_bulk(&parse::<Vec<IgnoredAny>>(bytes)?)?; // before the items take memory
    let decode = |(at, item): (usize, Publish)| {
        item.decode().map_err(|error| ApiError::bad(format!("invalid message at index {at}: {}", error.message)))
    };
    parse::<Vec<Publish>>(bytes)?.into_iter().enumerate().map(decode).collect()
}

/// Publishes the messages of a body in order, and returns an outcome for each message.
async fn send(
    app: &App,
    caller: &HttpCaller,
    body: Body,
    decode: fn(&[u8]) -> Result<Vec<ConsoleMessage>, ApiError>,
) -> Result<Vec<Result<bool, ConsolePublishError>>, ApiError> {
    if let Some(cluster) = app.console.node().cluster() {
        cluster.ready().await;
    }
    let (bytes, permits) = receive(app, caller, body).await?;
    caller.require_valid()?;
    let console = app.console.clone();
    let HttpCaller { actor, credential, .. } = caller.clone();
    let begin = move || {
        let publish = |message: &ConsoleMessage| console.publish(&actor, &credential, message);
        decode(&bytes).map(|all| (all.iter().map(publish).collect::<Vec<_>>(), permits))
    };
    let (in_flight, _permits) = primer::frontend::system::spawn_blocking(begin).await??;
    Ok(join_all(in_flight.into_iter().map(|pending| async { pending?.await })).await)
}

/// Publishes a message.
///
/// Returns 200 if the message was accepted, or 202 if it was accepted but has no subscribers. Retry after a 503.
#[utoipa::path(
    post,
    path = "/api/v5/publish",
    request_body = Publish,
    responses((status = 200, body = Published), (status = 202, body = Published))
)]
async fn publish(app: AppState, caller: Extension<HttpCaller>, body: Body) -> Result<impl IntoResponse, ApiError> {
    let has_reached =
        send(&app, &caller, body, |bytes| Ok(vec![parse::<Publish>(bytes)?.decode()?])).await?.remove(0)?;
    Ok((if has_reached { StatusCode::OK } else { StatusCode::ACCEPTED }, Json(Published::of(Ok(has_reached)))))
}

/// Publishes up to 1,000 messages in order.
///
/// If the status is 202, check each result: a `reason_code` of 128 or higher means that the message was rejected.
#[utoipa::path(
    post,
    path = "/api/v5/publish/bulk",
    request_body = Vec<Publish>,
    responses((status = 200, body = Vec<Published>), (status = 202, body = Vec<Published>))
)]
async fn publish_all(app: AppState, caller: Extension<HttpCaller>, body: Body) -> Result<Response, ApiError> {
    let outcomes = send(&app, &caller, body, decode_all).await?;
    let status =
        if outcomes.iter().all(|outcome| matches!(outcome, Ok(true))) { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok((status, Json(outcomes.into_iter().map(Published::of).collect::<Vec<_>>())).into_response())
}
