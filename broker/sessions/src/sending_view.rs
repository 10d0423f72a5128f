//! Sending messages to the client. See `send_order` and `gaps` for the rules.

use crate::SessionReplica;

/// Chooses the next message for the client, and tracks what has been sent. Returned by [`SessionReplica::sending`].
#[derive(Debug)]
pub struct SendingView<'r> {
    pub(super) replica: &'r mut SessionReplica,
}

impl SendingView<'_> {
    /// Returns the position of the next message to send to the client, or `None` if all must wait. Starts a search for
    /// any missing messages that are blocking delivery.
    ///
    /// `first_from` returns the first unsent message in the host's queue at or after a position. The host calls
    /// [`handle_sent`](Self::handle_sent) for the returned message. It tries again after each
    /// [`poll`](SessionReplica::poll) while the replica [holds messages back](crate::SessionReplicaView::held_back),
    /// and polls if the replica [may unblock](crate::SessionReplicaView::may_unblock).
    pub fn next_to_send(self, now_ms: u64, first_from: impl Fn(u64) -> Option<u64>) -> Option<u64> {
        let SessionReplica { held, seen, catch_up, order, gaps, .. } = self.replica;
        let with_message_id = |from| first_from(from).map(|position| (position, held.get(position)));
        let next = order.next(catch_up.is_some(), with_message_id, |message_id| {
            // This runs for every fetched message, so it must not visit all the gaps in a long backlog.
            if let Some(catch_up) = &catch_up
                && gaps.first_blocking(message_id, seen).is_some_and(|first| catch_up.will_fetch(first))
            {
                return true;
            }
            let missing = gaps.blocking(message_id, seen);
            let mut unsearched = gaps.searchable(&missing);
            if let Some(catch_up) = &catch_up {
                unsearched = unsearched.without(catch_up.gaps());
            }
            if !unsearched.is_empty() {
                // A single search resolves all of the writer's gaps, of which a long backlog may have thousands.
                let newest =
                    held.message_ids().run_up_to(message_id.with(u64::MAX)).map_or(message_id, |(first, _)| first);
                let all = gaps.blocking(newest, seen);
                catch_up.get_or_insert_default().add_gaps(now_ms, &gaps.searchable(&all));
            }
            !missing.is_empty()
        });
        if let Some(catch_up) = catch_up {
            catch_up.has_client_waited |= order.held_back_len() > 0;
        }
        next
    }

    /// Records that a message has been sent to the client.
    pub fn handle_sent(self, position: u64) {
        if let Some(message_id) = self.replica.held.get(position) {
            self.replica.order.remove(message_id);
        }
    }

    /// Records that all held messages must be resent.
    pub fn handle_all_unsent(self) {
        self.replica.order.take_back(self.replica.held.message_ids());
    }

    /// Records that the client has disconnected and is no longer waiting for messages.
    pub fn handle_disconnect(self) {
        self.replica.order.rewind();
    }

    /// Releases the messages that are waiting for older ones, at the expense of ordering.
    pub fn stop_waiting(self) {
        let searched = self.replica.catch_up.as_ref().map(|catch_up| catch_up.gaps().clone());
        self.replica.gaps.give_up_all(&searched.unwrap_or_default());
        self.replica.order.end_parking();
    }
}
