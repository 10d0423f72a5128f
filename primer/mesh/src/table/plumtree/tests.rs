//! Tests for tree shapes and tree repair. `tests/sim/gossip.rs` runs whole clusters.

use super::*;

const WRITER: Origin = Origin { node: NodeId(1), term: 1 };

/// Returns one node's state in a cluster whose members are in the given zones and have IDs starting at 1.
fn node(own: u64, zones: &[&str]) -> Plumtree {
    let mut plumtree = Plumtree::new(NodeId(own));
    for (zone, node) in zones.iter().zip(1..) {
        plumtree.set_member(NodeId(node), Some(zone), true);
    }
    plumtree
}

fn eager(plumtree: &Plumtree) -> Vec<u64> {
    plumtree.eager_peers(WRITER).into_iter().map(|node| node.0).collect()
}

const fn mark(number: u64) -> Mark {
    Mark { origin: WRITER, number }
}

const fn edge(peer: u64) -> Edge {
    Edge { writer: WRITER.node, peer: NodeId(peer) }
}

#[test]
fn only_writer_pushes_in_small_cluster() {
    assert_eq!(eager(&node(1, &[""; 5])), [2, 3, 4, 5]);
    assert!((2..=5).all(|own| eager(&node(own, &[""; 5])).is_empty()));
}

#[test]
fn tree_has_one_parent_per_node_and_one_entry_per_zone() {
    let zones: Vec<&str> = ["hall", "yard", "van"].into_iter().cycle().take(90).collect();
    let edges: Vec<(u64, u64)> =
        (1..=90).flat_map(|own| eager(&node(own, &zones)).into_iter().map(move |child| (own, child))).collect();
    let mut children: Vec<u64> = edges.iter().map(|(_, child)| *child).collect();
    children.sort_unstable();
    assert!(children.into_iter().eq(2..=90));
    assert_eq!(edges.iter().filter(|(parent, child)| parent % 3 != child % 3).count(), 2);
}

#[test]
fn rows_are_not_forwarded_if_writer_zone_is_unknown() {
    let mut second = node(2, &[""; 9]);
    assert_eq!(eager(&second), [6, 7, 8, 9]);
    second.set_member(WRITER.node, None, true);
    assert!(eager(&second).is_empty());
}

#[test]
fn graft_waits_while_rows_arrive_and_prefers_local_zone() {
    let mut last = node(4, &["hall", "yard", "yard", "yard"]);
    last.handle_announcement(0, NodeId(1), mark(9));
    last.handle_announcement(0, NodeId(3), mark(9));
    last.handle_progress(GRAFT_MS - 1, mark(5));
    assert_eq!(last.take_grafts(GRAFT_MS), []);
    assert_eq!(last.take_grafts(2 * GRAFT_MS), [edge(3)]);

    last.handle_announcement(0, NodeId(3), mark(9));
    last.handle_progress(0, mark(9));
    assert_eq!(last.take_grafts(9 * GRAFT_MS), []);
}

#[test]
fn graft_is_pruned_once_former_parent_keeps_up() {
    let mut leaf = node(6, &[""; 6]);
    leaf.handle_announcement(0, NodeId(1), mark(1));
    assert_eq!(leaf.take_grafts(GRAFT_MS), [edge(1)]);
    leaf.handle_push(1_000, NodeId(1), mark(2));
    assert_eq!(leaf.handle_duplicate(1_000 + GRAFT_MS, NodeId(2), mark(2)), None, "the former parent is still slow");
    leaf.handle_push(2_000, NodeId(1), mark(3));
    leaf.handle_push(2_000, NodeId(1), mark(4));
    assert_eq!(leaf.handle_duplicate(2_001, NodeId(2), mark(3)), Some(edge(1)));
}

#[test]
fn slower_of_two_parents_is_pruned() {
    let mut leaf = node(6, &[""; 6]);
    leaf.handle_push(0, NodeId(3), mark(1));
    assert_eq!(leaf.handle_duplicate(1, NodeId(2), mark(1)), Some(edge(2)));
}

#[test]
fn row_received_by_comparison_prunes_nothing() {
    let mut leaf = node(6, &[""; 6]);
    leaf.handle_push(0, NodeId(3), mark(1));
    assert_eq!(leaf.handle_duplicate(0, NodeId(2), mark(2)), None);
}

#[test]
fn membership_change_restores_pruned_edges() {
    let mut writer = node(1, &[""; 7]);
    writer.handle_prune(edge(2));
    writer.handle_graft(edge(7));
    assert_eq!(eager(&writer), [3, 4, 5, 7]);
    writer.set_member(NodeId(7), Some(""), false);
    assert_eq!(eager(&writer), [2, 3, 4, 5]);
}
