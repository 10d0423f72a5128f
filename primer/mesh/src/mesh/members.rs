//! Members of the cluster: what a node knows about the others, and how it forgets one.

use super::{
    Connection, ConnectionId, Event, Former, LIVE_ROUTE, MEMBER, Mesh, Output, Path, Peer, Presence, ROUTE, key_of,
};
use crate::{feed::RowValue, id::NodeId, mesh::peer::Incarnation, wall_clock::Skew};

/// Another node, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// The node.
    pub node: NodeId,
    /// Length of the node's silence.
    pub presence: Presence,
    /// See [`Mesh::unsteady`].
    pub is_unsteady: bool,
    /// True if the node answers heartbeats, while messages to or from it wait for seconds.
    pub is_slow: bool,
    /// True if the node answers, and its subscriptions and other rows have not all arrived yet.
    pub is_syncing: bool,
    /// Node between the two if they do not reach each other directly.
    pub through: Option<NodeId>,
    /// Nodes that the node knows and does not reach directly.
    pub misses: Vec<NodeId>,
    /// Time for which the node has been steady, in milliseconds; 0 if it is not.
    pub steady_ms: u64,
    /// Time at which the node has become steady; 0 if it is not.
    pub steady_since_ms: u64,
    /// Term of the node.
    pub term: u64,
    /// Time since the last frame from the node, in milliseconds.
    pub heard_ms_ago: u64,
    /// Time since the node has last heard this one, in milliseconds.
    pub answered_ms_ago: u64,
    /// Bytes of the messages that the node has not answered.
    pub waiting_bytes: usize,
    /// Side on which the wall clock of the node is far from the local one; `None` also for a lost node.
    pub skew: Option<Skew>,
}

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Returns true if a member has come or gone since the last call, or has another presence, term or row.
    pub const fn take_member_change(&mut self) -> bool {
        std::mem::replace(&mut self.has_member_change, false)
    }

    /// Returns true if any other node has sent all its rows.
    #[must_use]
    pub fn has_rows_of_a_peer(&self) -> bool {
        self.peers.values().any(|peer| peer.incarnation.has_told)
    }

    /// Returns all other nodes, without those that are leaving.
    #[must_use]
    pub fn infos(&self, now_ms: u64) -> Vec<PeerInfo> {
        let info = |(node, peer): (&NodeId, &Peer<C>)| PeerInfo {
            node: *node,
            presence: peer.presence,
            is_unsteady: peer.incarnation.is_unsteady,
            is_slow: peer.incarnation.is_slow || peer.incarnation.is_slow_there && peer.presence == Presence::Steady,
            is_syncing: peer.presence == Presence::Steady
                && (!peer.incarnation.has_told || peer.incarnation.is_resuming),
            through: match peer.sending {
                Some(Path::Relay(through)) => Some(through),
                _ => None,
            },
            misses: peer.incarnation.misses.iter().copied().collect(),
            steady_ms: peer.steady_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms)),
            steady_since_ms: peer.steady_since_ms.unwrap_or(0),
            term: peer.incarnation.term,
            heard_ms_ago: now_ms.saturating_sub(peer.heard_ms),
            answered_ms_ago: now_ms.saturating_sub(peer.answered_ms),
            waiting_bytes: peer.outgoing.bytes(),
            skew: peer
                .incarnation
                .wall_clock
                .filter(|_| peer.presence != Presence::Lost)
                .and_then(|clock| clock.skew(self.wall_clock)),
        };
        self.peers.iter().filter(|(_, peer)| !peer.incarnation.has_left).map(info).collect()
    }

    /// Returns the nodes that answer now, but have fallen silent twice of late. Publishers wait only briefly for them.
    pub fn unsteady(&self) -> impl Iterator<Item = NodeId> {
        self.peers
            .iter()
            .filter(|(_, peer)| peer.incarnation.is_unsteady && peer.presence == Presence::Steady)
            .map(|(node, _)| *node)
    }

    /// Returns true if publishers wait for the node at the other end of a connection.
    #[must_use]
    pub fn is_awaited(&self, connection: ConnectionId) -> bool {
        let origin = self.connections.get(&connection).and_then(|connection| connection.origin);
        let peer = origin.and_then(|origin| self.peers.get(&origin.node));
        peer.is_some_and(|peer| peer.presence == Presence::Steady && !peer.incarnation.is_unsteady)
    }

    /// Adds a member that the host knows from its store, unless the rows say more about it. The member is lost until
    /// it answers.
    pub fn remember(&mut self, now_ms: u64, node: NodeId, member: V) {
        if self.feed.row(&key_of(MEMBER, node, "")).is_none() {
            self.remembered.insert(node, member);
            self.add_peer(now_ms, node);
        }
    }

    /// Removes a lost member that only the host's store has named.
    pub fn drop_remembered(&mut self, node: NodeId) {
        let is_lost = self.peers.get(&node).is_some_and(|peer| peer.presence == Presence::Lost);
        if is_lost && self.remembered.contains_key(&node) {
            self.remove_peer(node);
        }
    }

    /// Deletes all that the cluster knows about a lost node: its address, its subscribers, and the messages for them.
    /// The node is a member again as soon as it connects.
    pub fn forget(&mut self, now_ms: u64, node: NodeId) {
        self.has_member_change = true;
        for table in [ROUTE, LIVE_ROUTE, MEMBER] {
            let prefix = key_of(table, node, "");
            let keys: Vec<_> = self.feed.with_prefix(&prefix).map(|row| row.key.clone()).collect();
            for key in keys {
                self.delete_row(now_ms, &key);
                if let Some(route) = key.get(prefix.len()..).and_then(|route| std::str::from_utf8(route).ok()) {
                    self.routes_of(table).1.remove(node, route);
                }
            }
        }
        self.remove_peer(node);
    }

    /// Handles the deletion of a member by another node.
    pub(super) fn on_member_gone(&mut self, node: NodeId) {
        match self.peers.get_mut(&node) {
            Some(peer) if peer.presence == Presence::Steady => peer.incarnation.has_left = true,
            _ => self.remove_peer(node),
        }
    }

    pub(super) fn remove_peer(&mut self, node: NodeId) {
        self.redirect_all(node);
        self.remembered.remove(&node);
        let Some(peer) = self.peers.remove(&node) else {
            return;
        };
        self.has_member_change = true;
        self.update_trees(node);
        let Incarnation { term, incoming, .. } = peer.incarnation;
        self.former.insert(node, Former { last: peer.outgoing.last(), term, incoming });
        self.close_all_of(node);
        self.tell(Event::Left(node));
        // All other messages are of the node itself, or have a copy here.
        let dropped = peer
            .outgoing
            .unanswered()
            .filter(|one| one.audience.has_subscribers || !one.audience.groups.is_empty())
            .count();
        if dropped > 0 {
            self.tell(Event::Dropped(dropped as u64));
        }
        self.tell_known();
    }

    /// Closes all connections to a node.
    pub(super) fn close_all_of(&mut self, node: NodeId) {
        self.close_all(|one| one.origin.is_some_and(|origin| origin.node == node));
    }

    pub(super) fn close_all(&mut self, is_old: impl Fn(&Connection<V, C>) -> bool) {
        let closed = self.connections.extract_if(.., |_, one| is_old(one)).map(|(id, _)| Output::Close(id));
        self.outputs.extend(closed);
    }
}
