//! Response types for log commands. Most commands respond with a [`LogInfo`].

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_core::properties::{MessageProperty, PropertyIter};
use serde::{Deserialize, Serialize};

use crate::{
    clock::unix_ms_of,
    log::{info::LogInfo, record::Record},
};

/// Page of logs.
#[derive(Debug, Serialize, Deserialize)]
pub struct LogList {
    /// Logs, sorted by name.
    pub logs: Vec<LogInfo>,
    /// Value to pass as `after` to get the next page, if there is one.
    pub next: Option<String>,
}

/// Log that was deleted.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeletedLog {
    /// Name of the log.
    pub name: String,
    /// Number of records deleted.
    pub messages: u64,
}

/// Records that were appended.
#[derive(Debug, Serialize, Deserialize)]
pub struct AppendedRecords {
    /// Name of the log.
    pub name: String,
    /// Offset of each record; `None` for a duplicate.
    pub offsets: Vec<Option<u64>>,
}

/// A page of records.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogRecords {
    /// Name of the log.
    pub name: String,
    /// Records, in log order.
    pub records: Vec<LogRecord>,
    /// Offset of the next page. Paging ends when this reaches `end`. With a filter, earlier pages may be empty.
    pub next: u64,
    /// Offset of the end of the range.
    pub end: u64,
    /// Start of the time range, if any, in Unix milliseconds. Include it in the request for the next page.
    pub since_unix_ms: Option<u64>,
    /// Exclusive end of the time range, if any, in Unix milliseconds. Include it in the request for the next page.
    pub until_unix_ms: Option<u64>,
    /// Number of records skipped because they are no longer available.
    pub skipped: Option<u64>,
    /// Number of records omitted because the caller is not authorized to read them.
    pub hidden: u64,
    /// Whether any records are waiting in the outbox.
    pub has_provisional: bool,
    /// Outbox cursor for the next page, if the request set `provisional`.
    pub provisional: Option<String>,
}

/// A page with the latest record of each topic.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LastRecords {
    /// Name of the log.
    pub name: String,
    /// Records, sorted by topic.
    pub records: Vec<LogRecord>,
    /// Value to pass as `after` to get the next page.
    pub after: Option<String>,
    /// Whether this is the last page. The first query on a large log may return several empty pages.
    pub is_complete: bool,
    /// Number of records omitted because the caller is not authorized to read them.
    pub hidden: u64,
}

/// A log record.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogRecord {
    /// Offset in the log, or null while the record is in the outbox.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub offset: Option<u64>,
    /// When the record was appended, in Unix milliseconds.
    pub time_unix_ms: u64,
    /// Topic that the message was published to.
    pub topic: String,
    /// Client ID of the publisher.
    pub publisher: Option<String>,
    /// User properties, as name-value pairs.
    pub headers: Vec<[String; 2]>,
    /// Size of the full payload in bytes.
    pub bytes: u64,
    /// Base64-encoded payload, possibly truncated.
    pub payload: String,
    /// The payload as a string, if it is UTF-8 text.
    pub text: Option<String>,
}

impl LogRecord {
    pub(super) fn of(record: &Record, payload_max: usize) -> Self {
        let part = record.payload().get(..payload_max).unwrap_or(record.payload());
        let header = |property| match property {
            MessageProperty::User(name, value) => Some([String::from(name), String::from(value)]),
            _ => None,
        };
        Self {
            offset: (!record.is_provisional()).then_some(record.offset),
            time_unix_ms: unix_ms_of(record.time),
            topic: record.topic().to_owned(),
            publisher: record.origin().publisher.map(String::from),
            headers: PropertyIter::of(record.message().properties()).filter_map(header).collect(),
            bytes: record.payload().len() as u64,
            payload: STANDARD.encode(part),
            text: std::str::from_utf8(part).ok().filter(|text| !text.contains('\0')).map(str::to_owned),
        }
    }
}
