//! Encoding of a message in the body of its record.
//!
//! ```text
//! u8      flags: 1 = an expiry follows
//! LEB128  expiry in steady milliseconds
//! LEB128  number of destinations, then for each: queue, position, note (bytes after their length)
//! ...     content, to the end
//! ```
//!
//! The store does not interpret the notes and the content. Both belong to the owner.

use crate::{
    change::QueueId,
    record::{HEADER_BYTES, Kind},
    state::StoreState,
    varint::{self, VarintReader},
};

/// Expiry of a message that never expires.
pub(crate) const NEVER_UNIX_MS: u64 = u64::MAX;

const EXPIRES: u8 = 1;

/// One destination of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Destination<'a> {
    pub(crate) queue: QueueId,
    pub(crate) position: u64,
    pub(crate) note: &'a [u8],
}

/// Appends one destination to an encoded list.
pub(crate) fn put_destination(out: &mut Vec<u8>, destination: &Destination<'_>) {
    varint::put(out, u64::from(destination.queue.0));
    varint::put(out, destination.position);
    varint::put_bytes(out, destination.note);
}

/// Appends the part of the body before the content.
pub(crate) fn put_head(out: &mut Vec<u8>, expires_unix_ms: u64, count: u32, destinations: &[u8]) {
    if expires_unix_ms == NEVER_UNIX_MS {
        out.push(0);
    } else {
        out.push(EXPIRES);
        varint::put(out, expires_unix_ms);
    }
    varint::put(out, u64::from(count));
    out.extend_from_slice(destinations);
}

/// Passes the destinations of a body to `take`. Returns the expiry and the content, or `None` for a malformed body.
pub(crate) fn split<'a>(bytes: &'a [u8], mut take: impl FnMut(Destination<'a>)) -> Option<(u64, &'a [u8])> {
    let mut reader = VarintReader::new(bytes);
    let flags = reader.byte()?;
    let expires_unix_ms = if flags & EXPIRES == 0 { NEVER_UNIX_MS } else { reader.number()? };
    for _ in 0..reader.number()? {
        let queue = QueueId(reader.small()?);
        take(Destination { queue, position: reader.number()?, note: reader.bytes()? });
    }
    Some((expires_unix_ms, reader.rest()))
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

/// Returns true if a sound row begins a record that a queue still holds. Also true for a head whose destinations go on
/// in the next row.
pub(crate) fn is_wanted(row: &[u8], state: &StoreState) -> bool {
    let Some(body) = beginning(row) else { return false };
    let mut is_held = false;
    let is_complete = split(body, |one| is_held = is_held || state.holds(one.queue, one.position)).is_some();
    is_held || (!is_complete && Kind::of(row) == Some(Kind::Head))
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
