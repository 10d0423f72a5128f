//! Queue definitions, which are replicated to all cluster nodes through the shared table [`QUEUE_DEFINITIONS`].
//!
//! Each queue also stores its own definition, so a node that has never been in a cluster has no such table. The table
//! is bounded by the number of queues rather than by the usual table size limit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use primer_core::queue::name;
use primer_mesh::{
    link::endpoint::content::QUEUE_DEFINITIONS,
    queue::{ReplicaSummary, wire::Message},
};

use super::replication::replicator::DELETED;
use crate::{
    cluster::Cluster,
    definition::{Definition, Durability},
    queue::{QueueError, queues::Queues},
    table::{Table, TableError},
};

/// Shared table that holds the name pattern definitions as JSON.
pub(crate) const PATTERNS: &str = "$queue-patterns";

/// Returns the stored patterns and their definitions. Patterns set by the application are not stored.
pub(crate) fn stored_patterns(queues: &Queues) -> Vec<(String, Definition)> {
    let entries = queues.tables.find_shared(PATTERNS).map(|table| table.entries("")).unwrap_or_default();
    entries.into_iter().filter_map(|(pattern, json)| Some((pattern, serde_json::from_slice(&json).ok()?))).collect()
}

/// Sets or removes pattern definitions on all nodes.
pub(crate) fn store_patterns(queues: &Arc<Queues>, changes: &[(&str, Option<Definition>)]) -> Result<(), TableError> {
    for (pattern, definition) in changes {
        let json = definition.as_ref().and_then(|definition| serde_json::to_vec(definition).ok());
        queues.tables.open_shared(PATTERNS).set(pattern, json.as_deref())?;
    }
    apply_stored_patterns(queues, changes.iter().map(|(pattern, _)| *pattern));
    Ok(())
}

/// Makes the definition of an in-memory queue survive a restart, although the store has no record of the queue itself.
/// It is stored as a pattern without wildcards, which is removed again once the queue is on disk or deleted.
pub(crate) fn persist_in_memory_definition(queues: &Arc<Queues>, name: &str) -> Result<(), TableError> {
    let definition = queues.find(name).map(|queue| Definition::clone(&queue.definition()));
    let definition =
        definition.filter(|definition| definition.sync == Durability::Memory && queues.services.storage().is_some());
    if name::is_for_operators(name) || definition.is_none() && queues.tables.value(PATTERNS, name).is_none() {
        return Ok(());
    }
    store_patterns(queues, &[(name, definition)])
}

/// Applies the stored definitions of these patterns.
pub(crate) fn apply_stored_patterns<'p>(queues: &Arc<Queues>, patterns: impl IntoIterator<Item = &'p str>) {
    // The rows are read under the lock, so the last call applies the latest values.
    let _order_guard = queues.definition_order.lock();
    let stored = |pattern| serde_json::from_slice(&queues.tables.value(PATTERNS, pattern)?).ok();
    let changes = Vec::from_iter(patterns.into_iter().map(|pattern| (pattern, stored(pattern))));
    if !changes.is_empty() {
        queues.registry.define(queues, &changes);
    }
}

/// Sets a queue's definition on all nodes.
pub(crate) fn share(queues: &Arc<Queues>, name: &str, definition: &Definition) {
    let value = serde_json::to_vec(definition).ok();
    if definition_in_cluster(queues, name) != value {
        write_definition(queues, name, value.as_deref());
    }
}

/// Announces the definitions that predate joining the cluster, and applies those in the shared table.
pub(crate) fn announce_definitions(queues: &Arc<Queues>, cluster: &Cluster) {
    let table = queues.tables.open_shared(QUEUE_DEFINITIONS);
    let own = own_definitions(queues);
    own.iter().for_each(|(name, value)| table.share_if_new(name, value));
    let shared: BTreeMap<String, Vec<u8>> = table.entries("").into_iter().collect();
    let names: BTreeSet<&String> = own.keys().chain(shared.keys()).collect();
    for name in names.into_iter().filter(|name| own.get(*name) != shared.get(*name)) {
        follow_definition(queues, cluster, name);
    }
}

/// Creates, redefines or deletes a queue to match its cluster row.
pub(crate) fn follow_definition(queues: &Arc<Queues>, cluster: &Cluster, name: &str) {
    // The feed has already picked the last writer. Each call reads the current row under this lock, so the queue ends
    // up with the winning definition regardless of call order.
    let _order_guard = queues.definition_order.lock();
    // A forgotten deletion leaves no row, and doesn't affect a later queue with the same name.
    let Some((value, _)) = cluster.rows().table_row(QUEUE_DEFINITIONS, name) else { return };
    let Some(value) = value else { return apply_cluster_deletion(queues, name) };
    let Ok(definition) = serde_json::from_slice::<Definition>(&value) else { return };
    let applied = match queues.find(name) {
        Some(queue) if *queue.definition() == definition && queue.state.lock().is_own => Ok(()),
        Some(queue) => queues.registry.redefine(queues, &queue, definition),
        None => queues.registry.make(queues, name, definition).map(drop),
    };
    if let Err(error) = applied {
        tracing::warn!(queue = name, %error, "failed to apply queue definition from another node");
    }
}

/// Deletes a queue and leaves a tombstone for the other nodes. Returns the number of messages deleted.
pub(crate) fn delete_everywhere(queues: &Arc<Queues>, name: &str) -> Result<usize, QueueError> {
    let mut tombstone = None;
    let deleted = queues.replicator.is_on().then(|| queues.tables.open_shared(DELETED));
    let messages = queues.registry.remove(queues, name, |_, state, _| {
        tombstone = state
            .replicated
            .as_ref()
            .map(|replicated| replicated.replica.tombstone(queues.services.clock.cluster_time()).encode_to_vec());
        // Do this under the lock, because the next queue with this name starts from the tombstone.
        deleted.iter().for_each(|table| table.take_in(name, tombstone.as_deref()));
        true
    })?;
    if let Some(deleted) = deleted {
        if deleted.check(name, tombstone.as_deref()).is_err() {
            prune_oldest_tombstones(&deleted);
        }
        if let Err(error) = deleted.set(name, tombstone.as_deref()) {
            tracing::warn!(
                queue = name,
                %error,
                "failed to record queue deletion; an offline node may recreate the queue"
            );
        }
    }
    write_definition(queues, name, None);
    renew_replica(queues, name);
    Ok(messages.unwrap_or(0))
}

/// Applies a deletion from another node. The queue survives if it has messages or groups that the other node didn't
/// know about.
pub(crate) fn apply_cluster_deletion(queues: &Arc<Queues>, name: &str) {
    if definition_in_cluster(queues, name).is_some() {
        return; // created again
    }
    queues.tables.open_shared(DELETED).apply_cluster_row(name);
    let removed = queues.registry.remove(queues, name, |queue, state, wakers| {
        let now_ms = queues.services.clock.now_ms();
        queue.replicate(queues, state, now_ms);
        queue.merge_tombstone(queues, state, wakers);
        queue.drive(queues, state, now_ms, wakers);
        state.machine.is_empty() && (state.definition.local || state.machine.inspect().groups().next().is_none())
    });
    match (removed, queues.registry.get(name)) {
        (Ok(Some(_)), _) => {
            tracing::info!(queue = name, "deleted queue because it was deleted on another node");
            renew_replica(queues, name);
        }
        (Ok(None), Some(queue)) if queue.state.lock().definition.local => {
            tracing::warn!(
                queue = name,
                hint = "purge the queue on every node before deleting it",
                "local queue still has messages on this node; ignoring deletion from another node"
            );
            let queues = queues.handle();
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                // Spawn a task, because the caller holds the `definition_order` lock.
                crate::system::spawn_on(&runtime, async move { share(&queues, &queue.name, &queue.definition()) });
            }
        }
        (Ok(None), Some(queue)) => {
            drop(queues.registry.redefine(queues, &queue, queues.registry.default_definition_for(name)));
        }
        _ => {}
    }
}

/// Propagates a local definition change or deletion to all nodes.
fn write_definition(queues: &Arc<Queues>, name: &str, value: Option<&[u8]>) {
    if let Some(cluster) = queues.services.cluster() {
        queues.tables.open_shared(QUEUE_DEFINITIONS).share(name, value, None);
        // Another node's change may have arrived since this node made its own.
        follow_definition(queues, cluster, name);
    } else if let Some(table) = queues.tables.find_shared(QUEUE_DEFINITIONS)
        && let Err(error) = table.set(name, value)
    {
        tracing::warn!(
            queue = name,
            %error,
            "failed to record queue definition; it may revert when this node joins a cluster"
        );
    }
}

fn definition_in_cluster(queues: &Arc<Queues>, name: &str) -> Option<Vec<u8>> {
    let (value, _) = queues.services.cluster()?.rows().table_row(QUEUE_DEFINITIONS, name)?;
    value.map(Vec::from)
}

/// Returns the definitions set explicitly by a command or the application. Queues defined by a pattern are created on
/// other nodes on demand.
fn own_definitions(queues: &Arc<Queues>) -> BTreeMap<String, Vec<u8>> {
    let all = queues.registry.page(None, usize::MAX).into_iter();
    let own = all.filter(|queue| queue.state.lock().is_own);
    own.filter_map(|queue| Some((queue.name.to_string(), serde_json::to_vec(&*queue.definition()).ok()?))).collect()
}

/// Starts new replication rounds for a deleted queue, because other nodes still rely on its former replica.
fn renew_replica(queues: &Arc<Queues>, name: &str) {
    if queues.replicator.is_on()
        && let Ok(queue) = queues.registry.get_or_add(name)
    {
        queue.with(queues, |state, now_ms| queue.replicate(queues, state, now_ms));
    }
}

fn prune_oldest_tombstones(tombstones: &Table) {
    let mut all = tombstones.entries("");
    all.sort_by_cached_key(|(_, bytes)| {
        ReplicaSummary::decode(&**bytes).map_or(0, |summary| summary.deleted_cluster_ms)
    });
    all.iter().take(all.len() / 2).for_each(|(name, _)| drop(tombstones.set(name, None)));
}
