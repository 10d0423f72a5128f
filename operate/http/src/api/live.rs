//! Server-sent events. Each viewer pulls the latest frame, so a slow viewer misses frames and holds nothing up.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{
    Extension,
    extract::Query,
    response::{IntoResponse, Response, Sse, sse::Event},
};
use futures_util::{StreamExt, stream};
use primer_broker::inspect::model::{Flow, Overview, Selection, Traced};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit},
    task::spawn_blocking,
    time::{Instant, sleep},
};
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::{inspect::hide_payloads, routes::Routes};
use crate::{
    app::{App, AppState},
    auth::caller::Caller,
    error::{Answer, ApiError},
    limits::{FRAME_BYTES_MAX, LIVE_VIEWS_MAX},
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
    all.add(Role::Viewer, [routes!(live)]);
}

/// Maximum number of flows in a frame.
const LANES_MAX: usize = 12;

/// Time for which a new frame serves all viewers.
const FRESH: Duration = Duration::from_millis(200);

/// Last frame, made once for all viewers.
#[derive(Default)]
pub(super) struct Frames(Mutex<Arc<Frame>>);

#[derive(Default)]
struct Frame {
    uptime_ms: u64,
    made: Option<Instant>,
    figures: String,
    flows: Vec<Flow>,
    /// Flows without and with payloads.
    encoded: [OnceLock<String>; 2],
}

impl Frames {
    async fn latest(&self, app: &App) -> Arc<Frame> {
        let mut last = self.0.lock().await;
        // A late node holds a frame up for seconds. The viewers that have waited for it must not ask again.
        let is_fresh = last.made.is_some_and(|made| made.elapsed() < FRESH);
        if !is_fresh
            && app.console.overview_ms().await != last.uptime_ms
            && let Ok(page) = app.console.overview(&Selection { limit: LANES_MAX, ..Selection::default() }).await
        {
            *last = spawn_blocking(move || Arc::new(Frame::of(page))).await.unwrap_or_default();
        }
        Arc::clone(&last)
    }
}

impl Frame {
    fn of(mut page: Overview) -> Self {
        let uptime_ms = page.uptime_ms;
        let flows = std::mem::take(&mut page.flows);
        let figures = fitted(page, |page| {
            page.clients.pop().is_some() || page.queues.pop().is_some() || page.alarms.pop().is_some()
        });
        Self { uptime_ms, made: Some(Instant::now()), figures, flows, ..Self::default() }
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

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Watch {
    /// `figures` (the default), `flows`, and last `trace:CLIENT`, with commas between.
    watch: Option<String>,
}

struct View {
    app: Arc<App>,
    frames: Arc<Frames>,
    caller: Caller,
    wants_figures: bool,
    wants_flows: bool,
    /// Client, and number of the trace.
    trace: Option<(String, u64)>,
    sent_ms: u64,
    pause: Duration,
    _permit: OwnedSemaphorePermit,
}

impl View {
    /// Returns the events of the next second; `None` at the end of the stream.
    async fn next(mut self) -> Option<(Vec<Event>, Self)> {
        sleep(std::mem::replace(&mut self.pause, Duration::from_secs(1))).await;
        let mut events = Vec::new();
        let event = |name, data: &str| Event::default().event(name).data(data);
        if (self.wants_figures || self.wants_flows)
            && let frame = self.frames.latest(&self.app).await
            && std::mem::replace(&mut self.sent_ms, frame.uptime_ms) != frame.uptime_ms
        {
            events.extend(self.wants_figures.then(|| event("figures", &frame.figures)));
            events.extend(self.wants_flows.then(|| event("flows", frame.flows(self.caller.sees_payloads()))));
        }
        if let Some((client, number)) = &self.trace {
            let traced = trace(&self.app, client, Some(*number)).await.ok()?.0;
            let shrink = |traced: &mut Traced| {
                let cut = traced.lines.drain(traced.lines.len() * 2 / 3..).count();
                traced.left_out += cut as u64;
                cut > 0
            };
            events.push(event("trace", &fitted(traced, shrink)));
        }
        events.extend(events.is_empty().then(|| event("ping", "{}")));
        self.caller.is_valid(&self.app).then_some((events, self))
    }
}

async fn trace(app: &App, client: &str, number: Option<u64>) -> Answer<Traced> {
    app.ask("broker", "trace", json!({"client": client, "trace": number})).await
}

/// Streams events, about once a second.
///
/// `figures` has an `Overview` without flows, `flows` a list of `Flow`, and `trace` the packets of a client, for
/// operators. `ping` comes while nothing else does.
#[utoipa::path(
    get,
    path = "/api/v5/live",
    params(Watch),
    responses((status = 200, content_type = "text/event-stream"))
)]
async fn live(
    app: AppState,
    frames: Extension<Arc<Frames>>,

    caller: Extension<Caller>,
    query: Query<Watch>,
) -> Result<Response, ApiError> {
    let watch = query.watch.as_deref().unwrap_or("figures");
    let (names, client) = watch.split_once("trace:").map_or((watch, None), |(names, client)| (names, Some(client)));
    if watch.is_empty() || !names.split_terminator(',').all(|name| ["figures", "flows"].contains(&name)) {
        return Err(ApiError::bad("`watch` has figures, flows, and last trace:CLIENT, with commas between"));
    }
    let permit = Arc::clone(&app.views)
        .try_acquire_owned()
        .map_err(|_| ApiError::busy(format!("{LIVE_VIEWS_MAX} live views are open: close one")))?;
    let mut view = View {
        app: app.0,
        frames: frames.0,
        caller: caller.0,
        wants_figures: names.contains("figures"),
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
    let events = stream::unfold(view, View::next).flat_map(stream::iter).map(Ok::<_, Infallible>);
    Ok(([("x-accel-buffering", "no")], Sse::new(events)).into_response())
}
