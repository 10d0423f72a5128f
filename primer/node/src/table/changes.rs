//! Changes of a table that a watcher has not read yet.

use std::{collections::BTreeMap, task::Waker};

/// Keys that have changed. However slow the watcher is, these are at most its own keys and those of the table.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    prefix: Box<str>,
    /// The keys, each with true if the watcher has last read a value for it.
    keys: BTreeMap<Box<str>, bool>,
    /// Key that the watcher has read last. The next one follows it, so that a busy key holds up no other.
    last: Box<str>,
    waker: Option<Waker>,
}

impl Unread {
    pub(crate) fn of_prefix(prefix: &str) -> Self {
        Self { prefix: prefix.into(), ..Self::default() }
    }

    /// Records the change of a key, which `had_value` before and `has_value` now.
    pub(crate) fn note(&mut self, key: &str, had_value: bool, has_value: bool) {
        if !key.starts_with(&*self.prefix) {
            return;
        }
        let is_known = *self.keys.entry(key.into()).or_insert(had_value);
        if is_known || has_value {
            self.waker.take().into_iter().for_each(Waker::wake);
        } else {
            self.keys.remove(key);
        }
    }

    /// Returns the next key. Without one, wakes `waker` at the next change.
    pub(crate) fn take(&mut self, waker: &Waker) -> Option<Box<str>> {
        let after_last = (std::ops::Bound::Excluded(&*self.last), std::ops::Bound::Unbounded);
        let next = self.keys.range::<str, _>(after_last).chain(&self.keys).next();
        let Some((key, _)) = next else {
            self.waker = Some(waker.clone());
            return None;
        };
        self.last.clone_from(key);
        self.keys.remove_entry(&self.last).map(|(key, _)| key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_came_and_went_is_not_kept() {
        let mut unread = Unread::of_prefix("a");
        unread.note("a1", false, true);
        unread.note("a1", true, false);
        unread.note("a2", true, false);
        unread.note("b", false, true);
        assert!(std::iter::from_fn(|| unread.take(Waker::noop())).eq(["a2".into()]));
    }
}
