//! Index of the routes of all other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use primer_core::trie::{ShareGroup, Trie, TrieError};

use super::{Audience, shared};
use crate::id::NodeId;

/// Routes of all other nodes, for finding the nodes that need a message.
#[derive(Debug, Default)]
pub struct RoutingTable {
    /// Routes with their nodes. The values are the whole filters of share groups.
    trie: Trie<NodeId, Option<Arc<str>>>,
    /// Nodes with members of a share group, by its whole filter.
    members: BTreeMap<Arc<str>, BTreeSet<NodeId>>,
}

/// Conditions for the choice of a node for a share group.
pub trait Choice {
    /// Returns true if the group has members at the publisher's node, which come first.
    fn is_here(&self, group: &str) -> bool;
    /// Returns true if a node answers.
    fn is_steady(&self, node: NodeId) -> bool;
}

impl RoutingTable {
    /// Adds a route of a node.
    ///
    /// # Errors
    /// The table is full, or the route has too many levels.
    pub fn add(&mut self, node: NodeId, route: &str) -> Result<(), TrieError> {
        match shared(route) {
            Some((group, filter)) => {
                let whole: Arc<str> = route.into();
                self.trie.insert(filter, Some(group), node, Some(Arc::clone(&whole)))?;
                self.members.entry(whole).or_default().insert(node);
                Ok(())
            }
            None => self.trie.insert(route, None, node, None).map(drop),
        }
    }

    /// Removes a route of a node.
    pub fn remove(&mut self, node: NodeId, route: &str) {
        match shared(route) {
            Some((group, filter)) => {
                if let Some(members) = self.members.get_mut(route) {
                    members.remove(&node);
                    if members.is_empty() {
                        self.members.remove(route);
                    }
                }
                self.trie.remove(filter, Some(group), node)
            }
            None => self.trie.remove(route, None, node),
        };
    }

    /// Returns the nodes that need a message, in the order of their identifiers, each with its audience. A share group
    /// without members at this node is in the audience of exactly one node.
    #[must_use]
    pub fn find(&self, topic: &str, choice: &impl Choice) -> BTreeMap<NodeId, Audience> {
        let mut nodes: BTreeMap<NodeId, Audience> = BTreeMap::new();
        self.trie.matching(topic, |found| {
            for (node, _) in found.direct() {
                nodes.entry(node).or_default().has_subscribers = true;
            }
            for (_, group) in found.groups() {
                if let Some((node, whole)) = choose(group, choice) {
                    nodes.entry(node).or_default().groups.push(whole);
                }
            }
        });
        nodes
    }

    /// Returns the nodes with members of a share group, given by its whole filter.
    pub fn members(&self, group: &str) -> impl Iterator<Item = NodeId> {
        self.members.get(group).into_iter().flatten().copied()
    }

    /// Returns the number of routes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.trie.len()
    }

    /// Returns true if there are no routes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.trie.is_empty()
    }
}

/// Chooses the next node with members of a share group, if the group has no members here. Nodes that do not answer get
/// messages only if there are no others.
fn choose(group: &ShareGroup<NodeId, Option<Arc<str>>>, choice: &impl Choice) -> Option<(NodeId, Arc<str>)> {
    let nodes = group.members();
    let whole = nodes.first().and_then(|(_, whole)| whole.clone())?;
    if choice.is_here(&whole) {
        return None;
    }
    let start = group.next_start(1);
    let in_turn = (0..nodes.len()).filter_map(|at| nodes.get_index((start + at) % nodes.len()).map(|(node, _)| *node));
    let mut steady = in_turn.clone().filter(|node| choice.is_steady(*node));
    steady.next().or_else(|| in_turn.clone().next()).map(|node| (node, whole))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Group with members here, and nodes that answer.
    struct Known(&'static str, Vec<NodeId>);

    impl Choice for Known {
        fn is_here(&self, group: &str) -> bool {
            self.0 == group
        }

        fn is_steady(&self, node: NodeId) -> bool {
            self.1.contains(&node)
        }
    }

    #[test]
    fn a_node_with_several_matching_routes_is_found_once() {
        let mut table = RoutingTable::default();
        let [a, b] = [NodeId(1), NodeId(2)];
        for (node, route) in [(b, "a/#"), (a, "a/+"), (b, "a/b"), (a, "c")] {
            table.add(node, route).unwrap();
        }
        let nodes_for = |table: &RoutingTable, topic| table.find(topic, &Known("", vec![])).into_keys().collect();
        let found: Vec<Vec<NodeId>> = ["a/b", "a/b/c"].map(|topic| nodes_for(&table, topic)).into();
        assert_eq!(found, [vec![a, b], vec![b]]);
        table.remove(b, "a/#");
        assert_eq!(nodes_for(&table, "a/b/c"), []);
        assert_eq!((table.len(), table.is_empty()), (3, false));
    }

    #[test]
    fn a_share_group_gets_a_message_at_one_node_that_answers() {
        let mut table = RoutingTable::default();
        let [a, b, c] = [NodeId(1), NodeId(2), NodeId(3)];
        for node in [a, b, c] {
            table.add(node, "$share/g/a/+").unwrap();
        }
        table.add(c, "a/b").unwrap();
        let mut counts = BTreeMap::new();
        for _ in 0..10 {
            for (node, audience) in table.find("a/b", &Known("", vec![a, b])) {
                assert_eq!(audience.has_subscribers, node == c);
                *counts.entry(node).or_insert(0) += audience.groups.len();
            }
        }
        assert_eq!(counts.into_iter().collect::<Vec<_>>(), [(a, 7), (b, 3), (c, 0)], "c has the turns of others");
        let here = table.find("a/b", &Known("$share/g/a/+", vec![a, b]));
        assert_eq!(here.into_iter().collect::<Vec<_>>(), [(c, Audience::subscribers())], "local members come first");
        table.remove(b, "$share/g/a/+");
        assert_eq!(table.members("$share/g/a/+").collect::<Vec<_>>(), [a, c]);
        assert_eq!(table.members("$share/g/#").count(), 0);
    }
}
