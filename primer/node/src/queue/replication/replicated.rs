//! State of a queue in a cluster: the pure machine, and what only its driver needs.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use primer_mesh::{id::NodeId, queue::replicated::ReplicatedQueue};
use primer_storage::CommitId;
use tokio::sync::OwnedSemaphorePermit;

use crate::{cluster::Confirmation, message::item::Shared};

pub(crate) type Machine = ReplicatedQueue<Shared, Arc<Confirmation>>;

#[derive(Debug)]
pub(crate) struct Replicated {
    machine: Machine,
    /// One permit for each node for which a page from the store is in memory.
    pub(crate) permits: BTreeMap<NodeId, OwnedSemaphorePermit>,
    pub(crate) unsynced: Option<Unsynced>,
    /// True while the task has the queue on its list.
    pub(crate) is_scheduled: bool,
}

/// Commits that must be durable before the queue's next parts leave.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unsynced {
    pub(crate) first: CommitId,
    pub(crate) last: CommitId,
    pub(crate) holds: Holds,
}

/// Share of a queue's parts that waits for a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holds {
    /// The updates, which confirm copies. Deliveries and verdicts go on, because the store may be waiting for their
    /// acknowledgements in place of the write.
    Updates,
    Everything,
}

impl Replicated {
    pub(crate) const fn new(machine: Machine) -> Self {
        Self { machine, permits: BTreeMap::new(), unsynced: None, is_scheduled: false }
    }

    /// Returns the permits of the pages that the machine has dropped.
    pub(crate) fn release_permits(&mut self) {
        self.permits.retain(|node, _| self.machine.has_page(*node));
    }
}

impl Deref for Replicated {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

impl DerefMut for Replicated {
    fn deref_mut(&mut self) -> &mut Machine {
        &mut self.machine
    }
}

/// A deleted queue needs no copies.
impl Drop for Replicated {
    fn drop(&mut self) {
        for waiter in self.machine.replica.take_waiters() {
            waiter.token.confirm(Ok(()));
        }
    }
}
