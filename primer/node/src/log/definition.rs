//! Log definitions. A definition is JSON in the directory and in commands, and TOML in files.

use std::{collections::BTreeMap, time::Duration};

use documented::DocumentedFields;
use primer_core::queue::name;
use primer_mesh::log::wire::LogLayout;
use serde::{Deserialize, Serialize};

use super::{error::LogError, limits::NAME_BYTES_MAX};
use crate::definition::{Definition, DefinitionError, Durability, GroupDefinition, KeyOf, setting};

/// How records are sent to a log's replicas. Both modes give the same durability.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Replication {
    /// Each replica forwards records to the next one.
    #[default]
    Chain,
    /// The head sends records to all replicas directly. This takes fewer hops but more bandwidth at the head.
    Parallel,
}

/// What happens to messages published to bound topics while the log is unavailable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WhenBlocked {
    /// The node holds the message in its outbox and appends it later.
    #[default]
    Queue,
    /// The message is rejected.
    Reject,
}

/// The configuration of a log. Records are removed as soon as any retention limit is reached.
///
/// Values use the same syntax as in a [`Definition`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct LogDefinition {
    /// Topic filters to bind to the log. Messages published to a matching topic are appended to the log.
    pub bind: Vec<String>,
    /// How long records are kept before they expire, or `never`.
    #[serde(with = "setting::time_or_never")]
    pub max_age: Option<Duration>,
    /// Maximum total size of the log's compressed files. Must be at least 4K.
    #[serde(deserialize_with = "setting::size")]
    pub max_bytes: u64,
    /// Maximum number of records to keep. Defaults to `unlimited`.
    #[serde(deserialize_with = "setting::optional_count")]
    pub max_messages: Option<u64>,
    /// Number of replicas, from 1 to 5. Limited by the number of nodes.
    pub copies: u32,
    /// How records are replicated: from one replica to the next (`chain`), or from the head to all others (`parallel`).
    pub replication: Replication,
    /// When a standalone node acknowledges a record: `batch` waits until it is on disk, `background` does not wait.
    pub sync: Durability,
    /// What to do with messages on bound topics while the log is unavailable: `queue` them locally, or `reject` them.
    pub when_blocked: WhenBlocked,
    /// Default ordering key: `nothing`, `topic`, `publisher`, or `property:NAME` to use a header.
    pub key: KeyOf,
    /// Deliver records with the same key in order and to one consumer at a time.
    pub by_key: bool,
    /// Use at-most-once instead of at-least-once delivery. Cannot be changed for an existing group.
    pub at_most_once: bool,
    /// Maximum delivery attempts per group before a record moves to the queue `$dead/$log/NAME`. 0 means unlimited.
    pub max_deliveries: u32,
    /// How long a consumer may hold a record before it is redelivered. `auto` means until the consumer closes, or one
    /// minute over HTTP.
    #[serde(with = "setting::time_or_auto")]
    pub lease: Option<Duration>,
    /// Maximum number of unacknowledged records per MQTT consumer. Defaults to `auto`: about one second's worth of
    /// records, or one record with `explicit_ack`.
    #[serde(deserialize_with = "setting::count_or_auto")]
    pub prefetch: Option<u32>,
    /// Require MQTT consumers to publish `ack`, `nack`, `reject` or `extend`. PUBACK then only confirms receipt.
    pub explicit_ack: bool,
    /// Per-group overrides of `prefetch`, `explicit_ack`, `at_most_once` and `by_key`, keyed by group name.
    pub groups: BTreeMap<String, GroupDefinition>,
}

impl Default for LogDefinition {
    fn default() -> Self {
        Self {
            max_age: Some(Duration::from_secs(7 * 24 * 3600)),
            max_bytes: 1 << 30,
            max_messages: None,
            copies: 2,
            replication: Replication::Chain,
            sync: Durability::Batch,
            bind: Vec::new(),
            when_blocked: WhenBlocked::Queue,
            key: KeyOf::Nothing,
            by_key: false,
            at_most_once: false,
            max_deliveries: 20,
            lease: None,
            prefetch: None,
            explicit_ack: false,
            groups: BTreeMap::new(),
        }
    }
}

impl LogDefinition {
    /// Sets the age after which records are removed.
    #[must_use]
    pub const fn max_age(mut self, age: Duration) -> Self {
        self.max_age = Some(age);
        self
    }

    /// Validates the definition and the log name.
    ///
    /// # Errors
    /// Returns an error for the first invalid field.
    pub fn check(&self, name: &str) -> Result<(), DefinitionError> {
        name::check(name).map_err(|why| DefinitionError { field: "name", why: why.to_string() })?;
        let faults = [
            (
                name.starts_with('$') || name.len() > NAME_BYTES_MAX,
                "name",
                "must be at most 200 bytes long and must not start with '$'",
            ),
            (
                name.split('/').skip(1).any(|level| level == "from"),
                "name",
                "must not contain the reserved level `/from`",
            ),
            (self.max_age.is_some_and(|age| age.as_millis() == 0), "max_age", "must be at least 1ms"),
            (self.max_bytes < 4_096, "max_bytes", "must be at least 4 KiB"),
            (self.max_messages == Some(0), "max_messages", "must be at least 1"),
            (!(1..=5).contains(&self.copies), "copies", "must be between 1 and 5"),
            (self.sync == Durability::Memory, "sync", "must be `batch` or `background` for a log"),
            (
                self.bind.iter().any(|filter| filter.split('/').count() > 100),
                "bind",
                "filters must have at most 100 levels",
            ),
        ];
        match faults.into_iter().find(|(is_violated, ..)| *is_violated) {
            Some((_, field, why)) => Err(DefinitionError { field, why: why.to_owned() }),
            None => Definition {
                bind: self.bind.clone(),
                lease: self.lease,
                prefetch: self.prefetch,
                groups: self.groups.clone(),
                ..Definition::default()
            }
            .check(),
        }
    }

    /// Returns the settings for the consumers of a group.
    pub(super) fn group_settings(&self, name: &str) -> GroupDefinition {
        // A rule's single consumer copies records to the rule's queue in order and in batches.
        let by_key = self.by_key && !name.starts_with(name::RULE_GROUP_PREFIX);
        GroupDefinition {
            prefetch: self.prefetch,
            explicit_ack: Some(self.explicit_ack),
            at_most_once: Some(self.at_most_once),
            by_key: Some(by_key),
        }
        .for_group(&self.groups, name)
    }

    /// Returns the definition in a layout. One that this version cannot read removes no records.
    pub(super) fn of(layout: &LogLayout) -> Self {
        serde_json::from_str(&layout.definition).unwrap_or_else(|_| Self {
            max_age: None,
            max_bytes: u64::MAX,
            ..Self::default()
        })
    }

    /// Returns a layout without ranges.
    pub(super) fn layout(&self, id: u64, name: &str) -> Result<LogLayout, LogError> {
        self.check(name)?;
        let definition = serde_json::to_string(self).unwrap_or_default();
        let is_parallel = self.replication == Replication::Parallel;
        Ok(LogLayout {
            id,
            name: name.to_owned(),
            definition,
            copies: self.copies,
            is_parallel,
            ..LogLayout::default()
        })
    }
}
