//! Any node can report queue counters, rule state, partition reports and log levels for the whole cluster.

use primer_harness::{cli::against, http::Http};
use serde_json::{Value, json};

use crate::cluster::fixture::{
    Cluster, Sites, apply, await_messages, eventually, expect_numbers, json, leader_of, publish_numbers, queue_info,
    worker,
};

#[test]
#[ignore = "slow"]
fn queue_counters_are_cluster_wide_without_double_counting() {
    let mut cluster = Cluster::start(3);
    json(&cluster.nodes[0], &["queue", "create", "jobs", "--max-messages", "30", "--overflow", "reject"]);
    cluster.nodes.iter().for_each(|node| publish_numbers(node, "$queue/jobs", 0..10));
    for (at, node) in cluster.nodes.iter().enumerate() {
        await_messages(node, "jobs", 30);
        assert_eq!(cluster.client(at, "").publish("$queue/jobs", "too many", 1), 0x97);
    }
    let leader = leader_of(&cluster.nodes[0], "jobs");
    let [asked, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut worker = worker(&cluster.nodes[other], "$queue/jobs");
    assert_eq!(worker.recv_publishes(30).len(), 30);
    await_messages(&cluster.nodes[leader], "jobs", 0);

    let counts =
        |view: &Value| json!(["pushed", "refused", "delivered", "acked"].map(|counter| &view["counts"][counter]));
    let all = json!([30, 3, 30, 30]);
    for node in &cluster.nodes {
        assert_eq!(counts(&queue_info(node, "jobs")), all);
        assert_eq!(counts(&json(node, &["queue", "stats"])), all);
    }
    let http = Http::as_role(&cluster.nodes[asked], "viewer");
    http.expect("GET queues", 200, &[r#""delivered":30"#]);
    http.expect(&format!("GET queues/jobs?node=node{asked}"), 200, &[r#""delivered":0"#]);
    against(&cluster.nodes[asked], "queue show jobs --node node9").failed(1, &["node \"node9\" not found"]);
    cluster.nodes[other].kill9();
    against(&cluster.nodes[asked], "queue show jobs").printed(0, &[&format!("no response from node{other}")]);
    assert_eq!(http.expect("GET queues", 200, &[]).header("x-missing-nodes"), format!("node{other}"));
}

#[test]
#[ignore = "slow"]
fn rule_state_is_shown_and_reset_from_any_node() {
    let mut cluster = Cluster::start(2);
    let script = r#"rule("gate", "in", #{ stage: "ingress" }, |msg| { state.incr("n"); ok });
        rule("r", "in", |msg| { publish("out", `${state.incr("n")}`); ok });"#;
    apply(&cluster.nodes, script);
    let [first, second] = &cluster.nodes[..] else { unreachable!() };
    let mut reader = worker(first, "out");
    publish_numbers(first, "in", 0..1);
    publish_numbers(second, "in", 0..20);
    expect_numbers(&mut reader, 1..22);
    against(first, "rule state gate").printed(0, &["node0", "node1", "20"]);
    against(first, "rule state gate --node node1").printed(0, &["20"]);
    against(first, "rule state gate --reset").printed(0, &["2 entries"]);
    against(second, "rule state gate").printed(0, &["no stored state"]);

    let follower = &cluster.nodes[1 - leader_of(first, "rules/r")];
    await_messages(follower, "rules/r", 0);
    against(follower, "rule state r").printed(0, &["21"]);
    against(follower, "rule state r --reset").printed(0, &["1 entry"]);
    publish_numbers(first, "in", 0..1);
    expect_numbers(&mut reader, 1..2);
    cluster.nodes[1].kill9();
    against(&cluster.nodes[0], "rule state gate").printed(0, &["no response from node1"]);
}

#[test]
#[ignore = "slow"]
fn any_node_lists_heal_reports_from_both_sides() {
    let mut sites = Sites::start(2);
    sites.split(&[0, 1]);
    sites.heal();
    let http = Http::as_role(&sites.nodes[0], "viewer");
    eventually("both nodes have reported", || http.get("cluster/heals")["heals"][1].is_object());
    let report = &http.get("cluster/heals?node=node1")["heals"][0];
    assert_eq!([&report["node"], &report["other_side"][0]], ["node1", "node0"]);
    sites.nodes[1].kill9();
    against(&sites.nodes[0], "cluster heals").printed(0, &["node0", "no response from node1"]);
}

#[test]
fn log_level_is_set_cluster_wide_or_per_node() {
    let mut cluster = Cluster::start(2);
    let [first, second] = &cluster.nodes[..] else { unreachable!() };
    let http = Http::as_role(first, "administrator");
    against(first, "log-level warn").printed(0, &[]);
    against(second, "log-level").printed(0, &["log level: warn"]);
    http.expect(r#"PUT log?node=node1 {"level":"error"}"#, 200, &["error"]);
    against(first, "log-level").printed(0, &["log level: warn", "node node1: error"]);
    against(first, "log-level debgu --node node1").failed(1, &["one of error"]);
    cluster.nodes[1].kill9();
    against(&cluster.nodes[0], "log-level info").printed(0, &["no response from node1"]);
}

/// Regression: a queue whose holders were all down looked empty and healthy.
#[test]
fn queue_ls_reports_unreachable_node() {
    let mut cluster = Cluster::start(2);
    against(&cluster.nodes[0], "queue create jobs").assert_stderr(0, &[]);
    cluster.nodes[1].kill9();
    against(&cluster.nodes[0], "queue ls").printed(0, &["jobs", "node1"]);
}
