//! The trie's arena: all nodes in one vector, and all literal child links in one hash table.
//!
//! A single table for all children, keyed by parent and level, costs about 13 bytes per node, whereas a map in each
//! node would cost 40 bytes even when empty. The table is never iterated, so its random seed has no visible effect. The
//! seed is needed because clients choose the levels. See [`Subscribers`] for the subscriber logic.

use core::hash::{BuildHasher, Hash, Hasher};
use core::num::NonZeroU32;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::level::TrieLevel;
use super::subscribers::Subscribers;

/// Maximum number of nodes that a [`TrieNodeId`] can identify; 32 bits keep a node small.
pub(super) const NODES_MAX: usize = u32::MAX as usize - 1;

/// A node's slot index plus one, so that `Option<TrieNodeId>` is no larger than `TrieNodeId`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TrieNodeId(NonZeroU32);

impl TrieNodeId {
    pub(super) const ROOT: Self = Self(NonZeroU32::MIN);

    fn from_slot(slot: usize) -> Self {
        let number = u32::try_from(slot).ok().and_then(|slot| slot.checked_add(1)).and_then(NonZeroU32::new);
        Self(number.expect("Trie::insert rejects filters before reaching NODES_MAX nodes"))
    }

    fn slot(self) -> usize {
        self.0.get() as usize - 1
    }
}

/// One level of a filter.
#[derive(Debug)]
pub(super) struct TrieNode<K, V> {
    /// Text of a literal level; empty for the root, `+` and `#`.
    level: TrieLevel,
    parent: TrieNodeId,
    /// Number of this node's literal children in `Nodes::links`.
    literals: u32,
    pub(super) plus: Option<TrieNodeId>,
    pub(super) hash: Option<TrieNodeId>,
    pub(super) subscribers: Subscribers<K, V>,
}

impl<K, V> TrieNode<K, V> {
    fn new(parent: TrieNodeId, level: &str) -> Self {
        Self {
            level: TrieLevel::new(level),
            parent,
            literals: 0,
            plus: None,
            hash: None,
            subscribers: Subscribers::default(),
        }
    }
}

/// An entry in the child table. Caching the hash here means that neither growing the table nor a failed lookup touches
/// a node.
#[derive(Debug, Clone, Copy)]
struct ChildEntry {
    hash: u32,
    child: TrieNodeId,
}

impl ChildEntry {
    /// Widens the hash for the table, which takes bucket indices from the low bits and tags from the high bits. The
    /// same 32 bits serve as both.
    fn table_hash(hash: u32) -> u64 {
        u64::from(hash) << 32 | u64::from(hash)
    }
}

/// All of a trie's nodes. The root always exists.
#[derive(Debug)]
pub(super) struct Nodes<K, V> {
    slots: Vec<TrieNode<K, V>>,
    free: Vec<TrieNodeId>,
    links: HashTable<ChildEntry>,
    seed: RandomState,
}

impl<K: Copy + Eq + Hash, V> Nodes<K, V> {
    pub(super) fn new() -> Self {
        Self {
            slots: vec![TrieNode::new(TrieNodeId::ROOT, "")],
            free: Vec::new(),
            links: HashTable::new(),
            seed: RandomState::default(),
        }
    }

    /// Returns the child of `parent` for a filter level, creating it if necessary.
    pub(super) fn child_or_add(&mut self, parent: TrieNodeId, level: &str) -> TrieNodeId {
        if let Some(child) = self.child(parent, level) {
            return child;
        }
        match level {
            "+" => {
                let child = self.add(parent, "");
                self.get_mut(parent).plus = Some(child);
                child
            }
            "#" => {
                let child = self.add(parent, "");
                self.get_mut(parent).hash = Some(child);
                child
            }
            _ => {
                let child = self.add(parent, level);
                let hash = self.hash(parent, level.as_bytes());
                let link = ChildEntry { hash, child };
                self.links.insert_unique(ChildEntry::table_hash(hash), link, |link| ChildEntry::table_hash(link.hash));
                self.get_mut(parent).literals += 1;
                child
            }
        }
    }

    /// Removes node `id` if it has no subscribers or children, and then does the same for each ancestor below the root.
    pub(super) fn prune(&mut self, mut id: TrieNodeId) {
        while id != TrieNodeId::ROOT {
            let node = self.get(id);
            if !node.subscribers.is_empty() || node.plus.is_some() || node.hash.is_some() || node.literals > 0 {
                return;
            }
            let parent = node.parent;
            self.unlink(parent, id);
            *self.get_mut(id) = TrieNode::new(TrieNodeId::ROOT, "");
            self.free.push(id);
            id = parent;
        }
    }

    pub(super) fn get_mut(&mut self, id: TrieNodeId) -> &mut TrieNode<K, V> {
        &mut self.slots[id.slot()]
    }

    pub(super) fn get(&self, id: TrieNodeId) -> &TrieNode<K, V> {
        &self.slots[id.slot()]
    }

    /// Returns the child of `parent` for a filter level.
    pub(super) fn child(&self, parent: TrieNodeId, level: &str) -> Option<TrieNodeId> {
        match level {
            "+" => self.get(parent).plus,
            "#" => self.get(parent).hash,
            _ => self.literal(parent, level),
        }
    }

    /// Returns the child of `parent` for a topic level, which is never a wildcard.
    pub(super) fn literal(&self, parent: TrieNodeId, level: &str) -> Option<TrieNodeId> {
        if self.get(parent).literals == 0 {
            return None;
        }
        let hash = self.hash(parent, level.as_bytes());
        let link = self.links.find(ChildEntry::table_hash(hash), |link| {
            link.hash == hash && {
                let node = self.get(link.child);
                node.parent == parent && node.level.as_bytes() == level.as_bytes()
            }
        });
        link.map(|link| link.child)
    }

    /// Returns the number of nodes in use.
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    fn add(&mut self, parent: TrieNodeId, level: &str) -> TrieNodeId {
        let node = TrieNode::new(parent, level);
        if let Some(id) = self.free.pop() {
            *self.get_mut(id) = node;
            return id;
        }
        let id = TrieNodeId::from_slot(self.slots.len());
        self.slots.push(node);
        id
    }

    fn unlink(&mut self, parent: TrieNodeId, child: TrieNodeId) {
        let above = self.get_mut(parent);
        if above.plus == Some(child) {
            above.plus = None;
        } else if above.hash == Some(child) {
            above.hash = None;
        } else {
            assert!(above.literals > 0, "literal child count underflow");
            above.literals -= 1;
            let hash = self.hash(parent, self.get(child).level.as_bytes());
            let entry = self.links.find_entry(ChildEntry::table_hash(hash), |link| link.child == child);
            assert!(entry.is_ok(), "a literal node must be in the child table");
            if let Ok(entry) = entry {
                entry.remove();
            }
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "a truncated hash is still a valid hash")]
    fn hash(&self, parent: TrieNodeId, level: &[u8]) -> u32 {
        let mut hasher = self.seed.build_hasher();
        hasher.write_u32(parent.0.get());
        hasher.write(level);
        hasher.finish() as u32
    }
}

/// Splits a string at the first `/` into the first level and the rest.
pub(super) fn split_level(text: &str) -> (&str, Option<&str>) {
    match memchr::memchr(b'/', text.as_bytes()) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    }
}
