//! Message as received by consumers, subscribers and browsers.

use std::{sync::Arc, time::SystemTime};

use primer_core::{
    properties::{MessageProperty, PropertyIter},
    queue::Position,
    time::SteadyTime,
};
use serde::de::DeserializeOwned;

use crate::{
    message::item::{DeadLetter, Item, REASON},
    store::{Location, Ticket},
};

/// A received message with its metadata. Cheap to clone.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::Message;
/// let queue = node.queue("readings")?;
/// queue.push(Message::new("21.5").topic("kitchen").header("unit", "C").content_type("text/plain")).await?;
/// let reading = queue.consume(1)?.next().await.expect("node is running");
/// let kept = reading.envelope().clone();
/// reading.ack()?;
/// assert_eq!((kept.topic(), kept.header("unit"), kept.content_type()), ("kitchen", Some("C"), Some("text/plain")));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Envelope {
    item: Arc<Item>,
    position: Position,
}

impl Envelope {
    pub(crate) const fn new(item: Arc<Item>, position: Position) -> Self {
        Self { item, position }
    }

    /// Returns the ticket, unless the message is already written or doesn't need to be.
    pub(crate) fn ticket(&self) -> Option<&Ticket> {
        match &self.item.at {
            Location::With(ticket) => Some(ticket),
            _ => None,
        }
    }

    /// Returns the topic that the message was published to, or `$queue/NAME` if it was pushed without one.
    #[must_use]
    pub fn topic(&self) -> &str {
        self.item.message.topic()
    }

    /// Returns the payload.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        self.item.message.payload()
    }

    /// Returns the payload as a string, or `None` if it is not valid UTF-8.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.payload()).ok()
    }

    /// Deserializes the payload from JSON. If this fails, [reject](crate::Delivery::reject) the message, because
    /// retrying would fail in the same way.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = primer::Node::builder().start().await?;
    /// use primer::Message;
    /// let orders = node.queue("orders")?;
    /// orders.push(Message::json(&("pump", 7))?).await?;
    /// let order = orders.consume(1)?.next().await.expect("node is running");
    /// match order.json::<(String, u32)>() {
    ///     Ok((article, count)) => {
    ///         assert_eq!((&*article, count), ("pump", 7));
    ///         order.ack()?
    ///     }
    ///     Err(error) => order.reject(error)?,
    /// };
    /// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns an error if the payload is not valid JSON or does not match `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(self.payload())
    }

    /// Returns the message's position in its queue. Positions always increase and are never reused. Messages received
    /// through a topic subscription have position 0.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// Returns the wall-clock time at which the message was published.
    #[must_use]
    pub fn published_at(&self) -> SystemTime {
        self.item.published_at()
    }

    /// Returns the time at which the message was published, as Unix time in milliseconds.
    #[must_use]
    pub fn time_unix_ms(&self) -> u64 {
        self.item.time_unix_ms
    }

    /// Returns the priority, from 0 to 9.
    #[must_use]
    pub fn priority(&self) -> u8 {
        self.item.priority
    }

    /// Returns the ordering key.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.item.ordering_key()
    }

    /// Returns the message ID used for deduplication.
    #[must_use]
    pub fn id(&self) -> Option<&[u8]> {
        self.item.id()
    }

    /// Returns the publisher's client ID, or the name of the [`Publisher`](crate::Publisher) that sent the message.
    #[must_use]
    pub fn publisher(&self) -> Option<&str> {
        self.item.publisher.as_deref()
    }

    /// Returns the publisher's username, if the message arrived over a protocol that has usernames.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.item.user.as_deref()
    }

    /// Returns the options that the message was published with.
    #[must_use]
    pub fn sent(&self) -> crate::message::item::Sent {
        self.item.sent
    }

    /// Returns the time at which a delayed message is due.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn due_at(&self) -> Option<SteadyTime> {
        self.item.due_at()
    }

    /// Returns true if the [message](Self::message)'s expiry was set by its queue rather than by its publisher.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn expires_by_queue(&self) -> bool {
        self.item.rare.as_ref().is_some_and(|rare| rare.expires_at.is_some())
    }

    /// Returns the first value of a header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.properties().user(name)
    }

    /// Returns all headers in order.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.properties().filter_map(|property| match property {
            MessageProperty::User(name, value) => Some((name, value)),
            _ => None,
        })
    }

    /// Returns the content type of the payload.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.properties().find_map(|property| match property {
            MessageProperty::ContentType(content_type) => Some(content_type),
            _ => None,
        })
    }

    /// Returns the topic that replies should be sent to.
    #[must_use]
    pub fn response_topic(&self) -> Option<&str> {
        self.properties().response_topic()
    }

    /// Returns the correlation data, which lets the requester match a reply to its request.
    #[must_use]
    pub fn correlation_data(&self) -> Option<&[u8]> {
        self.properties().correlation_data()
    }

    /// Returns where a dead letter came from and why, or `None` if the message is not a dead letter.
    #[must_use]
    pub fn dead_letter(&self) -> Option<&DeadLetter> {
        self.item.dead()
    }

    /// Returns the reason given by the consumer that [rejected](crate::Delivery::reject) the message, or by a mapping
    /// rule, or the last error that a [`Worker`](crate::Worker)'s handler returned. Returns `None` if the message is
    /// not a dead letter.
    #[must_use]
    pub fn reject_reason(&self) -> Option<&str> {
        self.dead_letter()?;
        self.header(REASON)
    }

    /// Returns the core's message type, for use by frontends.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn message(&self) -> &primer_core::message::Message {
        &self.item.message
    }

    pub(crate) fn item(&self) -> &Arc<Item> {
        &self.item
    }

    fn properties(&self) -> PropertyIter<'_> {
        PropertyIter::of(self.item.message.properties())
    }
}
