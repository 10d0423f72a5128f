//! The part of a backlog that is not in memory: messages in a store, in [spans](Span).
//!
//! Unless messages are [inserted](super::Backlog::insert), stored messages come after the entries in memory and before
//! newer messages ([`Cold::fresh`]), which stay in memory until they are stored as well. The owner loads the first
//! stored messages when the consumer can take some, and passes them back to the queue.

use std::collections::VecDeque;

use super::{Entry, Position, Stub, Stubs, span::Span};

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
    pub(super) left: Vec<Departure<T>>,
}

/// Messages that have left, and that the owner has not taken.
#[derive(Debug)]
pub(super) enum Departure<T> {
    Item(Position, T),
    Stored(Span),
}

impl<T> Departure<T> {
    pub(super) fn each(self) -> impl Iterator<Item = (Position, Left<T>)> {
        let (item, span) = match self {
            Self::Item(position, item) => (Some((position, Left::Item(item))), None),
            Self::Stored(span) => (None, Some(span)),
        };
        let stubs = span.into_iter().flat_map(|span| span.stubs_from(0));
        item.into_iter().chain(stubs.map(|stub| (stub.position, Left::Stub(stub))))
    }
}

impl<T> Default for Cold<T> {
    fn default() -> Self {
        Self { stored: Stubs::default(), fresh: VecDeque::new(), left: Vec::new() }
    }
}

impl<T> Cold<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.fresh.is_empty() && self.left.is_empty()
    }
}
