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
//!   "i" id     message identifier: u64 expiry (steady time), u64 position
//! entries of a group
//!   "o"        u8 flags: 1 at most once, 2 by key; u64 first position that the group receives
//!   "s"        present while the group is idle: u8 1 if it ever acknowledged a message, u64 since when (steady time)
//!
//! note of a message
//!   u8 priority, u8 flags, u64 publishing time (milliseconds since 1970)
//!   1 u64 due (steady time)     32 u64 expiry by the queue's definition, if earlier than its own (steady time)
//!   2 string publisher     4 string key     8 string identifier
//!   64 u8 QoS, u8 flags (1 retained, 2 tapped by a rule), u8 number of rules passed     128 string user name
//!   16 dead letter: string queue, string group, u8 reason, u32 deliveries, u64 time (milliseconds since 1970)
//!   at the end, in a cluster: message ID (u64 writer, u64 number)
//! ```
//! Numbers are little-endian. A string is preceded by its length (u32). Steady time is explained in [`crate::clock`].
//! [`crate::journal::content`] specifies the content of a message.

use std::sync::Arc;

use primer_core::queue::{GroupOptions, Mode, Order};
use primer_mesh::replica::MessageId;

use super::item::{DeadLetter, Extra, Sent};
use crate::journal::QueueId;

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

const ONCE: u8 = 1;
const BY_KEY: u8 = 2;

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

/// Encodes the expiry of a message identifier and the position of its message.
#[must_use]
pub fn id_value(until_unix_ms: u64, position: u64) -> Box<[u8]> {
    [until_unix_ms.to_le_bytes(), position.to_le_bytes()].concat().into()
}

/// Decodes the expiry and the position encoded by [`id_value`].
#[must_use]
pub fn read_id(value: &[u8]) -> Option<(u64, u64)> {
    let mut reader = RecordReader(value);
    Some((reader.u64()?, reader.u64()?))
}

/// Encodes the options of a group and the first position that the group receives.
#[must_use]
pub fn options(options: GroupOptions, from: u64) -> Box<[u8]> {
    let mut flags = if options.mode == Mode::AtMostOnce { ONCE } else { 0 };
    flags |= if options.order == Order::ByKey { BY_KEY } else { 0 };
    [&[flags][..], &from.to_le_bytes()].concat().into()
}

/// Decodes the options and the position encoded by [`options`].
#[must_use]
pub fn read_options(value: &[u8]) -> Option<(GroupOptions, u64)> {
    let mut reader = RecordReader(value);
    let flags = reader.u8()?;
    let mode = if flags & ONCE == 0 { Mode::AtLeastOnce } else { Mode::AtMostOnce };
    let order = if flags & BY_KEY == 0 { Order::Any } else { Order::ByKey };
    Some((GroupOptions { mode, order }, reader.u64()?))
}

/// Encodes since when a group has been idle, and whether it has ever acknowledged a message.
pub(crate) fn idle(since_steady_ms: u64, has_worked: bool) -> Box<[u8]> {
    [&[u8::from(has_worked)][..], &since_steady_ms.to_le_bytes()].concat().into()
}

/// Decodes the time and the flag encoded by [`idle`].
pub(crate) fn read_idle(value: &[u8]) -> Option<(u64, bool)> {
    let mut reader = RecordReader(value);
    let has_worked = reader.u8()? != 0;
    Some((reader.u64()?, has_worked))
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
    let Some(Extra { publisher, key, id, due_unix_ms, expires_unix_ms, dead, user, sent, is_tapped }) = extra else {
        return;
    };
    let mut flags = 0;
    if let Some(due_unix_ms) = due_unix_ms {
        flags |= DUE;
        out.extend_from_slice(&due_unix_ms.to_le_bytes());
    }
    if let Some(expires_unix_ms) = expires_unix_ms {
        flags |= EXPIRES;
        out.extend_from_slice(&expires_unix_ms.to_le_bytes());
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
    /// Returns the expiry of the message, in steady milliseconds. The record has the expiry of the message itself, and
    /// the note that of the queue, if earlier.
    pub(crate) fn expires_unix_ms(&self, of_record: Option<u64>) -> Option<u64> {
        self.extra.expires_unix_ms.or(of_record)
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
        extra.due_unix_ms = Some(reader.u64()?);
    }
    if flags & EXPIRES != 0 {
        extra.expires_unix_ms = Some(reader.u64()?);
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
    use crate::{journal::Whereabouts, queue::item::Item};

    #[test]
    fn notes_come_back_and_short_ones_are_none() {
        let message = Message::new(&Parts { topic: "t", properties: &[], payload: b"", expires_at_ms: NEVER_MS });
        let extra = Extra {
            is_tapped: true,
            publisher: Some("pump".into()),
            key: Some(b"k"[..].into()),
            id: Some(b"id-7"[..].into()),
            due_unix_ms: Some(77),
            expires_unix_ms: Some(88),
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
        note(&mut bytes, 7, 5, &Item::new(message.clone(), Whereabouts::Nowhere, 5, 7, extra.clone()).extra(), None);
        let read = read_note(&bytes).unwrap();
        assert_eq!((read.priority, read.time_unix_ms, read.extra.due_unix_ms), (7, 5, Some(77)));
        assert_eq!(read.extra.expires_unix_ms, Some(88));
        assert_eq!((read.extra.publisher, read.extra.key), (extra.publisher, extra.key));
        assert_eq!((read.extra.id, read.extra.dead), (extra.id, extra.dead));
        assert_eq!((read.extra.user, read.extra.sent), (extra.user, extra.sent));
        assert!((0..bytes.len()).all(|len| read_note(&bytes[..len]).is_none()));
        let by_topic = Extra { key: Some(message.topic_bytes().into()), ..Extra::default() };
        let item = Item::new(message, Whereabouts::Nowhere, 5, 4, by_topic.clone());
        assert!(item.rare.is_none() && item.extra().key == by_topic.key);
        note(&mut bytes, 4, 5, &Extra::default(), None);
        assert_eq!(bytes.len(), 10, "a plain message has a short note");
        assert_eq!(read_group_name(&group_name(QueueId(300), "é")), Some((QueueId(300), "é")));
        let wanted = GroupOptions { mode: Mode::AtMostOnce, order: Order::ByKey };
        assert_eq!(read_options(&options(wanted, 9)), Some((wanted, 9)));
        assert_eq!(read_id(&id_value(3, 4)), Some((3, 4)));
    }
}
