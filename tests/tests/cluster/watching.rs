//! Cluster-wide queries, always sent to a node that hosts none of the clients.

use primer_harness::cli::against;
use serde_json::{Value, json};

use crate::cluster::fixture::{Cluster, await_messages, eventually, json, publish_numbers, subscribe_and_leave};

/// Polls the first node until its overview satisfies a condition.
#[track_caller]
fn overview(cluster: &Cluster, what: &str, mut condition: impl FnMut(&Value) -> bool) -> Value {
    let mut all = Value::Null;
    eventually(what, || {
        all = json(&cluster.nodes[0], &["top"]);
        condition(&all)
    });
    all
}

/// Returns the rows of `list` whose `field` equals `value`.
fn rows<'v>(list: &'v Value, field: &str, value: &str) -> Vec<&'v Value> {
    list.as_array().expect("a list").iter().filter(|row| row[field] == value).collect()
}

#[test]
fn overview_counts_each_client_and_message_once() {
    let cluster = Cluster::start(3);
    let _panel = cluster.client(1, "panel");
    subscribe_and_leave(&cluster.nodes[2], "van", "orders");
    publish_numbers(&cluster.nodes[1], "orders", 0..7);
    publish_numbers(&cluster.nodes[2], "$queue/jobs", 0..20);
    await_messages(&cluster.nodes[0], "jobs", 20);
    let all = overview(&cluster, "27 messages wait", |all| all["waiting"] == 27 && all["missing"] == json!([]));
    let nodes_of = |client| Vec::from_iter(rows(&all["clients"], "id", client).iter().map(|row| &row["node"]));
    assert_eq!(json!([nodes_of("panel"), nodes_of("van")]), json!([["node1"], ["node2"]]));
    assert_eq!(rows(&all["queues"], "name", "jobs")[0]["messages"], 20);

    let narrowed = json(&cluster.nodes[0], &["top", "--node", "node2"]);
    assert_eq!(["panel", "van"].map(|client| rows(&narrowed["clients"], "id", client).len()), [0, 1]);
    against(&cluster.nodes[0], "top --node node9").failed(1, &["node \"node9\" not found"]);
}

#[test]
#[ignore = "slow"]
fn flow_merges_publishers_and_subscribers_from_all_nodes() {
    let cluster = Cluster::start(3);
    let mut historian = cluster.client(2, "historian");
    historian.subscribe("plant/#", 0);
    let mut controllers = [1, 2].map(|at| cluster.client(at, &format!("plc-{at}")));
    let all = overview(&cluster, "there is one lane", |all| {
        for (controller, topic) in controllers.iter_mut().zip(["plant/1", "plant/2"]) {
            controller.publish(topic, "21", 1);
        }
        all["flows"][0]["topic"] == "plant/+"
    });
    assert_eq!(all["flows"][0]["publishers"], json!(["plc-* (2)"]));
    assert_eq!(all["flows"][0]["subscribers"], json!(["historian"]));
}

/// Regression: `why` reported a client as unknown if it was connected to another node.
#[test]
fn why_finds_remote_client_and_reports_unreachable_node() {
    let mut cluster = Cluster::start(3);
    let mut panel = cluster.client(1, "panel");
    panel.subscribe("Plant/+", 1);
    against(&cluster.nodes[0], "why panel plant/1").printed(1, &["connected from", "similar filters"]);
    cluster.nodes[1].kill9();
    against(&cluster.nodes[0], "why panel").printed(1, &["no response from node1"]);
    let all = overview(&cluster, "two nodes raise one alarm", |all| {
        rows(&all["alarms"], "name", "node").iter().any(|alarm| alarm["nodes"] == json!(["node0", "node2"]))
    });
    assert_eq!(all["missing"], json!(["node1"]));
}

/// Regression: a flapping device raised no alarm.
#[test]
fn flapping_device_raises_alarm() {
    let cluster = Cluster::start(2);
    for _ in 0..12 {
        cluster.client(1, "pump").disconnect();
    }
    let all = overview(&cluster, "the alarm is there", |all| !rows(&all["alarms"], "client", "pump").is_empty());
    assert_eq!(rows(&all["alarms"], "client", "pump")[0]["nodes"], json!(["node1"]));
}
