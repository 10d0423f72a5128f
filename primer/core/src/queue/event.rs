//! Events and counters that a queue reports to its owner.

use primer_sets::Bitmap;

use super::{Attempts, ConsumerId, GroupId, ItemOrStub, LeaseId, Position};

/// An event that the queue's owner must handle. Events must be handled in order.
#[derive(Debug, Clone, PartialEq)]
pub enum QueueEvent<T> {
    /// A message is delivered to a consumer.
    Deliver {
        /// The consumer's group.
        group: GroupId,
        /// The consumer that receives the message.
        consumer: ConsumerId,
        /// The message's lease, or `None` in an at-most-once group.
        lease: Option<LeaseId>,
        /// The message's position in the queue.
        position: Position,
        /// Previous deliveries to the group.
        attempts: Attempts,
        /// The message to deliver.
        item: T,
    },
    /// A group has finished a message that other groups still need.
    Done {
        /// The group that finished the message.
        group: GroupId,
        /// The message's position in the queue.
        position: Position,
        /// Why the group finished the message.
        fate: EndReason,
        /// Number of deliveries to the group; 0 if unknown.
        attempts: u32,
        /// The message, if it is being dead-lettered.
        left: Option<ItemOrStub<T>>,
    },
    /// A message was removed from the queue.
    Gone {
        /// The last group that needed the message, or `None` if it was removed for all groups at once.
        group: Option<GroupId>,
        /// The message's former position.
        position: Position,
        /// Why the message was removed.
        fate: EndReason,
        /// Number of deliveries to the group; 0 if unknown.
        attempts: u32,
        /// The removed message, or its reference in the store.
        left: ItemOrStub<T>,
    },
    /// Like [`Done`](Self::Done), but for several stored messages. These are never dead-lettered.
    AllDone {
        /// The group that finished the messages.
        group: GroupId,
        /// The messages' positions in the queue.
        positions: Bitmap,
        /// Why the group finished the messages.
        fate: EndReason,
    },
    /// Like [`Gone`](Self::Gone), but for several stored messages. These are never dead-lettered.
    AllGone {
        /// The messages' former positions.
        positions: Bitmap,
        /// Why the messages were removed.
        fate: EndReason,
    },
}

/// Why a message was finished or removed. The variants are named after the counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndReason {
    /// A consumer acknowledged the message, or an at-most-once group received it.
    Acked,
    /// The message's time to live expired.
    Expired,
    /// The message was trimmed at the high watermark.
    Trimmed,
    /// The message was evicted to free disk space.
    Evicted,
    /// The message was removed manually or along with its group.
    Removed,
    /// The store rejected the message.
    Void,
    /// The message's record was corrupt.
    Lost,
    /// The message is being dead-lettered.
    Dead(DeadLetterReason),
}

/// Why a message was dead-lettered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadLetterReason {
    /// A consumer rejected the message.
    Rejected,
    /// The message reached the maximum number of deliveries.
    Deliveries,
    /// The message was trimmed at the high watermark.
    Overflow,
}

/// Cumulative message counters for a queue, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages accepted into the queue.
    pub pushed: u64,
    /// Messages discarded as duplicates because their ID had already been seen.
    pub duplicates: u64,
    /// Messages rejected because the queue was at its high watermark.
    pub refused: u64,
    /// Deliveries to consumers, including redeliveries.
    pub delivered: u64,
    /// Redeliveries within a consumer group.
    pub redelivered: u64,
    /// Messages acknowledged by the last group that needed them.
    pub acked: u64,
    /// Messages whose time to live expired.
    pub expired: u64,
    /// Messages trimmed because the queue was at its high watermark.
    pub trimmed: u64,
    /// Messages evicted to free disk space.
    pub evicted: u64,
    /// Messages moved to the dead-letter queue. Counted once per group, or only once if the message was trimmed.
    pub dead: u64,
    /// Messages removed manually or along with their group.
    pub removed: u64,
    /// Messages lost to disk corruption.
    pub lost: u64,
}

impl Counts {
    pub(super) const ZERO: Self = Self {
        pushed: 0,
        duplicates: 0,
        refused: 0,
        delivered: 0,
        redelivered: 0,
        acked: 0,
        expired: 0,
        trimmed: 0,
        evicted: 0,
        dead: 0,
        removed: 0,
        lost: 0,
    };

    /// Counts messages that were removed from the queue.
    pub(super) const fn add_gone(&mut self, fate: EndReason, messages: u64) {
        match fate {
            EndReason::Acked => self.acked += messages,
            EndReason::Expired => self.expired += messages,
            EndReason::Trimmed => self.trimmed += messages,
            EndReason::Evicted => self.evicted += messages,
            EndReason::Removed => self.removed += messages,
            EndReason::Lost => self.lost += messages,
            EndReason::Void | EndReason::Dead(_) => {}
        }
    }
}
