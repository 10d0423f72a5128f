//! Data about logs as it travels between nodes and rests in the store, in the encoding of Protocol Buffers.

pub use prost::{Message, bytes::Bytes};

/// Random number for one incarnation of a node's storage. An incarnation ends with an empty, damaged or restored disk
/// (R7).
pub type Incarnation = u64;
/// Random number of a log, which no later log with the same name has.
pub type LogId = u64;

/// Version of a directory. A node takes over each directory of a higher rank.
///
/// The derived order compares the fields from the top. Paxos orders only the versions of one founding and era. The
/// fields before `version` choose between directories that no vote connects, the same way at every node. Wall clocks
/// affect only which one wins. A promotion beats all that the former voters decide afterwards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct Rank {
    /// True once two nodes have had the directory, which then beats that of a lone node.
    #[prost(bool, tag = "1")]
    pub is_shared: bool,
    /// Number of the founding; higher for an older directory.
    #[prost(uint64, tag = "2")]
    pub origin: u64,
    /// Time of the last promotion by an operator.
    #[prost(uint64, tag = "3")]
    pub era: u64,
    /// Number of decisions.
    #[prost(uint64, tag = "4")]
    pub version: u64,
}

/// Value of the register: all logs, and the nodes that decide the next version.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Directory {
    /// Version.
    #[prost(message, required, tag = "1")]
    pub rank: Rank,
    /// Voters of the next decision.
    #[prost(fixed64, repeated, tag = "2")]
    pub voters: Vec<Incarnation>,
    /// Preferred voter while there is only one.
    #[prost(fixed64, tag = "3")]
    pub founder: Incarnation,
    /// Logs in the order of their creation.
    #[prost(message, repeated, tag = "4")]
    pub logs: Vec<Layout>,
    /// Logs that were deleted last. After a promotion, the mere absence of a log proves no deletion.
    #[prost(fixed64, repeated, tag = "5")]
    pub deleted: Vec<LogId>,
}

/// Definition and ranges of a log.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Layout {
    /// Identifier.
    #[prost(fixed64, tag = "1")]
    pub id: LogId,
    /// Name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Definition in the encoding of the host.
    #[prost(string, tag = "3")]
    pub definition: String,
    /// Wanted length of the chain.
    #[prost(uint32, tag = "4")]
    pub copies: u32,
    /// True if the head sends to all replicas.
    #[prost(bool, tag = "5")]
    pub is_parallel: bool,
    /// Number of the open range. The upper 32 bits count forced ranges.
    #[prost(uint64, tag = "6")]
    pub epoch: u64,
    /// Replicas of the open range, the head first.
    #[prost(fixed64, repeated, tag = "7")]
    pub chain: Vec<Incarnation>,
    /// Latest closed ranges.
    #[prost(message, repeated, tag = "8")]
    pub closed: Vec<ClosedRange>,
}

/// Range with an agreed end.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct ClosedRange {
    /// Number of the range.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// End; `None` if an operator has closed the range by force.
    #[prost(message, optional, tag = "2")]
    pub end: Option<Mark>,
}

/// Point between two batches of a log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Mark {
    /// Number of the batch before the mark, from 1.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Offset of the next record.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// Time of the batch before the mark.
    #[prost(uint64, tag = "3")]
    pub unix_ms: u64,
    /// Running CRC32C of all batches (R8).
    #[prost(uint32, tag = "4")]
    pub hash: u32,
}

/// Unit of replication.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Batch {
    /// Mark behind the batch.
    #[prost(message, required, tag = "1")]
    pub end: Mark,
    /// Records in the encoding of the host.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub records: Vec<Bytes>,
    /// Changed entries.
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<Entry>,
}

/// Part of the state of a log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Entry {
    /// Key.
    #[prost(string, tag = "1")]
    pub key: String,
    /// Value; empty for a removal.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// Durable position of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Checkpoint {
    /// Range of the batches behind `committed`.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// Highest sealed range (R3).
    #[prost(uint64, tag = "2")]
    pub fence: u64,
    /// Watermark, at which the entries are valid.
    #[prost(message, required, tag = "3")]
    pub committed: Mark,
}

/// Number of an attempt to decide, never used twice (V3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct Ballot {
    /// Attempt.
    #[prost(uint64, tag = "1")]
    pub round: u64,
    /// Proposer.
    #[prost(fixed64, tag = "2")]
    pub incarnation: Incarnation,
    /// Number of the proposer's process.
    #[prost(uint64, tag = "3")]
    pub start: u64,
}

/// Durable state of the register at one node.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Voter {
    /// Latest known decision; without voters if there is none.
    #[prost(message, required, tag = "1")]
    pub decided: Directory,
    /// Highest ballot seen for the next decision.
    #[prost(message, required, tag = "2")]
    pub promised: Ballot,
    /// Ballot of `accepted`.
    #[prost(message, required, tag = "3")]
    pub accepted_in: Ballot,
    /// Value accepted for the next decision.
    #[prost(message, optional, tag = "4")]
    pub accepted: Option<Directory>,
}

/// Durable state of a node that concerns all logs.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HardState {
    /// State of the register.
    #[prost(message, required, tag = "1")]
    pub voter: Voter,
    /// Logs of a directory that has lost against another, until the winner has taken them in.
    #[prost(message, repeated, tag = "2")]
    pub orphans: Vec<Layout>,
}

/// Progress of a node's disk. Both numbers only rise, unless the disk goes back to an older image.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Generation {
    /// Number of the process.
    #[prost(uint64, tag = "1")]
    pub start: u64,
    /// Number of the commits about logs, by this process and the earlier ones.
    #[prost(uint64, tag = "2")]
    pub commits: u64,
}

/// Part of each commit about logs in a cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredGenerations {
    /// Number of this commit.
    #[prost(uint64, tag = "1")]
    pub commits: u64,
    /// Last generations that other nodes have told.
    #[prost(message, repeated, tag = "2")]
    pub others: Vec<SeenGeneration>,
}

/// Generation of another node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SeenGeneration {
    /// Incarnation of the disk.
    #[prost(fixed64, tag = "1")]
    pub incarnation: Incarnation,
    /// Last generation that it has told.
    #[prost(message, required, tag = "2")]
    pub generation: Generation,
}

/// Request or answer of Paxos: prepare, promise, accept or accepted.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Vote {
    /// Decision that the vote builds on (V5).
    #[prost(message, required, tag = "1")]
    pub base: Rank,
    /// Ballot of the request. A refusal has the higher ballot that the voter has promised.
    #[prost(message, required, tag = "2")]
    pub ballot: Ballot,
    /// True for an answer.
    #[prost(bool, tag = "3")]
    pub is_answer: bool,
    /// True for accept and accepted.
    #[prost(bool, tag = "4")]
    pub is_second_phase: bool,
    /// Value to accept; in a promise, the value accepted earlier.
    #[prost(message, optional, tag = "5")]
    pub value: Option<Directory>,
    /// Ballot of the value in a promise.
    #[prost(message, required, tag = "6")]
    pub accepted_in: Ballot,
}

/// Message from one node to another. Packets may be lost, repeated or late.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Packet {
    /// Directory of the sender.
    #[prost(message, required, tag = "1")]
    pub rank: Rank,
    /// True if the sender wants to know the rank of the receiver.
    #[prost(bool, tag = "2")]
    pub asks: bool,
    /// Directory of the sender, for a receiver that is behind.
    #[prost(message, optional, tag = "3")]
    pub directory: Option<Directory>,
    /// Votes.
    #[prost(message, repeated, tag = "4")]
    pub votes: Vec<Vote>,
    /// Parts, each about one log.
    #[prost(message, repeated, tag = "5")]
    pub parts: Vec<Part>,
}

/// Request or answer about the open range of a log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Part {
    /// Log.
    #[prost(fixed64, tag = "1")]
    pub log: LogId,
    /// Range.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// True for the hand-over of a sealer, and for its answer.
    #[prost(bool, tag = "3")]
    pub is_seal: bool,
    /// Watermark of the sender.
    #[prost(message, required, tag = "4")]
    pub committed: Mark,
    /// Batches behind the watermark.
    #[prost(message, repeated, tag = "5")]
    pub batches: Vec<Batch>,
    /// In a hand-over, all entries at the watermark.
    #[prost(message, repeated, tag = "6")]
    pub entries: Vec<Entry>,
    /// True if the head wants an answer even without batches.
    #[prost(bool, tag = "7")]
    pub asks: bool,
    /// In an answer, the end of the sender's durable batches.
    #[prost(message, optional, tag = "8")]
    pub confirmed: Option<Mark>,
}

/// Request to append records. An appender has one request under way, and repeats it until the head answers.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Append {
    /// Random number of the sender; 0 if the records have no numbers.
    #[prost(uint64, tag = "1")]
    pub appender: u64,
    /// Number of the first record in the appender. The others follow without gaps.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// Records.
    #[prost(message, repeated, tag = "3")]
    pub records: Vec<Submission>,
    /// True if the records have waited in an outbox.
    #[prost(bool, tag = "4")]
    pub is_late: bool,
}

/// Record to append.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Submission {
    /// Record in the encoding of the host.
    #[prost(bytes = "bytes", tag = "1")]
    pub record: Bytes,
    /// Name of the producer; empty without one.
    #[prost(string, tag = "2")]
    pub producer: String,
    /// Ascending number of the producer.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
}

/// Request to change an entry. Repeating the request does no harm.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Put {
    /// New entry.
    #[prost(message, required, tag = "1")]
    pub entry: Entry,
    /// Value that the entry must have now.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub expected: Option<Bytes>,
}

/// Result of an append. Also the entry of an appender or a producer.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Receipt {
    /// Last number of the appender or the producer.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Time of the append.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
    /// Offset of the first new record.
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    /// Records that the log had already.
    #[prost(message, repeated, tag = "4")]
    pub duplicates: Vec<Duplicate>,
}

/// Record that a producer has repeated.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Duplicate {
    /// Place in the request.
    #[prost(uint32, tag = "1")]
    pub place: u32,
    /// Offset of the producer's latest record.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
}

/// Entry of a group.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Progress {
    /// Offset from which no record is acknowledged.
    #[prost(uint64, tag = "1")]
    pub next: u64,
    /// Unacknowledged offsets below `next`, ascending.
    #[prost(uint64, repeated, tag = "2")]
    pub pending: Vec<u64>,
    /// Offset from which no record has been delivered.
    #[prost(uint64, tag = "3")]
    pub horizon: u64,
    /// True if a record is acknowledged before its delivery.
    #[prost(bool, tag = "4")]
    pub is_at_most_once: bool,
    /// True if the records of a key are delivered one after another, whatever the log's definition says.
    #[prost(bool, tag = "5")]
    pub is_by_key: bool,
    /// Random number of the writer, so that no two writers have equal entries.
    #[prost(uint64, tag = "6")]
    pub writer: u64,
    /// Unacknowledged records that have failed or gone unanswered.
    #[prost(message, repeated, tag = "7")]
    pub tried: Vec<Tried>,
    /// End of the log when the group was created or reset. A record below it is dispatched even if the group has
    /// acknowledged it provisionally.
    #[prost(uint64, tag = "8")]
    pub replays_below: u64,
    /// Tenant of the consumer for which the group was created.
    #[prost(uint32, tag = "9")]
    pub creator: u32,
    /// Offset at which that consumer began; `None` once an operator has set the position.
    #[prost(uint64, optional, tag = "10")]
    pub first: Option<u64>,
}

/// Deliveries of one record to a group.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Tried {
    /// Offset of the record.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// Number of deliveries that have failed.
    #[prost(uint32, tag = "2")]
    pub failed: u32,
    /// Number of deliveries in a row that have ended without an answer.
    #[prost(uint32, tag = "3")]
    pub unanswered: u32,
}

impl Mark {
    /// Returns the mark behind a batch that follows this mark.
    #[must_use]
    pub fn after(self, unix_ms: u64, records: &[Bytes], entries: &[Entry]) -> Self {
        let of_entries = entries.iter().flat_map(|entry| [entry.key.as_bytes(), &entry.value]);
        let hash = records.iter().map(|record| &**record).chain(of_entries).fold(self.hash, crc32c::crc32c_append);
        let index = self.index.saturating_add(1);
        let offset = self.offset.saturating_add(records.len() as u64);
        Self { index, offset, unix_ms: unix_ms.max(self.unix_ms), hash }
    }
}

impl Batch {
    /// Returns the offset of the first record.
    #[must_use]
    pub const fn first(&self) -> u64 {
        self.end.offset.saturating_sub(self.records.len() as u64)
    }
}

impl Entry {
    /// Creates an entry with an encoded value.
    pub fn of(key: impl Into<String>, value: &impl Message) -> Self {
        Self { key: key.into(), value: value.encode_to_vec().into() }
    }
}

impl Receipt {
    /// Returns the offset of the record at a place of the request.
    #[must_use]
    pub fn offset_of(&self, place: usize) -> u64 {
        match self.duplicates.binary_search_by_key(&place, |one| one.place as usize) {
            Ok(found) => self.duplicates.get(found).map_or(0, |one| one.offset),
            Err(before) => self.offset.saturating_add(place.saturating_sub(before) as u64),
        }
    }
}

/// Durable incarnation of a node, and its knowledge of other incarnations.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Identity {
    /// The incarnation.
    #[prost(fixed64, tag = "1")]
    pub incarnation: Incarnation,
    /// Number of the last process.
    #[prost(uint64, tag = "2")]
    pub start: u64,
    /// Incarnations of other nodes, and earlier ones of this node.
    #[prost(message, repeated, tag = "3")]
    pub known: Vec<KnownIncarnation>,
    /// Last generations of the earlier processes.
    #[prost(message, repeated, tag = "4")]
    pub earlier: Vec<Generation>,
    /// True from the end of an incarnation until all logs are reconciled.
    #[prost(bool, tag = "5")]
    pub must_reconcile: bool,
}

/// Incarnation of another node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KnownIncarnation {
    /// The incarnation.
    #[prost(fixed64, tag = "1")]
    pub incarnation: Incarnation,
    /// Identifier of its node.
    #[prost(uint64, tag = "2")]
    pub node: u64,
    /// Latest start that was seen.
    #[prost(uint64, tag = "3")]
    pub start: u64,
    /// True if the incarnation has ended for good.
    #[prost(bool, tag = "4")]
    pub has_ended: bool,
    /// Name of its node.
    #[prost(string, tag = "5")]
    pub name: String,
}
