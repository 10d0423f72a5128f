//! One node of a cluster runs a bridge, and another one takes over.

use std::time::Instant;

use primer_harness::{Broker, Client};

use crate::{
    bridge::database::Database,
    cluster::fixture::{Cluster, DATA, Sites, eventually, expect_numbers, json, primer, publish_numbers, worker},
};

/// Creates a bridge at the first node. Returns the number of the node that runs the bridge, once all nodes know that.
fn create(nodes: &[Broker], far: &Broker, keys: &[&str]) -> usize {
    let address = format!("mqtt://{}", far.addr());
    json(&nodes[0], &[&["bridge", "create", "up", &address, "--out", "a/#", "--in", "do/#"], keys].concat());
    let status =
        |node| serde_json::from_slice(&primer(node, &["bridge", "show", "up", "--json"]).stdout).unwrap_or_default();
    let all = || nodes.iter().map(status).collect::<Vec<serde_json::Value>>();
    eventually("all nodes see the connection", || all().iter().all(|one| one["is_connected"] == true));
    let states: Vec<_> = all().iter().map(|one| one["state"] == "connected").collect();
    assert_eq!(states.iter().filter(|is| **is).count(), 1);
    states.iter().position(|is| *is).expect("a node")
}

#[test]
fn the_messages_of_all_nodes_cross_one_connection_once() {
    let cluster = Cluster::start(3);
    let far = Broker::start();
    create(&cluster.nodes, &far, &[]);
    let mut there = worker(&far, "a/#");
    for node in &cluster.nodes {
        publish_numbers(node, "a/1", 0..100);
        expect_numbers(&mut there, 0..100);
    }
    let mut readers: Vec<Client> = cluster.nodes.iter().map(|node| worker(node, "do/#")).collect();
    publish_numbers(&far, "do/1", 0..100);
    readers.iter_mut().for_each(|reader| expect_numbers(reader, 0..100));
    there.expect_no_publish_before_ping();
}

#[test]
fn another_node_goes_on_when_the_node_of_the_bridge_loses_power() {
    let mut cluster = Cluster::start_with(2, DATA);
    let far = Broker::start();
    // MQTT 3.1.1 has no marks, by which the remote would drop the repetitions.
    let first = create(&cluster.nodes, &far, &["version=3.1.1", "receive_maximum=50", "rate=1000"]);
    let mut there = worker(&far, "a/#");
    let mut here = worker(&cluster.nodes[1 - first], "do/#");
    publish_numbers(&cluster.nodes[first], "a/1", 0..3_000);
    expect_numbers(&mut there, 0..1_000);
    cluster.nodes[first].pause();
    let silent_since = Instant::now();
    let mut next = 1_000;
    let mut twice = 0;
    publish_numbers(&far, "do/1", 0..100);
    eventually("the take-over", || json(&cluster.nodes[1 - first], &["bridge", "show", "up"])["state"] == "connected");
    let took = silent_since.elapsed();
    expect_numbers(&mut here, 0..100);
    while next < 3_000 {
        let number: u32 = there.recv().text().parse().expect("a number");
        assert!(number <= next, "{next} is lost");
        *(if number == next { &mut next } else { &mut twice }) += 1;
    }
    println!("take-over after {took:.1?}: 3,000 acknowledged, 0 lost, {twice} twice");
    assert!(twice <= 50, "{twice} twice");
    cluster.nodes[first].kill9();
}

/// Regression: the node that won the election after the heal sat out its pause of up to a minute.
#[test]
fn the_bridge_goes_on_after_a_split_whichever_side_had_the_session_last() {
    let sites = Sites::start(2);
    let far = Broker::start();
    let first = create(&sites.nodes, &far, &["retry=[1,600]"]);
    let is = |at: usize, state: &str| json(&sites.nodes[at], &["bridge", "show", "up"])["state"] == state;
    let mut there = worker(&far, "a/#");
    sites.split(&[0, 1]);
    eventually("the other side has taken the session", || is(1 - first, "connected") && is(first, "disconnected"));
    json(&sites.nodes[first], &["bridge", "retry", "up"]);
    eventually("the first side has it back", || is(first, "connected") && is(1 - first, "disconnected"));
    sites.heal();
    eventually("one node rests", || is(0, "standby") || is(1, "standby"));
    for node in &sites.nodes {
        publish_numbers(node, "a/1", 0..10);
        expect_numbers(&mut there, 0..10);
    }
}

#[test]
fn each_message_is_in_the_table_once_although_both_sides_of_a_split_write_it_and_a_node_dies() {
    let Some(database) = Database::start() else { return };
    let mut sites = Sites::start(2);
    let create = ["bridge", "create", "up", &database.address(), "--out", "a/#", "batch=20", "rate=500"];
    json(&sites.nodes[0], &create);
    let status = |node: &Broker| -> serde_json::Value {
        serde_json::from_slice(&primer(node, &["bridge", "show", "up", "--json"]).stdout).unwrap_or_default()
    };
    let are_all =
        |nodes: &[Broker], key: &str, value: serde_json::Value| nodes.iter().all(|one| status(one)[key] == value);
    eventually("all nodes see the connection", || are_all(&sites.nodes, "is_connected", true.into()));
    publish_numbers(&sites.nodes[0], "a/1", 0..2_000);
    publish_numbers(&sites.nodes[1], "a/1", 2_000..4_000);
    sites.split(&[0, 1]);
    eventually("both sides write", || are_all(&sites.nodes, "state", "connected".into()));
    database.await_rows("messages", 4_000);
    sites.heal();
    eventually("one node rests", || sites.nodes.iter().any(|node| status(node)["state"] == "standby"));
    let writer = usize::from(status(&sites.nodes[0])["state"] == "standby");
    publish_numbers(&sites.nodes[1 - writer], "a/1", 4_000..6_000);
    sites.nodes[writer].kill9();
    database.await_rows("messages", 6_000);
    eventually("the outbox is empty", || status(&sites.nodes[1 - writer])["backlog"] == 0);
    database.expect_each_once(6_000);
    assert!(database.log().contains("duplicate key"), "no message has come twice");
}
