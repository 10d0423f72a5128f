//! Problems are reported through alarms, exit codes and MQTT.

use std::time::Duration;

use primer_harness::{Broker, Client, ScratchDir, cli::against, http::Http};

use crate::cluster::fixture::{Cluster, DATA, eventually};

fn next_text(client: &mut Client) -> String {
    client.recv_publish(Duration::from_secs(90)).expect("news").text().to_owned()
}

#[test]
#[ignore = "slow"]
fn dead_worker_alarm_is_forwarded_by_rule_and_bridge() {
    let far = Broker::start();
    let mut phone = Client::v5(far.addr(), "phone");
    phone.subscribe("site/#", 1);
    let folder = ScratchDir::new("defaults");
    let rule = r#"rule("tell", "$SYS/brokers/+/alarms/#", |msg| { publish("tell", get(msg.json_or(()), "name", "over")); ok });"#;
    folder.write("a.rhai", rule);
    let out = "[{ topic = '$SYS/brokers/+/alarms/#', to = 'site/+/#' }]";
    folder.write(
        "primer.toml",
        format!("[rules]\ndirectory = '.'\n[bridges.up]\naddress = 'mqtt://{}'\nout = {out}", far.addr()),
    );
    let broker = Broker::with_args(&[DATA, &["--config", &folder.arg("primer.toml")]].concat());
    let mut panel = Client::v5(broker.addr(), "panel");
    panel.subscribe("tell", 1);
    Client::v5(broker.addr(), "worker").subscribe("$queue/jobs", 1);
    against(&broker, "status").printed(0, &["No active alarms"]);
    panel.publish("$queue/jobs", "print", 1);
    assert_eq!(next_text(&mut panel), "queue_unattended");
    assert!(next_text(&mut phone).contains("no consumer"));
    against(&broker, "status").printed(3, &["queue \"jobs\"", "no consumer"]);
    against(&broker, "queue get jobs").text();
    assert_eq!([next_text(&mut panel), next_text(&mut phone)], ["over", ""]);
}

#[test]
#[ignore = "slow"]
fn lost_node_sets_exit_code_and_retained_alarm() {
    let mut nodes = Cluster::start_with(2, DATA).nodes;
    let mut panel = Client::v5(nodes[0].addr(), "panel");
    panel.subscribe("$SYS/brokers/+/alarms/node/#", 1);
    nodes[1].kill9();
    assert!(next_text(&mut panel).contains(r#"\"node1\" is unreachable"#));
    for command in ["status", "cluster status"] {
        against(&nodes[0], command).printed(3, &["node1"]);
    }
    against(&nodes[0], "sub --retained-only -C 1 -t $SYS/brokers/node0/alarms/node/node1").printed(0, &["warning"]);
    nodes[1].start_again();
    assert_eq!(next_text(&mut panel), "");
    eventually("the cluster is healthy", || against(&nodes[0], "cluster status").code == Some(0));
}

#[test]
fn bridge_check_fails_when_messages_are_rejected() {
    let far = Broker::with_args(&["--set", "mqtt.max_packet_size=1K"]);
    let broker = Broker::start();
    against(&broker, &format!("bridge create up mqtt://{} --out a", far.addr())).text();
    eventually("the bridge is connected", || against(&broker, "bridge ls --check").code == Some(0));
    Client::v5(broker.addr(), "").publish("a", [7; 2_000], 1);
    eventually("the check fails", || against(&broker, "bridge ls --check").code == Some(3));
}

#[test]
fn topic_list_has_rule_output_and_retained_but_not_internal() {
    let rules = ScratchDir::new("defaults");
    rules.write("a.rhai", r#"rule("r", "in", |msg| { publish("out", 1); enqueue("jobs", msg); ok });"#);
    let broker = Broker::with_args(&["--rules", &rules.arg(".")]);
    let http = Http::as_role(&broker, "operator");
    let mut client = Client::v5(broker.addr(), "client");
    client.publish_retained("quiet", "on", 1);
    client.subscribe("$ack/+/$queue/jobs", 1);
    eventually("the list is complete", || {
        client.publish("in", "x", 1);
        let job = client.recv();
        client.publish(&job.topic, "ack", 1);
        let live = http.get("live/topics");
        let mut topics: Vec<_> =
            live["topics"].as_array().into_iter().flatten().filter_map(|row| row["last"]["topic"].as_str()).collect();
        topics.sort_unstable();
        topics == ["in", "out", "quiet"]
    });
}
