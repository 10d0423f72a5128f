//! Message identifiers that were used within the deduplication window.
//!
//! The identifiers of a user are a name space of their own ([`id_of_user`]). If there are too many, the user with the
//! most loses the oldest.

use std::collections::VecDeque;

use foldhash::fast::RandomState;
use hashbrown::HashMap;

use super::Position;
use crate::limits::{DEDUPE_ID_BYTES_MAX, DEDUPE_IDS_MAX};

/// Bytes that a remembered identifier takes beside its two copies.
const ID_BYTES: usize = 96;

/// Divisor for the part of the identifiers that is forgotten in one pass over all of them.
const PASS_PART: usize = 16;

/// Returns the identifier under which a queue knows a message of a user: the name, a zero byte, and the identifier.
/// Texts of MQTT have no zero byte, so no client can write that of another user.
#[must_use]
pub fn id_of_user(user: Option<&str>, id: &[u8]) -> Box<[u8]> {
    let Some(user) = user.map(str::as_bytes) else { return id.into() };
    [user.get(..DEDUPE_ID_BYTES_MAX).unwrap_or(user), &[0], id].concat().into()
}

fn user_of(id: &[u8]) -> &[u8] {
    id.iter().position(|byte| *byte == 0).and_then(|end| id.get(..end)).unwrap_or_default()
}

const fn bytes_of(id: &[u8]) -> usize {
    ID_BYTES + 2 * id.len()
}

/// Identifiers with the position of their message and the time of their expiry.
#[derive(Debug, Default)]
pub struct Dedupe {
    known: HashMap<Box<[u8]>, Known, RandomState>,
    /// Identifiers by time. If an identifier was forgotten and came again, its earlier entry has no effect.
    order: VecDeque<(u64, Box<[u8]>)>,
    /// Memory of the identifiers in `order`, in bytes.
    bytes: usize,
    /// Forgotten identifiers, to be removed from the owner's store.
    forgotten: Vec<Box<[u8]>>,
}

#[derive(Debug)]
struct Known {
    position: u64,
    until_ms: u64,
}

impl Dedupe {
    /// Remembers an identifier until `until_ms`.
    pub(super) fn insert(&mut self, until_ms: u64, id: &[u8], position: Position) {
        self.known.insert(id.into(), Known { position: position.0, until_ms });
        self.order.push_back((until_ms, id.into()));
        self.bytes += bytes_of(id);
        while self.order.len() > DEDUPE_IDS_MAX {
            self.make_room();
        }
    }

    /// Removes an identifier if it is that of the message at a position. Returns true in that case.
    pub(super) fn remove(&mut self, id: &[u8], position: Position) -> bool {
        let is_its = self.known.get(id).is_some_and(|known| known.position == position.0);
        if is_its {
            self.known.remove(id);
        }
        is_its
    }

    /// Forgets the identifiers whose window has passed.
    pub(super) fn expire(&mut self, now_ms: u64) {
        while self.order.front().is_some_and(|(until_ms, _)| *until_ms <= now_ms) {
            self.forget_first();
        }
    }

    /// Forgets identifiers until they take no more than `bytes_max` of memory.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            self.make_room();
        }
    }

    /// Returns the identifiers that have been forgotten since the last call.
    pub(super) fn take_forgotten(&mut self) -> Vec<Box<[u8]>> {
        let mut forgotten = std::mem::take(&mut self.forgotten);
        // The store must keep an identifier that has come again in the meantime.
        forgotten.retain(|id| !self.known.contains_key(id));
        forgotten
    }

    /// Returns the position of the message with an identifier, and the rest of the window in milliseconds.
    pub(super) fn get(&self, now_ms: u64, id: &[u8]) -> Option<(Position, u64)> {
        // An expired identifier may still be in the map until the next cleanup.
        let known = self.known.get(id).filter(|known| known.until_ms > now_ms)?;
        Some((Position(known.position), known.until_ms - now_ms))
    }

    /// Returns true if there is no identifier, and none to remove from the owner's store.
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty() && self.forgotten.is_empty()
    }

    pub(super) const fn memory(&self) -> usize {
        self.bytes
    }

    /// Forgets a part of the identifiers, and at least one: those that have the most newer ones of the same user, and
    /// of equal ones the oldest.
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

    /// Returns for each identifier, newest first, the number of newer ones of its user and of all users.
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

    /// Forgets the identifiers of the messages at ascending positions.
    pub(super) fn forget_messages(&mut self, is_meant: impl Fn(u64) -> bool) {
        for (_, id) in &self.order {
            if self.known.get(id).is_some_and(|known| is_meant(known.position)) {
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

    /// Forgets an entry that has left `order`.
    fn forget(&mut self, until_ms: u64, id: Box<[u8]>) {
        self.bytes -= bytes_of(&id);
        if self.known.get(&id).is_some_and(|known| known.until_ms == until_ms) {
            self.known.remove(&id);
            self.forgotten.push(id);
        }
    }
}
