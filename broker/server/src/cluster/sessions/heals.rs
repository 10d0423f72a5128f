//! End of a network partition: withdraws the wills of clients that were connected all the time, and writes a report.

use std::{collections::BTreeMap, sync::Arc};

use primer::cluster::{Cluster, Forwarded, HEAL_PATIENCE_MS, LOST_MS, NodeId, QUIET_MS, TURN_MS};
use serde_json::{Value, json};

use crate::{
    cluster::retained,
    hub::Hub,
    limits::HEALS_KEPT_MAX,
    publish::{
        batch::{Batch, Publication},
        pipeline::{self, Via},
    },
};

/// Shortest absence that gets a report, in milliseconds. Each node that was lost has been absent for so long, even if
/// its silence was noticed a turn late.
const REPORTED_MS: u64 = LOST_MS - QUIET_MS - TURN_MS;

/// Nodes that are absent, or have just returned.
#[derive(Debug, Default)]
pub(super) struct Heals {
    /// Other nodes in the view of the last turn, with the time and the counters of that turn.
    last: Option<(Vec<NodeId>, Absence)>,
    absences: BTreeMap<NodeId, Absence>,
}

#[derive(Debug, Clone)]
struct Absence {
    since_ms: u64,
    until_ms: Option<u64>,
    /// Counters at the beginning.
    counters: [(&'static str, u64); 8],
    queues: BTreeMap<Arc<str>, u64>,
}

impl Heals {
    pub(super) fn turn(&mut self, hub: &Hub, cluster: &Cluster, now_ms: u64) {
        let view = hub.replication.view();
        let queues = hub.plane.node.backend().queue_copies();
        let now = Absence {
            since_ms: now_ms,
            until_ms: None,
            counters: hub.counters.of_cluster(&queues),
            queues: queues.merged,
        };
        if let Some((nodes, before)) = self.last.replace((view.others().collect(), now)) {
            for node in nodes.into_iter().filter(|node| view.get(*node).is_none()) {
                if self.absences.is_empty() {
                    hub.replication.conflicts.lock().clear();
                }
                self.absences.entry(node).or_insert_with(|| before.clone()).until_ms = None;
            }
        }
        self.absences.retain(|node, absence| {
            view.get(*node).is_none() || *absence.until_ms.get_or_insert(now_ms) - absence.since_ms >= REPORTED_MS
        });
        if hub.replication.membership().is_healing(now_ms) {
            return; // wills may still be on their way to subscribers
        }
        withdraw_wills(hub, cluster);
        let Some(until_ms) = self.absences.values().filter_map(|absence| absence.until_ms).max() else { return };
        let is_complete = hub.replication.is_in_step() && hub.plane.node.backend().are_queues_in_step();
        if is_complete || now_ms >= until_ms + HEAL_PATIENCE_MS {
            let returned = self.absences.extract_if(.., |_, absence| absence.until_ms.is_some()).collect();
            report(hub, cluster, &returned, until_ms, is_complete);
        }
    }
}

/// Publishes the retained messages again that the wills of connected clients have replaced.
fn withdraw_wills(hub: &Hub, cluster: &Cluster) {
    let replaced = std::mem::take(&mut hub.replication.retained_wills.lock().replaced);
    for (topic, (before, qos)) in replaced {
        let Some((_, will)) = hub.replication.retained_wills.lock().by_topic.get(&topic).cloned() else { continue };
        // Any other payload is a later publish, and stays.
        if retained::of_cluster(cluster, &topic).is_none_or(|(present, _)| present.payload() != will.payload()) {
            continue;
        }
        let mut batch = Batch::of_task(hub);
        let publication = Publication::of_message(&before, qos, true, batch.now_ms);
        let stamp = cluster.next_retained_stamp(&topic);
        let is_refused = pipeline::publish_unacknowledged(hub, &mut batch, &publication, Via::Destinations);
        batch.finish(hub);
        if is_refused {
            // A bad disk here must not leave the client offline at the other nodes. Nobody awaits the confirmation.
            let _ = cluster.retain(&Forwarded { message: before, qos: qos as u8, retain: true }, stamp);
            retained::store_later(hub, &topic);
        }
        hub.counters.wills_withdrawn.add(1);
    }
}

fn report(hub: &Hub, cluster: &Cluster, returned: &BTreeMap<NodeId, Absence>, until_ms: u64, is_complete: bool) {
    let Some(first) = returned.values().min_by_key(|absence| absence.since_ms) else { return };
    let peers = cluster.peers();
    let side = |has_returned: bool| -> Vec<&str> {
        let its = peers.iter().filter(|peer| peer.is_steady() && returned.contains_key(&peer.id) == has_returned);
        its.map(|peer| &*peer.member.name).collect()
    };
    let clock = &hub.plane.clock;
    let queues = hub.plane.node.backend().queue_copies();
    let merged = queues.merged.iter().map(|(name, all)| (&**name, all - first.queues.get(name).unwrap_or(&0)));
    let mut report = json!({
        "id": clock.unix_ms().saturating_sub(clock.now_ms() - until_ms),
        "this_side": side(false),
        "other_side": side(true),
        "duration_ms": until_ms - first.since_ms + QUIET_MS,
        "is_complete": is_complete,
        "merged_by_queue": merged.filter(|(_, count)| *count > 0).collect::<BTreeMap<_, _>>(),
    });
    for ((name, before), (_, after)) in first.counters.into_iter().zip(hub.counters.of_cluster(&queues)) {
        report[name] = (after - before).into();
    }
    tracing::info!("Merged with {}: {report}", side(true).join(", "));
    let topic = |report: &Value| format!("$SYS/broker/cluster/heal/{}", report["id"]);
    let mut batch = Batch::of_task(hub);
    pipeline::publish_text(hub, &mut batch, &topic(&report), report.to_string().as_bytes(), true);
    let mut heals = hub.replication.heals.lock();
    // Only for operators, because readers of `$SYS` may have no right to the topics.
    report["changed_on_both_sides"] = std::mem::take(&mut *hub.replication.conflicts.lock()).into();
    heals.push_back(report);
    if heals.len() > HEALS_KEPT_MAX
        && let Some(oldest) = heals.pop_front()
    {
        pipeline::publish_text(hub, &mut batch, &topic(&oldest), &[], true);
    }
    batch.finish(hub);
}
