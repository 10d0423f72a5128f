//! Tests queues and delayed messages while nodes die or are partitioned.

use std::time::Duration;

use primer::Definition;
use primer_harness::wire::prop;
use serde_json::json;

use super::clients::{
    await_queue, expect_no_publish, expect_numbers, message, publish, publish_numbers, receive_numbers, split, start,
    subscribe_and_leave, worker,
};
use crate::{
    load::persistent,
    world::{Connection, SECOND, World},
};

/// Checks that all numbers below `count` arrive, and that each hundred is in order.
#[track_caller]
fn expect_hundreds(world: &mut World, client: &mut Connection, count: u16) {
    let mut got = receive_numbers(world, client, count.into());
    got.sort_by_key(|number| number / 100);
    assert_eq!(got, Vec::from_iter(0..count));
}

#[test]
#[ignore = "slow"]
fn three_way_partition_keeps_serving_and_merges() {
    let world = &mut start(3, &[]);
    subscribe_and_leave(world, 0, "van", "orders");
    let definition = Definition { bind: vec!["orders".to_owned()], ..Definition::default() };
    world.with(0, |node| node.create_queue("jobs", definition).unwrap());
    world.run(SECOND);
    split(world, &[0, 1, 2]);
    for (at, numbers) in [0..100, 100..200, 200..300].into_iter().enumerate() {
        publish_numbers(world, at, "orders", numbers);
        publish(world, at, message("mode", &at.to_string()).retain());
        world.run(SECOND);
    }

    split(world, &[0, 0, 2]);
    let mut client = worker(world, 2, "$queue/jobs");
    expect_numbers(world, &mut client, 200..300);
    await_queue(world, 1, "jobs", "messages", 200);
    let report = world.until("a report", |world| {
        let response = world.command(0, "cluster", &json!({"command": "heals", "node": "node0"}));
        response["data"]["heals"].get(0).cloned()
    });
    assert_eq!(report["merged_by_queue"]["jobs"], 100);
    assert_eq!(report["changed_on_both_sides"], json!([{"retained": "mode", "kept": "1", "replaced": "0"}]));

    // Node 1 passes on the messages of node 0.
    split(world, &[0, 1, 1]);
    expect_hundreds(world, &mut client, 200);
    split(world, &[0, 0, 0]);
    let mut van = world.connect(1, persistent("van"), &[]);
    expect_hundreds(world, &mut van, 300);
    for at in world.all() {
        await_queue(world, at, "jobs", "messages", 0);
    }
    expect_no_publish(world, &mut client, 5 * SECOND);
}

#[test]
#[ignore = "slow"]
fn message_id_is_deduplicated_across_nodes_and_partition() {
    const DUPLICATE: u8 = 0x10;
    let world = &mut start(2, &[]);
    let definition = Definition { dedupe_window: Duration::from_mins(10), ..Definition::default() };
    world.with(0, |node| node.create_queue("jobs", definition).unwrap());
    world.run(SECOND);
    let publish_on_both = |world: &mut World, id: &str| {
        [0, 1].map(|at| publish(world, at, message("$queue/jobs", id).props(&[prop::user_property("primer-id", id)])))
    };
    assert_eq!(publish_on_both(world, "0"), [0, DUPLICATE]);
    split(world, &[0, 1]);
    assert_eq!(publish_on_both(world, "1"), [0, 0]);
    split(world, &[0, 0]);
    let mut client = worker(world, 0, "$queue/jobs");
    expect_numbers(world, &mut client, 0..2);
    for at in world.all() {
        await_queue(world, at, "jobs", "messages", 0);
    }
    for (id, codes) in [("0", [DUPLICATE; 2]), ("1", [DUPLICATE; 2]), ("2", [0, DUPLICATE])] {
        assert_eq!(publish_on_both(world, id), codes, "ID {id}");
    }
    expect_numbers(world, &mut client, 2..3);
    expect_no_publish(world, &mut client, 5 * SECOND);
}

#[test]
#[ignore = "slow"]
fn delayed_message_is_delivered_once_after_node_dies() {
    // One of the three nodes leads the queue of delayed messages.
    for dead in 0..3 {
        let world = &mut start(3, &[]);
        subscribe_and_leave(world, 0, "van", "orders");
        publish_numbers(world, 0, "$delayed/600/orders", 9..10);
        world.run(SECOND);
        publish_numbers(world, dead, "$delayed/3/orders", 0..5);
        world.kill(dead);
        let mut van = world.connect((dead + 1) % 3, persistent("van"), &[]);
        expect_numbers(world, &mut van, 0..5);
        world.boot(dead);
        await_queue(world, dead, "$delayed", "messages", 1);
        expect_no_publish(world, &mut van, 5 * SECOND);
    }
}
