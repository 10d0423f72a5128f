//! Definitions of queues: limits, leases, expiry and the policy for messages that no consumer takes. A definition is
//! JSON in the store and on the command line, and TOML in files. Missing fields have their defaults.

pub(crate) mod setting;

use std::{collections::BTreeMap, time::Duration};

use documented::DocumentedFields;
use primer_core::{
    address::{DEVICE, SHADOW, SYS, is_bindable},
    limits::{GROUPS_MAX, PRIORITY_MAX},
    queue::{GroupOptions, Mode, Order, Overflow, Terms, name},
    topic,
};
use serde::{Deserialize, Serialize};

use crate::{
    clock::millis,
    cluster::{CopySync, Redundancy, UnderReplicated},
};

/// High watermark of the delayed messages. Each has its due time in memory.
const DELAYED_MAX: usize = 1_000_000;

/// Nodes of a cluster that hold a queue. In JSON and TOML, a number or `"all"`.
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
    /// Every node, so that each side of a cut has the whole queue. An acknowledgement waits for as many nodes as the
    /// cluster's default says.
    All,
    /// So many nodes, at least 1. A message is at as many nodes before its acknowledgement.
    #[serde(untagged)]
    Nodes(usize),
}

/// Policy for new messages when a queue is at its high watermark.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::{Definition, Full, error::{PushError, Refused}};
/// let one = Definition { max_messages: 1, overflow: Full::Reject, ..Definition::default() };
/// let queue = node.create_queue("small", one)?;
/// queue.push("a").await?;
/// assert!(matches!(queue.push("b").await, Err(PushError::Refused { why: Refused::QueueFull, .. })));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Full {
    /// Like `Reject` for a message that is pushed to the queue. Like `DropOldest` for a message that a binding or a
    /// rule copies from a topic, because its publisher knows nothing of the queue.
    #[default]
    Auto,
    /// Refuses new messages with an error for the publisher.
    Reject,
    /// Drops the oldest messages, lowest priority first, down to nine tenths of the watermark, and counts them.
    DropOldest,
    /// Like `DropOldest`, but moves the messages to the dead-letter queue.
    DeadLetter,
}

/// Moment at which a queue has accepted a message, in a node with a data directory.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::{Definition, Durability};
/// let fleeting = Definition { sync: Durability::Memory, ..Definition::default() };
/// let queue = node.create_queue("positions", fleeting)?;
/// assert!(!queue.info().is_kept);
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Durability {
    /// At once. The message is in memory only and is lost when the process ends.
    Memory,
    /// At once. The message is written with the next commit.
    Background,
    /// Once the group commit with the message is on the disk.
    #[default]
    Batch,
}

/// Source of the ordering key of messages that set no key themselves.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::{Definition, KeyOf, Message};
/// let of_unit = Definition { key: KeyOf::Property("unit".to_owned()), ..Definition::default() };
/// let queue = node.create_queue("orders", of_unit)?;
/// queue.push(Message::new("stop").header("unit", "pump-7")).await?;
/// let order = queue.consume(1)?.next().await.expect("it is there");
/// assert_eq!(order.key(), Some(&b"pump-7"[..]));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub enum KeyOf {
    /// No key.
    #[default]
    Nothing,
    /// The topic.
    Topic,
    /// The client identifier of the publisher, or the name of a [`Publisher`](crate::Publisher).
    Publisher,
    /// The header (user property) with this name.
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
            _ => Err(format!("`{text}` is no key: write nothing, topic, publisher or property:NAME")),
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

/// Settings for the MQTT consumers of one group of a queue or a log. A missing field is as for the whole queue or log.
///
/// ```
/// use primer::{Definition, GroupDefinition};
/// let ten_at_a_time = GroupDefinition { prefetch: Some(10), explicit_ack: Some(true) };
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
}

impl GroupDefinition {
    /// Returns the settings of the group `name`: those in `groups`, and for the rest these.
    pub(crate) fn for_group(self, groups: &BTreeMap<String, Self>, name: &str) -> Self {
        let own = groups.get(name).copied().unwrap_or_default();
        Self { prefetch: own.prefetch.or(self.prefetch), explicit_ack: own.explicit_ack.or(self.explicit_ack) }
    }

    pub(crate) fn needs_explicit_ack(self) -> bool {
        self.explicit_ack == Some(true)
    }
}

/// Settings of a queue. Each field has a default, and the same name in files, in JSON and on the command line.
///
/// There, a time is written as `"90s"` or `"7d"`, and a size as `"256M"`. The words `never`, `auto` and `unlimited`
/// stand for `None`, or for the highest number of the type.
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
    /// Topic filters. A message that is published to a matching topic is also pushed into the queue.
    pub bind: Vec<String>,
    /// High watermark in messages. By default `unlimited`: the disk limit then bounds the queue, or the memory limit if
    /// the queue is not on a disk.
    #[serde(serialize_with = "setting::write_count", deserialize_with = "setting::count_or_max")]
    pub max_messages: usize,
    /// High watermark in bytes, including messages that are only on the disk. By default `unlimited`.
    #[serde(serialize_with = "setting::write_size", deserialize_with = "setting::size")]
    pub max_bytes: u64,
    /// Policy above either watermark: `reject` new messages, `drop_oldest`, or move the oldest to the dead letters with
    /// `dead_letter`. `auto` rejects a push, and drops the oldest for a message from a binding or a rule on topics.
    pub overflow: Full,
    /// Time after which a message expires, or `never`. A message can set a shorter time.
    #[serde(with = "setting::time_or_never")]
    pub ttl: Option<Duration>,
    /// Time for which a consumer may work on a message before another consumer gets it. It begins when the consumer has
    /// settled all earlier messages. `auto` is as long as the connection over MQTT, and otherwise a minute.
    #[serde(with = "setting::time_or_auto")]
    pub lease: Option<Duration>,
    /// Number of failed deliveries to one group after which a message goes to the dead letters; 0 for no limit.
    pub max_deliveries: u32,
    /// Delay before a failed message is delivered again. `auto` is none at first, and then doubles from a second to ten
    /// minutes.
    #[serde(with = "setting::time_or_auto")]
    pub retry_delay: Option<Duration>,
    /// Number of unacknowledged messages at each MQTT consumer. By default `auto`: about a second of its work, or one
    /// message with `explicit_ack`.
    #[serde(deserialize_with = "setting::count_or_auto")]
    pub prefetch: Option<u32>,
    /// MQTT consumers answer `ack`, `nack`, `reject` or `extend` with a publish, and PUBACK only means "received".
    pub explicit_ack: bool,
    /// Other values of `prefetch` and `explicit_ack` for some consumer groups, by name.
    pub groups: BTreeMap<String, GroupDefinition>,
    /// Time after which a group without consumers is removed with the messages that only it needed, or `never`. The
    /// messages of the last group stay for the next one.
    #[serde(with = "setting::time_or_never")]
    pub group_expiry: Option<Duration>,
    /// Time for which the queue remembers the identifiers of messages, to detect duplicates.
    #[serde(with = "setting::time")]
    pub dedupe_window: Duration,
    /// Priority of messages that set none, 0 to 9.
    pub priority: u8,
    /// New groups get each message at most once, and not at least once.
    pub at_most_once: bool,
    /// New groups get the messages of each key in order, at one consumer.
    pub by_key: bool,
    /// Key of messages that set none: `nothing`, `topic`, `publisher`, or `property:NAME` for a header.
    pub key: KeyOf,
    /// Moment at which a message is accepted: with `batch` once it is on the disk, with `background` before that. With
    /// `memory` it is never written.
    pub sync: Durability,
    /// Each node of a cluster has a separate queue with this name, without copies.
    pub local: bool,
    /// Number of nodes that hold the queue, or `all`. By default as the cluster.
    pub copies: Option<Copies>,
    /// Policy while too few nodes answer for the copies: `accept`, `wait` or `reject`. By default as the cluster.
    pub under_replicated: Option<UnderReplicated>,
    /// Moment at which a copy counts: in `memory`, or with `batch` on the disk. By default as the cluster.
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

/// Error of an invalid definition, with the field and its allowed values.
///
/// ```
/// let wrong = primer::Definition { priority: 10, ..primer::Definition::default() };
/// assert_eq!(wrong.check().unwrap_err().to_string(), "priority: priorities are 0 to 9");
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {why}")]
#[non_exhaustive]
pub struct DefinitionError {
    /// Name of the field in JSON and TOML.
    pub field: &'static str,
    /// The rule that the field breaks.
    pub why: String,
}

impl Definition {
    /// Returns the default definition of dead-letter queues: messages do not expire, the number of deliveries is not
    /// limited, and the oldest messages may be evicted at the disk limit.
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

    /// Checks that all fields are valid.
    ///
    /// # Errors
    /// Fails if a field is out of its range.
    pub fn check(&self) -> Result<(), DefinitionError> {
        let wrong = |field, why: &str| Err(DefinitionError { field, why: why.to_owned() });
        if self.max_messages == 0 {
            return wrong("max_messages", "a queue holds at least one message");
        }
        if self.max_bytes == 0 {
            return wrong("max_bytes", "a queue holds at least one byte");
        }
        if self.priority > PRIORITY_MAX {
            return wrong("priority", "priorities are 0 to 9");
        }
        if self.lease.is_some_and(|lease| millis(lease) == 0) {
            return wrong("lease", "a lease has at least one millisecond");
        }
        if self.ttl.is_some_and(|ttl| millis(ttl) == 0) {
            return wrong("ttl", "a message lives at least one millisecond");
        }
        if self.group_expiry.is_some_and(|time| millis(time) == 0) {
            return wrong("group_expiry", "a group without a consumer stays at least one millisecond");
        }
        if self.at_most_once && self.max_deliveries == 1 {
            return wrong("max_deliveries", "with at_most_once nothing is delivered twice: leave it out");
        }
        if self.prefetch == Some(0) {
            return wrong("prefetch", "a consumer holds at least one message");
        }
        if self.groups.len() > GROUPS_MAX {
            return wrong("groups", &format!("there are at most {GROUPS_MAX} groups"));
        }
        for (group, settings) in &self.groups {
            if let Err(error) = name::check_group(group) {
                return wrong("groups", &format!("{group:?} is no name of a group: {error}"));
            }
            if settings.prefetch == Some(0) {
                return wrong(
                    "groups",
                    &format!("the prefetch of {group:?} is 0: a consumer holds at least one message"),
                );
            }
        }
        if self.copies == Some(Copies::Nodes(0)) {
            return wrong("copies", "the number includes the publisher's node, and is at least 1");
        }
        if self.local && self.copies.is_some_and(|copies| copies != Copies::Nodes(1)) {
            return wrong("copies", "a local queue has no copies: leave out `copies` or `local`");
        }
        for filter in &self.bind {
            if let Err(error) = topic::check_filter(filter) {
                return wrong("bind", &format!("{filter:?} is no topic filter: {error}"));
            }
            if !is_bindable(filter) {
                return wrong(
                    "bind",
                    &format!("{filter:?}: of the topics with $, only {SYS}, {DEVICE} and {SHADOW} can be bound"),
                );
            }
        }
        Ok(())
    }

    /// Returns the settings for the consumers of a group.
    pub(crate) fn of_group(&self, name: &str) -> GroupDefinition {
        GroupDefinition { prefetch: self.prefetch, explicit_ack: Some(self.explicit_ack) }.for_group(&self.groups, name)
    }

    pub(crate) fn redundancy(&self, of_cluster: Redundancy) -> Redundancy {
        Redundancy {
            copies: if let Some(Copies::Nodes(copies)) = self.copies { copies } else { of_cluster.copies },
            under_replicated: self.under_replicated.unwrap_or(of_cluster.under_replicated),
            copy_sync: self.copy_sync.unwrap_or(of_cluster.copy_sync),
        }
    }

    /// Returns the policy for one message. `is_tapped` is true for a copy of a publish to a topic.
    pub(crate) const fn overflow_of(&self, is_tapped: bool, is_dead: bool) -> Overflow {
        match self.overflow {
            Full::Auto if is_tapped => Overflow::DropOldest,
            Full::Auto | Full::Reject => Overflow::Reject,
            Full::DeadLetter if !is_dead => Overflow::DeadLetter,
            Full::DropOldest | Full::DeadLetter => Overflow::DropOldest,
        }
    }

    pub(crate) fn terms(&self, is_dead: bool) -> Terms {
        Terms {
            messages_max: self.max_messages,
            bytes_max: self.max_bytes,
            overflow: self.overflow_of(!self.bind.is_empty(), is_dead),
            deliveries_max: if is_dead { 0 } else { self.max_deliveries },
            retry_delay_ms: self.retry_delay.map(millis),
            dedupe_window_ms: millis(self.dedupe_window),
        }
    }

    /// Returns the options of groups that set none.
    #[must_use]
    pub const fn group(&self) -> GroupOptions {
        GroupOptions {
            mode: if self.at_most_once { Mode::AtMostOnce } else { Mode::AtLeastOnce },
            order: if self.by_key { Order::ByKey } else { Order::Any },
        }
    }
}

/// Queue definitions by name pattern.
#[derive(Debug, Default)]
pub(crate) struct Patterns(Vec<(Box<str>, Definition)>);

impl Patterns {
    /// Adds a definition, or replaces the definition of the same pattern.
    pub(crate) fn set(&mut self, pattern: &str, definition: Definition) {
        self.0.retain(|(known, _)| **known != *pattern);
        self.0.push((pattern.into(), definition));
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
        let closest = name::closest(self.0.iter().map(|(pattern, _)| &**pattern), name);
        let known = closest.and_then(|closest| self.0.iter().find(|(pattern, _)| **pattern == *closest));
        match known {
            Some((_, definition)) => (definition.clone(), true),
            None if name.starts_with(name::DEAD) => (Definition::dead_letters(), false),
            None => (Definition::default(), false),
        }
    }

    /// Returns the patterns without wildcards, which name queues that always exist.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(pattern, _)| &**pattern).filter(|pattern| !pattern.contains(['+', '#']))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_said_has_its_default_and_what_is_unknown_is_named() {
        let read: Definition = serde_json::from_str(r#"{"overflow":"dead_letter","key":"property:unit"}"#).unwrap();
        let wanted =
            Definition { overflow: Full::DeadLetter, key: KeyOf::Property("unit".to_owned()), ..Definition::default() };
        assert_eq!(read, wanted);
        let wrong = serde_json::from_str::<Definition>(r#"{"overflw":"reject"}"#).unwrap_err().to_string();
        assert!(wrong.contains("overflw") && wrong.contains("overflow"), "{wrong}");
    }

    #[test]
    fn watermarks_of_a_wider_processor_are_read() {
        let text = format!(r#"{{"max_messages":{0},"max_bytes":{0}}}"#, u64::MAX);
        let read: Definition = serde_json::from_str(&text).unwrap();
        assert_eq!((read.max_messages, read.max_bytes), (usize::MAX, u64::MAX));
    }

    #[test]
    fn times_and_sizes_have_units_and_come_back() {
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
    fn fields_out_of_range_are_named() {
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
