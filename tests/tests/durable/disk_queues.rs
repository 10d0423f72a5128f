//! Queues at the disk limit and on a full disk.

use std::fs;
use std::time::Duration;

use primer_harness::sys::await_sys;
use primer_harness::{Broker, Client, Version};
use serde_json::{Value, json};

use crate::durable::disk_limit::{fill, number_of, numbered};
use crate::durable::fixture::{
    QUOTA_EXCEEDED, Stop, broker_with, create_offline_session, stop_and_restart, wait_for_condition,
};
use crate::durable::mount::Mount;

const JOBS: &str = "$queue/jobs";

#[track_caller]
fn info(broker: &Broker) -> Value {
    let mut client = Client::v5(broker.addr(), "operator");
    let command = json!({"commands": [{"command": "getQueue", "name": "jobs"}]});
    client.publish("$CONTROL/queue/v1", command.to_string(), 1);
    let answer: Value = serde_json::from_slice(&client.recv().payload).expect("JSON");
    client.disconnect();
    answer["responses"][0]["data"].clone()
}

/// Receives all messages that are available to a group.
#[track_caller]
fn take_all(broker: &Broker, group: &str, qos: u8) -> Vec<u32> {
    let mut client = Client::connect_with(broker.addr(), Version::V5, group, |c| c);
    assert_eq!(client.subscribe(&format!("$share/{group}/{JOBS}"), qos), qos);
    let mut numbers = Vec::new();
    // The first message waits for a commit, which can take seconds when other programs are writing heavily.
    let mut timeout = Duration::from_secs(6);
    while let Some(message) = client.recv_publish(timeout) {
        numbers.push(number_of(&message.payload));
        timeout = Duration::from_secs(2);
    }
    client.ping();
    client.disconnect();
    numbers
}

/// Creates groups that receive every message from the start.
#[track_caller]
fn with_groups(broker: &Broker, groups: &[&str]) {
    let mut client = Client::v5(broker.addr(), "groups");
    for group in groups {
        client.subscribe(&format!("$share/{group}/{JOBS}"), 1);
    }
    client.disconnect();
}

/// Creates the queue `jobs`.
#[track_caller]
fn create_jobs_queue(broker: &Broker, definition: &Value) {
    let mut client = Client::v5(broker.addr(), "operator");
    let command = json!({"commands": [{"command": "createQueue", "name": "jobs", "definition": definition}]});
    client.publish("$CONTROL/queue/v1", command.to_string(), 1);
    let answer: Value = serde_json::from_slice(&client.recv().payload).expect("JSON");
    assert_eq!(answer["responses"][0].get("error"), None, "{answer}");
    client.disconnect();
}

/// Publishers receive an error at the disk limit. After a kill, each group receives all acknowledged messages, which
/// frees space for new ones.
#[test]
#[ignore = "slow"]
fn disk_limit_rejects_queue_publishes_until_groups_drain() {
    let mut broker =
        broker_with(&["--disk-limit", "36M", "--set", "sessions.overflow=reject", "--set", "sys.interval=1"]);
    with_groups(&broker, &["a", "b"]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let accepted = fill(&mut publisher, JOBS, 0);
    assert!(accepted.len() > 180, "only {} messages fit", accepted.len());
    stop_and_restart(&mut broker, Stop::Kill);
    assert_eq!(take_all(&broker, "a", 1), accepted);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    assert!(
        (0..50).any(|_| publisher.publish(JOBS, numbered(9), 1) == QUOTA_EXCEEDED),
        "the disk must stay full until group b drains"
    );
    let mut of_b = take_all(&broker, "b", 2);
    of_b.truncate(accepted.len());
    assert_eq!(of_b, accepted);
    wait_for_condition("there is room again", Duration::from_secs(10), || {
        publisher.publish(JOBS, numbered(10), 1) == 0
    });
}

/// A queue that rejects new messages (the default) keeps its acknowledged messages. The sessions' overflow policy used
/// to evict them. Sessions free up space as long as they have messages to evict.
#[test]
#[ignore = "slow"]
fn rejecting_queue_never_evicts_acked_messages() {
    let mut broker =
        broker_with(&["--disk-limit", "36M", "--set", "sessions.overflow=drop_oldest", "--set", "sys.interval=1"]);
    with_groups(&broker, &["a"]);
    create_offline_session(broker.addr(), Version::V5, "away", "t", 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let mut accepted = Vec::new();
    for number in 0..150 {
        assert_eq!(publisher.publish(JOBS, numbered(number), 1), 0, "{number}");
        accepted.push(number);
        assert_eq!(publisher.publish("t", numbered(number), 1), 0, "{number}");
    }
    for number in 150..400 {
        assert_eq!(
            publisher.publish("t", numbered(number), 1),
            0,
            "{number}: session messages must be evicted to free space"
        );
    }
    accepted.extend(fill(&mut publisher, JOBS, 400));
    await_sys(&broker, "drops/evicted", |count| count > 100);
    stop_and_restart(&mut broker, Stop::Kill);
    assert_eq!(take_all(&broker, "a", 1), accepted);
}

/// The oldest messages are evicted and counted. The eviction applies to all groups and survives a restart.
#[test]
#[ignore = "slow"]
fn eviction_applies_to_all_groups_and_survives_restart() {
    let mut broker =
        broker_with(&["--disk-limit", "36M", "--set", "sessions.overflow=drop_oldest", "--set", "sys.interval=1"]);
    create_jobs_queue(&broker, &json!({"overflow": "drop_oldest"}));
    with_groups(&broker, &["a", "b"]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for number in 0..900 {
        assert_eq!(publisher.publish(JOBS, numbered(number), 1), 0, "{number}");
    }
    await_sys(&broker, "drops/evicted", |count| count > 100);
    // On a busy machine the evictions continue for a while.
    let mut before = info(&broker);
    wait_for_condition("no more are evicted", Duration::from_secs(20), || {
        std::thread::sleep(Duration::from_millis(500));
        let earlier = std::mem::replace(&mut before, info(&broker));
        earlier["messages"] == before["messages"] && earlier["counts"] == before["counts"]
    });
    let left = before["messages"].as_u64().expect("a number");
    assert_eq!(before["counts"]["evicted"].as_u64().map(|evicted| evicted + left), Some(900), "{before}");
    let evicted = 900 - u32::try_from(left).expect("few");
    stop_and_restart(&mut broker, Stop::Kill);
    assert_eq!(info(&broker)["messages"], left);
    assert_eq!(take_all(&broker, "a", 1), (evicted..900).collect::<Vec<_>>(), "{before}");
    stop_and_restart(&mut broker, Stop::Term);
    assert_eq!(take_all(&broker, "a", 1), [0_u32; 0]);
    assert_eq!(take_all(&broker, "b", 2), (evicted..900).collect::<Vec<_>>());
}

/// Consumers still receive messages on a completely full disk. Acknowledged messages aren't redelivered, and afterward
/// there is space for new ones.
#[test]
#[ignore = "needs root, to mount a file system"]
fn consumers_make_progress_on_full_disk() {
    let mount = Mount::tmpfs("size=64m");
    let data = mount.path().join("data");
    fs::write(mount.path().join("ballast"), vec![1; 30 << 20]).expect("ballast");
    let data = data.to_str().expect("a path");
    let mut broker = broker_with(&["--data", data, "--disk-limit", "1G", "--set", "sys.interval=1"]);
    with_groups(&broker, &["a", "b"]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let accepted = fill(&mut publisher, JOBS, 0);
    assert!(accepted.len() > 100, "only {} messages fit", accepted.len());
    assert_eq!(take_all(&broker, "a", 1), accepted);
    assert_eq!(take_all(&broker, "b", 1)[..accepted.len()], accepted);
    wait_for_condition("there is room again", Duration::from_secs(20), || {
        publisher.publish(JOBS, numbered(10_000), 1) == 0
    });
    stop_and_restart(&mut broker, Stop::Kill);
    let again = take_all(&broker, "a", 1);
    assert!(again.ends_with(&[10_000]) && again.len() < 50, "{again:?}");
}
