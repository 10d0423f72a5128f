//! Answers of the commands on logs. Most commands answer with a [`LogInfo`].

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_core::properties::{Properties, Property};
use serde::{Deserialize, Serialize};

use crate::{
    clock::unix_ms_of,
    log::{info::LogInfo, record::Record},
};

/// Page of logs.
#[derive(Debug, Serialize, Deserialize)]
pub struct LogList {
    /// Logs in the order of their names.
    pub logs: Vec<LogInfo>,
    /// `after` of the next page, if there is one.
    pub next: Option<String>,
}

/// Log that was deleted.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeletedLog {
    /// Name of the log.
    pub name: String,
    /// Number of records that the log had.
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

/// Page of records.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogRecords {
    /// Name of the log.
    pub name: String,
    /// Records in the order of the log.
    pub records: Vec<LogRecord>,
    /// Offset for the next page. There is none once it has reached `end`. With a filter, earlier pages can be empty.
    pub next: u64,
    /// Offset of the end of the range.
    pub end: u64,
    /// Start of the time range in milliseconds since 1970, if there is one. Pass it on with the next page.
    pub since_unix_ms: Option<u64>,
    /// Exclusive end of the time range in milliseconds since 1970, if there is one. Pass it on with the next page.
    pub until_unix_ms: Option<u64>,
    /// Number of records in a gap that the page has crossed.
    pub skipped: Option<u64>,
    /// Number of records that the caller may not read.
    pub hidden: u64,
    /// True if records wait in the outbox.
    pub has_provisional: bool,
    /// Place among these records for the next page, if the request has one.
    pub provisional: Option<String>,
}

/// Page of the last records of topics.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LastRecords {
    /// Name of the log.
    pub name: String,
    /// Records in the order of their topics.
    pub records: Vec<LogRecord>,
    /// Topic behind which the next page begins.
    pub after: Option<String>,
    /// True if there is no next page. The first search in a large log gives empty pages for a while.
    pub is_complete: bool,
    /// Number of records that the caller may not read.
    pub hidden: u64,
}

/// Record of a log.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogRecord {
    /// Offset; null while the record waits in the outbox.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub offset: Option<u64>,
    /// Time of the append.
    pub time_unix_ms: u64,
    /// Topic.
    pub topic: String,
    /// Client identifier of the publisher.
    pub publisher: Option<String>,
    /// User properties, each with its name and its value.
    pub headers: Vec<[String; 2]>,
    /// Length of the whole payload.
    pub bytes: u64,
    /// Beginning of the payload, in base64.
    pub payload: String,
    /// The same bytes, if they are text in UTF-8.
    pub text: Option<String>,
}

impl LogRecord {
    pub(super) fn of(record: &Record, payload_max: usize) -> Self {
        let part = record.payload().get(..payload_max).unwrap_or(record.payload());
        let header = |property| match property {
            Property::User(name, value) => Some([String::from(name), String::from(value)]),
            _ => None,
        };
        Self {
            offset: (!record.is_provisional()).then_some(record.offset),
            time_unix_ms: unix_ms_of(record.time),
            topic: record.topic().to_owned(),
            publisher: record.origin().publisher.map(String::from),
            headers: Properties::of(record.message().properties()).filter_map(header).collect(),
            bytes: record.payload().len() as u64,
            payload: STANDARD.encode(part),
            text: std::str::from_utf8(part).ok().filter(|text| !text.contains('\0')).map(str::to_owned),
        }
    }
}
