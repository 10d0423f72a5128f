//! Nodes that are removed, leave and rejoin, or have skewed clocks.

use primer_harness::{Broker, Launch, ScratchDir, TIMEOUT, peers, port::free_port};

use crate::cluster::fixture::{
    Cluster, DATA, SECRET, await_messages, await_ready, cluster_args, eventually, expect_numbers, json, primer,
    publish_numbers, status_of, worker,
};

#[test]
#[ignore = "slow"]
fn removed_node_is_rejected_with_rejoin_hint() {
    let mut cluster = Cluster::start_with(2, DATA);
    eventually("the other node is safe to stop", || {
        primer(&cluster.nodes[0], &["cluster", "ready", "node1"]).status.success()
    });
    cluster.client(1, "").publish("$queue/jobs", "x", 1);
    cluster.nodes[1].kill9();
    assert_eq!(primer(&cluster.nodes[0], &["cluster", "ready", "node1"]).status.code(), Some(1));
    let id = json(&cluster.nodes[0], &["cluster", "forget", "node1"])["id"].as_str().expect("an identifier").to_owned();
    cluster.nodes[0].restart();
    cluster.nodes[1].respawn_without_waiting();
    assert_eq!(cluster.nodes[1].wait(TIMEOUT).and_then(|status| status.code()), Some(1));
    assert!(cluster.nodes[1].stderr().contains(&format!("`primer cluster forget --undo {id}`")));
    assert!(status_of(&cluster.nodes[0], 1).is_null());
    json(&cluster.nodes[0], &["cluster", "forget", "--undo", &id]);
    cluster.nodes[1].start_again();
    await_ready(&cluster.nodes[0]);
}

/// A stolen node may keep running, and used to receive every new secret.
#[test]
fn forget_with_force_removes_connected_node() {
    let mut cluster = Cluster::start_with(3, DATA);
    let refusal = primer(&cluster.nodes[0], &["cluster", "forget", "node2"]);
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("--force"), "{refusal:?}");
    json(&cluster.nodes[0], &["cluster", "forget", "--force", "node2"]);
    assert_eq!(cluster.nodes[2].wait(TIMEOUT).and_then(|status| status.code()), Some(1));
    for node in &cluster.nodes[..2] {
        eventually("the node is no longer listed", || status_of(node, 2).is_null());
    }
}

/// Regression: deletions were kept only in memory, so a node that had missed one resurrected the entry.
#[test]
#[ignore = "slow"]
fn offline_node_does_not_resurrect_deleted_bridge() {
    let mut cluster = Cluster::start_with(2, DATA);
    let has_bridge = |node: &Broker, name| primer(node, &["bridge", "show", name]).status.success();
    let create = |node: &Broker, name| json(node, &["bridge", "create", name, "mqtt://127.0.0.1:1", "--out", "a/#"]);
    create(&cluster.nodes[1], "old");
    eventually("both nodes have the bridge", || has_bridge(&cluster.nodes[0], "old"));
    cluster.nodes[1].terminate();
    cluster.nodes[1].wait(TIMEOUT).expect("the node must stop");
    json(&cluster.nodes[0], &["bridge", "rm", "old"]);
    create(&cluster.nodes[0], "new");
    cluster.nodes[0].restart();
    cluster.nodes[1].start_again();
    eventually("the nodes have merged", || has_bridge(&cluster.nodes[1], "new"));
    eventually("the bridge is deleted", || cluster.nodes.iter().all(|node| !has_bridge(node, "old")));
}

#[test]
#[ignore = "slow"]
fn flapping_node_is_flagged_and_loses_no_messages() {
    let mut cluster = Cluster::start(2);
    let mut reader = worker(&cluster.nodes[1], "news");
    for round in 0..3 {
        cluster.nodes[1].pause();
        publish_numbers(&cluster.nodes[0], "news", round..round + 1);
        eventually("the node is unresponsive", || status_of(&cluster.nodes[0], 1)["state"] != "connected");
        cluster.nodes[1].resume();
        eventually("the node is back", || status_of(&cluster.nodes[0], 1)["state"] == "connected");
    }
    assert_eq!(status_of(&cluster.nodes[0], 1)["is_unsteady"], true);
    expect_numbers(&mut reader, 0..3);
}

#[test]
#[ignore = "needs faketime"]
fn clock_skew_is_reported_and_expires_nothing_early() {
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
    eventually("the status shows the clock skew", || status_of(&nodes[1], 0)["clock"] == "behind");
    json(&nodes[1], &["queue", "create", "jobs", "--ttl", "10m"]);
    publish_numbers(&nodes[0], "$delayed/200000/$queue/jobs", 9..10);
    publish_numbers(&nodes[0], "$queue/jobs", 0..1);
    publish_numbers(&nodes[1], "$delayed/1/$queue/jobs", 1..2);
    // Regression: a node that started after a clock jump expired the messages on every node.
    nodes[1].kill9();
    folder.write("1", "+366d");
    nodes[1].start_again();
    let mut client = worker(&nodes[1], "$queue/jobs");
    expect_numbers(&mut client, 0..2);
    nodes.iter().for_each(|node| await_messages(node, "jobs", 1));
}
