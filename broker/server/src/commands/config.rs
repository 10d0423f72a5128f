//! The command of `$CONTROL/config/v1`. The program that has read the configuration carries the command out.

use serde::{Deserialize, Serialize};

primer::internal::commands! {
    handler "config";
    Changes "reload": Reload => Reloaded;
}

/// Makes this node read its configuration again, like SIGHUP. An invalid configuration changes nothing, and is an
/// error.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reload {}

/// Outcome of a reload.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Reloaded {
    /// Changes that are in effect now.
    pub applied: Vec<KeyChange>,
    /// Errors, each with the part that stays as it was.
    pub failed: Vec<String>,
    /// Changes since the start that only a restart applies.
    pub needs_restart: Vec<KeyChange>,
    /// Remarks on the configuration, and on changes that take effect later.
    pub warnings: Vec<String>,
}

/// Change of one key, or of one table.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KeyChange {
    /// Full name, such as `mqtt.max_qos`.
    pub key: String,
    /// Old and new value, without secrets.
    pub change: String,
}
