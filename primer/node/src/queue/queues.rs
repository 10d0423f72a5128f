//! The part of a node that has its queues.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{PendingDeadLetters, Registry, SharedQueue, Timers, cluster::replicator::Replicator};
use crate::{
    services::{Handle, Services},
    table::Tables,
};

/// State that all queues of a node share.
#[derive(Debug)]
pub(crate) struct Queues {
    pub(crate) registry: Registry,
    pub(crate) timers: Arc<Timers>,
    pub(crate) dead_letters: PendingDeadLetters,
    pub(crate) replicator: Arc<Replicator>,
    /// Locked while a queue takes over its definition from the cluster.
    pub(super) definition_order: Mutex<()>,
    /// Tables of the node, which have the definitions and the tombstones of a cluster.
    pub(super) tables: Arc<Tables>,
    pub(crate) services: Arc<Services>,
}

impl Queues {
    pub(crate) fn new(services: Arc<Services>, tables: Arc<Tables>) -> Self {
        Self {
            registry: Registry::default(),
            timers: Arc::default(),
            dead_letters: PendingDeadLetters::default(),
            replicator: Arc::default(),
            definition_order: Mutex::default(),
            tables,
            services,
        }
    }

    /// Returns a queue if the queue exists.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<SharedQueue>> {
        self.registry.get(name).filter(|shared_queue| shared_queue.is_known())
    }

    /// Returns a reference for work in the background, which keeps the node alive until the work is done.
    pub(crate) fn handle(self: &Arc<Self>) -> Handle<Self> {
        self.services.handle(self)
    }
}
