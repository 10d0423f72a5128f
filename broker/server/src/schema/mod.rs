//! The byte-level format of the broker's stored data: queue names, entries, notes and content.
//!
//! This module is public for tools that read or write a store offline, such as `primer-dump`. The format is versioned
//! by the store (`docs/format.md`), but these functions are not a stable interface.
//!
//! Entries with several fields are encoded as Protocol Buffers, so readers skip unknown fields. Notes are packed by
//! hand, because every message has one. Their numbers are little-endian, and strings are prefixed with a u32 length,
//! except in the last field. Steady milliseconds are measured by `primer::frontend::system::Clock`.
//!
//! ```text
//! queue name   "s" client identifier    a session
//!              "c" client identifier    a will whose session ends with the connection: entries "w" and "u"
//!              "r"                      the retained messages
//!
//! entries of a session's queue
//!   "e"              u32 session expiry in seconds
//!   "g"              u64 end of the last connection, in steady milliseconds; absent during a connection
//!   "w"              `WillRecord`
//!   "u"              `IdentityRecord` of the current or last client
//!   "f" filter       `SubscriptionRecord`
//!   "i" u16          QoS 2 publish of the client that waits for a PUBREL with this packet identifier: u32 CRC-32C of
//!                    topic and payload, or nothing if the CRC is not known
//!   "o" u16          QoS 2 publish to the client that waits for a PUBCOMP with this packet identifier: u64 order
//!   "R"              in a cluster: `ReplicaNote`
//!   "D" u64          in a cluster: messages of this writer that are done (`WireMessageIds` in `docs/protocol.md`)
//!   "M"              in a cluster: missing messages that another node is known to hold (`WireMessageIds`)
//!   "S"              in a cluster: u64 position from which the messages are spare copies; all ones without any
//!   "X"              in a cluster: exchanges of a connection at another node (`Exchanges` there)
//!
//! note of a message
//!   in a session     flags (QoS, 4 retain, 8 subscription identifiers follow, 16 a share group follows, 32 too many
//!                    identifiers to be stored: use those of the matching subscriptions), u32 count and identifiers;
//!                    group, filter; with flag 64 at the end: u64 writer, u64 number; flag 128 in a cluster:
//!                    the publisher has set the retain flag
//!   retained         flags; in a cluster also u64 time of the publish in milliseconds since 1970, u64 node
//!
//! key in the queue `$delayed`: flags; identity of the publisher, if its rights are checked when the message is due
//!
//! content          as `primer_core::message_bytes`
//! flags            QoS in the two lowest bits, 4 retain
//! ```

mod identity;
mod subscription;
mod will;

use std::sync::Arc;

use primer::frontend::{
    cluster::{MessageId, Stamp},
    storage::{LoadedMessage, NodeStorage},
};
use primer_core::{
    address::SHARE,
    backlog::Stub,
    message::Message,
    time::{ClusterTime, SteadyTime},
};
use primer_mqtt::codec::packet::{PacketId, QoS};
use prost::Message as _;

use crate::access::Identity;

pub(crate) use self::identity::{CorruptIdentity, read_publisher};
pub use self::{
    identity::{IdentityRecord, identity, read_identity},
    subscription::{SubscriptionPosition, SubscriptionRecord},
    will::WillRecord,
};
pub use primer_core::message_bytes::{head as content_head, message, parts};
/// First byte of a session queue's name.
pub const SESSION: u8 = b's';
/// First byte of the name of a queue that holds a will whose session ends with the connection.
pub const CONNECTION: u8 = b'c';
/// Key for the session expiry.
pub const EXPIRY: &[u8] = b"e";
/// Key for the time the last connection ended.
pub const GONE_AT: &[u8] = b"g";
/// Value of [`GONE_AT`] that marks a session as ended.
pub const ENDED: SteadyTime = SteadyTime::ZERO;
/// Key for the will.
pub const WILL: &[u8] = b"w";
/// Key for the current or last client's identity.
pub const USER: &[u8] = b"u";
/// Key prefix for subscriptions.
pub const FILTER: u8 = b'f';
/// Key prefix for QoS 2 publishes awaiting the client's PUBREL.
pub const INBOUND: u8 = b'i';
/// Key prefix for QoS 2 publishes awaiting the client's PUBCOMP.
pub const OUTBOUND: u8 = b'o';

/// Key for the [`ReplicaNote`].
pub const REPLICA: &[u8] = b"R";
/// Key for the exchanges of a connection on another node.
pub const EXCHANGES: &[u8] = b"X";
/// Key for the missing messages that another node is known to hold.
pub const GAPS: &[u8] = b"M";
/// Key for the position of the first spare copy.
pub const SPARES: &[u8] = b"S";
/// Key prefix for a writer's completed messages.
pub const DONE: u8 = b'D';

const RETAIN: u8 = 4;
const HAS_IDS: u8 = 8;
const HAS_SHARE: u8 = 16;
const HAS_MANY_IDS: u8 = 32;
const HAS_MESSAGE_ID: u8 = 64;
const WAS_RETAINED: u8 = 128;

/// Maximum number of subscription identifiers stored with a message. 16,000 of them would add 64 kB to a message of a
/// few bytes.
const IDS_MAX: usize = 64;

/// Reads numbers and strings from the front of a value.
#[derive(Debug, Clone, Copy)]
pub struct ValueReader<'a>(pub &'a [u8]);

impl<'a> ValueReader<'a> {
    /// Consumes the next `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    /// Consumes one byte.
    pub fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Consumes a little-endian `u32`.
    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// Consumes a little-endian `u64`.
    pub fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    fn text(&mut self) -> Option<&'a str> {
        let len = usize::try_from(self.u32()?).ok()?;
        std::str::from_utf8(self.bytes(len)?).ok()
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&(text.len() as u32).to_le_bytes());
    out.extend_from_slice(text.as_bytes());
}

/// Returns the QoS in the two lowest bits of a flags byte.
#[must_use]
pub const fn qos_of(flags: u8) -> Option<QoS> {
    qos_from_number(flags as u32 & 3)
}

/// Converts a number to a QoS, or returns `None` if it is out of range.
#[must_use]
pub const fn qos_from_number(number: u32) -> Option<QoS> {
    match number {
        0 => Some(QoS::AtMostOnce),
        1 => Some(QoS::AtLeastOnce),
        2 => Some(QoS::ExactlyOnce),
        _ => None,
    }
}

/// Returns the name of a session's queue.
#[must_use]
pub fn session_name(client_id: &str) -> Box<[u8]> {
    [&[SESSION], client_id.as_bytes()].concat().into()
}

/// Returns the name of the queue that holds a will whose session ends with the connection.
#[must_use]
pub fn connection_name(client_id: &str) -> Box<[u8]> {
    [&[CONNECTION], client_id.as_bytes()].concat().into()
}

/// Returns the key for an entry indexed by packet identifier.
#[must_use]
pub fn by_packet_id(kind: u8, packet_id: PacketId) -> Box<[u8]> {
    let [low, high] = packet_id.get().to_le_bytes();
    [kind, low, high].into()
}

/// Extracts the packet identifier from a key.
#[must_use]
pub fn packet_id_from_key(key: &[u8]) -> Option<PacketId> {
    let [_, low, high] = *key else { return None };
    PacketId::new(u16::from_le_bytes([low, high]))
}

/// Returns a subscription's key. `whole` is the filter as the client wrote it, including any `$share/GROUP/` prefix.
#[must_use]
pub fn filter_key(whole: &str) -> Box<[u8]> {
    [&[FILTER], whole.as_bytes()].concat().into()
}

/// Returns the key of a subscription's cluster row.
pub(crate) fn subscription_key(client_id: &str, whole: &str) -> String {
    format!("{client_id}\0{whole}")
}

/// The subscription identifiers for one delivery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum SubscriptionIds {
    /// No subscription identifier.
    #[default]
    None,
    /// One subscription identifier, which needs no allocation.
    One(u32),
    /// Several subscription identifiers.
    Many(Arc<[u32]>),
}

impl SubscriptionIds {
    /// Copies the identifiers from a slice.
    #[must_use]
    pub fn from_slice(ids: &[u32]) -> Self {
        match ids {
            [] => Self::None,
            [id] => Self::One(*id),
            ids => Self::Many(ids.into()),
        }
    }

    /// Returns the identifiers.
    #[must_use]
    pub fn as_slice(&self) -> &[u32] {
        match self {
            Self::None => &[],
            Self::One(id) => std::slice::from_ref(id),
            Self::Many(ids) => ids,
        }
    }
}

/// The shared subscription that a message was delivered through. If the session ends, the message goes to another
/// member.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareRef {
    /// Name of the group.
    pub group: Box<str>,
    /// Topic filter, without the `$share/GROUP/` prefix.
    pub filter: Box<str>,
}

impl ShareRef {
    /// Returns the full filter, `$share/GROUP/FILTER`.
    #[must_use]
    pub fn whole(&self) -> String {
        format!("{SHARE}{}/{}", self.group, self.filter)
    }
}

/// The metadata stored with a message in a session's queue.
#[derive(Debug, Clone)]
pub struct SessionNote {
    /// QoS of the delivery.
    pub qos: QoS,
    /// Retain flag of the delivery.
    pub retain: bool,
    /// Subscription identifiers. Empty if there were too many to store ([`has_many_ids`]).
    pub ids: SubscriptionIds,
    /// The shared subscription that the message was delivered through.
    pub share: Option<Arc<ShareRef>>,
}

/// Encodes a session message's note into `out`, which is cleared first.
pub fn note(out: &mut Vec<u8>, qos: QoS, retain: bool, ids: &[u32], share: Option<&ShareRef>) {
    out.clear();
    let mut flags = qos as u8 | if retain { RETAIN } else { 0 };
    flags |= match ids.len() {
        0 => 0,
        1..=IDS_MAX => HAS_IDS,
        _ => HAS_MANY_IDS,
    };
    flags |= if share.is_some() { HAS_SHARE } else { 0 };
    out.push(flags);
    if flags & HAS_IDS != 0 {
        out.extend_from_slice(&(ids.len() as u32).to_le_bytes());
        ids.iter().for_each(|id| out.extend_from_slice(&id.to_le_bytes()));
    }
    if let Some(share) = share {
        put_text(out, &share.group);
        put_text(out, &share.filter);
    }
}

/// Decodes a session message's note.
#[must_use]
pub fn read_note(note: &[u8]) -> Option<SessionNote> {
    let mut reader = ValueReader(note);
    let flags = reader.u8()?;
    let mut note =
        SessionNote { qos: qos_of(flags)?, retain: flags & RETAIN != 0, ids: SubscriptionIds::None, share: None };
    if flags & HAS_IDS != 0 {
        let count = reader.u32()?;
        let ids: Option<Vec<u32>> = (0..count).map(|_| reader.u32()).collect();
        note.ids = SubscriptionIds::from_slice(&ids?);
    }
    if flags & HAS_SHARE != 0 {
        let group = reader.text()?;
        let filter = reader.text()?;
        note.share = Some(Arc::new(ShareRef { group: group.into(), filter: filter.into() }));
    }
    Some(note)
}

/// Returns true if the message has too many subscription identifiers to store. They are then taken from the session's
/// subscriptions that match the topic.
#[must_use]
pub fn has_many_ids(note: &[u8]) -> bool {
    note.first().is_some_and(|flags| flags & HAS_MANY_IDS != 0)
}

/// Appends a replicated message's ID to its note.
pub fn add_message_id(note: &mut Vec<u8>, message_id: MessageId) {
    note.first_mut().into_iter().for_each(|flags| *flags |= HAS_MESSAGE_ID);
    note.extend(message_id.to_bytes());
}

/// Records in a replicated message's note whether its publisher set the retain flag.
pub(crate) fn set_was_retained(note: &mut [u8], was_retained: bool) {
    if let Some(flags) = note.first_mut().filter(|_| was_retained) {
        *flags |= WAS_RETAINED;
    }
}

/// Returns true if a replicated message's publisher set the retain flag.
pub(crate) fn was_retained(note: &[u8]) -> bool {
    note.first().is_some_and(|flags| flags & WAS_RETAINED != 0)
}

/// Extracts a replicated message's ID from its note.
#[must_use]
pub fn message_id_of(note: &[u8]) -> Option<MessageId> {
    note.first().filter(|flags| *flags & HAS_MESSAGE_ID != 0)?;
    note.last_chunk().copied().map(MessageId::from_bytes)
}

/// Returns the key for a writer's completed messages.
#[must_use]
pub fn done_key(writer: u64) -> Box<[u8]> {
    std::iter::once(DONE).chain(writer.to_le_bytes()).collect()
}

/// The stored state of a session replica.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ReplicaNote {
    /// The session's epoch.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// Claim time of the last connection to this node, or 0 if there was none.
    #[prost(uint64, tag = "2")]
    pub served_cluster_ms: u64,
    /// Writer ID for messages that predate the cluster, whose notes have no IDs.
    #[prost(fixed64, tag = "3")]
    pub first_writer: u64,
}

impl ReplicaNote {
    /// Returns the claim time of the last connection to this node, or 0 if there was none.
    #[must_use]
    pub const fn served(self) -> ClusterTime {
        ClusterTime::from_ms(self.served_cluster_ms)
    }

    /// Records the claim time of a connection to this node.
    pub const fn set_served(&mut self, claim: ClusterTime) {
        self.served_cluster_ms = claim.as_ms();
    }

    /// Encodes the note.
    #[must_use]
    pub fn to_bytes(self) -> Box<[u8]> {
        self.encode_to_vec().into()
    }

    /// Decodes the bytes written by [`to_bytes`](Self::to_bytes).
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok()
    }
}

/// Encodes a retained message's note. `stamp` is the publish timestamp in a cluster.
#[must_use]
pub fn retained_note(qos: QoS, stamp: Option<Stamp>) -> Vec<u8> {
    let mut note = vec![qos as u8 | RETAIN];
    note.extend(stamp.into_iter().flat_map(Stamp::to_bytes));
    note
}

/// Extracts the publish timestamp from a retained message's note.
#[must_use]
pub fn retained_stamp(note: &[u8]) -> Option<Stamp> {
    Stamp::read(note.get(1..)?).map(|(stamp, _)| stamp).filter(|stamp| stamp.to_bytes() != [0; 16])
}

/// Length of a retained message's note up to the end of its stamp. An all-zero stamp means there is none.
const RETAINED_HEAD_BYTES: usize = 17;

/// Appends the Unix time in seconds and the publisher to a retained message's note.
pub(crate) fn with_origin(mut note: Vec<u8>, unix_s: u32, publisher: Option<&str>) -> Vec<u8> {
    note.resize(RETAINED_HEAD_BYTES, 0);
    note.extend(unix_s.to_le_bytes().iter().chain(publisher.unwrap_or_default().as_bytes()));
    note
}

/// Decodes the bytes added by [`with_origin`].
pub(crate) fn retained_origin(note: &[u8]) -> Option<(u32, Option<Arc<str>>)> {
    let (unix_s, name) = note.get(RETAINED_HEAD_BYTES..)?.split_first_chunk()?;
    Some((u32::from_le_bytes(*unix_s), std::str::from_utf8(name).ok().filter(|name| !name.is_empty()).map(Arc::from)))
}

/// Encodes a delayed message's note. `identity` is the publisher, if its permissions must be rechecked when the message
/// is due.
#[must_use]
pub fn delayed_note(qos: QoS, retain: bool, identity: Option<&Identity>) -> Vec<u8> {
    let mut note = primer::frontend::publish::delayed_note(qos as u8, retain);
    if let Some(identity) = identity {
        note.extend_from_slice(&self::identity(identity));
    }
    note
}

/// Decodes a delayed message's note into its QoS, retain flag and optional publisher. Returns `None` if any of them is
/// corrupt.
pub(crate) fn read_delayed_note(note: &[u8]) -> Option<(QoS, bool, Option<Identity>)> {
    let mut reader = ValueReader(note);
    let flags = reader.u8()?;
    Some((qos_of(flags)?, flags & RETAIN != 0, read_publisher(reader.0).ok()?))
}

/// Decodes the message that the store has loaded for a stub.
pub(crate) fn loaded_message(storage: &NodeStorage, stub: &Stub, loaded: &LoadedMessage) -> Option<Message> {
    message(&loaded.content, storage.deadline_ms(stub, loaded.expires_steady_ms.map(SteadyTime::from_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_round_trips() {
        let share = ShareRef { group: "workers".into(), filter: "jobs/#".into() };
        for (ids, share) in [(&[][..], None), (&[7][..], Some(&share)), (&[1, 2, 3][..], None)] {
            let mut bytes = Vec::new();
            note(&mut bytes, QoS::ExactlyOnce, true, ids, share);
            let note = read_note(&bytes).unwrap();
            assert_eq!((note.qos, note.retain, note.ids.as_slice()), (QoS::ExactlyOnce, true, ids));
            assert_eq!(note.share.as_deref(), share);
            assert!((0..bytes.len()).all(|len| len == 0 || read_note(&bytes[..len]).is_none()));
            assert!(!has_many_ids(&bytes));
        }
        let mut bytes = Vec::new();
        note(&mut bytes, QoS::AtLeastOnce, false, &[7; IDS_MAX + 1], None);
        assert_eq!((bytes.len(), has_many_ids(&bytes)), (1, true));
    }

    #[test]
    fn delayed_note_round_trips() {
        let note = delayed_note(QoS::ExactlyOnce, false, None);
        assert_eq!(read_delayed_note(&note), Some((QoS::ExactlyOnce, false, None)));
        let publisher = Identity::remote("c-1".into(), None, "10.0.0.7:0".parse().unwrap());
        let note = delayed_note(QoS::AtLeastOnce, true, Some(&publisher));
        assert_eq!(read_delayed_note(&note), Some((QoS::AtLeastOnce, true, Some(publisher))));
    }
}
