//! After each fault, publishers on every node reach subscribers on every other node again.

use primer::drops::Reason;
use primer_harness::wire::{self, Version};

use super::clients::{connect, device, expect_no_publish, message, publish, receive, start};
use crate::world::{SECOND, World};

/// Checks that new subscribers on each node, with exact, `+`, `#` and shared filters, receive what is published on each
/// node.
#[track_caller]
fn assert_full_connectivity(world: &mut World, nodes: &[usize]) {
    let topic = format!("after/{}", world.steps);
    let mut subscribers = Vec::new();
    for at in nodes {
        for filter in [topic.as_str(), "after/+", "after/#"] {
            subscribers.push(connect(world, *at, &[filter]));
        }
    }
    subscribers.push(connect(world, nodes[nodes.len() - 1], &["$share/group/after/#"]));
    for at in nodes {
        assert_eq!(publish(world, *at, message(&topic, &at.to_string())), 0);
        for subscriber in &mut subscribers {
            assert_eq!(receive(world, subscriber).text(), at.to_string());
        }
    }
    // The group's member must be gone before the next fault.
    world.run(SECOND / 10);
    drop(subscribers);
    world.run(SECOND / 2);
}

#[test]
#[ignore = "slow"]
fn routing_recovers_after_kills_and_pauses() {
    let world = &mut start(3, &[]);
    assert_full_connectivity(world, &[0, 1, 2]);
    world.kill(1);
    assert_full_connectivity(world, &[0, 2]);
    world.boot(1);
    assert_full_connectivity(world, &[0, 1, 2]);
    world.machines[2].process.as_mut().unwrap().fall_asleep();
    assert_full_connectivity(world, &[0, 1]);
    world.run(3 * SECOND);
    world.machines[2].process.as_mut().unwrap().wake_up();
    assert_full_connectivity(world, &[0, 1, 2]);
}

#[test]
#[ignore = "slow"]
fn routing_recovers_after_two_way_and_one_way_partition() {
    let world = &mut start(2, &[]);
    for links in [vec![(0, 1), (1, 0)], vec![(0, 1)]] {
        world.network.lock().links.cut.extend(links);
        world.run(10 * SECOND);
        for at in world.all() {
            assert_full_connectivity(world, &[at]);
        }
        world.heal();
        world.await_fully_connected();
        assert_full_connectivity(world, &[0, 1]);
    }
}

/// The heartbeats behind the message are late, but the node is still sending.
#[test]
#[ignore = "slow"]
fn large_message_on_slow_link_causes_no_failover() {
    let world = &mut start(2, &[]);
    let mut subscriber = connect(world, 1, &["picture", "state/pump"]);
    let _pump = device(world, 0, "pump", 0);
    assert_eq!(receive(world, &mut subscriber).text(), "online");
    world.slow_down();
    publish(world, 0, message("picture", &"x".repeat(100_000)));
    assert_eq!(receive(world, &mut subscriber).topic, "picture");
    expect_no_publish(world, &mut subscriber, 5 * SECOND);
}

#[test]
#[ignore = "slow"]
fn messages_dropped_for_dead_node_are_counted() {
    let world = &mut start(2, &[]);
    let _subscriber = world.connect(1, wire::connect(Version::V5, ""), &[("a", 0)]);
    world.kill(1);
    world.run(7 * SECOND / 2);
    let mut publisher = connect(world, 0, &[]);
    for _ in 0..3 {
        publisher.send(&message("a", "x").build());
    }
    world.run(SECOND);
    assert_eq!(world.process(0).drops(Reason::NodeBehind), 3);
}
