//! The message encoding used in the store and between nodes:
//!
//! ```text
//! u16 length of the topic, u32 length of the properties (both little-endian), topic, properties, payload
//! ```

use crate::message::{Message, MessageParts};

/// Returns the header that precedes the topic, properties and payload.
#[must_use]
pub fn head(topic: &str, properties: &[u8]) -> [u8; 6] {
    let mut head = [0; 6];
    head[..2].copy_from_slice(&(topic.len() as u16).to_le_bytes());
    head[2..].copy_from_slice(&(properties.len() as u32).to_le_bytes());
    head
}

/// Splits a stored message into its parts. Returns `None` if the bytes are too short or the topic is not UTF-8.
#[must_use]
pub fn parts(content: &[u8], expires_at_ms: u64) -> Option<MessageParts<'_>> {
    let (topic_len, rest) = content.split_first_chunk::<2>()?;
    let (properties_len, rest) = rest.split_first_chunk::<4>()?;
    let (topic, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*topic_len)))?;
    let (properties, payload) = rest.split_at_checked(usize::try_from(u32::from_le_bytes(*properties_len)).ok()?)?;
    Some(MessageParts { topic: std::str::from_utf8(topic).ok()?, properties, payload, expires_at_ms })
}

/// Decodes a stored message. Returns `None` in the same cases as [`parts`].
#[must_use]
pub fn message(content: &[u8], expires_at_ms: u64) -> Option<Message> {
    parts(content, expires_at_ms).map(|parts| Message::new(&parts))
}
