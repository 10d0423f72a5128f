//! Messages to push or publish, and their validation.

pub(crate) mod delayed;
pub(crate) mod ingress;
pub(crate) mod item;

use std::{sync::Arc, time::Duration};

use primer_core::{
    limits::{DEDUPE_ID_BYTES_MAX, PRIORITY_MAX},
    message::{Message as Stored, MessageParts, NEVER_MS},
    properties::{self, MessageProperty},
    topic,
};
use serde::Serialize;

use self::{
    delayed::delayed_note,
    ingress::IngressMessage,
    item::{PushOptions, Sent},
};
use crate::{clock::millis, definition::Definition};

/// A message to push or publish, with its headers and delivery options.
///
/// ```
/// use std::time::Duration;
/// let message = primer::Message::new("print 7 pages").priority(8).key("printer-3").ttl(Duration::from_secs(60));
/// # let _ = message;
/// ```
#[derive(Debug, Clone, Default)]
pub struct Message {
    topic: Option<String>,
    payload: Vec<u8>,
    properties: Vec<u8>,
    has_long_header: bool,
    priority: Option<u8>,
    key: Option<Vec<u8>>,
    id: Option<Vec<u8>>,
    delay: Option<Duration>,
    ttl: Option<Duration>,
    publisher: Option<Arc<str>>,
    user: Option<Arc<str>>,
    pub(crate) sent: Sent,
    /// Delay before a broker publishes the message. Only set by [`for_broker`](Self::for_broker).
    pub(crate) broker_delay_ms: Option<u64>,
}

/// An error returned when a message is invalid. Nothing was pushed or published.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let error = node.queue("jobs")?.push(primer::Message::new("x").priority(10)).await.unwrap_err();
/// assert_eq!(error.to_string(), "priority must be between 0 and 9, got 10");
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MessageError {
    /// The topic is not a valid topic name.
    #[error("invalid publish topic {topic:?}: {why}")]
    Topic {
        /// The invalid topic.
        topic: String,
        /// Why the topic is invalid.
        why: topic::TopicError,
    },
    /// A header, the content type, the response topic or the correlation data exceeds 65,535 bytes.
    #[error("header, content type, response topic or correlation data exceeds 65,535 bytes")]
    LongHeader,
    /// The priority is greater than 9.
    #[error("priority must be between 0 and {PRIORITY_MAX}, got {0}")]
    Priority(u8),
    /// The message ID is empty or too long.
    #[error("message ID must be 1 to {DEDUPE_ID_BYTES_MAX} bytes long, got {0}")]
    Id(usize),
    /// The combined size of the topic, headers and payload exceeds the limit.
    #[error("message size must be at most {MESSAGE_BYTES_MAX} bytes, got {0}")]
    TooLong(usize),
    /// A value pushed to a [`TypedQueue`](crate::TypedQueue) could not be serialized.
    #[error("failed to serialize message as JSON: {0}")]
    Json(String),
}

/// The maximum combined size of a message's topic, headers and payload, in bytes. This matches MQTT's packet size
/// limit.
pub const MESSAGE_BYTES_MAX: usize = 268_435_455;

impl Message {
    /// Creates a message with the given payload.
    #[must_use]
    pub fn new(payload: impl Into<Vec<u8>>) -> Self {
        Self { payload: payload.into(), ..Self::default() }
    }

    /// Creates a message by serializing `value` as JSON, and sets the content type to `application/json`. Use
    /// [`Envelope::json`] to deserialize it.
    ///
    /// ```
    /// #[derive(serde::Serialize)]
    /// struct Job<'a> { printer: &'a str, pages: u32 }
    /// let message = primer::Message::json(&Job { printer: "hall", pages: 7 })?.priority(8);
    /// # let _ = message;
    /// # Ok::<(), serde_json::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns an error if `value` contains a map with non-string keys, or if its `Serialize` implementation fails.
    ///
    /// [`Envelope::json`]: crate::Envelope::json
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self, serde_json::Error> {
        Ok(Self::new(serde_json::to_vec(value)?).content_type("application/json"))
    }

    /// Sets the topic, which determines where a published message goes. A message pushed without a topic gets the topic
    /// `$queue/NAME`.
    #[must_use]
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.topic = Some(topic.into());
        self
    }

    /// Adds a header. Header names may be repeated.
    #[must_use]
    pub fn header(self, name: &str, value: &str) -> Self {
        self.with(MessageProperty::User(name, value))
    }

    /// Sets the content type of the payload, such as `application/json`.
    #[must_use]
    pub fn content_type(self, content_type: &str) -> Self {
        self.with(MessageProperty::ContentType(content_type))
    }

    /// Sets the topic that consumers should reply to.
    #[must_use]
    pub fn response_topic(self, topic: &str) -> Self {
        self.with(MessageProperty::ResponseTopic(topic))
    }

    /// Sets the correlation data, which lets the requester match a reply to its request.
    #[must_use]
    pub fn correlation_data(self, data: &[u8]) -> Self {
        self.with(MessageProperty::CorrelationData(data))
    }

    /// Sets the priority, from 0 to 9. Higher priorities are delivered first. Defaults to the priority in the queue's
    /// definition.
    #[must_use]
    pub const fn priority(mut self, priority: u8) -> Self {
        self.priority = Some(priority);
        self
    }

    /// Sets the ordering key. Groups with [`Order::ByKey`](crate::Order::ByKey) deliver messages with the same key in
    /// order.
    #[must_use]
    pub fn key(mut self, key: impl Into<Vec<u8>>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets a message ID of 1 to 256 bytes. A queue with a [deduplication window](Definition::dedupe_window) accepts
    /// only one message per ID within that window.
    #[must_use]
    pub fn id(mut self, id: impl Into<Vec<u8>>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Delays delivery by the given duration.
    #[must_use]
    pub const fn delay(mut self, delay: Duration) -> Self {
        self.delay = Some(delay);
        self
    }

    /// Delays delivery until the given wall-clock time. A time in the past causes no delay.
    #[must_use]
    pub fn at(self, time: std::time::SystemTime) -> Self {
        let delay = time.duration_since(crate::system::wall_time()).unwrap_or_default();
        self.delay(delay)
    }

    /// Sets the time to live. A message that is not delivered within this time expires.
    #[must_use]
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets whether a published message is retained for future subscribers to its topic. This requires an MQTT broker,
    /// either running on this node or in the same cluster.
    #[must_use]
    pub const fn retain(mut self, retain: bool) -> Self {
        self.sent.retain = retain;
        self
    }

    /// Sets the QoS, from 0 to 2, at which MQTT subscribers receive a published message. Defaults to 1.
    #[must_use]
    pub const fn qos(mut self, qos: u8) -> Self {
        self.sent.qos = if qos > 2 { 2 } else { qos };
        self
    }

    /// Sets the time to live to `timeout`, unless the message already has one.
    pub(crate) fn within(mut self, timeout: Duration) -> Self {
        self.ttl.get_or_insert(timeout);
        self
    }

    pub(crate) fn topic_or_empty(&self) -> &str {
        self.topic.as_deref().unwrap_or_default()
    }

    fn with(mut self, property: MessageProperty<'_>) -> Self {
        self.has_long_header |= !properties::put(&mut self.properties, property);
        self
    }

    /// Sets the publisher, and assigns an ID if the message has none.
    pub(crate) fn identified(mut self, publisher: &Arc<str>, number: u64) -> Self {
        self.id.get_or_insert_with(|| format!("{publisher}:{number}").into_bytes());
        self.publisher = Some(Arc::clone(publisher));
        self
    }

    /// Sets the response topic and correlation data for a call.
    pub(crate) fn answered_at(self, topic: &str, data: &[u8]) -> Self {
        self.response_topic(topic).correlation_data(data)
    }

    /// Returns the topic, if set.
    #[must_use]
    pub fn topic_name(&self) -> Option<&str> {
        self.topic.as_deref()
    }

    /// Returns the combined size of the topic, properties and payload, in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.topic.as_ref().map_or(0, |topic| topic.len()) + self.properties.len() + self.payload.len()
    }

    /// Returns `true` if the topic, properties and payload are all empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Validates the message and converts it to the core's message type.
    pub(crate) fn build(&self, now_ms: u64, default_topic: &str) -> Result<Stored, MessageError> {
        let topic = self.topic.as_deref().unwrap_or(default_topic);
        if let Some(own) = &self.topic {
            topic::check_topic(own).map_err(|why| MessageError::Topic { topic: own.clone(), why })?;
        }
        if self.has_long_header {
            return Err(MessageError::LongHeader);
        }
        if let Some(priority) = self.priority.filter(|priority| *priority > PRIORITY_MAX) {
            return Err(MessageError::Priority(priority));
        }
        if let Some(id) = self.id.as_ref().filter(|id| id.is_empty() || id.len() > DEDUPE_ID_BYTES_MAX) {
            return Err(MessageError::Id(id.len()));
        }
        let len = topic.len() + self.properties.len() + self.payload.len();
        if len > MESSAGE_BYTES_MAX {
            return Err(MessageError::TooLong(len));
        }
        let expires_at_ms = self.ttl.map_or(NEVER_MS, |ttl| now_ms.saturating_add(millis(ttl)));
        Ok(Stored::new(&MessageParts { topic, properties: &self.properties, payload: &self.payload, expires_at_ms }))
    }

    /// Converts the message to a publish for an [`Ingress`](crate::message::ingress::Ingress).
    pub(crate) fn arriving<'m>(&'m self, built: &'m Stored) -> IngressMessage<'m> {
        let expiry_s = self.ttl.map(|ttl| u32::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(u32::MAX));
        IngressMessage {
            topic: built.topic(),
            properties: built.properties(),
            payload: built.payload(),
            qos: self.sent.qos,
            retain: self.sent.retain,
            expiry_s,
            client: self.publisher.as_ref(),
            user: self.user.as_ref(),
        }
    }

    /// Returns the message in the form that a broker publishes on behalf of an application. Options for the queues
    /// bound to its topic become headers, as they would be in an MQTT client's publish.
    pub(crate) fn for_broker(&self, topic: &str, delay_s: u32) -> Self {
        let text =
            |bytes: &Vec<u8>| String::from_utf8(bytes.clone()).unwrap_or_else(|_| bytes.escape_ascii().to_string());
        let options = [
            (item::PRIORITY, self.priority.map(|priority| priority.to_string())),
            (item::DELAY_MS, self.delay.map(|delay| millis(delay).to_string())),
            (item::KEY, self.key.as_ref().map(text)),
            (item::ID, self.id.as_ref().map(text)),
        ];
        let mut message = Self { broker_delay_ms: Some(u64::from(delay_s) * 1000), ..self.clone() }.topic(topic);
        for (name, value) in options {
            if let Some(value) = value {
                message = message.header(name, &value);
            }
        }
        message
    }

    /// Returns the options for pushing the message to a queue.
    pub(crate) fn push_options(&self, built: &Stored, definition: &Definition) -> PushOptions {
        if let Some(delay_ms) = self.broker_delay_ms {
            let mut options = PushOptions { delay_ms, ..PushOptions::default() };
            options.extra.key = Some(delayed_note(self.sent.qos, self.sent.retain).into());
            options.extra.sent = self.sent;
            return options;
        }
        let mut options = PushOptions::of(built, self.publisher.as_ref(), definition);
        options.priority = self.priority.unwrap_or(options.priority);
        options.delay_ms = self.delay.map_or(options.delay_ms, millis);
        options.extra.user = self.user.clone();
        options.extra.sent = self.sent;
        if let Some(id) = &self.id {
            options.extra.id = Some(id.as_slice().into());
        }
        if let Some(key) = &self.key {
            options.extra.key = Some(key.as_slice().into());
        }
        options
    }
}

/// Not public API: see [`frontend`](crate::frontend).
#[doc(hidden)]
impl Message {
    /// Sets the client ID and username on whose behalf the message is sent.
    #[must_use]
    pub fn sent_by(mut self, publisher: Option<Arc<str>>, user: Option<Arc<str>>) -> Self {
        self.publisher = publisher;
        self.user = user;
        self
    }

    /// Sets the number of mapping rules that the message has passed through.
    #[must_use]
    pub const fn hops(mut self, hops: u8) -> Self {
        self.sent.hops = hops;
        self
    }

    /// Replaces all headers and properties with another message's encoded properties.
    #[must_use]
    pub fn properties(mut self, encoded: &[u8]) -> Self {
        self.properties = encoded.to_vec();
        self
    }

    /// Converts the message to the core's message type. The time to live starts now. A message without a topic gets
    /// `default_topic`.
    ///
    /// # Errors
    /// Fails if the message is invalid.
    pub fn stored(&self, now_ms: u64, default_topic: &str) -> Result<Stored, MessageError> {
        self.build(now_ms, default_topic)
    }

    /// Returns the QoS, retain flag and hop count.
    #[must_use]
    pub const fn sent(&self) -> Sent {
        self.sent
    }

    /// Returns the message's origin, for use in a log record.
    #[must_use]
    pub fn origin(&self) -> RecordOrigin<'_> {
        RecordOrigin {
            publisher: self.publisher.as_deref(),
            key: self.key.as_deref(),
            user: self.user.as_deref(),
            hops: self.sent.hops,
        }
    }
}

impl From<&str> for Message {
    fn from(payload: &str) -> Self {
        Self::new(payload)
    }
}

impl From<String> for Message {
    fn from(payload: String) -> Self {
        Self::new(payload)
    }
}

impl From<Vec<u8>> for Message {
    fn from(payload: Vec<u8>) -> Self {
        Self::new(payload)
    }
}

impl From<&[u8]> for Message {
    fn from(payload: &[u8]) -> Self {
        Self::new(payload)
    }
}

/// Metadata that accompanies a log record's message.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecordOrigin<'a> {
    /// The publisher's client ID.
    pub publisher: Option<&'a str>,
    /// The publisher's user, which scopes producer names. Not stored.
    pub user: Option<&'a str>,
    /// The key set by the application.
    pub key: Option<&'a [u8]>,
    /// Number of rules that the message has passed through.
    pub hops: u8,
}
