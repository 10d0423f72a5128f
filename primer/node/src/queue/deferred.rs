//! Deferred writes: messages of a queue that reach the disk only if no consumer finishes them in time.

use std::{collections::VecDeque, sync::Arc};

use primer_core::message::Message;
use primer_storage::Ticket;

use crate::{cluster::Confirmation, store::content::Destination};

/// Bytes of the unwritten messages of a queue at which all are written.
const DEFERRED_BYTES_MAX: usize = 1 << 20;

/// Time for which the write of a message may wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deferral {
    /// Longest wait in milliseconds.
    pub delay_ms: u64,
    /// True if a publisher waits until the message is finished or durable.
    pub is_awaited: bool,
}

impl Deferral {
    /// Deferral of a QoS 0 message on its way through a rule or an outbox. A healthy link is faster.
    pub const QOS_0: Self = Self { delay_ms: 2_000, is_awaited: false };
}

/// Queued message, not yet in the store.
#[derive(Debug)]
pub(crate) struct Unwritten {
    pub(crate) due_ms: u64,
    pub(crate) ticket: Arc<Ticket>,
    pub(crate) destination: Destination,
    pub(crate) message: Message,
    pub(crate) confirmation: Option<Arc<Confirmation>>,
}

/// Unwritten messages of a queue.
#[derive(Debug, Default)]
pub(crate) struct DeferredWrites {
    /// Messages without and with a waiting publisher, oldest first. The two kinds have different delays.
    lines: [VecDeque<Unwritten>; 2],
    bytes: usize,
}

impl DeferredWrites {
    pub(crate) fn add(&mut self, one: Unwritten) {
        self.bytes += one.message.len();
        self.lines[usize::from(one.confirmation.is_some())].push_back(one);
    }

    /// Forgets finished messages. Returns the rest for writing once a message is due, or if `is_urgent` is set.
    pub(crate) fn advance(&mut self, now_ms: u64, is_urgent: bool) -> Vec<Unwritten> {
        for line in &mut self.lines {
            while let Some(finished) = line.pop_front_if(|one| one.ticket.is_unwanted()) {
                self.bytes -= finished.message.len();
                finished.confirmation.iter().for_each(|confirmation| confirmation.confirm(Ok(())));
            }
        }
        if !self.due_ms().is_some_and(|due_ms| due_ms <= now_ms || is_urgent || self.bytes > DEFERRED_BYTES_MAX) {
            return Vec::new();
        }
        self.bytes = 0;
        self.lines.iter_mut().flat_map(|line| line.drain(..)).collect()
    }

    /// Returns true if the message at this position is unwritten, and no publisher waits for it.
    pub(super) fn is_unawaited(&self, position: u64) -> bool {
        self.lines[0].binary_search_by_key(&position, |entry| entry.destination.position).is_ok()
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        self.lines.iter().filter_map(|line| Some(line.front()?.due_ms)).min()
    }
}
