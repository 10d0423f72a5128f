//! Choice of the nodes that hold a session, a queue or a log (docs/design/cluster.md#placement).
//!
//! The choice depends only on the name and on the nodes, so data returns to the same places after each change. New
//! messages follow a change at once. A large backlog waits for a node that is [briefly away](View::backlog_holders).

use std::collections::BTreeSet;

use crate::id::NodeId;

/// Reachable node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Candidate {
    /// The node.
    pub node: NodeId,
    /// Term of the node, which rises with each start.
    pub term: u64,
    /// Time since which the node has answered without a break. A break may have cost a message, and so makes a new view.
    pub steady_since_ms: u64,
    /// Site of the node.
    pub zone: String,
    /// True if the node is about to stop, and takes no new copies.
    pub is_draining: bool,
    /// True if the node drains only because its process stops, and is expected back with its disk.
    pub is_restarting: bool,
    /// True if the disk of the node is nearly full, or has failed. Other nodes are preferred.
    pub is_full: bool,
    /// True if the disk of the node takes no writes. Another holder then decides about new messages.
    pub is_unwritable: bool,
    /// True if the node has fallen silent twice of late.
    pub is_unsteady: bool,
    /// True for a program without a broker, which takes no part in sessions. It may end at any time, so brokers are
    /// preferred for queues.
    pub is_program: bool,
}

/// Nodes that one node reaches at the moment. Views of two nodes may differ without harm.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct View {
    /// Node that has the view.
    pub own: NodeId,
    /// Reachable nodes, `own` included.
    pub nodes: Vec<Candidate>,
    /// Nodes that have been silent for less than [`GRACE_PERIOD_MS`](crate::limits::GRACE_PERIOD_MS).
    pub absent: Vec<Candidate>,
    /// Silent nodes whose older messages are still waited for.
    pub awaited: Vec<NodeId>,
    /// Number of copies that each message should have, at least 1. A queue can ask for more.
    pub copies: usize,
}

impl View {
    /// Returns a node if the node answers.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&Candidate> {
        self.nodes.iter().find(|one| one.node == node)
    }

    /// Returns the reachable nodes, without `own`.
    pub fn others(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|one| one.node).filter(|node| *node != self.own)
    }

    /// Returns true if enough nodes stay for all copies.
    #[must_use]
    pub fn has_enough_nodes(&self) -> bool {
        self.nodes.iter().filter(|one| !one.is_draining).count() >= self.copies
    }

    /// Returns the other nodes that are not draining.
    pub fn staying(&self) -> impl Iterator<Item = &Candidate> {
        self.nodes.iter().filter(|one| one.node != self.own && !one.is_draining)
    }

    /// Returns the nodes for the messages of a session, at least one: the leader if reachable, then followers. Each
    /// follower is in a new zone if possible. A draining leader does not count as a copy.
    ///
    /// Nodes with equal views choose the same holders without talking, and a change of the view moves few copies
    /// (rendezvous hashing). With different views, a message can miss a holder. The message carries a checksum of the
    /// sender's choice, and a receiver with another choice offers its messages to its own holders.
    #[must_use]
    pub fn holders(&self, name: &str, leader: NodeId) -> Vec<NodeId> {
        let chosen = self.choose(name, self.get(leader), self.copies);
        if chosen.is_empty() { vec![self.own] } else { chosen }
    }

    /// Returns `first`, and the best further nodes for a name, until `copies` of them are not draining.
    pub(crate) fn choose(&self, name: &str, first: Option<&Candidate>, copies: usize) -> Vec<NodeId> {
        let mut chosen: Vec<&Candidate> = first.into_iter().collect();
        while chosen.iter().filter(|one| !one.is_draining).count() < copies {
            let free = self.nodes.iter().filter(|one| !one.is_draining && !chosen.contains(one));
            let is_new = |zone: &str| chosen.iter().all(|one| one.is_draining || one.zone != zone);
            let rank = |one: &&Candidate| (!one.is_full, !one.is_program, is_new(&one.zone), weight(name, one.node));
            let Some(next) = free.max_by_key(rank) else { break };
            chosen.push(next);
        }
        chosen.into_iter().map(|one| one.node).collect()
    }

    /// Returns the nodes to which a large backlog may be copied: those that would be chosen if the absent and the
    /// restarting nodes were back. If none of them is here to keep the backlog, the present choice counts.
    pub(crate) fn backlog_holders(&self, name: &str, leader: Option<NodeId>, copies: usize) -> Vec<NodeId> {
        let choice_in = |view: &Self| view.choose(name, leader.and_then(|leader| view.get(leader)), copies);
        let expects_return = !self.absent.is_empty() || self.nodes.iter().any(|one| one.is_restarting);
        // A drain waits for the copies, so they cannot wait for anything else.
        let is_drain_waiting = self.nodes.iter().any(|one| one.is_draining && !one.is_restarting);
        if !expects_return || is_drain_waiting {
            return choice_in(self);
        }
        let returned =
            |one: &Candidate| Candidate { is_draining: one.is_draining && !one.is_restarting, ..one.clone() };
        let nodes = self.nodes.iter().chain(&self.absent).map(returned).collect();
        let usual = choice_in(&Self { nodes, ..Self::default() });
        let stays = |node: &NodeId| self.get(*node).is_some_and(|one| !one.is_draining && !one.is_unwritable);
        if usual.iter().any(stays) { usual } else { choice_in(self) }
    }

    /// Returns true if a zone is passed over because all its nodes are full, so that two copies share another zone.
    #[must_use]
    pub fn passes_over_zone(&self) -> bool {
        let staying = || self.nodes.iter().filter(|one| !one.is_draining);
        let zones: BTreeSet<&str> = staying().map(|one| &*one.zone).collect();
        let chosen = self.choose("", None, self.copies);
        let used: BTreeSet<&str> = staying().filter(|one| chosen.contains(&one.node)).map(|one| &*one.zone).collect();
        used.len() < zones.len().min(self.copies)
    }

    /// Returns the holder that accepts or refuses a new message: the first one that can store the message.
    ///
    /// One holder applies the overflow policy for all, because holders with queues of different lengths would each drop
    /// other messages. If views differ, two holders may decide for a moment, and each drops only what the policy allows
    /// for its own queue. If no holder can store, the first one is asked all the same.
    #[must_use]
    pub fn first_holder(&self, holders: &[NodeId]) -> Option<NodeId> {
        let can_store = |node: &&NodeId| self.get(**node).is_some_and(|one| !one.is_unwritable);
        holders.iter().find(can_store).or(holders.first()).copied()
    }

    /// Returns a checksum of some nodes, their order and their terms.
    pub(crate) fn checksum(&self, nodes: &[NodeId]) -> u32 {
        let all = nodes.iter().filter_map(|node| self.get(*node)).flat_map(|one| [one.node.0, one.term]);
        (all.fold(1, |sum, number| mix(mix(sum) ^ number)) >> 32) as u32
    }

    /// Returns the node that takes over a session from a lost or draining leader.
    ///
    /// The choice depends only on the name and the view, so nodes with equal views agree without a vote. The weights
    /// spread the sessions and queues of a lost node over all others. The result is no lock: each side of a partition
    /// has its own successor, and the caller must tolerate that. Returns `None` if all nodes are draining.
    #[must_use]
    pub fn successor(&self, name: &str) -> Option<NodeId> {
        let staying = self.nodes.iter().filter(|one| !one.is_draining);
        staying.max_by_key(|one| (!one.is_full, weight(name, one.node))).map(|one| one.node)
    }

    /// Returns the silent nodes that may be the [successor](Self::successor) rather than `own` if they answered.
    pub fn silent_successors(&self, name: &str) -> impl Iterator<Item = NodeId> {
        let is_full = self.get(self.own).is_some_and(|own| own.is_full);
        self.awaited.iter().copied().filter(move |node| is_full || weight(name, *node) > weight(name, self.own))
    }
}

/// Returns the weight for rendezvous hashing (Thaler and Ravishankar, 1998). All versions must compute the same value:
/// FNV-1a with the node as its basis, and one round of splitmix64.
fn weight(name: &str, node: NodeId) -> u64 {
    mix(name.bytes().fold(node.0, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3)))
}

const fn mix(hash: u64) -> u64 {
    (hash ^ (hash >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(zones: &[&str]) -> View {
        let candidate = |(zone, node): (&&str, u64)| Candidate {
            node: NodeId(node),
            zone: (*zone).to_owned(),
            ..Candidate::default()
        };
        View { own: NodeId(1), nodes: zones.iter().zip(1..).map(candidate).collect(), copies: 2, ..View::default() }
    }

    fn times_follower(view: &View, node: u64) -> usize {
        (0..900).filter(|n| view.holders(&format!("sensor-{n}"), NodeId(1)) == [NodeId(1), NodeId(node)]).count()
    }

    #[test]
    fn followers_are_spread_evenly() {
        (2..=4).for_each(|node| assert!((240..360).contains(&times_follower(&view(&[""; 4]), node))));
    }

    #[test]
    fn a_follower_in_another_zone_comes_first() {
        assert_eq!(times_follower(&view(&["hall", "hall", "yard", "hall"]), 3), 900);
    }

    #[test]
    fn a_backlog_waits_for_an_absent_node_unless_another_one_drains() {
        let mut view = view(&[""; 4]);
        let usual = view.choose("jobs", None, 2);
        view.absent = view.nodes.extract_if(.., |one| one.node == usual[0]).collect();
        assert_eq!(view.backlog_holders("jobs", None, 2), usual);
        let bystander = view.nodes.iter_mut().rfind(|one| !usual.contains(&one.node)).unwrap();
        bystander.is_draining = true;
        assert_eq!(view.backlog_holders("jobs", None, 2), view.choose("jobs", None, 2));
    }

    #[test]
    fn a_zone_without_room_is_reported() {
        let mut view = view(&["hall", "hall", "yard"]);
        assert!(!view.passes_over_zone());
        view.nodes[2].is_full = true;
        assert!(view.passes_over_zone());
    }

    #[test]
    fn a_draining_leader_gets_messages_and_is_no_copy() {
        let mut view = view(&[""; 4]);
        view.nodes[0].is_draining = true;
        assert_eq!(view.holders("a", NodeId(1)).len(), 3);
        view.nodes.truncate(1);
        assert_eq!((view.holders("a", NodeId(7)), view.successor("a")), (vec![NodeId(1)], None));
    }
}
