//! Read-only queries about a session's replica.

use primer_mesh::message_id::MessageId;

use crate::{SessionReplica, limits::HELD_BACK_BYTES};

/// Looks up messages and the progress of replication. Returned by [`SessionReplica::inspect`].
#[derive(Debug, Clone, Copy)]
pub struct SessionReplicaView<'r> {
    pub(super) replica: &'r SessionReplica,
}

impl SessionReplicaView<'_> {
    /// Returns the position and ID of each held message, in queue order.
    pub fn messages(self) -> impl Iterator<Item = (u64, MessageId)> {
        self.replica.held.iter()
    }

    /// Returns the number of held messages.
    #[must_use]
    pub const fn held_count(self) -> usize {
        self.replica.held.len()
    }

    /// Estimates the memory that grows with the number of messages, in bytes.
    #[must_use]
    pub fn memory(self) -> usize {
        self.replica.held.heap_bytes() + self.held_back() * HELD_BACK_BYTES
    }

    /// Returns the ID of a held message.
    #[must_use]
    pub fn message_id_at(self, position: u64) -> Option<MessageId> {
        self.replica.held.get(position)
    }

    /// Returns true if a message is known to be done.
    #[must_use]
    pub fn is_done(self, message_id: MessageId) -> bool {
        self.replica.done.contains(message_id)
    }

    /// Returns true while older messages may still arrive and new messages are being parked.
    #[must_use]
    pub const fn is_catching_up(self) -> bool {
        self.replica.catch_up.is_some()
    }

    /// Returns true until all nodes have reported which messages are done. A client that is served before then receives
    /// duplicates.
    #[must_use]
    pub fn has_pending_requests(self) -> bool {
        self.replica.catch_up.as_ref().is_some_and(|catch_up| catch_up.has_pending_requests())
    }

    /// Returns true if neither this node nor a holder is known to be missing a message that a reachable node has. A
    /// backlog that is waiting out the grace period only counts on the node that offers it.
    #[must_use]
    pub fn is_in_sync(self) -> bool {
        self.replica.catch_up.as_ref().is_none_or(|catch_up| catch_up.is_suspended())
            && self.replica.offer_at_ms.is_none()
    }

    /// Returns the number of messages that had to wait their turn and are still unsent.
    #[must_use]
    pub fn held_back(self) -> usize {
        self.replica.order.held_back_len()
    }

    /// Returns true if the client could accept a message but all messages must wait.
    #[must_use]
    pub const fn is_blocked(self) -> bool {
        self.replica.order.is_blocked()
    }

    /// Returns true if the replica [is blocked](Self::is_blocked) and something has changed since it blocked.
    #[must_use]
    pub const fn may_unblock(self) -> bool {
        self.replica.order.may_unblock()
    }

    /// Returns the lowest position that a later message may be given, if that is before the end of the host's queue.
    #[must_use]
    pub fn first_reserved(self) -> Option<u64> {
        self.replica.order.first_reserved()
    }

    /// Returns true if the replica knows of no messages and has nothing to do.
    #[must_use]
    pub fn is_blank(self) -> bool {
        self.replica.seen.is_empty()
            && self.replica.gaps.elsewhere().is_empty()
            && self.replica.leftovers.is_empty()
            && self.replica.is_idle()
    }
}
