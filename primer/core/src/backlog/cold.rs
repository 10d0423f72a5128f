//! The paged-out part of a backlog: messages in a store, tracked as [spans](StoredSpan).
//!
//! Unless messages are [inserted](super::BacklogReplicationView::insert), stored messages come after the in-memory
//! entries and before newer messages ([`ColdBacklog::fresh`]), which stay in memory until they are stored too. When the
//! consumer is ready for more, the owner loads the first stored messages and passes them back to the queue.

use std::collections::VecDeque;

use super::{BacklogEntry, Position, Stub, Stubs, span::StoredSpan};

/// A message in memory, or a reference to it in the store. After removing one from a queue, the caller must also
/// remove it from the store.
#[derive(Debug, Clone, PartialEq)]
pub enum ItemOrStub<T> {
    /// The message is in memory.
    Item(T),
    /// The message is only in the store.
    Stub(Stub),
}

/// Stored messages and the newer ones queued after them. Invariants: positions ascend within `stored` and within
/// `fresh`; `fresh` is empty if `stored` is.
#[derive(Debug)]
pub(super) struct ColdBacklog<T> {
    pub(super) stored: Stubs,
    pub(super) fresh: VecDeque<BacklogEntry<T>>,
    pub(super) left: Vec<PendingRemoval<T>>,
}

/// Removed messages that the owner has not collected yet.
#[derive(Debug)]
pub(super) enum PendingRemoval<T> {
    Item(Position, T),
    Stored(StoredSpan),
}

impl<T> PendingRemoval<T> {
    pub(super) fn each(self) -> impl Iterator<Item = (Position, ItemOrStub<T>)> {
        let (item, span) = match self {
            Self::Item(position, item) => (Some((position, ItemOrStub::Item(item))), None),
            Self::Stored(span) => (None, Some(span)),
        };
        let stubs = span.into_iter().flat_map(|span| span.stubs_from(0));
        item.into_iter().chain(stubs.map(|stub| (stub.position, ItemOrStub::Stub(stub))))
    }
}

impl<T> Default for ColdBacklog<T> {
    fn default() -> Self {
        Self { stored: Stubs::default(), fresh: VecDeque::new(), left: Vec::new() }
    }
}

impl<T> ColdBacklog<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.fresh.is_empty() && self.left.is_empty()
    }
}
