//! A consumer's window: its unanswered messages, the limit on their number, and the lease timer. Both queue groups and
//! log groups keep one per consumer. The window knows nothing about message contents or other consumers.
//!
//! - **Prefetch.** An adaptive window starts at one message. As in TCP slow start (RFC 5681), it grows by one with each
//!   response, up to the number of messages that the consumer can process in [`PREFETCH_WORK_MS`].
//! - **Leases.** Only the oldest message's lease is timed. The others wait behind it.
//! - **Blame.** If a consumer stops responding or goes away while holding several messages, there is no way to know
//!   which ones it started, because client libraries send an acknowledgment only after running the next handler. None
//!   of the messages counts as failed, and all become suspects. A consumer that receives a suspect holds nothing else.

use std::collections::VecDeque;

use super::attempts::{Attempts, Verdict};
use crate::limits::{PREFETCH_WORK_MS, REST_LEASES_MAX, SILENCES_MAX};

const NEVER_MS: u64 = u64::MAX;

/// Identifies a lease. A verdict for a lease that has ended does not affect the message's next lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

/// A consumer's flow control settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Credit {
    /// Maximum number of messages that the consumer holds at a time.
    pub messages: u32,
    /// True if the limit adapts to the consumer's speed, between 1 and `messages`.
    pub is_adaptive: bool,
    /// Duration of each lease in milliseconds, or `None` for leases that last until the consumer leaves.
    pub lease_ms: Option<u64>,
}

/// A message that is assigned to a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assignment {
    /// The message's lease. Lease IDs ascend within a window.
    pub lease: LeaseId,
    /// Position in the queue, or offset in the log.
    pub position: u64,
    /// Previous deliveries of the message.
    pub attempts: Attempts,
}

/// The state of the rest of a group, which determines how an unresponsive consumer is treated.
#[derive(Debug, Clone, Copy)]
pub struct OtherConsumers {
    /// True if the group has another consumer.
    pub has_consumers: bool,
    /// True if messages are waiting for a consumer.
    pub has_messages: bool,
}

#[derive(Debug)]
struct HeldAssignment {
    assignment: Assignment,
    given_ms: u64,
    /// Number of messages in the window right after this delivery.
    held_after_delivery: u32,
    /// Deadline to which the consumer extended the lease before its timer started; 0 if it was not extended.
    extended_ms: u64,
}

/// Why a consumer receives no messages despite having credit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PauseReason {
    /// A suspect is waiting until the consumer holds nothing else.
    Draining,
    /// The consumer holds a suspect.
    Isolating,
    /// The consumer did not respond for an entire lease, and receives its next message at the deadline.
    Resting,
}

/// One consumer's delivery window.
#[derive(Debug)]
pub struct DeliveryWindow {
    credit: Credit,
    /// Current size of an adaptive window; at least 1.
    size: u32,
    /// How many messages the size of the last one fit in the consumer's memory budget; at least 1.
    fitting: u32,
    /// Unanswered messages, oldest first.
    held: VecDeque<HeldAssignment>,
    /// When the oldest lease, or the rest period, ends.
    deadline_ms: u64,
    pause: Option<PauseReason>,
    /// True if the consumer responded to a later message while the oldest lease was running.
    has_skipped: bool,
    /// Number of consecutive leases that expired without any response.
    silences: u32,
    /// The last message taken back from the consumer for being unresponsive. Until it responds to this or a later one,
    /// it may still be busy with messages that it no longer holds.
    overdue: Option<Assignment>,
    /// True if the consumer has responded to some of the messages taken back, which means that it is just slow and will
    /// reach `overdue` too.
    answers_late: bool,
}

impl DeliveryWindow {
    /// Creates a window for a new consumer.
    #[must_use]
    pub const fn new(credit: Credit) -> Self {
        Self {
            credit,
            size: 1,
            fitting: u32::MAX,
            held: VecDeque::new(),
            deadline_ms: NEVER_MS,
            pause: None,
            has_skipped: false,
            silences: 0,
            overdue: None,
            answers_late: false,
        }
    }

    /// Changes the credit. A running lease keeps its deadline.
    pub const fn set_credit(&mut self, credit: Credit) {
        self.credit = credit;
    }

    /// Delays the next assignment until the window holds fewer than `messages`, or is empty.
    pub fn limit_until_next(&mut self, messages: u32) {
        self.fitting = messages.max(1);
    }

    /// Assigns a message to the consumer. If `is_isolated` is set, the consumer must hold nothing else until it
    /// responds; if it already holds other messages, this returns false and pauses assignments until the window is
    /// empty.
    pub fn assign(&mut self, now_ms: u64, assignment: Assignment, is_isolated: bool) -> bool {
        assert!(
            self.held.back().is_none_or(|last| last.assignment.lease < assignment.lease),
            "leases in a window must be increasing"
        );
        if is_isolated && !self.held.is_empty() {
            self.pause = Some(PauseReason::Draining);
            return false;
        }
        self.fitting = u32::MAX;
        self.held.push_back(HeldAssignment {
            assignment,
            given_ms: now_ms,
            held_after_delivery: self.len() + 1,
            extended_ms: 0,
        });
        if is_isolated {
            self.pause = Some(PauseReason::Isolating);
        }
        if self.held.len() == 1 {
            self.start_lease(now_ms);
        }
        true
    }

    /// Resumes a consumer that was draining for a suspect, because another consumer has taken it.
    pub fn stop_draining(&mut self) {
        self.pause.take_if(|pause| *pause == PauseReason::Draining);
    }

    /// Ends a lease with the consumer's verdict. Returns `None` if the lease has already ended.
    pub fn answer(&mut self, now_ms: u64, lease: LeaseId, verdict: Verdict) -> Option<Assignment> {
        self.record_activity(now_ms, |overdue| overdue.lease <= lease);
        let index = self.index_of(lease)?;
        let held = self.held.remove(index)?;
        if matches!(verdict, Verdict::Ack | Verdict::Nack { .. } | Verdict::Reject) {
            self.has_skipped = true;
            self.adapt(now_ms, &held);
        }
        if index == 0 {
            self.start_lease(now_ms);
        }
        Some(held.assignment)
    }

    /// Sets a lease to end `lease_ms` from now or, if `None`, no sooner than the default lease time from now. Returns
    /// false if the lease has already ended.
    pub fn extend(&mut self, now_ms: u64, lease: LeaseId, lease_ms: Option<u64>) -> bool {
        self.record_activity(now_ms, |_| false);
        let Some(index) = self.index_of(lease) else { return false };
        let Some(usual_ms) = self.credit.lease_ms else { return true };
        let until_ms = now_ms.saturating_add(lease_ms.unwrap_or(usual_ms));
        self.has_skipped = index > 0;
        let end_ms = match self.held.get_mut(index) {
            Some(held) if index > 0 => &mut held.extended_ms,
            _ => &mut self.deadline_ms,
        };
        *end_ms = if lease_ms.is_some() { until_ms } else { until_ms.max(*end_ms) };
        true
    }

    /// Records a sign of life. `has_reached` reports whether the consumer is done with the last message that was taken
    /// back from it. Until then it receives nothing, because new messages would only wait behind those.
    pub fn record_activity(&mut self, now_ms: u64, has_reached: impl FnOnce(&Assignment) -> bool) {
        let Some(overdue) = &self.overdue else { return };
        self.silences = 0;
        if has_reached(overdue) {
            self.overdue = None;
            self.answers_late = false;
            self.start_lease(now_ms);
            return;
        }
        self.answers_late = true;
        self.start_lease(now_ms);
        if self.held.is_empty() {
            self.rest(now_ms, REST_LEASES_MAX);
        }
    }

    /// Ends the oldest lease or the rest period if its deadline has passed. Returns the messages taken back from the
    /// consumer.
    pub fn expire(&mut self, now_ms: u64, others: OtherConsumers) -> Vec<(Assignment, Verdict)> {
        if now_ms < self.deadline_ms {
            return Vec::new();
        }
        let works_on_others = self.has_skipped || self.held.iter().skip(1).any(|held| held.extended_ms > now_ms);
        if self.held.is_empty() || works_on_others {
            let oldest = self.held.pop_front();
            self.start_lease(now_ms);
            return oldest.map(|held| (held.assignment, Verdict::Nack { delay_ms: None })).into_iter().collect();
        }
        self.handle_unresponsive(now_ms, others)
    }

    /// Takes back all messages from a consumer that went away without responding.
    pub fn close(mut self) -> Vec<(Assignment, Verdict)> {
        let verdict = if self.has_culprit() { Verdict::Crash } else { Verdict::Abandon };
        self.take_all(verdict)
    }

    /// Releases memory that an idle consumer does not need.
    pub fn shrink(&mut self) {
        if self.held.is_empty() {
            self.held = VecDeque::new();
        }
    }

    /// Returns the consumer's flow control settings.
    #[must_use]
    pub const fn credit(&self) -> Credit {
        self.credit
    }

    /// Returns how many more messages the consumer can accept now.
    #[must_use]
    pub fn free(&self) -> u32 {
        if self.pause.is_some() {
            return 0;
        }
        // One message is enough to probe whether an unresponsive consumer is back.
        let size = if self.credit.is_adaptive || self.overdue.is_some() { self.size } else { u32::MAX };
        size.min(self.credit.messages).min(self.fitting).saturating_sub(self.len())
    }

    /// Returns the number of messages that the consumer holds.
    #[must_use]
    pub fn len(&self) -> u32 {
        u32::try_from(self.held.len()).unwrap_or(u32::MAX)
    }

    /// Returns true if the consumer holds no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Returns the messages that the consumer holds, oldest first.
    pub fn assignments(&self) -> impl Iterator<Item = Assignment> {
        self.held.iter().map(|held| held.assignment)
    }

    /// Returns true while the consumer receives nothing because it was unresponsive.
    #[must_use]
    pub fn is_resting(&self) -> bool {
        self.pause == Some(PauseReason::Resting)
    }

    /// Returns when [`expire`](Self::expire) next needs to be called, or `u64::MAX` for never.
    #[must_use]
    pub const fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    fn index_of(&self, lease: LeaseId) -> Option<usize> {
        if self.held.front()?.assignment.lease == lease {
            return Some(0);
        }
        self.held.binary_search_by_key(&lease, |held| held.assignment.lease).ok()
    }

    /// Starts the timer for the oldest message's lease. If the window is empty, also clears any pause.
    fn start_lease(&mut self, now_ms: u64) {
        self.has_skipped = false;
        self.deadline_ms = match (self.held.front(), self.credit.lease_ms) {
            (Some(oldest), Some(lease_ms)) => now_ms.saturating_add(lease_ms).max(oldest.extended_ms),
            _ => NEVER_MS,
        };
        if self.held.is_empty() {
            self.pause = None;
        }
    }

    /// Adapts the size to the consumer's speed: it processed `held_after_delivery` messages in the time since
    /// `given_ms`.
    fn adapt(&mut self, now_ms: u64, answered: &HeldAssignment) {
        if !self.credit.is_adaptive {
            return;
        }
        // A response may be delayed by the next message's handler, but must still arrive within the lease.
        let work_ms = self.credit.lease_ms.map_or(PREFETCH_WORK_MS, |lease_ms| PREFETCH_WORK_MS.min(lease_ms / 2));
        let taken_ms = now_ms.saturating_sub(answered.given_ms).max(1);
        let fitting = |messages: u32| (u64::from(messages) * work_ms + taken_ms / 2) / taken_ms;
        if fitting(answered.held_after_delivery) > u64::from(self.size) {
            // A mostly empty window is no evidence that a larger one would work (RFC 7661).
            let was_in_use = answered.held_after_delivery > self.size / 2;
            self.size = self.size.saturating_add(u32::from(was_in_use)).min(self.credit.messages).max(1);
        } else {
            // On a high-latency link, the first message of a burst takes as long as the last, even though nothing was
            // ahead of it.
            let fitting = fitting(answered.held_after_delivery.max(self.len() + 1));
            self.size = self.size.min(u32::try_from(fitting).unwrap_or(u32::MAX)).max(1);
        }
    }

    /// Returns true if a single message is to blame for the consumer hanging or going away.
    fn has_culprit(&self) -> bool {
        let Some(only) = self.held.front().filter(|_| self.held.len() == 1) else { return false };
        // A consumer that was already unresponsive may still be busy with an earlier message, so its silence is no
        // evidence against a message that has never failed.
        let attempts = only.assignment.attempts;
        self.overdue.is_none() || attempts.failed > 0 || attempts.exceeds_unanswered_limit()
    }

    /// Takes back all messages from a consumer that has not responded for an entire lease.
    ///
    /// The consumer may be hung, or it may have dropped a message and be waiting for the next one. It is therefore
    /// probed with a single message at doubling intervals.
    fn handle_unresponsive(&mut self, now_ms: u64, others: OtherConsumers) -> Vec<(Assignment, Verdict)> {
        let lease_ms = self.credit.lease_ms.unwrap_or(0);
        let has_culprit = self.has_culprit();
        let rest_leases = if self.answers_late { REST_LEASES_MAX } else { 2_u64.saturating_pow(self.silences) };
        self.overdue = self.held.back().map(|held| held.assignment);
        self.silences += 1;
        self.size = 1;
        let gives_up = self.silences >= SILENCES_MAX;
        let is_only_consumer = !others.has_consumers && self.credit.messages > 0;
        if has_culprit && is_only_consumer && !gives_up {
            // A sole consumer continues immediately, with a different message, so that it can show that it is alive.
            self.pause = None;
            self.deadline_ms = NEVER_MS;
            return self.take_all(Verdict::Nack { delay_ms: others.has_messages.then_some(lease_ms) });
        }
        self.rest(now_ms, rest_leases.min(REST_LEASES_MAX));
        if gives_up {
            self.deadline_ms = NEVER_MS;
        }
        self.take_all(if has_culprit { Verdict::Nack { delay_ms: None } } else { Verdict::Abandon })
    }

    /// Pauses deliveries to the consumer for `leases` lease durations.
    fn rest(&mut self, now_ms: u64, leases: u64) {
        self.pause = Some(PauseReason::Resting);
        self.deadline_ms = now_ms.saturating_add(self.credit.lease_ms.unwrap_or(0).saturating_mul(leases));
    }

    fn take_all(&mut self, verdict: Verdict) -> Vec<(Assignment, Verdict)> {
        self.held.drain(..).map(|held| (held.assignment, verdict)).collect()
    }
}
