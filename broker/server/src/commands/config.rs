//! The `$CONTROL/config/v1` command. It is implemented by the application that loaded the configuration.

use serde::{Deserialize, Serialize};

primer::frontend::command::commands! {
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
    /// Changes that were applied.
    pub applied: Vec<KeyChange>,
    /// Errors for the parts of the configuration that could not be applied.
    pub failed: Vec<String>,
    /// Changes since startup that require a restart.
    pub needs_restart: Vec<KeyChange>,
    /// Warnings about the configuration and about changes that take effect later.
    pub warnings: Vec<String>,
}

/// Change to a setting or section.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KeyChange {
    /// Full name of the setting, such as `mqtt.max_qos`.
    pub key: String,
    /// Old and new values, with secrets redacted.
    pub change: String,
}
