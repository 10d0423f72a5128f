//! Tests backlogs bounded only by the disk, on one node and on a pair. `tests/scale/backlog.py` measures longer ones.

use std::{ops::Range, time::Duration};

use primer_harness::{
    Broker, Client, ScratchDir,
    cli::against,
    wire::{self, Ack, Version},
};

use crate::cluster::fixture::{
    Cluster, DATA, await_messages, await_ready, eventually, json, queue_info, resume, subscribe_and_leave, worker,
};
use crate::durable::fixture::wait_for_condition;

/// A 32-byte entry per message would exceed this memory limit. The disk limit gives short segments.
const SMALL_NODE: &[&str] = &["--memory-limit", "16M", "--disk-limit", "68M"];
const MESSAGES: u32 = 300_000;
const WINDOW: u16 = 500;

fn reading(number: u32) -> String {
    let noise = number.wrapping_mul(2_654_435_761);
    let [pump, celsius, bar] = [noise % 97, noise % 8_999, noise % 7_919];
    format!(r#"{{"seq":{number},"device":"pump-{pump}","celsius":{celsius},"bar":{bar},"state":"running","ok":true}}"#)
}

fn publish_readings(node: &Broker, numbers: Range<u32>) {
    let mut client = Client::v5(node.addr(), "van");
    for first in numbers.step_by(WINDOW.into()) {
        let packet =
            |(pid, number)| wire::publish(Version::V5, "van/engine", reading(number).as_bytes()).qos(1, pid).build();
        client.send(&(1..=WINDOW).zip(first..).flat_map(packet).collect::<Vec<u8>>());
        (1..=WINDOW).for_each(|pid| assert_eq!(client.await_ack(Ack::Puback, pid), 0, "after {first}"));
    }
}

fn expect_readings(mut client: Client, numbers: Range<u32>) {
    numbers.for_each(|number| assert_eq!(client.recv().text(), reading(number)));
}

fn segment_bytes(node: &Broker) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let files = std::fs::read_dir(node.dir().join("data")).expect("failed to read the data directory").flatten();
    let segments = files.filter(|file| file.path().extension().is_some_and(|end| end == "redb"));
    segments.map(|file| file.metadata().expect("a file").blocks() * 512).sum()
}

/// Returns the bytes that a node has read from its files so far.
fn read_bytes(node: &Broker) -> u64 {
    let io_stats = std::fs::read_to_string(format!("/proc/{}/io", node.pid()))
        .expect("failed to read the process's I/O statistics");
    io_stats
        .lines()
        .find_map(|line| line.strip_prefix("rchar: ")?.parse().ok())
        .expect("missing or invalid rchar field")
}

/// Regression: the outbox kept one message per 256 bytes of the memory limit, and startup needed an entry for each.
#[test]
#[ignore = "nightly"]
fn outbox_queue_and_session_backlogs_can_exceed_memory() {
    // A restart reads the newest segment twice, and the first reader may read the oldest one twice. With fewer
    // segments, that alone would exceed half of the files. 600,000 messages would fill the disk.
    const BACKLOG: u32 = 500_000;
    let site = ScratchDir::new("backlog");
    let bridge = "[bridges.office]\naddress = \"mqtt://127.0.0.1:1\"\nout = [{ topic = \"van/#\" }]\n";
    site.write("primer.toml", bridge);
    let mut node = Broker::with_args(&[DATA, SMALL_NODE, &["--config", &site.arg("primer.toml")]].concat());
    json(&node, &["queue", "create", "q", "--bind", "van/#"]);
    subscribe_and_leave(&node, "office", "van/#");
    Client::v5(node.addr(), "driver").publish_retained("route", "north", 1);
    publish_readings(&node, 0..BACKLOG);
    eventually("a forecast", || against(&node, "status").stdout.contains("at the current rate"));

    node.kill9();
    node.start_again();
    assert!(
        read_bytes(&node) < segment_bytes(&node) / 2,
        "startup read {} of {} bytes",
        read_bytes(&node),
        segment_bytes(&node)
    );
    assert_eq!(worker(&node, "route").recv().text(), "north");
    await_messages(&node, "bridge/office", BACKLOG);
    expect_readings(resume(&node, "office"), 0..BACKLOG);
    expect_readings(worker(&node, "$queue/q"), 0..BACKLOG);
    json(&node, &["queue", "purge", "bridge/office", "--yes"]);
    node.restart();
    assert_eq!(queue_info(&node, "bridge/office")["messages"], 0);
}

/// Regression: in half of all runs, the empty node becomes the leader. It then trimmed the backlog for lack of memory,
/// because the copies arrived faster than its disk could write them.
#[test]
#[ignore = "nightly"]
fn long_backlog_is_compressed_refills_empty_node_and_purges() {
    let mut nodes = Cluster::start_with(2, &[DATA, SMALL_NODE].concat()).nodes;
    json(&nodes[0], &["queue", "create", "q", "--bind", "van/#"]);
    publish_readings(&nodes[0], 0..MESSAGES);
    let payload_bytes: usize = (0..MESSAGES).map(|number| reading(number).len()).sum();
    assert!(
        segment_bytes(&nodes[0]) < payload_bytes as u64,
        "{} bytes on disk for {payload_bytes} bytes of payload",
        segment_bytes(&nodes[0])
    );

    nodes[1].kill9();
    std::fs::remove_dir_all(nodes[1].dir().join("data")).expect("failed to remove the data directory");
    nodes[1].start_again();
    wait_for_condition("the refill", Duration::from_secs(120), || against(&nodes[0], "cluster ready").code == Some(0));
    nodes[0].kill9();
    // The messages are then read from the refilled node's summaries.
    nodes[1].restart();
    expect_readings(worker(&nodes[1], "$queue/q"), 0..MESSAGES / 3);

    nodes[0].start_again();
    // A purge removes what the leader has, and the second kill may have lost its newest copies.
    wait_for_condition("the last copies", Duration::from_secs(60), || {
        against(&nodes[0], "cluster ready").code == Some(0)
    });
    await_ready(&nodes[1]);
    json(&nodes[0], &["queue", "purge", "q", "--yes"]);
    await_ready(&nodes[1]);
    nodes[1].kill9();
    await_messages(&nodes[0], "q", 0);
}

/// Regression: each message stayed in memory, unaccounted for, for up to 5 s after it was dead-lettered.
#[test]
#[ignore = "slow"]
fn dead_letter_flood_has_bounded_memory() {
    const FLOOD_MIB: u64 = 200;
    let node = Broker::with_args(&[DATA, &["--memory-limit", "32M"]].concat());
    json(&node, &["queue", "create", "q", "--max-messages", "1", "--overflow", "dead_letter"]);
    let mut client = Client::v5(node.addr(), "camera");
    let before_bytes = node.resident_bytes();
    let mut peak_bytes = before_bytes;
    for _ in 0..FLOOD_MIB * 4 {
        assert_eq!(client.publish("$queue/q", vec![7; 256 << 10], 1), 0);
        peak_bytes = peak_bytes.max(node.resident_bytes());
    }
    let grown_mib = (peak_bytes - before_bytes) >> 20;
    assert!(grown_mib < FLOOD_MIB / 3, "{grown_mib} MiB");
}
