//! Encoding of a message in the body of its record.
//!
//! ```text
//! u8      flags: 1 = an expiry follows, 2 = a user follows
//! LEB128  expiry in steady milliseconds
//! bytes   name of the user who published the message, after its length
//! LEB128  number of destinations, then for each: queue, position, note (bytes after their length)
//! ...     content, to the end
//! ```
//!
//! The store does not interpret the notes and the content. Both belong to the owner.

use std::borrow::Cow;

use super::{
    change::QueueId,
    record::{HEADER_BYTES, Kind, Row, record_len},
    varint::{self, VarintReader},
};

/// Expiry of a message that never expires.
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

/// A message that a queue holds.
#[derive(Debug, Clone, Copy)]
pub struct Stored<'a> {
    /// Queue that holds the message.
    pub queue: QueueId,
    /// Position of the message in the queue.
    pub position: u64,
    /// Sequence number of the record.
    pub sequence: u64,
    /// Length of the record in bytes.
    pub len: u32,
    /// Expiry in steady milliseconds; `None` if the message does not expire.
    pub expires_steady_ms: Option<u64>,
    /// Name of the user who published the message; empty if there is none.
    pub user: &'a [u8],
    /// The note of this destination.
    pub note: &'a [u8],
    /// Content of the message.
    pub content: &'a [u8],
}

/// A whole record.
#[derive(Debug)]
pub(crate) struct Record<'r> {
    /// Sequence number of the first row.
    pub(crate) sequence: u64,
    pub(crate) rows: u32,
    pub(crate) body: Cow<'r, [u8]>,
}

/// Joiner of ascending rows to records.
#[derive(Debug, Default)]
pub(crate) struct Assembler {
    /// Beginning of a record with several rows, and the number of chunks that it lacks.
    partial: Option<(Record<'static>, u16)>,
}

impl Record<'_> {
    /// Returns the length of the rows together.
    pub(crate) fn len(&self) -> u32 {
        record_len(self.body.len(), self.rows)
    }

    /// Passes the message to `visit` once for each destination, held or not. Returns false for a malformed body.
    pub(crate) fn each_destination(&self, mut visit: impl FnMut(Stored<'_>)) -> bool {
        let Some((expires_steady_ms, content)) = split(&self.body, |_| {}) else { return false };
        let expires_steady_ms = (expires_steady_ms != NEVER_STEADY_MS).then_some(expires_steady_ms);
        let len = self.len();
        let user = self.user();
        split(&self.body, |Destination { queue, position, note }| {
            visit(Stored { queue, position, sequence: self.sequence, len, expires_steady_ms, user, note, content });
        });
        true
    }

    /// Returns the name of the user who published the message; empty if there is none.
    pub(crate) fn user(&self) -> &[u8] {
        user_of(&self.body)
    }

    pub(crate) fn into_owned(self) -> Record<'static> {
        Record { body: self.body.into_owned().into(), ..self }
    }
}

impl Assembler {
    /// Takes the next sound row. Returns the record that the row completes.
    pub(crate) fn take<'r>(&mut self, row: &Row<'r>) -> Option<Record<'r>> {
        let partial = self.partial.take();
        let (record, missing) = match row.kind {
            Kind::Message => return Some(Record { sequence: row.sequence, rows: 1, body: row.body.into() }),
            Kind::Head => {
                let (count, first) = row.body.split_first_chunk()?;
                (Record { sequence: row.sequence, rows: 1, body: first.to_vec().into() }, u16::from_le_bytes(*count))
            }
            Kind::Chunk => {
                let is_next =
                    |(record, _): &(Record<'_>, u16)| row.sequence == record.sequence + u64::from(record.rows);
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

/// Appends the part of the body before the content.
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

/// Returns the user name in a body; empty if there is none.
pub(crate) fn user_of(body: &[u8]) -> &[u8] {
    read_head(&mut VarintReader::new(body)).map_or(&[], |(_, user)| user)
}

/// Reads the expiry and the user.
fn read_head<'a>(reader: &mut VarintReader<'a>) -> Option<(u64, &'a [u8])> {
    let flags = reader.byte()?;
    let expires_steady_ms = if flags & EXPIRES == 0 { NEVER_STEADY_MS } else { reader.number()? };
    Some((expires_steady_ms, if flags & HAS_USER == 0 { &[] } else { reader.bytes()? }))
}

/// Passes the destinations of a body to `take`. Returns the expiry and the content, or `None` for a malformed body.
pub(crate) fn split<'a>(bytes: &'a [u8], mut take: impl FnMut(Destination<'a>)) -> Option<(u64, &'a [u8])> {
    let mut reader = VarintReader::new(bytes);
    let (expires_steady_ms, _) = read_head(&mut reader)?;
    for _ in 0..reader.number()? {
        let queue = QueueId(reader.small()?);
        take(Destination { queue, position: reader.number()?, note: reader.bytes()? });
    }
    Some((expires_steady_ms, reader.rest()))
}

/// Returns the part of a record's body that a sound row has; `None` unless the row is the first of a record.
pub(crate) fn beginning(row: &[u8]) -> Option<&[u8]> {
    match Kind::of(row)? {
        Kind::Message => row.get(HEADER_BYTES..),
        Kind::Head => row.get(HEADER_BYTES + 2..),
        _ => None,
    }
}

/// Returns the number of rows that follow a sound row in its record.
pub(crate) fn chunk_count(row: &[u8]) -> u16 {
    let count = row.get(HEADER_BYTES..).and_then(<[u8]>::first_chunk).filter(|_| Kind::of(row) == Some(Kind::Head));
    count.map_or(0, |count| u16::from_le_bytes(*count))
}

/// Replaces `places` with the queues and positions that the sound rows of one record name.
pub(crate) fn read_places<'r>(mut rows: impl Iterator<Item = &'r [u8]>, places: &mut Vec<(QueueId, u64)>) {
    let mut read = |body: &[u8]| {
        places.clear();
        split(body, |one| places.push((one.queue, one.position))).is_some()
    };
    let first = rows.next().and_then(beginning).unwrap_or_default();
    if !read(first) {
        let mut body = first.to_vec();
        rows.for_each(|chunk| body.extend_from_slice(&chunk[HEADER_BYTES..]));
        read(&body);
    }
}
