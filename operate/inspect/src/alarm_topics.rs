//! Publishes alarms as retained messages, so that a subscriber, rule or bridge can forward them to a person.
//!
//! ```text
//! $SYS/brokers/NODE/alarms/NAME[/SUBJECT]   a `Finding` as JSON; empty when the alarm ends
//! $SYS/brokers/NODE/alarm_count             the number of these
//! ```

use std::collections::BTreeMap;

use primer::{Node, info::QueueInfo};
use primer_broker::{
    admin::{status_messages::StatusMessage, view::BrokerView},
    bridging::WeakBridging,
    diagnostics::model::Finding,
};
use primer_mqtt::codec::packet::QoS;
use tokio::time::{Instant, sleep};

use crate::{alarms, limits::ALARM_INTERVAL};

/// Publishes alarm changes until the broker stops. Nothing is published while `$SYS` is disabled.
pub(crate) async fn run(handle: WeakBridging) {
    // Measure queue growth against the older list, so that a slow queue's alarm doesn't flap.
    let mut older = (Instant::now(), Vec::new());
    let mut newer = older.clone();
    loop {
        sleep(ALARM_INTERVAL).await;
        let Some(bridging) = handle.upgrade() else { return };
        let broker = bridging.view();
        if broker.is_stopping() {
            return;
        }
        if broker.options().sys_interval.is_zero() {
            continue;
        }
        let queues = backlogs(broker.node());
        let alarms = alarms::between(&broker, &queues, &older.1, older.0.elapsed()).await;
        bridging.publish_statuses(&changes(&broker, &alarms));
        if newer.0.elapsed() >= 6 * ALARM_INTERVAL || newer.1.len() != queues.len() {
            older = std::mem::replace(&mut newer, (Instant::now(), queues));
        }
    }
}

/// Returns the queues that have messages or losses, excluding those that another broker leads and reports on.
fn backlogs(node: &Node) -> Vec<QueueInfo> {
    let brokers = node.cluster().map(|cluster| cluster.brokers()).unwrap_or_default();
    let belongs_to_peer =
        |info: &QueueInfo| brokers.iter().any(|peer| peer.link.is_some() && info.leader == Some(peer.id));
    node.infos().into_iter().filter(|info| (info.messages > 0 || info.has_trimmed) && !belongs_to_peer(info)).collect()
}

/// Returns the messages that make the retained ones match the alarms. Existing ones may be from an earlier run or a
/// former member.
fn changes(broker: &BrokerView, alarms: &[Finding]) -> Vec<StatusMessage> {
    let own = broker.node_name();
    let peers = broker.node().cluster().map(|cluster| cluster.peers()).unwrap_or_default();
    let belongs_to_peer = |node: &str| node != own && peers.iter().any(|peer| peer.member.name == node);
    // If several alarms share a topic, the most severe one wins.
    let mut raised: BTreeMap<_, _> = alarms.iter().rev().map(|alarm| (topic_of(&own, alarm), alarm)).collect();
    let count = raised.len().to_string();
    let mut ended = Vec::new();
    for retained in broker.retained_matching("$SYS/brokers/+/alarms/#") {
        let topic = retained.message.topic();
        let published = serde_json::from_slice::<Finding>(retained.message.payload()).unwrap_or_default();
        match raised.get(topic) {
            // The numbers in the text change constantly, and nobody wants to be paged for each change.
            Some(alarm) if alarm.severity == published.severity => drop(raised.remove(topic)),
            None if !topic.split('/').nth(2).is_some_and(belongs_to_peer) => ended.push(topic.to_owned()),
            _ => {}
        }
    }
    let raised = raised
        .into_iter()
        .map(|(topic, alarm)| (topic, serde_json::to_vec(alarm).expect("a finding serializes to JSON")));
    let ended = ended.into_iter().map(|topic| (topic, Vec::new()));
    // With QoS 1, a persistent session receives the alarms that were raised while it was offline.
    let mut messages: Vec<_> =
        raised.chain(ended).map(|(topic, payload)| StatusMessage { topic, payload, qos: QoS::AtLeastOnce }).collect();
    let topic = format!("$SYS/brokers/{own}/alarm_count");
    if broker.retained(&topic).is_none_or(|known| known.message.payload() != count.as_bytes()) {
        messages.push(StatusMessage { topic, payload: count.into_bytes(), qos: QoS::AtMostOnce });
    }
    messages
}

fn topic_of(node: &str, alarm: &Finding) -> String {
    let (name, about) = alarm.subject();
    let topic = format!("$SYS/brokers/{node}/alarms/{name}");
    let named =
        [&alarm.queue, &alarm.bridge, &alarm.log, &alarm.rule, &alarm.node, &alarm.client].into_iter().flatten().next();
    let is_invalid = |letter: char| matches!(letter, '+' | '#') || letter.is_control();
    match about.and(named) {
        Some(subject) => format!("{topic}/{}", subject.replace(is_invalid, "_")),
        None => topic,
    }
}
