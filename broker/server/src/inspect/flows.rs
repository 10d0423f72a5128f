//! Flows: samples of publishes, grouped by their topics and destinations.

use std::collections::{BTreeMap, BTreeSet};

use primer_core::address::Address;
use primer_mqtt::codec::packet::QoS;

use super::{
    model::{Flow, cut},
    watch::Sample,
};
use crate::{hub::Hub, limits::LOOKS_MAX};

/// Maximum number of names in a column of a flow.
const NAMES_MAX: usize = 8;

/// Destinations of a topic at the moment.
#[derive(Debug, Default)]
struct Way {
    rules: BTreeSet<String>,
    queues: BTreeSet<String>,
    subscribers: BTreeSet<String>,
    is_stored: bool,
}

/// Returns all flows, busiest first.
pub(super) async fn all(hub: &Hub) -> Vec<Flow> {
    let (mut samples, window_ms) = hub.watch.samples(hub.plane.clock.now_ms());
    samples.sort_by(|a, b| a.topic.cmp(&b.topic));
    let mut lanes: BTreeMap<_, (Way, Vec<&Sample>)> = BTreeMap::new();
    for same in samples.chunk_by(|a, b| a.topic == b.topic) {
        let (topic, mut way) = (&*same[0].topic, way_of(hub, &same[0]));
        let kinds = [&way.rules, &way.queues, &way.subscribers]
            .map(|names| names.iter().map(|name| kind(name)).collect::<BTreeSet<_>>());
        let (all, samples) = lanes
            .entry((topic.split('/').next().map(kind), topic.split('/').count(), kinds, way.is_stored))
            .or_default();
        for (all, more) in [
            (&mut all.rules, &mut way.rules),
            (&mut all.queues, &mut way.queues),
            (&mut all.subscribers, &mut way.subscribers),
        ] {
            all.extend(std::mem::take(more));
        }
        all.is_stored = way.is_stored;
        samples.extend(same.iter().map(|sample| &**sample));
        tokio::task::consume_budget().await;
    }
    let mut flows: Vec<Flow> = lanes.into_values().map(|(way, samples)| flow(&way, &samples, window_ms)).collect();
    flows.sort_by(|a, b| b.rate.total_cmp(&a.rate));
    flows
}

fn way_of(hub: &Hub, sample: &Sample) -> Way {
    let (node, topic) = (&hub.plane.node, crate::publish::targets::undelayed(&sample.topic));
    let queues = match Address::of(topic) {
        Address::Queue(name) => node.find_queue(name).into_iter().collect(),
        _ => node.queues_of(topic).unwrap_or_default(),
    };
    let mut way = Way {
        rules: node.ingress_of(topic).into_iter().flat_map(|ingress| ingress.rules(topic)).collect(),
        queues: queues.iter().map(|queue| queue.name().to_owned()).collect(),
        subscribers: BTreeSet::new(),
        is_stored: node.journal().is_some() && (sample.retain || topic != sample.topic)
            || queues.iter().any(|queue| queue.info().is_kept),
    };
    hub.plane.routes.read().matching(topic, |found| {
        way.subscribers.extend(found.groups().take(NAMES_MAX).map(|(name, _)| format!("$share/{}", cut(name))));
        way.subscribers
            .extend(found.direct().take(LOOKS_MAX / 10).map(|(_, one)| cut(&one.session.client_id).to_owned()));
        way.subscribers.extend((found.direct_len() > LOOKS_MAX / 10).then(|| "others".to_owned()));
        let members = found.groups().flat_map(|(_, group)| group.members().values());
        let mut first = found.direct().map(|(_, one)| one).chain(members).take(LOOKS_MAX / 10);
        way.is_stored |=
            first.any(|one| one.options.qos.min(sample.qos) != QoS::AtMostOnce && one.session.lock().durable.is_some());
    });
    way
}

fn flow(way: &Way, samples: &[&Sample], window_ms: u64) -> Flow {
    let mut levels: Vec<&str> = samples[0].topic.split('/').collect();
    for sample in samples {
        levels
            .iter_mut()
            .zip(sample.topic.split('/'))
            .filter(|(known, level)| *known != level)
            .for_each(|(known, _)| *known = "+");
    }
    let rate = |of: fn(&Sample) -> u64| {
        samples.iter().map(|one| one.weight * of(one)).sum::<u64>() as f64 * 1_000.0 / window_ms as f64
    };
    Flow {
        publishers: joined(&samples.iter().map(|one| one.client.clone()).collect()),
        topic: levels.join("/"),
        rules: joined(&way.rules),
        queues: joined(&way.queues),
        subscribers: joined(&way.subscribers),
        is_stored: way.is_stored,
        rate: rate(|_| 1),
        byte_rate: rate(|one| one.bytes),
        is_estimate: samples.iter().any(|one| one.weight > 1),
    }
}

/// Returns a name with `*` for each number. Hexadecimal words count as numbers.
fn kind(name: &str) -> String {
    let mut kind = String::new();
    for part in name.split_inclusive(|letter: char| !letter.is_alphanumeric()) {
        let is_number = part.contains(char::is_numeric)
            && part.chars().all(|letter| letter.is_ascii_hexdigit() || !letter.is_alphanumeric());
        for letter in part.chars() {
            if !(letter.is_ascii_digit() || is_number && letter.is_ascii_hexdigit()) {
                kind.push(letter);
            } else if !kind.ends_with('*') {
                kind.push('*');
            }
        }
    }
    kind
}

/// Joins names of the same kind.
fn joined(names: &BTreeSet<String>) -> Vec<String> {
    let mut kinds: BTreeMap<String, (&str, usize)> = BTreeMap::new();
    names.iter().for_each(|name| kinds.entry(kind(name)).or_insert((name, 0)).1 += 1);
    let more = (kinds.len() > NAMES_MAX).then(|| "...".to_owned());
    let shown = kinds
        .into_iter()
        .map(|(kind, (name, count))| if count == 1 { name.to_owned() } else { format!("{kind} ({count})") });
    shown.take(NAMES_MAX).chain(more).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_that_differ_in_numbers_are_joined() {
        let names = ["plc-7", "plc-12", "cam1", "cam2", "esp_3fa9", "esp_b07c", "cafe", "hall-2"].map(str::to_owned);
        assert_eq!(super::joined(&names.into()), ["cafe", "cam* (2)", "esp_* (2)", "hall-2", "plc-* (2)"]);
    }
}
