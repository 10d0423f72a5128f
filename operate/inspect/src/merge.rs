//! Merges the replies from several nodes into one. Makes no queries and does not read the clock.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
};

use primer_broker::diagnostics::model::{Finding, TopicRow};

use crate::{
    alarms,
    flows::{self, SAMPLES_MAX, counted, kind, merge_grouped_names},
    model::{Flow, LiveTopics, Overview, QueueRow, StoreRow},
};

/// Merges the nodes' overviews, keeping the first one's timestamp.
pub(crate) fn overviews(mut parts: Vec<Overview>) -> Option<Overview> {
    for part in &mut parts {
        part.alarms.iter_mut().for_each(|alarm| alarm.nodes = vec![part.node.clone()]);
    }
    let mut all = parts.into_iter().reduce(append)?;
    let listed = all.flows.len();
    all.flows = combine(all.flows, flow_key, add_flow);
    all.flow_count = all.flow_count.saturating_sub((listed - all.flows.len()) as u64);
    flows::sort(&mut all.flows);
    all.queues = combine(all.queues, |queue| queue.name.clone(), add_queue);
    // Such a queue's leader is an embedding program or did not respond. Only the leader can tell that consumers are
    // stalled.
    for queue in all.queues.iter().filter(|queue| !queue.is_from_leader) {
        all.waiting = all.waiting.saturating_add(queue.messages);
        all.alarms.extend(alarms::queue_alarm(queue).filter(|alarm| alarm.name != "queue_stalled"));
    }
    all.alarms = combine(all.alarms, alarm_key, add_alarm);
    all.alarms.sort_by_key(|alarm| Reverse(alarm.severity));
    all.nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Some(all)
}

/// Merges topic lists, keeping the topics with the most recent messages.
pub(crate) fn topics(parts: impl IntoIterator<Item = LiveTopics>, limit: usize) -> LiveTopics {
    let mut all = LiveTopics::default();
    for part in parts {
        all.is_estimate |= part.is_estimate;
        all.topics.extend(part.topics);
    }
    all.topics = combine(all.topics, |row| row.last.topic.clone(), add_topic);
    all.topics.sort_by_key(|row| row.last.age_ms);
    all.is_estimate |= all.topics.len() > limit;
    all.topics.truncate(limit);
    all
}

fn append(mut all: Overview, part: Overview) -> Overview {
    all.connected = all.connected.saturating_add(part.connected);
    all.away = all.away.saturating_add(part.away);
    all.waiting = all.waiting.saturating_add(part.waiting);
    all.dropped = all.dropped.saturating_add(part.dropped);
    all.flow_count = all.flow_count.saturating_add(part.flow_count);
    all.in_rate += part.in_rate;
    all.out_rate += part.out_rate;
    all.store = all.store.into_iter().chain(part.store).reduce(|all, part| add_store(&all, &part));
    all.nodes.extend(part.nodes);
    all.alarms.extend(part.alarms);
    all.clients.extend(part.clients);
    all.flows.extend(part.flows);
    all.queues.extend(part.queues);
    all
}

fn add_store(all: &StoreRow, part: &StoreRow) -> StoreRow {
    StoreRow {
        written_today_bytes: all.written_today_bytes.saturating_add(part.written_today_bytes),
        daily_budget_bytes: all.daily_budget_bytes.saturating_add(part.daily_budget_bytes),
        write_rate: all.write_rate + part.write_rate,
        payload_rate: all.payload_rate + part.payload_rate,
        commit_rate: all.commit_rate + part.commit_rate,
        live_bytes: all.live_bytes.saturating_add(part.live_bytes),
        file_bytes: all.file_bytes.saturating_add(part.file_bytes),
        limit_bytes: all.limit_bytes.saturating_add(part.limit_bytes),
        full_in_ms: all.full_in_ms.into_iter().chain(part.full_in_ms).min(),
    }
}

/// Merges rows that have the same key.
fn combine<T, K: Ord>(rows: Vec<T>, key: fn(&T) -> K, add: fn(&mut T, T)) -> Vec<T> {
    let mut all = BTreeMap::new();
    for row in rows {
        match all.entry(key(&row)) {
            Entry::Occupied(known) => add(known.into_mut(), row),
            Entry::Vacant(place) => {
                place.insert(row);
            }
        }
    }
    all.into_values().collect()
}

/// Returns the key that identifies a flow across nodes: the shape of its topics and the kinds of its destinations.
fn flow_key(flow: &Flow) -> (Option<String>, usize, [BTreeSet<String>; 3]) {
    let kinds = |names: &Vec<String>| names.iter().map(|name| kind(counted(name).0)).collect();
    let destinations = [&flow.rules, &flow.queues, &flow.subscribers].map(kinds);
    (flow.topic.split('/').next().map(kind), flow.topic.split('/').count(), destinations)
}

fn add_flow(all: &mut Flow, part: Flow) {
    let levels = all.topic.split('/').zip(part.topic.split('/'));
    all.topic = levels.map(|(own, other)| if own == other { own } else { "+" }).collect::<Vec<_>>().join("/");
    all.publishers = merge_grouped_names(&all.publishers, &part.publishers);
    merge_sorted_names(&mut all.rules, part.rules);
    merge_sorted_names(&mut all.queues, part.queues);
    merge_sorted_names(&mut all.subscribers, part.subscribers);
    all.is_stored |= part.is_stored;
    all.is_estimate |= part.is_estimate;
    all.rate += part.rate;
    all.byte_rate += part.byte_rate;
    all.losses.extend(part.losses);
    all.samples.extend(part.samples);
    all.samples.sort_by_key(|sample| sample.age_ms);
    all.samples.truncate(SAMPLES_MAX);
}

fn add_queue(all: &mut QueueRow, mut part: QueueRow) {
    if (part.is_from_leader, part.messages) > (all.is_from_leader, all.messages) {
        std::mem::swap(all, &mut part);
    }
    all.clients = merge_grouped_names(&all.clients, &part.clients);
    all.at_limit = merge_grouped_names(&all.at_limit, &part.at_limit);
    // A local queue has a leader on every node. Its forecast comes from the longest one.
    if part.is_from_leader {
        all.messages = all.messages.saturating_add(part.messages);
        all.consumers = all.consumers.saturating_add(part.consumers);
        all.leased = all.leased.saturating_add(part.leased);
        all.in_rate += part.in_rate;
        all.out_rate += part.out_rate;
    }
}

/// Losses for different clients are kept separate, because each alarm's text names only its own clients.
fn alarm_key(alarm: &Finding) -> (String, Option<String>, Option<String>) {
    let (name, about) = alarm.subject();
    (name.to_owned(), about.or(alarm.client.as_deref()).map(str::to_owned), alarm.cause.clone())
}

/// Keeps the more severe alarm, or else the more detailed one, since only one node may know the cause.
fn add_alarm(all: &mut Finding, mut part: Finding) {
    if (part.severity, part.text.len()) > (all.severity, all.text.len()) {
        std::mem::swap(all, &mut part);
    }
    merge_sorted_names(&mut all.nodes, part.nodes);
}

fn merge_sorted_names(names: &mut Vec<String>, more: Vec<String>) {
    names.extend(more);
    names.sort();
    names.dedup();
}

fn add_topic(all: &mut TopicRow, part: TopicRow) {
    all.rate += part.rate;
    if part.last.age_ms < all.last.age_ms {
        all.last = part.last;
    }
}
