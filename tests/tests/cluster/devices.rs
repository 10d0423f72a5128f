//! Tests that the registry, presence and twins are shared across a cluster.

use std::time::Duration;

use primer_harness::{
    Broker, Client, ScratchDir,
    wire::{Version, Will, connect},
};
use serde_json::{Value, json};

use crate::cluster::fixture::{Cluster, Pair, eventually, json, pair, resume};

/// Returns a directory containing a `devices.toml` configuration.
fn configured(lines: &str) -> ScratchDir {
    let folder = ScratchDir::new("devices");
    std::fs::write(folder.file("devices.toml"), format!("[devices]\n{lines}")).expect("a file");
    folder
}

fn watch(node: &Broker, filter: &str) -> Client {
    let mut client = Client::v5(node.addr(), "");
    client.subscribe(filter, 1);
    client
}

#[track_caller]
fn next(watcher: &mut Client) -> Value {
    let message = watcher.recv();
    let state: Value = serde_json::from_slice(&message.payload).expect("JSON");
    json!([message.topic.split('/').nth(1), state["online"], state["number"], state["reason"]])
}

fn presence(node: &Broker, id: &str) -> Value {
    let device = json(node, &["device", "show", id]);
    json!([device["online"], device["number"], device["node"]])
}

#[test]
fn secrets_and_removals_apply_on_all_nodes_even_if_down() {
    let mut cluster = Cluster::start_with(2, &["--data", "data"]);
    let added = json(&cluster.nodes[0], &["device", "create", "p1", "p2"]);
    let way = |at: usize| connect(Version::V5, "").user(added["devices"][at]["secret"].as_str().expect("a secret"));
    let mut pump = Client::open(cluster.nodes[1].addr(), &way(0).will(Will::new("ghost", b"x").retain()));
    json(&cluster.nodes[0], &["device", "rm", "p1"]);
    pump.expect_closed();
    watch(&cluster.nodes[1], "ghost").expect_no_publish(Duration::from_millis(200));
    cluster.nodes[1].kill9();
    json(&cluster.nodes[0], &["device", "rm", "p2"]);
    cluster.nodes[0].restart();
    cluster.nodes[1].start_again();
    for node in &cluster.nodes {
        eventually("both devices are removed", || json(node, &["device", "ls"])["devices"] == json!([]));
        assert_eq!(Client::try_open(node.addr(), &way(1)).err().and_then(|refused| refused.code), Some(0x86));
    }
}

#[test]
#[ignore = "slow"]
fn twin_merges_and_presence_recovers_after_partition() {
    let folder = configured("grace_period = '1s'\ntwin = true");
    let Pair { nodes, relays } = pair(&["--config", &folder.arg("devices.toml")]);
    let desire = |node: usize, state: &str| json(&nodes[node], &["device", "twin", "pump", "--desired", state]);
    let desired = |node: usize| json(&nodes[node], &["device", "twin", "pump"])["state"]["desired"].clone();
    let mut watcher = watch(&nodes[1], "$device/#");
    let mut pump = Client::v5(nodes[0].addr(), "pump");
    assert_eq!(next(&mut watcher), json!(["pump", true, 1, "connected"]));
    pump.subscribe("$aws/things/pump/shadow/update/delta", 1);
    desire(1, r#"{"gone":0,"both":0}"#);
    assert!(pump.recv().text().contains(r#""gone":0"#));

    relays.iter().for_each(|relay| relay.cut());
    assert_eq!(next(&mut watcher), json!(["pump", false, 2, "node_lost"]));
    desire(0, r#"{"left":1,"both":1,"gone":null}"#);
    desire(1, r#"{"right":2,"both":2}"#);
    relays.iter().for_each(|relay| relay.heal());
    let merged = json!({"left": 1, "right": 2, "both": 2});
    eventually("the twins are merged", || desired(0) == merged && desired(1) == merged);
    assert!(std::iter::repeat_with(|| pump.recv()).take(4).any(|delta| delta.text().contains(&merged.to_string())));
    assert_eq!(next(&mut watcher), json!(["pump", true, 3, "connected"]));
    eventually("both agree", || nodes.iter().all(|node| presence(node, "pump") == json!([true, 3, "node0"])));
}

/// Regression: a node showed no activity for a device that was using the other node.
#[test]
fn device_counters_are_summed_across_nodes() {
    let mut cluster = Cluster::start(2);
    resume(&cluster.nodes[0], "pump").disconnect();
    let mut pump = resume(&cluster.nodes[1], "pump");
    pump.publish("flow", "7", 1);
    let counts = |node: &Broker| {
        let device = json(node, &["device", "show", "pump"]);
        json!([device["connects"], device["messages"], device["missing"]])
    };
    eventually("both connections are counted", || counts(&cluster.nodes[0]) == json!([2, 1, []]));
    cluster.nodes[1].kill9();
    assert_eq!(counts(&cluster.nodes[0]), json!([1, 0, ["node1"]]));
}
