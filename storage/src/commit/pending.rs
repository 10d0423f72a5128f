//! Pending drafts, and the plan for the next commit. The module accesses no files and reads no clock.
//!
//! Drafts end in the order of submission. A commit takes as many drafts from the front as fit, and syncs only if a
//! caller needs a proof.

use std::{
    collections::VecDeque,
    task::Waker,
    time::{Duration, Instant},
};

use super::draft::{Draft, Patience};
use crate::limits::{GROUP_BYTES_MAX, GROUP_MESSAGES_MAX, LAZY_FLUSH};

/// Event awaited by the submitter of a draft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// Nothing. The draft is written within [`LAZY_FLUSH`].
    Soon,
    /// The write, but no sync.
    Written,
    /// The proof for the draft's messages: a sync, or the release by all destinations.
    Messages,
    /// The sync of the draft and of all earlier drafts.
    Everything,
}

/// A pending draft.
#[derive(Debug)]
struct Submitted {
    draft: Draft,
    urgency: Urgency,
    /// True if the draft needs a separate commit.
    is_alone: bool,
    /// Time of the writer's first look at the draft.
    seen_at: Option<Instant>,
}

/// Present need of a draft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// A write without a sync, by the deadline.
    Write(Instant),
    /// A wait for the destinations. All messages will probably be released by the deadline.
    Delivery(Instant),
    Sync,
}

/// Next action for the pending drafts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plan {
    /// Commit so many drafts from the front, without a sync.
    Write(usize),
    /// Commit so many drafts from the front, with a sync.
    Sync(usize),
    /// Wait until the deadline, or until a draft arrives or is released.
    Wait(Instant),
}

/// Drafts waiting for the writer. The drafts have consecutive numbers.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    drafts: VecDeque<Submitted>,
    /// Number of the last submitted draft.
    pub(crate) last: u64,
    /// Number of the last hurried draft. A hurried draft waits neither for a later draft nor for a delivery.
    pub(crate) hurried: u64,
    pub(crate) bytes: usize,
    pub(crate) messages: usize,
    /// Waker of the writer, while the writer waits.
    pub(crate) waker: Option<Waker>,
    /// Number of messages that wakes the writer during a commit delay; 0 at all other times.
    pub(crate) wake_at: usize,
    /// True if jobs wait for the writer.
    pub(crate) has_jobs: bool,
    pub(crate) is_closed: bool,
    /// True once the writer has stopped.
    pub(crate) is_stopped: bool,
}

impl Submitted {
    fn need(&self, now: Instant, delivery_wait: Duration, is_hurried: bool) -> Need {
        let seen_at = self.seen_at.unwrap_or(now);
        let may_wait = !is_hurried && now < seen_at + delivery_wait;
        match self.urgency {
            Urgency::Everything => Need::Sync,
            _ if may_wait && self.draft.is_fleeting() => Need::Delivery(seen_at + delivery_wait),
            Urgency::Messages if self.draft.is_wanted() => Need::Sync,
            Urgency::Soon if !is_hurried => Need::Write(seen_at + LAZY_FLUSH),
            Urgency::Soon | Urgency::Written | Urgency::Messages => Need::Write(now),
        }
    }

    /// Returns the patience of the submitter. Changes without a message are never kept waiting: a client that connects
    /// or subscribes waits for them, or the next step of an exchange at QoS 2.
    const fn patience(&self) -> Patience {
        match self.urgency {
            Urgency::Soon | Urgency::Written => Patience::Patient,
            _ if self.draft.entries.is_empty() => Patience::Impatient,
            _ => self.draft.patience,
        }
    }
}

impl Pending {
    /// Adds a draft under the number [`last`](Self::last). Returns the waker if the writer has to plan anew.
    pub(crate) fn add(&mut self, draft: Draft, urgency: Urgency, is_alone: bool) -> Option<Waker> {
        self.last += 1;
        self.bytes += draft.weight();
        self.messages += draft.entries.len();
        self.drafts.push_back(Submitted { draft, urgency, is_alone, seen_at: None });
        let matters = match self.wake_at {
            0 => urgency > Urgency::Soon || self.drafts.len() == 1 || self.bytes > GROUP_BYTES_MAX,
            enough => self.messages >= enough,
        };
        self.waker.take_if(|_| matters)
    }

    /// Plans the next action; `None` without drafts. `gather` returns the longest wait of a sync, by the patience of
    /// the submitters and the number of messages. `waker` is woken if deliveries end a wait.
    pub(crate) fn plan(
        &mut self,
        now: Instant,
        waker: &Waker,
        delivery_wait: Duration,
        gather: impl FnOnce(Patience, usize) -> Duration,
    ) -> Option<Plan> {
        let unseen = self.drafts.iter_mut().rev().take_while(|one| one.seen_at.is_none());
        unseen.for_each(|one| one.seen_at = Some(now));
        let count = self.fitting();
        // No draft can join a full commit, so that a wait would only delay the next commit.
        let is_pressed = count < self.drafts.len() || self.is_closed;
        let first = self.last + 1 - self.drafts.len() as u64;
        let needs = (first..).zip(&self.drafts).take(count);
        let needs: Vec<Need> =
            needs.map(|(id, one)| one.need(now, delivery_wait, is_pressed || id <= self.hurried)).collect();
        let mut gather_until = None;
        if let Some(oldest) = needs.iter().position(|need| *need == Need::Sync) {
            let patience = self.drafts.iter().map(Submitted::patience).min()?;
            let until = self.drafts[oldest].seen_at? + gather(patience, self.messages);
            if is_pressed || now >= until {
                return Some(Plan::Sync(count));
            }
            gather_until = Some(until);
        }
        // The drafts before the first one that has to wait can be written.
        let free = needs.iter().take_while(|need| matches!(need, Need::Write(_))).count();
        let deadline = |need: &Need| match need {
            Need::Write(at) | Need::Delivery(at) => Some(*at),
            Need::Sync => None,
        };
        if let Some(last_due) = needs[..free].iter().rposition(|need| deadline(need).is_some_and(|at| at <= now)) {
            // A finished delivery takes no later draft along: that may be about a message that is still on its way.
            let is_delivery = self.drafts[last_due].urgency > Urgency::Soon;
            return Some(Plan::Write(if is_delivery { last_due + 1 } else { free }));
        }
        let mut until = needs.iter().take(free + 1).filter_map(deadline).chain(gather_until).min()?;
        if matches!(needs.get(free), Some(Need::Delivery(_))) && !self.drafts[free].draft.watch(waker) {
            until = now; // the destinations were faster
        }
        Some(Plan::Wait(until))
    }

    /// Returns the number of drafts from the front that fit into one commit. A large draft has a commit of its own, so
    /// that its delay or failure affects no other draft.
    fn fitting(&self) -> usize {
        let mut bytes = 0;
        let mut messages = 0;
        for (index, one) in self.drafts.iter().enumerate() {
            let is_full = bytes + one.draft.weight() > GROUP_BYTES_MAX || messages >= GROUP_MESSAGES_MAX;
            if index > 0 && (is_full || one.is_alone || self.drafts[0].is_alone) {
                return index;
            }
            bytes += one.draft.weight();
            messages += one.draft.entries.len();
        }
        self.drafts.len()
    }

    /// Removes and returns drafts from the front, with the number of the last removed draft.
    pub(crate) fn take(&mut self, count: usize) -> (Vec<Draft>, u64) {
        let drafts: Vec<Draft> = self.drafts.drain(..count).map(|one| one.draft).collect();
        for draft in &drafts {
            self.bytes -= draft.weight();
            self.messages -= draft.entries.len();
        }
        (drafts, self.last - self.drafts.len() as u64)
    }

    /// Returns the number of drafts.
    pub(crate) fn len(&self) -> usize {
        self.drafts.len()
    }

    /// Returns true if the newest draft will be synced without delay, along with all earlier drafts.
    pub(crate) fn ends_with_sync(&self) -> bool {
        let is_prompt = |one: &Submitted| one.urgency == Urgency::Everything && one.patience() == Patience::Impatient;
        self.drafts.back().is_some_and(is_prompt)
    }
}
