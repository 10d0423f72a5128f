//! A node that leaves its cluster.

use primer_harness::wire::{self, Version};
use serde_json::json;

use crate::world::{SECOND, World, request};

/// Regression: a node left before it had heard who keeps the token of a new queue. It took the token itself, and kept
/// messages that the other node dispatched as well.
#[test]
#[ignore = "slow"]
fn a_node_that_leaves_keeps_no_at_most_once_message_of_a_new_queue() {
    for seed in 0..40 {
        let mut world = World::start(seed, 2);
        world.run(SECOND);
        let [mut operator, mut publisher] = [0, 1].map(|at| world.connect(at, wire::connect(Version::V5, ""), &[]));
        operator.send(&request("cluster", &[json!({"command": "leave"})]));
        world.run(seed);
        let create = json!({"command": "createQueue", "name": "once", "definition": {"at_most_once": true}});
        publisher.send(&request("queue", &[create]));
        for pid in 1..=200 {
            world.step();
            publisher.send(&wire::publish(Version::V5, "$queue/once", b"x").qos(1, pid).build());
        }
        world.until("the node has left", |_| operator.next());
        world.run(SECOND);
        assert_eq!(world.with(0, |node| node.find_queue("once").map_or(0, |queue| queue.info().messages)), 0);
    }
}
