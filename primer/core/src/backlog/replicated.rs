//! Access by position, for a backlog whose messages are also delivered from other nodes.

use std::collections::VecDeque;

use super::{Backlog, Entry, Item, Left, Position};

impl<T: Item> Backlog<T> {
    /// Makes [`Self::take_left`] return all messages that leave without an acknowledgement, durable or not.
    pub const fn report_all(&mut self, reports_all: bool) {
        self.reports_all = reports_all;
    }

    /// Removes a message, leased or not, stored or not. Takes time in proportion to the distance from the nearer end.
    pub fn remove(&mut self, position: Position) -> Option<Left<T>> {
        if self.find(position).is_some() {
            return self.ack(position).map(Left::Item);
        }
        let take = |entries: &mut VecDeque<Entry<T>>| entries.remove(index_of(entries, position)?)?.item;
        if let Some(item) = take(&mut self.entries).or_else(|| take(&mut self.cold.as_mut()?.fresh)) {
            self.ready_bytes -= item.cost();
            return Some(Left::Item(item));
        }
        let cold = self.cold.as_mut()?;
        let stub = cold.stored.remove(cold.stored.binary_search_by_key(&position, |stub| stub.position).ok()?)?;
        cold.stored_bytes -= stub.cost as usize;
        self.warm_up();
        Some(Left::Stub(stub))
    }

    /// Undoes all leases. Returns their positions.
    pub fn unlease_all(&mut self) -> Vec<Position> {
        let leased: Vec<Position> = self.leased().map(|(position, _)| position).collect();
        leased.iter().rev().for_each(|position| self.unlease(*position));
        assert_eq!(self.leased_entries, 0, "gaps go with the lease before them");
        leased
    }

    /// Returns a message or its stub, and leaves the queue as it is.
    #[must_use]
    pub fn peek(&self, position: Position) -> Option<Left<&T>> {
        if let Some(index) = index_of(&self.entries, position) {
            return self.entries.get(index)?.item.as_ref().map(Left::Item);
        }
        let cold = self.cold.as_ref()?;
        match cold.stored.binary_search_by_key(&position, |stub| stub.position) {
            Ok(index) => cold.stored.get(index).copied().map(Left::Stub),
            Err(_) => cold.fresh.get(index_of(&cold.fresh, position)?)?.item.as_ref().map(Left::Item),
        }
    }

    /// Returns the positions of all messages, ascending.
    pub fn positions(&self) -> impl Iterator<Item = Position> {
        let of_entry = |entry: &Entry<T>| entry.item.as_ref().map(|_| Position(entry.position));
        let stored = self.cold.iter().flat_map(|cold| &cold.stored).map(|stub| stub.position);
        let fresh = self.cold.iter().flat_map(|cold| &cold.fresh).filter_map(of_entry);
        self.entries.iter().filter_map(of_entry).chain(stored).chain(fresh)
    }

    /// Returns the position of the next push.
    #[must_use]
    pub const fn next_position(&self) -> Position {
        Position(self.next)
    }
}

fn index_of<T>(entries: &VecDeque<Entry<T>>, position: Position) -> Option<usize> {
    entries.binary_search_by_key(&position.0, |entry| entry.position).ok()
}
