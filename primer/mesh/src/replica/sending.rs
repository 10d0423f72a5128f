//! Part of a [`Replica`] that serves the client. `send_order` and `gaps` have the rules.

use super::{MessageIdSet, Replica};

impl Replica {
    /// Returns the position of the message that the client gets next; `None` if all have to wait. Begins a search for
    /// missing messages that are in the way.
    ///
    /// `first_from` returns the first unsent message of the host's queue from a position on. The host calls
    /// [`handle_sent`](Self::handle_sent) for the message. It asks again after each [`poll`](Self::poll) while the
    /// replica [holds messages back](Self::held_back), and polls if the replica [may unblock](Self::may_unblock).
    pub fn next_to_send(&mut self, now_ms: u64, first_from: impl Fn(u64) -> Option<u64>) -> Option<u64> {
        let with_message_id = |from| first_from(from).map(|position| (position, self.held.get(position)));
        let next = self.order.next(self.catch_up.is_some(), with_message_id, |message_id| {
            let missing = self.gaps.before(message_id, &self.seen);
            let mut unsearched = self.gaps.searchable(&missing);
            if let Some(catch_up) = &self.catch_up {
                unsearched = unsearched.without(catch_up.gaps());
            }
            if !unsearched.is_empty() {
                // One search settles all gaps of the writer, of which a long backlog may have thousands.
                let newest =
                    self.held.message_ids().run_up_to(message_id.with(u64::MAX)).map_or(message_id, |(first, _)| first);
                let all = self.gaps.before(newest, &self.seen);
                self.catch_up.get_or_insert_default().add_gaps(now_ms, &self.gaps.searchable(&all));
            }
            !missing.is_empty()
        });
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.has_client_waited |= self.order.held_back_len() > 0;
        }
        next
    }

    /// Lets the messages go that wait for older ones, at the cost of the order.
    pub fn stop_waiting(&mut self) {
        let searched = self.catch_up.as_ref().map(|catch_up| catch_up.gaps().clone());
        self.gaps.give_up_all(&searched.unwrap_or_default());
        self.order.end_parking();
    }

    /// Records that a message is on its way to the client.
    pub fn handle_sent(&mut self, position: u64) {
        if let Some(message_id) = self.held.get(position) {
            self.order.remove(message_id);
        }
    }

    /// Records that all held messages have to be sent anew.
    pub fn handle_all_unsent(&mut self) {
        self.order.take_back(self.held.message_ids());
    }

    /// Records that the client has gone, and waits for no message.
    pub fn handle_disconnect(&mut self) {
        self.order.rewind();
    }

    /// Returns the number of messages that have had to wait for their turn, and are still unsent.
    #[must_use]
    pub fn held_back(&self) -> usize {
        self.order.held_back_len()
    }

    /// Returns true if the client could take a message, and all have to wait.
    #[must_use]
    pub const fn is_blocked(&self) -> bool {
        self.order.is_blocked()
    }

    /// Returns true if the replica [is blocked](Self::is_blocked), and something has changed since.
    #[must_use]
    pub const fn may_unblock(&self) -> bool {
        self.order.may_unblock()
    }

    /// Returns the lowest position that a later message may get, if that lies before the end of the host's queue.
    #[must_use]
    pub fn first_reserved(&self) -> Option<u64> {
        self.order.first_reserved()
    }

    /// Returns the missing messages that are known to exist, if the host's store has to learn of a change.
    pub fn take_unstored_gaps(&mut self) -> Option<&MessageIdSet> {
        self.gaps.take_unstored()
    }

    /// Takes back the messages of [`take_unstored_gaps`](Self::take_unstored_gaps) after a restart.
    pub fn restore_gaps(&mut self, missing: MessageIdSet) {
        self.gaps.restore(missing);
    }

    /// Returns the position from which messages are spare copies, if the host's store has to learn of a change.
    pub fn take_unstored_spares(&mut self) -> Option<u64> {
        self.order.take_unstored_spares()
    }

    /// Takes back the last result of [`take_unstored_spares`](Self::take_unstored_spares), after the messages.
    pub fn restore_spares(&mut self, from: u64) {
        if from < u64::MAX {
            self.order.restore_spares(from, self.held.iter());
        }
    }
}
