//! Data about queues as it travels between nodes, in the encoding of Protocol Buffers.

use std::collections::BTreeMap;

use primer_core::{queue, shares::TenantId};
pub use prost::{
    Message,
    bytes::{Bytes, BytesMut},
};

use super::summary::Summary;
use crate::session::MessageIdSet;

/// Message from one node to another. Packets arrive once and in order while both processes live.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Packet {
    /// Sender.
    #[prost(uint64, tag = "1")]
    pub from: u64,
    /// Parts, each about one queue.
    #[prost(message, repeated, tag = "2")]
    pub parts: Vec<Part>,
}

/// Data about one queue.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Part {
    /// Name of the queue.
    #[prost(string, tag = "1")]
    pub queue: String,
    /// Writer of the sending replica.
    #[prost(uint64, tag = "2")]
    pub writer: u64,
    /// True if the queue is listed at the sender.
    #[prost(bool, tag = "3")]
    pub exists: bool,
    /// Step of the present round.
    #[prost(message, optional, tag = "4")]
    pub update: Option<Update>,
    /// Messages of the update.
    #[prost(message, repeated, tag = "5")]
    pub copies: Vec<QueueMessage>,
    /// Identifiers of acknowledged messages, whose copies may never have been sent.
    #[prost(message, repeated, tag = "6")]
    pub finished_ids: Vec<FinishedId>,
    /// All consumers at the sender, after a change.
    #[prost(message, optional, tag = "7")]
    pub consumers: Option<Consumers>,
    /// Messages for consumers at the receiver.
    #[prost(message, repeated, tag = "8")]
    pub dispatches: Vec<Dispatch>,
    /// Answers of consumers at the sender.
    #[prost(message, repeated, tag = "9")]
    pub verdicts: Vec<Verdict>,
}

/// Step of a round between two replicas.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Update {
    /// Writer of the receiving replica; 0 if unknown.
    #[prost(uint64, tag = "1")]
    pub receiver: u64,
    /// The round. A higher round replaces a lower round.
    #[prost(uint64, tag = "2")]
    pub round: u64,
    /// Number of the update in the round, from 1.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// Number of the last update carried out by the sender.
    #[prost(uint64, tag = "4")]
    pub confirmed: u64,
    /// True if the receiver confirms the update at once.
    #[prost(bool, tag = "5")]
    pub wants_answer: bool,
    /// True if the sender takes no further messages in the round.
    #[prost(bool, tag = "6")]
    pub is_refusing: bool,
    /// Changes of the state; the whole state in the first update.
    #[prost(message, required, tag = "7")]
    pub summary: Summary,
    /// Messages that the sender needs no copy of.
    #[prost(message, required, tag = "8")]
    pub seen: MessageIdSet,
    /// True if the messages with the update are older than the round.
    #[prost(bool, tag = "9")]
    pub is_backlog: bool,
    /// True if further such messages may follow.
    #[prost(bool, tag = "10")]
    pub has_backlog: bool,
    /// True if the sender has chosen itself as a holder.
    #[prost(bool, tag = "11")]
    pub is_chosen: bool,
    /// True if the sender takes the receiver for a holder.
    #[prost(bool, tag = "12")]
    pub is_to_holder: bool,
    /// True if the receiver confirms the update only after all its messages are durable.
    #[prost(bool, tag = "13")]
    pub wants_stored: bool,
    /// From the leader, for a receiver that lacks messages.
    #[prost(message, optional, tag = "14")]
    pub inventory: Option<Inventory>,
    /// True if the sender keeps its place among the holders even while it is full.
    #[prost(bool, tag = "15")]
    pub keeps_place: bool,
}

/// Messages of the leader, without their contents.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Inventory {
    /// All held messages, and some that are done.
    #[prost(message, required, tag = "1")]
    pub message_ids: MessageIdSet,
    /// Statistics of these messages.
    #[prost(message, required, tag = "2")]
    pub stats: QueueStats,
}

/// Statistics of a queue.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueueStats {
    /// Number of messages.
    #[prost(message, required, tag = "1")]
    pub messages: Usage,
    /// Bytes of the messages.
    #[prost(message, required, tag = "2")]
    pub bytes: Usage,
    /// Publishing time of the oldest message, in milliseconds since 1970; missing if unknown.
    #[prost(uint64, optional, tag = "3")]
    pub oldest_unix_ms: Option<u64>,
    /// Statistics of the groups, by name.
    #[prost(btree_map = "string, message", tag = "4")]
    pub groups: BTreeMap<String, GroupStats>,
}

/// A [`queue::Usage`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Usage {
    /// Amount of all users.
    #[prost(uint64, tag = "1")]
    pub total: u64,
    /// User with more than the share.
    #[prost(uint32, tag = "2")]
    pub greedy: u32,
    /// Amount of that user beyond the share; 0 if there is no such user.
    #[prost(uint64, tag = "3")]
    pub excess: u64,
}

impl From<queue::Usage> for Usage {
    fn from(queue::Usage { total, greedy, excess }: queue::Usage) -> Self {
        Self { total, greedy: greedy.to_bits(), excess }
    }
}

impl From<Usage> for queue::Usage {
    fn from(Usage { total, greedy, excess }: Usage) -> Self {
        Self { total, greedy: TenantId::from_bits(greedy), excess }
    }
}

/// Messages of a group, as in [`queue::GroupStats`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct GroupStats {
    /// Messages that the group has not finished.
    #[prost(uint64, tag = "1")]
    pub pending: u64,
    /// Messages that consumers hold.
    #[prost(uint64, tag = "2")]
    pub leased: u64,
    /// Messages that wait for a time.
    #[prost(uint64, tag = "3")]
    pub waiting: u64,
}

/// Message of a queue.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueueMessage {
    /// Note with the message ID, as in the store.
    #[prost(bytes = "bytes", tag = "1")]
    pub note: Bytes,
    /// Expiry, topic, properties and payload.
    #[prost(bytes = "bytes", tag = "2")]
    pub content: Bytes,
    /// Time until the message is due.
    #[prost(uint64, tag = "3")]
    pub delay_ms: u64,
    /// Time for which the identifier stays known.
    #[prost(uint64, tag = "4")]
    pub window_ms: u64,
}

/// Identifier of an acknowledged message.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FinishedId {
    /// The identifier.
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    /// Rest of the window.
    #[prost(uint64, tag = "2")]
    pub window_ms: u64,
}

/// Consumers of a queue at one node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Consumers {
    /// The consumers.
    #[prost(message, repeated, tag = "1")]
    pub all: Vec<Consumer>,
}

/// Consumer with its credit.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Consumer {
    /// Number at the node of the consumer.
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// Name of the group.
    #[prost(string, tag = "2")]
    pub group: String,
    /// Maximum number of unanswered messages.
    #[prost(uint32, tag = "3")]
    pub credit: u32,
    /// Duration of each lease; missing for no limit.
    #[prost(uint64, optional, tag = "4")]
    pub lease_ms: Option<u64>,
    /// True if only one node of the cluster may have such a consumer active in the group.
    #[prost(bool, tag = "5")]
    pub is_exclusive: bool,
    /// True if the number of unanswered messages follows the speed of the consumer.
    #[prost(bool, tag = "6")]
    pub is_adaptive: bool,
}

/// Delivery by the leader.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Dispatch {
    /// Writer of the replica with the consumer.
    #[prost(uint64, tag = "1")]
    pub receiver: u64,
    /// Number of the consumer.
    #[prost(uint32, tag = "2")]
    pub consumer: u32,
    /// Lease at the leader; missing in an at-most-once group.
    #[prost(uint64, optional, tag = "3")]
    pub lease: Option<u64>,
    /// Position at the leader.
    #[prost(uint64, tag = "4")]
    pub position: u64,
    /// Number of the attempt, from 1.
    #[prost(uint32, tag = "5")]
    pub attempt: u32,
    /// The message.
    #[prost(message, required, tag = "6")]
    pub message: QueueMessage,
    /// Number of deliveries in a row that have ended without an answer.
    #[prost(uint32, tag = "7")]
    pub unanswered: u32,
    /// True if another leader may have delivered the message.
    #[prost(bool, tag = "8")]
    pub is_doubtful: bool,
}

/// Answer to a [`Dispatch`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Verdict {
    /// Writer of the dispatching replica.
    #[prost(uint64, tag = "1")]
    pub receiver: u64,
    /// Number of the consumer.
    #[prost(uint32, tag = "2")]
    pub consumer: u32,
    /// Lease at the leader.
    #[prost(uint64, tag = "3")]
    pub lease: u64,
    /// Position at the leader.
    #[prost(uint64, tag = "4")]
    pub position: u64,
    /// Kind of the answer.
    #[prost(enumeration = "VerdictKind", tag = "5")]
    pub kind: i32,
    /// Delay of a retry, or new duration of the lease.
    #[prost(uint64, optional, tag = "6")]
    pub time_ms: Option<u64>,
    /// Reason of a rejection.
    #[prost(string, optional, tag = "7")]
    pub reason: Option<String>,
}

/// Kind of a [`Verdict`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum VerdictKind {
    /// The message returns, and the delivery does not count.
    Release = 0,
    /// The message is handled.
    Ack = 1,
    /// The message returns after a delay.
    Nack = 2,
    /// The message becomes a dead letter.
    Reject = 3,
    /// The lease gets a new duration.
    Extend = 4,
    /// The consumer has taken a message without a lease.
    Taken = 5,
    /// The consumer has ended while it worked on the message.
    Crash = 6,
    /// The consumer has ended, and may never have begun the message.
    Abandon = 7,
}

impl VerdictKind {
    /// Returns the kind of a verdict, and the delay of its retry.
    #[must_use]
    pub const fn of(verdict: queue::Verdict) -> (Self, Option<u64>) {
        match verdict {
            queue::Verdict::Ack => (Self::Ack, None),
            queue::Verdict::Nack { delay_ms } => (Self::Nack, delay_ms),
            queue::Verdict::Reject => (Self::Reject, None),
            queue::Verdict::Release => (Self::Release, None),
            queue::Verdict::Crash => (Self::Crash, None),
            queue::Verdict::Abandon => (Self::Abandon, None),
        }
    }

    /// Returns the verdict of this kind; `None` for a kind that ends no lease.
    #[must_use]
    pub const fn verdict(self, delay_ms: Option<u64>) -> Option<queue::Verdict> {
        match self {
            Self::Ack => Some(queue::Verdict::Ack),
            Self::Nack => Some(queue::Verdict::Nack { delay_ms }),
            Self::Reject => Some(queue::Verdict::Reject),
            Self::Release => Some(queue::Verdict::Release),
            Self::Crash => Some(queue::Verdict::Crash),
            Self::Abandon => Some(queue::Verdict::Abandon),
            Self::Extend | Self::Taken => None,
        }
    }
}
