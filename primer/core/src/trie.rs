//! The subscription trie, which finds the subscribers of a topic.
//!
//! The trie holds filters with their direct and shared subscribers, and matches topics without allocating. The trie
//! does not validate filters ([`crate::topic::check_filter`] does), does not choose a member of a share group, and has
//! no sessions. An invalid filter is harmless: like any other, it can be stored and removed, and each level is
//! compared on its own.
//!
//! A node is one level of one filter. `+` and `#` are nodes too, linked from fields of their parent.
//! [`FILTER_LEVELS_MAX`] bounds the depth of the trie and the recursion of [`Trie::matching`]. Each node is visited at
//! most once per topic. Slots of removed nodes are reused, not released.

mod level;
mod nodes;
mod subscribers;
#[cfg(test)]
mod tests;

use core::hash::Hash;

use self::nodes::{NODES_MAX, NodeId, Nodes, split_level};
pub use self::subscribers::{Direct, KeyMap, ShareGroup, Subscribers};

/// Maximum number of levels in a filter. Topics can have any number: matching goes no deeper than the filters do.
pub const FILTER_LEVELS_MAX: usize = 200;

/// Reason why a filter was not inserted. The trie has not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TrieError {
    /// The filter has more than [`FILTER_LEVELS_MAX`] levels.
    #[error("topic filter must have at most {FILTER_LEVELS_MAX} levels")]
    TooDeep,
    /// The trie has the maximum number of nodes.
    #[error("subscription table is full")]
    Full,
}

/// Filters with their subscribers. `K` identifies a subscriber, `V` is the data of a subscription.
#[derive(Debug)]
pub struct Trie<K, V> {
    nodes: Nodes<K, V>,
    subscriptions: usize,
    shared: usize,
}

impl<K: Copy + Eq + Hash, V> Default for Trie<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Copy + Eq + Hash, V> Trie<K, V> {
    /// Creates an empty trie.
    #[must_use]
    pub fn new() -> Self {
        Self { nodes: Nodes::new(), subscriptions: 0, shared: 0 }
    }

    /// Subscribes `key` to `filter`, as a member of the group `share` if one is given. `filter` is the inner filter,
    /// without `$share/GROUP/`. Returns the previous value of the subscription.
    ///
    /// # Errors
    /// Returns the limit that the filter would exceed. The trie has not changed.
    pub fn insert(&mut self, filter: &str, share: Option<&str>, key: K, value: V) -> Result<Option<V>, TrieError> {
        if memchr::memchr_iter(b'/', filter.as_bytes()).count() >= FILTER_LEVELS_MAX {
            return Err(TrieError::TooDeep);
        }
        if self.nodes.len() > NODES_MAX - FILTER_LEVELS_MAX {
            return Err(TrieError::Full);
        }
        let mut id = NodeId::ROOT;
        let mut rest = Some(filter);
        while let Some(text) = rest {
            let (level, next) = split_level(text);
            id = self.nodes.child_or_add(id, level);
            rest = next;
        }
        let replaced = self.nodes.get_mut(id).subscribers.insert(share, key, value);
        if replaced.is_none() {
            self.subscriptions += 1;
            self.shared += usize::from(share.is_some());
        }
        Ok(replaced)
    }

    /// Removes the subscription of `key`, with the nodes and the group that become unused. Costs one look-up per level,
    /// regardless of the number of other subscribers.
    pub fn remove(&mut self, filter: &str, share: Option<&str>, key: K) -> Option<V> {
        let id = self.find(filter)?;
        let removed = self.nodes.get_mut(id).subscribers.remove(share, key)?;
        assert!(self.subscriptions > 0, "the trie removes only subscriptions that it counts");
        self.subscriptions -= 1;
        self.shared -= usize::from(share.is_some());
        self.nodes.prune(id);
        Some(removed)
    }

    /// Returns the value of the subscription of `key`.
    #[must_use]
    pub fn get(&self, filter: &str, share: Option<&str>, key: K) -> Option<&V> {
        self.nodes.get(self.find(filter)?).subscribers.get(share, key)
    }

    /// Calls `f` once for each filter that matches `topic`, with the filter's subscribers, at least one. A subscriber
    /// with several matching filters is included each time. Wildcards in the first level do not match topics that begin
    /// with `$` [MQTT-4.7.2-1].
    pub fn matching<'t>(&'t self, topic: &str, mut f: impl FnMut(&'t Subscribers<K, V>)) {
        if !topic.starts_with('$') {
            self.walk(NodeId::ROOT, Some(topic), &mut f);
            return;
        }
        let (level, rest) = split_level(topic);
        if let Some(child) = self.nodes.literal(NodeId::ROOT, level) {
            self.walk(child, rest, &mut f);
        }
    }

    /// Returns the number of subscriptions, shared ones included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.subscriptions
    }

    /// Returns true if there are no subscriptions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.subscriptions == 0
    }

    /// Returns the number of shared subscriptions: members, not groups.
    #[must_use]
    pub fn shared_len(&self) -> usize {
        self.shared
    }

    /// Returns the number of nodes in use; 1, the root, for an empty trie.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Follows literal levels in a loop and recurses for `+` only, so that the call stack is as deep as the filter
    /// has `+` levels.
    fn walk<'t>(&'t self, from: NodeId, topic: Option<&str>, f: &mut impl FnMut(&'t Subscribers<K, V>)) {
        let mut id = from;
        let mut rest = topic;
        loop {
            let node = self.nodes.get(id);
            if let Some(hash) = node.hash {
                // Also when no level is left: `a/#` matches `a` (4.7.1.2).
                self.emit(hash, f);
            }
            let Some(text) = rest else {
                self.emit(id, f);
                return;
            };
            let (level, next) = split_level(text);
            if let Some(plus) = node.plus {
                self.walk(plus, next, f);
            }
            let Some(child) = self.nodes.literal(id, level) else {
                return;
            };
            id = child;
            rest = next;
        }
    }

    fn emit<'t>(&'t self, id: NodeId, f: &mut impl FnMut(&'t Subscribers<K, V>)) {
        let subscribers = &self.nodes.get(id).subscribers;
        if !subscribers.is_empty() {
            f(subscribers);
        }
    }

    fn find(&self, filter: &str) -> Option<NodeId> {
        let mut id = NodeId::ROOT;
        let mut rest = Some(filter);
        while let Some(text) = rest {
            let (level, next) = split_level(text);
            id = self.nodes.child(id, level)?;
            rest = next;
        }
        Some(id)
    }
}
