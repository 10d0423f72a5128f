//! Table changes that a watcher has not read yet.

use std::{collections::BTreeMap, task::Waker};

/// The set of changed keys. No matter how slow the watcher is, this is bounded by the keys it knows about plus those in
/// the table.
#[derive(Debug, Default)]
pub(crate) struct UnreadChanges {
    prefix: Box<str>,
    /// The changed keys, each with true if the watcher last saw a value for it.
    keys: BTreeMap<Box<str>, bool>,
    /// The last key that the watcher read. Reading resumes after it, so a busy key can't starve the others.
    last: Box<str>,
    waker: Option<Waker>,
}

impl UnreadChanges {
    pub(crate) fn with_prefix(prefix: &str) -> Self {
        Self { prefix: prefix.into(), ..Self::default() }
    }

    /// Records a change to a key, which `had_value` before and `has_value` now.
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

    /// Returns the next changed key. If there is none, registers `waker` for the next change.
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
    fn key_added_and_removed_before_read_is_skipped() {
        let mut unread = UnreadChanges::with_prefix("a");
        unread.note("a1", false, true);
        unread.note("a1", true, false);
        unread.note("a2", true, false);
        unread.note("b", false, true);
        assert!(std::iter::from_fn(|| unread.take(Waker::noop())).eq(["a2".into()]));
    }
}
