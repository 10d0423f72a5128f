//! Data plane of a frontend: the node, with the subscriptions of network clients and the retained messages.

use std::sync::Arc;

use super::{retained_store::RetainedStore, routes::Routes};
use crate::{budget::Budget, clock::Clock, drops::Drops, node::Node, store::NodeStorage};

/// Limits of a node.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// Maximum memory of queues, buffers and stores together, in bytes.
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

/// Node as a frontend uses it. `S` is the frontend's data of a subscription.
#[derive(Debug)]
pub struct DataPlane<S> {
    /// Node with its queues.
    pub node: Node,
    /// Clock of the node.
    pub clock: Clock,
    /// Memory budget of the node.
    pub budget: Arc<Budget>,
    /// Subscriptions of the frontend's clients.
    pub routes: Routes<S>,
    /// Retained messages.
    pub retained: RetainedStore,
    /// Counters of undelivered messages by reason.
    pub drops: Arc<Drops>,
}

impl<S> DataPlane<S> {
    /// Creates an empty node in memory. [`Backend::run`](crate::frontend::Backend::run) starts the node.
    #[must_use]
    pub fn new(options: &NodeOptions) -> Self {
        let node = Node::still(options.memory_bytes_max);
        Self {
            clock: node.parts.services.clock.clone(),
            budget: Arc::clone(&node.parts.services.budget),
            routes: Routes::default(),
            retained: RetainedStore::new(options.retained_topics_max),
            drops: Arc::clone(&node.parts.services.drops),
            node,
        }
    }

    /// Returns the durable store; `None` for a node in memory.
    pub fn storage(&self) -> Option<&NodeStorage> {
        self.node.parts.services.storage()
    }

    /// Sets the durable store before anything is published. Further calls have no effect.
    pub fn keep_in(&self, storage: NodeStorage) {
        self.node.parts.services.keep_in(storage);
    }
}
