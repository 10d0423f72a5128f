//! Chooses the nodes that hold a session, queue or log (docs/design/cluster.md#placement).
//!
//! The choice depends only on the name and the set of nodes, so data returns to the same nodes after each change. New
//! messages follow a change immediately, but a large backlog waits for a node that is [briefly
//! absent](ClusterView::backlog_holders).

use std::collections::BTreeSet;

use crate::id::NodeId;

/// A reachable node that could hold copies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Candidate {
    /// The node's ID.
    pub node: NodeId,
    /// The node's term, which increases with each start.
    pub term: u64,
    /// Since when the node has been responding without interruption. An interruption may have lost a message, so it
    /// produces a new view.
    pub steady_since_ms: u64,
    /// The site where the node is located.
    pub zone: String,
    /// True if the node is about to stop and accepts no new copies.
    pub is_draining: bool,
    /// True if the node is draining only because its process is stopping, and is expected to come back with its disk.
    pub is_restarting: bool,
    /// True if the node's disk is nearly full or has failed. Other nodes are preferred.
    pub is_full: bool,
    /// True if the node's disk is not writable. Another holder then decides whether to accept new messages.
    pub is_unwritable: bool,
    /// True if the node has recently stopped responding twice.
    pub is_unsteady: bool,
    /// True for an application without a broker, which does not take part in sessions. It may exit at any time, so
    /// brokers are preferred for queues.
    pub is_program: bool,
}

/// The nodes that one node can currently reach. It is harmless for two nodes' views to differ.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The node whose view this is.
    pub own: NodeId,
    /// Reachable nodes, including `own`.
    pub nodes: Vec<Candidate>,
    /// Nodes that have been unresponsive for less than [`GRACE_PERIOD_MS`](crate::limits::GRACE_PERIOD_MS).
    pub absent: Vec<Candidate>,
    /// Unresponsive nodes whose older messages are still being waited for.
    pub awaited: Vec<NodeId>,
    /// Number of copies that each message should have; at least 1. A queue can request more.
    pub copies: usize,
}

impl ClusterView {
    /// Returns the given node if it is reachable.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&Candidate> {
        self.nodes.iter().find(|candidate| candidate.node == node)
    }

    /// Returns the reachable nodes, excluding `own`.
    pub fn others(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|candidate| candidate.node).filter(|node| *node != self.own)
    }

    /// Returns true if there are enough non-draining nodes for all copies.
    #[must_use]
    pub fn has_enough_nodes(&self) -> bool {
        self.nodes.iter().filter(|candidate| !candidate.is_draining).count() >= self.copies
    }

    /// Returns the other nodes that are not draining.
    pub fn staying(&self) -> impl Iterator<Item = &Candidate> {
        self.nodes.iter().filter(|candidate| candidate.node != self.own && !candidate.is_draining)
    }

    /// Returns the nodes that hold a session's messages (at least one): the leader if it is reachable, then the
    /// followers. Each follower is in a different zone if possible. A draining leader does not count as a copy.
    ///
    /// Nodes with the same view choose the same holders without communicating, and a view change moves few copies
    /// (rendezvous hashing). If views differ, a message can miss a holder. To detect this, the message carries a
    /// checksum of the sender's choice, and a receiver that chose differently offers its messages to its own holders.
    #[must_use]
    pub fn holders(&self, name: &str, leader: NodeId) -> Vec<NodeId> {
        let chosen = self.choose(name, self.get(leader), self.copies);
        if chosen.is_empty() { vec![self.own] } else { chosen }
    }

    /// Returns `first`, followed by the best nodes for `name` until `copies` of them are not draining.
    pub(crate) fn choose(&self, name: &str, first: Option<&Candidate>, copies: usize) -> Vec<NodeId> {
        let mut chosen: Vec<&Candidate> = first.into_iter().collect();
        while chosen.iter().filter(|candidate| !candidate.is_draining).count() < copies {
            let free = self.nodes.iter().filter(|candidate| !candidate.is_draining && !chosen.contains(candidate));
            let is_new = |zone: &str| chosen.iter().all(|candidate| candidate.is_draining || candidate.zone != zone);
            let rank = |candidate: &&Candidate| {
                (!candidate.is_full, !candidate.is_program, is_new(&candidate.zone), weight(name, candidate.node))
            };
            let Some(next) = free.max_by_key(rank) else { break };
            chosen.push(next);
        }
        chosen.into_iter().map(|candidate| candidate.node).collect()
    }

    /// Returns the nodes that a large backlog may be copied to: those that would be chosen if the absent and restarting
    /// nodes were back. If none of them is available to keep the backlog, falls back to the current choice.
    #[must_use]
    pub fn backlog_holders(&self, name: &str, leader: Option<NodeId>, copies: usize) -> Vec<NodeId> {
        let choice_in = |view: &Self| view.choose(name, leader.and_then(|leader| view.get(leader)), copies);
        let expects_return = !self.absent.is_empty() || self.nodes.iter().any(|candidate| candidate.is_restarting);
        // A drain is waiting for these copies, so they must not be delayed.
        let is_drain_waiting = self.nodes.iter().any(|candidate| candidate.is_draining && !candidate.is_restarting);
        if !expects_return || is_drain_waiting {
            return choice_in(self);
        }
        let returned = |candidate: &Candidate| Candidate {
            is_draining: candidate.is_draining && !candidate.is_restarting,
            ..candidate.clone()
        };
        let nodes = self.nodes.iter().chain(&self.absent).map(returned).collect();
        let usual = choice_in(&Self { nodes, ..Self::default() });
        let stays =
            |node: &NodeId| self.get(*node).is_some_and(|candidate| !candidate.is_draining && !candidate.is_unwritable);
        if usual.iter().any(stays) { usual } else { choice_in(self) }
    }

    /// Returns true if a zone is skipped because all its nodes are full, so that two copies end up in the same zone.
    #[must_use]
    pub fn skips_full_zone(&self) -> bool {
        let staying = || self.nodes.iter().filter(|candidate| !candidate.is_draining);
        let zones: BTreeSet<&str> = staying().map(|candidate| &*candidate.zone).collect();
        let chosen = self.choose("", None, self.copies);
        let used: BTreeSet<&str> =
            staying().filter(|candidate| chosen.contains(&candidate.node)).map(|candidate| &*candidate.zone).collect();
        used.len() < zones.len().min(self.copies)
    }

    /// Returns the holder that accepts or rejects a new message: the first one that can store it.
    ///
    /// One holder applies the overflow policy for all of them, because holders with different queue lengths would each
    /// drop different messages. If views differ, two holders may briefly both decide, and each drops only what the
    /// policy allows for its own queue. If no holder can store the message, the first one is asked anyway.
    #[must_use]
    pub fn first_holder(&self, holders: &[NodeId]) -> Option<NodeId> {
        let can_store = |node: &&NodeId| self.get(**node).is_some_and(|candidate| !candidate.is_unwritable);
        holders.iter().find(can_store).or(holders.first()).copied()
    }

    /// Returns a checksum over the given nodes, their order and their terms.
    #[must_use]
    pub fn checksum(&self, nodes: &[NodeId]) -> u32 {
        let all =
            nodes.iter().filter_map(|node| self.get(*node)).flat_map(|candidate| [candidate.node.0, candidate.term]);
        (all.fold(1, |sum, number| mix(mix(sum) ^ number)) >> 32) as u32
    }

    /// Returns the node that takes over a session from a lost or draining leader.
    ///
    /// The choice depends only on the name and the view, so nodes with the same view agree without voting. The weights
    /// spread a lost node's sessions and queues across all the others. This is not a lock: each side of a partition has
    /// its own successor, and the caller must tolerate that. Returns `None` if all nodes are draining.
    #[must_use]
    pub fn successor(&self, name: &str) -> Option<NodeId> {
        let staying = self.nodes.iter().filter(|candidate| !candidate.is_draining);
        staying
            .max_by_key(|candidate| (!candidate.is_full, weight(name, candidate.node)))
            .map(|candidate| candidate.node)
    }

    /// Returns the unresponsive nodes that might be the [successor](Self::successor) instead of `own` if they were
    /// responding.
    pub fn silent_successors(&self, name: &str) -> impl Iterator<Item = NodeId> {
        let is_full = self.get(self.own).is_some_and(|own| own.is_full);
        self.awaited.iter().copied().filter(move |node| is_full || weight(name, *node) > weight(name, self.own))
    }
}

/// Returns the rendezvous hashing weight (Thaler and Ravishankar, 1998). All versions must compute the same value:
/// FNV-1a with the node ID as its basis, followed by one round of splitmix64.
fn weight(name: &str, node: NodeId) -> u64 {
    mix(name.bytes().fold(node.0, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3)))
}

const fn mix(hash: u64) -> u64 {
    (hash ^ (hash >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(zones: &[&str]) -> ClusterView {
        let candidate = |(zone, node): (&&str, u64)| Candidate {
            node: NodeId(node),
            zone: (*zone).to_owned(),
            ..Candidate::default()
        };
        ClusterView {
            own: NodeId(1),
            nodes: zones.iter().zip(1..).map(candidate).collect(),
            copies: 2,
            ..ClusterView::default()
        }
    }

    fn times_follower(view: &ClusterView, node: u64) -> usize {
        (0..900).filter(|n| view.holders(&format!("sensor-{n}"), NodeId(1)) == [NodeId(1), NodeId(node)]).count()
    }

    #[test]
    fn followers_are_spread_evenly() {
        (2..=4).for_each(|node| assert!((240..360).contains(&times_follower(&view(&[""; 4]), node))));
    }

    #[test]
    fn follower_in_other_zone_is_preferred() {
        assert_eq!(times_follower(&view(&["hall", "hall", "yard", "hall"]), 3), 900);
    }

    #[test]
    fn backlog_waits_for_absent_node_unless_draining() {
        let mut view = view(&[""; 4]);
        let usual = view.choose("jobs", None, 2);
        view.absent = view.nodes.extract_if(.., |candidate| candidate.node == usual[0]).collect();
        assert_eq!(view.backlog_holders("jobs", None, 2), usual);
        let bystander = view.nodes.iter_mut().rfind(|candidate| !usual.contains(&candidate.node)).unwrap();
        bystander.is_draining = true;
        assert_eq!(view.backlog_holders("jobs", None, 2), view.choose("jobs", None, 2));
    }

    #[test]
    fn full_zone_is_reported_as_skipped() {
        let mut view = view(&["hall", "hall", "yard"]);
        assert!(!view.skips_full_zone());
        view.nodes[2].is_full = true;
        assert!(view.skips_full_zone());
    }

    #[test]
    fn draining_leader_holds_messages_but_is_not_counted() {
        let mut view = view(&[""; 4]);
        view.nodes[0].is_draining = true;
        assert_eq!(view.holders("a", NodeId(1)).len(), 3);
        view.nodes.truncate(1);
        assert_eq!((view.holders("a", NodeId(7)), view.successor("a")), (vec![NodeId(1)], None));
    }
}
