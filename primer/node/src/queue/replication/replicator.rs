//! Node-wide state shared by all replicated queues: counters, and pending work for the task.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use primer_mesh::queue::wire::QueuePacket;
use tokio::sync::Notify;

use crate::cluster::{Confirmation, Redundancy, Responder};

/// Shared table that holds the last summary of each deleted queue.
pub(crate) const DELETED: &str = "$deleted";
/// Shared table that lists permanently removed nodes.
pub(crate) const REMOVED: &str = "$removed";
/// Maximum number of queues listed by name in [`QueueReplicationStats::merged`].
const NAMES_MAX: usize = 1_000;

/// Queue replication counters since the node started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueReplicationStats {
    /// Number of queue messages and log records acknowledged while under-replicated.
    pub under_replicated: u64,
    /// Number of queues taken over from another leader.
    pub adopted: u64,
    /// Number of messages merged in late, by queue. Queues beyond the first 1,000 are counted under the empty name.
    pub merged: BTreeMap<Arc<str>, u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Replicator {
    pub(crate) redundancy: OnceLock<Redundancy>,
    pub(super) is_on: AtomicBool,
    /// True while older messages of any queue are being copied.
    pub(crate) is_behind: AtomicBool,
    /// Set when a message is under-replicated, and cleared once the nodes in the view have caught up.
    are_queues_under_replicated: AtomicBool,
    /// True while any of the frontend's messages, such as session messages, are waiting to be replicated.
    pub(crate) is_frontend_under_replicated: AtomicBool,
    pub(super) work: Mutex<ReplicationWork>,
    pub(super) has_work: Notify,
    pub(crate) counters: Mutex<QueueReplicationStats>,
}

/// Pending work for the task. Queues are identified by key.
#[derive(Debug, Default)]
pub(crate) struct ReplicationWork {
    pub(super) packets: Vec<(QueuePacket, Responder)>,
    pub(crate) changed: Vec<u64>,
    /// The source queue and position of each message that is now safely in another queue.
    pub(super) moved: Vec<(u64, u64)>,
}

impl Replicator {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    pub(crate) fn add(&self, change: impl FnOnce(&mut ReplicationWork)) {
        change(&mut self.work.lock());
        self.has_work.notify_one();
    }

    pub(crate) fn handle_view_change(&self) {
        self.has_work.notify_one();
    }

    /// Removes a moved message from all nodes once it is replicated in its new queue.
    pub(crate) fn finish_move_when_replicated(
        self: &Arc<Self>,
        queue: u64,
        position: u64,
        copied: Option<Arc<Confirmation>>,
    ) {
        if self.is_on() {
            let own = Arc::clone(self);
            copied.unwrap_or_default().then(move |_| own.add(|work| work.moved.push((queue, position))));
        }
    }

    /// Counts messages that were acknowledged while under-replicated.
    pub(crate) fn count_under_replicated(&self, messages: u64) {
        self.counters.lock().under_replicated += messages;
        self.are_queues_under_replicated.store(true, Ordering::Relaxed);
    }

    /// Records that the view includes other nodes, and that they have all of the queues' older messages.
    pub(super) fn mark_queues_in_sync(&self) {
        self.are_queues_under_replicated.store(false, Ordering::Relaxed);
    }

    /// Returns true while under-replicated messages are waiting for a node to return or catch up.
    pub(crate) fn is_under_replicated(&self) -> bool {
        self.are_queues_under_replicated.load(Ordering::Relaxed)
            || self.is_frontend_under_replicated.load(Ordering::Relaxed)
    }

    pub(crate) fn count_merged(&self, queue: &Arc<str>) {
        let merged = &mut self.counters.lock().merged;
        let name =
            if merged.len() < NAMES_MAX || merged.contains_key(queue) { Arc::clone(queue) } else { Arc::default() };
        *merged.entry(name).or_default() += 1;
    }
}
