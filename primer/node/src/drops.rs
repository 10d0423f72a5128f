//! Counters for undelivered messages, by reason. Every dropped message is counted.

use std::sync::atomic::{AtomicU64, Ordering};

use primer_core::commit::Refused;

macro_rules! reasons {
    ($($variant:ident, $name:literal, $text:literal;)*) => {
        /// The reason a message was not delivered.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Reason {
            $(#[doc = $text] $variant,)*
        }

        impl Reason {
            /// All reasons.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Returns a human-readable description.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }

            /// Returns the name used in metrics and `$SYS` topics.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }
    };
}

reasons! {
    QueueOverflow, "queue_overflow", "Dropped from a queue that reached its high watermark.";
    QueueFull, "queue_full", "Rejected because the queue reached its high watermark; the publisher was notified.";
    Expired, "expired", "Expired before it could be delivered.";
    SlowConsumer, "slow_consumer", "QoS 0 message dropped because the consumer's buffer was full.";
    NodeBehind, "node_behind", "Another cluster node was unreachable or too slow.";
    TooFewCopies, "too_few_copies", "Too few cluster nodes were reachable; the publisher was notified.";
    Offline, "offline", "QoS 0 message dropped because the client was offline.";
    TooLarge, "too_large", "Exceeded the consumer's maximum packet size.";
    MemoryFull, "memory_full", "The memory limit was reached.";
    DiskFull, "disk_full", "The disk was full or the disk limit was reached; the publisher was notified.";
    DiskFailed, "disk_failed", "Could not be written to disk; the publisher was notified.";
    Overloaded, "overloaded", "The disk could not keep up with the publish rate; the publisher was notified.";
    Evicted, "evicted", "Evicted from a queue because the disk limit was reached.";
    Damaged, "damaged", "The stored message was corrupt.";
    StoreFull, "store_full", "The retained or delayed message limit was reached.";
    NotAuthorized, "not_authorized", "The client was not authorized to publish to the topic.";
    NotReadable, "not_readable", "The consumer was not, or no longer, authorized to read the topic.";
    RejectedByConsumer, "rejected_by_consumer", "The consumer responded with an error.";
    NoConsumer, "no_consumer", "The shared subscription had no members left.";
    SessionEnded, "session_ended", "The session ended before the message could be delivered.";
    Stopping, "stopping", "The node was shutting down; the publisher was notified.";
    ByRule, "refused_by_rule", "Rejected by a mapping rule; the publisher was notified.";
    DroppedByRule, "dropped_by_rule", "Dropped by a mapping rule.";
    Abandoned, "abandoned", "Assigned to an at-most-once consumer that closed before receiving it.";
    InvalidTopic, "invalid_topic", "The topic is not a valid publish destination.";
    Duplicate, "duplicate", "The log already had this producer sequence number; the publisher was notified.";
    InvalidAnswer, "invalid_answer", "An acknowledgment was malformed or did not match a lease held by the consumer.";
}

/// Returns the [`Reason`] under which a refused message is counted.
#[must_use]
pub const fn reason_of(why: Refused) -> Reason {
    match why {
        Refused::QueueFull => Reason::QueueFull,
        Refused::MemoryFull => Reason::MemoryFull,
        Refused::NotAuthorized => Reason::NotAuthorized,
        Refused::InvalidTopic | Refused::Deleted | Refused::NoSuchLog | Refused::InvalidProducer => {
            Reason::InvalidTopic
        }
        Refused::InvalidAnswer | Refused::NoLease => Reason::InvalidAnswer,
        Refused::Stopping => Reason::Stopping,
        Refused::RecordTooLarge => Reason::TooLarge,
        Refused::TooFewCopies | Refused::LogBlocked => Reason::TooFewCopies,
        Refused::ByRule(_) => Reason::ByRule,
        Refused::DiskFull | Refused::DiskLimit => Reason::DiskFull,
        Refused::DiskFailed => Reason::DiskFailed,
        Refused::Overloaded => Reason::Overloaded,
        _ => Reason::StoreFull,
    }
}

/// Counts of dropped messages, by reason.
#[derive(Debug, Default)]
pub struct Drops {
    counts: [AtomicU64; Reason::ALL.len()],
}

impl Drops {
    /// Counts `messages` dropped for `reason`.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    pub fn add(&self, reason: Reason, messages: u64) {
        if messages > 0
            && let Some(count) = self.counts.get(reason as usize)
        {
            count.fetch_add(messages, Ordering::Relaxed);
        }
    }

    /// Returns the number of messages dropped for `reason` since the node started.
    #[must_use]
    pub fn get(&self, reason: Reason) -> u64 {
        self.counts.get(reason as usize).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    /// Returns the total number of messages dropped since the node started.
    #[must_use]
    pub fn total(&self) -> u64 {
        Reason::ALL.iter().map(|reason| self.get(*reason)).sum()
    }
}
