//! A queue's replication state: the pure state machine, plus what only its driver needs.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use primer_mesh::{id::NodeId, queue::replicated::ReplicatedQueue};
use primer_storage::CommitId;
use tokio::sync::OwnedSemaphorePermit;

use crate::{cluster::Confirmation, message::item::SharedItem};

pub(crate) type ReplicationMachine = ReplicatedQueue<SharedItem, Arc<Confirmation>>;

#[derive(Debug)]
pub(crate) struct QueueReplication {
    machine: ReplicationMachine,
    /// One permit per node for which a store page is held in memory.
    pub(crate) permits: BTreeMap<NodeId, OwnedSemaphorePermit>,
    pub(crate) unsynced: Option<UnsyncedCommits>,
    /// True while the queue is on the task's schedule.
    pub(crate) is_scheduled: bool,
}

/// Commits that must be durable before the queue's next parts are sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnsyncedCommits {
    pub(crate) first: CommitId,
    pub(crate) last: CommitId,
    pub(crate) holds: HeldParts,
}

/// Which of a queue's parts are held back until a commit is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HeldParts {
    /// Only updates, which confirm copies. Deliveries and verdicts continue, because the store may be waiting for their
    /// acknowledgements instead of writing.
    Updates,
    Everything,
}

impl QueueReplication {
    pub(crate) const fn new(machine: ReplicationMachine) -> Self {
        Self { machine, permits: BTreeMap::new(), unsynced: None, is_scheduled: false }
    }

    /// Releases the permits for pages that the state machine has dropped.
    pub(crate) fn release_permits(&mut self) {
        self.permits.retain(|node, _| self.machine.has_page(*node));
    }
}

impl Deref for QueueReplication {
    type Target = ReplicationMachine;

    fn deref(&self) -> &ReplicationMachine {
        &self.machine
    }
}

impl DerefMut for QueueReplication {
    fn deref_mut(&mut self) -> &mut ReplicationMachine {
        &mut self.machine
    }
}

/// A deleted queue needs no copies.
impl Drop for QueueReplication {
    fn drop(&mut self) {
        for waiter in self.machine.replica.waiters().take_all() {
            waiter.token.confirm(Ok(()));
        }
    }
}
