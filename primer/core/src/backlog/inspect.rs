//! Read-only queries about a backlog's messages and memory use.

use super::{Backlog, BacklogEntry, BacklogItem, ItemOrStub, Position, index_of};

/// Returned by [`Backlog::inspect`].
#[derive(Debug)]
pub struct BacklogInspectView<'b, T> {
    pub(super) backlog: &'b Backlog<T>,
}

impl<T> Clone for BacklogInspectView<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for BacklogInspectView<'_, T> {}

impl<'b, T: BacklogItem> BacklogInspectView<'b, T> {
    /// Returns a message or its stub, whether or not it is leased.
    #[must_use]
    pub fn peek(self, position: Position) -> Option<ItemOrStub<&'b T>> {
        let backlog = self.backlog;
        if let Some(index) = backlog.ready_index(position).or_else(|| backlog.find(position)) {
            return backlog.entries.get(index)?.item.as_ref().map(ItemOrStub::Item);
        }
        let cold = backlog.cold.as_ref()?;
        if let Some(stub) = cold.stored.first_from(position).filter(|stub| stub.position == position) {
            return Some(ItemOrStub::Stub(stub));
        }
        let index = index_of(&cold.fresh, 0..cold.fresh.len(), position)?;
        cold.fresh.get(index)?.item.as_ref().map(ItemOrStub::Item)
    }

    /// Returns the leased messages, oldest first.
    pub fn leased(self) -> impl Iterator<Item = (Position, &'b T)> {
        let leased = self.backlog.entries.iter().take(self.backlog.leased_entries);
        leased.filter_map(|entry| Some((Position(entry.position), entry.item.as_ref()?)))
    }

    /// Returns the positions of unleased messages in ascending order, starting at `first`.
    pub fn ready_from(self, first: Position) -> impl Iterator<Item = Position> {
        let mut next = first;
        std::iter::from_fn(move || {
            let position = self.backlog.first_ready_from(next)?;
            next = Position(position.0 + 1);
            Some(position)
        })
    }

    /// Returns the positions of all messages, leased ones first.
    pub fn positions(self) -> impl Iterator<Item = Position> {
        self.leased().map(|(position, _)| position).chain(self.ready_from(Position(0)))
    }

    /// Returns a lower bound on the positions of all current messages and future pushes.
    #[must_use]
    pub fn floor(self) -> Position {
        let backlog = self.backlog;
        let position = |entry: Option<&BacklogEntry<T>>| entry.map_or(backlog.next, |entry| entry.position);
        let mut floor = position(backlog.entries.front()).min(position(backlog.entries.get(backlog.leased_entries)));
        if let Some(cold) = &backlog.cold {
            floor = floor.min(position(cold.fresh.front()));
            floor = floor.min(cold.stored.first().map_or(backlog.next, |stub| stub.position.0));
        }
        Position(floor)
    }

    /// Returns the number of messages that can be leased without loading.
    #[must_use]
    pub fn ready_len(self) -> usize {
        self.backlog.entries.len() - self.backlog.leased_entries
    }

    /// Returns the total size in bytes of the unleased messages in memory.
    #[must_use]
    pub const fn ready_bytes(self) -> usize {
        self.backlog.ready_bytes
    }

    /// Returns the total size of the leased messages in bytes.
    #[must_use]
    pub const fn leased_bytes(self) -> usize {
        self.backlog.leased_bytes
    }

    /// Returns the memory used by the messages, in bytes. Unlike [`Backlog::bytes`], this excludes the content of
    /// paged-out messages.
    #[must_use]
    pub fn memory(self) -> usize {
        let backlog = self.backlog;
        let stubs = backlog.cold.as_ref().map_or(0, |cold| cold.stored.memory());
        backlog.leased_bytes + backlog.ready_bytes + stubs + backlog.publishers.memory()
    }

    /// Returns true if the queue is empty and its owner has collected all reports about removed messages.
    #[must_use]
    pub fn is_blank(self) -> bool {
        self.backlog.entries.is_empty() && self.backlog.cold.is_none() && self.backlog.dropped.is_none()
    }
}
