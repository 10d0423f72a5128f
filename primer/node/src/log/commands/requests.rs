//! Requests of the commands on logs.

use primer_core::address::Start;
use serde::{Deserialize, Serialize};

use super::answers::{AppendedRecords, DeletedLog, LastRecords, LogList, LogRecords};
use crate::{commands::DefinitionChanges, log::info::LogInfo};

/// Name of the handler. Every node has it.
pub(crate) const HANDLER: &str = "log";

crate::commands! {
    handler HANDLER;
    Reads "listLogs": ListLogs => LogList;
    Reads "getLog": GetLog => LogInfo;
    Changes "createLog": CreateLog => LogInfo;
    Changes "updateLog": UpdateLog => LogInfo;
    Changes "deleteLog": DeleteLog => DeletedLog;
    Reads "append": AppendRecords => AppendedRecords;
    Reads "read": ReadRecords => LogRecords;
    Reads "readLast": ReadLastRecords => LastRecords;
    Changes "trim": TrimLog => LogInfo;
    Changes "resetGroup": ResetGroup => LogInfo;
    Changes "removeGroup": RemoveGroup => LogInfo;
    Changes "forceClose": ForceClose => LogInfo;
}

/// Position in a log: a [`Start`] as a request spells it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected \"earliest\", \"latest\", an offset, a time or an age")]
pub enum LogPosition {
    /// Offset of a record.
    Offset(u64),
    /// `earliest`, `latest`, an offset, a time as in RFC 3339, or an age such as `1h`.
    Text(String),
}

impl LogPosition {
    pub(super) fn start(&self, field: &str) -> Result<Start, String> {
        match self {
            Self::Offset(offset) => Ok(Start::Offset(*offset)),
            Self::Text(text) => text.parse().map_err(|why| format!("`{field}` is {text:?}: {why}")),
        }
    }
}

/// Lists the logs by name.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListLogs {
    /// `next` of the page before.
    pub after: Option<String>,
}

/// Returns a log.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetLog {
    /// Name of the log.
    pub name: String,
}

/// Creates a log.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateLog {
    /// Name of the log.
    pub name: String,
    /// Fields as in the guide "Logs".
    pub definition: Option<DefinitionChanges>,
}

/// Changes the definition of a log.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpdateLog {
    /// Name of the log.
    pub name: String,
    /// Fields that change.
    #[serde(default)]
    pub definition: DefinitionChanges,
}

/// Deletes a log with all records.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteLog {
    /// Name of the log.
    pub name: String,
}

/// Appends records.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AppendRecords {
    /// Name of the log.
    pub name: String,
    /// Payloads in base64.
    pub payloads: Vec<String>,
    /// Topic that readers see: `$log/NAME` by default.
    pub topic: Option<String>,
    /// Name under which repeated records are stored once.
    pub producer: Option<String>,
    /// Number of the producer's first record.
    pub sequence: Option<u64>,
    /// Any text that is new whenever the producer counts from the start again.
    pub epoch: Option<String>,
}

/// Returns a page of records.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadRecords {
    /// Name of the log.
    pub name: String,
    /// Topic filter.
    pub topic: Option<String>,
    /// First record: the earliest by default.
    pub from: Option<LogPosition>,
    /// End of the range: the end of the log by default.
    pub to: Option<LogPosition>,
    /// `since_unix_ms` of the previous page, which keeps a time range in effect when `from` is an offset.
    pub since_unix_ms: Option<u64>,
    /// `until_unix_ms` of the previous page, which keeps a time range in effect when `to` is an offset.
    pub until_unix_ms: Option<u64>,
    /// Number of records, 1 to 1,000: 20 by default.
    pub max: Option<usize>,
    /// Bytes at which payloads are cut.
    pub payload_max: Option<usize>,
    /// True to wait for new records, unless `to` ends the range.
    #[serde(default)]
    pub wait: bool,
    /// True for the last page of the range.
    #[serde(default)]
    pub last: bool,
    /// `earliest`, `latest`, or `provisional` of the page before: the records of the outbox follow the end of the log.
    pub provisional: Option<String>,
}

/// Returns a page of the last records of topics, in the order of the topics.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadLastRecords {
    /// Name of the log.
    pub name: String,
    /// Topic filter.
    pub topic: Option<String>,
    /// `after` of the page before.
    pub after: Option<String>,
    /// Number of records, 1 to 1,000: 20 by default.
    pub max: Option<usize>,
    /// Bytes at which payloads are cut.
    pub payload_max: Option<usize>,
}

/// Removes the oldest records.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrimLog {
    /// Name of the log.
    pub name: String,
    /// First record to keep.
    pub before: LogPosition,
}

/// Moves the position of a group, or creates the group.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResetGroup {
    /// Name of the log.
    pub name: String,
    /// Name of the group.
    pub group: String,
    /// Topic filter of the group, if it has one.
    pub topic: Option<String>,
    /// Next record of the group.
    pub to: LogPosition,
    /// True if the group gets the records of each key one after another from now on.
    #[serde(default)]
    pub by_key: bool,
    /// True if the group gets each record at most once from now on.
    #[serde(default)]
    pub at_most_once: bool,
}

/// Removes a group with its position.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveGroup {
    /// Name of the log.
    pub name: String,
    /// Name of the group.
    pub group: String,
    /// Topic filter of the group, if it has one.
    pub topic: Option<String>,
}

/// Continues a log whose replicas are all gone for good.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForceClose {
    /// Name of the log.
    pub name: String,
    /// Consent to the loss of the records that only the missing replicas have. Must be true.
    #[serde(default)]
    pub accept_loss: bool,
}
