//! Absences of other nodes, from the first silence to the end of the merge. Each one that was long gets a report.

use std::collections::BTreeMap;

use super::View;
use crate::{
    id::NodeId,
    limits::{HEAL_TIMEOUT_MS, QUIET_MS, REPORTED_ABSENCE_MS},
};

/// Nodes that are absent, or have just returned. `S` stands for the host's counters at one moment.
#[derive(Debug)]
pub struct Absences<S> {
    /// Other nodes in the view of the last tick, with the time and the counters of that tick.
    last: Option<(Vec<NodeId>, Absence<S>)>,
    open: BTreeMap<NodeId, Absence<S>>,
}

#[derive(Debug, Clone)]
struct Absence<S> {
    since_ms: u64,
    until_ms: Option<u64>,
    counters: S,
}

/// Partition whose merge is over.
#[derive(Debug, PartialEq, Eq)]
pub struct Heal<S> {
    /// Nodes that have returned.
    pub returned: Vec<NodeId>,
    /// Time of the last return.
    pub until_ms: u64,
    /// Length of the partition.
    pub duration_ms: u64,
    /// Counters at its beginning.
    pub counters: S,
}

impl<S> Default for Absences<S> {
    fn default() -> Self {
        Self { last: None, open: BTreeMap::new() }
    }
}

impl<S: Clone> Absences<S> {
    /// Compares the view with that of the last tick. Returns true if a partition begins.
    pub fn handle_tick(&mut self, now_ms: u64, view: &View, counters: S) -> bool {
        let was_whole = self.open.is_empty();
        let now = Absence { since_ms: now_ms, until_ms: None, counters };
        if let Some((nodes, before)) = self.last.replace((view.others().collect(), now)) {
            for node in nodes.into_iter().filter(|node| view.get(*node).is_none()) {
                self.open.entry(node).or_insert_with(|| before.clone()).until_ms = None;
            }
        }
        self.open.retain(|node, absence| {
            view.get(*node).is_none()
                || *absence.until_ms.get_or_insert(now_ms) - absence.since_ms >= REPORTED_ABSENCE_MS
        });
        was_whole && !self.open.is_empty()
    }

    /// Returns the nodes that are absent, or whose merge is not over yet.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.open.keys().copied()
    }

    /// Takes the nodes that have returned, once all messages are merged or that has taken too long.
    pub fn take_heal(&mut self, now_ms: u64, is_merged: bool) -> Option<Heal<S>> {
        let until_ms = self.open.values().filter_map(|absence| absence.until_ms).max()?;
        if !is_merged && now_ms < until_ms + HEAL_TIMEOUT_MS {
            return None;
        }
        let ended = self.open.extract_if(.., |_, absence| absence.until_ms.is_some());
        let (returned, absences): (Vec<_>, Vec<_>) = ended.unzip();
        let first = absences.into_iter().min_by_key(|absence| absence.since_ms)?;
        // A node leaves the view only after it has been silent for a while.
        Some(Heal { returned, until_ms, duration_ms: until_ms - first.since_ms + QUIET_MS, counters: first.counters })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::Candidate;

    #[test]
    fn a_long_absence_gets_one_report_with_the_counters_from_before_and_a_short_one_gets_none() {
        let whole = View { nodes: vec![Candidate { node: NodeId(2), ..Candidate::default() }], ..View::default() };
        for (return_ms, report) in [(300, None), (10_000, Some("before"))] {
            let mut absences = Absences::default();
            assert!(!absences.handle_tick(100, &whole, "before"));
            assert!(absences.handle_tick(200, &View::default(), "during"));
            assert!(!absences.handle_tick(return_ms, &whole, "after"));
            assert_eq!(absences.take_heal(return_ms, false), None, "the merge is not over");
            assert_eq!(absences.take_heal(return_ms, true).map(|heal| heal.counters), report);
            assert_eq!(absences.take_heal(return_ms, true), None);
        }
    }
}
