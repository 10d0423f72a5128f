//! Message IDs seen within the deduplication window.
//!
//! Each user has a separate ID namespace ([`user_scoped_id`]). If there are too many IDs, the oldest ones of the user
//! with the most are evicted.

use std::collections::VecDeque;

use foldhash::fast::RandomState;
use hashbrown::HashMap;

use super::Position;
use crate::limits::{DEDUPE_ID_BYTES_MAX, DEDUPE_IDS_MAX};

/// Memory overhead per remembered ID, in addition to its two copies.
const ID_BYTES: usize = 96;

/// Each eviction pass forgets the total number of IDs divided by this.
const PASS_PART: usize = 16;

/// Returns the key under which a queue tracks a user's message ID: the user name, a zero byte and the ID. MQTT strings
/// cannot contain a zero byte, so no client can forge another user's key.
#[must_use]
pub fn user_scoped_id(user: Option<&str>, id: &[u8]) -> Box<[u8]> {
    let Some(user) = user.map(str::as_bytes) else { return id.into() };
    [user.get(..DEDUPE_ID_BYTES_MAX).unwrap_or(user), &[0], id].concat().into()
}

fn user_of(id: &[u8]) -> &[u8] {
    id.iter().position(|byte| *byte == 0).and_then(|end| id.get(..end)).unwrap_or_default()
}

const fn bytes_of(id: &[u8]) -> usize {
    ID_BYTES + 2 * id.len()
}

/// Message IDs, each with its message's position and an expiry time.
#[derive(Debug, Default)]
pub struct Dedupe {
    known: HashMap<Box<[u8]>, DedupeEntry, RandomState>,
    /// IDs ordered by time. If an ID was forgotten and then reused, its earlier entry is ignored.
    order: VecDeque<(u64, Box<[u8]>)>,
    /// Memory used by the IDs in `order`, in bytes.
    bytes: usize,
    /// Forgotten IDs that the owner must remove from its store.
    forgotten: Vec<Box<[u8]>>,
}

#[derive(Debug)]
struct DedupeEntry {
    position: u64,
    until_ms: u64,
}

impl Dedupe {
    /// Remembers an ID until `until_ms`.
    pub(super) fn insert(&mut self, until_ms: u64, id: &[u8], position: Position) {
        self.known.insert(id.into(), DedupeEntry { position: position.0, until_ms });
        self.order.push_back((until_ms, id.into()));
        self.bytes += bytes_of(id);
        while self.order.len() > DEDUPE_IDS_MAX {
            self.make_room();
        }
    }

    /// Removes an ID if it belongs to the message at `position`. Returns true if it did.
    pub(super) fn remove(&mut self, id: &[u8], position: Position) -> bool {
        let is_same_message = self.known.get(id).is_some_and(|known| known.position == position.0);
        if is_same_message {
            self.known.remove(id);
        }
        is_same_message
    }

    /// Forgets the IDs whose window has elapsed.
    pub(super) fn expire(&mut self, now_ms: u64) {
        while self.order.front().is_some_and(|(until_ms, _)| *until_ms <= now_ms) {
            self.forget_first();
        }
    }

    /// Evicts IDs until they use at most `bytes_max` of memory.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            self.make_room();
        }
    }

    /// Returns the IDs that were forgotten since the last call.
    pub(super) fn take_forgotten(&mut self) -> Vec<Box<[u8]>> {
        let mut forgotten = std::mem::take(&mut self.forgotten);
        // The store must keep any ID that has been reused in the meantime.
        forgotten.retain(|id| !self.known.contains_key(id));
        forgotten
    }

    /// Returns the position of the message with this ID, and the time left in its window in milliseconds.
    pub(super) fn get(&self, now_ms: u64, id: &[u8]) -> Option<(Position, u64)> {
        // An expired ID may stay in the map until the next cleanup.
        let known = self.known.get(id).filter(|known| known.until_ms > now_ms)?;
        Some((Position(known.position), known.until_ms - now_ms))
    }

    /// Returns true if there are no IDs, including ones still to be removed from the owner's store.
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty() && self.forgotten.is_empty()
    }

    pub(super) const fn memory(&self) -> usize {
        self.bytes
    }

    /// Evicts a fraction of the IDs, and at least one. Those with the most newer IDs from the same user go first; ties
    /// go to the oldest.
    fn make_room(&mut self) {
        let ranks = self.ranks();
        let kept = ranks.len() - ranks.len().div_ceil(PASS_PART);
        let first_forgotten = *ranks.clone().select_nth_unstable(kept).1;
        for ((until_ms, id), rank) in std::mem::take(&mut self.order).into_iter().zip(ranks.into_iter().rev()) {
            if rank < first_forgotten {
                self.order.push_back((until_ms, id));
            } else {
                self.forget(until_ms, id);
            }
        }
    }

    /// For each ID, newest first, returns the number of newer IDs from the same user and from all users.
    fn ranks(&self) -> Vec<(usize, usize)> {
        let mut counts: HashMap<&[u8], usize, RandomState> = HashMap::default();
        let mut ranks = Vec::with_capacity(self.order.len());
        for (age, (_, id)) in self.order.iter().rev().enumerate() {
            let newer = counts.entry(user_of(id)).or_insert(0);
            ranks.push((*newer, age));
            *newer += 1;
        }
        ranks
    }

    /// Forgets the IDs of the messages whose positions match `predicate`.
    pub(super) fn forget_messages(&mut self, predicate: impl Fn(u64) -> bool) {
        for (_, id) in &self.order {
            if self.known.get(id).is_some_and(|known| predicate(known.position)) {
                self.known.remove(id);
                self.forgotten.push(id.clone());
            }
        }
    }

    fn forget_first(&mut self) {
        if let Some((until_ms, id)) = self.order.pop_front() {
            self.forget(until_ms, id);
        }
    }

    /// Forgets an entry that was removed from `order`.
    fn forget(&mut self, until_ms: u64, id: Box<[u8]>) {
        self.bytes -= bytes_of(&id);
        if self.known.get(&id).is_some_and(|known| known.until_ms == until_ms) {
            self.known.remove(&id);
            self.forgotten.push(id);
        }
    }
}
