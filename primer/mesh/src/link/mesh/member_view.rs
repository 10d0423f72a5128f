//! The host's access to the cluster's membership.

use super::{
    Mesh,
    peer::{ConnectionId, PeerInfo, PeerLiveness},
    value::{LIVE_ROUTE, MEMBER, MeshValue, ROUTE, key_of},
};
use crate::{
    id::NodeId,
    limits::{LOST_MS, SEED_WAIT_MS},
    table::RowValue,
};

/// Reads the state of the other nodes. Returned by [`Mesh::members`].
#[derive(Debug)]
pub struct MembersView<'m, V, C> {
    pub(super) mesh: &'m Mesh<V, C>,
}

impl<V, C> Clone for MembersView<'_, V, C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V, C> Copy for MembersView<'_, V, C> {}

impl<'m, V: RowValue + PartialEq, C: Clone> MembersView<'m, V, C> {
    /// Returns a node's addresses and other metadata.
    #[must_use]
    pub fn member(self, node: NodeId) -> Option<&'m V> {
        match self.mesh.table.feed.get(&key_of(MEMBER, node, "")) {
            Some(MeshValue::Member(value)) => Some(value),
            _ => self.mesh.remembered.get(&node),
        }
    }

    /// Returns the other nodes and their presence.
    pub fn peers(self) -> impl Iterator<Item = (NodeId, PeerLiveness)> {
        self.mesh.links.peers.iter().map(|(node, peer)| (*node, peer.liveness))
    }

    /// Returns information about all other nodes, except those that are leaving.
    #[must_use]
    pub fn infos(self, now_ms: u64) -> Vec<PeerInfo> {
        let members = self.mesh.links.peers.iter().filter(|(_, peer)| !peer.term_state.has_left);
        members.map(|(node, peer)| peer.info(now_ms, *node, self.mesh.wall_clocks.own())).collect()
    }

    /// Returns the nodes that are responding now but have recently gone silent twice. Publishers wait only briefly for
    /// them.
    pub fn unsteady(self) -> impl Iterator<Item = NodeId> {
        self.mesh
            .links
            .peers
            .iter()
            .filter(|(_, peer)| peer.term_state.flapping.is_flapping && peer.liveness == PeerLiveness::Steady)
            .map(|(node, _)| *node)
    }

    /// Returns true if a node is not considered steady even though it was heard from within [`LOST_MS`].
    #[must_use]
    pub fn is_unstable(self, now_ms: u64, node: NodeId) -> bool {
        !self.mesh.links.is_steady(node)
            && self.mesh.links.peers.get(&node).is_some_and(|peer| now_ms < peer.heard_ms + LOST_MS)
    }

    /// Returns true if publishers wait for this connection's remote node.
    #[must_use]
    pub fn is_awaited(self, connection: ConnectionId) -> bool {
        let origin = self.mesh.connections.get(connection).and_then(|connection| connection.origin);
        let peer = origin.and_then(|origin| self.mesh.links.peers.get(&origin.node));
        peer.is_some_and(|peer| peer.liveness == PeerLiveness::Steady && !peer.term_state.flapping.is_flapping)
    }

    /// Returns true if all members have been responding without interruption for
    /// [`FULLY_SYNCED_MS`](crate::limits::FULLY_SYNCED_MS), and therefore have all older rows.
    #[must_use]
    pub fn is_fully_synced(self, now_ms: u64) -> bool {
        self.mesh.links.is_fully_synced(now_ms)
    }

    /// Returns true once a node has responded at every configured address, and every other node has sent all its rows.
    #[must_use]
    pub fn has_met_all(self) -> bool {
        self.mesh.seeds.iter().all(Option::is_some) && self.mesh.has_all_peer_rows()
    }

    /// Returns true if this node is one of its own seeds, has waited [`SEED_WAIT_MS`] for the others, and has the rows
    /// of every node that it has heard of.
    #[must_use]
    pub fn has_waited_for_seeds(self, now_ms: u64) -> bool {
        let is_seed = self.mesh.seeds.contains(&Some(self.mesh.origin.node));
        is_seed && now_ms >= self.mesh.started_ms + SEED_WAIT_MS && self.mesh.has_all_peer_rows()
    }
}

/// Adds, updates and removes members. Returned by [`Mesh::members_mut`].
#[derive(Debug)]
pub struct MembersViewMut<'m, V, C> {
    pub(super) mesh: &'m mut Mesh<V, C>,
}

impl<V: RowValue + PartialEq, C: Clone> MembersViewMut<'_, V, C> {
    /// Replaces this node's addresses and other metadata on all nodes.
    pub fn set_member(&mut self, now_ms: u64, member: V) {
        self.mesh.member = member.clone();
        self.mesh.has_member_change = true;
        self.mesh.table.write_row(
            &mut self.mesh.links,
            now_ms,
            &key_of(MEMBER, self.mesh.origin.node, ""),
            MeshValue::Member(member),
        );
        self.mesh.update_trees(self.mesh.origin.node);
    }

    /// Returns true if a member has joined or left since the last call, or its presence, term or row has changed.
    pub const fn poll_member_change(&mut self) -> bool {
        std::mem::replace(&mut self.mesh.has_member_change, false)
    }

    /// Adds a member that the host knows from its store, unless it already has a member row. It is considered lost
    /// until it responds.
    pub fn remember(&mut self, now_ms: u64, node: NodeId, member: V) {
        if self.mesh.table.feed.row(&key_of(MEMBER, node, "")).is_none() {
            self.mesh.remembered.insert(node, member);
            self.mesh.add_peer(now_ms, node);
        }
    }

    /// Removes a lost member that is known only from the host's store.
    pub fn drop_remembered(&mut self, node: NodeId) {
        let is_lost = self.mesh.links.peers.get(&node).is_some_and(|peer| peer.liveness == PeerLiveness::Lost);
        if is_lost && self.mesh.remembered.contains_key(&node) {
            self.mesh.remove_peer(node);
        }
    }

    /// Deletes everything that the cluster knows about a lost node: its address, its subscribers and the messages for
    /// them. The node becomes a member again as soon as it connects.
    pub fn forget(&mut self, now_ms: u64, node: NodeId) {
        self.mesh.has_member_change = true;
        for kind in [ROUTE, LIVE_ROUTE, MEMBER] {
            let prefix = key_of(kind, node, "");
            let keys: Vec<_> = self.mesh.table.feed.with_prefix(&prefix).map(|row| row.key.clone()).collect();
            for key in keys {
                self.mesh.table.delete_row(&mut self.mesh.links, now_ms, &key);
                if let Some(route) = key.get(prefix.len()..).and_then(|route| std::str::from_utf8(route).ok()) {
                    self.mesh.router.remove_route(kind, node, route);
                }
            }
        }
        self.mesh.remove_peer(node);
    }
}
