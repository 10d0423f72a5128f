//! Requests and responses for `$CONTROL/logging/v1`. They are served by the application that owns the logger.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

primer::frontend::command::commands! {
    handler "logging";
    Reads "getLevel": GetLevel => LogLevels;
    Changes "setLevel": SetLevel => LogLevels;
}

primer::frontend::command::requests! {
    /// Returns the log level of all nodes, or of one `node`.
    GetLevel { node: Option<String> }
    /// Sets the log `level` for some `seconds` at all nodes, or at one `node`.
    SetLevel { level: String, seconds: Option<u64>, node: Option<String> }
}

/// Current or requested log level.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LogLevel {
    /// Level, or a filter such as `primer_broker=debug`.
    pub level: String,
    /// Seconds until the configured level is restored. Defaults to 600; the maximum is one day.
    pub seconds: Option<u64>,
}

/// Log levels of the nodes.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogLevels {
    /// Log level of the specified node, or of the node that received the request.
    pub level: String,
    /// Seconds until that node restores its configured level.
    pub seconds: Option<u64>,
    /// Levels of the other nodes, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_nodes: BTreeMap<String, LogLevel>,
    /// Nodes that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}
