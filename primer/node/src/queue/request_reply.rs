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
use primer_core::address::{REPLY, TopicTarget};
use tokio::sync::oneshot;

use super::{Envelope, PushError, queues::Queues};
use crate::{
    cluster::NodeId,
    message::{Message, item::Item},
    services::NodeServices,
};

/// Calls waiting for a reply.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    waiting: Mutex<HashMap<Box<str>, oneshot::Sender<Envelope>, foldhash::fast::RandomState>>,
    next: AtomicU64,
}

/// An error returned when a call does not get a reply.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use std::time::Duration;
/// use primer::error::CallError;
/// let timeout = Duration::from_millis(10);
/// let result = node.queue("jobs")?.call("are you there?", timeout).await;
/// assert_eq!(result.unwrap_err(), CallError::TimedOut(timeout));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The queue did not accept the message.
    #[error(transparent)]
    Push(#[from] PushError),
    /// No reply arrived in time, although a consumer may have processed the message. The message expires when the call
    /// times out, unless it has its own time to live.
    #[error("timed out after {0:?} waiting for a reply")]
    TimedOut(Duration),
}

impl primer_diagnostic::Hint for CallError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Push(error) => error.hint(),
            Self::TimedOut(_) => None,
        }
    }
}

/// The registration of a pending call. Dropping it unregisters the call.
pub(crate) struct CallRegistration<'c> {
    calls: &'c Calls,
    topic: Box<str>,
    number: u64,
}

impl Drop for CallRegistration<'_> {
    fn drop(&mut self) {
        self.calls.waiting.lock().remove(&self.topic);
    }
}

impl CallRegistration<'_> {
    /// Sets the call's response topic and correlation data on a request.
    pub(crate) fn ask(&self, request: Message) -> Message {
        request.answered_at(&self.topic, &self.number.to_be_bytes())
    }
}

impl Calls {
    /// Registers a call and returns the receiver for its reply.
    pub(crate) fn begin(&self, services: &NodeServices) -> (CallRegistration<'_>, oneshot::Receiver<Envelope>) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let node = services.cluster().map_or_else(String::new, |cluster| format!("@{}", cluster.node()));
        let topic: Box<str> = format!("{REPLY}{:x}-{number}{node}", services.clock.unix_ms()).into();
        let (reply_tx, reply_rx) = oneshot::channel();
        self.waiting.lock().insert(topic.clone(), reply_tx);
        (CallRegistration { calls: self, topic, number }, reply_rx)
    }

    /// Passes a reply to the pending call. Returns true if the call was still waiting.
    pub(crate) fn answer(&self, topic: &str, answer: Envelope) -> bool {
        let waiting = self.waiting.lock().remove(topic);
        waiting.is_some_and(|waiting| waiting.send(answer).is_ok())
    }
}

/// Replies to a message that has a response topic.
pub(crate) fn reply(queues: &Queues, asked: &Envelope, payload: &[u8]) {
    let is_internal = |topic| TopicTarget::parse(topic, u32::MAX).is_ok_and(|target| target.address.is_for_operators());
    let Some(topic) = asked.response_topic().filter(|topic| !is_internal(topic)) else { return };
    let mut message = Message::new(payload).topic(topic);
    if let Some(data) = asked.correlation_data() {
        message = message.correlation_data(data);
    }
    if let Some(node) = queues.node.upgrade() {
        node.publish_unawaited(&message);
    }
}

/// Routes a message published to a response topic to its pending call, on the node named in the topic.
pub(crate) fn deliver(calls: &Calls, services: &NodeServices, message: &primer_core::message::Message) -> bool {
    let node = message.topic().rsplit_once('@').and_then(|(_, node)| u64::from_str_radix(node, 16).ok()).map(NodeId);
    if let Some((cluster, node)) = services.cluster().zip(node).filter(|(cluster, node)| cluster.node() != *node) {
        return cluster.send_reply(node, message);
    }
    let item = Item::plain(message.clone(), services.clock.unix_ms());
    calls.answer(message.topic(), Envelope::new(Arc::new(item), primer_core::queue::Position(0)))
}
