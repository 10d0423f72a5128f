//! A bounded map of recent entries, keyed by hash and kept in two generations.

use foldhash::fast::FixedState;
use hashbrown::HashMap;

/// A map that keeps at least the last `entries_max` entries from the last `age_ms_max` milliseconds, and at most twice
/// as many for twice as long.
#[derive(Debug)]
pub struct RecentMap<V> {
    young: HashMap<u64, V, FixedState>,
    old: HashMap<u64, V, FixedState>,
    entries_max: usize,
    age_ms_max: u64,
    /// When the young generation started.
    begun_ms: u64,
}

impl<V> RecentMap<V> {
    /// Creates an empty map.
    #[must_use]
    pub fn new(entries_max: usize, age_ms_max: u64) -> Self {
        Self { young: HashMap::default(), old: HashMap::default(), entries_max, age_ms_max, begun_ms: 0 }
    }

    /// Returns the entry for a key.
    pub fn get(&mut self, now_ms: u64, key: u64) -> Option<&mut V> {
        self.age(now_ms);
        self.young.get_mut(&key).or_else(|| self.old.get_mut(&key))
    }

    /// Returns the entry for a key and marks it as new, inserting `default` if it is missing.
    pub fn renew(&mut self, now_ms: u64, key: u64, default: V) -> &mut V {
        self.age(now_ms);
        if self.young.len() >= self.entries_max {
            self.rotate(now_ms);
        }
        self.young.entry(key).or_insert_with(|| self.old.remove(&key).unwrap_or(default))
    }

    fn age(&mut self, now_ms: u64) {
        let generations = now_ms.saturating_sub(self.begun_ms) / self.age_ms_max;
        (0..generations.min(2)).for_each(|_| self.rotate(now_ms));
    }

    fn rotate(&mut self, now_ms: u64) {
        self.old = std::mem::take(&mut self.young);
        self.begun_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_live_one_to_two_generations() {
        let mut recent = RecentMap::new(10, 1_000);
        (0..25).for_each(|key| *recent.renew(0, key, 0) += 1);
        let known = (0..25).filter(|key| recent.get(0, *key).is_some());
        assert_eq!(known.collect::<Vec<_>>(), (10..25).collect::<Vec<_>>());
        assert_eq!(*recent.renew(999, 10, 0), 1);
        assert!(recent.get(1_500, 10).is_some() && recent.get(1_500, 11).is_none());
        assert!(recent.get(2_500, 10).is_none());
    }
}
