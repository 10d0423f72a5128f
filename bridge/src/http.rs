//! HTTP as a remote: messages of the outbox in batches, one POST at a time.

use std::{collections::VecDeque, future::poll_fn, pin::Pin, sync::Arc, task::Poll, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt, Collected, Full, Limited};
use hyper::{
    Request, StatusCode,
    client::conn::http1::{self, SendRequest},
    header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, RETRY_AFTER, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use primer::Delivery;
use primer_broker::bridging::VIA;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::{
    bridge::{Bridge, Dialer, Orders},
    cloud::percent_encoded,
    definition::Body,
    greeting,
    lanes::Lanes,
    limits::{BODY_BYTES, RESPONSE_BYTES, RESPONSE_PATIENCE, RETRY_AFTER_MAX, SLOWNESS_MAX},
    link::Closing,
    pace::Pace,
    plan::{Endpoint, Plan},
    status::Phase,
};

/// Reason why sending cannot go on, and the least pause that the remote asks for.
pub(crate) type Failure = (String, Duration);

type Connection = SendRequest<Full<Bytes>>;
type Posting = Pin<Box<dyn Future<Output = Result<Answer, String>> + Send>>;

#[derive(Debug)]
struct Answer {
    status: StatusCode,
    retry_after: Duration,
    /// Beginning of the body.
    text: String,
    /// Connection for the next request; `None` if the body has not ended.
    connection: Option<Connection>,
}

/// Sender to one address. Dropping the sender returns all messages to the outbox.
pub(crate) struct Poster<'p> {
    bridge: &'p Bridge,
    index: usize,
    plan: Arc<Plan>,
    address: usize,
    lanes: Lanes,
    pace: Pace,
    connection: Option<Connection>,
    /// Batches to send, oldest first. A batch that the remote refuses is split, until the bad messages are alone.
    batches: VecDeque<Vec<Delivery>>,
    /// Request with the first batch, and the time of sending.
    posting: Option<(Posting, Instant)>,
    has_connected: bool,
    has_progress: bool,
    /// Number of recent time-outs, each of which has halved the batch and doubled the patience.
    pub(crate) slowness: u32,
}

impl<'p> Poster<'p> {
    pub(crate) fn new(bridge: &'p Bridge, index: usize, orders: &Orders, address: usize, slowness: u32) -> Self {
        let plan = Arc::clone(&orders.plan);
        let lanes = Lanes::new(&orders.lanes, 2 * orders.plan.definition.batch);
        let (pace, connection, batches, posting) = Default::default();
        Self {
            bridge,
            index,
            plan,
            address,
            lanes,
            pace,
            connection,
            batches,
            posting,
            has_connected: false,
            has_progress: false,
            slowness,
        }
    }

    pub(crate) fn follow(&mut self, orders: &Orders) {
        self.plan = Arc::clone(&orders.plan);
        self.lanes.change(&orders.lanes, 2 * self.plan.definition.batch);
    }

    /// Returns true if the remote has accepted messages.
    pub(crate) const fn has_progress(&self) -> bool {
        self.has_progress
    }

    /// Sends until a request fails. Cancel safe.
    pub(crate) async fn run(&mut self) -> Failure {
        if !self.has_connected {
            match connect(&self.bridge.dialer, &self.plan.endpoints[self.address]).await {
                Ok(connection) => {
                    self.connection = Some(connection);
                    self.has_connected = true;
                }
                Err(why) => return (why, Duration::ZERO),
            }
            self.bridge.counters.lock().connects += 1;
            // A remote that answers each request with an error is not connected.
            let has_failed = self.bridge.links.lock().get(&self.index).is_some_and(|state| state.error.is_some());
            if !has_failed || self.lanes.backlog() == 0 {
                self.show_connected(None);
            }
        }
        loop {
            if let Err(failure) = self.step().await {
                return failure;
            }
        }
    }

    /// Waits for the open request, and sends the backlog if `closing` says so.
    pub(crate) async fn finish(&mut self, closing: Closing) -> Result<(), Failure> {
        let rest = async {
            while self.posting.is_some() || closing.sends_backlog && self.lanes.backlog() > 0 {
                self.step().await?;
            }
            Ok(())
        };
        timeout_at(closing.until, rest).await.unwrap_or(Ok(()))
    }

    async fn step(&mut self) -> Result<(), Failure> {
        if self.posting.is_none() {
            if let Some(at) = self.pace.wait_until(Instant::now()) {
                sleep_until(at).await;
            }
            if self.batches.is_empty() {
                self.lanes.review();
                let batch = poll_fn(|cx| self.poll_batch(cx)).await;
                self.batches.push_back(batch);
            }
            self.bridge.broker.node().sync().await; // a crash must not repeat the last batch as well
            self.posting = Some((self.post(), Instant::now()));
        }
        let Some((posting, begun)) = &mut self.posting else { return Ok(()) };
        let result = posting.await;
        let took = begun.elapsed();
        self.posting = None;
        let patience = self.plan.definition.ack_timeout.0;
        if took >= patience && result.is_err() {
            self.slowness = SLOWNESS_MAX.min(self.slowness + 1);
        } else if took < patience / 4 {
            self.slowness = self.slowness.saturating_sub(result.is_ok().into());
        }
        let Answer { status, retry_after, text, connection } = result.map_err(|why| (why, Duration::ZERO))?;
        self.connection = connection;
        let reason = format!("http_{}", status.as_u16());
        let why = format!("the remote answers {status}: {text}");
        // A login or a proxy that fails says nothing about the messages.
        if !status.is_success() && !status.is_client_error() || matches!(status.as_u16(), 401 | 407 | 408 | 429) {
            self.bridge.count_refusal(&reason);
            // The body may repeat payloads, which not everybody who sees the status may read.
            self.bridge.show(self.index, |state| {
                if state.logged.insert(String::new(), reason.clone()) != Some(reason) {
                    tracing::warn!("Bridge {}: {why}", self.bridge.name);
                }
            });
            return Err((format!("the remote answers {status}"), retry_after));
        }
        self.show_connected(Some(took));
        let mut batch = self.batches.pop_front().unwrap_or_default();
        if status.is_success() {
            self.has_progress = true;
            self.bridge.counters.lock().acknowledged += batch.len() as u64;
            Delivery::ack_all(batch);
        } else if batch.len() > 1 {
            self.batches.push_front(batch.split_off(batch.len() / 2));
            self.batches.push_front(batch);
        } else {
            batch.into_iter().for_each(|delivery| self.bridge.give_up(delivery, &reason, &why));
        }
        Ok(())
    }

    fn poll_batch(&mut self, cx: &std::task::Context<'_>) -> Poll<Vec<Delivery>> {
        let definition = &self.plan.definition;
        let now = Instant::now();
        let by_rate = definition.rate.map_or(usize::MAX, |rate| rate.ceil() as usize);
        let count =
            if definition.body == Body::Payload { 1 } else { (definition.batch.min(by_rate) >> self.slowness).max(1) };
        let mut batch = Vec::new();
        let mut room = definition.max_packet_size.map_or(BODY_BYTES, |size| size.bytes()) >> self.slowness;
        while batch.len() < count
            && let Some((delivery, _)) = self.lanes.next(cx, now, |_| false)
        {
            let len = delivery.message().len() * if definition.body == Body::Json { 2 } else { 1 };
            if delivery.message().is_expired(self.bridge.broker.node().backend().clock().now_ms()) {
                drop(delivery.release()); // the queue counts it
            } else if len > room && !batch.is_empty() {
                self.lanes.put_back(delivery);
                break;
            } else {
                room = room.saturating_sub(len + 1);
                batch.push(delivery);
            }
        }
        if batch.is_empty() { Poll::Pending } else { Poll::Ready(batch) }
    }

    /// Returns the request for the first batch.
    fn post(&mut self) -> Posting {
        let batch = self.batches.front().map_or(&[][..], Vec::as_slice);
        let plan = Arc::clone(&self.plan);
        let address = self.address;
        let (body, content_type) = body(&plan, batch);
        let topic = batch.first().map(|first| percent_encoded(&plan.map_out(first.topic()).0, "/")).unwrap_or_default();
        let rate = plan.definition.rate.map(|rate| rate / batch.len() as f64);
        let rate_bytes = plan.definition.rate_bytes.map(|size| size.0);
        let held = self.pace.spend(Instant::now(), rate, rate_bytes, body.len());
        let mut counters = self.bridge.counters.lock();
        counters.sent += batch.len() as u64;
        counters.held_s += held.as_secs_f64();
        let known = self.connection.take();
        let dialer = Arc::clone(&self.bridge.dialer);
        let body = Bytes::from(body);
        let patience = plan.definition.ack_timeout.0 * (1 << self.slowness);
        Box::pin(async move {
            let endpoint = &plan.endpoints[address];
            let password = greeting::password(&plan).await?;
            let request = || request(&plan, endpoint, &topic, password.as_deref(), &content_type, body.clone());
            // A server closes an idle connection at any time.
            if let Some(known) = known.filter(|known| !known.is_closed()) {
                match exchange(patience, known, request()?).await {
                    Err((_, false)) => {}
                    done => return done.map_err(|(why, _)| why),
                }
            }
            exchange(patience, connect(&dialer, endpoint).await?, request()?).await.map_err(|(why, _)| why)
        })
    }

    fn show_connected(&self, took: Option<Duration>) {
        self.bridge.show(self.index, |state| {
            if state.phase != Phase::Connected {
                tracing::info!("Bridge {}: connected to {}", self.bridge.name, state.address);
            }
            state.phase = Phase::Connected;
            state.error = None;
            state.window = self.plan.definition.batch;
            state.ack_ms = took.map(|took| took.as_secs_f64() * 1e3);
            state.logged.clear();
        });
    }
}

impl Drop for Poster<'_> {
    fn drop(&mut self) {
        self.lanes.close();
        self.bridge.counters.lock().again += self.batches.front().map_or(0, Vec::len) as u64;
        self.batches.drain(..).flatten().for_each(|delivery| drop(delivery.release()));
    }
}

async fn connect(dialer: &Dialer, endpoint: &Endpoint) -> Result<Connection, String> {
    let stream = TokioIo::new(dialer(endpoint.server.clone()).await?);
    let (connection, driver) = http1::handshake(stream).await.map_err(|error| error.to_string())?;
    tokio::spawn(driver); // ends with the connection
    Ok(connection)
}

/// Sends a request. The flag of an error is true after a time-out.
async fn exchange(
    patience: Duration,
    mut connection: Connection,
    request: Request<Full<Bytes>>,
) -> Result<Answer, (String, bool)> {
    let response = async {
        connection.ready().await?;
        connection.send_request(request).await
    };
    let (head, body) = match timeout(patience, response).await {
        Ok(Ok(response)) => response.into_parts(),
        Ok(Err(error)) => return Err((format!("the request has failed: {error}"), false)),
        Err(_) => return Err(("the remote has not answered a request in time (ack_timeout)".to_owned(), true)),
    };
    let body =
        timeout(RESPONSE_PATIENCE, Limited::new(body, RESPONSE_BYTES.0).collect()).await.ok().and_then(Result::ok);
    let connection = body.is_some().then_some(connection);
    let body = body.map(Collected::to_bytes).unwrap_or_default();
    let text = String::from_utf8_lossy(&body[..body.len().min(RESPONSE_BYTES.1)]).trim().escape_debug().to_string();
    let retry_after = head.headers.get(RETRY_AFTER).and_then(|value| retry_after(value.to_str().ok()?));
    Ok(Answer {
        status: head.status,
        retry_after: retry_after.unwrap_or_default().min(RETRY_AFTER_MAX),
        text,
        connection,
    })
}

/// Reads seconds or a date (RFC 9110, 10.2.3).
fn retry_after(value: &str) -> Option<Duration> {
    let by_date = || httpdate::parse_http_date(value).ok()?.duration_since(primer::system::wall_time()).ok();
    value.trim().parse().ok().map(Duration::from_secs).or_else(by_date)
}

fn request(
    plan: &Plan,
    Endpoint { server, http_target, .. }: &Endpoint,
    topic: &str,
    password: Option<&str>,
    content_type: &str,
    body: Bytes,
) -> Result<Request<Full<Bytes>>, String> {
    let definition = &plan.definition;
    let login = match (&definition.username, password) {
        (Some(user), _) => {
            Some(format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{}", password.unwrap_or_default()))))
        }
        (None, token) => token.map(|token| format!("Bearer {token}")),
    };
    let place = server.place();
    let host = place.strip_suffix(if server.is_tls() { ":443" } else { ":80" }).unwrap_or(&place);
    let mut request = Request::post(http_target.as_deref().unwrap_or("/"))
        .body(Full::new(body))
        .map_err(|error| error.to_string())?;
    let own = [
        (HOST, Some(host)),
        (USER_AGENT, Some(concat!("primer/", env!("CARGO_PKG_VERSION")))),
        (CONTENT_TYPE, Some(content_type)),
        (AUTHORIZATION, login.as_deref()),
        (HeaderName::from_static("primer-topic"), Some(topic).filter(|_| definition.body == Body::Payload)),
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
fn body(plan: &Plan, batch: &[Delivery]) -> (Vec<u8>, String) {
    match (plan.definition.body, batch) {
        (Body::Payload, [one]) => {
            (one.payload().to_vec(), one.content_type().unwrap_or("application/octet-stream").to_owned())
        }
        (Body::Lines | Body::Payload, _) => {
            let lines =
                batch.iter().flat_map(|one| [one.payload().strip_suffix(b"\n").unwrap_or(one.payload()), b"\n"]);
            (lines.collect::<Vec<_>>().concat(), "text/plain; charset=utf-8".to_owned())
        }
        (Body::Json, _) => {
            let all: Value = batch.iter().map(|one| object(plan, one)).collect();
            (all.to_string().into_bytes(), "application/json".to_owned())
        }
    }
}

fn object(plan: &Plan, delivery: &Delivery) -> Value {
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
