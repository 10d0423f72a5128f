//! Server-sent events. Each viewer pulls the latest frame, so a slow viewer skips frames instead of blocking others.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use axum::{
    Extension,
    extract::Query,
    response::{IntoResponse, Response, Sse, sse::Event},
};
use futures_util::{StreamExt, stream};
use primer_inspect::{
    commands::Trace,
    model::{Flow, Overview, OverviewSelection, TraceOutput},
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit},
    time::{Instant, sleep},
};

use super::{
    aggregate::ScopeParam,
    inspect::hide_payloads,
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState},
    auth::caller::HttpCaller,
    error::{ApiError, ApiResult},
    limits::{FRAME_BYTES_MAX, LIVE_VIEWS_MAX},
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(live)]);
}

/// Maximum number of flows in a frame.
const LANES_MAX: usize = 12;

/// Time for which a new frame serves all viewers.
const FRESH: Duration = Duration::from_millis(200);

/// Last frames, each made once for all of its viewers: of the cluster under `None`, and of single nodes.
#[derive(Default)]
pub(super) struct Frames(parking_lot::Mutex<BTreeMap<Option<String>, Weak<LastFrame>>>);

#[derive(Default)]
struct LastFrame {
    node: Option<String>,
    frame: Mutex<Arc<LiveFrame>>,
}

#[derive(Default)]
struct LiveFrame {
    uptime_ms: u64,
    created_at: Option<Instant>,
    stats: String,
    flows: Vec<Flow>,
    /// Flows without and with payloads.
    encoded: [OnceLock<String>; 2],
}

impl Frames {
    fn of(&self, node: Option<String>) -> Arc<LastFrame> {
        let mut all = self.0.lock();
        all.retain(|_, last| last.strong_count() > 0);
        let known = all.get(&node).and_then(Weak::upgrade);
        let last = known.unwrap_or_else(|| Arc::new(LastFrame { node: node.clone(), ..LastFrame::default() }));
        all.insert(node, Arc::downgrade(&last));
        last
    }
}

impl LastFrame {
    async fn latest(&self, app: &App) -> Arc<LiveFrame> {
        let mut last = self.frame.lock().await;
        // A slow node can delay a frame for seconds. Viewers that waited for it must not trigger another request.
        if last.created_at.is_some_and(|created_at| created_at.elapsed() < FRESH) {
            return Arc::clone(&last);
        }
        let uptime_ms = app.inspector.overview_ms().await;
        if uptime_ms != last.uptime_ms {
            let selection =
                OverviewSelection { limit: LANES_MAX, node: self.node.clone(), ..OverviewSelection::default() };
            // If the selected node is unresponsive, keep streaming and report it as missing.
            let page = app.inspector.overview(&selection).await.unwrap_or_else(|_| Overview {
                missing: Vec::from_iter(self.node.clone()),
                unix_ms: app.console.node().backend().clock().unix_ms(),
                ..Overview::default()
            });
            // Viewers order frames by uptime, so always use this node's.
            let page = Overview { node: app.console.node_name(), uptime_ms, ..page };
            *last = primer::frontend::system::spawn_blocking(move || Arc::new(LiveFrame::of(page)))
                .await
                .unwrap_or_default();
        }
        Arc::clone(&last)
    }
}

impl LiveFrame {
    fn of(mut page: Overview) -> Self {
        let uptime_ms = page.uptime_ms;
        let flows = std::mem::take(&mut page.flows);
        let stats = fitted(page, |page| {
            page.clients.pop().is_some() || page.queues.pop().is_some() || page.alarms.pop().is_some()
        });
        Self { uptime_ms, created_at: Some(Instant::now()), stats, flows, ..Self::default() }
    }

    fn flows(&self, has_payloads: bool) -> &str {
        self.encoded[usize::from(has_payloads)].get_or_init(|| {
            let mut flows = self.flows.clone();
            if !has_payloads {
                hide_payloads(&mut flows);
            }
            fitted(flows, |flows| {
                flows.iter_mut().filter_map(|flow| flow.samples.pop()).count() > 0 || flows.pop().is_some()
            })
        })
    }
}

/// Encodes a value, after shrinking the value to the size of a frame.
fn fitted<T: Serialize>(mut value: T, shrink: impl Fn(&mut T) -> bool) -> String {
    loop {
        let text = serde_json::to_string(&value).unwrap_or_default();
        if text.len() <= FRAME_BYTES_MAX || !shrink(&mut value) {
            return text;
        }
    }
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct WatchParam {
    /// Comma-separated list of streams: `stats` (default), `flows` and `trace:CLIENT`, which must come last.
    watch: Option<String>,
}

struct LiveView {
    app: Arc<App>,
    last: Arc<LastFrame>,
    caller: HttpCaller,
    wants_stats: bool,
    wants_flows: bool,
    /// Client, and number of the trace.
    trace: Option<(String, u64)>,
    sent_ms: u64,
    pause: Duration,
    _permit: OwnedSemaphorePermit,
}

impl LiveView {
    /// Returns the events of the next second; `None` at the end of the stream.
    async fn next(mut self) -> Option<(Vec<Event>, Self)> {
        sleep(std::mem::replace(&mut self.pause, Duration::from_secs(1))).await;
        let mut events = Vec::new();
        let event = |name, data: &str| Event::default().event(name).data(data);
        if (self.wants_stats || self.wants_flows)
            && let frame = self.last.latest(&self.app).await
            && std::mem::replace(&mut self.sent_ms, frame.uptime_ms) != frame.uptime_ms
        {
            events.extend(self.wants_stats.then(|| event("stats", &frame.stats)));
            events.extend(self.wants_flows.then(|| event("flows", frame.flows(self.caller.can_view_payloads()))));
        }
        if let Some((client, number)) = &self.trace {
            let traced = trace(&self.app, client, Some(*number)).await.ok()?.0;
            let shrink = |traced: &mut TraceOutput| {
                let cut = traced.lines.drain(traced.lines.len() * 2 / 3..).count();
                traced.skipped += cut as u64;
                cut > 0
            };
            events.push(event("trace", &fitted(traced, shrink)));
        }
        events.extend(events.is_empty().then(|| event("ping", "{}")));
        self.caller.credential.holds().then_some((events, self))
    }
}

async fn trace(app: &App, client: &str, number: Option<u64>) -> ApiResult<TraceOutput> {
    app.call(Trace { client: client.to_owned(), topic: None, trace: number }).await
}

/// Streams server-sent events, about once per second.
///
/// A `stats` event contains an `Overview` without flows, `flows` contains a list of `Flow`, and `trace` contains a
/// client's packets (requires the operator role). `ping` is sent when there is no other event.
#[utoipa::path(
    get,
    path = "/api/v5/live",
    params(WatchParam, ScopeParam),
    responses((status = 200, content_type = "text/event-stream"))
)]
async fn live(
    app: AppState,
    frames: Extension<Arc<Frames>>,

    caller: Extension<HttpCaller>,
    query: Query<WatchParam>,
    scope: Query<ScopeParam>,
) -> Result<Response, ApiError> {
    let watch = query.watch.as_deref().unwrap_or("stats");
    let (names, client) = watch.split_once("trace:").map_or((watch, None), |(names, client)| (names, Some(client)));
    if watch.is_empty() || !names.split_terminator(',').all(|name| ["stats", "flows"].contains(&name)) {
        return Err(ApiError::bad(format!("invalid `watch` value {watch:?}"))
            .with_hint("use a comma-separated list of `stats`, `flows` and `trace:CLIENT`, in that order"));
    }
    if let Some(node) = scope.node.as_ref().filter(|node| !app.console.node_names().contains(node)) {
        return Err(ApiError::unknown_node(node));
    }
    let permit = Arc::clone(&app.views).try_acquire_owned().map_err(|_| {
        ApiError::busy(format!("live stream limit reached ({LIVE_VIEWS_MAX})"))
            .with_hint("close another dashboard tab or event stream")
    })?;
    let mut view = LiveView {
        app: app.0,
        last: frames.of(scope.0.node),
        caller: caller.0,
        wants_stats: names.contains("stats"),
        wants_flows: names.contains("flows"),
        trace: None,
        sent_ms: 0,
        pause: Duration::ZERO,
        _permit: permit,
    };
    if let Some(client) = client {
        view.caller.require(Role::Operator)?;
        view.trace = Some((client.to_owned(), trace(&view.app, client, None).await?.trace));
    }
    let events = stream::unfold(view, LiveView::next).flat_map(stream::iter).map(Ok::<_, Infallible>);
    Ok(([("x-accel-buffering", "no")], Sse::new(events)).into_response())
}
