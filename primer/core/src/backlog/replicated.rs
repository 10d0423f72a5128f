//! Access by position, for a backlog whose messages are also delivered from other nodes. Such messages can arrive late,
//! and be sent in another order than that of their positions.

use super::{Backlog, Entry, Item, Left, Position, first_from, index_of};

impl<T: Item> Backlog<T> {
    /// Makes [`Self::take_left`] return all messages that leave without an acknowledgement, durable or not.
    pub const fn report_all(&mut self, reports_all: bool) {
        self.reports_all = reports_all;
    }

    /// Adds a message of any size at a free position, and trims nothing.
    pub fn insert(&mut self, position: Position, item: T) {
        if position.0 >= self.next {
            self.skip_to(position);
            // The caller has checked the room, and gives its own proof.
            let _ = self.append(item);
            return;
        }
        self.ready_bytes += item.cost();
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(item.expires_at_ms());
        let index = first_from(&self.entries, self.leased_entries..self.entries.len(), position);
        self.entries.insert(index, Entry { position: position.0, item: Some(item) });
    }

    /// Leases a message that is in memory, expired or not.
    pub fn lease_at(&mut self, position: Position) -> Option<(Position, &T)> {
        let mut index = self.ready_index(position);
        if index.is_none() {
            let entry = self.take_fresh(position)?;
            index = Some(self.entries.len());
            self.entries.push_back(entry);
        }
        let index = self.join_leased(index?)?;
        let item = self.entries.get(index)?.item.as_ref()?;
        self.ready_bytes -= item.cost();
        self.leased_bytes += item.cost();
        self.leased_count += 1;
        Some((position, item))
    }

    /// Drops a message that is not leased, and counts it as expired.
    pub fn expire_at(&mut self, position: Position) {
        if self.lose(position) {
            self.note_dropped().expired += 1;
        }
    }

    /// Removes a message, leased or not, stored or not.
    pub fn remove(&mut self, position: Position) -> Option<Left<T>> {
        let left = self.ack(position).map(Left::Item).or_else(|| self.remove_ready(position));
        self.warm_up();
        left
    }

    /// Undoes all leases. Returns their positions.
    pub fn unlease_all(&mut self) -> Vec<Position> {
        let leased: Vec<Position> = self.leased().map(|(position, _)| position).collect();
        self.soonest_expiry_ms =
            self.leased().map(|(_, item)| item.expires_at_ms()).fold(self.soonest_expiry_ms, u64::min);
        self.ready_bytes += std::mem::take(&mut self.leased_bytes);
        self.leased_count = 0;
        self.leased_entries = 0;
        self.entries.retain(|entry| entry.item.is_some());
        self.sort_ready();
        leased
    }

    /// Returns a message or its stub, and leaves the queue as it is.
    #[must_use]
    pub fn peek(&self, position: Position) -> Option<Left<&T>> {
        if let Some(index) = self.ready_index(position).or_else(|| self.find(position)) {
            return self.entries.get(index)?.item.as_ref().map(Left::Item);
        }
        let cold = self.cold.as_ref()?;
        if let Some(stub) = cold.stored.first_from(position).filter(|stub| stub.position == position) {
            return Some(Left::Stub(stub));
        }
        let index = index_of(&cold.fresh, 0..cold.fresh.len(), position)?;
        cold.fresh.get(index)?.item.as_ref().map(Left::Item)
    }

    /// Returns the positions of the messages that are not leased, ascending from `first`.
    pub fn ready_from(&self, first: Position) -> impl Iterator<Item = Position> {
        let mut next = first;
        std::iter::from_fn(move || {
            let position = self.first_ready_from(next)?;
            next = Position(position.0 + 1);
            Some(position)
        })
    }

    /// Returns the positions of all messages: the leased ones, and then the others.
    pub fn positions(&self) -> impl Iterator<Item = Position> {
        self.leased().map(|(position, _)| position).chain(self.ready_from(Position(0)))
    }

    /// Returns the position of the next push.
    #[must_use]
    pub const fn next_position(&self) -> Position {
        Position(self.next)
    }

    /// Removes a message that is not leased. The caller has to [warm up](Self::warm_up).
    pub(super) fn remove_ready(&mut self, position: Position) -> Option<Left<T>> {
        if let Some(stub) = self.cold.as_mut().and_then(|cold| cold.stored.remove(position)) {
            return Some(Left::Stub(stub));
        }
        let entry = match self.ready_index(position) {
            Some(index) => self.entries.remove(index),
            None => self.take_fresh(position),
        };
        let item = entry?.item?;
        self.ready_bytes -= item.cost();
        Some(Left::Item(item))
    }

    pub(super) fn sort_ready(&mut self) {
        if let Some(ready) = self.entries.make_contiguous().get_mut(self.leased_entries..) {
            ready.sort_by_key(|entry| entry.position);
        }
    }

    fn first_ready_from(&self, first: Position) -> Option<Position> {
        let index = first_from(&self.entries, self.leased_entries..self.entries.len(), first);
        let in_memory = self.entries.get(index).map(|entry| Position(entry.position));
        let Some(cold) = &self.cold else { return in_memory };
        let stored = cold.stored.first_from(first);
        let fresh = cold.fresh.get(first_from(&cold.fresh, 0..cold.fresh.len(), first));
        [in_memory, stored.map(|stub| stub.position), fresh.map(|entry| Position(entry.position))]
            .into_iter()
            .flatten()
            .min()
    }

    fn ready_index(&self, position: Position) -> Option<usize> {
        index_of(&self.entries, self.leased_entries..self.entries.len(), position)
    }

    fn take_fresh(&mut self, position: Position) -> Option<Entry<T>> {
        let fresh = &mut self.cold.as_mut()?.fresh;
        fresh.remove(index_of(fresh, 0..fresh.len(), position)?)
    }
}
