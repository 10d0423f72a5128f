//! Messages: a topic, properties and payload in a single shared allocation.
//!
//! Cloning a message only increments a reference count. Small messages that arrive together share one copy of the
//! received bytes (a *run*), so an in-flight message needs no allocation or copy of its own. Before a message is held
//! for long, [`Message::compact`] copies it to its own allocation, so that a small message cannot pin a whole run.

use std::{ops::Range, sync::Arc};

/// Size in bytes of the allocation shared by a run's messages. This limits the memory that an in-flight message can
/// pin.
pub const RUN_BYTES: usize = 4096;

/// Maximum number of bytes between a message's parts, such as a packet identifier or the property length.
const GAPS_MAX: usize = 8;

/// Deadline of a message that never expires.
pub const NEVER_MS: u64 = u64::MAX;

/// Moves a deadline earlier by `by_ms`, unless it is [`NEVER_MS`]. A negative value postpones it.
#[must_use]
pub const fn advanced_deadline(deadline_ms: u64, by_ms: i64) -> u64 {
    if deadline_ms == NEVER_MS { NEVER_MS } else { deadline_ms.saturating_add_signed(-by_ms) }
}

/// A byte range in a message's memory. 32 bits are enough, since no packet exceeds 256 MiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ByteRange {
    at: u32,
    len: u32,
}

impl ByteRange {
    /// # Panics
    /// Panics if the range ends beyond 4 GiB, which no codec accepts.
    fn new(at: usize, len: usize) -> Self {
        let small = |number| u32::try_from(number).expect("a packet is shorter than 4 GiB");
        small(at + len);
        Self { at: small(at), len: small(len) }
    }

    const fn range(self) -> Range<usize> {
        self.at as usize..self.at as usize + self.len as usize
    }

    /// Rebases the range onto a copy that starts at `at`.
    const fn from(self, at: usize) -> Self {
        Self { at: self.at - at as u32, len: self.len }
    }
}

/// Where each part of a message is located in its memory.
#[derive(Debug, Clone, Copy)]
struct PartRanges {
    topic: ByteRange,
    properties: ByteRange,
    payload: ByteRange,
}

impl PartRanges {
    /// Returns the range from the message's first byte to its last. This includes a few bytes between the parts, such
    /// as a packet identifier or a length.
    fn span(&self) -> Range<usize> {
        let topic = self.topic.range();
        let properties = self.properties.range();
        let payload = self.payload.range();
        let end = topic.end.max(properties.end).max(payload.end);
        topic.start.min(properties.start).min(payload.start)..end
    }

    /// Rebases the ranges onto a copy of the memory that starts at `at`.
    const fn from(self, at: usize) -> Self {
        Self { topic: self.topic.from(at), properties: self.properties.from(at), payload: self.payload.from(at) }
    }
}

/// An immutable message.
///
/// Properties use the MQTT 5.0 property encoding (2.2.2.2), excluding per-hop properties (expiry, alias, subscription
/// identifiers). Use [`crate::properties`] to decode them.
#[derive(Clone)]
pub struct Message {
    memory: Arc<[u8]>,
    places: PartRanges,
    expires_at_ms: u64,
}

impl Message {
    /// Returns the topic, properties, payload and expiry time.
    #[must_use]
    pub fn parts(&self) -> MessageParts<'_> {
        MessageParts {
            topic: self.topic(),
            properties: self.properties(),
            payload: self.payload(),
            expires_at_ms: self.expires_at_ms(),
        }
    }

    /// Creates a message in its own allocation.
    ///
    /// # Panics
    /// Panics if the parts total more than 4 GiB, which no codec accepts.
    #[must_use]
    pub fn new(parts: &MessageParts<'_>) -> Self {
        let topic_len = parts.topic.len();
        let properties_len = parts.properties.len();
        // Fill the allocation in place; going through a `Vec` would cost an extra copy.
        let len = topic_len + properties_len + parts.payload.len();
        let mut memory: Arc<[u8]> = std::iter::repeat_n(0, len).collect();
        if let Some(bytes) = Arc::get_mut(&mut memory) {
            let (topic, rest) = bytes.split_at_mut(topic_len);
            let (properties, payload) = rest.split_at_mut(properties_len);
            topic.copy_from_slice(parts.topic.as_bytes());
            properties.copy_from_slice(parts.properties);
            payload.copy_from_slice(parts.payload);
        }
        Self {
            memory,
            places: PartRanges {
                topic: ByteRange::new(0, topic_len),
                properties: ByteRange::new(topic_len, properties_len),
                payload: ByteRange::new(topic_len + properties_len, parts.payload.len()),
            },
            expires_at_ms: parts.expires_at_ms,
        }
    }

    /// Returns the topic, which is the routing key.
    #[must_use]
    pub fn topic(&self) -> &str {
        std::str::from_utf8(self.topic_bytes()).unwrap_or_default()
    }

    /// Returns the topic as bytes, skipping UTF-8 validation.
    #[must_use]
    pub fn topic_bytes(&self) -> &[u8] {
        self.part(self.places.topic)
    }

    /// Returns the encoded properties.
    #[must_use]
    pub fn properties(&self) -> &[u8] {
        self.part(self.places.properties)
    }

    /// Returns the payload.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        self.part(self.places.payload)
    }

    /// Returns the expiry time in milliseconds on the node's clock, or [`NEVER_MS`].
    #[must_use]
    pub const fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }

    /// Returns true if the message has expired at `now_ms`.
    #[must_use]
    pub const fn is_expired(&self, now_ms: u64) -> bool {
        now_ms > self.expires_at_ms
    }

    /// Returns the seconds left until expiry at `now_ms`, rounded up, or `None` if the message never expires.
    #[must_use]
    pub fn seconds_left(&self, now_ms: u64) -> Option<u32> {
        (self.expires_at_ms != NEVER_MS)
            .then(|| u32::try_from(self.expires_at_ms.saturating_sub(now_ms).div_ceil(1000)).unwrap_or(u32::MAX))
    }

    /// Returns the combined length of the topic, properties and payload, in bytes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.places.topic.len as usize + self.places.properties.len as usize + self.places.payload.len as usize
    }

    /// Returns true if the message has no bytes. This is never true for a published message, whose topic has at least
    /// one byte.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the same message in its own allocation.
    #[must_use]
    pub fn compact(&self) -> Self {
        let span = self.places.span();
        if self.memory.len() == span.len() {
            return self.clone();
        }
        let places = self.places.from(span.start);
        let memory = self.memory.get(span).unwrap_or_default().into();
        Self { memory, places, expires_at_ms: self.expires_at_ms }
    }

    /// Returns the same message, moved to its own allocation if its share of the current one is more than twice its
    /// size. All messages in a run have an equal share.
    #[must_use]
    pub fn compact_if_wasteful(&self) -> Self {
        let share = self.memory.len() / Arc::strong_count(&self.memory);
        if share > 2 * self.places.span().len() { self.compact() } else { self.clone() }
    }

    /// Returns the same message with a different expiry time.
    #[must_use]
    pub fn expiring_at(&self, expires_at_ms: u64) -> Self {
        Self { expires_at_ms, ..self.clone() }
    }

    fn part(&self, stretch: ByteRange) -> &[u8] {
        self.memory.get(stretch.range()).unwrap_or_default()
    }
}

impl std::fmt::Debug for Message {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Message").field("topic", &self.topic()).field("payload_len", &self.payload().len()).finish()
    }
}

/// The parts that make up a new message.
#[derive(Debug, Clone, Copy)]
pub struct MessageParts<'a> {
    /// A valid topic name.
    pub topic: &'a str,
    /// Encoded properties.
    pub properties: &'a [u8],
    /// Application data.
    pub payload: &'a [u8],
    /// Expiry time in milliseconds on the node's clock, or [`NEVER_MS`].
    pub expires_at_ms: u64,
}

/// Creates messages from the bytes of a single read. Small messages share an allocation.
#[derive(Debug, Default)]
pub struct MessageFactory<'s> {
    source: &'s [u8],
    /// A copy of part of the source, and its offset in the source.
    shared: Option<(usize, Arc<[u8]>)>,
}

impl<'s> MessageFactory<'s> {
    /// Creates a run over the bytes of one read. A message in the run pins no more than [`RUN_BYTES`] or the length of
    /// the read, whichever is smaller.
    #[must_use]
    pub const fn of(source: &'s [u8]) -> Self {
        Self { source, shared: None }
    }

    /// Creates a message. Parts that lie within the read are not copied individually; the message points into the run
    /// instead. A large message, or one with a part from elsewhere, gets its own allocation.
    ///
    /// # Panics
    /// Panics in the same cases as [`Message::new`].
    pub fn message(&mut self, parts: &MessageParts<'_>) -> Message {
        let Some(places) = self.find(parts) else { return Message::new(parts) };
        let span = places.span();
        if span.len() > RUN_BYTES / 2 {
            return self.copy_out(places, parts.expires_at_ms);
        }
        let (at, memory) = self.share(span);
        Message { memory, places: places.from(at), expires_at_ms: parts.expires_at_ms }
    }

    /// Creates a message in its own allocation.
    ///
    /// # Panics
    /// Panics in the same cases as [`Message::new`].
    #[must_use]
    pub fn own_message(&self, parts: &MessageParts<'_>) -> Message {
        self.find(parts).map_or_else(|| Message::new(parts), |places| self.copy_out(places, parts.expires_at_ms))
    }

    /// Returns the parts' ranges in the source, if they all lie within it and are adjacent. The message also retains
    /// the bytes between its parts.
    #[inline(always)]
    fn find(&self, parts: &MessageParts<'_>) -> Option<PartRanges> {
        let topic = self.place(parts.topic.as_bytes())?;
        let properties = if parts.properties.is_empty() { topic } else { self.place(parts.properties)? };
        let payload = if parts.payload.is_empty() { topic } else { self.place(parts.payload)? };
        let places = PartRanges {
            topic: ByteRange::new(topic, parts.topic.len()),
            properties: ByteRange::new(properties, parts.properties.len()),
            payload: ByteRange::new(payload, parts.payload.len()),
        };
        let len = parts.topic.len() + parts.properties.len() + parts.payload.len();
        (places.span().len() <= len + GAPS_MAX).then_some(places)
    }

    fn copy_out(&self, places: PartRanges, expires_at_ms: u64) -> Message {
        let span = places.span();
        let memory = self.source.get(span.clone()).unwrap_or_default().into();
        Message { memory, places: places.from(span.start), expires_at_ms }
    }

    /// Returns an allocation that covers this range of the source, and its offset in the source.
    fn share(&mut self, stretch: Range<usize>) -> (usize, Arc<[u8]>) {
        if let Some((at, memory)) = &self.shared
            && *at <= stretch.start
            && stretch.end <= at + memory.len()
        {
            return (*at, Arc::clone(memory));
        }
        let end = self.source.len().min(stretch.start + RUN_BYTES);
        let memory: Arc<[u8]> = self.source.get(stretch.start..end).unwrap_or_default().into();
        self.shared = Some((stretch.start, Arc::clone(&memory)));
        (stretch.start, memory)
    }

    /// Returns a part's offset in the source, if it lies within it.
    fn place(&self, part: &[u8]) -> Option<usize> {
        let at = part.as_ptr().addr().checked_sub(self.source.as_ptr().addr())?;
        (at + part.len() <= self.source.len()).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: the messages of a burst shared the topic of the first message, and each kept all bytes in
    /// between. 5 MB of small delayed messages took 577 MB.
    #[test]
    fn distant_parts_do_not_pin_bytes_between_them() {
        let source = [&b"topic"[..], &[0; 3000], b"payload"].concat();
        let topic = std::str::from_utf8(&source[..5]).unwrap();
        let parts = MessageParts { topic, properties: &[], payload: &source[3005..], expires_at_ms: NEVER_MS };
        let mut run = MessageFactory::of(&source);
        for message in [run.message(&parts), run.own_message(&parts), run.message(&parts).compact()] {
            assert_eq!((message.topic(), message.payload()), ("topic", &b"payload"[..]));
            assert_eq!(message.memory.len(), 12);
        }
    }

    #[test]
    fn run_is_compacted_only_when_sparsely_shared() {
        let source = vec![b'x'; RUN_BYTES];
        let topic = std::str::from_utf8(&source[..1]).unwrap();
        let parts = MessageParts { topic, properties: &[], payload: &source[1..100], expires_at_ms: NEVER_MS };
        let message = MessageFactory::of(&source).message(&parts);
        let many = vec![message.clone(); 30];
        assert_eq!(message.compact_if_wasteful().memory.len(), RUN_BYTES);
        drop(many);
        assert_eq!(message.compact_if_wasteful().memory.len(), 100);
    }

    #[test]
    fn message_parts_round_trip() {
        for payload_len in [0, 1, 60, 2000, 5000] {
            let payload = vec![7; payload_len];
            let source = [&b"head"[..], "é/x".as_bytes(), b"??", b"abc", &payload, b"tail"].concat();
            let topic = std::str::from_utf8(&source[4..8]).unwrap();
            let properties = &source[10..13];
            let inside =
                MessageParts { topic, properties, payload: &source[13..13 + payload_len], expires_at_ms: 5_000 };
            let mut run = MessageFactory::of(&source);
            let outside = MessageParts { topic: "é/x", properties: b"abc", payload: &payload, expires_at_ms: 5_000 };
            let messages =
                [run.message(&inside), run.own_message(&inside), run.message(&outside), Message::new(&inside)];
            for message in messages {
                for copy in [message.clone(), message.compact()] {
                    assert_eq!((copy.topic(), copy.properties(), copy.payload()), ("é/x", &b"abc"[..], &payload[..]));
                    assert_eq!((copy.len(), copy.expires_at_ms()), (4 + 3 + payload_len, 5_000));
                }
            }
        }
    }

    #[test]
    fn small_messages_share_memory_and_pin_at_most_one_run() {
        let source: Vec<u8> = (0..20_000_u32).map(|n| b'a' + u8::try_from(n % 26).unwrap()).collect();
        let mut run = MessageFactory::of(&source);
        let mut memories: Vec<Arc<[u8]>> = Vec::new();
        for at in (0..19_900).step_by(100) {
            let topic = std::str::from_utf8(&source[at..at + 10]).unwrap();
            let payload = &source[at + 12..at + 90];
            let message = run.message(&MessageParts { topic, properties: &[], payload, expires_at_ms: NEVER_MS });
            assert_eq!((message.topic(), message.payload()), (topic, payload));
            assert!(message.memory.len() <= RUN_BYTES);
            assert_eq!(message.compact().memory.len(), 90, "must include the two bytes between topic and payload");
            if memories.last().is_none_or(|last| !Arc::ptr_eq(last, &message.memory)) {
                memories.push(message.memory);
            }
        }
        assert_eq!(memories.len(), 5, "20,000 bytes in runs of 4,096");
    }

    #[test]
    fn seconds_left_rounds_up_and_expiry_is_exclusive() {
        let message = Message::new(&MessageParts { topic: "t", properties: &[], payload: b"", expires_at_ms: 10_000 });
        assert_eq!(message.seconds_left(0), Some(10));
        assert_eq!(message.seconds_left(9_001), Some(1));
        assert!(!message.is_expired(10_000));
        assert!(message.is_expired(10_001));
    }
}
