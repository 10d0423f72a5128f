//! Time series for the last 24 hours: overall message traffic, and each queue, log, bridge and rule.

use std::{collections::BTreeMap, sync::Arc};

use axum::extract::{Path, Query};
use primer::frontend::cluster::Call;
use primer_broker::admin::console::Replies;
use serde::{Deserialize, Serialize};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState},
    monitor::{
        charts::{ChartSlot, ChartWindow, Slots},
        readings::Subject,
    },
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(get_history), routes!(get_chart)]);
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GetChart {
    subject: Subject,
    name: String,
    window: ChartWindow,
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
struct TimeRangeParams {
    /// Time range in seconds (default 3600, maximum 86400). The resolution is 10 seconds for ranges of up to an hour,
    /// and 2 minutes for longer ones.
    latest: Option<u64>,
}

impl TimeRangeParams {
    fn window(&self, app: &App) -> ChartWindow {
        ChartWindow {
            now_unix_ms: app.console.node().backend().clock().unix_ms(),
            seconds: self.latest.unwrap_or(3_600),
        }
    }
}

async fn gather(app: &Arc<App>, scope: &ScopeParam, request: GetChart) -> ClusterAnswer<Slots> {
    let subject = request.subject;
    let Replies { by_node, missing } = scope.ask(app, request).await?;
    let by_node: Vec<Slots> = by_node.into_iter().map(|(_, slots)| slots).collect();
    Ok(ClusterResponse { body: merge(subject, &by_node, !missing.is_empty()), missing })
}

/// Combines the slots of several nodes.
///
/// A node reports zeros for activity that took place on another node, such as that of a queue with a different leader.
/// Zeros are therefore only trustworthy if every node has data for the slot. Otherwise the slot is left as a gap.
fn merge(subject: Subject, by_node: &[Slots], has_missing_nodes: bool) -> Slots {
    let mut all = Slots::new();
    for (end_unix_ms, part) in by_node.iter().flatten() {
        let slot = all.entry(*end_unix_ms).or_default();
        slot.interval_ms = slot.interval_ms.max(part.interval_ms);
        slot.values = subject.join(slot.values, part.values);
    }
    all.retain(|end_unix_ms, ChartSlot { values, .. }| {
        // A node's own session counts say nothing about the traffic on other nodes.
        let has_levels = subject != Subject::Node && values.levels != [0; 3];
        let is_complete = !has_missing_nodes && by_node.iter().all(|slots| slots.contains_key(end_unix_ms));
        is_complete || has_levels || values.counts != [0; 3]
    });
    all
}

/// Message counts for one interval, and gauge values at the end of it.
#[derive(Serialize, utoipa::ToSchema)]
struct Point {
    /// End of the interval, as a Unix timestamp in milliseconds.
    time_stamp: u64,
    interval_ms: u64,
    received: u64,
    sent: u64,
    dropped: u64,
    /// Number of sessions, including offline ones.
    connections: u64,
    /// Number of connected clients.
    live_connections: u64,
    subscriptions: u64,
}

/// Returns message traffic over time, oldest first. The latest data point is 10 to 20 seconds old.
#[utoipa::path(
    get, path = "/api/v5/monitor", params(TimeRangeParams, ScopeParam), responses((status = 200, body = Vec<Point>))
)]
async fn get_history(
    app: AppState,
    query: Query<TimeRangeParams>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Vec<Point>> {
    let request = GetChart { subject: Subject::Node, name: String::new(), window: query.window(&app) };
    let ClusterResponse { body, missing } = gather(&app, &scope, request).await?;
    let point = |(time_stamp, ChartSlot { interval_ms, values }): (u64, ChartSlot)| {
        let [received, sent, dropped] = values.counts;
        let [connections, live_connections, subscriptions] = values.levels;
        Point { time_stamp, interval_ms, received, sent, dropped, connections, live_connections, subscriptions }
    };
    Ok(ClusterResponse { body: body.into_iter().map(point).collect(), missing })
}

/// Data point in a time series.
#[derive(Serialize, utoipa::ToSchema)]
struct ChartPoint {
    /// End of the interval, as a Unix timestamp in milliseconds.
    time_stamp: u64,
    interval_ms: u64,
    /// Event counts for the interval, by name.
    counts: BTreeMap<&'static str, u64>,
    /// Gauge values at the end of the interval, by name.
    levels: BTreeMap<&'static str, u64>,
}

/// Returns the time series of a queue, log, bridge or rule, oldest first.
///
/// `kind` is `queue`, `log`, `bridge` or `rule`. The latest data point is 10 to 20 seconds old. History is kept after
/// deletion, so an unknown name returns zeros. An interval is omitted if a node has no data for it and the other nodes
/// recorded no activity.
#[utoipa::path(
    get,
    path = "/api/v5/charts/{kind}/{name}",
    params(TimeRangeParams, ScopeParam),
    responses((status = 200, body = Vec<ChartPoint>))
)]
async fn get_chart(
    app: AppState,
    Path((subject, name)): Path<(Subject, String)>,
    query: Query<TimeRangeParams>,
    scope: Query<ScopeParam>,
) -> ClusterAnswer<Vec<ChartPoint>> {
    let request = GetChart { subject, name, window: query.window(&app) };
    let ClusterResponse { body, missing } = gather(&app, &scope, request).await?;
    let (counts, levels) = subject.names();
    let point = |(time_stamp, ChartSlot { interval_ms, values }): (u64, ChartSlot)| ChartPoint {
        time_stamp,
        interval_ms,
        counts: counts.iter().copied().zip(values.counts).collect(),
        levels: levels.iter().copied().zip(values.levels).collect(),
    };
    Ok(ClusterResponse { body: body.into_iter().map(point).collect(), missing })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::readings::ChartValues;

    fn slots(counts: &[(u64, u64)]) -> Slots {
        let slot = |count| ChartSlot { interval_ms: 1, values: ChartValues { counts: [count, 0, 0], levels: [0; 3] } };
        counts.iter().map(|(end, count)| (*end, slot(*count))).collect()
    }

    /// Regression: once a queue's leader was killed, its history was replaced by the zeros of the other node.
    #[test]
    fn history_of_killed_node_is_a_gap() {
        let survivor = || slots(&[(1, 0), (2, 0), (3, 5), (4, 0)]);
        let while_down = merge(Subject::Queue, &[survivor()], true);
        assert_eq!(Vec::from_iter(while_down.into_keys()), [3]);
        let after_restart = merge(Subject::Queue, &[survivor(), slots(&[(1, 7), (4, 0)])], false);
        assert_eq!(Vec::from_iter(after_restart.into_keys()), [1, 3, 4]);
    }
}
