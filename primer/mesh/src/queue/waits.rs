//! Publishers and commands that wait for other nodes.

use super::{QueueReplica, round::Mark};
use crate::{
    id::NodeId,
    limits::PRUNE_INTERVAL,
    placement::{Candidate, View},
};

impl<W> QueueReplica<W> {
    /// Waits until the messages so far are at the leader, and have their copies.
    pub fn await_copies(&mut self, waiter: W) {
        self.last_wait += 1;
        self.publishers.push_back((Mark { wait: self.last_wait, position: self.end }, waiter));
    }

    /// Waits until all nodes of the view have the present summary, without its hidden ends.
    pub fn await_summary(&mut self, waiter: W) {
        self.last_wait += 1;
        self.barriers.push_back((Mark { wait: self.last_wait, position: 0 }, waiter));
    }

    /// Returns the next waiter that may go on, with true if its message has fewer than `copies` copies. With
    /// `is_patient`, such a waiter stays.
    pub fn take_settled(&mut self, now_ms: u64, view: &View, copies: usize, is_patient: bool) -> Option<(W, bool)> {
        let awaits = |one: &Candidate, mark| {
            self.rounds.get(&one.node).is_some_and(|round| round.is_awaited(now_ms, mark, one.is_unsteady))
        };
        let is_known = |mark| !view.nodes.iter().any(|one| awaits(one, mark));
        if let Some((_, waiter)) = self.barriers.pop_front_if(|(mark, _)| is_known(*mark)) {
            return Some((waiter, false));
        }
        let mark = self.publishers.front()?.0;
        let has_it =
            |node| node == view.own || self.rounds.get(&node).is_some_and(|round| round.confirmed.covers(mark));
        let holders = view.nodes.iter().filter(|one| has_it(one.node));
        let is_under_replicated = holders.clone().count() < copies;
        let leader = self.summary.leader.holder().and_then(|node| view.get(node));
        let is_enough = holders.filter(|one| !one.is_draining).count() >= copies
            && leader.is_none_or(|leader| !awaits(leader, mark));
        let is_awaited = view.nodes.iter().any(|one| self.is_holder(one.node) && awaits(one, mark));
        let is_over = is_enough || !(is_awaited || is_under_replicated && is_patient);
        let (_, waiter) = self.publishers.pop_front_if(|_| is_over)?;
        if is_under_replicated {
            self.last_under_replicated = mark;
        }
        Some((waiter, is_under_replicated))
    }

    /// Returns true while a holder in the view lacks messages whose publishers have stopped waiting for it. That node
    /// need not be [behind](Self::is_behind): its link may have stuck after it had caught up.
    #[must_use]
    pub fn owes_copies(&self) -> bool {
        self.rounds
            .iter()
            .any(|(node, round)| self.is_holder(*node) && !round.has_all_before(self.last_under_replicated))
    }

    /// Returns the oldest waiting publisher, and the nodes that it waits for.
    pub fn oldest_wait(&self, now_ms: u64) -> Option<(&W, impl Iterator<Item = NodeId>)> {
        let (mark, waiter) = self.publishers.front()?;
        let holders = self.rounds.iter().filter(|(node, _)| self.is_holder(**node));
        let awaited = holders.filter(move |(_, round)| round.is_awaited(now_ms, *mark, false));
        Some((waiter, awaited.map(|(node, _)| *node)))
    }

    /// Now and then, removes the publishers for which `is_there` returns false. Patient waits can last for days.
    pub fn prune_waiters(&mut self, is_there: impl Fn(&W) -> bool) {
        if self.last_wait.is_multiple_of(PRUNE_INTERVAL) {
            self.publishers.retain(|(_, waiter)| is_there(waiter));
        }
    }

    /// Returns all waiters, because the replica ends.
    pub fn take_waiters(&mut self) -> impl Iterator<Item = W> {
        self.barriers.drain(..).chain(self.publishers.drain(..)).map(|(_, waiter)| waiter)
    }

    /// Returns true if a node has confirmed the messages up to a position.
    #[must_use]
    pub fn is_copied(&self, node: NodeId, position: u64) -> bool {
        self.rounds.get(&node).is_some_and(|round| round.confirmed.position > position)
    }
}
