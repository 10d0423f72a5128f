//! Converts script values to and from JSON and CBOR. Numbers keep their full precision.
//!
//! Objects become Rhai maps, which are ordered by key, so they are written back in that order rather than the original
//! one. If a key occurs twice, the last value wins. `null` is `()`.
//!
//! A number's behavior depends on its value, not on how it is written:
//!
//! - A JSON number's type is determined by its value. A whole number within `i64` is an `INT`, even if it is written as
//!   `21.0`. A number that fits in an `f64` is a `FLOAT`. Anything else is a [`Number`], which keeps its digits.
//! - The [`operators`] give the same result for every type, and the [`overloads`] let every function accept every type.
//! - A whole `FLOAT` is written without a fraction.

mod cbor;
mod json;
mod number;
mod operators;
pub(crate) mod overloads;

#[cfg(test)]
mod tests;

use primer_payload::{DEPTH_MAX, JsonError};
use rhai::{Dynamic, Engine, FLOAT, INT};

pub(crate) use self::{
    cbor::{from_cbor, to_cbor, write_float},
    json::{from_json, from_json_within, to_json},
    number::Number,
    operators::compare,
};

/// The magnitude beyond which a float can no longer distinguish adjacent integers: 2^53.
const EXACT_MAX: FLOAT = 9_007_199_254_740_992.0;

/// An error decoding or encoding a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    /// The input is not valid JSON, or exceeds the limits.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The input is not valid CBOR, or exceeds the limits.
    #[error("invalid CBOR: {what} at byte {offset}")]
    Cbor {
        /// 0-based byte offset of the error.
        offset: usize,
        what: String,
    },
    /// The value is nested too deeply to encode.
    #[error("value is nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    /// JSON cannot represent blobs.
    #[error("JSON cannot represent a blob (hint: encode it with `base64(blob)` or `hex(blob)`)")]
    Blob,
    /// The type exists only in scripts.
    #[error("cannot serialize a value of type {0}")]
    Type(String),
}

/// Registers the [`Number`] type and the numeric operators.
pub(crate) fn register(engine: &mut Engine) {
    number::register(engine);
    operators::register(engine);
}

/// Returns a whole number of any type as an integer.
pub(crate) fn as_int(value: &Dynamic) -> Option<INT> {
    value.as_int().ok().or_else(|| from_float(value.as_float().ok()?).as_int().ok())
}

/// Converts a calculation's result to an `INT` if it is whole and exact, and to a `FLOAT` otherwise.
pub(crate) fn from_float(float: FLOAT) -> Dynamic {
    if float.fract() == 0.0 && float.abs() <= EXACT_MAX { Dynamic::from_int(float as INT) } else { float.into() }
}

/// Formats a number of any type.
pub(crate) fn number_text(value: &Dynamic) -> Option<String> {
    if let Some(int) = as_int(value) {
        return Some(int.to_string());
    }
    // The shortest representation that round-trips to the same float.
    let float = value.as_float().ok().map(|float| format!("{float:?}"));
    float.or_else(|| value.read_lock::<Number>().map(|number| number.to_string()))
}

/// Formats a number, boolean or character as a string.
pub(crate) fn scalar_text(value: &Dynamic) -> Option<String> {
    number_text(value).or_else(|| (value.is_bool() || value.is_char()).then(|| value.to_string()))
}

/// Returns a number of any type as a float, for calculations.
pub(crate) fn as_float(value: &Dynamic) -> Option<FLOAT> {
    if let Ok(float) = value.as_float() {
        return Some(float);
    }
    if let Ok(int) = value.as_int() {
        return Some(int as FLOAT);
    }
    value.read_lock::<Number>().map(|number| number.to_float())
}

/// Converts a 32-bit float to the value that its sender intended: 21.3 rather than 21.299999237060547.
pub(crate) fn from_f32_shortest(float: f32) -> Dynamic {
    from_float(float.to_string().parse().unwrap_or(FLOAT::from(float)))
}

/// Converts an unsigned integer without losing precision.
pub(crate) fn from_unsigned(number: u64) -> Dynamic {
    Number::from_i128(number.into())
}
