//! Tests dead letters in a queue with several consumer groups, on one node and in clusters.

use primer_harness::{Broker, SILENCE, TIMEOUT, cli::against};
use serde_json::Value;

use crate::cluster::fixture::{Sites, await_messages, await_ready, json, publish_numbers};

const GROUPS: [&str; 3] = ["billing", "shipping", "audit"];

/// Starts a site with an `orders` queue that has all of [`GROUPS`].
fn start(nodes: usize, options: &[&str]) -> Sites {
    let sites = Sites::start(nodes);
    json(&sites.nodes[0], &[&["queue", "create", "orders", "--copies", "all"], options].concat());
    take_all(&sites.nodes[0], [&[], &[], &[]]);
    sites
}

/// Consumes all of a group's messages, settles them with `verdict`, and checks that they are the `expected` numbers.
#[track_caller]
fn take(node: &Broker, group: &str, verdict: &str, expected: &[u32]) {
    let get = |options: &str| against(node, &format!("queue get orders --group {group} {verdict} {options}")).stdout;
    let mut output = String::new();
    if !expected.is_empty() {
        output = get(&format!("-n {} --wait {}", expected.len(), TIMEOUT.as_secs()));
    }
    output += &get(&format!("-n 100 --wait {}ms", SILENCE.as_millis()));
    let mut numbers: Vec<u32> = output.lines().map(|line| line.parse().expect("a number")).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, expected, "group {group}");
}

/// Acknowledges the messages of each of [`GROUPS`], and checks that they are the `expected` numbers.
#[track_caller]
fn take_all(node: &Broker, expected: [&[u32]; 3]) {
    for (group, numbers) in GROUPS.into_iter().zip(expected) {
        take(node, group, "--ack", numbers);
    }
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
        take(&sites.nodes[at % nodes], group, verdict, &[0, 1, 2]);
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
    take_all(&sites.nodes[0], [&[], &[0, 1, 2], &[0, 1, 2]]);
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
    take(node, "billing", "--ack", &[0]);
    publish_numbers(node, "$queue/orders", 1..3);
    take_all(node, [&[1, 2], &[1, 2], &[1, 2]]);
    move_back(node);
    take_all(node, [&[], &[0], &[0]]);
}

#[test]
fn dead_letter_of_deleted_group_stays_unless_target_is_named() {
    let sites = start(1, &[]);
    let node = &sites.nodes[0];
    publish_numbers(node, "$queue/orders", 0..1);
    GROUPS
        .into_iter()
        .zip(["--ack", "--ack", "--reject"])
        .for_each(|(group, verdict)| take(node, group, verdict, &[0]));
    json(node, &["queue", "group", "rm", "orders", "audit"]);
    let moved = against(node, "queue move orders --dead").stdout;
    let hint = moved.split('`').nth(1).and_then(|hint| hint.strip_prefix("primer ")).expect(&moved);
    take(node, "billing", "--ack", &[]);
    against(node, hint).text();
    take(node, "billing", "--ack", &[0]);
}
