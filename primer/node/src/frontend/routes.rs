//! The table of topic subscriptions, shared by all of a node's connections.

use parking_lot::{RwLock, RwLockReadGuard};
use primer_core::trie::{Trie, TrieError};

/// Identifies a subscriber within a node. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriberKey(pub u64);

/// Subscriptions by topic filter.
///
/// Lock order: a thread that holds a subscriber's own lock must not take this one.
#[derive(Debug)]
pub struct SubscriptionRoutes<S> {
    trie: RwLock<Trie<SubscriberKey, S>>,
}

impl<S> Default for SubscriptionRoutes<S> {
    fn default() -> Self {
        Self { trie: RwLock::new(Trie::new()) }
    }
}

impl<S> SubscriptionRoutes<S> {
    /// Locks the table for matching.
    pub fn read(&self) -> RwLockReadGuard<'_, Trie<SubscriberKey, S>> {
        self.trie.read()
    }

    /// Adds one subscriber's subscriptions, each given as `(filter, share group, value)`, under a single lock. Returns
    /// true for each subscription that is new.
    pub fn subscribe<'f>(
        &self,
        key: SubscriberKey,
        subscriptions: impl Iterator<Item = (&'f str, Option<&'f str>, S)>,
    ) -> Vec<Result<bool, TrieError>> {
        let mut trie = self.trie.write();
        subscriptions.map(|(filter, share, value)| Ok(trie.insert(filter, share, key, value)?.is_none())).collect()
    }

    /// Removes one subscriber's subscriptions under a single lock. Returns true for each subscription that existed.
    pub fn unsubscribe<'f>(
        &self,
        key: SubscriberKey,
        filters: impl Iterator<Item = (&'f str, Option<&'f str>)>,
    ) -> Vec<bool> {
        let mut trie = self.trie.write();
        let removed: Vec<Option<S>> = filters.map(|(filter, share)| trie.remove(filter, share, key)).collect();
        drop(trie); // dropping the values may take other locks
        removed.iter().map(Option::is_some).collect()
    }
}
