//! Ordered map that keeps consecutive keys with consecutive values as one *run* (run-length encoding).
//!
//! The messages that one node adds to a queue have consecutive positions and consecutive message IDs. A backlog
//! therefore needs one entry for each change of the publishing node, and not one for each message.

use std::{collections::BTreeMap, ops::RangeInclusive};

/// Key or value that has successors.
pub trait Consecutive: Copy + Ord {
    /// Returns the successor after this number of steps, which exists.
    #[must_use]
    fn forward(self, steps: u64) -> Self;

    /// Returns the number of steps to `later`; `None` if no number of steps leads there.
    fn steps_to(self, later: Self) -> Option<u64>;
}

impl Consecutive for u64 {
    fn forward(self, steps: u64) -> Self {
        self + steps
    }

    fn steps_to(self, later: Self) -> Option<u64> {
        later.checked_sub(self)
    }
}

/// Map whose memory grows with the number of runs.
#[derive(Debug, Default)]
pub struct RunMap<K, V> {
    /// Runs by their first keys. They do not overlap, and none is empty.
    runs: BTreeMap<K, Run<V>>,
    len: usize,
}

/// Values of consecutive keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run<V> {
    pub(crate) first_value: V,
    pub(crate) len: u64,
}

impl<V: Consecutive> Run<V> {
    pub(crate) fn last_value(self) -> V {
        self.first_value.forward(self.len - 1)
    }
}

impl<K: Consecutive, V: Consecutive> RunMap<K, V> {
    /// Adds a new key.
    ///
    /// # Panics
    /// Panics if the map has the key.
    pub fn insert(&mut self, key: K, value: V) {
        self.insert_run(key, value, 1);
    }

    /// Adds `len` new keys from `key` on, with the values from `value` on. `len` must not be 0.
    ///
    /// # Panics
    /// Panics if the map has the first key.
    pub fn insert_run(&mut self, key: K, value: V, len: u64) {
        self.len += len as usize;
        if let Some((steps, run)) = self.run_before_mut(key) {
            assert!(steps >= run.len, "a key has one value");
            if steps == run.len && run.first_value.steps_to(value) == Some(steps) {
                run.len += len;
                return;
            }
        }
        self.runs.insert(key, Run { first_value: value, len });
    }

    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        self.remove_run(key, 1)
    }

    /// Removes `len` keys of one run from `key` on, and returns the first value. Does nothing if the run lacks one.
    pub(crate) fn remove_run(&mut self, key: K, len: u64) -> Option<V> {
        let (steps, run) = self.run_before_mut(key).filter(|(steps, run)| len <= run.len.saturating_sub(*steps))?;
        let value = run.first_value.forward(steps);
        let behind = run.len - steps - len;
        run.len = steps;
        self.len -= len as usize;
        if steps == 0 {
            self.runs.remove(&key);
        }
        if behind > 0 {
            self.runs.insert(key.forward(len), Run { first_value: value.forward(len), len: behind });
        }
        Some(value)
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: K) -> Option<V> {
        self.rest_of_run(key).map(|rest| rest.first_value)
    }

    /// Returns true if the map has no keys.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the runs, or their parts, that are `within` a range, each with its first key, in ascending order.
    pub(crate) fn runs(&self, within: RangeInclusive<K>) -> impl Iterator<Item = (K, Run<V>)> {
        let (first, last) = within.into_inner();
        self.runs_from(first).take_while(move |(key, _)| *key <= last).map(move |(key, run)| {
            let len = key.steps_to(last).map_or(run.len, |steps| run.len.min(steps.saturating_add(1)));
            (key, Run { len, ..run })
        })
    }

    /// Returns the number of runs.
    pub(crate) fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Returns the keys from `first` on with their values, in ascending order.
    pub(crate) fn iter_from(&self, first: K) -> impl DoubleEndedIterator<Item = (K, V)> {
        let entries = |(key, run): (K, Run<V>)| {
            (0..run.len).map(move |steps| (key.forward(steps), run.first_value.forward(steps)))
        };
        self.runs_from(first).flat_map(entries)
    }

    /// Returns the number of keys.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    fn runs_from(&self, first: K) -> impl DoubleEndedIterator<Item = (K, Run<V>)> {
        let begun = self.rest_of_run(first).map(|rest| (first, rest));
        let later = self.runs.range(first..).map(|(key, run)| (*key, *run)).filter(move |(key, _)| *key > first);
        begun.into_iter().chain(later)
    }

    /// Returns the part of a run that begins with `key`.
    fn rest_of_run(&self, key: K) -> Option<Run<V>> {
        let (first, run) = self.runs.range(..=key).next_back()?;
        let steps = first.steps_to(key).filter(|steps| *steps < run.len)?;
        Some(Run { first_value: run.first_value.forward(steps), len: run.len - steps })
    }

    /// Returns the last run that begins at `key` or before, with the steps from its beginning to `key`.
    fn run_before_mut(&mut self, key: K) -> Option<(u64, &mut Run<V>)> {
        let (first, run) = self.runs.range_mut(..=key).next_back()?;
        Some((first.steps_to(key)?, run))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::session::MessageId;

    proptest! {
        #[test]
        fn runs_answer_like_a_plain_map(changes in prop::collection::vec((0..2u64, 0..12u64, 0..2u64), 0..200)) {
            let mut runs = RunMap::default();
            let mut plain = BTreeMap::new();
            for (writer, place, shift) in changes {
                // A peer can send any number, so the keys reach the end of the type.
                let key = MessageId { writer, number: u64::MAX - 11 + place };
                let removed = plain.remove(&key);
                prop_assert_eq!(runs.get(key), removed);
                prop_assert!(runs.iter_from(key).skip(removed.iter().len()).eq(plain.clone().split_off(&key)));
                prop_assert_eq!(runs.remove(key), removed);
                if removed.is_none() {
                    runs.insert(key, place + shift);
                    plain.insert(key, place + shift);
                }
                prop_assert!(runs.iter_from(MessageId::default()).eq(plain.clone()));
            }
        }
    }

    #[test]
    fn a_backlog_of_one_node_is_one_run() {
        let mut message_ids = RunMap::default();
        for position in 0..1_000 {
            message_ids.insert(position, MessageId { writer: 7, number: position + 1 });
            message_ids.remove(position.wrapping_sub(500));
        }
        assert_eq!((message_ids.len(), message_ids.runs.len()), (500, 1));
    }
}
