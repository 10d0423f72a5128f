//! Acknowledgements of the remote on the way to the disk. The messages come again after a crash, and so still
//! count towards the window.

use std::{collections::VecDeque, task::Context};

use primer::{Node, internal::storage::CommitId};

/// Part of the window that may wait for a commit that nobody has asked for.
pub(super) const LAZY_PART: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Unstored {
    /// Number of acknowledgements by commit, oldest first.
    commits: VecDeque<(CommitId, usize)>,
}

impl Unstored {
    /// Notes acknowledgements that the outbox has just handed to the store.
    pub(super) fn add(&mut self, node: &Node, count: usize) {
        let Some(commit) = node.backend().storage().filter(|_| count > 0).map(|storage| storage.store().last()) else {
            return;
        };
        match self.commits.back_mut() {
            Some((last, sum)) if *last == commit => *sum += count,
            _ => self.commits.push_back((commit, count)),
        }
    }

    /// Returns the number of acknowledgements that still wait.
    pub(super) fn count(&mut self, node: &Node) -> usize {
        let has_ended =
            |commit| node.backend().storage().is_some_and(|storage| storage.store().outcome(commit).is_some());
        while self.commits.pop_front_if(|(commit, _)| has_ended(*commit)).is_some() {}
        self.commits.iter().map(|(_, count)| count).sum()
    }

    /// Wakes the task when the oldest acknowledgements are stored. Asks for a commit if much of the window is blocked.
    pub(super) fn await_room(&self, cx: &Context<'_>, node: &Node, window: usize) {
        let Some((storage, (oldest, _))) = node.backend().storage().zip(self.commits.front()) else { return };
        if self.commits.iter().map(|(_, count)| count).sum::<usize>() >= window / LAZY_PART {
            storage.store().hurry();
        }
        if !storage.store().wake_when(*oldest, cx.waker()) {
            cx.waker().wake_by_ref();
        }
    }
}
