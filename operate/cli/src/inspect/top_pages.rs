//! Renders the pages of `primer top` as text.

use clap::ValueEnum;
use primer_broker::diagnostics::model::Finding;
use primer_inspect::model::{Flow, NodeStats, Overview};
use primer_mapping::commands::StatusByRule;

use crate::{
    table::{
        Align::{Left, Right},
        TextTable, plain,
    },
    units::{bytes, count, span},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum TopPage {
    Clients,
    Flows,
    Queues,
    Rules,
    Store,
}

impl TopPage {
    /// Returns the page, beginning with a header. `stats` are the figures of the rules.
    pub(super) fn text(self, all: &Overview, stats: &StatusByRule) -> String {
        match self {
            Self::Clients => clients(all),
            Self::Flows => flows(all.flows.iter()),
            Self::Queues => queues(all),
            Self::Rules => rules(stats),
            Self::Store => store(all),
        }
    }
}

pub(super) fn summary(all: &Overview) -> String {
    let [connected, away, waiting, dropped] = [all.connected, all.away, all.waiting, all.dropped].map(count);
    let scope = match (all.nodes.len(), all.missing.is_empty()) {
        (..=1, true) => String::new(),
        (nodes, true) => format!(" on {nodes} nodes"),
        (_, false) => format!("; no response from {}", plain(&all.missing.join(", "))),
    };
    format!(
        "{}, up {}, {connected} connected, {away} offline{scope}\n\
         in {}/s, out {}/s, {waiting} queued, {dropped} dropped or rejected\n",
        plain(&all.node),
        span(all.uptime_ms),
        rate(all.in_rate),
        rate(all.out_rate)
    )
}

pub(super) fn alarm(alarm: &Finding) -> String {
    let hint = if alarm.hint.is_empty() { String::new() } else { format!(" (hint: {})", alarm.hint) };
    let at = if alarm.nodes.is_empty() { String::new() } else { format!(" (on {})", alarm.nodes.join(", ")) };
    plain(&format!("! {}{at}{hint}", alarm.text)) + "\n"
}

fn rate(rate: f64) -> String {
    if (0.05..10.0).contains(&rate) { format!("{rate:.1}") } else { count(rate.round() as u64) }
}

fn time(ms: Option<u64>) -> String {
    ms.map_or_else(|| "-".to_owned(), span)
}

/// Returns a table with a column for each comma-separated name in `header`. A leading `<` left-aligns a column.
fn table<const N: usize>(header: &'static str, rows: impl Iterator<Item = [String; N]>) -> String {
    let columns: Vec<_> =
        header.split(", ").map(|name| name.strip_prefix('<').map_or((name, Right), |name| (name, Left))).collect();
    let mut table = TextTable::new(&columns);
    rows.for_each(|row| table.row(row.into()));
    table.print(None)
}

pub(crate) fn clients(all: &Overview) -> String {
    let rows = all.clients.iter().map(|row| {
        let from = row.from.map_or_else(|| "offline".to_owned(), |from| from.ip().to_string());
        [
            crate::table::cut(&row.id, 32),
            if all.nodes.len() > 1 { format!("{from} on {}", row.node) } else { from },
            rate(row.in_rate),
            rate(row.out_rate),
            bytes(row.byte_rate as u64),
            count(row.waiting),
            time(row.oldest_ms),
            count(row.unacknowledged),
            rate(row.drop_rate),
            time(row.heard_ms_ago),
        ]
    });
    table("<CLIENT, <ADDRESS, IN/s, OUT/s, BYTES/s, QUEUED, OLDEST, UNACKED, DROPS/s, IDLE", rows)
}

fn flows<'f>(flows: impl Iterator<Item = &'f Flow>) -> String {
    let rows = flows.map(|flow| {
        let kinds = [("rule ", &flow.rules), ("queue ", &flow.queues), ("", &flow.subscribers)];
        let to: Vec<_> =
            kinds.iter().flat_map(|(kind, names)| names.iter().map(move |name| format!("{kind}{name}"))).collect();
        let about = if flow.is_estimate { "~" } else { "" };
        [
            format!("{about}{}", rate(flow.rate)),
            bytes(flow.byte_rate as u64),
            flow.publishers.join(", "),
            flow.topic.clone(),
            if to.is_empty() { "none".to_owned() } else { to.join(", ") },
        ]
    });
    table("MSG/s, BYTES/s, <PUBLISHERS, <TOPIC, <SUBSCRIBERS", rows)
}

pub(super) fn queues(all: &Overview) -> String {
    let rows = all.queues.iter().map(|row| {
        [
            format!("{}{}", row.name, if row.is_paused { " (paused)" } else { "" }),
            count(row.messages),
            time(row.oldest_ms),
            rate(row.in_rate),
            rate(row.out_rate),
            count(row.consumers),
            count(row.leased),
            time(row.full_in_ms),
        ]
    });
    table("<QUEUE, MESSAGES, OLDEST, IN/s, OUT/s, CONSUMERS, LEASED, FULL IN", rows)
}

fn rules(stats: &StatusByRule) -> String {
    let rows = stats.rules.iter().map(|(id, rule)| {
        [
            format!("{id}{}", if rule.is_resting { " (suspended)" } else { "" }),
            count(rule.waiting.unwrap_or(0)),
            count(rule.stats.calls),
            count(rule.stats.outputs),
            count(rule.stats.dead),
        ]
    });
    table("<RULE, QUEUED, CALLS, OUTPUTS, DEAD", rows)
}

/// Returns a line for each disk that is filling up.
pub(super) fn disks(all: &Overview) -> String {
    let line = |node: &NodeStats| {
        let store = node.store.as_ref()?;
        let full_in_ms = store.full_in_ms?;
        let used = format!("{} of {}", bytes(store.file_bytes), bytes(store.limit_bytes));
        let forecast = if full_in_ms < 1_000 {
            "full (the remaining space is reserved for the store's own use)".to_owned()
        } else {
            format!("full in {} at the current rate", time(Some(full_in_ms)))
        };
        Some(format!("Disk on {}: {used} used, {forecast}\n", plain(&node.name)))
    };
    all.nodes.iter().filter_map(line).collect()
}

fn store(all: &Overview) -> String {
    if all.store.is_none() {
        return "Messages are kept in memory only. Run `primer serve --data DIR` to store them on disk.\n".to_owned();
    }
    let row = |node: &NodeStats| {
        let store = node.store.as_ref()?;
        let budget = if store.daily_budget_bytes == 0 { "-".to_owned() } else { bytes(store.daily_budget_bytes) };
        Some([
            node.name.clone(),
            bytes(store.write_rate as u64),
            bytes(store.payload_rate as u64),
            rate(store.commit_rate),
            bytes(store.written_today_bytes),
            budget,
            bytes(store.live_bytes),
            bytes(store.file_bytes),
            bytes(store.limit_bytes),
            time(store.full_in_ms),
        ])
    };
    let header = "<NODE, WRITTEN/s, PAYLOAD/s, COMMITS/s, TODAY, BUDGET, LIVE, FILES, LIMIT, FULL IN";
    let status = table(header, all.nodes.iter().filter_map(row));
    format!("{status}\n{}", flows(all.flows.iter().filter(|flow| flow.is_stored)))
}
