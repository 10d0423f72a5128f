//! Tests of the disk budget: `sessions.overflow` decides what happens to messages that exceed it.

use std::{
    collections::VecDeque,
    path::Path,
    time::{Duration, Instant},
};

use primer_harness::{
    Broker, Client, Version,
    sys::await_sys,
    wire::{self, Ack, Packet, publish},
};

use crate::durable::fixture::{
    QUOTA_EXCEEDED, Stop, broker_with, create_offline_session, persistent_client, stop_and_restart, wait_for_condition,
};

/// The smallest limit that the broker accepts.
const LIMIT: &str = "36M";
const LIMIT_BYTES: u64 = 36 << 20;

/// A record of this size occupies 64 KiB on disk. Just over a power of two, it would occupy twice as much.
const PAYLOAD_BYTES: usize = 60_000;

/// Enough messages to always fill the disk.
const MESSAGES_MAX: u32 = 2_000;

/// Returns the total size of all files in a directory in bytes.
fn size_of(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).expect("failed to read the data directory").flatten();
    files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
}

/// Returns a payload that begins with the number.
pub(crate) fn numbered(number: u32) -> Vec<u8> {
    let mut payload = format!("{number} ").into_bytes();
    payload.resize(PAYLOAD_BYTES, b'.');
    payload
}

/// Returns the number at the beginning of a payload.
pub(crate) fn number_of(payload: &[u8]) -> u32 {
    let digits = payload.split(|byte| *byte == b' ').next().unwrap_or_default();
    std::str::from_utf8(digits)
        .ok()
        .and_then(|digits| digits.parse().ok())
        .expect("the payload must start with a number")
}

/// Publishes numbered messages until one is rejected. Returns the numbers that were accepted.
#[track_caller]
pub(crate) fn fill(publisher: &mut Client, topic: &str, from: u32) -> Vec<u32> {
    const WINDOW: usize = 8;
    let mut accepted = Vec::new();
    let mut in_flight = VecDeque::new();
    let mut is_full = false;
    let mut next = from;
    loop {
        while !is_full && in_flight.len() < WINDOW {
            let pid = publisher.next_pid();
            publisher.send(&publish(Version::V5, topic, &numbered(next)).qos(1, pid).build());
            in_flight.push_back((pid, next));
            next += 1;
        }
        let Some((pid, number)) = in_flight.pop_front() else { return accepted };
        match publisher.await_ack(Ack::Puback, pid) {
            0 | 0x10 => accepted.push(number),
            QUOTA_EXCEEDED => is_full = true,
            other => panic!("unexpected reason code {other:#04x} while filling the disk"),
        }
        assert!(
            next - from < MESSAGES_MAX,
            "the disk is not full after {MESSAGES_MAX} messages of {PAYLOAD_BYTES} bytes"
        );
    }
}

/// Receives all of a client's queued messages and returns their numbers.
#[track_caller]
pub(crate) fn drain(broker: &Broker, id: &str) -> Vec<u32> {
    drain_at_least(broker, id, 0)
}

/// Receives a client's queued messages and asserts that they are exactly `wanted`.
#[track_caller]
pub(crate) fn assert_drains(broker: &Broker, id: &str, wanted: &[u32]) {
    assert_eq!(drain_at_least(broker, id, wanted.len()), wanted);
}

/// Treats a pause as the end only after `count` messages, because on a full disk reads stall while a segment is
/// reopened.
#[track_caller]
fn drain_at_least(broker: &Broker, id: &str, count: usize) -> Vec<u32> {
    let timeout =
        |received: usize| if received < count { primer_harness::TIMEOUT } else { Duration::from_millis(1500) };
    let mut client = persistent_client(broker.addr(), Version::V5, id);
    assert!(client.session_present());
    let mut numbers = Vec::new();
    while let Some(message) = client.recv_publish(timeout(numbers.len())) {
        numbers.push(number_of(&message.payload));
    }
    client.ping();
    client.disconnect();
    numbers
}

fn rejecting_broker() -> Broker {
    let broker = broker_with(&["--disk-limit", LIMIT, "--set", "sessions.overflow=reject", "--set", "sys.interval=1"]);
    create_offline_session(broker.addr(), Version::V5, "sleeper", "full", 1);
    broker
}

/// 5.0 publishers receive an error, while clients that don't need the disk are still served. Acknowledged messages
/// survive a kill, and consuming them frees space for new ones.
#[test]
#[ignore = "slow"]
fn disk_limit_rejects_publishes_until_backlog_is_drained() {
    let mut broker = rejecting_broker();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let mut accepted = fill(&mut publisher, "full", 0);
    // Rows of this size occupy a power-of-two number of pages, and one segment in eight is reserved for changes that
    // free space.
    assert!(accepted.len() * PAYLOAD_BYTES > LIMIT_BYTES as usize / 3, "only {} messages fit", accepted.len());
    let size = size_of(&broker.dir().join("data"));
    assert!(size <= LIMIT_BYTES, "{size} bytes exceeds the limit of {LIMIT_BYTES}");
    // A commit that didn't fit may still leave space for a few more messages.
    let next = MESSAGES_MAX / 2;
    let taken: Vec<u32> = (next..next + 100).take_while(|n| publisher.publish("full", numbered(*n), 2) == 0).collect();
    assert!(taken.len() < 100, "QoS 2 publishes must be rejected too");
    accepted.extend(taken);
    let is_refused = |reason: u8| reason == QUOTA_EXCEEDED;
    assert!((0..100).any(|_| is_refused(publisher.publish("$delayed/600/full", numbered(9), 1))));
    assert!((0..100).any(|_| is_refused(publisher.publish_retained("kept", numbered(9), 1))));
    await_sys(&broker, "drops/disk_full", |count| count > 0);
    let mut live = Client::v5(broker.addr(), "live");
    live.subscribe("live", 1);
    assert_eq!(publisher.publish("live", "no disk is needed for this", 1), 0);
    assert_eq!(live.recv().text(), "no disk is needed for this");
    stop_and_restart(&mut broker, Stop::Kill);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let more = fill(&mut publisher, "full", MESSAGES_MAX);
    assert!(more.len() < 200, "{} more messages were accepted", more.len());
    stop_and_restart(&mut broker, Stop::Kill);
    assert_drains(&broker, "sleeper", &[accepted, more].concat());
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let is_taken = |reason: u8| reason == 0;
    wait_for_condition("there is room again", Duration::from_secs(10), || {
        is_taken(publisher.publish("full", numbered(1), 1))
    });
    let again = fill(&mut publisher, "full", 2);
    assert!(again.len() * PAYLOAD_BYTES > LIMIT_BYTES as usize / 3, "only {} messages fit after draining", again.len());
    stop_and_restart(&mut broker, Stop::Kill);
    let drained = drain(&broker, "sleeper");
    assert!(
        drained.ends_with(&again),
        "the {} drained messages must end with the {} accepted ones",
        drained.len(),
        again.len()
    );
}

/// 3.1.1 has no reason code for this error: the broker sends no PUBACK and closes the connection.
#[test]
#[ignore = "slow"]
fn v311_publisher_is_disconnected_at_disk_limit() {
    let broker = rejecting_broker();
    fill(&mut Client::v5(broker.addr(), "publisher"), "full", 0);
    for qos in [1, 2] {
        let mut older = Client::v311(broker.addr(), "older");
        older.send(&publish(Version::V311, "full", &numbered(1)).qos(qos, 1).build());
        assert_eq!(older.expect_closed(), None);
        assert_eq!(older.recv_other(Duration::ZERO), None, "a dropped message must not be acknowledged");
    }
    // The broker still accepts persistent sessions, subscriptions, and messages without subscribers. A new persistent
    // session is rejected only while the store is finishing a file, and is accepted a moment later.
    let persistent = wire::connect(Version::V311, "older").clean(false);
    primer_harness::eventually("it is let in", || Client::try_open(broker.addr(), &persistent).is_ok());
    let mut older = Client::open(broker.addr(), &persistent);
    assert_eq!(older.subscribe("other", 1), 1);
    older.publish("nobody", "x", 1);
    older.publish("nobody", "x", 2);
}

/// The client whose messages fill the disk can consume them without a broker restart.
#[test]
#[ignore = "slow"]
fn backlog_can_be_drained_at_disk_limit() {
    let broker = rejecting_broker();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let accepted = fill(&mut publisher, "full", 0);
    assert_drains(&broker, "sleeper", &accepted);
    wait_for_condition("there is room again", Duration::from_secs(10), || {
        publisher.publish("full", numbered(1), 1) == 0
    });
}

/// The oldest messages are evicted and counted. The files never exceed the limit, even though several times that much
/// data is published. The newest messages survive a kill.
#[test]
#[ignore = "slow"]
fn drop_oldest_stays_within_disk_limit() {
    const TIMES: u64 = 6;
    let mut broker =
        broker_with(&["--disk-limit", LIMIT, "--set", "sessions.overflow=drop_oldest", "--set", "sys.interval=1"]);
    let data = broker.dir().join("data");
    create_offline_session(broker.addr(), Version::V5, "sleeper", "flood", 1);
    create_offline_session(broker.addr(), Version::V5, "bystander", "quiet", 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish_retained("kept", "retained messages stay", 1);
    let total = (TIMES * LIMIT_BYTES / PAYLOAD_BYTES as u64) as u32;
    let mut largest = 0;
    for number in 0..total {
        assert_eq!(publisher.publish("flood", numbered(number), 1), 0, "message {number}");
        largest = largest.max(size_of(&data));
    }
    assert!(largest <= LIMIT_BYTES, "disk usage peaked at {largest} bytes");
    let evicted = await_sys(&broker, "drops/evicted", |count| count > 0);
    stop_and_restart(&mut broker, Stop::Kill);
    assert!(size_of(&data) <= LIMIT_BYTES);
    let numbers = drain(&broker, "sleeper");
    println!("{total} through {LIMIT}: {evicted} evicted, {} kept, {largest} bytes at most", numbers.len());
    assert_eq!(numbers.last(), Some(&(total - 1)), "the newest message must be kept");
    assert!(numbers.len() * PAYLOAD_BYTES > LIMIT_BYTES as usize / 4, "only {} messages were kept", numbers.len());
    let first = numbers[0];
    assert_eq!(numbers, (first..total).collect::<Vec<_>>(), "the newest messages must be kept without gaps");
    let mut observer = Client::v5(broker.addr(), "looker");
    observer.subscribe("kept", 1);
    assert_eq!(observer.recv().text(), "retained messages stay");
    assert_eq!(observer.publish("quiet", "x", 1), 0);
    assert!(persistent_client(broker.addr(), Version::V5, "bystander").recv().text() == "x");
}

/// Regression: while the broker was evicting messages, publishers with more data in flight than there was free space
/// were rejected, or disconnected before 5.0. They must wait instead.
#[test]
#[ignore = "slow"]
fn publishes_are_not_rejected_during_eviction() {
    let broker =
        broker_with(&["--disk-limit", LIMIT, "--set", "sessions.overflow=drop_oldest", "--set", "sys.interval=1"]);
    create_offline_session(broker.addr(), Version::V5, "sleeper", "flood/#", 1);
    let publishers = ["one", "two", "three"].map(|id| {
        let mut publisher = Client::v5(broker.addr(), id);
        std::thread::spawn(move || {
            for round in 0..12 {
                let pids: Vec<u16> = (0..40).map(|_| publisher.next_pid()).collect();
                let packets =
                    pids.iter().map(|pid| publish(Version::V5, "flood/a", &numbered(round)).qos(1, *pid).build());
                publisher.send(&packets.collect::<Vec<_>>().concat());
                for pid in pids {
                    assert_eq!(publisher.await_ack(Ack::Puback, pid), 0, "round {round}");
                }
            }
        })
    });
    publishers.into_iter().for_each(|publisher| publisher.join().expect("all publishes must be accepted"));
    await_sys(&broker, "drops/evicted", |count| count > 0);
}

/// A subscriber that keeps up loses no messages regardless of volume, and its commits don't grow the files.
#[test]
#[ignore = "slow"]
fn subscriber_that_keeps_up_loses_nothing() {
    let mut broker = broker_with(&["--disk-limit", LIMIT, "--set", "sessions.overflow=reject"]);
    let mut subscriber = persistent_client(broker.addr(), Version::V5, "quick");
    subscriber.subscribe("stream", 2);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let total = (2 * LIMIT_BYTES / PAYLOAD_BYTES as u64) as u32;
    let started = Instant::now();
    for number in 0..total {
        assert_eq!(publisher.publish("stream", numbered(number), 1 + (number % 2) as u8), 0, "message {number}");
        assert_eq!(number_of(&subscriber.recv().payload), number);
    }
    println!("{total} messages with a subscriber that keeps up: {:.1} s", started.elapsed().as_secs_f64());
    let size = size_of(&broker.dir().join("data"));
    assert!(size <= LIMIT_BYTES, "{size} bytes exceeds the limit of {LIMIT_BYTES}");
    subscriber.ping();
    crate::durable::fixture::settle(&broker);
    stop_and_restart(&mut broker, Stop::Kill);
    assert_eq!(drain(&broker, "quick"), [0; 0]);
}

/// A broker at its disk limit starts and accepts all clients, including new ones.
#[test]
#[ignore = "slow"]
fn sessions_can_be_opened_at_disk_limit() {
    let mut broker = rejecting_broker();
    fill(&mut Client::v5(broker.addr(), "publisher"), "full", 0);
    stop_and_restart(&mut broker, Stop::Term);
    for version in Version::BOTH {
        let answer = Client::try_open(broker.addr(), &wire::connect(version, "new").clean(false).session_expiry(60));
        let mut client = answer.unwrap_or_else(|refused| panic!("{version:?} was refused: {refused:02x?}"));
        assert_eq!(client.subscribe("new", 1), 1);
        client.send(&wire::pingreq());
        assert_eq!(client.await_other(|packet| *packet == Packet::Pingresp), Packet::Pingresp);
    }
}

/// The alarm text used to contain the number of written bytes, so every commit logged a new error.
#[test]
fn exceeded_write_budget_is_logged_once() {
    let broker = broker_with(&["--set", "storage.daily_write_budget=1M", "--set", "sys.interval=1"]);
    create_offline_session(broker.addr(), Version::V5, "sleeper", "t", 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    (0..40).for_each(|number| assert_eq!(publisher.publish("t", numbered(number), 1), 0));
    await_sys(&broker, "store/write_budget/exceeded", |is| is == 1);
    let later = await_sys(&broker, "store/bytes/written_today", |bytes| bytes > 1_000_000);
    for number in 0..40 {
        assert_eq!(publisher.publish("t", numbered(number), 1), 0);
        std::thread::sleep(Duration::from_millis(30));
    }
    await_sys(&broker, "store/bytes/written_today", |bytes| bytes > later);
    let stderr = broker.stderr();
    assert_eq!(stderr.matches("daily write budget of 1M").count(), 1, "{stderr}");
}
