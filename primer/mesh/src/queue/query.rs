//! Queries to a queue's leader and their replies, encoded as Protocol Buffers.

use prost::{Message, Oneof};

use super::wire::QueueMessage;

/// An operation for a queue's leader to perform.
#[derive(Clone, PartialEq, Message)]
pub struct QueueQuery {
    /// Name of the queue.
    #[prost(string, tag = "3")]
    pub queue: String,
    /// The operation, or `None` if this version does not recognize it.
    #[prost(oneof = "QueryOperation", tags = "4, 5, 6")]
    pub operation: Option<QueryOperation>,
}

/// The operation requested by a [`QueueQuery`].
#[derive(Clone, PartialEq, Oneof)]
pub enum QueryOperation {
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

/// Selects the messages to browse.
#[derive(Clone, PartialEq, Message)]
pub struct BrowseQuery {
    /// Where the page starts.
    #[prost(message, required, tag = "1")]
    pub from: PageCursor,
    /// Maximum number of messages.
    #[prost(uint64, tag = "2")]
    pub messages_max: u64,
    /// Topic filter that the messages must match.
    #[prost(string, optional, tag = "3")]
    pub topic: Option<String>,
    /// Earliest publish time, in milliseconds since 1970.
    #[prost(uint64, optional, tag = "4")]
    pub since_unix_ms: Option<u64>,
    /// End of the publish time range.
    #[prost(uint64, optional, tag = "5")]
    pub until_unix_ms: Option<u64>,
    /// Name of a header that the messages must have.
    #[prost(string, optional, tag = "6")]
    pub header: Option<String>,
    /// The value that header must have, or `None` for any value.
    #[prost(string, optional, tag = "7")]
    pub header_value: Option<String>,
}

/// Where a page starts.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct PageCursor {
    /// Position in the leader's queue.
    #[prost(uint64, tag = "1")]
    pub position: u64,
    /// True if the page contains the messages before the position.
    #[prost(bool, tag = "2")]
    pub is_backward: bool,
}

/// The target and size of a move.
#[derive(Clone, PartialEq, Message)]
pub struct MoveQuery {
    /// The target queue, or `None` to return dead letters to their original queues.
    #[prost(string, optional, tag = "1")]
    pub target: Option<String>,
    /// Maximum number of messages.
    #[prost(uint64, tag = "2")]
    pub messages_max: u64,
}

/// The result of any operation.
#[derive(Clone, PartialEq, Message)]
pub struct QueryReply {
    /// Number of purged or moved messages.
    #[prost(uint64, tag = "2")]
    pub removed: u64,
    /// Number of messages that the target rejected.
    #[prost(uint64, tag = "3")]
    pub refused: u64,
    /// Number of messages that could not be read from disk.
    #[prost(uint64, tag = "4")]
    pub unreadable: u64,
    /// The messages in the page.
    #[prost(message, repeated, tag = "5")]
    pub messages: Vec<SeenMessage>,
    /// Where the next page starts, or `None` after the last page.
    #[prost(message, optional, tag = "6")]
    pub next: Option<PageCursor>,
    /// Number of dead letters that were not moved because their consumer group no longer exists.
    #[prost(uint64, tag = "7")]
    pub orphaned: u64,
}

/// A browsed message and its state on the leader.
#[derive(Clone, PartialEq, Message)]
pub struct SeenMessage {
    /// Position in the leader's queue.
    #[prost(uint64, tag = "1")]
    pub position: u64,
    /// The message.
    #[prost(message, required, tag = "2")]
    pub message: QueueMessage,
    /// True if a consumer holds the message.
    #[prost(bool, tag = "3")]
    pub is_leased: bool,
    /// Time until the message is due, if it is delayed.
    #[prost(uint64, optional, tag = "4")]
    pub wait_ms: Option<u64>,
}
