//! Takes a census of sessions, queues and rules every 10 seconds, so that a scrape does not need to lock them.

pub(crate) mod archive;
pub(crate) mod charts;
pub(crate) mod history;
pub(crate) mod process;
pub(crate) mod readings;
mod record;
pub(crate) mod series;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer::frontend::command;
use primer_bridge::commands::{BridgeList, ListBridges};
use primer_broker::{SysSnapshot, admin::console::Console};
use primer_inspect::Inspector;
use primer_mapping::{RuleStats, commands::GetStats};
use primer_registry::{commands::StatDevices, status::DeviceCounts};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until, timeout, timeout_at},
};

use self::{charts::Charts, history::MonitorHistory, process::Process, readings::ChartReading, series::Series};
use crate::app::this_node;

const INTERVAL: Duration = Duration::from_secs(10);

/// Delay after a census as a multiple of its duration, which limits aggressive readers to half a percent of a core.
const PAUSE_FACTOR: u32 = 200;

/// How long a reader waits for a new census.
const TIMEOUT: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(crate) struct Census {
    /// Totals only, without the session and queue lists.
    pub(crate) sums: SysSnapshot,
    pub(crate) queues: Series<15>,
    pub(crate) rules: Series<9>,
    pub(crate) logs: Series<8>,
    pub(crate) bridges: BridgeList,
    /// `None` if the device registry is disabled.
    pub(crate) devices: Option<DeviceCounts>,
    pub(crate) process: Process,
    /// Earliest time for the next census; `None` before the first one.
    next: Option<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct Monitor {
    census: watch::Sender<Arc<Census>>,
    wanted: Notify,
    pub(crate) history: Mutex<MonitorHistory>,
    pub(crate) charts: Mutex<Charts>,
}

impl Monitor {
    /// Returns the current counters and the latest census. On a small broker, a fresh census completes within the
    /// timeout.
    pub(crate) async fn read(&self, console: &Console) -> (SysSnapshot, Arc<Census>) {
        let mut census = self.census.subscribe();
        let next = census.borrow().next;
        if next.is_none_or(|next| next <= Instant::now()) {
            self.wanted.notify_one();
            // On timeout, fall back to the previous census.
            let _ = timeout(next.map_or(INTERVAL, |_| TIMEOUT), census.changed()).await;
        }
        let census = Arc::clone(&census.borrow());
        (console.recount(&census.sums), census)
    }

    /// Takes one census and records a chart frame. Used at shutdown, after [`run`](Self::run) has stopped.
    pub(crate) async fn run_once(&self, console: &Console, inspector: &Inspector) {
        let mut census = self.census.subscribe();
        tokio::select! {
            biased;
            _ = census.changed() => {}
            () = self.run(console, inspector) => {}
        }
    }

    pub(crate) async fn run(&self, console: &Console, inspector: &Inspector) {
        // Queue growth is measured against the older snapshot, so it spans 10 to 20 seconds.
        let mut older = SysSnapshot::default();
        let mut newer = SysSnapshot::default();
        let mut due = Instant::now();
        let mut next = Instant::now().checked_sub(INTERVAL).unwrap_or_else(Instant::now);
        loop {
            let started = Instant::now();
            let last = Arc::clone(&self.census.borrow());
            let walker = console.clone();
            let node = console.node();
            let rules =
                command::call(node, GetStats { rule: None, node: this_node(node) }, 0).await.unwrap_or_default().rules;
            let by_rule = last.rules.next(rules.iter().map(|(id, rule)| (&**id, series::rule_row(&rule.stats))));
            let log_infos = node.log_infos();
            let logs = last.logs.next(log_infos.iter().map(|log| (&*log.name, series::log_row(log))));
            let bridges = command::call(node, ListBridges { node: this_node(node) }, 0).await.unwrap_or_default();
            let devices = command::call(node, StatDevices {}, 0).await.ok();
            let walk = move || {
                let now = walker.snapshot();
                (
                    last.queues
                        .next(now.queues.iter().map(|queue| (&*queue.name, series::queue_row(now.unix_ms, queue)))),
                    now,
                    Process::read(),
                )
            };
            let Ok((queues, mut now, process)) = primer::frontend::system::spawn_blocking(walk).await else { return };
            let alarms = inspector.alarms(&now, &older).await;
            let sums = console.recount(&now);
            self.history.lock().set_alarms(now.unix_ms, alarms);
            if started >= due {
                due = started + INTERVAL;
                let readings = [ChartReading::for_node(&sums.clone().without_copies())]
                    .into_iter()
                    .chain(now.queues.iter().map(|queue| ChartReading::for_queue(console, now.unix_ms, queue)))
                    .chain(log_infos.iter().filter_map(ChartReading::for_log))
                    .chain(bridges.bridges.iter().map(|bridge| ChartReading::for_bridge(console, bridge)))
                    .chain(rules.iter().map(|(id, rule)| ChartReading::for_rule(id, rule_totals(&rule.stats))));
                self.charts.lock().add(now.unix_ms, now.uptime.as_millis() as u64, readings);
                self.history.lock().add(&now, rules.into_iter().map(|(id, rule)| (id, rule.stats.calls)));
                now.queues.retain(|queue| queue.messages > 0);
                now.queues.shrink_to_fit();
                older = std::mem::replace(&mut newer, now);
            }
            // Idle time builds up credit for a short burst of scrapes.
            next = (next.max(started.checked_sub(INTERVAL).unwrap_or(started)) + started.elapsed() * PAUSE_FACTOR)
                .min(due);
            self.census.send_replace(Arc::new(Census {
                sums,
                queues,
                rules: by_rule,
                logs,
                bridges,
                devices,
                process,
                next: Some(next),
            }));
            sleep_until(next).await;
            // Start the next round on a request or at the deadline, whichever comes first.
            let _ = timeout_at(due, self.wanted.notified()).await;
        }
    }
}

fn rule_totals(stats: &RuleStats) -> [u64; 3] {
    [stats.calls, stats.outputs, stats.failures.values().sum()]
}
