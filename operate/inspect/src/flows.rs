//! Flows: sampled publishes, grouped by topic and destination.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
};

use primer_broker::{
    admin::view::{BrokerView, PublishSample, PublishSamples, strip_delay_prefix},
    diagnostics::{
        incidents::{CANNOT_SUBSCRIBE, CONNECT_REFUSED, MAY_NOT_SUBSCRIBE},
        model::{Incident, Kind, cut},
    },
};
use primer_core::address::Address;
use primer_mqtt::codec::packet::QoS;

use crate::model::{Flow, FlowLoss};

/// Maximum number of names in one column of a flow.
const NAMES_MAX: usize = 8;

/// A topic's current destinations.
#[derive(Debug, Default)]
struct TopicDestinations {
    rules: BTreeSet<String>,
    queues: BTreeSet<String>,
    subscribers: BTreeSet<String>,
    is_stored: bool,
}

/// Window over which losses are averaged. A full session drops messages in batches, with pauses in between.
const LOSS_WINDOW_MS: u64 = 15_000;

/// Maximum number of samples per flow.
pub(crate) const SAMPLES_MAX: usize = 3;

/// The samples and incidents for one topic or flow.
#[derive(Default)]
struct FlowBucket<'l> {
    way: TopicDestinations,
    topics: Vec<&'l str>,
    samples: Vec<&'l PublishSample>,
    losses: Vec<&'l Incident>,
}

/// Returns the flows from this node's publishers.
pub(crate) async fn all(broker: &BrokerView) -> Vec<Flow> {
    let now_ms = broker.clock().now_ms();
    let PublishSamples { samples, window_ms } = broker.samples(now_ms);
    let is_loss = |candidate: &Incident| {
        candidate.kind <= Kind::Refusal
            && ![CONNECT_REFUSED, MAY_NOT_SUBSCRIBE, CANNOT_SUBSCRIBE].contains(&&*candidate.reason)
    };
    let losses =
        broker.incidents(usize::MAX, |entry| entry.is_within(LOSS_WINDOW_MS, now_ms) && is_loss(&entry.incident));
    let (session_losses, topic_losses): (Vec<_>, Vec<_>) =
        losses.iter().map(|entry| &entry.incident).partition(|incident| incident.topic.is_empty());
    let mut topics: HashMap<&str, FlowBucket<'_>, foldhash::fast::RandomState> = HashMap::default();
    samples.iter().for_each(|sample| topics.entry(&sample.topic).or_default().samples.push(sample));
    topic_losses.into_iter().for_each(|incident| topics.entry(&incident.topic).or_default().losses.push(incident));
    let mut lanes: BTreeMap<_, FlowBucket<'_>> = BTreeMap::new();
    for (topic, traffic) in topics {
        let (qos, retain) = traffic.samples.last().map_or((QoS::AtMostOnce, false), |last| (last.qos, last.retain));
        let way = destinations_for(broker, topic, qos, retain);
        let kinds = [&way.rules, &way.queues, &way.subscribers]
            .map(|names| names.iter().map(|name| kind(name)).collect::<BTreeSet<_>>());
        let lane = lanes
            .entry((topic.split('/').next().map(kind), topic.split('/').count(), kinds, way.is_stored))
            .or_default();
        lane.way.rules.extend(way.rules);
        lane.way.queues.extend(way.queues);
        lane.way.subscribers.extend(way.subscribers);
        lane.way.is_stored = way.is_stored;
        lane.topics.push(topic);
        lane.samples.extend(traffic.samples);
        lane.losses.extend(traffic.losses);
        tokio::task::consume_budget().await;
    }
    // A session drops old messages without reading their topics, so attribute the loss to the client's busiest flow.
    let mut lanes: Vec<FlowBucket<'_>> = lanes.into_values().collect();
    lanes.sort_by_key(|lane| Reverse(lane.samples.len()));
    let mut rest = FlowBucket { topics: vec!["#"], ..FlowBucket::default() };
    for loss in session_losses {
        let lane = lanes.iter_mut().find(|lane| lane.way.subscribers.contains(&loss.client)).unwrap_or(&mut rest);
        lane.way.subscribers.insert(loss.client.clone());
        lane.losses.push(loss);
    }
    lanes.extend(Some(rest).filter(|rest| !rest.losses.is_empty()));
    let mut flows: Vec<Flow> = lanes.into_iter().map(|lane| flow(lane, now_ms, window_ms)).collect();
    sort(&mut flows);
    flows
}

/// Sorts faults first, then warnings, then by descending rate.
pub(crate) fn sort(flows: &mut [Flow]) {
    let worst = |flow: &Flow| flow.losses.iter().map(|loss| loss.severity).max().unwrap_or_default();
    flows.sort_by(|a, b| worst(b).cmp(&worst(a)).then(b.rate.total_cmp(&a.rate)));
}

/// Returns this node's subscribers to any of the topics, with similar names grouped.
pub(crate) fn subscribers(broker: &BrokerView, topics: &[String]) -> Vec<String> {
    joined(
        &topics.iter().flat_map(|topic| destinations_for(broker, topic, QoS::AtMostOnce, false).subscribers).collect(),
    )
}

fn by_reason(incidents: &[&Incident]) -> Vec<FlowLoss> {
    let mut all: BTreeMap<_, FlowLoss> = BTreeMap::new();
    for incident in incidents {
        let new = || FlowLoss {
            client: incident.client.clone(),
            reason: incident.reason.clone(),
            severity: incident.severity(),
            rate: 0.0,
        };
        all.entry((incident.kind, &incident.reason)).or_insert_with(new).rate +=
            incident.count as f64 * 1_000.0 / LOSS_WINDOW_MS as f64;
    }
    all.into_values().collect()
}

fn destinations_for(broker: &BrokerView, full_topic: &str, qos: QoS, retain: bool) -> TopicDestinations {
    let node = broker.node();
    let topic = strip_delay_prefix(full_topic);
    let mut queues = match Address::of(topic) {
        Address::Queue(name) => node.find_queue(name).into_iter().collect(),
        _ => node.backend().queues_of(topic).unwrap_or_default(),
    };
    queues.extend(broker.outboxes(topic));
    let mut way = TopicDestinations {
        rules: node.backend().ingress_for_topic(topic).into_iter().flat_map(|ingress| ingress.rules(topic)).collect(),
        queues: queues.iter().map(|queue| queue.name().to_owned()).collect(),
        subscribers: BTreeSet::new(),
        is_stored: node.backend().storage().is_some() && (retain || topic != full_topic)
            || queues.iter().any(|queue| queue.info().is_durable),
    };
    for appender in node.backend().appenders_for_topic(topic).unwrap_or_default() {
        way.subscribers.insert(format!("$log/{}", appender.log()));
        way.is_stored |= node.backend().storage().is_some();
    }
    let subscribers = broker.subscribers(topic, qos, NAMES_MAX);
    way.subscribers.extend(subscribers.share_groups.iter().map(|name| format!("$share/{}", cut(name))));
    way.subscribers.extend(subscribers.clients.iter().map(|client| cut(client).to_owned()));
    way.subscribers.extend(subscribers.is_truncated.then(|| "others".to_owned()));
    way.is_stored |= subscribers.is_stored;
    way
}

fn flow(FlowBucket { way, topics, mut samples, losses }: FlowBucket<'_>, now_ms: u64, window_ms: u64) -> Flow {
    let mut levels: Vec<&str> = topics[0].split('/').collect();
    for topic in topics {
        levels
            .iter_mut()
            .zip(topic.split('/'))
            .filter(|(known, level)| *known != level)
            .for_each(|(known, _)| *known = "+");
    }
    let shown = SAMPLES_MAX.min(samples.len());
    if samples.len() > shown {
        samples.select_nth_unstable_by_key(shown, |sample| Reverse(sample.at_ms));
    }
    samples[..shown].sort_by_key(|sample| Reverse(sample.at_ms));
    let refused = losses.iter().filter(|incident| incident.kind == Kind::Refusal).map(|incident| &incident.client);
    let publishers: HashSet<&String, foldhash::fast::RandomState> =
        samples.iter().map(|sample| &sample.client).chain(refused).collect();
    let rate = |of: fn(&PublishSample) -> u64| {
        samples.iter().map(|sample| sample.weight * of(sample)).sum::<u64>() as f64 * 1_000.0 / window_ms as f64
    };
    Flow {
        publishers: joined(&publishers.into_iter().cloned().collect()),
        topic: levels.join("/"),
        rules: joined(&way.rules),
        queues: joined(&way.queues),
        subscribers: joined(&way.subscribers),
        is_stored: way.is_stored,
        rate: rate(|_| 1),
        byte_rate: rate(|sample| sample.bytes),
        is_estimate: samples.iter().any(|sample| sample.weight > 1),
        losses: by_reason(&losses),
        samples: samples[..shown].iter().map(|sample| sample.to_message(now_ms)).collect(),
    }
}

/// Replaces each number in a name with `*`. Hexadecimal words count as numbers.
pub(crate) fn kind(name: &str) -> String {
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

/// Groups names that differ only in their numbers.
pub(crate) fn joined(names: &BTreeSet<String>) -> Vec<String> {
    group_counted_names(names.iter().map(|name| (name.as_str(), 1)))
}

/// Merges the [joined] names from two nodes.
pub(crate) fn merge_grouped_names(first: &[String], second: &[String]) -> Vec<String> {
    // Each client is on only one node, but logs and share groups are on all of them.
    let is_new = |name: &&String| !first.contains(name) || counted(name).1 > 1 && !name.starts_with('$');
    group_counted_names(first.iter().chain(second.iter().filter(is_new)).map(|name| counted(name)))
}

/// Splits a name such as `plc-* (40)` into its pattern and count.
pub(crate) fn counted(name: &str) -> (&str, usize) {
    let parts = name.strip_suffix(')').and_then(|rest| rest.rsplit_once(" (")).filter(|(kind, _)| kind.contains('*'));
    parts.and_then(|(kind, count)| Some((kind, count.parse::<u16>().ok()?.into()))).unwrap_or((name, 1))
}

fn group_counted_names<'n>(names: impl Iterator<Item = (&'n str, usize)>) -> Vec<String> {
    let mut kinds: BTreeMap<String, (&str, usize)> = BTreeMap::new();
    for (name, count) in names {
        kinds.entry(kind(name)).or_insert((name, 0)).1 += count;
    }
    let more = (kinds.len() > NAMES_MAX).then(|| "...".to_owned());
    let shown = kinds
        .into_iter()
        .map(|(kind, (name, count))| if count == 1 { name.to_owned() } else { format!("{kind} ({count})") });
    shown.take(NAMES_MAX).chain(more).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn merging_nodes_sums_clients_but_not_logs() {
        let first = ["$log/l* (2)", "cam-1", "plc-* (2)"].map(str::to_owned);
        let second = ["$log/l* (2)", "cam-2", "plc-* (2)"].map(str::to_owned);
        assert_eq!(super::merge_grouped_names(&first, &second), ["$log/l* (2)", "cam-* (2)", "plc-* (4)"]);
    }

    #[test]
    fn names_differing_only_in_numbers_are_grouped() {
        let names = ["plc-7", "plc-12", "cam1", "cam2", "esp_3fa9", "esp_b07c", "cafe", "hall-2"].map(str::to_owned);
        assert_eq!(super::joined(&names.into()), ["cafe", "cam* (2)", "esp_* (2)", "hall-2", "plc-* (2)"]);
    }
}
