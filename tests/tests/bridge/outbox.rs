//! Tests the outbox's disk usage, its interaction with rules and permissions, and local clients while the uplink is
//! down.

use std::{
    fs,
    net::{Ipv4Addr, TcpListener},
};

use primer_harness::{
    Broker, Client, Launch, SILENCE, ScratchDir, TIMEOUT, cli::against, port::free_port, sys::await_sys,
};

use crate::bridge::fixture::{Edge, expect_numbers, number_of, publish_numbers, publish_padded, reader};

const OUT: &str = "out = [{ topic = \"a/#\" }]";

fn store_bytes_written(edge: &Edge) -> u64 {
    std::thread::sleep(12 * SILENCE); // longer than a message waits unwritten
    let mut client = reader(edge.addr(), "$SYS/broker/store/bytes/written");
    client.recv().text().parse().expect("a number")
}

#[test]
#[ignore = "slow"]
fn healthy_link_skips_disk_for_qos_0_and_held_messages() {
    let far = Broker::start();
    let edge = Edge::to(far.port(), &format!("wait_for_remote = \"5s\"\n{OUT}"));
    let mut there = reader(far.addr(), "a/#");
    edge.await_status("state", "connected");
    let before = store_bytes_written(&edge);
    let mut sensor = Client::v5(edge.addr(), "");
    for number in 0..100 {
        sensor.publish("a/1", format!("{number:1000}"), u8::from(number % 2 == 0));
        expect_numbers(&mut there, "a/1", number..number + 1);
    }
    let written = store_bytes_written(&edge) - before;
    assert!(written < 10_000, "wrote {written} bytes for 100,000 bytes of payload");
}

#[test]
fn undelivered_qos_0_and_held_messages_are_persisted() {
    let mut far = Launch::new().port(free_port()).start();
    let mut edge = Edge::to(far.port(), &format!("wait_for_remote = \"100ms\"\n{OUT}"));
    edge.await_status("state", "connected");
    far.pause();
    let mut sensor = Client::v5(edge.addr(), "");
    (0..100).for_each(|number| assert_eq!(sensor.publish("a/1", format!("{number:1000}"), 0), 0));
    await_sys(&edge.broker, "store/bytes/written", |bytes| bytes > 100_000);
    publish_numbers(edge.addr(), "a/1", 100..110, 1);
    edge.broker.kill9();
    far.restart();
    let mut there = reader(far.addr(), "a/#");
    edge.broker.start_again();
    expect_numbers(&mut there, "a/1", 0..110);
}

#[test]
#[ignore = "slow"]
fn small_disk_keeps_newest_messages_and_counts_drops() {
    let port = free_port();
    let edge = Edge::to(port, &format!("{OUT}\n[storage]\ndisk_limit = \"40M\""));
    // The store does not compress messages of this size.
    publish_padded(edge.addr(), "a/1", 0..20_000, 1, 2_000);
    against(&edge.broker, "bridge pause up").text();
    let status = edge.status();
    let dropped = status["lanes"][0]["dropped"].as_u64().and_then(|count| count.try_into().ok()).expect("a count");
    assert!(dropped > 0 && status["backlog"] == 20_000 - dropped, "{status}");
    let far = Launch::new().port(port).start();
    let mut there = Client::v5(far.addr(), "");
    there.subscribe("a/#", 0);
    against(&edge.broker, "bridge resume up").text();
    expect_numbers(&mut there, "a/1", dropped..20_000);
}

#[test]
fn full_local_queue_leaves_messages_on_remote() {
    let far = Broker::start();
    let queue = "[queues.jobs]\nmax_messages = 10\noverflow = \"reject\"";
    let edge = Edge::to(far.port(), &format!("in = [{{ topic = \"jobs\", to = \"$queue/jobs\" }}]\n{queue}"));
    edge.await_status("state", "connected");
    publish_numbers(far.addr(), "jobs", 0..25, 1);
    primer_harness::eventually("a refusal", || edge.status()["counters"]["refused_here"] != serde_json::json!({}));
    let mut worker = Client::v5(edge.addr(), "");
    let mut next = 0;
    worker.subscribe("$queue/jobs", 1);
    while next < 25 {
        let number = number_of(&worker.recv().payload);
        assert!(number <= next, "message {next} was lost");
        next = next.max(number + 1);
    }
}

#[test]
fn rule_feeds_outbox_and_acl_restricts_bridge() {
    let far = Broker::start();
    let files = ScratchDir::new("edge");
    fs::create_dir(files.join("rules")).expect("a folder");
    let rule = "rule(\"loud\", \"raw/#\", |msg| { msg.set_level(0, \"a\"); enqueue(\"bridge/up\", msg); ok });";
    fs::write(files.join("rules/loud.rhai"), rule).expect("a file");
    let acl = "topic readwrite #\ntopic readwrite $CONTROL/#\nuser bridge/up\ntopic read a/open\ntopic write do/open\n";
    fs::write(files.join("acl"), acl).expect("a file");
    let mappings = "out = [{ topic = \"a/#\", to = \"site/#\" }]\nin = [{ topic = \"do/#\" }]";
    let rest = "[rules]\ndirectory = \"rules\"\n[access]\nallow_anonymous = true\nacl_file = \"acl\"";
    let edge = Edge::start(files, &format!("address = \"mqtt://{}\"\n{mappings}\n{rest}", far.addr()));
    edge.await_status("state", "connected");
    let mut here = reader(edge.addr(), "do/#");
    let mut there = reader(far.addr(), "site/#");
    for topic in ["a/secret", "a/open", "raw/1"] {
        publish_numbers(edge.addr(), topic, 0..1, 1);
    }
    expect_numbers(&mut there, "site/open", 0..1);
    expect_numbers(&mut there, "site/1", 0..1);
    for topic in ["do/secret", "do/open"] {
        publish_numbers(far.addr(), topic, 0..1, 1);
    }
    expect_numbers(&mut here, "do/open", 0..1);
    assert_eq!(edge.status()["counters"]["denied"], 1);
}

#[test]
fn unresponsive_uplink_does_not_block_clients_or_shutdown() {
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let mut edge = Edge::to(silent.local_addr().expect("an address").port(), &format!("ack_timeout = \"1h\"\n{OUT}"));
    let mut here = reader(edge.addr(), "a/#");
    publish_numbers(edge.addr(), "a/1", 0..100, 1);
    expect_numbers(&mut here, "a/1", 0..100);
    let status = edge.status();
    assert!(status["state"] == "connecting" && status["backlog"] == 100, "{status}");
    here.disconnect();
    edge.broker.terminate();
    assert!(edge.broker.wait(TIMEOUT).is_some_and(|status| status.success()));
}

#[test]
#[ignore = "slow"]
fn large_messages_for_stalled_remote_spill_to_disk() {
    let mut far = Broker::start();
    let edge = Edge::to(far.port(), &format!("{OUT}\n[node]\nmemory_limit = \"128M\""));
    edge.await_status("state", "connected");
    far.pause();
    let mut sensor = Client::v5(edge.addr(), "");
    let payload = vec![0; 1 << 20];
    for number in 0..150 {
        assert_eq!(sensor.publish("a/1", &payload, 1), 0, "message {number}");
    }
}

#[test]
fn forged_rule_count_does_not_bypass_ingress_rule() {
    let files = ScratchDir::new("rules");
    fs::write(
        files.join("hide.rhai"),
        "rule(\"hide\", \"a/#\", #{ stage: \"ingress\" }, |msg| { msg.set_level(1, \"hidden\"); ok });",
    )
    .expect("a file");
    let broker = Broker::with_args(&["--rules", &files.display().to_string()]);
    let mut here = reader(broker.addr(), "a/#");
    let mut forger = Client::v5(broker.addr(), "");
    for count in [255, 40] {
        let mark = format!("aaaaaaaa.{count};{count}");
        forger.publish_with("a/1", "secret", 1, &[primer_harness::wire::prop::user_property("primer-via", &mark)]);
    }
    assert_eq!(here.recv().topic, "a/hidden");
    here.expect_no_publish_before_ping();
}
