//! Pending drafts, and planning the next commit. This module performs no file I/O and reads no clock.
//!
//! Drafts complete in submission order. A commit takes as many drafts from the front as fit, and only syncs if a caller
//! needs proof of durability.

use std::{
    collections::VecDeque,
    task::Waker,
    time::{Duration, Instant},
};

use super::draft::{Draft, Patience};
use crate::limits::{GROUP_BYTES_MAX, GROUP_MESSAGES_MAX, LAZY_FLUSH};

/// What a draft's submitter is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// Nothing. The draft is written within [`LAZY_FLUSH`].
    Soon,
    /// The write, but not a sync.
    Written,
    /// Proof that the draft's messages are safe: either a sync, or their release by all destinations.
    Messages,
    /// A sync of this draft and all earlier ones.
    Everything,
}

/// A pending draft.
#[derive(Debug)]
struct PendingDraft {
    draft: Draft,
    urgency: Urgency,
    /// True if the draft needs a separate commit.
    is_alone: bool,
    /// When the writer first saw the draft.
    seen_at: Option<Instant>,
}

/// What a draft currently needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DraftNeed {
    /// A write without a sync, by the deadline.
    Write(Instant),
    /// Time for the destinations to consume the messages, which will probably all be released by the deadline.
    Delivery(Instant),
    Sync,
}

/// The next action for the pending drafts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommitAction {
    /// Commit this many drafts from the front, without a sync.
    Write(usize),
    /// Commit this many drafts from the front, with a sync.
    Sync(usize),
    /// Wait until the deadline, or until a draft arrives or is released.
    Wait(Instant),
}

/// Drafts waiting for the writer, numbered consecutively.
#[derive(Debug, Default)]
pub(crate) struct PendingDrafts {
    drafts: VecDeque<PendingDraft>,
    /// Number of the last submitted draft.
    pub(crate) last: u64,
    /// Number of the last hurried draft. A hurried draft doesn't wait for later drafts or for delivery.
    pub(crate) hurried: u64,
    pub(crate) bytes: usize,
    pub(crate) messages: usize,
    /// The writer's waker, while it is waiting.
    pub(crate) waker: Option<Waker>,
    /// The message count that wakes the writer during a commit delay, or 0 at other times.
    pub(crate) wake_at: usize,
    /// True if jobs are waiting for the writer.
    pub(crate) has_jobs: bool,
    pub(crate) is_closed: bool,
    /// True once the writer has stopped.
    pub(crate) is_stopped: bool,
}

impl PendingDraft {
    fn need(&self, now: Instant, delivery_wait: Duration, is_hurried: bool) -> DraftNeed {
        let seen_at = self.seen_at.unwrap_or(now);
        let may_wait = !is_hurried && now < seen_at + delivery_wait;
        match self.urgency {
            Urgency::Everything => DraftNeed::Sync,
            _ if may_wait && self.draft.expects_prompt_release() => DraftNeed::Delivery(seen_at + delivery_wait),
            Urgency::Messages if self.draft.is_wanted() => DraftNeed::Sync,
            Urgency::Soon if !is_hurried => DraftNeed::Write(seen_at + LAZY_FLUSH),
            Urgency::Soon | Urgency::Written | Urgency::Messages => DraftNeed::Write(now),
        }
    }

    /// Returns the submitter's patience. Changes without a message are never delayed, because a connecting or
    /// subscribing client, or the next step of a QoS 2 exchange, is waiting for them.
    const fn patience(&self) -> Patience {
        match self.urgency {
            Urgency::Soon | Urgency::Written => Patience::Patient,
            _ if self.draft.entries.is_empty() => Patience::Impatient,
            _ => self.draft.patience,
        }
    }
}

impl PendingDrafts {
    /// Adds a draft, whose number becomes [`last`](Self::last). Returns the waker if the writer needs to replan.
    pub(crate) fn add(&mut self, draft: Draft, urgency: Urgency, is_alone: bool) -> Option<Waker> {
        self.last += 1;
        self.bytes += draft.weight();
        self.messages += draft.entries.len();
        self.drafts.push_back(PendingDraft { draft, urgency, is_alone, seen_at: None });
        let should_wake = match self.wake_at {
            0 => urgency > Urgency::Soon || self.drafts.len() == 1 || self.bytes > GROUP_BYTES_MAX,
            enough => self.messages >= enough,
        };
        self.waker.take_if(|_| should_wake)
    }

    /// Plans the next action, or returns `None` if there are no drafts. `gather` returns how long a sync may be
    /// delayed, given the submitters' patience and the message count. `waker` is woken if deliveries end a wait.
    pub(crate) fn plan(
        &mut self,
        now: Instant,
        waker: &Waker,
        delivery_wait: Duration,
        gather: impl FnOnce(Patience, usize) -> Duration,
    ) -> Option<CommitAction> {
        let unseen = self.drafts.iter_mut().rev().take_while(|submitted| submitted.seen_at.is_none());
        unseen.for_each(|submitted| submitted.seen_at = Some(now));
        let count = self.drafts_that_fit();
        // No draft can join a full commit, so waiting would only delay the next one.
        let is_forced = count < self.drafts.len() || self.is_closed;
        let first = self.last + 1 - self.drafts.len() as u64;
        let needs = (first..).zip(&self.drafts).take(count);
        let needs: Vec<DraftNeed> =
            needs.map(|(id, submitted)| submitted.need(now, delivery_wait, is_forced || id <= self.hurried)).collect();
        let mut gather_until = None;
        if let Some(oldest) = needs.iter().position(|need| *need == DraftNeed::Sync) {
            let patience = self.drafts.iter().map(PendingDraft::patience).min()?;
            let until = self.drafts[oldest].seen_at? + gather(patience, self.messages);
            if is_forced || now >= until {
                return Some(CommitAction::Sync(count));
            }
            gather_until = Some(until);
        }
        // The drafts ahead of the first one that must wait can be written.
        let free = needs.iter().take_while(|need| matches!(need, DraftNeed::Write(_))).count();
        let deadline = |need: &DraftNeed| match need {
            DraftNeed::Write(at) | DraftNeed::Delivery(at) => Some(*at),
            DraftNeed::Sync => None,
        };
        if let Some(last_due) = needs[..free].iter().rposition(|need| deadline(need).is_some_and(|at| at <= now)) {
            // Don't include later drafts with a finished delivery, because they may refer to a message that is still in
            // flight.
            let is_delivery = self.drafts[last_due].urgency > Urgency::Soon;
            return Some(CommitAction::Write(if is_delivery { last_due + 1 } else { free }));
        }
        let mut until = needs.iter().take(free + 1).filter_map(deadline).chain(gather_until).min()?;
        if matches!(needs.get(free), Some(DraftNeed::Delivery(_))) && !self.drafts[free].draft.watch(waker) {
            until = now; // the destinations were faster
        }
        Some(CommitAction::Wait(until))
    }

    /// Returns how many drafts from the front fit in one commit. A large draft gets its own commit, so that its delay
    /// or failure doesn't affect other drafts.
    fn drafts_that_fit(&self) -> usize {
        let mut bytes = 0;
        let mut messages = 0;
        for (index, submitted) in self.drafts.iter().enumerate() {
            let is_full = bytes + submitted.draft.weight() > GROUP_BYTES_MAX || messages >= GROUP_MESSAGES_MAX;
            if index > 0 && (is_full || submitted.is_alone || self.drafts[0].is_alone) {
                return index;
            }
            bytes += submitted.draft.weight();
            messages += submitted.draft.entries.len();
        }
        self.drafts.len()
    }

    /// Removes drafts from the front, and returns them along with the last one's number.
    pub(crate) fn take(&mut self, count: usize) -> (Vec<Draft>, u64) {
        let drafts: Vec<Draft> = self.drafts.drain(..count).map(|submitted| submitted.draft).collect();
        for draft in &drafts {
            self.bytes -= draft.weight();
            self.messages -= draft.entries.len();
        }
        (drafts, self.last - self.drafts.len() as u64)
    }

    pub(crate) fn len(&self) -> usize {
        self.drafts.len()
    }

    /// Returns true if the newest draft will be synced without delay, along with all earlier drafts.
    pub(crate) fn ends_with_sync(&self) -> bool {
        let is_prompt = |pending: &PendingDraft| {
            pending.urgency == Urgency::Everything && pending.patience() == Patience::Impatient
        };
        self.drafts.back().is_some_and(is_prompt)
    }
}
