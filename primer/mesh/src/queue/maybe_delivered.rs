//! Tracks messages that another node may have delivered during a partition.
//!
//! Each side of a partition elects a leader, which dispatches whatever that side has. Both sides have the messages from
//! before the partition. Once it heals, each side also receives the other's messages, some of which may be held by
//! consumers there.

use super::summary::Leadership;
use crate::limits::{LOST_MS, QUIET_MS};

/// Positions of the messages that may have been delivered elsewhere.
#[derive(Debug, Default)]
pub(super) struct MaybeDelivered {
    /// Position just past the last doubtful message from partitions that have ended.
    settled_below: u64,
    cut: Option<PartitionState>,
}

#[derive(Debug)]
struct PartitionState {
    /// The time from which the other side may have its own leader.
    vacant_at_ms: u64,
    leader: Leadership,
    /// Number of nodes that were unreachable at the last update.
    absent: usize,
    /// Position just past the messages that the other side may have.
    end: u64,
    /// Position just past the last message from before the sides reconnected, or `None` until they do.
    reunited_at: Option<u64>,
}

/// A snapshot of a replica's state.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaSnapshot {
    /// Number of unreachable nodes that may be dispatching.
    pub(super) absent: usize,
    /// True if all nodes in the view agree on the leader and have each other's messages.
    pub(super) is_in_sync: bool,
    pub(super) leader: Leadership,
    /// Position just past the last message.
    pub(super) end: u64,
}

impl MaybeDelivered {
    pub(super) fn update(&mut self, now_ms: u64, ReplicaSnapshot { absent, is_in_sync, leader, end }: ReplicaSnapshot) {
        // A node leaves the view after `QUIET_MS` of silence.
        let vacant_at_ms = now_ms + LOST_MS - QUIET_MS;
        let Some(cut) = &mut self.cut else {
            self.cut = (absent > 0).then_some(PartitionState { vacant_at_ms, leader, absent, end, reunited_at: None });
            return;
        };
        // Another node dropped out during the partition or its merge. It could have any of the messages by now.
        if absent > cut.absent {
            cut.end = end;
            cut.reunited_at = None;
        }
        cut.absent = absent;
        if absent > 0 {
            return;
        }
        let reunited_at = *cut.reunited_at.get_or_insert(end);
        if !is_in_sync {
            return;
        }
        // If the leader and term are the same as before the partition, no other node has dispatched.
        if leader != cut.leader {
            self.settled_below = if end > reunited_at { end } else { cut.end.max(self.settled_below) };
        }
        self.cut = None;
    }

    /// Records that a message the other side has had all along only just arrived here, immediately before `end`.
    pub(super) const fn handle_late_copy(&mut self, end: u64) {
        if let Some(cut) = &mut self.cut {
            cut.end = end;
        }
    }

    /// Returns true from the start of a partition until its merge is complete.
    pub(super) const fn is_open(&self) -> bool {
        self.cut.is_some()
    }

    /// Returns true if another node may have delivered the message at `position`.
    pub(super) fn covers(&self, now_ms: u64, position: u64) -> bool {
        let is_shared =
            |cut: &PartitionState| position < cut.end || cut.reunited_at.is_some_and(|first| position >= first);
        position < self.settled_below
            || self.cut.as_ref().is_some_and(|cut| now_ms >= cut.vacant_at_ms && is_shared(cut))
    }
}
