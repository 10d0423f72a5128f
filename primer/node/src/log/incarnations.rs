//! Connects a node's [`Incarnations`] to its store and cluster.

use primer_mesh::log::{
    ClusterSnapshot, Generations, Incarnations, ReachableNodes,
    query::LogFrame,
    wire::{NodeIdentity, StoredGenerations},
};

use super::logs::Logs;
use crate::{
    cluster::{HAS_MET_ALL, NodeId, OWN_TABLE},
    log::host::LogHost,
    queue::replication::replicator::REMOVED,
    system::random,
};
use std::sync::{Arc, atomic::Ordering};

/// Starts the stored incarnation's next process, or a new incarnation if none is stored.
pub(super) fn begin(logs: &Logs, stored: Option<NodeIdentity>, stored_generations: &StoredGenerations) -> Incarnations {
    let mut identity = stored.unwrap_or_else(|| NodeIdentity { incarnation: random(), ..NodeIdentity::default() });
    let start = logs.clock.start_number(identity.start);
    let generations = Generations::new(start, identity.start, identity.earlier, stored_generations);
    identity.earlier = generations.earlier().to_vec();
    *logs.generations.lock() = generations;
    Incarnations::new(logs.clock.now_ms(), identity, start, logs.record_bytes_max())
}

/// Advertises the local incarnation to the cluster, and updates the incarnations from the cluster view.
pub(super) fn look(incarnations: &mut Incarnations, host: &Arc<LogHost>) -> ReachableNodes {
    let logs = host.logs();
    let cluster = host.services.cluster().filter(|cluster| !cluster.has_ended());
    incarnations.own.is_first = cluster.is_none_or(|cluster| cluster.is_first());
    let has_met_all = host.tables.value(OWN_TABLE, HAS_MET_ALL).is_some();
    incarnations.own.is_new = !incarnations.own.is_first && !has_met_all;
    let membership = cluster.map(|cluster| cluster.membership());
    let snapshot = cluster.zip(membership.as_deref()).map(|(cluster, membership)| ClusterSnapshot {
        members: membership.members(),
        absent: &membership.queues().absent,
        is_ready: cluster.is_ready(),
        voters_max: cluster.voters(),
    });
    let told = snapshot.and_then(|cluster| cluster.members.first()?.logs);
    if let Some(cluster) = cluster.filter(|_| incarnations.is_durable && told != Some(incarnations.own)) {
        cluster.change_member(|member| member.logs = Some(incarnations.own));
    }

    let is_removed = |id: NodeId| host.tables.value(REMOVED, &id.to_string()).is_some();
    let reach = incarnations.look(logs.clock.now_ms(), snapshot, is_removed);
    for (id, part) in &reach.outdated {
        logs.send_to(
            *id,
            LogFrame { to: part.incarnation, start: part.start, is_outdated: true, ..LogFrame::default() },
        );
    }
    logs.common_record_bytes_max.store(reach.record_bytes_max, Ordering::Relaxed);
    logs.generations.lock().forget(&reach.view.ended);
    reach
}
