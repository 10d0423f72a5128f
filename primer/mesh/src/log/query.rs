//! Records and inter-node queries, encoded as Protocol Buffers.

use std::ops::Range;

use super::{
    encoded::EncodedRecord,
    wire::{
        AppendReceipt, AppendRequest, Bytes, Generation, GroupProgress, IncarnationId, LogId, LogPacket, Message,
        PutRequest,
    },
};
use crate::queue::wire::VerdictKind;

/// Error codes for failed queries.
pub mod fault {
    /// The node is not the head or does not know the log. The query may be retried.
    pub const NOT_NOW: u32 = 1;
    /// An entry does not have the expected value, a group does not exist, or the chain has changed.
    pub const CONFLICT: u32 = 2;
    /// The log has reached its group limit.
    pub const TOO_MANY: u32 = 3;
}

/// A record without its offset and timestamp.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RecordContent {
    /// Topic, properties and payload, as in `primer_core::message_bytes`.
    #[prost(bytes = "bytes", tag = "1")]
    pub message: Bytes,
    /// The publisher's client identifier or name.
    #[prost(string, optional, tag = "2")]
    pub publisher: Option<String>,
    /// Ordering key.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub key: Option<Bytes>,
    /// Number of rules that the message has passed through.
    #[prost(uint32, tag = "4")]
    pub hops: u32,
    /// The publish time, if it is earlier than the batch's timestamp. This happens when the record waited in an outbox,
    /// or when a wrong clock pushed the log's time ahead.
    #[prost(uint64, optional, tag = "5")]
    pub published_unix_ms: Option<u64>,
    /// The record's former position in an outbox with provisional readers.
    #[prost(message, optional, tag = "6")]
    pub provisional: Option<ProvisionalPlace>,
}

/// Only the [`RecordContent::published_unix_ms`] field, so that it can be decoded without copying.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PublishedOnly {
    /// The publish time, in milliseconds since 1970.
    #[prost(uint64, optional, tag = "5")]
    pub published_unix_ms: Option<u64>,
}

/// Only the [`RecordContent::provisional`] field, so that it can be decoded without copying.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProvisionalOnly {
    /// The record's former outbox position.
    #[prost(message, optional, tag = "6")]
    pub provisional: Option<ProvisionalPlace>,
}

/// A record's position in an outbox.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProvisionalPlace {
    /// The outbox's random ID, valid for the lifetime of one process.
    #[prost(fixed64, tag = "1")]
    pub outbox: u64,
    /// Provisional offset.
    #[prost(fixed64, tag = "2")]
    pub offset: u64,
    /// Groups that acknowledged the record while it was in the outbox.
    #[prost(string, repeated, tag = "3")]
    pub done_by: Vec<String>,
}

/// A run of consecutive records. Also used as the body of a block.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RecordPage {
    /// Offset of the first record.
    #[prost(uint64, tag = "1")]
    pub first: u64,
    /// Timestamp of each record, in milliseconds since 1970.
    #[prost(uint64, repeated, tag = "2")]
    pub unix_ms: Vec<u64>,
    /// The records, each an encoded [`RecordContent`].
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub records: Vec<Bytes>,
}

/// A message between two incarnations.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogFrame {
    /// The sender's incarnation.
    #[prost(fixed64, tag = "1")]
    pub from: IncarnationId,
    /// The receiver's incarnation.
    #[prost(fixed64, tag = "2")]
    pub to: IncarnationId,
    /// A register or chain message.
    #[prost(message, optional, tag = "3")]
    pub packet: Option<LogPacket>,
    /// A query from the sender.
    #[prost(message, optional, tag = "5")]
    pub query: Option<LogQuery>,
    /// The answer to one of the receiver's queries.
    #[prost(message, optional, tag = "6")]
    pub answer: Option<QueryAnswer>,
    /// True if the sender has seen a later state of the receiver's disk (R7).
    #[prost(bool, tag = "7")]
    pub is_outdated: bool,
    /// Start number of the outdated process. Links resend old frames to a node's next process.
    #[prost(uint64, tag = "8")]
    pub start: u64,
    /// Generation of the sender's disk.
    #[prost(message, optional, tag = "9")]
    pub generation: Option<Generation>,
    /// The latest generation of the receiver's disk known to the sender.
    #[prost(message, optional, tag = "10")]
    pub known: Option<Generation>,
}

/// A query or request for a log. If no operation is set, the answer contains the log's status.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogQuery {
    /// The log that the query is for.
    #[prost(fixed64, tag = "1")]
    pub log: LogId,
    /// Records to append.
    #[prost(message, optional, tag = "2")]
    pub append: Option<AppendRequest>,
    /// Entry to change.
    #[prost(message, optional, tag = "3")]
    pub put: Option<PutRequest>,
    /// Offset of the first record to return.
    #[prost(uint64, optional, tag = "4")]
    pub read: Option<u64>,
    /// True if the answer may be delayed until new records arrive or pending commits finish.
    #[prost(bool, tag = "5")]
    pub waits: bool,
    /// Requests the first offset at or after this time.
    #[prost(uint64, optional, tag = "6")]
    pub seek: Option<u64>,
    /// A consumer's request.
    #[prost(message, optional, tag = "7")]
    pub pull: Option<Pull>,
    /// True if no publisher is waiting for the appended records.
    #[prost(bool, tag = "8")]
    pub is_unawaited: bool,
    /// The epoch of the chain on which the sender based its decision to drain its outbox. A head with a later epoch
    /// answers [`fault::CONFLICT`], because the sender may no longer be a replica.
    #[prost(uint64, optional, tag = "9")]
    pub epoch: Option<u64>,
    /// Time of the last publish in an append, in milliseconds since 1970, if the members agree on the time.
    #[prost(uint64, optional, tag = "10")]
    pub published_unix_ms: Option<u64>,
    /// Requests the offset just past the last record from before this time.
    #[prost(uint64, optional, tag = "11")]
    pub seek_end: Option<u64>,
}

/// A consumer's request to a group's dispatcher.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Pull {
    /// The group's name and filter.
    #[prost(string, tag = "1")]
    pub group: String,
    /// The consumer's random ID.
    #[prost(uint64, tag = "2")]
    pub consumer: u64,
    /// Maximum number of unsettled records, or 0 if no records are requested.
    #[prost(uint32, tag = "3")]
    pub prefetch: u32,
    /// Verdicts on earlier deliveries.
    #[prost(message, repeated, tag = "4")]
    pub verdicts: Vec<LogVerdict>,
    /// True if the consumer accepts no more records.
    #[prost(bool, tag = "5")]
    pub is_closed: bool,
    /// True if the consumer has also settled all records that it has seen.
    #[prost(bool, tag = "6")]
    pub has_left: bool,
    /// True if `prefetch` is only an upper bound.
    #[prost(bool, tag = "7")]
    pub is_adaptive: bool,
    /// The lease duration requested by the consumer.
    #[prost(uint64, optional, tag = "8")]
    pub lease_ms: Option<u64>,
    /// Set in requests to the provisional dispatcher on the consumer's own node. Holds the progress to use if the log
    /// does not have the group yet.
    #[prost(message, optional, tag = "9")]
    pub provisional: Option<GroupProgress>,
}

/// A consumer's response to a delivery.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogVerdict {
    /// The consumer's random ID.
    #[prost(uint64, tag = "1")]
    pub consumer: u64,
    /// Offset of the record.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// The retry delay or the new lease duration, or `None` for the default.
    #[prost(uint64, optional, tag = "3")]
    pub time_ms: Option<u64>,
    /// The kind of verdict.
    #[prost(enumeration = "VerdictKind", tag = "4")]
    pub kind: i32,
    /// The reason for a rejection.
    #[prost(string, optional, tag = "5")]
    pub reason: Option<String>,
    /// True if the consumer cannot accept the record.
    #[prost(bool, tag = "6")]
    pub is_declined: bool,
}

/// Answer to a query.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QueryAnswer {
    /// A [`fault`] code, or 0 on success.
    #[prost(uint32, tag = "1")]
    pub fault: u32,
    /// Result of an append or a put.
    #[prost(message, optional, tag = "2")]
    pub receipt: Option<AppendReceipt>,
    /// The log's status on the answering node.
    #[prost(message, optional, tag = "3")]
    pub status: Option<Status>,
    /// Result of `read`.
    #[prost(message, optional, tag = "4")]
    pub page: Option<RecordPage>,
    /// Result of `seek`.
    #[prost(uint64, optional, tag = "5")]
    pub found: Option<u64>,
    /// Result of a pull.
    #[prost(message, repeated, tag = "6")]
    pub dispatches: Vec<LogDispatch>,
    /// Length of the chain that committed an append. `None` in other answers.
    #[prost(uint32, optional, tag = "7")]
    pub copies: Option<u32>,
}

/// A record delivered to a consumer.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogDispatch {
    /// Offset of the record.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// The record's timestamp, in milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
    /// Encoded [`RecordContent`].
    #[prost(bytes = "bytes", tag = "3")]
    pub record: Bytes,
    /// The delivery attempt, starting at 1.
    #[prost(uint32, tag = "4")]
    pub attempt: u32,
    /// Number of missing records immediately before this one.
    #[prost(uint64, tag = "5")]
    pub skipped: u64,
    /// Number of consecutive deliveries that ended without a response.
    #[prost(uint32, tag = "6")]
    pub unanswered: u32,
    /// True if an earlier head may have delivered the record.
    #[prost(bool, tag = "7")]
    pub is_doubtful: bool,
}

/// A log's state on one node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Status {
    /// True if the node is a replica in the current chain.
    #[prost(bool, tag = "1")]
    pub is_member: bool,
    /// The trim point: the first offset that is kept.
    #[prost(uint64, tag = "2")]
    pub first: u64,
    /// The watermark: the end of the committed records.
    #[prost(uint64, tag = "3")]
    pub end: u64,
    /// The records that the node holds, in ascending order.
    #[prost(message, repeated, tag = "4")]
    pub held: Vec<OffsetSpan>,
    /// Offsets skipped by forced ranges.
    #[prost(message, repeated, tag = "5")]
    pub gaps: Vec<OffsetSpan>,
    /// Bytes in the files and in the store.
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
    /// Timestamp of the oldest record, in milliseconds since 1970.
    #[prost(uint64, optional, tag = "7")]
    pub first_unix_ms: Option<u64>,
    /// Time of the latest append.
    #[prost(uint64, tag = "8")]
    pub last_unix_ms: u64,
    /// Number of corrupt blocks found since the node started.
    #[prost(uint64, tag = "9")]
    pub damaged: u64,
    /// Consumer groups.
    #[prost(message, repeated, tag = "10")]
    pub groups: Vec<GroupStatus>,
    /// True if the node's disk limit may have evicted its oldest records.
    #[prost(bool, tag = "11")]
    pub may_have_evicted: bool,
    /// Number of records that the node holds above the watermark.
    #[prost(uint64, tag = "12")]
    pub uncommitted: u64,
}

/// The half-open offset range from `first` to `end`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct OffsetSpan {
    /// First offset.
    #[prost(uint64, tag = "1")]
    pub first: u64,
    /// One past the last offset.
    #[prost(uint64, tag = "2")]
    pub end: u64,
}

/// A group's state on one replica.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GroupStatus {
    /// The group's name and filter.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Encoded [`GroupProgress`].
    #[prost(bytes = "bytes", tag = "2")]
    pub progress: Bytes,
    /// Number of consumers. Only the head knows this.
    #[prost(uint32, tag = "3")]
    pub consumers: u32,
}

impl LogVerdict {
    /// Creates a verdict. If `time_ms` is `None`, the default applies.
    #[must_use]
    pub fn new(consumer: u64, offset: u64, kind: VerdictKind, time_ms: Option<u64>) -> Self {
        Self { consumer, offset, time_ms, kind: kind.into(), ..Self::default() }
    }
}

impl QueryAnswer {
    /// Creates an answer with a [`fault`] code.
    #[must_use]
    pub fn failed(fault: u32) -> Self {
        Self { fault, ..Self::default() }
    }
}

impl RecordPage {
    /// Returns the offset just past the last record.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.first.saturating_add(self.records.len() as u64)
    }

    /// Returns the total size of the records.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    /// Returns the offset, timestamp and bytes of each record.
    pub fn rows(self) -> impl Iterator<Item = EncodedRecord> {
        (self.first..self.end())
            .zip(self.unix_ms)
            .zip(self.records)
            .map(|((offset, unix_ms), record)| (offset, unix_ms, record))
    }

    /// Gathers records into pages of about `bytes_max` bytes.
    pub fn gather(rows: impl Iterator<Item = EncodedRecord>, bytes_max: usize) -> impl Iterator<Item = Self> {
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

impl OffsetSpan {
    /// Returns true if the span contains `offset`.
    #[must_use]
    pub const fn contains(self, offset: u64) -> bool {
        self.first <= offset && offset < self.end
    }
}

impl Status {
    /// Returns true if `other` is a replica that holds all of this node's records, as far as its watermark allows.
    #[must_use]
    pub fn is_covered_by(&self, other: &Self) -> bool {
        other.is_member && self.held.iter().all(|span| other.next_missing(span.first) >= span.end.min(other.end))
    }

    /// Returns the start of the hole that ends at `offset`, if there is one.
    #[must_use]
    pub fn before_hole(&self, offset: u64) -> u64 {
        let before = self.held.iter().rfind(|span| span.first < offset);
        before.map_or(0, |span| span.end.min(offset)).max(self.first)
    }

    /// Returns the number of records in `first..end`.
    #[must_use]
    pub fn count(&self, first: u64, end: u64) -> u64 {
        let skipped = self.gaps.iter().map(|gap| gap.end.min(end).saturating_sub(gap.first.max(first)));
        skipped.fold(end.saturating_sub(first), u64::saturating_sub)
    }

    /// Returns the first offset at or after `offset` that the node holds.
    #[must_use]
    pub fn next_held(&self, offset: u64) -> Option<u64> {
        self.held.iter().find(|span| span.end > offset).map(|span| span.first.max(offset))
    }

    /// Returns the first offset at or after `offset` that the log retains but the node is missing.
    #[must_use]
    pub fn next_missing(&self, offset: u64) -> u64 {
        self.held.iter().fold(offset.max(self.first), |at, span| if span.first <= at { at.max(span.end) } else { at })
    }

    /// Returns the number of records that the node is missing.
    #[must_use]
    pub fn missing(&self) -> u64 {
        self.missing_in_range(0..self.end)
    }

    /// Returns the number of records in `offsets` that the log retains but the node is missing.
    #[must_use]
    pub fn missing_in_range(&self, offsets: Range<u64>) -> u64 {
        let first = offsets.start.max(self.first);
        let held = self.held.iter().map(|span| self.count(span.first.max(first), span.end.min(offsets.end)));
        held.fold(self.count(first, offsets.end), u64::saturating_sub)
    }
}
