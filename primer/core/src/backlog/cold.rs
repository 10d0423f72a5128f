//! The part of a backlog that is not in memory: messages in a store, each represented by a [`Stub`].
//!
//! Unless messages are [inserted](Backlog::insert), stored messages come after the entries in memory and before newer
//! messages ([`Cold::fresh`]), which stay in memory until they are stored as well. The owner loads the first stored
//! messages when the consumer can take some, and passes them back to the queue.

use std::collections::VecDeque;

use super::{Backlog, Entry, Item, Position, stubs::Stubs};
use crate::message::hastened;

/// Reference to a message in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stub {
    /// Position in the queue.
    pub position: Position,
    /// Place in the store, in the store's own numbering.
    pub reference: u64,
    /// Length in the store, in bytes.
    pub len: u32,
    /// Bytes that the message is charged with.
    pub cost: u32,
    /// Deadline in the node's milliseconds.
    pub expires_at_ms: u64,
}

/// Message that has left a queue, as content or as a reference. The message has to be removed from the store as well.
#[derive(Debug, Clone, PartialEq)]
pub enum Left<T> {
    /// The message was in memory.
    Item(T),
    /// The message was in the store only.
    Stub(Stub),
}

/// Stored messages and the newer ones behind them. Invariants: positions ascend in `stored`, and in `fresh`; `fresh` is
/// empty if `stored` is.
#[derive(Debug)]
pub(super) struct Cold<T> {
    pub(super) stored: Stubs,
    pub(super) fresh: VecDeque<Entry<T>>,
    pub(super) left: Vec<(Position, Left<T>)>,
}

impl<T> Default for Cold<T> {
    fn default() -> Self {
        Self { stored: Stubs::default(), fresh: VecDeque::new(), left: Vec::new() }
    }
}

impl<T> Cold<T> {
    fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.fresh.is_empty() && self.left.is_empty()
    }
}

impl<T: Item> Backlog<T> {
    /// Restores a stored message of a previous run, behind all others. Messages are restored in the order of
    /// their positions.
    pub fn restore(&mut self, stub: Stub) {
        self.next = self.next.max(stub.position.0 + 1);
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(stub.expires_at_ms);
        self.cold.get_or_insert_default().stored.insert(stub);
    }

    /// Restores a leased message of a previous run. Leased messages are restored before all others.
    pub fn restore_leased(&mut self, position: Position, item: T) {
        self.next = self.next.max(position.0 + 1);
        self.leased_bytes += item.cost();
        self.leased_count += 1;
        self.leased_entries += 1;
        self.entries.push_back(Entry { position: position.0, item: Some(item) });
    }

    /// Brings the expiry of some stored messages nearer. `is_meant` gets the reference of each.
    pub fn hasten_expiry(&mut self, by_ms: i64, is_meant: impl Fn(u64) -> bool) {
        let stubs = self.cold.iter_mut().flat_map(|cold| cold.stored.iter_mut());
        for stub in stubs.filter(|stub| is_meant(stub.reference)) {
            stub.expires_at_ms = hastened(stub.expires_at_ms, by_ms);
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(stub.expires_at_ms);
        }
    }

    /// Advances the position of the next message to `position`, or leaves it unchanged if already higher.
    pub fn skip_to(&mut self, position: Position) {
        self.next = self.next.max(position.0);
    }

    /// Returns a position below which the queue has no message, and no later push puts one.
    #[must_use]
    pub fn floor(&self) -> Position {
        let position = |entry: Option<&Entry<T>>| entry.map_or(self.next, |entry| entry.position);
        let mut floor = position(self.entries.front()).min(position(self.entries.get(self.leased_entries)));
        if let Some(cold) = &self.cold {
            floor = floor.min(position(cold.fresh.front()));
            floor = floor.min(cold.stored.first().map_or(self.next, |stub| stub.position.0));
        }
        Position(floor)
    }

    /// Returns the position of the message that was pushed last.
    #[must_use]
    pub const fn last_position(&self) -> Position {
        Position(self.next.saturating_sub(1))
    }

    /// Returns the bytes of memory that the messages take. [`Self::bytes`] also counts the content of stored messages.
    #[must_use]
    pub fn memory(&self) -> usize {
        let stubs = self.cold.as_ref().map_or(0, |cold| cold.stored.len() * size_of::<Stub>());
        self.leased_bytes + self.ready_bytes + stubs
    }

    /// Releases the memory of ready messages, up to the first message that is not stored yet. Drops messages
    /// refused by the store.
    pub fn chill(&mut self) {
        let is_stored =
            |entry: &Entry<T>| entry.item.as_ref().is_some_and(|item| item.stub().is_some() || item.is_void());
        let leased = self.leased_entries;
        let Some(first) = self.entries.get(leased).or_else(|| self.cold.as_ref()?.fresh.front()) else { return };
        if !is_stored(first) {
            return;
        }
        let cold = self.cold.get_or_insert_default();
        let ready = self.entries.drain(leased..);
        if cold.stored.is_empty() {
            assert!(cold.fresh.is_empty(), "newer messages are apart only while there are stored ones before them");
            cold.fresh = ready.collect();
        } else {
            // Backwards, because these usually come before the stored messages. An inserted message may have to stay.
            let (leaving, staying): (Vec<Entry<T>>, Vec<Entry<T>>) = ready.rev().partition(is_stored);
            self.entries.extend(staying.into_iter().rev());
            for entry in leaving {
                self.ready_bytes -= entry.item.as_ref().map_or(0, T::cost);
                stub_of(&entry).into_iter().for_each(|stub| cold.stored.insert(stub));
            }
        }
        while cold.fresh.front().is_some_and(is_stored)
            && let Some(entry) = cold.fresh.pop_front()
        {
            self.ready_bytes -= entry.item.as_ref().map_or(0, T::cost);
            stub_of(&entry).into_iter().for_each(|stub| cold.stored.insert(stub));
        }
        self.warm_up();
        let Some(cold) = &mut self.cold else { return };
        super::give_back(&mut cold.fresh, super::BUSY_CAPACITY_MAX);
        super::give_back(&mut self.entries, super::BUSY_CAPACITY_MAX);
    }

    /// Returns the bytes of the messages that are in memory, and not leased.
    #[must_use]
    pub const fn ready_bytes(&self) -> usize {
        self.ready_bytes
    }

    /// Returns the number of messages that can be leased without loading.
    #[must_use]
    pub fn ready_len(&self) -> usize {
        self.entries.len() - self.leased_entries
    }

    /// Returns the next stored messages if the next lease requires loading.
    pub fn to_load(&self) -> impl Iterator<Item = &Stub> {
        let is_next = self.ready_len() == 0;
        self.stubs().take_while(move |_| is_next)
    }

    /// Returns the messages whose content is only in the store.
    pub fn stubs(&self) -> impl Iterator<Item = &Stub> {
        self.cold.iter().flat_map(|cold| cold.stored.iter())
    }

    /// Takes the loaded content of a message. Ignores a message that is leased or gone.
    pub fn fill(&mut self, position: Position, item: T) {
        if self.remove_ready(position).is_some() {
            self.insert(position, item);
            self.warm_up();
        }
    }

    /// Drops a message that could not be loaded. Returns false if the message is leased or gone.
    pub fn lose(&mut self, position: Position) -> bool {
        let Some(lost) = self.remove_ready(position) else { return false };
        self.leave(position, lost);
        self.warm_up();
        true
    }

    /// Returns a leased message, for a change that leaves its cost as it is.
    pub fn get_mut(&mut self, position: Position) -> Option<&mut T> {
        let index = self.find(position)?;
        self.entries.get_mut(index)?.item.as_mut()
    }

    /// Calls `show` with the reference and the length of each stored message that is not leased.
    pub fn each_stored(&self, mut show: impl FnMut(u64, u32)) {
        let ready = self.entries.iter().skip(self.leased_entries);
        let (stored, fresh) = self.cold.as_ref().map(|cold| (&cold.stored, &cold.fresh)).unzip();
        for stub in ready.chain(fresh.into_iter().flatten()).filter_map(|entry| entry.item.as_ref()?.stub()) {
            show(stub.0, stub.1);
        }
        stored.into_iter().flat_map(Stubs::iter).for_each(|stub| show(stub.reference, stub.len));
    }

    /// Drops the messages that are stored before `reference` and not leased.
    pub fn evict_below(&mut self, reference: u64) {
        let before = self.len();
        self.retain_ready(|_, stub| stub.is_none_or(|stub| stub.reference >= reference));
        let evicted = (before - self.len()) as u64;
        if evicted > 0 {
            self.note_dropped().evicted += evicted;
        }
    }

    /// Returns the durable messages that have left the queue without an acknowledgement since the last call.
    pub fn take_left(&mut self) -> Vec<(Position, Left<T>)> {
        let Some(cold) = &mut self.cold else { return Vec::new() };
        let left = std::mem::take(&mut cold.left);
        if cold.is_empty() {
            self.cold = None;
        }
        left
    }

    /// Removes and returns the stored messages and the newer ones behind them. Starts with the messages of
    /// [`Self::take_left`].
    pub fn drain_stored(&mut self) -> Vec<(Position, Left<T>)> {
        let Some(cold) = self.cold.take() else { return Vec::new() };
        let stubs = cold.stored.iter().map(|stub| (stub.position, Left::Stub(*stub)));
        let fresh =
            cold.fresh.into_iter().filter_map(|entry| Some((Position(entry.position), Left::Item(entry.item?))));
        cold.left.into_iter().chain(stubs).chain(fresh).collect()
    }

    /// Returns the number of messages behind the entries.
    pub(super) fn cold_len(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.stored.len() + cold.fresh.len())
    }

    pub(super) fn stored_bytes(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.stored.bytes())
    }

    pub(super) fn leave(&mut self, position: Position, left: Left<T>) {
        let is_durable = match &left {
            Left::Item(item) => item.is_durable(),
            Left::Stub(_) => true,
        };
        if is_durable || self.reports_all {
            self.cold.get_or_insert_default().left.push((position, left));
        }
    }

    /// Removes the messages for which `keep` returns false, except for leased ones. `keep` gets the deadline and, for a
    /// stored message, the stub. Does not count the removed messages.
    pub(super) fn retain_ready(&mut self, mut keep: impl FnMut(u64, Option<Stub>) -> bool) {
        let mut left: Vec<(Position, Left<T>)> = Vec::new();
        let mut bytes = 0;
        let mut index = 0;
        let leased = self.leased_entries;
        let mut keeps = |entry: &mut Entry<T>| {
            let Some(item) = &entry.item else { return true };
            let stays = keep(item.expires_at_ms(), stub_of(entry));
            if !stays && let Some(item) = entry.item.take() {
                bytes += item.cost();
                left.push((Position(entry.position), Left::Item(item)));
            }
            stays
        };
        self.entries.retain_mut(|entry| {
            index += 1;
            index <= leased || keeps(entry)
        });
        if let Some(cold) = &mut self.cold {
            let mut stored_left = Vec::new();
            cold.fresh.retain_mut(&mut keeps);
            cold.stored.retain(|stub| {
                let stays = keep(stub.expires_at_ms, Some(*stub));
                if !stays {
                    stored_left.push((stub.position, Left::Stub(*stub)));
                }
                stays
            });
            left.extend(stored_left);
        }
        self.ready_bytes -= bytes;
        left.into_iter().for_each(|(position, left)| self.leave(position, left));
        self.warm_up();
        super::give_back(&mut self.entries, super::BUSY_CAPACITY_MAX);
    }

    /// Removes the oldest message that is not leased. Returns false if there is none.
    pub(super) fn pop_ready(&mut self) -> bool {
        let leased = self.leased_entries;
        if let Some(Entry { position, item: Some(item) }) = self.entries.remove(leased) {
            self.ready_bytes -= item.cost();
            self.leave(Position(position), Left::Item(item));
            return true;
        }
        let next = self.cold.as_ref().and_then(|cold| cold.stored.first()).map(|stub| stub.position);
        next.is_some_and(|position| self.lose(position))
    }

    /// Moves the newer messages to the entries when no stored message is left.
    pub(super) fn warm_up(&mut self) {
        if let Some(cold) = &mut self.cold
            && cold.stored.is_empty()
        {
            let ends = self.entries.back().zip(cold.fresh.front());
            let overlaps = ends.is_some_and(|(last, first)| last.position > first.position);
            self.entries.append(&mut cold.fresh);
            if cold.is_empty() {
                self.cold = None;
            }
            if overlaps {
                self.sort_ready();
            }
        }
    }
}

/// Returns the stub of an entry, if its message is stored.
fn stub_of<T: Item>(entry: &Entry<T>) -> Option<Stub> {
    let item = entry.item.as_ref()?;
    let (reference, len) = item.stub()?;
    let cost = u32::try_from(item.cost()).ok()?;
    Some(Stub { position: Position(entry.position), reference, len, cost, expires_at_ms: item.expires_at_ms() })
}

#[cfg(test)]
#[path = "cold_tests.rs"]
mod tests;
