//! Tests that definitions and scripts are replicated to all nodes.

use primer_harness::Broker;

use crate::cluster::fixture::{Cluster, eventually, json, primer};

#[test]
fn queue_definition_is_shared_by_all_nodes() {
    let cluster = Cluster::start(2);
    let [first, second] = [&cluster.nodes[0], &cluster.nodes[1]];
    json(first, &["queue", "create", "jobs", "--max-deliveries", "7"]);
    json(first, &["queue", "update", "jobs", "--max-deliveries", "9"]);
    let exists = |node| primer(node, &["queue", "show", "jobs"]).status.success();
    let deliveries_max = |node| json(node, &["queue", "show", "jobs"])["definition"]["max_deliveries"].clone();
    eventually("the other node has the queue", || exists(second) && deliveries_max(second) == 9);
    json(second, &["queue", "update", "jobs", "--max-deliveries", "3"]);
    eventually("the update reaches the first node", || deliveries_max(first) == 3);
    json(second, &["queue", "put", "jobs", "-m", "water the plants"]);
    json(first, &["queue", "rm", "jobs"]);
    eventually("the queue is deleted on all nodes", || !exists(second));
}

#[test]
#[ignore = "slow"]
fn script_runs_on_all_nodes() {
    let mut cluster = Cluster::start_with(2, &["--data", "data"]);
    let script = cluster.nodes[0].dir().join("heat.rhai");
    let text =
        |name: &str| format!(r#"rule("{name}", "sensors/+", |msg| {{ publish("alarms/{name}", msg.text); ok }});"#);
    std::fs::write(&script, text("first")).expect("a file");
    let path = script.to_str().expect("a path").to_owned();
    json(&cluster.nodes[0], &["rule", "apply", &path]);
    let rules = |node: &Broker| {
        let listed = json(node, &["rule", "ls"]);
        let names = listed["rules"].as_array().into_iter().flatten();
        names.map(|rule| rule["id"].as_str().unwrap_or_default().to_owned()).collect::<Vec<String>>()
    };
    eventually("the other node has the rule", || rules(&cluster.nodes[1]) == ["first"]);
    let mut subscriber = cluster.client(0, "subscriber");
    subscriber.subscribe("alarms/#", 1);
    cluster.client(1, "sensor").publish("sensors/7", "81", 1);
    assert_eq!(subscriber.recv().topic, "alarms/first");
    // A node that was down picks up the new script, and does not resurrect the old one.
    cluster.nodes[1].kill9();
    std::fs::write(&script, text("second")).expect("a file");
    json(&cluster.nodes[0], &["rule", "apply", &path]);
    cluster.nodes[1].start_again();
    eventually("the node has the new rule", || rules(&cluster.nodes[1]) == ["second"]);
    assert_eq!(rules(&cluster.nodes[0]), ["second"]);
    json(&cluster.nodes[1], &["rule", "rm", "heat"]);
    eventually("the rule is deleted on all nodes", || rules(&cluster.nodes[0]).is_empty());
}
