//! Broadcast trees for new rows: Plumtree (Leitão, Pereira and Rodrigues, Epidemic Broadcast Trees, 2007).
//!
//! Each writer has a tree of its own. A node *pushes* a new row to its eager peers in that tree. Other peers only hear
//! an *announcement* of the row's number. A node that lacks an announced row for [`GRAFT_MS`] *grafts* an edge to the
//! announcer, and a node that gets a row twice *prunes* one of the two edges.
//!
//! The paper begins with a flood, and prunes it to a tree. Here every node knows all members, so the trees begin in a
//! shape that needs no pruning, as those of `riak_core` do. The writer pushes to one node of each other zone. Within a
//! zone, each node pushes to [`FANOUT`] others. Nodes with different views build different trees, which grafts and
//! prunes then mend (docs/design/cluster.md#gossip).
//!
//! The trees only make rows fast. The comparison of [feeds](crate::table) makes sure that they arrive.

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

/// Edge between the local node and a peer, in the tree of one writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Edge {
    /// Node whose rows travel along the edge.
    pub writer: NodeId,
    /// Node at the other end.
    pub peer: NodeId,
}

/// Part of one node in the trees of all writers.
#[derive(Debug)]
pub struct Plumtree {
    own: NodeId,
    /// Zones of the members whose rows have arrived.
    zones: BTreeMap<NodeId, Arc<str>>,
    /// Those of them that answer, by zone.
    reachable: BTreeMap<Arc<str>, BTreeSet<NodeId>>,
    /// Trees of these members.
    trees: BTreeMap<NodeId, Tree>,
}

/// Part of the local node in the tree of one writer.
#[derive(Debug, Default)]
struct Tree {
    /// Peers that have asked for pushes.
    grafted: BTreeSet<NodeId>,
    /// Peers that have asked for an end of the pushes.
    pruned: BTreeSet<NodeId>,
    /// Peer that the local node has asked for pushes.
    graft_parent: Option<NodeId>,
    /// Recent push, by whose duplicate the node judges its edges.
    probe: Option<Push>,
    missing: Option<Missing>,
}

/// Push that has brought new rows.
#[derive(Debug, Clone, Copy)]
struct Push {
    from: NodeId,
    last: Mark,
    at_ms: u64,
}

/// Rows that a peer has announced, and that the local node lacks.
#[derive(Debug, Clone, Copy)]
struct Missing {
    announcer: NodeId,
    last: Mark,
    /// Time of the first announcement, or of the last rows of the writer since then.
    since_ms: u64,
}

impl Plumtree {
    /// Creates the state of a node that knows no members, not even itself.
    #[must_use]
    pub const fn new(own: NodeId) -> Self {
        Self { own, zones: BTreeMap::new(), reachable: BTreeMap::new(), trees: BTreeMap::new() }
    }

    /// Records the state of a member, which can be the local node. `zone` is `None` if it is unknown, or if the node
    /// has left.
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
        // All trees have a new shape, in which a pruned edge may be the only one.
        for tree in self.trees.values_mut() {
            tree.pruned.clear();
            tree.grafted.remove(&node);
            tree.graft_parent.take_if(|parent| *parent == node);
            tree.missing.take_if(|missing| missing.announcer == node);
        }
    }

    /// Handles a push that has brought new rows, up to the mark `last`.
    pub fn handle_push(&mut self, now_ms: u64, from: NodeId, last: Mark) {
        let Some(tree) = self.trees.get_mut(&last.origin.node) else { return };
        // A probe stays until its duplicate can have come, however many rows follow it.
        tree.probe.take_if(|probe| probe.from != from || now_ms >= probe.at_ms + GRAFT_MS);
        tree.probe.get_or_insert(Push { from, last, at_ms: now_ms });
    }

    /// Handles a push whose rows the node has had already. Returns the edge that the node prunes.
    pub fn handle_duplicate(&mut self, now_ms: u64, from: NodeId, last: Mark) -> Option<Edge> {
        let writer = last.origin.node;
        let tree = self.trees.get_mut(&writer)?;
        // Other rows may have come first by a comparison, which says nothing about the tree.
        let first = tree.probe.take_if(|probe| probe.from != from && probe.last == last)?;
        // A graft is a detour, often across zones. It ends as soon as another edge keeps up again, and that edge stays.
        let is_by_graft = tree.graft_parent == Some(first.from);
        if is_by_graft && now_ms >= first.at_ms + GRAFT_MS {
            return None;
        }
        let peer = if is_by_graft { first.from } else { from };
        tree.graft_parent.take_if(|parent| *parent == peer);
        Some(Edge { writer, peer })
    }

    /// Handles the announcement of rows that the node lacks.
    pub fn handle_announcement(&mut self, now_ms: u64, announcer: NodeId, last: Mark) {
        let is_near = |node| self.zone_of(node) == self.zone_of(self.own);
        let known = self.trees.get(&last.origin.node).and_then(|tree| tree.missing);
        let known = known.filter(|known| known.last.origin == last.origin);
        let is_better = known.is_none_or(|known| is_near(announcer) && !is_near(known.announcer));
        if let Some(tree) = self.trees.get_mut(&last.origin.node).filter(|_| is_better) {
            let since_ms = known.map_or(now_ms, |known| known.since_ms);
            tree.missing = Some(Missing { announcer, last, since_ms });
        }
    }

    /// Records that the node now has all rows of a writer up to `last`.
    ///
    /// The wait for announced rows begins again. On a thin link an announcement overtakes a long backlog, and a graft
    /// would send that backlog a second time.
    pub fn handle_progress(&mut self, now_ms: u64, last: Mark) {
        let Some(tree) = self.trees.get_mut(&last.origin.node) else { return };
        tree.missing.take_if(|missing| missing.last.origin == last.origin && missing.last.number <= last.number);
        if let Some(missing) = &mut tree.missing {
            missing.since_ms = now_ms;
        }
    }

    /// Handles the request of a peer for pushes.
    pub fn handle_graft(&mut self, Edge { writer, peer }: Edge) {
        let Some(tree) = self.trees.get_mut(&writer) else { return };
        tree.pruned.remove(&peer);
        tree.grafted.insert(peer);
    }

    /// Handles the request of a peer for an end of the pushes.
    pub fn handle_prune(&mut self, Edge { writer, peer }: Edge) {
        let Some(tree) = self.trees.get_mut(&writer) else { return };
        tree.grafted.remove(&peer);
        tree.pruned.insert(peer);
    }

    /// Returns the edges that the node grafts now. The host also asks each of these peers for the missing rows.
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

    /// Returns the peers to which the node pushes new rows of an origin.
    #[must_use]
    pub fn eager_peers(&self, origin: Origin) -> BTreeSet<NodeId> {
        let mut peers = self.children(origin.node);
        if let Some(tree) = self.trees.get(&origin.node) {
            peers.extend(&tree.grafted);
            peers.retain(|peer| !tree.pruned.contains(peer));
        }
        peers
    }

    /// Returns true if a member is in the trees. A writer sends its rows to all other members directly.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        let mates = self.zones.get(&node).and_then(|zone| self.reachable.get(zone));
        mates.is_some_and(|mates| mates.contains(&node))
    }

    /// Returns the zone of a member, if it is known.
    #[must_use]
    pub fn zone_of(&self, node: NodeId) -> Option<&str> {
        self.zones.get(&node).map(|zone| &**zone)
    }

    /// Returns the node through which the rows of a writer enter a zone.
    #[must_use]
    pub fn entry(&self, zone: &str, writer: NodeId) -> Option<NodeId> {
        self.ring(zone, writer).next()
    }

    /// Returns the children of the local node in the first shape of a tree.
    fn children(&self, writer: NodeId) -> BTreeSet<NodeId> {
        // The shape of a tree depends on the zone of its writer.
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

    /// Returns the nodes of a zone in the order of a writer's tree, level by level: the writer if it is in that zone,
    /// and then the identifiers after its own. Each writer thus has other inner nodes.
    fn ring(&self, zone: &str, writer: NodeId) -> impl Iterator<Item = NodeId> {
        let root = (self.zone_of(writer) == Some(zone)).then_some(writer);
        let others = self.reachable.get(zone).into_iter().flat_map(move |nodes| {
            let after = nodes.range((Bound::Excluded(writer), Bound::Unbounded));
            after.chain(nodes.range(..writer))
        });
        root.into_iter().chain(others.copied())
    }
}
