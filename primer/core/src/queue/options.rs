//! Queue options: limits, policies and replica role.

use super::{DeadLetterReason, EndReason, Mode};

/// A queue's limits and policies. Change them with [`Queue::set_terms`](super::Queue::set_terms).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueTerms {
    /// High watermark in messages.
    pub messages_max: usize,
    /// High watermark in bytes.
    pub bytes_max: u64,
    /// What to do when either watermark is reached.
    pub overflow: Overflow,
    /// Number of failed deliveries to one group after which a message is dead-lettered; 0 for no limit.
    pub deliveries_max: u32,
    /// Delay before a failed message is redelivered, or `None` to use [`backoff_ms`](super::Attempts::backoff_ms).
    pub retry_delay_ms: Option<u64>,
    /// How long a message ID is remembered; 0 disables deduplication.
    pub dedupe_window_ms: u64,
}

/// Policy for new messages when a queue is at its high watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// Rejects the new message. Whatever one user holds beyond four fifths of the queue does not count against the
    /// others.
    Reject,
    /// Drops unleased messages from the [largest users](crate::publishers) down to the low watermark, starting with the
    /// lowest priority and the oldest.
    DropOldest,
    /// Like `DropOldest`, but dead-letters the messages instead of dropping them.
    DeadLetter,
}

impl Overflow {
    /// Returns what happens to displaced messages, or `None` if this policy displaces none.
    pub(super) const fn fate(self) -> Option<EndReason> {
        match self {
            Self::Reject => None,
            Self::DropOldest => Some(EndReason::Trimmed),
            Self::DeadLetter => Some(EndReason::Dead(DeadLetterReason::Overflow)),
        }
    }
}

/// A queue's role among its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Dispatches to all groups. An unreplicated queue always has this role.
    Leader,
    /// Dispatches to at-least-once groups only, because the former leader may still be dispatching.
    Successor,
    /// Neither dispatches nor trims.
    Follower,
}

impl ReplicaRole {
    pub(super) const fn dispatches(self, mode: Mode) -> bool {
        matches!((self, mode), (Self::Leader, _) | (Self::Successor, Mode::AtLeastOnce))
    }
}
