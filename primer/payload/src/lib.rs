//! Reader of payloads, which rules and sinks share.
//!
//! Beside JSON (RFC 8259), it takes what devices send and what has only one sensible meaning: a byte order mark, NUL
//! bytes at the end, and the words that C prints for a float that is not finite. Numbers keep all their digits.

mod decimal;
mod json;

pub use self::{
    decimal::Decimal,
    json::{DEPTH_MAX, JsonError, NUMBER_BYTES_MAX, Room, Tree, read_json, to_strict_json},
};

/// Returns a text without a byte order mark at its beginning, and without the NUL bytes that end a string in C.
#[must_use]
pub fn trim(payload: &[u8]) -> &[u8] {
    let mut text = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    while let [rest @ .., 0] = text {
        text = rest;
    }
    text
}
