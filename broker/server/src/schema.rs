//! Records of the broker in its store: names of queues, entries, notes and contents, byte for byte.
//!
//! Public for tools that read or write a store while no broker runs, such as `primer-dump`. The format is versioned by
//! the store (`docs/format.md`); the functions are not a stable interface.
//!
//! Numbers are little-endian. The length of a text (u32) precedes the text, except in the last field. Steady
//! milliseconds are those of `primer::frontend::Clock`.
//!
//! ```text
//! queue name   "s" client identifier    a session
//!              "c" client identifier    a will whose session ends with the connection: entries "w" and "u"
//!              "r"                      the retained messages
//!              "d"                      the delayed messages
//!
//! entries of a session's queue
//!   "e"              u32 session expiry in seconds
//!   "g"              u64 end of the last connection, in steady milliseconds; absent during a connection
//!   "w"              will: flags, u32 delay in seconds, u32 expiry in seconds, content
//!   "u"              identity of the current or last client
//!   "f" filter       subscription: flags (QoS, 4 no local, 8 retain as published, 0x30 retain handling, 0x40 an
//!                    identifier follows), u32 identifier
//!   "i" u16          QoS 2 publish of the client that waits for a PUBREL with this packet identifier: u32 CRC-32C of
//!                    topic and payload, or nothing if the CRC is not known
//!   "o" u16          QoS 2 publish to the client that waits for a PUBCOMP with this packet identifier: u64 order
//!   "R"              in a cluster: u64 epoch, u64 time of the claim of the last connection here, u64 first writer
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
//!   delayed          flags, u64 due time in steady milliseconds; identity of the publisher, if its rights are checked
//!                    when the message is due
//!
//! identity         flags (1 proven user name, 2 local, 4 certified, 8 operator, 0x10 the listener has a rule for
//!                  clients without a user name, 0x20 the rule accepts such clients, 0x40 a user name follows,
//!                  0x80 a grant follows), 16 bytes IPv6 address, client identifier; grant as JSON; user name
//! content          as `primer::journal::content`
//! flags            QoS in the two lowest bits, 4 retain, 0x80 the expiry is valid
//! ```

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

pub use primer::journal::content::{head as content_head, message, parts};
use primer::{
    Start,
    cluster::{Stamp, replica::MessageId},
    frontend::Clock,
    journal::LoadedMessage,
    log::{Anchor, Bookmark},
};
use primer_core::{address::SHARE, backlog::Stub, message::Message};
use primer_mqtt::codec::packet::{PacketId, QoS, RetainHandling, SubscribeOptions};

use crate::access::{Credential, Grant, Identity, Standing};

/// First byte of the name of a session's queue.
pub const SESSION: u8 = b's';
/// First byte of the name of a queue that holds a will whose session ends with the connection.
pub const CONNECTION: u8 = b'c';
/// Key of the session expiry.
pub const EXPIRY: &[u8] = b"e";
/// Key of the time at which the last connection ended.
pub const GONE_AT: &[u8] = b"g";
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
const NO_LOCAL: u8 = 4;
const AS_PUBLISHED: u8 = 8;
const HANDLING_SHIFT: u8 = 4;
const HAS_ID: u8 = 0x40;
const HAS_EXPIRY: u8 = 0x80;

const IS_PROVEN: u8 = 1;
const IS_LOCAL: u8 = 2;
const IS_CERTIFIED: u8 = 4;
const IS_OPERATOR: u8 = 8;
const ANONYMOUS_IS_SAID: u8 = 0x10;
const ALLOWS_ANONYMOUS: u8 = 0x20;
const HAS_USERNAME: u8 = 0x40;
const HAS_GRANT: u8 = 0x80;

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

    /// Removes and returns the next `len` bytes.
    pub fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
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
    match flags & 3 {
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

/// Encodes the value of a subscription.
#[must_use]
pub fn subscription(options: SubscribeOptions, id: Option<u32>) -> Box<[u8]> {
    let mut flags = options.qos as u8;
    flags |= if options.no_local { NO_LOCAL } else { 0 };
    flags |= if options.retain_as_published { AS_PUBLISHED } else { 0 };
    flags |= (options.retain_handling as u8) << HANDLING_SHIFT;
    let mut value = vec![flags];
    if let Some(id) = id {
        value[0] |= HAS_ID;
        value.extend_from_slice(&id.to_le_bytes());
    }
    value.into()
}

/// Returns the value of a subscription, followed by its position in a log: u64 log or 0, u8 kind (0 earliest, 1 offset,
/// 2 time, 3 last of each topic), u64 number. An anchor lies between the two: u64 offset, u64 time.
#[must_use]
pub fn log_subscription(options: SubscribeOptions, id: Option<u32>, bookmark: Option<Bookmark>) -> Box<[u8]> {
    let Some(Bookmark { log, start, anchor }) = bookmark else { return subscription(options, id) };
    let (kind, number) = match start {
        Start::Offset(offset) => (1, offset),
        Start::Time(unix_ms) => (2, unix_ms),
        Start::Last => (3, 0),
        _ => (0, 0),
    };
    let mut value = subscription(options, id).into_vec();
    if let Some(Anchor { offset, unix_ms }) = anchor {
        value.extend(offset.to_le_bytes());
        value.extend(unix_ms.to_le_bytes());
    }
    [&*value, &log.unwrap_or(0).to_le_bytes(), &[kind], &number.to_le_bytes()].concat().into()
}

/// Reads the position in the value of a subscription to a log.
#[must_use]
pub fn read_bookmark(value: &[u8]) -> Option<Bookmark> {
    let (front, position) = value.split_last_chunk::<17>()?;
    let anchor = front.last_chunk::<16>().and_then(|bytes| {
        let mut reader = ValueReader(bytes);
        Some(Anchor { offset: reader.u64()?, unix_ms: reader.u64()? })
    });
    let mut reader = ValueReader(position);
    let log = reader.u64()?;
    let kind = reader.u8()?;
    let number = reader.u64()?;
    Some(Bookmark {
        log: (log != 0).then_some(log),
        start: *[Start::Earliest, Start::Offset(number), Start::Time(number), Start::Last].get(usize::from(kind))?,
        anchor,
    })
}

/// Reads the value of a subscription.
#[must_use]
pub fn read_subscription(value: &[u8]) -> Option<(SubscribeOptions, Option<u32>)> {
    let mut reader = ValueReader(value);
    let flags = reader.u8()?;
    let options = SubscribeOptions {
        qos: qos_of(flags)?,
        no_local: flags & NO_LOCAL != 0,
        retain_as_published: flags & AS_PUBLISHED != 0,
        retain_handling: match flags >> HANDLING_SHIFT & 3 {
            0 => RetainHandling::Always,
            1 => RetainHandling::IfNew,
            _ => RetainHandling::Never,
        },
    };
    let id = if flags & HAS_ID == 0 { None } else { Some(reader.u32()?) };
    Some((options, id))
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaNote {
    /// Epoch of the session.
    pub epoch: u64,
    /// Time of the claim of the last connection at the local node; 0 if there was none.
    pub served_ms: u64,
    /// Writer of the messages from before the cluster, whose notes have no identifiers.
    pub first_writer: u64,
}

impl ReplicaNote {
    /// Encodes the note.
    #[must_use]
    pub fn to_bytes(self) -> Box<[u8]> {
        [self.epoch, self.served_ms, self.first_writer].into_iter().flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes the bytes written by [`to_bytes`](Self::to_bytes).
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        let mut reader = ValueReader(value);
        Some(Self { epoch: reader.u64()?, served_ms: reader.u64()?, first_writer: reader.u64()? })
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
pub fn delayed_note(qos: QoS, retain: bool, due_unix_ms: u64, identity: Option<&Identity>) -> Vec<u8> {
    let mut note = primer::frontend::delayed_note(qos as u8, retain, due_unix_ms);
    if let Some(identity) = identity {
        note.extend_from_slice(&self::identity(identity));
    }
    note
}

/// Reads the note of a delayed message: QoS, retain flag, due time in steady milliseconds, and the encoded identity,
/// which may be empty.
#[must_use]
pub fn read_delayed_note(note: &[u8]) -> Option<(QoS, bool, u64, &[u8])> {
    let mut reader = ValueReader(note);
    let flags = reader.u8()?;
    Some((qos_of(flags)?, flags & RETAIN != 0, reader.u64()?, reader.0))
}

/// Encodes an identity whose rights are checked after its connection has ended.
#[must_use]
pub fn identity(identity: &Identity) -> Vec<u8> {
    let Identity {
        client_id,
        username,
        peer,
        standing,
        is_local,
        is_certified,
        allow_anonymous,
        is_operator,
        grant,
        ..
    } = identity;
    let flags = [
        (IS_PROVEN, *standing == Standing::Proven),
        (IS_LOCAL, *is_local),
        (IS_CERTIFIED, *is_certified),
        (IS_OPERATOR, *is_operator),
        (ANONYMOUS_IS_SAID, allow_anonymous.is_some()),
        (ALLOWS_ANONYMOUS, *allow_anonymous == Some(true)),
        (HAS_USERNAME, username.is_some()),
        (HAS_GRANT, grant.is_some()),
    ];
    let mut value = vec![flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum()];
    let address = match peer.ip() {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    value.extend_from_slice(&address.octets());
    put_text(&mut value, client_id);
    grant.iter().for_each(|grant| put_text(&mut value, &grant.to_stored()));
    value.extend_from_slice(username.as_deref().unwrap_or_default().as_bytes());
    value
}

/// Reads an identity. The port of its address is 0, as ports are not stored.
#[must_use]
pub fn read_identity(value: &[u8]) -> Option<Identity> {
    let mut reader = ValueReader(value);
    let flags = reader.u8()?;
    let is = |flag: u8| flags & flag != 0;
    let address = Ipv6Addr::from(reader.array::<16>()?).to_canonical();
    let client_id = reader.text()?.into();
    let grant = is(HAS_GRANT).then(|| Arc::new(Grant::from_stored(reader.text().unwrap_or_default())));
    let username = std::str::from_utf8(reader.0).ok().filter(|_| is(HAS_USERNAME)).map(Into::into);
    Some(Identity {
        client_id,
        username,
        peer: (address, 0).into(),
        standing: if is(IS_PROVEN) { Standing::Proven } else { Standing::Claimed },
        is_local: is(IS_LOCAL),
        is_certified: is(IS_CERTIFIED),
        allow_anonymous: is(ANONYMOUS_IS_SAID).then(|| is(ALLOWS_ANONYMOUS)),
        is_operator: is(IS_OPERATOR),
        credential: Credential::default(),
        grant,
    })
}

/// Fields of a will beside its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WillTerms {
    /// QoS of the publication.
    pub qos: QoS,
    /// Retain flag of the publication.
    pub retain: bool,
    /// Seconds between the end of the connection and the publication.
    pub delay_s: u32,
    /// Message expiry interval in seconds.
    pub expiry_s: Option<u32>,
}

/// Encodes the value of a will.
#[must_use]
pub fn will(terms: &WillTerms, message: &Message) -> Box<[u8]> {
    let flags =
        terms.qos as u8 | if terms.retain { RETAIN } else { 0 } | if terms.expiry_s.is_some() { HAS_EXPIRY } else { 0 };
    let mut value = vec![flags];
    value.extend_from_slice(&terms.delay_s.to_le_bytes());
    value.extend_from_slice(&terms.expiry_s.unwrap_or(0).to_le_bytes());
    value.extend_from_slice(&content_head(message.topic(), message.properties()));
    value.extend_from_slice(message.topic().as_bytes());
    value.extend_from_slice(message.properties());
    value.extend_from_slice(message.payload());
    value.into()
}

/// Reads the value of a will.
#[must_use]
pub fn read_will(value: &[u8]) -> Option<(WillTerms, Message)> {
    let mut reader = ValueReader(value);
    let flags = reader.u8()?;
    let delay_s = reader.u32()?;
    let expiry_s = reader.u32()?;
    let expiry_s = (flags & HAS_EXPIRY != 0).then_some(expiry_s);
    let terms = WillTerms { qos: qos_of(flags)?, retain: flags & RETAIN != 0, delay_s, expiry_s };
    Some((terms, message(reader.0, primer_core::message::NEVER_MS)?))
}

/// Decodes the message that the store has loaded for a stub.
pub(crate) fn loaded_message(clock: &Clock, stub: &Stub, loaded: &LoadedMessage) -> Option<Message> {
    message(&loaded.content, stub.deadline_ms(clock.from_steady_ms(loaded.expires_unix_ms)))
}

#[cfg(test)]
mod tests {
    use primer_core::message::{NEVER_MS, Parts};

    use super::*;

    #[test]
    fn subscriptions_come_back() {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            for retain_handling in [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never] {
                for (no_local, retain_as_published, id) in [(true, false, None), (false, true, Some(268_435_455))] {
                    let options = SubscribeOptions { qos, no_local, retain_as_published, retain_handling };
                    assert_eq!(read_subscription(&subscription(options, id)), Some((options, id)));
                }
            }
        }
        assert_eq!(read_subscription(&[3]), None);
        assert_eq!(read_subscription(&[]), None);
    }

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
    fn wills_and_contents_come_back() {
        let message = Message::new(&Parts { topic: "é", properties: b"pp", payload: b"x", expires_at_ms: NEVER_MS });
        let terms = WillTerms { qos: QoS::AtLeastOnce, retain: true, delay_s: 7, expiry_s: Some(0) };
        let (read, copy) = read_will(&will(&terms, &message)).unwrap();
        assert_eq!(read, terms);
        assert_eq!((copy.topic(), copy.properties(), copy.payload()), ("é", &b"pp"[..], &b"x"[..]));
        let note = delayed_note(QoS::ExactlyOnce, false, 9, None);
        assert_eq!(read_delayed_note(&note), Some((QoS::ExactlyOnce, false, 9, &[][..])));
    }

    #[test]
    fn identities_come_back() {
        let addresses = ["10.0.0.7:0", "[2001:db8::1]:0"];
        let names = [None, Some("")].into_iter().chain([Some("größe")]);
        for (index, username) in names.enumerate() {
            for allow_anonymous in [None, Some(false), Some(true)] {
                let is = |place: usize| place == index;
                let identity = Identity {
                    client_id: "c-1".into(),
                    username: username.map(Into::into),
                    peer: addresses[index % 2].parse().unwrap(),
                    standing: if is(0) { Standing::Proven } else { Standing::Claimed },
                    is_local: is(1),
                    credential: Credential::default(),
                    is_certified: is(2),
                    allow_anonymous,
                    is_operator: is(0),
                    grant: allow_anonymous.map(|_| Arc::new(Grant::new(crate::access::Issuer::Hook))),
                };
                let bytes = super::identity(&identity);
                assert_eq!(read_identity(&bytes), Some(identity.clone()));
                assert_eq!(read_identity(&bytes[..20]), None);
                let note = delayed_note(QoS::AtLeastOnce, true, 7, Some(&identity));
                let (qos, retain, due, who) = read_delayed_note(&note).unwrap();
                assert_eq!((qos, retain, due, read_identity(who)), (QoS::AtLeastOnce, true, 7, Some(identity)));
            }
        }
    }
}
