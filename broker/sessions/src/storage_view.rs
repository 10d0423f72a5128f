//! The state that a host persists for a replica, in addition to the messages.

use primer_mesh::message_id::MessageIdSet;

use crate::{SessionReplica, limits::RUNS_PER_WRITER_MAX};

/// Collects the changes to persist, and restores them after a restart. Returned by [`SessionReplica::storage`].
#[derive(Debug)]
pub struct ReplicaStorageView<'r> {
    pub(super) replica: &'r mut SessionReplica,
}

impl<'r> ReplicaStorageView<'r> {
    /// Returns the done messages of each writer that has changed since the last call, for the host to persist. After a
    /// restart, the host passes their union to [`SessionReplica::new`].
    pub fn take_unstored_done(self) -> Vec<(u64, MessageIdSet)> {
        std::mem::take(&mut self.replica.unstored)
            .into_iter()
            .map(|writer| (writer, self.replica.done.writer_subset(writer, RUNS_PER_WRITER_MAX)))
            .collect()
    }

    /// Returns the missing messages that are known to exist, if there is a change that the host must persist.
    pub fn take_unstored_gaps(self) -> Option<&'r MessageIdSet> {
        self.replica.gaps.take_unstored()
    }

    /// Returns the position from which messages are spare copies, if there is a change that the host must persist.
    pub fn take_unstored_spares(self) -> Option<u64> {
        self.replica.order.take_unstored_spares()
    }

    /// Restores the result of [`take_unstored_gaps`](Self::take_unstored_gaps) after a restart.
    pub fn restore_gaps(self, missing: MessageIdSet) {
        self.replica.gaps.restore(missing);
    }

    /// Restores the last result of [`take_unstored_spares`](Self::take_unstored_spares). Call this after restoring the
    /// messages.
    pub fn restore_spares(self, from: u64) {
        if from < u64::MAX {
            self.replica.order.restore_spares(from, self.replica.held.iter());
        }
    }
}
