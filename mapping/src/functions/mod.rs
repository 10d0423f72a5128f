//! Script functions beyond Rhai's own, one file per topic. The reference is generated from their doc comments.
//!
//! Error messages begin with the name of the function, and contain the value given and the values allowed. Results
//! are within the engine's limits for texts, arrays and maps. Where a result can be large, its size is checked
//! before it is built.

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
use crate::{meter, values};

/// Size of an input or a result (bytes, elements or entries) from which a function triggers a deadline check.
const SIZE_A_LOOK: usize = 16 << 10;

/// Result of a native function.
type Outcome<T> = Result<T, Box<EvalAltResult>>;

/// Returns all function modules with their titles, in the order of the reference.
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

/// Returns an error that begins with the name of the function.
fn failed(ctx: &NativeCallContext, what: impl fmt::Display) -> Box<EvalAltResult> {
    format!("{}: {what}", ctx.fn_name()).into()
}

/// Returns a value as text for an error message, shortened if it is long.
fn shown(value: &Dynamic) -> String {
    const CHARACTERS: usize = 64;
    let text = json_text(value);
    match text.char_indices().nth(CHARACTERS) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text,
    }
}

/// Returns a value as JSON, or the name of its type if JSON has no such value.
fn json_text(value: &Dynamic) -> String {
    values::to_json(value)
        .map_or_else(|_| value.type_name().to_owned(), |json| String::from_utf8_lossy(&json).into_owned())
}

/// Returns a number of any type as a float.
fn number(ctx: &NativeCallContext, value: &Dynamic) -> Outcome<FLOAT> {
    let advice = if value.is_string() { " (hint: convert the string with `to_number`)" } else { "" };
    let wrong = || failed(ctx, format!("expected a number, got {}{advice}", shown(value)));
    values::as_float(value).ok_or_else(wrong)
}

/// Calls `act` with the bytes of a text or blob.
fn with_bytes<R>(ctx: &NativeCallContext, value: &Dynamic, act: impl FnOnce(&[u8]) -> R) -> Outcome<R> {
    let act = |bytes: &[u8]| {
        if bytes.len() >= SIZE_A_LOOK {
            meter::look_soon();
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

/// Checks the length of a text in bytes before the text is built.
fn text_fits(ctx: &NativeCallContext, bytes: usize) -> Outcome<()> {
    fits(ctx, "bytes", bytes, ctx.engine().max_string_size())
}

/// Checks the length of an array or a blob before it is built.
fn array_fits(ctx: &NativeCallContext, len: usize) -> Outcome<()> {
    fits(ctx, "elements", len, ctx.engine().max_array_size())
}

/// Checks the number of entries of a map before the map is built.
fn map_fits(ctx: &NativeCallContext, len: usize) -> Outcome<()> {
    fits(ctx, "entries", len, ctx.engine().max_map_size())
}

/// Checks a length against a limit. A limit of 0 means no limit.
fn fits(ctx: &NativeCallContext, of: &str, len: usize, limit: usize) -> Outcome<()> {
    if len >= SIZE_A_LOOK {
        meter::look_soon();
    }
    if limit == 0 || len <= limit {
        return Ok(());
    }
    let what = format!("`{}` result of {len} {of} exceeds the limit of {limit}", ctx.fn_name());
    Err(EvalAltResult::ErrorDataTooLarge(what, Position::NONE).into())
}
