//! Human-readable output for bridges.

use std::{collections::BTreeMap, fmt::Write};

use primer_bridge::{
    BridgeDefinition,
    status::{BridgeCounters, BridgeStatus, LaneStatus, Phase, TrialStep},
};

use crate::{
    table::{
        Align::{Left, Right},
        TextTable, plain,
    },
    units::{bytes, count, span},
};

/// Returns a table of the bridges, followed by a line for each error and problem.
pub(crate) fn list(all: &[BridgeStatus]) -> String {
    if all.is_empty() {
        return "no bridges; create one with `primer bridge create NAME URL --out FILTER`\n".to_owned();
    }
    let mut table = TextTable::new(&[
        ("BRIDGE", Left),
        ("STATE", Left),
        ("BACKLOG", Right),
        ("SIZE", Right),
        ("OLDEST", Right),
        ("EMPTY IN", Right),
        ("FULL IN", Right),
        ("ADDRESS", Left),
    ]);
    let mut notes = String::new();
    for status in all {
        table.row(vec![
            plain(&status.name),
            state(status),
            count(status.backlog as u64),
            bytes(status.backlog_bytes),
            status.oldest_ms.map_or_else(|| "-".to_owned(), span),
            status.drain_ms.map_or_else(|| "-".to_owned(), span),
            status.full_ms.map_or_else(|| "-".to_owned(), |ms| if ms == 0 { "full".to_owned() } else { span(ms) }),
            plain(&status.address),
        ]);
        let is_trying = matches!(status.state, Phase::Connecting | Phase::Disconnected);
        let letters: usize = status.lanes.iter().map(|lane| lane.dead_letters).sum();
        let letters = (letters > 0).then(|| format!("dead letters: {}", count(letters as u64)));
        for text in status.error.iter().filter(|_| is_trying).chain(&status.problems).chain(&letters) {
            let _ = writeln!(notes, "{}: {}", plain(&status.name), plain(text));
        }
    }
    format!("{}{}{notes}", table.print(None), if notes.is_empty() { "" } else { "\n" })
}

/// Formats a bridge's state, statistics, lanes and definition.
pub(super) fn bridge(status: &BridgeStatus, definition: &BridgeDefinition) -> String {
    let BridgeStatus { window, in_flight, in_rate, out_rate, counters, .. } = status;
    let source = if status.is_configured { "defined in the configuration file" } else { "created by command" };
    let link = [
        status.version.as_ref().map(|version| format!("MQTT {version}")),
        (status.state == Phase::Connected).then(|| format!("{in_flight} of {window} in flight")),
        status.ack_ms.map(|ms| format!("ack latency {ms:.1} ms")),
    ];
    let backlog = [
        Some(format!("{} ({})", count(status.backlog as u64), bytes(status.backlog_bytes))),
        status.oldest_ms.map(|ms| format!("oldest {}", span(ms))),
        status.drain_ms.map(|ms| format!("empty in {}", span(ms))),
        status.full_ms.map(|ms| if ms == 0 { "full".to_owned() } else { format!("full in {}", span(ms)) }),
    ];
    let lines = [
        ("bridge", format!("{} ({source})", status.name)),
        ("state", state(status)),
        ("node", status.node.clone().unwrap_or_default()),
        ("remote", format!("{} as {:?}", status.address, status.client_id)),
        ("connection", joined(link)),
        ("last error", status.error.clone().unwrap_or_default()),
        ("next retry", status.retry_in_ms.map(|ms| format!("in {}", span(ms))).unwrap_or_default()),
        ("backlog", joined(backlog)),
        ("rates", format!("{in_rate:.1}/s queued, {out_rate:.1}/s acknowledged")),
    ];
    let problems = status.problems.iter().map(|text| ("problem", text.clone()));
    let mut text = String::new();
    for (name, value) in
        lines.into_iter().chain(counter_lines(counters)).chain(problems).filter(|line| !line.1.is_empty())
    {
        let _ = writeln!(text, "{name:<14}{}", plain(&value));
    }
    format!("{text}\n{}\n{}", lanes(&status.lanes), primer_config::bridges::to_toml(&status.name, definition))
}

/// Formats the steps of a connection test, grouped by address.
pub(super) fn steps(steps: &[TrialStep]) -> String {
    let mut text = String::new();
    let mut last = None;
    for TrialStep { address, is_ok, text: step } in steps {
        if last.replace(address) != Some(address) {
            let _ = writeln!(text, "{}", plain(address));
        }
        let _ = writeln!(text, "  {:<8}{}", if *is_ok { "ok" } else { "FAILED" }, plain(step));
    }
    text
}

fn state(status: &BridgeStatus) -> String {
    match (status.state, &status.node) {
        (Phase::Connected | Phase::Disconnected, _) => format!("{} for {}", status.state.name(), span(status.since_ms)),
        (Phase::Standby, Some(node)) if status.is_connected => format!("connected on {}", plain(node)),
        (phase, _) => phase.name(),
    }
}

/// Formats the counters as labeled lines. Rare counters are omitted when they are 0.
fn counter_lines(counters: &BridgeCounters) -> [(&'static str, String); 7] {
    let BridgeCounters {
        sent,
        acknowledged,
        again,
        looped,
        seen,
        ring,
        echo,
        unchanged,
        unwanted,
        superseded,
        denied,
        ..
    } = *counters;
    let above_zero = |(name, number): (&str, u64)| (number > 0).then(|| format!("{name} {}", count(number)));
    let by_reason = |all: &BTreeMap<String, u64>| joined(all.iter().map(|(why, number)| above_zero((why, *number))));
    let skipped = [
        ("looped", looped),
        ("seen", seen),
        ("ring", ring),
        ("echo", echo),
        ("unchanged", unchanged),
        ("unwanted", unwanted),
        ("superseded", superseded),
        ("denied", denied),
    ];
    [
        ("connects", count(counters.connects)),
        ("sent", format!("{}, acknowledged {}, retried {}", count(sent), count(acknowledged), count(again))),
        ("received", count(counters.received)),
        ("skipped", joined(skipped.map(above_zero))),
        ("rejected out", by_reason(&counters.refused)),
        ("rejected in", by_reason(&counters.refused_here)),
        ("throttled", if counters.held_s > 0.0 { format!("{:.1} s", counters.held_s) } else { String::new() }),
    ]
}

fn lanes(lanes: &[LaneStatus]) -> String {
    let mut table = TextTable::new(&[
        ("LANE", Left),
        ("PRIORITY", Right),
        ("MESSAGES", Right),
        ("SIZE", Right),
        ("LIMIT", Right),
        ("DROPPED", Right),
        ("EXPIRED", Right),
        ("DEAD LETTERS", Right),
    ]);
    for lane in lanes {
        table.row(vec![
            plain(&lane.queue),
            lane.priority.to_string(),
            count(lane.messages as u64),
            bytes(lane.bytes),
            lane.max_bytes.map_or_else(|| "disk".to_owned(), bytes),
            count(lane.dropped),
            count(lane.expired),
            count(lane.dead_letters as u64),
        ]);
    }
    table.print(None)
}

fn joined(parts: impl IntoIterator<Item = Option<String>>) -> String {
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
