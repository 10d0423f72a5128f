//! Browsing: reads a queue page by page without changing it. The queue is locked only to look up positions, and
//! messages on the disk are read after that, so browsing does not delay consumers.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use primer_core::{
    limits::PEEK_MAX,
    queue::{Left, Peeked, Position, Standing},
    topic,
};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::shared_queue::SharedQueue;
use super::{Envelope, Queue, at_leader::AtLeader, item::Shared, reading::read};
use crate::journal::want;
use crate::services::Services;

/// Start and direction of browsing. In JSON, `"oldest"`, `"newest"`, `{"before": 7}` or `7`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", expecting = r#"expected "oldest", "newest", a position, or {"before": a position}"#)]
#[non_exhaustive]
pub enum BrowseFrom {
    /// From the oldest message to newer ones.
    #[default]
    Oldest,
    /// From the newest message to older ones.
    Newest,
    /// From before a position to older messages.
    Before(#[serde(with = "PositionNumber")] Position),
    /// From a position to newer messages.
    #[serde(untagged)]
    Position(#[serde(with = "PositionNumber")] Position),
}

/// JSON of a [`Position`], whose crate does without serde.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Position")]
struct PositionNumber(u64);

impl BrowseFrom {
    /// Returns the start of a page that goes on in the same direction, with the message at a position.
    pub(crate) const fn resumed_at(self, position: Position) -> Self {
        match self {
            Self::Oldest | Self::Position(_) => Self::Position(position),
            Self::Newest | Self::Before(_) => Self::Before(Position(position.0.saturating_add(1))),
        }
    }
}

/// Query for [`Queue::browse`]. All conditions have to hold. The default selects the 100 oldest messages.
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
/// assert!(page.next.is_some()); // there is more
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Browse {
    /// Start and direction.
    pub from: BrowseFrom,
    /// Maximum number of messages on the page, 1 to 1,000. Default: 100.
    pub messages_max: usize,
    /// Topic filter that a message has to match.
    pub topic: Option<String>,
    /// Earliest publishing time, inclusive.
    pub since: Option<SystemTime>,
    /// Latest publishing time, exclusive.
    pub until: Option<SystemTime>,
    /// Header that a message has to have, and optionally its value.
    pub header: Option<(String, Option<String>)>,
}

impl Default for Browse {
    fn default() -> Self {
        Self { from: BrowseFrom::Oldest, messages_max: 100, topic: None, since: None, until: None, header: None }
    }
}

/// Message on a page.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Seen {
    /// The message.
    pub envelope: Envelope,
    /// Delivery state of the message.
    pub standing: Standing,
}

/// Result of [`Queue::browse`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Page {
    /// Messages in the order of browsing.
    pub messages: Vec<Seen>,
    /// Start of the next page; `None` at the end of the queue. Even a short or empty page may have a next page, because
    /// the number of messages examined per page is limited.
    pub next: Option<BrowseFrom>,
    /// Number of messages whose records are damaged or cannot be read now.
    pub unreadable: usize,
    /// True if no holder has answered, so that the page has only the messages of this node.
    pub is_partial: bool,
}

/// Maximum number of messages examined per page.
const LOOKS_MAX: usize = 10_000;

/// Maximum number of messages that are read at a time.
const BATCH_MAX: usize = 256;

/// Bytes of messages after which a page ends, and that are read from the disk at a time.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Longest time that one page waits for the disk.
const PATIENCE: Duration = Duration::from_secs(10);

impl Queue {
    /// Returns a page of the messages in the queue. The queue does not change. In a cluster, messages and positions are
    /// those of the leader, or of this node if no leader answers.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn browse(&self, browse: &Browse) -> Page {
        match self.browse_at_leader(browse).await {
            AtLeader::Answered(page) => page,
            AtLeader::Here => self.browse_here(browse).await,
            AtLeader::Unanswered => Page { is_partial: true, ..self.browse_here(browse).await },
        }
    }

    /// Returns the oldest message. Only a node that does not hold all messages asks another one.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn oldest(&self) -> Option<Envelope> {
        let first = Browse { messages_max: 1, ..Browse::default() };
        let has_all = self.shared_queue.state.lock().figures_at_leader().is_none();
        let page = if has_all { self.browse_here(&first).await } else { self.browse(&first).await };
        page.messages.into_iter().next().map(|seen| seen.envelope)
    }

    /// Returns a page of the messages at this node.
    pub(super) async fn browse_here(&self, browse: &Browse) -> Page {
        let messages_max = browse.messages_max.clamp(1, PEEK_MAX);
        let mut page = Page::default();
        let (mut at, is_backward) = match browse.from {
            BrowseFrom::Oldest => (Some(Position(0)), false),
            BrowseFrom::Newest => (Some(Position(u64::MAX)), true),
            BrowseFrom::Position(position) => (Some(position), false),
            BrowseFrom::Before(position) => (position.0.checked_sub(1).map(Position), true),
        };
        // Without conditions, one message behind the page tells whether the queue goes on.
        let batch = if browse.has_conditions() { BATCH_MAX } else { BATCH_MAX.min(messages_max + 1) };
        let mut looks = 0;
        let mut page_bytes = 0;
        while let Some(from) = at
            && looks < LOOKS_MAX
            && page.messages.len() < messages_max
            && page_bytes < PAGE_BYTES_MAX
        {
            let wanted = batch.min(LOOKS_MAX - looks);
            let mut peeked = self.shared_queue.state.lock().machine.peek(from, is_backward, wanted);
            let found = peeked.len();
            peeked.truncate(readable_at_once(&peeked));
            let is_at_end = found < wanted && peeked.len() == found;
            looks += peeked.len();
            let next = |position: Position| match is_backward {
                true => position.0.checked_sub(1).map(Position),
                false => position.0.checked_add(1).map(Position),
            };
            at = if is_at_end { None } else { peeked.last().and_then(|last| next(last.position)) };
            let total = peeked.len();
            let envelopes = read_all(&self.node.parts.services, &self.shared_queue, peeked).await;
            for (index, (position, standing, envelope)) in envelopes.into_iter().enumerate() {
                let Some(envelope) = envelope else {
                    page.unreadable += 1;
                    continue;
                };
                if !browse.wants(&envelope) {
                    continue;
                }
                page_bytes += envelope.payload().len();
                page.messages.push(Seen { envelope, standing });
                if page.messages.len() == messages_max {
                    if index + 1 < total {
                        at = next(position);
                    }
                    break;
                }
            }
        }
        page.next = at.map(|at| browse.from.resumed_at(at));
        page
    }
}

/// Returns up to `count` messages from a position on; `None` if any of them cannot be read now.
pub(crate) async fn peek(
    services: &Services,
    shared_queue: &SharedQueue,
    from: Position,
    count: usize,
) -> Option<Vec<(Position, Envelope)>> {
    let peeked = shared_queue.state.lock().machine.peek(from, false, count);
    let read = read_all(services, shared_queue, peeked).await;
    read.into_iter().map(|(position, _, envelope)| Some((position, envelope?))).collect()
}

/// Returns the position of the newest message.
pub(crate) fn newest_position(shared_queue: &SharedQueue) -> Option<Position> {
    let newest = shared_queue.state.lock().machine.peek(Position(u64::MAX), true, 1);
    newest.first().map(|one| one.position)
}

/// Returns the messages found at a range of positions, and reads those on the disk.
pub(crate) async fn read_all(
    services: &Services,
    shared_queue: &SharedQueue,
    peeked: Vec<Peeked<Shared>>,
) -> Vec<(Position, Standing, Option<Envelope>)> {
    let queue = shared_queue.state.lock().kept.as_ref().map(|kept| kept.id);
    let mut stubs = Vec::new();
    let mut all: Vec<(Position, Standing, Option<Envelope>)> = Vec::with_capacity(peeked.len());
    for one in peeked {
        let envelope = match one.left {
            Left::Item(item) => Some(Envelope::new(item.0, one.position)),
            Left::Stub(stub) => {
                stubs.push((all.len(), stub));
                None
            }
        };
        all.push((one.position, one.standing, envelope));
    }
    let (Some(queue), Some(journal)) = (queue, services.journal()) else { return all };
    if stubs.is_empty() {
        return all;
    }
    let wants = stubs.iter().map(|(_, stub)| want(queue, stub)).collect();
    let (tell, told) = oneshot::channel();
    journal.store().load(wants, move |loaded| {
        // The asker may have given up.
        let _ = tell.send(loaded);
    });
    let Ok(Ok(loaded)) = tokio::time::timeout(PATIENCE, told).await else { return all };
    for ((index, stub), one) in stubs.iter().zip(&loaded) {
        let item = read(&services.clock, one, stub);
        if let (Some(item), Some(place)) = (item, all.get_mut(*index)) {
            place.2 = Some(Envelope::new(Arc::new(item), stub.position));
        }
    }
    all
}

/// Returns the number of messages at the front that one read from the disk may bring; at least one.
fn readable_at_once(peeked: &[Peeked<Shared>]) -> usize {
    let mut bytes = 0;
    let fills_page = |one: &Peeked<Shared>| {
        if let Left::Stub(stub) = &one.left {
            bytes += stub.len as usize;
        }
        bytes >= PAGE_BYTES_MAX
    };
    peeked.iter().position(fills_page).map_or(peeked.len(), |last| last + 1)
}

impl Browse {
    const fn has_conditions(&self) -> bool {
        self.topic.is_some() || self.since.is_some() || self.until.is_some() || self.header.is_some()
    }

    fn wants(&self, envelope: &Envelope) -> bool {
        let time = envelope.published_at();
        let header = |(name, value): &(String, Option<String>)| match value {
            Some(value) => envelope.headers().any(|(known, its)| known == name && its == value),
            None => envelope.header(name).is_some(),
        };
        self.topic.as_ref().is_none_or(|filter| topic::matches(filter, envelope.topic()))
            && self.since.is_none_or(|since| time >= since)
            && self.until.is_none_or(|until| time < until)
            && self.header.as_ref().is_none_or(header)
    }
}
