//! A minimal replica host, consisting of a queue and a disk.

use std::collections::BTreeMap;

use primer_mesh::{
    copies::placement::ClusterView,
    id::NodeId,
    message_id::{MessageId, MessageIdSet},
};
use primer_sessions::{
    DeliveryPath, SessionReplica,
    admission::{HolderArrival, IntakeAction},
};

/// A message: its publisher's node and its number among all messages.
pub(super) type Content = (usize, u64);

#[derive(Debug, Clone, Default)]
pub(super) struct Stored {
    pub(super) queue: BTreeMap<u64, (MessageId, Content)>,
    pub(super) done: BTreeMap<u64, MessageIdSet>,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) is_up: bool,
    pub(super) term: u64,
    pub(super) replica: SessionReplica,
    pub(super) view: ClusterView,
    /// The number and node of the latest known claim.
    pub(super) claim: (u64, usize),
    pub(super) memory: Stored,
    pub(super) disk: Stored,
    next: u64,
}

impl Node {
    pub(super) fn start(at: usize, writer: u64, claim: (u64, usize), disk: Stored) -> Self {
        let mut done = MessageIdSet::default();
        disk.done.values().for_each(|some| done.add(some));
        let mut replica = SessionReplica::new(writer, done);
        let mut memory = disk.clone();
        memory.queue.retain(|position, (message_id, _)| replica.insert(*position, *message_id));
        let next = memory.queue.keys().last().map_or(0, |last| last + 1);
        let view = ClusterView { own: NodeId(at as u64), copies: 2, ..ClusterView::default() };
        Self { is_up: true, term: 0, replica, view, claim, memory, disk, next }
    }

    pub(super) fn holders(&self) -> Vec<NodeId> {
        self.view.holders("session", NodeId(self.claim.1 as u64))
    }

    pub(super) fn place(&mut self) {
        self.replica.place(&self.view, "session", NodeId(self.claim.1 as u64));
    }

    pub(super) fn hold(&mut self, now_ms: u64, message: (MessageId, Content), path: DeliveryPath) {
        let arrival = HolderArrival { message_id: message.0, path, is_first: false };
        let IntakeAction::Keep(position) = self.replica.take_in(now_ms, arrival, Ok(()), self.next) else { return };
        self.next = self.next.max(position + 1);
        assert!(self.replica.insert(position, message.0));
        self.memory.queue.insert(position, message);
    }

    /// Returns the position of the next message that the replica allows to be sent to the client.
    pub(super) fn next_to_send(&mut self, now_ms: u64) -> Option<u64> {
        self.replica
            .sending()
            .next_to_send(now_ms, |from| self.memory.queue.range(from..).next().map(|(position, _)| *position))
    }

    /// Delivers a message, which the client acknowledges.
    pub(super) fn deliver(&mut self, position: u64) -> Content {
        self.replica.finish(position);
        self.memory.queue.remove(&position).expect("the message is in the queue").1
    }

    pub(super) fn sync(&mut self) {
        self.disk = self.memory.clone();
    }
}
