//! Statistics and traces of rules that run on several nodes.

use primer_harness::{
    cli::{self, against},
    http::Http,
};
use serde_json::json;

use crate::cluster::fixture::{Cluster, DATA, apply, eventually, json, publish_numbers};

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

/// Regression: a trace showed only the calls on the queried node.
#[test]
fn trace_includes_calls_on_other_nodes() {
    let cluster = Cluster::start_with(2, DATA);
    let script = r#"rule("gate", "in", #{ stage: "ingress" }, |msg| { ok }); rule("r", "other", |msg| { ok });"#;
    apply(&cluster.nodes, script);
    let mut publisher = cluster.client(1, "publisher");
    let mut trace = cli::start(&["rule", "trace", "gate", "-n", "2", "-p", &cluster.nodes[0].port().to_string()]);
    eventually("the trace has two calls", || {
        publisher.publish("in", "far away", 1);
        trace.try_wait().expect("a process").is_some()
    });
    cli::end(trace).printed(0, &["far away"]);
}
