//! Exchanges at QoS 2 in the store, for exactness across a restart.
//!
//! The table `$bridge-exchanges` has the keys `BRIDGE/CONNECTION/REMOTE/out/ID`, with the key of the message sent
//! under the identifier, and `.../in/ID`, with the fingerprint of the received message; both little-endian. A node
//! of a cluster stores nothing, because another node may go on with the session.

use primer::{Node, Table, internal::storage::Move};
use primer_broker::bridging::BrokerName;
use primer_mqtt::codec::packet::PacketId;

pub(crate) const EXCHANGES: &str = "$bridge-exchanges";

#[derive(Debug, Clone, Copy)]
pub(super) enum Direction {
    Out,
    In,
}

#[derive(Debug)]
pub(super) struct Exchanges {
    node: Node,
    /// Beginning of the keys of this connection, and of those for the present remote.
    prefixes: (String, String),
    is_stored: bool,
    /// True if the next output has to wait for the store.
    pub(super) is_dirty: bool,
}

impl Exchanges {
    pub(super) fn new(node: &Node, bridge: &str, index: usize, address: &str, keeps_session: bool) -> Self {
        let own = format!("{bridge}/{index}/");
        let remote = BrokerName::of_foreign(&[address.as_bytes()]);
        let is_stored = keeps_session && node.backend().storage().is_some() && node.cluster().is_none();
        Self {
            node: node.clone(),
            prefixes: (own.clone(), format!("{own}{}/", remote.as_str())),
            is_stored,
            is_dirty: false,
        }
    }

    /// Returns the stored exchanges of one direction.
    pub(super) fn stored(&self, direction: Direction) -> impl Iterator<Item = (PacketId, u64)> + use<> {
        let entries = self.node.backend().find_table(EXCHANGES).map(|table| table.entries(&self.key(direction, "")));
        entries.into_iter().flatten().filter_map(|(key, value)| {
            Some((key.rsplit('/').next()?.parse().ok()?, u64::from_le_bytes(value.try_into().ok()?)))
        })
    }

    /// Removes the exchanges that the remote does not have: all, unless the session was resumed.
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

    /// Returns the change for storing a received exchange in the commit of the message.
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
