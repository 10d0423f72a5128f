//! Byte format of the names, entries and notes that queues write to the store.
//!
//! ```text
//! queue name   "q" name                       a queue: its messages, and the positions that are gone
//!              "Q" u32 queue, group name      a group of the queue: positions settled by this group but not by all,
//!                                             and numbers of deliveries (as lease tags)
//! entries of a queue
//!   "d"        definition as JSON, if set for this queue
//!   "p"        present while the queue is paused
//!   "r"        in a cluster: u64 writer of the messages without a `MessageId`, `primer_mesh::queue::Summary`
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
//! The records are in the encoding of Protocol Buffers. Notes are packed by hand, because each message has one: numbers
//! are little-endian, and a string is preceded by its length (u32). Steady time is explained in [`SteadyTime`].
//! [`crate::store::content`] specifies the content of a message.

use std::sync::Arc;

use primer_core::{
    queue::{GroupId, GroupOptions, Idle, Mode, Order},
    time::SteadyTime,
};
use primer_mesh::session::MessageId;
use prost::Message as _;

use crate::{
    message::item::{DeadLetter, Extra, Sent},
    store::QueueId,
};

/// First byte of the name of a queue.
pub const QUEUE: u8 = b'q';
/// First byte of the name of a group.
pub const GROUP: u8 = b'Q';
/// Key of a queue's definition.
pub const DEFINITION: &[u8] = b"d";
/// Key of the empty entry of a paused queue.
pub const PAUSED: &[u8] = b"p";
/// Key of the state of a replica.
pub const REPLICA: &[u8] = b"r";
/// First byte of the keys of message identifiers.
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

/// Reason of a message that a transaction gave up.
pub(crate) const RULE: &str = REASONS[3];

/// Reasons of dead letters by number.
pub const REASONS: [&str; 4] = ["rejected", "max_deliveries", "overflow", "rule"];

/// Returns the name of a queue in the store.
#[must_use]
pub fn queue_name(name: &str) -> Box<[u8]> {
    [&[QUEUE], name.as_bytes()].concat().into()
}

/// Returns the name of a group in the store.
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

/// Returns the key of a message identifier.
#[must_use]
pub fn id_key(id: &[u8]) -> Box<[u8]> {
    [&[ID], id].concat().into()
}

/// Message identifier that a queue remembers, to detect duplicates.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct IdRecord {
    /// Time at which the queue forgets the identifier.
    #[prost(uint64, tag = "1")]
    until_steady_ms: u64,
    /// Current or former position of the message.
    #[prost(uint64, tag = "2")]
    pub position: u64,
}

impl IdRecord {
    /// Creates the record of an identifier that is known until a time.
    #[must_use]
    pub const fn new(until: SteadyTime, position: u64) -> Self {
        Self { until_steady_ms: until.as_ms(), position }
    }

    /// Returns the time at which the queue forgets the identifier.
    #[must_use]
    pub const fn until(self) -> SteadyTime {
        SteadyTime::from_ms(self.until_steady_ms)
    }

    /// Decodes a record; `None` if the bytes are invalid.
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

/// Options of a group.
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

    /// Decodes a record; `None` if the bytes are invalid.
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

/// State of a group that has no consumer.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct IdleRecord {
    /// Time since which the group has had no consumer.
    #[prost(uint64, tag = "1")]
    since_steady_ms: u64,
    /// True if the group has ever acknowledged a message.
    #[prost(bool, tag = "2")]
    has_worked: bool,
}

impl IdleRecord {
    /// Creates the record of a group.
    pub(crate) const fn new(idle: Idle) -> Self {
        Self { since_steady_ms: idle.since.as_ms(), has_worked: idle.has_worked }
    }

    /// Returns the state of the group that has this record.
    pub(crate) const fn idle(self, group: GroupId) -> Idle {
        Idle { group, since: SteadyTime::from_ms(self.since_steady_ms), has_worked: self.has_worked }
    }

    /// Decodes a record; `None` if the bytes are invalid.
    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok()
    }

    /// Encodes the record.
    pub(crate) fn to_bytes(self) -> Box<[u8]> {
        self.encode_to_vec().into()
    }
}

/// Writes the note of a message in a queue.
pub(crate) fn note(out: &mut Vec<u8>, priority: u8, time_unix_ms: u64, extra: &Extra, message_id: Option<MessageId>) {
    write_note(out, priority, time_unix_ms, Some(extra));
    message_id.into_iter().for_each(|message_id| out.extend_from_slice(&message_id.to_bytes()));
}

/// Writes the note of a message with this priority and publishing time.
pub fn write_note(out: &mut Vec<u8>, priority: u8, time_unix_ms: u64, extra: Option<&Extra>) {
    out.clear();
    out.extend_from_slice(&[priority, 0]);
    out.extend_from_slice(&time_unix_ms.to_le_bytes());
    let Some(Extra { publisher, key, id, due_at, expires_at, dead, user, sent, is_tapped }) = extra else {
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
            put_text(out, text);
        }
    }
    if let Some(dead) = dead {
        flags |= DEAD;
        put_text(out, dead.queue.as_bytes());
        put_text(out, dead.group.as_bytes());
        let reason = REASONS.iter().position(|reason| *reason == dead.reason).unwrap_or(0);
        out.push(reason as u8);
        out.extend_from_slice(&dead.deliveries.to_le_bytes());
        out.extend_from_slice(&dead.died_unix_ms.to_le_bytes());
    }
    if *sent != Sent::default() {
        flags |= SENT;
        // The leader knows the bindings, and has to be told only of rules.
        let tapped = if *is_tapped && sent.hops > 0 { TAPPED } else { 0 };
        out.extend_from_slice(&[sent.qos, u8::from(sent.retain) | tapped, sent.hops]);
    }
    if let Some(user) = user {
        flags |= USER;
        put_text(out, user.as_bytes());
    }
    if let Some(byte) = out.get_mut(1) {
        *byte = flags;
    }
}

/// Decoded note of a message.
#[derive(Debug, Clone)]
pub struct Note {
    /// Priority, 0 to 9.
    pub priority: u8,
    /// Publishing time in milliseconds since 1970.
    pub time_unix_ms: u64,
    /// Data that only some messages have.
    pub extra: Extra,
    /// Identifier of the message in a cluster.
    pub message_id: Option<MessageId>,
}

impl Note {
    /// Returns the expiry of the message. The record has the expiry of the message itself, and the note that of the
    /// queue, if earlier.
    pub(crate) fn expires_at(&self, record_steady_ms: Option<u64>) -> Option<SteadyTime> {
        self.extra.expires_at.or(record_steady_ms.map(SteadyTime::from_ms))
    }
}

/// Decodes a note. Returns `None` if the note is malformed.
#[must_use]
pub fn read_note(bytes: &[u8]) -> Option<Note> {
    read_note_after(bytes, &mut None)
}

/// Like [`read_note`]. Shares the name of the `last` publisher, or replaces it.
pub(super) fn read_note_after(bytes: &[u8], last: &mut Option<Arc<str>>) -> Option<Note> {
    let mut reader = RecordReader(bytes);
    let priority = reader.u8()?;
    let flags = reader.u8()?;
    let time_unix_ms = reader.u64()?;
    let mut extra = Extra::default();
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
    Some(Note { priority, time_unix_ms, extra, message_id: reader.array().map(MessageId::from_bytes) })
}

fn text(bytes: &[u8]) -> Option<Arc<str>> {
    std::str::from_utf8(bytes).ok().map(Arc::from)
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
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
    use primer_core::message::{Message, NEVER_MS, Parts};

    use super::*;
    use crate::{message::item::Item, store::Location};

    #[test]
    fn notes_come_back_and_short_ones_are_none() {
        let message = Message::new(&Parts { topic: "t", properties: &[], payload: b"", expires_at_ms: NEVER_MS });
        let extra = Extra {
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
        let by_topic = Extra { key: Some(message.topic_bytes().into()), ..Extra::default() };
        let item = Item::new(message, Location::Nowhere, 5, 4, by_topic.clone());
        assert!(item.rare.is_none() && item.extra().key == by_topic.key);
        note(&mut bytes, 4, 5, &Extra::default(), None);
        assert_eq!(bytes.len(), 10, "a plain message has a short note");
        assert_eq!(read_group_name(&group_name(QueueId(300), "é")), Some((QueueId(300), "é")));
    }

    #[test]
    fn the_tags_of_entries_stay() {
        let wanted = GroupOptions { mode: Mode::AtMostOnce, order: Order::ByKey };
        let group = GroupRecord::new(wanted, 9);
        assert_eq!(*group.to_bytes(), *b"\x08\x01\x10\x01\x18\x09");
        assert_eq!(GroupRecord::read(&group.to_bytes()).map(|read| (read.options(), read.from)), Some((wanted, 9)));
        assert_eq!(GroupRecord::read(&[]).map(|read| read.options()), Some(GroupOptions::default()));
        assert_eq!(IdRecord::read(b"\x08\x03\x10\x04"), Some(IdRecord { until_steady_ms: 3, position: 4 }));
        assert_eq!(IdleRecord::read(b"\x08\x03\x10\x01"), Some(IdleRecord { since_steady_ms: 3, has_worked: true }));
    }
}
