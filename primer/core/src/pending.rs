//! Values that are waiting for commits, such as acknowledgments for publishes that are not on disk yet.
//!
//! Each [`CommitQueue`] list belongs to one source of results: a [`DurableStore`], or a peer that holds a copy. A
//! publish that needs several sources waits in each of their lists, and a
//! [`CommitNotifier`](crate::commit::CommitNotifier) combines the results.

use std::collections::VecDeque;

use crate::commit::{DurableStore, Refused};

/// Values ordered by commit, and by insertion order within a commit.
#[derive(Debug)]
pub struct CommitQueue<C, T> {
    waiting: VecDeque<(C, T)>,
}

impl<C, T> Default for CommitQueue<C, T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new() }
    }
}

impl<C: Copy + Ord, T> CommitQueue<C, T> {
    /// Adds a value that waits for a commit. Threads that share a list may add their commits slightly out of order.
    #[inline]
    pub fn add(&mut self, commit: C, value: T) {
        let later = self.waiting.iter().rev().take_while(|(other, _)| *other > commit).count();
        self.waiting.insert(self.waiting.len() - later, (commit, value));
    }

    /// Returns the commit of the oldest value.
    #[must_use]
    pub fn first(&self) -> Option<C> {
        self.waiting.front().map(|(commit, _)| *commit)
    }

    /// Returns the commit of the newest value.
    #[must_use]
    pub fn last(&self) -> Option<C> {
        self.waiting.back().map(|(commit, _)| *commit)
    }

    /// Returns true if no value is waiting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Removes and returns the oldest value if its commit has a result. Otherwise returns `None`, even if later commits
    /// have results.
    #[inline]
    pub fn take_resolved<S: DurableStore<CommitId = C>>(&mut self, source: &S) -> Option<ResolvedCommit<C, T>> {
        let (commit, _) = self.waiting.front()?;
        let result = source.outcome(*commit)?;
        let (commit, value) = self.waiting.pop_front()?;
        Some(ResolvedCommit { commit, value, result })
    }
}

/// A value whose commit has succeeded or failed.
#[derive(Debug, PartialEq, Eq)]
pub struct ResolvedCommit<C, T> {
    /// The commit that the value was waiting for.
    pub commit: C,
    /// The value that was passed to `CommitQueue::add`.
    pub value: T,
    /// Result of the commit.
    pub result: Result<(), Refused>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::{Accepted, CommitNotifier, CommitOutcome, PendingAck};

    /// A source whose results are controlled by the test. Once dead, it rejects everything that it has not accepted.
    #[derive(Debug, Default)]
    struct Source {
        accepted: Vec<u64>,
        refused: Vec<u64>,
        is_dead: bool,
    }

    impl DurableStore for Source {
        type CommitId = u64;

        fn outcome(&self, commit: u64) -> Option<Result<(), Refused>> {
            match commit {
                _ if self.accepted.contains(&commit) => Some(Ok(())),
                _ if self.refused.contains(&commit) => Some(Err(Refused::DiskFull)),
                _ => self.is_dead.then_some(Err(Refused::Stopping)),
            }
        }
    }

    /// Publishes that need both the store and a second source, each with its own commit numbering.
    #[derive(Debug, Default)]
    struct Publisher {
        acks: CommitNotifier<u32>,
        store: (Source, CommitQueue<u64, PendingAck>),
        follower: (Source, CommitQueue<u64, PendingAck>),
    }

    impl Publisher {
        fn publish(&mut self, token: u32, in_store: u64, at_follower: u64) {
            let ack = self.acks.open(token);
            for (commit, (_, pending)) in [(in_store, &mut self.store), (at_follower, &mut self.follower)] {
                self.acks.expect(ack);
                pending.add(commit, ack);
            }
            self.acks.close(ack);
        }

        /// Returns the tokens of the publishes that are now resolved; `Err` for a rejection.
        fn released(&mut self) -> Vec<Result<u32, (u32, Refused)>> {
            for (source, pending) in [&mut self.store, &mut self.follower] {
                while let Some(ResolvedCommit { commit, value: ack, .. }) = pending.take_resolved(source) {
                    self.acks.answer(ack, Accepted::by(source, commit).expect("the commit is resolved"));
                }
            }
            let outcome = |outcome| match outcome {
                CommitOutcome::Committed(proof) => Ok(proof.into_token()),
                CommitOutcome::Refused { token, why } => Err((token, why)),
            };
            std::iter::from_fn(|| self.acks.release()).map(outcome).collect()
        }
    }

    #[test]
    fn values_are_released_in_commit_order() {
        let mut source = Source::default();
        let mut pending = CommitQueue::default();
        pending.add(2, 'b');
        pending.add(1, 'a');
        pending.add(2, 'c');
        source.accepted.push(2);
        assert_eq!(pending.take_resolved(&source), None, "the second commit overtook the first");
        source.refused.push(1);
        assert_eq!((pending.first(), pending.last()), (Some(1), Some(2)));
        let all: Vec<_> = std::iter::from_fn(|| pending.take_resolved(&source)).collect();
        let values: Vec<_> = all.iter().map(|decided| (decided.commit, decided.value, decided.result)).collect();
        assert_eq!(values, [(1, 'a', Err(Refused::DiskFull)), (2, 'b', Ok(())), (2, 'c', Ok(()))]);
        assert!(pending.is_empty());
    }

    #[test]
    fn publish_waits_for_slow_second_source() {
        let mut publisher = Publisher::default();
        publisher.publish(1, 10, 70);
        publisher.publish(2, 11, 71);
        publisher.store.0.accepted.extend([10, 11]);
        assert_eq!(publisher.released(), [], "the store alone is not enough");
        publisher.follower.0.accepted.push(70);
        assert_eq!(publisher.released(), [Ok(1)]);
        publisher.follower.0.accepted.push(71);
        assert_eq!(publisher.released(), [Ok(2)]);
    }

    #[test]
    fn second_source_rejection_affects_only_that_publish() {
        let mut publisher = Publisher::default();
        publisher.publish(1, 10, 70);
        publisher.publish(2, 11, 71);
        publisher.store.0.accepted.extend([10, 11]);
        publisher.follower.0.refused.push(70);
        publisher.follower.0.accepted.push(71);
        assert_eq!(publisher.released(), [Err((1, Refused::DiskFull)), Ok(2)]);
    }

    #[test]
    fn dead_second_source_rejects_unaccepted_publishes() {
        let mut publisher = Publisher::default();
        for (token, commit) in [(1, 0), (2, 1), (3, 2)] {
            publisher.publish(token, 10 + commit, 70 + commit);
        }
        publisher.follower.0.accepted.push(70);
        publisher.follower.0.is_dead = true;
        assert_eq!(publisher.released(), [], "the store has not answered");
        publisher.store.0.accepted.extend([10, 11, 12]);
        assert_eq!(publisher.released(), [Ok(1), Err((2, Refused::Stopping)), Err((3, Refused::Stopping))]);
    }
}
