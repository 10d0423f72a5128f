//! Message identifiers that were used within the deduplication window.
//!
//! The identifiers of a user are a name space of their own ([`id_of_user`]). If there are too many, the user with the
//! most loses the oldest.

use std::collections::VecDeque;

use foldhash::fast::RandomState;
use hashbrown::HashMap;

use super::{Content, Position, Queue, line::Slot};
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
    pub(super) bytes: usize,
    /// Forgotten identifiers, to be removed from the owner's store.
    forgotten: Vec<Box<[u8]>>,
}

#[derive(Debug)]
struct Known {
    position: u64,
    until_ms: u64,
}

impl<T: Content> Queue<T> {
    /// Returns the position of the message with an identifier, and the rest of the window in milliseconds.
    #[must_use]
    pub fn known(&self, now_ms: u64, id: &[u8]) -> Option<(Position, u64)> {
        let dedupe = self.dedupe.as_ref().filter(|_| self.terms.dedupe_window_ms > 0)?;
        // An expired identifier may still be in the map until the next cleanup.
        let known = dedupe.known.get(id).filter(|known| known.until_ms > now_ms)?;
        Some((Position(known.position), known.until_ms - now_ms))
    }

    pub(super) fn remember(&mut self, now_ms: u64, id: &[u8], window_ms: u64, position: u64) {
        if window_ms == 0 {
            return;
        }
        self.forget_ids(now_ms);
        self.restore_id(now_ms.saturating_add(window_ms), id, Position(position));
    }

    /// Remembers an identifier until `until_ms`, for example one of a previous run. Identifiers that are restored out
    /// of order are removed late, but are not recognised any longer than the others.
    pub fn restore_id(&mut self, until_ms: u64, id: &[u8], position: Position) {
        let dedupe = self.dedupe.get_or_insert_default();
        dedupe.known.insert(id.into(), Known { position: position.0, until_ms });
        dedupe.order.push_back((until_ms, id.into()));
        dedupe.bytes += bytes_of(id);
        while dedupe.order.len() > DEDUPE_IDS_MAX {
            dedupe.make_room();
        }
    }

    /// Forgets identifiers before their time, until they take no more than `bytes_max` of memory.
    pub fn limit_ids(&mut self, bytes_max: usize) {
        while let Some(dedupe) = self.dedupe.as_mut().filter(|dedupe| dedupe.bytes > bytes_max) {
            dedupe.make_room();
        }
    }

    /// Forgets the identifier of a message that was not accepted after all. Returns true if the identifier was that
    /// of the message.
    pub fn unremember(&mut self, id: &[u8], position: Position) -> bool {
        let Some(dedupe) = &mut self.dedupe else { return false };
        let is_its = dedupe.known.get(id).is_some_and(|known| known.position == position.0);
        if is_its {
            dedupe.known.remove(id);
        }
        is_its
    }

    /// Returns true if the store has refused the message at a position.
    pub(super) fn is_void(&self, position: Position) -> bool {
        let found = self.find(position.0);
        found.is_some_and(|(_, entry)| matches!(&entry.place, Slot::Hot(item) if item.is_void()))
    }

    /// Returns the identifiers that have been forgotten since the last call. Owners without a store have to call this
    /// function as well, to release the memory.
    pub fn take_forgotten_ids(&mut self) -> Vec<Box<[u8]>> {
        let Some(dedupe) = &mut self.dedupe else { return Vec::new() };
        let mut forgotten = std::mem::take(&mut dedupe.forgotten);
        // The store must keep an identifier that has come again in the meantime.
        forgotten.retain(|id| !dedupe.known.contains_key(id));
        forgotten
    }

    pub(super) fn forget_ids(&mut self, now_ms: u64) {
        let Some(dedupe) = &mut self.dedupe else { return };
        while dedupe.order.front().is_some_and(|(until_ms, _)| *until_ms <= now_ms) {
            dedupe.forget_first();
        }
        if dedupe.order.is_empty() && dedupe.forgotten.is_empty() {
            self.dedupe = None;
        }
    }
}

impl Dedupe {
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
