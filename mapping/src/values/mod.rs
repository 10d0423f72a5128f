//! Conversion of script values from and to JSON and CBOR. Numbers keep their digits.
//!
//! Objects are Rhai maps, ordered by key: objects are written in this order, not in their original order. If a key
//! occurs twice, the last value counts. `null` is `()`.
//!
//! A number is an `INT` if it is written as an integer within the range of `i64`. It is a `FLOAT` if it is
//! written with a point or an exponent, and the shortest text of the nearest `f64` has the same digits. Any other
//! number is a [`Number`]. `80.0` stays a `FLOAT` and is written as `80.0`. `-0` is a `FLOAT`, because an `INT`
//! has no negative zero.

mod cbor;
mod json;
mod number;

#[cfg(test)]
mod tests;

use std::cell::Cell;

use rhai::{Dynamic, FLOAT};

pub(crate) use self::{
    cbor::{from_cbor, to_cbor, write_float},
    json::{from_json, from_json_within, to_json},
    number::{Number, register},
};

/// Maximum nesting depth of arrays and maps. Reading and writing are recursive.
pub(crate) const DEPTH_MAX: usize = 64;

/// Maximum length of a number's text. The time for calculating with the digits grows with the square of the length.
pub(crate) const NUMBER_BYTES_MAX: usize = 1024;

/// Maximum number of array elements and map entries read from a text or blob. The first entry of a map counts as
/// [`MAP_ELEMENTS`]. A single byte can become an array, which takes about fifty times as much memory. The maximum
/// takes about 16 MiB.
pub(crate) const ELEMENTS_MAX: usize = 262_144;

/// Memory of a non-empty map, in array elements. A map has room for several entries as soon as the first is added.
const MAP_ELEMENTS: usize = 8;

/// Remaining room for reading a value.
#[derive(Debug, Clone, Copy)]
struct Room<'r> {
    /// Remaining nesting depth.
    depth: usize,
    elements: &'r Cell<usize>,
}

impl Room<'_> {
    /// Returns the room inside an array or a map, or `None` at the maximum depth.
    fn within(self) -> Option<Self> {
        self.depth.checked_sub(1).map(|depth| Self { depth, ..self })
    }

    /// Takes room for another element. Returns false if there is none.
    fn take(self, is_first_of_map: bool) -> bool {
        let wanted = if is_first_of_map { MAP_ELEMENTS } else { 1 };
        let left = self.elements.get().checked_sub(wanted);
        self.elements.set(left.unwrap_or(0));
        left.is_some()
    }
}

/// Error while reading or writing a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    /// The text is not JSON, or exceeds the limits.
    #[error("not JSON that can be read: {what} at line {line}, column {column}")]
    Json {
        /// Line of the error, starting at 1.
        line: usize,
        /// Column of the error, starting at 1.
        column: usize,
        /// Description of the error.
        what: String,
    },
    /// The bytes are not CBOR, or exceed the limits.
    #[error("not CBOR that can be read: {what} at byte {offset}")]
    Cbor {
        /// Offset of the error in bytes, starting at 0.
        offset: usize,
        /// Description of the error.
        what: String,
    },
    /// The value is nested too deeply to be written.
    #[error("the value is deeper than {DEPTH_MAX} arrays and maps")]
    TooDeep,
    /// JSON cannot represent the number.
    #[error("JSON has no number for {0}; set null instead")]
    NotFinite(String),
    /// JSON cannot represent blobs.
    #[error("JSON has no bytes; write the blob as text with base64(blob) or hex(blob)")]
    Blob,
    /// The type exists only in scripts.
    #[error(
        "a value of type {0} cannot be written; allowed are maps, arrays, texts, numbers, true, false, () and, in \
         CBOR, blobs"
    )]
    Type(String),
}

/// Returns a number of any type as a float, for calculations.
pub(crate) fn as_float(value: &Dynamic) -> Option<FLOAT> {
    if let Ok(float) = value.as_float() {
        return Some(float);
    }
    if let Ok(int) = value.as_int() {
        #[expect(clippy::cast_precision_loss, reason = "that is what calculating as f64 means")]
        return Some(int as FLOAT);
    }
    value.read_lock::<Number>().map(|number| number.to_float())
}

/// Returns a 32-bit float with the digits that its sender has meant: 21.3, and not 21.299999237060547.
pub(crate) fn from_single(float: f32) -> Dynamic {
    float.to_string().parse().unwrap_or(FLOAT::from(float)).into()
}

/// Returns an unsigned integer, with all its digits.
pub(crate) fn from_unsigned(number: u64) -> Dynamic {
    let beyond_int = |_| from_json(number.to_string().as_bytes()).unwrap_or_default();
    i64::try_from(number).map_or_else(beyond_int, Dynamic::from_int)
}
