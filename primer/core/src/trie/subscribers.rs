//! A filter's subscribers: direct ones and share groups.
//!
//! Most filters have a single direct subscriber, which is stored inline in the node. A map is allocated when a second
//! one is added, and freed when only one is left. Subscribers are kept in insertion order, except that a removal moves
//! the last one into the gap, so the order is deterministic. Delivery is decided elsewhere: a [`ShareGroup`] only
//! provides its members and a round-robin cursor.

use core::hash::Hash;
use core::sync::atomic::{AtomicUsize, Ordering};

use foldhash::fast::RandomState;
use indexmap::IndexMap;

/// A dense map with constant-time removal.
pub type KeyMap<K, V> = IndexMap<K, V, RandomState>;

type GroupMap<K, V> = IndexMap<Box<str>, ShareGroup<K, V>, RandomState>;

/// Maps below this capacity are not shrunk, because it would cost more than it saves.
const SHRINK_CAPACITY_MIN: usize = 32;

/// The subscribers to one filter.
#[derive(Debug)]
pub struct Subscribers<K, V> {
    direct: SubscriberStorage<K, V>,
    groups: Option<Box<GroupMap<K, V>>>,
}

#[derive(Debug)]
enum SubscriberStorage<K, V> {
    None,
    One(K, V),
    /// Two or more.
    Many(Box<KeyMap<K, V>>),
}

impl<K, V> Default for Subscribers<K, V> {
    fn default() -> Self {
        Self { direct: SubscriberStorage::None, groups: None }
    }
}

impl<K: Copy + Eq + Hash, V> Subscribers<K, V> {
    pub(super) fn insert(&mut self, share: Option<&str>, key: K, value: V) -> Option<V> {
        let Some(share) = share else {
            return self.insert_direct(key, value);
        };
        let groups = self.groups.get_or_insert_default();
        if let Some(group) = groups.get_mut(share) {
            return group.members.insert(key, value);
        }
        let mut group = ShareGroup { members: KeyMap::default(), cursor: AtomicUsize::new(0) };
        group.members.insert(key, value);
        groups.insert(share.into(), group);
        None
    }

    pub(super) fn remove(&mut self, share: Option<&str>, key: K) -> Option<V> {
        let Some(share) = share else {
            return self.remove_direct(key);
        };
        let groups = self.groups.as_mut()?;
        let group = groups.get_mut(share)?;
        let removed = group.members.swap_remove(&key)?;
        if group.members.is_empty() {
            groups.swap_remove(share);
            if groups.is_empty() {
                self.groups = None;
            }
        } else {
            shrink(&mut group.members);
        }
        Some(removed)
    }

    pub(super) fn get(&self, share: Option<&str>, key: K) -> Option<&V> {
        if let Some(share) = share {
            return self.groups.as_ref()?.get(share)?.members.get(&key);
        }
        match &self.direct {
            SubscriberStorage::None => None,
            SubscriberStorage::One(only, value) => (*only == key).then_some(value),
            SubscriberStorage::Many(map) => map.get(&key),
        }
    }

    /// Returns an iterator over the direct subscribers.
    #[must_use]
    pub fn direct(&self) -> DirectSubscribers<'_, K, V> {
        DirectSubscribers(match &self.direct {
            SubscriberStorage::None => SubscriberIter::One(None),
            SubscriberStorage::One(key, value) => SubscriberIter::One(Some((*key, value))),
            SubscriberStorage::Many(map) => SubscriberIter::Many(map.iter()),
        })
    }

    /// Returns the number of direct subscribers.
    #[must_use]
    pub fn direct_len(&self) -> usize {
        match &self.direct {
            SubscriberStorage::None => 0,
            SubscriberStorage::One(..) => 1,
            SubscriberStorage::Many(map) => map.len(),
        }
    }

    /// Returns the number of direct subscribers and share groups.
    #[must_use]
    pub fn destinations(&self) -> usize {
        self.direct_len() + self.groups.as_ref().map_or(0, |groups| groups.len())
    }

    /// Returns the share groups with their names. No group is empty.
    pub fn groups(&self) -> impl Iterator<Item = (&str, &ShareGroup<K, V>)> {
        self.groups.iter().flat_map(|groups| groups.iter()).map(|(name, group)| (&**name, group))
    }

    /// Returns the share group with this name.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&ShareGroup<K, V>> {
        self.groups.as_ref()?.get(name)
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(self.direct, SubscriberStorage::None) && self.groups.is_none()
    }

    fn insert_direct(&mut self, key: K, value: V) -> Option<V> {
        match core::mem::replace(&mut self.direct, SubscriberStorage::None) {
            SubscriberStorage::None => {
                self.direct = SubscriberStorage::One(key, value);
                None
            }
            SubscriberStorage::One(only, old) if only == key => {
                self.direct = SubscriberStorage::One(key, value);
                Some(old)
            }
            SubscriberStorage::One(only, old) => {
                let mut map = KeyMap::default();
                map.insert(only, old);
                map.insert(key, value);
                self.direct = SubscriberStorage::Many(Box::new(map));
                None
            }
            SubscriberStorage::Many(mut map) => {
                let replaced = map.insert(key, value);
                self.direct = SubscriberStorage::Many(map);
                replaced
            }
        }
    }

    fn remove_direct(&mut self, key: K) -> Option<V> {
        match core::mem::replace(&mut self.direct, SubscriberStorage::None) {
            SubscriberStorage::One(only, value) if only == key => Some(value),
            SubscriberStorage::Many(mut map) => {
                assert!(map.len() > 1, "the map must hold more than one subscriber");
                let removed = map.swap_remove(&key);
                if map.len() == 1
                    && let Some((only, value)) = map.pop()
                {
                    self.direct = SubscriberStorage::One(only, value);
                } else {
                    shrink(&mut map);
                    self.direct = SubscriberStorage::Many(map);
                }
                removed
            }
            other => {
                self.direct = other;
                None
            }
        }
    }
}

/// Shrinks a map that is much smaller than its capacity. The cost is amortized over the removals since it last grew.
fn shrink<K: Copy + Eq + Hash, V>(map: &mut KeyMap<K, V>) {
    if map.capacity() >= SHRINK_CAPACITY_MIN && map.len() < map.capacity() / 4 {
        map.shrink_to(map.len() * 2);
    }
}

/// The members of a share group. Each message goes to exactly one of them.
#[derive(Debug)]
pub struct ShareGroup<K, V> {
    members: KeyMap<K, V>,
    cursor: AtomicUsize,
}

impl<K: Copy + Eq + Hash, V> ShareGroup<K, V> {
    /// Returns the members, which can be accessed by index.
    #[must_use]
    pub fn members(&self) -> &KeyMap<K, V> {
        &self.members
    }

    /// Returns the index of the member whose turn is next, which is always in bounds. Advances the cursor by `turns`,
    /// so that the next call starts after them.
    #[must_use]
    pub fn next_start(&self, turns: usize) -> usize {
        // A group in a trie is never empty, but `max` rules out a panic regardless.
        self.cursor.fetch_add(turns, Ordering::Relaxed) % self.members.len().max(1)
    }
}

/// Iterator over direct subscribers; see [`Subscribers::direct`].
#[derive(Debug)]
pub struct DirectSubscribers<'s, K, V>(SubscriberIter<'s, K, V>);

#[derive(Debug)]
enum SubscriberIter<'s, K, V> {
    One(Option<(K, &'s V)>),
    Many(indexmap::map::Iter<'s, K, V>),
}

impl<'s, K: Copy, V> Iterator for DirectSubscribers<'s, K, V> {
    type Item = (K, &'s V);

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            SubscriberIter::One(subscriber) => subscriber.take(),
            SubscriberIter::Many(many) => many.next().map(|(key, value)| (*key, value)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.0 {
            SubscriberIter::One(subscriber) => subscriber.iter().size_hint(),
            SubscriberIter::Many(many) => many.size_hint(),
        }
    }
}

impl<K: Copy, V> ExactSizeIterator for DirectSubscribers<'_, K, V> {}
