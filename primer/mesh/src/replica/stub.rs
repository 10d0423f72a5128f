//! Small form of a replica that knows no message (docs/decisions/0073).

use super::{Dot, DotSet, Replica};
use crate::id::NodeId;

/// Everything that a [blank](Replica::is_blank) replica knows: how to number and address the next message.
#[derive(Debug, Default)]
pub struct ReplicaStub {
    last: Dot,
    holders: Vec<NodeId>,
    placement: u32,
    rounds: u64,
}

impl Replica {
    /// Returns true if the replica knows no message, and has nothing to do.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.seen.is_empty() && self.gaps.elsewhere().is_empty() && self.leftovers.is_empty() && self.is_idle()
    }

    /// Leaves the replica without its holders, and returns its stub. The stub lacks the done messages.
    ///
    /// # Panics
    /// Panics if the replica holds a message.
    pub fn take_stub(&mut self) -> ReplicaStub {
        assert!(self.held.dots().is_empty(), "a stub has no messages");
        let holders = std::mem::take(&mut self.holders);
        ReplicaStub { last: self.last, holders, placement: self.placement, rounds: self.rounds }
    }
}

/// The replica goes on with the same actor, because only the numbers of one actor keep the order of a publisher.
impl From<ReplicaStub> for Replica {
    fn from(ReplicaStub { last, holders, placement, rounds }: ReplicaStub) -> Self {
        Self { last, holders, placement, rounds, ..Self::new(last.actor, DotSet::default()) }
    }
}
