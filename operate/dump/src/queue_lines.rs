//! Dump lines that describe queues (docs/reference/dump-format.md).

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use primer::Definition;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A queue, without its messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedQueue {
    pub(super) name: String,
    /// The queue's definition; absent if a pattern or the default applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) definition: Option<Definition>,
    pub(super) paused: bool,
    /// Next free position. All lower positions have been used, whether or not they still hold a message.
    pub(super) next: u64,
    pub(super) groups: Vec<GroupLine>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) ids: Vec<DedupId>,
}

/// A queue's consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GroupLine {
    pub(super) name: String,
    pub(super) at_most_once: bool,
    pub(super) by_key: bool,
    /// First position that the group receives.
    pub(super) from: u64,
    /// Inclusive ranges of positions, at or after `from`, that the group has settled and the queue still holds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) done: Vec<(u64, u64)>,
    /// Pairs of message position and number of deliveries to the group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) deliveries: Vec<(u64, u16)>,
}

/// A message ID used for deduplication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DedupId {
    pub(super) id: TextOrBytes,
    pub(super) until_unix_ms: u64,
    /// Current or former position of the message.
    pub(super) position: u64,
}

/// Position of a message in a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct QueuePlacement {
    pub(super) name: String,
    pub(super) position: u64,
    pub(super) priority: u8,
    pub(super) published_unix_ms: u64,
    /// Earliest delivery time of a delayed message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) due_unix_ms: Option<u64>,
    /// Expiry time in this queue, if earlier than the message's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expires_unix_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) publisher: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<TextOrBytes>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<TextOrBytes>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) dead: Option<DeadLetterInfo>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) user: Option<String>,
    /// Publish options; absent for QoS 1 without the retain flag and without mapping rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sent: Option<DumpedPublishOptions>,
    /// Cluster backups only: the writer and number shared by all copies of the message.
    #[serde(default, rename = "dot", skip_serializing_if = "Option::is_none")]
    pub(super) message_id: Option<(u64, u64)>,
}

/// Publish options of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedPublishOptions {
    pub(super) qos: u8,
    pub(super) retain: bool,
    /// Number of mapping rules that the message has passed through.
    pub(super) hops: u8,
}

/// Where a dead letter came from, and why it was dead-lettered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeadLetterInfo {
    pub(super) queue: String,
    /// The group that dead-lettered the message; empty if the queue itself did.
    pub(super) group: String,
    pub(super) reason: String,
    pub(super) deliveries: u32,
    pub(super) died_unix_ms: u64,
}

impl DumpedQueue {
    /// Returns true if the queue has state other than its name and messages. A queue with only a name is recreated on
    /// first use.
    pub(super) fn has_metadata(&self) -> bool {
        self.definition.is_some() || self.paused || !self.groups.is_empty() || !self.ids.is_empty()
    }
}

/// Bytes that are usually text: a JSON string for valid UTF-8, `{"base64":"..."}` for other bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TextOrBytes(pub(super) Box<[u8]>);

impl fmt::Debug for TextOrBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Base64Bytes {
    base64: String,
}

impl Serialize for TextOrBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => Base64Bytes { base64: STANDARD.encode(&self.0) }.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for TextOrBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl<'de> de::Visitor<'de> for Visitor {
            type Value = TextOrBytes;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or {\"base64\":\"...\"}")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<TextOrBytes, E> {
                Ok(TextOrBytes(text.as_bytes().into()))
            }

            fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<TextOrBytes, A::Error> {
                let Base64Bytes { base64 } = Base64Bytes::deserialize(de::value::MapAccessDeserializer::new(map))?;
                let bytes = STANDARD.decode(base64);
                bytes
                    .map(|bytes| TextOrBytes(bytes.into()))
                    .map_err(|error| de::Error::custom(format!("invalid base64: {error}")))
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips_as_string_or_base64() {
        for (bytes, json) in [
            (&b"customer-3"[..], "\"customer-3\""),
            ("\"\u{1}é".as_bytes(), "\"\\\"\\u0001é\""),
            (b"\xFF\0", "{\"base64\":\"/wA=\"}"),
            (b"", "\"\""),
        ] {
            let text = TextOrBytes(bytes.into());
            assert_eq!(serde_json::to_string(&text).unwrap(), json);
            assert_eq!(serde_json::from_str::<TextOrBytes>(json).unwrap(), text);
        }
        for line_error in ["7", "{\"base64\":\"?\"}", "{\"base64\":\"\",\"more\":1}", "{}"] {
            assert!(serde_json::from_str::<TextOrBytes>(line_error).is_err(), "{line_error}");
        }
    }
}
