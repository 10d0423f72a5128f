//! The wire format of messages and shared data sent between nodes.
//!
//! ```text
//! message   u8 flags (QoS in the two lowest bits, 4 retain, 8 an expiry follows), u64 milliseconds until the expiry,
//!           content as in `primer_core::message_bytes`
//! value     u8 table, content: "m" JSON of `Member`; "t" a retained message; "c" an entry of a shared or keyed
//!           table; "s" a row about a session; others are passed on
//! ```

use primer_core::{
    message::{Message, NEVER_MS},
    message_bytes,
};
use serde::{Deserialize, Serialize};

use crate::{link::wire::FrameContent, membership::LogMember, table::RowValue};

const RETAIN: u8 = 4;
const HAS_EXPIRY: u8 = 8;

/// A message forwarded from a publisher on one node to subscribers on another.
#[derive(Debug, Clone)]
pub struct ForwardedMessage {
    /// Topic, properties and payload.
    pub message: Message,
    /// Quality of service: 0, 1 or 2.
    pub qos: u8,
    /// The retain flag that the publisher set.
    pub retain: bool,
}

impl PartialEq for ForwardedMessage {
    fn eq(&self, other: &Self) -> bool {
        let parts = |parcel: &Self| (parcel.message.expires_at_ms(), parcel.qos, parcel.retain);
        let a = &self.message;
        let b = &other.message;
        parts(self) == parts(other)
            && (a.topic(), a.properties(), a.payload()) == (b.topic(), b.properties(), b.payload())
    }
}

impl FrameContent for ForwardedMessage {
    fn encode(&self, now_ms: u64, out: &mut Vec<u8>) {
        let message = &self.message;
        let expires_at_ms = message.expires_at_ms();
        let flags = if expires_at_ms == NEVER_MS { 0 } else { HAS_EXPIRY };
        out.push(self.qos | flags | if self.retain { RETAIN } else { 0 });
        if expires_at_ms != NEVER_MS {
            out.extend(expires_at_ms.saturating_sub(now_ms).to_le_bytes());
        }
        out.extend(message_bytes::head(message.topic(), message.properties()));
        out.extend_from_slice(message.topic().as_bytes());
        out.extend_from_slice(message.properties());
        out.extend_from_slice(message.payload());
    }

    fn decode(now_ms: u64, bytes: &[u8]) -> Option<Self> {
        let (flags, mut rest) = bytes.split_first()?;
        let mut expires_at_ms = NEVER_MS;
        if flags & HAS_EXPIRY != 0 {
            let (left_ms, after) = rest.split_first_chunk()?;
            expires_at_ms = now_ms.saturating_add(u64::from_le_bytes(*left_ms));
            rest = after;
        }
        let message = message_bytes::message(rest, expires_at_ms)?;
        let qos = Some(flags & 3).filter(|qos| *qos < 3)?;
        (!message.topic().is_empty()).then_some(Self { message, qos, retain: flags & RETAIN != 0 })
    }
}

/// Information about a node that is replicated to all other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberRecord {
    /// Human-readable node name.
    pub name: String,
    /// The site where the node is located.
    pub zone: String,
    /// Addresses at which other nodes can reach this one, in the order in which they are tried.
    pub addresses: Vec<String>,
    /// `HOSTNAME:PORT` entries to try if the node is lost, in case its addresses have changed. Unlike the addresses,
    /// they do not identify a machine: many gateways have the same hostname.
    pub host_names: Vec<String>,
    /// The Primer version that the node runs.
    pub version: String,
    /// True if the node is about to stop and is handing its sessions over to other nodes.
    pub is_draining: bool,
    /// True if the node is draining only because its process is stopping, and is expected to come back with its disk.
    pub is_restarting: bool,
    /// True if the node's disk is nearly full or has failed.
    pub is_full: bool,
    /// True if the node's disk is not writable because it has failed, is hung or is out of space.
    pub is_unwritable: bool,
    /// True if the node only votes and stores no messages.
    pub is_witness: bool,
    /// True for an application that embeds a node without a broker. It has queues, logs and tables, but no sessions.
    pub is_program: bool,
    /// True while the node is not serving devices that connect to it.
    pub is_unready: bool,
    /// True while some of the node's data is missing a copy on a node or in a zone that should have one.
    pub is_rebalancing: bool,
    /// The node's participation in logs; `None` until its incarnation is durable.
    pub logs: Option<LogMember>,
}

/// A value that is replicated to all nodes in a cluster.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplicatedValue {
    /// Boxed, because every row is as large as the largest variant.
    Member(Box<MemberRecord>),
    /// A topic's retained message.
    Retained(ForwardedMessage),
    /// An entry in a shared or keyed table.
    Text(Box<[u8]>),
    /// A session row, whose stamp is a claim.
    Session(Box<[u8]>),
    /// A value from a newer version, kept so that it can be passed on to other nodes.
    Unknown(Box<[u8]>),
}

impl ReplicatedValue {
    pub(super) fn as_member(&self) -> Option<&MemberRecord> {
        match self {
            Self::Member(member) => Some(member),
            _ => None,
        }
    }
}

impl RowValue for ReplicatedValue {
    fn bytes(&self) -> usize {
        match self {
            Self::Member(member) => {
                let MemberRecord { name, zone, addresses, host_names, version, .. } = &**member;
                name.len()
                    + zone.len()
                    + version.len()
                    + addresses.iter().chain(host_names).map(String::len).sum::<usize>()
            }
            Self::Retained(forwarded) => forwarded.message.len(),
            Self::Session(bytes) | Self::Text(bytes) | Self::Unknown(bytes) => bytes.len(),
        }
    }

    fn may_be_restamped(key: &[u8]) -> bool {
        key.first() != Some(&SESSION)
    }

    /// Only subscription keys contain a zero byte. A session's claim is also held by its connection and in its reports.
    fn has_movable_claim(key: &[u8]) -> bool {
        key.first() == Some(&SESSION) && key.contains(&0)
    }

    fn gossip_zone(&self) -> Option<&str> {
        self.as_member().map(|member| &*member.zone)
    }

    /// Each shared or keyed table is counted separately.
    fn table_len(key: &[u8]) -> usize {
        match read_common_key(key) {
            Some((_, inner)) => key.len() - inner.split_once('\0').map_or(0, |(_, rest)| rest.len()),
            None => key.len().min(1),
        }
    }

    /// Table owners share their tables later, or not on every node, and clients cannot evict their deletions. Queue
    /// definitions are the exception, because every node shares them itself.
    fn is_restored_first(key: &[u8]) -> bool {
        read_common_key(key).is_none_or(|(kind, inner)| {
            kind == TABLES && inner.split_once('\0').is_some_and(|(table, _)| table == QUEUE_DEFINITIONS)
        })
    }

    /// Retained messages and table entries are already in the store, each committed together with its stamp.
    fn is_saved(_key: &[u8], value: Option<&Self>) -> bool {
        matches!(value, None | Some(Self::Session(_)))
    }
}

/// Namespace of the shared tables among a cluster's values. Each key is the table name, a zero byte, and the key within
/// that table.
pub const TABLES: &str = "tables";
/// Namespace of the keyed tables, with the same key format as the shared tables.
pub const KEYED: &str = "keyed";
/// Name of the shared table that maps queue names to their definitions in JSON.
pub const QUEUE_DEFINITIONS: &str = "$queues";

/// First byte of an encoded value and of its key. In the key, it is followed by the table, a zero byte and the inner
/// key.
const COMMON: u8 = b'c';

/// Returns the key for a shared table entry within [`TABLES`].
#[must_use]
pub fn table_key(table: &str, key: &str) -> String {
    format!("{table}\0{key}")
}

/// Returns the cluster-wide key for a value.
#[must_use]
pub fn common_key(table: &str, key: &str) -> Vec<u8> {
    [&[COMMON], table.as_bytes(), &[0], key.as_bytes()].concat()
}

/// Splits a cluster-wide key into its table and key. Returns `None` for other kinds of keys.
#[must_use]
pub fn read_common_key(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(key.strip_prefix(&[COMMON])?).ok()?.split_once('\0')
}

/// First byte of an encoded session row and of its key.
pub const SESSION: u8 = b's';

const MEMBER: u8 = b'm';
/// First byte of an encoded retained message and of its key.
pub const RETAINED: u8 = b't';

/// Returns the key for a topic's retained message.
#[must_use]
pub fn retained_key(topic: &str) -> Vec<u8> {
    [&[RETAINED], topic.as_bytes()].concat()
}

/// Returns the key for a session row.
#[must_use]
pub fn session_key(key: &str) -> Vec<u8> {
    [&[SESSION], key.as_bytes()].concat()
}

impl FrameContent for ReplicatedValue {
    fn encode(&self, now_ms: u64, out: &mut Vec<u8>) {
        match self {
            Self::Member(member) => {
                out.push(MEMBER);
                serde_json::to_writer(out, member).expect("serializing strings to a Vec cannot fail");
            }
            Self::Retained(message) => {
                out.push(RETAINED);
                message.encode(now_ms, out);
            }
            Self::Session(row) => {
                out.push(SESSION);
                out.extend_from_slice(row);
            }
            Self::Text(text) => {
                out.push(COMMON);
                out.extend_from_slice(text);
            }
            Self::Unknown(bytes) => out.extend_from_slice(bytes),
        }
    }

    fn decode(now_ms: u64, bytes: &[u8]) -> Option<Self> {
        let (table, rest) = bytes.split_first()?;
        match *table {
            MEMBER => serde_json::from_slice(rest).ok().map(Self::Member),
            SESSION => Some(Self::Session(rest.into())),
            COMMON => Some(Self::Text(rest.into())),
            RETAINED => ForwardedMessage::decode(now_ms, rest).map(Self::Retained),
            _ => Some(Self::Unknown(bytes.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use primer_core::message::MessageParts;

    use super::*;

    fn round_trip<C: FrameContent>(content: &C, there_ms: u64) -> C {
        let mut bytes = Vec::new();
        content.encode(1_000, &mut bytes);
        C::decode(there_ms, &bytes).unwrap()
    }

    #[test]
    fn remaining_ttl_is_preserved_across_clocks() {
        let parts = MessageParts { topic: "a/b", properties: b"\x01\x00", payload: b"21.5", expires_at_ms: 4_000 };
        for (expires_at_ms, there_ms) in [(4_000, 53_000), (NEVER_MS, NEVER_MS)] {
            let message = |expires_at_ms| Message::new(&MessageParts { expires_at_ms, ..parts });
            let sent = ForwardedMessage { message: message(expires_at_ms), qos: 2, retain: true };
            let arrived = ForwardedMessage { message: message(there_ms), ..sent.clone() };
            assert_eq!(round_trip(&sent, 50_000), arrived);
            assert_eq!(round_trip(&ReplicatedValue::Retained(sent), 50_000), ReplicatedValue::Retained(arrived));
        }
    }

    #[test]
    fn operator_and_client_keys_map_to_separate_tables() {
        let table_of = |key: Vec<u8>| String::from_utf8_lossy(&key[..ReplicatedValue::table_len(&key)]).into_owned();
        assert_eq!(table_of(common_key(TABLES, "api_keys\0admin")), "ctables\0api_keys\0");
        assert_eq!(table_of(common_key(KEYED, "devices/registry\0pump\0x")), "ckeyed\0devices/registry\0");
        assert_eq!([b"tvalve".into(), b"spump\0a/#".into(), Vec::new()].map(table_of), ["t", "s", ""]);
    }

    #[test]
    fn unknown_values_round_trip_unchanged() {
        let member =
            ReplicatedValue::Member(Box::new(MemberRecord { name: "kitchen".into(), ..MemberRecord::default() }));
        assert_eq!(round_trip(&member, 0), member);
        let newer = ReplicatedValue::decode(0, b"zwhatever").unwrap();
        assert_eq!(round_trip(&newer, 0), newer);
        assert_eq!(
            ReplicatedValue::decode(0, b"m{}"),
            Some(ReplicatedValue::Member(Box::default())),
            "new fields may be missing"
        );
        assert_eq!(ReplicatedValue::decode(0, b"m{"), None);
    }

    /// Regression: a week after the first deletion, restarting one node restamped old rows. Other nodes mistook these
    /// for new connections and disconnected their clients.
    #[test]
    fn session_rows_are_not_restamped() {
        use crate::{
            id::{NodeId, Origin},
            limits::DELETIONS_KEPT_MS,
            table::Feed,
        };
        let [mut old, mut restarted] = [1, 2].map(|node| Feed::new(Origin { node: NodeId(node), term: 1 }));
        old.write(100, b"gone", ReplicatedValue::Text([1].into()));
        old.delete(100, b"gone");
        old.forget_deletions(2 * DELETIONS_KEPT_MS);
        let [session, text] = [[SESSION, b'a'], [COMMON, b'a']];
        restarted.write(5, &session, ReplicatedValue::Session([1].into()));
        restarted.write(6, &text, ReplicatedValue::Text([1].into()));
        restarted.apply(0, old.difference(restarted.known()));
        let time = |key: &[u8]| restarted.row(key).map(|row| row.stamp.time.as_ms());
        assert_eq!((time(&session), time(&text)), (Some(5), Some(101)));
    }
}
