//! Primer's own metrics. No label is a client or a topic.

use std::{collections::BTreeMap, iter::zip, sync::atomic::Ordering::Relaxed};

use primer::drops::Reason;
use primer_broker::{Histogram, Snapshot};
use primer_registry::status::DeviceCounts;

use super::scrape::{Sample, Scrape};
use crate::{
    app::App,
    monitor::{process::Process, series::Series},
};

/// Name, help, and the value of a second label. Columns with `seconds` in the name count microseconds.
type Column = (&'static str, &'static str, Option<&'static str>);

const QUEUES: [Column; 15] = [
    ("primer_queue_oldest_seconds", "Age of the oldest message.", None),
    ("primer_queue_messages", "Messages in the queue.", None),
    ("primer_queue_bytes", "Size of the messages.", None),
    ("primer_queue_consumers", "Consumers of all groups.", None),
    ("primer_queue_leased", "Messages at consumers.", None),
    ("primer_queue_pushed_total", "Messages accepted.", None),
    ("primer_queue_delivered_total", "Deliveries.", None),
    ("primer_queue_redelivered_total", "Repeated deliveries.", None),
    ("primer_queue_acked_total", "Acknowledgements.", None),
    ("primer_queue_dead_total", "Messages that became dead letters.", None),
    dropped(Reason::QueueFull),
    dropped(Reason::Expired),
    dropped(Reason::QueueOverflow),
    dropped(Reason::Evicted),
    dropped(Reason::Damaged),
];

const LOGS: [Column; 8] = [
    ("primer_log_messages", "Records in the log; 0 at a node that is no replica.", None),
    ("primer_log_bytes", "Size of the records at this node.", None),
    ("primer_log_next_offset", "Offset of the next record; 0 at a node that is no replica.", None),
    ("primer_log_lag", "Unacknowledged records of the slowest group; 0 at a node that is no replica.", None),
    ("primer_log_replicas", "Replicas that answer.", None),
    ("primer_log_missing", "Records that this replica has yet to copy.", None),
    ("primer_log_outbox_bytes", "Size of the publishes that wait at this node.", None),
    ("primer_log_blocked", "1 while the log is out of reach.", None),
];

const RULES: [Column; 9] = [
    calls("ok"),
    calls("drop"),
    calls("retry"),
    calls("dead_letter"),
    calls("refuse"),
    calls("pass"),
    ("primer_rule_outputs_total", "Messages made.", None),
    ("primer_rule_seconds_total", "Duration of all calls.", None),
    ("primer_rule_operations_total", "Operations of all calls.", None),
];

/// Alarms with a series from the start. Alarms about lost messages have the names of their reasons.
const ALARMS: [&str; 28] = [
    "bridge_down",
    "bridge_full",
    "bridge_refused",
    "bridge_ring",
    "log_blocked",
    "log_room",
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
    "placement",
    "certificate",
    "rule_rests",
    "rule_field",
    "queue_full",
    "queue_fills",
    "queue_stalls",
    "queue_unattended",
    "key_blocked",
    "dead_letters",
    "two_devices",
];

const fn dropped(reason: Reason) -> Column {
    ("primer_queue_dropped_total", "Messages dropped or refused.", Some(reason.name()))
}

const fn calls(verdict: &'static str) -> Column {
    ("primer_rule_calls_total", "Calls. A failed call counts as its on_error says.", Some(verdict))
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
    all.family("primer_devices", "Devices that have connected, at any node of a cluster.")
        .by("state", [("online", counts.online), ("offline", counts.offline)]);
    all.family("primer_device_registrations", "Registered devices, and those that wait for approval.")
        .by("state", [("registered", counts.registered), ("pending", counts.pending)]);
}

fn health(all: &mut Scrape, app: &App, now: &Snapshot) {
    all.family("primer_build_info", "Version of the program.").by("version", [(env!("CARGO_PKG_VERSION"), 1)]);
    let mut alarms = BTreeMap::from(ALARMS.map(|name| (name.to_owned(), 0)));
    alarms.extend(app.monitor.history.lock().alarms.iter().map(|one| (one.finding.name.clone(), 1)));
    all.family("primer_alarm", "1 while an alarm is raised.").by("name", alarms);
    let is_ready = app.console.readiness().iter().all(|(_, fault)| fault.is_none());
    plain(
        all,
        &[
            ("primer_ready", "1 while /readyz answers 200.", is_ready.into()),
            ("primer_memory_used_bytes", "Memory of messages and sessions.", now.memory_bytes),
            ("primer_memory_limit_bytes", "Memory limit.", app.console.options().node.memory_bytes_max as u64),
        ],
    );
    all.family("primer_http_requests_total", "HTTP answers.")
        .by("code", zip(["2xx", "3xx", "4xx", "5xx"], app.answers.iter().map(|count| count.load(Relaxed))));
    all.family("primer_cluster_info", "Label that is the same at all nodes of a cluster, and empty without one.")
        .by("brokers", [(cluster_label(app).unwrap_or_default(), 1)]);
    all.family("primer_cluster_nodes", "Nodes, as this node sees them.")
        .by("state", zip(["running", "stopped"], super::emqx::nodes(&app.console)));
    all.family("primer_cluster_events_total", "Events of the replication.").by("kind", now.cluster.clone());
}

/// Names a cluster after its first member. The identifier keeps two sites apart whose nodes have the same names.
fn cluster_label(app: &App) -> Option<String> {
    let cluster = app.console.node().cluster().filter(|cluster| !cluster.has_ended())?;
    let first = cluster.brokers().into_iter().min_by_key(|peer| (peer.member.name.clone(), peer.id))?;
    Some(format!("{}/{}", first.member.name, first.id))
}

fn clients(all: &mut Scrape, app: &App, now: &Snapshot) {
    let mut listeners = BTreeMap::<_, u64>::new();
    app.console.listeners().into_iter().for_each(|one| *listeners.entry(one.name).or_default() += one.connections);
    all.family("primer_connections", "Open connections.").by("listener", listeners);
    all.family("primer_sessions", "Sessions.")
        .by("state", [("connected", now.connected), ("away", now.sessions - now.connected)]);
    all.family("primer_subscriptions", "Subscriptions.")
        .by("kind", [("direct", now.subscriptions - now.shared_subscriptions), ("shared", now.shared_subscriptions)]);
    let with = |first: &str, count, rest: &BTreeMap<String, u64>| {
        [(first.to_owned(), count)].into_iter().chain(rest.clone()).collect::<BTreeMap<_, _>>()
    };
    all.family("primer_connects_total", "CONNECT packets, by the answer.")
        .by("reason", with("success", now.totals.logins.get(), &now.refusals));
    all.family("primer_disconnects_total", "Ended connections.").by("reason", with("normal", 0, &now.disconnects));
    all.family("primer_denied_total", "Attempts without the right.").by(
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
            ("primer_session_messages", "Messages in sessions.", now.queued),
            ("primer_session_bytes", "Size of the messages in sessions.", now.queued_bytes),
        ],
    );
}

fn messages(all: &mut Scrape, now: &Snapshot) {
    all.family("primer_publishes_received_total", "Messages from clients.")
        .by("qos", zip(["0", "1", "2"], now.received_by_qos));
    all.family("primer_publishes_sent_total", "Messages to clients.").by("qos", zip(["0", "1", "2"], now.sent_by_qos));
    all.family("primer_dropped_total", "Messages dropped or refused.")
        .by("reason", now.drops.iter().map(|(reason, count)| (reason.name(), *count)));
    all.family("primer_publish_ack_seconds", "Time from read to acknowledgement, for one read in 64.")
        .by("qos", zip(["1", "2"], now.ack_times.map(|times| Sample::Times(times.into()))));
    plain(
        all,
        &[
            ("primer_retained_messages", "Retained messages, with those of $SYS.", now.retained),
            ("primer_retained_bytes", "Size of the retained messages.", now.retained_bytes),
            ("primer_delayed_messages", "Messages that wait for their time.", now.delayed),
        ],
    );
}

fn table<const N: usize>(
    all: &mut Scrape,
    [first, second]: [&'static str; 2],
    columns: &[Column; N],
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

fn store(all: &mut Scrape, app: &App, now: &Snapshot) {
    let options = app.console.options();
    let Some((store, data)) = now.store.zip(options.data.as_ref()) else { return };
    all.family("primer_store_commits_total", "Commits.")
        .by("outcome", [("ok", store.commits.saturating_sub(store.failed_commits)), ("failed", store.failed_commits)]);
    all.family("primer_store_commit_seconds", "Duration of commits.")
        .add(&[], Sample::Times(Histogram { buckets: store.commit_buckets, sum_us: store.commit_us }.into()));
    plain(
        all,
        &[
            ("primer_store_written_bytes_total", "Bytes written to files.", store.written_bytes),
            ("primer_store_payload_bytes_total", "Payloads among the written bytes.", store.payload_bytes),
            ("primer_store_read_bytes_total", "Bytes read from files.", store.read_bytes),
            ("primer_store_cleaned_bytes_total", "Bytes moved by cleaning.", store.cleaned_bytes),
            ("primer_store_syncs_total", "Calls of fsync.", store.syncs),
            ("primer_store_damaged_total", "Damaged records.", store.damaged),
            ("primer_store_live_bytes", "Size of the live records.", store.live_bytes),
            ("primer_store_file_bytes", "Size of all files.", store.file_bytes),
            ("primer_store_limit_bytes", "Disk limit.", store.budget_bytes),
            ("primer_store_written_today_bytes", "Written since midnight UTC or the start.", store.written_today_bytes),
            ("primer_store_daily_budget_bytes", "Daily write budget; 0 for none.", data.store.daily_write_budget_bytes),
        ],
    );
}

fn process(all: &mut Scrape, process: &Process, app: &App) {
    for (name, help, value) in [
        ("process_cpu_seconds_total", "User and system CPU time.", process.cpu_seconds),
        ("process_resident_memory_bytes", "Resident memory.", process.resident_bytes),
        ("process_virtual_memory_bytes", "Virtual memory.", process.virtual_bytes),
        ("process_open_fds", "Open file descriptors.", process.open_files),
        ("process_max_fds", "Limit of file descriptors.", process.files_max),
        ("process_start_time_seconds", "Start, in seconds since 1970.", Some(app.start_unix_ms as f64 / 1e3)),
    ] {
        value.into_iter().for_each(|value| all.family(name, help).add(&[], Sample::Real(value)));
    }
}
