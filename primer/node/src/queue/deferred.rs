//! Deferred writes: queue messages that are only written to disk if no consumer settles them in time.

use std::{collections::VecDeque, sync::Arc};

use primer_core::message::Message;
use primer_storage::Ticket;

use crate::{cluster::Confirmation, store::content::SoleDestination};

/// All of a queue's deferred messages are written once their total size exceeds this.
const DEFERRED_BYTES_MAX: usize = 1 << 20;

/// How long a message's write may be deferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deferral {
    /// Maximum delay in milliseconds.
    pub delay_ms: u64,
    /// True if a publisher is waiting for the message to be settled or durable.
    pub is_awaited: bool,
}

impl Deferral {
    /// The deferral for a QoS 0 message passing through a rule or an outbox. A healthy link takes less time than this.
    pub const QOS_0: Self = Self { delay_ms: 2_000, is_awaited: false };
}

/// A queued message that is not in the store yet.
#[derive(Debug)]
pub(crate) struct DeferredMessage {
    pub(crate) due_ms: u64,
    pub(crate) ticket: Arc<Ticket>,
    pub(crate) destination: SoleDestination,
    pub(crate) message: Message,
    pub(crate) confirmation: Option<Arc<Confirmation>>,
}

/// A queue's unwritten messages.
#[derive(Debug, Default)]
pub(crate) struct DeferredWrites {
    /// Messages without and with a waiting publisher, respectively, oldest first. The two kinds have different delays.
    lines: [VecDeque<DeferredMessage>; 2],
    bytes: usize,
}

impl DeferredWrites {
    pub(crate) fn add(&mut self, deferred: DeferredMessage) {
        self.bytes += deferred.message.len();
        self.lines[usize::from(deferred.confirmation.is_some())].push_back(deferred);
    }

    /// Discards settled messages. Returns the rest to be written once any of them is due, or if `is_urgent` is set.
    pub(crate) fn advance(&mut self, now_ms: u64, is_urgent: bool) -> Vec<DeferredMessage> {
        for line in &mut self.lines {
            while let Some(finished) = line.pop_front_if(|entry| entry.ticket.is_unwanted()) {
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

    /// Returns true if the message at this position is unwritten and no publisher is waiting for it.
    pub(super) fn is_unawaited(&self, position: u64) -> bool {
        self.lines[0].binary_search_by_key(&position, |entry| entry.destination.position).is_ok()
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        self.lines.iter().filter_map(|line| Some(line.front()?.due_ms)).min()
    }
}
