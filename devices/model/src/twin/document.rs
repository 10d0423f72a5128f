//! The stored shadow: state, stamps and version, and the merge of two copies.

use std::collections::BTreeMap;

use primer_core::time::ClusterTime;
use serde_json::{Map, Value, json};

use super::{
    json::reply,
    tree::{Register, ShadowStamp, difference},
};
use crate::limits::{SHADOW_DELETED_MS, SHADOW_STAMP_LEAD_MS_MAX, SHADOW_WRITERS_MAX};

/// A shadow, or the tombstone of a deleted shadow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// The sections `desired` and `reported`. `assigned` is the last delete, `opened` the last update.
    pub(super) root: Register,
    /// Number of updates by node, a grow-only counter. The sum is the version: a device discards a delta with a known
    /// version, so the merge of concurrent updates needs a higher version than either update.
    pub(super) updates: BTreeMap<u64, u64>,
}

impl Document {
    pub(super) fn missing() -> Self {
        Self { root: Register::default(), updates: BTreeMap::new() }
    }

    /// Applies the sections of an update, and returns the stamp of the write.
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

    /// Combines two copies of a shadow. For each leaf the write, removal or delete with the highest stamp wins.
    ///
    /// The merge is commutative and idempotent, and associative while no tombstone is dropped
    /// ([`crate::limits::SHADOW_TOMBSTONE_BYTES_MAX`]). The version is at least the version of either copy. The state
    /// can exceed the size limit; the shadow then accepts only updates without growth.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut merged = self.clone();
        // A write is erased only by a higher stamp at its key or above, and that stamp stays in the tree. Erasing early
        // or late therefore gives the same result. The cluster time orders concurrent writes.
        merged.root.join(&other.root);
        merged.root.settle();
        // Each node raises only its own counter, so the maximum counts each update once. Beyond `SHADOW_WRITERS_MAX`
        // nodes share a counter, and their concurrent updates can count as one.
        for (&node, &count) in &other.updates {
            let known = merged.updates.entry(node).or_default();
            *known = count.max(*known);
        }
        merged
    }

    /// Returns the version: the number of accepted updates, including the updates before a delete.
    pub fn version(&self) -> u64 {
        self.updates.values().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Returns true for the tombstone of a deleted shadow. Clients see no such shadow.
    pub const fn is_deleted(&self) -> bool {
        self.root.opened.is_none()
    }

    /// Returns the time in milliseconds since 1970 at which the caller removes a deleted shadow from the store, 48
    /// hours after the delete. The version then starts again. `None` for an existing shadow.
    pub fn expires_unix_ms(&self) -> Option<u64> {
        self.root.assigned.filter(|_| self.is_deleted()).map(|stamp| stamp.unix_ms.saturating_add(SHADOW_DELETED_MS))
    }

    /// Returns the state without metadata: an object with `desired` and `reported`, without empty sections.
    pub fn state(&self) -> Value {
        let sections = self.root.children.iter().filter_map(|(name, section)| Some((name.clone(), section.value()?)));
        sections.filter(|(_, section)| section.as_object().is_some_and(|fields| !fields.is_empty())).collect()
    }

    /// Returns the payload for the topic `update/delta`; `None` if `reported` matches `desired`.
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

    /// Returns a stamp above all stamps in the shadow, so a write takes effect even if the clock is behind.
    fn next_stamp(&self, now: ShadowStamp) -> ShadowStamp {
        let Some(last) = self.root.assigned.max(self.root.opened) else { return now };
        // A shadow from the backup of another cluster can be years ahead of the cluster time. Such a shadow goes on by
        // the time of day. If its stamps only counted upwards, the side with more writes would win a merge.
        let has_times_of_day = last.time > now.time.plus_ms(SHADOW_STAMP_LEAD_MS_MAX);
        let time = if has_times_of_day { ClusterTime::from_ms(now.unix_ms) } else { now.time };
        ShadowStamp { time: time.max(last.time.plus_ms(1)), ..now }
    }
}
