//! An ordered map for values that mostly increase with their keys.
//!
//! In a replicated queue, each writer's messages have ascending positions and ascending IDs, even when interleaved with
//! other writers' messages. Two bitmaps are therefore enough to describe them: the nth position maps to the nth ID.

use std::{collections::BTreeMap, ops::RangeInclusive};

use crate::{Bitmap, Numbered};

/// A map that uses only a few bits per key, as long as the values in each scope increase with their keys.
#[derive(Debug, Clone)]
pub struct RunMap<K, V> {
    /// Lanes, keyed by their first key. Their ranges may overlap.
    lanes: BTreeMap<K, RunLane<V>>,
    len: usize,
    heap_bytes: usize,
}

/// A set of keys whose values increase with them. Both bitmaps have the same number of members, at least 1, and neither
/// is wider than [`Bitmap::WIDTH_MAX`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunLane<V> {
    keys: Bitmap,
    /// Any value in the scope of `values`.
    scope: V,
    values: Bitmap,
}

/// A run of consecutive keys that map to consecutive values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRun<V> {
    /// Value of the first key.
    pub first_value: V,
    /// Number of keys, at least 1.
    pub len: u64,
}

impl<V: Numbered> KeyRun<V> {
    /// Returns the value of the last key.
    #[must_use]
    pub fn last_value(self) -> V {
        forward(self.first_value, self.len - 1)
    }
}

impl<V: Numbered> RunLane<V> {
    /// Creates a lane whose values are in the scope of `scope`. Returns `None` if the bitmaps are incompatible.
    #[must_use]
    pub fn new(keys: Bitmap, scope: V, values: Bitmap) -> Option<Self> {
        let is_narrow = |bitmap: &Bitmap| bitmap.last() - bitmap.first() < Bitmap::WIDTH_MAX;
        let is_valid = !keys.is_empty() && keys.len() == values.len() && is_narrow(&keys) && is_narrow(&values);
        is_valid.then_some(Self { keys, scope, values })
    }

    /// Returns the keys' numbers.
    #[must_use]
    pub const fn keys(&self) -> &Bitmap {
        &self.keys
    }

    /// Returns the values' numbers.
    #[must_use]
    pub const fn values(&self) -> &Bitmap {
        &self.values
    }

    /// Returns the lowest value. All values share its scope.
    #[must_use]
    pub fn first_value(&self) -> V {
        self.scope.with(self.values.first())
    }

    /// Returns the entries whose keys are in `keys`, or `None` if there are none.
    #[must_use]
    pub fn with_keys(&self, keys: &Bitmap) -> Option<Self> {
        let keys = self.keys.intersection(keys);
        (!keys.is_empty()).then(|| Self { values: self.values.project(&self.keys, &keys), keys, scope: self.scope })
    }

    /// Returns a copy of the lane with its values moved to the scope of `scope`.
    #[must_use]
    pub fn with_scope<S>(&self, scope: S) -> RunLane<S> {
        RunLane { keys: self.keys.clone(), scope, values: self.values.clone() }
    }

    /// Returns the inverse lane, which maps the values to the keys. The keys are placed in the scope of `scope`.
    #[must_use]
    pub fn inverse<K>(&self, scope: K) -> RunLane<K> {
        RunLane { keys: self.values.clone(), scope, values: self.keys.clone() }
    }

    /// Returns the entries whose keys are not in `keys`, or `None` if there are none.
    fn without(&self, keys: &Bitmap) -> Option<Self> {
        let mut rest = self.keys.clone();
        rest.subtract(keys);
        self.with_keys(&rest)
    }

    /// Returns the run that starts at `key`, which must be in the lane.
    fn run_at(&self, key: u64) -> KeyRun<V> {
        let value = self.values.nth(self.keys.rank(key)).expect("each key has a value");
        KeyRun {
            first_value: self.scope.with(value),
            len: self.keys.run_len_from(key).min(self.values.run_len_from(value)),
        }
    }

    /// Returns how many entries can be appended, starting at `key` and `value`.
    fn capacity_for(&self, key: u64, value: V) -> u64 {
        let is_later = self.keys.last() < key && self.values.last() < value.number();
        if !is_later || !self.scope.shares_scope(value) {
            return 0;
        }
        Bitmap::WIDTH_MAX.saturating_sub((key - self.keys.first()).max(value.number() - self.values.first()))
    }

    fn heap_bytes(&self) -> usize {
        self.keys.heap_bytes() + self.values.heap_bytes()
    }
}

impl<K, V> Default for RunMap<K, V> {
    fn default() -> Self {
        Self { lanes: BTreeMap::new(), len: 0, heap_bytes: 0 }
    }
}

impl<K: Numbered, V: Numbered> RunMap<K, V> {
    /// Inserts a key that is not already in the map.
    pub fn insert(&mut self, key: K, value: V) {
        self.insert_run(key, value, 1);
    }

    /// Inserts `len` consecutive keys with consecutive values. The keys must not already be in the map.
    ///
    /// # Panics
    /// May panic if one of the keys is already in the map.
    pub fn insert_run(&mut self, first_key: K, first_value: V, len: u64) {
        let mut done = 0;
        while done < len {
            let (key, value) = (forward(first_key, done), forward(first_value, done));
            let capacity = |lane: &RunLane<V>| lane.capacity_for(key.number(), value).min(len - done);
            let mut near = self.lanes.range_mut(window_before(key)).rev().map(|(_, lane)| lane);
            if let Some(lane) = near.find(|lane| capacity(lane) > 0) {
                let count = capacity(lane);
                self.heap_bytes -= lane.heap_bytes();
                lane.keys.add(&Bitmap::run(key.number(), count));
                lane.values.add(&Bitmap::run(value.number(), count));
                self.heap_bytes += lane.heap_bytes();
                done += count;
            } else {
                let count = Bitmap::WIDTH_MAX.min(len - done);
                let (keys, values) = (Bitmap::run(key.number(), count), Bitmap::run(value.number(), count));
                let replaced = self.lanes.insert(key, RunLane { keys, scope: value, values });
                assert!(replaced.is_none(), "a key must have only one value");
                done += count;
            }
        }
        self.len += len as usize;
    }

    /// Inserts a lane's entries, with keys in the scope of `scope`. Existing keys keep their values.
    pub fn insert_lane(&mut self, scope: K, lane: &RunLane<V>) {
        let new = self.near(scope, &lane.keys).try_fold(lane.clone(), |new, (_, known)| new.without(&known.keys));
        new.into_iter().for_each(|new| self.put_lane(scope, new));
    }

    /// Removes a key and returns its value.
    pub fn remove(&mut self, key: K) -> Option<V> {
        let mut lane = self.take_lane(*self.lane_containing(key)?.0);
        let value = lane.run_at(key.number()).first_value;
        lane.keys.subtract(&Bitmap::run(key.number(), 1));
        lane.values.subtract(&Bitmap::run(value.number(), 1));
        if !lane.keys.is_empty() {
            self.put_lane(key, lane);
        }
        Some(value)
    }

    /// Removes and returns the entries whose keys are in `keys`, within the scope of `scope`.
    pub fn remove_all(&mut self, scope: K, keys: &Bitmap) -> Vec<RunLane<V>> {
        let select = |(first, lane): (&K, &RunLane<V>)| Some((*first, lane.with_keys(keys)?));
        let (firsts, removed): (Vec<K>, Vec<RunLane<V>>) = self.near(scope, keys).filter_map(select).unzip();
        for first in firsts {
            self.take_lane(first).without(keys).into_iter().for_each(|rest| self.put_lane(scope, rest));
        }
        removed
    }

    /// Returns the entries whose keys are in `keys`, within the scope of `scope`.
    pub fn select(&self, scope: K, keys: &Bitmap) -> impl Iterator<Item = RunLane<V>> {
        self.near(scope, keys).filter_map(|(_, lane)| lane.with_keys(keys))
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: K) -> Option<V> {
        self.lane_containing(key).map(|(_, lane)| lane.run_at(key.number()).first_value)
    }

    /// Returns true if the map has no keys.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of keys.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Estimates the heap memory used, in bytes. Assumes half-full B-tree nodes, as results from appending.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes + 2 * self.lanes.len() * size_of::<(K, RunLane<V>)>()
    }

    /// Returns the runs within a range in ascending order, each with its first key. Adjacent runs are not necessarily
    /// merged.
    pub fn runs(&self, within: RangeInclusive<K>) -> impl Iterator<Item = (K, KeyRun<V>)> {
        let (first, last) = within.into_inner();
        self.runs_from(first).take_while(move |(key, _)| *key <= last).map(move |(key, run)| {
            let len_max =
                if key.shares_scope(last) { (last.number() - key.number()).saturating_add(1) } else { run.len };
            (key, KeyRun { len: run.len.min(len_max), ..run })
        })
    }

    /// Returns the entries starting at `first`, in ascending order.
    pub fn iter_from(&self, first: K) -> impl Iterator<Item = (K, V)> {
        let entries = |(key, run): (K, KeyRun<V>)| {
            (0..run.len).map(move |steps| (forward(key, steps), forward(run.first_value, steps)))
        };
        self.runs_from(first).flat_map(entries)
    }

    /// Returns all lanes, each with its first key. Together they cover every entry.
    pub fn lanes(&self) -> impl Iterator<Item = (K, &RunLane<V>)> {
        self.lanes.iter().map(|(first, lane)| (*first, lane))
    }

    fn runs_from(&self, first: K) -> impl Iterator<Item = (K, KeyRun<V>)> {
        let run_at = |(first_key, key): (K, K)| (key, self.lanes[&first_key].run_at(key.number()));
        // Lazy, unlike `successors`, because most callers take only the first run.
        let mut last: Option<K> = None;
        std::iter::from_fn(move || {
            let next = match last {
                None => self.next_key(first),
                Some(last) if last.number() < u64::MAX => self.next_key(forward(last, 1)),
                Some(last) => self.lanes.range(last..).map(|(key, _)| (*key, *key)).find(|(key, _)| *key > last),
            };
            let (key, run) = run_at(next?);
            last = Some(forward(key, run.len - 1));
            Some((key, run))
        })
    }

    /// Returns the lowest key at or after `from`, as a pair of its lane's first key and the key itself.
    fn next_key(&self, from: K) -> Option<(K, K)> {
        let in_lane =
            |(first, lane): (&K, &RunLane<V>)| Some((*first, from.with(lane.keys.first_from(from.number())?)));
        let begun = self.lanes.range(window_before(from)).filter_map(in_lane);
        let later = self.lanes.range(from..).next().map(|(first, _)| (*first, *first));
        begun.chain(later).min_by_key(|(_, key)| *key)
    }

    fn lane_containing(&self, key: K) -> Option<(&K, &RunLane<V>)> {
        self.lanes.range(window_before(key)).rfind(|(_, lane)| lane.keys.contains(key.number()))
    }

    /// Returns the lanes that may contain any of the keys.
    fn near(&self, scope: K, keys: &Bitmap) -> impl Iterator<Item = (&K, &RunLane<V>)> {
        self.lanes.range(*window_before(scope.with(keys.first())).start()..=scope.with(keys.last()))
    }

    fn take_lane(&mut self, first_key: K) -> RunLane<V> {
        let lane = self.lanes.remove(&first_key).expect("the lane was just found");
        self.len -= lane.keys.len() as usize;
        self.heap_bytes -= lane.heap_bytes();
        lane
    }

    fn put_lane(&mut self, scope: K, lane: RunLane<V>) {
        self.len += lane.keys.len() as usize;
        self.heap_bytes += lane.heap_bytes();
        self.lanes.insert(scope.with(lane.keys.first()), lane);
    }
}

fn forward<T: Numbered>(value: T, steps: u64) -> T {
    value.with(value.number() + steps)
}

/// Returns the range of first keys for lanes that could contain `key`.
fn window_before<K: Numbered>(key: K) -> RangeInclusive<K> {
    key.with(key.number().saturating_sub(Bitmap::WIDTH_MAX - 1))..=key
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// A peer can send any number, so the keys go up to the type's maximum.
        #[test]
        fn run_map_matches_plain_map(
            changes in prop::collection::vec((0..2_u64, 0..24_u64, 0..2_u64, prop::sample::select(vec![0, 1, 5_000]), 0..4_u64), 0..200),
        ) {
            let mut map = RunMap::default();
            let mut model = BTreeMap::new();
            for (key_scope, place, value_scope, shift, len) in changes {
                let key = (key_scope, u64::MAX - 23 + place);
                let len = len.min(24 - place);
                prop_assert_eq!(map.get(key), model.get(&key).copied());
                prop_assert!(map.iter_from(key).eq(model.clone().split_off(&key)));
                prop_assert_eq!(map.remove(key), model.remove(&key));
                map.remove_all(key, &Bitmap::run(key.1, len));
                (0..len).for_each(|steps| _ = model.remove(&forward(key, steps)));
                if len != 2 {
                    map.insert_run(key, (value_scope, place + shift), len);
                    model.extend((0..len).map(|steps| (forward(key, steps), (value_scope, place + shift + steps))));
                }
                prop_assert!(map.iter_from((0, 0)).eq(model.clone()));
                prop_assert_eq!(map.len(), model.len());
            }
        }
    }

    proptest! {
        #[test]
        fn moving_lanes_between_maps_preserves_entries(
            writers in prop::collection::vec(0..3_u64, 1..300),
            selected in prop::collection::btree_set(0..300_u64, 0..200),
        ) {
            let mut map = RunMap::default();
            let mut model = BTreeMap::new();
            for (position, writer) in (0..).zip(writers) {
                map.insert(position, (writer, 2 * position));
                model.insert(position, (writer, 2 * position));
            }
            let mut keys = Bitmap::default();
            selected.iter().for_each(|key| keys.add(&Bitmap::run(*key, 1)));
            let mut moved = RunMap::default();
            for lane in map.remove_all(0, &keys) {
                moved.insert_lane(0, &lane);
                moved.insert_lane(0, &lane);
            }
            let (expected, rest): (Vec<_>, Vec<_>) = model.into_iter().partition(|(key, _)| selected.contains(key));
            prop_assert_eq!((moved.len(), map.len()), (expected.len(), rest.len()));
            prop_assert!(moved.iter_from(0).eq(expected) && map.iter_from(0).eq(rest));
        }
    }

    #[test]
    fn interleaved_writers_use_under_one_byte_per_message() {
        const COUNT: u64 = 50_000;
        let mut ids = RunMap::default();
        let mut positions = RunMap::default();
        for position in 0..COUNT {
            ids.insert(position, (position % 2, position / 2));
            positions.insert((position % 2, position / 2), position);
        }
        assert!(ids.heap_bytes() + positions.heap_bytes() < COUNT as usize);
        ids.remove_all(0, &Bitmap::ALL);
        assert_eq!((ids.len(), ids.heap_bytes()), (0, 0));
    }
}
