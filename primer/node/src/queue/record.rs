//! Byte format of the names, entries and notes that queues write to the store.
//!
//! ```text
//! queue name   "q" name                       a queue: its messages, and the positions that are gone
//!              "Q" u32 queue, group name      a group of the queue: positions settled by this group but not by all,
//!                                             and numbers of deliveries (as lease tags)
//! entries of a queue
//!   "d"        definition as JSON, if set for this queue
//!   "p"        present while the queue is paused
//!   "r"        in a cluster: u64 writer of the messages without a `MessageId`, `primer_mesh::queue::ReplicaSummary`
//!   "i" id     message identifier: `IdRecord`
//! entries of a group
//!   "o"        `GroupRecord`
//!   "s"        present while the group is idle: `IdleRecord`
//!
//! note of a message
//!   u8 priority, u8 flags, u64 publishing time (milliseconds since 1970)
//!   1 u64 due (steady time)     32 u64 expiry by the queue's definition, if earlier than its own (steady time)
//!   2 string publisher     4 string key     8 string identifier
//!   64 u8 QoS, u8 flags (1 retained, 2 tapped by a rule), u8 number of rules passed     128 string user name
//!   16 dead letter: string queue, string group, u8 reason, u32 deliveries, u64 time (milliseconds since 1970)
//!   at the end, in a cluster: message ID (u64 writer, u64 number)
//! ```
//! Records are encoded as Protocol Buffers. Notes are packed by hand because every message has one: numbers are
//! little-endian, and strings have a u32 length prefix. See [`SteadyTime`] for steady time, and
//! [`crate::store::content`] for the format of a message's content.

use std::sync::Arc;

use primer_core::{
    queue::{GroupId, GroupOptions, IdleGroup, Mode, Order},
    time::SteadyTime,
};
use primer_mesh::message_id::MessageId;
use prost::Message as _;

use crate::{
    message::item::{DeadLetter, ItemMetadata, Sent},
    store::QueueId,
};

/// Prefix byte of a queue's name.
pub const QUEUE: u8 = b'q';
/// Prefix byte of a group's name.
const GROUP: u8 = b'Q';
/// Key of a queue's definition.
pub const DEFINITION: &[u8] = b"d";
/// Key of the empty entry that marks a queue as paused.
pub const PAUSED: &[u8] = b"p";
/// Key of a replica's state.
pub const REPLICA: &[u8] = b"r";
/// Prefix byte of message ID keys.
pub const ID: u8 = b'i';
/// Key of a group's options.
pub const OPTIONS: &[u8] = b"o";
/// Key of a group's idle time.
pub(crate) const IDLE: &[u8] = b"s";

const DUE: u8 = 1;
const PUBLISHER: u8 = 2;
const KEY: u8 = 4;
const HAS_ID: u8 = 8;
const DEAD: u8 = 16;
const EXPIRES: u8 = 32;
const SENT: u8 = 64;
const USER: u8 = 128;

const RETAINED: u8 = 1;
const TAPPED: u8 = 2;

/// The reason recorded when a transaction dead-letters a message.
pub(crate) const RULE: &str = REASONS[3];

/// Dead-letter reasons, indexed by their stored number.
pub const REASONS: [&str; 4] = ["rejected", "max_deliveries", "overflow", "rule"];

/// Returns a queue's name in the store.
#[must_use]
pub fn queue_name(name: &str) -> Box<[u8]> {
    [&[QUEUE], name.as_bytes()].concat().into()
}

/// Returns a group's name in the store.
#[must_use]
pub fn group_name(queue: QueueId, name: &str) -> Box<[u8]> {
    [&[GROUP][..], &queue.0.to_le_bytes(), name.as_bytes()].concat().into()
}

/// Decodes a group's queue and name. Returns `None` for any other name.
#[must_use]
pub fn read_group_name(name: &[u8]) -> Option<(QueueId, &str)> {
    let (kind, rest) = name.split_first()?;
    let (queue, rest) = rest.split_first_chunk::<4>()?;
    (*kind == GROUP).then_some((QueueId(u32::from_le_bytes(*queue)), std::str::from_utf8(rest).ok()?))
}

/// Returns the store key for a message ID.
#[must_use]
pub fn id_key(id: &[u8]) -> Box<[u8]> {
    [&[ID], id].concat().into()
}

/// A message ID that a queue remembers for deduplication.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct IdRecord {
    /// When the ID expires.
    #[prost(uint64, tag = "1")]
    until_steady_ms: u64,
    /// The message's current or former position.
    #[prost(uint64, tag = "2")]
    pub position: u64,
}

impl IdRecord {
    /// Creates a record for an ID that is remembered until `until`.
    #[must_use]
    pub const fn new(until: SteadyTime, position: u64) -> Self {
        Self { until_steady_ms: until.as_ms(), position }
    }

    /// Returns when the ID expires.
    #[must_use]
    pub const fn until(self) -> SteadyTime {
        SteadyTime::from_ms(self.until_steady_ms)
    }

    /// Decodes a record, or returns `None` if the bytes are invalid.
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok()
    }

    /// Encodes the record.
    #[must_use]
    pub fn to_bytes(self) -> Box<[u8]> {
        self.encode_to_vec().into()
    }
}

/// A group's stored options.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct GroupRecord {
    /// True for [`Mode::AtMostOnce`].
    #[prost(bool, tag = "1")]
    pub at_most_once: bool,
    /// True for [`Order::ByKey`].
    #[prost(bool, tag = "2")]
    pub by_key: bool,
    /// First position that the group receives.
    #[prost(uint64, tag = "3")]
    pub from: u64,
}

impl GroupRecord {
    pub(crate) fn new(options: GroupOptions, from: u64) -> Self {
        Self { at_most_once: options.mode == Mode::AtMostOnce, by_key: options.order == Order::ByKey, from }
    }

    /// Decodes a record, or returns `None` if the bytes are invalid.
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok()
    }

    /// Encodes the record.
    #[must_use]
    pub fn to_bytes(self) -> Box<[u8]> {
        self.encode_to_vec().into()
    }

    pub(crate) const fn options(&self) -> GroupOptions {
        GroupOptions {
            mode: if self.at_most_once { Mode::AtMostOnce } else { Mode::AtLeastOnce },
            order: if self.by_key { Order::ByKey } else { Order::Any },
        }
    }
}

/// The stored state of a group that has no consumers.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct IdleRecord {
    /// When the group lost its last consumer.
    #[prost(uint64, tag = "1")]
    since_steady_ms: u64,
    /// True if the group has ever acknowledged a message.
    #[prost(bool, tag = "2")]
    has_worked: bool,
}

impl IdleRecord {
    pub(crate) const fn new(idle: IdleGroup) -> Self {
        Self { since_steady_ms: idle.since.as_ms(), has_worked: idle.has_worked }
    }

    /// Converts the record to the idle state of `group`.
    pub(crate) const fn idle(self, group: GroupId) -> IdleGroup {
        IdleGroup { group, since: SteadyTime::from_ms(self.since_steady_ms), has_worked: self.has_worked }
    }

    /// Decodes a record, or returns `None` if the bytes are invalid.
    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok()
    }

    pub(crate) fn to_bytes(self) -> Box<[u8]> {
        self.encode_to_vec().into()
    }
}

/// Writes a queued message's note.
pub(crate) fn note(
    out: &mut Vec<u8>,
    priority: u8,
    time_unix_ms: u64,
    extra: &ItemMetadata,
    message_id: Option<MessageId>,
) {
    write_note(out, priority, time_unix_ms, Some(extra));
    message_id.into_iter().for_each(|message_id| out.extend_from_slice(&message_id.to_bytes()));
}

/// Writes the note for a message with this priority and publish time.
pub fn write_note(out: &mut Vec<u8>, priority: u8, time_unix_ms: u64, extra: Option<&ItemMetadata>) {
    out.clear();
    out.extend_from_slice(&[priority, 0]);
    out.extend_from_slice(&time_unix_ms.to_le_bytes());
    let Some(ItemMetadata { publisher, key, id, due_at, expires_at, dead, user, sent, is_tapped }) = extra else {
        return;
    };
    let mut flags = 0;
    if let Some(due_at) = due_at {
        flags |= DUE;
        out.extend_from_slice(&due_at.to_le_bytes());
    }
    if let Some(expires_at) = expires_at {
        flags |= EXPIRES;
        out.extend_from_slice(&expires_at.to_le_bytes());
    }
    let publisher = publisher.as_ref().map(|publisher| publisher.as_bytes());
    for (flag, text) in [(PUBLISHER, publisher), (KEY, key.as_deref()), (HAS_ID, id.as_deref())] {
        if let Some(text) = text {
            flags |= flag;
            put_length_prefixed(out, text);
        }
    }
    if let Some(dead) = dead {
        flags |= DEAD;
        put_length_prefixed(out, dead.queue.as_bytes());
        put_length_prefixed(out, dead.group.as_bytes());
        let reason = REASONS.iter().position(|reason| *reason == dead.reason).unwrap_or(0);
        out.push(reason as u8);
        out.extend_from_slice(&dead.deliveries.to_le_bytes());
        out.extend_from_slice(&dead.died_unix_ms.to_le_bytes());
    }
    if *sent != Sent::default() {
        flags |= SENT;
        // The leader already knows the bindings, so the flag is only needed for rules.
        let tapped = if *is_tapped && sent.hops > 0 { TAPPED } else { 0 };
        out.extend_from_slice(&[sent.qos, u8::from(sent.retain) | tapped, sent.hops]);
    }
    if let Some(user) = user {
        flags |= USER;
        put_length_prefixed(out, user.as_bytes());
    }
    if let Some(byte) = out.get_mut(1) {
        *byte = flags;
    }
}

/// A message's decoded note.
#[derive(Debug, Clone)]
pub struct QueueNote {
    /// Priority, 0 to 9.
    pub priority: u8,
    /// Publish time in Unix milliseconds.
    pub time_unix_ms: u64,
    /// Optional message metadata.
    pub extra: ItemMetadata,
    /// The message's cluster-wide ID.
    pub message_id: Option<MessageId>,
}

impl QueueNote {
    /// Returns the message's effective expiry. The record holds the message's own expiry, and the note holds the
    /// queue's if that is earlier.
    pub(crate) fn expires_at(&self, record_steady_ms: Option<u64>) -> Option<SteadyTime> {
        self.extra.expires_at.or(record_steady_ms.map(SteadyTime::from_ms))
    }
}

/// Decodes a note. Returns `None` if the note is malformed.
#[must_use]
pub fn read_note(bytes: &[u8]) -> Option<QueueNote> {
    read_note_reusing_publisher(bytes, &mut None)
}

/// Like [`read_note`], but reuses the `last` publisher's name if it matches, and replaces it otherwise.
pub(super) fn read_note_reusing_publisher(bytes: &[u8], last: &mut Option<Arc<str>>) -> Option<QueueNote> {
    let mut reader = RecordReader(bytes);
    let priority = reader.u8()?;
    let flags = reader.u8()?;
    let time_unix_ms = reader.u64()?;
    let mut extra = ItemMetadata::default();
    if flags & DUE != 0 {
        extra.due_at = Some(SteadyTime::from_ms(reader.u64()?));
    }
    if flags & EXPIRES != 0 {
        extra.expires_at = Some(SteadyTime::from_ms(reader.u64()?));
    }
    if flags & PUBLISHER != 0 {
        let name = reader.bytes()?;
        if last.as_ref().is_none_or(|last| last.as_bytes() != name) {
            *last = Some(text(name)?);
        }
        extra.publisher.clone_from(last);
    }
    if flags & KEY != 0 {
        extra.key = Some(reader.bytes()?.into());
    }
    if flags & HAS_ID != 0 {
        extra.id = Some(reader.bytes()?.into());
    }
    if flags & DEAD != 0 {
        let queue = text(reader.bytes()?)?;
        let group = text(reader.bytes()?)?;
        let reason = REASONS.get(usize::from(reader.u8()?))?;
        let deliveries = reader.u32()?;
        let died_unix_ms = reader.u64()?;
        extra.dead = Some(DeadLetter { queue, group, reason, deliveries, died_unix_ms });
    }
    if flags & SENT != 0 {
        let qos = reader.u8()?;
        let sent_flags = reader.u8()?;
        let retain = sent_flags & RETAINED != 0;
        extra.is_tapped = sent_flags & TAPPED != 0;
        let hops = reader.u8()?;
        extra.sent = Sent { qos: qos.min(2), retain, hops };
    }
    if flags & USER != 0 {
        extra.user = Some(text(reader.bytes()?)?);
    }
    Some(QueueNote { priority, time_unix_ms, extra, message_id: reader.array().map(MessageId::from_bytes) })
}

fn text(bytes: &[u8]) -> Option<Arc<str>> {
    std::str::from_utf8(bytes).ok().map(Arc::from)
}

fn put_length_prefixed(out: &mut Vec<u8>, text: &[u8]) {
    out.extend_from_slice(&(text.len() as u32).to_le_bytes());
    out.extend_from_slice(text);
}

struct RecordReader<'a>(&'a [u8]);

impl<'a> RecordReader<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = usize::try_from(self.u32()?).ok()?;
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }
}

#[cfg(test)]
mod tests {
    use primer_core::message::{Message, MessageParts, NEVER_MS};

    use super::*;
    use crate::{message::item::Item, store::Location};

    #[test]
    fn note_round_trips_and_rejects_truncation() {
        let message =
            Message::new(&MessageParts { topic: "t", properties: &[], payload: b"", expires_at_ms: NEVER_MS });
        let extra = ItemMetadata {
            is_tapped: true,
            publisher: Some("pump".into()),
            key: Some(b"k"[..].into()),
            id: Some(b"id-7"[..].into()),
            due_at: Some(SteadyTime::from_ms(77)),
            expires_at: Some(SteadyTime::from_ms(88)),
            dead: Some(DeadLetter {
                queue: "jobs".into(),
                group: "default".into(),
                reason: REASONS[1],
                deliveries: 20,
                died_unix_ms: 9,
            }),
            user: Some("operator".into()),
            sent: Sent { qos: 2, retain: true, hops: 3 },
        };
        let mut bytes = Vec::new();
        note(&mut bytes, 7, 5, &Item::new(message.clone(), Location::Nowhere, 5, 7, extra.clone()).extra(), None);
        let read = read_note(&bytes).unwrap();
        assert_eq!((read.priority, read.time_unix_ms, read.extra.due_at), (7, 5, Some(SteadyTime::from_ms(77))));
        assert_eq!(read.extra.expires_at, Some(SteadyTime::from_ms(88)));
        assert_eq!((read.extra.publisher, read.extra.key), (extra.publisher, extra.key));
        assert_eq!((read.extra.id, read.extra.dead), (extra.id, extra.dead));
        assert_eq!((read.extra.user, read.extra.sent), (extra.user, extra.sent));
        assert!((0..bytes.len()).all(|len| read_note(&bytes[..len]).is_none()));
        let by_topic = ItemMetadata { key: Some(message.topic_bytes().into()), ..ItemMetadata::default() };
        let item = Item::new(message, Location::Nowhere, 5, 4, by_topic.clone());
        assert!(item.rare.is_none() && item.extra().key == by_topic.key);
        note(&mut bytes, 4, 5, &ItemMetadata::default(), None);
        assert_eq!(bytes.len(), 10, "a plain message must have a short note");
        assert_eq!(read_group_name(&group_name(QueueId(300), "é")), Some((QueueId(300), "é")));
    }

    #[test]
    fn entry_protobuf_tags_are_stable() {
        let wanted = GroupOptions { mode: Mode::AtMostOnce, order: Order::ByKey };
        let group = GroupRecord::new(wanted, 9);
        assert_eq!(*group.to_bytes(), *b"\x08\x01\x10\x01\x18\x09");
        assert_eq!(GroupRecord::read(&group.to_bytes()).map(|read| (read.options(), read.from)), Some((wanted, 9)));
        assert_eq!(GroupRecord::read(&[]).map(|read| read.options()), Some(GroupOptions::default()));
        assert_eq!(IdRecord::read(b"\x08\x03\x10\x04"), Some(IdRecord { until_steady_ms: 3, position: 4 }));
        assert_eq!(IdleRecord::read(b"\x08\x03\x10\x01"), Some(IdleRecord { since_steady_ms: 3, has_worked: true }));
    }
}
