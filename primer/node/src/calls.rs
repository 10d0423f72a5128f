//! Request and response over queues. The caller sets a response topic, `$reply/ID`, and waits for a message there.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use hashbrown::HashMap;
use parking_lot::Mutex;
use primer_core::address::{REPLY, Target};
use tokio::sync::oneshot;

use crate::publish;
use crate::{
    Node,
    cluster::NodeId,
    inner::NodeParts,
    message::Message,
    queue::{Envelope, PushError, Queue},
};

/// Calls that wait for an answer.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    waiting: Mutex<HashMap<Box<str>, oneshot::Sender<Envelope>, foldhash::fast::RandomState>>,
    next: AtomicU64,
}

/// Error of a call without an answer.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use std::time::Duration;
/// use primer::error::CallError;
/// let soon = Duration::from_millis(10);
/// let nobody = node.queue("jobs")?.call("are you there?", soon).await;
/// assert_eq!(nobody.unwrap_err(), CallError::TimedOut(soon));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The queue did not accept the message.
    #[error(transparent)]
    Push(#[from] PushError),
    /// No answer arrived in time. A consumer may have handled the message nevertheless. The message expires with the
    /// call, unless it has a time to live of its own.
    #[error("no answer came within {0:?}")]
    TimedOut(Duration),
}

/// Registration of a waiting call. Dropping the registration removes the call.
struct Waiting<'c> {
    calls: &'c Calls,
    topic: Box<str>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.calls.waiting.lock().remove(&self.topic);
    }
}

impl Calls {
    /// Passes an answer to the waiting call. Returns true if the call still waited.
    pub(crate) fn answer(&self, topic: &str, answer: Envelope) -> bool {
        let waiting = self.waiting.lock().remove(topic);
        waiting.is_some_and(|waiting| waiting.send(answer).is_ok())
    }
}

impl Queue {
    /// Pushes a message and waits for the answer of the consumer, sent with [`crate::Delivery::reply`] or by a publish
    /// to the message's response topic. The message expires after `timeout`, unless it has a time to live of its own.
    ///
    /// # Errors
    /// Fails if the queue does not accept the message, or if no answer arrives in time.
    ///
    /// # Cancel safety
    /// This method is not cancel safe: once the future has been polled, a consumer may get the message even if the
    /// future is dropped.
    pub async fn call(&self, message: impl Into<Message>, timeout: Duration) -> Result<Envelope, CallError> {
        let calls = &self.node().parts.calls;
        let number = calls.next.fetch_add(1, Ordering::Relaxed);
        let node = self.node().cluster().map_or_else(String::new, |cluster| format!("@{}", cluster.node()));
        let topic: Box<str> = format!("{REPLY}{:x}-{number}{node}", self.node().parts.services.clock.unix_ms()).into();
        let (tell, told) = oneshot::channel();
        calls.waiting.lock().insert(topic.clone(), tell);
        let waiting = Waiting { calls, topic };
        let message = message.into().answered_at(&waiting.topic, &number.to_be_bytes()).within(timeout);
        let answer = async {
            self.push(message).await?;
            Ok(told.await.ok())
        };
        match tokio::time::timeout(timeout, answer).await {
            Ok(Ok(Some(answer))) => Ok(answer),
            Ok(Err(error)) => Err(CallError::Push(error)),
            Ok(Ok(None)) | Err(_) => Err(CallError::TimedOut(timeout)),
        }
    }
}

/// Answers a message that has a response topic.
pub(crate) fn reply(node: &Node, asked: &Envelope, payload: &[u8]) {
    let is_internal = |topic| Target::parse(topic, u32::MAX).is_ok_and(|target| target.address.is_for_operators());
    let Some(topic) = asked.response_topic().filter(|topic| !is_internal(topic)) else { return };
    let mut message = Message::new(payload).topic(topic);
    if let Some(data) = asked.correlation_data() {
        message = message.correlation_data(data);
    }
    // No acknowledgement depends on the confirmation.
    let _ = publish::publish_now(node, &message, None);
}

/// Passes a message published to a response topic to its waiting call, at the node that the topic names.
pub(crate) fn deliver(parts: &NodeParts, message: &primer_core::message::Message) -> bool {
    let node = message.topic().rsplit_once('@').and_then(|(_, node)| u64::from_str_radix(node, 16).ok()).map(NodeId);
    if let Some((cluster, node)) = parts.services.cluster().zip(node).filter(|(cluster, node)| cluster.node() != *node)
    {
        return cluster.send_reply(node, message);
    }
    let item = crate::queue::item::Item::plain(message.clone(), parts.services.clock.unix_ms());
    parts.calls.answer(message.topic(), Envelope::new(Arc::new(item), primer_core::queue::Position(0)))
}
