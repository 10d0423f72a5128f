//! Verdicts that end a delivery, and the record of the deliveries of a message to one group.

use crate::{backoff::Backoff, limits::EXCUSES_MAX};

/// End of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The consumer has finished the message.
    Ack,
    /// The consumer has failed at the message, which is delivered again after a delay.
    Nack {
        /// Delay in milliseconds; `None` for the queue's retry delay.
        delay_ms: Option<u64>,
    },
    /// The message moves to the dead letters.
    Reject,
    /// The consumer has not looked at the message. The message is delivered again, and this delivery does not count.
    Release,
    /// The consumer has ended while it worked on this message. The delivery counts as failed, and the message is a
    /// suspect.
    Crash,
    /// The consumer has ended or fallen silent, and may never have begun this message. The delivery does not count, but
    /// the message is a suspect.
    Abandon,
}

/// Earlier deliveries of a message to one group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempts {
    /// Number of deliveries that have failed. Only these count towards the dead letters.
    pub failed: u32,
    /// Number of deliveries in a row that have ended without an answer.
    pub unanswered: u32,
}

impl Attempts {
    /// Returns the number of the next attempt, from 1.
    #[must_use]
    pub const fn number(self) -> u32 {
        self.failed.saturating_add(1)
    }

    /// Returns the usual delay after a failure, in milliseconds: none after the first, and then one that doubles from a
    /// second to ten minutes. Twenty attempts take 97 minutes.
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

    /// Returns true if the message may be the reason why its last consumer did not answer. A suspect is delivered
    /// alone, so that the next failure shows whether the message is to blame.
    #[must_use]
    pub const fn is_suspect(self) -> bool {
        self.unanswered > 0
    }

    /// Returns true if the message has gone unanswered too often for chance. Without this end to the benefit of the
    /// doubt, a message whose failures always look harmless would be delivered for ever.
    #[must_use]
    pub const fn is_out_of_excuses(self) -> bool {
        self.unanswered >= EXCUSES_MAX
    }

    /// Returns true if the message has failed as often as a limit allows. A limit of 0 is no limit.
    #[must_use]
    pub const fn is_used_up(self, deliveries_max: u32) -> bool {
        deliveries_max > 0 && self.failed >= deliveries_max
    }

    /// Returns the record after a delivery that has ended with a verdict.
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
