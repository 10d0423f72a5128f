//! Messages as script values. Copies share their memory until one of them is changed.

use std::{sync::Arc, time::Duration};

use rhai::ImmutableString;

/// Maximum number of payload bytes in the text form of a message.
const SHOWN_BYTES_MAX: usize = 200;

/// Stage of message processing at which a rule runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Stage {
    /// After the routing, as a consumer group.
    #[default]
    Queued,
    /// Before the routing, as part of the publish.
    Ingress,
}

/// Read-only metadata of a message.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    /// Client identifier of the publisher.
    pub client: Option<Arc<str>>,
    /// User name of the publisher.
    pub user: Option<Arc<str>>,
    /// Time of the publish, in milliseconds since 1970.
    pub time_unix_ms: u64,
    /// Queue from which the message was taken.
    pub queue: Option<Arc<str>>,
    /// Position of the message in the queue.
    pub position: u64,
    /// Number of deliveries to the rule, including the current delivery.
    pub attempt: u32,
    /// Number of rules through which the message has passed.
    pub hops: u8,
    /// Original queue, reason and number of deliveries, if the message is a dead letter.
    pub dead: Option<(Arc<str>, &'static str, u32)>,
    /// True if the message is the last message of a silent topic, and not a new message.
    pub is_silent: bool,
    /// True if the message is the tick of a timer, and no publish.
    pub is_tick: bool,
    /// ID of the cluster node that the publisher was connected to, if known. Only set for `silence` rules.
    pub node: Option<u64>,
}

/// Message with copy-on-write content.
#[derive(Debug, Clone)]
pub struct Msg(Arc<Content>);

/// Content of a message.
#[derive(Debug, Clone, Default)]
pub struct Content {
    /// Topic of the message.
    pub topic: ImmutableString,
    /// Payload of the message.
    pub payload: Arc<[u8]>,
    /// Quality of service, 0 to 2.
    pub qos: u8,
    /// True if the message is retained.
    pub retain: bool,
    /// Properties in the encoding of [`primer_core::properties`].
    pub properties: Arc<[u8]>,
    /// Time until the message expires.
    pub ttl: Option<Duration>,
    /// Priority in a queue, 0 to 9.
    pub priority: Option<u8>,
    /// Key by which a queue keeps messages in order.
    pub key: Option<Arc<[u8]>>,
    /// Identifier by which a queue detects duplicates.
    pub id: Option<Arc<[u8]>>,
    /// Read-only metadata.
    pub origin: Arc<Origin>,
}

impl Msg {
    /// Creates a message.
    #[must_use]
    pub fn new(content: Content) -> Self {
        Self(Arc::new(content))
    }

    /// Returns the content.
    #[must_use]
    pub fn content(&self) -> &Content {
        &self.0
    }

    /// Returns the content for changes. Copies of the message are not affected.
    pub fn content_mut(&mut self) -> &mut Content {
        Arc::make_mut(&mut self.0)
    }

    /// Returns the size of topic, properties and payload in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.topic.len() + self.0.properties.len() + self.0.payload.len()
    }

    /// Returns true if both messages share their memory, so neither has been changed.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl std::fmt::Display for Msg {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let content = self.content();
        let payload = &content.payload[..content.payload.len().min(SHOWN_BYTES_MAX)];
        let ellipsis = if payload.len() < content.payload.len() { "..." } else { "" };
        let topic = &content.topic;
        let qos = content.qos;
        let bytes = content.payload.len();
        write!(f, "{topic} (QoS {qos}, {bytes} bytes): {}{ellipsis}", payload.escape_ascii())
    }
}
