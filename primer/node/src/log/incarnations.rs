//! Connects a node's [`Incarnations`] to its store and cluster.
//!
//! - An *incarnation* is a period during which a node has lost no data. It has a random ID and survives restarts.
//! - A *start* is the number of one process on the node. It increases with each restart.
//! - A *generation* is a start and a commit count. Other nodes store it, which reveals a disk that was rolled back.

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

/// Advertises the local incarnation to the cluster, and updates the incarnations from the cluster view. Also sends a
/// frame to each node that is running on an outdated disk, updates the cluster-wide record size limit, and forgets the
/// generations of ended incarnations.
pub(super) fn sync_with_cluster(incarnations: &mut Incarnations, host: &Arc<LogHost>) -> ReachableNodes {
    let logs = host.logs();
    let cluster = host.services.cluster().filter(|cluster| !cluster.has_ended());
    // These flags decide who may create the log directory. The cluster's first node, or a standalone node, may do so
    // alone. Any other node needs a peer, and at least one of the nodes must not be new, because new nodes may not have
    // reached a member that already has a directory.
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
    // The first member is the local node, so this is the entry that it currently advertises.
    let advertised = snapshot.and_then(|cluster| cluster.members.first()?.logs);
    if let Some(cluster) = cluster.filter(|_| incarnations.is_durable && advertised != Some(incarnations.own)) {
        cluster.change_member(|member| member.logs = Some(incarnations.own));
    }

    let is_removed = |id: NodeId| host.tables.value(REMOVED, &id.to_string()).is_some();
    let reach = incarnations.observe(logs.clock.now_ms(), snapshot, is_removed);
    for (id, log_member) in &reach.outdated {
        logs.send_to(
            *id,
            LogFrame { to: log_member.incarnation, start: log_member.start, is_outdated: true, ..LogFrame::default() },
        );
    }
    logs.common_record_bytes_max.store(reach.record_bytes_max, Ordering::Relaxed);
    logs.generations.lock().forget(&reach.view.ended);
    reach
}
