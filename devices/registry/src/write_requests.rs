//! Save requests for the task that writes the tables to the store.

use std::sync::Arc;

use parking_lot::Mutex;
use primer::{Message, frontend::cluster::Confirmation};
use primer_core::{
    commit::Refused,
    shares::{Shares, TenantId},
};
use tokio::sync::{Notify, oneshot};

use crate::limits::ANSWER_BYTES_MAX;

/// Work to run after a save.
pub(crate) struct Continuation {
    /// Called with false if the changes could not be written to disk. Returns the messages to publish.
    pub(crate) next: Box<dyn FnOnce(bool) -> Vec<Message> + Send>,
    /// Confirmed once, after the receivers have stored those messages.
    pub(crate) published: Option<Arc<Confirmation>>,
}

#[derive(Default)]
struct PendingSaves {
    is_urgent: bool,
    continuations: Vec<Continuation>,
    bytes: usize,
    shares: Shares,
}

/// An ordered queue of save requests.
#[derive(Default)]
pub(crate) struct SaveQueue {
    requests: Mutex<PendingSaves>,
    /// Notified when the task has work.
    pub(crate) work: Notify,
}

impl std::fmt::Debug for SaveQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SaveQueue").finish_non_exhaustive()
    }
}

impl SaveQueue {
    /// Requests an immediate save.
    pub(crate) fn save_now(&self) {
        self.requests.lock().is_urgent = true;
        self.work.notify_one();
    }

    /// Checks that there is capacity for another client request.
    pub(crate) fn admits(&self, tenant: TenantId) -> Result<(), Refused> {
        let requests = self.requests.lock();
        let free = ANSWER_BYTES_MAX.saturating_sub(requests.bytes);
        if free > 0 && !requests.shares.is_exceeded(tenant, free) { Ok(()) } else { Err(Refused::Overloaded) }
    }

    /// Calls `next` once all changes so far are durable and have reached the other nodes. `bytes` is the memory that
    /// `next` holds.
    pub(crate) fn then(&self, bytes: usize, next: impl FnOnce(bool) -> Vec<Message> + Send + 'static) {
        self.add(TenantId::NOBODY, bytes, Continuation { next: Box::new(next), published: None });
    }

    /// Like [`then`](Self::then), but charges the memory to a tenant, which may also wait for the messages.
    pub(crate) fn add(&self, tenant: TenantId, bytes: usize, continuation: Continuation) {
        const OVERHEAD_BYTES: usize = 256;
        let mut requests = self.requests.lock();
        requests.continuations.push(continuation);
        requests.bytes += bytes + OVERHEAD_BYTES;
        requests.shares.add(tenant, bytes + OVERHEAD_BYTES);
        drop(requests);
        self.save_now();
    }

    /// Waits until all changes so far are durable. Returns false if they could not be written to disk.
    pub(crate) async fn durable(&self) -> bool {
        let (sender, receiver) = oneshot::channel();
        self.then(0, move |is_durable| {
            // The caller may have stopped waiting.
            let _ = sender.send(is_durable);
            Vec::new()
        });
        receiver.await.unwrap_or(false)
    }

    /// Returns the pending continuations if an immediate save was requested.
    pub(crate) fn take(&self) -> Option<Vec<Continuation>> {
        let PendingSaves { is_urgent, continuations, .. } = std::mem::take(&mut *self.requests.lock());
        is_urgent.then_some(continuations)
    }
}
