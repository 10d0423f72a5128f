//! Requests and answers of `$CONTROL/logging/v1`. The program that owns the log serves them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

primer::commands! {
    handler "logging";
    Reads "getLevel": GetLevel => LogLevel;
    Changes "setLevel": LogLevel => LogLevel;
}

primer::requests! {
    /// Returns the log level.
    GetLevel {}
}

/// Log level, present or wanted.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogLevel {
    /// Level, or a filter such as `primer_broker=debug`.
    pub level: String,
    /// Time until the configured level returns: 600 by default, a day at most.
    pub seconds: Option<u64>,
}
