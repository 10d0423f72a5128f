//! Parser for table files.

use std::{collections::HashMap, fs::File, io::Read, path::Path};

use primer_payload::JsonError;
use rhai::{Dynamic, Map};

use super::{FILE_BYTES_MAX, LookupError, LookupFormat, LookupTable, ROWS_MAX};
use crate::values::{self, Number, ValueError};

/// Reads a file. The size is checked during the read, because the file may have grown since the scan.
pub(super) fn file(file: &Path) -> Result<Vec<u8>, LookupError> {
    let mut text = Vec::new();
    let bytes = File::open(file)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut text)? as u64;
    if bytes > FILE_BYTES_MAX { Err(LookupError::Bytes(bytes)) } else { Ok(text) }
}

/// Parses a table in the given format.
pub(super) fn table(format: LookupFormat, text: &[u8]) -> Result<LookupTable, LookupError> {
    match format {
        LookupFormat::Csv => csv(text),
        LookupFormat::Json => json(text),
        #[cfg(feature = "protobuf")]
        LookupFormat::Descriptors => super::protobuf::table(text),
        #[cfg(not(feature = "protobuf"))]
        LookupFormat::Descriptors => Err(LookupError::Descriptors(super::script::NO_PROTOBUF.to_owned())),
    }
}

fn csv(text: &[u8]) -> Result<LookupTable, LookupError> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let mut reader = csv::ReaderBuilder::new().trim(csv::Trim::All).from_reader(text);
    let columns: Vec<String> = reader.headers().map_err(unreadable)?.iter().map(str::to_owned).collect();
    let Some(key_column) = columns.first() else {
        return Err(LookupError::Malformed { line: 1, what: "missing header row".to_owned() });
    };
    let mut rows: HashMap<String, Dynamic> = HashMap::new();
    for record in reader.records() {
        let record = record.map_err(unreadable)?;
        let line = record.position().map_or(0, csv::Position::line);
        let key = record.get(0).unwrap_or_default();
        let cells = columns.iter().zip(record.iter()).skip(1);
        let mut row: Map = cells.map(|(column, cell)| (column.into(), parse_cell(cell))).collect();
        row.insert(key_column.into(), key.into());
        if rows.insert(key.to_owned(), row.into()).is_some() {
            return Err(LookupError::Malformed { line, what: format!("duplicate key {key:?}") });
        }
        if rows.len() > ROWS_MAX {
            return Err(LookupError::Rows);
        }
    }
    Ok(LookupTable::from_rows(rows, columns))
}

/// Parses a CSV cell according to the rules in the `lookup` module's documentation.
fn parse_cell(cell: &str) -> Dynamic {
    match cell {
        "" => Dynamic::UNIT,
        "true" => Dynamic::TRUE,
        "false" => Dynamic::FALSE,
        _ if is_number(cell) => Number::read(cell),
        _ => cell.into(),
    }
}

fn is_number(cell: &str) -> bool {
    let unsigned = cell.strip_prefix('-').unwrap_or(cell);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    cell.len() <= 64 && digits(whole) && digits(fraction) && (whole == "0" || !whole.starts_with('0'))
}

fn json(text: &[u8]) -> Result<LookupTable, LookupError> {
    // The file size already limits the number of elements.
    let value = values::from_json_within(text, usize::MAX).map_err(|error| match error {
        ValueError::Json(JsonError { line, column, what }) => {
            LookupError::Malformed { line: line as u64, what: format!("column {column}: {what}") }
        }
        other => LookupError::Malformed { line: 1, what: other.to_string() },
    })?;
    let rows = if value.is_map() {
        let map: Map = value.try_cast().unwrap_or_default();
        map.into_iter().map(|(key, value)| (key.into(), value)).collect()
    } else {
        keyed(value.into_array().map_err(|found| LookupError::Malformed {
            line: 1,
            what: format!("expected an object or an array of objects, got {found}"),
        })?)?
    };
    if rows.len() > ROWS_MAX { Err(LookupError::Rows) } else { Ok(LookupTable::from_rows(rows, Vec::new())) }
}

fn keyed(elements: Vec<Dynamic>) -> Result<HashMap<String, Dynamic>, LookupError> {
    let mut rows = HashMap::with_capacity(elements.len());
    for (place, row) in elements.into_iter().enumerate() {
        let key = row
            .as_map_ref()
            .ok()
            .and_then(|map| ["key", "id", "name"].iter().find_map(|member| map.get(*member)).and_then(key_of));
        let wrong = |what: String| LookupError::Malformed { line: 1, what };
        let key = key.ok_or_else(|| {
            wrong(format!("element {place} must have a `key`, `id` or `name` field that is a string or integer"))
        })?;
        if rows.contains_key(&key) {
            return Err(wrong(format!("duplicate key {key:?} in element {place}")));
        }
        rows.insert(key, row);
    }
    Ok(rows)
}

/// Converts a value to a key, or returns `None` if it is neither a string nor an integer.
pub(super) fn key_of(value: &Dynamic) -> Option<String> {
    if let Ok(text) = value.as_immutable_string_ref() {
        return Some(text.to_string());
    }
    if let Some(number) = value.read_lock::<Number>() {
        return Some(number.to_string());
    }
    values::as_int(value).map(|int| int.to_string())
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn unreadable(error: csv::Error) -> LookupError {
    let line = error.position().map_or(1, csv::Position::line);
    LookupError::Malformed { line, what: error.to_string() }
}
