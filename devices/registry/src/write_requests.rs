//! Requests to the task that writes the tables to the store.

use std::sync::Arc;

use parking_lot::Mutex;
use primer::{Message, internal::cluster::Confirmation};
use primer_core::{
    commit::Refused,
    shares::{Shares, TenantId},
};
use tokio::sync::{Notify, oneshot};

use crate::limits::ANSWER_BYTES_MAX;

/// Work that follows a save.
pub(crate) struct Continuation {
    /// Takes false if the disk has not taken the changes. Returns messages to publish.
    pub(crate) next: Box<dyn FnOnce(bool) -> Vec<Message> + Send>,
    /// Gets one answer, once the receivers of those messages keep them.
    pub(crate) published: Option<Arc<Confirmation>>,
}

#[derive(Default)]
struct Requests {
    is_urgent: bool,
    continuations: Vec<Continuation>,
    bytes: usize,
    shares: Shares,
}

/// Requests for saves, in their order.
#[derive(Default)]
pub(crate) struct Saver {
    requests: Mutex<Requests>,
    /// Notified when the task has work.
    pub(crate) work: Notify,
}

impl std::fmt::Debug for Saver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Saver").finish_non_exhaustive()
    }
}

impl Saver {
    /// Asks for a save now.
    pub(crate) fn hurry(&self) {
        self.requests.lock().is_urgent = true;
        self.work.notify_one();
    }

    /// Checks that there is room for another request of a client.
    pub(crate) fn admits(&self, tenant: TenantId) -> Result<(), Refused> {
        let requests = self.requests.lock();
        let free = ANSWER_BYTES_MAX.saturating_sub(requests.bytes);
        if free > 0 && !requests.shares.is_exceeded(tenant, free) { Ok(()) } else { Err(Refused::Overloaded) }
    }

    /// Calls `next` once all changes so far are durable, and the other nodes know them. `bytes` is its memory.
    pub(crate) fn then(&self, bytes: usize, next: impl FnOnce(bool) -> Vec<Message> + Send + 'static) {
        self.add(TenantId::NOBODY, bytes, Continuation { next: Box::new(next), published: None });
    }

    /// Like [`then`](Self::then), for a tenant that pays for the memory, and may wait for the messages as well.
    pub(crate) fn add(&self, tenant: TenantId, bytes: usize, continuation: Continuation) {
        const OVERHEAD_BYTES: usize = 256;
        let mut requests = self.requests.lock();
        requests.continuations.push(continuation);
        requests.bytes += bytes + OVERHEAD_BYTES;
        requests.shares.add(tenant, bytes + OVERHEAD_BYTES);
        drop(requests);
        self.hurry();
    }

    /// Waits until all changes so far are durable. Returns false if the disk has not taken them.
    pub(crate) async fn durable(&self) -> bool {
        let (sender, receiver) = oneshot::channel();
        self.then(0, move |is_durable| {
            // The caller may have given up.
            let _ = sender.send(is_durable);
            Vec::new()
        });
        receiver.await.unwrap_or(false)
    }

    /// Returns the waiting work if a save is wanted now.
    pub(crate) fn take(&self) -> Option<Vec<Continuation>> {
        let Requests { is_urgent, continuations, .. } = std::mem::take(&mut *self.requests.lock());
        is_urgent.then_some(continuations)
    }
}
