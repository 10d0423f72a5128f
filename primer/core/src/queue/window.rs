//! Window of a consumer: the unanswered messages, the limit of their number, and the clock of the leases. Groups
//! of queues and groups of logs keep one for each consumer. The window knows neither messages nor other consumers.
//!
//! - **Prefetch.** An adaptive window begins with one message. It grows by one with each answer, as in the slow start
//!   of TCP (RFC 5681), up to the number of messages that the consumer answers in [`PREFETCH_WORK_MS`].
//! - **Leases.** Only the lease of the oldest message runs. The other messages wait behind it.
//! - **Blame.** If a consumer falls silent or ends with several messages, nobody knows which of them it has begun:
//!   client libraries send an acknowledgement only after they have run the next handler. None of the messages has
//!   failed, and all are suspects. A consumer that gets a suspect holds nothing else.

use std::collections::VecDeque;

use super::verdict::{Attempts, Verdict};
use crate::limits::{PREFETCH_WORK_MS, REST_LEASES_MAX, SILENCES_MAX};

/// Deadline that never comes.
const NEVER_MS: u64 = u64::MAX;

/// Identifier of a lease. A verdict for an ended lease does not affect the next lease of the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

/// Flow control of a consumer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Credit {
    /// Maximum number of messages that the consumer holds at a time.
    pub messages: u32,
    /// True if the number follows the speed of the consumer, from 1 up to `messages`.
    pub is_adaptive: bool,
    /// Duration of each lease in milliseconds; `None` for leases that last until the consumer leaves.
    pub lease_ms: Option<u64>,
}

/// Message that is given to a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assignment {
    /// Lease of the message. The leases of one window ascend.
    pub lease: LeaseId,
    /// Position in the queue, or offset in the log.
    pub position: u64,
    /// Earlier deliveries.
    pub attempts: Attempts,
}

/// State of the rest of a group, which decides how a silent consumer is treated.
#[derive(Debug, Clone, Copy)]
pub struct OtherConsumers {
    /// True if the group has another consumer.
    pub has_consumers: bool,
    /// True if messages wait for a consumer.
    pub has_messages: bool,
}

#[derive(Debug)]
struct Held {
    assignment: Assignment,
    given_ms: u64,
    /// Number of messages in the window just after the delivery.
    held_then: u32,
    /// Time up to which the consumer has extended the lease before the lease began to run; 0 for none.
    extended_ms: u64,
}

/// Reason why a consumer gets no messages, although it has credit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pause {
    /// A suspect waits until the consumer holds nothing else.
    Draining,
    /// The consumer holds a suspect.
    Isolating,
    /// The consumer was silent for a whole lease, and gets its next message at the deadline.
    Resting,
}

/// Window of one consumer.
#[derive(Debug)]
pub struct Window {
    credit: Credit,
    /// Size of an adaptive window, at least 1.
    size: u32,
    /// Number of messages as large as the last one that fit into the consumer's memory, at least 1.
    fitting: u32,
    /// Unanswered messages, oldest first.
    held: VecDeque<Held>,
    /// End of the oldest lease, or of the rest.
    deadline_ms: u64,
    pause: Option<Pause>,
    /// True if the consumer has answered for a later message while the oldest lease was running.
    has_skipped: bool,
    /// Number of leases in a row that have passed without any answer.
    silences: u32,
    /// Last message that the consumer has lost by its silence. Until it answers for this one or a later one, it may be
    /// busy with messages that it no longer holds.
    overdue: Option<Assignment>,
    /// True if the consumer has answered for some lost messages, and so is slow and will reach `overdue` too.
    answers_late: bool,
}

impl Window {
    /// Creates the window of a new consumer.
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

    /// Changes the credit. A lease that is running keeps its deadline.
    pub const fn set_credit(&mut self, credit: Credit) {
        self.credit = credit;
    }

    /// Delays the next assignment until the window holds fewer than `messages`, or none.
    pub fn limit_until_next(&mut self, messages: u32) {
        self.fitting = messages.max(1);
    }

    /// Gives a message to the consumer. With `is_isolated`, the consumer has to hold nothing else until the answer.
    /// Returns false if the consumer holds other messages, and then gives no more until the window is empty.
    pub fn assign(&mut self, now_ms: u64, assignment: Assignment, is_isolated: bool) -> bool {
        assert!(
            self.held.back().is_none_or(|last| last.assignment.lease < assignment.lease),
            "the leases of a window ascend"
        );
        if is_isolated && !self.held.is_empty() {
            self.pause = Some(Pause::Draining);
            return false;
        }
        self.fitting = u32::MAX;
        self.held.push_back(Held { assignment, given_ms: now_ms, held_then: self.len() + 1, extended_ms: 0 });
        if is_isolated {
            self.pause = Some(Pause::Isolating);
        }
        if self.held.len() == 1 {
            self.start_lease(now_ms);
        }
        true
    }

    /// Lets a consumer continue that was refused a suspect, because another consumer has taken the suspect.
    pub fn stop_draining(&mut self) {
        self.pause.take_if(|pause| *pause == Pause::Draining);
    }

    /// Ends a lease with the consumer's verdict. Returns `None` if the lease is over.
    pub fn answer(&mut self, now_ms: u64, lease: LeaseId, verdict: Verdict) -> Option<Assignment> {
        self.hear(now_ms, |overdue| overdue.lease <= lease);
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

    /// Lets a lease last `lease_ms` from now, or at least the usual time. Returns false if the lease is over.
    pub fn extend(&mut self, now_ms: u64, lease: LeaseId, lease_ms: Option<u64>) -> bool {
        self.hear(now_ms, |_| false);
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

    /// Notes a sign of life. `has_reached` tells whether the consumer is through with the last message that it has lost
    /// by a silence. Until then the consumer gets no more, because each message would wait behind the lost ones.
    pub fn hear(&mut self, now_ms: u64, has_reached: impl FnOnce(&Assignment) -> bool) {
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

    /// Ends the oldest lease or the rest, if the time is up. Returns the messages that the consumer loses.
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
        self.on_silence(now_ms, others)
    }

    /// Takes all messages from a consumer that has ended without a word.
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

    /// Returns the credit.
    #[must_use]
    pub const fn credit(&self) -> Credit {
        self.credit
    }

    /// Returns the number of messages that the consumer can take now.
    #[must_use]
    pub fn free(&self) -> u32 {
        if self.pause.is_some() {
            return 0;
        }
        // One message is enough to find out whether a silent consumer is back.
        let size = if self.credit.is_adaptive || self.overdue.is_some() { self.size } else { u32::MAX };
        size.min(self.credit.messages).min(self.fitting).saturating_sub(self.len())
    }

    /// Returns the number of messages that the consumer holds.
    #[must_use]
    pub fn len(&self) -> u32 {
        u32::try_from(self.held.len()).unwrap_or(u32::MAX)
    }

    /// Returns true if the consumer holds no message.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Returns the messages that the consumer holds, oldest first.
    pub fn assignments(&self) -> impl Iterator<Item = Assignment> {
        self.held.iter().map(|held| held.assignment)
    }

    /// Returns true while the consumer gets nothing because it was silent.
    #[must_use]
    pub fn is_resting(&self) -> bool {
        self.pause == Some(Pause::Resting)
    }

    /// Returns the time at which [`expire`](Self::expire) has work; `u64::MAX` for never.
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

    /// Starts the lease of the oldest message. Without messages, there is no reason left for a pause.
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

    /// Fits the size to the speed of the consumer, which has needed the time since `given_ms` for `held_then` messages.
    fn adapt(&mut self, now_ms: u64, answered: &Held) {
        if !self.credit.is_adaptive {
            return;
        }
        // An answer can wait for the handler of the next message, and has to arrive within the lease nevertheless.
        let work_ms = self.credit.lease_ms.map_or(PREFETCH_WORK_MS, |lease_ms| PREFETCH_WORK_MS.min(lease_ms / 2));
        let taken_ms = now_ms.saturating_sub(answered.given_ms).max(1);
        let fitting = |messages: u32| (u64::from(messages) * work_ms + taken_ms / 2) / taken_ms;
        if fitting(answered.held_then) > u64::from(self.size) {
            // A window that is mostly empty proves nothing about a larger one (RFC 7661).
            let was_in_use = answered.held_then > self.size / 2;
            self.size = self.size.saturating_add(u32::from(was_in_use)).min(self.credit.messages).max(1);
        } else {
            // Over a long link the first message of a burst takes as long as the last, although none was before it.
            let fitting = fitting(answered.held_then.max(self.len() + 1));
            self.size = self.size.min(u32::try_from(fitting).unwrap_or(u32::MAX)).max(1);
        }
    }

    /// Returns true if one message is to blame for the consumer's silence or end.
    fn has_culprit(&self) -> bool {
        let Some(only) = self.held.front().filter(|_| self.held.len() == 1) else { return false };
        // A consumer that was silent before may still be busy with an earlier message. Its silence then says nothing
        // against a message that has never failed.
        let attempts = only.assignment.attempts;
        self.overdue.is_none() || attempts.failed > 0 || attempts.is_out_of_excuses()
    }

    /// Takes all messages from a consumer that has not answered for a whole lease.
    ///
    /// The consumer may hang, or may have dropped a message and wait for the next. So a single message follows now
    /// and then, at doubling intervals.
    fn on_silence(&mut self, now_ms: u64, others: OtherConsumers) -> Vec<(Assignment, Verdict)> {
        let lease_ms = self.credit.lease_ms.unwrap_or(0);
        let has_culprit = self.has_culprit();
        let rest_leases = if self.answers_late { REST_LEASES_MAX } else { 2_u64.saturating_pow(self.silences) };
        self.overdue = self.held.back().map(|held| held.assignment);
        self.silences += 1;
        self.size = 1;
        let gives_up = self.silences >= SILENCES_MAX;
        let is_only_consumer = !others.has_consumers && self.credit.messages > 0;
        if has_culprit && is_only_consumer && !gives_up {
            // The only consumer goes on at once, and with another message, at which it can show that it is alive.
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

    /// Gives the consumer nothing for the time of some leases.
    fn rest(&mut self, now_ms: u64, leases: u64) {
        self.pause = Some(Pause::Resting);
        self.deadline_ms = now_ms.saturating_add(self.credit.lease_ms.unwrap_or(0).saturating_mul(leases));
    }

    fn take_all(&mut self, verdict: Verdict) -> Vec<(Assignment, Verdict)> {
        self.held.drain(..).map(|held| (held.assignment, verdict)).collect()
    }
}
