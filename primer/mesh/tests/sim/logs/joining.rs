//! Tests for nodes that already have their own logs when they first meet.

use std::collections::BTreeMap;

use primer_core::time::ClusterTime;
use primer_mesh::log::{
    LogNode, LogPeer, LogView,
    wire::{HardState, IncarnationId},
};

const FIRST: IncarnationId = 1;
const SECOND: IncarnationId = 2;
const WITNESS: IncarnationId = 3;

fn view_of(incarnations: &[IncarnationId]) -> LogView {
    let peers = incarnations.iter().map(|incarnation| LogPeer {
        incarnation: *incarnation,
        is_witness: *incarnation == WITNESS,
        ..LogPeer::default()
    });
    LogView { peers: peers.collect(), is_settled: true, voters_max: 3, ..LogView::default() }
}

/// Runs all nodes for one second starting at `from_ms`. Packets to and from the node `slow` are dropped.
fn run(nodes: &mut BTreeMap<IncarnationId, LogNode>, view: &LogView, from_ms: u64, slow: Option<IncarnationId>) {
    for now_ms in (from_ms..from_ms + 1_000).step_by(10) {
        let mut in_flight = Vec::new();
        for (from, node) in nodes.iter_mut() {
            node.handle_tick(view.clone());
            node.decide(now_ms);
            node.take_writes();
            in_flight.extend(node.send(now_ms).into_iter().map(|(to, packet)| (*from, to, packet)));
            node.take_commits();
        }
        in_flight.retain(|(from, to, _)| slow != Some(*from) && slow != Some(*to));
        for (from, to, packet) in in_flight {
            nodes.get_mut(&to).expect("the node is in the view").handle_packet(now_ms, from, packet);
        }
    }
}

/// Regression: the second node gave its directory to the witness before the first node had answered. That made the
/// directory shared, so it won. The first node's log was renamed, and its offsets jumped.
#[test]
fn older_directory_wins_regardless_of_response_order() {
    assert_slow_first_node_wins(&view_of(&[FIRST, SECOND, WITNESS]));
}

/// Regression: the same thing happened if the first node had not reported its incarnation yet, and so was not in any
/// view.
#[test]
fn older_directory_wins_while_its_node_is_expected() {
    assert_slow_first_node_wins(&LogView { expects_peer: true, ..view_of(&[SECOND, WITNESS]) });
}

/// Connects three nodes. For the first second they use `early_view`, and the first node is silent.
fn assert_slow_first_node_wins(early_view: &LogView) {
    let start = |incarnation| (incarnation, LogNode::new(0, incarnation, 1, HardState::default(), BTreeMap::new()));
    let mut nodes = BTreeMap::from([FIRST, SECOND, WITNESS].map(start));
    for (incarnation, founded_ms) in [(FIRST, 1_000), (SECOND, 2_000)] {
        nodes.get_mut(&incarnation).expect("a node").found(0, ClusterTime::from_ms(founded_ms));
    }
    run(&mut nodes, early_view, 0, Some(FIRST));
    for from_ms in [1_000, 2_000, 3_000] {
        run(&mut nodes, &view_of(&[FIRST, SECOND, WITNESS]), from_ms, None);
    }
    for node in nodes.values() {
        assert_eq!(node.directory().founder, FIRST);
        assert_eq!(node.directory().voters.len(), 3);
    }
}
