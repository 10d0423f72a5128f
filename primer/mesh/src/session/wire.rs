//! Data about sessions as it travels between nodes, in the encoding of Protocol Buffers. `docs/protocol.md` says in
//! which frames and rows.

use primer_core::{row::Reader, time::ClusterTime};
use primer_sets::Bitmap;
use prost::{
    DecodeError,
    bytes::{Buf, BufMut},
    encoding::{DecodeContext, WireType},
};

use super::{
    message_ids::{MessageId, MessageIdSet},
    report::{Purpose, Report},
};
pub use prost::Message;

/// Row about a persistent session, or about the will of another session.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SessionRow {
    /// Node that serves the client, publishes the will and ends the session.
    #[prost(fixed64, tag = "1")]
    pub leader: u64,
    /// Time at which the previous session with this client identifier was known to be over. Messages and
    /// subscriptions of an earlier epoch are void.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// False for a session that ends with its connection, and has no replicas.
    #[prost(bool, tag = "3")]
    pub is_persistent: bool,
    /// True while the client is connected.
    #[prost(bool, tag = "4")]
    pub is_connected: bool,
    /// Session expiry interval in seconds.
    #[prost(uint32, tag = "5")]
    pub expiry_s: u32,
    /// Identity of the client, as in the store.
    #[prost(bytes = "vec", tag = "6")]
    pub identity: Vec<u8>,
    /// Unpublished will, as in the store.
    #[prost(bytes = "vec", optional, tag = "7")]
    pub will: Option<Vec<u8>>,
    /// Length of the client's absence when the row was written. A span, because no wall clock may end a session.
    #[prost(uint64, tag = "8")]
    pub absent_ms: u64,
    /// True if no node saw the connection end, so that `absent_ms` counts from a failover or a restart.
    #[prost(bool, tag = "9")]
    pub is_presumed: bool,
}

/// Sessions at the receiving node that get a message.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Addressees {
    /// The sessions.
    #[prost(message, repeated, tag = "1")]
    pub all: Vec<Addressee>,
    /// True if the receiver has fetched the message.
    #[prost(bool, tag = "2")]
    pub is_repair: bool,
    /// Payloads of further messages with the same topic, properties and expiry, each after its length (LEB128). They
    /// have the next numbers in each session. With the first message they are a *bundle*, which gets one answer.
    #[prost(bytes = "vec", tag = "3")]
    pub more_payloads: Vec<u8>,
    /// User name of the publisher, in whose share of the disk the messages count; empty if there is none.
    #[prost(string, tag = "4")]
    pub user: String,
}

impl Addressees {
    /// Returns the payloads of the further messages; `None` if their encoding is invalid, or longer than `bytes_max`.
    #[must_use]
    pub fn read_more_payloads(&self, bytes_max: usize) -> Option<Vec<&[u8]>> {
        if self.more_payloads.len() > bytes_max {
            return None;
        }
        let mut reader = Reader(&self.more_payloads);
        let mut payloads = Vec::new();
        while !reader.0.is_empty() {
            payloads.push(reader.bytes()?);
        }
        Some(payloads)
    }
}

/// Session that gets a message.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Addressee {
    /// Client identifier of the session.
    #[prost(string, tag = "1")]
    pub client_id: String,
    /// Epoch of the session; see [`SessionRow::epoch`].
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Writer of the [`MessageId`].
    #[prost(fixed64, tag = "3")]
    pub writer: u64,
    /// Number of the [`MessageId`]; 0 for a delivery at QoS 0, which is not replicated.
    #[prost(uint64, tag = "4")]
    pub number: u64,
    /// Options of the delivery, as in the store.
    #[prost(bytes = "vec", tag = "5")]
    pub note: Vec<u8>,
    /// True if the receiver is the first holder, which stores the message before answering, and may refuse.
    #[prost(bool, tag = "6")]
    pub is_first: bool,
    /// The [`placement`](super::SessionReplica::placement) at the sender.
    #[prost(fixed32, tag = "7")]
    pub placement: u32,
}

impl Addressee {
    /// Returns false for a delivery at QoS 0, which goes to the connected client alone.
    #[must_use]
    pub const fn needs_copy(&self) -> bool {
        self.number > 0
    }

    /// Returns the addressee of the message that comes `count` messages later.
    #[must_use]
    pub fn later(&self, count: usize) -> Self {
        Self { number: self.number + count as u64, ..self.clone() }
    }
}

/// Message from one node to another about sessions.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Notice {
    /// Sender.
    #[prost(fixed64, tag = "1")]
    pub from: u64,
    /// Rows that the receiver carries out before answering.
    #[prost(message, repeated, tag = "2")]
    pub rows: Vec<UrgentRow>,
    /// Reports of replicas.
    #[prost(message, repeated, tag = "3")]
    pub reports: Vec<SessionReport>,
    /// Client that has connected to the sender. The receiver answers once all nodes have heard of the end of an earlier
    /// connection there.
    #[prost(string, optional, tag = "4")]
    pub taken_over: Option<String>,
    /// Client for which the sender has just published the event `disconnected`.
    #[prost(string, optional, tag = "5")]
    pub disconnected: Option<String>,
}

/// Row for which a client waits.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UrgentRow {
    /// The key.
    #[prost(string, tag = "1")]
    pub key: String,
    /// Encoded [`Stamp`](crate::id::Stamp).
    #[prost(bytes = "vec", tag = "2")]
    pub stamp: Vec<u8>,
    /// The value; missing for a deletion.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub value: Option<Vec<u8>>,
}

/// [`Report`] about one session.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SessionReport {
    /// Client identifier of the session.
    #[prost(string, tag = "1")]
    pub client_id: String,
    /// Epoch of the session; see [`SessionRow::epoch`].
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Latest known state of the protocol.
    #[prost(message, optional, tag = "3")]
    pub exchanges: Option<Exchanges>,
    #[prost(uint32, tag = "4")]
    purpose: u32,
    #[prost(uint64, tag = "5")]
    round: u64,
    #[prost(message, optional, tag = "6")]
    done: Option<Runs>,
    #[prost(message, optional, tag = "7")]
    held: Option<Runs>,
    #[prost(message, optional, tag = "8")]
    missing: Option<Runs>,
}

/// Encoding of a [`MessageIdSet`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Runs {
    /// Three numbers for each run: writer, first number, count of further numbers.
    #[prost(uint64, repeated, tag = "1")]
    pub(super) numbers: Vec<u64>,
    /// Runs with many holes.
    #[prost(message, repeated, tag = "2")]
    pub(super) bitmaps: Vec<SparseRun>,
}

/// Message IDs of one writer, as in [`Bitmap::to_parts`].
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct SparseRun {
    #[prost(uint64, tag = "1")]
    writer: u64,
    #[prost(uint64, tag = "2")]
    first: u64,
    #[prost(uint64, tag = "3")]
    width: u64,
    #[prost(bytes = "vec", tag = "4")]
    bits: Vec<u8>,
}

/// Open exchanges between a client and its leader (MQTT 5.0, 4.3). The highest claim and version are valid.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Exchanges {
    /// Time of the claim of the connection.
    #[prost(uint64, tag = "1")]
    pub claim_cluster_ms: u64,
    /// Number rising with each change.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    /// Last packet identifier that the leader has assigned.
    #[prost(uint32, tag = "3")]
    pub last_packet_id: u32,
    /// Publishes to the client waiting for a PUBACK or PUBREC.
    #[prost(message, repeated, tag = "4")]
    pub sent: Vec<SentPublish>,
    /// Packet identifiers waiting for a PUBCOMP, oldest first.
    #[prost(uint32, repeated, tag = "5")]
    pub released: Vec<u32>,
    /// Publishes of the client waiting for a PUBREL.
    #[prost(message, repeated, tag = "6")]
    pub received: Vec<ReceivedPublish>,
    /// Packet identifiers at QoS 2 that were open when the sender itself last served the client, ascending. Empty once
    /// the sender knows that they are settled.
    #[prost(uint32, repeated, tag = "7")]
    pub orphans: Vec<u32>,
    /// Checksums of the latest lists of orphans that a leader has taken over, oldest first.
    #[prost(fixed32, repeated, tag = "8")]
    pub settled: Vec<u32>,
}

/// Publish to a client.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SentPublish {
    /// Packet identifier.
    #[prost(uint32, tag = "1")]
    pub packet_id: u32,
    /// Writer of the [`MessageId`].
    #[prost(fixed64, tag = "2")]
    pub writer: u64,
    /// Number of the [`MessageId`].
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// True for QoS 2.
    #[prost(bool, tag = "4")]
    pub is_exactly_once: bool,
}

/// Publish of a client at QoS 2.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReceivedPublish {
    /// Packet identifier.
    #[prost(uint32, tag = "1")]
    pub packet_id: u32,
    /// Checksum of topic and payload.
    #[prost(fixed32, optional, tag = "2")]
    pub fingerprint: Option<u32>,
}

impl SessionReport {
    /// Creates the encodable form of a report.
    #[must_use]
    pub fn new(client_id: &str, epoch: u64, report: &Report, exchanges: Option<Exchanges>) -> Self {
        let (purpose, round) = match report.purpose {
            Purpose::Progress => (0, 0),
            Purpose::Offer => (1, 0),
            Purpose::Receipt => (2, 0),
            Purpose::Ask(round) => (3, round),
            Purpose::Answer(round) => (4, round),
            Purpose::Fetch => (5, 0),
            Purpose::Fetched => (6, 0),
            Purpose::Withdraw => (7, 0),
            Purpose::Lost => (8, 0),
        };
        let done = Some((&report.done).into());
        let held = Some((&report.held).into());
        let missing = (!report.missing.is_empty()).then(|| (&report.missing).into());
        Self { client_id: client_id.to_owned(), epoch, exchanges, purpose, round, done, held, missing }
    }

    /// Returns the report; `None` for a purpose that this version does not know.
    #[must_use]
    pub fn report(&self) -> Option<Report> {
        let purpose = match self.purpose {
            0 => Purpose::Progress,
            1 => Purpose::Offer,
            2 => Purpose::Receipt,
            3 => Purpose::Ask(self.round),
            4 => Purpose::Answer(self.round),
            5 => Purpose::Fetch,
            6 => Purpose::Fetched,
            7 => Purpose::Withdraw,
            8 => Purpose::Lost,
            _ => return None,
        };
        let message_ids = |runs: &Option<Runs>| runs.as_ref().map(MessageIdSet::from).unwrap_or_default();
        Some(Report {
            purpose,
            done: message_ids(&self.done),
            held: message_ids(&self.held),
            missing: message_ids(&self.missing),
        })
    }
}

impl Exchanges {
    /// Returns the time of the claim of the connection.
    #[must_use]
    pub const fn claim(&self) -> ClusterTime {
        ClusterTime::from_ms(self.claim_cluster_ms)
    }

    /// Returns true if any exchange has QoS 2.
    #[must_use]
    pub fn has_exactly_once(&self) -> bool {
        !self.released.is_empty() || !self.received.is_empty() || self.sent.iter().any(|sent| sent.is_exactly_once)
    }
}

impl From<&MessageIdSet> for Runs {
    fn from(set: &MessageIdSet) -> Self {
        let mut runs = Self::default();
        for (MessageId { writer, .. }, numbers) in set.pieces() {
            match numbers.to_parts() {
                (first, width, bits) if bits.is_empty() => runs.numbers.extend([writer, first, width - 1]),
                (first, width, bits) => runs.bitmaps.push(SparseRun { writer, first, width, bits }),
            }
        }
        runs
    }
}

impl From<&Runs> for MessageIdSet {
    fn from(runs: &Runs) -> Self {
        let mut set = Self::default();
        for &[writer, number, more] in runs.numbers.as_chunks().0 {
            set.insert_run(MessageId { writer, number }, number.saturating_add(more));
        }
        for SparseRun { writer, first, width, bits } in &runs.bitmaps {
            let numbers = Bitmap::from_parts(*first, *width, bits).unwrap_or_default();
            set.insert_bitmap(MessageId { writer: *writer, number: 0 }, &numbers);
        }
        set
    }
}

/// A set travels as [`Runs`].
impl Message for MessageIdSet {
    fn encode_raw(&self, out: &mut impl BufMut) {
        Runs::from(self).encode_raw(out);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        bytes: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        let mut runs = Runs::default();
        runs.merge_field(tag, kind, bytes, context)?;
        self.add(&Self::from(&runs));
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        Runs::from(self).encoded_len()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}
