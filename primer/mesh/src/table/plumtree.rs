//! Broadcast trees for new rows: Plumtree (Leitão, Pereira and Rodrigues, Epidemic Broadcast Trees, 2007).
//!
//! Each writer has its own tree. A node *pushes* a new row to its eager peers in that tree, while other peers only
//! receive an *announcement* of the row's number. A node that is still missing an announced row after [`GRAFT_MS`]
//! *grafts* an edge to the announcer, and a node that receives a row twice *prunes* one of the two edges.
//!
//! The paper starts with a flood and prunes it down to a tree. Here, every node knows all members, so the trees start
//! in a shape that needs no pruning, as they do in `riak_core`. The writer pushes to one node in each other zone.
//! Within a zone, each node pushes to [`FANOUT`] others. Nodes with different views build different trees, which grafts
//! and prunes then repair (docs/design/cluster.md#gossip).
//!
//! The trees only speed up delivery. Comparing [feeds](crate::table) is what guarantees that rows arrive.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use crate::{
    id::{Mark, NodeId, Origin},
    limits::{FANOUT, GRAFT_MS},
};

/// An edge between the local node and a peer in one writer's tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Edge {
    /// Node whose rows travel along the edge.
    pub writer: NodeId,
    /// Node at the other end.
    pub peer: NodeId,
}

/// One node's part in the trees of all writers.
#[derive(Debug)]
pub struct Plumtree {
    own: NodeId,
    /// Zones of the members whose rows have arrived.
    zones: BTreeMap<NodeId, Arc<str>>,
    /// Those members that are reachable, by zone.
    reachable: BTreeMap<Arc<str>, BTreeSet<NodeId>>,
    /// The tree for each of those members.
    trees: BTreeMap<NodeId, Tree>,
}

/// The local node's part in one writer's tree.
#[derive(Debug, Default)]
struct Tree {
    /// Peers that have requested pushes.
    grafted: BTreeSet<NodeId>,
    /// Peers that have asked for pushes to stop.
    pruned: BTreeSet<NodeId>,
    /// The peer that the local node has requested pushes from.
    graft_parent: Option<NodeId>,
    /// A recent push, whose duplicate the node uses to evaluate its edges.
    probe: Option<Push>,
    missing: Option<MissingRows>,
}

/// A push that delivered new rows.
#[derive(Debug, Clone, Copy)]
struct Push {
    from: NodeId,
    last: Mark,
    at_ms: u64,
}

/// Rows that a peer has announced but the local node is missing.
#[derive(Debug, Clone, Copy)]
struct MissingRows {
    announcer: NodeId,
    last: Mark,
    /// Time of the first announcement, or of the writer's latest rows since then.
    since_ms: u64,
}

impl Plumtree {
    /// Creates the state for a node that knows no members, not even itself.
    #[must_use]
    pub const fn new(own: NodeId) -> Self {
        Self { own, zones: BTreeMap::new(), reachable: BTreeMap::new(), trees: BTreeMap::new() }
    }

    /// Records the state of a member, which may be the local node. `zone` is `None` if it is unknown or the node has
    /// left.
    pub fn set_member(&mut self, node: NodeId, zone: Option<&str>, is_reachable: bool) {
        if self.zone_of(node) == zone && self.contains(node) == (is_reachable && zone.is_some()) {
            return;
        }
        if let Some(former) = self.zones.remove(&node) {
            self.reachable.entry(former).or_default().remove(&node);
            self.reachable.retain(|_, nodes| !nodes.is_empty());
        }
        if let Some(zone) = zone.map(Arc::<str>::from) {
            self.zones.insert(node, Arc::clone(&zone));
            self.trees.entry(node).or_default();
            if is_reachable {
                self.reachable.entry(zone).or_default().insert(node);
            }
        } else {
            self.trees.remove(&node);
        }
        // Every tree now has a new shape, in which a pruned edge may be the only path.
        for tree in self.trees.values_mut() {
            tree.pruned.clear();
            tree.grafted.remove(&node);
            tree.graft_parent.take_if(|parent| *parent == node);
            tree.missing.take_if(|missing| missing.announcer == node);
        }
    }

    /// Handles a push that delivered new rows, up to the mark `last`.
    pub fn handle_push(&mut self, now_ms: u64, from: NodeId, last: Mark) {
        let Some(tree) = self.trees.get_mut(&last.origin.node) else { return };
        // Keep a probe until its duplicate has had time to arrive, no matter how many rows follow it.
        tree.probe.take_if(|probe| probe.from != from || now_ms >= probe.at_ms + GRAFT_MS);
        tree.probe.get_or_insert(Push { from, last, at_ms: now_ms });
    }

    /// Handles a push of rows that the node already had. Returns the edge to prune.
    pub fn handle_duplicate(&mut self, now_ms: u64, from: NodeId, last: Mark) -> Option<Edge> {
        let writer = last.origin.node;
        let tree = self.trees.get_mut(&writer)?;
        // Other rows may have arrived first through a comparison, which says nothing about the tree.
        let first = tree.probe.take_if(|probe| probe.from != from && probe.last == last)?;
        // A graft is a detour, often across zones. It is removed as soon as another edge keeps up again, and that edge
        // is kept.
        let is_by_graft = tree.graft_parent == Some(first.from);
        if is_by_graft && now_ms >= first.at_ms + GRAFT_MS {
            return None;
        }
        let peer = if is_by_graft { first.from } else { from };
        tree.graft_parent.take_if(|parent| *parent == peer);
        Some(Edge { writer, peer })
    }

    /// Handles an announcement of rows that the node is missing.
    pub fn handle_announcement(&mut self, now_ms: u64, announcer: NodeId, last: Mark) {
        let is_near = |node| self.zone_of(node) == self.zone_of(self.own);
        let known = self.trees.get(&last.origin.node).and_then(|tree| tree.missing);
        let known = known.filter(|known| known.last.origin == last.origin);
        let is_better = known.is_none_or(|known| is_near(announcer) && !is_near(known.announcer));
        if let Some(tree) = self.trees.get_mut(&last.origin.node).filter(|_| is_better) {
            let since_ms = known.map_or(now_ms, |known| known.since_ms);
            tree.missing = Some(MissingRows { announcer, last, since_ms });
        }
    }

    /// Records that the node now has all of a writer's rows up to `last`.
    ///
    /// This restarts the wait for announced rows. On a slow link, an announcement overtakes a long backlog, and a graft
    /// would send that backlog a second time.
    pub fn handle_progress(&mut self, now_ms: u64, last: Mark) {
        let Some(tree) = self.trees.get_mut(&last.origin.node) else { return };
        tree.missing.take_if(|missing| missing.last.origin == last.origin && missing.last.number <= last.number);
        if let Some(missing) = &mut tree.missing {
            missing.since_ms = now_ms;
        }
    }

    /// Handles a peer's request for pushes.
    pub fn handle_graft(&mut self, Edge { writer, peer }: Edge) {
        let Some(tree) = self.trees.get_mut(&writer) else { return };
        tree.pruned.remove(&peer);
        tree.grafted.insert(peer);
    }

    /// Handles a peer's request to stop pushes.
    pub fn handle_prune(&mut self, Edge { writer, peer }: Edge) {
        let Some(tree) = self.trees.get_mut(&writer) else { return };
        tree.grafted.remove(&peer);
        tree.pruned.insert(peer);
    }

    /// Returns the edges to graft now. The host also asks each of these peers for the missing rows.
    pub fn take_grafts(&mut self, now_ms: u64) -> Vec<Edge> {
        let mut grafts = Vec::new();
        for (writer, tree) in &mut self.trees {
            if let Some(missing) = tree.missing.take_if(|missing| now_ms >= missing.since_ms + GRAFT_MS) {
                tree.graft_parent = Some(missing.announcer);
                grafts.push(Edge { writer: *writer, peer: missing.announcer });
            }
        }
        grafts
    }

    /// Returns the peers to which the node pushes an origin's new rows.
    #[must_use]
    pub fn eager_peers(&self, origin: Origin) -> BTreeSet<NodeId> {
        let mut peers = self.children(origin.node);
        if let Some(tree) = self.trees.get(&origin.node) {
            peers.extend(&tree.grafted);
            peers.retain(|peer| !tree.pruned.contains(peer));
        }
        peers
    }

    /// Returns true if a member is part of the trees. A writer sends its rows directly to members that are not.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        let zone_peers = self.zones.get(&node).and_then(|zone| self.reachable.get(zone));
        zone_peers.is_some_and(|zone_peers| zone_peers.contains(&node))
    }

    /// Returns a member's zone, if known.
    #[must_use]
    pub fn zone_of(&self, node: NodeId) -> Option<&str> {
        self.zones.get(&node).map(|zone| &**zone)
    }

    /// Returns the node through which a writer's rows enter a zone.
    #[must_use]
    pub fn entry(&self, zone: &str, writer: NodeId) -> Option<NodeId> {
        self.ring(zone, writer).next()
    }

    /// Returns the local node's children in a tree's initial shape.
    fn children(&self, writer: NodeId) -> BTreeSet<NodeId> {
        // A tree's shape depends on its writer's zone.
        let (Some(zone), Some(_)) = (self.zone_of(self.own), self.zone_of(writer)) else { return BTreeSet::new() };
        let place = self.ring(zone, writer).position(|node| node == self.own);
        let Some(place) = place else { return BTreeSet::new() };
        let mut children: BTreeSet<NodeId> = self.ring(zone, writer).skip(1 + place * FANOUT).take(FANOUT).collect();
        if writer == self.own {
            let other_zones = self.reachable.keys().filter(|other| ***other != *zone);
            children.extend(other_zones.filter_map(|other| self.entry(other, writer)));
        }
        children
    }

    /// Returns a zone's nodes in the level order of a writer's tree: the writer, if it is in that zone, followed by the
    /// IDs after its own. Each writer therefore has different inner nodes.
    fn ring(&self, zone: &str, writer: NodeId) -> impl Iterator<Item = NodeId> {
        let root = (self.zone_of(writer) == Some(zone)).then_some(writer);
        let others = self.reachable.get(zone).into_iter().flat_map(move |nodes| {
            let after = nodes.range((Bound::Excluded(writer), Bound::Unbounded));
            after.chain(nodes.range(..writer))
        });
        root.into_iter().chain(others.copied())
    }
}
