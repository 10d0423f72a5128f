//! The `$CONTROL/site/v1` commands, which export, compare and apply a site's definitions.

use std::collections::BTreeMap;

use primer::frontend::definitions::DefinitionKey;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) const TOPIC: &str = "$CONTROL/site/v1";

primer::frontend::command::commands! {
    handler "site";
    Reads "getVariables": GetVariables => BTreeMap<String, String>;
    // Audited, because the response contains password hashes.
    Changes "export": Export => ExportedDefinitions;
    Reads "diff": DiffDefinitions => DefinitionDiff;
    Changes "apply": ApplyDefinitions => DefinitionDiff;
}

primer::frontend::command::requests! {
    /// Returns the built-in variables that a site file can use, as this node defines them.
    GetVariables {}
    /// Returns all definitions. Plaintext secrets are masked, and returned separately if `secrets` is true.
    Export { secrets: bool }
}

/// A definition in a site file. Has no `Debug`, because the value may contain secrets.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteDefinition {
    /// Kind and name.
    pub key: DefinitionKey,
    /// Settings, with all variables expanded.
    pub value: Value,
    /// File and line, for error messages.
    pub origin: String,
}

/// Makes the stored definitions match a file. If any definition is invalid, nothing changes.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplyDefinitions {
    /// Name of the file, for the audit log.
    pub file: String,
    /// Definitions in the file.
    pub definitions: Vec<SiteDefinition>,
    /// Whether to delete definitions that are in neither this file nor a node's own files.
    pub prune: bool,
    /// Definitions whose deletion or new limits may discard data. Any other such change fails the command.
    pub discard: Vec<DefinitionKey>,
}

/// Returns the changes that [`ApplyDefinitions`] would make.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub struct DiffDefinitions(pub ApplyDefinitions);

/// All definitions of a site.
#[derive(Serialize, Deserialize)]
pub struct ExportedDefinitions {
    /// Definitions, sorted by kind and name.
    pub definitions: Vec<ExportedDefinition>,
}

/// A stored definition.
#[derive(Serialize, Deserialize)]
pub struct ExportedDefinition {
    /// Kind and name.
    pub key: DefinitionKey,
    /// Settings that differ from their defaults, with plaintext secrets masked.
    pub value: Value,
    /// The masked values, by JSON pointer (RFC 6901). They are null unless secrets were requested.
    pub secrets: BTreeMap<String, Option<String>>,
}

/// Differences between a file and the stored definitions.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DefinitionDiff {
    /// Changes, sorted by kind and name.
    pub changes: Vec<DefinitionChange>,
    /// Stored definitions that are not in the file, and that `prune` would delete.
    pub unlisted: Vec<DefinitionKey>,
    /// Problems that do not prevent the comparison.
    pub warnings: Vec<String>,
    /// Nodes that did not confirm the changes. They apply them when they reconnect.
    pub missing: Vec<String>,
}

/// Change to one definition.
#[derive(Debug, Serialize, Deserialize)]
pub struct DefinitionChange {
    /// Kind and name.
    pub key: DefinitionKey,
    /// What happens to the definition.
    pub action: ChangeAction,
    /// Settings that change. Empty for a deletion.
    pub fields: Vec<FieldChange>,
    /// Data that the change discards, if any.
    pub discards: Option<String>,
}

/// What happens to a definition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeAction {
    /// The definition is new.
    Create,
    /// Some settings change.
    Update,
    /// The definition is deleted.
    Delete,
}

/// Change to one setting. Secrets are masked.
#[derive(Debug, Serialize, Deserialize)]
pub struct FieldChange {
    /// Name of the setting.
    pub name: String,
    /// Old value, or null for the default.
    pub before: Value,
    /// New value, or null for the default.
    pub after: Value,
}
