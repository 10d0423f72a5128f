//! A queued message and its queue metadata.

use std::{hash::BuildHasher, sync::Arc, time::SystemTime};

use primer_core::{
    limits::{DEDUPE_ID_BYTES_MAX, PRIORITY_MAX},
    message::{Message, NEVER_MS},
    properties::PropertyIter,
    queue::QueueItem,
    time::SteadyTime,
};
use primer_mesh::queue::replicated::Replicable;
use primer_storage::Location;

use crate::{
    clock::time_of,
    definition::{Definition, KeyOf},
};

/// Approximate per-message overhead in a queue, in bytes.
const ITEM_BYTES: usize = 224;

/// User property that lets an MQTT publisher set the priority.
pub(crate) const PRIORITY: &str = "primer-priority";
/// User property that lets an MQTT publisher set the ordering key.
pub(crate) const KEY: &str = "primer-key";
/// User property that lets an MQTT publisher set the deduplication ID.
pub(crate) const ID: &str = "primer-id";
/// User property that lets an MQTT publisher delay delivery, in milliseconds.
pub(crate) const DELAY_MS: &str = "primer-delay-ms";

/// Where a dead letter came from and why it was dead-lettered.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// jobs.push("nonsense").await?;
/// jobs.consume(1)?.next().await.expect("node is running").reject("no such job")?;
/// let letter = node.dead_letters("jobs")?.consume(1)?.next().await.expect("node is running");
/// assert_eq!(letter.dead_letter().map(|dead| dead.reason), Some("rejected"));
/// assert_eq!(letter.reject_reason(), Some("no such job"));
/// letter.ack()?;
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The queue that the message came from.
    pub queue: Arc<str>,
    /// The group that dead-lettered the message, or an empty string if the queue itself did.
    pub group: Arc<str>,
    /// One of `rejected`, `max_deliveries`, `overflow` or `rule`. Messages dead-lettered by a transaction have `rule`.
    pub reason: &'static str,
    /// How many times the message was delivered to the group.
    pub deliveries: u32,
    /// When the message was dead-lettered, as Unix time in milliseconds.
    pub died_unix_ms: u64,
}

impl DeadLetter {
    /// Returns the wall-clock time at which the message was dead-lettered.
    #[must_use]
    pub fn died_at(&self) -> SystemTime {
        time_of(self.died_unix_ms)
    }
}

/// The options that a message was published with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sent {
    /// Quality of service, 0 to 2.
    pub qos: u8,
    /// Whether the retain flag was set.
    pub retain: bool,
    /// Number of mapping rules that the message has passed through.
    pub hops: u8,
}

impl Default for Sent {
    /// Returns the options used when the application does not set any.
    fn default() -> Self {
        Self { qos: 1, retain: false, hops: 0 }
    }
}

/// User property on a dead letter that holds the free-form reason from the consumer or transaction.
pub(crate) const REASON: &str = "primer-reason";

/// Optional message metadata.
#[derive(Debug, Clone, Default)]
pub struct ItemMetadata {
    /// The publisher's client ID or name.
    pub publisher: Option<Arc<str>>,
    /// The key used for per-key ordering.
    pub key: Option<Box<[u8]>>,
    /// The message ID used for deduplication.
    pub id: Option<Box<[u8]>>,
    /// The earliest time at which the message may be delivered.
    pub due_at: Option<SteadyTime>,
    /// The expiry time imposed by the queue's definition, if earlier than the message's own.
    pub expires_at: Option<SteadyTime>,
    /// For a dead letter, where it came from and why.
    pub dead: Option<DeadLetter>,
    /// The publisher's username.
    pub user: Option<Arc<str>>,
    /// The options that the message was published with.
    pub sent: Sent,
    /// True if a binding or rule captured the message from a topic. See [`Full::Auto`](crate::Full::Auto).
    pub is_tapped: bool,
}

/// A message in a queue.
#[derive(Debug, Clone)]
pub(crate) struct Item {
    pub(crate) message: Message,
    pub(crate) at: Location,
    /// Publish time in Unix milliseconds.
    pub(crate) time_unix_ms: u64,
    pub(crate) priority: u8,
    /// Hash of the ordering key.
    pub(crate) key: Option<u64>,
    /// True if the ordering key is the topic.
    is_topic_key: bool,
    is_tapped: bool,
    pub(crate) publisher: Option<Arc<str>>,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) sent: Sent,
    /// Metadata not covered by the fields above. A typical MQTT message has none, which saves an allocation.
    pub(crate) rare: Option<Box<ItemMetadata>>,
}

/// A message's queueing options, as set by its publisher or defaulted from the queue's definition.
#[derive(Debug, Clone, Default)]
pub(crate) struct PushOptions {
    pub(crate) priority: u8,
    pub(crate) delay_ms: u64,
    /// Time to live in milliseconds, overriding the queue's.
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) extra: ItemMetadata,
}

impl PushOptions {
    /// Parses the options from a message's properties. Malformed numbers and overlong values are ignored.
    pub(crate) fn of(message: &Message, publisher: Option<&Arc<str>>, definition: &Definition) -> Self {
        let mut options = Self { priority: definition.priority, ..Self::default() };
        options.extra.publisher = publisher.cloned();
        let mut named = None;
        if !message.properties().is_empty() {
            let properties = PropertyIter::of(message.properties());
            let priority = properties.user(PRIORITY).and_then(|text| text.parse::<u8>().ok());
            options.priority = priority.filter(|priority| *priority <= PRIORITY_MAX).unwrap_or(options.priority);
            options.delay_ms = properties.user(DELAY_MS).and_then(|text| text.parse().ok()).unwrap_or(0);
            let id = properties.user(ID).filter(|id| !id.is_empty() && id.len() <= DEDUPE_ID_BYTES_MAX);
            options.extra.id = id.map(|id| id.as_bytes().into());
            named = properties.user(KEY).map(|key| key.as_bytes().into());
        }
        options.extra.key = named.or_else(|| match &definition.key {
            KeyOf::Nothing => None,
            KeyOf::Topic => Some(message.topic_bytes().into()),
            KeyOf::Publisher => publisher.map(|publisher| publisher.as_bytes().into()),
            KeyOf::Property(name) => {
                PropertyIter::of(message.properties()).user(name).map(|value| value.as_bytes().into())
            }
        });
        options
    }

    /// Sets [`ItemMetadata::is_tapped`].
    pub(crate) const fn tapped(mut self, is_tapped: bool) -> Self {
        self.extra.is_tapped = is_tapped;
        self
    }

    /// Returns the options for a message whose properties are intended for another broker.
    pub(crate) fn in_transit(
        message: &Message,
        publisher: Option<&Arc<str>>,
        definition: &Definition,
        priority: u8,
        ttl_ms: Option<u64>,
    ) -> Self {
        let key = (definition.key == KeyOf::Topic).then(|| message.topic_bytes().into());
        let ttl_ms = if message.expires_at_ms() == NEVER_MS { ttl_ms } else { Some(u64::MAX) };
        Self {
            priority,
            delay_ms: 0,
            ttl_ms,
            extra: ItemMetadata { publisher: publisher.cloned(), key, ..ItemMetadata::default() },
        }
    }
}

impl ItemMetadata {
    fn is_empty(&self) -> bool {
        let Self { publisher, key, id, due_at, expires_at, dead, user, sent, is_tapped: _ } = self;
        publisher.is_none()
            && key.is_none()
            && id.is_none()
            && due_at.is_none()
            && expires_at.is_none()
            && dead.is_none()
            && user.is_none()
            && *sent == Sent::default()
    }
}

impl Item {
    pub(crate) fn new(
        message: Message,
        at: Location,
        time_unix_ms: u64,
        priority: u8,
        mut extra: ItemMetadata,
    ) -> Self {
        // Hash collisions are harmless: the colliding messages just wait for each other.
        let key = extra.key.as_ref().map(|key| foldhash::fast::FixedState::default().hash_one(key));
        let is_topic_key = extra.key.take_if(|key| **key == *message.topic_bytes()).is_some();
        let publisher = extra.publisher.take();
        let user = extra.user.take();
        let sent = std::mem::take(&mut extra.sent);
        let is_tapped = extra.is_tapped;
        let rare = (!extra.is_empty()).then(|| Box::new(extra));
        Self { message, at, time_unix_ms, priority, key, is_topic_key, is_tapped, publisher, user, sent, rare }
    }

    /// Creates an item for a message that is not in any queue.
    pub(crate) fn plain(message: Message, time_unix_ms: u64) -> Self {
        Self::new(
            message,
            Location::Nowhere,
            time_unix_ms,
            primer_core::limits::PRIORITY_DEFAULT,
            ItemMetadata::default(),
        )
    }

    /// Returns the metadata that the item was created with.
    pub(crate) fn extra(&self) -> ItemMetadata {
        let publisher = self.publisher.clone();
        let user = self.user.clone();
        let key = self.ordering_key().map(Box::from);
        ItemMetadata {
            publisher,
            user,
            key,
            sent: self.sent,
            is_tapped: self.is_tapped,
            ..self.rare.as_deref().cloned().unwrap_or_default()
        }
    }

    pub(crate) fn ordering_key(&self) -> Option<&[u8]> {
        if self.is_topic_key { Some(self.message.topic_bytes()) } else { self.rare.as_ref()?.key.as_deref() }
    }

    pub(crate) fn due_at(&self) -> Option<SteadyTime> {
        self.rare.as_ref()?.due_at
    }

    pub(crate) fn published_at(&self) -> SystemTime {
        time_of(self.time_unix_ms)
    }

    pub(crate) fn id(&self) -> Option<&[u8]> {
        self.rare.as_ref()?.id.as_deref()
    }

    /// Returns the ID as the queue sees it, scoped to the publisher's user.
    pub(crate) fn unique_id(&self) -> Option<Box<[u8]>> {
        Some(primer_core::queue::user_scoped_id(self.user.as_deref(), self.id()?))
    }

    pub(crate) fn dead(&self) -> Option<&DeadLetter> {
        self.rare.as_ref()?.dead.as_ref()
    }
}

/// Returns how many bytes a message of `len` bytes counts toward a queue's limits.
#[must_use]
pub const fn cost(len: usize) -> usize {
    len + ITEM_BYTES
}

/// An item shared between the queue and the consumers that hold it.
#[derive(Debug, Clone)]
pub(crate) struct SharedItem(pub(crate) Arc<Item>);

impl Replicable for SharedItem {
    fn unique_id(&self) -> Option<Box<[u8]>> {
        self.0.unique_id()
    }

    fn published_unix_ms(&self) -> u64 {
        self.0.time_unix_ms
    }
}

impl QueueItem for SharedItem {
    fn cost(&self) -> usize {
        cost(self.0.message.len())
    }

    fn expires_at_ms(&self) -> u64 {
        self.0.message.expires_at_ms()
    }

    fn key(&self) -> Option<u64> {
        self.0.key
    }

    fn user(&self) -> Option<&Arc<str>> {
        self.0.user.as_ref()
    }

    fn is_rejected_by_store(&self) -> bool {
        matches!(&self.0.at, Location::With(ticket) if ticket.is_withdrawn())
    }

    fn stub(&self) -> Option<(u64, u32)> {
        match &self.0.at {
            Location::At { sequence, len } => Some((*sequence, *len)),
            Location::With(ticket) => ticket.written(),
            Location::Released(_) | Location::Nowhere => None,
        }
    }
}
