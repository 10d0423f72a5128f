//! Queues and messages as JSON, for the answers to commands.

use std::collections::BTreeSet;

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_core::queue::name;
use serde_json::{Map, Value, json};

use crate::{
    BrowseFrom, Mode, Node, Order,
    clock::unix_ms_of,
    cluster::NodeId,
    info::{Counts, GroupInfo, QueueInfo, Seen, Standing},
};

/// Returns a queue and its groups, with the definition on request.
pub(super) fn queue(node: &Node, info: &QueueInfo, with_definition: bool) -> Value {
    let groups: Vec<Value> = info.groups.iter().map(group).collect();
    let mut shown = json!({
        "name": &*info.name,
        "messages": info.messages,
        "bytes": info.bytes,
        "is_paused": info.is_paused,
        "is_kept": info.is_kept,
        "oldest_unix_ms": info.oldest.map(unix_ms_of),
        "consumers": consumers(info),
        "dead_letters": dead_letters(node, &info.name),
        "groups": groups,
        "counts": counts(&info.counts),
    });
    if let Some((home, cluster)) = info.home.zip(node.cluster()) {
        let peers = cluster.peers();
        let name = |id: &NodeId| {
            peers.iter().find(|peer| peer.id == *id).map_or_else(|| id.to_string(), |peer| peer.member.name.clone())
        };
        shown["home"] = name(&home).into();
        let own = info.is_holder.then(|| cluster.node());
        let holders: BTreeSet<String> = own.iter().chain(&info.followers).map(name).collect();
        shown["copies_at"] = holders.into_iter().collect();
        shown["messages_here"] = info.messages_here.into();
    }
    if with_definition
        && let (Some(shown), Ok(definition)) = (shown.as_object_mut(), serde_json::to_value(&*info.definition))
    {
        shown.insert("definition".to_owned(), definition);
    }
    shown
}

pub(super) fn consumers(info: &QueueInfo) -> usize {
    info.groups.iter().map(|group| group.figures.consumers).sum()
}

/// Returns the number of dead letters of a queue; 0 for a queue of dead letters.
fn dead_letters(node: &Node, queue: &str) -> usize {
    if queue.starts_with(name::DEAD) {
        return 0;
    }
    node.find_queue(&format!("{}{queue}", name::DEAD)).map_or(0, |dead| dead.info().messages)
}

fn group(info: &GroupInfo) -> Value {
    let GroupInfo { name, options, figures } = info;
    json!({
        "name": name,
        "pending": figures.pending,
        "leased": figures.leased,
        "waiting": figures.waiting,
        "consumers": figures.consumers,
        "at_most_once": options.mode == Mode::AtMostOnce,
        "by_key": options.order == Order::ByKey,
    })
}

pub(super) fn counts(counts: &Counts) -> Value {
    json!({
        "pushed": counts.pushed,
        "duplicates": counts.duplicates,
        "refused": counts.refused,
        "delivered": counts.delivered,
        "redelivered": counts.redelivered,
        "acked": counts.acked,
        "expired": counts.expired,
        "trimmed": counts.trimmed,
        "evicted": counts.evicted,
        "dead": counts.dead,
        "removed": counts.removed,
        "lost": counts.lost,
    })
}

/// Returns a message with at most `payload_max` bytes of the payload. `due_unix_ms` converts the node's time.
pub(super) fn message(seen: &Seen, payload_max: usize, due_unix_ms: impl Fn(u64) -> u64) -> Value {
    let Seen { envelope, standing } = seen;
    let payload = envelope.payload();
    let part = payload.get(..payload_max).unwrap_or(payload);
    let headers: Vec<[&str; 2]> = envelope.headers().map(|(name, value)| [name, value]).collect();
    let mut shown = Map::new();
    let mut add = |name: &str, value: Value| shown.insert(name.to_owned(), value);
    add("position", json!(envelope.position().0));
    add("time_unix_ms", json!(envelope.time_unix_ms()));
    add("priority", json!(envelope.priority()));
    add("state", json!(standing.name()));
    if let Standing::Waiting(due_ms) = standing {
        add("due_unix_ms", json!(due_unix_ms(*due_ms)));
    }
    add("topic", json!(envelope.topic()));
    add("bytes", json!(payload.len()));
    add("payload", json!(STANDARD.encode(part)));
    if let Some(text) = text(part, part.len() < payload.len()) {
        add("text", json!(text));
    }
    if !headers.is_empty() {
        add("headers", json!(headers));
    }
    for (name, bytes) in [("key", envelope.key()), ("id", envelope.id())] {
        if let Some(bytes) = bytes {
            add(name, json!(String::from_utf8_lossy(bytes)));
        }
    }
    for (name, text) in [
        ("publisher", envelope.publisher()),
        ("content_type", envelope.content_type()),
        ("response_topic", envelope.response_topic()),
    ] {
        if let Some(text) = text {
            add(name, json!(text));
        }
    }
    if let Some(letter) = envelope.dead_letter() {
        let dead = json!({
            "queue": &*letter.queue,
            "group": &*letter.group,
            "reason": letter.reason,
            "deliveries": letter.deliveries,
            "died_unix_ms": letter.died_unix_ms,
        });
        add("dead", dead);
    }
    Value::Object(shown)
}

/// Returns the bytes as text if they are UTF-8. A payload that was cut may end within a character.
fn text(part: &[u8], is_cut: bool) -> Option<&str> {
    match std::str::from_utf8(part) {
        Ok(text) => Some(text),
        Err(error) if is_cut && error.error_len().is_none() => {
            std::str::from_utf8(part.get(..error.valid_up_to())?).ok()
        }
        Err(_) => None,
    }
}

/// Returns the start of the next page, in the format of the command.
pub(super) fn next(next: BrowseFrom) -> Value {
    match next {
        BrowseFrom::Oldest => json!("oldest"),
        BrowseFrom::Newest => json!("newest"),
        BrowseFrom::Position(position) => json!(position.0),
        BrowseFrom::Before(position) => json!({"before": position.0}),
    }
}
