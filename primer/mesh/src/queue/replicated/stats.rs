//! Statistics of a queue, from its leader to the nodes that do not hold all messages.

use primer_core::queue::GroupStats;

use crate::queue::wire::{self, QueueStats};

impl QueueStats {
    /// Returns the statistics of a group in the whole cluster. `here` are those of the local queue.
    #[must_use]
    pub fn of_group(&self, name: &str, here: GroupStats) -> GroupStats {
        let Some(&wire::GroupStats { pending, leased, waiting }) = self.groups.get(name) else { return here };
        GroupStats { pending: count(pending), leased: count(leased), waiting: count(waiting), ..here }
    }
}

/// Converts a number of another node, whose processor may be wider.
#[must_use]
pub fn count(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
