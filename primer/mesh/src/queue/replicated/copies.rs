//! Argument and result types for sending and receiving message copies.

use primer_core::{
    queue::{GroupId, Position},
    time::SteadyTime,
};

use crate::{message_id::MessageId, queue::MergeChanges};

/// The first message that [`CopyExchange::send_copies`](super::CopyExchange::send_copies) could not send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsentCopy {
    /// The message is waiting for link capacity or for a read.
    Waiting,
    /// The message is only in the store. The host may [start a read](super::CopyExchange::begin_load) at this
    /// position.
    Stored(Position),
}

/// Result of reading one message from the store.
#[derive(Debug)]
pub enum LoadedCopy<C> {
    /// The message was read successfully.
    Message(C),
    /// The read failed, but may succeed later.
    Unreadable,
    /// The record is permanently corrupt.
    Damaged,
}

/// The result of handling another node's update.
#[derive(Debug)]
pub struct ReceivedUpdate {
    /// Changes that the host must [apply](super::ReplicatedQueue::apply).
    pub changes: MergeChanges,
    /// True if the queue exists on the sender and the sender knows about its last deletion. A queue that the sender is
    /// about to delete must not be resurrected.
    pub proves_existence: bool,
    /// True if the sender is the leader.
    pub is_from_leader: bool,
}

/// The parts of another node's message that are needed to decide whether to accept it.
#[derive(Debug, Clone, Copy)]
pub struct IncomingCopy<'a> {
    /// The message's cluster-wide ID.
    pub message_id: MessageId,
    /// See [`Replicable::unique_id`](super::Replicable::unique_id).
    pub unique_id: Option<&'a [u8]>,
    /// See [`QueueMessage::window_ms`](crate::queue::wire::QueueMessage::window_ms).
    pub window_ms: u64,
    /// See [`QueueMessage::delay_ms`](crate::queue::wire::QueueMessage::delay_ms).
    pub delay_ms: u64,
    /// The due time according to the sender's clock.
    pub due_at: Option<SteadyTime>,
    /// Publish time, in milliseconds since 1970.
    pub published_unix_ms: u64,
}

/// How the host should add another node's message to the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyAdmission {
    /// Time until the message is due.
    pub delay_ms: u64,
    /// Groups that have already finished the message.
    pub finished: Vec<GroupId>,
}
