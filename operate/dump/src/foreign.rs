//! Dumps of retained messages from another broker, for import into Primer with [`restore`](super::restore).

use std::{
    borrow::Cow,
    io::Write,
    time::{SystemTime, UNIX_EPOCH},
};

use primer_mqtt::codec::{packet::QoS, properties::Properties as MqttProperties};

use super::{
    DumpError, Progress,
    dump::Writer,
    format::{Base64, Destination, Message, Properties},
};

/// Writer of a dump that contains only retained messages.
pub struct RetainedDump<'w> {
    writer: Writer<'w>,
}

impl<'w> RetainedDump<'w> {
    /// Begins a dump; `program` is the version for the first line.
    pub fn begin(program: &str, out: &'w mut dyn Write, progress: &'w mut dyn FnMut(&Progress)) -> Self {
        let mut writer = Writer::new(out, progress);
        writer.begin(program, SystemTime::now(), 0, None);
        Self { writer }
    }

    /// Adds the retained message of a topic, once per topic. Properties of a single delivery are dropped, and the
    /// message expiry interval counts from now.
    pub fn add(&mut self, topic: &str, payload: &[u8], qos: QoS, properties: MqttProperties<'_>) {
        let position = self.writer.messages();
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let now_ms = u64::try_from(now_ms).unwrap_or(u64::MAX);
        let expires = properties.message_expiry().map(|seconds| now_ms.saturating_add(u64::from(seconds) * 1000));
        self.writer.message(Message {
            sequence: position + 1,
            topic: Cow::Borrowed(topic),
            payload: Base64(Cow::Borrowed(payload)),
            properties: Properties::of(properties),
            expires_unix_ms: expires,
            to: vec![Destination::Retained { position, qos: qos as u8, stamp: None }],
        });
    }

    /// Ends the dump and returns its number of messages.
    ///
    /// # Errors
    /// Returns an error if the dump could not be written.
    pub fn end(self) -> Result<u64, DumpError> {
        let messages = self.writer.messages();
        self.writer.end(0).map(|_| messages)
    }
}
