//! Definitions of logs. A definition is JSON in the directory and in commands, and TOML in files.

use std::{collections::BTreeMap, time::Duration};

use documented::DocumentedFields;
use primer_core::queue::name;
use primer_mesh::log::wire::Layout;
use serde::{Deserialize, Serialize};

use super::{error::LogError, limits::NAME_BYTES_MAX};
use crate::definition::{Definition, DefinitionError, Durability, GroupDefinition, KeyOf, setting};

/// Path of a record to the replicas. Both are equally safe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Replication {
    /// From each replica to the next.
    #[default]
    Chain,
    /// From the head to all replicas: fewer hops, and more traffic at the head.
    Parallel,
}

/// Policy for publishes to bound topics while the log is out of reach.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WhenBlocked {
    /// The node keeps the publish in its outbox, and appends it later.
    #[default]
    Queue,
    /// The publish is refused.
    Reject,
}

/// Settings of a log. The first limit of the retention that is reached counts.
///
/// Its values are written like those of a [`Definition`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct LogDefinition {
    /// Topic filters. A message that is published to a matching topic is appended.
    pub bind: Vec<String>,
    /// Age at which records are removed, or `never`.
    #[serde(with = "setting::time_or_never")]
    pub max_age: Option<Duration>,
    /// Maximum size of the compressed files, at least 4K.
    #[serde(deserialize_with = "setting::size")]
    pub max_bytes: u64,
    /// Number of records that are kept. By default `unlimited`.
    #[serde(deserialize_with = "setting::optional_count")]
    pub max_messages: Option<u64>,
    /// Number of replicas, 1 to 5, as far as there are nodes.
    pub copies: u32,
    /// Path of a record to the replicas: along the `chain`, or `parallel` from its head.
    pub replication: Replication,
    /// Moment at which a node without a cluster accepts a record: with `batch` once it is on the disk, with
    /// `background` before that.
    pub sync: Durability,
    /// Policy for bound publishes while the log is out of reach: `queue` them at the node, or `reject` them.
    pub when_blocked: WhenBlocked,
    /// Key of records that set none: `nothing`, `topic`, `publisher`, or `property:NAME` for a header.
    pub key: KeyOf,
    /// New groups get the records of each key in order, at one consumer.
    pub by_key: bool,
    /// New groups get each record at most once, and not at least once.
    pub at_most_once: bool,
    /// Number of failed deliveries to one group after which a record goes to the queue `$dead/$log/NAME`; 0 for no
    /// limit.
    pub max_deliveries: u32,
    /// Time for which a consumer may work on a record before another consumer gets it. `auto` is as long as the
    /// consumer exists, and a minute over HTTP.
    #[serde(with = "setting::time_or_auto")]
    pub lease: Option<Duration>,
    /// Number of unacknowledged records at each MQTT consumer. By default `auto`: about a second of its work, or one
    /// record with `explicit_ack`.
    #[serde(deserialize_with = "setting::count_or_auto")]
    pub prefetch: Option<u32>,
    /// MQTT consumers answer `ack`, `nack`, `reject` or `extend` with a publish, and PUBACK only means "received".
    pub explicit_ack: bool,
    /// Other values of `prefetch` and `explicit_ack` for some consumer groups, by name.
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
    /// Sets the age at which records are removed.
    #[must_use]
    pub const fn max_age(mut self, age: Duration) -> Self {
        self.max_age = Some(age);
        self
    }

    /// Checks the definition, and the name of its log.
    ///
    /// # Errors
    /// Names the first field that is invalid.
    pub fn check(&self, name: &str) -> Result<(), DefinitionError> {
        name::check(name).map_err(|why| DefinitionError { field: "name", why: why.to_string() })?;
        let faults = [
            (
                name.starts_with('$') || name.len() > NAME_BYTES_MAX,
                "name",
                "a name has at most 200 bytes, and does not begin with $",
            ),
            (name.split('/').skip(1).any(|level| level == "from"), "name", "`/from` is reserved for subscriptions"),
            (self.max_age.is_some_and(|age| age.as_millis() == 0), "max_age", "records stay at least one millisecond"),
            (self.max_bytes < 4_096, "max_bytes", "a log holds at least 4 KiB"),
            (self.max_messages == Some(0), "max_messages", "a log holds at least one record"),
            (!(1..=5).contains(&self.copies), "copies", "a log has 1 to 5 copies"),
            (self.sync == Durability::Memory, "sync", "a log has `batch` or `background`"),
            (self.bind.iter().any(|filter| filter.split('/').count() > 100), "bind", "a filter has at most 100 levels"),
        ];
        match faults.into_iter().find(|(is_so, ..)| *is_so) {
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
    pub(super) fn of_group(&self, name: &str) -> GroupDefinition {
        GroupDefinition { prefetch: self.prefetch, explicit_ack: Some(self.explicit_ack) }.for_group(&self.groups, name)
    }

    /// Returns the definition in a layout. One that this version cannot read removes no records.
    pub(super) fn of(layout: &Layout) -> Self {
        serde_json::from_str(&layout.definition).unwrap_or_else(|_| Self {
            max_age: None,
            max_bytes: u64::MAX,
            ..Self::default()
        })
    }

    /// Returns a layout without ranges.
    pub(super) fn layout(&self, id: u64, name: &str) -> Result<Layout, LogError> {
        self.check(name)?;
        let definition = serde_json::to_string(self).unwrap_or_default();
        let is_parallel = self.replication == Replication::Parallel;
        Ok(Layout { id, name: name.to_owned(), definition, copies: self.copies, is_parallel, ..Layout::default() })
    }
}
