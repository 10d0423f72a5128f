//! Persistent sessions outlive their node.

use primer_harness::wire::{self, Version};

use super::clients::{
    await_ready, expect_no_publish, expect_numbers, message, publish, publish_numbers, receive, receive_numbers, split,
    start, subscribe_and_leave,
};
use crate::{
    load::persistent,
    world::{SECOND, World},
};

/// Enough clients that each node is the follower for some of them.
const CLIENTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Returns a cluster in which node 0 leads the offline sessions of `clients`.
fn with_sessions(nodes: usize, clients: &[&str]) -> World {
    let mut world = start(nodes, &[]);
    for id in clients {
        subscribe_and_leave(&mut world, 0, id, "orders");
    }
    world
}

#[test]
#[ignore = "slow"]
fn acked_messages_survive_leader_loss() {
    for nodes in [2, 3] {
        let world = &mut with_sessions(nodes, &CLIENTS);
        publish_numbers(world, 0, "orders", 0..300);
        world.cut_power(0);
        publish_numbers(world, 1, "orders", 300..600);
        for id in CLIENTS {
            let mut client = world.connect(nodes - 1, persistent(id), &[]);
            let mut got = receive_numbers(world, &mut client, 600);
            // The sort is stable, so each publisher's order is checked too.
            got.sort_by_key(|number| *number >= 300);
            assert_eq!(got, Vec::from_iter(0..600), "{id} on {nodes} nodes");
        }
        // The old leader doesn't resurrect any messages.
        world.boot(0);
        for id in CLIENTS {
            let mut client = world.connect(0, persistent(id), &[]);
            publish_numbers(world, 0, "orders", 600..601);
            expect_numbers(world, &mut client, 600..601);
        }
    }
}

#[test]
#[ignore = "slow"]
fn re_replication_allows_second_node_failure() {
    let world = &mut with_sessions(3, &CLIENTS);
    publish_numbers(world, 0, "orders", 0..200);
    world.kill(0);
    world.run(4 * SECOND);
    await_ready(world, 1);
    world.kill(1);
    for id in CLIENTS {
        let mut client = world.connect(2, persistent(id), &[]);
        expect_numbers(world, &mut client, 0..200);
    }
}

#[test]
#[ignore = "slow"]
fn wiped_node_resyncs_automatically() {
    let world = &mut with_sessions(2, &["van"]);
    publish_numbers(world, 0, "orders", 0..3_000);
    for at in world.all() {
        world.kill(at);
        world.run(SECOND / 5);
        world.machines[at].replace_hardware();
        world.boot(at);
        await_ready(world, 1 - at);
    }
    let mut van = world.connect(1, persistent("van"), &[]);
    expect_numbers(world, &mut van, 0..3_000);
}

#[test]
#[ignore = "slow"]
fn follower_serves_alone_after_full_outage_then_catches_up() {
    let world = &mut with_sessions(2, &["van"]);
    publish_numbers(world, 0, "orders", 0..50);
    world.kill(1);
    publish_numbers(world, 0, "orders", 50..100);
    world.kill(0);
    world.boot(1);
    let mut van = world.connect(1, persistent("van"), &[]);
    expect_numbers(world, &mut van, 0..50);
    world.boot(0);
    expect_numbers(world, &mut van, 50..100);
    expect_no_publish(world, &mut van, 5 * SECOND);
}

#[test]
#[ignore = "slow"]
fn live_session_survives_expiry_on_other_side() {
    const NO_SUBSCRIBERS: u8 = 0x10;
    let world = &mut start(2, &[]);
    // A share group member gets no grace period after it expires.
    let filters = [("orders", 1), ("$share/vans/jobs", 1)];
    let mut van = world.connect(0, wire::connect(Version::V5, "van").session_expiry(1), &filters);
    split(world, &[0, 1]);
    world.run(10 * SECOND);
    assert_eq!(publish(world, 1, message("orders", "apart")), NO_SUBSCRIBERS);
    split(world, &[0, 0]);
    world.until("the session is restored", |world| (publish(world, 1, message("orders", "whole")) == 0).then_some(()));
    assert_eq!(receive(world, &mut van).text(), "whole");
}
