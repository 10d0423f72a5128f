//! The interface through which files change a site's stored definitions (docs/design/operation.md#definitions).

use std::{collections::BTreeMap, fmt, pin::Pin};

use primer_core::queue::{Overflow, name};
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::CommandError;
use crate::definition::{Definition, setting::DefinitionSettings};

/// The kind of a definition. Definitions are applied and exported in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DefinitionKind {
    /// Whether logins or ACL rules are enforced. The names are `login` and `acl`.
    Requirement,
    /// A password and permissions.
    User,
    /// The permissions of a group.
    Group,
    /// The permissions of `everybody`, or of `anonymous` clients.
    Acl,
    /// A registered device.
    Device,
    /// A queue, or a pattern of queue names.
    Queue,
    /// A log.
    Log,
    /// A bridge.
    Bridge,
    /// A rule script.
    Rule,
}

impl DefinitionKind {
    /// All kinds, in order.
    pub const ALL: [Self; 9] = [
        Self::Requirement,
        Self::User,
        Self::Group,
        Self::Acl,
        Self::Device,
        Self::Queue,
        Self::Log,
        Self::Bridge,
        Self::Rule,
    ];

    /// Returns the name of the TOML table that holds definitions of this kind.
    #[must_use]
    pub const fn table(self) -> &'static str {
        match self {
            Self::Requirement => "require",
            Self::User => "users",
            Self::Group => "groups",
            Self::Acl => "acl",
            Self::Device => "devices",
            Self::Queue => "queues",
            Self::Log => "logs",
            Self::Bridge => "bridges",
            Self::Rule => "rules",
        }
    }

    /// Returns the key of the definition with this name.
    #[must_use]
    pub fn key(self, name: &str) -> DefinitionKey {
        DefinitionKey { kind: self, name: name.to_owned() }
    }
}

/// Identifies a definition. Displays as its TOML key, such as `queues."jobs/#"`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DefinitionKey {
    /// The definition's kind.
    pub kind: DefinitionKind,
    /// The name, which is unique within the kind.
    pub name: String,
}

impl fmt::Display for DefinitionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, name } = self;
        let is_bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
        // A JSON string is also a valid TOML string.
        if is_bare { write!(f, "{}.{name}", kind.table()) } else { write!(f, "{}.{}", kind.table(), json!(name)) }
    }
}

/// Definitions in canonical form: two values are equal if and only if they mean the same thing.
pub type Definitions = BTreeMap<DefinitionKey, Value>;

/// New canonical values. `None` removes a definition.
pub type CatalogChanges = BTreeMap<DefinitionKey, Option<Value>>;

/// Who supplied a definition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefinitionAuthor {
    /// The node's configuration, which may refer to any file on this machine.
    Configuration,
    /// A client that sent a command.
    Client,
}

/// A queue that a change redefines, either directly or through its pattern or bridge.
#[derive(Debug)]
pub struct RedefinedQueue {
    /// The definition that changes.
    pub key: DefinitionKey,
    /// The queue's name.
    pub name: String,
    /// The queue's new definition.
    pub definition: Definition,
}

impl RedefinedQueue {
    /// Returns true if the new limits could drop part of a backlog of this size, once the next message arrives.
    #[must_use]
    pub fn would_trim(&self, messages: u64, bytes: u64) -> bool {
        let new = &self.definition;
        let is_over_limit = messages > new.max_messages as u64 || bytes > new.max_bytes;
        // Even a queue without bindings can get copies of published messages, from a rule.
        is_over_limit && new.overflow_policy(true, self.name.starts_with(name::DEAD)) == Overflow::DropOldest
    }
}

/// The stored definitions for one component, such as the bridges.
///
/// A caller resolves and checks all changes in all catalogs before storing any of them. Only the methods that return a
/// future wait for the disk or another node, so a broker can apply its configuration before accepting its first client.
pub trait Catalog: Send + Sync {
    /// Returns the kinds of definitions in this catalog.
    fn kinds(&self) -> &'static [DefinitionKind];

    /// Returns all stored definitions.
    fn list(&self) -> Definitions;

    /// Validates a definition from a file, and returns its canonical form. May block, for example to hash a password.
    ///
    /// # Errors
    /// Returns an error if the definition is invalid, or if it cannot replace the `stored` one.
    fn resolve(
        &self,
        key: &DefinitionKey,
        wanted: &Value,
        stored: Option<&Value>,
        author: DefinitionAuthor,
    ) -> Result<Value, Diagnostic>;

    /// Validates the changes as a whole, without side effects.
    ///
    /// # Errors
    /// Returns an error if the changes conflict with each other or exceed a limit.
    fn check(&self, _changes: &CatalogChanges) -> Result<(), Diagnostic> {
        Ok(())
    }

    /// Returns the queues that the changes would redefine, so that the caller can ask before a backlog is trimmed.
    ///
    /// # Errors
    /// Returns an error if a change is not in canonical form.
    fn redefined_queues(&self, _changes: &CatalogChanges) -> Result<Vec<RedefinedQueue>, Diagnostic> {
        Ok(Vec::new())
    }

    /// Stores the changes and puts them into effect. Never discards messages: a queue or log whose definition is
    /// removed only loses its bindings, and a device only its credentials and groups.
    ///
    /// # Errors
    /// Returns an error if a change cannot be stored. Earlier changes remain in effect.
    fn store(&self, changes: &CatalogChanges) -> Result<(), Diagnostic>;

    /// Returns a definition with its plaintext secrets masked.
    fn redact(&self, value: &Value) -> Value {
        value.clone()
    }

    /// Runs any checks that need other nodes. Startup skips them, and [`flush`](Self::flush) then reports the failure.
    fn check_cluster<'c>(&'c self, _changes: &'c CatalogChanges) -> CatalogFuture<'c> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Waits for any part of the stored changes that [`Node::sync`](crate::Node::sync) does not cover.
    fn flush<'c>(&'c self, _changes: &'c CatalogChanges) -> CatalogFuture<'c> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Future returned by a [`Catalog`].
pub type CatalogFuture<'c> = Pin<Box<dyn Future<Output = Result<(), CommandError>> + Send + 'c>>;

/// Returns the settings that differ from their defaults.
#[must_use]
pub fn non_default_settings<D: DefinitionSettings>(definition: &D) -> Value {
    let defaults = json!(D::default());
    let Value::Object(all) = json!(definition) else { return Value::Null };
    Map::from_iter(all.into_iter().filter(|(name, value)| *value != defaults[name])).into()
}

/// Parses the value of a definition.
///
/// # Errors
/// Returns an error that names the invalid field.
pub fn parse_definition<T: serde::de::DeserializeOwned>(value: &Value) -> Result<T, Diagnostic> {
    let fields = value.as_object().ok_or("must be a table")?;
    Ok(super::read_request(fields.clone())?)
}
