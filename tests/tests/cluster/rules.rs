//! Rules, which run on one node and fail over to another.

use std::time::Duration;

use primer_harness::{
    Broker, Client, SILENCE,
    cli::{self, against},
    http::Http,
};
use serde_json::json;

use crate::cluster::fixture::{
    Cluster, DATA, Sites, apply, await_messages, await_ready, eventually, expect_numbers, json, leader_of, primer,
    publish_numbers, worker,
};

fn start(script: &str) -> Cluster {
    let cluster = Cluster::start_with(2, DATA);
    apply(&cluster.nodes, script);
    cluster
}

#[test]
#[ignore = "slow"]
fn rule_state_survives_failover() {
    let mut cluster = start(r#"rule("r", "in", |msg| { publish("out", `${state.incr("n")}`); ok });"#);
    for round in 0..2 {
        let leader = leader_of(&cluster.nodes[0], "rules/r");
        let mut reader = worker(&cluster.nodes[1 - leader], "out");
        cluster.nodes.iter().for_each(|node| publish_numbers(node, "in", 0..100));
        await_messages(&cluster.nodes[1 - leader], "rules/r", 0);
        cluster.nodes[leader].kill9();
        publish_numbers(&cluster.nodes[1 - leader], "in", 0..100);
        expect_numbers(&mut reader, round * 300 + 1..round * 300 + 301);
        cluster.nodes[leader].start_again();
        cluster.nodes.iter().for_each(await_ready);
    }
}

#[test]
#[ignore = "slow"]
fn rule_stats_are_cluster_wide_but_metrics_are_per_node() {
    let mut cluster = Cluster::start(3);
    let script = r#"rule("gate", "in", #{ stage: "ingress" }, |msg| { ok }); rule("r", "in", |msg| { ok });"#;
    apply(&cluster.nodes, script);
    for (node, count) in cluster.nodes.iter().zip([1, 20, 300]) {
        publish_numbers(node, "in", 0..count);
    }
    let first = &cluster.nodes[0];
    eventually("each call is counted once", || {
        let all = &json(first, &["rule", "stats"])["rules"];
        json!([all["gate"]["calls"], all["r"]["calls"], all["r"]["waiting"]]) == json!([321, 321, 0])
    });
    assert_eq!(json(first, &["rule", "stats", "gate", "--node", "node1"])["rules"]["gate"]["calls"], 20);
    against(first, "rule ls --node node9").failed(1, &["node \"node9\" not found"]);
    let http = Http::as_role(first, "viewer");
    http.expect("GET rules/gate", 200, &[r#""calls":321"#]);
    http.expect("GET rules?node=node2", 200, &[r#""calls":300"#]);
    http.expect("GET rules/gate/metrics", 200, &[r#""matched":1,"#]);
    http.poll_until_body_contains("/metrics", &["primer_rule_calls_total{rule=\"gate\",verdict=\"ok\"} 1\n"]);

    cluster.nodes[2].kill9();
    against(&cluster.nodes[0], "rule stats gate").printed(0, &[" 21\n", "no response from node2"]);
    assert_eq!(http.expect("GET rules/gate", 200, &[r#""calls":21"#]).header("x-missing-nodes"), "node2");
    http.expect("GET rules?node=node2", 503, &["is not responding"]);
}

/// Waits for a report while another fridge keeps publishing, so that the node knows it hasn't been unplugged.
fn next_report(node: &Broker, reader: &mut Client) -> String {
    let report = (0..50).find_map(|_| {
        publish_numbers(node, "fridge/working", 0..1);
        reader.recv_publish(Duration::from_millis(200))
    });
    report.expect("a report").text()
}

#[test]
#[ignore = "slow"]
fn silence_is_reported_once_across_failover() {
    let mut cluster = start(r#"silence("r", "fridge/+", "2s", |msg| { publish("out", msg.level(1)); ok });"#);
    let leader = leader_of(&cluster.nodes[0], "rules/r");
    let mut reader = worker(&cluster.nodes[1 - leader], "out");
    cluster.nodes.iter().for_each(|node| publish_numbers(node, "fridge/0", 0..1));
    expect_numbers(&mut reader, 0..1);
    publish_numbers(&cluster.nodes[1 - leader], "fridge/1", 0..1);
    await_messages(&cluster.nodes[1 - leader], "rules/r", 0);
    cluster.nodes[leader].kill9();
    assert_eq!(next_report(&cluster.nodes[1 - leader], &mut reader), "1");
    reader.expect_no_publish(SILENCE);
}

/// Regression: a node that had run the rule before didn't wake up, and reported a silence up to a minute late.
#[test]
#[ignore = "slow"]
fn former_leader_reports_silence_on_time_after_failback() {
    let mut cluster = start(r#"silence("r", "fridge/+", "2s", |msg| { publish("out", msg.level(1)); ok });"#);
    let first = leader_of(&cluster.nodes[0], "rules/r");
    let mut reader = worker(&cluster.nodes[first], "out");
    publish_numbers(&cluster.nodes[first], "fridge/0", 0..1);
    expect_numbers(&mut reader, 0..1);
    drop(reader);
    for command in ["drain", "resume"] {
        assert!(primer(&cluster.nodes[first], &["cluster", command]).status.success());
    }
    assert_eq!(leader_of(&cluster.nodes[first], "rules/r"), 1 - first);
    let mut reader = worker(&cluster.nodes[first], "out");
    publish_numbers(&cluster.nodes[first], "fridge/1", 0..1);
    await_messages(&cluster.nodes[first], "rules/r", 0);
    cluster.nodes[1 - first].kill9();
    assert_eq!(next_report(&cluster.nodes[first], &mut reader), "1");
}

#[test]
#[ignore = "slow"]
fn rules_and_delayed_messages_run_on_both_sides_of_partition() {
    let sites = Sites::start(2);
    apply(&sites.nodes, r#"rule("r", "in/+", |msg| { publish("out", `${state.incr(msg.level(1))}`); ok });"#);
    let mut readers = [0, 1].map(|at| worker(&sites.nodes[at], "out"));
    let mut waiting = [0, 1].map(|at| worker(&sites.nodes[at], "later"));
    let topics = ["in/left", "in/right"];
    for topic in topics {
        publish_numbers(&sites.nodes[0], topic, 0..10);
        readers.iter_mut().for_each(|reader| expect_numbers(reader, 1..11));
    }
    sites.nodes.iter().for_each(|node| await_messages(node, "rules/r", 0));
    sites.split(&[0, 1]);
    for at in 0..2 {
        publish_numbers(&sites.nodes[at], topics[at], 0..10);
        expect_numbers(&mut readers[at], 11..21);
        publish_numbers(&sites.nodes[at], "$delayed/1/later", 0..3);
        expect_numbers(&mut waiting[at], 0..3);
        publish_numbers(&sites.nodes[at], "$delayed/600/later", 0..1);
    }
    sites.heal();
    sites.nodes.iter().for_each(|node| await_messages(node, "$delayed", 2));
    sites.nodes.iter().for_each(|node| await_messages(node, "rules/r", 0));
    readers.iter_mut().for_each(|reader| expect_numbers(reader, 11..21)); // the outputs of the other side
    for (at, topic) in topics.into_iter().enumerate() {
        publish_numbers(&sites.nodes[1 - at], topic, 0..1);
    }
    readers.iter_mut().for_each(|reader| (0..2).for_each(|_| expect_numbers(reader, 21..22)));
}

/// Regression: a trace showed only the calls on the queried node.
#[test]
fn trace_includes_calls_on_other_nodes() {
    let cluster =
        start(r#"rule("gate", "in", #{ stage: "ingress" }, |msg| { ok }); rule("r", "other", |msg| { ok });"#);
    let mut publisher = cluster.client(1, "publisher");
    let mut trace = cli::start(&["rule", "trace", "gate", "-n", "2", "-p", &cluster.nodes[0].port().to_string()]);
    eventually("the trace has two calls", || {
        publisher.publish("in", "far away", 1);
        trace.try_wait().expect("a process").is_some()
    });
    cli::end(trace).printed(0, &["far away"]);
}
