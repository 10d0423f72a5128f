//! Tests nodes that die, stop, or cannot reach each other. After each fault, publishers on every node must reach
//! subscribers on every other node again.

use std::time::Duration;

use primer_harness::{
    Broker, Client,
    sys::await_sys,
    wire::{Connect, Will},
};

use crate::cluster::fixture::{Cluster, Relay, eventually, pair};

/// Checks that new subscribers on each node, with exact, `+`, `#` and shared filters, receive what is published on each
/// node.
#[track_caller]
fn assert_full_connectivity(nodes: &[&Broker], round: &str) {
    let topic = format!("after/{round}");
    let filters = [topic.clone(), "after/+".to_owned(), "after/#".to_owned()];
    let mut subscribers: Vec<Client> = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        for (kind, filter) in filters.iter().enumerate() {
            let mut subscriber = Client::v5(node.addr(), &format!("{round}-{at}-{kind}"));
            subscriber.subscribe(filter, 1);
            subscribers.push(subscriber);
        }
    }
    let mut member = Client::v5(nodes[nodes.len() - 1].addr(), &format!("{round}-member"));
    member.subscribe("$share/group/after/#", 1);
    for (at, node) in nodes.iter().enumerate() {
        let mut publisher = Client::v5(node.addr(), &format!("{round}-publisher{at}"));
        publisher.publish(&topic, format!("{at}"), 1);
        for subscriber in subscribers.iter_mut().chain([&mut member]) {
            assert_eq!(subscriber.recv().text(), at.to_string(), "{round}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn routing_recovers_after_kills_and_pauses() {
    let mut cluster = Cluster::start(3);
    let check =
        |cluster: &Cluster, round: &str| assert_full_connectivity(&cluster.nodes.iter().collect::<Vec<_>>(), round);
    check(&cluster, "start");
    cluster.nodes[1].kill9();
    assert_full_connectivity(&[&cluster.nodes[0], &cluster.nodes[2]], "without one");
    cluster.nodes[1].start_again();
    check(&cluster, "with a new one");
    cluster.nodes[2].pause();
    // A publisher waits less than a second for a node that has stopped.
    assert_full_connectivity(&[&cluster.nodes[0], &cluster.nodes[1]], "with a sleeping one");
    std::thread::sleep(Duration::from_secs(3));
    cluster.nodes[2].resume();
    check(&cluster, "awake");
}

#[test]
#[ignore = "slow"]
fn routing_recovers_after_partition() {
    let pair = pair(&[]);
    let both: Vec<&Broker> = pair.nodes.iter().collect();
    assert_full_connectivity(&both, "start");
    let lost = |node: &Broker| node.stderr().matches("failing over its sessions").count();
    for round in 0..2 {
        let before = both.iter().map(|node| lost(node)).collect::<Vec<_>>();
        for (at, relay) in pair.relays.iter().enumerate() {
            match round {
                0 => relay.cut(),
                _ => relay.cut_one_way(at == 1), // nothing gets from node 0 to node 1
            }
        }
        eventually("both nodes detect the partition", || {
            both.iter().zip(&before).all(|(node, before)| lost(node) > *before)
        });
        for node in &both {
            assert_full_connectivity(&[node], &format!("{round}: cut, {}", node.port()));
        }
        pair.relays.iter().for_each(Relay::heal);
        let connected = |node: &Broker| node.stderr().matches("connected to peer").count();
        eventually("both nodes reconnect", || both.iter().all(|node| connected(node) > round + 1));
        assert_full_connectivity(&both, &format!("{round}: healed"));
    }
}

/// Messages published during a partition arrive afterward, in order and exactly once.
#[test]
fn messages_are_delivered_after_partition_heals() {
    let pair = pair(&[]);
    let mut subscriber = Client::v5(pair.nodes[1].addr(), "subscriber");
    subscriber.subscribe("count", 2);
    let mut publisher = Client::v5(pair.nodes[0].addr(), "publisher");
    publisher.publish("count", "0", 2);
    pair.relays.iter().for_each(Relay::cut);
    for n in 1..50 {
        publisher.publish("count", n.to_string(), 1 + n % 2);
    }
    pair.relays.iter().for_each(Relay::heal);
    let arrived: Vec<String> = subscriber.recv_publishes(50).iter().map(|message| message.text().to_owned()).collect();
    assert_eq!(arrived, (0..50).map(|n| n.to_string()).collect::<Vec<_>>());
}

/// Regression: a message that took more than a second on a slow link was restarted endlessly, because the heartbeats
/// behind it were late. Nothing else got through either.
#[test]
fn large_message_crosses_slow_link() {
    let pair = pair(&[]);
    let mut subscriber = Client::v5(pair.nodes[1].addr(), "subscriber");
    subscriber.subscribe("picture", 1);
    subscriber.subscribe("after", 1);
    pair.relays.iter().for_each(|relay| relay.slow_down(250));
    let mut publisher = Client::v5(pair.nodes[0].addr(), "publisher");
    publisher.publish("picture", vec![7; 800_000], 1);
    publisher.publish("after", "small", 1);
    assert_eq!(subscriber.recv().payload.len(), 800_000);
    assert_eq!(subscriber.recv().text(), "small");
    pair.nodes.iter().for_each(|node| assert_eq!(node.stderr().matches("failing over its sessions").count(), 0));
}

/// When a client's node dies, its will is published at the next startup, to subscribers on all nodes. Regression: the
/// node published it before connecting to the others.
#[test]
fn wills_from_restarted_node_reach_other_nodes() {
    let mut cluster = Cluster::start_with(2, &["--data", "data"]);
    let mut subscriber = cluster.client(0, "subscriber");
    subscriber.subscribe("offline/#", 1);
    let options = |connect: Connect| connect.session_expiry(3600).will(Will::new("offline/sensor", b"gone").qos(1));
    let _sensor = Client::v5_with(cluster.nodes[1].addr(), "sensor", options);
    cluster.nodes[1].kill9();
    cluster.nodes[1].start_again();
    assert_eq!(subscriber.recv().text(), "gone");
}

#[test]
#[ignore = "slow"]
fn messages_dropped_for_dead_node_are_counted() {
    let mut cluster = Cluster::start_with(2, &["--set", "sys.interval=1"]);
    let mut subscriber = cluster.client(1, "subscriber");
    subscriber.subscribe("a", 0);
    cluster.nodes[1].kill9();
    let _line = cluster.nodes[0].wait_for_line("failing over its sessions node=\"node1\"");
    let mut publisher = cluster.client(0, "publisher");
    for _ in 0..3 {
        publisher.publish("a", "x", 0);
    }
    publisher.ping();
    await_sys(&cluster.nodes[0], "drops/node_behind", |count| count == 3);
}
