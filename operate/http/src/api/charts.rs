//! Charts of the last day: of the messages, and of each queue, log, bridge and rule.

use std::{collections::BTreeMap, sync::Arc};

use axum::extract::{Path, Query};
use primer::internal::cluster::Call;
use primer_broker::admin::console::Replies;
use serde::{Deserialize, Serialize};

use super::{
    aggregate::{ClusterAnswer, Gathered, Scope},
    routes::{Routes, routes},
};
use crate::{
    app::{App, AppState},
    monitor::{
        charts::{Slot, Slots, Window},
        readings::Subject,
    },
    options::Role,
};

pub(super) fn add(all: &mut Routes) {
    all.add(Role::Viewer, [routes!(get_history), routes!(get_chart)]);
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GetChart {
    subject: Subject,
    name: String,
    window: Window,
}

impl Call for GetChart {
    const CHANNEL: &'static str = "$cluster/http/chart";
    type State = App;
    type Reply = Slots;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        let now_unix_ms = app.console.node().backend().clock().unix_ms();
        Some(app.monitor.charts.lock().slots(self.subject.key(&self.name), self.window, now_unix_ms))
    }
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Latest {
    /// Seconds: an hour by default, and up to a day. Points are 10 seconds apart, and beyond an hour 2 minutes.
    latest: Option<u64>,
}

impl Latest {
    fn window(&self, app: &App) -> Window {
        Window { now_unix_ms: app.console.node().backend().clock().unix_ms(), seconds: self.latest.unwrap_or(3_600) }
    }
}

async fn gather(app: &Arc<App>, scope: &Scope, request: GetChart) -> ClusterAnswer<Slots> {
    let subject = request.subject;
    let Replies { by_node, missing } = scope.ask(app, request).await?;
    let mut all = Slots::new();
    for (end_unix_ms, part) in by_node.into_iter().flat_map(|(_, slots)| slots) {
        let slot = all.entry(end_unix_ms).or_default();
        slot.interval_ms = slot.interval_ms.max(part.interval_ms);
        slot.values = subject.join(slot.values, part.values);
    }
    Ok(Gathered { body: all, missing })
}

/// Messages during an interval, and the state at the end.
#[derive(Serialize, utoipa::ToSchema)]
struct Point {
    /// End in milliseconds since 1970.
    time_stamp: u64,
    interval_ms: u64,
    received: u64,
    sent: u64,
    dropped: u64,
    /// Sessions.
    connections: u64,
    /// Connected clients.
    live_connections: u64,
    subscriptions: u64,
}

/// Returns the history of the messages, oldest first. The newest point is 10 to 20 seconds old.
#[utoipa::path(
    get, path = "/api/v5/monitor", params(Latest, Scope), responses((status = 200, body = Vec<Point>))
)]
async fn get_history(app: AppState, query: Query<Latest>, scope: Query<Scope>) -> ClusterAnswer<Vec<Point>> {
    let request = GetChart { subject: Subject::Node, name: String::new(), window: query.window(&app) };
    let Gathered { body, missing } = gather(&app, &scope, request).await?;
    let point = |(time_stamp, Slot { interval_ms, values }): (u64, Slot)| {
        let [received, sent, dropped] = values.counts;
        let [connections, live_connections, subscriptions] = values.levels;
        Point { time_stamp, interval_ms, received, sent, dropped, connections, live_connections, subscriptions }
    };
    Ok(Gathered { body: body.into_iter().map(point).collect(), missing })
}

/// Point of a chart.
#[derive(Serialize, utoipa::ToSchema)]
struct ChartPoint {
    /// End in milliseconds since 1970.
    time_stamp: u64,
    interval_ms: u64,
    /// Numbers of events during the interval, by name.
    counts: BTreeMap<&'static str, u64>,
    /// State at the end, by name.
    levels: BTreeMap<&'static str, u64>,
}

/// Returns the chart of a queue, a log, a bridge or a rule, oldest first. The newest point is 10 to 20 seconds old.
///
/// `kind` is `queue`, `log`, `bridge` or `rule`. A chart outlasts its subject, so an unknown name has zeros.
#[utoipa::path(
    get,
    path = "/api/v5/charts/{kind}/{name}",
    params(Latest, Scope),
    responses((status = 200, body = Vec<ChartPoint>))
)]
async fn get_chart(
    app: AppState,
    Path((subject, name)): Path<(Subject, String)>,
    query: Query<Latest>,
    scope: Query<Scope>,
) -> ClusterAnswer<Vec<ChartPoint>> {
    let request = GetChart { subject, name, window: query.window(&app) };
    let Gathered { body, missing } = gather(&app, &scope, request).await?;
    let (counts, levels) = subject.names();
    let point = |(time_stamp, Slot { interval_ms, values }): (u64, Slot)| ChartPoint {
        time_stamp,
        interval_ms,
        counts: counts.iter().copied().zip(values.counts).collect(),
        levels: levels.iter().copied().zip(values.levels).collect(),
    };
    Ok(Gathered { body: body.into_iter().map(point).collect(), missing })
}
