//! An offline or slow consumer never blocks a device, unless the operator has opted into that.

use primer_harness::{
    Broker, Client, ScratchDir, Version,
    cli::against,
    wire::{self, Ack},
};

use crate::cluster::fixture::Cluster;

const QUOTA_EXCEEDED: u8 = 0x97;
const SMALL: &[&str] = &["--memory-limit", "32M"];

fn abandon_session(broker: &Broker, id: &str) {
    let mut client = Client::v311_with(broker.addr(), id, |connect| connect.clean(false));
    assert_eq!(client.subscribe("plant/#", 1), 1);
    client.disconnect();
}

/// Publishes `count` readings of 20 KB. Asserts that a live subscriber receives each one, and that the site is still
/// usable.
fn assert_usable_after_flood(broker: &Broker, count: usize) {
    let mut panel = Client::v5(broker.addr(), "panel");
    panel.subscribe("plant/#", 1);
    let mut sensor = Client::v5(broker.addr(), "sensor");
    for number in 0..count {
        assert_eq!(sensor.publish("plant/1", [7; 20_000], 1), 0, "reading {number}");
        panel.recv();
    }
    let mut newcomer = Client::v5(broker.addr(), "newcomer");
    assert_eq!(newcomer.subscribe("door", 1), 1);
    assert_eq!(newcomer.publish_retained("door", "open", 1), 0);
    assert_eq!(newcomer.publish("$queue/jobs", "print", 1), 0);
}

#[test]
fn abandoned_sessions_do_not_block_publishers() {
    for nodes in [vec![Broker::with_args(SMALL)], Cluster::start_with(2, SMALL).nodes] {
        (0..20).for_each(|number| abandon_session(&nodes[number % nodes.len()], &format!("laptop-{number}")));
        assert_usable_after_flood(&nodes[0], 200);
    }
}

#[test]
fn stuck_subscriber_does_not_block_publishers() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_bytes=100K"]);
    let mut stuck = Client::v5(broker.addr(), "stuck");
    stuck.subscribe("plant/#", 1);
    assert_usable_after_flood(&broker, 20);
}

#[test]
fn bound_queue_trims_before_memory_runs_out() {
    let broker = Broker::with_args(SMALL);
    against(&broker, "queue create all --bind plant/#").text();
    assert_usable_after_flood(&broker, 1_000);
    against(&broker, "status").printed(3, &["memory"]);
}

#[test]
fn full_queue_accepts_bound_topic_but_rejects_direct_push() {
    let rules = ScratchDir::new("defaults");
    rules.write("a.rhai", r#"rule("copy", "p/alarm", #{ stage: "ingress" }, |msg| { enqueue("ruled", msg); ok });"#);
    let broker = Broker::with_args(&["--rules", &rules.arg(".")]);
    against(&broker, "queue create bound --bind p/alarm --max-messages 5").text();
    against(&broker, "queue create ruled --max-messages 5").text();
    against(&broker, "queue create held --bind p/alarm --max-messages 5 --prefetch 5").text();
    against(&broker, "queue create roomy --bind p/alarm --max-messages 36").text();
    let mut stuck = Client::v5(broker.addr(), "stuck");
    stuck.subscribe("$queue/held", 1);
    let mut device = Client::v311(broker.addr(), "device");
    (0..30).for_each(|number| assert_eq!(device.publish("p/alarm", number.to_string(), 1), 0));
    for name in ["bound", "ruled"] {
        assert_eq!(Client::v5(broker.addr(), "").publish(&format!("$queue/{name}"), "job", 1), QUOTA_EXCEEDED);
        assert_eq!(against(&broker, &format!("queue show {name} --json")).json()["counts"]["trimmed"], 25);
        assert_eq!(against(&broker, &format!("queue get {name}")).text(), "25\n");
    }
    against(&broker, "status")
        .printed(3, &["\"bound\" is full (max_messages reached", "\"ruled\" is full", "\"roomy\" is 83% full"]);
}

#[test]
fn job_queue_filling_memory_does_not_evict_bound_queue() {
    let broker = Broker::with_args(SMALL);
    against(&broker, "queue create all --bind plant/#").text();
    let mut client = Client::v5(broker.addr(), "client");
    let mut publish = |topic| client.publish(topic, [7; 20_000], 1);
    (0..100).for_each(|_| assert_eq!(publish("plant/1"), 0));
    for _ in 0..50 {
        assert!((0..1_000).any(|_| publish("$queue/jobs") == QUOTA_EXCEEDED));
        assert_eq!(publish("plant/1"), 0);
    }
    assert!(against(&broker, "queue show all --json").json()["messages"].as_u64() >= Some(90));
}

#[test]
fn publish_rejected_on_overflow_is_not_delivered() {
    for by_session in [false, true] {
        let broker =
            Broker::with_args(&["--set", "sessions.overflow=reject", "--set", "sessions.max_queued_messages=3"]);
        against(&broker, "queue create roomy --bind plant/#").text();
        if by_session {
            abandon_session(&broker, "laptop");
        } else {
            against(&broker, "queue create strict --bind plant/# --max-messages 3 --overflow reject").text();
        }
        let mut panel = Client::v5(broker.addr(), "panel");
        panel.subscribe("plant/#", 0);
        let mut device = Client::v5(broker.addr(), "device");
        let ids = [1, 2, 3, 4, 5];
        device.send(&ids.map(|id| wire::publish(Version::V5, "plant/1", b"x").qos(1, id).build()).concat());
        assert_eq!(ids.map(|id| device.await_ack(Ack::Puback, id)), [0, 0, 0, QUOTA_EXCEEDED, QUOTA_EXCEEDED]);
        assert_eq!(device.publish_retained("plant/1", "x", 1), QUOTA_EXCEEDED);
        panel.recv_publishes(3);
        panel.subscribe("plant/+", 0);
        panel.expect_no_publish_before_ping();
        assert_eq!(against(&broker, "queue show roomy --json").json()["messages"], 3);
    }
}

#[test]
#[ignore = "slow"]
fn rule_keeps_running_on_every_node_when_queue_is_full() {
    for stage in ["ingress", "queued"] {
        let rules = ScratchDir::new("defaults");
        let body = r#"enqueue("jobs", msg); publish("seen", msg); ok"#;
        rules.write("a.rhai", format!(r#"rule("copy", "in", #{{ stage: "{stage}" }}, |msg| {{ {body} }});"#));
        let nodes = Cluster::start_with(3, &["--rules", &rules.arg(".")]).nodes;
        against(&nodes[0], "queue create jobs --max-messages 5").text();
        for node in &nodes {
            let mut device = Client::v311(node.addr(), "");
            device.subscribe("seen", 1);
            (0..30).for_each(|_| assert_eq!(device.publish("in", "x", 1), 0));
            device.recv_publishes(30);
            let waiting = || against(node, "queue show jobs --json").json()["messages"].as_u64();
            crate::cluster::fixture::eventually("the leader trims the queue", || matches!(waiting(), Some(1..=6)));
        }
    }
}

#[test]
fn brief_disconnect_loses_nothing_despite_abandoned_sessions() {
    let broker = Broker::with_args(SMALL);
    (0..20).for_each(|number| abandon_session(&broker, &format!("laptop-{number}")));
    assert_usable_after_flood(&broker, 100);
    let connect = || Client::v311_with(broker.addr(), "door", |connect| connect.clean(false));
    let mut door = connect();
    door.subscribe("open", 1);
    door.disconnect();
    let mut office = Client::v5(broker.addr(), "office");
    office.publish_retained("manual", vec![7; 300_000], 1);
    (0..20).for_each(|_| assert_eq!(office.publish("open", "now", 1), 0));
    connect().recv_publishes(20);
}
