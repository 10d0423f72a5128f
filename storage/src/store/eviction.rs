//! Eviction at the disk limit, as the owner of the store sees it (docs/design/storage.md#the-disk-limit).
//!
//! The store asks which queues may lose messages, selects the victims among their records, and asks the owner to remove
//! them. Only the owner can do that, because it has the queues.

use super::{CommitId, Store};
use crate::{format::change::QueueId, state::ledger::Positions};

/// A queue whose messages may be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    /// Number of the queue in the store.
    pub queue: QueueId,
    /// Any number that identifies the account of the queue. Queues of one account count together, such as the sessions
    /// of one user.
    pub account: usize,
}

/// The owner's answer to [`EvictionRequest::Holders`].
#[derive(Debug, Clone)]
pub struct EvictionTerms {
    /// Queues that may lose live messages.
    pub holders: Vec<Holder>,
    /// Messages whose expiry is before this time are removed first, from any queue.
    pub now_steady_ms: u64,
    /// Memory that the store may use to record the holes in the largest queues, in bytes. Beyond it, the oldest messages
    /// of all users are evicted. The owner and the store together need several times as much for each hole.
    pub hole_bytes_max: usize,
}

/// Messages that the owner must remove, unless they are leased.
#[derive(Debug, Clone, Default)]
pub struct Victims {
    /// Messages that have expired, in any queue.
    pub expired: Positions,
    /// Live messages of the holders.
    pub evicted: Positions,
    /// Name of the user who loses the most bytes; empty for anonymous publishers, or if nothing is evicted.
    pub user: String,
}

/// A request of the store to its owner.
#[derive(Debug)]
pub enum EvictionRequest {
    /// The owner must call [`Store::set_holders`].
    Holders,
    /// The owner must submit the removal of these messages, and then call [`Store::evicted`].
    Remove(Victims),
}

/// Progress of the exchange between the writer and the owner.
#[derive(Debug, Default)]
pub(crate) enum Exchange {
    /// There is nothing for either side to pick up.
    #[default]
    Quiet,
    Request(EvictionRequest),
    Holders(EvictionTerms),
    /// The victims are removed once this commit has ended.
    Removed(CommitId),
}

impl Store {
    /// Returns the pending request, once. The store makes requests when live messages fill the disk budget, and
    /// [wakes](Self::on_alarm) the owner for each.
    #[must_use]
    pub fn take_eviction_request(&self) -> Option<EvictionRequest> {
        let mut exchange = self.shared.eviction.lock();
        match std::mem::take(&mut *exchange) {
            Exchange::Request(request) => Some(request),
            other => {
                *exchange = other;
                None
            }
        }
    }

    /// Answers [`EvictionRequest::Holders`].
    pub fn set_holders(&self, terms: EvictionTerms) {
        self.answer_eviction(Exchange::Holders(terms));
    }

    /// Answers [`EvictionRequest::Remove`]. Commits the removals at once, because publishers wait for the space.
    pub fn evicted(&self) {
        self.hurry();
        self.answer_eviction(Exchange::Removed(self.last()));
    }

    fn answer_eviction(&self, answer: Exchange) {
        *self.shared.eviction.lock() = answer;
        self.shared.tell_writer(|_| {});
    }
}
