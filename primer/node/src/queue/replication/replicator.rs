//! State of a node that all replicated queues share: counters, and the work for the task.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use primer_mesh::queue::wire::Packet;
use tokio::sync::Notify;

use crate::cluster::{Confirmation, Redundancy, Responder};

/// Shared table with the last summary of each deleted queue.
pub(crate) const DELETED: &str = "$deleted";
/// Shared table with the nodes that never return.
pub(crate) const REMOVED: &str = "$removed";
/// Maximum number of queues that [`QueueCopies::merged`] names.
const NAMES_MAX: usize = 1_000;

/// Counters about the copies of queues since the start of the node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueCopies {
    /// Messages of queues and records of logs that were acknowledged with too few copies.
    pub short: u64,
    /// Queues taken over from another leader.
    pub adopted: u64,
    /// Messages taken in late, by queue. The empty name stands for all queues after the first 1,000.
    pub merged: BTreeMap<Arc<str>, u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Replicator {
    pub(crate) redundancy: OnceLock<Redundancy>,
    pub(super) is_on: AtomicBool,
    /// True while older messages of any queue are being copied.
    pub(crate) is_behind: AtomicBool,
    /// True from a message with too few copies, until the nodes in the view have caught up.
    are_queues_under_replicated: AtomicBool,
    /// True while messages that the frontend keeps, such as those of sessions, wait for their copies.
    pub(crate) is_frontend_under_replicated: AtomicBool,
    pub(super) work: Mutex<Work>,
    pub(super) has_work: Notify,
    pub(crate) counters: Mutex<QueueCopies>,
}

/// Work for the task. Queues are given by their keys.
#[derive(Debug, Default)]
pub(crate) struct Work {
    pub(super) packets: Vec<(Packet, Responder)>,
    pub(crate) changed: Vec<u64>,
    /// Queue and former position of each message that is safe in another queue.
    pub(super) moved: Vec<(u64, u64)>,
}

impl Replicator {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    pub(crate) fn add(&self, change: impl FnOnce(&mut Work)) {
        change(&mut self.work.lock());
        self.has_work.notify_one();
    }

    pub(crate) fn change_nodes(&self) {
        self.has_work.notify_one();
    }

    /// Ends a moved message at all nodes, once its new queue has the copies.
    pub(crate) fn end_moved(self: &Arc<Self>, queue: u64, position: u64, copied: Option<Arc<Confirmation>>) {
        if self.is_on() {
            let own = Arc::clone(self);
            copied.unwrap_or_default().then(move |_| own.add(|work| work.moved.push((queue, position))));
        }
    }

    /// Counts messages that were acknowledged with too few copies.
    pub(crate) fn count_under_replicated(&self, messages: u64) {
        self.counters.lock().short += messages;
        self.are_queues_under_replicated.store(true, Ordering::Relaxed);
    }

    /// Records that other nodes are in the view, and that they have all older messages of the queues.
    pub(super) fn handle_queues_in_step(&self) {
        self.are_queues_under_replicated.store(false, Ordering::Relaxed);
    }

    /// Returns true while messages with too few copies wait for a node to return, or to catch up.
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
