//! Present troubles of a broker, each as a sentence with its cause and a remedy.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use primer::{
    info::QueueInfo,
    internal::{
        cluster::{Cluster, Peer},
        frontend::{CommandContext, name::DEAD},
        storage::Eviction,
    },
    log::{LogInfo, ReplicaInfo},
};
use primer_core::{humanize::span, quantity::size_text, queue::name::OF_RULES};
use serde_json::Map;

use super::overview::queue_row;
use crate::{
    accounts,
    diagnostics::{
        Diagnostics,
        incidents::{CANNOT_SUBSCRIBE, CONNECT_REFUSED, Entry, MAY_NOT_SUBSCRIBE, MAY_NOT_WRITE, TAKEN_OVER},
        model::{
            Finding, Kind, QueueRow,
            Severity::{Fault, Warning},
        },
        packets::list,
    },
    limits::CERTIFICATE_DAYS_WARNED,
    session::hub::{Hub, Plane},
    sys,
};

/// Time for which an incident counts as present, in milliseconds.
pub(super) const RECENT_MS: u64 = 60_000;

/// Number of recent take-overs that point to two devices. A device that reconnects causes a single take-over.
const TAKE_OVERS_MIN: u64 = 3;

/// Number of recent endings that point to a device that cannot stay connected.
const ENDINGS_MIN: u64 = 10;

/// Number of recent refused logins that are more than a slip of the finger.
const REFUSED_LOGINS_MIN: u64 = 3;

/// Time to the high watermark below which a growing queue is an alarm, in milliseconds.
const FULL_SOON_MS: u64 = 3_600_000;

/// Share of the high watermark from which a queue is an alarm, however slowly it grows.
const NEARLY_FULL: f64 = 0.8;

/// Age of the oldest message from which a queue without acknowledgements is stalled, in milliseconds.
pub(super) const STALLED_MS: u64 = 60_000;

/// Maximum number of alarms.
const ALARMS_MAX: usize = 50;

/// Returns the alarms from two lists of the queues, sorted by name, that are `elapsed` apart.
pub(crate) async fn between(hub: &Hub, now: &[QueueInfo], before: &[QueueInfo], elapsed: Duration) -> Vec<Finding> {
    let row = |info: &QueueInfo| {
        let at = before.binary_search_by(|known| known.name.cmp(&info.name));
        queue_row(&hub.plane, info, at.map_or(info, |at| &before[at]), elapsed.as_secs_f64().max(0.001))
    };
    all(hub, &now.iter().filter(|info| info.messages > 0 || info.has_trimmed).map(row).collect::<Vec<_>>()).await
}

pub(crate) async fn all(hub: &Hub, queues: &[QueueRow]) -> Vec<Finding> {
    let mut all = Vec::from_iter(
        sys::store::alarm(hub).map(|text| Finding::new(Fault, "store", text, "see the guide \"Storage\"")),
    );
    let used = hub.plane.budget.used();
    let limit = hub.plane.budget.limit();
    // Backlogs in memory are trimmed from about two thirds on.
    if used > limit / 2 {
        let text = format!("{} of {} MiB of memory are used", used >> 20, limit >> 20);
        all.push(Finding::new(
            Warning,
            "memory",
            text,
            "empty the longest queues and sessions, or raise --memory-limit",
        ));
    }
    all.extend(hub.plane.node.cluster().into_iter().flat_map(Cluster::peers).filter_map(|peer| of_node(&peer)));
    all.extend(
        of_eviction(&hub.plane)
            .or_else(|| of_disk(&hub.plane))
            .into_iter()
            .chain(of_certificates(&hub.plane, &hub.diagnostics))
            .chain(of_rules(&hub.plane).await.unwrap_or_default()),
    );
    all.extend(hub.plane.node.cluster().and_then(of_placement));
    all.extend(accounts::files::alarms(&hub.plane, &hub.access));
    all.extend(queues.iter().filter_map(of_queue));
    all.extend(of_component(&hub.plane, "bridge").await.unwrap_or_default().into_iter().chain(of_rings(hub)));
    all.extend(of_component(&hub.plane, "device").await.unwrap_or_default());
    all.extend(hub.plane.node.log_infos().iter().flat_map(of_log));
    let now_ms = hub.plane.clock.now_ms();
    let mut recent = hub.diagnostics.incidents.last(usize::MAX, |one| one.is_within(RECENT_MS, now_ms));
    all.extend(of_losses(&recent));
    recent.sort_by(|a, b| a.incident.client.cmp(&b.incident.client));
    let by_client = recent.chunk_by(|a, b| a.incident.client == b.incident.client);
    all.extend(by_client.filter_map(|same| two_devices(same.iter()).or_else(|| of_reconnects(same))));
    all.sort_by_key(|one| std::cmp::Reverse(one.severity));
    all.truncate(ALARMS_MAX);
    all
}

fn of_placement(cluster: &Cluster) -> Option<Finding> {
    let rebalancing = cluster.peers().into_iter().filter(|peer| peer.is_steady() && peer.member.is_rebalancing);
    let names: Vec<String> = rebalancing.map(|peer| peer.member.name).collect();
    let text = format!("data at {} lacks a copy, or has both in one zone", names.join(", "));
    let advice = "this passes after a change; if not, look for lost, full or slow nodes in `primer cluster status`";
    (!names.is_empty()).then(|| Finding::new(Warning, "placement", text, advice))
}

fn of_node(peer: &Peer) -> Option<Finding> {
    Some(Finding { node: Some(peer.member.name.clone()), ..trouble_of_node(peer)? })
}

fn trouble_of_node(peer: &Peer) -> Option<Finding> {
    let name = &peer.member.name;
    if let Some(address) = &peer.copy_at {
        let text = format!("two machines run as the node {name}, the second one at {address}");
        return Some(Finding::new(Fault, "node_copied", text, "stop the one whose data directory is a copy"));
    }
    if !peer.is_steady() {
        let text = format!("the node {name} does not answer");
        return Some(Finding::new(Warning, "node", text, "see `primer cluster status`"));
    }
    if peer.member.is_unwritable {
        let text = format!("the disk of the node {name} takes no writes");
        return Some(Finding::new(Fault, "node_disk", text, "the log of that node says why: check its disk"));
    }
    if peer.member.is_draining && !peer.member.is_restarting && !peer.member.is_witness {
        let text = format!("the node {name} is draining, and serves no devices");
        return Some(Finding::new(Warning, "node_draining", text, "restart it, or run `primer cluster resume` there"));
    }
    let link = peer.link.as_ref()?;
    if link.is_slow || link.is_unsteady {
        let text = format!("the link to the node {name} is slow, or comes and goes");
        let advice = "check its bandwidth and its MTU in both directions, and the load and the disk of that node";
        return Some(Finding::new(Warning, "node_link", text, advice));
    }
    let side = link.skew?.name();
    let text = format!("the clock of the node {name} is more than a minute {side}");
    Some(Finding::new(Warning, "clock", text, "set the time on both machines"))
}

fn of_log(log: &LogInfo) -> Vec<Finding> {
    let damage = match &log.replicas[..] {
        [ReplicaInfo { missing: Some(records @ 1..), .. }] => &format!("has lost {records} records to damaged files"),
        _ => "has damaged blocks at this node",
    };
    let all = [
        (
            log.is_blocked,
            Fault,
            "log_blocked",
            "is out of reach",
            "start its replicas and voters: see `primer cluster status`",
        ),
        (
            log.lacks_room,
            Warning,
            "log_room",
            "loses old records for lack of room",
            "raise --disk-limit, or lower max_bytes",
        ),
        (
            log.has_diverged,
            Warning,
            "log_diverged",
            "had two histories, because this node has run on an old image of its disk",
            "both are kept, and the log of this node names the offsets that have changed",
        ),
        (log.damaged > 0, Warning, "log_damaged", damage, "check the disk"),
    ];
    all.into_iter()
        .filter(|one| one.0)
        .map(|(_, severity, name, text, advice)| Finding {
            log: Some(log.name.clone()),
            ..Finding::new(severity, name, format!("the log {} {text}", log.name), advice)
        })
        .collect()
}

fn of_eviction(plane: &Plane) -> Option<Finding> {
    let storage = plane.storage()?;
    let Eviction { user, .. } = storage.last_eviction().filter(|last| plane.clock.now_ms() < last.at_ms + RECENT_MS)?;
    let limit = size_text(storage.store().options().budget_bytes);
    let user = if user.is_empty() { "anonymous publishers".to_owned() } else { format!("user {user}") };
    let text = format!("the disk limit of {limit} was reached; evicted the oldest messages of {user}");
    Some(Finding::new(
        Fault,
        "disk_limit",
        text,
        "consume the backlog, slow that publisher down, or raise --disk-limit",
    ))
}

fn of_disk(plane: &Plane) -> Option<Finding> {
    let storage = plane.storage().filter(|storage| storage.admits().is_ok())?;
    let (severity, text) = match storage.admits_kept(&plane.budget) {
        Err(_) => (Fault, "queues and retained messages have their whole share of the disk, and refuse more"),
        Ok(()) if storage.is_above(90) => (Warning, "messages take over 90 % of their room on the disk"),
        Ok(()) => return None,
    };
    Some(Finding::new(severity, "disk", text, "empty the longest queues and sessions, or raise --disk-limit"))
}

fn of_certificates(plane: &Plane, diagnostics: &Diagnostics) -> Vec<Finding> {
    let now_s = (plane.clock.unix_ms() / 1_000).cast_signed();
    let alarm = |(name, ends_s): (&String, &i64)| {
        let (severity, when) = match (ends_s - now_s).div_euclid(24 * 3600) {
            ..0 => (Fault, "has expired".to_owned()),
            days @ ..CERTIFICATE_DAYS_WARNED => (Warning, format!("expires in {days} days")),
            _ => return None,
        };
        Some(Finding::new(
            severity,
            "certificate",
            format!("the certificate of {name} {when}"),
            "replace the files; no restart is needed",
        ))
    };
    diagnostics.certificates.lock().iter().filter_map(alarm).collect()
}

async fn of_rules(plane: &Plane) -> Option<Vec<Finding>> {
    let problems = plane
        .node
        .backend()
        .commands("rules")?
        .carry_out("listProblems", Map::new(), CommandContext { caller: None, room: 0 })
        .await
        .ok()?;
    let alarm = |id| {
        Finding::new(
            Fault,
            "rule_rests",
            format!("the rule {id} rests: too many calls have reached a limit"),
            "see `primer rule stats`",
        )
    };
    let misspelled = |text: &serde_json::Value| {
        Some(Finding::new(Warning, "rule_field", text.as_str()?, "correct the field name in the script"))
    };
    let resting = problems["resting"].as_array()?.iter().map(alarm);
    Some(resting.chain(problems["misspelled_fields"].as_array()?.iter().filter_map(misspelled)).collect())
}

async fn of_component(plane: &Plane, name: &str) -> Option<Vec<Finding>> {
    let alarms = plane
        .node
        .backend()
        .commands(name)?
        .carry_out("listAlarms", Map::new(), CommandContext { caller: None, room: 0 })
        .await
        .ok()?;
    serde_json::from_value(alarms).ok()
}

fn of_rings(hub: &Hub) -> Option<Finding> {
    let entries = hub.loops.rings(hub.plane.clock.now_ms());
    let outlets = hub.outlets.all();
    let exits: Vec<&str> =
        outlets.iter().filter(|one| !one.routes.is_empty()).map(|one| &*one.identity.client_id).collect();
    let exits = if exits.is_empty() { "the bridges of other brokers".to_owned() } else { exits.join(", ") };
    let text = format!("messages that leave by {exits} come back by {}, and are dropped", entries.join(", "));
    let advice = "open the ring of bridges, or use MQTT 5.0 on all of its hops";
    (!entries.is_empty()).then(|| Finding::new(Warning, "bridge_ring", text, advice))
}

pub(super) fn of_queue(queue: &QueueRow) -> Option<Finding> {
    let trouble = trouble_of_queue(queue);
    let trouble = if queue.is_trimming { trouble } else { of_blocked_key(queue).or(trouble) };
    Some(Finding { queue: Some(queue.name.clone()), ..trouble? })
}

fn of_blocked_key(queue: &QueueRow) -> Option<Finding> {
    let QueueRow { name, blocked_key, .. } = queue;
    let text = format!("a failing message blocks the key {:?} in the queue {name}", blocked_key.as_ref()?);
    let advice = "fix the consumer, or lower max_deliveries so that the message becomes a dead letter";
    Some(Finding::new(Warning, "key_blocked", text, advice))
}

fn trouble_of_queue(queue: &QueueRow) -> Option<Finding> {
    let QueueRow { name, messages, consumers, leased, .. } = queue;
    if name.starts_with(DEAD) {
        let text = format!("dead letters in {name}: {messages}");
        let advice = format!("see `primer queue browse '{name}'`");
        return (*messages > 0).then(|| Finding::new(Warning, "dead_letters", text, advice));
    }
    if name.starts_with("bridge/") && !queue.is_paused {
        return None; // bridges have alarms of their own
    }
    let (cause, advice) = match consumers {
        _ if queue.is_paused => ("it is paused".to_owned(), "`primer queue resume` lets it deliver again"),
        0 if name.starts_with(OF_RULES) => ("its rule does not run".to_owned(), "see `primer rule ls`"),
        0 => ("it has no consumer".to_owned(), "start a consumer"),
        _ if let Some(group) = &queue.unattended => (
            format!("its group {group} has no consumer"),
            "start one, or remove the group with `primer queue group rm`",
        ),
        _ => (
            format!(
                "its consumers hold {leased} messages, and finish {} a second",
                (queue.out_rate * 10.0).round() / 10.0
            ),
            "add consumers, or find the slow group with `primer queue group ls`",
        ),
    };
    let (severity, kind, state) = match queue.full_in_ms {
        _ if queue.is_trimming => {
            let trim = queue.last_trim.as_deref().unwrap_or("dropped the oldest messages");
            (Fault, "queue_full", format!("is full ({trim})"))
        }
        Some(0) => (Fault, "queue_full", "is full".to_owned()),
        Some(left_ms @ ..FULL_SOON_MS) if messages > leased => (
            Warning,
            "queue_fills",
            format!(
                "is full in {}",
                if left_ms > 120_000 { format!("{} min", (left_ms + 30_000) / 60_000) } else { span(left_ms) }
            ),
        ),
        _ if queue.fill >= NEARLY_FULL => (Warning, "queue_fills", format!("is {:.0} % full", queue.fill * 100.0)),
        _ if queue.unattended.is_some() => (Warning, "queue_unattended", format!("has a backlog of {messages}")),
        _ if *leased > 0 && queue.out_rate == 0.0 && queue.oldest_ms >= Some(STALLED_MS) => {
            (Warning, "queue_stalls", "stalls".to_owned())
        }
        _ if queue.is_behind => (Warning, "queue_lags", format!("is {} behind", span(queue.oldest_ms?))),
        _ => return None,
    };
    Some(Finding::new(severity, kind, format!("the queue {name} {state}: {cause}"), advice))
}

/// Returns an alarm for each reason of recent drops and refusals. Drops that a client or a rule asks for are left out.
fn of_losses(recent: &[Entry]) -> Vec<Finding> {
    let mut reasons: BTreeMap<_, (u64, BTreeSet<&str>, &str)> = BTreeMap::new();
    for one in recent.iter().map(|one| &one.incident).filter(|one| one.severity() >= Warning) {
        let (count, clients, detail) =
            reasons.entry((one.kind, &*one.reason)).or_insert((0, BTreeSet::new(), &one.detail));
        if one.reason == CANNOT_SUBSCRIBE && *detail != one.detail {
            *detail = "subscriptions that cannot be served";
        }
        *count += one.count;
        clients.insert(&one.client);
    }
    reasons.retain(|(_, reason), (count, ..)| *reason != CONNECT_REFUSED || *count >= REFUSED_LOGINS_MIN);
    let alarm = |((kind, reason), (count, clients, detail)): ((Kind, &str), (u64, BTreeSet<&str>, &str))| {
        let (severity, what) = if kind == Kind::Drop { (Fault, "dropped for") } else { (Warning, "refused from") };
        let text = format!(
            "{count} {what} {} in the last minute: {detail}",
            list(clients.iter().map(|one| (*one).to_owned()))
        );
        Finding {
            client: clients.first().map(|one| (*one).to_owned()),
            ..Finding::new(severity, reason, text, remedy(reason))
        }
    };
    reasons.into_iter().map(alarm).collect()
}

fn remedy(reason: &str) -> &'static str {
    match reason {
        "slow_consumer" => "the client or its network is too slow: subscribe to less, or use QoS 1",
        "queue_overflow" => "let the client fetch its messages, delete its session, or raise that limit",
        "queue_full" => "add consumers, or raise the limit of the queue",
        MAY_NOT_WRITE | MAY_NOT_SUBSCRIBE => "`primer why CLIENT` names the topic and the rule",
        CONNECT_REFUSED => "`primer why CLIENT` names the user and the address",
        _ => "see `primer why CLIENT`",
    }
}

/// Returns an alarm if the recent incidents of one client, newest first, have many endings.
fn of_reconnects(recent: &[Entry]) -> Option<Finding> {
    let ended: Vec<_> = recent.iter().map(|one| &one.incident).filter(|one| one.kind == Kind::Ending).collect();
    let count = ended.iter().map(|one| one.count).sum::<u64>();
    let last = ended.first().filter(|_| count >= ENDINGS_MIN)?;
    let text = format!("{} has disconnected {count} times in the last minute: {}", last.client, last.detail);
    let advice = "let it stay connected, or check its power, its network and its keep alive";
    Some(Finding { client: Some(last.client.clone()), ..Finding::new(Warning, "reconnects", text, advice) })
}

/// Returns an alarm if the recent incidents of one client identifier point to two devices.
pub(super) fn two_devices<'e>(recent: impl Iterator<Item = &'e Entry>) -> Option<Finding> {
    let ended: Vec<_> = recent.map(|one| &one.incident).filter(|one| one.reason == TAKEN_OVER).collect();
    let client = &ended.first()?.client;
    let count = ended.iter().map(|one| one.count).sum::<u64>();
    let from =
        list(ended.iter().filter_map(|one| Some(one.from?.ip().to_string())).collect::<BTreeSet<_>>().into_iter());
    let text =
        format!("two devices seem to call themselves {client}: {count} take-overs in the last minute, from {from}");
    (count >= TAKE_OVERS_MIN).then(|| Finding {
        client: Some(client.clone()),
        ..Finding::new(Fault, "two_devices", text, "give each device a client identifier of its own")
    })
}
