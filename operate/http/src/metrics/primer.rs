//! Primer's own metrics. Client IDs and topics are never used as labels.

use std::{collections::BTreeMap, iter::zip, sync::atomic::Ordering::Relaxed};

use primer::drops::Reason;
use primer_broker::{Histogram, SysSnapshot};
use primer_registry::status::DeviceCounts;

use super::scrape::{Sample, Scrape};
use crate::{
    app::App,
    monitor::{process::Process, series::Series},
};

/// Metric name, help text, and the value of an optional second label. Columns with `seconds` in the name hold
/// microseconds.
type MetricColumn = (&'static str, &'static str, Option<&'static str>);

const QUEUES: [MetricColumn; 15] = [
    ("primer_queue_oldest_seconds", "Age of the oldest message in the queue.", None),
    ("primer_queue_messages", "Number of messages in the queue.", None),
    ("primer_queue_bytes", "Total size of messages in the queue.", None),
    ("primer_queue_consumers", "Number of consumers across all groups.", None),
    ("primer_queue_leased", "Number of messages delivered but not yet acknowledged.", None),
    ("primer_queue_pushed_total", "Total messages enqueued.", None),
    ("primer_queue_delivered_total", "Total messages delivered to consumers.", None),
    ("primer_queue_redelivered_total", "Total messages redelivered.", None),
    ("primer_queue_acked_total", "Total messages acknowledged by consumers.", None),
    ("primer_queue_dead_total", "Total messages dead-lettered.", None),
    dropped(Reason::QueueFull),
    dropped(Reason::Expired),
    dropped(Reason::QueueOverflow),
    dropped(Reason::Evicted),
    dropped(Reason::Damaged),
];

const LOGS: [MetricColumn; 8] = [
    ("primer_log_messages", "Number of records in the log (0 if this node is not a replica).", None),
    ("primer_log_bytes", "Total size of records stored on this node.", None),
    ("primer_log_next_offset", "Offset of the next record (0 if this node is not a replica).", None),
    ("primer_log_lag", "Lag of the slowest consumer group, in records (0 if this node is not a replica).", None),
    ("primer_log_replicas", "Number of reachable replicas.", None),
    ("primer_log_missing", "Number of records not yet copied to this replica.", None),
    ("primer_log_outbox_bytes", "Total size of records buffered on this node, waiting to be appended.", None),
    ("primer_log_blocked", "Whether the log is unavailable.", None),
];

const RULES: [MetricColumn; 9] = [
    calls("ok"),
    calls("drop"),
    calls("retry"),
    calls("dead_letter"),
    calls("refuse"),
    calls("pass"),
    ("primer_rule_outputs_total", "Total messages produced by the rule.", None),
    ("primer_rule_seconds_total", "Total time spent executing the rule.", None),
    ("primer_rule_operations_total", "Total script operations executed by the rule.", None),
];

/// Alarms that always have a series, even if never raised. Message loss alarms are named after their drop reason.
const ALARMS: [&str; 33] = [
    "bridge_down",
    "bridge_full",
    "bridge_refused",
    "bridge_loop",
    "log_blocked",
    "log_disk_full",
    "log_damaged",
    "log_diverged",
    "store",
    "disk",
    "disk_limit",
    "memory",
    "node",
    "node_copied",
    "node_disk",
    "node_draining",
    "node_link",
    "node_name",
    "placement",
    "stalled",
    "certificate",
    "rule_failing",
    "rule_suspended",
    "rule_field",
    "rule_delayed",
    "subscription_load",
    "queue_full",
    "queue_filling",
    "queue_stalled",
    "queue_unattended",
    "key_blocked",
    "dead_letters",
    "duplicate_client_id",
];

const fn dropped(reason: Reason) -> MetricColumn {
    ("primer_queue_dropped_total", "Total messages dropped or rejected, by reason.", Some(reason.name()))
}

const fn calls(verdict: &'static str) -> MetricColumn {
    (
        "primer_rule_calls_total",
        "Total rule executions by verdict; failures count under their on_error action.",
        Some(verdict),
    )
}

pub(crate) async fn scrape(app: &App) -> Scrape {
    let (now, census) = app.monitor.read(&app.console).await;
    let mut all = Scrape::default();
    health(&mut all, app, &now);
    clients(&mut all, app, &now);
    messages(&mut all, &now);
    for (name, help, value) in now.totals.each() {
        all.family(&format!("primer_{name}_total"), help).add(&[], value);
    }
    table(&mut all, ["queue", "reason"], &QUEUES, &census.queues);
    table(&mut all, ["rule", "verdict"], &RULES, &census.rules);
    table(&mut all, ["log", ""], &LOGS, &census.logs);
    super::bridges::add(&mut all, &census.bridges);
    census.devices.iter().for_each(|counts| devices(&mut all, counts));
    store(&mut all, app, &now);
    process(&mut all, &census.process, app);
    all
}

fn plain(all: &mut Scrape, rows: &[(&str, &str, u64)]) {
    rows.iter().for_each(|(name, help, value)| all.family(name, help).add(&[], *value));
}

fn devices(all: &mut Scrape, counts: &DeviceCounts) {
    all.family("primer_devices", "Number of devices that have connected to any node, by state.")
        .by("state", [("online", counts.online), ("offline", counts.offline)]);
    all.family("primer_device_registrations", "Number of devices that are registered or pending approval.")
        .by("state", [("registered", counts.registered), ("pending", counts.pending)]);
}

fn health(all: &mut Scrape, app: &App, now: &SysSnapshot) {
    all.family("primer_build_info", "Build information. The value is always 1.")
        .by("version", [(env!("CARGO_PKG_VERSION"), 1)]);
    let mut alarms = BTreeMap::from(ALARMS.map(|name| (name.to_owned(), 0)));
    alarms.extend(app.monitor.history.lock().alarms.iter().map(|alarm| (alarm.finding.name.clone(), 1)));
    all.family("primer_alarm", "Whether the alarm is active.").by("name", alarms);
    let is_ready = app.console.readiness().iter().all(|(_, fault)| fault.is_none());
    plain(
        all,
        &[
            ("primer_ready", "Whether the node is ready, as reported by /readyz.", is_ready.into()),
            ("primer_memory_used_bytes", "Memory used by messages and sessions.", now.memory_bytes),
            (
                "primer_memory_limit_bytes",
                "Memory available for messages and sessions: half of the memory limit.",
                app.console.options().node.memory_bytes_max as u64,
            ),
        ],
    );
    all.family("primer_http_requests_total", "Total HTTP requests, by status class.")
        .by("code", zip(["2xx", "3xx", "4xx", "5xx"], app.answers.iter().map(|count| count.load(Relaxed))));
    all.family("primer_cluster_info", "Identifies the cluster. The label is empty for a standalone broker.")
        .by("brokers", [(cluster_label(app).unwrap_or_default(), 1)]);
    all.family("primer_cluster_nodes", "Number of cluster nodes by state, as seen by this node.")
        .by("state", zip(["running", "stopped"], super::emqx::nodes(&app.console)));
    all.family("primer_cluster_events_total", "Total replication events, by kind.").by("kind", now.cluster.clone());
}

/// Names a cluster after its first member. The ID distinguishes sites whose nodes have the same names.
fn cluster_label(app: &App) -> Option<String> {
    let cluster = app.console.node().cluster().filter(|cluster| !cluster.has_ended())?;
    let first = cluster.brokers().into_iter().min_by_key(|peer| (peer.member.name.clone(), peer.id))?;
    Some(format!("{}/{}", first.member.name, first.id))
}

fn clients(all: &mut Scrape, app: &App, now: &SysSnapshot) {
    let mut listeners = BTreeMap::<_, u64>::new();
    app.console
        .listeners()
        .into_iter()
        .for_each(|listener| *listeners.entry(listener.name).or_default() += listener.connections);
    all.family("primer_connections", "Number of open connections, by listener.").by("listener", listeners);
    all.family("primer_sessions", "Number of sessions, by state.")
        .by("state", [("connected", now.connected), ("away", now.sessions - now.connected)]);
    all.family("primer_subscriptions", "Number of subscriptions, by kind.")
        .by("kind", [("direct", now.subscriptions - now.shared_subscriptions), ("shared", now.shared_subscriptions)]);
    let with = |first: &str, count, rest: &BTreeMap<String, u64>| {
        [(first.to_owned(), count)].into_iter().chain(rest.clone()).collect::<BTreeMap<_, _>>()
    };
    all.family("primer_connects_total", "Total connection attempts, by result.")
        .by("reason", with("success", now.totals.logins.get(), &now.refusals));
    all.family("primer_disconnects_total", "Total disconnections, by reason.")
        .by("reason", with("normal", 0, &now.disconnects));
    all.family("primer_denied_total", "Total authentication and authorization failures, by action.").by(
        "action",
        [
            ("connect", super::emqx::connects_denied(now)),
            ("publish", now.dropped_for(Reason::NotAuthorized)),
            ("subscribe", now.totals.subscribes_denied.get()),
        ],
    );
    plain(
        all,
        &[
            ("primer_session_messages", "Number of messages queued in sessions.", now.queued),
            ("primer_session_bytes", "Total size of messages queued in sessions.", now.queued_bytes),
        ],
    );
}

fn messages(all: &mut Scrape, now: &SysSnapshot) {
    all.family("primer_publishes_received_total", "Total messages received from clients.")
        .by("qos", zip(["0", "1", "2"], now.received_by_qos));
    all.family("primer_publishes_sent_total", "Total messages sent to clients.")
        .by("qos", zip(["0", "1", "2"], now.sent_by_qos));
    all.family("primer_dropped_total", "Total messages dropped or rejected, by reason.")
        .by("reason", now.drops.iter().map(|(reason, count)| (reason.name(), *count)));
    all.family("primer_publish_ack_seconds", "Publish acknowledgment latency, sampled on 1 in 64 socket reads.")
        .by("qos", zip(["1", "2"], now.ack_times.map(|times| Sample::Times(times.into()))));
    plain(
        all,
        &[
            ("primer_retained_messages", "Number of retained messages, including $SYS topics.", now.retained),
            ("primer_retained_bytes", "Total size of retained messages.", now.retained_bytes),
            ("primer_delayed_messages", "Number of delayed messages waiting to be published.", now.delayed),
        ],
    );
}

fn table<const N: usize>(
    all: &mut Scrape,
    [first, second]: [&'static str; 2],
    columns: &[MetricColumn; N],
    series: &Series<N>,
) {
    for (at, (name, help, kind)) in columns.iter().enumerate() {
        let family = all.family(name, help);
        for (label, row) in &series.0 {
            let labels: Vec<_> = [(first, &**label)].into_iter().chain(kind.map(|kind| (second, kind))).collect();
            family.add(
                &labels,
                if name.contains("seconds") { Sample::Real(row[at] as f64 / 1e6) } else { row[at].into() },
            );
        }
    }
}

fn store(all: &mut Scrape, app: &App, now: &SysSnapshot) {
    let options = app.console.options();
    let Some((store, data)) = now.store.zip(options.data.as_ref()) else { return };
    all.family("primer_store_commits_total", "Total storage commits, by outcome.")
        .by("outcome", [("ok", store.commits.saturating_sub(store.failed_commits)), ("failed", store.failed_commits)]);
    all.family("primer_store_commit_seconds", "Storage commit latency.")
        .add(&[], Sample::Times(Histogram { buckets: store.commit_buckets, sum_us: store.commit_us }.into()));
    plain(
        all,
        &[
            ("primer_store_written_bytes_total", "Total bytes written to disk.", store.written_bytes),
            ("primer_store_payload_bytes_total", "Total payload bytes written to disk.", store.payload_bytes),
            ("primer_store_read_bytes_total", "Total bytes read from disk.", store.read_bytes),
            ("primer_store_cleaned_bytes_total", "Total bytes rewritten by compaction.", store.cleaned_bytes),
            ("primer_store_syncs_total", "Total fsync calls.", store.syncs),
            ("primer_store_damaged_total", "Total corrupt records detected.", store.damaged),
            ("primer_store_live_bytes", "Total size of live records.", store.live_bytes),
            ("primer_store_file_bytes", "Total size of storage files.", store.file_bytes),
            ("primer_store_limit_bytes", "Configured disk limit.", store.budget_bytes),
            (
                "primer_store_written_today_bytes",
                "Bytes written since midnight UTC or startup, whichever is later.",
                store.written_today_bytes,
            ),
            (
                "primer_store_daily_budget_bytes",
                "Daily write budget (0 if unlimited).",
                data.store.daily_write_budget_bytes,
            ),
        ],
    );
}

fn process(all: &mut Scrape, process: &Process, app: &App) {
    for (name, help, value) in [
        ("process_cpu_seconds_total", "Total user and system CPU time spent in seconds.", process.cpu_seconds),
        ("process_resident_memory_bytes", "Resident memory size in bytes.", process.resident_bytes),
        ("process_virtual_memory_bytes", "Virtual memory size in bytes.", process.virtual_bytes),
        ("process_open_fds", "Number of open file descriptors.", process.open_files),
        ("process_max_fds", "Maximum number of open file descriptors.", process.files_max),
        (
            "process_start_time_seconds",
            "Start time of the process since the Unix epoch in seconds.",
            Some(app.start_unix_ms as f64 / 1e3),
        ),
    ] {
        value.into_iter().for_each(|value| all.family(name, help).add(&[], Sample::Real(value)));
    }
}
