//! Session data as sent between nodes, encoded as Protocol Buffers. See `docs/protocol.md` for the frames and rows that
//! carry it.

use primer_core::{row::RowReader, time::ClusterTime};
use primer_mesh::{
    channel::PeerRequest,
    message_id::{MessageIdSet, WireMessageIds},
};
pub use prost::Message;

use super::report::{ReplicaReport, ReportPurpose};

/// The row for a persistent session, or for the will of a non-persistent one.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SessionRow {
    /// The node that serves the client, publishes the will and ends the session.
    #[prost(fixed64, tag = "1")]
    pub leader: u64,
    /// The time at which the previous session with this client identifier was known to have ended. Messages and
    /// subscriptions from an earlier epoch are obsolete.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// False for a session that ends with its connection and has no replicas.
    #[prost(bool, tag = "3")]
    pub is_persistent: bool,
    /// True while the client is connected.
    #[prost(bool, tag = "4")]
    pub is_connected: bool,
    /// Session expiry interval in seconds.
    #[prost(uint32, tag = "5")]
    pub expiry_s: u32,
    /// The client's identity, encoded as in the store.
    #[prost(bytes = "vec", tag = "6")]
    pub identity: Vec<u8>,
    /// The unpublished will, encoded as in the store.
    #[prost(bytes = "vec", optional, tag = "7")]
    pub will: Option<Vec<u8>>,
    /// How long the client had been disconnected when the row was written. This is a duration, because a wall clock
    /// must never end a session.
    #[prost(uint64, tag = "8")]
    pub absent_ms: u64,
    /// True if no node saw the connection end, in which case `absent_ms` is measured from a failover or restart.
    #[prost(bool, tag = "9")]
    pub is_presumed: bool,
}

/// The sessions on the receiving node that a message is addressed to.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Addressees {
    /// One entry per session.
    #[prost(message, repeated, tag = "1")]
    pub all: Vec<Addressee>,
    /// True if the receiver fetched the message.
    #[prost(bool, tag = "2")]
    pub is_repair: bool,
    /// Payloads of additional messages with the same topic, properties and expiry, each prefixed with its length
    /// (LEB128). They are numbered consecutively in each session. Together with the first message they form a *bundle*,
    /// which gets a single response.
    #[prost(bytes = "vec", tag = "3")]
    pub more_payloads: Vec<u8>,
    /// The publisher's user name, whose disk share the messages count against. Empty if there is none.
    #[prost(string, tag = "4")]
    pub user: String,
}

impl Addressees {
    /// Returns the payloads of the additional messages, or `None` if their encoding is invalid or longer than
    /// `bytes_max`.
    #[must_use]
    pub fn read_more_payloads(&self, bytes_max: usize) -> Option<Vec<&[u8]>> {
        if self.more_payloads.len() > bytes_max {
            return None;
        }
        let mut reader = RowReader(&self.more_payloads);
        let mut payloads = Vec::new();
        while !reader.0.is_empty() {
            payloads.push(reader.bytes()?);
        }
        Some(payloads)
    }
}

/// A session that a message is addressed to.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Addressee {
    /// The session's client identifier.
    #[prost(string, tag = "1")]
    pub client_id: String,
    /// The session's epoch. See [`SessionRow::epoch`].
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Writer of the [`MessageId`](primer_mesh::message_id::MessageId).
    #[prost(fixed64, tag = "3")]
    pub writer: u64,
    /// Number of the [`MessageId`](primer_mesh::message_id::MessageId), or 0 for a QoS 0 delivery, which is not
    /// replicated.
    #[prost(uint64, tag = "4")]
    pub number: u64,
    /// The delivery options, encoded as in the store.
    #[prost(bytes = "vec", tag = "5")]
    pub note: Vec<u8>,
    /// True if the receiver is the first holder, which stores the message before responding and may reject it.
    #[prost(bool, tag = "6")]
    pub is_first: bool,
    /// The sender's [`placement`](super::SessionReplica::placement).
    #[prost(fixed32, tag = "7")]
    pub placement: u32,
}

impl Addressee {
    /// Returns false for a QoS 0 delivery, which only goes to the connected client.
    #[must_use]
    pub const fn needs_copy(&self) -> bool {
        self.number > 0
    }

    /// Returns the addressee for the message `count` places later.
    #[must_use]
    pub fn later(&self, count: usize) -> Self {
        Self { number: self.number + count as u64, ..self.clone() }
    }
}

/// A message about sessions from one node to another.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Notice {
    /// The sender's node ID.
    #[prost(fixed64, tag = "1")]
    pub from: u64,
    /// Rows that the receiver must apply before responding.
    #[prost(message, repeated, tag = "2")]
    pub rows: Vec<UrgentRow>,
    /// Reports from the sender's replicas.
    #[prost(message, repeated, tag = "3")]
    pub reports: Vec<SessionReport>,
    /// A client that has connected to the sender. The receiver responds once all nodes know that any earlier connection
    /// to it has ended.
    #[prost(string, optional, tag = "4")]
    pub taken_over: Option<String>,
    /// A client for which the sender has just published the `disconnected` event.
    #[prost(string, optional, tag = "5")]
    pub disconnected: Option<String>,
}

/// The response is sent once the notice has been applied.
impl PeerRequest for Notice {
    const CHANNEL: &'static str = "$cluster/sessions";

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

/// A row that a client is waiting for.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UrgentRow {
    /// The row's key.
    #[prost(string, tag = "1")]
    pub key: String,
    /// Encoded [`Stamp`](primer_mesh::id::Stamp).
    #[prost(bytes = "vec", tag = "2")]
    pub stamp: Vec<u8>,
    /// The value, or `None` for a deletion.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub value: Option<Vec<u8>>,
}

/// A [`ReplicaReport`] for one session.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SessionReport {
    /// The session's client identifier.
    #[prost(string, tag = "1")]
    pub client_id: String,
    /// The session's epoch. See [`SessionRow::epoch`].
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The latest known protocol state.
    #[prost(message, optional, tag = "3")]
    pub exchanges: Option<Exchanges>,
    #[prost(uint32, tag = "4")]
    purpose: u32,
    #[prost(uint64, tag = "5")]
    round: u64,
    #[prost(message, optional, tag = "6")]
    done: Option<WireMessageIds>,
    #[prost(message, optional, tag = "7")]
    held: Option<WireMessageIds>,
    #[prost(message, optional, tag = "8")]
    missing: Option<WireMessageIds>,
}

/// The open exchanges between a client and its leader (MQTT 5.0, 4.3). The highest claim and version win.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Exchanges {
    /// Time of the connection's claim.
    #[prost(uint64, tag = "1")]
    pub claim_cluster_ms: u64,
    /// Increases with every change.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    /// The last packet identifier that the leader assigned.
    #[prost(uint32, tag = "3")]
    pub last_packet_id: u32,
    /// Publishes to the client that are waiting for a PUBACK or PUBREC.
    #[prost(message, repeated, tag = "4")]
    pub sent: Vec<SentPublish>,
    /// Packet identifiers waiting for a PUBCOMP, oldest first.
    #[prost(uint32, repeated, tag = "5")]
    pub released: Vec<u32>,
    /// Publishes from the client that are waiting for a PUBREL.
    #[prost(message, repeated, tag = "6")]
    pub received: Vec<ReceivedPublish>,
    /// QoS 2 packet identifiers that were open when the sender itself last served the client, in ascending order. Empty
    /// once the sender knows that they are settled.
    #[prost(uint32, repeated, tag = "7")]
    pub orphans: Vec<u32>,
    /// Checksums of the most recent orphan lists that a leader has taken over, oldest first.
    #[prost(fixed32, repeated, tag = "8")]
    pub settled: Vec<u32>,
}

/// A publish sent to a client.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SentPublish {
    /// Packet identifier.
    #[prost(uint32, tag = "1")]
    pub packet_id: u32,
    /// Writer of the [`MessageId`](primer_mesh::message_id::MessageId).
    #[prost(fixed64, tag = "2")]
    pub writer: u64,
    /// Number of the [`MessageId`](primer_mesh::message_id::MessageId).
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// True for QoS 2.
    #[prost(bool, tag = "4")]
    pub is_exactly_once: bool,
}

/// A QoS 2 publish received from a client.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReceivedPublish {
    /// Packet identifier.
    #[prost(uint32, tag = "1")]
    pub packet_id: u32,
    /// Checksum of the topic and payload.
    #[prost(fixed32, optional, tag = "2")]
    pub fingerprint: Option<u32>,
}

impl SessionReport {
    /// Converts a report to its wire form.
    #[must_use]
    pub fn new(client_id: &str, epoch: u64, report: &ReplicaReport, exchanges: Option<Exchanges>) -> Self {
        let (purpose, round) = match report.purpose {
            ReportPurpose::Progress => (0, 0),
            ReportPurpose::Offer => (1, 0),
            ReportPurpose::Receipt => (2, 0),
            ReportPurpose::Ask(round) => (3, round),
            ReportPurpose::Answer(round) => (4, round),
            ReportPurpose::Fetch => (5, 0),
            ReportPurpose::Fetched => (6, 0),
            ReportPurpose::Withdraw => (7, 0),
            ReportPurpose::Lost => (8, 0),
        };
        let done = Some((&report.done).into());
        let held = Some((&report.held).into());
        let missing = (!report.missing.is_empty()).then(|| (&report.missing).into());
        Self { client_id: client_id.to_owned(), epoch, exchanges, purpose, round, done, held, missing }
    }

    /// Decodes the report, or returns `None` if this version does not recognize its purpose.
    #[must_use]
    pub fn report(&self) -> Option<ReplicaReport> {
        let purpose = match self.purpose {
            0 => ReportPurpose::Progress,
            1 => ReportPurpose::Offer,
            2 => ReportPurpose::Receipt,
            3 => ReportPurpose::Ask(self.round),
            4 => ReportPurpose::Answer(self.round),
            5 => ReportPurpose::Fetch,
            6 => ReportPurpose::Fetched,
            7 => ReportPurpose::Withdraw,
            8 => ReportPurpose::Lost,
            _ => return None,
        };
        let message_ids = |runs: &Option<WireMessageIds>| runs.as_ref().map(MessageIdSet::from).unwrap_or_default();
        Some(ReplicaReport {
            purpose,
            done: message_ids(&self.done),
            held: message_ids(&self.held),
            missing: message_ids(&self.missing),
        })
    }
}

impl Exchanges {
    /// Returns the time of the connection's claim.
    #[must_use]
    pub const fn claim(&self) -> ClusterTime {
        ClusterTime::from_ms(self.claim_cluster_ms)
    }

    /// Returns true if any exchange is at QoS 2.
    #[must_use]
    pub fn has_exactly_once(&self) -> bool {
        !self.released.is_empty() || !self.received.is_empty() || self.sent.iter().any(|sent| sent.is_exactly_once)
    }
}
