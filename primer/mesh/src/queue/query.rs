//! Queries to the leader of a queue and their replies, in the encoding of Protocol Buffers.

use prost::{Message, Oneof};

use super::wire::QueueMessage;

/// Operation for the leader of a queue.
#[derive(Clone, PartialEq, Message)]
pub struct Query {
    /// Name of the queue.
    #[prost(string, tag = "3")]
    pub queue: String,
    /// The operation; missing if this version does not know it.
    #[prost(oneof = "Operation", tags = "4, 5, 6")]
    pub operation: Option<Operation>,
}

/// Kind of a [`Query`].
#[derive(Clone, PartialEq, Oneof)]
pub enum Operation {
    /// Returns a page of messages.
    #[prost(message, tag = "4")]
    Browse(BrowseQuery),
    /// Removes all messages.
    #[prost(message, tag = "5")]
    Purge(()),
    /// Moves messages to another queue.
    #[prost(message, tag = "6")]
    Move(MoveQuery),
}

/// Selection of messages.
#[derive(Clone, PartialEq, Message)]
pub struct BrowseQuery {
    /// Beginning of the page.
    #[prost(message, required, tag = "1")]
    pub from: Cursor,
    /// Maximum number of messages.
    #[prost(uint64, tag = "2")]
    pub messages_max: u64,
    /// Filter of the topics.
    #[prost(string, optional, tag = "3")]
    pub topic: Option<String>,
    /// Earliest publishing time, in milliseconds since 1970.
    #[prost(uint64, optional, tag = "4")]
    pub since_unix_ms: Option<u64>,
    /// End of the publishing times.
    #[prost(uint64, optional, tag = "5")]
    pub until_unix_ms: Option<u64>,
    /// Name of a header that the messages have.
    #[prost(string, optional, tag = "6")]
    pub header: Option<String>,
    /// Value of that header; missing for any.
    #[prost(string, optional, tag = "7")]
    pub header_value: Option<String>,
}

/// Beginning of a page.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Cursor {
    /// Position at the leader.
    #[prost(uint64, tag = "1")]
    pub position: u64,
    /// True if the page has the messages before the position.
    #[prost(bool, tag = "2")]
    pub is_backward: bool,
}

/// Target and extent of a move.
#[derive(Clone, PartialEq, Message)]
pub struct MoveQuery {
    /// Missing if dead letters return to their queues.
    #[prost(string, optional, tag = "1")]
    pub target: Option<String>,
    /// Maximum number of messages.
    #[prost(uint64, tag = "2")]
    pub messages_max: u64,
}

/// Result of any operation.
#[derive(Clone, PartialEq, Message)]
pub struct Reply {
    /// Number of purged or moved messages.
    #[prost(uint64, tag = "2")]
    pub removed: u64,
    /// Number of messages that the target has refused.
    #[prost(uint64, tag = "3")]
    pub refused: u64,
    /// Number of messages that the disk could not read.
    #[prost(uint64, tag = "4")]
    pub unreadable: u64,
    /// Messages of a page.
    #[prost(message, repeated, tag = "5")]
    pub messages: Vec<SeenMessage>,
    /// Beginning of the next page; missing after the last one.
    #[prost(message, optional, tag = "6")]
    pub next: Option<Cursor>,
    /// Number of dead letters that were not moved because their consumer group no longer exists.
    #[prost(uint64, tag = "7")]
    pub orphaned: u64,
}

/// Message of a page, with its state at the leader.
#[derive(Clone, PartialEq, Message)]
pub struct SeenMessage {
    /// Position at the leader.
    #[prost(uint64, tag = "1")]
    pub position: u64,
    /// The message.
    #[prost(message, required, tag = "2")]
    pub message: QueueMessage,
    /// True if a consumer holds the message.
    #[prost(bool, tag = "3")]
    pub is_leased: bool,
    /// Time until the message is due, if it waits.
    #[prost(uint64, optional, tag = "4")]
    pub wait_ms: Option<u64>,
}
