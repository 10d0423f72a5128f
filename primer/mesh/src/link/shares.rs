//! Shares of users in the links between nodes (docs/design/access.md#between-nodes).
//!
//! Frames pass a link in order, so each byte that waits there delays the messages of everybody. A link is *busy* while
//! [`BUSY_LINK_BYTES`] wait for it. No user is limited while no link is busy. A *busy period* lasts until the bytes
//! have left that waited at its start. In it, each user may add [`LINK_SHARE_BYTES`] to the busy links, and as much
//! again at QoS 0:
//!
//! - A user with more is not read until the period ends. Nothing is refused, and the link never runs idle.
//! - Further messages at QoS 0 are *deferred*: they pass only when nothing else waits. Their publisher goes on, because
//!   its local subscribers must not depend on a slow link. Retained messages are rows too, and count as such.
//!
//! This is deficit round robin (Shreedhar and Varghese, 1996) with the busy period as the round, and with the queue of
//! each user left in that user's sockets.

use std::collections::{BTreeMap, BTreeSet};

use super::mesh::ConnectionId;
use crate::limits::{BUSY_LINK_BYTES, LINK_SHARE_BYTES};

/// Use of the links by one user.
#[derive(Debug, Default)]
pub struct Usage {
    /// Busy period in which the bytes were added.
    period: u64,
    bytes: usize,
    live_bytes: usize,
    /// Number of the backlog of deferred messages to which the user has last added.
    backlog: Option<u64>,
}

impl Usage {
    /// Returns false if the user has certainly not spent the share.
    #[must_use]
    pub const fn has_bytes(&self) -> bool {
        self.bytes > 0
    }
}

/// Load of the links of one node.
#[derive(Debug, Default)]
pub struct Load {
    /// Busy links, each with the bytes that have to leave before the period ends.
    busy: BTreeMap<ConnectionId, usize>,
    /// Number of the busy periods that have ended.
    period: u64,
    /// Links for which deferred messages wait.
    deferring: BTreeSet<ConnectionId>,
    /// Number of the times at which the last deferred message has left.
    backlog: u64,
}

impl Load {
    /// Records that `bytes` wait for a link. Returns true if the link is busy.
    ///
    /// `is_awaited` tells whether publishers wait for the node at the other end. A link to any other node is never
    /// busy, so that a sick node slows nobody.
    pub fn handle_waiting(&mut self, link: ConnectionId, bytes: usize, is_awaited: impl FnOnce() -> bool) -> bool {
        if bytes >= BUSY_LINK_BYTES && !self.busy.contains_key(&link) && is_awaited() {
            // A link that joins later must not prolong the period, or two links could keep it up for ever.
            let due_bytes = if self.is_busy() { 0 } else { bytes };
            self.busy.insert(link, due_bytes);
        }
        self.busy.contains_key(&link)
    }

    /// Records that bytes have left for a link.
    pub fn handle_sent(&mut self, link: ConnectionId, bytes: usize) {
        if let Some(due_bytes) = self.busy.get_mut(&link) {
            *due_bytes = due_bytes.saturating_sub(bytes);
        }
    }

    /// Ends the busy period if its bytes have left, and returns true then. `waiting_bytes` returns the bytes that wait
    /// for a link; 0 if the link has ended, or if nobody waits for its node any more.
    pub fn end_period(&mut self, waiting_bytes: impl Fn(ConnectionId) -> usize) -> bool {
        let is_due = |(link, due_bytes): (&ConnectionId, &usize)| *due_bytes > 0 && waiting_bytes(*link) > 0;
        if !self.is_busy() || self.busy.iter().any(is_due) {
            return false;
        }
        self.period += 1;
        self.busy.retain(|link, due_bytes| {
            *due_bytes = waiting_bytes(*link);
            *due_bytes >= BUSY_LINK_BYTES
        });
        true
    }

    /// Returns the number of the present busy period, or of the next one.
    #[must_use]
    pub const fn period(&self) -> u64 {
        self.period
    }

    /// Returns true during a busy period.
    fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Adds bytes that a user has caused, messages at QoS 0 apart. Does nothing outside a busy period.
    pub fn charge(&self, usage: &mut Usage, bytes: usize) {
        self.renew(usage);
        if self.is_busy() {
            usage.bytes += bytes;
        }
    }

    /// Returns true if a user has to wait for the end of the busy period.
    pub fn is_spent(&self, usage: &mut Usage) -> bool {
        self.renew(usage);
        usage.bytes >= LINK_SHARE_BYTES
    }

    /// Decides about a user's message at QoS 0 for a link. Returns true if the message is deferred.
    ///
    /// A retained message is deferred only behind others of its user. If it falls behind its row, the receiver takes
    /// it for lost, and repeats it.
    pub fn defers(&mut self, usage: &mut Usage, link: ConnectionId, bytes: usize, is_retained: bool) -> bool {
        self.renew(usage);
        let counts = self.busy.contains_key(&link) && !is_retained;
        // The message must not overtake an earlier one of the same user.
        let may_follow_own = usage.backlog == Some(self.backlog) && self.deferring.contains(&link);
        if may_follow_own || counts && usage.live_bytes >= LINK_SHARE_BYTES {
            usage.backlog = Some(self.backlog);
            self.deferring.insert(link);
            return true;
        }
        if counts {
            usage.live_bytes += bytes;
        }
        false
    }

    /// Keeps the links for which deferred messages still wait.
    pub fn retain_deferring(&mut self, has_deferred: impl FnMut(&ConnectionId) -> bool) {
        let had_any = !self.deferring.is_empty();
        self.deferring.retain(has_deferred);
        self.backlog += u64::from(had_any && self.deferring.is_empty());
    }

    /// Forgets what a user has added in an earlier period.
    fn renew(&self, usage: &mut Usage) {
        if usage.period != self.period {
            *usage = Usage { period: self.period, backlog: usage.backlog, ..Usage::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: ConnectionId = ConnectionId(1);

    fn busy() -> Load {
        let mut load = Load::default();
        assert!(!load.handle_waiting(LINK, BUSY_LINK_BYTES, || false), "nobody waits for that node");
        assert!(load.handle_waiting(LINK, BUSY_LINK_BYTES, || true));
        load
    }

    #[test]
    fn a_user_who_has_spent_the_share_waits_alone_and_for_one_period() {
        let mut load = busy();
        let [mut greedy, mut modest] = [Usage::default(), Usage::default()];
        load.charge(&mut greedy, LINK_SHARE_BYTES);
        load.charge(&mut modest, 100);
        assert!(load.is_spent(&mut greedy) && !load.is_spent(&mut modest));
        // The link stays full with the frames of the node itself.
        let waiting_bytes = |_| 10 * BUSY_LINK_BYTES;
        load.handle_sent(LINK, BUSY_LINK_BYTES - 1);
        assert!(!load.end_period(waiting_bytes));
        load.handle_sent(LINK, 1);
        assert!(load.end_period(waiting_bytes));
        assert!(load.is_busy() && !load.is_spent(&mut greedy));
    }

    #[test]
    fn messages_at_qos_0_stay_behind_the_deferred_ones_of_their_user() {
        let mut load = busy();
        let [mut greedy, mut modest] = [Usage::default(), Usage::default()];
        assert!(!load.defers(&mut greedy, LINK, LINK_SHARE_BYTES, false));
        assert!(load.defers(&mut greedy, LINK, 1, false) && !load.defers(&mut modest, LINK, 1, false));
        assert!(!load.is_spent(&mut greedy), "the publisher goes on");
        load.end_period(|_| 0);
        assert!(load.defers(&mut greedy, LINK, 1, false));
        load.retain_deferring(|_| false);
        assert!(!load.defers(&mut greedy, LINK, 1, false));
    }
}
