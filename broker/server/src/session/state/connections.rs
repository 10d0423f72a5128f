//! Orders a session's connections: the one that last opened it, and those waiting for it.

use std::collections::BTreeSet;

/// A session's connections, each identified by its sequence number in the node's arrival order.
#[derive(Debug, Default)]
pub(crate) struct ConnectionOrder {
    /// Number of connections that have opened the session. Wraps.
    count: u32,
    /// Sequence number of the last connection that opened the session.
    accepted: u64,
    /// Sequence number of that connection's CONNACK.
    answered: u64,
    /// Sequence numbers of the waiting connections, if any.
    #[expect(clippy::box_collection, reason = "most sessions have none")]
    waiting: Option<Box<BTreeSet<u64>>>,
}

impl ConnectionOrder {
    pub(crate) fn add_waiting(&mut self, accepted: u64) {
        self.waiting.get_or_insert_default().insert(accepted);
    }

    pub(crate) fn remove_waiting(&mut self, accepted: u64) {
        let Some(waiting) = &mut self.waiting else { return };
        waiting.remove(&accepted);
        if waiting.is_empty() {
            self.waiting = None;
        }
    }

    /// Records the connection that is opening the session, and the sequence number of its CONNACK.
    pub(crate) const fn begin(&mut self, accepted: u64, answered: u64) {
        self.count = self.count.wrapping_add(1);
        self.accepted = accepted;
        self.answered = answered;
    }

    /// Resets the last connection's sequence numbers.
    pub(super) const fn forget_last(&mut self) {
        self.accepted = 0;
        self.answered = 0;
    }

    /// Returns the current connection's number, which is used to detect references to earlier connections.
    pub(crate) const fn current(&self) -> u32 {
        self.count
    }

    pub(crate) fn waiting_len(&self) -> usize {
        self.waiting.as_ref().map_or(0, |waiting| waiting.len())
    }

    /// Returns true if a waiting connection arrived before the one at `accepted`.
    pub(crate) fn has_earlier_waiting(&self, accepted: u64) -> bool {
        self.waiting.as_ref().and_then(|waiting| waiting.first()).is_some_and(|first| *first < accepted)
    }

    /// Returns true if a waiting connection arrived after the one at `accepted`.
    pub(crate) fn has_later_waiting(&self, accepted: u64) -> bool {
        self.waiting.as_ref().and_then(|waiting| waiting.last()).is_some_and(|last| *last > accepted)
    }

    /// Returns true if the session was last opened by a connection newer than the one at `accepted`, whose CONNECT has
    /// the sequence number `connect`.
    pub(crate) const fn is_opened_by_newer(&self, accepted: u64, connect: u64) -> bool {
        accepted < self.accepted && connect < self.answered
    }
}
