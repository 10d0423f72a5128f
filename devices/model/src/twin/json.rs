//! JSON helpers for shadows: exact number parsing, comparison, and the fields common to all replies.

use std::collections::BTreeMap;

use serde_json::{Number, Value, json, value::RawValue};

use super::rejection::ShadowRejection;

/// Fields of a JSON object with unparsed values.
pub(super) type RawFields<'a> = BTreeMap<String, &'a RawValue>;

/// Parses a value nested at most `levels_max` levels deep.
///
/// The default `serde_json` parser can change the last digit of a float. A device would then report a value that
/// differs from the desired one, and the delta would never clear. The standard library's parser is exact.
pub(super) fn parse(raw: &RawValue, levels_max: usize) -> Result<Value, ShadowRejection> {
    let text = raw.get();
    let inner = |raw| parse(raw, levels_max.checked_sub(1).ok_or(ShadowRejection::Nesting)?);
    match text.bytes().next() {
        Some(b'{') => {
            let fields: RawFields<'_> = serde_json::from_str(text).map_err(|_| ShadowRejection::Json)?;
            fields.into_iter().map(|(key, raw)| Ok((key, inner(raw)?))).collect()
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = serde_json::from_str(text).map_err(|_| ShadowRejection::Json)?;
            let item = |raw| Some(inner(raw)?).filter(|item| !item.is_null()).ok_or(ShadowRejection::Node);
            items.into_iter().map(item).collect()
        }
        Some(b'-' | b'0'..=b'9') => {
            let integer = text.parse().ok().and_then(Number::from_i128);
            let number = integer.or_else(|| text.parse().ok().and_then(Number::from_f64));
            number.map(Value::Number).ok_or(ShadowRejection::Json)
        }
        _ => serde_json::from_str(text).map_err(|_| ShadowRejection::Json),
    }
}

/// Compares two values, comparing numbers numerically because firmware often reports `20.0` as `20`.
pub(super) fn is_same(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) if left.is_f64() || right.is_f64() => {
            left.as_f64() == right.as_f64()
        }
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| is_same(left, right))
        }
        (Value::Object(left), Value::Object(right)) => {
            left.len() == right.len()
                && left.iter().all(|(key, left)| right.get(key).is_some_and(|right| is_same(left, right)))
        }
        _ => left == right,
    }
}

/// Returns a value's metadata, which has the same shape but a timestamp in place of each scalar.
pub(super) fn metadata(value: &Value, unix_ms: u64) -> Value {
    match value {
        Value::Object(fields) => fields.iter().map(|(key, value)| (key.clone(), metadata(value, unix_ms))).collect(),
        Value::Array(items) => items.iter().map(|item| metadata(item, unix_ms)).collect(),
        _ => json!({ "timestamp": unix_ms / 1_000 }),
    }
}

/// Adds `timestamp` and `clientToken` to an object and serializes it.
pub(super) fn reply(mut object: Value, client_token: Option<&str>, now_unix_ms: u64) -> Vec<u8> {
    if let Some(fields) = object.as_object_mut() {
        fields.insert("timestamp".to_owned(), (now_unix_ms / 1_000).into());
        fields.extend(client_token.map(|token| ("clientToken".to_owned(), token.into())));
    }
    object.to_string().into_bytes()
}
