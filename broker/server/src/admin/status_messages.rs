//! Lets `primer-inspect` publish alarms. This is kept out of the read-only [view](super::view).

use primer_core::message::{Message, MessageParts, NEVER_MS};
use primer_mqtt::codec::packet::QoS;

use crate::{
    bridging::BridgeHandle,
    publication::Publication,
    publish::{
        batch::PublishBatch,
        pipeline::{self, PublishRoute},
    },
};

/// A retained message in which the broker reports on itself.
#[derive(Debug)]
pub struct StatusMessage {
    /// A topic under `$SYS`.
    pub topic: String,
    /// An empty payload clears the retained message.
    pub payload: Vec<u8>,
    /// QoS to publish with.
    pub qos: QoS,
}

impl BridgeHandle {
    /// Publishes retained messages as the broker itself, in order and in one batch. Does not wait for the disk.
    pub fn publish_statuses(&self, messages: &[StatusMessage]) {
        let hub = &*self.0;
        let mut batch = PublishBatch::for_task(hub);
        for StatusMessage { topic, payload, qos } in messages {
            let message = Message::new(&MessageParts { topic, properties: &[], payload, expires_at_ms: NEVER_MS });
            let publication = Publication::from_message(&message, *qos, true, batch.now_ms);
            pipeline::publish_unacknowledged(hub, &mut batch, &publication, PublishRoute::Destinations);
        }
        batch.finish(hub);
    }
}
