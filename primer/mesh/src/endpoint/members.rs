//! Members of the cluster: their data, their addresses, and the nodes that a new disk has replaced.

use super::{
    Endpoint, Peer, Severity,
    content::{Common, Member},
    remarks,
};
use crate::{
    id::NodeId,
    limits::{ADDRESSES_MAX, LOST_MS, UNSTEADY_PATIENCE_MS},
    membership::Observation,
    mesh::Presence,
};

impl<W: Clone> Endpoint<W> {
    /// Sends the heartbeats, and notices silent nodes. Returns the time of the next tick.
    pub fn handle_tick(&mut self, now_ms: u64) -> u64 {
        self.mesh.handle_tick(now_ms);
        // The driver ends the long waits for unsteady nodes after each tick.
        let tick_ms = self.mesh.unsteady().next().map_or(u64::MAX, |_| now_ms + UNSTEADY_PATIENCE_MS);
        self.mesh.next_deadline_ms().min(tick_ms)
    }

    /// Changes the data of the local node at all nodes.
    pub fn change_member(&mut self, now_ms: u64, change: impl FnOnce(&mut Member)) {
        if let Some(mut member) = self.member(self.mesh.node()).cloned() {
            change(&mut member);
            self.mesh.set_member(now_ms, Common::Member(Box::new(member)));
        }
    }

    /// Adds an address at which another node has reached this one, unless the addresses are configured.
    pub fn learn_address(&mut self, now_ms: u64, address: &str) {
        let has_room = |own: &Member| own.addresses.len() < ADDRESSES_MAX;
        let is_new = |own: &Member| own.addresses.iter().all(|known| known != address);
        if self.learns_addresses && self.member(self.mesh.node()).is_some_and(|own| has_room(own) && is_new(own)) {
            self.change_member(now_ms, |own| own.addresses.push(address.to_owned()));
        }
    }

    /// Forgets and returns the lost nodes whose name and address this node has now: the same machine has started with
    /// an empty disk.
    pub fn forget_predecessors(&mut self, now_ms: u64) -> Vec<NodeId> {
        if now_ms < self.started_ms + 2 * LOST_MS {
            return Vec::new(); // other nodes may not have answered yet
        }
        let Some(own) = self.member(self.mesh.node()) else { return Vec::new() };
        let is_same_machine = |other: &Member| {
            other.name == own.name && other.addresses.iter().any(|address| own.addresses.contains(address))
        };
        let lost = self.mesh.peers().filter(|(_, presence)| *presence == Presence::Lost).map(|(node, _)| node);
        let predecessors: Vec<NodeId> = lost.filter(|node| self.member(*node).is_some_and(is_same_machine)).collect();
        for &node in &predecessors {
            let lost = self.name_of(node);
            let text = format!("Removed the lost {lost} from the cluster: this node has the same name and address");
            self.remarks.add(Severity::Info, text);
            self.mesh.forget(now_ms, node);
        }
        predecessors
    }

    /// Remarks on the links that have become slow or fast, and on the wall clocks that have begun or ceased to disagree
    /// with the local one.
    pub fn check_links(&mut self, now_ms: u64) {
        self.remarks.check_links(now_ms, &self.mesh);
    }

    /// Remarks on a trouble that recurs with each connection, the first time only.
    pub fn warn_once(&mut self, text: String) {
        self.remarks.warn_once(text);
    }

    /// Returns all nodes of the cluster, this one first.
    #[must_use]
    pub fn peers(&self, now_ms: u64) -> Vec<Peer> {
        let peer = |id, term, link| {
            let member = self.member(id).cloned().unwrap_or_default();
            Peer { id, term, member, link, copy_at: self.remarks.copy_at(id) }
        };
        let own = self.mesh.feed().origin();
        let others = self.mesh.infos(now_ms).into_iter().map(|link| peer(link.node, link.term, Some(link)));
        std::iter::once(peer(own.node, own.term, None)).chain(others).collect()
    }

    /// Returns the input for the [`Membership`](crate::membership::Membership).
    #[must_use]
    pub fn observation(&self, now_ms: u64) -> Observation {
        let peers = self.peers(now_ms);
        Observation {
            cluster_ms: self.mesh.feed().stamp(now_ms).unix_ms,
            members: peers.into_iter().map(Peer::into_observed).collect(),
            has_backlog: self.mesh.has_backlog(),
        }
    }

    /// Returns the name of a node for people.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        remarks::name_of(&self.mesh, node)
    }

    pub(super) fn member(&self, node: NodeId) -> Option<&Member> {
        self.mesh.member(node)?.as_member()
    }
}
