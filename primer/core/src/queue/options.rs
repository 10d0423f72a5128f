//! Options of a queue: its bounds and policies, and its role among replicas.

use super::{DeadLetterReason, EndReason, Mode};

/// Bounds and policies of a queue. [`Queue::set_terms`](super::Queue::set_terms) changes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    /// High watermark in messages.
    pub messages_max: usize,
    /// High watermark in bytes.
    pub bytes_max: u64,
    /// Policy above either watermark.
    pub overflow: Overflow,
    /// Number of failed deliveries to one group after which a message moves to the dead letters; 0 for no limit.
    pub deliveries_max: u32,
    /// Delay before a failed message is delivered again; `None` for [`backoff_ms`](super::Attempts::backoff_ms).
    pub retry_delay_ms: Option<u64>,
    /// Time for which a message identifier is remembered; 0 turns deduplication off.
    pub dedupe_window_ms: u64,
}

/// Policy for new messages when a queue is at its high watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// Refuses the new message. What one user has above four fifths of the queue does not count against the others.
    Reject,
    /// Drops unleased messages of the [largest users](crate::publishers), lowest priority and oldest first, down to the
    /// low watermark.
    DropOldest,
    /// Moves the same messages to the dead letters.
    DeadLetter,
}

impl Overflow {
    /// Returns the fate of the messages that make way; `None` if none do.
    pub(super) const fn fate(self) -> Option<EndReason> {
        match self {
            Self::Reject => None,
            Self::DropOldest => Some(EndReason::Trimmed),
            Self::DeadLetter => Some(EndReason::Dead(DeadLetterReason::Overflow)),
        }
    }
}

/// Role of a queue among its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Dispatches to all groups. The role of a queue without replicas.
    Leader,
    /// Dispatches to at-least-once groups only, because the former leader may still be dispatching.
    Successor,
    /// Neither dispatches nor trims.
    Follower,
}

impl Role {
    pub(super) const fn dispatches(self, mode: Mode) -> bool {
        matches!((self, mode), (Self::Leader, _) | (Self::Successor, Mode::AtLeastOnce))
    }
}
