//! Tracks messages received from other brokers, as hashes of origin, number and topic.
//!
//! The newest hashes are also stored in the `$seen` table, as a ring of entries `0` to `127` with up to 256 hashes each
//! (u64, little-endian). The `next` entry holds the key to write next.

use std::collections::VecDeque;

use hashbrown::HashSet;
use primer::{Node, frontend::storage::Draft};
use primer_core::recent_map::RecentMap;

const TABLE: &str = "$seen";
/// Number of hashes per generation, which is the capacity of a 9 MiB hash table.
const HASHES_MAX: usize = 7 << 17;
const CHUNK_HASHES: usize = 256;
const CHUNKS: u8 = 128;

#[derive(Debug)]
pub(super) struct SeenMessages {
    committed: RecentMap<()>,
    /// Messages that are still being routed.
    claimed: HashSet<u64>,
    /// The hashes for the table's next entry and beyond.
    unsaved: VecDeque<u64>,
    is_changed: bool,
    next_chunk: u8,
    /// Number of messages the store had written as of the last save.
    stored_messages: u64,
}

impl Default for SeenMessages {
    fn default() -> Self {
        let committed = RecentMap::new(HASHES_MAX, u64::MAX);
        let claimed = HashSet::new();
        let unsaved = VecDeque::new();
        Self { committed, claimed, unsaved, is_changed: false, next_chunk: 0, stored_messages: 0 }
    }
}

impl SeenMessages {
    pub(super) fn has(&mut self, key: u64) -> bool {
        self.claimed.contains(&key) || self.committed.get(0, key).is_some()
    }

    pub(super) fn reserve(&mut self, key: u64) {
        self.claimed.insert(key);
    }

    /// Ends a reservation. Only committed messages are recorded, so a crash cannot make a lost message look like a
    /// duplicate.
    pub(super) fn settle(&mut self, key: u64, is_committed: bool) {
        self.claimed.remove(&key);
        if is_committed {
            self.committed.renew(0, key, ());
            if self.unsaved.len() >= CHUNK_HASHES * usize::from(CHUNKS) {
                self.unsaved.pop_front();
            }
            self.unsaved.push_back(key);
            self.is_changed = true;
        }
    }

    pub(super) fn restore(&mut self, node: &Node) {
        for (key, value) in node.backend().find_table(TABLE).iter().flat_map(|table| table.entries("")) {
            match (key.as_str(), value.as_slice()) {
                ("next", [next]) => self.next_chunk = next.wrapping_add(1) % CHUNKS,
                _ => {
                    value.as_chunks().0.iter().for_each(|hash| *self.committed.renew(0, u64::from_le_bytes(*hash), ()));
                }
            }
        }
    }

    /// Writes new hashes if the store is writing messages anyway, or if this is the final save.
    pub(super) fn save(&mut self, node: &Node, is_last: bool) {
        let Some(store) = node.backend().storage().map(|storage| storage.store()).filter(|_| self.is_changed) else {
            return;
        };
        let messages = store.stats().messages;
        if std::mem::replace(&mut self.stored_messages, messages) == messages && !is_last {
            return;
        }
        let table = node.table(TABLE);
        let mut draft = Draft::default();
        let mut put = |key: &str, value: &[u8]| {
            table.take_in(key, Some(value));
            table.change(key, Some(value)).into_iter().for_each(|change| draft.change(change));
        };
        for chunk in self.unsaved.make_contiguous().chunks(CHUNK_HASHES) {
            put(&self.next_chunk.to_string(), &chunk.iter().flat_map(|hash| hash.to_le_bytes()).collect::<Vec<u8>>());
            self.next_chunk = (self.next_chunk + u8::from(chunk.len() == CHUNK_HASHES)) % CHUNKS;
        }
        put("next", &[self.next_chunk]);
        self.unsaved.drain(..self.unsaved.len() / CHUNK_HASHES * CHUNK_HASHES);
        self.is_changed = false;
        store.note(draft);
    }
}
