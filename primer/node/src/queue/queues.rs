//! The node component that owns its queues.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{PendingDeadLetters, QueueRegistry, QueueTimers, SharedQueue, replication::replicator::Replicator};
use crate::{
    message::Message,
    services::{Handle, NodeServices},
    table::Tables,
};

/// The interface through which a consumer replies. A reply is a publish, so it may reach any part of the node.
pub(crate) trait ReplyPublisher: Send + Sync {
    /// Publishes a message without waiting for any destination.
    fn publish_unawaited(self: Arc<Self>, message: &Message);
}

/// State shared by all of a node's queues.
#[derive(Debug)]
pub(crate) struct Queues {
    pub(crate) registry: QueueRegistry,
    pub(crate) timers: Arc<QueueTimers>,
    pub(crate) dead_letters: PendingDeadLetters,
    pub(crate) replicator: Arc<Replicator>,
    /// Held while a queue applies its definition from the cluster.
    pub(super) definition_order: Mutex<()>,
    /// The node's tables, which hold the cluster's definitions and tombstones.
    pub(super) tables: Arc<Tables>,
    pub(crate) services: Arc<NodeServices>,
    pub(crate) node: Weak<dyn ReplyPublisher>,
}

impl Queues {
    pub(crate) fn new(services: Arc<NodeServices>, tables: Arc<Tables>, node: Weak<dyn ReplyPublisher>) -> Self {
        Self {
            registry: QueueRegistry::default(),
            timers: Arc::default(),
            dead_letters: PendingDeadLetters::default(),
            replicator: Arc::default(),
            definition_order: Mutex::default(),
            tables,
            services,
            node,
        }
    }

    /// Returns the named queue if it exists.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<SharedQueue>> {
        self.registry.get(name).filter(|shared_queue| shared_queue.is_known())
    }

    /// Returns a handle for background work, which keeps the node alive until the work is done.
    pub(crate) fn handle(self: &Arc<Self>) -> Handle<Self> {
        self.services.handle(self)
    }
}
