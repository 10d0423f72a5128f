//! Persists QoS 2 exchanges so that exactly-once delivery survives a restart.
//!
//! In the table `$bridge-exchanges`, `BRIDGE/CONNECTION/REMOTE/out/ID` holds the key of the message sent with that
//! packet ID, and `.../in/ID` holds the fingerprint of the received message. Both are little-endian. Cluster nodes
//! store nothing, because another node may resume the session.

use primer::{Node, Table, frontend::storage::Move};
use primer_broker::bridging::BrokerName;
use primer_mqtt::codec::packet::PacketId;

pub(crate) const EXCHANGES: &str = "$bridge-exchanges";

#[derive(Debug, Clone, Copy)]
pub(super) enum Direction {
    Out,
    In,
}

#[derive(Debug)]
pub(super) struct Qos2Store {
    node: Node,
    /// Key prefixes for this connection, and for its current remote.
    prefixes: (String, String),
    is_stored: bool,
    /// True if the next write to the socket must wait for the store.
    pub(super) is_dirty: bool,
}

impl Qos2Store {
    pub(super) fn new(node: &Node, bridge: &str, index: usize, address: &str, keeps_session: bool) -> Self {
        let own = format!("{bridge}/{index}/");
        let remote = BrokerName::derive_foreign(&[address.as_bytes()]);
        let is_stored = keeps_session && node.backend().storage().is_some() && node.cluster().is_none();
        Self {
            node: node.clone(),
            prefixes: (own.clone(), format!("{own}{}/", remote.as_str())),
            is_stored,
            is_dirty: false,
        }
    }

    /// Returns the stored exchanges for one direction.
    pub(super) fn stored(&self, direction: Direction) -> impl Iterator<Item = (PacketId, u64)> + use<> {
        let entries = self.node.backend().find_table(EXCHANGES).map(|table| table.entries(&self.key(direction, "")));
        entries.into_iter().flatten().filter_map(|(key, value)| {
            Some((key.rsplit('/').next()?.parse().ok()?, u64::from_le_bytes(value.try_into().ok()?)))
        })
    }

    /// Removes exchanges that the remote no longer knows about, which is all of them unless the session was resumed.
    pub(super) fn tidy(&mut self, is_resumed: bool) {
        let Some(table) = self.node.backend().find_table(EXCHANGES) else { return };
        for (key, _) in table.entries(&self.prefixes.0) {
            if !(is_resumed && self.is_stored && key.starts_with(&self.prefixes.1)) {
                self.is_dirty |= table.set(&key, None).is_ok();
            }
        }
    }

    /// Stores or removes an exchange.
    pub(super) fn set(&mut self, direction: Direction, id: PacketId, value: Option<u64>) {
        let key = self.key(direction, id);
        let value = value.map(u64::to_le_bytes);
        let value = value.as_ref().map(|value| &value[..]);
        if let Some(table) = self.table().filter(|table| table.get(&key).as_deref() != value) {
            self.is_dirty |= table.set(&key, value).is_ok();
        }
    }

    /// Returns the change that stores a received exchange in the same commit as its message.
    pub(super) fn note_received(&mut self, id: PacketId, fingerprint: u32) -> Option<Move> {
        let table = self.table()?;
        let key = self.key(Direction::In, id);
        let value = u64::from(fingerprint).to_le_bytes();
        table.take_in(&key, Some(&value));
        self.is_dirty = true;
        table.moves(&key, Some(&value))
    }

    fn table(&self) -> Option<Table> {
        self.is_stored.then(|| self.node.table(EXCHANGES))
    }

    fn key(&self, direction: Direction, id: impl std::fmt::Display) -> String {
        format!("{}{}/{id}", self.prefixes.1, if matches!(direction, Direction::Out) { "out" } else { "in" })
    }
}
