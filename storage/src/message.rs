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

/// A decoded message body.
#[derive(Debug, Clone)]
pub(crate) struct Body<'a> {
    pub(crate) expires_unix_ms: u64,
    pub(crate) destinations: Vec<Destination<'a>>,
    pub(crate) content: &'a [u8],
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

impl<'a> Body<'a> {
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut destinations = Vec::new();
        let (expires_unix_ms, content) = split(bytes, |one| destinations.push(one))?;
        Some(Self { expires_unix_ms, destinations, content })
    }
}
