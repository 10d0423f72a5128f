//! Events and counters: the reports of a queue to its owner.

use primer_sets::Bitmap;

use super::{Attempts, ConsumerId, GroupId, LeaseId, Left, Position};

/// Event that the queue's owner has to carry out. Events are carried out in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Event<T> {
    /// A message is delivered to a consumer.
    Deliver {
        /// Group of the consumer.
        group: GroupId,
        /// Consumer that receives the message.
        consumer: ConsumerId,
        /// Lease of the message; `None` in an at-most-once group.
        lease: Option<LeaseId>,
        /// Position of the message.
        position: Position,
        /// Earlier deliveries to the group.
        attempts: Attempts,
        /// The message.
        item: T,
    },
    /// A group has finished a message that other groups still need.
    Done {
        /// Group that has finished the message.
        group: GroupId,
        /// Position of the message.
        position: Position,
        /// Reason.
        fate: EndReason,
        /// Number of deliveries to the group; 0 if unknown.
        attempts: u32,
        /// The message, if it moves to the dead letters.
        left: Option<Left<T>>,
    },
    /// A message has left the queue.
    Gone {
        /// Last group that needed the message; `None` if the message ended for all groups at once.
        group: Option<GroupId>,
        /// Former position of the message.
        position: Position,
        /// Reason.
        fate: EndReason,
        /// Number of deliveries to the group; 0 if unknown.
        attempts: u32,
        /// The message.
        left: Left<T>,
    },
    /// Like [`Done`](Self::Done), for several stored messages. These never move to the dead letters.
    AllDone {
        /// Group that has finished the messages.
        group: GroupId,
        /// Positions of the messages.
        positions: Bitmap,
        /// Reason.
        fate: EndReason,
    },
    /// Like [`Gone`](Self::Gone), for several stored messages. These never move to the dead letters.
    AllGone {
        /// Former positions of the messages.
        positions: Bitmap,
        /// Reason.
        fate: EndReason,
    },
}

/// Reason why a message ended. The names are those of the counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndReason {
    /// A consumer acknowledged the message, or an at-most-once group received it.
    Acked,
    /// The message's time to live passed.
    Expired,
    /// The message was trimmed at the high watermark.
    Trimmed,
    /// The message was dropped to make room on the disk.
    Evicted,
    /// The message was removed by hand or with its group.
    Removed,
    /// The store refused the message.
    Void,
    /// The message's record was damaged.
    Lost,
    /// The message moves to the dead letters.
    Dead(DeadLetterReason),
}

/// Reason why a message moves to the dead letters.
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
    /// Messages refused because the queue was at its high watermark.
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

    /// Counts messages that have left the queue.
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
