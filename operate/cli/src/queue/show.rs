//! Human-readable output for queues, consumer groups and totals.

use std::fmt::Write as _;

use primer::{
    frontend::command::queues::{
        ConsumerGroup, GetQueue, ListQueues, MovedMessages, QueueDetails, QueueSummary, QueueTotals,
    },
    info::Moved,
};
use serde::Serialize;

use crate::{
    control::{self, ControlConnection, TargetArgs, missing_nodes, print},
    table::{Align, TextTable, plain},
    units,
};

/// Number of queues to fetch per request.
const PAGE: usize = 500;

/// The output of `primer queue ls`.
#[derive(Serialize)]
struct AllQueues {
    queues: Vec<QueueSummary>,
    /// Nodes that are not included in `counts`. The table does not show those counters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
}

/// The output of `primer queue group ls`.
#[derive(Serialize)]
struct GroupList {
    name: String,
    groups: Vec<ConsumerGroup>,
}

/// Fetches all queues, one page at a time, and prints them.
pub(super) fn list(target: &TargetArgs) -> anyhow::Result<()> {
    let mut control = ControlConnection::open(target)?;
    let mut queues = Vec::new();
    let mut missing = Vec::new();
    let mut after = None;
    loop {
        let page = control.call(&ListQueues { after, limit: Some(PAGE), node: None })?;
        queues.extend(page.queues);
        missing.extend(page.missing);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    control.end()?;
    missing.sort();
    missing.dedup();
    print(target, &AllQueues { queues, missing }, |all| format!("{}{}", queue_table(all), missing_nodes(&all.missing)))
}

fn queue_table(AllQueues { queues, .. }: &AllQueues) -> String {
    if queues.is_empty() {
        return "no queues found; create one with `primer queue create NAME`, or publish to $queue/NAME\n".to_owned();
    }
    let mut table = TextTable::new(&[
        ("NAME", Align::Left),
        ("MESSAGES", Align::Right),
        ("SIZE", Align::Right),
        ("OLDEST", Align::Right),
        ("GROUPS", Align::Right),
        ("CONSUMERS", Align::Right),
        ("DEAD", Align::Right),
        ("STATE", Align::Left),
    ]);
    for queue in queues {
        table.row(vec![
            plain(&queue.name),
            units::count(queue.messages),
            units::bytes(queue.bytes),
            units::age(queue.oldest_unix_ms),
            units::count(queue.groups.len() as u64),
            units::count(queue.consumers),
            units::count(queue.dead_letters),
            state(queue),
        ]);
    }
    table.print(None)
}

/// Formats the full details of a queue.
pub(super) fn queue(QueueDetails { summary: queue, definition, missing }: &QueueDetails) -> String {
    let mut lines = vec![
        ("messages", units::count(queue.messages)),
        ("size", units::bytes(queue.bytes)),
        ("oldest", units::age(queue.oldest_unix_ms)),
        ("consumers", units::count(queue.consumers)),
        ("dead letters", units::count(queue.dead_letters)),
        ("state", state(queue)),
        ("persistent", yes_or_no(queue.is_durable)),
    ];
    lines.extend(queue.leader.as_ref().map(|leader| ("leader", plain(leader))));
    lines.extend(queue.copies_at.as_ref().map(|nodes| ("replicas", plain(&nodes.join(", ")))));
    let mut shown = format!("queue {}\n", plain(&queue.name));
    for (name, value) in lines {
        let _ = writeln!(shown, "  {name:<17} {value}");
    }
    shown.push_str("\nsettings\n");
    for (name, value) in crate::settings::rows(definition) {
        let _ = writeln!(shown, "  {name:<17} {value}");
    }
    shown.push_str("\nsince the broker started\n");
    for (name, &count) in &queue.counts {
        if count > 0 || ["pushed", "delivered", "acked"].contains(&&**name) {
            let _ = writeln!(shown, "  {name:<17} {}", units::count(count));
        }
    }
    format!("{shown}\n{}{}", group_table(&queue.groups), missing_nodes(missing))
}

fn yes_or_no(is_so: bool) -> String {
    if is_so { "yes" } else { "no" }.to_owned()
}

/// Prints a queue's consumer groups.
pub(super) fn groups(target: &TargetArgs, name: String) -> anyhow::Result<()> {
    let QueueSummary { name, groups, .. } = control::call(target, &GetQueue { name, node: None })?.summary;
    print(target, &GroupList { name, groups }, |queue| group_table(&queue.groups))
}

fn group_table(groups: &[ConsumerGroup]) -> String {
    if groups.is_empty() {
        return "no consumer groups; the first consumer creates one and receives all queued messages\n".to_owned();
    }
    let mut table = TextTable::new(&[
        ("GROUP", Align::Left),
        ("PENDING", Align::Right),
        ("LEASED", Align::Right),
        ("WAITING", Align::Right),
        ("CONSUMERS", Align::Right),
        ("DELIVERY", Align::Left),
    ]);
    for group in groups {
        let mode = if group.at_most_once { "at most once" } else { "at least once" };
        let order = if group.by_key { ", ordered by key" } else { "" };
        table.row(vec![
            plain(&group.name),
            units::count(group.pending),
            units::count(group.leased),
            units::count(group.waiting),
            units::count(group.consumers),
            format!("{mode}{order}"),
        ]);
    }
    table.print(None)
}

/// Formats the totals across all queues.
pub(super) fn totals(totals: &QueueTotals) -> String {
    let mut lines = vec![
        ("queues", units::count(totals.queues)),
        ("paused", units::count(totals.paused)),
        ("messages", units::count(totals.messages)),
        ("size", units::bytes(totals.bytes)),
        ("dead letters", units::count(totals.dead_letters)),
        ("groups", units::count(totals.groups)),
        ("consumers", units::count(totals.consumers)),
    ];
    lines.extend(totals.counts.iter().map(|(name, count)| (&**name, units::count(*count))));
    lines.push(("uptime", units::span(totals.uptime_ms)));
    lines.iter().map(|(name, value)| format!("{name:<13} {value}\n")).chain([missing_nodes(&totals.missing)]).collect()
}

/// Formats the result of a move.
pub(super) fn moved(MovedMessages { from, to, counts }: &MovedMessages) -> String {
    let Moved { moved, refused, unreadable, orphaned, .. } = *counts;
    let moved = messages(moved as u64);
    let mut shown = match to {
        Some(to) => format!("moved {moved} from {from:?} to {to:?}\n"),
        None => format!("moved {moved} from {from:?} back to the original queue\n"),
    };
    if refused > 0 {
        let _ = writeln!(shown, "{} not moved: rejected by the destination queue", messages(refused as u64));
    }
    if unreadable > 0 {
        let _ = writeln!(shown, "{} not moved: unreadable", messages(unreadable as u64));
    }
    if orphaned > 0 {
        let origin = from.strip_prefix(primer_core::queue::name::DEAD).unwrap_or(from);
        let origin = primer_diagnostic::escape::shell_word(origin);
        let _ =
            writeln!(shown, "{} not moved: the original consumer group no longer exists", messages(orphaned as u64));
        let _ = writeln!(shown, "hint: to deliver to all groups, run `primer queue move {origin} {origin} --dead`");
    }
    shown
}

/// Formats a message count, such as `1 message` or `1,000 messages`.
pub(super) fn messages(count: u64) -> String {
    if count == 1 { "1 message".to_owned() } else { format!("{} messages", units::count(count)) }
}

fn state(queue: &QueueSummary) -> String {
    if queue.is_paused { "paused" } else { "active" }.to_owned()
}
