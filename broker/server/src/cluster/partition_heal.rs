//! Handles the end of a network partition: withdraws the wills of clients that stayed connected, and writes a report.

use std::{collections::BTreeMap, sync::Arc};

use primer::frontend::cluster::Cluster;
use primer_sessions::absences::{Absences, HealedPartition};
use serde_json::json;

use crate::{
    commands::cluster,
    inbound_order,
    limits::HEALS_KEPT_MAX,
    publication::{Publication, qos_of},
    publish::{
        batch::PublishBatch,
        pipeline::{self, PublishRoute},
        retained_in_cluster,
    },
    session::hub::{Hub, Plane},
    stats::BrokerStats,
};

/// A snapshot of the node's counters.
#[derive(Debug, Clone)]
pub(super) struct CounterSnapshot {
    all: [(&'static str, u64); 8],
    merged_by_queue: BTreeMap<Arc<str>, u64>,
}

impl CounterSnapshot {
    fn now(plane: &Plane, stats: &BrokerStats) -> Self {
        let queues = plane.node.backend().queue_copies();
        Self { all: stats.counters.replication_counters(&queues), merged_by_queue: queues.merged }
    }
}

pub(super) fn tick(hub: &Hub, absences: &mut Absences<CounterSnapshot>, cluster: &Cluster, now_ms: u64) {
    if absences.handle_tick(now_ms, &hub.replication.view(), CounterSnapshot::now(&hub.plane, &hub.stats)) {
        hub.replication.conflicts.lock().clear();
    }
    if hub.replication.membership().is_healing(now_ms) {
        return; // wills may still be on their way to subscribers
    }
    withdraw_wills(hub, cluster);
    let is_complete = hub.replication.is_in_sync() && hub.plane.node.backend().are_queues_in_sync();
    if let Some(heal) = absences.take_healed_partition(now_ms, is_complete) {
        for stream in inbound_order::split_streams(&hub.plane.node) {
            let (bridge, topic) = stream.bridge_and_topic();
            hub.replication.record_conflict(json!({"bridge": bridge, "incoming": topic}));
        }
        report(hub, cluster, &heal, is_complete);
    }
}

/// Restores retained messages that were overwritten by the wills of clients that are still connected.
fn withdraw_wills(hub: &Hub, cluster: &Cluster) {
    let replaced = hub.replication.retained_wills.lock().take_replaced();
    for (topic, before) in replaced {
        let Some((present, _)) = cluster.retained().get(&topic) else { continue };
        if !hub.replication.retained_wills.lock().is_will(&topic, present.as_ref()) {
            continue; // a later publish, which stays
        }
        let mut batch = PublishBatch::for_task(hub);
        let publication = Publication::from_message(&before.message, qos_of(before.qos), true, batch.now_ms);
        let stamp = cluster.retained().next_stamp(&topic);
        let is_refused = pipeline::publish_unacknowledged(hub, &mut batch, &publication, PublishRoute::Destinations);
        batch.finish(hub);
        if is_refused {
            // A failed local disk must not leave the client marked offline on other nodes. Nothing waits for the
            // confirmation.
            let _ = cluster.retained().put(&before, stamp);
            retained_in_cluster::store_later(&hub.plane, &hub.replication, &topic);
        }
        hub.stats.counters.wills_withdrawn.add(1);
    }
}

fn report(hub: &Hub, cluster: &Cluster, heal: &HealedPartition<CounterSnapshot>, is_complete: bool) {
    let HealedPartition { returned, until_ms, duration_ms, counters: before } = heal;
    let peers = cluster.peers();
    let side = |has_returned: bool| -> Vec<String> {
        let side_peers = peers.iter().filter(|peer| peer.is_steady() && returned.contains(&peer.id) == has_returned);
        side_peers.map(|peer| peer.member.name.clone()).collect()
    };
    let clock = &hub.plane.clock;
    let after = CounterSnapshot::now(&hub.plane, &hub.stats);
    let merged = after.merged_by_queue.iter();
    let merged = merged.map(|(name, all)| (name.to_string(), all - before.merged_by_queue.get(name).unwrap_or(&0)));
    // Same order as `replication_counters`.
    let [
        under_replicated,
        all_merged,
        queues_adopted,
        sessions_moved,
        sessions_adopted,
        wills_adopted,
        wills_withdrawn,
        conflicts,
    ] = std::array::from_fn(|at| after.all[at].1 - before.all[at].1);
    let report = cluster::Heal {
        node: None,
        id: clock.unix_ms().saturating_sub(clock.now_ms() - until_ms),
        this_side: side(false),
        other_side: side(true),
        duration_ms: *duration_ms,
        is_complete,
        under_replicated,
        merged: all_merged,
        merged_by_queue: merged.filter(|(_, count)| *count > 0).collect(),
        queues_adopted,
        sessions_adopted,
        sessions_moved,
        wills_adopted,
        wills_withdrawn,
        conflicts,
        changed_on_both_sides: std::mem::take(&mut *hub.replication.conflicts.lock()),
    };
    // `$SYS` readers may not have permission to see these topics.
    let mut public = json!(report);
    public.as_object_mut().and_then(|all| all.remove("changed_on_both_sides"));
    tracing::info!(nodes = report.other_side.join(", "), report = %public, "network partition healed");
    let topic = |id: u64| format!("$SYS/broker/cluster/heal/{id}");
    let mut batch = PublishBatch::for_task(hub);
    pipeline::publish_text(hub, &mut batch, &topic(report.id), public.to_string().as_bytes(), true);
    let mut heals = hub.replication.heals.lock();
    heals.push_back(report);
    if heals.len() > HEALS_KEPT_MAX
        && let Some(oldest) = heals.pop_front()
    {
        pipeline::publish_text(hub, &mut batch, &topic(oldest.id), &[], true);
    }
    batch.finish(hub);
}
