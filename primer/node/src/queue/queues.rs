//! The part of a node that has its queues.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{PendingDeadLetters, Registry, SharedQueue, Timers, replication::replicator::Replicator};
use crate::{
    message::Message,
    services::{Handle, Services},
    table::Tables,
};

/// Port through which a consumer replies. A reply is a publish, which may reach any part of the node.
pub(crate) trait Publish: Send + Sync {
    /// Publishes a message, and waits for no destination.
    fn publish_unawaited(self: Arc<Self>, message: &Message);
}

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
    pub(crate) node: Weak<dyn Publish>,
}

impl Queues {
    pub(crate) fn new(services: Arc<Services>, tables: Arc<Tables>, node: Weak<dyn Publish>) -> Self {
        Self {
            registry: Registry::default(),
            timers: Arc::default(),
            dead_letters: PendingDeadLetters::default(),
            replicator: Arc::default(),
            definition_order: Mutex::default(),
            tables,
            services,
            node,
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
