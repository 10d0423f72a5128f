//! Records, and queries between nodes, in the encoding of Protocol Buffers.

use std::ops::Range;

use primer_mesh::{
    log::wire::{Append, Bytes, Generation, Life, LogId, Message, Packet, Progress, Put, Receipt},
    queue::wire::VerdictKind,
};
use primer_storage::history::Block;

/// Outcome of a query that has failed.
pub(super) mod fault {
    /// The node is not the head, or does not know the log. The query may be repeated.
    pub(crate) const NOT_NOW: u32 = 1;
    /// An entry does not have the expected value, or a group does not exist.
    pub(crate) const CONFLICT: u32 = 2;
    pub(crate) const TOO_MANY: u32 = 3;
}

/// Record without its offset and time.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Content {
    /// Topic, properties and payload, as in `primer_core::message_bytes`.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) message: Bytes,
    #[prost(string, optional, tag = "2")]
    pub(crate) publisher: Option<String>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(crate) key: Option<Bytes>,
    #[prost(uint32, tag = "4")]
    pub(crate) hops: u32,
    /// Time of the publish, for a record that has waited in an outbox.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) published_unix_ms: Option<u64>,
    /// Place that the record has had in an outbox with provisional readers.
    #[prost(message, optional, tag = "6")]
    pub(crate) provisional: Option<ProvisionalPlace>,
}

/// The field [`Content::provisional`] alone, which decodes without copies.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ProvisionalOnly {
    #[prost(message, optional, tag = "6")]
    pub(crate) provisional: Option<ProvisionalPlace>,
}

/// Place of a record in an outbox.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ProvisionalPlace {
    /// Random number of the outbox, for the time of one process.
    #[prost(fixed64, tag = "1")]
    pub(crate) outbox: u64,
    /// Provisional offset.
    #[prost(fixed64, tag = "2")]
    pub(crate) offset: u64,
    /// Groups that have acknowledged the record there.
    #[prost(string, repeated, tag = "3")]
    pub(crate) done_by: Vec<String>,
}

/// Consecutive records. Also the body of a block.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Page {
    #[prost(uint64, tag = "1")]
    pub(crate) first: u64,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) unix_ms: Vec<u64>,
    /// Each an encoded [`Content`].
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(crate) records: Vec<Bytes>,
}

/// Message between two lives.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Frame {
    #[prost(fixed64, tag = "1")]
    pub(crate) from: Life,
    #[prost(fixed64, tag = "2")]
    pub(crate) to: Life,
    #[prost(message, optional, tag = "3")]
    pub(crate) packet: Option<Packet>,
    /// Number of the query, and of its answer.
    #[prost(uint64, tag = "4")]
    pub(crate) number: u64,
    #[prost(message, optional, tag = "5")]
    pub(crate) query: Option<Query>,
    #[prost(message, optional, tag = "6")]
    pub(crate) answer: Option<Answer>,
    /// True if the sender has known a later state of the receiver's disk (R7).
    #[prost(bool, tag = "7")]
    pub(crate) is_outdated: bool,
    /// Process that a query is for; 0 for any. Links repeat old frames to the next process of a node.
    #[prost(uint64, tag = "8")]
    pub(crate) start: u64,
    /// Generation of the sender's disk.
    #[prost(message, optional, tag = "9")]
    pub(crate) generation: Option<Generation>,
    /// Last generation of the receiver's disk that the sender knows.
    #[prost(message, optional, tag = "10")]
    pub(crate) known: Option<Generation>,
}

/// Question or request about a log. Without any, the answer has the status.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Query {
    #[prost(fixed64, tag = "1")]
    pub(crate) log: LogId,
    #[prost(message, optional, tag = "2")]
    pub(crate) append: Option<Append>,
    #[prost(message, optional, tag = "3")]
    pub(crate) put: Option<Put>,
    /// Offset of the first record to return.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) read: Option<u64>,
    /// True if the answer may wait for new records, or for pending commits.
    #[prost(bool, tag = "5")]
    pub(crate) waits: bool,
    /// Time whose first offset is wanted.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) seek: Option<u64>,
    #[prost(message, optional, tag = "7")]
    pub(crate) pull: Option<Pull>,
    /// True if no publisher waits for the records of the append.
    #[prost(bool, tag = "8")]
    pub(crate) is_unawaited: bool,
}

/// Request of a consumer.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Pull {
    #[prost(string, tag = "1")]
    pub(crate) group: String,
    #[prost(uint64, tag = "2")]
    pub(crate) consumer: u64,
    /// Maximum number of unsettled records; 0 if the request asks for none.
    #[prost(uint32, tag = "3")]
    pub(crate) prefetch: u32,
    #[prost(message, repeated, tag = "4")]
    pub(crate) verdicts: Vec<Verdict>,
    /// True if the consumer takes no more records.
    #[prost(bool, tag = "5")]
    pub(crate) is_closed: bool,
    #[prost(bool, tag = "6")]
    pub(crate) has_left: bool,
    /// True if `prefetch` is only the upper bound.
    #[prost(bool, tag = "7")]
    pub(crate) is_adaptive: bool,
    /// Lease that the consumer has asked for.
    #[prost(uint64, optional, tag = "8")]
    pub(crate) lease_ms: Option<u64>,
    /// Set in a request to the provisional dealer of the consumer's own node: the progress of a group that the log
    /// does not have yet.
    #[prost(message, optional, tag = "9")]
    pub(crate) provisional: Option<Progress>,
}

/// Answer to a delivery.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Verdict {
    #[prost(uint64, tag = "1")]
    pub(crate) consumer: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) offset: u64,
    /// Delay of a retry, or new duration of the lease. `None` for an acknowledgement, which is all
    /// that a node knows if it is too old for `kind`.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) time_ms: Option<u64>,
    #[prost(enumeration = "VerdictKind", optional, tag = "4")]
    pub(crate) stated_kind: Option<i32>,
    /// Reason of a rejection.
    #[prost(string, optional, tag = "5")]
    pub(crate) reason: Option<String>,
    /// True if the consumer cannot take the record.
    #[prost(bool, tag = "6")]
    pub(crate) is_declined: bool,
    /// True if the usual time applies in place of `time_ms`.
    #[prost(bool, tag = "7")]
    pub(crate) has_usual_time: bool,
}

/// Answer to a query.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Answer {
    #[prost(uint32, tag = "1")]
    pub(crate) fault: u32,
    #[prost(message, optional, tag = "2")]
    pub(crate) receipt: Option<Receipt>,
    #[prost(message, optional, tag = "3")]
    pub(crate) status: Option<Status>,
    #[prost(message, optional, tag = "4")]
    pub(crate) page: Option<Page>,
    /// Result of `seek`.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) found: Option<u64>,
    #[prost(message, repeated, tag = "6")]
    pub(crate) deals: Vec<Deal>,
    /// Length of the chain that has committed an append; `None` from an older version.
    #[prost(uint32, optional, tag = "7")]
    pub(crate) copies: Option<u32>,
}

/// Record for a consumer.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Deal {
    #[prost(uint64, tag = "1")]
    pub(crate) offset: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) unix_ms: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) record: Bytes,
    #[prost(uint32, tag = "4")]
    pub(crate) attempt: u32,
    /// Number of records that are gone before this one.
    #[prost(uint64, tag = "5")]
    pub(crate) skipped: u64,
    /// Number of deliveries in a row that have ended without an answer.
    #[prost(uint32, tag = "6")]
    pub(crate) unanswered: u32,
    /// True if an earlier head may have delivered the record.
    #[prost(bool, tag = "7")]
    pub(crate) is_doubtful: bool,
}

/// Log as one node has it.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Status {
    #[prost(bool, tag = "1")]
    pub(crate) is_member: bool,
    /// Trim point.
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    /// Watermark.
    #[prost(uint64, tag = "3")]
    pub(crate) end: u64,
    #[prost(message, repeated, tag = "4")]
    pub(crate) held: Vec<Span>,
    /// Offsets that forced ranges have skipped.
    #[prost(message, repeated, tag = "5")]
    pub(crate) gaps: Vec<Span>,
    #[prost(uint64, tag = "6")]
    pub(crate) bytes: u64,
    #[prost(uint64, optional, tag = "7")]
    pub(crate) first_unix_ms: Option<u64>,
    #[prost(uint64, tag = "8")]
    pub(crate) last_unix_ms: u64,
    #[prost(uint64, tag = "9")]
    pub(crate) damaged: u64,
    #[prost(message, repeated, tag = "10")]
    pub(crate) groups: Vec<GroupStatus>,
    /// True if the disk limit of the node may have removed its oldest records.
    #[prost(bool, tag = "11")]
    pub(super) may_have_evicted: bool,
}

/// Offsets from `first` to before `end`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Span {
    #[prost(uint64, tag = "1")]
    pub(crate) first: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) end: u64,
}

/// Group as a replica has it.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct GroupStatus {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) progress: Bytes,
    #[prost(uint32, tag = "3")]
    pub(crate) consumers: u32,
}

impl Verdict {
    pub(super) fn new(consumer: u64, offset: u64, kind: VerdictKind, time_ms: Option<u64>) -> Self {
        let has_usual_time = time_ms.is_none();
        let time_ms = (kind != VerdictKind::Ack).then(|| time_ms.unwrap_or(0));
        Self { consumer, offset, time_ms, has_usual_time, stated_kind: Some(kind.into()), ..Self::default() }
    }

    /// Returns the kind and the time that [`new`](Self::new) was given.
    pub(super) fn meaning(&self) -> (VerdictKind, Option<u64>) {
        let kind = match (self.stated_kind, self.time_ms) {
            (Some(_), _) => self.stated_kind(),
            (None, Some(_)) => VerdictKind::Nack,
            (None, None) => VerdictKind::Ack,
        };
        (kind, self.time_ms.filter(|_| !self.has_usual_time))
    }
}

impl Answer {
    pub(super) fn failed(fault: u32) -> Self {
        Self { fault, ..Self::default() }
    }
}

impl Page {
    pub(super) const fn end(&self) -> u64 {
        self.first.saturating_add(self.records.len() as u64)
    }

    pub(super) fn bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    /// Returns offset, time and bytes of each record.
    pub(super) fn rows(self) -> impl Iterator<Item = (u64, u64, Bytes)> {
        (self.first..self.end())
            .zip(self.unix_ms)
            .zip(self.records)
            .map(|((offset, unix_ms), record)| (offset, unix_ms, record))
    }

    /// Gathers records into pages of about `bytes_max` bytes.
    pub(super) fn gather(
        rows: impl Iterator<Item = (u64, u64, Bytes)>,
        bytes_max: usize,
    ) -> impl Iterator<Item = Self> {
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

    pub(super) fn to_block(&self) -> Block {
        let [first_unix_ms, last_unix_ms] =
            [self.unix_ms.first(), self.unix_ms.last()].map(|time| time.copied().unwrap_or(0));
        Block { offsets: self.first..self.end(), first_unix_ms, last_unix_ms, body: self.encode_to_vec() }
    }
}

impl Status {
    /// Returns the number of records from `first` to before `end`.
    pub(super) fn count(&self, first: u64, end: u64) -> u64 {
        let skipped = self.gaps.iter().map(|gap| gap.end.min(end).saturating_sub(gap.first.max(first)));
        skipped.fold(end.saturating_sub(first), u64::saturating_sub)
    }

    /// Returns the first offset from `offset` on that the node has.
    pub(super) fn next_held(&self, offset: u64) -> Option<u64> {
        self.held.iter().find(|span| span.end > offset).map(|span| span.first.max(offset))
    }

    /// Returns the first offset from `offset` on that the log keeps and the node lacks.
    pub(super) fn next_missing(&self, offset: u64) -> u64 {
        self.held.iter().fold(offset.max(self.first), |at, span| if span.first <= at { at.max(span.end) } else { at })
    }

    /// Returns the number of records that the node lacks.
    pub(super) fn missing(&self) -> u64 {
        self.missing_of(0..self.end)
    }

    /// Returns the number of records among `offsets` that the log keeps and the node lacks.
    pub(super) fn missing_of(&self, offsets: Range<u64>) -> u64 {
        let first = offsets.start.max(self.first);
        let held = self.held.iter().map(|span| self.count(span.first.max(first), span.end.min(offsets.end)));
        held.fold(self.count(first, offsets.end), u64::saturating_sub)
    }
}
