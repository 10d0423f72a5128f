//! Retained messages, which are identical on all nodes.

use std::collections::BTreeMap;

use primer_harness::{Client, Publish, SILENCE};

use crate::cluster::fixture::Cluster;

/// Returns a node's retained messages as `TOPIC=PAYLOAD`, sorted by topic.
#[track_caller]
fn retained(cluster: &Cluster, node: usize, filter: &str, count: usize) -> Vec<String> {
    let mut client = cluster.client(node, "looker");
    client.subscribe(filter, 2);
    let mut messages: Vec<Publish> = client.recv_publishes(count);
    client.expect_no_publish(SILENCE / 8);
    client.disconnect();
    messages.sort_by(|a, b| a.topic.cmp(&b.topic));
    assert!(messages.iter().all(|message| message.retain));
    messages.iter().map(|message| format!("{}={}", message.topic, String::from_utf8_lossy(&message.payload))).collect()
}

fn change(mut client: Client, changes: &[(&str, &str)]) {
    for (topic, payload) in changes {
        client.publish_retained(topic, payload, 1);
    }
    client.disconnect();
}

#[test]
fn last_retained_publish_wins_across_nodes() {
    let cluster = Cluster::start(2);
    change(cluster.client(0, "a"), &[("lamp/1", "on"), ("lamp/2", "on"), ("lamp/3", "on")]);
    change(cluster.client(1, "b"), &[("lamp/1", "off"), ("lamp/2", "")]);
    for node in 0..2 {
        assert_eq!(retained(&cluster, node, "lamp/#", 2), ["lamp/1=off", "lamp/3=on"], "node {node}");
    }
    change(cluster.client(0, "a"), &[("lamp/1", "")]);
    assert_eq!(retained(&cluster, 1, "lamp/#", 1), ["lamp/3=on"]);
}

/// A node's stale data doesn't undo updates and deletions that happened while it was offline.
#[test]
#[ignore = "slow"]
fn returning_node_does_not_restore_stale_retained_messages() {
    let mut cluster = Cluster::start_with(2, &["--data", "data"]);
    let all = [("lamp/1", "on"), ("lamp/2", "on"), ("lamp/3", "on")];
    change(cluster.client(0, "a"), &all);
    assert_eq!(retained(&cluster, 1, "lamp/#", 3).len(), 3);
    cluster.nodes[1].kill9();
    change(cluster.client(0, "a"), &[("lamp/1", "off"), ("lamp/2", "")]);
    // The node that knows about the changes is down while the other one starts.
    cluster.nodes[0].kill9();
    cluster.nodes[1].start_again();
    assert_eq!(
        retained(&cluster, 1, "lamp/#", 3),
        ["lamp/1=on", "lamp/2=on", "lamp/3=on"],
        "an isolated node must still have the stale values"
    );
    cluster.nodes[0].start_again();
    cluster.wait_until_fully_connected();
    for node in 0..2 {
        assert_eq!(retained(&cluster, node, "lamp/#", 2), ["lamp/1=off", "lamp/3=on"], "node {node}");
    }
}

/// Regression: a subscriber received the losing value last, even without a partition.
#[test]
#[ignore = "slow"]
fn subscriber_converges_on_winner_of_concurrent_publishes() {
    const TOPICS: usize = 200;
    let cluster = Cluster::start(2);
    let mut subscriber = cluster.client(0, "subscriber");
    subscriber.subscribe("valve/+", 0);
    let mut publishers = [0, 1].map(|at| cluster.client(at, ""));
    for number in 0..TOPICS {
        let topic = &format!("valve/{number}");
        std::thread::scope(|scope| {
            for (publisher, text) in publishers.iter_mut().zip(["open", "closed"]) {
                scope.spawn(move || publisher.publish_retained(topic, text, 1));
            }
        });
    }
    let mut observer = cluster.client(0, "looker");
    observer.subscribe("valve/+", 1);
    // This client may also receive the republished winners, which don't have the retain flag set.
    let from_store = std::iter::repeat_with(|| observer.recv()).filter(|message| message.retain).take(TOPICS);
    let stored: BTreeMap<_, _> = from_store.map(|message| (message.topic.clone(), message.text())).collect();
    let mut last = BTreeMap::new();
    let mut count = 0;
    while count < 2 * TOPICS || last != stored {
        let message = subscriber.recv();
        last.insert(message.topic.clone(), message.text());
        count += 1;
    }
}
