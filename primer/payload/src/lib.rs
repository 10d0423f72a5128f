//! The payload parser shared by rules and sinks.
//!
//! In addition to JSON (RFC 8259), it accepts some unambiguous quirks that devices produce: a byte order mark, trailing
//! NUL bytes, and the words that C prints for non-finite floats. Numbers keep their full precision.

mod decimal;
mod json;

pub use self::{
    decimal::Decimal,
    json::{DEPTH_MAX, JsonError, JsonTree, NUMBER_BYTES_MAX, ParseBudget, read_json, to_strict_json},
};

/// Strips a leading byte order mark and any trailing NUL bytes, which terminate C strings.
#[must_use]
pub fn trim(payload: &[u8]) -> &[u8] {
    let mut text = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    while let [rest @ .., 0] = text {
        text = rest;
    }
    text
}
