//! Queue statistics that the leader shares with the nodes that do not hold all messages.

use primer_core::queue::GroupStats;

use crate::queue::wire::{self, QueueStats};

impl QueueStats {
    /// Returns a group's cluster-wide statistics. `here` holds the local queue's statistics.
    #[must_use]
    pub fn cluster_stats_for(&self, name: &str, here: GroupStats) -> GroupStats {
        let Some(&wire::WireGroupStats { pending, leased, waiting }) = self.groups.get(name) else { return here };
        GroupStats { pending: count(pending), leased: count(leased), waiting: count(waiting), ..here }
    }
}

/// Converts a count from another node, whose `usize` may be wider.
#[must_use]
pub fn count(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
