//! Converts between the node's messages and those that rules use.

use std::{sync::Arc, time::Duration};

use primer::{
    Delivery, Message, NodeId,
    frontend::publish::{IngressMessage, IngressOutput},
};
use primer_core::address::DELAYED;

use crate::{
    message::{MessageContent, MessageOrigin, Msg},
    output::{EmittedMessage, OutputTarget},
    source::RuleSource,
};

/// Converts a queue delivery into a rule message. See [`MessageOrigin::node`] for `node`.
pub(crate) fn from_delivery(delivery: &Delivery, now_ms: u64, node: Option<NodeId>) -> Msg {
    let message = delivery.message();
    let item = delivery.envelope();
    let sent = item.sent();
    let dead = item.dead_letter().map(|dead| (Arc::clone(&dead.queue), dead.reason, dead.deliveries));
    let origin = MessageOrigin {
        client: item.publisher().map(Arc::from),
        user: item.user().map(Arc::from),
        time_unix_ms: item.time_unix_ms(),
        queue: Some(delivery.queue().into()),
        position: item.position().0,
        attempt: delivery.attempt(),
        hops: sent.hops,
        dead,
        is_silent: false,
        is_tick: false,
        node: node.map(|node| node.0),
    };
    let left_ms = message.expires_at_ms().saturating_sub(now_ms);
    let expires = message.expires_at_ms() != primer_core::message::NEVER_MS;
    Msg::new(MessageContent {
        topic: message.topic().into(),
        payload: message.payload().into(),
        qos: sent.qos,
        retain: sent.retain,
        properties: message.properties().into(),
        ttl: expires.then(|| Duration::from_millis(left_ms)),
        priority: Some(item.priority()),
        key: item.key().map(Arc::from),
        id: item.id().map(Arc::from),
        origin: Arc::new(origin),
    })
}

/// Converts an incoming publish into a rule message.
pub(crate) fn from_incoming_publish(arriving: &IngressMessage<'_>, unix_ms: u64, position: u64) -> Msg {
    let origin = MessageOrigin {
        client: arriving.client.cloned(),
        user: arriving.user.cloned(),
        time_unix_ms: unix_ms,
        position,
        attempt: 1,
        ..MessageOrigin::default()
    };
    Msg::new(MessageContent {
        topic: arriving.topic.into(),
        payload: arriving.payload.into(),
        qos: arriving.qos,
        retain: arriving.retain,
        properties: arriving.properties.into(),
        ttl: arriving.expiry_s.map(|seconds| Duration::from_secs(u64::from(seconds))),
        priority: None,
        key: None,
        id: None,
        origin: Arc::new(origin),
    })
}

/// Converts a rule's output for the node.
pub(crate) fn product(output: &EmittedMessage) -> IngressOutput {
    let mut message = message(&output.message);
    match (&output.target, output.delay) {
        (OutputTarget::Queue(queue), delay) => {
            if let Some(delay) = delay {
                message = message.delay(delay);
            }
            IngressOutput { queue: Some(queue.clone()), message }
        }
        (OutputTarget::Topic, None) => IngressOutput { queue: None, message },
        (OutputTarget::Topic, Some(delay)) => {
            let seconds = delay.as_millis().div_ceil(1000);
            let topic = format!("{DELAYED}{seconds}/{}", output.message.content().topic);
            IngressOutput { queue: None, message: message.topic(topic) }
        }
    }
}

/// Converts a rule message into a node message.
pub(crate) fn message(msg: &Msg) -> Message {
    let MessageContent { topic, payload, qos, retain, properties, ttl, priority, key, id, origin } = msg.content();
    let mut message = Message::new(&payload[..])
        .topic(topic.as_str())
        .properties(properties)
        .qos(*qos)
        .retain(*retain)
        .hops(origin.hops)
        .sent_by(origin.client.clone(), origin.user.clone());
    if let Some(ttl) = ttl {
        message = message.ttl(*ttl);
    }
    if let Some(priority) = priority {
        message = message.priority(*priority);
    }
    if let Some(key) = key {
        message = message.key(&key[..]);
    }
    match id {
        Some(id) => message.id(&id[..]),
        None => message,
    }
}

/// If the rule reads from a log, sets the message's position and time to its record's offset and time.
pub(crate) fn with_record_metadata(source: &RuleSource, mut message: Msg) -> Msg {
    if source.log().is_some() {
        let content = message.content_mut();
        if let Some([offset, unix_ms]) = content.id.take().as_deref().map(|id| id.as_chunks().0) {
            let origin = Arc::make_mut(&mut content.origin);
            origin.position = u64::from_le_bytes(*offset);
            origin.time_unix_ms = u64::from_le_bytes(*unix_ms);
            origin.queue = Some(source.to_string().into());
        }
    }
    message
}
