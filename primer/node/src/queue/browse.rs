//! Browsing: reads a queue page by page without modifying it. The queue is only locked to look up positions, and
//! on-disk messages are read afterward, so browsing doesn't delay consumers.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use primer_core::{
    queue::{DeliveryState, ItemOrStub, PeekedMessage, Position},
    topic,
};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{Envelope, load::read, shared_queue::SharedQueue};
use crate::{message::item::SharedItem, services::NodeServices, store::want};

/// Where to start browsing, and in which direction. In JSON, this is `"oldest"`, `"newest"`, `{"before": 7}` or `7`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", expecting = r#"expected "oldest", "newest", a position, or {"before": POSITION}"#)]
#[non_exhaustive]
pub enum BrowseFrom {
    /// Forward from the oldest message.
    #[default]
    Oldest,
    /// Backward from the newest message.
    Newest,
    /// Backward from just before this position.
    Before(#[serde(with = "PositionNumber")] Position),
    /// Forward from this position.
    #[serde(untagged)]
    Position(#[serde(with = "PositionNumber")] Position),
}

/// Serde shim for [`Position`], whose crate doesn't depend on serde.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Position")]
struct PositionNumber(u64);

impl BrowseFrom {
    /// Returns a start that continues in the same direction from the message at `position`.
    pub(crate) const fn resumed_at(self, position: Position) -> Self {
        match self {
            Self::Oldest | Self::Position(_) => Self::Position(position),
            Self::Newest | Self::Before(_) => Self::Before(Position(position.0.saturating_add(1))),
        }
    }
}

/// A query for [`Queue::browse`](crate::Queue::browse). A message must match all conditions. The default query selects
/// the 100 oldest messages.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::{Browse, BrowseFrom, Message};
/// let queue = node.queue("readings")?;
/// for celsius in ["20", "21", "22"] {
///     queue.push(Message::new(celsius).topic("house/kitchen")).await?;
/// }
/// let newest = Browse { from: BrowseFrom::Newest, messages_max: 2, ..Browse::default() };
/// let page = queue.browse(&newest).await;
/// let seen: Vec<_> = page.messages.iter().filter_map(|seen| seen.envelope.text()).collect();
/// assert_eq!(seen, ["22", "21"]);
/// assert!(page.next.is_some()); // more messages remain
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Browse {
    /// Where to start, and in which direction.
    pub from: BrowseFrom,
    /// Maximum number of messages per page, from 1 to 1,000. Defaults to 100.
    pub messages_max: usize,
    /// Selects only messages that match this topic filter.
    pub topic: Option<String>,
    /// Selects only messages published at or after this time.
    pub since: Option<SystemTime>,
    /// Selects only messages published before this time.
    pub until: Option<SystemTime>,
    /// Selects only messages that have this header and, if specified, this value.
    pub header: Option<(String, Option<String>)>,
}

impl Default for Browse {
    fn default() -> Self {
        Self { from: BrowseFrom::Oldest, messages_max: 100, topic: None, since: None, until: None, header: None }
    }
}

/// A message returned by browsing, with its delivery state.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Seen {
    /// The message.
    pub envelope: Envelope,
    /// Whether the message is ready, leased or delayed.
    pub state: DeliveryState,
}

/// A page of messages returned by [`Queue::browse`](crate::Queue::browse).
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Page {
    /// The messages, in the order they were browsed.
    pub messages: Vec<Seen>,
    /// Where the next page starts, or `None` at the end of the queue. Each call scans a limited number of messages, so
    /// a short or empty page is not necessarily the last.
    pub next: Option<BrowseFrom>,
    /// Number of messages that are corrupt or temporarily unreadable.
    pub unreadable: usize,
    /// Whether the page contains only this node's messages because no holder responded.
    pub is_partial: bool,
}

/// Maximum time that a page waits for the disk.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns up to `count` messages starting at `from`, or `None` if any of them is currently unreadable.
pub(crate) async fn peek(
    services: &NodeServices,
    shared_queue: &SharedQueue,
    from: Position,
    count: usize,
) -> Option<Vec<(Position, Envelope)>> {
    let peeked = shared_queue.state.lock().machine.inspect().peek(from, false, count);
    let read = read_all(services, shared_queue, peeked).await;
    read.into_iter().map(|(position, _, envelope)| Some((position, envelope?))).collect()
}

/// Returns the position of the newest message.
pub(crate) fn newest_position(shared_queue: &SharedQueue) -> Option<Position> {
    let newest = shared_queue.state.lock().machine.inspect().peek(Position(u64::MAX), true, 1);
    newest.first().map(|message| message.position)
}

/// Resolves peeked messages to envelopes, loading those that are on disk.
pub(crate) async fn read_all(
    services: &NodeServices,
    shared_queue: &SharedQueue,
    peeked: Vec<PeekedMessage<SharedItem>>,
) -> Vec<(Position, DeliveryState, Option<Envelope>)> {
    let queue = shared_queue.state.lock().kept.as_ref().map(|kept| kept.id);
    let mut stubs = Vec::new();
    let mut all: Vec<(Position, DeliveryState, Option<Envelope>)> = Vec::with_capacity(peeked.len());
    for entry in peeked {
        let envelope = match entry.left {
            ItemOrStub::Item(item) => Some(Envelope::new(item.0, entry.position)),
            ItemOrStub::Stub(stub) => {
                stubs.push((all.len(), stub));
                None
            }
        };
        all.push((entry.position, entry.state, envelope));
    }
    let (Some(queue), Some(storage)) = (queue, services.storage()) else { return all };
    if stubs.is_empty() {
        return all;
    }
    let wants = stubs.iter().map(|(_, stub)| want(queue, stub)).collect();
    let (reply_tx, reply_rx) = oneshot::channel();
    storage.store().load(wants, move |loaded| {
        // The caller may have given up.
        let _ = reply_tx.send(loaded);
    });
    let Ok(Ok(loaded)) = tokio::time::timeout(TIMEOUT, reply_rx).await else { return all };
    for ((index, stub), result) in stubs.iter().zip(&loaded) {
        let item = read(storage, result, stub);
        if let (Some(item), Some(place)) = (item, all.get_mut(*index)) {
            place.2 = Some(Envelope::new(Arc::new(item), stub.position));
        }
    }
    all
}

impl Browse {
    pub(crate) const fn has_conditions(&self) -> bool {
        self.topic.is_some() || self.since.is_some() || self.until.is_some() || self.header.is_some()
    }

    pub(crate) fn wants(&self, envelope: &Envelope) -> bool {
        let time = envelope.published_at();
        let header = |(name, value): &(String, Option<String>)| match value {
            Some(value) => envelope.headers().any(|(known, actual)| known == name && actual == value),
            None => envelope.header(name).is_some(),
        };
        self.topic.as_ref().is_none_or(|filter| topic::matches(filter, envelope.topic()))
            && self.since.is_none_or(|since| time >= since)
            && self.until.is_none_or(|until| time < until)
            && self.header.as_ref().is_none_or(header)
    }
}
