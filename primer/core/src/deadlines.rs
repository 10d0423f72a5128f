//! A set of deadlines, ordered by time.
//!
//! Times are milliseconds on the caller's clock; this module never reads a clock. Equal deadlines are kept in insertion
//! order, so that a run can be replayed. There are no callbacks: the owner polls for deadlines that have passed.

#[cfg(test)]
mod tests;

use core::hash::Hash;
use std::collections::BTreeMap;

use foldhash::fast::RandomState;
use hashbrown::HashMap;

/// A set of keys with one deadline each. Every operation is O(log n).
#[derive(Debug, Clone)]
pub struct Deadlines<K> {
    order: BTreeMap<ScheduledDeadline, K>,
    places: HashMap<K, ScheduledDeadline, RandomState>,
    sequence: u64,
}

/// A deadline, with a sequence number to break ties.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ScheduledDeadline {
    at_ms: u64,
    sequence: u64,
}

impl<K: Clone + Eq + Hash> Default for Deadlines<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Clone + Eq + Hash> Deadlines<K> {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self { order: BTreeMap::new(), places: HashMap::default(), sequence: 0 }
    }

    /// Sets the deadline for `key`, replacing any existing one. The key is ordered after others with the same deadline.
    pub fn insert(&mut self, at_ms: u64, key: K) {
        let place = ScheduledDeadline { at_ms, sequence: self.sequence };
        self.sequence += 1;
        if let Some(old) = self.places.insert(key.clone(), place) {
            self.order.remove(&old);
        }
        self.order.insert(place, key);
        assert_eq!(self.order.len(), self.places.len(), "each key must have exactly one deadline");
    }

    /// Removes the deadline for `key`. Returns true if there was one.
    pub fn cancel(&mut self, key: &K) -> bool {
        match self.places.remove(key) {
            Some(place) => self.order.remove(&place).is_some(),
            None => false,
        }
    }

    /// Removes and returns the key with the earliest deadline, if that is at or before `now_ms`.
    pub fn pop_due(&mut self, now_ms: u64) -> Option<K> {
        let first = self.order.first_entry()?;
        if first.key().at_ms > now_ms {
            return None;
        }
        let key = first.remove();
        self.places.remove(&key);
        Some(key)
    }

    /// Returns the earliest deadline, in milliseconds.
    #[must_use]
    pub fn next(&self) -> Option<u64> {
        self.order.first_key_value().map(|(place, _)| place.at_ms)
    }

    /// Returns the earliest deadline, in milliseconds, with its key.
    #[must_use]
    pub fn first(&self) -> Option<(u64, &K)> {
        self.order.first_key_value().map(|(place, key)| (place.at_ms, key))
    }

    /// Returns the deadline for `key`, in milliseconds.
    #[must_use]
    pub fn get(&self, key: &K) -> Option<u64> {
        self.places.get(key).map(|place| place.at_ms)
    }

    /// Returns the number of deadlines.
    #[must_use]
    pub fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns true if there are no deadlines.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}
