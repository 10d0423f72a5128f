//! How a message is encoded in its record's body.
//!
//! ```text
//! u8      flags: 1 = an expiry follows, 2 = a user follows
//! LEB128  expiry in steady milliseconds
//! bytes   name of the user who published the message, after its length
//! LEB128  number of destinations, then for each: queue, position, note (bytes after their length)
//! ...     content, to the end
//! ```
//!
//! The notes and content belong to the owner, and are opaque to the store.

use std::borrow::Cow;

use super::{
    change::QueueId,
    record::{HEADER_BYTES, RowKind, VerifiedRow, record_len},
    varint::{self, VarintReader},
};

/// The expiry value for a message that never expires.
pub(crate) const NEVER_STEADY_MS: u64 = u64::MAX;

const EXPIRES: u8 = 1;
const HAS_USER: u8 = 2;

/// One destination of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Destination<'a> {
    pub(crate) queue: QueueId,
    pub(crate) position: u64,
    pub(crate) note: &'a [u8],
}

/// A stored message, as held by one queue.
#[derive(Debug, Clone, Copy)]
pub struct StoredMessageView<'a> {
    /// The queue that holds the message.
    pub queue: QueueId,
    /// The message's position in the queue.
    pub position: u64,
    /// The record's sequence number.
    pub sequence: u64,
    /// The record's length in bytes.
    pub len: u32,
    /// Expiry in steady milliseconds, or `None` if the message never expires.
    pub expires_steady_ms: Option<u64>,
    /// The user who published the message, or empty if there is none.
    pub user: &'a [u8],
    /// The note stored for this destination.
    pub note: &'a [u8],
    /// The message's content, which is opaque to the store.
    pub content: &'a [u8],
}

/// A complete record.
#[derive(Debug)]
pub(crate) struct StoredRecord<'r> {
    /// Sequence number of the first row.
    pub(crate) sequence: u64,
    pub(crate) rows: u32,
    pub(crate) body: Cow<'r, [u8]>,
}

/// Reassembles records from rows in ascending order.
#[derive(Debug, Default)]
pub(crate) struct RecordAssembler {
    /// The start of a multi-row record, and the number of chunks still missing.
    partial: Option<(StoredRecord<'static>, u16)>,
}

impl StoredRecord<'_> {
    /// Returns the total length of the rows.
    pub(crate) fn len(&self) -> u32 {
        record_len(self.body.len(), self.rows)
    }

    /// Passes the message to `visit` once per destination, whether or not it still holds it. Returns false if the body
    /// is malformed.
    pub(crate) fn each_destination(&self, mut visit: impl FnMut(StoredMessageView<'_>)) -> bool {
        let Some((expires_steady_ms, content)) = split(&self.body, |_| {}) else { return false };
        let expires_steady_ms = (expires_steady_ms != NEVER_STEADY_MS).then_some(expires_steady_ms);
        let len = self.len();
        let user = self.user();
        split(&self.body, |Destination { queue, position, note }| {
            visit(StoredMessageView {
                queue,
                position,
                sequence: self.sequence,
                len,
                expires_steady_ms,
                user,
                note,
                content,
            });
        });
        true
    }

    /// Returns the user who published the message, or an empty slice if there is none.
    pub(crate) fn user(&self) -> &[u8] {
        user_of(&self.body)
    }

    pub(crate) fn into_owned(self) -> StoredRecord<'static> {
        StoredRecord { body: self.body.into_owned().into(), ..self }
    }
}

impl RecordAssembler {
    /// Adds the next intact row. Returns the record if the row completes one.
    pub(crate) fn take<'r>(&mut self, row: &VerifiedRow<'r>) -> Option<StoredRecord<'r>> {
        let partial = self.partial.take();
        let (record, missing) = match row.kind {
            RowKind::Message => return Some(StoredRecord { sequence: row.sequence, rows: 1, body: row.body.into() }),
            RowKind::Head => {
                let (count, first) = row.body.split_first_chunk()?;
                (
                    StoredRecord { sequence: row.sequence, rows: 1, body: first.to_vec().into() },
                    u16::from_le_bytes(*count),
                )
            }
            RowKind::Chunk => {
                let is_next =
                    |(record, _): &(StoredRecord<'_>, u16)| row.sequence == record.sequence + u64::from(record.rows);
                let (mut record, missing) = partial.filter(is_next)?;
                record.body.to_mut().extend_from_slice(row.body);
                record.rows += 1;
                (record, missing - 1)
            }
            _ => return None,
        };
        if missing == 0 {
            return Some(record);
        }
        self.partial = Some((record, missing));
        None
    }
}

/// Appends one destination to an encoded list.
pub(crate) fn put_destination(out: &mut Vec<u8>, destination: &Destination<'_>) {
    varint::put(out, u64::from(destination.queue.0));
    varint::put(out, destination.position);
    varint::put_bytes(out, destination.note);
}

/// Appends the part of the body that precedes the content.
pub(crate) fn put_head(out: &mut Vec<u8>, expires_steady_ms: u64, user: &[u8], count: u32, destinations: &[u8]) {
    let expires = expires_steady_ms != NEVER_STEADY_MS;
    out.push(if expires { EXPIRES } else { 0 } | if user.is_empty() { 0 } else { HAS_USER });
    if expires {
        varint::put(out, expires_steady_ms);
    }
    if !user.is_empty() {
        varint::put_bytes(out, user);
    }
    varint::put(out, u64::from(count));
    out.extend_from_slice(destinations);
}

/// Returns the username in a body, or an empty slice if there is none.
pub(crate) fn user_of(body: &[u8]) -> &[u8] {
    read_head(&mut VarintReader::new(body)).map_or(&[], |(_, user)| user)
}

/// Reads the expiry and the user.
fn read_head<'a>(reader: &mut VarintReader<'a>) -> Option<(u64, &'a [u8])> {
    let flags = reader.byte()?;
    let expires_steady_ms = if flags & EXPIRES == 0 { NEVER_STEADY_MS } else { reader.number()? };
    Some((expires_steady_ms, if flags & HAS_USER == 0 { &[] } else { reader.bytes()? }))
}

/// Passes a body's destinations to `take`. Returns the expiry and the content, or `None` if the body is malformed.
pub(crate) fn split<'a>(bytes: &'a [u8], mut take: impl FnMut(Destination<'a>)) -> Option<(u64, &'a [u8])> {
    let mut reader = VarintReader::new(bytes);
    let (expires_steady_ms, _) = read_head(&mut reader)?;
    for _ in 0..reader.number()? {
        let queue = QueueId(reader.small()?);
        take(Destination { queue, position: reader.number()?, note: reader.bytes()? });
    }
    Some((expires_steady_ms, reader.rest()))
}

/// Returns the part of a record's body that an intact row contains, or `None` unless it is the record's first row.
pub(crate) fn beginning(row: &[u8]) -> Option<&[u8]> {
    match RowKind::of(row)? {
        RowKind::Message => row.get(HEADER_BYTES..),
        RowKind::Head => row.get(HEADER_BYTES + 2..),
        _ => None,
    }
}

/// Returns how many rows follow an intact row within its record.
pub(crate) fn chunk_count(row: &[u8]) -> u16 {
    let count =
        row.get(HEADER_BYTES..).and_then(<[u8]>::first_chunk).filter(|_| RowKind::of(row) == Some(RowKind::Head));
    count.map_or(0, |count| u16::from_le_bytes(*count))
}

/// Replaces `places` with the queues and positions listed in one record's intact rows.
pub(crate) fn read_destinations<'r>(mut rows: impl Iterator<Item = &'r [u8]>, places: &mut Vec<(QueueId, u64)>) {
    let mut read = |body: &[u8]| {
        places.clear();
        split(body, |destination| places.push((destination.queue, destination.position))).is_some()
    };
    let first = rows.next().and_then(beginning).unwrap_or_default();
    if !read(first) {
        let mut body = first.to_vec();
        rows.for_each(|chunk| body.extend_from_slice(&chunk[HEADER_BYTES..]));
        read(&body);
    }
}
