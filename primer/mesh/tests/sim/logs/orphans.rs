//! Tests for logs that the winning directory never knew about.

use std::collections::BTreeMap;

use primer_core::time::ClusterTime;
use primer_mesh::log::{
    LogNode,
    wire::{Directory, DirectoryRank, HardState, LogLayout, LogPacket, Voter},
};

/// Regression: the chain named the node's former incarnation, so nobody offered the log to the new voter.
#[test]
fn node_on_old_image_becomes_head_of_orphaned_log() {
    let [former_incarnation, other, new_incarnation] = [1, 2, 3];
    let mut decided = Directory::founded(former_incarnation, ClusterTime::from_ms(5));
    let promoted = Directory { voters: vec![other], rank: DirectoryRank { era: 9, ..decided.rank }, ..decided.clone() };
    decided.logs.push(LogLayout { id: 7, epoch: 1, chain: vec![former_incarnation, other], ..LogLayout::default() });
    let hard_state = HardState { voter: Voter { decided, ..Voter::default() }, orphans: Vec::new() };
    let mut node = LogNode::new(0, former_incarnation, 1, hard_state, BTreeMap::new());
    node.begin_incarnation(new_incarnation, 2);
    node.distrust_directory(2);
    node.handle_packet(0, other, LogPacket { directory: Some(promoted), ..LogPacket::default() });
    assert_eq!(node.orphans()[0].chain, [new_incarnation]);
}
