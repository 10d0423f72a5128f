//! Admission of a message to a session: who receives it, who may reject it, where a holder stores it, and who stands in
//! for a holder that cannot accept it (hinted handoff; DeCandia et al., Dynamo, 2007).
//!
//! 1. The publisher's node calls [`SessionReplica::address`](super::SessionReplica::address) and sends the message to
//!    the holders.
//! 2. Each holder calls [`HolderArrival::storage`] and [`SessionReplica::take_in`](super::SessionReplica::take_in), and
//!    responds with a [`HoldResult`].
//! 3. If a holder is silent or responds with [`NOT_HELD`], the publisher's node stands in, unless every copy is
//!    required. It holds the message as in step 2, and [`HoldResult::awaits_copies`] determines whether the publisher
//!    must wait.

use primer_core::commit::Refused;

use super::{DeliveryPath, MessageId};
use primer_mesh::{copies::redundancy::UnderReplicated, delivery::NOT_HELD_CODE, id::NodeId};

/// The rejection from a holder that does not know the session yet or has no space for a copy.
pub const NOT_HELD: Refused = Refused::ByNode(NOT_HELD_CODE);

/// A new message on the publisher's node, with its holders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressedMessage {
    /// The ID assigned to the message.
    pub message_id: MessageId,
    /// The nodes that receive the message.
    pub holders: Vec<NodeId>,
    /// The holder that decides whether to accept the message.
    pub first: Option<NodeId>,
    /// True if the message gets fewer copies than it should have.
    pub is_under_replicated: bool,
    pub(super) under_replicated: UnderReplicated,
}

/// The health of a holder's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskHealth {
    /// The disk is accepting writes, or the session is not persisted.
    Sound,
    /// The disk has not completed a write for seconds.
    Hung,
    /// The disk has failed, or its file system is full.
    Refusing(Refused),
}

/// A message that has reached a holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HolderArrival {
    /// The message's cluster-wide ID.
    pub message_id: MessageId,
    /// How the message got here.
    pub path: DeliveryPath,
    /// True if the local node decides whether to accept the message. Other holders only need to have space.
    pub is_first: bool,
}

/// Where a holder can keep a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageTarget {
    /// In the store, if it has space.
    Disk,
    /// In memory, for the connected client. The holder responds with this rejection, because such a message does not
    /// count as a copy.
    Memory(Refused),
    /// Nowhere; the message is rejected for this reason.
    Nowhere(Refused),
}

/// What a holder must do with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IntakeAction {
    /// Nothing, because the message is already held or done.
    Known,
    /// Respond that there is no space. Nothing is dropped to free space for the message, and the replica fetches it
    /// later.
    Miss(Refused),
    /// Store the message at this position.
    Keep(u64),
    /// Enqueue the message at this position using the overflow policy, as a standalone broker would.
    ByPolicy(u64),
}

/// The result of holding one message for several sessions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HoldResult {
    /// A rejection by a session for which the local node is the first holder.
    pub refused: Option<Refused>,
    /// True if any other session does not have the message.
    pub is_partial: bool,
    /// True if the response must wait for the store.
    pub awaits_store: bool,
    /// Number of copies that the sessions already had.
    pub known: u64,
}

/// Why a holder's queue dropped a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropReason {
    /// The session's overflow policy dropped it.
    ByPolicy,
    /// It was evicted by the local disk limit.
    Evicted,
    /// The message expired.
    Expired {
        /// True if the other holders must decide for themselves, such as after starting with a clock that may be ahead.
        is_in_doubt: bool,
    },
}

impl AddressedMessage {
    /// Returns true if the message will be acknowledged even though it is missing a copy.
    #[must_use]
    pub fn counts_as_under_replicated(&self) -> bool {
        self.is_under_replicated && self.under_replicated == UnderReplicated::Accept
    }
}

impl HolderArrival {
    /// Returns true if the local node applies the overflow policy, whose drops take effect on all nodes. A repaired
    /// message was already accepted, and must not displace another one.
    #[must_use]
    pub const fn decides(self) -> bool {
        self.is_first && self.path.is_new()
    }

    /// Returns where the message can be kept. The under-replication policy is only queried if the disk is unhealthy.
    pub fn storage(
        self,
        disk: DiskHealth,
        is_connected: bool,
        under_replicated: impl Fn() -> UnderReplicated,
    ) -> StorageTarget {
        let why = match disk {
            DiskHealth::Refusing(why) => why,
            // A hung disk is treated as failed if another holder stores the message. Otherwise, the publisher waits.
            DiskHealth::Hung if !self.is_first && under_replicated() == UnderReplicated::Accept => Refused::DiskFailed,
            DiskHealth::Hung | DiskHealth::Sound => return StorageTarget::Disk,
        };
        // Reports list an in-memory message as held, which would release a publisher that is waiting for all copies.
        if is_connected && !self.decides() && under_replicated() == UnderReplicated::Accept {
            StorageTarget::Memory(why)
        } else {
            StorageTarget::Nowhere(why)
        }
    }
}

impl StorageTarget {
    /// Returns why the message gets no durable copy here, if it doesn't.
    #[must_use]
    pub const fn refusal(self) -> Option<Refused> {
        match self {
            Self::Disk => None,
            Self::Memory(why) | Self::Nowhere(why) => Some(why),
        }
    }
}

impl HoldResult {
    /// Returns the response for the sender.
    ///
    /// # Errors
    /// Returns the first holder's rejection if there is one, or otherwise [`NOT_HELD`] if any copy is missing.
    pub fn answer(&self) -> Result<(), Refused> {
        self.refused.or(self.is_partial.then_some(NOT_HELD)).map_or(Ok(()), Err)
    }

    /// Returns the number of copies still missing after standing in. A node that is already a holder does not add a
    /// copy.
    #[must_use]
    pub fn missing_copies(&self) -> u64 {
        self.known + u64::from(self.is_partial)
    }

    /// Returns true if, after a stand-in, the publisher must wait until all holders have their messages.
    #[must_use]
    pub fn awaits_copies(&self, under_replicated: UnderReplicated) -> bool {
        under_replicated == UnderReplicated::Wait && self.missing_copies() > 0 && self.refused.is_none()
    }
}

#[cfg(test)]
mod tests;
