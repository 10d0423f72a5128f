//! Logs as text for people.

use serde_json::Value;

use crate::{
    control::text,
    table::{
        Align::{Left, Right},
        Table, plain,
    },
    units,
};

pub(super) fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns a time as in RFC 3339, in UTC.
pub(super) fn time(unix_ms: &Value) -> String {
    unix_ms
        .as_i64()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
        .map_or_else(|| "-".to_owned(), |time| format!("{time:.3}"))
}

/// Returns the names of replicas or voters, each with its trouble.
pub(crate) fn nodes(list: &Value) -> String {
    let node = |one: &Value| match (plain(text(&one["node"])), one["missing"].as_u64()) {
        (name, _) if one["is_up"] == false => format!("{name} (down)"),
        (name, Some(count @ 1..)) => format!("{name} (lacks {})", units::count(count)),
        (name, _) => name,
    };
    rows(list).map(node).collect::<Vec<_>>().join(", ")
}

pub(super) fn list(logs: &[Value]) -> String {
    if logs.is_empty() {
        return "there are no logs: `primer log create NAME --bind FILTER` makes one\n".to_owned();
    }
    let mut table = Table::new(&[
        ("LOG", Left),
        ("RECORDS", Right),
        ("SIZE", Right),
        ("OLDEST", Right),
        ("STATE", Left),
        ("REPLICAS", Left),
    ]);
    for log in logs {
        table.row(vec![
            plain(text(&log["name"])),
            shown(&log["messages"], units::count),
            shown(&log["bytes"], units::bytes),
            units::age(log["first_unix_ms"].as_u64()),
            state(log),
            nodes(&log["replicas"]),
        ]);
    }
    table.print(None)
}

pub(super) fn log(log: &Value) -> String {
    let definition = &log["definition"];
    let count = shown(&log["messages"], units::count);
    let limits = [
        definition["age_max_ms"].as_u64().map(units::span),
        definition["bytes_max"].as_u64().map(units::bytes),
        definition["messages_max"].as_u64().map(|count| format!("{} records", units::count(count))),
    ];
    let dead_letters = log["dead_letters"].as_u64().filter(|count| *count > 0);
    let dead_letters = dead_letters
        .map(|count| format!("{} in the queue $dead/$log/{}", units::count(count), plain(text(&log["name"]))));
    let lines = [
        ("log", format!("{}, {}", plain(text(&log["name"])), state(log))),
        ("records", format!("{count} in {}", shown(&log["bytes"], units::bytes))),
        ("offsets", format!("first {}, next {}", log["first_offset"], log["next_offset"])),
        ("oldest", time(&log["first_unix_ms"])),
        ("newest", time(&log["last_unix_ms"])),
        ("keeps", limits.into_iter().flatten().collect::<Vec<_>>().join(", ")),
        ("bound to", rows(&definition["bind"]).map(|filter| plain(text(filter))).collect::<Vec<_>>().join(" ")),
        ("dead", dead_letters.unwrap_or_default()),
        ("replicas", nodes(&log["replicas"])),
    ];
    let lines = lines
        .iter()
        .filter(|(_, value)| !matches!(&**value, "" | "-"))
        .map(|(name, value)| format!("{name:<10}{value}\n"));
    lines.chain(log["groups"].get(0).map(|_| format!("\n{}", groups(log)))).collect()
}

pub(super) fn groups(log: &Value) -> String {
    let mut table =
        Table::new(&[("GROUP", Left), ("OFFSET", Right), ("LAG", Right), ("CONSUMERS", Right), ("DELIVERY", Left)]);
    for group in rows(&log["groups"]) {
        let mode = if group["at_most_once"] == true { "at most once" } else { "at least once" };
        let order = if group["by_key"] == true { ", by key" } else { "" };
        let topics = group["topic"].as_str().map(|filter| format!(", of {}", plain(filter))).unwrap_or_default();
        table.row(vec![
            plain(text(&group["name"])),
            group["offset"].to_string(),
            shown(&group["lag"], units::count),
            group["consumers"].to_string(),
            format!("{mode}{order}{topics}"),
        ]);
    }
    table.print(None)
}

fn state(log: &Value) -> String {
    let state = if log["is_blocked"] == true || log["is_current"] == false { "out of reach" } else { "open" };
    let whole = rows(&log["replicas"]).filter(|one| one["is_up"] == true && one["missing"] == 0).count() as u64;
    let is_short = |copies: &u64| whole < *copies && log["replicas"][0]["node"] != "this node";
    let state = log["definition"]["copies"]
        .as_u64()
        .filter(is_short)
        .map_or_else(|| state.to_owned(), |copies| format!("{state}, {whole} of {copies} copies"));
    match log["outbox_bytes"].as_u64() {
        Some(bytes @ 1..) => format!("{state}, {} in the outbox", units::bytes(bytes)),
        _ => state,
    }
}

fn shown(number: &Value, unit: fn(u64) -> String) -> String {
    unit(number.as_u64().unwrap_or(0))
}
