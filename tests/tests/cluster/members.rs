//! Nodes that are removed, that come and go, or whose clocks are wrong.

use primer_harness::{Broker, Launch, ScratchDir, TIMEOUT, peers, port::free_port};

use crate::cluster::{
    fixture::{
        Cluster, DATA, SECRET, await_messages, await_ready, cluster_args, eventually, expect_numbers, json, primer,
        publish_numbers, status_of, worker,
    },
    wills::device,
};

#[test]
#[ignore = "slow"]
fn a_removed_node_is_refused_and_says_how_to_come_back() {
    let mut cluster = Cluster::start_with(2, DATA);
    eventually("the other node may be stopped", || {
        primer(&cluster.nodes[0], &["cluster", "ready", "node1"]).status.success()
    });
    cluster.client(1, "").publish("$queue/jobs", "x", 1);
    cluster.nodes[1].kill9();
    assert_eq!(primer(&cluster.nodes[0], &["cluster", "ready", "node1"]).status.code(), Some(1));
    let id = json(&cluster.nodes[0], &["cluster", "forget", "node1"])["id"].as_str().expect("an identifier").to_owned();
    cluster.nodes[0].restart();
    cluster.nodes[1].begin_again();
    assert_eq!(cluster.nodes[1].wait(TIMEOUT).and_then(|status| status.code()), Some(1));
    assert!(cluster.nodes[1].stderr().contains(&format!("`primer cluster forget --undo {id}`")));
    assert!(status_of(&cluster.nodes[0], 1).is_null());
    json(&cluster.nodes[0], &["cluster", "forget", "--undo", &id]);
    cluster.nodes[1].start_again();
    await_ready(&cluster.nodes[0]);
}

/// A thief does not stop the node, which then got each new secret.
#[test]
fn a_connected_node_is_thrown_out_by_force() {
    let mut cluster = Cluster::start_with(3, DATA);
    let refusal = primer(&cluster.nodes[0], &["cluster", "forget", "node2"]);
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("--force"), "{refusal:?}");
    json(&cluster.nodes[0], &["cluster", "forget", "--force", "node2"]);
    assert_eq!(cluster.nodes[2].wait(TIMEOUT).and_then(|status| status.code()), Some(1));
    for node in &cluster.nodes[..2] {
        eventually("the node is not listed", || status_of(node, 2).is_null());
    }
}

/// Members were known only from the rows of running nodes, and so were the wills of clients without a session.
#[test]
#[ignore = "slow"]
fn a_node_that_stays_off_after_a_power_cut_is_listed_has_its_wills_published_and_can_be_forgotten() {
    let mut cluster = Cluster::start_with(2, DATA);
    let _sensor = device(&cluster.nodes[1], "sensor", 0);
    // The commit of this publish takes the earlier changes along.
    cluster.client(0, "").publish_retained("anything", "x", 1);
    cluster.nodes[0].pause();
    cluster.nodes[1].kill9();
    cluster.nodes[0].restart();
    assert_eq!(status_of(&cluster.nodes[0], 1)["state"], "lost");
    eventually("the will has come", || worker(&cluster.nodes[0], "state/sensor").recv().text() == "offline");
    json(&cluster.nodes[0], &["cluster", "forget", "node1"]);
    cluster.nodes[0].restart();
    assert!(status_of(&cluster.nodes[0], 1).is_null());
}

/// A deletion lasted only in the memory of running nodes, so a node that had missed it brought the entry back.
#[test]
#[ignore = "slow"]
fn a_bridge_that_is_deleted_while_a_node_is_off_stays_deleted_over_a_restart() {
    let mut cluster = Cluster::start_with(2, DATA);
    let has_bridge = |node: &Broker, name| primer(node, &["bridge", "show", name]).status.success();
    let create = |node: &Broker, name| json(node, &["bridge", "create", name, "mqtt://127.0.0.1:1", "--out", "a/#"]);
    create(&cluster.nodes[1], "old");
    eventually("both nodes have the bridge", || has_bridge(&cluster.nodes[0], "old"));
    cluster.nodes[1].terminate();
    cluster.nodes[1].wait(TIMEOUT).expect("the node stops");
    json(&cluster.nodes[0], &["bridge", "rm", "old"]);
    create(&cluster.nodes[0], "new");
    cluster.nodes[0].restart();
    cluster.nodes[1].start_again();
    eventually("the nodes have merged", || has_bridge(&cluster.nodes[1], "new"));
    eventually("the bridge is gone", || cluster.nodes.iter().all(|node| !has_bridge(node, "old")));
}

#[test]
#[ignore = "slow"]
fn a_node_that_falls_silent_twice_is_unsteady_and_still_gets_everything() {
    let mut cluster = Cluster::start(2);
    let mut reader = worker(&cluster.nodes[1], "news");
    for round in 0..3 {
        cluster.nodes[1].pause();
        publish_numbers(&cluster.nodes[0], "news", round..round + 1);
        eventually("the node is silent", || status_of(&cluster.nodes[0], 1)["state"] != "connected");
        cluster.nodes[1].resume();
        eventually("the node is back", || status_of(&cluster.nodes[0], 1)["state"] == "connected");
    }
    assert_eq!(status_of(&cluster.nodes[0], 1)["is_unsteady"], true);
    expect_numbers(&mut reader, 0..3);
}

#[test]
#[ignore = "needs faketime"]
fn a_clock_that_is_a_year_ahead_raises_an_alarm_and_ends_nothing_early() {
    let library = peers::faketime();
    let ports = [free_port(), free_port()];
    let join = format!("{SECRET}@127.0.0.1:{}", ports[0]);
    let folder = ScratchDir::new("clocks");
    let mut nodes = [(0, "+0"), (1, "+365d")].map(|(at, offset)| {
        let own = cluster_args(&format!("node{at}"), ports[at]);
        let args: Vec<&str> = own.iter().map(String::as_str).chain(["--join", &join]).collect();
        Launch::new()
            .args(&args)
            .env("LD_PRELOAD", &library.to_string_lossy())
            .args(DATA)
            .env("FAKETIME_TIMESTAMP_FILE", &folder.write(&at.to_string(), offset).to_string_lossy())
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .start()
    });
    assert!(nodes[0].wait_for_line("peer clock is more than a minute").contains("ahead node=\"node1\""));
    eventually("the status shows it", || status_of(&nodes[1], 0)["clock"] == "behind");
    json(&nodes[1], &["queue", "create", "jobs", "--ttl", "10m"]);
    publish_numbers(&nodes[0], "$delayed/200000/$queue/jobs", 9..10);
    publish_numbers(&nodes[0], "$queue/jobs", 0..1);
    publish_numbers(&nodes[1], "$delayed/1/$queue/jobs", 1..2);
    // Regression: after a jump of its clock, a starting node let the messages expire at all nodes.
    nodes[1].kill9();
    folder.write("1", "+366d");
    nodes[1].start_again();
    let mut client = worker(&nodes[1], "$queue/jobs");
    expect_numbers(&mut client, 0..2);
    nodes.iter().for_each(|node| await_messages(node, "jobs", 1));
}
