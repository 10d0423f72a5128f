//! Messages as script values. Copies share memory until one is modified.

use std::{sync::Arc, time::Duration};

use rhai::ImmutableString;

/// Maximum number of payload bytes shown when a message is displayed.
const SHOWN_BYTES_MAX: usize = 200;

/// The stage of message processing in which a rule runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum RuleStage {
    /// After routing, as a consumer group.
    #[default]
    Queued,
    /// Before routing, as part of the publish.
    Ingress,
}

/// Read-only message metadata.
#[derive(Debug, Clone, Default)]
pub struct MessageOrigin {
    /// The publisher's client identifier.
    pub client: Option<Arc<str>>,
    /// The publisher's username.
    pub user: Option<Arc<str>>,
    /// The publish time, in Unix milliseconds.
    pub time_unix_ms: u64,
    /// The queue that the message came from.
    pub queue: Option<Arc<str>>,
    /// The message's position in its queue.
    pub position: u64,
    /// Number of deliveries to the rule, including this one.
    pub attempt: u32,
    /// Number of rules that the message has passed through.
    pub hops: u8,
    /// For a dead letter, the original queue, the reason and the delivery count.
    pub dead: Option<(Arc<str>, &'static str, u32)>,
    /// True if this is the last message of a topic that has gone silent, rather than a new message.
    pub is_silent: bool,
    /// True if this is a timer tick rather than a publish.
    pub is_tick: bool,
    /// ID of the cluster node that the publisher was connected to, if known. Only set for `silence` rules.
    pub node: Option<u64>,
}

/// A message with copy-on-write content.
#[derive(Debug, Clone)]
pub struct Msg(Arc<MessageContent>);

/// The content of a [`Msg`].
#[derive(Debug, Clone, Default)]
pub struct MessageContent {
    /// The topic name.
    pub topic: ImmutableString,
    /// The raw payload bytes.
    pub payload: Arc<[u8]>,
    /// Quality of service, 0 to 2.
    pub qos: u8,
    /// The retain flag.
    pub retain: bool,
    /// Properties, encoded as in [`primer_core::properties`].
    pub properties: Arc<[u8]>,
    /// Time until the message expires.
    pub ttl: Option<Duration>,
    /// Priority in a queue, 0 to 9.
    pub priority: Option<u8>,
    /// The ordering key used by queues.
    pub key: Option<Arc<[u8]>>,
    /// The deduplication ID used by queues.
    pub id: Option<Arc<[u8]>>,
    /// Read-only metadata.
    pub origin: Arc<MessageOrigin>,
}

impl Msg {
    /// Creates a message.
    #[must_use]
    pub fn new(content: MessageContent) -> Self {
        Self(Arc::new(content))
    }

    /// Returns the content.
    #[must_use]
    pub fn content(&self) -> &MessageContent {
        &self.0
    }

    /// Returns a mutable reference to the content. Copies of the message are not affected.
    pub fn content_mut(&mut self) -> &mut MessageContent {
        Arc::make_mut(&mut self.0)
    }

    /// Returns the combined size of the topic, properties and payload in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.topic.len() + self.0.properties.len() + self.0.payload.len()
    }

    /// Returns true if both messages share the same memory, meaning neither has been modified.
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
