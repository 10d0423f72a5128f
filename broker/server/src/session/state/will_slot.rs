//! A session's will, along with its location in the store and its delay timer.

use std::sync::Arc;

use primer::frontend::storage::QueueId;

use crate::{
    access::Identity,
    session::will::{SessionWill, StoredWill},
    timers::{BrokerTimers, Timer},
};

/// Holds the last connection's will until it is published or dropped.
#[derive(Debug, Default)]
pub(crate) struct WillSlot {
    will: Option<Box<SessionWill>>,
    /// The stored queue that holds the will, if the session ends with its connection.
    queue: Option<QueueId>,
    /// When a disconnected session's will is due.
    due_ms: u64,
}

impl WillSlot {
    /// Replaces or drops the will, keeping its location in the store.
    pub(crate) fn set(&mut self, will: Option<Box<SessionWill>>) {
        self.will = will;
    }

    pub(crate) const fn take(&mut self) -> Option<Box<SessionWill>> {
        self.will.take()
    }

    pub(crate) const fn set_queue(&mut self, queue: Option<QueueId>) {
        self.queue = queue;
    }

    pub(crate) const fn take_queue(&mut self) -> Option<QueueId> {
        self.queue.take()
    }

    /// Takes the will, which must be due, along with its location in the store. `session_queue` is the session's queue
    /// if it is stored.
    pub(crate) fn take_due(&mut self, session_queue: Option<QueueId>) -> Option<(Box<SessionWill>, StoredWill)> {
        let will = self.will.take()?;
        let place = match (session_queue, self.queue.take()) {
            (Some(queue), _) => StoredWill::Will(queue),
            (None, Some(queue)) => StoredWill::Session(queue),
            (None, None) => StoredWill::Nothing,
        };
        Some((will, place))
    }

    /// Arms the timer that publishes a disconnected session's will.
    pub(crate) fn schedule(&mut self, timers: &BrokerTimers, client_id: &Arc<str>, due_ms: u64) {
        self.due_ms = due_ms;
        timers.arm(due_ms, Timer::Will(Arc::clone(client_id)));
    }

    /// Attributes the will to its client's user for quota purposes.
    pub(crate) fn set_user(&mut self, identity: &Identity) {
        if let Some(will) = &mut self.will {
            will.set_user(identity);
        }
    }

    pub(crate) fn get(&self) -> Option<&SessionWill> {
        self.will.as_deref()
    }

    pub(crate) const fn is_some(&self) -> bool {
        self.will.is_some()
    }

    /// Returns true if the will has its own queue in the store.
    pub(crate) const fn has_queue(&self) -> bool {
        self.queue.is_some()
    }

    pub(crate) const fn due_ms(&self) -> u64 {
        self.due_ms
    }
}
