//! Responses to queue commands.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};

use crate::{
    clock::{Clock, unix_ms_of},
    cluster::NodeId,
    definition::Definition,
    node::queue_handle::{Queue, QueueInfo},
    queue::{BrowseFrom, GroupInfo, Moved, Seen},
};
use primer_core::queue::{Counts, DeliveryState, Mode, Order, name};

/// Page of queues.
#[derive(Debug, Serialize, Deserialize)]
pub struct QueueList {
    /// Queues, sorted by name.
    pub queues: Vec<QueueSummary>,
    /// Value to pass as `after` to get the next page, if there is one.
    pub next: Option<String>,
    /// Nodes that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Queue statistics.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueSummary {
    /// Name of the queue.
    pub name: String,
    /// Number of messages, including leased ones.
    pub messages: u64,
    /// Total size of the messages in bytes.
    pub bytes: u64,
    /// Whether delivery is paused.
    pub is_paused: bool,
    /// Whether messages are stored on disk.
    pub is_durable: bool,
    /// When the oldest message was published, in Unix milliseconds.
    pub oldest_unix_ms: Option<u64>,
    /// Number of consumers across all groups.
    pub consumers: u64,
    /// Number of messages in the dead-letter queue `$dead/NAME`.
    pub dead_letters: u64,
    /// Consumer groups.
    pub groups: Vec<ConsumerGroup>,
    /// Message counters by outcome, since the queue's leader started.
    pub counts: BTreeMap<String, u64>,
    /// Node that dispatches messages and tracks leases.
    #[serde(alias = "home", skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Nodes that have a complete replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies_at: Option<Vec<String>>,
    /// Number of messages stored on the responding node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_here: Option<u64>,
}

/// A queue's statistics and definition.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Queue))]
pub struct QueueDetails {
    /// Name and statistics.
    #[serde(flatten)]
    pub summary: QueueSummary,
    /// Queue settings, as in `config/queues.toml`.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, serde_json::Value>))]
    pub definition: Definition,
    /// Nodes that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Consumer group of a queue.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConsumerGroup {
    /// Name of the group.
    pub name: String,
    /// Number of messages not yet settled.
    pub pending: u64,
    /// Number of messages leased to consumers.
    pub leased: u64,
    /// Number of delayed messages.
    pub waiting: u64,
    /// Number of consumers.
    pub consumers: u64,
    /// Whether the group uses at-most-once delivery.
    pub at_most_once: bool,
    /// Whether messages with the same key are delivered in order.
    pub by_key: bool,
}

/// Messages that were removed from a queue.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RemovedMessages {
    /// Name of the queue.
    pub name: String,
    /// Number of messages.
    pub messages: u64,
}

/// Delivery state of a queue.
#[derive(Debug, Serialize, Deserialize)]
pub struct QueuePause {
    /// Name of the queue.
    pub name: String,
    /// Whether delivery is paused.
    pub is_paused: bool,
}

/// Result of a move.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MovedMessages {
    /// Name of the source queue.
    pub from: String,
    /// Name of the target queue, if one was specified.
    pub to: Option<String>,
    /// Message counts by outcome.
    #[serde(flatten)]
    pub counts: Moved,
}

/// Group that was removed.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemovedGroup {
    /// Name of the queue.
    pub name: String,
    /// Name of the group.
    pub group: String,
}

/// Page of messages.
#[derive(Debug, Serialize, Deserialize)]
pub struct BrowsedMessages {
    /// Name of the queue.
    pub name: String,
    /// Messages, in the requested order.
    pub messages: Vec<QueuedMessage>,
    /// Value to pass as `from` to get the next page, if there is one.
    pub next: Option<BrowseFrom>,
    /// Number of messages that could not be read from disk.
    pub unreadable: usize,
    /// True if no replica responded, so the page contains only messages stored on this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}

/// A message in a queue.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueuedMessage {
    /// Position in the queue.
    pub position: u64,
    /// When the message was published, in Unix milliseconds.
    pub time_unix_ms: u64,
    /// Priority, 0 to 9.
    pub priority: u8,
    /// `ready`, `leased` or `waiting`.
    pub state: String,
    /// Topic that the message was published to.
    pub topic: String,
    /// Size of the full payload in bytes.
    pub bytes: u64,
    /// Base64-encoded payload, possibly truncated.
    pub payload: String,
    /// The payload as a string, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// When a waiting message becomes ready, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_unix_ms: Option<u64>,
    /// User properties, as name-value pairs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<[String; 2]>,
    /// Ordering key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Message ID used for deduplication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Client ID of the publisher.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publisher: Option<String>,
    /// Content type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Response topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_topic: Option<String>,
    /// Origin of a dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead: Option<DeadLetterOrigin>,
}

/// Origin of a dead letter.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeadLetterOrigin {
    /// Original queue of the message.
    pub queue: String,
    /// Group that dead-lettered the message, or empty if the queue itself did.
    pub group: String,
    /// `rejected`, `max_deliveries`, `overflow` or `rule`.
    pub reason: String,
    /// Number of deliveries to the group.
    pub deliveries: u32,
    /// When the message was dead-lettered, in Unix milliseconds.
    pub died_unix_ms: u64,
}

/// Totals of all queues.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct QueueTotals {
    /// Number of queues.
    pub queues: u64,
    /// Number of paused queues.
    pub paused: u64,
    /// Number of messages, including the dead letters.
    pub messages: u64,
    /// Total size of the messages in bytes.
    pub bytes: u64,
    /// Number of dead letters.
    pub dead_letters: u64,
    /// Number of groups.
    pub groups: u64,
    /// Number of consumers.
    pub consumers: u64,
    /// Message counters by outcome, since each queue's leader started.
    pub counts: BTreeMap<String, u64>,
    /// Uptime of the responding node in milliseconds.
    pub uptime_ms: u64,
    /// Nodes that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

impl QueueSummary {
    pub(super) async fn of(queue: &Queue) -> Self {
        let node = queue.node();
        let info = queue.info();
        let mut oldest_unix_ms = info.oldest.map(unix_ms_of);
        if oldest_unix_ms.is_none() && info.messages > 0 {
            // The oldest message is only on disk.
            oldest_unix_ms = queue.oldest().await.map(|oldest| oldest.time_unix_ms());
        }
        let dead = node.find_queue(&format!("{}{}", name::DEAD, info.name));
        let dead = dead.filter(|_| !info.name.starts_with(name::DEAD));
        let mut summary = Self {
            name: info.name.to_string(),
            messages: info.messages as u64,
            bytes: info.bytes,
            is_paused: info.is_paused,
            is_durable: info.is_durable,
            oldest_unix_ms,
            consumers: consumers(&info),
            dead_letters: dead.map_or(0, |dead| dead.info().messages as u64),
            groups: info.groups.iter().map(ConsumerGroup::of).collect(),
            counts: counts_by_outcome(&info.counts),
            leader: None,
            copies_at: None,
            messages_here: None,
        };
        if let Some((leader, cluster)) = info.leader.zip(node.cluster()) {
            let peers = cluster.peers();
            let name = |id: &NodeId| {
                peers.iter().find(|peer| peer.id == *id).map_or_else(|| id.to_string(), |peer| peer.member.name.clone())
            };
            let own = info.is_holder.then(|| cluster.node());
            let holders: BTreeSet<String> = own.iter().chain(&info.followers).map(name).collect();
            summary.leader = Some(name(&leader));
            summary.copies_at = Some(holders.into_iter().collect());
            summary.messages_here = Some(info.messages_here as u64);
        }
        summary
    }
}

impl QueueDetails {
    pub(super) async fn of(queue: &Queue) -> Self {
        Self {
            summary: QueueSummary::of(queue).await,
            definition: Definition::clone(&queue.definition()),
            missing: Vec::new(),
        }
    }
}

impl ConsumerGroup {
    fn of(GroupInfo { name, options, stats }: &GroupInfo) -> Self {
        Self {
            name: name.clone(),
            pending: stats.pending as u64,
            leased: stats.leased as u64,
            waiting: stats.waiting as u64,
            consumers: stats.consumers as u64,
            at_most_once: options.mode == Mode::AtMostOnce,
            by_key: options.order == Order::ByKey,
        }
    }
}

impl QueuedMessage {
    /// Returns a message with at most `payload_max` bytes of the payload.
    pub(super) fn of(Seen { envelope, state }: &Seen, payload_max: usize, clock: &Clock) -> Self {
        let payload = envelope.payload();
        let part = payload.get(..payload_max).unwrap_or(payload);
        let lossy = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Self {
            position: envelope.position().0,
            time_unix_ms: envelope.time_unix_ms(),
            priority: envelope.priority(),
            state: state.name().to_owned(),
            topic: envelope.topic().to_owned(),
            bytes: payload.len() as u64,
            payload: STANDARD.encode(part),
            text: text(part, part.len() < payload.len()).map(str::to_owned),
            due_unix_ms: match state {
                DeliveryState::Waiting(due_ms) => {
                    Some(clock.unix_ms().saturating_add(due_ms.saturating_sub(clock.now_ms())))
                }
                _ => None,
            },
            headers: envelope.headers().map(|(name, value)| [name.to_owned(), value.to_owned()]).collect(),
            key: envelope.key().map(lossy),
            id: envelope.id().map(lossy),
            publisher: envelope.publisher().map(str::to_owned),
            content_type: envelope.content_type().map(str::to_owned),
            response_topic: envelope.response_topic().map(str::to_owned),
            dead: envelope.dead_letter().map(|letter| DeadLetterOrigin {
                queue: letter.queue.to_string(),
                group: letter.group.to_string(),
                reason: letter.reason.to_owned(),
                deliveries: letter.deliveries,
                died_unix_ms: letter.died_unix_ms,
            }),
        }
    }
}

impl QueueTotals {
    pub(super) fn add(&mut self, info: &QueueInfo) {
        self.queues += 1;
        self.paused += u64::from(info.is_paused);
        self.messages += info.messages as u64;
        self.bytes += info.bytes;
        self.groups += info.groups.len() as u64;
        self.consumers += consumers(info);
        if info.name.starts_with(name::DEAD) {
            self.dead_letters += info.messages as u64;
        }
    }
}

fn consumers(info: &QueueInfo) -> u64 {
    info.groups.iter().map(|group| group.stats.consumers as u64).sum()
}

pub(super) fn counts_by_outcome(counts: &Counts) -> BTreeMap<String, u64> {
    let all = [
        ("pushed", counts.pushed),
        ("duplicates", counts.duplicates),
        ("refused", counts.refused),
        ("delivered", counts.delivered),
        ("redelivered", counts.redelivered),
        ("acked", counts.acked),
        ("expired", counts.expired),
        ("trimmed", counts.trimmed),
        ("evicted", counts.evicted),
        ("dead", counts.dead),
        ("removed", counts.removed),
        ("lost", counts.lost),
    ];
    all.map(|(fate, count)| (fate.to_owned(), count)).into()
}

/// Returns the bytes as text if they are UTF-8. A payload that was cut may end within a character.
fn text(part: &[u8], is_cut: bool) -> Option<&str> {
    match std::str::from_utf8(part) {
        Ok(text) => Some(text),
        Err(error) if is_cut && error.error_len().is_none() => {
            std::str::from_utf8(part.get(..error.valid_up_to())?).ok()
        }
        Err(_) => None,
    }
}
