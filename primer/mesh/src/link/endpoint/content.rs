//! Messages and common data as they travel between nodes.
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

use crate::{link::wire::Content, membership::LogMember, table::RowValue};

const RETAIN: u8 = 4;
const HAS_EXPIRY: u8 = 8;

/// Message of a publisher at one node for the subscribers at another.
#[derive(Debug, Clone)]
pub struct Forwarded {
    /// Topic, properties and payload.
    pub message: Message,
    /// Quality of service: 0, 1 or 2.
    pub qos: u8,
    /// Retain flag of the publisher.
    pub retain: bool,
}

impl PartialEq for Forwarded {
    fn eq(&self, other: &Self) -> bool {
        let parts = |one: &Self| (one.message.expires_at_ms(), one.qos, one.retain);
        let a = &self.message;
        let b = &other.message;
        parts(self) == parts(other)
            && (a.topic(), a.properties(), a.payload()) == (b.topic(), b.properties(), b.payload())
    }
}

impl Content for Forwarded {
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

/// Data of a node that all other nodes have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Name of the node, for people.
    pub name: String,
    /// Site of the node.
    pub zone: String,
    /// Addresses at which other nodes reach this one, in the order in which they are tried.
    pub addresses: Vec<String>,
    /// `HOSTNAME:PORT` entries to try if the node is lost, in case its addresses have changed. Unlike the addresses,
    /// they do not identify a machine: many gateways have the same hostname.
    pub host_names: Vec<String>,
    /// Version of Primer.
    pub version: String,
    /// True if the node is about to stop, and hands its sessions to other nodes.
    pub is_draining: bool,
    /// True if the node drains only because its process stops, and is expected back with its disk.
    pub is_restarting: bool,
    /// True if the disk of the node is nearly full, or has failed.
    pub is_full: bool,
    /// True if the disk of the node takes no writes, because it has failed, hangs or has no free space.
    pub is_unwritable: bool,
    /// True if the node only votes, and stores no messages.
    pub is_witness: bool,
    /// True for a program that embeds a node without a broker. It has queues, logs and tables, and no sessions.
    pub is_program: bool,
    /// True while a device that connects to the node is not served.
    pub is_unready: bool,
    /// True while data of the node lacks a copy at a node or in a zone that should have one.
    pub is_rebalancing: bool,
    /// Part of the node in logs; `None` until its incarnation is durable.
    pub logs: Option<LogMember>,
}

/// Value that all nodes of a cluster have.
#[derive(Debug, Clone, PartialEq)]
pub enum Common {
    /// In a box, because each row takes the room of the largest variant.
    Member(Box<Member>),
    /// Retained message of a topic.
    Retained(Forwarded),
    /// Entry of a shared or a keyed table.
    Text(Box<[u8]>),
    /// Row about a session, whose stamp is a claim.
    Session(Box<[u8]>),
    /// Value of a newer version, for other nodes.
    Unknown(Box<[u8]>),
}

impl Common {
    pub(super) fn as_member(&self) -> Option<&Member> {
        match self {
            Self::Member(member) => Some(member),
            _ => None,
        }
    }
}

impl RowValue for Common {
    fn bytes(&self) -> usize {
        match self {
            Self::Member(member) => {
                let Member { name, zone, addresses, host_names, version, .. } = &**member;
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

    /// Only the key of a subscription has a zero. The claim of a session is also in its connection and in its reports.
    fn has_movable_claim(key: &[u8]) -> bool {
        key.first() == Some(&SESSION) && key.contains(&0)
    }

    fn gossip_zone(&self) -> Option<&str> {
        self.as_member().map(|member| &*member.zone)
    }

    /// Each shared or keyed table counts by itself.
    fn table_len(key: &[u8]) -> usize {
        match read_common_key(key) {
            Some((_, inner)) => key.len() - inner.split_once('\0').map_or(0, |(_, rest)| rest.len()),
            None => key.len().min(1),
        }
    }

    /// The owners of tables share them later, or not at all nodes. Clients cannot push out their deletions.
    /// The definitions of queues are the exception, because each node shares them itself.
    fn is_restored_first(key: &[u8]) -> bool {
        read_common_key(key).is_none_or(|(kind, inner)| {
            kind == TABLES && inner.split_once('\0').is_some_and(|(table, _)| table == QUEUE_DEFINITIONS)
        })
    }

    /// Retained messages and the entries of tables are in the store already, each in one commit with its stamp.
    fn is_saved(_key: &[u8], value: Option<&Self>) -> bool {
        matches!(value, None | Some(Self::Session(_)))
    }
}

/// Name of the shared tables among the values of a cluster. Keys are the name of a table, a zero, and the key there.
pub const TABLES: &str = "tables";
/// The same for the keyed tables.
pub const KEYED: &str = "keyed";
/// Name of the shared table with the definitions of queues, as JSON by the name of the queue.
pub const QUEUE_DEFINITIONS: &str = "$queues";

/// First byte of an encoded value, and of its key. The table, a zero and the key follow.
const COMMON: u8 = b'c';

/// Returns the key of an entry of a shared table among the [`TABLES`].
#[must_use]
pub fn table_key(table: &str, key: &str) -> String {
    format!("{table}\0{key}")
}

/// Returns the key of a value in the cluster.
#[must_use]
pub fn common_key(table: &str, key: &str) -> Vec<u8> {
    [&[COMMON], table.as_bytes(), &[0], key.as_bytes()].concat()
}

/// Returns the table and the key of a value; `None` for other keys.
#[must_use]
pub fn read_common_key(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(key.strip_prefix(&[COMMON])?).ok()?.split_once('\0')
}

/// First byte of an encoded row about a session, and of its key.
pub const SESSION: u8 = b's';

const MEMBER: u8 = b'm';
/// First byte of an encoded retained message, and of its key.
pub const RETAINED: u8 = b't';

/// Returns the key of the retained message of a topic.
#[must_use]
pub fn retained_key(topic: &str) -> Vec<u8> {
    [&[RETAINED], topic.as_bytes()].concat()
}

/// Returns the key of a row about a session.
#[must_use]
pub fn session_key(key: &str) -> Vec<u8> {
    [&[SESSION], key.as_bytes()].concat()
}

impl Content for Common {
    fn encode(&self, now_ms: u64, out: &mut Vec<u8>) {
        match self {
            Self::Member(member) => {
                out.push(MEMBER);
                serde_json::to_writer(out, member).expect("strings have a JSON form, and a vector grows");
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
            RETAINED => Forwarded::decode(now_ms, rest).map(Self::Retained),
            _ => Some(Self::Unknown(bytes.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use primer_core::message::Parts;

    use super::*;

    fn round_trip<C: Content>(content: &C, there_ms: u64) -> C {
        let mut bytes = Vec::new();
        content.encode(1_000, &mut bytes);
        C::decode(there_ms, &bytes).unwrap()
    }

    #[test]
    fn a_message_has_the_same_time_left_by_another_clock() {
        let parts = Parts { topic: "a/b", properties: b"\x01\x00", payload: b"21.5", expires_at_ms: 4_000 };
        for (expires_at_ms, there_ms) in [(4_000, 53_000), (NEVER_MS, NEVER_MS)] {
            let message = |expires_at_ms| Message::new(&Parts { expires_at_ms, ..parts });
            let sent = Forwarded { message: message(expires_at_ms), qos: 2, retain: true };
            let arrived = Forwarded { message: message(there_ms), ..sent.clone() };
            assert_eq!(round_trip(&sent, 50_000), arrived);
            assert_eq!(round_trip(&Common::Retained(sent), 50_000), Common::Retained(arrived));
        }
    }

    #[test]
    fn the_deletions_of_operators_are_in_other_tables_than_those_of_clients() {
        let table_of = |key: Vec<u8>| String::from_utf8_lossy(&key[..Common::table_len(&key)]).into_owned();
        assert_eq!(table_of(common_key(TABLES, "api_keys\0admin")), "ctables\0api_keys\0");
        assert_eq!(table_of(common_key(KEYED, "devices/registry\0pump\0x")), "ckeyed\0devices/registry\0");
        assert_eq!([b"tvalve".into(), b"spump\0a/#".into(), Vec::new()].map(table_of), ["t", "s", ""]);
    }

    #[test]
    fn values_of_newer_versions_are_passed_on() {
        let member = Common::Member(Box::new(Member { name: "kitchen".into(), ..Member::default() }));
        assert_eq!(round_trip(&member, 0), member);
        let newer = Common::decode(0, b"zwhatever").unwrap();
        assert_eq!(round_trip(&newer, 0), newer);
        assert_eq!(Common::decode(0, b"m{}"), Some(Common::Member(Box::default())), "new fields may be missing");
        assert_eq!(Common::decode(0, b"m{"), None);
    }

    /// Regression: a week after the first deletion, the restart of one node gave old rows new stamps. Other nodes took
    /// these for new connections, and disconnected their clients.
    #[test]
    fn rows_about_sessions_keep_their_stamps() {
        use crate::{
            id::{NodeId, Origin},
            limits::DELETIONS_KEPT_MS,
            table::Feed,
        };
        let [mut old, mut restarted] = [1, 2].map(|node| Feed::new(Origin { node: NodeId(node), term: 1 }));
        old.write(100, b"gone", Common::Text([1].into()));
        old.delete(100, b"gone");
        old.forget_deletions(2 * DELETIONS_KEPT_MS);
        let [session, text] = [[SESSION, b'a'], [COMMON, b'a']];
        restarted.write(5, &session, Common::Session([1].into()));
        restarted.write(6, &text, Common::Text([1].into()));
        restarted.apply(0, old.difference(restarted.known()));
        let time = |key: &[u8]| restarted.row(key).map(|row| row.stamp.time.as_ms());
        assert_eq!((time(&session), time(&text)), (Some(5), Some(101)));
    }
}
