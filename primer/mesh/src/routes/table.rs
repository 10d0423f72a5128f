//! An index of all other nodes' routes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use primer_core::trie::{ShareGroup, Trie, TrieError};

use super::{Audience, DeliveryScope, Readers, shared};
use crate::id::NodeId;

/// All other nodes' routes, used to find the nodes that need a message.
#[derive(Debug, Default)]
pub struct RoutingTable {
    trie: Trie<NodeId, RouteEntry>,
    /// The nodes that have members of each share group, keyed by the group's full filter.
    members: BTreeMap<Arc<str>, BTreeSet<NodeId>>,
}

#[derive(Debug)]
struct RouteEntry {
    /// The full filter, for a share group.
    group: Option<Arc<str>>,
    readers: Readers,
}

impl RoutingTable {
    /// Adds or replaces one of a node's routes.
    ///
    /// # Errors
    /// Fails if the table is full or the route has too many levels.
    pub fn add(&mut self, node: NodeId, route: &str, readers: Readers) -> Result<(), TrieError> {
        match shared(route) {
            Some((group, filter)) => {
                let whole: Arc<str> = route.into();
                self.trie.insert(filter, Some(group), node, RouteEntry { group: Some(Arc::clone(&whole)), readers })?;
                self.members.entry(whole).or_default().insert(node);
                Ok(())
            }
            None => self.trie.insert(route, None, node, RouteEntry { group: None, readers }).map(drop),
        }
    }

    /// Removes one of a node's routes.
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

    /// Returns the nodes that need a message, ordered by ID, each with its audience. Every share group included in
    /// `reach` appears in exactly one node's audience.
    #[must_use]
    pub fn find(
        &self,
        topic: &str,
        reach: &DeliveryScope,
        is_steady: impl Fn(NodeId) -> bool,
    ) -> BTreeMap<NodeId, Audience> {
        let mut nodes: BTreeMap<NodeId, Audience> = BTreeMap::new();
        self.trie.matching(topic, |found| {
            if matches!(reach, DeliveryScope::All { .. }) {
                for (node, _) in found.direct().filter(|(_, route)| route.readers.may_read(topic)) {
                    nodes.entry(node).or_default().has_subscribers = true;
                }
            }
            for (_, group) in found.groups() {
                let whole = group.members().first().and_then(|(_, route)| route.group.as_ref());
                if let Some(whole) = whole.filter(|whole| reach.includes(whole))
                    && let Some(node) = choose(group, topic, &is_steady)
                {
                    let audience = nodes.entry(node).or_default();
                    audience.groups.push(Arc::clone(whole));
                    audience.is_final = reach.is_final();
                }
            }
        });
        nodes
    }

    /// Returns the nodes that have members of a share group who may read the topic. `group` is the full filter.
    pub fn members(&self, group: &str, topic: &str) -> impl Iterator<Item = NodeId> {
        let route = move |node| shared(group).and_then(|(name, filter)| self.trie.get(filter, Some(name), node));
        let nodes = self.members.get(group).into_iter().flatten().copied();
        nodes.filter(move |node| route(*node).is_some_and(|route| route.readers.may_read(topic)))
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

/// Picks the next node that has a share group member who may read the topic. Unresponsive nodes are only picked if
/// there are no others.
fn choose(group: &ShareGroup<NodeId, RouteEntry>, topic: &str, is_steady: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let routes = (0..group.members().len()).filter_map(|at| group.members().get_index(at));
    let nodes = routes.filter(|(_, route)| route.readers.may_read(topic)).map(|(node, _)| *node);
    let count = nodes.clone().count();
    let start = group.next_start(1).checked_rem(count)?;
    let mut in_turn = nodes.cycle().skip(start).take(count);
    in_turn.clone().find(|node| is_steady(*node)).or_else(|| in_turn.next())
}

#[cfg(test)]
mod tests {
    use primer_core::scope::Scope;

    use super::*;

    const GROUP: &str = "$share/g/a/+";

    #[test]
    fn node_with_multiple_matching_routes_is_found_once() {
        let mut table = RoutingTable::default();
        let [a, b] = [NodeId(1), NodeId(2)];
        for (node, route) in [(b, "a/#"), (a, "a/+"), (b, "a/b"), (a, "c")] {
            table.add(node, route, Readers::default()).unwrap();
        }
        let found: Vec<Vec<NodeId>> = ["a/b", "a/b/c"].map(|topic| nodes_for(&table, topic)).into();
        assert_eq!(found, [vec![a, b], vec![b]]);
        table.remove(b, "a/#");
        assert_eq!(nodes_for(&table, "a/b/c"), []);
        assert_eq!((table.len(), table.is_empty()), (3, false));
    }

    fn nodes_for(table: &RoutingTable, topic: &str) -> Vec<NodeId> {
        table.find(topic, &DeliveryScope::default(), |_| true).into_keys().collect()
    }

    #[test]
    fn share_group_message_goes_to_one_responsive_node() {
        let mut table = RoutingTable::default();
        let [a, b, c] = [NodeId(1), NodeId(2), NodeId(3)];
        for node in [a, b, c] {
            table.add(node, GROUP, Readers::default()).unwrap();
        }
        table.add(c, "a/b", Readers::default()).unwrap();
        let mut counts = BTreeMap::new();
        for _ in 0..10 {
            for (node, audience) in table.find("a/b", &DeliveryScope::default(), |node| node != c) {
                assert_eq!(audience.has_subscribers, node == c);
                *counts.entry(node).or_insert(0) += audience.groups.len();
            }
        }
        assert_eq!(
            counts.into_iter().collect::<Vec<_>>(),
            [(a, 7), (b, 3), (c, 0)],
            "c's turns must go to the other nodes"
        );
        let served = DeliveryScope::All { served: [GROUP.to_owned()].into(), full: BTreeSet::new() };
        let here = table.find("a/b", &served, |_| true);
        assert_eq!(
            here.into_iter().collect::<Vec<_>>(),
            [(c, Audience::subscribers())],
            "local members must take priority"
        );
        table.remove(b, GROUP);
        assert_eq!(table.members(GROUP, "a/b").collect::<Vec<_>>(), [a, c]);
        assert_eq!(table.members("$share/g/#", "a/b").count(), 0);
    }

    #[test]
    fn routing_skips_nodes_without_read_permission() {
        let mut table = RoutingTable::default();
        let [narrow, wide] = [NodeId(1), NodeId(2)];
        let mut scope = Scope::default();
        scope.push(true, "a/x");
        for route in ["#", GROUP] {
            table.add(narrow, route, Readers(vec![Arc::new(scope.clone())])).unwrap();
        }
        assert_eq!((nodes_for(&table, "a/x"), nodes_for(&table, "a/y")), (vec![narrow], vec![]));
        table.add(wide, GROUP, Readers::default()).unwrap();
        assert_eq!([(); 3].map(|()| nodes_for(&table, "a/y")), [[wide]; 3]);
        assert_eq!(table.members(GROUP, "a/y").collect::<Vec<_>>(), [wide]);
    }
}
