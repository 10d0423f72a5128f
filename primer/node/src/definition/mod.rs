//! Queue definitions: limits, leases, expiry, and the policy for messages that no consumer accepts. A definition is
//! JSON in the store and on the command line, and TOML in files. Missing fields take their default values.

pub(crate) mod change;
pub(crate) mod setting;

use std::{collections::BTreeMap, time::Duration};

use documented::DocumentedFields;
use primer_core::{
    address::{DEVICE, SHADOW, SYS, is_bindable},
    limits::{GROUPS_MAX, PRIORITY_MAX},
    queue::{GroupOptions, Mode, Order, Overflow, QueueTerms, name},
    topic,
};
use serde::{Deserialize, Serialize};

use crate::{
    clock::millis,
    cluster::{CopySync, Redundancy, UnderReplicated},
};

/// High watermark of the delayed messages. Each has its due time in memory.
const DELAYED_MAX: usize = 1_000_000;

/// How many nodes in a cluster hold a queue. Written as a number or `"all"` in JSON and TOML.
///
/// ```
/// use primer::{Copies, Definition};
/// let definition: Definition = serde_json::from_str(r#"{"copies": "all"}"#).unwrap();
/// assert_eq!(definition.copies, Some(Copies::All));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", expecting = "a number of nodes, or \"all\"")]
#[non_exhaustive]
pub enum Copies {
    /// Every node holds the queue, so both sides of a network partition have all its messages. Acknowledgments wait for
    /// the cluster's default number of copies.
    All,
    /// This many nodes, at least 1. A message is acknowledged once that many nodes have it.
    #[serde(untagged)]
    Nodes(usize),
}

/// What happens to new messages when a queue reaches its high watermark.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::{Definition, Full, error::{PushError, Refused}};
/// let definition = Definition { max_messages: 1, overflow: Full::Reject, ..Definition::default() };
/// let queue = node.create_queue("small", definition)?;
/// queue.push("a").await?;
/// assert!(matches!(queue.push("b").await, Err(PushError::Refused { why: Refused::QueueFull, .. })));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Full {
    /// Behaves like `Reject` for messages pushed directly to the queue, and like `DropOldest` for messages copied from
    /// a topic by a binding or rule, whose publishers are unaware of the queue.
    #[default]
    Auto,
    /// Rejects new messages and returns an error to the publisher.
    Reject,
    /// Drops the oldest messages, lowest priority first, until the queue is at 90% of the watermark. Drops are counted.
    DropOldest,
    /// Like `DropOldest`, but moves the messages to the dead-letter queue.
    DeadLetter,
}

/// When a queue confirms a push, on a node that has a data directory.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::{Definition, Durability};
/// let transient = Definition { sync: Durability::Memory, ..Definition::default() };
/// let queue = node.create_queue("positions", transient)?;
/// assert!(!queue.info().is_durable);
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Durability {
    /// Immediately. The message is kept in memory only and is lost when the process exits.
    Memory,
    /// Immediately. The message is written to disk with the next commit.
    Background,
    /// After the group commit that contains the message has been synced to disk.
    #[default]
    Batch,
}

/// Where the ordering key comes from for messages that do not set one.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::{Definition, KeyOf, Message};
/// let by_unit = Definition { key: KeyOf::Property("unit".to_owned()), ..Definition::default() };
/// let queue = node.create_queue("orders", by_unit)?;
/// queue.push(Message::new("stop").header("unit", "pump-7")).await?;
/// let order = queue.consume(1)?.next().await.expect("node is running");
/// assert_eq!(order.key(), Some(&b"pump-7"[..]));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub enum KeyOf {
    /// Messages have no key by default.
    #[default]
    Nothing,
    /// The message's topic.
    Topic,
    /// The publisher's client ID, or the name of a [`Publisher`](crate::Publisher).
    Publisher,
    /// The value of the header (MQTT user property) with this name.
    Property(String),
}

impl TryFrom<String> for KeyOf {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match (&*text, text.strip_prefix("property:")) {
            ("nothing", _) => Ok(Self::Nothing),
            ("topic", _) => Ok(Self::Topic),
            ("publisher", _) => Ok(Self::Publisher),
            (_, Some(name)) => Ok(Self::Property(name.to_owned())),
            _ => Err(format!("key must be `nothing`, `topic`, `publisher` or `property:NAME`, got {text:?}")),
        }
    }
}

impl From<KeyOf> for String {
    fn from(key: KeyOf) -> Self {
        match key {
            KeyOf::Nothing => "nothing".to_owned(),
            KeyOf::Topic => "topic".to_owned(),
            KeyOf::Publisher => "publisher".to_owned(),
            KeyOf::Property(name) => format!("property:{name}"),
        }
    }
}

/// Settings for one consumer group of a queue or log. Unset fields are inherited from the queue or log.
///
/// ```
/// use primer::{Definition, GroupDefinition};
/// let ten_at_a_time = GroupDefinition { prefetch: Some(10), ..GroupDefinition::default() };
/// let jobs = Definition { groups: [("billing".to_owned(), ten_at_a_time)].into(), ..Definition::default() };
/// assert!(jobs.check().is_ok());
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GroupDefinition {
    /// See [`Definition::prefetch`].
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "setting::count_or_auto")]
    pub prefetch: Option<u32>,
    /// See [`Definition::explicit_ack`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explicit_ack: Option<bool>,
    /// See [`Definition::at_most_once`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_most_once: Option<bool>,
    /// See [`Definition::by_key`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by_key: Option<bool>,
}

impl GroupDefinition {
    /// Returns the settings of the group `name`: those in `groups`, and for the rest these.
    pub(crate) fn for_group(self, groups: &BTreeMap<String, Self>, name: &str) -> Self {
        let own = groups.get(name).copied().unwrap_or_default();
        Self {
            prefetch: own.prefetch.or(self.prefetch),
            explicit_ack: own.explicit_ack.or(self.explicit_ack),
            at_most_once: own.at_most_once.or(self.at_most_once),
            by_key: own.by_key.or(self.by_key),
        }
    }

    pub(crate) fn mode(self) -> Mode {
        if self.at_most_once == Some(true) { Mode::AtMostOnce } else { Mode::AtLeastOnce }
    }

    /// Returns the options that are stored with a new group. `by_key` is not copied, so that it can change later.
    pub(crate) fn initial_options(self) -> GroupOptions {
        GroupOptions { mode: self.mode(), order: Order::Any }
    }

    /// Returns the options in effect for a group that was created with `stored`.
    pub(crate) fn effective_options(self, stored: GroupOptions) -> GroupOptions {
        GroupOptions { order: if self.by_key == Some(true) { Order::ByKey } else { stored.order }, ..stored }
    }

    pub(crate) fn needs_explicit_ack(self) -> bool {
        self.explicit_ack == Some(true)
    }
}

/// The configuration of a queue. Every field has a default, and has the same name in configuration files, in JSON and
/// on the command line.
///
/// In those formats, durations are written like `"90s"` or `"7d"`, and sizes like `"256M"`. The keywords `never`,
/// `auto` and `unlimited` map to `None` or to the type's maximum value.
///
/// ```
/// use std::time::Duration;
/// use primer::{Definition, Durability, KeyOf};
/// let by_meter = Definition {
///     by_key: true,
///     key: KeyOf::Topic,
///     ttl: Some(Duration::from_secs(24 * 3600)),
///     bind: vec!["meters/+/reading".to_owned()],
///     sync: Durability::Batch,
///     ..Definition::default()
/// };
/// assert!(by_meter.check().is_ok());
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Definition {
    /// Topic filters to bind to the queue. Messages published to a matching topic are also added to the queue.
    pub bind: Vec<String>,
    /// Maximum number of messages (high watermark). Defaults to `unlimited`, in which case the disk limit applies, or
    /// the memory limit for an in-memory queue.
    #[serde(serialize_with = "setting::write_count", deserialize_with = "setting::count_or_max")]
    pub max_messages: usize,
    /// Maximum total size of the messages (high watermark), in memory and on disk. Defaults to `unlimited`.
    #[serde(serialize_with = "setting::write_size", deserialize_with = "setting::size")]
    pub max_bytes: u64,
    /// What to do when the queue is full: `reject` new messages, `drop_oldest`, or `dead_letter` the oldest. `auto`
    /// rejects direct pushes, and drops the oldest for messages that come from a binding or a topic rule.
    pub overflow: Full,
    /// How long a message is kept before it expires, or `never`. Individual messages can set a shorter TTL.
    #[serde(with = "setting::time_or_never")]
    pub ttl: Option<Duration>,
    /// How long a consumer may hold a message before it is redelivered. The lease starts once the consumer has settled
    /// all earlier messages. `auto` means until the connection closes for MQTT consumers, and one minute otherwise.
    #[serde(with = "setting::time_or_auto")]
    pub lease: Option<Duration>,
    /// Maximum delivery attempts per group before a message moves to the dead-letter queue. 0 means unlimited.
    pub max_deliveries: u32,
    /// Delay before a failed message is redelivered. `auto` retries immediately at first, then backs off exponentially
    /// from one second to ten minutes.
    #[serde(with = "setting::time_or_auto")]
    pub retry_delay: Option<Duration>,
    /// Maximum number of unacknowledged messages per MQTT consumer. Defaults to `auto`: about one second's worth of
    /// messages, or one message with `explicit_ack`.
    #[serde(deserialize_with = "setting::count_or_auto")]
    pub prefetch: Option<u32>,
    /// Require MQTT consumers to publish `ack`, `nack`, `reject` or `extend`. PUBACK then only confirms receipt.
    pub explicit_ack: bool,
    /// Per-group overrides of `prefetch`, `explicit_ack`, `at_most_once` and `by_key`, keyed by group name.
    pub groups: BTreeMap<String, GroupDefinition>,
    /// How long a group may have no consumers before it is removed, or `never`. Its pending messages are deleted too,
    /// unless another group needs them or no other group exists.
    #[serde(with = "setting::time_or_never")]
    pub group_expiry: Option<Duration>,
    /// How long message IDs are kept for duplicate detection.
    #[serde(with = "setting::time")]
    pub dedupe_window: Duration,
    /// Default message priority, from 0 to 9.
    pub priority: u8,
    /// Use at-most-once instead of at-least-once delivery. Cannot be changed for an existing group.
    pub at_most_once: bool,
    /// Deliver messages with the same key in order and to one consumer at a time.
    pub by_key: bool,
    /// Default ordering key: `nothing`, `topic`, `publisher`, or `property:NAME` to use a header.
    pub key: KeyOf,
    /// When a message is acknowledged: `batch` waits until it is on disk, `background` does not wait, and `memory`
    /// never writes it to disk.
    pub sync: Durability,
    /// Keep a separate, unreplicated queue with this name on each cluster node.
    pub local: bool,
    /// Number of nodes that store the queue, or `all`. Defaults to the cluster setting.
    pub copies: Option<Copies>,
    /// What to do when too few replicas are reachable: `accept`, `wait` or `reject`. Defaults to the cluster setting.
    pub under_replicated: Option<UnderReplicated>,
    /// When a replica confirms a message: once in `memory`, or once on disk (`batch`). Defaults to the cluster setting.
    pub copy_sync: Option<CopySync>,
}

impl Default for Definition {
    fn default() -> Self {
        Self {
            max_messages: usize::MAX,
            max_bytes: u64::MAX,
            overflow: Full::Auto,
            ttl: None,
            lease: None,
            max_deliveries: 20,
            prefetch: None,
            explicit_ack: false,
            groups: BTreeMap::new(),
            retry_delay: None,
            dedupe_window: Duration::ZERO,
            group_expiry: Some(Duration::from_secs(30 * 24 * 3600)),
            priority: primer_core::limits::PRIORITY_DEFAULT,
            at_most_once: false,
            by_key: false,
            key: KeyOf::Nothing,
            sync: Durability::Batch,
            bind: Vec::new(),
            local: false,
            copies: None,
            under_replicated: None,
            copy_sync: None,
        }
    }
}

/// An error returned when a field of a definition is invalid.
///
/// ```
/// let invalid = primer::Definition { priority: 10, ..primer::Definition::default() };
/// assert_eq!(invalid.check().unwrap_err().to_string(), "priority: must be between 0 and 9, got 10");
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {why}")]
#[non_exhaustive]
pub struct DefinitionError {
    /// The name of the field, as written in JSON and TOML.
    pub field: &'static str,
    /// Why the value is invalid.
    pub why: String,
}

impl Definition {
    /// Returns the default definition for dead-letter queues. Messages never expire, deliveries are unlimited, and the
    /// oldest messages may be evicted when the disk limit is reached.
    #[must_use]
    pub fn dead_letters() -> Self {
        Self { overflow: Full::DropOldest, max_deliveries: 0, ..Self::default() }
    }

    /// Returns the high watermark in messages, if there is one.
    #[must_use]
    pub fn messages_limit(&self) -> Option<u64> {
        (self.max_messages < usize::MAX).then_some(self.max_messages as u64)
    }

    /// Returns the high watermark in bytes, if there is one.
    #[must_use]
    pub fn bytes_limit(&self) -> Option<u64> {
        (self.max_bytes < u64::MAX).then_some(self.max_bytes)
    }

    /// Validates the definition.
    ///
    /// # Errors
    /// Returns an error if a field is out of range.
    pub fn check(&self) -> Result<(), DefinitionError> {
        let wrong = |field, why: &str| Err(DefinitionError { field, why: why.to_owned() });
        if self.max_messages == 0 {
            return wrong("max_messages", "must be at least 1");
        }
        if self.max_bytes == 0 {
            return wrong("max_bytes", "must be at least 1 byte");
        }
        if self.priority > PRIORITY_MAX {
            return wrong("priority", &format!("must be between 0 and {PRIORITY_MAX}, got {}", self.priority));
        }
        if self.lease.is_some_and(|lease| millis(lease) == 0) {
            return wrong("lease", "must be at least 1ms");
        }
        if self.ttl.is_some_and(|ttl| millis(ttl) == 0) {
            return wrong("ttl", "must be at least 1ms");
        }
        if self.group_expiry.is_some_and(|time| millis(time) == 0) {
            return wrong("group_expiry", "must be at least 1ms");
        }
        if self.at_most_once && self.max_deliveries == 1 {
            return wrong("max_deliveries", "must not be 1 with `at_most_once`, which never redelivers messages");
        }
        if self.prefetch == Some(0) {
            return wrong("prefetch", "must be at least 1");
        }
        if self.groups.len() > GROUPS_MAX {
            return wrong("groups", &format!("must have at most {GROUPS_MAX} entries, got {}", self.groups.len()));
        }
        for (group, settings) in &self.groups {
            if let Err(error) = name::check_group(group) {
                return wrong("groups", &format!("invalid group name {group:?}: {error}"));
            }
            if settings.prefetch == Some(0) {
                return wrong("groups", &format!("`prefetch` for group {group:?} must be at least 1"));
            }
        }
        if self.copies == Some(Copies::Nodes(0)) {
            return wrong("copies", "must be at least 1 (the publisher's node counts as a copy)");
        }
        if self.local && self.copies.is_some_and(|copies| copies != Copies::Nodes(1)) {
            return wrong("copies", "must be 1 or unset for a `local` queue");
        }
        for filter in &self.bind {
            if let Err(error) = topic::check_filter(filter) {
                return wrong("bind", &format!("invalid topic filter {filter:?}: {error}"));
            }
            if !is_bindable(filter) {
                return wrong(
                    "bind",
                    &format!(
                        "cannot bind {filter:?}: filters that start with '$' must be under {SYS}, {DEVICE} or {SHADOW}"
                    ),
                );
            }
        }
        Ok(())
    }

    /// Returns the settings for the consumers of a group.
    pub(crate) fn group_settings(&self, name: &str) -> GroupDefinition {
        GroupDefinition {
            prefetch: self.prefetch,
            explicit_ack: Some(self.explicit_ack),
            at_most_once: Some(self.at_most_once),
            by_key: Some(self.by_key),
        }
        .for_group(&self.groups, name)
    }

    pub(crate) fn redundancy(&self, cluster_default: Redundancy) -> Redundancy {
        Redundancy {
            copies: if let Some(Copies::Nodes(copies)) = self.copies { copies } else { cluster_default.copies },
            under_replicated: self.under_replicated.unwrap_or(cluster_default.under_replicated),
            copy_sync: self.copy_sync.unwrap_or(cluster_default.copy_sync),
        }
    }

    /// Returns the policy for one message. `is_tapped` is true for a copy of a publish to a topic.
    pub(crate) const fn overflow_policy(&self, is_tapped: bool, is_dead: bool) -> Overflow {
        match self.overflow {
            Full::Auto if is_tapped => Overflow::DropOldest,
            Full::Auto | Full::Reject => Overflow::Reject,
            Full::DeadLetter if !is_dead => Overflow::DeadLetter,
            Full::DropOldest | Full::DeadLetter => Overflow::DropOldest,
        }
    }

    pub(crate) fn terms(&self, is_dead: bool) -> QueueTerms {
        QueueTerms {
            messages_max: self.max_messages,
            bytes_max: self.max_bytes,
            overflow: self.overflow_policy(!self.bind.is_empty(), is_dead),
            deliveries_max: if is_dead { 0 } else { self.max_deliveries },
            retry_delay_ms: self.retry_delay.map(millis),
            dedupe_window_ms: millis(self.dedupe_window),
        }
    }

    /// Returns the options that `at_most_once` and `by_key` describe.
    #[must_use]
    pub const fn group(&self) -> GroupOptions {
        GroupOptions {
            mode: if self.at_most_once { Mode::AtMostOnce } else { Mode::AtLeastOnce },
            order: if self.by_key { Order::ByKey } else { Order::Any },
        }
    }
}

/// Queue definitions by name pattern.
#[derive(Debug, Clone, Default)]
pub(crate) struct DefinitionPatterns(Vec<(Box<str>, Definition)>);

impl DefinitionPatterns {
    /// Sets or removes the definition of a pattern.
    pub(crate) fn set(&mut self, pattern: &str, definition: Option<Definition>) {
        self.0.retain(|(known, _)| **known != *pattern);
        self.0.extend(definition.map(|definition| (pattern.into(), definition)));
    }

    /// Returns the most specific pattern that matches a name.
    pub(crate) fn closest(&self, name: &str) -> Option<&str> {
        name::closest(self.0.iter().map(|(pattern, _)| &**pattern), name)
    }

    /// Returns the definition for a name, and true if a pattern matches the name.
    pub(crate) fn of(&self, name: &str) -> (Definition, bool) {
        if name::is_internal(name) {
            return (
                Definition {
                    max_deliveries: 0,
                    retry_delay: Some(Duration::ZERO),
                    group_expiry: None,
                    local: name != name::DELAYED,
                    max_messages: if name == name::DELAYED { DELAYED_MAX } else { usize::MAX },
                    ..Definition::default()
                },
                false,
            );
        }
        let known = self.closest(name).and_then(|closest| self.0.iter().find(|(pattern, _)| **pattern == *closest));
        match known {
            Some((_, definition)) => (definition.clone(), true),
            None if name.starts_with(name::DEAD) => (Definition::dead_letters(), false),
            None => (Definition::default(), false),
        }
    }

    /// Returns the patterns without wildcards, which name queues that always exist.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(pattern, _)| &**pattern).filter(|pattern| !name::is_pattern(pattern))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_fields_default_and_unknown_fields_are_reported() {
        let read: Definition = serde_json::from_str(r#"{"overflow":"dead_letter","key":"property:unit"}"#).unwrap();
        let wanted =
            Definition { overflow: Full::DeadLetter, key: KeyOf::Property("unit".to_owned()), ..Definition::default() };
        assert_eq!(read, wanted);
        let wrong = serde_json::from_str::<Definition>(r#"{"overflw":"reject"}"#).unwrap_err().to_string();
        assert!(wrong.contains("overflw") && wrong.contains("overflow"), "{wrong}");
    }

    #[test]
    fn watermarks_from_64_bit_platform_deserialize() {
        let text = format!(r#"{{"max_messages":{0},"max_bytes":{0}}}"#, u64::MAX);
        let read: Definition = serde_json::from_str(&text).unwrap();
        assert_eq!((read.max_messages, read.max_bytes), (usize::MAX, u64::MAX));
    }

    #[test]
    fn durations_and_sizes_parse_units_and_round_trip() {
        let text = r#"{"ttl":"1d","lease":90,"retry_delay":"1.5s","group_expiry":"never","max_bytes":"2K"}"#;
        let read: Definition = serde_json::from_str(text).unwrap();
        let wanted = Definition {
            ttl: Some(Duration::from_secs(86_400)),
            lease: Some(Duration::from_secs(90)),
            retry_delay: Some(Duration::from_millis(1500)),
            group_expiry: None,
            max_bytes: 2048,
            ..Definition::default()
        };
        assert_eq!(read, wanted);
        assert_eq!(serde_json::from_value::<Definition>(serde_json::json!(read)).unwrap(), wanted);
    }

    #[test]
    fn check_reports_out_of_range_field() {
        for (field, definition) in [
            ("max_messages", Definition { max_messages: 0, ..Definition::default() }),
            ("priority", Definition { priority: 10, ..Definition::default() }),
            ("lease", Definition { lease: Some(Duration::from_micros(999)), ..Definition::default() }),
            ("ttl", Definition { ttl: Some(Duration::ZERO), ..Definition::default() }),
            ("bind", Definition { bind: vec!["a/#/b".to_owned()], ..Definition::default() }),
            ("bind", Definition { bind: vec!["$queue/#".to_owned()], ..Definition::default() }),
        ] {
            assert_eq!(definition.check().unwrap_err().field, field);
        }
        assert_eq!(Definition::default().check(), Ok(()));
    }
}
