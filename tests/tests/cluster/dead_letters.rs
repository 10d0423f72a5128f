//! Tests dead letters in a queue with several consumer groups, on one node and in clusters.

use primer_harness::{Broker, cli::against};
use serde_json::Value;

use crate::cluster::fixture::{Sites, await_messages, await_ready, json, publish_numbers};

const GROUPS: [&str; 3] = ["billing", "shipping", "audit"];

/// Starts a site with an `orders` queue that has all of [`GROUPS`].
fn start(nodes: usize, options: &[&str]) -> Sites {
    let sites = Sites::start(nodes);
    json(&sites.nodes[0], &[&["queue", "create", "orders", "--copies", "all"], options].concat());
    GROUPS.iter().for_each(|group| assert_eq!(take(&sites.nodes[0], group, "--ack"), [0_u32; 0]));
    sites
}

/// Consumes all of a group's messages and settles them with `verdict`.
fn take(node: &Broker, group: &str, verdict: &str) -> Vec<u32> {
    let output = against(node, &format!("queue get orders --group {group} {verdict} -n 100 --wait 500ms"));
    let mut numbers = Vec::from_iter(output.stdout.lines().map(|line| line.parse().expect("a number")));
    numbers.sort_unstable();
    numbers
}

fn move_back(node: &Broker) -> Value {
    json(node, &["queue", "move", "orders", "--dead"])
}

/// Regression: one group acknowledged an order and two rejected it. After the move, all three received it twice more.
fn dead_letter_returns_only_to_failed_group(nodes: usize) {
    let mut sites = start(nodes, &[]);
    let last = nodes - 1;
    publish_numbers(&sites.nodes[last], "$queue/orders", 0..3);
    for (at, (group, verdict)) in GROUPS.into_iter().zip(["--ack", "--reject", "--reject"]).enumerate() {
        assert_eq!(take(&sites.nodes[at % nodes], group, verdict), [0, 1, 2]);
    }
    await_messages(&sites.nodes[last], "$dead/orders", 6);
    assert_eq!(move_back(&sites.nodes[last])["moved"], 6);
    if nodes > 1 {
        sites.nodes.iter().for_each(await_ready);
    }
    sites.nodes.iter_mut().for_each(Broker::kill9);
    sites.nodes.iter_mut().for_each(Broker::start_again);
    sites.heal();
    await_messages(&sites.nodes[0], "orders", 6);
    assert_eq!(GROUPS.map(|group| take(&sites.nodes[0], group, "--ack")), [vec![], vec![0, 1, 2], vec![0, 1, 2]]);
    await_messages(&sites.nodes[last], "orders", 0);
}

#[test]
fn dead_letter_returns_only_to_failed_group_on_one_node() {
    dead_letter_returns_only_to_failed_group(1);
}

#[test]
#[ignore = "slow"]
fn dead_letter_returns_only_to_failed_group_in_cluster() {
    [2, 3].into_iter().for_each(dead_letter_returns_only_to_failed_group);
}

#[test]
fn overflow_dead_letter_skips_group_that_acknowledged_it() {
    let sites = start(1, &["--max-messages", "2", "--overflow", "dead_letter"]);
    let node = &sites.nodes[0];
    publish_numbers(node, "$queue/orders", 0..1);
    assert_eq!(take(node, "billing", "--ack"), [0]);
    publish_numbers(node, "$queue/orders", 1..3);
    assert_eq!(GROUPS.map(|group| take(node, group, "--ack")), [[1, 2]; 3]);
    move_back(node);
    assert_eq!(GROUPS.map(|group| take(node, group, "--ack")), [vec![], vec![0], vec![0]]);
}

#[test]
fn dead_letter_of_deleted_group_stays_unless_target_is_named() {
    let sites = start(1, &[]);
    let node = &sites.nodes[0];
    publish_numbers(node, "$queue/orders", 0..1);
    GROUPS
        .into_iter()
        .zip(["--ack", "--ack", "--reject"])
        .for_each(|(group, verdict)| drop(take(node, group, verdict)));
    json(node, &["queue", "group", "rm", "orders", "audit"]);
    let moved = against(node, "queue move orders --dead").stdout;
    let hint = moved.split('`').nth(1).and_then(|hint| hint.strip_prefix("primer ")).expect(&moved);
    assert_eq!(take(node, "billing", "--ack"), [0_u32; 0]);
    against(node, hint).text();
    assert_eq!(take(node, "billing", "--ack"), [0]);
}
