//! Inbox of a consumer: messages that were delivered but not taken yet. The queue fills the inbox under its own lock,
//! and the consumer empties it.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, AtomicU32},
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use primer_core::queue::{Attempts, LeaseId, Position, Verdict};
use primer_mesh::{id::NodeId, replica::Dot};

use super::{item::Shared, options::ConsumeOptions};

/// A message on its way to a consumer.
#[derive(Debug)]
pub(crate) struct Parcel {
    /// Lease of the message; `None` in at-most-once groups.
    pub(crate) lease: Option<LeaseId>,
    pub(crate) position: Position,
    pub(crate) attempts: Attempts,
    /// True if another home may have delivered the message.
    pub(crate) is_doubtful: bool,
    pub(crate) item: Shared,
    /// Node that has dealt the message, unless that is the local node.
    pub(crate) dealer: Option<Box<Dealer>>,
}

/// Replica at another node that has dealt a message, with the lease there.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dealer {
    pub(crate) node: NodeId,
    pub(crate) actor: u64,
    pub(crate) lease: u64,
    pub(crate) position: u64,
    pub(crate) dot: Option<Dot>,
}

/// Answer of a consumer to a [`Dealer`].
#[derive(Debug, Clone, Copy)]
pub(crate) enum Answer {
    End(Verdict),
    /// New duration of the lease, in milliseconds; `None` for the usual one.
    Extend(Option<u64>),
    /// The consumer has taken a message without a lease.
    Taken,
}

#[derive(Debug, Default)]
struct InboxState {
    parcels: VecDeque<Parcel>,
    waker: Option<Waker>,
    is_closed: bool,
}

/// Inbox of a consumer, bounded by the consumer's credit.
#[derive(Debug)]
pub(crate) struct Inbox {
    state: Mutex<InboxState>,
    pub(crate) options: ConsumeOptions,
    /// True if the consumer is at another node.
    pub(crate) is_proxy: bool,
    /// True if the inbox was closed because another node has deleted the queue.
    pub(crate) is_deleted: AtomicBool,
    /// True if the definition of the queue asks for explicit acknowledgements in the consumer's group.
    pub(crate) needs_explicit_ack: AtomicBool,
    /// Number of unanswered messages from other nodes.
    pub(crate) dealt_elsewhere: AtomicU32,
}

impl Inbox {
    pub(crate) fn new(options: ConsumeOptions, is_proxy: bool) -> Self {
        Self {
            state: Mutex::default(),
            options,
            is_proxy,
            is_deleted: AtomicBool::new(false),
            needs_explicit_ack: AtomicBool::new(false),
            dealt_elsewhere: AtomicU32::new(0),
        }
    }

    /// Adds a parcel. The caller wakes the waker after it has released the queue's lock.
    pub(crate) fn put(&self, parcel: Parcel, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        state.parcels.push_back(parcel);
        wakers.extend(state.waker.take());
    }

    /// Closes the inbox because the queue or the group was removed, or the node is stopping.
    pub(crate) fn close(&self, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        state.is_closed = true;
        wakers.extend(state.waker.take());
    }

    /// Swaps all parcels with `into`, which has to be empty. Returns `Ready(false)` once the inbox is closed and empty.
    pub(crate) fn poll_take(&self, cx: &Context<'_>, into: &mut VecDeque<Parcel>) -> Poll<bool> {
        let mut state = self.state.lock();
        if state.parcels.is_empty() {
            if state.is_closed {
                return Poll::Ready(false);
            }
            match &mut state.waker {
                Some(waker) => waker.clone_from(cx.waker()),
                empty => *empty = Some(cx.waker().clone()),
            }
            return Poll::Pending;
        }
        std::mem::swap(&mut state.parcels, into);
        Poll::Ready(true)
    }

    /// Takes all parcels.
    pub(crate) fn take(&self) -> VecDeque<Parcel> {
        std::mem::take(&mut self.state.lock().parcels)
    }
}
