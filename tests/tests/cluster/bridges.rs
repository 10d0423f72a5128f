//! One cluster node runs a bridge, and another takes over when it fails.

use primer_harness::{Broker, Client, cli::against, http::Http};
use serde_json::{Value, json};

use crate::{
    bridge::database::Database,
    cluster::fixture::{
        Cluster, DATA, Sites, await_messages, eventually, expect_numbers, json, publish_numbers, worker,
    },
};

/// Returns the bridge's status on one node, or `null` if the node does not know about the bridge yet.
pub(super) fn status_at(nodes: &[Broker], at: usize) -> Value {
    let shown = against(&nodes[at], &format!("bridge show up --json --node node{at}"));
    serde_json::from_str(&shown.stdout).unwrap_or_default()
}

/// Creates a bridge on the first node. Returns the index of the node that runs it, once all nodes agree.
fn create(nodes: &[Broker], far: &Broker, options: &[&str]) -> usize {
    let address = format!("mqtt://{}", far.addr());
    json(&nodes[0], &[&["bridge", "create", "up", &address, "--out", "a/#", "--in", "do/#"], options].concat());
    let all = || (0..nodes.len()).map(|at| status_at(nodes, at)).collect::<Vec<Value>>();
    eventually("all nodes see the connection", || all().iter().all(|status| status["is_connected"] == true));
    let states: Vec<_> = all().iter().map(|status| status["state"] == "connected").collect();
    assert_eq!(states.iter().filter(|is| **is).count(), 1);
    states.iter().position(|is| *is).expect("a node")
}

#[test]
#[ignore = "slow"]
fn messages_from_all_nodes_cross_one_bridge_connection_once() {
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
#[ignore = "slow"]
fn any_node_shows_bridge_state_and_cluster_wide_counters() {
    let mut cluster = Cluster::start_with(3, DATA);
    let far = Broker::start();
    let first = create(&cluster.nodes, &far, &[]);
    let asked = (first + 1) % 3;
    let shown = |cluster: &Cluster| json(&cluster.nodes[asked], &["bridge", "show", "up"]);
    publish_numbers(&cluster.nodes[asked], "a/1", 0..10);
    eventually("the counters of the bridge's node are shown", || shown(&cluster)["counters"]["acknowledged"] == 10);
    let all = shown(&cluster);
    assert_eq!(json!([all["state"], all["node"], all["missing"]]), json!(["connected", format!("node{first}"), []]));
    let own = status_at(&cluster.nodes, asked);
    assert_eq!(json!([own["state"], own["counters"]["acknowledged"]]), json!(["standby", 0]));
    let http = Http::as_role(&cluster.nodes[asked], "viewer");
    http.expect("GET bridges", 200, &[r#""state":"connected""#, r#""acknowledged":10"#]);
    http.expect(&format!("GET bridges/up?node=node{asked}"), 200, &[r#""state":"standby""#]);
    http.expect("GET bridges?node=node9", 404, &[r#"node \"node9\" not found"#]);
    http.expect("GET bridges/up/metrics", 200, &[r#""success":0"#]);
    http.poll_until_body_contains("/metrics", &["primer_bridge_acked_total{bridge=\"up\"} 0\n"]);

    // The bridge moves, and its original node keeps the count of the first ten.
    let pinned = (first + 2) % 3;
    json(&cluster.nodes[asked], &["bridge", "update", "up", &format!("--node=node{pinned}")]);
    eventually("the bridge has moved", || status_at(&cluster.nodes, first)["state"] == "standby");
    publish_numbers(&cluster.nodes[asked], "a/1", 10..15);
    eventually("the counters of both nodes are summed", || shown(&cluster)["counters"]["acknowledged"] == 15);
    assert_eq!(shown(&cluster)["node"], format!("node{pinned}"));
    // Messages whose completion had reached only the killed node would be sent again.
    for node in &cluster.nodes {
        await_messages(node, "bridge/up", 0);
    }
    cluster.nodes[first].kill9();
    against(&cluster.nodes[asked], "bridge ls").printed(0, &[&format!("no response from node{first}")]);
    let listed = http.expect("GET bridges", 200, &[r#""acknowledged":5"#]);
    assert_eq!(listed.header("x-missing-nodes"), format!("node{first}"));
}

#[test]
#[ignore = "slow"]
fn bridge_fails_over_when_its_node_loses_power() {
    let mut cluster = Cluster::start_with(2, DATA);
    let far = Broker::start();
    // MQTT 3.1.1 has no marks, which would let the remote drop the duplicates.
    let first = create(&cluster.nodes, &far, &["--remote-version=3.1.1", "--receive-maximum=50", "--rate=1000"]);
    let mut there = worker(&far, "a/#");
    let mut here = worker(&cluster.nodes[1 - first], "do/#");
    publish_numbers(&cluster.nodes[first], "a/1", 0..3_000);
    expect_numbers(&mut there, 0..1_000);
    cluster.nodes[first].pause();
    let mut next = 1_000;
    let mut twice = 0;
    publish_numbers(&far, "do/1", 0..100);
    eventually("the take-over", || status_at(&cluster.nodes, 1 - first)["state"] == "connected");
    expect_numbers(&mut here, 0..100);
    while next < 3_000 {
        let number: u32 = there.recv().text().parse().expect("a number");
        assert!(number <= next, "message {next} was lost");
        *(if number == next { &mut next } else { &mut twice }) += 1;
    }
    assert!(twice <= 50, "{twice} twice");
    cluster.nodes[first].kill9();
}

/// Regression: the node that won the election after the heal waited out its backoff of up to a minute.
#[test]
#[ignore = "slow"]
fn bridge_resumes_after_partition_whichever_side_had_session() {
    let sites = Sites::start(2);
    let far = Broker::start();
    let first = create(&sites.nodes, &far, &["--retry=[1,600]"]);
    let is = |at: usize, state: &str| status_at(&sites.nodes, at)["state"] == state;
    let mut there = worker(&far, "a/#");
    sites.split(&[0, 1]);
    eventually("the other side has taken over the session", || is(1 - first, "connected") && is(first, "disconnected"));
    json(&sites.nodes[first], &["bridge", "retry", "up"]);
    eventually("the first side has regained the session", || is(first, "connected") && is(1 - first, "disconnected"));
    sites.heal();
    eventually("one node is on standby", || is(0, "standby") || is(1, "standby"));
    for node in &sites.nodes {
        publish_numbers(node, "a/1", 0..10);
        expect_numbers(&mut there, 0..10);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_are_inserted_once_despite_partition_and_node_failure() {
    let database = Database::start();
    let mut sites = Sites::start(2);
    let create = ["bridge", "create", "up", &database.address(), "--out", "a/#", "--batch=20", "--rate=500"];
    json(&sites.nodes[0], &create);
    let are_all = |nodes: &[Broker], key: &str, value: Value| (0..2).all(|at| status_at(nodes, at)[key] == value);
    eventually("all nodes see the connection", || are_all(&sites.nodes, "is_connected", true.into()));
    // The messages stay in the outbox until the partition, so that both sides send all of them.
    json(&sites.nodes[0], &["bridge", "pause", "up"]);
    eventually("the bridge is paused", || are_all(&sites.nodes, "state", "paused".into()));
    publish_numbers(&sites.nodes[0], "a/1", 0..250);
    publish_numbers(&sites.nodes[1], "a/1", 250..500);
    sites.split(&[0, 1]);
    for node in &sites.nodes {
        json(node, &["bridge", "resume", "up"]);
    }
    eventually("both sides are writing", || are_all(&sites.nodes, "state", "connected".into()));
    database.await_rows("messages", 500);
    eventually("both outboxes are empty", || are_all(&sites.nodes, "backlog", 0.into()));
    sites.heal();
    eventually("one node is on standby", || (0..2).any(|at| status_at(&sites.nodes, at)["state"] == "standby"));
    let writer = usize::from(status_at(&sites.nodes, 0)["state"] == "standby");
    publish_numbers(&sites.nodes[1 - writer], "a/1", 500..2_500);
    sites.nodes[writer].kill9();
    database.await_rows("messages", 2_500);
    eventually("the outbox is empty", || status_at(&sites.nodes, 1 - writer)["backlog"] == 0);
    database.expect_each_once(2_500);
    assert!(database.log().contains("duplicate key"), "expected at least one message to be resent");
}
