//! Prepares queue and log messages for a subscription, with a topic that matches its filter and user properties that
//! describe the delivery.

use primer::{DeadLetter, frontend::system::unix_ms_of, log::Record};
use primer_core::{
    address::{ACK, DeliveryForm},
    message::{Message, MessageParts},
    properties::{MessageProperty, PropertyIter, put, put_clean},
    text::cleaned,
};

/// Capacity that the properties buffer keeps after a large message.
const BUFFER_BYTES_KEPT: usize = 512;

/// User properties that only the broker may set. They are stripped from messages, because a publisher may have copied
/// them from a delivery, or may be trying to mislead the consumer.
const RESERVED: [&str; 4] = ["primer-topic", "primer-ack", "primer-attempt", "primer-redelivered"];

/// Additional reserved properties for log records.
const RESERVED_IN_LOGS: [&str; 4] = ["primer-offset", "primer-provisional", "primer-time", "primer-skipped"];

/// A message being sent to a subscription, with its delivery metadata.
#[derive(Debug)]
pub(crate) struct OutgoingDelivery<'a> {
    pub(crate) message: &'a Message,
    /// The attempt number, starting at 1.
    pub(crate) attempt: u32,
    pub(crate) is_redelivered: bool,
    /// True if another node may have delivered the message. The client sees that delivery as an attempt.
    pub(crate) is_doubtful: bool,
    pub(crate) origin: ConsumeSource<'a>,
}

/// Where a message came from.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ConsumeSource<'a> {
    Queue(Option<&'a DeadLetter>),
    /// A log record, with the number of records known to be missing if there is a gap before it.
    Log(&'a Record, Option<u64>),
}

/// The subscription and client that a message is built for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeliveryTarget<'a> {
    pub(crate) form: DeliveryForm<'a>,
    /// The lease token, if the client acknowledges explicitly.
    pub(crate) token: Option<&'a str>,
    /// False before MQTT 5.0.
    pub(crate) gets_properties: bool,
}

impl OutgoingDelivery<'_> {
    /// Builds the message to send. `properties` is a scratch buffer that avoids an allocation per message.
    pub(crate) fn build(&self, to: DeliveryTarget<'_>, properties: &mut Vec<u8>) -> Message {
        let original = self.message.parts();
        let topic = to.form.topic(to.token.unwrap_or_default(), original.topic);
        properties.clear();
        properties.shrink_to(BUFFER_BYTES_KEPT);
        if to.gets_properties {
            self.put_properties(to, original.topic, properties);
        }
        if topic == original.topic && (!to.gets_properties || properties == original.properties) {
            return self.message.clone();
        }
        Message::new(&MessageParts { topic: &topic, properties, ..original })
    }

    fn put_properties(&self, to: DeliveryTarget<'_>, original_topic: &str, all: &mut Vec<u8>) {
        let is_record = matches!(self.origin, ConsumeSource::Log(..));
        let is_dead_letter = matches!(self.origin, ConsumeSource::Queue(Some(_)));
        let is_reserved = |name: &str| {
            RESERVED.contains(&name)
                || is_record && RESERVED_IN_LOGS.contains(&name)
                || is_dead_letter && name.starts_with("primer-dead-")
        };
        for property in PropertyIter::of(self.message.properties()) {
            if !matches!(property, MessageProperty::User(name, _) if is_reserved(name)) {
                // The property was already encoded once, so it fits.
                let _ = put(all, property);
            }
        }
        let mut add = |name: &str, value: &str| put_clean(all, name, value);
        if !to.form.keeps_topic {
            add("primer-topic", original_topic);
        }
        if let Some(token) = to.token {
            add("primer-ack", &format!("{ACK}{token}"));
        }
        let attempt = self.attempt.max(1 + u32::from(self.is_doubtful));
        if attempt > 1 {
            add("primer-attempt", &attempt.to_string());
        }
        if self.is_redelivered {
            add("primer-redelivered", "true");
        }
        match self.origin {
            ConsumeSource::Queue(None) => {}
            ConsumeSource::Queue(Some(letter)) => {
                add("primer-dead-reason", letter.reason);
                add("primer-dead-queue", &cleaned(&letter.queue));
                add("primer-dead-group", &cleaned(&letter.group));
                add("primer-dead-deliveries", &letter.deliveries.to_string());
                add("primer-dead-at", &letter.died_unix_ms.to_string());
            }
            ConsumeSource::Log(record, skipped) => {
                if record.is_provisional() {
                    add("primer-provisional", "true");
                } else {
                    add("primer-offset", &record.offset.to_string());
                }
                add("primer-time", &unix_ms_of(record.time).to_string());
                if let Some(skipped) = skipped {
                    add("primer-skipped", &skipped.to_string());
                }
            }
        }
    }
}
