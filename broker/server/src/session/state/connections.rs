//! Order of the connections of a session: the last one that has opened it, and those that wait for it.

use std::collections::BTreeSet;

/// Connections of a session, each known by its *place* in the order of arrival at the node.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    /// Number of connections that have opened the session. Wraps.
    count: u32,
    /// Place of the last connection that opened the session.
    accepted: u64,
    /// Place of that connection's CONNACK.
    answered: u64,
    /// Places of the connections that wait; `None` if there are none.
    #[expect(clippy::box_collection, reason = "most sessions have none")]
    waiting: Option<Box<BTreeSet<u64>>>,
}

impl Connections {
    /// Adds a connection that waits for the session.
    pub(crate) fn add_waiting(&mut self, accepted: u64) {
        self.waiting.get_or_insert_default().insert(accepted);
    }

    /// Ends the wait of a connection.
    pub(crate) fn remove_waiting(&mut self, accepted: u64) {
        let Some(waiting) = &mut self.waiting else { return };
        waiting.remove(&accepted);
        if waiting.is_empty() {
            self.waiting = None;
        }
    }

    /// Records the connection that opens the session, with the place of its CONNACK.
    pub(crate) const fn begin(&mut self, accepted: u64, answered: u64) {
        self.count = self.count.wrapping_add(1);
        self.accepted = accepted;
        self.answered = answered;
    }

    /// Forgets the places of the last connection.
    pub(super) const fn forget_last(&mut self) {
        self.accepted = 0;
        self.answered = 0;
    }

    /// Returns the number of the current connection, so that references to earlier connections are recognized.
    pub(crate) const fn current(&self) -> u32 {
        self.count
    }

    pub(crate) fn waiting_len(&self) -> usize {
        self.waiting.as_ref().map_or(0, |waiting| waiting.len())
    }

    /// Returns true if a connection waits that has arrived before the one at `accepted`.
    pub(crate) fn has_earlier_waiting(&self, accepted: u64) -> bool {
        self.waiting.as_ref().and_then(|waiting| waiting.first()).is_some_and(|first| *first < accepted)
    }

    /// Returns true if a connection waits that has arrived after the one at `accepted`.
    pub(crate) fn has_later_waiting(&self, accepted: u64) -> bool {
        self.waiting.as_ref().and_then(|waiting| waiting.last()).is_some_and(|last| *last > accepted)
    }

    /// Returns true if the session was last opened by a connection that is newer than the one at `accepted`, whose
    /// CONNECT has the place `connect`.
    pub(crate) const fn is_opened_by_newer(&self, accepted: u64, connect: u64) -> bool {
        accepted < self.accepted && connect < self.answered
    }
}
