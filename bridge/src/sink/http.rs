//! HTTP sink: one POST per batch.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use hyper::{
    Request, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, RETRY_AFTER},
};
use primer::Delivery;
use primer_broker::bridging::VIA;
use primer_diagnostic::Diagnostic;
use primer_dial::http::{HttpConnection, read_body};
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use super::{BatchVerdict, BatchWrite, Sink, SinkTarget};
use crate::{
    cloud::percent_encoded,
    definition::BodyFormat,
    endpoint::{RemoteEndpoint, RemoteKind},
    handshake,
    limits::{RESPONSE_BYTES, RESPONSE_TIMEOUT, RETRY_AFTER_MAX},
    plan::BridgePlan,
    triage::{RejectionKind, RemoteRejection, SendAttempt},
};

#[derive(Debug)]
struct HttpReply {
    status: StatusCode,
    retry_after: Duration,
    /// Start of the response body.
    text: String,
    /// Connection to reuse for the next request, or `None` if the body was not read to the end.
    connection: Option<HttpConnection>,
}

/// Why a request got no response.
#[derive(Debug)]
enum NoResponse {
    Closed(String),
    TimedOut,
}

pub(super) struct HttpSink {
    connection: Option<HttpConnection>,
}

impl HttpSink {
    pub(super) async fn open(target: &SinkTarget) -> Result<Self, Diagnostic> {
        Ok(Self { connection: Some(connect(target).await?) })
    }

    async fn post(
        &mut self,
        target: &SinkTarget,
        request: impl Fn() -> Result<Request<Bytes>, Diagnostic>,
    ) -> Result<BatchVerdict, Diagnostic> {
        let mut result = match self.connection.take().filter(|known| !known.is_closed()) {
            Some(known) => exchange(target.patience, known, request()?).await,
            None => Err(NoResponse::Closed(String::new())),
        };
        // A server may close an idle connection at any time, so only a failure on a new connection counts.
        if matches!(result, Err(NoResponse::Closed(_))) {
            result = exchange(target.patience, connect(target).await?, request()?).await;
        }
        match result {
            Ok(answer) => {
                let verdict = answer.verdict();
                self.connection = answer.connection;
                Ok(verdict)
            }
            // The service may have crashed on one of the messages.
            Err(NoResponse::Closed(error)) => Ok(BatchVerdict::Rejected(RemoteRejection {
                kind: RejectionKind::Vague,
                reason: "hang_up".to_owned(),
                summary: format!("HTTP request failed: {error}"),
                detail: String::new(),
            })),
            Err(NoResponse::TimedOut) => Err("HTTP request timed out (`ack_timeout`)".into()),
        }
    }
}

impl Sink for HttpSink {
    fn write(mut self: Box<Self>, target: SinkTarget, batch: &[SendAttempt]) -> BatchWrite {
        let (body, content_type) = body(&target.plan, batch);
        let body = Bytes::from(body);
        let topic = batch.first().map(|first| percent_encoded(&target.plan.map_out(first.topic()).0, "/"));
        let topic = topic.unwrap_or_default();
        BatchWrite::new(body.len(), async move {
            let password = handshake::password(&target.plan).await?;
            let request =
                || request(&target.plan, target.endpoint(), &topic, password.as_deref(), &content_type, body.clone());
            let verdict = self.post(&target, request).await?;
            Ok((self as Box<dyn Sink>, verdict))
        })
    }
}

impl HttpReply {
    fn verdict(&self) -> BatchVerdict {
        let status = self.status;
        if status.is_success() {
            return BatchVerdict::Accepted { except: Vec::new() };
        }
        let rejection = RemoteRejection {
            kind: if status.is_client_error() { RejectionKind::Specific } else { RejectionKind::Vague },
            reason: format!("http_{}", status.as_u16()),
            summary: format!("remote returned HTTP {status}"),
            detail: self.text.clone(),
        };
        // These statuses concern the address, the credentials or server load, never a message.
        let is_unrelated = status.as_u16() < 400 || matches!(status.as_u16(), 401 | 407 | 408 | 429 | 503);
        if is_unrelated || !self.retry_after.is_zero() {
            BatchVerdict::Postponed(rejection, self.retry_after)
        } else {
            BatchVerdict::Rejected(rejection)
        }
    }
}

async fn connect(target: &SinkTarget) -> Result<HttpConnection, Diagnostic> {
    HttpConnection::open((target.dialer)(target.endpoint().server.clone()).await?).await
}

async fn exchange(
    patience: Duration,
    mut connection: HttpConnection,
    request: Request<Bytes>,
) -> Result<HttpReply, NoResponse> {
    let (head, body) = match timeout(patience, connection.send(request)).await {
        Ok(Ok(response)) => response.into_parts(),
        Ok(Err(error)) => return Err(NoResponse::Closed(error.to_string())),
        Err(_) => return Err(NoResponse::TimedOut),
    };
    let body = timeout(RESPONSE_TIMEOUT, read_body(body, RESPONSE_BYTES.0)).await.ok().and_then(Result::ok);
    let connection = body.is_some().then_some(connection);
    let body = body.unwrap_or_default();
    let text = String::from_utf8_lossy(&body[..body.len().min(RESPONSE_BYTES.1)]).trim().escape_debug().to_string();
    let retry_after = head.headers.get(RETRY_AFTER).and_then(|value| retry_after(value.to_str().ok()?));
    Ok(HttpReply {
        status: head.status,
        retry_after: retry_after.unwrap_or_default().min(RETRY_AFTER_MAX),
        text,
        connection,
    })
}

/// Parses a number of seconds or an HTTP date (RFC 9110, 10.2.3).
fn retry_after(value: &str) -> Option<Duration> {
    let by_date = || httpdate::parse_http_date(value).ok()?.duration_since(primer::frontend::system::wall_time()).ok();
    value.trim().parse().ok().map(Duration::from_secs).or_else(by_date)
}

fn request(
    plan: &BridgePlan,
    RemoteEndpoint { server, remote, .. }: &RemoteEndpoint,
    topic: &str,
    password: Option<&str>,
    content_type: &str,
    body: Bytes,
) -> Result<Request<Bytes>, Diagnostic> {
    let definition = &plan.definition;
    let login = match (&definition.username, password) {
        (Some(user), _) => {
            Some(format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{}", password.unwrap_or_default()))))
        }
        (None, token) => token.map(|token| format!("Bearer {token}")),
    };
    let place = server.place();
    let host = place.strip_suffix(if server.is_tls() { ":443" } else { ":80" }).unwrap_or(&place);
    let path = if let RemoteKind::Http { target } = remote { target.as_str() } else { "/" };
    let mut request = Request::post(path).body(body).map_err(|error| error.to_string())?;
    let own = [
        (HOST, Some(host)),
        (CONTENT_TYPE, Some(content_type)),
        (AUTHORIZATION, login.as_deref()),
        (HeaderName::from_static("primer-topic"), (definition.body == BodyFormat::Payload).then_some(topic)),
    ];
    let given = definition.headers.iter().filter_map(|(name, value)| Some((name.parse().ok()?, Some(value.as_str()))));
    for (name, value) in own.into_iter().chain(given) {
        value
            .and_then(|value| HeaderValue::try_from(value).ok())
            .map(|value| request.headers_mut().insert(name, value));
    }
    Ok(request)
}

/// Returns the body and the content type for a batch.
fn body(plan: &BridgePlan, batch: &[SendAttempt]) -> (Vec<u8>, String) {
    match (plan.definition.body, batch) {
        (BodyFormat::Payload, [one]) => {
            (one.payload().to_vec(), one.content_type().unwrap_or("application/octet-stream").to_owned())
        }
        (BodyFormat::Lines | BodyFormat::Payload, _) => {
            let lines = batch
                .iter()
                .flat_map(|attempt| [attempt.payload().strip_suffix(b"\n").unwrap_or(attempt.payload()), b"\n"]);
            (lines.collect::<Vec<_>>().concat(), "text/plain; charset=utf-8".to_owned())
        }
        (BodyFormat::Json, _) => {
            let all: Value = batch.iter().map(|attempt| object(plan, attempt)).collect();
            (all.to_string().into_bytes(), "application/json".to_owned())
        }
    }
}

fn object(plan: &BridgePlan, delivery: &Delivery) -> Value {
    let topic = plan.map_out(delivery.topic()).0;
    let sent = delivery.sent();
    let mut all = json!({"topic": topic, "time_ms": delivery.time_unix_ms(), "qos": sent.qos, "retain": sent.retain});
    match delivery.text() {
        Some(text) => all["payload"] = text.into(),
        None => all["payload_base64"] = BASE64_STANDARD.encode(delivery.payload()).into(),
    }
    let id = delivery.header(VIA).and_then(|mark| mark.split(['/', ';']).next());
    for (key, value) in [("id", id), ("client_id", delivery.publisher()), ("content_type", delivery.content_type())] {
        value.into_iter().for_each(|value| all[key] = value.into());
    }
    let headers: Map<_, _> = delivery
        .headers()
        .filter(|(name, _)| *name != VIA)
        .map(|(name, value)| (name.to_owned(), value.into()))
        .collect();
    if !headers.is_empty() {
        all["user_properties"] = headers.into();
    }
    all
}
