//! Fair sharing of inter-node links among users (docs/design/access.md#between-nodes).
//!
//! Frames cross a link in order, so every queued byte delays everyone's messages. A link is *busy* while
//! [`BUSY_LINK_BYTES`] are queued for it. Users are only throttled while some link is busy. A *busy period* lasts until
//! the bytes that were queued at its start have been sent. During that period, each user may add [`LINK_SHARE_BYTES`]
//! to the busy links, plus the same amount at QoS 0:
//!
//! - The broker stops reading from a user who exceeds the share until the period ends. Nothing is rejected, and the
//!   link never goes idle.
//! - Excess QoS 0 messages are *deferred*: they are only sent when nothing else is queued. Their publisher is not
//!   paused, because its local subscribers must not depend on a slow link. Retained messages are also rows, and are
//!   charged as rows.
//!
//! This is deficit round robin (Shreedhar and Varghese, 1996), where a round is one busy period and each user's queue
//! stays in that user's sockets.

use std::collections::{BTreeMap, BTreeSet};

use super::mesh::ConnectionId;
use crate::limits::{BUSY_LINK_BYTES, LINK_SHARE_BYTES};

/// One user's link usage.
#[derive(Debug, Default)]
pub struct UserLinkUsage {
    /// Busy period in which the bytes were added.
    period: u64,
    bytes: usize,
    live_bytes: usize,
    /// The backlog of deferred messages that the user last added to.
    backlog: Option<u64>,
}

impl UserLinkUsage {
    /// Returns true if any bytes have been charged. If false, the user cannot have exhausted their share.
    #[must_use]
    pub const fn has_bytes(&self) -> bool {
        self.bytes > 0
    }
}

/// The load on a node's links.
#[derive(Debug, Default)]
pub struct LinkLoad {
    /// The busy links, each with the number of bytes it must send before the period ends.
    busy: BTreeMap<ConnectionId, usize>,
    /// Number of completed busy periods.
    period: u64,
    /// Links that have deferred messages queued.
    deferring: BTreeSet<ConnectionId>,
    /// Number of times the backlog of deferred messages has fully drained.
    backlog: u64,
}

impl LinkLoad {
    /// Records that `bytes` are queued for a link. Returns true if the link is busy.
    ///
    /// `is_awaited` reports whether publishers wait for the remote node. If they don't, the link never becomes busy, so
    /// an unhealthy node slows nobody down.
    pub fn handle_waiting(&mut self, link: ConnectionId, bytes: usize, is_awaited: impl FnOnce() -> bool) -> bool {
        if bytes >= BUSY_LINK_BYTES && !self.busy.contains_key(&link) && is_awaited() {
            // A link that becomes busy later must not extend the period, or two links could keep it going forever.
            let due_bytes = if self.is_busy() { 0 } else { bytes };
            self.busy.insert(link, due_bytes);
        }
        self.busy.contains_key(&link)
    }

    /// Records that `bytes` were sent on a link.
    pub fn handle_sent(&mut self, link: ConnectionId, bytes: usize) {
        if let Some(due_bytes) = self.busy.get_mut(&link) {
            *due_bytes = due_bytes.saturating_sub(bytes);
        }
    }

    /// Ends the busy period if its bytes have been sent, and returns whether it ended. `waiting_bytes` returns the
    /// number of bytes queued for a link, or 0 if the link has closed or nobody is waiting for its node anymore.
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

    /// Returns the number of the current busy period, or of the next one if no link is busy.
    #[must_use]
    pub const fn period(&self) -> u64 {
        self.period
    }

    fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Charges a user for traffic other than QoS 0 messages. Does nothing outside a busy period.
    pub fn charge(&self, usage: &mut UserLinkUsage, bytes: usize) {
        self.renew(usage);
        if self.is_busy() {
            usage.bytes += bytes;
        }
    }

    /// Returns true if the user has exhausted their share and must wait for the busy period to end.
    pub fn is_spent(&self, usage: &mut UserLinkUsage) -> bool {
        self.renew(usage);
        usage.bytes >= LINK_SHARE_BYTES
    }

    /// Accounts for a user's QoS 0 message on a link. Returns true if the message must be deferred.
    ///
    /// A retained message is only deferred to keep it behind the same user's other deferred messages. If it lags behind
    /// its row, the receiver assumes it was lost and repeats it.
    pub fn defers(&mut self, usage: &mut UserLinkUsage, link: ConnectionId, bytes: usize, is_retained: bool) -> bool {
        self.renew(usage);
        let counts = self.busy.contains_key(&link) && !is_retained;
        // The message must not overtake an earlier one from the same user.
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

    /// Stops tracking the links that no longer have deferred messages queued.
    pub fn retain_deferring(&mut self, has_deferred: impl FnMut(&ConnectionId) -> bool) {
        let had_any = !self.deferring.is_empty();
        self.deferring.retain(has_deferred);
        self.backlog += u64::from(had_any && self.deferring.is_empty());
    }

    /// Resets usage left over from an earlier period.
    fn renew(&self, usage: &mut UserLinkUsage) {
        if usage.period != self.period {
            *usage = UserLinkUsage { period: self.period, backlog: usage.backlog, ..UserLinkUsage::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: ConnectionId = ConnectionId(1);

    fn busy() -> LinkLoad {
        let mut load = LinkLoad::default();
        assert!(!load.handle_waiting(LINK, BUSY_LINK_BYTES, || false), "nothing is waiting for that node");
        assert!(load.handle_waiting(LINK, BUSY_LINK_BYTES, || true));
        load
    }

    #[test]
    fn exhausted_share_pauses_only_that_user_for_one_period() {
        let mut load = busy();
        let [mut greedy, mut modest] = [UserLinkUsage::default(), UserLinkUsage::default()];
        load.charge(&mut greedy, LINK_SHARE_BYTES);
        load.charge(&mut modest, 100);
        assert!(load.is_spent(&mut greedy) && !load.is_spent(&mut modest));
        // The node's own frames keep the link full.
        let waiting_bytes = |_| 10 * BUSY_LINK_BYTES;
        load.handle_sent(LINK, BUSY_LINK_BYTES - 1);
        assert!(!load.end_period(waiting_bytes));
        load.handle_sent(LINK, 1);
        assert!(load.end_period(waiting_bytes));
        assert!(load.is_busy() && !load.is_spent(&mut greedy));
    }

    #[test]
    fn qos0_messages_do_not_overtake_users_deferred_messages() {
        let mut load = busy();
        let [mut greedy, mut modest] = [UserLinkUsage::default(), UserLinkUsage::default()];
        assert!(!load.defers(&mut greedy, LINK, LINK_SHARE_BYTES, false));
        assert!(load.defers(&mut greedy, LINK, 1, false) && !load.defers(&mut modest, LINK, 1, false));
        assert!(!load.is_spent(&mut greedy), "the publisher must not be blocked");
        load.end_period(|_| 0);
        assert!(load.defers(&mut greedy, LINK, 1, false));
        load.retain_deferring(|_| false);
        assert!(!load.defers(&mut greedy, LINK, 1, false));
    }
}
