//! A shadow's state, represented as a tree of last-writer-wins registers.
//!
//! Each key has two stamps. `assigned` is the last write of a leaf (a scalar or an array) or of null, and erases all
//! older writes below the key. `opened` is the last write of an object, and hides an older leaf. A merge takes the
//! maximum of each stamp and then drops the erased writes, so the order of merges has no effect on the result.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use primer_core::time::ClusterTime;
use serde_json::{Map, Value};

use super::json;
use crate::limits::SHADOW_TOMBSTONE_BYTES_MAX;

/// Bytes charged per tombstone for its stamp and framing, on top of the keys in its path.
const TOMBSTONE_OVERHEAD_BYTES: usize = 24;

/// A write's timestamp. When two writes target the same key, the one with the higher stamp wins on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShadowStamp {
    /// Cluster time, which advances equally on both sides of a partition regardless of their wall clocks.
    pub time: ClusterTime,
    /// The writing node's cluster-wide unique ID, used to break ties.
    pub node: u64,
    /// Unix time in milliseconds, for the timestamps that clients see.
    pub unix_ms: u64,
}

/// A key in the state, along with its descendants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TwinRegister {
    pub(super) assigned: Option<ShadowStamp>,
    /// The value written at `assigned`. `None` after a removal, or if an object hides the value.
    pub(super) leaf: Option<Value>,
    /// Set only if higher than `assigned`, in which case the key holds an object.
    pub(super) opened: Option<ShadowStamp>,
    pub(super) children: BTreeMap<String, TwinRegister>,
}

impl TwinRegister {
    /// Applies a JSON merge patch (RFC 7396). `stamp` must be higher than every stamp in the tree.
    pub(super) fn write(&mut self, patch: &Value, stamp: ShadowStamp) {
        match patch {
            Value::Object(fields) if !contains_only_removals(patch) || self.leaf.is_none() => {
                if !contains_only_removals(patch) {
                    self.opened = Some(stamp);
                    self.leaf = None;
                }
                for (key, value) in fields {
                    self.children.entry(key.clone()).or_default().write(value, stamp);
                }
            }
            Value::Object(_) | Value::Null => *self = Self { assigned: Some(stamp), ..Self::default() },
            leaf => *self = Self { assigned: Some(stamp), leaf: Some(leaf.clone()), ..Self::default() },
        }
    }

    /// Merges in another copy's writes. Must be followed by [`Self::settle`].
    pub(super) fn join(&mut self, other: &Self) {
        // Equal stamps with different values arise only if a node has lost a write. Any fixed order will do.
        let text = |register: &Self| register.leaf.as_ref().map(Value::to_string);
        if other.assigned.cmp(&self.assigned).then_with(|| text(other).cmp(&text(self))).is_gt() {
            self.assigned = other.assigned;
            self.leaf = other.leaf.clone();
        }
        self.opened = self.opened.max(other.opened);
        for (key, child) in &other.children {
            self.children.entry(key.clone()).or_default().join(child);
        }
    }

    /// Drops erased writes, and the oldest tombstones if they exceed the limit. Call this on the root.
    pub(super) fn settle(&mut self) {
        self.erase(None);
        let mut tombstones = Vec::new();
        self.visit_tombstones(0, &mut |tombstone, bytes| {
            tombstones.push((Reverse(tombstone.assigned), tombstones.len(), bytes));
        });
        tombstones.sort_unstable();
        let mut total_bytes = 0_usize;
        let beyond = tombstones.into_iter().filter_map(|(_, position, bytes)| {
            total_bytes = total_bytes.saturating_add(bytes);
            (total_bytes > SHADOW_TOMBSTONE_BYTES_MAX).then_some(position)
        });
        let beyond: BTreeSet<usize> = beyond.collect();
        if beyond.is_empty() {
            return;
        }
        let mut position = 0;
        self.visit_tombstones(0, &mut |tombstone, _| {
            tombstone.assigned.take_if(|_| beyond.contains(&position));
            position += 1;
        });
        self.erase(None);
    }

    fn erase(&mut self, up_to: Option<ShadowStamp>) {
        self.assigned = self.assigned.filter(|stamp| Some(*stamp) > up_to);
        let up_to = up_to.max(self.assigned);
        self.opened = self.opened.filter(|stamp| Some(*stamp) > up_to);
        if self.assigned.is_none() || self.opened.is_some() {
            self.leaf = None;
        }
        self.children.retain(|_, child| {
            child.erase(up_to);
            child.assigned.is_some() || child.opened.is_some() || !child.children.is_empty()
        });
    }

    fn visit_tombstones(&mut self, path_bytes: usize, visit: &mut impl FnMut(&mut Self, usize)) {
        for (key, child) in &mut self.children {
            let path_bytes = path_bytes + key.len();
            if child.assigned.is_some() && child.leaf.is_none() && child.opened.is_none() {
                visit(child, path_bytes + TOMBSTONE_OVERHEAD_BYTES);
            }
            child.visit_tombstones(path_bytes, visit);
        }
    }

    /// Returns the visible value, or `None` for a removed key.
    pub(super) fn value(&self) -> Option<Value> {
        if self.opened.is_none() {
            return self.leaf.clone();
        }
        Some(self.children.iter().filter_map(|(key, child)| Some((key.clone(), child.value()?))).collect())
    }

    /// Returns the metadata for `value`, which is all or part of the register's visible value.
    pub(super) fn metadata(&self, value: &Value) -> Value {
        let Value::Object(fields) = value else {
            return json::metadata(value, self.assigned.map_or(0, |stamp| stamp.unix_ms));
        };
        fields.iter().filter_map(|(key, value)| Some((key.clone(), self.children.get(key)?.metadata(value)))).collect()
    }
}

/// Returns the parts of `desired` that are different or missing in `reported`, or `None` if everything matches.
pub(super) fn difference(desired: &Value, reported: Option<&Value>) -> Option<Value> {
    match (desired, reported) {
        (Value::Object(desired), Some(Value::Object(reported))) => {
            let differing = |(key, value): (&String, _)| Some((key.clone(), difference(value, reported.get(key))?));
            let fields: Map<String, Value> = desired.iter().filter_map(differing).collect();
            (!fields.is_empty()).then_some(Value::Object(fields))
        }
        (_, Some(reported)) if json::is_same(desired, reported) => None,
        _ => Some(desired.clone()),
    }
}

fn contains_only_removals(patch: &Value) -> bool {
    match patch {
        Value::Object(fields) => !fields.is_empty() && fields.values().all(contains_only_removals),
        _ => patch.is_null(),
    }
}
