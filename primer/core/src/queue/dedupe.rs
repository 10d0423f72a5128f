//! Message identifiers that were used within the deduplication window.

use std::collections::VecDeque;

use foldhash::fast::RandomState;
use hashbrown::HashMap;

use super::{Content, Position, Queue, line::Slot};
use crate::limits::DEDUPE_IDS_MAX;

/// Identifiers with the position of their message and the time of their expiry.
#[derive(Debug, Default)]
pub struct Dedupe {
    known: HashMap<Box<[u8]>, Known, RandomState>,
    /// Identifiers by time. If an identifier was forgotten and came again, its earlier entry has no effect.
    order: VecDeque<(u64, Box<[u8]>)>,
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
        while dedupe.order.len() > DEDUPE_IDS_MAX {
            dedupe.forget_first();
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
    fn forget_first(&mut self) {
        if let Some((until_ms, id)) = self.order.pop_front()
            && self.known.get(&id).is_some_and(|known| known.until_ms == until_ms)
        {
            self.known.remove(&id);
            self.forgotten.push(id);
        }
    }
}
