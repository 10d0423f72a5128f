//! Definitions of queues, which all nodes of a cluster know.

use std::sync::Weak;

use primer_mesh::queue::{Summary, wire::Message};

use crate::{
    CommonValues, Definition, Node, Queue,
    inner::Inner,
    queue::{QueueError, cluster::replicator::DELETED},
    table::Table,
};

/// Name of the definitions among the common values.
pub(crate) const TABLE: &str = "queues";

impl Queue {
    /// Tells the other nodes about a new definition.
    pub(crate) fn share_definition(&self) {
        share(self.node(), self.name(), &self.definition());
    }
}

/// Gives a queue this definition at all nodes.
pub(crate) fn share(node: &Node, name: &str, definition: &Definition) {
    let value = serde_json::to_vec(definition).ok();
    if node.backend().common_value(TABLE, name) != value {
        node.backend().share(TABLE, name, value.as_deref());
    }
}

impl Node {
    /// Deletes a queue, and leaves a tombstone for the other nodes. Returns the number of messages.
    pub(crate) fn delete_everywhere(&self, name: &str) -> Result<usize, QueueError> {
        let inner = &self.inner;
        let mut tombstone = None;
        let deleted = inner.replicator.is_on().then(|| self.shared_table(DELETED));
        let messages = inner.registry.remove(inner, name, |_, state, _| {
            tombstone =
                state.replicated.as_ref().map(|one| one.replica.tombstone(inner.clock.cluster_ms()).encode_to_vec());
            // Under the lock, because the next queue with the name begins with the tombstone.
            deleted.iter().for_each(|table| table.take_in(name, tombstone.as_deref()));
            true
        })?;
        if let Some(deleted) = deleted {
            if deleted.check(name, tombstone.as_deref()).is_err() {
                forget_older_half(&deleted);
            }
            if let Err(error) = deleted.set(name, tombstone.as_deref()) {
                tracing::warn!("A node that is off can bring back the deleted queue {name:?}: {error}");
            }
        }
        self.backend().share(TABLE, name, None);
        self.renew_replica(name);
        Ok(messages.unwrap_or(0))
    }

    /// Deletes what another node has deleted. Messages and groups that the other node did not know keep the queue.
    pub(crate) fn follow_deletion(&self, name: &str) {
        if self.backend().common_value(TABLE, name).is_some() {
            return; // created again
        }
        let inner = &self.inner;
        self.shared_table(DELETED).take_row(name);
        let removed = inner.registry.remove(inner, name, |queue, state, wakers| {
            let now_ms = inner.clock.now_ms();
            queue.replicate(inner, state, now_ms);
            queue.merge_tombstone(inner, state, wakers);
            queue.drive(inner, state, now_ms, wakers);
            state.machine.is_empty() && (state.definition.local || state.machine.groups().next().is_none())
        });
        match (removed, inner.registry.get(name)) {
            (Ok(Some(_)), _) => {
                tracing::info!("Deleted the queue {name:?}, as at another node");
                self.renew_replica(name);
            }
            (Ok(None), Some(queue)) if queue.state.lock().definition.local => {
                tracing::warn!(
                    "The local queue {name:?} has messages here, and stays: purge it at each node before `rm`"
                );
                let queue = Queue::new(self.clone(), queue);
                if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                    // In a task, because the caller has locked the common values.
                    crate::system::spawn_on(&runtime, async move { queue.share_definition() });
                }
            }
            (Ok(None), Some(queue)) => drop(inner.registry.redefine(inner, &queue, self.backend().defined_as(name))),
            _ => {}
        }
    }

    /// Begins new rounds for a deleted queue, because other nodes count on its former replica.
    fn renew_replica(&self, name: &str) {
        if self.inner.replicator.is_on()
            && let Ok(queue) = self.inner.registry.get_or_add(name)
        {
            queue.with(&self.inner, |state, now_ms| queue.replicate(&self.inner, state, now_ms));
        }
    }
}

fn forget_older_half(tombstones: &Table) {
    let mut all = tombstones.entries("");
    all.sort_by_cached_key(|(_, bytes)| Summary::decode(&**bytes).map_or(0, |summary| summary.deleted_ms));
    all.iter().take(all.len() / 2).for_each(|(name, _)| drop(tombstones.set(name, None)));
}

/// Definitions of the queues that were created by a command or by the program.
#[derive(Debug)]
pub(crate) struct CommonQueues(pub(crate) Weak<Inner>);

impl CommonValues for CommonQueues {
    fn all(&self) -> Vec<(String, Vec<u8>)> {
        let Some(node) = self.0.upgrade().map(|inner| Node { inner }) else { return Vec::new() };
        // Queues with the definition of their pattern exist at other nodes as soon as they are needed.
        let queues = node.queues(None, usize::MAX).into_iter();
        let own = queues.filter(|queue| *queue.definition() != node.backend().defined_as(queue.name()));
        own.filter_map(|queue| Some((queue.name().to_owned(), serde_json::to_vec(&*queue.definition()).ok()?)))
            .collect()
    }

    fn changed(&self, key: &str) {
        let Some(node) = self.0.upgrade().map(|inner| Node { inner }) else { return };
        let present = node.find_queue(key);
        let Some(value) = node.backend().common_value(TABLE, key) else {
            return node.follow_deletion(key);
        };
        let Ok(definition) = serde_json::from_slice::<Definition>(&value) else { return };
        let applied = match present {
            Some(queue) if *queue.definition() == definition => Ok(()),
            Some(queue) => node.inner.registry.redefine(&node.inner, queue.shared_queue(), definition),
            None => node.inner.registry.make(&node.inner, key, definition).map(drop),
        };
        if let Err(error) = applied {
            tracing::warn!("Cannot apply the definition of the queue {key:?} from another node: {error}");
        }
    }
}
