//! Host of a replica, reduced to a queue and a disk.

use std::collections::BTreeMap;

use primer_mesh::{
    id::NodeId,
    limits::{DEFERRAL_DISTANCE, PARKING_DISTANCE},
    replica::{Admission, Dot, DotSet, Replica, Supply, View},
};

/// Message: the node of its publisher, and its number among all messages.
pub(super) type Content = (usize, u64);

#[derive(Debug, Clone, Default)]
pub(super) struct Stored {
    pub(super) queue: BTreeMap<u64, (Dot, Content)>,
    pub(super) done: BTreeMap<u64, DotSet>,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) is_up: bool,
    pub(super) term: u64,
    pub(super) replica: Replica,
    pub(super) view: View,
    /// Number of the latest known claim, and its node.
    pub(super) claim: (u64, usize),
    pub(super) memory: Stored,
    pub(super) disk: Stored,
    next: u64,
    parked_from: Option<u64>,
}

impl Node {
    pub(super) fn start(at: usize, actor: u64, claim: (u64, usize), disk: Stored) -> Self {
        let mut done = DotSet::default();
        disk.done.values().for_each(|some| done.add(some));
        let mut replica = Replica::new(actor, done);
        let mut memory = disk.clone();
        memory.queue.retain(|position, (dot, _)| replica.insert(*position, *dot));
        let next = memory.queue.keys().last().map_or(0, |last| last + 1);
        let view = View { own: NodeId(at as u64), nodes: Vec::new(), copies: 2 };
        Self { is_up: true, term: 0, replica, view, claim, memory, disk, next, parked_from: None }
    }

    pub(super) fn holders(&self) -> Vec<NodeId> {
        self.view.holders("session", NodeId(self.claim.1 as u64))
    }

    pub(super) fn place(&mut self) {
        self.replica.place(&self.view, "session", NodeId(self.claim.1 as u64));
    }

    pub(super) fn hold(&mut self, now_ms: u64, message: (Dot, Content), supply: Supply, may_park: bool) {
        let position = match self.replica.admit(now_ms, message.0, supply) {
            Admission::Known => return,
            Admission::Park(place) if may_park => *self.parked_from.get_or_insert(self.next + PARKING_DISTANCE) + place,
            _ => {
                self.next += 1;
                self.next - 1
            }
        };
        assert!(self.replica.insert(position, message.0));
        self.memory.queue.insert(position, message);
    }

    /// Does the work that follows each poll.
    pub(super) fn tidy(&mut self) {
        self.memory.done.extend(self.replica.take_unstored());
        if let Some((places, first)) = self.replica.take_released().zip(self.parked_from) {
            self.next = first + places.start;
        }
        if !self.replica.is_catching_up() {
            self.next = self.parked_from.take().map_or(self.next, |first| first + 2 * DEFERRAL_DISTANCE);
        }
    }

    /// Delivers the next message, which the client acknowledges.
    pub(super) fn deliver(&mut self) -> Option<Content> {
        let first = self.memory.queue.first_entry().filter(|first| *first.key() < self.next)?;
        self.replica.finish(*first.key());
        Some(first.remove().1)
    }

    pub(super) fn sync(&mut self) {
        self.disk = self.memory.clone();
    }
}
