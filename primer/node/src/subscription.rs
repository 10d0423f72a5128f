//! The application's topic subscriptions, which use MQTT topic filters (4.7).

use std::{
    collections::{BTreeMap, VecDeque},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
};

use futures_core::Stream;
use parking_lot::{Mutex, RwLock};
use primer_core::{
    message::Message as Stored,
    queue::Position,
    topic::{self, TopicError},
    trie::Trie,
};

use crate::{
    cluster::Confirmation,
    drops::{Drops, Reason},
    message::item::Item,
    queue::Envelope,
    services::{Handle, NodeServices},
};

#[derive(Debug, Default)]
struct SubscriberBuffer {
    messages: VecDeque<Envelope>,
    missed: u64,
    waker: Option<Waker>,
    is_closed: bool,
}

#[derive(Debug)]
struct TopicSubscriber {
    filter: Box<str>,
    waiting: Mutex<SubscriberBuffer>,
    messages_max: usize,
}

/// The application's subscriptions.
#[derive(Debug, Default)]
pub(crate) struct LocalSubscriptions {
    subscribers: RwLock<Trie<u64, Arc<TopicSubscriber>>>,
    all: Mutex<BTreeMap<u64, Arc<TopicSubscriber>>>,
    /// Number of subscriptions, readable without a lock.
    count: AtomicUsize,
    next: AtomicU64,
}

impl LocalSubscriptions {
    pub(crate) fn add(
        self: &Arc<Self>,
        services: &Arc<NodeServices>,
        filter: &str,
        messages_max: usize,
    ) -> Result<Subscription, FilterError> {
        let wrong = |why| FilterError { filter: filter.to_owned(), why };
        topic::check_filter(filter).map_err(wrong)?;
        let key = self.next.fetch_add(1, Ordering::Relaxed);
        let subscriber = Arc::new(TopicSubscriber {
            filter: filter.into(),
            waiting: Mutex::default(),
            messages_max: messages_max.max(1),
        });
        let inserted = self.subscribers.write().insert(filter, None, key, Arc::clone(&subscriber));
        inserted.map_err(|_| wrong(TopicError::TooLong))?;
        self.all.lock().insert(key, Arc::clone(&subscriber));
        self.count.fetch_add(1, Ordering::AcqRel);
        let confirmation = services.cluster().and_then(|cluster| cluster.routes().subscribe(std::iter::once(filter)));
        Ok(Subscription {
            all: Arc::clone(self),
            services: services.handle(services),
            filter: filter.into(),
            key,
            subscriber,
            confirmation,
        })
    }

    pub(crate) fn is_any(&self) -> bool {
        self.count.load(Ordering::Acquire) > 0
    }

    /// Delivers a message to the matching subscriptions. Returns true if there are any.
    pub(crate) fn deliver(&self, message: &Stored, unix_ms: u64, missed: &Drops) -> bool {
        if !self.is_any() {
            return false;
        }
        let mut subscribers: Vec<Arc<TopicSubscriber>> = Vec::new();
        self.subscribers.read().matching(message.topic(), |node| {
            subscribers.extend(node.direct().map(|(_, subscriber)| Arc::clone(subscriber)));
        });
        if subscribers.is_empty() {
            return false;
        }
        let envelope = Envelope::new(Arc::new(Item::plain(message.compact(), unix_ms)), Position(0));
        for subscriber in subscribers {
            let mut waiting = subscriber.waiting.lock();
            if waiting.messages.len() >= subscriber.messages_max {
                waiting.missed += 1;
                missed.add(Reason::SlowConsumer, 1);
                continue;
            }
            waiting.messages.push_back(envelope.clone());
            let waker = waiting.waker.take();
            drop(waiting);
            waker.into_iter().for_each(Waker::wake);
        }
        true
    }

    /// Returns every subscription's filter, including duplicates.
    pub(crate) fn filters(&self) -> Vec<Box<str>> {
        self.all.lock().values().map(|subscriber| subscriber.filter.clone()).collect()
    }

    pub(crate) fn close(&self) {
        let subscribers: Vec<Arc<TopicSubscriber>> = self.all.lock().values().cloned().collect();
        for subscriber in subscribers {
            let mut waiting = subscriber.waiting.lock();
            waiting.is_closed = true;
            let waker = waiting.waker.take();
            drop(waiting);
            waker.into_iter().for_each(Waker::wake);
        }
    }
}

/// A [`Stream`] of messages published to matching topics.
///
/// Messages that arrive while the buffer is full are dropped and counted. If you cannot afford to miss messages,
/// consume from a queue bound to the topics instead.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = primer::Node::builder().start().await?;
/// let mut temperatures = node.subscribe("sensors/+/temp", 100)?;
/// node.publish(primer::Message::new("21.5").topic("sensors/kitchen/temp")).await?;
/// let reading = temperatures.next().await.expect("node is running");
/// assert_eq!((reading.topic(), reading.text()), ("sensors/kitchen/temp", Some("21.5")));
/// # node.shutdown(std::time::Duration::from_secs(1)).await; Ok(()) }
/// ```
pub struct Subscription {
    all: Arc<LocalSubscriptions>,
    services: Handle<NodeServices>,
    filter: Box<str>,
    key: u64,
    subscriber: Arc<TopicSubscriber>,
    confirmation: Option<Arc<Confirmation>>,
}

impl Subscription {
    /// Waits until the subscription has propagated to every node in the cluster. Returns immediately outside a cluster.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future only stops waiting.
    pub async fn known_everywhere(&self) {
        if let Some(confirmation) = &self.confirmation {
            // Nodes never reject a row.
            let _ = confirmation.wait().await;
        }
    }

    /// Waits for the next message. Returns `None` when the node is shutting down.
    ///
    /// # Cancel safety
    /// This method is cancel safe. No message is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Envelope> {
        std::future::poll_fn(|cx| self.poll_message(cx)).await
    }

    /// Returns the next message without waiting, or `None` if there is none.
    pub fn try_next(&mut self) -> Option<Envelope> {
        self.subscriber.waiting.lock().messages.pop_front()
    }

    /// Returns the number of messages that were dropped because the buffer was full.
    #[must_use]
    pub fn missed(&self) -> u64 {
        self.subscriber.waiting.lock().missed
    }

    fn poll_message(&self, cx: &Context<'_>) -> Poll<Option<Envelope>> {
        let mut waiting = self.subscriber.waiting.lock();
        if let Some(message) = waiting.messages.pop_front() {
            return Poll::Ready(Some(message));
        }
        if waiting.is_closed {
            return Poll::Ready(None);
        }
        waiting.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// Omits the node's other subscriptions.
impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription").field("subscriber", &self.subscriber).finish_non_exhaustive()
    }
}

impl Stream for Subscription {
    type Item = Envelope;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Envelope>> {
        self.poll_message(cx)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let all = &self.all;
        all.subscribers.write().remove(&self.filter, None, self.key);
        all.all.lock().remove(&self.key);
        all.count.fetch_sub(1, Ordering::AcqRel);
        if let Some(cluster) = self.services.cluster() {
            cluster.routes().unsubscribe(std::iter::once(&*self.filter));
        }
    }
}

/// An error returned when subscribing with an invalid topic filter.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let error = node.subscribe("a/#/b", 10).unwrap_err();
/// assert!(error.to_string().starts_with("invalid topic filter \"a/#/b\""));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid topic filter {filter:?}: {why}")]
#[non_exhaustive]
pub struct FilterError {
    /// The invalid filter.
    pub filter: String,
    /// Why the filter is invalid.
    pub why: TopicError,
}
