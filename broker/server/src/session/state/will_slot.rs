//! Will of a session, with its place in the store and the timer of its delay.

use std::sync::Arc;

use primer::internal::storage::QueueId;

use crate::{
    access::Identity,
    session::will::{StoredWill, Will},
    timers::{Timer, Timers},
};

/// Will of the last connection, until it is published or dropped.
#[derive(Debug, Default)]
pub(crate) struct WillSlot {
    will: Option<Box<Will>>,
    /// Queue in the store with the will, if the session ends with its connection.
    queue: Option<QueueId>,
    /// Time at which the will of a disconnected session is due.
    due_ms: u64,
}

impl WillSlot {
    /// Replaces or drops the will. Its place in the store stays.
    pub(crate) fn set(&mut self, will: Option<Box<Will>>) {
        self.will = will;
    }

    pub(crate) const fn take(&mut self) -> Option<Box<Will>> {
        self.will.take()
    }

    pub(crate) const fn set_queue(&mut self, queue: Option<QueueId>) {
        self.queue = queue;
    }

    pub(crate) const fn take_queue(&mut self) -> Option<QueueId> {
        self.queue.take()
    }

    /// Removes and returns the will, which is due, and its place in the store. `session_queue` is the queue of a stored
    /// session.
    pub(crate) fn take_due(&mut self, session_queue: Option<QueueId>) -> Option<(Box<Will>, StoredWill)> {
        let will = self.will.take()?;
        let place = match (session_queue, self.queue.take()) {
            (Some(queue), _) => StoredWill::Will(queue),
            (None, Some(queue)) => StoredWill::Session(queue),
            (None, None) => StoredWill::Nothing,
        };
        Some((will, place))
    }

    /// Sets the timer that publishes the will of a disconnected session.
    pub(crate) fn schedule(&mut self, timers: &Timers, client_id: &Arc<str>, due_ms: u64) {
        self.due_ms = due_ms;
        timers.arm(due_ms, Timer::Will(Arc::clone(client_id)));
    }

    /// Makes the will count in the shares of its client's user.
    pub(crate) fn set_user(&mut self, identity: &Identity) {
        if let Some(will) = &mut self.will {
            will.set_user(identity);
        }
    }

    pub(crate) fn get(&self) -> Option<&Will> {
        self.will.as_deref()
    }

    pub(crate) const fn is_some(&self) -> bool {
        self.will.is_some()
    }

    /// Returns true if the will has a queue of its own in the store.
    pub(crate) const fn has_queue(&self) -> bool {
        self.queue.is_some()
    }

    pub(crate) const fn due_ms(&self) -> u64 {
        self.due_ms
    }
}
