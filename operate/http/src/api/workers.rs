//! HTTP workers, which pull messages from a queue or a log's consumer group and settle each one by its token.

use std::time::Duration;

use axum::{Extension, Json, body::Bytes, extract::Path, http::StatusCode};
use base64::{Engine, prelude::BASE64_STANDARD};
use primer::{
    ConsumeOptions, DEFAULT_GROUP, Delivery,
    frontend::{
        delivery::{Lease, WorkerAnswer},
        system::unix_ms_of,
    },
    log::LogDelivery,
};
use primer_core::{
    message::Message,
    properties::{MessageProperty, PropertyIter},
    queue::{
        Verdict,
        name::{RULE_GROUP_PREFIX, is_for_operators},
    },
    shares::TenantId,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{sync::SemaphorePermit, time::timeout};

use super::routes::{ApiRoutes, routes};
use crate::{
    app::{App, AppState},
    auth::caller::HttpCaller,
    error::{ApiError, ApiResult, EmptyResult},
    limits::{BODY_BYTES_MAX, PULL_WAIT, PULL_WAIT_MAX, ROWS_MAX},
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    let answers = [routes!(ack), routes!(nack), routes!(reject), routes!(extend)];
    all.add(Role::Worker, [routes!(pull_messages), routes!(pull_records)].into_iter().chain(answers));
}

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct PullRequest {
    /// Consumer group, created if it does not exist. Defaults to `default`.
    group: Option<String>,
    /// Maximum number of messages to return (default 1, maximum 1,000).
    max: Option<u32>,
    /// How long to wait for the first message, in milliseconds (default 1,000, maximum 20,000).
    wait_ms: Option<u64>,
    /// Topic filter of the consumer group. Only valid for logs.
    topic: Option<String>,
}

#[derive(Serialize, utoipa::ToSchema)]
struct Pulled {
    data: Vec<PulledMessage>,
    /// Lease duration in milliseconds. A message's lease starts once all earlier messages in the batch are settled.
    lease_ms: u64,
}

#[derive(Serialize, utoipa::ToSchema)]
struct PulledMessage {
    /// Token for `/api/v5/leases/{token}/...`.
    token: String,
    /// Position in the queue, or offset in the log.
    position: u64,
    time_unix_ms: u64,
    topic: String,
    /// Delivery attempt, starting at 1.
    attempt: u32,
    /// True if a worker may have seen the message before.
    is_redelivered: bool,
    /// Base64-encoded payload.
    payload: String,
    /// Payload as a string, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    headers: Vec<Vec<String>>,
}

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct Nack {
    /// Delay before redelivery, in milliseconds. Defaults to the configured retry delay.
    delay_ms: Option<u64>,
}

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct Rejection {
    /// Reason to record with the dead letter.
    reason: Option<String>,
}

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct LeaseExtension {
    /// New lease duration in milliseconds, counted from now. Defaults to the configured lease.
    lease_ms: Option<u64>,
}

impl PullRequest {
    fn group(&self) -> Result<&str, ApiError> {
        let group = self.group.as_deref().unwrap_or(DEFAULT_GROUP);
        if group.starts_with(RULE_GROUP_PREFIX) {
            return Err(ApiError::bad(format!("group name {group:?} is reserved for rules"))
                .with_hint(format!("choose a name that does not start with {RULE_GROUP_PREFIX:?}")));
        }
        Ok(group)
    }

    fn max(&self) -> Result<u32, ApiError> {
        let max = self.max.unwrap_or(1);
        let is_valid = (1..=ROWS_MAX).contains(&(max as usize));
        if is_valid {
            Ok(max)
        } else {
            Err(ApiError::bad(format!("`max` must be between 1 and {ROWS_MAX}, got {max}")))
        }
    }

    /// Returns the time to wait, and a place among the pulls that wait.
    fn wait<'a>(&self, app: &'a App) -> Result<(Duration, SemaphorePermit<'a>), ApiError> {
        let wait = self.wait_ms.map_or(PULL_WAIT, Duration::from_millis);
        if wait > PULL_WAIT_MAX {
            return Err(ApiError::bad(format!(
                "`wait_ms` must be at most {}, got {}",
                PULL_WAIT_MAX.as_millis(),
                wait.as_millis()
            )));
        }
        let busy =
            |_| ApiError::busy("too many concurrent pull requests").with_hint("try again later, or consume over MQTT");
        Ok((wait, app.pulls.try_acquire().map_err(busy)?))
    }
}

impl PulledMessage {
    /// Returns a first delivery without a token, a position and a time.
    fn of(message: &Message) -> Self {
        let header = |property| match property {
            MessageProperty::User(name, value) => Some(vec![String::from(name), String::from(value)]),
            _ => None,
        };
        Self {
            token: String::new(),
            position: 0,
            time_unix_ms: 0,
            topic: message.topic().to_owned(),
            attempt: 1,
            is_redelivered: false,
            payload: BASE64_STANDARD.encode(message.payload()),
            text: std::str::from_utf8(message.payload()).ok().map(str::to_owned),
            headers: PropertyIter::of(message.properties()).filter_map(header).collect(),
        }
    }

    fn from_queue(delivery: Delivery) -> (Self, Lease) {
        let shown = Self {
            position: delivery.position().0,
            time_unix_ms: delivery.time_unix_ms(),
            attempt: delivery.attempt(),
            is_redelivered: delivery.is_redelivered(),
            ..Self::of(delivery.message())
        };
        (shown, delivery.into())
    }

    fn from_log(delivery: LogDelivery) -> (Self, Lease) {
        let shown = Self {
            position: delivery.offset,
            time_unix_ms: unix_ms_of(delivery.time),
            attempt: delivery.attempt(),
            is_redelivered: delivery.is_redelivered(),
            ..Self::of(delivery.message())
        };
        (shown, delivery.into())
    }
}

/// Pulls messages from a queue. A message is redelivered unless it is settled before its lease expires.
#[utoipa::path(
    post, path = "/api/v5/queues/{name}/pull", request_body = Option<PullRequest>,
    responses((status = 200, body = Pulled))
)]
async fn pull_messages(
    app: AppState,
    caller: Extension<HttpCaller>,
    name: Path<String>,
    body: Bytes,
) -> ApiResult<Pulled> {
    let request: PullRequest = parsed(&body)?;
    if request.topic.is_some() {
        return Err(ApiError::bad("`topic` is only supported when pulling from a log"));
    }
    let (wait, _place) = request.wait(&app)?;
    if is_for_operators(&name) {
        caller.require(Role::Operator)?;
    }
    let messages_max = request.max()? as usize;
    let queue = app.console.node().queue(&name).map_err(ApiError::from_node_error)?;
    let group = queue.backend().group_for(request.group()?, tenant_of(&caller)).map_err(ApiError::from_node_error)?;
    let deliveries = group.pull(messages_max, wait).await.map_err(ApiError::from_node_error)?;
    lend(&app, &caller, deliveries.into_iter().map(PulledMessage::from_queue), queue.definition().lease)
}

/// Pulls records from a log for a consumer group. A record is redelivered unless it is settled before its lease
/// expires.
#[utoipa::path(
    post, path = "/api/v5/logs/{name}/pull", request_body = Option<PullRequest>,
    responses((status = 200, body = Pulled))
)]
async fn pull_records(
    app: AppState,
    caller: Extension<HttpCaller>,
    name: Path<String>,
    body: Bytes,
) -> ApiResult<Pulled> {
    let request: PullRequest = parsed(&body)?;
    let (wait, _place) = request.wait(&app)?;
    let log = app.console.node().log(&name).map_err(ApiError::from_node_error)?;
    let log = log.filtered(request.topic.as_deref().unwrap_or("#")).map_err(ApiError::from_node_error)?;
    let lease = log.info().await.map_err(ApiError::from_node_error)?.definition.lease.or(Some(ConsumeOptions::LEASE));
    let options = ConsumeOptions { lease, tenant: tenant_of(&caller), ..ConsumeOptions::prefetch(request.max()?) };
    let mut consumer = log.group(request.group()?).consume_with(options).map_err(ApiError::from_node_error)?;
    // Records come from the log's head, so even a non-waiting pull needs time to query it.
    let deliveries =
        timeout(wait.max(PULL_WAIT), consumer.next_batch(request.max()? as usize)).await.unwrap_or_default();
    if let Some(error) = consumer.error().filter(|_| deliveries.is_empty()) {
        return Err(ApiError::from_node_error(error.clone()));
    }
    lend(&app, &caller, deliveries.into_iter().map(PulledMessage::from_log), lease)
}

/// Returns the tenant in whose share of the groups a new group counts.
fn tenant_of(caller: &HttpCaller) -> TenantId {
    TenantId::for_user(Some(&caller.actor.name))
}

/// Parses a body whose fields are all optional, so that the body itself is.
fn parsed<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    let body = if body.is_empty() { b"{}" } else { body };
    serde_json::from_slice(body).map_err(|error| ApiError::bad(format!("invalid request body: {error}")))
}

/// Gives tokens to the messages that fit into an answer, and returns the others to their group.
fn lend(
    app: &App,
    caller: &HttpCaller,
    pulled: impl Iterator<Item = (PulledMessage, Lease)>,
    lease: Option<Duration>,
) -> ApiResult<Pulled> {
    let mut data = Vec::new();
    let mut leases = Vec::new();
    let mut bytes = 0;
    // The key may have been deleted while the pull was waiting.
    let is_valid = caller.credential.holds();
    for (message, mut lease) in pulled {
        if is_valid && bytes < BODY_BYTES_MAX {
            bytes += message.payload.len();
            data.push(message);
            leases.push(lease);
        } else {
            // The lease may have ended in the meantime.
            let _ = lease.end(Verdict::Release, None);
        }
    }
    let lease = lease.unwrap_or(ConsumeOptions::LEASE);
    for (message, token) in data.iter_mut().zip(app.console.hold_pulled_leases(&caller.actor, leases, lease)?) {
        message.token = token;
    }
    Ok(Json(Pulled { data, lease_ms: u64::try_from(lease.as_millis()).unwrap_or(u64::MAX) }))
}

/// Acknowledges a pulled message.
#[utoipa::path(post, path = "/api/v5/leases/{token}/ack", responses((status = 204)))]
async fn ack(app: AppState, caller: Extension<HttpCaller>, token: Path<String>) -> EmptyResult {
    answer(&app, &caller, &token, WorkerAnswer::Ack).await
}

/// Requeues a pulled message for another delivery attempt.
#[utoipa::path(
    post, path = "/api/v5/leases/{token}/nack", request_body = Option<Nack>, responses((status = 204))
)]
async fn nack(app: AppState, caller: Extension<HttpCaller>, token: Path<String>, body: Bytes) -> EmptyResult {
    let delay = parsed::<Nack>(&body)?.delay_ms.map(Duration::from_millis);
    answer(&app, &caller, &token, WorkerAnswer::Nack(delay)).await
}

/// Rejects a pulled message and moves it to the dead-letter queue.
#[utoipa::path(
    post, path = "/api/v5/leases/{token}/reject", request_body = Option<Rejection>,
    responses((status = 204))
)]
async fn reject(app: AppState, caller: Extension<HttpCaller>, token: Path<String>, body: Bytes) -> EmptyResult {
    let reason = parsed::<Rejection>(&body)?.reason.unwrap_or_default();
    answer(&app, &caller, &token, WorkerAnswer::Reject(reason)).await
}

/// Extends the lease of a pulled message.
#[utoipa::path(
    post, path = "/api/v5/leases/{token}/extend", request_body = Option<LeaseExtension>,
    responses((status = 204))
)]
async fn extend(app: AppState, caller: Extension<HttpCaller>, token: Path<String>, body: Bytes) -> EmptyResult {
    let lease = parsed::<LeaseExtension>(&body)?.lease_ms.map(Duration::from_millis);
    answer(&app, &caller, &token, WorkerAnswer::Extend(lease)).await
}

async fn answer(app: &App, caller: &HttpCaller, token: &str, answer: WorkerAnswer) -> EmptyResult {
    caller.require_valid()?;
    app.console.settle_pulled(&caller.actor, token, answer).await?;
    Ok(StatusCode::NO_CONTENT)
}
