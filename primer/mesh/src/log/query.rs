//! Records, and queries between nodes, in the encoding of Protocol Buffers.

use std::ops::Range;

use super::{
    encoded::Row,
    wire::{Append, Bytes, Generation, Incarnation, LogId, Message, Packet, Progress, Put, Receipt},
};
use crate::queue::wire::VerdictKind;

/// Outcome of a query that has failed.
pub mod fault {
    /// The node is not the head, or does not know the log. The query may be repeated.
    pub const NOT_NOW: u32 = 1;
    /// An entry does not have the expected value, a group does not exist, or the chain has changed.
    pub const CONFLICT: u32 = 2;
    /// The log has no room for another group.
    pub const TOO_MANY: u32 = 3;
}

/// Record without its offset and time.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Content {
    /// Topic, properties and payload, as in `primer_core::message_bytes`.
    #[prost(bytes = "bytes", tag = "1")]
    pub message: Bytes,
    /// Client identifier or name of the publisher.
    #[prost(string, optional, tag = "2")]
    pub publisher: Option<String>,
    /// Ordering key.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub key: Option<Bytes>,
    /// Number of rules that the message has passed through.
    #[prost(uint32, tag = "4")]
    pub hops: u32,
    /// Time of the publish, if it is before that of the batch: the record has waited in an outbox, or a wrong clock has
    /// moved the time of the log ahead.
    #[prost(uint64, optional, tag = "5")]
    pub published_unix_ms: Option<u64>,
    /// Place that the record has had in an outbox with provisional readers.
    #[prost(message, optional, tag = "6")]
    pub provisional: Option<ProvisionalPlace>,
}

/// The field [`Content::published_unix_ms`] alone, which decodes without copies.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PublishedOnly {
    /// Time of the publish.
    #[prost(uint64, optional, tag = "5")]
    pub published_unix_ms: Option<u64>,
}

/// The field [`Content::provisional`] alone, which decodes without copies.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProvisionalOnly {
    /// Place of the record.
    #[prost(message, optional, tag = "6")]
    pub provisional: Option<ProvisionalPlace>,
}

/// Place of a record in an outbox.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProvisionalPlace {
    /// Random number of the outbox, for the time of one process.
    #[prost(fixed64, tag = "1")]
    pub outbox: u64,
    /// Provisional offset.
    #[prost(fixed64, tag = "2")]
    pub offset: u64,
    /// Groups that have acknowledged the record there.
    #[prost(string, repeated, tag = "3")]
    pub done_by: Vec<String>,
}

/// Consecutive records. Also the body of a block.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Page {
    /// Offset of the first record.
    #[prost(uint64, tag = "1")]
    pub first: u64,
    /// Time of each record, in milliseconds since 1970.
    #[prost(uint64, repeated, tag = "2")]
    pub unix_ms: Vec<u64>,
    /// Each an encoded [`Content`].
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub records: Vec<Bytes>,
}

/// Message between two incarnations.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Frame {
    /// Sender.
    #[prost(fixed64, tag = "1")]
    pub from: Incarnation,
    /// Receiver.
    #[prost(fixed64, tag = "2")]
    pub to: Incarnation,
    /// Message of the register, or of a chain.
    #[prost(message, optional, tag = "3")]
    pub packet: Option<Packet>,
    /// Query of the sender.
    #[prost(message, optional, tag = "5")]
    pub query: Option<Query>,
    /// Answer to a query of the receiver.
    #[prost(message, optional, tag = "6")]
    pub answer: Option<Answer>,
    /// True if the sender has known a later state of the receiver's disk (R7).
    #[prost(bool, tag = "7")]
    pub is_outdated: bool,
    /// Process that is outdated. Links repeat old frames to the next process of a node.
    #[prost(uint64, tag = "8")]
    pub start: u64,
    /// Generation of the sender's disk.
    #[prost(message, optional, tag = "9")]
    pub generation: Option<Generation>,
    /// Last generation of the receiver's disk that the sender knows.
    #[prost(message, optional, tag = "10")]
    pub known: Option<Generation>,
}

/// Question or request about a log. Without any, the answer has the status.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Query {
    /// The log.
    #[prost(fixed64, tag = "1")]
    pub log: LogId,
    /// Records to append.
    #[prost(message, optional, tag = "2")]
    pub append: Option<Append>,
    /// Entry to change.
    #[prost(message, optional, tag = "3")]
    pub put: Option<Put>,
    /// Offset of the first record to return.
    #[prost(uint64, optional, tag = "4")]
    pub read: Option<u64>,
    /// True if the answer may wait for new records, or for pending commits.
    #[prost(bool, tag = "5")]
    pub waits: bool,
    /// Time whose first offset is wanted.
    #[prost(uint64, optional, tag = "6")]
    pub seek: Option<u64>,
    /// Request of a consumer.
    #[prost(message, optional, tag = "7")]
    pub pull: Option<Pull>,
    /// True if no publisher waits for the records of the append.
    #[prost(bool, tag = "8")]
    pub is_unawaited: bool,
    /// Epoch by whose chain the sender has decided to empty its outbox. A head with a later one answers
    /// [`fault::CONFLICT`], because the sender may no longer be among the replicas.
    #[prost(uint64, optional, tag = "9")]
    pub epoch: Option<u64>,
    /// Time of the last publish in an append, in milliseconds since 1970, if the members agree on the time.
    #[prost(uint64, optional, tag = "10")]
    pub published_unix_ms: Option<u64>,
    /// Time for which the offset after the last earlier record is wanted.
    #[prost(uint64, optional, tag = "11")]
    pub seek_end: Option<u64>,
}

/// Request of a consumer.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Pull {
    /// Name and filter of the group.
    #[prost(string, tag = "1")]
    pub group: String,
    /// Random number of the consumer.
    #[prost(uint64, tag = "2")]
    pub consumer: u64,
    /// Maximum number of unsettled records; 0 if the request asks for none.
    #[prost(uint32, tag = "3")]
    pub prefetch: u32,
    /// Answers to earlier deliveries.
    #[prost(message, repeated, tag = "4")]
    pub verdicts: Vec<Verdict>,
    /// True if the consumer takes no more records.
    #[prost(bool, tag = "5")]
    pub is_closed: bool,
    /// True if the consumer has also settled all records that it has seen.
    #[prost(bool, tag = "6")]
    pub has_left: bool,
    /// True if `prefetch` is only the upper bound.
    #[prost(bool, tag = "7")]
    pub is_adaptive: bool,
    /// Lease that the consumer has asked for.
    #[prost(uint64, optional, tag = "8")]
    pub lease_ms: Option<u64>,
    /// Set in a request to the provisional dispatcher of the consumer's own node: the progress of a group that the log
    /// does not have yet.
    #[prost(message, optional, tag = "9")]
    pub provisional: Option<Progress>,
}

/// Answer to a delivery.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Verdict {
    /// Random number of the consumer.
    #[prost(uint64, tag = "1")]
    pub consumer: u64,
    /// Offset of the record.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// Delay of a retry, or new duration of the lease. `None` for the usual time.
    #[prost(uint64, optional, tag = "3")]
    pub time_ms: Option<u64>,
    /// Kind of the answer.
    #[prost(enumeration = "VerdictKind", tag = "4")]
    pub kind: i32,
    /// Reason of a rejection.
    #[prost(string, optional, tag = "5")]
    pub reason: Option<String>,
    /// True if the consumer cannot take the record.
    #[prost(bool, tag = "6")]
    pub is_declined: bool,
}

/// Answer to a query.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Answer {
    /// One of [`fault`]; 0 for success.
    #[prost(uint32, tag = "1")]
    pub fault: u32,
    /// Result of an append or a put.
    #[prost(message, optional, tag = "2")]
    pub receipt: Option<Receipt>,
    /// Log as the node has it.
    #[prost(message, optional, tag = "3")]
    pub status: Option<Status>,
    /// Result of `read`.
    #[prost(message, optional, tag = "4")]
    pub page: Option<Page>,
    /// Result of `seek`.
    #[prost(uint64, optional, tag = "5")]
    pub found: Option<u64>,
    /// Result of a pull.
    #[prost(message, repeated, tag = "6")]
    pub dispatches: Vec<Dispatch>,
    /// Length of the chain that has committed an append; `None` in other answers.
    #[prost(uint32, optional, tag = "7")]
    pub copies: Option<u32>,
}

/// Record for a consumer.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Dispatch {
    /// Offset of the record.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// Time of the record, in milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
    /// Encoded [`Content`].
    #[prost(bytes = "bytes", tag = "3")]
    pub record: Bytes,
    /// Number of the attempt, from 1.
    #[prost(uint32, tag = "4")]
    pub attempt: u32,
    /// Number of records that are gone before this one.
    #[prost(uint64, tag = "5")]
    pub skipped: u64,
    /// Number of deliveries in a row that have ended without an answer.
    #[prost(uint32, tag = "6")]
    pub unanswered: u32,
    /// True if an earlier head may have delivered the record.
    #[prost(bool, tag = "7")]
    pub is_doubtful: bool,
}

/// Log as one node has it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Status {
    /// True if the node is a replica in the present chain.
    #[prost(bool, tag = "1")]
    pub is_member: bool,
    /// Trim point.
    #[prost(uint64, tag = "2")]
    pub first: u64,
    /// Watermark.
    #[prost(uint64, tag = "3")]
    pub end: u64,
    /// Records that the node has, in ascending order.
    #[prost(message, repeated, tag = "4")]
    pub held: Vec<Span>,
    /// Offsets that forced ranges have skipped.
    #[prost(message, repeated, tag = "5")]
    pub gaps: Vec<Span>,
    /// Bytes in the files and in the store.
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
    /// Time of the oldest record, in milliseconds since 1970.
    #[prost(uint64, optional, tag = "7")]
    pub first_unix_ms: Option<u64>,
    /// Time of the latest append.
    #[prost(uint64, tag = "8")]
    pub last_unix_ms: u64,
    /// Number of damaged blocks that the node has found since its start.
    #[prost(uint64, tag = "9")]
    pub damaged: u64,
    /// Consumer groups.
    #[prost(message, repeated, tag = "10")]
    pub groups: Vec<GroupStatus>,
    /// True if the disk limit of the node may have removed its oldest records.
    #[prost(bool, tag = "11")]
    pub may_have_evicted: bool,
    /// Number of records that the node has above the watermark.
    #[prost(uint64, tag = "12")]
    pub uncommitted: u64,
}

/// Offsets from `first` to before `end`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Span {
    /// First offset.
    #[prost(uint64, tag = "1")]
    pub first: u64,
    /// Offset behind the last one.
    #[prost(uint64, tag = "2")]
    pub end: u64,
}

/// Group as a replica has it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GroupStatus {
    /// Name and filter.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Encoded [`Progress`].
    #[prost(bytes = "bytes", tag = "2")]
    pub progress: Bytes,
    /// Number of consumers. Only the head knows it.
    #[prost(uint32, tag = "3")]
    pub consumers: u32,
}

impl Verdict {
    /// Creates a verdict. Without `time_ms`, the usual time applies.
    #[must_use]
    pub fn new(consumer: u64, offset: u64, kind: VerdictKind, time_ms: Option<u64>) -> Self {
        Self { consumer, offset, time_ms, kind: kind.into(), ..Self::default() }
    }
}

impl Answer {
    /// Returns an answer with one of the numbers in [`fault`].
    #[must_use]
    pub fn failed(fault: u32) -> Self {
        Self { fault, ..Self::default() }
    }
}

impl Page {
    /// Returns the offset behind the last record.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.first.saturating_add(self.records.len() as u64)
    }

    /// Returns the length of all records.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    /// Returns offset, time and bytes of each record.
    pub fn rows(self) -> impl Iterator<Item = Row> {
        (self.first..self.end())
            .zip(self.unix_ms)
            .zip(self.records)
            .map(|((offset, unix_ms), record)| (offset, unix_ms, record))
    }

    /// Gathers records into pages of about `bytes_max` bytes.
    pub fn gather(rows: impl Iterator<Item = Row>, bytes_max: usize) -> impl Iterator<Item = Self> {
        let mut rows = rows.peekable();
        std::iter::from_fn(move || {
            let mut page = Self { first: rows.peek()?.0, ..Self::default() };
            let mut bytes = 0;
            while let Some((_, unix_ms, record)) =
                rows.next_if(|(offset, ..)| *offset == page.end() && bytes < bytes_max)
            {
                bytes += record.len() + size_of::<u64>();
                page.unix_ms.push(unix_ms);
                page.records.push(record);
            }
            Some(page)
        })
    }
}

impl Span {
    /// Returns true if the span has an offset.
    #[must_use]
    pub const fn contains(self, offset: u64) -> bool {
        self.first <= offset && offset < self.end
    }
}

impl Status {
    /// Returns true if another replica has all records of this node that it can have.
    #[must_use]
    pub fn is_covered_by(&self, other: &Self) -> bool {
        other.is_member && self.held.iter().all(|span| other.next_missing(span.first) >= span.end.min(other.end))
    }

    /// Returns the beginning of the hole that ends at `offset`, if there is one.
    #[must_use]
    pub fn before_hole(&self, offset: u64) -> u64 {
        let before = self.held.iter().rfind(|span| span.first < offset);
        before.map_or(0, |span| span.end.min(offset)).max(self.first)
    }

    /// Returns the number of records from `first` to before `end`.
    #[must_use]
    pub fn count(&self, first: u64, end: u64) -> u64 {
        let skipped = self.gaps.iter().map(|gap| gap.end.min(end).saturating_sub(gap.first.max(first)));
        skipped.fold(end.saturating_sub(first), u64::saturating_sub)
    }

    /// Returns the first offset from `offset` on that the node has.
    #[must_use]
    pub fn next_held(&self, offset: u64) -> Option<u64> {
        self.held.iter().find(|span| span.end > offset).map(|span| span.first.max(offset))
    }

    /// Returns the first offset from `offset` on that the log keeps and the node lacks.
    #[must_use]
    pub fn next_missing(&self, offset: u64) -> u64 {
        self.held.iter().fold(offset.max(self.first), |at, span| if span.first <= at { at.max(span.end) } else { at })
    }

    /// Returns the number of records that the node lacks.
    #[must_use]
    pub fn missing(&self) -> u64 {
        self.missing_of(0..self.end)
    }

    /// Returns the number of records among `offsets` that the log keeps and the node lacks.
    #[must_use]
    pub fn missing_of(&self, offsets: Range<u64>) -> u64 {
        let first = offsets.start.max(self.first);
        let held = self.held.iter().map(|span| self.count(span.first.max(first), span.end.min(offsets.end)));
        held.fold(self.count(first, offsets.end), u64::saturating_sub)
    }
}
