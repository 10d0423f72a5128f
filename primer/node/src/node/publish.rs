//! Publishing from the application. Single publishes and transactions resolve their destinations the same way.
//!
//! A message is routed to the queues that its topic names or that are bound to it, to the application's subscriptions,
//! and to the [`Frontend`]'s subscribers. `primer-broker` does the same for publishes from MQTT clients.
//!
//! An application without a frontend knows nothing about sessions, retained messages or bridges. If its cluster has a
//! broker, the message is therefore pushed to the delayed-message queue, and one broker publishes it from there
//! (docs/design/cluster.md#embedded-nodes).

use std::{borrow::Cow, sync::Arc, task::Waker};

use primer_core::{
    address::{Address, LOG, TopicTarget, queue_topic},
    commit::Refused,
    message::Message as Stored,
};
use primer_mesh::membership::ObservedMember;

use super::{Node, parts::NodeParts, queue_handle::Queue, transaction::JointCommit};
use crate::{
    cluster::{Cluster, Confirmation, DeliveryScope, ForwardedMessage, InboundMessage, Receivers},
    drops::Reason,
    log::appender::{self, PreparedRecord},
    message::{
        Message, MessageError,
        ingress::{IngressDecision, IngressOutput},
        item::Sent,
    },
    queue::{PendingPush, PushError, QueueError, queues::ReplyPublisher, request_reply},
};

/// A network protocol server with its own subscribers.
pub trait Frontend: Send + Sync + std::fmt::Debug {
    /// Publishes the application's messages to the frontend's subscribers, its retained store and other nodes. Adds
    /// store changes to `joint`, if provided.
    ///
    /// # Errors
    /// Returns the first rejection by a destination.
    fn publish(&self, messages: &[(Stored, Sent)], joint: Option<&mut JointCommit>) -> Result<(), Refused>;

    /// Delivers messages from other nodes to the frontend's and the application's subscribers. The frontend must answer
    /// each message that has a [`ReplyTo`](crate::cluster::ReplyTo) by calling
    /// [`Cluster::answer`](crate::cluster::Cluster::answer).
    fn deliver(&self, messages: &[InboundMessage]);

    /// Reloads the retained messages for these topics from the cluster
    /// ([`Cluster::retained`](crate::cluster::Cluster::retained)) after other nodes have changed them.
    fn retain(&self, topics: &[Box<str>]);

    /// Applies the rows with these keys ([`Cluster::sessions`](crate::cluster::Cluster::sessions)) after other
    /// nodes have changed them.
    fn apply_session_rows(&self, keys: &[Box<str>]);

    /// Called when another node may have changed an entry in a shared table.
    fn change_table(&self, name: &str);

    /// Called when the membership view ([`Cluster::membership`](crate::cluster::Cluster::membership)) changes.
    fn handle_view_change(&self);
}

/// An error returned when publishing fails. Some subscribers may still have received the message.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let error = node.publish(primer::Message::new("x").topic("a/#")).await.unwrap_err();
/// assert!(error.to_string().starts_with("invalid publish topic \"a/#\""));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The message is invalid.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The topic refers to a queue that cannot be created.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// A queue or a broker's subscriber rejected the message.
    #[error("failed to publish to {topic:?}: {why}")]
    Refused {
        /// The topic that the message was published to.
        topic: String,
        /// Why the message was rejected.
        why: Refused,
    },
}

impl primer_diagnostic::Hint for PublishError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Message(_) => None,
            Self::Queue(error) => error.hint(),
            Self::Refused { why, .. } => why.hint(),
        }
    }
}

/// Confirmations that a publish waits for.
#[derive(Default)]
pub(crate) struct PublishConfirmations {
    pub(crate) queues: Vec<(Queue, PendingPush)>,
    pub(crate) logs: Vec<Arc<Confirmation>>,
}

pub(crate) struct PublishDestinations {
    pub(crate) queues: Vec<Queue>,
    pub(crate) records: Vec<PreparedRecord>,
    /// True if the message is also passed to [`show`], which delivers it to subscribers or to a caller awaiting a
    /// reply.
    pub(crate) is_shown: bool,
}

/// Publishes a message without waiting for the queues. If `waits` is provided, the pending pushes are added to it for
/// the caller to await.
pub(crate) fn publish_now(
    node: &Node,
    message: &Message,
    waits: Option<&mut PublishConfirmations>,
) -> Result<bool, PublishError> {
    let message = &*outgoing(node, message);
    let built = message.build(node.parts.services.clock.now_ms(), "")?;
    let Some(ingress) = node.backend().ingress_for_topic(built.topic()) else {
        return route(node, message, None, &built, waits);
    };
    let admission = ingress.admit(&message.arriving(&built));
    match admission {
        IngressDecision::Pass => route(node, message, None, &built, waits),
        IngressDecision::Refused(why) => {
            let topic = built.topic().to_owned();
            node.parts.services.drops.add(crate::drops::reason_of(why), 1);
            Err(PublishError::Refused { topic, why })
        }
        IngressDecision::Changed { message, products, draft, undo } => {
            let is_dropped = message.is_none();
            let done = route_all(node, message, products, waits);
            if done.is_err() {
                undo.run();
                return done;
            }
            if let Some(storage) = node.parts.services.storage() {
                storage.store().note(draft);
            }
            if is_dropped {
                node.parts.services.drops.add(Reason::DroppedByRule, 1);
            }
            done
        }
    }
}

/// Publishes the modified message and the outputs of an ingress. Returns true if any of them had a destination. Stops
/// at the first rejection.
fn route_all(
    node: &Node,
    message: Option<Message>,
    products: Vec<IngressOutput>,
    mut waits: Option<&mut PublishConfirmations>,
) -> Result<bool, PublishError> {
    // Route to queues first, because they may reject the message.
    let (queued, shown): (Vec<IngressOutput>, Vec<IngressOutput>) =
        products.into_iter().partition(|product| product.queue.is_some());
    let passed_through = message.map(|message| IngressOutput { queue: None, message });
    let mut reached = false;
    for IngressOutput { queue, message } in queued.into_iter().chain(passed_through).chain(shown) {
        let topic = queue.as_ref().map_or_else(String::new, |queue| queue_topic(queue));
        let built = message.build(node.parts.services.clock.now_ms(), &topic)?;
        reached |= route(node, &message, queue.as_deref(), &built, waits.as_deref_mut())?;
    }
    Ok(reached)
}

fn route(
    node: &Node,
    message: &Message,
    queue: Option<&str>,
    built: &Stored,
    mut waits: Option<&mut PublishConfirmations>,
) -> Result<bool, PublishError> {
    let refused = |why| PublishError::Refused { topic: built.topic().to_owned(), why };
    let PublishDestinations { queues, records, is_shown } = destinations(node, queue, message, built)?;
    let mut reached = !queues.is_empty() || !records.is_empty();
    // `queue` is only ever set by an ingress.
    let is_tapped = is_shown || queue.is_some();
    for queue in queues {
        let options = message.push_options(built, &queue.definition()).tapped(is_tapped);
        match queue.pusher().begin_published(built, options) {
            Ok(pending) => {
                if let Some(waits) = &mut waits {
                    waits.queues.push((queue, pending));
                }
            }
            Err(PushError::Refused { why, .. }) => return Err(refused(why)),
            Err(PushError::Message(error)) => return Err(error.into()),
        }
    }
    for append in records {
        let confirmation = append().map_err(refused)?;
        if let Some(waits) = &mut waits {
            waits.logs.push(confirmation);
        }
    }
    if is_shown {
        reached |= show(node, &[(built.clone(), message.sent)], None).map_err(refused)?;
    }
    Ok(reached)
}

/// Converts a message addressed to a topic into the form that this node publishes.
pub(crate) fn outgoing<'m>(node: &Node, message: &'m Message) -> Cow<'m, Message> {
    // A member without a name has just connected and hasn't identified itself yet.
    let is_broker = |member: &ObservedMember| member.has_clients() && !member.name.is_empty();
    let has_broker = |cluster: &Cluster| cluster.membership().members().iter().any(is_broker);
    let needs_broker = node.parts.frontend().is_none() && node.cluster().is_some_and(has_broker);
    match needs_broker.then(|| TopicTarget::parse(message.topic_or_empty(), u32::MAX)) {
        Some(Ok(TopicTarget { topic, address: Address::Topic, delay_s })) => {
            Cow::Owned(message.for_broker(topic, delay_s.unwrap_or(0)))
        }
        _ => Cow::Borrowed(message),
    }
}

/// Returns the destinations for a message sent to `queue`, which may be `$log/NAME`, or otherwise to its topic.
///
/// # Errors
/// Fails if the named queue cannot be created or the named log does not exist.
pub(crate) fn destinations(
    node: &Node,
    queue: Option<&str>,
    message: &Message,
    built: &Stored,
) -> Result<PublishDestinations, PublishError> {
    if message.broker_delay_ms.is_some() {
        return Ok(PublishDestinations {
            queues: vec![node.backend().delayed_queue()?],
            records: Vec::new(),
            is_shown: false,
        });
    }
    if let Some(name) = queue.filter(|name| !name.starts_with(LOG)) {
        return Ok(PublishDestinations { queues: vec![node.queue(name)?], records: Vec::new(), is_shown: false });
    }
    let topic = queue.unwrap_or(built.topic());
    let records = appender::prepare_records(&node.parts.log_host, topic, &built.parts(), message.origin());
    let records = records.map_err(|why| PublishError::Refused { topic: topic.to_owned(), why })?;
    let is_shown = !matches!(Address::of(topic), Address::Queue(_) | Address::Log(_));
    Ok(PublishDestinations { queues: node.backend().queues_of(topic)?, records, is_shown })
}

/// Delivers messages to the application's and the frontend's subscribers, and replies to the calls awaiting them.
/// Returns true if the application received any of the messages.
///
/// # Errors
/// Returns the frontend's first rejection, after all messages have been offered.
pub(crate) fn show(
    node: &Node,
    messages: &[(Stored, Sent)],
    mut joint: Option<&mut JointCommit>,
) -> Result<bool, Refused> {
    let parts = &node.parts;
    let unix_ms = node.parts.services.clock.unix_ms();
    let is_answer = |message: &Stored| Address::of(message.topic()) == Address::Reply;
    let mut reached = false;
    let mut wakers = Vec::new();
    // A frontend forwards messages to other nodes itself, because it knows which share groups it has already served.
    let cluster = node.cluster().filter(|cluster| cluster.has_routes() && parts.frontend().is_none());
    for (message, sent) in messages {
        if is_answer(message) {
            reached |= request_reply::deliver(&parts.calls, &parts.services, message);
            continue;
        }
        reached |= parts.subscriptions.deliver(message, unix_ms, &parts.services.drops);
        if let Some(cluster) = cluster {
            let forwarded = ForwardedMessage { message: message.clone(), qos: sent.qos, retain: sent.retain };
            if let (Some(Receivers::Awaited(sent)), Some(joint)) =
                (cluster.publish(&[forwarded], &DeliveryScope::default(), None, &mut wakers).pop(), &mut joint)
            {
                joint.confirmations.push(sent);
            }
        }
    }
    wakers.into_iter().for_each(Waker::wake);
    let Some(frontend) = parts.frontend() else { return Ok(reached) };
    let mut refused = None;
    // Replies are rare, so the other messages usually reach the frontend in one batch.
    for messages in messages.split(|(message, _)| is_answer(message)).filter(|messages| !messages.is_empty()) {
        if let Err(why) = frontend.publish(messages, joint.as_deref_mut()) {
            refused.get_or_insert(why);
        }
    }
    refused.map_or(Ok(reached), Err)
}

impl ReplyPublisher for NodeParts {
    fn publish_unawaited(self: Arc<Self>, message: &Message) {
        // No acknowledgement depends on the confirmation.
        let _ = publish_now(&Node { parts: self }, message, None);
    }
}
