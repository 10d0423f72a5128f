//! Knowledge of a node about the messages that it does not hold.
//!
//! The leader adds an [`Outline`] to each update for a node that lacks messages. That node can then count them, keep
//! the watermarks, and delete the queue, without asking.

use super::{
    QueueReplica,
    wire::{Figures, Outline},
};
use crate::{
    id::NodeId,
    replica::{MessageId, MessageIdSet},
};

impl<W> QueueReplica<W> {
    /// Returns the last outline of the leader; `None` if the local node has all messages.
    #[must_use]
    pub fn outline(&self) -> Option<&Outline> {
        self.outline.as_ref().filter(|_| !self.is_leader())
    }

    /// Asks for the figures of the host's queue, if another node needs them. The host calls this before each series of
    /// [polls](Self::poll). Other nodes get changes after a pause, or at once if `is_urgent`.
    pub fn update_figures(&mut self, figures: impl FnOnce() -> Figures, is_urgent: bool) {
        let lacking: Vec<NodeId> = self.rounds.keys().copied().filter(|node| self.needs_outline(*node)).collect();
        let figures = (!lacking.is_empty()).then(figures);
        if figures == self.figures {
            return;
        }
        self.figures = figures;
        for (_, round) in self.rounds.iter_mut().filter(|(node, _)| lacking.contains(node)) {
            round.has_new_figures = true;
            round.owes_answer |= is_urgent;
        }
    }

    /// Lets a new group pass over the messages that only other nodes hold.
    pub fn skip_unseen(&mut self, group: &str) {
        let unseen = self.unseen();
        if let Some(group) = self.summary.groups.get_mut(group).filter(|group| group.is_present()) {
            group.done.add(&unseen);
            self.tell_all();
        }
    }

    pub(super) fn take_outline(&mut self, outline: Option<&Outline>) {
        if let Some(outline) = outline {
            self.outlined.add(&outline.message_ids);
            self.outlined = self.outlined.without(&self.seen);
        }
        self.outline = outline.cloned();
    }

    /// Returns true if the local node or the leader has messages, and among them all that a former leader has named.
    pub(super) fn has_backlog_within_reach(&self) -> bool {
        let at_leader = self.unseen();
        let has_messages = self.messages().next().is_some() || !at_leader.is_empty();
        has_messages && self.outlined.without(&self.seen).without(&at_leader).is_empty()
    }

    /// Returns the messages of the outline that are neither held nor done here.
    pub(super) fn unseen(&self) -> MessageIdSet {
        self.outline().map(|outline| outline.message_ids.without(&self.seen)).unwrap_or_default()
    }

    /// Returns the outline for the next update to a node.
    pub(super) fn outline_for(&self, to: NodeId) -> Option<Outline> {
        let figures = self.figures.as_ref().filter(|_| self.needs_outline(to))?.clone();
        // Done messages fill the gaps between the held ones, which keeps the set small.
        let is_in_use = |&(first, number): &(MessageId, u64)| {
            self.positions.runs(first..=MessageId { number, ..first }).next().is_some()
        };
        let mut message_ids = MessageIdSet::default();
        self.seen.runs().filter(is_in_use).for_each(|(first, last)| message_ids.insert_run(first, last));
        Some(Outline { message_ids, figures })
    }

    fn needs_outline(&self, node: NodeId) -> bool {
        let is_lagging = || self.rounds.get(&node).is_some_and(|round| round.has_backlog() || round.is_refused);
        self.is_leader() && (!self.is_holder(node) || is_lagging() || self.hides_ends())
    }

    pub(super) fn is_leader(&self) -> bool {
        self.summary.leader.holder() == Some(self.placement.own)
    }
}
