//! Queries to the home of a queue and their replies, in the encoding of Protocol Buffers.

use primer_mesh::queue::wire::QueueMessage;
use prost::{Message, Oneof};

use crate::cluster::{Answer, Request};

#[derive(Clone, PartialEq, Message)]
pub(super) struct Query {
    #[prost(uint64, tag = "1")]
    pub(super) from: u64,
    #[prost(fixed64, tag = "2")]
    pub(super) number: u64,
    #[prost(string, tag = "3")]
    pub(super) queue: String,
    #[prost(oneof = "Operation", tags = "4, 5, 6")]
    pub(super) operation: Option<Operation>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Operation {
    #[prost(message, tag = "4")]
    Browse(BrowseQuery),
    #[prost(message, tag = "5")]
    Purge(()),
    #[prost(message, tag = "6")]
    Move(MoveQuery),
}

/// A [`Browse`](crate::Browse).
#[derive(Clone, PartialEq, Message)]
pub(super) struct BrowseQuery {
    #[prost(message, required, tag = "1")]
    pub(super) from: Cursor,
    #[prost(uint64, tag = "2")]
    pub(super) messages_max: u64,
    #[prost(string, optional, tag = "3")]
    pub(super) topic: Option<String>,
    #[prost(uint64, optional, tag = "4")]
    pub(super) since_unix_ms: Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    pub(super) until_unix_ms: Option<u64>,
    #[prost(string, optional, tag = "6")]
    pub(super) header: Option<String>,
    #[prost(string, optional, tag = "7")]
    pub(super) header_value: Option<String>,
}

/// A [`BrowseFrom`](crate::BrowseFrom).
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Cursor {
    #[prost(uint64, tag = "1")]
    pub(super) position: u64,
    #[prost(bool, tag = "2")]
    pub(super) is_backward: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MoveQuery {
    /// Missing if dead letters return to their queues.
    #[prost(string, optional, tag = "1")]
    pub(super) target: Option<String>,
    #[prost(uint64, tag = "2")]
    pub(super) messages_max: u64,
}

/// Result of any operation. It travels as a request of its own, because the answer to a request is one byte.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Reply {
    #[prost(fixed64, tag = "1")]
    pub(super) number: u64,
    /// Number of purged or moved messages.
    #[prost(uint64, tag = "2")]
    pub(super) removed: u64,
    #[prost(uint64, tag = "3")]
    pub(super) refused: u64,
    #[prost(uint64, tag = "4")]
    pub(super) unreadable: u64,
    #[prost(message, repeated, tag = "5")]
    pub(super) messages: Vec<SeenMessage>,
    #[prost(message, optional, tag = "6")]
    pub(super) next: Option<Cursor>,
}

/// A [`Seen`](crate::info::Seen).
#[derive(Clone, PartialEq, Message)]
pub(super) struct SeenMessage {
    #[prost(uint64, tag = "1")]
    pub(super) position: u64,
    #[prost(message, required, tag = "2")]
    pub(super) message: QueueMessage,
    #[prost(bool, tag = "3")]
    pub(super) is_leased: bool,
    /// Time until the message is due, if it waits.
    #[prost(uint64, optional, tag = "4")]
    pub(super) wait_ms: Option<u64>,
}

/// Answer of a node that is going to send a [`Reply`]. An older version gives none.
#[derive(Debug)]
pub(super) struct Begun;

impl Request for Query {
    const CHANNEL: &'static str = "$cluster/queues/query";
    type Answer = Begun;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok().filter(|query| query.operation.is_some())
    }
}

impl Answer for Begun {
    fn to_code(&self) -> Option<u8> {
        Some(1)
    }

    fn from_code(code: Option<u8>) -> Option<Self> {
        code.map(|_| Self)
    }
}

impl Request for Reply {
    const CHANNEL: &'static str = "$cluster/queues/reply";
    type Answer = ();

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}
