//! The script functions that Primer adds to Rhai's, one file per topic. The reference is generated from their doc
//! comments.
//!
//! Error messages start with the function's name and show the offending value and what is allowed. Results stay within
//! the engine's limits for strings, arrays and maps. If a result can be large, its size is checked before it is built.

mod arrays;
mod binary;
mod encoding;
mod formats;
mod hash;
mod immutable_strings;
mod influx;
mod numbers;
mod patterns;
mod structure;
mod text;
mod time;

#[cfg(test)]
mod tests;

use std::fmt;

use rhai::{Dynamic, EvalAltResult, FLOAT, Module, NativeCallContext, Position};

pub(crate) use self::hash::fnv;
use crate::{failure::NativeResult, meter, values};

/// An input or result of at least this size (in bytes, elements or entries) triggers a deadline check.
const SIZE_PER_CHECK: usize = 16 << 10;

/// Returns all function modules with their titles, in the order they appear in the reference.
pub(crate) fn modules() -> [(&'static str, Module); 12] {
    [
        ("JSON and CBOR", formats::module()),
        ("InfluxDB", influx::module()),
        ("Strings", text::module()),
        ("String functions that differ from plain Rhai", immutable_strings::module()),
        ("Regular expressions", patterns::module()),
        ("Numbers and units", numbers::module()),
        ("Time", time::module()),
        ("Maps and arrays", structure::module()),
        ("Array functions", arrays::module()),
        ("Binary data", binary::module()),
        ("Hex and Base64", encoding::module()),
        ("Hashes", hash::module()),
    ]
}

/// Returns an error prefixed with the function's name.
fn failed(ctx: &NativeCallContext, what: impl fmt::Display) -> Box<EvalAltResult> {
    format!("{}: {what}", ctx.fn_name()).into()
}

/// Formats a value for an error message, truncating it if it is long.
fn shown(value: &Dynamic) -> String {
    const CHARACTERS: usize = 64;
    let text = json_text(value);
    match text.char_indices().nth(CHARACTERS) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text,
    }
}

/// Formats a value as JSON, or returns its type name if JSON cannot represent it.
fn json_text(value: &Dynamic) -> String {
    values::to_json(value)
        .map_or_else(|_| value.type_name().to_owned(), |json| String::from_utf8_lossy(&json).into_owned())
}

/// Converts a number of any type to a float.
fn number(ctx: &NativeCallContext, value: &Dynamic) -> NativeResult<FLOAT> {
    let advice = if value.is_string() { " (hint: convert the string with `to_number`)" } else { "" };
    let wrong = || failed(ctx, format!("expected a number, got {}{advice}", shown(value)));
    values::as_float(value).ok_or_else(wrong)
}

/// Calls `act` with the bytes of a string or blob.
fn with_bytes<R>(ctx: &NativeCallContext, value: &Dynamic, act: impl FnOnce(&[u8]) -> R) -> NativeResult<R> {
    let act = |bytes: &[u8]| {
        if bytes.len() >= SIZE_PER_CHECK {
            meter::schedule_deadline_check();
        }
        act(bytes)
    };
    if let Ok(text) = value.as_immutable_string_ref() {
        return Ok(act(text.as_bytes()));
    }
    match value.as_blob_ref() {
        Ok(blob) => Ok(act(&blob)),
        Err(_) => Err(failed(ctx, format!("expected a string or blob, got {}", shown(value)))),
    }
}

/// Checks a string's length in bytes before it is built.
fn check_string_size(ctx: &NativeCallContext, bytes: usize) -> NativeResult<()> {
    fits(ctx, "bytes", bytes, ctx.engine().max_string_size())
}

/// Checks the length of an array or a blob before it is built.
fn check_array_size(ctx: &NativeCallContext, len: usize) -> NativeResult<()> {
    fits(ctx, "elements", len, ctx.engine().max_array_size())
}

/// Checks a map's entry count before it is built.
fn check_map_size(ctx: &NativeCallContext, len: usize) -> NativeResult<()> {
    fits(ctx, "entries", len, ctx.engine().max_map_size())
}

/// Checks a length against a limit. A limit of 0 means no limit.
fn fits(ctx: &NativeCallContext, of: &str, len: usize, limit: usize) -> NativeResult<()> {
    if len >= SIZE_PER_CHECK {
        meter::schedule_deadline_check();
    }
    if limit == 0 || len <= limit {
        return Ok(());
    }
    let what = format!("`{}` result of {len} {of} exceeds the limit of {limit}", ctx.fn_name());
    Err(EvalAltResult::ErrorDataTooLarge(what, Position::NONE).into())
}
