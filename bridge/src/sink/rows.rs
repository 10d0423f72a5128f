//! Converts messages to PostgreSQL rows. Each value is rendered as text that its column's type parses exactly. Performs
//! no I/O.

use std::{collections::BTreeMap, fmt::Write};

use jiff::Timestamp;
use primer::Delivery;
use primer_payload::{Decimal, JsonTree, read_json, to_strict_json, trim};

use super::id::MessageUuid;
use crate::{
    columns::ColumnSource,
    plan::BridgePlan,
    triage::{RejectionKind, RemoteRejection},
};

/// Memory limit for one parsed payload.
const TREE_BYTES_MAX: usize = 16 << 20;

/// Column values as text; `None` for null.
pub(super) type SqlRow = Vec<Option<String>>;

/// Category of a column, based on its database type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnKind {
    Integer,
    /// A float or a `numeric`.
    Fraction,
    Boolean,
    Time,
    Json,
    Bytes,
    Other,
}

impl ColumnKind {
    /// Classifies a type by its `regtype` name.
    pub(super) fn of(sql_type: &str) -> Self {
        match sql_type {
            "smallint" | "integer" | "bigint" => Self::Integer,
            "real" | "double precision" | "numeric" => Self::Fraction,
            "boolean" => Self::Boolean,
            "timestamp with time zone" | "timestamp without time zone" | "date" => Self::Time,
            "json" | "jsonb" => Self::Json,
            "bytea" => Self::Bytes,
            _ => Self::Other,
        }
    }
}

/// A JSON value whose numbers keep their original digits.
#[derive(Debug)]
enum Json {
    Null,
    Boolean(bool),
    Number(String),
    NotFinite(f64),
    Text(String),
    Array(Vec<Self>),
    Object(BTreeMap<String, Self>),
}

impl JsonTree for Json {
    type Members = BTreeMap<String, Self>;

    fn null() -> Self {
        Self::Null
    }

    fn boolean(value: bool) -> Self {
        Self::Boolean(value)
    }

    fn number(digits: &str) -> Self {
        Self::Number(digits.to_owned())
    }

    fn not_finite(value: f64) -> Self {
        Self::NotFinite(value)
    }

    fn text(text: &str) -> Self {
        Self::Text(text.trim_end_matches('\0').to_owned())
    }

    fn array(elements: Vec<Self>) -> Self {
        Self::Array(elements)
    }

    fn insert(members: &mut Self::Members, name: &str, value: Self) {
        members.insert(name.to_owned(), value);
    }

    fn object(members: Self::Members) -> Self {
        Self::Object(members)
    }
}

impl Json {
    /// Returns the value at a path such as `air.t` or `list.0`. A name may itself contain dots, like `PM2.5`.
    fn find(&self, path: &str) -> Option<&Self> {
        let child = |name: &str| match self {
            Self::Object(members) => members.get(name),
            Self::Array(elements) => elements.get(name.parse::<usize>().ok()?),
            _ => None,
        };
        let below = |(dot, _): (usize, &str)| child(&path[..dot])?.find(&path[dot + 1..]);
        child(path).or_else(|| path.rmatch_indices('.').find_map(below))
    }

    /// Renders the value for a column of the given kind.
    fn for_column(&self, kind: ColumnKind) -> Option<String> {
        Some(match (self, kind) {
            (Self::Null, _) => return None,
            (_, ColumnKind::Json) => self.to_string(),
            (Self::Boolean(value), ColumnKind::Integer | ColumnKind::Fraction) => u8::from(*value).to_string(),
            (Self::NotFinite(value), _) => value.to_string(),
            (Self::Number(digits), ColumnKind::Time) => format_epoch(digits).unwrap_or_else(|| digits.clone()),
            (Self::Number(text) | Self::Text(text), _) => text_for_column(text, kind),
            (Self::Boolean(_) | Self::Array(_) | Self::Object(_), _) => self.to_string(),
        })
    }
}

impl std::fmt::Display for Json {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let quoted = |text: &str| serde_json::Value::from(text);
        match self {
            Self::Null | Self::NotFinite(_) => f.write_str("null"),
            Self::Boolean(value) => value.fmt(f),
            Self::Number(digits) => f.write_str(digits),
            Self::Text(text) => quoted(text).fmt(f),
            Self::Array(elements) => write!(f, "[{}]", Vec::from_iter(elements.iter().map(Self::to_string)).join(",")),
            Self::Object(members) => {
                let members = members.iter().map(|(name, value)| format!("{}:{value}", quoted(name)));
                write!(f, "{{{}}}", Vec::from_iter(members).join(","))
            }
        }
    }
}

/// Builds the row for a message. `kinds` holds the kind of each of the plan's columns.
///
/// # Errors
/// Returns an error if a column's value cannot be derived from the message.
pub(super) fn row(plan: &BridgePlan, kinds: &[ColumnKind], delivery: &Delivery) -> Result<SqlRow, RemoteRejection> {
    let columns = &plan.table.columns;
    let payload = delivery.payload();
    let has_fields = columns.iter().any(|column| matches!(column.source, ColumnSource::Field(_)));
    let no_json = |error| refusal("no_json", "a column requires JSON, but the payload is not valid JSON", error);
    let json = if has_fields { read_json(payload, TREE_BYTES_MAX).map_err(no_json)? } else { Json::Null };
    let topic = plan.map_out(delivery.topic()).0;
    let text = as_text(trim(payload));
    let keeps_bytes =
        columns.iter().any(|column| matches!(column.source, ColumnSource::Binary | ColumnSource::Payload));

    let mut row = SqlRow::with_capacity(columns.len());
    for (column, kind) in columns.iter().zip(kinds.iter().copied()) {
        let no_text =
            || refusal("no_text", "invalid UTF-8 or a null character in the value for a text column", &column.name);
        let converted = |text: &str| text_for_column(text, kind);
        let value = match &column.source {
            ColumnSource::Id => Some(MessageUuid::of(delivery).to_string()),
            ColumnSource::Time if matches!(kind, ColumnKind::Integer | ColumnKind::Fraction) => {
                Some(delivery.time_unix_ms().to_string())
            }
            ColumnSource::Time => Some(format_publish_time(delivery)),
            ColumnSource::Topic => Some(topic.to_string()),
            ColumnSource::Level(index) => topic.split('/').nth(*index).map(converted),
            ColumnSource::Text if keeps_bytes => text.map(converted),
            ColumnSource::Binary if text.is_some_and(|text| text.len() == payload.len()) => None,
            ColumnSource::Payload | ColumnSource::Binary if kind == ColumnKind::Bytes => Some(hexadecimal(payload)),
            ColumnSource::Json if matches!(kind, ColumnKind::Json | ColumnKind::Other) => {
                Some(as_text(&to_strict_json(payload)).ok_or_else(no_text)?.to_owned())
            }
            ColumnSource::Json => read_json::<Json>(payload, TREE_BYTES_MAX).map_err(no_json)?.for_column(kind),
            ColumnSource::Text | ColumnSource::Payload | ColumnSource::Binary => {
                Some(converted(text.ok_or_else(no_text)?))
            }
            ColumnSource::Field(path) => json.find(path).and_then(|field| field.for_column(kind)),
            ColumnSource::ClientId => delivery.publisher().map(str::to_owned),
            ColumnSource::Qos => Some(delivery.sent().qos.to_string()),
            ColumnSource::Retain => Json::Boolean(delivery.sent().retain).for_column(kind),
            ColumnSource::Property(name) => delivery.header(name).map(converted),
        };
        if value.as_ref().is_some_and(|value| value.contains('\0')) {
            return Err(no_text());
        }
        if kind == ColumnKind::Time && value.as_deref().is_some_and(is_ambiguous_date) {
            let summary = "ambiguous date (must start with the year)";
            return Err(refusal("ambiguous_date", summary, &column.name));
        }
        row.push(value);
    }
    Ok(row)
}

fn refusal(reason: &str, summary: &str, detail: impl std::fmt::Display) -> RemoteRejection {
    RemoteRejection {
        kind: RejectionKind::Invalid,
        reason: reason.to_owned(),
        summary: summary.to_owned(),
        detail: detail.to_string(),
    }
}

/// Returns true for a date such as `01.07.2026`, whose meaning would depend on the database's locale.
fn is_ambiguous_date(text: &str) -> bool {
    let mut parts = text.trim_start().splitn(3, ['.', '/', '-']);
    let is_day_or_month = |part: &str| part.len() <= 2 && part.parse::<u8>().is_ok();
    parts.next().is_some_and(is_day_or_month) && parts.next().is_some_and(is_day_or_month)
}

/// Returns the bytes as PostgreSQL text, which cannot contain NUL.
fn as_text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

/// Returns the text for a column, reformatted if the database could not parse it as is.
fn text_for_column(text: &str, kind: ColumnKind) -> String {
    // The database parses 20270104 as a date. A present-day Unix timestamp has 10 digits, plus three for each finer
    // unit.
    let is_epoch = |number: Decimal| matches!(number.whole_digits(), 10 | 13 | 16 | 19);
    let respelled = match kind {
        ColumnKind::Integer | ColumnKind::Boolean => {
            Decimal::parse(text).and_then(|number| Some(number.to_integer()?.to_string()))
        }
        ColumnKind::Time if Decimal::parse(text).is_some_and(is_epoch) => format_epoch(text),
        _ => None,
    };
    respelled.unwrap_or_else(|| text.to_owned())
}

/// Converts a Unix timestamp to a time. The unit is the first of seconds, milliseconds, microseconds or nanoseconds
/// that yields a year before 5138.
fn format_epoch(digits: &str) -> Option<String> {
    let number = Decimal::parse(digits)?;
    let power_to_nanoseconds = match number.whole_digits() {
        // These lengths indicate a date, or a date and time.
        8 | 14 => return None,
        ..=11 => 9,
        12..=14 => 6,
        15..=17 => 3,
        _ => 0,
    };
    Some(Timestamp::from_nanosecond(number.to_scaled_integer(power_to_nanoseconds)?).ok()?.to_string())
}

fn format_publish_time(delivery: &Delivery) -> String {
    Timestamp::from_millisecond(delivery.time_unix_ms().cast_signed()).unwrap_or(Timestamp::MAX).to_string()
}

fn hexadecimal(bytes: &[u8]) -> String {
    let mut text = String::from("\\x");
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// Formats rows in COPY's text format (PostgreSQL manual, "COPY", "File Formats").
pub(super) fn copy_text<'r>(rows: impl Iterator<Item = &'r SqlRow>) -> String {
    let mut out = String::new();
    for row in rows {
        for value in row {
            match value {
                Some(text) => put_escaped(&mut out, text),
                None => out.push_str("\\N"),
            }
            out.push('\t');
        }
        out.pop();
        out.push('\n');
    }
    out
}

/// Formats a row for VALUES. The literals are untyped, so the database parses them the same way as COPY input.
pub(super) fn literals(row: &SqlRow) -> String {
    let literal = |text: &String| {
        let mut escaped = String::new();
        put_escaped(&mut escaped, text);
        format!("E'{}'", escaped.replace('\'', "''"))
    };
    let all = row.iter().map(|value| value.as_ref().map_or_else(|| "NULL".to_owned(), literal));
    format!("({})", Vec::from_iter(all).join(","))
}

fn put_escaped(out: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '\\' => out.push_str("\\\\"),
            '\t' => out.push_str("\\t"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            _ => out.push(character),
        }
    }
}
