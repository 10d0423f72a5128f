//! Eviction at the disk limit, from the perspective of the store's owner (docs/design/storage.md#the-disk-limit).
//!
//! The store asks which queues allow eviction, selects victims among their records, and asks the owner to remove them.
//! Only the owner can do that, because it holds the queues.

use super::{CommitId, Store};
use crate::{format::change::QueueId, state::ledger::Positions};

/// A queue whose messages may be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    /// The queue's ID in the store.
    pub queue: QueueId,
    /// An arbitrary number that identifies the queue's account. Queues in the same account, such as one user's
    /// sessions, are counted together.
    pub account: usize,
}

/// The owner's answer to [`EvictionRequest::Holders`].
#[derive(Debug, Clone)]
pub struct EvictionTerms {
    /// The queues whose live messages may be evicted.
    pub holders: Vec<Holder>,
    /// Messages that expire before this time are removed first, from any queue.
    pub now_steady_ms: u64,
    /// Memory that the store may use to track holes in the largest queues, in bytes. Beyond this, the oldest messages
    /// are evicted regardless of user. The owner and the store together need several times as much per hole.
    pub hole_bytes_max: usize,
}

/// Messages that the owner must remove, unless they are leased.
#[derive(Debug, Clone, Default)]
pub struct Victims {
    /// Expired messages from any queue.
    pub expired: Positions,
    /// Live messages from the holders' queues.
    pub evicted: Positions,
    /// The user who loses the most bytes. Empty for anonymous publishers, or if nothing is evicted.
    pub user: String,
}

/// A request from the store to its owner.
#[derive(Debug)]
pub enum EvictionRequest {
    /// The owner must call [`Store::set_holders`].
    Holders,
    /// The owner must submit the removal of these messages, and then call [`Store::evicted`].
    Remove(Victims),
}

/// The state of the exchange between the writer and the owner.
#[derive(Debug, Default)]
pub(crate) enum EvictionExchange {
    /// There is nothing for either side to pick up.
    #[default]
    Quiet,
    Request(EvictionRequest),
    Holders(EvictionTerms),
    /// The victims are removed once this commit completes.
    Removed(CommitId),
}

impl Store {
    /// Takes the pending request, if any. The store makes requests when live messages fill the disk budget, and
    /// [wakes](Self::on_alarm) the owner for each one.
    #[must_use]
    pub fn take_eviction_request(&self) -> Option<EvictionRequest> {
        let mut exchange = self.shared.eviction.lock();
        match std::mem::take(&mut *exchange) {
            EvictionExchange::Request(request) => Some(request),
            other => {
                *exchange = other;
                None
            }
        }
    }

    /// Answers [`EvictionRequest::Holders`].
    pub fn set_holders(&self, terms: EvictionTerms) {
        self.answer_eviction(EvictionExchange::Holders(terms));
    }

    /// Answers [`EvictionRequest::Remove`]. Commits the removals immediately, because publishers are waiting for the
    /// space.
    pub fn evicted(&self) {
        self.hurry();
        self.answer_eviction(EvictionExchange::Removed(self.last()));
    }

    fn answer_eviction(&self, answer: EvictionExchange) {
        *self.shared.eviction.lock() = answer;
        self.shared.notify_writer(|_| {});
    }
}
