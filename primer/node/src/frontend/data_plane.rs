//! A frontend's data plane: the node, plus its network clients' subscriptions and the retained messages.

use std::sync::Arc;

use super::{retained_store::RetainedStore, routes::SubscriptionRoutes};
use crate::{budget::Budget, clock::Clock, drops::Drops, node::Node, store::NodeStorage};

/// A node's limits.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// Maximum combined memory for queues, buffers and stores, in bytes.
    pub memory_bytes_max: usize,
    /// Maximum number of retained messages.
    pub retained_topics_max: usize,
    /// Maximum number of delayed messages.
    pub delayed_max: usize,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self { memory_bytes_max: 1 << 30, retained_topics_max: 10_000_000, delayed_max: 1_000_000 }
    }
}

/// A node as used by a frontend. `S` is the frontend's per-subscription data.
#[derive(Debug)]
pub struct DataPlane<S> {
    /// The node and its queues.
    pub node: Node,
    /// The node's clock.
    pub clock: Clock,
    /// The node's memory budget.
    pub budget: Arc<Budget>,
    /// The subscriptions of the frontend's clients.
    pub routes: SubscriptionRoutes<S>,
    /// Retained messages.
    pub retained: RetainedStore,
    /// Counters of undelivered messages by reason.
    pub drops: Arc<Drops>,
}

impl<S> DataPlane<S> {
    /// Creates an empty in-memory node. Start it with [`Backend::run`](crate::frontend::Backend::run).
    #[must_use]
    pub fn new(options: &NodeOptions) -> Self {
        let node = Node::unstarted(options.memory_bytes_max);
        Self {
            clock: node.parts.services.clock.clone(),
            budget: Arc::clone(&node.parts.services.budget),
            routes: SubscriptionRoutes::default(),
            retained: RetainedStore::new(options.retained_topics_max),
            drops: Arc::clone(&node.parts.services.drops),
            node,
        }
    }

    /// Returns the durable store, or `None` for an in-memory node.
    pub fn storage(&self) -> Option<&NodeStorage> {
        self.node.parts.services.storage()
    }

    /// Sets the durable store. Call this before anything is published. Later calls have no effect.
    pub fn attach_storage(&self, storage: NodeStorage) {
        self.node.parts.services.attach_storage(storage);
    }
}
