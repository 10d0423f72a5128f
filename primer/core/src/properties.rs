//! Message properties in the MQTT 5.0 encoding (2.2.2.2), as stored in a [`crate::message::Message`]: an identifier
//! byte followed by a value. Message headers use this encoding even when MQTT is not involved.
//!
//! ```text
//! 0x01 payload format  byte          0x09 correlation data  u16 length, bytes
//! 0x03 content type    text          0x26 user property     text, text
//! 0x08 response topic  text          text: u16 length (big-endian), UTF-8
//! ```
//! Per-hop properties (expiry, alias, subscription identifiers) are not part of a message.

use std::borrow::Cow;

use crate::text;

/// A message property. Strings and binary data are limited to 65,535 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageProperty<'a> {
    /// True if the payload is UTF-8 text.
    IsText(bool),
    /// Content type of the payload.
    ContentType(&'a str),
    /// Topic for the response.
    ResponseTopic(&'a str),
    /// Data that associates the response with the request.
    CorrelationData(&'a [u8]),
    /// Name and value of a user property.
    User(&'a str, &'a str),
}

/// An iterator over encoded properties. It stops at the first unknown property.
#[derive(Debug, Clone)]
pub struct PropertyIter<'a>(&'a [u8]);

impl<'a> PropertyIter<'a> {
    /// Creates an iterator over encoded properties.
    #[must_use]
    pub const fn of(encoded: &'a [u8]) -> Self {
        Self(encoded)
    }

    /// Returns the first value of a user property.
    #[must_use]
    pub fn user(&self, wanted: &str) -> Option<&'a str> {
        self.clone().find_map(|property| match property {
            MessageProperty::User(name, value) if name == wanted => Some(value),
            _ => None,
        })
    }

    /// Returns the response topic.
    #[must_use]
    pub fn response_topic(&self) -> Option<&'a str> {
        self.clone().find_map(|property| match property {
            MessageProperty::ResponseTopic(topic) => Some(topic),
            _ => None,
        })
    }

    /// Returns the correlation data.
    #[must_use]
    pub fn correlation_data(&self) -> Option<&'a [u8]> {
        self.clone().find_map(|property| match property {
            MessageProperty::CorrelationData(data) => Some(data),
            _ => None,
        })
    }

    fn byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*byte)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let (len, rest) = self.0.split_first_chunk::<2>()?;
        let (bytes, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*len)))?;
        self.0 = rest;
        Some(bytes)
    }

    fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }
}

impl<'a> Iterator for PropertyIter<'a> {
    type Item = MessageProperty<'a>;

    fn next(&mut self) -> Option<MessageProperty<'a>> {
        Some(match self.byte()? {
            0x01 => MessageProperty::IsText(self.byte()? == 1),
            0x03 => MessageProperty::ContentType(self.text()?),
            0x08 => MessageProperty::ResponseTopic(self.text()?),
            0x09 => MessageProperty::CorrelationData(self.bytes()?),
            0x26 => MessageProperty::User(self.text()?, self.text()?),
            _ => {
                self.0 = &[];
                return None;
            }
        })
    }
}

/// Appends a property. Returns false without appending if a string or the data is too long. Control characters in
/// strings, which clients would reject, are replaced with U+FFFD; a dead letter's reason, for example, may span several
/// lines.
#[must_use]
pub fn put(out: &mut Vec<u8>, property: MessageProperty<'_>) -> bool {
    let (first, second) = match property {
        MessageProperty::ContentType(text) | MessageProperty::ResponseTopic(text) => {
            (text::cleaned(text), Cow::default())
        }
        MessageProperty::User(name, value) => (text::cleaned(name), text::cleaned(value)),
        MessageProperty::IsText(_) | MessageProperty::CorrelationData(_) => Default::default(),
    };
    let fits = |bytes: &[u8]| u16::try_from(bytes.len()).is_ok();
    let (id, parts): (u8, [&[u8]; 2]) = match property {
        MessageProperty::IsText(is_text) => {
            out.extend_from_slice(&[0x01, u8::from(is_text)]);
            return true;
        }
        MessageProperty::ContentType(_) => (0x03, [first.as_bytes(), &[]]),
        MessageProperty::ResponseTopic(_) => (0x08, [first.as_bytes(), &[]]),
        MessageProperty::CorrelationData(bytes) => (0x09, [bytes, &[]]),
        MessageProperty::User(..) => (0x26, [first.as_bytes(), second.as_bytes()]),
    };
    if !parts.iter().all(|part| fits(part)) {
        return false;
    }
    out.push(id);
    let count = if id == 0x26 { 2 } else { 1 };
    for part in parts.iter().take(count) {
        out.extend_from_slice(&(part.len() as u16).to_be_bytes());
        out.extend_from_slice(part);
    }
    true
}

/// Appends a user property whose strings are known to be [clean](text::is_clean), such as a topic or a number. Does
/// nothing if either string is longer than 65,535 bytes.
#[inline]
pub fn put_clean(out: &mut Vec<u8>, name: &str, value: &str) {
    let (Ok(name_len), Ok(value_len)) = (u16::try_from(name.len()), u16::try_from(value.len())) else { return };
    out.push(0x26);
    out.extend_from_slice(&name_len.to_be_bytes());
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(&value_len.to_be_bytes());
    out.extend_from_slice(value.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_round_trip_and_stop_at_invalid_bytes() {
        let all = [
            MessageProperty::IsText(true),
            MessageProperty::ContentType("application/json"),
            MessageProperty::ResponseTopic("answers/7"),
            MessageProperty::CorrelationData(b"\0\x01"),
            MessageProperty::User("key", "pump-7"),
            MessageProperty::User("key", "second"),
        ];
        let mut bytes = Vec::new();
        assert!(all.into_iter().all(|property| put(&mut bytes, property)));
        let read = PropertyIter::of(&bytes);
        assert_eq!(read.clone().collect::<Vec<_>>(), all);
        assert_eq!((read.user("key"), read.user("other")), (Some("pump-7"), None));
        assert_eq!((read.response_topic(), read.correlation_data()), (Some("answers/7"), Some(&b"\0\x01"[..])));
        for len in 0..bytes.len() {
            assert!(PropertyIter::of(&bytes[..len]).count() < all.len());
        }
        assert_eq!(PropertyIter::of(&[0x23, 0, 1]).count(), 0, "a topic alias is not a message property");
        let long = "x".repeat(65_536);
        assert!(!put(&mut bytes, MessageProperty::User("a", &long)));
    }

    /// Regression test: a reason containing a line break was repeatedly sent to a mosquitto client as a malformed
    /// packet.
    #[test]
    fn control_characters_do_not_reach_clients() {
        let mut encoded = Vec::new();
        assert!(put(&mut encoded, MessageProperty::User("reason", "line 1\nline 2")));
        let all: Vec<MessageProperty<'_>> = PropertyIter::of(&encoded).collect();
        assert_eq!(all, [MessageProperty::User("reason", "line 1\u{fffd}line 2")]);
    }
}
