//! A broker's active alarms, each with a cause and a hint.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use primer::{
    frontend::{
        cluster::{Cluster, Peer},
        command::CommandContext,
        storage::Eviction,
    },
    info::QueueInfo,
    log::{LogInfo, ReplicaInfo},
};
use primer_broker::{
    admin::view::{BridgeLoop, BrokerView, MemoryUsage},
    diagnostics::{
        incidents::{CANNOT_SUBSCRIBE, CONNECT_REFUSED, IncidentEntry, MAY_NOT_SUBSCRIBE, MAY_NOT_WRITE, TAKEN_OVER},
        list,
        model::{
            Finding, Incident, Kind,
            Severity::{Fault, Warning},
            cut,
        },
    },
};
use primer_core::{
    humanize::{count_of, span},
    quantity::size_text,
    queue::name::{DEAD, RULE_PREFIX},
};
use serde_json::{Map, Value};

use crate::{model::QueueRow, overview::queue_row, stalled};

/// How long an incident counts as recent, in milliseconds.
pub(crate) const RECENT_MS: u64 = 60_000;

/// Number of recent takeovers that suggests two devices share a client ID. A device that reconnects causes only one.
const TAKE_OVERS_MIN: u64 = 3;

/// Number of recent disconnects that suggests a device cannot stay connected.
const ENDINGS_MIN: u64 = 10;

/// Number of recent rejected logins that suggests more than a typo.
const REFUSED_LOGINS_MIN: u64 = 3;

/// A growing queue raises an alarm if it will reach its high watermark within this many milliseconds.
const FULL_SOON_MS: u64 = 3_600_000;

/// Fraction of the high watermark at which a queue raises an alarm, however slowly it grows.
const NEARLY_FULL: f64 = 0.8;

/// Age of the oldest message at which a queue without acknowledgments is considered stalled, in milliseconds.
pub(crate) const STALLED_MS: u64 = 60_000;

/// Maximum number of causes per reason that get their own alarm, since a client can generate any number of them.
const CAUSES_MAX: usize = 5;

/// Maximum number of alarms.
const ALARMS_MAX: usize = 50;

/// Computes the alarms from two lists of queues, each sorted by name, taken `elapsed` apart.
pub(crate) async fn between(
    broker: &BrokerView,
    now: &[QueueInfo],
    before: &[QueueInfo],
    elapsed: Duration,
) -> Vec<Finding> {
    let row = |info: &QueueInfo| {
        let at = before.binary_search_by(|known| known.name.cmp(&info.name));
        queue_row(broker, info, at.map_or(info, |at| &before[at]), elapsed.as_secs_f64().max(0.001))
    };
    all(broker, &now.iter().filter(|info| info.messages > 0 || info.has_trimmed).map(row).collect::<Vec<_>>()).await
}

pub(crate) async fn all(broker: &BrokerView, queues: &[QueueRow]) -> Vec<Finding> {
    let mut all = Vec::from_iter(
        broker
            .store_problems()
            .map(|error| Finding::new(Fault, "store", error.message, error.hint.unwrap_or_default())),
    );
    let MemoryUsage { used_bytes: used, limit_bytes: limit } = broker.memory();
    // In-memory backlogs are trimmed once usage reaches about two thirds of the limit.
    if used > limit / 2 {
        let largest = broker.largest_tenant().filter(|largest| largest.used_bytes > used / 2);
        let culprit = largest.map(|largest| format!(", mostly in sessions of {}", largest.tenant)).unwrap_or_default();
        let text = format!("memory usage is high: {} of the {} MiB budget{culprit}", used >> 20, limit >> 20);
        all.push(Finding::new(
            Warning,
            "memory",
            text,
            "drain the largest queues and sessions, or increase `--memory-limit`",
        ));
    }
    all.extend(
        broker.node().cluster().into_iter().flat_map(Cluster::peers).filter_map(|peer| node_alarm(broker, &peer)),
    );
    let rule_problems = ask(broker, "rules", "listProblems").await.unwrap_or_default();
    let pinned_bridges = ask(broker, "bridge", "listPinned").await.unwrap_or_default();
    all.extend(stalled::alarm(broker.node(), &rule_problems["paused_silence"], &pinned_bridges));
    all.extend(
        eviction_alarm(broker)
            .or_else(|| disk_alarm(broker))
            .into_iter()
            .chain(broker.certificate_alarms(CAUSES_MAX))
            .chain(rule_alarms(&rule_problems).unwrap_or_default()),
    );
    all.extend(broker.node().cluster().and_then(placement_alarm));
    all.extend(broker.node().cluster().and_then(duplicate_name_alarm));
    all.extend(broker.access_file_alarms());
    all.extend(queues.iter().filter_map(queue_alarm));
    all.extend(
        component_alarms(broker, "bridge").await.unwrap_or_default().into_iter().chain(bridge_loop_alarm(broker)),
    );
    all.extend(component_alarms(broker, "device").await.unwrap_or_default());
    all.extend(broker.node().log_infos().iter().flat_map(log_alarms));
    let now_ms = broker.clock().now_ms();
    all.extend(broker.subscription_load_alarm(now_ms.saturating_sub(RECENT_MS)));
    let mut recent = broker.incidents(usize::MAX, |entry| entry.is_within(RECENT_MS, now_ms));
    all.extend(loss_alarms(&recent));
    recent.sort_by(|a, b| a.incident.client.cmp(&b.incident.client));
    let by_client = recent.chunk_by(|a, b| a.incident.client == b.incident.client);
    all.extend(by_client.filter_map(|same| duplicate_client_id_alarm(same.iter()).or_else(|| reconnect_alarm(same))));
    all.sort_by_key(|alarm| std::cmp::Reverse(alarm.severity));
    all.truncate(ALARMS_MAX);
    all
}

fn placement_alarm(cluster: &Cluster) -> Option<Finding> {
    let rebalancing = cluster.peers().into_iter().filter(|peer| peer.is_steady() && peer.member.is_rebalancing);
    let names: Vec<String> = rebalancing.map(|peer| peer.member.name).collect();
    let text = format!("data on {} is under-replicated, or has all copies in one zone", names.join(", "));
    let hint =
        "this is normal after a cluster change; if it persists, check `primer cluster status` for unhealthy nodes";
    (!names.is_empty()).then(|| Finding::new(Warning, "placement", text, hint))
}

/// Returns an alarm if another running broker has this node's name, so that commands cannot tell them apart.
fn duplicate_name_alarm(cluster: &Cluster) -> Option<Finding> {
    let peers = cluster.peers();
    let (own, others) = peers.split_first()?;
    let name = &own.member.name;
    let is_namesake = |peer: &Peer| peer.is_steady() && !peer.member.is_program && peer.member.name == *name;
    let text = format!("more than one running node is named {name:?}");
    let hint = "restart one of them with a different `--node` or `node.name`";
    others.iter().any(is_namesake).then(|| Finding::new(Warning, "node_name", text, hint))
}

fn node_alarm(broker: &BrokerView, peer: &Peer) -> Option<Finding> {
    Some(Finding { node: Some(peer.member.name.clone()), ..node_problem(broker, peer)? })
}

fn node_problem(broker: &BrokerView, peer: &Peer) -> Option<Finding> {
    let name = &peer.member.name;
    if let Some(address) = &peer.copy_at {
        let text = format!("two machines are running as node {name:?}; the second is at {address}");
        return Some(Finding::new(Fault, "node_copied", text, "stop the machine whose data directory was copied"));
    }
    if !peer.is_steady() {
        let text = format!("node {name:?} is unreachable");
        let address = broker.cluster_address();
        let hint = format!(
            "run `primer cluster status` for details; if the nodes' addresses have changed, run \
             `primer cluster reconnect {address}` on node {name:?}"
        );
        return Some(Finding::new(Warning, "node", text, hint));
    }
    if peer.member.is_unwritable {
        let text = format!("node {name:?} cannot write to its disk");
        return Some(Finding::new(Fault, "node_disk", text, "check that node's disk and its log"));
    }
    if peer.member.is_draining && !peer.member.is_restarting && !peer.member.is_witness {
        let text = format!("node {name:?} is draining and does not accept clients");
        return Some(Finding::new(
            Warning,
            "node_draining",
            text,
            "restart the node, or run `primer cluster resume` on it",
        ));
    }
    let link = peer.link.as_ref()?;
    if link.is_slow || link.is_unsteady {
        let text = format!("link to node {name:?} is slow or unstable");
        let hint = "check the bandwidth and MTU in both directions, and that node's load and disk";
        return Some(Finding::new(Warning, "node_link", text, hint));
    }
    let side = link.skew?.name();
    let text = format!("clock of node {name:?} is more than a minute {side}");
    Some(Finding::new(Warning, "clock", text, "synchronize the clocks, for example with NTP"))
}

fn log_alarms(log: &LogInfo) -> Vec<Finding> {
    let damage = match &log.replicas[..] {
        [ReplicaInfo { missing: Some(records @ 1..), .. }] => {
            &format!("lost {} to corrupt files", count_of(records, "record"))
        }
        _ => "has corrupt blocks on this node",
    };
    let all = [
        (
            log.is_blocked,
            Fault,
            "log_blocked",
            "is unavailable",
            "start the nodes that hold or vote on the log; see `primer cluster status`",
        ),
        (
            log.has_evicted_recently,
            Warning,
            "log_disk_full",
            "is dropping old records because the disk limit was reached",
            "increase `--disk-limit`, or lower the log's `max_bytes`",
        ),
        (
            log.has_diverged,
            Warning,
            "log_diverged",
            "diverged because this node was started from an old disk image",
            "both histories were kept; the broker log lists the offsets that changed",
        ),
        (log.damaged > 0, Warning, "log_damaged", damage, "check the disk"),
    ];
    all.into_iter()
        .filter(|check| check.0)
        .map(|(_, severity, name, text, hint)| Finding {
            log: Some(log.name.clone()),
            ..Finding::new(severity, name, format!("log {:?} {text}", log.name), hint)
        })
        .collect()
}

fn eviction_alarm(broker: &BrokerView) -> Option<Finding> {
    let storage = broker.node().backend().storage()?;
    let Eviction { user, .. } =
        storage.last_eviction().filter(|last| broker.clock().now_ms() < last.at_ms + RECENT_MS)?;
    let limit = size_text(storage.store().options().budget_bytes);
    let user = if user.is_empty() { "anonymous publishers".to_owned() } else { format!("user {user:?}") };
    let text = format!("disk limit ({limit}) reached; evicted the oldest messages of {user}");
    Some(Finding::new(
        Fault,
        "disk_limit",
        text,
        "consume the backlog, slow down the publisher, or increase `--disk-limit`",
    ))
}

fn disk_alarm(broker: &BrokerView) -> Option<Finding> {
    let storage = broker.node().backend().storage().filter(|storage| storage.admits().is_ok())?;
    let (severity, text) = if broker.rejects_unevictable() {
        (Fault, "queues and retained messages have used up their disk space; new ones are rejected")
    } else if storage.is_above(90) {
        (Warning, "disk space for messages is over 90% full")
    } else {
        return None;
    };
    Some(Finding::new(severity, "disk", text, "drain the largest queues and sessions, or increase `--disk-limit`"))
}

fn rule_alarms(problems: &Value) -> Option<Vec<Finding>> {
    let alarm = |name: &str, id: &Value, state: &str| {
        let id = id.as_str()?;
        let hint = format!("run `primer rule stats {id}` to see the errors");
        Some(Finding { rule: Some(id.to_owned()), ..Finding::new(Fault, name, format!("rule {id:?} {state}"), hint) })
    };
    let suspended = |id| alarm("rule_suspended", id, "is suspended because it repeatedly exceeded its limits");
    // The error may quote a payload, which not everyone who can read alarms is allowed to see.
    let failing = |rule: &Value| {
        alarm("rule_failing", &rule["rule"], &format!("is failing: its last {} calls failed", rule["failed"]))
    };
    let misspelled =
        |text: &Value| Some(Finding::new(Warning, "rule_field", text.as_str()?, "fix the field name in the script"));
    let mut alarms = Vec::from_iter(problems["suspended"].as_array()?.iter().filter_map(suspended));
    alarms.extend(problems["failing"].as_array()?.iter().filter_map(failing));
    alarms.extend(problems["misspelled_fields"].as_array()?.iter().filter_map(misspelled));
    alarms.extend(problems["delayed"].as_array()?.iter().filter_map(delayed_rule_alarm));
    Some(alarms)
}

fn delayed_rule_alarm(delayed: &Value) -> Option<Finding> {
    let rule = delayed["rule"].as_str()?;
    let sender = match (delayed["client"].as_str().map(cut), delayed["user"].as_str().map(cut)) {
        (Some(client), Some(user)) => format!("client {client:?} of user {user:?}"),
        (Some(client), None) => format!("client {client:?}"),
        (None, Some(user)) => format!("user {user:?}"),
        (None, None) => "anonymous publishers".to_owned(),
    };
    let delay = span(delayed["delay_ms"].as_u64()?);
    let text = format!("rule {rule:?} is busy with messages from {sender}; another sender's message waited {delay}");
    let hint = "fix or ban the sender, set `mqtt.max_byte_rate`, or handle urgent topics in a separate rule";
    Some(Finding { rule: Some(rule.to_owned()), ..Finding::new(Warning, "rule_delayed", text, hint) })
}

async fn component_alarms(broker: &BrokerView, name: &str) -> Option<Vec<Finding>> {
    serde_json::from_value(ask(broker, name, "listAlarms").await?).ok()
}

/// Runs a component's command on this node. Returns `None` if the component is not running.
async fn ask(broker: &BrokerView, component: &str, command: &str) -> Option<Value> {
    let commands = broker.node().backend().commands(component)?;
    commands.perform(command, Map::new(), CommandContext { caller: None, response_bytes_max: 0 }).await.ok()
}

fn bridge_loop_alarm(broker: &BrokerView) -> Option<Finding> {
    let BridgeLoop { entries, exits } = broker.bridge_loop()?;
    let exits = if exits.is_empty() { "bridges on other brokers".to_owned() } else { exits.join(", ") };
    let text = format!(
        "bridge loop detected: messages sent through {exits} return through {} and are dropped",
        entries.join(", ")
    );
    let hint = "remove the loop, or use MQTT 5.0 on every bridge in it";
    Some(Finding::new(Warning, "bridge_loop", text, hint))
}

pub(crate) fn queue_alarm(queue: &QueueRow) -> Option<Finding> {
    let problem = queue_problem(queue);
    let problem = if queue.is_trimming { problem } else { blocked_key_alarm(queue).or(problem) };
    Some(Finding { queue: Some(queue.name.clone()), ..problem? })
}

fn blocked_key_alarm(queue: &QueueRow) -> Option<Finding> {
    let QueueRow { name, blocked_key, .. } = queue;
    let text = format!("a failing message is blocking key {:?} in queue {name:?}", blocked_key.as_ref()?);
    let hint = "fix the consumer, or lower `max_deliveries` so that the message is dead-lettered";
    Some(Finding::new(Warning, "key_blocked", text, hint))
}

fn queue_problem(queue: &QueueRow) -> Option<Finding> {
    let QueueRow { name, messages, consumers, leased, .. } = queue;
    let quoted = primer_diagnostic::escape::shell_word(name);
    if name.starts_with(DEAD) {
        let text = format!("queue {name:?} contains {}", count_of(*messages, "dead letter"));
        let hint = format!("run `primer queue browse {quoted}` to inspect them");
        return (*messages > 0).then(|| Finding::new(Warning, "dead_letters", text, hint));
    }
    if name.starts_with("bridge/") && !queue.is_paused {
        return None; // bridges have alarms of their own
    }
    let (cause, hint) = match consumers {
        _ if queue.is_paused => ("delivery is paused".to_owned(), format!("run `primer queue resume {quoted}`")),
        0 if name.starts_with(RULE_PREFIX) => ("its rule is not running".to_owned(), "run `primer rule ls`".to_owned()),
        0 => ("no consumers are connected".to_owned(), "start a consumer".to_owned()),
        _ if let Some(group) = &queue.unattended => (
            format!("group {group:?} has no consumers"),
            format!("start a consumer, or delete the group with `primer queue group rm {quoted} GROUP`"),
        ),
        _ => (
            format!("{leased} unacknowledged, {} acknowledged per second", (queue.out_rate * 10.0).round() / 10.0),
            format!("add consumers, or find the slow group with `primer queue group ls {quoted}`"),
        ),
    };
    let (severity, kind, state) = match queue.full_in_ms {
        _ if queue.is_trimming => {
            let trim = queue.last_trim.as_deref().unwrap_or("dropped the oldest messages");
            (Fault, "queue_full", format!("is full ({trim})"))
        }
        Some(0) => (Fault, "queue_full", "is full".to_owned()),
        Some(left_ms @ ..FULL_SOON_MS) if messages > leased => {
            let left = if left_ms > 120_000 { format!("{} min", (left_ms + 30_000) / 60_000) } else { span(left_ms) };
            (Warning, "queue_filling", format!("will be full in {left}"))
        }
        _ if queue.fill >= NEARLY_FULL => (Warning, "queue_filling", format!("is {:.0}% full", queue.fill * 100.0)),
        _ if queue.unattended.is_some() => (Warning, "queue_unattended", format!("has a backlog of {messages}")),
        _ if *leased > 0 && queue.out_rate == 0.0 && queue.oldest_ms >= Some(STALLED_MS) => {
            (Warning, "queue_stalled", "is stalled".to_owned())
        }
        _ if queue.is_behind => (Warning, "queue_lagging", format!("is {} behind", span(queue.oldest_ms?))),
        _ => return None,
    };
    Some(Finding::new(severity, kind, format!("queue {name:?} {state}: {cause}"), hint))
}

/// Returns an alarm for each cause of recent drops and rejections, except for drops that a client or rule requested.
fn loss_alarms(recent: &[IncidentEntry]) -> Vec<Finding> {
    let mut by_reason: BTreeMap<(Kind, &str), BTreeMap<&str, Vec<&Incident>>> = BTreeMap::new();
    for incident in recent.iter().map(|entry| &entry.incident).filter(|incident| incident.severity() >= Warning) {
        let by_cause = by_reason.entry((incident.kind, &incident.reason)).or_default();
        let is_listed = by_cause.len() < CAUSES_MAX || by_cause.contains_key(&*incident.detail);
        by_cause.entry(if is_listed { &incident.detail } else { "various other causes" }).or_default().push(incident);
    }
    by_reason.retain(|(_, reason), by_cause| {
        let count: u64 = by_cause.values().flatten().map(|incident| incident.count).sum();
        *reason != CONNECT_REFUSED || count >= REFUSED_LOGINS_MIN
    });
    by_reason.values().flatten().filter_map(|(cause, incidents)| cause_alarm(cause, incidents)).collect()
}

fn cause_alarm(cause: &str, incidents: &[&Incident]) -> Option<Finding> {
    let Incident { kind, reason, topic, .. } = incidents.first()?;
    let (severity, noun, verb) = match &**reason {
        _ if *kind == Kind::Drop => (Fault, "message", "dropped for"),
        CONNECT_REFUSED => (Warning, "connection", "rejected from"),
        MAY_NOT_SUBSCRIBE | CANNOT_SUBSCRIBE => (Warning, "subscription", "rejected from"),
        _ => (Warning, "message", "rejected from"),
    };
    let count = count_of(incidents.iter().map(|incident| incident.count).sum::<u64>(), noun);
    let clients: BTreeSet<&str> = incidents.iter().map(|incident| &*incident.client).collect();
    let names = list(clients.iter().map(|client| (*client).to_owned()));
    let mut text = format!("{count} {verb} {names} in the last minute: {cause}");
    if !cause.contains(topic) && incidents.iter().all(|incident| incident.topic == *topic) {
        text = format!("{text} (topic {topic:?})");
    }
    Some(Finding {
        client: clients.first().map(|client| (*client).to_owned()),
        cause: Some(cause.to_owned()),
        ..Finding::new(severity, reason, text, remedy(reason))
    })
}

fn remedy(reason: &str) -> &'static str {
    match reason {
        "slow_consumer" => "the client or its network is too slow; subscribe to fewer topics, or use QoS 1",
        "queue_overflow" => "reconnect the client, delete its session, or increase the session limits",
        "queue_full" => "add consumers, or increase the queue's limits",
        MAY_NOT_WRITE | MAY_NOT_SUBSCRIBE => "run `primer why CLIENT` to see the topic and the ACL rule",
        CONNECT_REFUSED => "run `primer why CLIENT` to see the user and the address",
        _ => "run `primer why CLIENT` for details",
    }
}

/// Returns an alarm if a client's recent incidents, sorted newest first, include many disconnects.
fn reconnect_alarm(recent: &[IncidentEntry]) -> Option<Finding> {
    let ended: Vec<_> =
        recent.iter().map(|entry| &entry.incident).filter(|incident| incident.kind == Kind::Ending).collect();
    let count = ended.iter().map(|incident| incident.count).sum::<u64>();
    let last = ended.first().filter(|_| count >= ENDINGS_MIN)?;
    let text = format!("client {:?} disconnected {count} times in the last minute: {}", last.client, last.detail);
    let hint = "check the device's power supply, network connection and keep-alive setting";
    Some(Finding { client: Some(last.client.clone()), ..Finding::new(Warning, "reconnects", text, hint) })
}

/// Returns an alarm if a client ID's recent incidents suggest that two devices share it.
pub(crate) fn duplicate_client_id_alarm<'e>(recent: impl Iterator<Item = &'e IncidentEntry>) -> Option<Finding> {
    let ended: Vec<_> = recent.map(|entry| &entry.incident).filter(|incident| incident.reason == TAKEN_OVER).collect();
    let client = &ended.first()?.client;
    let count = ended.iter().map(|incident| incident.count).sum::<u64>();
    let from = list(
        ended.iter().filter_map(|incident| Some(incident.from?.ip().to_string())).collect::<BTreeSet<_>>().into_iter(),
    );
    let text =
        format!("two devices appear to share client ID {client:?}: {count} takeovers in the last minute, from {from}");
    (count >= TAKE_OVERS_MIN).then(|| Finding {
        client: Some(client.clone()),
        ..Finding::new(Fault, "duplicate_client_id", text, "assign a unique client ID to each device")
    })
}
