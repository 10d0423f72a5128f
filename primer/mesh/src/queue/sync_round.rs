//! One side of a sync round between two replicas of a queue.

use std::collections::VecDeque;

use super::{
    summary::{Leadership, ReplicaSummary},
    wire::ReplicaUpdate,
};
use crate::{
    id::NodeId,
    limits::{BACKLOG_TIMEOUT_MS, LOST_MS, PROGRESS_INTERVAL_MS, UNSTEADY_TIMEOUT_MS, WINDOW_BYTES_MAX},
    message_id::MessageIdSet,
};

/// A stream's progress, covering all changes before `wait` and all messages before `position`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StreamMark {
    pub(super) wait: u64,
    pub(super) position: u64,
}

impl StreamMark {
    pub(super) const fn covers(self, other: Self) -> bool {
        self.wait >= other.wait && self.position >= other.position
    }
}

/// An update that has not been confirmed yet.
#[derive(Debug)]
pub(super) struct UnconfirmedUpdate {
    pub(super) number: u64,
    pub(super) mark: StreamMark,
    pub(super) bytes: usize,
    /// True if no more messages were waiting.
    pub(super) is_last: bool,
}

#[derive(Debug, Default)]
pub(super) struct SyncRound {
    pub(super) id: u64,
    pub(super) begun_ms: u64,
    /// The peer's writer ID, or 0 if unknown.
    pub(super) writer: u64,
    pub(super) sent: u64,
    pub(super) received: u64,
    /// Messages that the peer has or that are in flight to it.
    pub(super) has: MessageIdSet,
    /// Messages below this position are sent regardless of their writer. The peer receives later messages directly from
    /// their writers.
    pub(super) horizon: u64,
    pub(super) cursor: StreamMark,
    pub(super) confirmed: StreamMark,
    pub(super) unconfirmed: VecDeque<UnconfirmedUpdate>,
    /// When the current wait for a confirmation began.
    pub(super) awaited_since_ms: u64,
    /// The leader and token holder that the peer last reported, or `None` until it has confirmed an update.
    pub(super) agreed: Option<(Leadership, Leadership)>,
    /// Changes to include in the next update.
    pub(super) unreported: ReplicaSummary,
    /// True if the next update must include the full summary.
    pub(super) needs_full_summary: bool,
    /// True if the queue's statistics have changed since the last update and the peer needs them.
    pub(super) has_new_stats: bool,
    /// Time of the last update.
    pub(super) sent_ms: u64,
    pub(super) owes_answer: bool,
    /// True if the local node sends its messages to the peer.
    pub(super) is_to_holder: bool,
    /// True if the peer sends its messages to the local node.
    pub(super) regards_as_holder: bool,
    /// True if the peer has chosen itself as a holder.
    has_chosen_itself: bool,
    pub(super) is_caught_up: bool,
    /// Number of messages that the peer was missing when the round began.
    pub(super) lacking: u64,
    /// True while there are too many of those to send.
    pub(super) is_deferred: bool,
    /// True if the peer has older messages that it has not sent yet.
    pub(super) awaits_backlog: bool,
    /// True if the peer is not accepting messages.
    pub(super) is_refused: bool,
    /// When to start a new round. Set while the local node is not accepting messages.
    pub(super) refuses_until_ms: Option<u64>,
}

impl SyncRound {
    pub(super) fn begin(now_ms: u64, id: u64, writer: u64) -> Self {
        Self { id, writer, begun_ms: now_ms, needs_full_summary: true, ..Self::default() }
    }

    /// Records the peer's next update.
    pub(super) fn receive(&mut self, now_ms: u64, update: &ReplicaUpdate) {
        self.received = update.number;
        self.awaits_backlog = update.has_backlog;
        self.regards_as_holder = update.is_to_holder;
        self.has_chosen_itself = update.is_chosen;
        self.has.add(&update.seen);
        self.owes_answer |= update.wants_answer;
        self.is_refused |= update.is_refusing;
        self.is_caught_up &= !self.is_refused;
        self.agreed = (update.confirmed > 0).then_some((update.summary.leader, update.summary.token_holder));
        while let Some(sent) = self.unconfirmed.pop_front_if(|sent| sent.number <= update.confirmed) {
            self.awaited_since_ms = now_ms;
            self.confirmed = if self.is_refused { StreamMark { position: 0, ..sent.mark } } else { sent.mark };
            self.is_caught_up |= sent.is_last && !self.is_refused;
        }
    }

    pub(super) fn accepts_messages(&self) -> bool {
        self.is_to_holder
            && !self.is_deferred
            && self.received > 0
            && !self.is_refused
            && self.unconfirmed.iter().map(|sent| sent.bytes).sum::<usize>() < WINDOW_BYTES_MAX
    }

    /// Returns true if there may be more older messages to send to the peer.
    pub(super) const fn has_backlog(&self) -> bool {
        self.received == 0 || self.is_to_holder && self.cursor.position < self.horizon
    }

    /// Returns true if the peer has all older messages and intends to keep them.
    pub(super) const fn is_held_by_peer(&self) -> bool {
        self.is_caught_up && self.has_chosen_itself
    }

    /// Returns true if messages have completed or statistics have changed since the last update.
    pub(super) fn has_progress_to_report(&self) -> bool {
        self.has_new_stats || self.unreported != ReplicaSummary::default()
    }

    /// Returns true if the pending changes justify an update of their own. A non-holder only urgently needs the
    /// completions of its own messages, which may save it a write.
    pub(super) fn is_update_due(&self, now_ms: u64, peer: NodeId) -> bool {
        let has_ids_from_peer =
            |message_ids: &MessageIdSet| message_ids.runs().any(|(first, _)| first.is_from_node(peer));
        self.has_progress_to_report()
            && (self.is_to_holder
                || now_ms >= self.sent_ms + PROGRESS_INTERVAL_MS
                || has_ids_from_peer(&self.unreported.done))
    }

    /// Returns true if there is nothing to send or confirm.
    pub(super) fn is_quiescent(&self) -> bool {
        self.unconfirmed.is_empty()
            && self.refuses_until_ms.is_none()
            && !self.needs_full_summary
            && !self.has_progress_to_report()
    }

    /// Returns true if the peer's node is responsive but its replica is not.
    pub(super) fn is_stalled(&self, now_ms: u64) -> bool {
        !self.unconfirmed.is_empty() && now_ms >= self.awaited_since_ms + LOST_MS
    }

    /// Returns true if the peer has every unfinished message before `mark`. Messages that completed before they were
    /// sent are never confirmed.
    pub(super) fn has_all_before(&self, mark: StreamMark) -> bool {
        self.confirmed.covers(mark) || self.unconfirmed.is_empty() && self.cursor.covers(mark)
    }

    /// Returns true if the peer has not confirmed `mark` yet but is expected to soon.
    pub(super) fn is_awaited(&self, now_ms: u64, mark: StreamMark, is_unsteady: bool) -> bool {
        let is_late =
            is_unsteady && !self.unconfirmed.is_empty() && now_ms >= self.awaited_since_ms + UNSTEADY_TIMEOUT_MS;
        let is_filling = !self.is_refused && !self.is_deferred;
        let is_near = self.is_caught_up || is_filling && now_ms < self.begun_ms + BACKLOG_TIMEOUT_MS;
        !self.confirmed.covers(mark) && !self.is_stalled(now_ms) && (is_near && !is_late || mark.position == 0)
    }
}
