//! The part of a backlog that is not in memory: messages in a store, in [spans](Span).
//!
//! Unless messages are [inserted](Backlog::insert), stored messages come after the entries in memory and before newer
//! messages ([`Cold::fresh`]), which stay in memory until they are stored as well. The owner loads the first stored
//! messages when the consumer can take some, and passes them back to the queue.

use std::collections::VecDeque;

use super::{Backlog, Entry, Item, Position, Stub, Stubs, span::Span};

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
    left: Vec<Departure<T>>,
}

/// Messages that have left, and that the owner has not taken.
#[derive(Debug)]
enum Departure<T> {
    Item(Position, T),
    Stored(Span),
}

impl<T> Departure<T> {
    fn each(self) -> impl Iterator<Item = (Position, Left<T>)> {
        let (item, span) = match self {
            Self::Item(position, item) => (Some((position, Left::Item(item))), None),
            Self::Stored(span) => (None, Some(span)),
        };
        item.into_iter().chain(span.into_iter().flat_map(Span::stubs).map(|stub| (stub.position, Left::Stub(stub))))
    }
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
    /// Restores the stored messages of a previous run, behind the leased ones.
    ///
    /// # Panics
    /// If the queue has stored messages already.
    pub fn restore(&mut self, stubs: Stubs) {
        assert_eq!(self.cold_len(), 0, "stored messages are restored once");
        for span in stubs.spans() {
            self.next = self.next.max(span.positions().end);
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(span.all.expires_at_ms);
        }
        if !stubs.is_empty() {
            self.cold.get_or_insert_default().stored = stubs;
        }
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
        let spans = self.cold.iter_mut().flat_map(|cold| cold.stored.spans_mut());
        for span in spans.filter(|span| is_meant(span.all.reference)) {
            span.hasten_expiry(by_ms);
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(span.all.expires_at_ms);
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
        let stubs = self.cold.as_ref().map_or(0, |cold| cold.stored.memory());
        self.leased_bytes + self.ready_bytes + stubs
    }

    /// Returns true if the stored messages take very little of a `memory_limit` for their number.
    #[must_use]
    pub fn is_compact(&self, memory_limit: usize) -> bool {
        let is_folded = self.cold.as_ref().is_some_and(|cold| cold.stored.is_folded());
        is_folded && self.memory() <= memory_limit / crate::limits::COMPACT_MEMORY_PART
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
    pub fn to_load(&self) -> impl Iterator<Item = Stub> {
        let next = self.cold.iter().filter(|_| self.ready_len() == 0);
        next.flat_map(|cold| cold.stored.iter())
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

    /// Calls `show` with the probable reference and the length of each stored message that is not leased. `show`
    /// returns false if it needs no higher reference.
    pub fn each_stored(&self, mut show: impl FnMut(u64, u32) -> bool) {
        let ready = self.entries.iter().skip(self.leased_entries);
        let (stored, fresh) = self.cold.as_ref().map(|cold| (&cold.stored, &cold.fresh)).unzip();
        stored.into_iter().flat_map(Stubs::spans).for_each(|span| span.show_each(&mut show));
        for (reference, len) in ready.chain(fresh.into_iter().flatten()).filter_map(|entry| entry.item.as_ref()?.stub())
        {
            show(reference, len);
        }
    }

    /// Drops the messages that may be stored before `reference`, and are not leased.
    pub fn evict_below(&mut self, reference: u64) {
        let before = self.len();
        self.drop_ready(|_, span| span.map_or(0, |span| span.stored_before(reference).end));
        let evicted = (before - self.len()) as u64;
        if evicted > 0 {
            self.note_dropped().evicted += evicted;
        }
    }

    /// Returns the durable messages that have left the queue without an acknowledgement since the last call.
    pub fn take_left(&mut self) -> impl Iterator<Item = (Position, Left<T>)> + use<T> {
        let left = self.cold.as_mut().map(|cold| std::mem::take(&mut cold.left));
        self.cold.take_if(|cold| cold.is_empty());
        left.unwrap_or_default().into_iter().flat_map(Departure::each)
    }

    /// Removes and returns the stored messages, and the newer ones behind them that are in memory. Both include the
    /// messages of [`Self::take_left`].
    pub fn drain_stored(&mut self) -> (Stubs, Vec<T>) {
        let Cold { mut stored, fresh, left } = *self.cold.take().unwrap_or_default();
        let mut items = Vec::new();
        for (_, one) in left.into_iter().flat_map(Departure::each) {
            match one {
                Left::Item(item) => items.push(item),
                Left::Stub(stub) => stored.insert(stub),
            }
        }
        items.extend(fresh.into_iter().filter_map(|entry| entry.item));
        (stored, items)
    }

    /// Returns the number of messages behind the entries.
    pub(super) fn cold_len(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.stored.len() + cold.fresh.len())
    }

    pub(super) fn stored_bytes(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.stored.bytes())
    }

    pub(super) fn leave(&mut self, position: Position, left: Left<T>) {
        let departure = match left {
            Left::Item(item) if !item.is_durable() && !self.reports_all => return,
            Left::Item(item) => Departure::Item(position, item),
            Left::Stub(stub) => Departure::Stored(stub.into()),
        };
        self.cold.get_or_insert_default().left.push(departure);
    }

    /// Removes messages that are not leased, and does not count them. `drop_below` gets the deadline of some
    /// neighbours, with their span if they are stored, and returns the position below which they go.
    pub(super) fn drop_ready(&mut self, mut drop_below: impl FnMut(u64, Option<&Span>) -> u64) {
        let mut left: Vec<(Position, T)> = Vec::new();
        let mut index = 0;
        let leased = self.leased_entries;
        let mut keeps = |entry: &mut Entry<T>| {
            let Some(item) = &entry.item else { return true };
            let stays = entry.position >= drop_below(item.expires_at_ms(), stub_of(entry).map(Span::from).as_ref());
            left.extend(entry.item.take_if(|_| !stays).map(|item| (Position(entry.position), item)));
            stays
        };
        self.entries.retain_mut(|entry| {
            index += 1;
            index <= leased || keeps(entry)
        });
        if let Some(cold) = &mut self.cold {
            cold.fresh.retain_mut(&mut keeps);
            let spans = cold.stored.remove_fronts(|span| drop_below(span.all.expires_at_ms, Some(span)));
            cold.left.extend(spans.into_iter().map(Departure::Stored));
        }
        for (position, item) in left {
            self.ready_bytes -= item.cost();
            self.leave(position, Left::Item(item));
        }
        self.warm_up();
        super::give_back(&mut self.entries, super::BUSY_CAPACITY_MAX);
    }

    /// Removes some of the oldest messages that are not leased: at most `count_max`, and no more than it takes to free
    /// `bytes`. Returns their number, which is 0 if there are none.
    pub(super) fn pop_ready(&mut self, count_max: usize, bytes: usize) -> usize {
        if count_max == 0 {
            return 0;
        }
        if let Some(Entry { position, item: Some(item) }) = self.entries.remove(self.leased_entries) {
            self.ready_bytes -= item.cost();
            self.leave(Position(position), Left::Item(item));
            return 1;
        }
        let Some(cold) = &mut self.cold else { return 0 };
        let Some(span) = cold.stored.pop_first(count_max, bytes) else { return 0 };
        cold.left.push(Departure::Stored(span));
        self.warm_up();
        span.count.into()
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
    let cost = u32::try_from(item.cost()).ok()?;
    Some(Stub::exact(Position(entry.position), item.stub()?, cost, item.expires_at_ms()))
}

#[cfg(test)]
#[path = "cold_tests.rs"]
mod tests;
