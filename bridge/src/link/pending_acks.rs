//! Acknowledgments from the remote that are not yet on disk. Their messages would be resent after a crash, so they
//! still count toward the window.

use std::{collections::VecDeque, task::Context};

use primer::{Node, frontend::storage::CommitId};

/// Fraction of the window (one in this many) that may wait for a commit before one is requested.
pub(super) const LAZY_PART: usize = 16;

#[derive(Debug, Default)]
pub(super) struct PendingAcks {
    /// Number of acknowledgments in each commit, oldest first.
    commits: VecDeque<(CommitId, usize)>,
}

impl PendingAcks {
    /// Records acknowledgments that the outbox has just submitted to the store.
    pub(super) fn add(&mut self, node: &Node, count: usize) {
        let Some(commit) = node.backend().storage().filter(|_| count > 0).map(|storage| storage.store().last()) else {
            return;
        };
        match self.commits.back_mut() {
            Some((last, sum)) if *last == commit => *sum += count,
            _ => self.commits.push_back((commit, count)),
        }
    }

    /// Returns the number of acknowledgments that are still pending.
    pub(super) fn count(&mut self, node: &Node) -> usize {
        let has_ended =
            |commit| node.backend().storage().is_some_and(|storage| storage.store().outcome(commit).is_some());
        while self.commits.pop_front_if(|(commit, _)| has_ended(*commit)).is_some() {}
        self.commits.iter().map(|(_, count)| count).sum()
    }

    /// Wakes the task once the oldest acknowledgments are stored. Requests a commit if much of the window is blocked.
    pub(super) fn wait_for_capacity(&self, cx: &Context<'_>, node: &Node, window: usize) {
        let Some((storage, (oldest, _))) = node.backend().storage().zip(self.commits.front()) else { return };
        if self.commits.iter().map(|(_, count)| count).sum::<usize>() >= window / LAZY_PART {
            storage.store().hurry();
        }
        if !storage.store().wake_when(*oldest, cx.waker()) {
            cx.waker().wake_by_ref();
        }
    }
}
