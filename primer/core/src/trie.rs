//! The subscription trie, which finds a topic's subscribers.
//!
//! The trie holds filters with their direct and shared subscribers, and matches topics without allocating. It does not
//! validate filters ([`crate::topic::check_filter`] does), choose share group members, or know about sessions. An
//! invalid filter is harmless: it can be stored and removed like any other, and each of its levels is compared
//! independently.
//!
//! Each node represents one level of a filter. `+` and `#` are nodes too, linked from dedicated fields in their parent.
//! [`FILTER_LEVELS_MAX`] bounds both the depth of the trie and the recursion in [`Trie::matching`]. Each node is
//! visited at most once per topic. The slots of removed nodes are reused rather than freed.

mod level;
mod nodes;
mod subscribers;
#[cfg(test)]
mod tests;

use core::hash::Hash;

use self::nodes::{NODES_MAX, Nodes, TrieNodeId, split_level};
pub use self::subscribers::{DirectSubscribers, KeyMap, ShareGroup, Subscribers};

/// Maximum number of levels in a filter. Topics can have any number, since matching goes no deeper than the filters.
pub const FILTER_LEVELS_MAX: usize = 200;

/// Why a filter could not be inserted. The trie is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TrieError {
    /// The filter has more than [`FILTER_LEVELS_MAX`] levels.
    #[error("topic filter must have at most {FILTER_LEVELS_MAX} levels")]
    TooDeep,
    /// The trie has reached its maximum number of nodes.
    #[error("subscription table is full")]
    Full,
}

/// Maps filters to their subscribers. `K` identifies a subscriber, and `V` is the per-subscription data.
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

    /// Subscribes `key` to `filter`, as a member of the group `share` if specified. `filter` must not include the
    /// `$share/GROUP/` prefix. Returns the subscription's previous value.
    ///
    /// # Errors
    /// Returns the limit that the filter would exceed, leaving the trie unchanged.
    pub fn insert(&mut self, filter: &str, share: Option<&str>, key: K, value: V) -> Result<Option<V>, TrieError> {
        if memchr::memchr_iter(b'/', filter.as_bytes()).count() >= FILTER_LEVELS_MAX {
            return Err(TrieError::TooDeep);
        }
        if self.nodes.len() > NODES_MAX - FILTER_LEVELS_MAX {
            return Err(TrieError::Full);
        }
        let mut id = TrieNodeId::ROOT;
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

    /// Removes `key`'s subscription, along with any nodes or group that become unused. This costs one lookup per level,
    /// regardless of the number of other subscribers.
    pub fn remove(&mut self, filter: &str, share: Option<&str>, key: K) -> Option<V> {
        let id = self.find(filter)?;
        let removed = self.nodes.get_mut(id).subscribers.remove(share, key)?;
        assert!(self.subscriptions > 0, "subscription count underflow");
        self.subscriptions -= 1;
        self.shared -= usize::from(share.is_some());
        self.nodes.prune(id);
        Some(removed)
    }

    /// Returns the value of `key`'s subscription.
    #[must_use]
    pub fn get(&self, filter: &str, share: Option<&str>, key: K) -> Option<&V> {
        self.nodes.get(self.find(filter)?).subscribers.get(share, key)
    }

    /// Calls `f` once for each filter that matches `topic`, passing the filter's (non-empty) subscribers. A subscriber
    /// with several matching filters appears once for each. Wildcards in the first level do not match topics that begin
    /// with `$` [MQTT-4.7.2-1].
    pub fn matching<'t>(&'t self, topic: &str, mut f: impl FnMut(&'t Subscribers<K, V>)) {
        if !topic.starts_with('$') {
            self.walk(TrieNodeId::ROOT, Some(topic), &mut f);
            return;
        }
        let (level, rest) = split_level(topic);
        if let Some(child) = self.nodes.literal(TrieNodeId::ROOT, level) {
            self.walk(child, rest, &mut f);
        }
    }

    /// Returns the number of subscriptions, including shared ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.subscriptions
    }

    /// Returns true if there are no subscriptions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.subscriptions == 0
    }

    /// Returns the number of shared subscriptions, counting members rather than groups.
    #[must_use]
    pub fn shared_len(&self) -> usize {
        self.shared
    }

    /// Returns the number of nodes in use. An empty trie has one: the root.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Follows literal levels iteratively and recurses only for `+`, so the stack depth is the number of `+` levels in
    /// the filter.
    fn walk<'t>(&'t self, from: TrieNodeId, topic: Option<&str>, f: &mut impl FnMut(&'t Subscribers<K, V>)) {
        let mut id = from;
        let mut rest = topic;
        loop {
            let node = self.nodes.get(id);
            if let Some(hash) = node.hash {
                // This applies even if no levels are left: `a/#` matches `a` (4.7.1.2).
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

    fn emit<'t>(&'t self, id: TrieNodeId, f: &mut impl FnMut(&'t Subscribers<K, V>)) {
        let subscribers = &self.nodes.get(id).subscribers;
        if !subscribers.is_empty() {
            f(subscribers);
        }
    }

    fn find(&self, filter: &str) -> Option<TrieNodeId> {
        let mut id = TrieNodeId::ROOT;
        let mut rest = Some(filter);
        while let Some(text) = rest {
            let (level, next) = split_level(text);
            id = self.nodes.child(id, level)?;
            rest = next;
        }
        Some(id)
    }
}
