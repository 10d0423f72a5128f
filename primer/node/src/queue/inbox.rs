//! A consumer's inbox, which holds messages that were dispatched but not yet received. The queue fills it under its own
//! lock, and the consumer drains it.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, AtomicU32},
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use primer_mesh::queue::{replicated, wire::ConsumerCredit};

use super::options::ConsumeOptions;
use crate::message::item::SharedItem;

pub(crate) use primer_mesh::queue::replicated::{ConsumerResponse, RemoteDispatcher};

/// A message on its way to a consumer.
pub(crate) type Parcel = replicated::Parcel<SharedItem>;

#[derive(Debug, Default)]
struct InboxState {
    parcels: VecDeque<Parcel>,
    waker: Option<Waker>,
    is_closed: bool,
}

/// A consumer's inbox, bounded by its credit.
#[derive(Debug)]
pub(crate) struct ConsumerInbox {
    state: Mutex<InboxState>,
    pub(crate) options: ConsumeOptions,
    /// True if the consumer is on another node.
    pub(crate) is_proxy: bool,
    /// True if the inbox was closed because another node deleted the queue.
    pub(crate) is_deleted: AtomicBool,
    /// True if the queue's definition requires explicit acknowledgements in the consumer's group.
    pub(crate) needs_explicit_ack: AtomicBool,
    /// Number of unsettled messages dispatched by other nodes.
    pub(crate) dispatched_elsewhere: AtomicU32,
}

impl ConsumerInbox {
    pub(crate) fn new(options: ConsumeOptions, is_proxy: bool) -> Self {
        Self {
            state: Mutex::default(),
            options,
            is_proxy,
            is_deleted: AtomicBool::new(false),
            needs_explicit_ack: AtomicBool::new(false),
            dispatched_elsewhere: AtomicU32::new(0),
        }
    }

    /// Adds a parcel. The caller must wake the waker after releasing the queue's lock.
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

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Swaps all parcels into `into`, which must be empty. Returns `Ready(false)` once the inbox is closed and empty.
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

impl replicated::DeliveryInbox<SharedItem> for ConsumerInbox {
    fn for_proxy(consumer: &ConsumerCredit) -> Self {
        let options = ConsumeOptions::prefetch(consumer.credit);
        Self::new(ConsumeOptions { is_exclusive: consumer.is_exclusive, ..options }, true)
    }

    fn is_proxy(&self) -> bool {
        self.is_proxy
    }

    fn is_exclusive(&self) -> bool {
        self.options.is_exclusive
    }

    fn take(&self) -> VecDeque<Parcel> {
        Self::take(self)
    }
}
