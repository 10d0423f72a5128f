//! Arguments and results of the calls that send and receive copies of messages.

use primer_core::{
    queue::{GroupId, Position},
    time::SteadyTime,
};

use crate::{queue::Changes, session::MessageId};

/// First message that [`ReplicatedQueue::send_copies`](super::ReplicatedQueue::send_copies) could not send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsent {
    /// The message waits for room on the link, or for a read.
    Waiting,
    /// The message is only in the store. The host may [begin a read](super::ReplicatedQueue::begin_load) there.
    Stored(Position),
}

/// Result of reading one message from the store.
#[derive(Debug)]
pub enum Loaded<C> {
    /// The message.
    Message(C),
    /// The disk has failed, and may work later.
    Unreadable,
    /// The record is damaged for good.
    Damaged,
}

/// Result of another node's update.
#[derive(Debug)]
pub struct Received {
    /// Changes that the host has to [apply](super::ReplicatedQueue::apply).
    pub changes: Changes,
    /// True if the queue exists at the sender, and the sender knows of its last deletion. A queue that the sender is
    /// about to delete must not come back.
    pub proves_existence: bool,
    /// True if the sender is the leader.
    pub is_from_leader: bool,
}

/// Message of another node, as far as the decisions need it.
#[derive(Debug, Clone, Copy)]
pub struct Arrival<'a> {
    /// Identifier in the cluster.
    pub message_id: MessageId,
    /// See [`Replicable::unique_id`](super::Replicable::unique_id).
    pub unique_id: Option<&'a [u8]>,
    /// See [`QueueMessage::window_ms`](crate::queue::wire::QueueMessage::window_ms).
    pub window_ms: u64,
    /// See [`QueueMessage::delay_ms`](crate::queue::wire::QueueMessage::delay_ms).
    pub delay_ms: u64,
    /// Due time by the sender's clock.
    pub due_at: Option<SteadyTime>,
    /// Publishing time, in milliseconds since 1970.
    pub published_unix_ms: u64,
}

/// Terms on which the host adds a message of another node to the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admission {
    /// Time until the message is due.
    pub delay_ms: u64,
    /// Groups that have finished the message already.
    pub finished: Vec<GroupId>,
}
