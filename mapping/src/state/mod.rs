//! A rule's state, which persists between calls: a bounded map from keys to CBOR values.
//!
//! This module does not write to disk. The caller collects the changes after each call, commits them with the other
//! results, and reverts them if the commit fails. An empty state uses no memory.
//!
//! Publishers often control the keys through their topics. Each entry is therefore charged to the user whose message
//! last changed it, and one user may take four fifths of the space that others leave free. Restored entries are not
//! charged to anyone.
//!
//! Entries that cover a time window expire automatically, and are removed by later writes.

mod script;
pub(crate) mod sparkplug;
pub(crate) mod tumbling;
mod windows;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use primer::limits::TABLE_VALUE_BYTES_MAX;
use primer_core::shares::{Shares, TenantId};

pub(crate) use self::script::{StateHandle, module, shown};

/// Number of expired entries removed per write. This is more than one so that a burst of keys eventually drains.
const REMOVALS_PER_WRITE: usize = 2;

/// Key prefix for a topic's last message.
pub(crate) const HEARD: &str = "~heard/";

/// Number of fields in a topic's last message in store format 5, which did not record the node.
const HEARD_FIELDS_WITHOUT_NODE: u64 = 9;

/// Key for the rule's last recorded running time.
const RUNNING: &str = "~running";

/// One rule's key-value state.
#[derive(Debug, Clone)]
pub struct RuleState {
    entries: BTreeMap<Box<str>, StateEntry>,
    /// The previous entries for keys written since [`RuleState::begin`].
    before: BTreeMap<Box<str>, Option<StateEntry>>,
    /// The keys of expiring entries, ordered by expiry time in Unix milliseconds.
    by_end: BTreeSet<(u64, Box<str>)>,
    /// The time of the current call, or of an earlier one.
    now_unix_ms: u64,
    /// Total size of keys and values in bytes.
    bytes: usize,
    keys_max: usize,
    bytes_max: usize,
    /// The user that the current call is charged to.
    tenant: TenantId,
    key_shares: Shares,
    byte_shares: Shares,
}

#[derive(Debug, Clone)]
struct StateEntry {
    value: Arc<[u8]>,
    tenant: TenantId,
}

/// A change that a call made to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateChange {
    /// The key that changed.
    pub key: String,
    /// Value before the call, if any.
    pub before: Option<Vec<u8>>,
    /// Value after the call, if any.
    pub after: Option<Vec<u8>>,
}

/// Why a value was not stored. No live entry has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StateFull {
    /// Too many keys.
    #[error("state limit reached ({0} keys)")]
    Keys(usize),
    /// Too many bytes.
    #[error("state limit reached ({0} bytes)")]
    Bytes(usize),
    /// The publisher's user has used up its share of keys or bytes.
    #[error("per-user state limit reached (80% of the space not used by other users)")]
    Share,
    /// The value is too large for a table in the store.
    #[error("state value must be at most {TABLE_VALUE_BYTES_MAX} bytes, got {0}")]
    Value(usize),
}

impl RuleState {
    /// Creates an empty state, with limits on the number of keys and on the total size of keys and values in bytes.
    #[must_use]
    pub fn new(keys_max: usize, bytes_max: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            before: BTreeMap::new(),
            by_end: BTreeSet::new(),
            now_unix_ms: 0,
            bytes: 0,
            keys_max,
            bytes_max,
            tenant: TenantId::NOBODY,
            key_shares: Shares::new(),
            byte_shares: Shares::new(),
        }
    }

    /// Restores a stored value. Returns false, without storing the value, if it exceeds the limits.
    pub fn restore(&mut self, key: &str, value: &[u8]) -> bool {
        let fits = self.check_fits(key, value.len()).is_ok();
        if fits {
            self.store(key, Some(StateEntry { value: value.into(), tenant: TenantId::NOBODY }));
        }
        fits
    }

    /// Starts a call. Changes made from here on can be rolled back.
    pub fn begin(&mut self) {
        self.begin_for(None);
    }

    /// Starts a call for a message from `user`.
    pub(crate) fn begin_for(&mut self, user: Option<&str>) {
        self.before.clear();
        self.tenant = TenantId::for_user(user);
    }

    /// Rolls back all changes since [`RuleState::begin`].
    pub fn rollback(&mut self) {
        for (key, value) in std::mem::take(&mut self.before) {
            self.store(&key, value);
        }
    }

    /// Returns the changes since [`RuleState::begin`], ordered by key. These changes can no longer be rolled back.
    pub fn changes(&mut self) -> Vec<StateChange> {
        let mut changes = Vec::new();
        for (key, before) in std::mem::take(&mut self.before) {
            let before = before.as_ref().map(|entry| &*entry.value);
            let after = self.get(&key);
            if after != before {
                let before = before.map(<[u8]>::to_vec);
                let after = after.map(<[u8]>::to_vec);
                changes.push(StateChange { key: key.into(), before, after });
            }
        }
        changes
    }

    /// Reverts changes whose commit failed. They may come from several calls, but must be in their original order, and
    /// nothing may have changed since.
    pub fn revert(&mut self, changes: &[StateChange]) {
        self.before.clear();
        for change in changes.iter().rev() {
            let tenant = self.entries.get(&*change.key).map_or(TenantId::NOBODY, |entry| entry.tenant);
            self.store(&change.key, change.before.as_deref().map(|value| StateEntry { value: value.into(), tenant }));
        }
    }

    /// Removes all entries. This cannot be rolled back.
    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.keys_max, self.bytes_max);
    }

    /// Returns the number of keys, including those used by windows and other functions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the total size of keys and values in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the state is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the stored keys and values, ordered by key.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.entries.iter().map(|(key, entry)| (&**key, &*entry.value))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&[u8]> {
        self.entries.get(key).map(|entry| &*entry.value)
    }

    pub(crate) fn put(&mut self, key: &str, value: &[u8]) -> Result<(), StateFull> {
        for _ in 0..REMOVALS_PER_WRITE {
            self.remove_one_expired();
        }
        while let Err(full) = self.check_fits(key, value.len()).and_then(|()| self.check_share(key, value.len())) {
            if matches!(full, StateFull::Value(_)) || !self.remove_one_expired() {
                return Err(full);
            }
        }
        self.note(key);
        self.store(key, Some(StateEntry { value: value.into(), tenant: self.tenant }));
        Ok(())
    }

    /// Replaces an existing key's value if there is enough space. The entry stays charged to the same user.
    pub(crate) fn replace(&mut self, key: &str, value: &[u8]) {
        let Some(tenant) = self.entries.get(key).map(|entry| entry.tenant) else { return };
        if self.check_fits(key, value.len()).is_ok() {
            self.note(key);
            self.store(key, Some(StateEntry { value: value.into(), tenant }));
        }
    }

    /// Removes a key. Returns true if the key existed.
    pub(crate) fn remove(&mut self, key: &str) -> bool {
        let there = self.entries.contains_key(key);
        if there {
            self.note(key);
            self.store(key, None);
        }
        there
    }

    /// Returns the keys with this prefix and their values.
    pub(crate) fn entries_with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        self.entries
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(prefix))
            .map(|(key, entry)| (&**key, &*entry.value))
    }

    /// Removes the entry that expired first. Returns false if none has expired.
    fn remove_one_expired(&mut self) -> bool {
        let ended = self.by_end.first().filter(|(end_unix_ms, _)| *end_unix_ms <= self.now_unix_ms).cloned();
        ended.is_some_and(|(_, key)| self.remove(&key))
    }

    fn check_fits(&self, key: &str, value_bytes: usize) -> Result<(), StateFull> {
        let replaced = self.get(key).map(|value| key.len() + value.len());
        if replaced.is_none() && self.entries.len() >= self.keys_max {
            return Err(StateFull::Keys(self.keys_max));
        }
        if self.bytes - replaced.unwrap_or(0) + key.len() + value_bytes > self.bytes_max {
            return Err(StateFull::Bytes(self.bytes_max));
        }
        if value_bytes > TABLE_VALUE_BYTES_MAX {
            return Err(StateFull::Value(value_bytes));
        }
        Ok(())
    }

    /// Checks that the call's user may add a key or grow a value.
    fn check_share(&self, key: &str, value_bytes: usize) -> Result<(), StateFull> {
        let present = self.get(key);
        let lacks_keys =
            present.is_none() && self.key_shares.is_exceeded(self.tenant, self.keys_max.saturating_sub(self.len()));
        let grows = present.is_none_or(|value| value.len() < value_bytes);
        let lacks_bytes = grows && self.byte_shares.is_exceeded(self.tenant, self.bytes_max.saturating_sub(self.bytes));
        if lacks_keys || lacks_bytes { Err(StateFull::Share) } else { Ok(()) }
    }

    fn note(&mut self, key: &str) {
        if !self.before.contains_key(key) {
            self.before.insert(key.into(), self.entries.get(key).cloned());
        }
    }

    fn store(&mut self, key: &str, entry: Option<StateEntry>) {
        if let Some(end) = self.get(key).and_then(|value| script::end_of(key, value)) {
            self.by_end.remove(&(end, key.into()));
        }
        if let Some(StateEntry { value, tenant }) = &entry {
            self.by_end.extend(script::end_of(key, value).map(|end| (end, key.into())));
            self.bytes += key.len() + value.len();
            self.key_shares.add(*tenant, 1);
            self.byte_shares.add(*tenant, key.len() + value.len());
        }
        let replaced = match (entry, self.entries.get_mut(key)) {
            (Some(entry), Some(present)) => Some(std::mem::replace(present, entry)),
            (Some(entry), None) => self.entries.insert(key.into(), entry),
            (None, _) => self.entries.remove(key),
        };
        if let Some(StateEntry { value, tenant }) = replaced {
            self.bytes -= key.len() + value.len();
            self.key_shares.remove(tenant, 1);
            self.byte_shares.remove(tenant, key.len() + value.len());
        }
    }
}

/// Tracks a silence rule's running time.
impl RuleState {
    /// Returns the rule's last known running time in milliseconds.
    #[must_use]
    pub fn running_ms(&self) -> u64 {
        let noted = self.get(RUNNING).and_then(|kept| minicbor::decode(kept).ok()).unwrap_or(0);
        heard(self).map(|heard| heard.running_ms).fold(noted, u64::max)
    }

    /// Records the rule's running time, so that silences resume from there after a restart.
    pub fn record_running_time(&mut self, running_ms: u64) -> Vec<StateChange> {
        self.begin();
        let noted = minicbor::to_vec(running_ms).is_ok_and(|value| self.put(RUNNING, &value).is_ok());
        if noted { self.changes() } else { Vec::new() }
    }
}

/// When and where a topic's last message arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastHeard<'s> {
    pub(crate) topic: &'s str,
    pub(crate) running_ms: u64,
    /// See [`MessageOrigin::node`](crate::MessageOrigin::node).
    pub(crate) node: Option<u64>,
    pub(crate) published_unix_ms: u64,
}

/// Returns the topics that have not been reported as silent.
pub(crate) fn heard(state: &RuleState) -> impl Iterator<Item = LastHeard<'_>> {
    state.entries_with_prefix(HEARD).filter_map(|(key, value)| {
        let mut decoder = minicbor::Decoder::new(value);
        let has_node = decoder.array().ok()? != Some(HEARD_FIELDS_WITHOUT_NODE);
        Some(LastHeard {
            topic: key.strip_prefix(HEARD)?,
            running_ms: decoder.u64().ok()?,
            node: if has_node { decoder.decode().ok()? } else { None },
            published_unix_ms: decoder.u64().ok()?,
        })
    })
}

#[cfg(test)]
mod tests;
