//! Tracks other nodes' absences, from the first silence until the merge is complete. Every long absence is reported.

use std::collections::BTreeMap;

use primer_mesh::{
    id::NodeId,
    limits::{HEAL_TIMEOUT_MS, QUIET_MS},
};

use super::ClusterView;
use crate::limits::REPORTED_ABSENCE_MS;

/// The nodes that are absent or have just returned. `S` is a snapshot of the host's counters.
#[derive(Debug)]
pub struct Absences<S> {
    /// The other nodes in the view at the last tick, along with that tick's time and counters.
    last: Option<(Vec<NodeId>, AbsencePeriod<S>)>,
    open: BTreeMap<NodeId, AbsencePeriod<S>>,
}

#[derive(Debug, Clone)]
struct AbsencePeriod<S> {
    since_ms: u64,
    until_ms: Option<u64>,
    counters: S,
}

/// A partition whose merge has completed.
#[derive(Debug, PartialEq, Eq)]
pub struct HealedPartition<S> {
    /// The nodes that returned.
    pub returned: Vec<NodeId>,
    /// When the last node returned.
    pub until_ms: u64,
    /// How long the partition lasted.
    pub duration_ms: u64,
    /// The counters from when the partition began.
    pub counters: S,
}

impl<S> Default for Absences<S> {
    fn default() -> Self {
        Self { last: None, open: BTreeMap::new() }
    }
}

impl<S: Clone> Absences<S> {
    /// Compares the view with the previous tick's. Returns true if a partition has just begun.
    pub fn handle_tick(&mut self, now_ms: u64, view: &ClusterView, counters: S) -> bool {
        let had_no_absences = self.open.is_empty();
        let now = AbsencePeriod { since_ms: now_ms, until_ms: None, counters };
        if let Some((nodes, before)) = self.last.replace((view.others().collect(), now)) {
            for node in nodes.into_iter().filter(|node| view.get(*node).is_none()) {
                self.open.entry(node).or_insert_with(|| before.clone()).until_ms = None;
            }
        }
        self.open.retain(|node, absence| {
            view.get(*node).is_none()
                || *absence.until_ms.get_or_insert(now_ms) - absence.since_ms >= REPORTED_ABSENCE_MS
        });
        had_no_absences && !self.open.is_empty()
    }

    /// Returns the nodes that are absent or are still merging.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.open.keys().copied()
    }

    /// Removes and returns the nodes that have come back, once all messages are merged or the merge has timed out.
    pub fn take_healed_partition(&mut self, now_ms: u64, is_merged: bool) -> Option<HealedPartition<S>> {
        let until_ms = self.open.values().filter_map(|absence| absence.until_ms).max()?;
        if !is_merged && now_ms < until_ms + HEAL_TIMEOUT_MS {
            return None;
        }
        let ended = self.open.extract_if(.., |_, absence| absence.until_ms.is_some());
        let (returned, absences): (Vec<_>, Vec<_>) = ended.unzip();
        let first = absences.into_iter().min_by_key(|absence| absence.since_ms)?;
        // A node leaves the view only after it has been silent for a while.
        Some(HealedPartition {
            returned,
            until_ms,
            duration_ms: until_ms - first.since_ms + QUIET_MS,
            counters: first.counters,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primer_mesh::copies::placement::Candidate;

    #[test]
    fn only_long_absence_is_reported_with_prior_counters() {
        let whole = ClusterView {
            nodes: vec![Candidate { node: NodeId(2), ..Candidate::default() }],
            ..ClusterView::default()
        };
        for (return_ms, report) in [(300, None), (10_000, Some("before"))] {
            let mut absences = Absences::default();
            assert!(!absences.handle_tick(100, &whole, "before"));
            assert!(absences.handle_tick(200, &ClusterView::default(), "during"));
            assert!(!absences.handle_tick(return_ms, &whole, "after"));
            assert_eq!(absences.take_healed_partition(return_ms, false), None, "the merge has not finished");
            assert_eq!(absences.take_healed_partition(return_ms, true).map(|heal| heal.counters), report);
            assert_eq!(absences.take_healed_partition(return_ms, true), None);
        }
    }
}
