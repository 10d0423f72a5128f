//! Request types for log commands.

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
    Changes "removeGroup": RemoveLogGroup => LogInfo;
    Changes "forceClose": ForceClose => LogInfo;
}

/// A position in a log: the request form of [`Start`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected \"earliest\", \"latest\", an offset, a timestamp or an age")]
pub enum LogPosition {
    /// Offset of a record.
    Offset(u64),
    /// `earliest`, `latest`, an offset, an RFC 3339 timestamp, or an age such as `1h`.
    Text(String),
}

impl LogPosition {
    pub(super) fn start(&self, field: &str) -> Result<Start, primer_diagnostic::Diagnostic> {
        match self {
            Self::Offset(offset) => Ok(Start::Offset(*offset)),
            Self::Text(text) => text.parse().map_err(|why| format!("invalid `{field}` value {text:?}: {why}").into()),
        }
    }
}

/// Lists logs, sorted by name.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListLogs {
    /// Pagination cursor: the `next` value from the previous page.
    pub after: Option<String>,
}

/// Returns a log's definition and statistics.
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
    /// Log settings, as described in the "Logs" guide.
    pub definition: Option<DefinitionChanges>,
}

/// Changes the definition of a log.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpdateLog {
    /// Name of the log.
    pub name: String,
    /// Settings to change.
    #[serde(default)]
    pub definition: DefinitionChanges,
}

/// Deletes a log and all of its records.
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
    /// Base64-encoded payloads.
    pub payloads: Vec<String>,
    /// Topic of the records. Defaults to `$log/NAME`.
    pub topic: Option<String>,
    /// Producer name, used with `sequence` for deduplication.
    pub producer: Option<String>,
    /// Sequence number of the first record in this request.
    pub sequence: Option<u64>,
    /// Arbitrary string that must change whenever the producer restarts its sequence numbers.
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
    /// Start of the range. Defaults to the earliest record.
    pub from: Option<LogPosition>,
    /// End of the range. Defaults to the end of the log.
    pub to: Option<LogPosition>,
    /// `since_unix_ms` of the previous page, which keeps a time range in effect when `from` is an offset.
    pub since_unix_ms: Option<u64>,
    /// `until_unix_ms` of the previous page, which keeps a time range in effect when `to` is an offset.
    pub until_unix_ms: Option<u64>,
    /// Maximum number of records, from 1 to 1,000. Defaults to 20.
    pub max: Option<usize>,
    /// Truncate payloads to this many bytes.
    pub payload_max: Option<usize>,
    /// Wait for new records. Ignored if `to` is set.
    #[serde(default)]
    pub wait: bool,
    /// Return the last page of the range instead of the first.
    #[serde(default)]
    pub last: bool,
    /// Also return records that are still in the outbox, after the end of the log. Must be `earliest`, `latest`, or the
    /// `provisional` value from the previous page.
    pub provisional: Option<String>,
}

/// Returns a page with the latest record of each topic, sorted by topic.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadLastRecords {
    /// Name of the log.
    pub name: String,
    /// Topic filter.
    pub topic: Option<String>,
    /// Pagination cursor: the `after` value from the previous page.
    pub after: Option<String>,
    /// Maximum number of records, from 1 to 1,000. Defaults to 20.
    pub max: Option<usize>,
    /// Truncate payloads to this many bytes.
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
    /// The group's topic filter, if any.
    pub topic: Option<String>,
    /// Position of the next record to deliver to the group.
    pub to: LogPosition,
    /// From now on, deliver records with the same key in order.
    #[serde(default)]
    pub by_key: bool,
    /// From now on, use at-most-once delivery.
    #[serde(default)]
    pub at_most_once: bool,
}

/// Removes a consumer group and its position.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveLogGroup {
    /// Name of the log.
    pub name: String,
    /// Name of the group.
    pub group: String,
    /// The group's topic filter, if any.
    pub topic: Option<String>,
}

/// Forces a log to resume after all of its replicas have been permanently lost.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForceClose {
    /// Name of the log.
    pub name: String,
    /// Confirms that records stored only on the missing replicas will be lost. Must be true.
    #[serde(default)]
    pub accept_loss: bool,
}
