//! The verdicts that end a delivery, and a message's delivery history within one group.

use crate::{backoff::Backoff, limits::UNCOUNTED_DELIVERIES_MAX};

/// How a delivery ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The consumer processed the message successfully.
    Ack,
    /// The consumer failed to process the message, which is redelivered after a delay.
    Nack {
        /// Delay in milliseconds, or `None` to use the queue's retry delay.
        delay_ms: Option<u64>,
    },
    /// The message is dead-lettered.
    Reject,
    /// The consumer did not start on the message. It is redelivered, and this delivery does not count as an attempt.
    Release,
    /// The consumer went away while processing this message. The delivery counts as failed, and the message becomes a
    /// suspect.
    Crash,
    /// The consumer went away or stopped responding, possibly before starting on this message. The delivery does not
    /// count as an attempt, but the message becomes a suspect.
    Abandon,
}

/// A message's previous deliveries to one group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempts {
    /// Number of failed deliveries. Only these count toward dead-lettering.
    pub failed: u32,
    /// Number of consecutive deliveries that ended without a response.
    pub unanswered: u32,
}

impl Attempts {
    /// Returns the number of the next attempt, starting at 1.
    #[must_use]
    pub const fn number(self) -> u32 {
        self.failed.saturating_add(1)
    }

    /// Returns the default delay after a failure, in milliseconds: none after the first failure, then doubling from one
    /// second up to ten minutes. Twenty attempts take 97 minutes.
    #[must_use]
    pub fn backoff_ms(self) -> u64 {
        const DELAY_MS: Backoff<u64> = Backoff { first: 1_000, max: 600_000 };
        self.failed.checked_sub(2).map_or(0, |doublings| DELAY_MS.nth(doublings))
    }

    /// Returns true if a consumer may have seen the message.
    #[must_use]
    pub const fn is_redelivery(self) -> bool {
        self.failed > 0 || self.unanswered > 0
    }

    /// Returns true if the message may be why its last consumer did not respond. A suspect is delivered on its own, so
    /// that the next failure shows whether it is to blame.
    #[must_use]
    pub const fn is_suspect(self) -> bool {
        self.unanswered > 0
    }

    /// Returns true if the message has gone unanswered too often for it to be a coincidence. Without this cutoff, a
    /// message whose failures always look harmless would be redelivered forever.
    #[must_use]
    pub const fn exceeds_unanswered_limit(self) -> bool {
        self.unanswered >= UNCOUNTED_DELIVERIES_MAX
    }

    /// Returns true if the message has reached the limit on failed deliveries. A limit of 0 means unlimited.
    #[must_use]
    pub const fn has_reached_delivery_limit(self, deliveries_max: u32) -> bool {
        deliveries_max > 0 && self.failed >= deliveries_max
    }

    /// Returns the updated counts after a delivery ends with `verdict`.
    #[must_use]
    pub const fn after(self, verdict: Verdict) -> Self {
        let unanswered = self.unanswered.saturating_add(1);
        match verdict {
            Verdict::Ack | Verdict::Nack { .. } | Verdict::Reject => Self { failed: self.number(), unanswered: 0 },
            Verdict::Crash => Self { failed: self.number(), unanswered },
            Verdict::Abandon => Self { failed: self.failed, unanswered },
            Verdict::Release => self,
        }
    }
}
