//! What the broker writes and syncs at slow, ordinary loads.

use std::time::Duration;

use primer_harness::sys::await_sys;
use primer_harness::wire::{self, Ack};
use primer_harness::{Broker, Client, ScratchDir, Version, eventually, port::free_port, program, ran::against};

use crate::durable::fixture::{Stop, bounce, broker_with, figure, lasting_manual, settle, texts};
use crate::durable::mount::Mount;

/// Number of messages of a load.
const MESSAGES: u64 = 100;

/// Number of messages that must never be written. The first few are written, until the broker knows that their
/// destination is prompt.
const SKIPPED: u64 = MESSAGES - 10;

/// Starts a broker that never syncs by its timer, and reports its figures each second. It waits so long for a
/// delivery that a busy machine does not make a subscriber late.
fn broker(more: &[&str]) -> Broker {
    broker_with(
        &[&["--set", "sys.interval=1", "--set", "storage.sync_interval=1h", "--set", "storage.delivery_wait=3s"], more]
            .concat(),
    )
}

/// Starts a cluster of two.
fn pair(more: &[&str]) -> [Broker; 2] {
    let addresses = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let join = format!("a secret for the tests@{}", addresses.join(","));
    let nodes = addresses.map(|address| broker(&[&["--join", &join, "--cluster-bind", &address], more].concat()));
    nodes.iter().for_each(|node| drop(node.wait_for_line("connected to peer")));
    nodes
}

/// Returns the bytes of the journal that were synced so far. The number of all syncs would also count those with which
/// redb prepares a quick start, at the first quiet second.
fn synced_bytes(broker: &Broker) -> u64 {
    let unawaited = figure(broker, "causes/unawaited");
    unawaited
        + ["messages", "state"]
            .map(|cause| await_sys(broker, &format!("store/causes/{cause}"), |_| true))
            .iter()
            .sum::<u64>()
}

/// Publishes to a subscriber that needs 3 ms for each message. Returns the subscriber.
fn deliver_promptly(node: &Broker, topic: &str) -> Client {
    let mut subscriber = lasting_manual(node.addr(), Version::V5, "subscriber");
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

/// Checks that nearly all messages of so many loads were never written.
fn assert_unwritten(node: &Broker, loads: u64) {
    await_sys(node, "store/trimmed/acknowledged", |skipped| skipped >= loads * SKIPPED);
    assert!(figure(node, "commits") < MESSAGES * 3 / 4, "changes about these messages were written");
}

/// Holds the promise to flash cards in the quick tier. Nearly all of its time is waiting.
#[test]
fn a_prompt_subscriber_or_worker_replaces_the_write_and_a_silent_one_does_not() {
    for topic in ["t", "$queue/jobs"] {
        let mut broker = broker(&[]);
        let _silent = deliver_promptly(&broker, topic);
        assert_unwritten(&broker, 1);
        assert_eq!(Client::v5(broker.addr(), "publisher").publish(topic, "unanswered", 1), 0);
        bounce(&mut broker, Stop::Kill);
        let mut subscriber = lasting_manual(broker.addr(), Version::V5, "subscriber");
        assert_eq!(subscriber.recv().text(), "unanswered", "{topic}");
    }
}

/// Regression: with Nagle's algorithm, as in paho and `mosquitto_sub`, the second PUBACK of a burst waited 40 ms for
/// TCP's acknowledgement of the first.
#[test]
fn a_subscriber_with_nagle_s_algorithm_replaces_the_writes_of_a_burst() {
    // The wait has to be shorter than those 40 ms. A busy machine may then make a quarter of the deliveries late.
    let broker = broker_with(&["--set", "sys.interval=1", "--set", "storage.delivery_wait=35ms"]);
    let mut subscriber = lasting_manual(broker.addr(), Version::V5, "subscriber");
    subscriber.raw().stream().set_nodelay(false).expect("a socket");
    subscriber.subscribe("t", 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for _ in 0..MESSAGES / 2 {
        publisher.send(&[1, 2].map(|id| wire::publish(Version::V5, "t", b"x").qos(1, id).build()).concat());
        for message in subscriber.recv_publishes(2) {
            std::thread::sleep(Duration::from_millis(1));
            subscriber.ack(&message);
        }
        (1..=2).for_each(|id| assert_eq!(publisher.await_ack(Ack::Puback, id), 0));
        std::thread::sleep(Duration::from_millis(50));
    }
    await_sys(&broker, "store/trimmed/acknowledged", |skipped| skipped >= MESSAGES * 3 / 4);
}

/// Delivers a load at each node of a pair, so that one of the loads is not at the leader of a queue.
fn assert_that_no_node_writes(topic: &str, copy_sync: &str) {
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
fn a_follower_does_not_write_a_prompt_delivery_to_a_session() {
    assert_that_no_node_writes("t", "memory");
    assert_that_no_node_writes("t", "batch");
}

/// Regression: with synced copies, the leader of a queue held a delivery back until its copy was written, while the
/// store waited for the acknowledgement of that delivery. Each message was written, and each second one came late.
#[test]
#[ignore = "slow"]
fn a_follower_does_not_write_a_prompt_delivery_to_a_worker() {
    assert_that_no_node_writes("$queue/jobs", "memory");
    assert_that_no_node_writes("$queue/jobs", "batch");
}

#[test]
fn a_rule_without_output_writes_nothing_and_its_output_survives_a_kill() {
    let rules = ScratchDir::new("wear-rules");
    let rule = r#"rule("heat", "t", |msg| { if msg.json > 80 { enqueue("alarms", msg); } ok });"#;
    std::fs::write(rules.file("heat.rhai"), rule).expect("a script");
    let mut broker = broker(&["--rules", rules.path().to_str().expect("a path")]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for number in 0..MESSAGES {
        publisher.publish("t", "20", (number % 2) as u8);
        std::thread::sleep(Duration::from_millis(10));
    }
    // Those at QoS 0 do not even reach the store.
    await_sys(&broker, "store/trimmed/acknowledged", |skipped| skipped >= SKIPPED / 2);
    assert!(figure(&broker, "commits") < MESSAGES / 5, "changes about these messages were written");
    assert_eq!(publisher.publish("t", "81", 1), 0);
    bounce(&mut broker, Stop::Kill);
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$queue/alarms", 1);
    assert_eq!(worker.recv().text(), "81");
}

#[test]
#[ignore = "slow"]
fn qos_0_is_not_synced_until_a_log_is_read_and_survives_a_kill() {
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
        texts(&reader.recv_publishes(MESSAGES as usize))
    };
    let records = read(&broker);
    let after = synced_bytes(&broker);
    assert!(after > before, "a power cut must not take back offsets that a reader knows");
    publisher.publish_retained("state", "last", 0);
    assert_eq!(synced_bytes(&broker), after);
    bounce(&mut broker, Stop::Kill);
    let mut subscriber = Client::v5(broker.addr(), "subscriber");
    subscriber.subscribe("state", 0);
    assert_eq!((subscriber.recv().text(), read(&broker)), ("last".to_owned(), records));
}

/// Regression: the second publish found nothing to clear, and got its PUBACK although a power cut would bring the
/// retained message back.
#[test]
#[ignore = "slow"]
fn an_acknowledgement_that_rests_on_a_message_at_qos_0_syncs_that_message() {
    let broker = broker(&[]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish_retained("state", "on", 1);
    publisher.publish_retained("state", "", 0);
    let before = synced_bytes(&broker);
    publisher.publish_retained("state", "", 1);
    assert!(synced_bytes(&broker) > before);
}

/// Regression: the follower left these copies to the timer of its syncs, although the client had its answer.
#[test]
#[ignore = "slow"]
fn a_follower_syncs_the_copy_of_a_subscription_and_of_an_exchange_at_qos_2() {
    let nodes = pair(&[]);
    let mut client = lasting_manual(nodes[0].addr(), Version::V5, "client");
    let before = synced_bytes(&nodes[1]);
    client.subscribe("t", 1);
    let subscribed = synced_bytes(&nodes[1]);
    assert!(subscribed > before, "the subscription");
    client.send(&wire::publish(Version::V5, "unheard", b"x").qos(2, 1).build());
    client.await_ack(Ack::Pubrec, 1);
    assert!(synced_bytes(&nodes[1]) > subscribed, "the exchange");
}

/// Regression: each batch of a log counted as one message, and waited for the window at each replica. One window is
/// as long as the patience of the test's client.
#[test]
fn gathering_does_not_slow_down_a_pipelined_publisher() {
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
fn the_benchmark_counts_at_the_block_device_and_finds_primer_at_the_floor() {
    let card = Mount::card();
    let mut bench = program::bench();
    bench.args(["wear", "--broker", "primer", "--row", "away,log,fifty", "-d", "8", "--json", "--quiet"]);
    let output = bench.arg(card.path()).output().expect("the benchmark runs");
    assert!(output.status.success(), "{output:?}");
    let result: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let of_message = |row: usize, name: &str| {
        let number = |name: &str| result["rows"][row][name].as_f64().expect("a number");
        number(name) / number("messages")
    };
    for name in ["written_bytes", "write_requests"] {
        let [floor, away, log, fifty] = [0, 1, 2, 3].map(|row| of_message(row, name));
        assert!(floor > 0.0 && away.max(log) <= 1.3 * floor && fifty <= 0.3 * floor, "{result:#}");
    }
}
