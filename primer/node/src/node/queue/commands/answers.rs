//! Answers of the commands on queues.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};

use crate::{
    clock::{Clock, unix_ms_of},
    cluster::NodeId,
    definition::Definition,
    node::queue::{Queue, QueueInfo},
    queue::{BrowseFrom, GroupInfo, Moved, Seen},
};
use primer_core::queue::{Counts, DeliveryState, Mode, Order, name};

/// Page of queues.
#[derive(Debug, Serialize, Deserialize)]
pub struct QueueList {
    /// Queues in the order of their names.
    pub queues: Vec<QueueSummary>,
    /// `after` of the next page, if there is one.
    pub next: Option<String>,
    /// Nodes that have not answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Figures of a queue.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueSummary {
    /// Name of the queue.
    pub name: String,
    /// Number of messages, including leased ones.
    pub messages: u64,
    /// Bytes of the messages.
    pub bytes: u64,
    /// True while deliveries are paused.
    pub is_paused: bool,
    /// True if the messages are on the disk.
    pub is_kept: bool,
    /// Publishing time of the oldest message.
    pub oldest_unix_ms: Option<u64>,
    /// Consumers of all groups.
    pub consumers: u64,
    /// Messages in the queue `$dead/NAME`.
    pub dead_letters: u64,
    /// Consumer groups.
    pub groups: Vec<ConsumerGroup>,
    /// Messages since the start of the queue's leader, by their fate.
    pub counts: BTreeMap<String, u64>,
    /// Node that dispatches the messages, and alone knows the leases.
    #[serde(alias = "home", skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Nodes that hold all messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies_at: Option<Vec<String>>,
    /// Messages that take room at the node that answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_here: Option<u64>,
}

/// Queue with its definition.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Queue))]
pub struct QueueDetails {
    /// Name and figures.
    #[serde(flatten)]
    pub summary: QueueSummary,
    /// Fields as in `config/queues.toml`.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, serde_json::Value>))]
    pub definition: Definition,
    /// Nodes that have not answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Consumer group of a queue.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConsumerGroup {
    /// Name of the group.
    pub name: String,
    /// Unfinished messages.
    pub pending: u64,
    /// Messages at consumers.
    pub leased: u64,
    /// Delayed messages.
    pub waiting: u64,
    /// Number of consumers.
    pub consumers: u64,
    /// True if the group gets each message at most once.
    pub at_most_once: bool,
    /// True if the group gets the messages of each key one after another.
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

/// State of the deliveries of a queue.
#[derive(Debug, Serialize, Deserialize)]
pub struct QueuePause {
    /// Name of the queue.
    pub name: String,
    /// True while deliveries are paused.
    pub is_paused: bool,
}

/// Result of a move.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MovedMessages {
    /// Name of the source.
    pub from: String,
    /// Name of the target, if the request has one.
    pub to: Option<String>,
    /// Numbers of messages.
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
    /// Messages in the order of browsing.
    pub messages: Vec<QueuedMessage>,
    /// `from` of the next page, if there is one.
    pub next: Option<BrowseFrom>,
    /// Number of messages that the disk did not return.
    pub unreadable: usize,
    /// True if no holder has answered, so that the page has only the messages of this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}

/// Message in a queue.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueuedMessage {
    /// Position in the queue.
    pub position: u64,
    /// Publishing time.
    pub time_unix_ms: u64,
    /// Priority, 0 to 9.
    pub priority: u8,
    /// `ready`, `leased` or `waiting`.
    pub state: String,
    /// Topic.
    pub topic: String,
    /// Length of the whole payload.
    pub bytes: u64,
    /// Beginning of the payload, in base64.
    pub payload: String,
    /// The same bytes, if they are UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// End of the wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_unix_ms: Option<u64>,
    /// User properties, each with its name and its value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<[String; 2]>,
    /// Ordering key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Identifier for the detection of duplicates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Client identifier of the publisher.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publisher: Option<String>,
    /// Content type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Topic for a response.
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
    /// Queue that contained the message.
    pub queue: String,
    /// Group that gave the message up; empty if the queue did.
    pub group: String,
    /// `rejected`, `max_deliveries`, `overflow` or `rule`.
    pub reason: String,
    /// Number of deliveries to the group.
    pub deliveries: u32,
    /// Time at which the message was given up.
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
    /// Bytes of the messages.
    pub bytes: u64,
    /// Number of dead letters.
    pub dead_letters: u64,
    /// Number of groups.
    pub groups: u64,
    /// Number of consumers.
    pub consumers: u64,
    /// Messages since the start of each queue's leader, by their fate.
    pub counts: BTreeMap<String, u64>,
    /// Time since the start of the node that answers.
    pub uptime_ms: u64,
    /// Nodes that have not answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

impl QueueSummary {
    pub(super) async fn of(queue: &Queue) -> Self {
        let node = queue.node();
        let info = queue.info();
        let mut oldest_unix_ms = info.oldest.map(unix_ms_of);
        if oldest_unix_ms.is_none() && info.messages > 0 {
            // The oldest message is only on a disk.
            oldest_unix_ms = queue.oldest().await.map(|oldest| oldest.time_unix_ms());
        }
        let dead = node.find_queue(&format!("{}{}", name::DEAD, info.name));
        let dead = dead.filter(|_| !info.name.starts_with(name::DEAD));
        let mut summary = Self {
            name: info.name.to_string(),
            messages: info.messages as u64,
            bytes: info.bytes,
            is_paused: info.is_paused,
            is_kept: info.is_kept,
            oldest_unix_ms,
            consumers: consumers(&info),
            dead_letters: dead.map_or(0, |dead| dead.info().messages as u64),
            groups: info.groups.iter().map(ConsumerGroup::of).collect(),
            counts: by_fate(&info.counts),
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

pub(super) fn by_fate(counts: &Counts) -> BTreeMap<String, u64> {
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
