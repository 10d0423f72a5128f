//! Log records, and their conversion to and from messages.

use std::time::SystemTime;

use primer_core::{
    commit::Refused,
    message::{Message, MessageParts, NEVER_MS},
    message_bytes,
    properties::PropertyIter,
};
use primer_mesh::log::{
    encoded::EncodedRecord,
    provisional::is_offset,
    query::RecordContent,
    wire::{Bytes, Message as _, Submission},
};
use serde::de::DeserializeOwned;

use super::limits::NAME_BYTES_MAX;
use crate::{
    clock::time_of,
    definition::KeyOf,
    message::{RecordOrigin, item::KEY},
};

/// A record in a log.
#[derive(Debug, Clone)]
pub struct Record {
    /// The zero-based position in the log. For a [provisional](Self::is_provisional) record, this is not a log offset.
    pub offset: u64,
    /// When the head accepted the record. A record that waited in an outbox keeps its publish time instead, so times
    /// are not always increasing.
    pub time: SystemTime,
    message: Message,
    publisher: Option<String>,
    key: Option<Box<[u8]>>,
    hops: u8,
}

impl Record {
    pub(super) fn decode((offset, unix_ms, bytes): EncodedRecord) -> Option<Self> {
        let RecordContent { message, publisher, key, hops, published_unix_ms, .. } =
            RecordContent::decode(bytes).ok()?;
        // Clamp the timestamp in case the clock on the publisher's node is ahead.
        let unix_ms = published_unix_ms.map_or(unix_ms, |published_ms| published_ms.min(unix_ms));
        let message = message_bytes::message(&message, NEVER_MS)?;
        let key = key.as_deref().map(Box::from);
        Some(Self { offset, time: time_of(unix_ms), message, publisher, key, hops: hops as u8 })
    }

    /// Returns `true` if the record comes from this node's outbox and has not been appended to the log yet. See
    /// [`Log::provisional`](super::Log::provisional).
    #[must_use]
    pub const fn is_provisional(&self) -> bool {
        is_offset(self.offset)
    }

    /// Returns the topic that the message was published to.
    #[must_use]
    pub fn topic(&self) -> &str {
        self.message.topic()
    }

    /// Returns the payload.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        self.message.payload()
    }

    /// Returns the payload as a string, or `None` if it is not valid UTF-8.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.payload()).ok()
    }

    /// Deserializes the payload from JSON.
    ///
    /// # Errors
    /// Returns an error if the payload is not valid JSON or does not match `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(self.payload())
    }

    /// Returns the ordering key set by the application, if any.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// Returns the publisher's client ID.
    #[must_use]
    pub fn publisher(&self) -> Option<&str> {
        self.publisher.as_deref()
    }

    /// Returns the value of a header (a user property in MQTT 5.0).
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        PropertyIter::of(self.message.properties()).user(name)
    }

    /// Returns the publisher and the key.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn origin(&self) -> RecordOrigin<'_> {
        RecordOrigin { publisher: self.publisher.as_deref(), key: self.key.as_deref(), user: None, hops: self.hops }
    }

    /// Returns the message with its encoded properties.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub const fn message(&self) -> &Message {
        &self.message
    }

    pub(super) fn key_by(&self, of: &KeyOf) -> Option<&[u8]> {
        let derived = || match of {
            KeyOf::Nothing => None,
            KeyOf::Topic => Some(self.topic()),
            KeyOf::Publisher => self.publisher.as_deref(),
            KeyOf::Property(name) => self.header(name),
        };
        self.key.as_deref().or_else(|| self.header(KEY).or_else(derived).map(str::as_bytes))
    }
}

pub(super) fn encode(parts: &MessageParts<'_>, RecordOrigin { publisher, key, hops, .. }: RecordOrigin<'_>) -> Bytes {
    let message =
        [&message_bytes::head(parts.topic, parts.properties), parts.topic.as_bytes(), parts.properties, parts.payload]
            .concat()
            .into();
    RecordContent {
        message,
        publisher: publisher.map(str::to_owned),
        key: key.map(Bytes::copy_from_slice),
        hops: hops.into(),
        ..RecordContent::default()
    }
    .encode_to_vec()
    .into()
}

/// Encodes a message for the head. Rule outputs have no producer, because several of them may share one input's
/// properties.
pub(super) fn submission(parts: &MessageParts<'_>, origin: RecordOrigin<'_>) -> Result<Submission, Refused> {
    let header = |name| PropertyIter::of(parts.properties).user(name);
    let producer = header("primer-producer").filter(|_| origin.hops == 0).unwrap_or_default();
    if producer.is_empty() {
        return Ok(Submission { record: encode(parts, origin), ..Submission::default() });
    }
    let epoch = header("primer-epoch");
    let fits = producer.len() <= NAME_BYTES_MAX && epoch.is_none_or(|epoch| epoch.len() <= NAME_BYTES_MAX);
    let sequence = header("primer-seq").and_then(|text| text.parse().ok());
    let sequence = sequence.filter(|_| fits).ok_or(Refused::InvalidProducer)?;
    // Producers are scoped per user, and each epoch counts as a separate producer. A device without a clock or disk can
    // therefore pick a random epoch, and retries from an earlier epoch are still recognized.
    let user = origin.user.map(|user| format!("{user:.NAME_BYTES_MAX$}\0")).unwrap_or_default();
    let epoch = epoch.map(|epoch| format!("\u{1}{epoch}")).unwrap_or_default();
    Ok(Submission { record: encode(parts, origin), producer: format!("{user}{producer}{epoch}"), sequence })
}
