//! Exports log records as CSV (RFC 4180), with a column for each JSON payload field. The caller makes two passes over
//! the records: one to collect the columns, and one to write the rows.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD};
use indexmap::IndexSet;
use serde_json::{Map, Value};

/// Maximum number of columns for payload fields.
const CSV_COLUMNS_MAX: usize = 1_000;

/// Maximum length of a column name.
const NAME_BYTES_MAX: usize = 1_024;

/// Fixed columns that precede the payload fields.
const FIRST: [&str; 3] = ["offset", "time", "topic"];

/// The last column, for payloads that the other columns cannot fully represent.
const PAYLOAD: &str = "payload";

/// Approximate magnitude at which an integer no longer fits in an `i64`.
const WHOLE_NUMBER_MAX: f64 = 9.2e18;

/// The columns of a CSV export.
///
/// ```
/// let mut csv = primer_dump::CsvExport::default();
/// let payloads: [&[u8]; 2] = [br#"{"celsius": 21.5, "pump": {"state": "on, fast"}}"#, b"=1+1"];
/// payloads.iter().for_each(|payload| csv.add_columns(payload));
/// assert_eq!(csv.header(), b"offset,time,topic,celsius,pump.state,payload\n");
/// assert_eq!(csv.row(Some(0), 0, "a", payloads[0]), b"0,1970-01-01T00:00:00.000Z,a,21.5,\"on, fast\",\n");
/// assert_eq!(csv.row(Some(1), 0, "b", payloads[1]), b"1,1970-01-01T00:00:00.000Z,b,,,'=1+1\n");
/// ```
#[derive(Debug, Default)]
pub struct CsvExport {
    /// Field paths, such as `pump.state`, in order of first appearance.
    fields: IndexSet<String>,
}

impl CsvExport {
    /// If the payload is a JSON object, adds a column for each new field, up to 1,000 columns.
    pub fn add_columns(&mut self, payload: &[u8]) {
        for (path, _) in fields(payload).unwrap_or_default() {
            if self.fields.len() < CSV_COLUMNS_MAX {
                self.fields.insert(path);
            }
        }
    }

    /// Returns the header line. A field whose name clashes with a fixed column is prefixed with `payload.`.
    #[must_use]
    pub fn header(&self) -> Vec<u8> {
        let name = |path: &String| match FIRST.contains(&path.as_str()) || path == PAYLOAD {
            true => format!("{PAYLOAD}.{path}"),
            false => path.clone(),
        };
        let names = FIRST.map(String::from).into_iter().chain(self.fields.iter().map(name));
        line(names.chain([PAYLOAD.to_owned()]))
    }

    /// Returns the row for a record. The last column holds the whole payload if it is not a JSON object or has a field
    /// with no column.
    #[must_use]
    pub fn row(&self, offset: Option<u64>, unix_ms: u64, topic: &str, payload: &[u8]) -> Vec<u8> {
        let fields = fields(payload);
        let mut is_complete = fields.is_some();
        let mut cells = vec![String::new(); self.fields.len()];
        for (path, text) in fields.unwrap_or_default() {
            // In `{"a.b": 1, "a": {"b": 2}}`, two fields map to the same cell.
            match self.fields.get_index_of(&path).and_then(|index| cells.get_mut(index)) {
                Some(cell) if cell.is_empty() => *cell = text,
                _ => is_complete = false,
            }
        }
        let rest = match std::str::from_utf8(payload) {
            _ if is_complete => String::new(),
            Ok(text) if !text.contains('\0') => text.to_owned(),
            _ => format!("base64:{}", BASE64_STANDARD.encode(payload)),
        };
        let time = i64::try_from(unix_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let offset = offset.map(|offset| offset.to_string()).unwrap_or_default(); // a provisional record has none
        let first = [offset, time.map(|time| format!("{time:.3}")).unwrap_or_default(), topic.to_owned()];
        line(first.into_iter().chain(cells).chain([rest]))
    }
}

/// Returns the path and value of each field in a JSON object, or `None` for any other payload.
fn fields(payload: &[u8]) -> Option<Vec<(String, String)>> {
    let mut all = Vec::new();
    flatten("", serde_json::from_slice(payload).ok()?, &mut all)?;
    Some(all)
}

/// Appends an object's fields to `all`. The parser has already limited the depth. Returns `None` if a path is so long
/// that its copies could use a lot of memory, or if a number has lost precision.
fn flatten(prefix: &str, object: Map<String, Value>, all: &mut Vec<(String, String)>) -> Option<()> {
    for (name, value) in object {
        let path = Some(format!("{prefix}{name}")).filter(|path| path.len() <= NAME_BYTES_MAX)?;
        match value {
            Value::Object(inner) if !inner.is_empty() => flatten(&format!("{path}."), inner, all)?,
            Value::String(text) => all.push((path, text)),
            // The parser has rounded this number, which is probably an ID.
            Value::Number(number) if number.is_f64() && number.as_f64()?.abs() >= WHOLE_NUMBER_MAX => return None,
            Value::Null => all.push((path, String::new())),
            other => all.push((path, other.to_string())),
        }
    }
    Some(())
}

fn line(cells: impl Iterator<Item = String>) -> Vec<u8> {
    let mut writer = csv::WriterBuilder::new().buffer_capacity(256).from_writer(Vec::new());
    for cell in cells {
        let _ = writer.write_field(&*escape_formula(&cell));
    }
    let _ = writer.write_record(None::<&[u8]>);
    writer.into_inner().unwrap_or_default()
}

/// Stops a spreadsheet from evaluating device-supplied text as a formula (OWASP, "CSV injection").
fn escape_formula(cell: &str) -> Cow<'_, str> {
    let is_formula = cell.starts_with(['=', '+', '-', '@', '\t', '\r']) && cell.parse::<f64>().is_err();
    if is_formula { format!("'{cell}").into() } else { cell.into() }
}
