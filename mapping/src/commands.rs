//! Requests and responses for `$CONTROL/rules/v1`.

use std::collections::BTreeMap;

use primer::frontend::command::Empty;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{COMMANDS, RuleStats};

primer::frontend::command::commands! {
    handler COMMANDS;
    Reads "listRules": ListRules => RuleList;
    Reads "getScript": GetScript => ScriptText;
    Changes "applyScript": ApplyScript => Applied;
    Changes "rollbackScript": RollbackScript => RollbackResult;
    Changes "removeScript": RemoveScript => Empty;
    Reads "dryRun": TryScript => Difference;
    Reads "listFunctions": ListFunctions => FunctionList;
    Reads "listProblems": ListProblems => RuleProblems;
    Changes "reload": Reload => ReloadReport;
    Reads "stats": GetStats => StatusByRule;
    Reads "history": GetHistory => RuleHistory;
    Reads "trace": TraceRules => RuleCalls;
    Reads "getState": GetState => StateEntries;
    Changes "resetState": ResetState => StateCleared;
}

primer::frontend::command::requests! {
    /// Lists the rules of the cluster, or of one `node`.
    ListRules { node: Option<String> }
    /// Returns the source of a script. `version` defaults to the active version.
    GetScript { name: String, version: Option<u32> }
    /// Activates `text` as the next version of a script. With `check`, only validates it.
    ApplyScript { name: String, text: String, check: Option<bool> }
    /// Rolls a script back to an earlier `version`, by default the previous one.
    RollbackScript { name: String, version: Option<u32> }
    /// Removes a script and its rules.
    RemoveScript { name: String }
    /// Lists the functions that scripts can call.
    ListFunctions {}
    /// Lists the rule problems on this node that raise alarms.
    ListProblems {}
    /// Reloads the rules directory.
    Reload {}
    /// Returns statistics for all rules or one `rule`, across the cluster or on one `node`.
    GetStats { rule: Option<String>, node: Option<String> }
    /// Returns the most recent messages that a rule received. `last` defaults to 100.
    GetHistory { rule: String, last: Option<usize> }
    /// Traces the next `calls` (default 10), waiting up to `seconds` (default 30). `topic` is a topic filter.
    TraceRules { rule: Option<String>, topic: Option<String>, calls: Option<usize>, seconds: Option<u64> }
    /// Returns the state of a rule on all nodes that run it, or on one `node`.
    GetState { rule: String, node: Option<String> }
    /// Clears the state of a rule on all nodes that run it, or on one `node`.
    ResetState { rule: String, node: Option<String> }
}

/// Compares an edited script with the active version by running both on recent messages.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TryScript {
    /// Script name. In the REST API, it is part of the path.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub name: String,
    /// Source of the edited script.
    pub text: String,
    /// Number of recent messages to test per rule. Defaults to 500.
    pub last: Option<usize>,
    /// Sample messages for rules that have not received any, in the format of `primer rule test --stdin`.
    pub messages: Option<Vec<Value>>,
    /// A single message to test instead of the recent ones. Its calls are returned even if the results are the same.
    pub message: Option<Value>,
}

/// Functions available to scripts, in addition to Rhai's built-ins.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FunctionList {
    /// Functions, in the same order as in the reference.
    pub functions: Vec<ScriptFunction>,
}

/// Function that scripts can call.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScriptFunction {
    /// Title of its section in the reference.
    pub section: String,
    /// Signature, including parameter names.
    pub signature: String,
    /// Description in Markdown.
    pub description: String,
}

/// Rules on the selected nodes. The other fields describe the responding node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RuleList {
    /// Active rules.
    pub rules: Vec<RuleRow>,
    /// Scripts.
    pub scripts: Vec<Script>,
    /// Names of the lookup tables.
    pub tables: Vec<String>,
    /// Errors in lookup table files.
    pub table_errors: Vec<String>,
    /// Warnings about the active scripts.
    pub warnings: Vec<String>,
    /// Rules directory.
    pub directory: Option<String>,
    /// Nodes that did not respond and are not included.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// Active rule.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleRow {
    /// Rule ID.
    pub id: String,
    /// Topic filter, queue or log that the rule reads from.
    pub source: String,
    /// For a `silence` rule, how long a topic must be silent, in milliseconds.
    pub silence_ms: Option<u64>,
    /// `ingress` or `queued`.
    pub stage: String,
    /// Name of the script.
    pub script: String,
    /// Line in the script.
    pub line: usize,
    /// Queue that a `queued` rule consumes from.
    pub queue: Option<String>,
    /// What happens to a message when the call fails.
    pub on_error: String,
    /// CPU time limit per call, in milliseconds.
    pub timeout_ms: u64,
    /// Output topics and queues that appear as literals in the script.
    pub targets: Vec<String>,
    /// Backlog and counters.
    #[serde(flatten)]
    pub status: RuleStatus,
}

/// Backlog and counters of a rule.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleStatus {
    /// Number of messages waiting to be processed by a `queued` rule.
    pub waiting: Option<u64>,
    /// True if the rule is suspended on any node because it repeatedly exceeded a limit.
    pub is_resting: bool,
    /// Counters.
    pub stats: RuleStats,
    /// Most recent error on one of the nodes. Hidden from viewers because it may contain payload data.
    pub last_failure: Option<String>,
    /// Fields that the rule reads but that have not appeared in any payload since it was loaded. Empty for viewers.
    #[serde(default)]
    pub missing_fields: Vec<crate::fields::MissingField>,
}

/// Rule statistics.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StatusByRule {
    /// Statistics by rule ID.
    pub rules: BTreeMap<String, RuleStatus>,
    /// Nodes that did not respond and are not included.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// Script with its versions.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Script {
    /// Name.
    pub name: String,
    /// Number of the active version.
    pub active: Option<u32>,
    /// Versions, oldest first.
    pub versions: Vec<ScriptVersion>,
    /// Error from the most recent attempt to load the script.
    pub error: Option<String>,
    /// File that defines the script, and its node if that is another one. Commands cannot change such a script.
    pub file: Option<String>,
}

/// Version of a script.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScriptVersion {
    /// Version number.
    pub version: u32,
    /// `file` or `applied`.
    pub from: String,
    /// Size of the source in bytes.
    pub bytes: usize,
    /// Creation time, in milliseconds since the Unix epoch.
    pub time: u64,
}

/// Source of a script version.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScriptText {
    /// Name of the script.
    pub name: String,
    /// Number of the version.
    pub version: u32,
    /// Source code.
    pub text: String,
}

/// Script that was activated or checked.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Applied {
    /// New version number. Absent if the script was only checked.
    pub version: Option<u32>,
    /// IDs of the script's rules.
    pub rules: Vec<String>,
    /// Warnings about the script.
    pub warnings: Vec<String>,
}

/// Result of a rollback.
#[derive(Debug, Serialize, Deserialize)]
pub struct RollbackResult {
    /// Version number.
    pub version: u32,
}

/// Rule problems that raise alarms.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RuleProblems {
    /// IDs of suspended rules.
    pub suspended: Vec<String>,
    /// Rules whose recent calls all failed.
    pub failing: Vec<FailingRule>,
    /// Description of each field name that is probably misspelled.
    pub misspelled_fields: Vec<String>,
    /// Queued rules in which one sender delayed another within the past minute.
    pub delayed: Vec<DelayedRule>,
    /// IDs of `silence` rules that cannot check some of their topics, because a node is unreachable.
    pub paused_silence: Vec<String>,
}

/// Queued rule that spent so long on one sender's messages that another sender's message waited a second or more.
#[derive(Debug, Serialize, Deserialize)]
pub struct DelayedRule {
    /// Rule ID.
    pub rule: String,
    /// User whose messages caused the delay, unless they were anonymous.
    pub user: Option<String>,
    /// Client whose messages caused the delay, unless they came from many clients.
    pub client: Option<String>,
    /// How long the most recently delayed message waited, in milliseconds.
    pub delay_ms: u64,
}

/// Rule whose last three or more calls failed, the latest within the past minute.
#[derive(Debug, Serialize, Deserialize)]
pub struct FailingRule {
    /// Rule ID.
    pub rule: String,
    /// Number of consecutive failed calls.
    pub failed: u64,
    /// Most recent error. May contain payload data.
    pub error: String,
}

/// Result of reloading the rules directory.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReloadReport {
    /// Scripts that are now active.
    pub loaded: Vec<String>,
    /// Scripts whose files were deleted.
    pub removed: Vec<String>,
    /// Files that failed to load.
    pub failed: Vec<FailedFile>,
}

/// File that failed to load.
#[derive(Debug, Serialize, Deserialize)]
pub struct FailedFile {
    /// Name.
    pub name: String,
    /// Error.
    pub error: String,
}

/// Recent messages received by a rule.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleHistory {
    /// Messages in the format of `primer rule test --stdin`, oldest first.
    pub messages: Vec<Value>,
}

/// Traced calls.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleCalls {
    /// Calls, in order for each node.
    pub calls: Vec<RuleCall>,
    /// Nodes that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Details of one rule call.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleCall {
    /// Rule ID.
    pub rule: String,
    /// Input message.
    pub message: Value,
    /// Verdict or failure.
    pub verdict: String,
    /// Message after the call, if the rule modified it.
    pub changed: Option<Value>,
    /// Messages produced by the call.
    pub outputs: Vec<RuleOutput>,
    /// State keys that changed.
    pub state: Vec<String>,
    /// Variables at the end of the call.
    pub variables: Option<BTreeMap<String, String>>,
    /// Lines written by `print`.
    pub prints: Option<Vec<String>>,
    /// Number of operations.
    pub operations: u64,
    /// Duration in microseconds.
    pub micros: u64,
}

/// Message produced by a rule call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleOutput {
    /// Topic, or `$queue/NAME`.
    pub to: String,
    /// Delivery delay in milliseconds.
    pub delay_ms: Option<u64>,
    /// Message.
    pub message: Value,
}

/// State of a rule.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StateEntries {
    /// Values by key.
    pub entries: BTreeMap<String, Value>,
    /// Cluster node that `entries` came from.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Entries from other nodes, by node name, if the rule has separate state on each node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_nodes: BTreeMap<String, BTreeMap<String, Value>>,
    /// Nodes that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// Number of entries omitted because of the response size limit.
    #[serde(rename = "left_out")]
    pub skipped: usize,
    /// Total size of the state in bytes.
    pub bytes: usize,
}

/// State that was cleared.
#[derive(Debug, Serialize, Deserialize)]
pub struct StateCleared {
    /// Number of entries.
    pub entries: usize,
    /// Nodes that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Result of a dry run.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Difference {
    /// Rules defined in either version.
    pub rules: Vec<RuleDifference>,
    /// False if the run hit its 5-second time limit.
    pub is_complete: bool,
}

/// Result of a dry run for one rule.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleDifference {
    /// Rule ID.
    pub id: String,
    /// Number of messages tested.
    pub messages: usize,
    /// Number of messages with different results.
    pub differing: usize,
    /// Outcomes, largest change first.
    pub outcomes: Vec<Outcome>,
    /// The first few messages with different results.
    pub cases: Vec<DifferingCase>,
}

/// Number of times that a verdict or an output destination occurred in each version.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Outcome {
    /// Label, such as `Result "ok"` or `Output to alarms`.
    pub name: String,
    /// Count with the active version.
    pub before: u64,
    /// Count with the edited version.
    pub after: u64,
}

/// Message for which the two versions give different results.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DifferingCase {
    /// Message.
    pub message: Value,
    /// Calls made with the active version.
    pub before: Vec<RuleCall>,
    /// Calls made with the edited version.
    pub after: Vec<RuleCall>,
}
