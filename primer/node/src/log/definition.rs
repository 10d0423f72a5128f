//! Definitions of logs. A definition is JSON in the directory and in commands, and TOML in files.

use std::{collections::BTreeMap, time::Duration};

use primer_core::queue::name;
use primer_mesh::log::wire::Layout;
use serde::{Deserialize, Serialize};

use super::{error::LogError, limits::NAME_BYTES_MAX};
use crate::definition::{Definition, DefinitionError, GroupDefinition, Keeping, KeyOf, optional_millis};

/// Path of a record to the replicas. Both are equally safe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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
pub enum WhenBlocked {
    /// The node keeps the publish in its outbox, and appends it later.
    #[default]
    Queue,
    /// The publish is refused.
    Reject,
}

/// Settings of a log. The first limit of the retention that is reached counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogDefinition {
    /// Age at which records are removed. Default: 7 days.
    #[serde(rename = "age_max_ms", with = "optional_millis")]
    pub age_max: Option<Duration>,
    /// Maximum length of the compressed files in bytes, at least 4,096. Default: 1 GiB.
    pub bytes_max: u64,
    /// Number of records that are kept. Default: no limit.
    pub messages_max: Option<u64>,
    /// Number of replicas, 1 to 5, as far as there are nodes. Default: 2.
    pub copies: u32,
    /// Path of a record to the replicas.
    pub replication: Replication,
    /// [`Keeping::Never`] acknowledges before the disk has a record, at a node without a cluster.
    pub sync: Keeping,
    /// Filters of the topics whose publishes are appended.
    pub bind: Vec<String>,
    /// Policy for such publishes while the log is out of reach.
    pub when_blocked: WhenBlocked,
    /// Key of records that have none of their own.
    pub key: KeyOf,
    /// True if new groups get the records of each key one after another.
    pub by_key: bool,
    /// True if new groups get each record at most once.
    pub at_most_once: bool,
    /// Number of failed deliveries to one group after which a record goes to the queue `$dead/$log/NAME`; 0 for no
    /// limit. Default: 20.
    pub deliveries_max: u32,
    /// Time for which a consumer may work on a record before another consumer gets it. Default: as long as the
    /// consumer exists.
    #[serde(rename = "lease_ms", with = "optional_millis")]
    pub lease: Option<Duration>,
    /// See [`Definition::prefetch`].
    pub prefetch: Option<u32>,
    /// See [`Definition::explicit_ack`].
    pub explicit_ack: bool,
    /// Other values of `prefetch` and `explicit_ack` for some groups, by name. Default: none.
    pub groups: BTreeMap<String, GroupDefinition>,
}

impl Default for LogDefinition {
    fn default() -> Self {
        Self {
            age_max: Some(Duration::from_secs(7 * 24 * 3600)),
            bytes_max: 1 << 30,
            messages_max: None,
            copies: 2,
            replication: Replication::Chain,
            sync: Keeping::Group,
            bind: Vec::new(),
            when_blocked: WhenBlocked::Queue,
            key: KeyOf::Nothing,
            by_key: false,
            at_most_once: false,
            deliveries_max: 20,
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
    pub const fn age_max(mut self, age: Duration) -> Self {
        self.age_max = Some(age);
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
            (
                self.age_max.is_some_and(|age| age.as_millis() == 0),
                "age_max_ms",
                "records stay at least one millisecond",
            ),
            (self.bytes_max < 4_096, "bytes_max", "a log holds at least 4 KiB"),
            (self.messages_max == Some(0), "messages_max", "a log holds at least one record"),
            (!(1..=5).contains(&self.copies), "copies", "a log has 1 to 5 copies"),
            (self.sync == Keeping::Memory, "sync", "a log has `group` or `never`"),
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
            age_max: None,
            bytes_max: u64::MAX,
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
