//! Each cause of a missing message is named.

use primer_harness::{Broker, Client};

use crate::inspect::fixture::{primer, subscriber, with_acl, with_files};

#[test]
fn slips_in_identifiers_and_filters() {
    let broker = Broker::start();
    let _client = subscriber(&broker, "panel", "plant/+/Temp");
    primer(&broker, "why panel plant/7/Temp").printed(0, &["panel would get plant/7/Temp"]);
    primer(&broker, "why panel plant/7/temp").printed(1, &["no subscription", "near misses: \"plant/+/Temp\""]);
    primer(&broker, "why Panel").printed(1, &["similar identifiers: panel"]);
    primer(&broker, "why panel plant/#").failed(1, &["the topic of one message"]);
}

#[test]
fn denials_with_their_lines() {
    let broker = with_acl("topic readwrite #\ntopic deny secret\ntopic readwrite $CONTROL/#\ntopic read $SYS/#\n");
    let _clients = [subscriber(&broker, "wide", "#"), subscriber(&broker, "exact", "secret")];
    primer(&broker, "why wide secret").printed(1, &["may not read", "line 2"]);
    primer(&broker, "why exact secret").printed(1, &["line 2"]);
}

#[test]
fn only_operators_may_look() {
    let broker = with_acl("topic readwrite #\n");
    for command in ["why a", "top", "trace a"] {
        primer(&broker, &format!("{command} -h 127.0.0.1")).failed(1, &["$CONTROL/#"]);
    }
}

#[test]
fn a_rule_that_renames() {
    let broker = with_files(
        ["--rules", "."],
        &[("a.rhai", r#"rule("move", "old", #{ stage: "ingress" }, |msg| { msg.topic = "new"; });"#)],
    );
    let mut client = subscriber(&broker, "panel", "old");
    client.publish("old", "x", 1);
    primer(&broker, "why panel old").printed(1, &["a.rhai, line 1", "rename the last such message to new"]);
    primer(&broker, "top rules").printed(0, &["move"]);
}

#[test]
fn two_devices_with_one_identifier() {
    let broker = Broker::start();
    let mut last = subscriber(&broker, "esp", "a");
    for _ in 0..5 {
        std::mem::replace(&mut last, subscriber(&broker, "esp", "a")).expect_closed();
    }
    primer(&broker, "top").printed(0, &["! two devices"]);
    primer(&broker, "why esp a").printed(1, &["two devices"]);
}

#[test]
fn share_groups_and_paused_queues() {
    let broker = Broker::start();
    let _clients = [("one", "$share/g/a"), ("two", "$share/g/a"), ("worker", "$queue/jobs")]
        .map(|(id, filter)| subscriber(&broker, id, filter));
    primer(&broker, "why one a").printed(0, &["can miss", "shares the messages with two"]);
    for command in ["queue create jobs", "queue pause jobs"] {
        primer(&broker, command).printed(0, &[]);
    }
    primer(&broker, "why worker $queue/jobs").printed(1, &["jobs is paused"]);
}

#[test]
fn a_worker_that_does_not_answer() {
    let broker = Broker::start();
    let mut worker = subscriber(&broker, "worker", "$ack/+/$queue/jobs");
    for _ in 0..3 {
        primer(&broker, "queue put jobs -m job").printed(0, &[]);
    }
    worker.recv();
    primer(&broker, "why worker $queue/jobs").printed(0, &["only after it has answered a message; 2 wait"]);
}

#[test]
fn a_client_that_does_not_acknowledge() {
    let broker = Broker::with_args(&["--set", "mqtt.max_inflight=2", "--set", "sessions.max_queued_messages=5"]);
    let _stuck = subscriber(&broker, "stuck", "a");
    let mut publisher = Client::v5(broker.addr(), "plc");
    for _ in 0..4 {
        publisher.publish("a", "x", 1);
    }
    assert_eq!(primer(&broker, "top --sort wait --json").json()["clients"][0]["waiting"], 4);
    assert!(primer(&broker, "why stuck a").stdout.contains("has not acknowledged 2 messages"));
}
