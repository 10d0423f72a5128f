//! Requests and answers of `$CONTROL/rules/v1`.

use std::collections::BTreeMap;

use primer::internal::frontend::Empty;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{COMMANDS, RuleStats};

primer::internal::commands! {
    handler COMMANDS;
    Reads "listRules": ListRules => RuleList;
    Reads "getScript": GetScript => ScriptText;
    Changes "applyScript": ApplyScript => Applied;
    Changes "rollbackScript": RollbackScript => RolledBack;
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

primer::internal::requests! {
    /// Lists the rules of the cluster, or of one `node`.
    ListRules { node: Option<String> }
    /// Returns the text of a script: the active `version` by default.
    GetScript { name: String, version: Option<u32> }
    /// Activates a text as the next version of a script. With `check`, only checks the text.
    ApplyScript { name: String, text: String, check: Option<bool> }
    /// Activates an older `version` of a script: the previous one by default.
    RollbackScript { name: String, version: Option<u32> }
    /// Removes a script and its rules.
    RemoveScript { name: String }
    /// Lists the functions that scripts can call.
    ListFunctions {}
    /// Lists the problems of rules at this node that raise an alarm.
    ListProblems {}
    /// Reads the directory now.
    Reload {}
    /// Returns the figures of all rules or of one `rule`, in the cluster or at one `node`.
    GetStats { rule: Option<String>, node: Option<String> }
    /// Returns the `last` messages of a rule at this node, 100 by default.
    GetHistory { rule: String, last: Option<usize> }
    /// Waits up to `seconds` (30) for the next `calls` (10) at this node. `topic` is a filter.
    TraceRules { rule: Option<String>, topic: Option<String>, calls: Option<usize>, seconds: Option<u64> }
    /// Returns the state of a rule at the nodes that run the rule, or at one `node`.
    GetState { rule: String, node: Option<String> }
    /// Clears the state of a rule at the nodes that run the rule, or at one `node`.
    ResetState { rule: String, node: Option<String> }
}

/// Compares a text with the active version of a script, on the last messages.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TryScript {
    /// Name of the script. REST has it in the path.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub name: String,
    /// New text.
    pub text: String,
    /// Messages of each rule: 500 by default.
    pub last: Option<usize>,
    /// Messages for rules that have seen none, in the format of `primer rule test --stdin`.
    pub messages: Option<Vec<Value>>,
    /// One message in that format, to try in place of the last ones. Its calls are shown also if they do not differ.
    pub message: Option<Value>,
}

/// Functions that scripts can call, beside those of Rhai.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FunctionList {
    /// Functions in the order of the reference.
    pub functions: Vec<ScriptFunction>,
}

/// Function that scripts can call.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScriptFunction {
    /// Title of its section in the reference.
    pub section: String,
    /// Call with the names of the parameters.
    pub signature: String,
    /// Description in Markdown.
    pub description: String,
}

/// Rules of the wanted nodes. All other lists are those of the node that is asked.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RuleList {
    /// Active rules.
    pub rules: Vec<RuleRow>,
    /// Scripts.
    pub scripts: Vec<Script>,
    /// Names of the lookup tables.
    pub tables: Vec<String>,
    /// Errors in the files of lookup tables.
    pub table_errors: Vec<String>,
    /// Warnings about the active scripts.
    pub warnings: Vec<String>,
    /// Directory of scripts.
    pub directory: Option<String>,
    /// Nodes that have not answered, and so do not count.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// Active rule.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleRow {
    /// Identifier.
    pub id: String,
    /// Topic filter, queue or log from which the messages come.
    pub source: String,
    /// Silence for which the rule waits.
    pub silence_ms: Option<u64>,
    /// `ingress` or `queued`.
    pub stage: String,
    /// Name of the script.
    pub script: String,
    /// Line in the script.
    pub line: usize,
    /// Queue that a rule of stage `queued` consumes.
    pub queue: Option<String>,
    /// Fate of a message whose call fails.
    pub on_error: String,
    /// Limit of the processor time of a call.
    pub timeout_ms: u64,
    /// Topics and queues that the text of the rule names.
    pub targets: Vec<String>,
    /// Backlog and counters.
    #[serde(flatten)]
    pub status: RuleStatus,
}

/// Backlog and counters of a rule.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleStatus {
    /// Number of messages that wait for a rule of stage `queued`.
    pub waiting: Option<u64>,
    /// True if the rule rests at a node, because too many calls have reached a limit.
    pub is_resting: bool,
    /// Counters.
    pub stats: RuleStats,
    /// Last failure at one of the nodes. Missing for viewers, because a failure can quote a payload.
    pub last_failure: Option<String>,
    /// Fields that the rule reads, and that no payload has had since the script was loaded. Empty for viewers.
    #[serde(default)]
    pub missing_fields: Vec<crate::fields::MissingField>,
}

/// Figures of rules.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StatusByRule {
    /// Figures by identifier.
    pub rules: BTreeMap<String, RuleStatus>,
    /// Nodes that have not answered, and so do not count.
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
    /// Error in the last text.
    pub error: Option<String>,
}

/// Version of a script.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScriptVersion {
    /// Number.
    pub version: u32,
    /// `file` or `applied`.
    pub from: String,
    /// Size of the text.
    pub bytes: usize,
    /// Milliseconds since 1970.
    pub time: u64,
}

/// Text of a version.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScriptText {
    /// Name of the script.
    pub name: String,
    /// Number of the version.
    pub version: u32,
    /// Text.
    pub text: String,
}

/// Script that was activated or checked.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Applied {
    /// Number of the new version; missing after a check.
    pub version: Option<u32>,
    /// Identifiers of the rules.
    pub rules: Vec<String>,
    /// Warnings about the script.
    pub warnings: Vec<String>,
}

/// Version that is active again.
#[derive(Debug, Serialize, Deserialize)]
pub struct RolledBack {
    /// Number.
    pub version: u32,
}

/// Problems of rules that raise an alarm.
#[derive(Debug, Serialize, Deserialize)]
pub struct RuleProblems {
    /// Identifiers of the rules that rest.
    pub resting: Vec<String>,
    /// Description of each field name that is probably misspelled.
    pub misspelled_fields: Vec<String>,
}

/// Result of reading the directory.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReloadReport {
    /// Scripts that are now active.
    pub loaded: Vec<String>,
    /// Scripts whose files are gone.
    pub removed: Vec<String>,
    /// Files that were not loaded.
    pub failed: Vec<FailedFile>,
}

/// File that was not loaded.
#[derive(Debug, Serialize, Deserialize)]
pub struct FailedFile {
    /// Name.
    pub name: String,
    /// Error.
    pub error: String,
}

/// Last messages of a rule.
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
    /// Calls. Those of one node are in their order.
    pub calls: Vec<RuleCall>,
    /// Nodes that do not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Call of a rule, step by step.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleCall {
    /// Identifier of the rule.
    pub rule: String,
    /// Given message.
    pub message: Value,
    /// Verdict or failure.
    pub verdict: String,
    /// Message after the call, if the rule has changed it.
    pub changed: Option<Value>,
    /// Messages that the rule has made.
    pub outputs: Vec<RuleOutput>,
    /// Changed keys of the state.
    pub state: Vec<String>,
    /// Variables at the end of the call.
    pub variables: Option<BTreeMap<String, String>>,
    /// Lines of `print`.
    pub prints: Option<Vec<String>>,
    /// Number of operations.
    pub operations: u64,
    /// Duration in microseconds.
    pub micros: u64,
}

/// Message that a call has made.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleOutput {
    /// Topic, or `$queue/NAME`.
    pub to: String,
    /// Delay.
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
    /// Node of a cluster that has `entries`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Entries of the other nodes by name, for a rule with a separate state at each node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_nodes: BTreeMap<String, BTreeMap<String, Value>>,
    /// Nodes that have not answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// Number of entries that do not fit into the answer.
    pub left_out: usize,
    /// Size of the whole state.
    pub bytes: usize,
}

/// State that was cleared.
#[derive(Debug, Serialize, Deserialize)]
pub struct StateCleared {
    /// Number of entries.
    pub entries: usize,
    /// Nodes that have not answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Result of a dry run.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Difference {
    /// Rules of both texts.
    pub rules: Vec<RuleDifference>,
    /// False if the run has stopped after 5 seconds.
    pub is_complete: bool,
}

/// Result of a dry run for one rule.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RuleDifference {
    /// Identifier of the rule.
    pub id: String,
    /// Number of messages that were tried.
    pub messages: usize,
    /// Number of messages with other effects.
    pub differing: usize,
    /// Outcomes, largest change first.
    pub outcomes: Vec<Outcome>,
    /// First differing messages.
    pub cases: Vec<DifferingCase>,
}

/// Verdict or target of calls.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Outcome {
    /// Rest of a sentence about messages, such as `go to alarms`.
    pub name: String,
    /// Count with the active text.
    pub before: u64,
    /// Count with the new text.
    pub after: u64,
}

/// Message on which the two texts differ.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DifferingCase {
    /// Message.
    pub message: Value,
    /// Calls of the active text.
    pub before: Vec<RuleCall>,
    /// Calls of the new text.
    pub after: Vec<RuleCall>,
}
