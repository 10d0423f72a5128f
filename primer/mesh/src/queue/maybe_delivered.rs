//! Messages that another node may have delivered while the two did not hear each other.
//!
//! Each side of a cut gets a leader, which dispatches what the side has. Both sides have the messages from before the
//! cut. After the cut, each side also gets the other's messages, of which consumers there may hold some.

use super::summary::Leadership;
use crate::limits::{LOST_MS, QUIET_MS};

/// Positions of the messages in doubt.
#[derive(Debug, Default)]
pub(super) struct MaybeDelivered {
    /// Position after the last message in doubt from the cuts that are over.
    settled_below: u64,
    cut: Option<Cut>,
}

#[derive(Debug)]
struct Cut {
    /// Time from which the other side can have a leader of its own.
    vacant_at_ms: u64,
    leader: Leadership,
    /// Number of nodes that were out of reach at the last update.
    absent: usize,
    /// Position after the messages that the other side can have.
    end: u64,
    /// Position after the last message before the reunion; `None` until then.
    reunited_at: Option<u64>,
}

/// State of a replica at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    /// Number of nodes that may dispatch and are out of reach.
    pub(super) absent: usize,
    /// True if all nodes in the view agree on the leader, and have each other's messages.
    pub(super) is_in_step: bool,
    pub(super) leader: Leadership,
    /// Position after the last message.
    pub(super) end: u64,
}

impl MaybeDelivered {
    pub(super) fn update(&mut self, now_ms: u64, Situation { absent, is_in_step, leader, end }: Situation) {
        // A node leaves the view after `QUIET_MS` of silence.
        let vacant_at_ms = now_ms + LOST_MS - QUIET_MS;
        let Some(cut) = &mut self.cut else {
            self.cut = (absent > 0).then_some(Cut { vacant_at_ms, leader, absent, end, reunited_at: None });
            return;
        };
        // One more node is gone, during the cut or its merge. That node can have any message by now.
        if absent > cut.absent {
            cut.end = end;
            cut.reunited_at = None;
        }
        cut.absent = absent;
        if absent > 0 {
            return;
        }
        let reunited_at = *cut.reunited_at.get_or_insert(end);
        if !is_in_step {
            return;
        }
        // With the same leader and term as before the cut, no other node has dispatched.
        if leader != cut.leader {
            self.settled_below = if end > reunited_at { end } else { cut.end.max(self.settled_below) };
        }
        self.cut = None;
    }

    /// Records that a message which the other side has had all along has arrived only now, just before `end`.
    pub(super) const fn handle_late_copy(&mut self, end: u64) {
        if let Some(cut) = &mut self.cut {
            cut.end = end;
        }
    }

    /// Returns true from a cut to the end of its merge.
    pub(super) const fn is_open(&self) -> bool {
        self.cut.is_some()
    }

    /// Returns true if another node may have delivered the message at a position.
    pub(super) fn covers(&self, now_ms: u64, position: u64) -> bool {
        let is_shared = |cut: &Cut| position < cut.end || cut.reunited_at.is_some_and(|first| position >= first);
        position < self.settled_below
            || self.cut.as_ref().is_some_and(|cut| now_ms >= cut.vacant_at_ms && is_shared(cut))
    }
}
