//! Publishes alarms as retained messages, so that a subscriber, rule or bridge can forward them to a person.
//!
//! ```text
//! $SYS/brokers/NODE/alarms/NAME[/SUBJECT]   a `Finding` as JSON; empty when the alarm ends
//! $SYS/brokers/NODE/alarm_count             the number of these
//! ```

use std::{collections::BTreeMap, sync::Arc};

use primer::info::QueueInfo;
use primer_core::message::{Message, NEVER_MS, Parts};
use primer_mqtt::codec::packet::QoS;
use tokio::time::{Instant, sleep};

use super::alarms;
use crate::{
    diagnostics::model::Finding,
    limits::SWEEP_INTERVAL,
    publication::Publication,
    publish::{
        batch::Batch,
        pipeline::{self, PublishRoute},
    },
    session::hub::{Hub, Plane},
};

/// Publishes alarm changes until the broker stops. Nothing is published while `$SYS` is disabled.
pub(crate) async fn run(hub: Arc<Hub>) {
    // Measure queue growth against the older list, so that a slow queue's alarm doesn't flap.
    let mut older = (Instant::now(), Vec::new());
    let mut newer = older.clone();
    loop {
        sleep(SWEEP_INTERVAL).await;
        if hub.shutdown.is_stopping() {
            return;
        }
        if hub.settings.options().sys_interval.is_zero() {
            continue;
        }
        let queues = backlogs(&hub.plane);
        publish_changes(&hub, &alarms::between(&hub, &queues, &older.1, older.0.elapsed()).await);
        if newer.0.elapsed() >= 6 * SWEEP_INTERVAL || newer.1.len() != queues.len() {
            older = std::mem::replace(&mut newer, (Instant::now(), queues));
        }
    }
}

/// Returns the queues that have messages or losses, excluding those that another broker leads and reports on.
fn backlogs(plane: &Plane) -> Vec<QueueInfo> {
    let node = &plane.node;
    let brokers = node.cluster().map(|cluster| cluster.brokers()).unwrap_or_default();
    let is_anothers = |info: &QueueInfo| brokers.iter().any(|peer| peer.link.is_some() && info.leader == Some(peer.id));
    node.infos().into_iter().filter(|info| (info.messages > 0 || info.has_trimmed) && !is_anothers(info)).collect()
}

/// Updates the retained messages to match the alarms. Existing ones may be from an earlier run or a former member.
fn publish_changes(hub: &Hub, alarms: &[Finding]) {
    let own = hub.diagnostics.node_name();
    let peers = hub.plane.node.cluster().map(|cluster| cluster.peers()).unwrap_or_default();
    let is_anothers = |node: &str| node != own && peers.iter().any(|peer| peer.member.name == node);
    // If several alarms share a topic, the most severe one wins.
    let mut raised: BTreeMap<_, _> = alarms.iter().rev().map(|alarm| (topic_of(&own, alarm), alarm)).collect();
    let count = raised.len().to_string();
    let mut ended = Vec::new();
    let mut batch = Batch::for_task(hub);
    hub.plane.retained.for_each_match("$SYS/brokers/+/alarms/#", batch.now_ms, |retained| {
        let topic = retained.message.topic();
        let published = serde_json::from_slice::<Finding>(retained.message.payload()).unwrap_or_default();
        match raised.get(topic) {
            // The numbers in the text change constantly, and nobody wants to be paged for each change.
            Some(alarm) if alarm.severity == published.severity => drop(raised.remove(topic)),
            None if !topic.split('/').nth(2).is_some_and(is_anothers) => ended.push(topic.to_owned()),
            _ => {}
        }
    });
    for (topic, alarm) in raised {
        retain(hub, &mut batch, &topic, &serde_json::to_vec(alarm).expect("a finding serializes to JSON"));
    }
    for topic in ended {
        retain(hub, &mut batch, &topic, b"");
    }
    let topic = format!("$SYS/brokers/{own}/alarm_count");
    if hub.plane.retained.get(&topic).is_none_or(|known| known.message.payload() != count.as_bytes()) {
        pipeline::publish_text(hub, &mut batch, &topic, count.as_bytes(), true);
    }
    batch.finish(hub);
}

fn topic_of(node: &str, alarm: &Finding) -> String {
    let (name, about) = alarm.subject();
    let topic = format!("$SYS/brokers/{node}/alarms/{name}");
    let named =
        [&alarm.queue, &alarm.bridge, &alarm.log, &alarm.rule, &alarm.node, &alarm.client].into_iter().flatten().next();
    let is_unfit = |letter: char| matches!(letter, '+' | '#') || letter.is_control();
    match about.and(named) {
        Some(subject) => format!("{topic}/{}", subject.replace(is_unfit, "_")),
        None => topic,
    }
}

/// Publishes at QoS 1, so that a persistent session receives the alarms raised while it was offline.
fn retain(hub: &Hub, batch: &mut Batch<'_>, topic: &str, payload: &[u8]) {
    let message = Message::new(&Parts { topic, properties: &[], payload, expires_at_ms: NEVER_MS });
    let publication = Publication::of_message(&message, QoS::AtLeastOnce, true, batch.now_ms);
    pipeline::publish_unacknowledged(hub, batch, &publication, PublishRoute::Destinations);
}
