//! Covers the main path and each guarantee in the README once, with real processes.
//!
//! These tests stay in the quick tier no matter how long they take. The flash wear guarantee is tested in
//! `durable/wear.rs`, and the replay guarantee in `tests/simulation/src/sweep.rs`.

use std::ops::Range;

use primer_harness::{Broker, Client, SILENCE, wire};

use crate::cluster::fixture::{
    Cluster, DATA, Sites, apply, await_messages, await_ready, expect_numbers, json, leader_of, publish_numbers, resume,
    subscribe_and_leave, worker,
};

/// Expects the numbers in order. Duplicates are allowed, as QoS 1 permits after losing a node.
#[track_caller]
fn expect_at_least_once(worker: &mut Client, numbers: Range<u32>) {
    let mut next = numbers.start;
    while next < numbers.end {
        let number: u32 = worker.recv().text().parse().expect("a number");
        assert!(number <= next, "received {number} before {next}");
        next = next.max(number + 1);
    }
}

#[test]
fn readings_reach_worker_through_rule_and_queue_despite_kill() {
    let mut cluster = Cluster::start_with(2, DATA);
    let nodes = &mut cluster.nodes;
    json(&nodes[0], &["queue", "create", "jobs"]);
    apply(nodes, r#"rule("r", "plant/#", |msg| { if msg.level(1) == "boiler" { enqueue("jobs", msg); } ok });"#);
    let killed = leader_of(&nodes[0], "rules/r");
    let survivor = 1 - killed;

    publish_numbers(&nodes[killed], "plant/door", 1000..1010);
    publish_numbers(&nodes[killed], "plant/boiler", 0..100);
    nodes[killed].kill9();
    publish_numbers(&nodes[survivor], "plant/boiler", 100..200);
    await_messages(&nodes[survivor], "rules/r", 0);

    // The second hundred now exist only on the survivor's disk.
    nodes[survivor].restart();
    nodes[killed].start_again();
    nodes.iter().for_each(await_ready);
    expect_at_least_once(&mut worker(&nodes[killed], "$queue/jobs"), 0..200);
}

#[test]
fn acked_message_survives_kill() {
    let mut broker = Broker::with_args(DATA);
    json(&broker, &["queue", "create", "jobs", "--bind", "plant/#"]);
    subscribe_and_leave(&broker, "archive", "plant/#");
    publish_numbers(&broker, "plant/boiler", 0..100);
    broker.restart();
    expect_numbers(&mut resume(&broker, "archive"), 0..100);
    expect_numbers(&mut worker(&broker, "$queue/jobs"), 0..100);
}

/// With `cluster.under_replicated = "wait"`, an unresponsive second node doesn't end the wait, so the test doesn't race
/// a timer.
#[test]
fn ack_waits_for_replica_on_second_node() {
    let mut cluster = Cluster::start_with(2, &["--data", "data", "--set", "cluster.under_replicated=wait"]);
    let [first, second] = &mut cluster.nodes[..] else { unreachable!() };
    json(first, &["queue", "create", "jobs"]);
    subscribe_and_leave(first, "archive", "plant/#");
    let mut device = Client::v5(first.addr(), "device");
    for topic in ["$queue/jobs", "plant/boiler"] {
        await_ready(first);
        second.pause();
        device.send(&wire::publish(device.version(), topic, b"hot").qos(1, 1).build());
        device.raw().expect_silence(2 * SILENCE);
        second.resume();
        assert_eq!(device.await_ack(wire::Ack::Puback, 1), 0, "{topic}");
    }
}

#[test]
fn partitioned_nodes_accept_and_merge_messages() {
    let sites = Sites::start(2);
    let [first, second] = &sites.nodes[..] else { unreachable!() };
    json(first, &["queue", "create", "jobs", "--bind", "plant/#"]);
    subscribe_and_leave(first, "archive", "plant/#");
    sites.split(&[0, 1]);
    publish_numbers(first, "plant/boiler", 0..50);
    publish_numbers(second, "plant/pump", 50..100);
    sites.heal();
    for mut consumer in [resume(second, "archive"), worker(first, "$queue/jobs")] {
        let mut messages = consumer.recv_publishes(100);
        // The sort is stable, so the order within each side is checked too.
        let number = |message: &wire::Publish| message.text().parse::<u32>().expect("a number");
        messages.sort_by_key(|message| number(message) >= 50);
        assert_eq!(messages.iter().map(number).collect::<Vec<_>>(), Vec::from_iter(0..100));
    }
}
