//! Human-readable output for logs.

use primer::{
    frontend::command::logs::ListLogs,
    log::{LogInfo, ReplicaInfo},
};
use serde::Serialize;

use crate::{
    control::{self, ControlConnection, TargetArgs},
    table::{
        Align::{Left, Right},
        TextTable, plain,
    },
    units,
};

/// The output of `primer log ls`.
#[derive(Serialize)]
struct AllLogs {
    logs: Vec<LogInfo>,
}

/// Formats a timestamp as RFC 3339 in UTC.
pub(super) fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| "-".to_owned(), |time| format!("{time:.3}"))
}

/// Formats a list of replicas or voters, marking those that are down or lagging.
pub(crate) fn nodes(list: &[ReplicaInfo]) -> String {
    let node = |replica: &ReplicaInfo| match (plain(&replica.node), replica.missing) {
        (name, _) if !replica.is_up => format!("{name} (down)"),
        (name, Some(count @ 1..)) => format!("{name} ({} behind)", units::count(count)),
        (name, _) => name,
    };
    list.iter().map(node).collect::<Vec<_>>().join(", ")
}

/// Fetches all logs, one page at a time, and prints them.
pub(super) fn list(target: &TargetArgs) -> anyhow::Result<()> {
    let mut control = ControlConnection::open(target)?;
    let mut logs = Vec::new();
    let mut after = Some(String::new());
    while after.is_some() {
        let page = control.call(&ListLogs { after })?;
        logs.extend(page.logs);
        after = page.next;
    }
    control.end()?;
    control::print(target, &AllLogs { logs }, log_table)
}

fn log_table(AllLogs { logs }: &AllLogs) -> String {
    if logs.is_empty() {
        return "no logs found; create one with `primer log create NAME --bind FILTER`\n".to_owned();
    }
    let mut table = TextTable::new(&[
        ("LOG", Left),
        ("RECORDS", Right),
        ("SIZE", Right),
        ("OLDEST", Right),
        ("STATE", Left),
        ("REPLICAS", Left),
    ]);
    for log in logs {
        table.row(vec![
            plain(&log.name),
            units::count(log.messages),
            units::bytes(log.bytes),
            units::age(log.first_unix_ms),
            state(log),
            nodes(&log.replicas),
        ]);
    }
    table.print(None)
}

pub(super) fn log(log: &LogInfo) -> String {
    let name = plain(&log.name);
    let limits = [
        log.definition.max_age.map(|age| units::span(units::millis(age))),
        Some(units::bytes(log.definition.max_bytes)),
        log.definition.max_messages.map(|count| units::count_of(units::count(count), "record")),
    ];
    let dead_letters = format!("{} in queue $dead/$log/{name}", units::count(log.dead_letters));
    let lines = [
        ("log", format!("{name}, {}", state(log))),
        ("records", format!("{} ({})", units::count(log.messages), units::bytes(log.bytes))),
        ("offsets", format!("first {}, next {}", log.first_offset, log.next_offset)),
        ("oldest", log.first_unix_ms.map(time).unwrap_or_default()),
        ("newest", log.last_unix_ms.map(time).unwrap_or_default()),
        ("retention", limits.into_iter().flatten().collect::<Vec<_>>().join(", ")),
        ("bound to", plain(&log.definition.bind.join(" "))),
        ("dead", if log.dead_letters > 0 { dead_letters } else { String::new() }),
        ("replicas", nodes(&log.replicas)),
    ];
    let lines = lines.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| format!("{name:<10}{value}\n"));
    lines.chain(log.groups.first().map(|_| format!("\n{}", groups(log)))).collect()
}

pub(super) fn groups(log: &LogInfo) -> String {
    let mut table =
        TextTable::new(&[("GROUP", Left), ("OFFSET", Right), ("LAG", Right), ("CONSUMERS", Right), ("DELIVERY", Left)]);
    for group in &log.groups {
        let mode = if group.at_most_once { "at most once" } else { "at least once" };
        let order = if group.by_key { ", by key" } else { "" };
        let topics = group.topic.as_ref().map(|filter| format!(", filter {}", plain(filter))).unwrap_or_default();
        table.row(vec![
            plain(&group.name),
            group.offset.to_string(),
            units::count(group.lag),
            group.consumers.to_string(),
            format!("{mode}{order}{topics}"),
        ]);
    }
    table.print(None)
}

fn state(log: &LogInfo) -> String {
    let mut parts = vec![if log.is_blocked || !log.is_current { "unreachable" } else { "open" }.to_owned()];
    let in_sync = log.replicas.iter().filter(|replica| replica.is_up && replica.missing == Some(0)).count();
    // A standalone broker cannot have a second replica.
    let is_alone = log.replicas.first().is_some_and(|head| head.node == "this node");
    if in_sync < log.definition.copies as usize && !is_alone {
        parts.push(format!("{in_sync} of {} replicas", log.definition.copies));
    }
    if log.outbox_bytes > 0 {
        parts.push(format!("{} in the outbox", units::bytes(log.outbox_bytes)));
    }
    parts.join(", ")
}
