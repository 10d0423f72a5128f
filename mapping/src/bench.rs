//! Entry points for the benchmarks. Not part of the public API. Invalid input decodes to `()`.

use rhai::Dynamic;

use crate::values;

/// Decodes JSON into a script value.
pub fn from_json(json: &[u8]) -> Dynamic {
    values::from_json(json).unwrap_or_default()
}

/// Encodes a script value as JSON.
#[must_use]
pub fn to_json(value: &Dynamic) -> Vec<u8> {
    values::to_json(value).unwrap_or_default()
}

/// Decodes CBOR into a script value.
pub fn from_cbor(cbor: &[u8]) -> Dynamic {
    values::from_cbor(cbor).unwrap_or_default()
}

/// Encodes a script value as CBOR.
#[must_use]
pub fn to_cbor(value: &Dynamic) -> Vec<u8> {
    values::to_cbor(value).unwrap_or_default()
}
