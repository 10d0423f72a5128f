//! Queue data as sent between nodes, encoded as Protocol Buffers.

use std::collections::BTreeMap;

use primer_core::{queue, shares::TenantId};
pub use prost::{
    Message,
    bytes::{Bytes, BytesMut},
};

use super::summary::ReplicaSummary;
use crate::message_id::MessageIdSet;

/// A message from one node to another. Packets arrive exactly once and in order while both processes are running.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueuePacket {
    /// The sender's node ID.
    #[prost(uint64, tag = "1")]
    pub from: u64,
    /// One part per queue.
    #[prost(message, repeated, tag = "2")]
    pub parts: Vec<QueuePart>,
}

/// The data for one queue.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueuePart {
    /// Name of the queue.
    #[prost(string, tag = "1")]
    pub queue: String,
    /// The sending replica's writer ID.
    #[prost(uint64, tag = "2")]
    pub writer: u64,
    /// True if the queue is listed on the sender.
    #[prost(bool, tag = "3")]
    pub exists: bool,
    /// The next step in the current round.
    #[prost(message, optional, tag = "4")]
    pub update: Option<ReplicaUpdate>,
    /// The messages that belong to the update.
    #[prost(message, repeated, tag = "5")]
    pub copies: Vec<QueueMessage>,
    /// Deduplication IDs of acknowledged messages, whose copies may never have been sent.
    #[prost(message, repeated, tag = "6")]
    pub finished_ids: Vec<FinishedId>,
    /// All of the sender's consumers, included after a change.
    #[prost(message, optional, tag = "7")]
    pub consumers: Option<ConsumerList>,
    /// Messages for consumers on the receiver.
    #[prost(message, repeated, tag = "8")]
    pub dispatches: Vec<QueueDispatch>,
    /// Responses from consumers on the sender.
    #[prost(message, repeated, tag = "9")]
    pub verdicts: Vec<QueueVerdict>,
}

/// One step in a round between two replicas.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReplicaUpdate {
    /// The receiving replica's writer ID, or 0 if unknown.
    #[prost(uint64, tag = "1")]
    pub receiver: u64,
    /// The round number. A higher round supersedes a lower one.
    #[prost(uint64, tag = "2")]
    pub round: u64,
    /// The update's number within the round, starting at 1.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// Number of the last update that the sender has applied.
    #[prost(uint64, tag = "4")]
    pub confirmed: u64,
    /// True if the receiver should confirm the update immediately.
    #[prost(bool, tag = "5")]
    pub wants_answer: bool,
    /// True if the sender accepts no more messages in this round.
    #[prost(bool, tag = "6")]
    pub is_refusing: bool,
    /// Changes to the state, or the full state in the first update.
    #[prost(message, required, tag = "7")]
    pub summary: ReplicaSummary,
    /// Messages that the sender does not need a copy of.
    #[prost(message, required, tag = "8")]
    pub seen: MessageIdSet,
    /// True if the messages sent with this update predate the round.
    #[prost(bool, tag = "9")]
    pub is_backlog: bool,
    /// True if more such messages may follow.
    #[prost(bool, tag = "10")]
    pub has_backlog: bool,
    /// True if the sender has chosen itself as a holder.
    #[prost(bool, tag = "11")]
    pub is_chosen: bool,
    /// True if the sender considers the receiver a holder.
    #[prost(bool, tag = "12")]
    pub is_to_holder: bool,
    /// True if the receiver must not confirm the update until all of its messages are durable.
    #[prost(bool, tag = "13")]
    pub wants_stored: bool,
    /// Sent by the leader to a receiver that is missing messages.
    #[prost(message, optional, tag = "14")]
    pub inventory: Option<Inventory>,
    /// True if the sender keeps its place among the holders even while it is full.
    #[prost(bool, tag = "15")]
    pub keeps_place: bool,
}

/// A list of the leader's messages, without their contents.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Inventory {
    /// All held messages, plus some that are done.
    #[prost(message, required, tag = "1")]
    pub message_ids: MessageIdSet,
    /// Statistics for those messages.
    #[prost(message, required, tag = "2")]
    pub stats: QueueStats,
}

/// Statistics of a queue.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueueStats {
    /// Number of messages.
    #[prost(message, required, tag = "1")]
    pub messages: WireUsage,
    /// Total size of the messages, in bytes.
    #[prost(message, required, tag = "2")]
    pub bytes: WireUsage,
    /// Publish time of the oldest message, in milliseconds since 1970, or `None` if unknown.
    #[prost(uint64, optional, tag = "3")]
    pub oldest_unix_ms: Option<u64>,
    /// Per-group statistics, keyed by name.
    #[prost(btree_map = "string, message", tag = "4")]
    pub groups: BTreeMap<String, WireGroupStats>,
}

/// The wire form of a [`queue::WatermarkUsage`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct WireUsage {
    /// The total across all users.
    #[prost(uint64, tag = "1")]
    pub total: u64,
    /// The user who is over their share.
    #[prost(uint32, tag = "2")]
    pub greedy: u32,
    /// How far that user is over their share, or 0 if there is no such user.
    #[prost(uint64, tag = "3")]
    pub excess: u64,
}

impl From<queue::WatermarkUsage> for WireUsage {
    fn from(queue::WatermarkUsage { total, greedy, excess }: queue::WatermarkUsage) -> Self {
        Self { total, greedy: greedy.to_bits(), excess }
    }
}

impl From<WireUsage> for queue::WatermarkUsage {
    fn from(WireUsage { total, greedy, excess }: WireUsage) -> Self {
        Self { total, greedy: TenantId::from_bits(greedy), excess }
    }
}

/// A group's message counts, as in [`queue::GroupStats`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct WireGroupStats {
    /// Messages that the group has not finished.
    #[prost(uint64, tag = "1")]
    pub pending: u64,
    /// Messages held by consumers.
    #[prost(uint64, tag = "2")]
    pub leased: u64,
    /// Messages that are waiting out a delay.
    #[prost(uint64, tag = "3")]
    pub waiting: u64,
}

/// A queue message as sent between nodes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueueMessage {
    /// The note containing the message ID, encoded as in the store.
    #[prost(bytes = "bytes", tag = "1")]
    pub note: Bytes,
    /// Expiry, topic, properties and payload.
    #[prost(bytes = "bytes", tag = "2")]
    pub content: Bytes,
    /// Time until the message is due.
    #[prost(uint64, tag = "3")]
    pub delay_ms: u64,
    /// How long the deduplication ID is remembered.
    #[prost(uint64, tag = "4")]
    pub window_ms: u64,
}

/// The deduplication ID of an acknowledged message.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FinishedId {
    /// The deduplication ID.
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    /// Time remaining in the deduplication window.
    #[prost(uint64, tag = "2")]
    pub window_ms: u64,
}

/// A queue's consumers on one node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConsumerList {
    /// The complete list of consumers.
    #[prost(message, repeated, tag = "1")]
    pub all: Vec<ConsumerCredit>,
}

/// A consumer and its credit.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConsumerCredit {
    /// The consumer's ID on its own node.
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// Name of the group.
    #[prost(string, tag = "2")]
    pub group: String,
    /// Maximum number of unsettled messages.
    #[prost(uint32, tag = "3")]
    pub credit: u32,
    /// Duration of each lease, or `None` for no limit.
    #[prost(uint64, optional, tag = "4")]
    pub lease_ms: Option<u64>,
    /// True if such a consumer may only be active in the group on one node of the cluster at a time.
    #[prost(bool, tag = "5")]
    pub is_exclusive: bool,
    /// True if the number of unsettled messages adapts to the consumer's speed.
    #[prost(bool, tag = "6")]
    pub is_adaptive: bool,
}

/// A delivery from the leader.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueueDispatch {
    /// Writer ID of the replica that has the consumer.
    #[prost(uint64, tag = "1")]
    pub receiver: u64,
    /// The consumer's ID.
    #[prost(uint32, tag = "2")]
    pub consumer: u32,
    /// The lease on the leader, or `None` in an at-most-once group.
    #[prost(uint64, optional, tag = "3")]
    pub lease: Option<u64>,
    /// Position in the leader's queue.
    #[prost(uint64, tag = "4")]
    pub position: u64,
    /// The delivery attempt, starting at 1.
    #[prost(uint32, tag = "5")]
    pub attempt: u32,
    /// The message.
    #[prost(message, required, tag = "6")]
    pub message: QueueMessage,
    /// Number of consecutive deliveries that ended without a response.
    #[prost(uint32, tag = "7")]
    pub unanswered: u32,
    /// True if another leader may have delivered the message.
    #[prost(bool, tag = "8")]
    pub is_doubtful: bool,
}

/// The response to a [`QueueDispatch`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueueVerdict {
    /// The dispatching replica's writer ID.
    #[prost(uint64, tag = "1")]
    pub receiver: u64,
    /// The consumer's ID.
    #[prost(uint32, tag = "2")]
    pub consumer: u32,
    /// The lease on the leader.
    #[prost(uint64, tag = "3")]
    pub lease: u64,
    /// Position in the leader's queue.
    #[prost(uint64, tag = "4")]
    pub position: u64,
    /// The kind of verdict.
    #[prost(enumeration = "VerdictKind", tag = "5")]
    pub kind: i32,
    /// The retry delay or the new lease duration.
    #[prost(uint64, optional, tag = "6")]
    pub time_ms: Option<u64>,
    /// The reason for a rejection.
    #[prost(string, optional, tag = "7")]
    pub reason: Option<String>,
}

/// The kind of a [`QueueVerdict`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum VerdictKind {
    /// The message is requeued, and the delivery is not counted.
    Release = 0,
    /// The message was processed.
    Ack = 1,
    /// The message is requeued after a delay.
    Nack = 2,
    /// The message is dead-lettered.
    Reject = 3,
    /// The lease is given a new duration.
    Extend = 4,
    /// The consumer has received a message that has no lease.
    Taken = 5,
    /// The consumer terminated while processing the message.
    Crash = 6,
    /// The consumer terminated, possibly before starting on the message.
    Abandon = 7,
}

impl VerdictKind {
    /// Returns a verdict's kind and its retry delay.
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

    /// Converts this kind to a verdict, or returns `None` if it does not end a lease.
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
