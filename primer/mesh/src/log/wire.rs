//! Log data as sent between nodes and persisted in the store, encoded as Protocol Buffers.

pub use prost::{Message, bytes::Bytes};

/// A random ID for one incarnation of a node's storage. An incarnation ends when the disk is wiped, corrupted or
/// restored (R7).
pub type IncarnationId = u64;
/// A log's random ID, which is not reused by a later log with the same name.
pub type LogId = u64;

/// A directory's version. A node adopts any directory with a higher rank.
///
/// The derived ordering compares the fields from top to bottom. Paxos only orders the versions within one founding and
/// era. The fields before `version` choose between directories that no vote connects, in the same way on every node.
/// Wall clocks only affect which one wins. A promotion outranks anything the former voters decide afterwards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct DirectoryRank {
    /// True once two nodes have had the directory. It then outranks a standalone node's directory.
    #[prost(bool, tag = "1")]
    pub is_shared: bool,
    /// Identifies the founding. Higher for an older directory.
    #[prost(uint64, tag = "2")]
    pub origin: u64,
    /// Time of the last promotion by an operator.
    #[prost(uint64, tag = "3")]
    pub era: u64,
    /// Number of decisions so far.
    #[prost(uint64, tag = "4")]
    pub version: u64,
}

/// The register's value: all logs, and the nodes that decide the next version.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Directory {
    /// The directory's version.
    #[prost(message, required, tag = "1")]
    pub rank: DirectoryRank,
    /// The voters for the next decision.
    #[prost(fixed64, repeated, tag = "2")]
    pub voters: Vec<IncarnationId>,
    /// The preferred voter while there is only one.
    #[prost(fixed64, tag = "3")]
    pub founder: IncarnationId,
    /// The logs in creation order.
    #[prost(message, repeated, tag = "4")]
    pub logs: Vec<LogLayout>,
    /// The most recently deleted logs. After a promotion, a log's absence alone does not prove that it was deleted.
    #[prost(fixed64, repeated, tag = "5")]
    pub deleted: Vec<LogId>,
}

/// A log's definition and ranges.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LogLayout {
    /// The log's unique ID.
    #[prost(fixed64, tag = "1")]
    pub id: LogId,
    /// The log's name, which is unique within the directory.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The log's definition, in the host's encoding.
    #[prost(string, tag = "3")]
    pub definition: String,
    /// Desired length of the chain.
    #[prost(uint32, tag = "4")]
    pub copies: u32,
    /// True if the head sends to all replicas directly.
    #[prost(bool, tag = "5")]
    pub is_parallel: bool,
    /// Number of the open range. The upper 32 bits count forced ranges.
    #[prost(uint64, tag = "6")]
    pub epoch: u64,
    /// The open range's replicas, head first.
    #[prost(fixed64, repeated, tag = "7")]
    pub chain: Vec<IncarnationId>,
    /// The most recent closed ranges.
    #[prost(message, repeated, tag = "8")]
    pub closed: Vec<ClosedRange>,
}

/// A range with an agreed end.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct ClosedRange {
    /// The range's number.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The agreed end, or `None` if an operator closed the range by force.
    #[prost(message, optional, tag = "2")]
    pub end: Option<LogMark>,
}

/// A position between two batches of a log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LogMark {
    /// Number of the preceding batch, starting at 1.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Offset of the next record.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// Timestamp of the preceding batch.
    #[prost(uint64, tag = "3")]
    pub unix_ms: u64,
    /// Running CRC32C of all batches (R8).
    #[prost(uint32, tag = "4")]
    pub hash: u32,
}

/// The unit of replication.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogBatch {
    /// The mark just past the batch.
    #[prost(message, required, tag = "1")]
    pub end: LogMark,
    /// The records, in the host's encoding.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub records: Vec<Bytes>,
    /// Changed entries.
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<MetadataEntry>,
}

/// A key-value pair in a log's metadata.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MetadataEntry {
    /// The key, whose prefix identifies the kind of entry.
    #[prost(string, tag = "1")]
    pub key: String,
    /// The value, or empty to remove the entry.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// A replica's durable position.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Checkpoint {
    /// The range that the batches after `committed` belong to.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// Highest sealed range (R3).
    #[prost(uint64, tag = "2")]
    pub fence: u64,
    /// The watermark. The stored entries are valid as of this mark.
    #[prost(message, required, tag = "3")]
    pub committed: LogMark,
}

/// Identifies an attempt to reach a decision. Never reused (V3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct Ballot {
    /// The attempt number.
    #[prost(uint64, tag = "1")]
    pub round: u64,
    /// The proposer's incarnation.
    #[prost(fixed64, tag = "2")]
    pub incarnation: IncarnationId,
    /// The proposer's start number.
    #[prost(uint64, tag = "3")]
    pub start: u64,
}

/// The register's durable state on one node.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Voter {
    /// The latest known decision. Has no voters if there is none.
    #[prost(message, required, tag = "1")]
    pub decided: Directory,
    /// Highest ballot seen for the next decision.
    #[prost(message, required, tag = "2")]
    pub promised: Ballot,
    /// The ballot in which `accepted` was accepted.
    #[prost(message, required, tag = "3")]
    pub accepted_in: Ballot,
    /// Value accepted for the next decision.
    #[prost(message, optional, tag = "4")]
    pub accepted: Option<Directory>,
}

/// A node's durable state that is shared by all logs.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HardState {
    /// State of the register.
    #[prost(message, required, tag = "1")]
    pub voter: Voter,
    /// Logs from a losing directory that the winner has not adopted yet.
    #[prost(message, repeated, tag = "2")]
    pub orphans: Vec<LogLayout>,
}

/// How far a node's disk has progressed. Neither number decreases unless the disk is rolled back to an older image.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Generation {
    /// The process's start number.
    #[prost(uint64, tag = "1")]
    pub start: u64,
    /// Number of log commits made by this process and earlier ones.
    #[prost(uint64, tag = "2")]
    pub commits: u64,
}

/// Stored with every log commit in a cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredGenerations {
    /// Number of this commit.
    #[prost(uint64, tag = "1")]
    pub commits: u64,
    /// The latest generations reported by other nodes.
    #[prost(message, repeated, tag = "2")]
    pub others: Vec<SeenGeneration>,
}

/// Generation of another node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SeenGeneration {
    /// Incarnation of the disk.
    #[prost(fixed64, tag = "1")]
    pub incarnation: IncarnationId,
    /// The latest generation that it reported.
    #[prost(message, required, tag = "2")]
    pub generation: Generation,
}

/// A Paxos request or response: prepare, promise, accept or accepted.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Vote {
    /// Decision that the vote builds on (V5).
    #[prost(message, required, tag = "1")]
    pub base: DirectoryRank,
    /// The request's ballot. A rejection carries the higher ballot that the voter has promised.
    #[prost(message, required, tag = "2")]
    pub ballot: Ballot,
    /// True for a response.
    #[prost(bool, tag = "3")]
    pub is_answer: bool,
    /// True for accept and accepted.
    #[prost(bool, tag = "4")]
    pub is_second_phase: bool,
    /// The value to accept or, in a promise, the previously accepted value.
    #[prost(message, optional, tag = "5")]
    pub value: Option<Directory>,
    /// In a promise, the ballot in which the value was accepted.
    #[prost(message, required, tag = "6")]
    pub accepted_in: Ballot,
}

/// A message from one node to another. Packets may be lost, duplicated or delayed.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogPacket {
    /// Rank of the sender's directory.
    #[prost(message, required, tag = "1")]
    pub rank: DirectoryRank,
    /// True if the sender is asking for the receiver's rank.
    #[prost(bool, tag = "2")]
    pub asks: bool,
    /// The sender's directory, included if the receiver is behind.
    #[prost(message, optional, tag = "3")]
    pub directory: Option<Directory>,
    /// Paxos messages for the register.
    #[prost(message, repeated, tag = "4")]
    pub votes: Vec<Vote>,
    /// Replication messages, each for one log.
    #[prost(message, repeated, tag = "5")]
    pub parts: Vec<RangePart>,
}

/// A request or response concerning a log's open range.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RangePart {
    /// The log that the message is for.
    #[prost(fixed64, tag = "1")]
    pub log: LogId,
    /// The range that the message is for.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// True for a sealer's handover and for the response to it.
    #[prost(bool, tag = "3")]
    pub is_seal: bool,
    /// The sender's watermark.
    #[prost(message, required, tag = "4")]
    pub committed: LogMark,
    /// Batches after the watermark.
    #[prost(message, repeated, tag = "5")]
    pub batches: Vec<LogBatch>,
    /// In a handover, all entries as of the watermark.
    #[prost(message, repeated, tag = "6")]
    pub entries: Vec<MetadataEntry>,
    /// True if the head wants a response even though there are no batches.
    #[prost(bool, tag = "7")]
    pub asks: bool,
    /// In a response, the end of the sender's durable batches.
    #[prost(message, optional, tag = "8")]
    pub confirmed: Option<LogMark>,
}

/// A request to append records. An appender has one request in flight at a time, and retries it until the head answers.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AppendRequest {
    /// The sender's random ID, or 0 if the records are unnumbered.
    #[prost(uint64, tag = "1")]
    pub appender: u64,
    /// The appender's sequence number for the first record. The others are numbered consecutively.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The records to append, in order.
    #[prost(message, repeated, tag = "3")]
    pub records: Vec<Submission>,
    /// True if the records were held in an outbox.
    #[prost(bool, tag = "4")]
    pub is_late: bool,
}

/// A record to append.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Submission {
    /// The record, in the host's encoding.
    #[prost(bytes = "bytes", tag = "1")]
    pub record: Bytes,
    /// The producer's name, or empty if there is none.
    #[prost(string, tag = "2")]
    pub producer: String,
    /// The producer's increasing sequence number.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
}

/// An idempotent request to change an entry.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PutRequest {
    /// New entry.
    #[prost(message, required, tag = "1")]
    pub entry: MetadataEntry,
    /// If set, the value that the entry must currently have.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub expected: Option<Bytes>,
}

/// The result of an append. Also stored as the entry for an appender or producer.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AppendReceipt {
    /// The appender's or producer's last sequence number.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Time of the append.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
    /// Offset of the first new record.
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    /// Records that were already in the log.
    #[prost(message, repeated, tag = "4")]
    pub duplicates: Vec<Duplicate>,
}

/// A record that a producer sent more than once.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Duplicate {
    /// The record's index in the request.
    #[prost(uint32, tag = "1")]
    pub place: u32,
    /// Offset of the producer's latest record.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
}

/// A group's progress, stored as a log entry.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GroupProgress {
    /// No record at or after this offset has been acknowledged.
    #[prost(uint64, tag = "1")]
    pub next: u64,
    /// Unacknowledged offsets below `next`, ascending.
    #[prost(uint64, repeated, tag = "2")]
    pub pending: Vec<u64>,
    /// No record at or after this offset has been delivered.
    #[prost(uint64, tag = "3")]
    pub horizon: u64,
    /// True if records are acknowledged before they are delivered.
    #[prost(bool, tag = "4")]
    pub is_at_most_once: bool,
    /// True if records with the same key are delivered one at a time, regardless of the log's definition.
    #[prost(bool, tag = "5")]
    pub is_by_key: bool,
    /// The writer's random ID, so that two writers never produce equal entries.
    #[prost(uint64, tag = "6")]
    pub writer: u64,
    /// Unacknowledged records that have failed or gone unanswered.
    #[prost(message, repeated, tag = "7")]
    pub tried: Vec<RecordAttempts>,
    /// The end of the log when the group was created or reset. A record below it is dispatched even if the group has
    /// acknowledged it provisionally.
    #[prost(uint64, tag = "8")]
    pub replays_below: u64,
    /// Tenant of the consumer for which the group was created.
    #[prost(uint32, tag = "9")]
    pub creator: u32,
    /// The offset at which that consumer started, or `None` once an operator has set the position.
    #[prost(uint64, optional, tag = "10")]
    pub first: Option<u64>,
}

/// The delivery attempts for one record in a group.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RecordAttempts {
    /// Offset of the record.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// Number of failed deliveries.
    #[prost(uint32, tag = "2")]
    pub failed: u32,
    /// Number of consecutive deliveries that ended without a response.
    #[prost(uint32, tag = "3")]
    pub unanswered: u32,
}

impl LogMark {
    /// Returns the end mark of a batch that starts at this mark.
    #[must_use]
    pub fn after(self, unix_ms: u64, records: &[Bytes], entries: &[MetadataEntry]) -> Self {
        let entry_bytes = entries.iter().flat_map(|entry| [entry.key.as_bytes(), &entry.value]);
        let hash = records.iter().map(|record| &**record).chain(entry_bytes).fold(self.hash, crc32c::crc32c_append);
        let index = self.index.saturating_add(1);
        let offset = self.offset.saturating_add(records.len() as u64);
        Self { index, offset, unix_ms: unix_ms.max(self.unix_ms), hash }
    }
}

impl LogBatch {
    /// Returns the offset of the first record.
    #[must_use]
    pub const fn first(&self) -> u64 {
        self.end.offset.saturating_sub(self.records.len() as u64)
    }
}

impl MetadataEntry {
    /// Creates an entry with an encoded value.
    pub fn of(key: impl Into<String>, value: &impl Message) -> Self {
        Self { key: key.into(), value: value.encode_to_vec().into() }
    }
}

impl AppendReceipt {
    /// Returns the offset of the record at index `place` in the request.
    #[must_use]
    pub fn offset_of(&self, place: usize) -> u64 {
        match self.duplicates.binary_search_by_key(&place, |duplicate| duplicate.place as usize) {
            Ok(found) => self.duplicates.get(found).map_or(0, |duplicate| duplicate.offset),
            Err(before) => self.offset.saturating_add(place.saturating_sub(before) as u64),
        }
    }
}

/// A node's durable incarnation and what it knows about other incarnations.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeIdentity {
    /// The node's current incarnation.
    #[prost(fixed64, tag = "1")]
    pub incarnation: IncarnationId,
    /// Start number of the most recent process.
    #[prost(uint64, tag = "2")]
    pub start: u64,
    /// Other nodes' incarnations, and this node's earlier ones.
    #[prost(message, repeated, tag = "3")]
    pub known: Vec<KnownIncarnation>,
    /// The final generation of each earlier process.
    #[prost(message, repeated, tag = "4")]
    pub earlier: Vec<Generation>,
    /// True from the end of an incarnation until all logs are reconciled.
    #[prost(bool, tag = "5")]
    pub must_reconcile: bool,
}

/// Incarnation of another node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KnownIncarnation {
    /// The incarnation's ID.
    #[prost(fixed64, tag = "1")]
    pub incarnation: IncarnationId,
    /// ID of the node that it belongs to.
    #[prost(uint64, tag = "2")]
    pub node: u64,
    /// The latest start number seen.
    #[prost(uint64, tag = "3")]
    pub start: u64,
    /// True if the incarnation has permanently ended.
    #[prost(bool, tag = "4")]
    pub has_ended: bool,
    /// Name of the node that it belongs to.
    #[prost(string, tag = "5")]
    pub name: String,
}
