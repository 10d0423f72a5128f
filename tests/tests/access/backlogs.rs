//! Tests backlogs at their limits on a site created by `primer init`: whose messages are dropped, and what the alarms
//! report.

use std::{collections::BTreeSet, ops::Range};

use primer_harness::{
    Broker, Client, SILENCE,
    cli::{self, against},
    eventually,
    port::free_port,
    wire::{self, Ack, Prop, Version, prop},
};

use super::{
    init::{add_user, site_with},
    login::{login, stop, write},
    test_dir::TestDir,
};

const QUOTA_EXCEEDED: u8 = 0x97;

const SMALL_DISK: &[&str] = &["--disk-limit", "64M"];

/// Number of publishes that a device keeps in flight.
pub(super) const WINDOW: u32 = 100;

/// Starts a site with the queue `jobs` and the offline session `office`, which both collect `plant/#`.
pub(super) fn site(dir: &TestDir, args: &[&str], tables: &str, queue_options: &str) -> Broker {
    let mut broker = site_with(dir, tables);
    broker.add_args(args);
    broker.restart();
    for user in ["flood", "sensor", "office"] {
        add_user(&broker, &[user, "--permissions", "app"]).text();
    }
    against(&broker, format!("queue create jobs --bind plant/# {queue_options}").trim_end()).text();
    let mut office = office(&broker);
    assert_eq!(office.subscribe("plant/#", 1), 1);
    office.disconnect();
    broker
}

/// Returns the configuration of a bridge whose remote is down.
pub(super) fn bridge(keys: &str) -> String {
    format!("[bridges.up]\naddress = \"mqtt://127.0.0.1:{}\"\nout = [{{ topic = \"plant/#\" }}]\n{keys}\n", free_port())
}

pub(super) fn connect(broker: &Broker, user: &str) -> Client {
    Client::open(broker.addr(), &login("", user, "secret"))
}

pub(super) fn office(broker: &Broker) -> Client {
    Client::open(broker.addr(), &login("office", "office", "secret").clean(false).session_expiry(3600))
}

pub(super) fn worker(broker: &Broker, filter: &str) -> Client {
    let mut worker = connect(broker, "office");
    assert_eq!(worker.subscribe(filter, 1), 1);
    worker
}

/// Publishes numbered messages of `len` bytes to `plant/USER`, and checks that all are accepted.
fn publish(broker: &Broker, user: &str, numbers: Range<u32>, len: usize, props: &[Prop]) {
    let mut device = connect(broker, user);
    for first in numbers.clone().step_by(WINDOW as usize) {
        let batch = || (1..).zip(first..numbers.end.min(first + WINDOW));
        for (pid, number) in batch() {
            let payload = format!("{number:<len$}");
            let packet = wire::publish(Version::V5, &format!("plant/{user}"), payload.as_bytes()).props(props);
            device.send(&packet.qos(1, pid).build());
        }
        batch().for_each(|(pid, number)| assert_eq!(device.await_ack(Ack::Puback, pid), 0, "message {number}"));
    }
}

/// Receives messages up to the flood's `last`. Returns the sensor's message numbers and the flood's.
fn drain(mut consumer: Client, last: u32) -> (Vec<u32>, Vec<u32>) {
    let (mut sensor, mut flood) = (Vec::new(), Vec::new());
    while flood.last() != Some(&last) {
        let message = consumer.recv();
        let numbers = if message.topic.ends_with("/sensor") { &mut sensor } else { &mut flood };
        numbers.push(message.text().trim_end().parse().expect("a number"));
    }
    (sensor, flood)
}

/// Checks that the queue and the session have all 100 sensor messages, but only the newest flood messages.
fn assert_flood_was_trimmed(broker: &Broker, flood_len: u32) {
    for consumer in [worker(broker, "$queue/jobs/#"), office(broker)] {
        let (sensor, flood) = drain(consumer, flood_len - 1);
        assert_eq!(sensor, Vec::from_iter(0..100));
        assert!(flood[0] > 0 && flood.iter().copied().eq(flood[0]..flood_len), "the flood starts at {}", flood[0]);
    }
}

#[track_caller]
fn await_alarm(broker: &Broker, text: &str) {
    eventually(text, || against(broker, "status").stdout.contains(text));
}

/// Regression: the disk limit evicted the oldest messages of all users.
#[test]
#[ignore = "slow"]
fn disk_limit_evicts_largest_user_and_names_it() {
    let dir = TestDir::new();
    let broker = site(&dir, SMALL_DISK, &bridge(""), "");
    publish(&broker, "sensor", 0..100, 86, &[]);
    publish(&broker, "flood", 0..10_000, 10_000, &[]);
    await_alarm(&broker, "disk limit (64M) reached; evicted the oldest messages of user \"flood\"");
    assert_flood_was_trimmed(&broker, 10_000);
}

/// Regression: a session trimmed the oldest messages of all users, and no alarm named the user or the limit.
#[test]
#[ignore = "slow"]
fn configured_limits_trim_largest_user_and_name_it() {
    let dir = TestDir::new();
    let session_limit = ["--set", "sessions.max_queued_messages=1000"];
    let mut broker = site(&dir, &session_limit, &bridge("max_messages = 1000"), "--max-bytes 500K");
    publish(&broker, "sensor", 0..100, 86, &[]);
    publish(&broker, "flood", 0..2_000, 86, &[]);
    broker.restart();
    publish(&broker, "flood", 2_000..4_000, 86, &[]);
    for limit in ["\"jobs\" is full (max_bytes", "\"up\" is full (max_messages", "sessions.max_queued_messages"] {
        await_alarm(&broker, &format!("{limit} reached; dropped the oldest messages from user \"flood\""));
    }
    assert_flood_was_trimmed(&broker, 4_000);
}

/// Regression: 10,000 messages behind a failing one blocked all other keys, without an alarm.
#[test]
#[ignore = "slow"]
fn failing_key_blocks_no_other_key_and_raises_alarm() {
    let dir = TestDir::new();
    let broker = site(&dir, &[], "", "--by-key --key topic");
    publish(&broker, "flood", 0..11_000, 86, &[]);
    publish(&broker, "sensor", 0..100, 86, &[]);
    let mut worker = worker(&broker, "$queue/jobs/#");
    worker.manual_ack();
    let mut delivered = BTreeSet::new();
    let fail_flood = |worker: &mut Client, delivered: &mut BTreeSet<String>| {
        while let Some(message) = worker.recv_publish(SILENCE) {
            let reason = if message.topic.ends_with("/flood") { 0x80 } else { 0 };
            worker.send(&wire::ack_with(Ack::Puback, message.pid.expect("QoS 1"), reason, None));
            delivered.extend((reason == 0).then(|| message.text()));
        }
    };
    eventually("the other key is delivered, and the blocked one is reported", || {
        fail_flood(&mut worker, &mut delivered);
        let status = against(&broker, "status").stdout;
        delivered.len() == 100 && status.contains("blocking key \"plant/flood\" in queue \"jobs\"")
    });
}

/// Regression: retained and delayed messages used up the memory that on-disk backlogs were charged for.
#[test]
#[ignore = "slow"]
fn backlog_survives_when_retained_and_delayed_storage_is_full() {
    let dir = TestDir::new();
    let broker = site(&dir, &["--memory-limit", "32M"], &bridge(""), "");
    let mut hoarder = connect(&broker, "sensor");
    for (prefix, count) in [("kept", 70_000), ("$delayed/3600/later", 10_000)] {
        let mut refused = 0;
        for first in (0..count).step_by(WINDOW as usize) {
            for (pid, number) in (1..).zip(first..first + WINDOW) {
                let packet = wire::publish(Version::V5, &format!("{prefix}/{number}"), &[b'x'; 86]);
                let packet = if prefix == "kept" { packet.retain() } else { packet };
                hoarder.send(&packet.qos(1, pid).build());
            }
            refused += (1..=WINDOW as u16).filter(|pid| hoarder.await_ack(Ack::Puback, *pid) == QUOTA_EXCEEDED).count();
        }
        assert!(refused > 0, "{prefix} never reached its limit");
    }
    publish(&broker, "flood", 0..50_000, 86, &[prop::message_expiry_interval(86_400)]);
    for consumer in [worker(&broker, "$queue/jobs/#"), office(&broker)] {
        assert!(drain(consumer, 49_999).1.into_iter().eq(0..50_000));
    }
}

/// Regression: messages in a missing file were not counted for sessions, or by a backup of the stopped node.
#[test]
#[ignore = "slow"]
fn messages_of_missing_segment_are_counted_at_startup() {
    const COUNT: u32 = 2_000;
    let dir = TestDir::new();
    let mut broker = site(&dir, SMALL_DISK, "", "");
    publish(&broker, "flood", 0..COUNT, 10_000, &[]);
    broker.kill9();
    std::fs::remove_file(dir.path("data/0000000002.redb")).expect("failed to remove the second segment");
    let backup = cli::run(&["backup", &dir.path("backup"), "--data", &dir.path("data")], b"");
    broker.start_again();
    let status = against(&broker, "status").stdout;
    let lost = COUNT as usize - drain(office(&broker), COUNT - 1).1.len();
    assert!(
        lost > 100 && status.contains(&format!("{lost} messages dropped for office")),
        "{lost} messages lost: {status}"
    );
    assert_eq!(against(&broker, "queue show jobs --json").json()["messages"], COUNT as usize - lost);
    // Each message was in both the queue and the session. The file may also have held a few device registry rows.
    assert!(
        (2 * lost..2 * lost + 5).any(|count| backup.stderr.contains(&format!(" {count} unreadable records"))),
        "{backup:?}"
    );
}

#[test]
#[ignore = "slow"]
fn messages_of_missing_newest_segment_are_counted_after_clean_stop() {
    let dir = TestDir::new();
    let mut broker = site(&dir, SMALL_DISK, "", "");
    publish(&broker, "flood", 0..400, 10_000, &[]);
    stop(&mut broker);
    std::fs::remove_file(dir.path("data/0000000002.redb")).expect("failed to remove the second segment");
    broker.start_again();
    let lost = 400 - against(&broker, "queue show jobs --json").json()["messages"].as_u64().expect("a number");
    await_alarm(&broker, &format!("messages lost: {lost} from queue \"jobs\", {lost} from sessions"));
}

/// Regression: each queue kept 256 KiB of stored messages in memory, so enough queues made the node reject everything.
#[test]
#[ignore = "slow"]
fn many_bound_queues_do_not_fill_memory() {
    let dir = TestDir::new();
    let broker = site(&dir, &["--memory-limit", "32M"], "", "");
    (0..80).for_each(|number| _ = against(&broker, &format!("queue create q{number} --bind plant/#")).text());
    publish(&broker, "flood", 0..3_000, 86, &[]);
    assert!(drain(worker(&broker, "$queue/q79/#"), 2_999).1.into_iter().eq(0..3_000));
}

/// Regression: the unwritten entries from one read, or from several concurrent publishers, exceeded the memory limit.
#[test]
#[ignore = "nightly"]
fn concurrent_bursts_to_many_offline_sessions_are_accepted() {
    let dir = TestDir::new();
    let broker = site(&dir, &["--memory-limit", "32M"], "", "");
    let display = |number: u32| {
        let connect = login(&format!("display{number}"), "office", "secret").clean(false).session_expiry(3600);
        Client::open(broker.addr(), &connect)
    };
    for number in 0..600 {
        let mut display = display(number);
        assert_eq!(display.subscribe("plant/#", 1), 1);
        display.disconnect();
    }
    std::thread::scope(|scope| {
        for device in 0..10 {
            let (broker, user) = (&broker, ["flood", "sensor"][device as usize % 2]);
            let expiry = Vec::from_iter((device % 3 > 0).then(|| prop::message_expiry_interval(86_400 * device)));
            let numbers = 200 * device..200 * (device + 1);
            scope.spawn(move || publish(broker, user, numbers, 20 + 30 * device as usize, &expiry));
        }
    });
    publish(&broker, "flood", 2_000..2_001, 86, &[]);
    for number in [0, 599] {
        let (sensor, flood) = drain(display(number), 2_000);
        assert!(BTreeSet::from_iter(sensor.into_iter().chain(flood)).into_iter().eq(0..=2_000));
    }
}

/// Regression: a queue that rejects when full was charged for only half of its disk space, and crowded out all other
/// messages.
#[test]
#[ignore = "slow"]
fn queue_that_cannot_be_evicted_leaves_space_to_others() {
    let dir = TestDir::new();
    let broker = site(&dir, SMALL_DISK, "", "");
    publish(&broker, "sensor", 0..100, 86, &[]);
    let mut hoarder = connect(&broker, "flood");
    assert!((0..30_000).any(|_| hoarder.publish("$queue/hoard", [b'x'; 2_048], 1) == QUOTA_EXCEEDED));
    publish(&broker, "flood", 0..1, 86, &[]);
    assert_eq!(drain(office(&broker), 0).0, Vec::from_iter(0..100));
}

/// Regression: with a small disk limit, a rule endlessly retried a batch whose outputs were too large for one commit.
#[test]
#[ignore = "slow"]
fn rule_drains_backlog_of_large_messages() {
    let dir = TestDir::new();
    let broker = site(&dir, SMALL_DISK, "", "");
    write(&dir, "copy.rhai", r#"rule("copy", "plant/#", |msg| { for n in 0..3 { enqueue(`copy${n}`, msg); } ok });"#);
    against(&broker, &format!("rule apply {}", dir.path("copy.rhai"))).text();
    against(&broker, "queue pause rules/copy").text();
    publish(&broker, "flood", 0..300, 4_000, &[]);
    against(&broker, "queue resume rules/copy").text();
    assert!(drain(worker(&broker, "$queue/copy2/#"), 299).1.into_iter().eq(0..300));
}
