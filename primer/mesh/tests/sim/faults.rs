//! Node and network faults, and mutants: injected bugs that the checks must catch.

use std::collections::{BTreeMap, BTreeSet};

use primer_mesh::link::{frame::Frame, mesh::PeerLiveness};

use crate::{
    clients::Subscription,
    network::Wire,
    world::{Node, World, id_of},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Faults {
    None,
    /// One-way cuts, partitions, dropped connections, paused nodes, and lost nodes that are removed from the cluster.
    Network,
    /// The same, plus nodes that lose their in-memory state.
    Crashes,
}

/// An injected bug that violates one rule of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A client receives its SUBACK before the other nodes know about the subscription.
    SubackAtOnce,
    /// A message is accepted even though an earlier one is missing.
    GapsAccepted,
    /// Unanswered messages are not resent.
    NothingRepeated,
    /// Nodes never repeat which rows they know.
    KnowsOnce,
    /// Nodes do not compare their rows.
    NoExchange,
    /// A node that has lost its in-memory state reuses its old term.
    OldTerm,
    /// A resent message is answered before the host has answered the original.
    RepetitionAnsweredAtOnce,
}

impl Mutant {
    pub(crate) const ALL: [Self; 7] = [
        Self::SubackAtOnce,
        Self::GapsAccepted,
        Self::NothingRepeated,
        Self::KnowsOnce,
        Self::NoExchange,
        Self::OldTerm,
        Self::RepetitionAnsweredAtOnce,
    ];

    /// Modifies a frame, or drops it by returning false. `highest` holds the highest numbers sent so far.
    pub(crate) fn filter_frame(
        self,
        highest: &mut BTreeMap<(usize, usize, u8), u64>,
        (from, to): (usize, usize),
        frame: &mut Wire,
    ) -> bool {
        if let Frame::Relay { frame, .. } = frame {
            return self.filter_frame(highest, (from, to), frame);
        }
        let mut is_new = |kind, number: u64| {
            let highest = highest.entry((from, to, kind)).or_insert(0);
            std::mem::replace(highest, number.max(*highest)) < number
        };
        match (self, frame) {
            (Self::GapsAccepted, Frame::Forward(forward)) => forward.after = 0,
            (Self::NothingRepeated, Frame::Forward(forward)) => return is_new(0, forward.number),
            (Self::KnowsOnce, Frame::Knows(number)) => return is_new(1, *number),
            (Self::NoExchange, Frame::Difference(_) | Frame::Compare(_)) => return false,
            _ => {}
        }
        true
    }
}

impl World {
    pub(crate) fn fault(&mut self, cut_until_ms: &mut u64) {
        if *cut_until_ms != 0 && self.now_ms >= *cut_until_ms {
            *cut_until_ms = 0;
            self.network.heal(self.now_ms, &mut self.random);
            self.note(format_args!("healed"));
        }
        if !self.random.one_in(100) {
            return;
        }
        let count = self.nodes.len();
        let node = self.random.index(count);
        let other = (node + 1 + self.random.index(count - 1)) % count;
        match self.random.below(8) {
            0 | 1 => self.network.cut(node, other),
            2 => {
                self.network.cut(node, other);
                self.network.cut(other, node);
            }
            3 => (0..count).filter(|other| *other != node).for_each(|other| {
                self.network.cut(node, other);
                self.network.cut(other, node);
            }),
            4 if self.plan.faults == Faults::Crashes => return self.crash(node),
            5 => {
                let until_ms = self.now_ms + self.random.below(6_000);
                self.nodes[node].asleep_until_ms = until_ms;
                return self.note(format_args!("{node} sleeps until {until_ms}"));
            }
            6 => return self.forget(node),
            _ => {
                let all = self.network.of(node);
                if !all.is_empty() {
                    let chosen = all[self.random.index(all.len())];
                    self.close(chosen);
                }
                return;
            }
        }
        *cut_until_ms = self.now_ms + self.random.below(5_000);
        self.note(format_args!("cut {node} {other} until {cut_until_ms}"));
    }

    /// Removes a node from the cluster via a peer that cannot hear it. The node does not know, and comes back.
    fn forget(&mut self, node: usize) {
        let is_absent = |by: &usize| {
            let mut peers = self.nodes[*by].mesh.members().peers();
            peers.any(|(other, presence)| other == id_of(node) && presence != PeerLiveness::Steady)
        };
        let Some(by) = (0..self.nodes.len()).filter(|by| self.is_awake(*by)).find(is_absent) else { return };
        self.note(format_args!("{by} forgets {node}"));
        let now_ms = self.now_of(by);
        self.nodes[by].mesh.members_mut().forget(now_ms, id_of(node));
        self.perform(by);
    }

    /// Stops expecting deliveries to a removed node's subscribers until the cluster has recovered, because the other
    /// nodes may or may not know about them.
    pub(crate) fn suspend_expectations(&mut self, node: usize) {
        self.ledger.forget(node);
        for subscription in self.nodes[node].subscriptions.values_mut() {
            *subscription = Subscription { number: u64::MAX, acked_with: Some(BTreeSet::new()) };
        }
    }

    /// Restarts a node in a new term without its in-memory state. The others may not notice.
    fn crash(&mut self, node: usize) {
        self.note(format_args!("crash of {node}"));
        if self.random.one_in(2) {
            self.network.kill(node);
        } else {
            self.network.of(node).into_iter().for_each(|id| self.close(id));
        }
        let before = self.nodes[node].mesh.rows().feed().origin().term;
        let term = if self.plan.mutant == Some(Mutant::OldTerm) { before } else { before + 1 };
        let Node { published, ahead_ms, zone, .. } = self.nodes[node];
        let seeds = std::mem::take(&mut self.nodes[node].seeds);
        self.nodes[node] = Node::new(self.now_ms, node, term, seeds, ahead_ms, zone);
        self.nodes[node].published = published;
        let acked = self.nodes.iter_mut().flat_map(|node| node.subscriptions.values_mut());
        acked.filter_map(|subscription| subscription.acked_with.as_mut()).for_each(|with| {
            with.remove(&node);
        });
        self.ledger.crash(node);
    }
}
