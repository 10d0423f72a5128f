//! The stored shadow (state, stamps and version), and merging of two copies.

use std::collections::BTreeMap;

use primer_core::time::ClusterTime;
use serde_json::{Map, Value, json};

use super::{
    json::reply,
    tree::{ShadowStamp, TwinRegister, difference},
};
use crate::limits::{SHADOW_DELETED_MS, SHADOW_STAMP_LEAD_MS_MAX, SHADOW_WRITERS_MAX};

/// A shadow, or the tombstone of a deleted shadow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShadowDocument {
    /// Holds the `desired` and `reported` sections. `assigned` is the stamp of the last delete, and `opened` that of
    /// the last update.
    pub(super) root: TwinRegister,
    /// Update counts per node, forming a grow-only counter whose sum is the version. Devices discard deltas with a
    /// version they have already seen, so merging concurrent updates must produce a higher version than either.
    pub(super) updates: BTreeMap<u64, u64>,
}

impl ShadowDocument {
    pub(super) fn missing() -> Self {
        Self { root: TwinRegister::default(), updates: BTreeMap::new() }
    }

    /// Applies an update's sections and returns the stamp of the write.
    pub(super) fn update(&mut self, sections: Option<&Map<String, Value>>, now: ShadowStamp) -> ShadowStamp {
        let stamp = self.next_stamp(now);
        self.root.opened = Some(stamp);
        for name in ["desired", "reported"] {
            if let Some(patch) = sections.map_or(Some(&Value::Null), |sections| sections.get(name)) {
                self.root.children.entry(name.to_owned()).or_default().write(patch, stamp);
            }
        }
        self.root.settle();
        let has_counter = self.updates.len() < SHADOW_WRITERS_MAX || self.updates.contains_key(&now.node);
        let shared = self.updates.keys().next().copied().filter(|_| !has_counter);
        let count = self.updates.entry(shared.unwrap_or(now.node)).or_default();
        *count = count.saturating_add(1);
        stamp
    }

    pub(super) fn delete(&mut self, now: ShadowStamp) {
        self.root.write(&Value::Null, self.next_stamp(now));
    }

    /// Merges two copies of a shadow. For each leaf, the write, removal or delete with the highest stamp wins.
    ///
    /// Merging is commutative and idempotent. It is also associative as long as no tombstone is dropped
    /// ([`crate::limits::SHADOW_TOMBSTONE_BYTES_MAX`]). The merged version is at least that of either copy. The merged
    /// state can exceed the size limit, in which case the shadow only accepts updates that don't make it larger.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut merged = self.clone();
        // A write is only erased by a higher stamp on its key or an ancestor, and that stamp stays in the tree, so it
        // doesn't matter when the erasure happens. Concurrent writes are ordered by cluster time.
        merged.root.join(&other.root);
        merged.root.settle();
        // Each node increments only its own counter, so taking the maximum counts each update once. Beyond
        // `SHADOW_WRITERS_MAX`, nodes share a counter and their concurrent updates may be counted as one.
        for (&node, &count) in &other.updates {
            let known = merged.updates.entry(node).or_default();
            *known = count.max(*known);
        }
        merged
    }

    /// Returns the version, which is the number of accepted updates, including those before a delete.
    pub fn version(&self) -> u64 {
        self.updates.values().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Returns true if this is the tombstone of a deleted shadow, which is invisible to clients.
    pub const fn is_deleted(&self) -> bool {
        self.root.opened.is_none()
    }

    /// Returns when the caller should remove a deleted shadow from the store, in Unix milliseconds. This is 48 hours
    /// after the delete, and the version then restarts. Returns `None` for a live shadow.
    pub fn expires_unix_ms(&self) -> Option<u64> {
        self.root.assigned.filter(|_| self.is_deleted()).map(|stamp| stamp.unix_ms.saturating_add(SHADOW_DELETED_MS))
    }

    /// Returns the state without metadata, as an object with `desired` and `reported`. Empty sections are omitted.
    pub fn state(&self) -> Value {
        let sections = self.root.children.iter().filter_map(|(name, section)| Some((name.clone(), section.value()?)));
        sections.filter(|(_, section)| section.as_object().is_some_and(|fields| !fields.is_empty())).collect()
    }

    /// Returns the payload for the `update/delta` topic, or `None` if `reported` matches `desired`.
    pub fn delta_message(&self, now_unix_ms: u64) -> Option<Vec<u8>> {
        self.delta(&self.state()).map(|delta| reply(delta, None, now_unix_ms))
    }

    /// Returns the delta document for `state`, the result of [`Self::state`].
    pub(super) fn delta(&self, state: &Value) -> Option<Value> {
        let delta = difference(state.get("desired")?, state.get("reported"))?;
        let metadata = self.root.children.get("desired")?.metadata(&delta);
        Some(json!({ "state": delta, "metadata": metadata, "version": self.version() }))
    }

    /// Returns the full document for `state`, the result of [`Self::state`].
    pub(super) fn snapshot(&self, state: &Value) -> Value {
        json!({ "state": state, "metadata": self.root.metadata(state), "version": self.version() })
    }

    /// Returns a stamp higher than any in the shadow, so that a write takes effect even if the clock is behind.
    fn next_stamp(&self, now: ShadowStamp) -> ShadowStamp {
        let Some(last) = self.root.assigned.max(self.root.opened) else { return now };
        // A shadow restored from another cluster's backup can be years ahead of cluster time, so it continues on
        // wall-clock time. If its stamps were merely incremented, the side with more writes would win a merge.
        let has_times_of_day = last.time > now.time.plus_ms(SHADOW_STAMP_LEAD_MS_MAX);
        let time = if has_times_of_day { ClusterTime::from_ms(now.unix_ms) } else { now.time };
        ShadowStamp { time: time.max(last.time.plus_ms(1)), ..now }
    }
}
