//! Conversion of script values from and to JSON and CBOR. Numbers keep their digits.
//!
//! Objects are Rhai maps, ordered by key: objects are written in this order, not in their original order. If a key
//! occurs twice, the last value counts. `null` is `()`.
//!
//! A number behaves by its value, and not by its spelling:
//!
//! - The type of a number of JSON follows from its value. A whole number within `i64` is an `INT`, also if it is written
//!   as `21.0`. A number that an `f64` holds is a `FLOAT`. Any other is a [`Number`], which keeps its digits.
//! - The [`operators`] give the same result for each type, and the [`overloads`] let each function take each type.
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

/// Size from which a float does not tell neighbouring integers apart: 2^53.
const EXACT_MAX: FLOAT = 9_007_199_254_740_992.0;

/// Error while reading or writing a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    /// The text is not JSON, or exceeds the limits.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The bytes are not CBOR, or exceed the limits.
    #[error("invalid CBOR: {what} at byte {offset}")]
    Cbor {
        /// Offset of the error in bytes, starting at 0.
        offset: usize,
        /// Description of the error.
        what: String,
    },
    /// The value is nested too deeply to be written.
    #[error("value is nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    /// JSON cannot represent blobs.
    #[error("JSON cannot represent a blob (hint: encode it with `base64(blob)` or `hex(blob)`)")]
    Blob,
    /// The type exists only in scripts.
    #[error("cannot serialize a value of type {0}")]
    Type(String),
}

/// Registers the type [`Number`] and the operators of numbers.
pub(crate) fn register(engine: &mut Engine) {
    number::register(engine);
    operators::register(engine);
}

/// Returns a whole number of any type as an integer.
pub(crate) fn as_int(value: &Dynamic) -> Option<INT> {
    value.as_int().ok().or_else(|| from_float(value.as_float().ok()?).as_int().ok())
}

/// Returns the result of a calculation: an `INT` if it is whole and exact, and otherwise a `FLOAT`.
pub(crate) fn from_float(float: FLOAT) -> Dynamic {
    if float.fract() == 0.0 && float.abs() <= EXACT_MAX { Dynamic::from_int(float as INT) } else { float.into() }
}

/// Returns the digits of a number of any type.
pub(crate) fn number_text(value: &Dynamic) -> Option<String> {
    if let Some(int) = as_int(value) {
        return Some(int.to_string());
    }
    // The shortest text that reads as the same float.
    let float = value.as_float().ok().map(|float| format!("{float:?}"));
    float.or_else(|| value.read_lock::<Number>().map(|number| number.to_string()))
}

/// Returns a number, a boolean or a character as a text.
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

/// Returns a 32-bit float with the digits that its sender has meant: 21.3, and not 21.299999237060547.
pub(crate) fn from_single(float: f32) -> Dynamic {
    from_float(float.to_string().parse().unwrap_or(FLOAT::from(float)))
}

/// Returns an unsigned integer, with all its digits.
pub(crate) fn from_unsigned(number: u64) -> Dynamic {
    Number::from_i128(number.into())
}
