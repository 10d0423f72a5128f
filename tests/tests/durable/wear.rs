//! What the broker writes and syncs under light, everyday loads.

use std::time::Duration;

use primer_harness::sys::await_sys;
use primer_harness::wire::{self, Ack};
use primer_harness::{Broker, Client, ScratchDir, Version, cli::against, eventually, port::free_port, program};

use crate::durable::fixture::{
    Stop, broker_with, connect_persistent_manual_ack, payloads, settle, stop_and_restart, store_stat,
};
use crate::durable::mount::Mount;

/// Number of messages per load.
const MESSAGES: u64 = 100;

/// How many messages must never be written. The first few are written, until the broker learns that their consumer
/// acknowledges promptly.
const SKIPPED: u64 = MESSAGES - 10;

/// Starts a broker that never syncs on its timer and reports statistics every second. Its delivery wait is long enough
/// that a busy machine can't make a subscriber late.
fn broker(more: &[&str]) -> Broker {
    broker_with(
        &[&["--set", "sys.interval=1", "--set", "storage.sync_interval=1h", "--set", "storage.delivery_wait=3s"], more]
            .concat(),
    )
}

/// Starts a two-node cluster.
fn pair(more: &[&str]) -> [Broker; 2] {
    pair_with([more; 2])
}

/// Starts a two-node cluster with separate arguments for each node.
fn pair_with(more: [&[&str]; 2]) -> [Broker; 2] {
    let addresses = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let join = format!("a secret for the tests@{}", addresses.join(","));
    let nodes = [0, 1].map(|at| broker(&[&["--join", &join, "--cluster-bind", &addresses[at]], more[at]].concat()));
    nodes.iter().for_each(|node| drop(node.wait_for_line("connected to peer")));
    nodes
}

/// Returns the number of journal bytes synced so far. The total sync count would also include the syncs that redb
/// performs in the first idle second to prepare for a fast startup.
fn synced_bytes(broker: &Broker) -> u64 {
    let unawaited = store_stat(broker, "causes/unawaited");
    unawaited
        + ["messages", "state"]
            .map(|cause| await_sys(broker, &format!("store/causes/{cause}"), |_| true))
            .iter()
            .sum::<u64>()
}

/// Publishes to a subscriber that takes 3 ms per message. Returns the subscriber.
fn deliver_promptly(node: &Broker, topic: &str) -> Client {
    let mut subscriber = connect_persistent_manual_ack(node.addr(), Version::V5, "subscriber");
    subscriber.subscribe(topic, 1);
    let mut publisher = Client::v5(node.addr(), "publisher");
    for number in 0..MESSAGES {
        publisher.send(&wire::publish(Version::V5, topic, number.to_string().as_bytes()).qos(1, 1).build());
        let message = subscriber.recv();
        std::thread::sleep(Duration::from_millis(3));
        subscriber.ack(&message);
        assert_eq!(publisher.await_ack(Ack::Puback, 1), 0);
        std::thread::sleep(Duration::from_millis(20));
    }
    subscriber
}

/// Asserts that almost none of the messages in `loads` loads were written.
fn assert_unwritten(node: &Broker, loads: u64) {
    await_sys(node, "store/trimmed/acknowledged", |skipped| skipped >= loads * SKIPPED);
    assert!(store_stat(node, "commits") < MESSAGES * 3 / 4, "too many commits for these messages");
}

/// Checks the flash wear guarantee in the quick test tier. It spends almost all of its time waiting.
#[test]
fn write_is_skipped_only_if_consumer_acks_promptly() {
    for topic in ["t", "$queue/jobs"] {
        let mut broker = broker(&[]);
        let _silent = deliver_promptly(&broker, topic);
        assert_unwritten(&broker, 1);
        assert_eq!(Client::v5(broker.addr(), "publisher").publish(topic, "unanswered", 1), 0);
        stop_and_restart(&mut broker, Stop::Kill);
        let mut subscriber = connect_persistent_manual_ack(broker.addr(), Version::V5, "subscriber");
        assert_eq!(subscriber.recv().text(), "unanswered", "{topic}");
    }
}

/// Regression: with Nagle's algorithm, as in paho and `mosquitto_sub`, the second PUBACK of a burst waited 40 ms for
/// the TCP ACK of the first.
#[test]
fn burst_writes_are_skipped_for_subscriber_using_nagle() {
    // The wait must be shorter than those 40 ms, so a busy machine can make deliveries late, and the load is then
    // repeated. With the bug, half of the deliveries are late every time.
    let broker = broker_with(&["--set", "sys.interval=1", "--set", "storage.delivery_wait=35ms"]);
    let mut subscriber = connect_persistent_manual_ack(broker.addr(), Version::V5, "subscriber");
    subscriber.raw().stream().set_nodelay(false).expect("a socket");
    subscriber.subscribe("t", 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let mut skipped = 0;
    let is_mostly_skipped = (0..20).any(|_| {
        for _ in 0..MESSAGES / 2 {
            publisher.send(&[1, 2].map(|id| wire::publish(Version::V5, "t", b"x").qos(1, id).build()).concat());
            for message in subscriber.recv_publishes(2) {
                std::thread::sleep(Duration::from_millis(1));
                subscriber.ack(&message);
            }
            (1..=2).for_each(|id| assert_eq!(publisher.await_ack(Ack::Puback, id), 0));
            std::thread::sleep(Duration::from_millis(50));
        }
        let before = std::mem::replace(&mut skipped, store_stat(&broker, "trimmed/acknowledged"));
        skipped - before >= MESSAGES * 3 / 4
    });
    assert!(is_mostly_skipped, "only {skipped} writes were skipped in 20 loads of {MESSAGES} messages");
}

/// Delivers a load on each node of a pair, so that one load runs on a node that isn't the queue's leader.
fn assert_no_node_writes(topic: &str, copy_sync: &str) {
    let nodes = pair(&["--set", &format!("cluster.copy_sync={copy_sync}")]);
    for node in &nodes {
        deliver_promptly(node, topic).disconnect();
    }
    for node in &nodes {
        assert_unwritten(node, 2);
    }
}

#[test]
#[ignore = "slow"]
fn follower_skips_write_for_prompt_session_delivery() {
    assert_no_node_writes("t", "memory");
    assert_no_node_writes("t", "batch");
}

/// Regression: with synced copies, a queue's leader held back a delivery until its copy was written, while the store
/// waited for that delivery to be acknowledged. Every message was written, and every other one was late.
#[test]
#[ignore = "slow"]
fn follower_skips_write_for_prompt_worker_delivery() {
    assert_no_node_writes("$queue/jobs", "memory");
    assert_no_node_writes("$queue/jobs", "batch");
}

#[test]
fn rule_writes_only_its_output_which_survives_kill() {
    let rules = ScratchDir::new("wear-rules");
    let rule = r#"rule("heat", "t", |msg| { if msg.json > 80 { enqueue("alarms", msg); } ok });"#;
    std::fs::write(rules.file("heat.rhai"), rule).expect("a script");
    let mut broker = broker(&["--rules", rules.path().to_str().expect("a path")]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for number in 0..MESSAGES {
        publisher.publish("t", "20", (number % 2) as u8);
        std::thread::sleep(Duration::from_millis(10));
    }
    // The QoS 0 messages never even reach the store.
    await_sys(&broker, "store/trimmed/acknowledged", |skipped| skipped >= SKIPPED / 2);
    assert!(store_stat(&broker, "commits") < MESSAGES / 5, "too many commits for these messages");
    assert_eq!(publisher.publish("t", "81", 1), 0);
    stop_and_restart(&mut broker, Stop::Kill);
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$queue/alarms", 1);
    assert_eq!(worker.recv().text(), "81");
}

#[test]
#[ignore = "slow"]
fn qos_0_survives_kill_and_is_synced_only_on_log_read() {
    let mut broker = broker(&[]);
    assert!(against(&broker, "log create records --json").json().is_object());
    settle(&broker);
    let before = synced_bytes(&broker);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for number in 0..MESSAGES {
        publisher.publish_retained("state", number.to_string(), 0);
        publisher.publish("$log/records", number.to_string(), 0);
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(synced_bytes(&broker), before);
    let read = |broker: &Broker| {
        let mut reader = Client::v5(broker.addr(), "reader");
        reader.subscribe("$log/records/from/earliest", 0);
        payloads(&reader.recv_publishes(MESSAGES as usize))
    };
    let records = read(&broker);
    let after = synced_bytes(&broker);
    assert!(after > before, "offsets must be synced before a reader sees them");
    publisher.publish_retained("state", "last", 0);
    assert_eq!(synced_bytes(&broker), after);
    stop_and_restart(&mut broker, Stop::Kill);
    let mut subscriber = Client::v5(broker.addr(), "subscriber");
    subscriber.subscribe("state", 0);
    assert_eq!((subscriber.recv().text(), read(&broker)), ("last".to_owned(), records));
}

/// Regression: the second publish found nothing to clear and was acknowledged, even though a power cut would have
/// brought the retained message back.
#[test]
#[ignore = "slow"]
fn ack_syncs_qos_0_message_it_depends_on() {
    let broker = broker(&[]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish_retained("state", "on", 1);
    publisher.publish_retained("state", "", 0);
    let before = synced_bytes(&broker);
    publisher.publish_retained("state", "", 1);
    assert!(synced_bytes(&broker) > before);
}

/// Regression: the follower left these copies for its sync timer, even though the client had already been acknowledged.
#[test]
#[ignore = "slow"]
fn follower_syncs_subscriptions_and_qos_2_state() {
    let nodes = pair(&[]);
    let mut client = connect_persistent_manual_ack(nodes[0].addr(), Version::V5, "client");
    let before = synced_bytes(&nodes[1]);
    client.subscribe("t", 1);
    let subscribed = synced_bytes(&nodes[1]);
    assert!(subscribed > before, "the subscription");
    client.send(&wire::publish(Version::V5, "unheard", b"x").qos(2, 1).build());
    client.await_ack(Ack::Pubrec, 1);
    assert!(synced_bytes(&nodes[1]) > subscribed, "the exchange");
}

/// Regression: a retained message was acknowledged while the other node had it only in memory.
#[test]
#[ignore = "slow"]
fn retained_message_is_synced_on_second_node_before_ack() {
    for (copy_sync, is_synced) in [("batch", true), ("memory", false)] {
        // The delay keeps the second node from syncing on its own.
        let nodes =
            pair_with([&["--set", &format!("cluster.copy_sync={copy_sync}")], &["--set", "storage.commit_delay=10s"]]);
        let mut publisher = Client::v5(nodes[0].addr(), "publisher");
        let message = "x".repeat(20_000);
        let before = synced_bytes(&nodes[1]);
        publisher.publish_retained("state", &message, 1);
        assert_eq!(synced_bytes(&nodes[1]) - before > 10_000, is_synced, "copy_sync = {copy_sync}");
    }
}

/// Regression: each log batch counted as one message and waited out the commit delay on every replica. A single delay
/// is as long as the test client's timeout.
#[test]
fn commit_delay_does_not_slow_pipelined_publisher() {
    let nodes = pair(&["--set", "storage.commit_delay=10s"]);
    eventually("the log has two copies", || against(&nodes[0], "log create records").code == Some(0));
    let mut publisher = Client::v5(nodes[0].addr(), "publisher");
    for _ in 0..15 {
        let publish = |id| wire::publish(Version::V5, "$log/records", b"record").qos(1, id).build();
        publisher.send(&(1..=20).flat_map(publish).collect::<Vec<_>>());
        (1..=20).for_each(|id| assert_eq!(publisher.await_ack(Ack::Puback, id), 0));
    }
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn wear_benchmark_shows_near_minimum_block_writes() {
    let card = Mount::card();
    let mut bench = program::bench();
    bench.args(["wear", "--broker", "primer", "--row", "away,log,fifty", "-d", "8", "--json", "--quiet"]);
    let output = bench.arg(card.path()).output().expect("failed to run the benchmark");
    assert!(output.status.success(), "{output:?}");
    let result: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let per_message = |row: usize, name: &str| {
        let number = |name: &str| result["rows"][row][name].as_f64().expect("a number");
        number(name) / number("messages")
    };
    for name in ["written_bytes", "write_requests"] {
        let [floor, away, log, fifty] = [0, 1, 2, 3].map(|row| per_message(row, name));
        assert!(floor > 0.0 && away.max(log) <= 1.3 * floor && fifty <= 0.3 * floor, "{result:#}");
    }
}
