//! Node as a face uses it: with the subscriptions of network clients, retained messages and delayed messages.

use std::{borrow::Cow, sync::Arc};

use primer_core::trie::TrieError;

use crate::{
    budget::Budget,
    clock::Clock,
    cluster::Confirmation,
    delayed::DelayedStore,
    drops::Drops,
    journal::Journal,
    node::Node,
    retained_store::RetainedStore,
    routes::{Routes, SubscriberKey},
};

/// Returns the changed filters, each as one text.
fn common<'f>(filters: &[(&'f str, Option<&'f str>)], has_changed: impl Iterator<Item = bool>) -> Vec<Cow<'f, str>> {
    let changed = filters.iter().zip(has_changed).filter(|(_, changed)| *changed);
    let whole = |(filter, group): &(&'f str, Option<&'f str>)| match group {
        Some(group) => Cow::Owned(format!("$share/{group}/{filter}")),
        None => Cow::Borrowed(*filter),
    };
    changed.map(|(filter, _)| whole(filter)).collect()
}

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

/// Node as a face uses it. `S` is the face's data of a subscription, `D` the face's data of a delayed message.
#[derive(Debug)]
pub struct Plane<S, D> {
    /// Node with its queues.
    pub node: Node,
    /// Clock of the node.
    pub clock: Clock,
    /// Memory budget of the node.
    pub budget: Arc<Budget>,
    /// Subscriptions of the face's clients.
    pub routes: Routes<S>,
    /// Retained messages.
    pub retained: RetainedStore,
    /// Delayed messages.
    pub delayed: DelayedStore<D>,
    /// Counters of undelivered messages by reason.
    pub drops: Arc<Drops>,
}

impl<S, D> Plane<S, D> {
    /// Creates an empty node in memory. [`Node::run`] starts the node.
    #[must_use]
    pub fn new(options: &NodeOptions) -> Self {
        let queues = Node::still(options.memory_bytes_max);
        Self {
            clock: queues.inner.clock.clone(),
            budget: Arc::clone(&queues.inner.budget),
            routes: Routes::default(),
            retained: RetainedStore::new(options.retained_topics_max),
            delayed: DelayedStore::new(options.delayed_max),
            drops: Arc::clone(&queues.inner.drops),
            node: queues,
        }
    }

    /// Adds subscriptions of one subscriber, as [`Routes::subscribe`] does, and tells the other nodes of the cluster.
    /// Also returns what the answer to the subscriber has to wait for.
    pub fn subscribe<'f>(
        &self,
        key: SubscriberKey,
        subscriptions: Vec<(&'f str, Option<&'f str>, S)>,
    ) -> (Vec<Result<bool, TrieError>>, Option<Arc<Confirmation>>) {
        let Some(cluster) = self.node.cluster() else {
            return (self.routes.subscribe(key, subscriptions.into_iter()), None);
        };
        let filters: Vec<_> = subscriptions.iter().map(|(filter, group, _)| (*filter, *group)).collect();
        let answers = self.routes.subscribe(key, subscriptions.into_iter());
        let is_new = answers.iter().map(|answer| *answer == Ok(true));
        let confirmation = cluster.subscribe(common(&filters, is_new).iter().map(|filter| &**filter));
        (answers, confirmation)
    }

    /// Tells the other nodes about subscriptions that were made before the node joined its cluster. The filters include
    /// `$share/GROUP/`.
    pub fn announce<'f>(&self, filters: impl Iterator<Item = &'f str>) {
        if let Some(cluster) = self.node.cluster() {
            // No acknowledgement depends on the confirmation.
            let _ = cluster.subscribe(filters);
        }
    }

    /// Removes subscriptions of one subscriber, as [`Routes::unsubscribe`] does, and tells the other nodes.
    pub fn unsubscribe<'f>(
        &self,
        key: SubscriberKey,
        filters: impl Iterator<Item = (&'f str, Option<&'f str>)>,
    ) -> Vec<bool> {
        let Some(cluster) = self.node.cluster() else { return self.routes.unsubscribe(key, filters) };
        let filters: Vec<_> = filters.collect();
        let existed = self.routes.unsubscribe(key, filters.iter().copied());
        cluster.unsubscribe(common(&filters, existed.iter().copied()).iter().map(|filter| &**filter));
        existed
    }

    /// Returns the durable store; `None` for a node in memory.
    pub fn journal(&self) -> Option<&Journal> {
        self.node.inner.journal()
    }

    /// Sets the durable store before anything is published. Further calls have no effect.
    pub fn keep_in(&self, journal: Journal) {
        self.node.inner.keep_in(journal);
    }
}
