//! Messages as rows in the text format of COPY (PostgreSQL manual, "COPY", "File Formats"). Pure.

use std::io::Write;

use jiff::Timestamp;
use primer::Delivery;
use serde_json::Value;

use super::id::MessageUuid;
use crate::{
    columns::{Column, Source},
    plan::Plan,
};

const NULL: &[u8] = b"\\N";

/// Smallest number that counts as milliseconds in a column for times. As seconds, it would be the year 5138.
const MILLISECONDS_MIN: f64 = 1e11;

/// Memory that the values of one payload may take.
const TREE_BYTES_MAX: u64 = 16 << 20;

/// Returns a line for each message.
///
/// # Errors
/// A column needs a field of JSON, and a payload is no JSON.
pub(super) fn encode(plan: &Plan, batch: &[Delivery]) -> Result<Vec<u8>, serde_json::Error> {
    let columns = &plan.table.columns;
    let has_fields = columns.iter().any(|column| matches!(&column.source, Source::Json(path) if !path.is_empty()));
    let mut out = Vec::with_capacity(batch.iter().map(|one| one.message().len() + 64).sum());
    for delivery in batch {
        let json = if has_fields { read_json(delivery.payload())? } else { Value::Null };
        let topic = plan.map_out(delivery.topic()).0;
        for column in columns {
            put_value(&mut out, column, delivery, &topic, &json);
            out.push(b'\t');
        }
        out.pop();
        out.push(b'\n');
    }
    Ok(out)
}

/// Reads a payload, unless its tree would take too much memory: seven bytes can become an object of 700.
fn read_json(payload: &[u8]) -> Result<Value, serde_json::Error> {
    let bytes_of = |byte: &u8| match byte {
        b'{' => 700,
        b'[' | b':' => 128,
        b',' => 64,
        _ => 0_u64,
    };
    if payload.iter().map(bytes_of).sum::<u64>() > TREE_BYTES_MAX {
        return Err(serde::de::Error::custom("the payload has too many values to take fields from it"));
    }
    serde_json::from_slice(payload)
}

fn put_value(out: &mut Vec<u8>, column: &Column, delivery: &Delivery, topic: &str, json: &Value) {
    // A text of PostgreSQL cannot hold the character 0.
    let text = || delivery.text().filter(|text| !text.contains('\0'));
    match &column.source {
        Source::Id => put_plain(out, MessageUuid::of(delivery)),
        Source::Time => put_time(out, delivery.time_unix_ms().cast_signed()),
        Source::Topic => put_text(out, Some(topic)),
        Source::Level(index) => put_text(out, topic.split('/').nth(*index)),
        Source::Text => put_text(out, text()),
        Source::Binary if text().is_some() => out.extend_from_slice(NULL),
        Source::Payload | Source::Binary if column.sql_type == "bytea" => put_bytes(out, delivery.payload()),
        Source::Json(path) if !path.is_empty() => put_json(out, json.pointer(path), &column.sql_type),
        Source::Payload | Source::Binary | Source::Json(_) => put_escaped(out, delivery.payload()),
        Source::ClientId => put_text(out, delivery.publisher()),
        Source::Qos => put_plain(out, delivery.sent().qos),
        Source::Retain => put_plain(out, delivery.sent().retain),
        Source::Property(name) => put_text(out, delivery.header(name)),
    }
}

fn put_json(out: &mut Vec<u8>, value: Option<&Value>, sql_type: &str) {
    match value {
        None | Some(Value::Null) => out.extend_from_slice(NULL),
        Some(Value::String(text)) if !sql_type.starts_with("json") => put_escaped(out, text.as_bytes()),
        Some(Value::Number(number)) if sql_type.starts_with("timestamp") => {
            let number = number.as_f64().unwrap_or_default();
            put_time(out, if number < MILLISECONDS_MIN { number * 1e3 } else { number } as i64);
        }
        Some(other) => put_escaped(out, other.to_string().as_bytes()),
    }
}

fn put_time(out: &mut Vec<u8>, unix_ms: i64) {
    match Timestamp::from_millisecond(unix_ms) {
        Ok(time) => put_plain(out, time),
        Err(_) => put_plain(out, unix_ms), // the database refuses the row, and says why
    }
}

/// Appends a value without characters that need an escape.
fn put_plain(out: &mut Vec<u8>, value: impl std::fmt::Display) {
    // A vector takes everything.
    let _ = write!(out, "{value}");
}

fn put_text(out: &mut Vec<u8>, text: Option<&str>) {
    match text {
        Some(text) => put_escaped(out, text.as_bytes()),
        None => out.extend_from_slice(NULL),
    }
}

fn put_escaped(out: &mut Vec<u8>, bytes: &[u8]) {
    for byte in bytes {
        match byte {
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'\t' => out.extend_from_slice(b"\\t"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            _ => out.push(*byte),
        }
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    out.extend_from_slice(b"\\\\x");
    out.extend(bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xF]).map(|half| DIGITS[usize::from(half)]));
}
