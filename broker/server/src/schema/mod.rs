//! Records of the broker in its store: names of queues, entries, notes and contents, byte for byte.
//!
//! Public for tools that read or write a store while no broker runs, such as `primer-dump`. The format is versioned by
//! the store (`docs/format.md`); the functions are not a stable interface.
//!
//! An entry with several fields is a struct in the encoding of Protocol Buffers, whose readers skip unknown fields.
//! Notes are packed by hand, because each message has one. Their numbers are little-endian, and the length of a text
//! (u32) precedes the text, except in the last field. Steady milliseconds are those of
//! `primer::internal::frontend::Clock`.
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
//!   "D" u64          in a cluster: messages of this writer that are done (`Runs` in `docs/protocol.md`)
//!   "M"              in a cluster: missing messages that another node is known to hold (`Runs`)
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
//! content          as `primer::internal::storage::content`
//! flags            QoS in the two lowest bits, 4 retain
//! ```

mod identity;
mod subscription;
mod will;

use std::sync::Arc;

use primer::internal::{
    cluster::{Stamp, session::MessageId},
    frontend::NodeStorage,
    storage::LoadedMessage,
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

pub(crate) use self::identity::{DamagedIdentity, read_publisher};
pub use self::{
    identity::{IdentityRecord, identity, read_identity},
    subscription::{LogPosition, SubscriptionRecord},
    will::WillRecord,
};
pub use primer::internal::storage::content::{head as content_head, message, parts};
/// First byte of the name of a session's queue.
pub const SESSION: u8 = b's';
/// First byte of the name of a queue that holds a will whose session ends with the connection.
pub const CONNECTION: u8 = b'c';
/// Key of the session expiry.
pub const EXPIRY: &[u8] = b"e";
/// Key of the time at which the last connection ended.
pub const GONE_AT: &[u8] = b"g";
/// Value of [`GONE_AT`] that marks a session that has ended.
pub const ENDED: SteadyTime = SteadyTime::ZERO;
/// Key of the will.
pub const WILL: &[u8] = b"w";
/// Key of the identity of the current or last client.
pub const USER: &[u8] = b"u";
/// First byte of the key of a subscription.
pub const FILTER: u8 = b'f';
/// First byte of the key of a QoS 2 publish that waits for the client's PUBREL.
pub const INBOUND: u8 = b'i';
/// First byte of the key of a QoS 2 publish that waits for the client's PUBCOMP.
pub const OUTBOUND: u8 = b'o';

/// Key of the [`ReplicaNote`].
pub const REPLICA: &[u8] = b"R";
/// Key of the exchanges of a connection at another node.
pub const EXCHANGES: &[u8] = b"X";
/// Key of the missing messages that another node is known to hold.
pub const GAPS: &[u8] = b"M";
/// Key of the position of the first spare copy.
pub const SPARES: &[u8] = b"S";
/// First byte of the key of the done messages of a writer.
pub const DONE: u8 = b'D';

const RETAIN: u8 = 4;
const HAS_IDS: u8 = 8;
const HAS_SHARE: u8 = 16;
const HAS_MANY_IDS: u8 = 32;
const HAS_MESSAGE_ID: u8 = 64;
const WAS_RETAINED: u8 = 128;

/// Subscription identifiers that are written with a message: 16,000 would be 64 kB for a message of a few bytes.
const IDS_MAX: usize = 64;

/// Reader of the numbers and texts at the start of a value.
#[derive(Debug, Clone, Copy)]
pub struct ValueReader<'a>(pub &'a [u8]);

impl<'a> ValueReader<'a> {
    /// Removes and returns the next `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    /// Removes and returns a byte.
    pub fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Removes and returns a little-endian number.
    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// Removes and returns a little-endian number.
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
    qos_from(flags as u32 & 3)
}

/// Returns the QoS with this number.
#[must_use]
pub const fn qos_from(number: u32) -> Option<QoS> {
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

/// Returns the key of an entry that belongs to a packet identifier.
#[must_use]
pub fn by_packet_id(kind: u8, packet_id: PacketId) -> Box<[u8]> {
    let [low, high] = packet_id.get().to_le_bytes();
    [kind, low, high].into()
}

/// Returns the packet identifier of a key.
#[must_use]
pub fn packet_id_of(key: &[u8]) -> Option<PacketId> {
    let [_, low, high] = *key else { return None };
    PacketId::new(u16::from_le_bytes([low, high]))
}

/// Returns the key of a subscription. `whole` is the filter as the client wrote it, with `$share/GROUP/`.
#[must_use]
pub fn filter_key(whole: &str) -> Box<[u8]> {
    [&[FILTER], whole.as_bytes()].concat().into()
}

/// Returns the key of the row about a subscription, in a cluster.
pub(crate) fn subscription_key(client_id: &str, whole: &str) -> String {
    format!("{client_id}\0{whole}")
}

/// Subscription identifiers of one delivery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Ids {
    /// No subscription identifier.
    #[default]
    None,
    /// One subscription identifier, which needs no allocation.
    One(u32),
    /// Several subscription identifiers.
    Many(Arc<[u32]>),
}

impl Ids {
    /// Copies the identifiers of a slice.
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

/// Shared subscription through which a message came. When the session ends, the message goes to another member.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Share {
    /// Name of the group.
    pub group: Box<str>,
    /// Topic filter, without the prefix `$share/GROUP/`.
    pub filter: Box<str>,
}

impl Share {
    /// Returns the whole filter, `$share/GROUP/FILTER`.
    #[must_use]
    pub fn whole(&self) -> String {
        format!("{SHARE}{}/{}", self.group, self.filter)
    }
}

/// Note of a message in a session's queue.
#[derive(Debug, Clone)]
pub struct Note {
    /// QoS of the delivery.
    pub qos: QoS,
    /// Retain flag of the delivery.
    pub retain: bool,
    /// Subscription identifiers; none when there are too many to be stored ([`has_many_ids`]).
    pub ids: Ids,
    /// Shared subscription through which the message came.
    pub share: Option<Arc<Share>>,
}

/// Encodes the note of a message in a session's queue into `out`, which is cleared first.
pub fn note(out: &mut Vec<u8>, qos: QoS, retain: bool, ids: &[u32], share: Option<&Share>) {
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

/// Reads the note of a message in a session's queue.
#[must_use]
pub fn read_note(note: &[u8]) -> Option<Note> {
    let mut reader = ValueReader(note);
    let flags = reader.u8()?;
    let mut note = Note { qos: qos_of(flags)?, retain: flags & RETAIN != 0, ids: Ids::None, share: None };
    if flags & HAS_IDS != 0 {
        let count = reader.u32()?;
        let ids: Option<Vec<u32>> = (0..count).map(|_| reader.u32()).collect();
        note.ids = Ids::from_slice(&ids?);
    }
    if flags & HAS_SHARE != 0 {
        let group = reader.text()?;
        let filter = reader.text()?;
        note.share = Some(Arc::new(Share { group: group.into(), filter: filter.into() }));
    }
    Some(note)
}

/// Returns true if the message has more subscription identifiers than are stored. The identifiers are then those of the
/// session's subscriptions that match the topic.
#[must_use]
pub fn has_many_ids(note: &[u8]) -> bool {
    note.first().is_some_and(|flags| flags & HAS_MANY_IDS != 0)
}

/// Adds the identifier of a replicated message to its note.
pub fn add_message_id(note: &mut Vec<u8>, message_id: MessageId) {
    note.first_mut().into_iter().for_each(|flags| *flags |= HAS_MESSAGE_ID);
    note.extend(message_id.to_bytes());
}

/// Records in the note of a replicated message whether its publisher has set the retain flag.
pub(crate) fn set_was_retained(note: &mut [u8], was_retained: bool) {
    if let Some(flags) = note.first_mut().filter(|_| was_retained) {
        *flags |= WAS_RETAINED;
    }
}

/// Returns true if the publisher of a replicated message has set the retain flag.
pub(crate) fn was_retained(note: &[u8]) -> bool {
    note.first().is_some_and(|flags| flags & WAS_RETAINED != 0)
}

/// Returns the identifier of a replicated message from its note.
#[must_use]
pub fn message_id_of(note: &[u8]) -> Option<MessageId> {
    note.first().filter(|flags| *flags & HAS_MESSAGE_ID != 0)?;
    note.last_chunk().copied().map(MessageId::from_bytes)
}

/// Returns the key of the done messages of a writer.
#[must_use]
pub fn done_key(writer: u64) -> Box<[u8]> {
    std::iter::once(DONE).chain(writer.to_le_bytes()).collect()
}

/// Stored data of a session's replica.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ReplicaNote {
    /// Epoch of the session.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// Time of the claim of the last connection at the local node; 0 if there was none.
    #[prost(uint64, tag = "2")]
    pub served_cluster_ms: u64,
    /// Writer of the messages from before the cluster, whose notes have no identifiers.
    #[prost(fixed64, tag = "3")]
    pub first_writer: u64,
}

impl ReplicaNote {
    /// Returns the time of the claim of the last connection at the local node; 0 if there was none.
    #[must_use]
    pub const fn served(self) -> ClusterTime {
        ClusterTime::from_ms(self.served_cluster_ms)
    }

    /// Records the time of the claim of a connection at the local node.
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

/// Encodes the note of a retained message. `stamp` is the time of the publish in a cluster.
#[must_use]
pub fn retained_note(qos: QoS, stamp: Option<Stamp>) -> Vec<u8> {
    let mut note = vec![qos as u8 | RETAIN];
    note.extend(stamp.into_iter().flat_map(Stamp::to_bytes));
    note
}

/// Returns the time of the publish from the note of a retained message.
#[must_use]
pub fn retained_stamp(note: &[u8]) -> Option<Stamp> {
    Stamp::read(note.get(1..)?).map(|(stamp, _)| stamp).filter(|stamp| stamp.to_bytes() != [0; 16])
}

/// Length of the note of a retained message up to the end of its stamp. Zeros stand for no stamp.
const RETAINED_HEAD_BYTES: usize = 17;

/// Adds the time, in seconds since 1970, and the publisher to the note of a retained message.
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

/// Encodes the note of a delayed message. `identity` is the publisher if its rights are checked again when the message
/// is due.
#[must_use]
pub fn delayed_note(qos: QoS, retain: bool, identity: Option<&Identity>) -> Vec<u8> {
    let mut note = primer::internal::frontend::delayed_note(qos as u8, retain);
    if let Some(identity) = identity {
        note.extend_from_slice(&self::identity(identity));
    }
    note
}

/// Reads the note of a delayed message: QoS, retain flag, and the publisher if it has one; `None` if any is damaged.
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
    fn notes_come_back() {
        let share = Share { group: "workers".into(), filter: "jobs/#".into() };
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
    fn delayed_notes_come_back() {
        let note = delayed_note(QoS::ExactlyOnce, false, None);
        assert_eq!(read_delayed_note(&note), Some((QoS::ExactlyOnce, false, None)));
        let publisher = Identity::remote("c-1".into(), None, "10.0.0.7:0".parse().unwrap());
        let note = delayed_note(QoS::AtLeastOnce, true, Some(&publisher));
        assert_eq!(read_delayed_note(&note), Some((QoS::AtLeastOnce, true, Some(publisher))));
    }
}
