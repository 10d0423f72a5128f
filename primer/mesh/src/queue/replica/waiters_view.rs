//! Publishers and commands that wait for other nodes.

use super::QueueReplica;
use crate::{
    copies::placement::{Candidate, ClusterView},
    limits::PRUNE_INTERVAL,
    queue::sync_round::StreamMark,
};

/// Registers waiters, and releases them once the other nodes have confirmed. Returned by [`QueueReplica::waiters`].
#[derive(Debug)]
pub struct WaitersView<'r, W> {
    pub(super) replica: &'r mut QueueReplica<W>,
}

impl<W> WaitersView<'_, W> {
    /// Registers a waiter that completes once all messages so far have reached the leader and are fully replicated.
    pub fn await_copies(self, waiter: W) {
        self.replica.last_wait += 1;
        self.replica
            .publishers
            .push_back((StreamMark { wait: self.replica.last_wait, position: self.replica.end }, waiter));
    }

    /// Registers a waiter that completes once every node in the view has the current summary, excluding the hidden
    /// completions.
    pub(crate) fn await_summary(self, waiter: W) {
        self.replica.last_wait += 1;
        self.replica.barriers.push_back((StreamMark { wait: self.replica.last_wait, position: 0 }, waiter));
    }

    /// Returns the next waiter that may proceed, and whether its message has fewer than `copies` copies. If
    /// `is_patient` is set, an under-replicated waiter keeps waiting.
    pub fn take_settled(self, now_ms: u64, view: &ClusterView, copies: usize, is_patient: bool) -> Option<(W, bool)> {
        let awaits = |peer: &Candidate, mark| {
            self.replica.rounds.get(&peer.node).is_some_and(|round| round.is_awaited(now_ms, mark, peer.is_unsteady))
        };
        let is_known = |mark| !view.nodes.iter().any(|candidate| awaits(candidate, mark));
        if let Some((_, waiter)) = self.replica.barriers.pop_front_if(|(mark, _)| is_known(*mark)) {
            return Some((waiter, false));
        }
        let mark = self.replica.publishers.front()?.0;
        let has_copy =
            |node| node == view.own || self.replica.rounds.get(&node).is_some_and(|round| round.confirmed.covers(mark));
        let holders = view.nodes.iter().filter(|candidate| has_copy(candidate.node));
        let is_under_replicated = holders.clone().count() < copies;
        let leader = self.replica.summary.leader.holder().and_then(|node| view.get(node));
        let is_enough = holders.filter(|candidate| !candidate.is_draining).count() >= copies
            && leader.is_none_or(|leader| !awaits(leader, mark));
        let is_awaited = view
            .nodes
            .iter()
            .any(|candidate| self.replica.inspect().is_holder(candidate.node) && awaits(candidate, mark));
        let is_over = is_enough || !(is_awaited || is_under_replicated && is_patient);
        let (_, waiter) = self.replica.publishers.pop_front_if(|_| is_over)?;
        if is_under_replicated {
            self.replica.last_under_replicated = mark;
        }
        Some((waiter, is_under_replicated))
    }

    /// Periodically removes the publishers for which `is_waiting` returns false. Patient waits can last for days.
    pub fn prune(self, is_waiting: impl Fn(&W) -> bool) {
        if self.replica.last_wait.is_multiple_of(PRUNE_INTERVAL) {
            self.replica.publishers.retain(|(_, waiter)| is_waiting(waiter));
        }
    }

    /// Removes and returns all waiters when the replica shuts down.
    pub fn take_all(self) -> impl Iterator<Item = W> {
        self.replica.barriers.drain(..).chain(self.replica.publishers.drain(..)).map(|(_, waiter)| waiter)
    }
}
