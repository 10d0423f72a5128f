//! Logs that the winning directory has never known.

use std::collections::BTreeMap;

use primer_core::time::ClusterTime;
use primer_mesh::log::{
    LogNode,
    wire::{Directory, HardState, Layout, Packet, Rank, Voter},
};

/// Regression: the chain named the former incarnation of the node, so that nobody offered the log to the new voter.
#[test]
fn a_node_on_an_old_image_becomes_the_head_of_a_log_that_the_new_voter_lacks() {
    let [former_incarnation, other, new_incarnation] = [1, 2, 3];
    let mut decided = Directory::founded(former_incarnation, ClusterTime::from_ms(5));
    let promoted = Directory { voters: vec![other], rank: Rank { era: 9, ..decided.rank }, ..decided.clone() };
    decided.logs.push(Layout { id: 7, epoch: 1, chain: vec![former_incarnation, other], ..Layout::default() });
    let hard_state = HardState { voter: Voter { decided, ..Voter::default() }, orphans: Vec::new() };
    let mut node = LogNode::new(0, former_incarnation, 1, hard_state, BTreeMap::new());
    node.begin_incarnation(new_incarnation, 2);
    node.doubt_directory(2);
    node.handle_packet(0, other, Packet { directory: Some(promoted), ..Packet::default() });
    assert_eq!(node.orphans()[0].chain, [new_incarnation]);
}
