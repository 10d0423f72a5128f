//! Store statistics in `$SYS/broker/store/...`: data written, disk wear and alarms.

use primer::{
    drops::Reason,
    frontend::storage::{Cause, StoreStats, Wear},
};
use primer_core::commit::Refused;
use primer_diagnostic::{Diagnostic, with_inline_hint};

use super::snapshot::SysSnapshot;
use crate::{
    diagnostics::Diagnostics,
    session::hub::{Hub, Plane},
    settings::BrokerSettings,
};

/// Maximum number of queues listed in a corruption alarm.
const LOSSES_NAMED_MAX: usize = 5;

/// Returns the values by topic under `$SYS/`. Empty for an in-memory broker.
pub(crate) fn values(
    settings: &BrokerSettings,
    diagnostics: &Diagnostics,
    snapshot: &SysSnapshot,
) -> Vec<(String, String)> {
    let Some(stats) = snapshot.store else { return Vec::new() };
    let StoreStats { written_bytes, payload_bytes, commits, messages, .. } = stats;
    let drops = |reason| snapshot.dropped_for(reason).to_string();
    let values = [
        ("bytes/written", written_bytes.to_string()),
        ("bytes/written_today", stats.written_today_bytes.to_string()),
        ("bytes/payload", payload_bytes.to_string()),
        ("bytes/read", stats.read_bytes.to_string()),
        ("bytes/cleaned", stats.cleaned_bytes.to_string()),
        ("write_ratio", ratio(written_bytes, payload_bytes)),
        ("write_budget/daily", daily_budget(settings).to_string()),
        ("write_budget/exceeded", u8::from(is_over_budget(settings, &stats)).to_string()),
        ("write_budget/gathering", u8::from(stats.wear >= Wear::Gathering).to_string()),
        ("commits", commits.to_string()),
        ("commits/failed", stats.failed_commits.to_string()),
        ("commits/latency_p50_us", stats.commit_p50_us.to_string()),
        ("commits/latency_p99_us", stats.commit_p99_us.to_string()),
        ("commits/group_size", ratio(messages, commits)),
        ("syncs", stats.syncs.to_string()),
        ("messages/written", stats.messages.to_string()),
        ("trimmed/acknowledged", stats.skipped.to_string()),
        ("trimmed/expired", drops(Reason::Expired)),
        ("trimmed/overflow", drops(Reason::QueueOverflow)),
        ("trimmed/evicted", drops(Reason::Evicted)),
        ("damaged", stats.damaged.to_string()),
        ("live/messages", stats.live_records.to_string()),
        ("live/bytes", stats.live_bytes.to_string()),
        ("files/count", stats.segments.to_string()),
        ("files/bytes", stats.file_bytes.to_string()),
        ("budget/bytes", stats.budget_bytes.to_string()),
        ("incarnation", diagnostics.report().map_or(0, |report| report.incarnation).to_string()),
        ("alarm", snapshot.alarm.clone().unwrap_or_else(|| "none".to_owned())),
    ];
    let values = values.into_iter().map(|(name, value)| (format!("broker/store/{name}"), value));
    let cause_topic =
        |(cause, bytes): (Cause, u64)| (format!("broker/store/causes/{}", cause.name()), bytes.to_string());
    values.chain(Cause::ALL.into_iter().zip(stats.written_by_cause).map(cause_topic)).collect()
}

/// Returns the store's problems and their hints as one string; `None` if there are no problems.
pub(crate) fn alarm(hub: &Hub) -> Option<String> {
    problems(hub).as_ref().map(with_inline_hint)
}

/// Returns a description of the store's problems; `None` if there are none.
pub(crate) fn problems(hub: &Hub) -> Option<Diagnostic> {
    let storage = hub.plane.storage()?;
    let mut alarms = Vec::new();
    let mut hints = Vec::new();
    if let Err(refusal) = storage.admits() {
        alarms.push(format!("rejecting messages: {refusal}{}", rejection_details(&hub.settings, refusal)));
        if refusal == Refused::DiskLimit {
            hints.push("increase `storage.disk_limit`, or consume the stored messages");
        }
    }
    let report = hub.diagnostics.report();
    for file in report.iter().flat_map(|report| &report.set_aside) {
        alarms.push(format!("failed to open {}; moved it aside and recovered {} records", file.file, file.rows));
    }
    let moved_aside = report.map_or(0, |report| report.moved_aside);
    if moved_aside > 0 {
        let directory =
            hub.settings.options().data.as_ref().map(|data| data.directory.display().to_string()).unwrap_or_default();
        alarms.push(format!(
            "{moved_aside} files in {directory} were moved aside during an earlier startup, so acknowledged messages \
             may be missing"
        ));
        hints.push("move or delete the set-aside files once you have examined them");
    }
    for file in report.iter().flat_map(|report| &report.missing) {
        alarms.push(format!("{file} is missing and its records are lost"));
    }
    let stats = storage.store().stats();
    let is_damaged = stats.damaged_files + stats.damaged + report.map_or(0, |report| report.damaged) > 0;
    if is_damaged {
        alarms.push("found corrupt store files and recovered their intact records".to_owned());
        hints.push("replace the disk");
    }
    if is_damaged || report.is_some_and(|report| report.files_damaged() > 0) {
        alarms.extend(losses(&hub.plane));
    }
    // Keep changing numbers out of the following messages, because a line is logged whenever the alarm text changes.
    let budget = primer_core::quantity::size_text(daily_budget(&hub.settings));
    if is_over_budget(&hub.settings, &stats) {
        alarms.push(format!("daily write budget of {budget} exceeded"));
    } else if stats.wear == Wear::Excessive {
        alarms.push(format!("current write rate would exceed the daily write budget of {budget}"));
        hints.push(
            "see the dashboard's Storage page for the causes, or increase `storage.daily_write_budget` if the disk is \
             more durable than an SD card",
        );
    }
    let hint = (!hints.is_empty()).then(|| hints.join("; "));
    (!alarms.is_empty()).then(|| Diagnostic { message: alarms.join("; "), hint })
}

/// Describes the queues that lost messages to corruption, worst first.
fn losses(plane: &Plane) -> Option<String> {
    let mut queues = plane.node.infos();
    queues.retain(|queue| queue.counts.lost > 0);
    queues.sort_by_key(|queue| std::cmp::Reverse(queue.counts.lost));
    let mut parts: Vec<String> = queues
        .iter()
        .take(LOSSES_NAMED_MAX)
        .map(|queue| format!("{} from queue {:?}", queue.counts.lost, queue.name))
        .collect();
    let named: u64 = queues.iter().take(LOSSES_NAMED_MAX).map(|queue| queue.counts.lost).sum();
    let others = plane.drops.get(Reason::Damaged).saturating_sub(named);
    parts.extend((others > 0).then(|| format!("{others} from sessions, retained messages and other data")));
    let what = if plane.node.cluster().is_some() { "lost on this node (other nodes may have copies)" } else { "lost" };
    (!parts.is_empty()).then(|| format!("messages {what}: {}", parts.join(", ")))
}

/// Describes the store's location, and its limit if that is the cause.
fn rejection_details(settings: &BrokerSettings, refusal: Refused) -> String {
    let Some(data) = &settings.options().data else { return String::new() };
    let directory = data.directory.display();
    match refusal {
        Refused::DiskLimit => {
            let mib = data.store.budget_bytes >> 20;
            format!(" ({mib} MiB in {directory})")
        }
        Refused::DiskFull | Refused::DiskFailed => format!(" ({directory})"),
        _ => String::new(),
    }
}

pub(crate) fn daily_budget(settings: &BrokerSettings) -> u64 {
    settings.options().data.as_ref().map_or(0, |data| data.store.daily_write_budget_bytes)
}

fn is_over_budget(settings: &BrokerSettings, stats: &StoreStats) -> bool {
    let budget = daily_budget(settings);
    budget > 0 && stats.written_today_bytes > budget
}

fn ratio(of: u64, to: u64) -> String {
    if to == 0 { "0.00".to_owned() } else { format!("{:.2}", of as f64 / to as f64) }
}
