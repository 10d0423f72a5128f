//! Decisions about one message for a session: who gets it, who may refuse it, where a holder puts it, and who stands
//! in for a holder that cannot take it (hinted handoff; DeCandia et al., Dynamo, 2007).
//!
//! 1. The publisher's node calls [`SessionReplica::address`](super::SessionReplica::address), and sends the message to
//!    the holders.
//! 2. Each holder calls [`Arrival::storage`] and [`SessionReplica::take_in`](super::SessionReplica::take_in), and
//!    answers with a [`Holding`].
//! 3. After silence or [`NOT_HELD`], the publisher's node stands in, unless every copy is required. It holds the message
//!    as in step 2, and [`Holding::awaits_copies`] says whether the publisher has to wait.

use primer_core::commit::Refused;

use super::{DeliveryPath, MessageId};
pub use crate::copies::redundancy::UnderReplicated;
use crate::id::NodeId;

/// Answer of a holder that does not know a session yet, or has no room for a copy. No reason code of a PUBACK.
pub const NOT_HELD_CODE: u8 = 0x11;

/// The same answer as a refusal.
pub const NOT_HELD: Refused = Refused::ByNode(NOT_HELD_CODE);

/// New message at the publisher's node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addressed {
    /// Identifier of the message.
    pub message_id: MessageId,
    /// Nodes that get the message.
    pub holders: Vec<NodeId>,
    /// Holder that accepts or refuses the message.
    pub first: Option<NodeId>,
    /// True if the message gets fewer copies than it should have.
    pub is_under_replicated: bool,
    pub(super) short: UnderReplicated,
}

/// State of a holder's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskHealth {
    /// The disk takes writes, or the session is not stored.
    Sound,
    /// The disk has finished no write for seconds.
    Hung,
    /// The disk has failed, or its file system is full.
    Refusing(Refused),
}

/// Message that has reached a holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// Identifier of the message.
    pub message_id: MessageId,
    /// Way on which it has come.
    pub path: DeliveryPath,
    /// True if the local node accepts or refuses the message. Other holders only need room.
    pub is_first: bool,
}

/// Place in which a holder can keep a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    /// In the store, if that has room.
    Disk,
    /// In memory, for the connected client. The answer is this refusal, because such a message is no copy.
    Memory(Refused),
    /// In neither place.
    Nowhere(Refused),
}

/// Work of a holder for one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intake {
    /// None: the message is held or done.
    Known,
    /// Answer that there is no room. Nothing is dropped for the message, and the replica fetches it later.
    Miss(Refused),
    /// Put the message at this position.
    Keep(u64),
    /// Queue the message at this position as a broker without a cluster does, by the overflow policy.
    ByPolicy(u64),
}

/// Result of holding one message for several sessions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Holding {
    /// Refusal by a session for which the local node is the first holder.
    pub refused: Option<Refused>,
    /// True if any other session does not have the message.
    pub is_partial: bool,
    /// True if the answer has to wait for the store.
    pub awaits_store: bool,
    /// Number of copies that the sessions had already.
    pub known: u64,
}

/// Reason why a holder's queue has dropped a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dropped {
    /// The overflow policy of the session.
    ByPolicy,
    /// The limit of the local disk.
    Evicted,
    /// The expiry of the message.
    Expired {
        /// True if the other holders have to judge for themselves, as after a start with a clock that may be ahead.
        is_in_doubt: bool,
    },
}

impl Addressed {
    /// Returns true if the message is to be acknowledged although it lacks a copy.
    #[must_use]
    pub fn counts_as_under_replicated(&self) -> bool {
        self.is_under_replicated && self.short == UnderReplicated::Accept
    }
}

impl Arrival {
    /// Returns true if the local node applies the overflow policy, whose drops count at all nodes. A repaired message
    /// was accepted before, and must not push out another one.
    #[must_use]
    pub const fn decides(self) -> bool {
        self.is_first && self.path.is_new()
    }

    /// Returns the place in which the message can be kept. `under_replicated` is asked only if the disk is not sound.
    pub fn storage(self, disk: DiskHealth, is_connected: bool, short: impl Fn() -> UnderReplicated) -> Storage {
        let why = match disk {
            DiskHealth::Refusing(why) => why,
            // A hung disk counts as failed if another holder stores the message. Otherwise its publisher waits.
            DiskHealth::Hung if !self.is_first && short() == UnderReplicated::Accept => Refused::DiskFailed,
            DiskHealth::Hung | DiskHealth::Sound => return Storage::Disk,
        };
        // Reports name a message in memory as held, which would end the wait of a publisher for all copies.
        if is_connected && !self.decides() && short() == UnderReplicated::Accept {
            Storage::Memory(why)
        } else {
            Storage::Nowhere(why)
        }
    }
}

impl Storage {
    /// Returns the reason why the message gets no durable copy here.
    #[must_use]
    pub const fn refusal(self) -> Option<Refused> {
        match self {
            Self::Disk => None,
            Self::Memory(why) | Self::Nowhere(why) => Some(why),
        }
    }
}

impl Holding {
    /// Returns the answer to the sender.
    ///
    /// # Errors
    /// The refusal by a first holder, or else [`NOT_HELD`] if any copy is missing.
    pub fn answer(&self) -> Result<(), Refused> {
        self.refused.or(self.is_partial.then_some(NOT_HELD)).map_or(Ok(()), Err)
    }

    /// Returns the number of copies that are missing after a stand-in. A node that is a holder itself adds none.
    #[must_use]
    pub fn missing_copies(&self) -> u64 {
        self.known + u64::from(self.is_partial)
    }

    /// Returns true if the publisher has to wait after a stand-in, until all holders have their messages.
    #[must_use]
    pub fn awaits_copies(&self, short: UnderReplicated) -> bool {
        short == UnderReplicated::Wait && self.missing_copies() > 0 && self.refused.is_none()
    }
}

#[cfg(test)]
mod tests;
