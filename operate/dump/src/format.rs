//! The JSON lines that make up a dump (docs/reference/dump-format.md).
//!
//! Each line is an object with a single field that names the line type. Readers reject unknown fields, since ignoring
//! them would silently lose data. Any future addition must bump the format number in the header.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use base64::{Engine, display::Base64Display, engine::general_purpose::STANDARD};
use primer_broker::schema::{IdentityRecord, SubscriptionRecord};
use primer_mqtt::codec::properties;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{
    queue_lines::{DumpedQueue, QueuePlacement},
    site::Configuration,
    tables::DumpedTable,
};

/// Format number for a single-store dump.
pub(super) const FORMAT: u32 = 8;

/// Format number for the parts of a cluster backup.
pub(super) const PART_FORMAT: u32 = 9;

/// A line of a dump.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DumpLine<'a> {
    /// The first line.
    PrimerDump(Header),
    #[serde(borrow)]
    Session(DumpedSession<'a>),
    Queue(DumpedQueue),
    #[serde(borrow)]
    Table(DumpedTable<'a>),
    #[serde(borrow)]
    Message(DumpedMessage<'a>),
    #[serde(borrow)]
    Row(DumpedRow<'a>),
    #[serde(borrow)]
    Log(DumpedLog<'a>),
    #[serde(borrow)]
    Record(DumpedRecord<'a>),
    /// The last line.
    End(DumpTrailer),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Header {
    pub(super) format: u32,
    /// Version of the binary that wrote the dump.
    pub(super) program: String,
    /// When the dump was taken, as RFC 3339 in UTC.
    pub(super) time: String,
    pub(super) incarnation: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) part: Option<PartHeader>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) without_secrets: bool,
    /// Only the first part of a cluster backup has this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) configuration: Option<Box<Configuration>>,
}

/// Identifies a dump as one part of a cluster backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PartHeader {
    /// ID shared by all parts of the backup.
    pub(super) backup: String,
    pub(super) node: String,
    /// Part number, from 1 to `of`.
    pub(super) number: usize,
    pub(super) of: usize,
    /// Nodes that are missing from the backup.
    pub(super) missing: Vec<String>,
}

/// A row of a keyed table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedRow<'a> {
    #[serde(borrow)]
    pub(super) table: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) key: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) value: Base64<'a>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedSession<'a> {
    pub(super) client_id: String,
    /// Seconds that the session outlives its connection; `null` if it never expires.
    pub(super) expiry_s: Option<u32>,
    /// When the last connection closed; `null` if the client was still connected.
    pub(super) gone_unix_ms: Option<u64>,
    /// Identity of the client on its current or last connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) by: Option<IdentityRecord>,
    /// Subscriptions by topic filter. Shared subscriptions are prefixed with `$share/GROUP/`.
    pub(super) subscriptions: BTreeMap<String, SubscriptionRecord>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) will: Option<DumpedWill<'a>>,
    /// Inbound QoS 2 publishes awaiting PUBREL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) received: Vec<u16>,
    /// Outbound QoS 2 publishes awaiting PUBCOMP, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) released: Vec<u16>,
    /// Cluster backups only: the session's epoch, and the time of its last connection to this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) served: Option<(u64, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedWill<'a> {
    pub(super) topic: String,
    #[serde(borrow)]
    pub(super) payload: Base64<'a>,
    #[serde(borrow, default, skip_serializing_if = "DumpedProperties::is_empty")]
    pub(super) properties: DumpedProperties<'a>,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) delay_s: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expiry_s: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedMessage<'a> {
    /// Sequence number in the dumped store; higher is newer.
    pub(super) sequence: u64,
    #[serde(borrow)]
    pub(super) topic: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) payload: Base64<'a>,
    #[serde(borrow, default, skip_serializing_if = "DumpedProperties::is_empty")]
    pub(super) properties: DumpedProperties<'a>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expires_unix_ms: Option<u64>,
    pub(super) to: Vec<DumpDestination>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedLog<'a> {
    pub(super) name: String,
    pub(super) definition: primer::LogDefinition,
    pub(super) next_offset: u64,
    /// Cluster backups only: the replica's epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) epoch: Option<u64>,
    #[serde(borrow)]
    pub(super) entries: BTreeMap<String, Base64<'a>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedRecord<'a> {
    pub(super) offset: u64,
    pub(super) time_unix_ms: u64,
    #[serde(borrow)]
    pub(super) topic: Cow<'a, str>,
    pub(super) payload: Base64<'a>,
    #[serde(default, skip_serializing_if = "DumpedProperties::is_empty")]
    pub(super) properties: DumpedProperties<'a>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) publisher: Option<Cow<'a, str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<Base64<'a>>,
}

/// Properties that are forwarded to subscribers with the message.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedProperties<'a> {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) payload_format: Option<u8>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) content_type: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) response_topic: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(super) correlation_data: Option<Base64<'a>>,
    /// Names and values, in order.
    #[serde(borrow, default, skip_serializing_if = "Vec::is_empty")]
    pub(super) user: Vec<(Cow<'a, str>, Cow<'a, str>)>,
}

/// Destination of a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum DumpDestination {
    Session {
        client_id: String,
        /// Position in the session's queue; lower positions are delivered first.
        position: u64,
        qos: u8,
        retain: bool,
        /// Identifiers of the matching subscriptions.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        ids: Vec<u32>,
        /// Share group through which the message was routed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        share: Option<DumpedShare>,
        /// Packet identifier of an in-flight message awaiting PUBACK or PUBREC.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        packet_id: Option<u16>,
        /// Cluster backups only: the writer and number shared by all copies of the message.
        #[serde(default, rename = "dot", skip_serializing_if = "Option::is_none")]
        message_id: Option<(u64, u64)>,
    },
    Queue(QueuePlacement),
    Retained {
        position: u64,
        qos: u8,
        /// Cluster backups only: the cluster time of the publish, and the node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stamp: Option<(u64, u64)>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpedShare {
    pub(super) group: String,
    pub(super) filter: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpTrailer {
    pub(super) sessions: u64,
    pub(super) queues: u64,
    pub(super) tables: u64,
    pub(super) rows: u64,
    pub(super) messages: u64,
    /// Number of corrupt or invalid records omitted from the dump.
    #[serde(rename = "left_out")]
    pub(super) skipped: u64,
    /// CRC-32C of all preceding lines, including their newlines, in hexadecimal.
    pub(super) crc32c: String,
}

impl<'a> DumpedProperties<'a> {
    /// Selects the properties that are forwarded to subscribers.
    pub(super) fn of(all: properties::Properties<'a>) -> Self {
        Self {
            payload_format: all.payload_format(),
            content_type: all.content_type().map(Cow::Borrowed),
            response_topic: all.response_topic().map(Cow::Borrowed),
            correlation_data: all.correlation_data().map(|data| Base64(Cow::Borrowed(data))),
            user: all.user_properties().map(|(name, value)| (Cow::Borrowed(name), Cow::Borrowed(value))).collect(),
        }
    }

    /// Merges in `other`. For single-valued properties, the existing value wins.
    pub(super) fn extend(&mut self, other: Self) {
        self.payload_format = self.payload_format.or(other.payload_format);
        self.content_type = self.content_type.take().or(other.content_type);
        self.response_topic = self.response_topic.take().or(other.response_topic);
        self.correlation_data = self.correlation_data.take().or(other.correlation_data);
        self.user.extend(other.user);
    }

    fn is_empty(&self) -> bool {
        *self == DumpedProperties::default()
    }

    pub(super) fn into_owned(self) -> DumpedProperties<'static> {
        let text = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        DumpedProperties {
            payload_format: self.payload_format,
            content_type: self.content_type.map(text),
            response_topic: self.response_topic.map(text),
            correlation_data: self.correlation_data.map(|data| Base64(Cow::Owned(data.0.into_owned()))),
            user: self.user.into_iter().map(|(name, value)| (text(name), text(value))).collect(),
        }
    }
}

/// Bytes that serialize as base64 (RFC 4648, section 4).
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Base64<'a>(pub(super) Cow<'a, [u8]>);

impl fmt::Debug for Base64<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Base64Display::new(&self.0, &STANDARD))
    }
}

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(&self.0, &STANDARD))
    }
}

impl<'de> Deserialize<'de> for Base64<'_> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Vec<u8>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a base64 string")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Vec<u8>, E> {
                STANDARD.decode(text).map_err(|error| E::custom(format!("invalid base64: {error}")))
            }
        }
        deserializer.deserialize_str(Visitor).map(|bytes| Self(Cow::Owned(bytes)))
    }
}

#[derive(Debug)]
pub(super) struct DumpLineError {
    pub(super) reason: String,
    pub(super) expected: &'static str,
}

pub(super) fn line_error(reason: impl Into<String>, expected: &'static str) -> DumpLineError {
    DumpLineError { reason: reason.into(), expected }
}
