//! Messaging between clients on different nodes.

use primer_harness::SILENCE;

use crate::cluster::fixture::{Cluster, DATA, eventually, json};

/// The NO_MATCHING_SUBSCRIBERS reason code.
const NO_SUBSCRIBERS: u8 = 0x10;

#[test]
fn publish_reaches_subscribers_on_all_nodes_once() {
    let cluster = Cluster::start(3);
    let mut subscribers: Vec<_> = (0..3).map(|node| cluster.client(node, &format!("subscriber{node}"))).collect();
    for (subscriber, filter) in subscribers.iter_mut().zip(["house/kitchen", "house/+", "#"]) {
        subscriber.subscribe(filter, 2);
    }
    for node in 0..3 {
        let mut publisher = cluster.client(node, "publisher");
        for qos in 0..3 {
            let text = format!("{node} {qos}");
            let code = publisher.publish("house/kitchen", &text, qos);
            assert_eq!(code, 0, "QoS {qos}: expected matching subscribers");
            for subscriber in &mut subscribers {
                let message = subscriber.recv();
                assert_eq!((message.payload, message.qos, message.retain), (text.clone().into_bytes(), qos, false));
            }
        }
        assert_eq!(publisher.publish("$house/other", "x", 1), NO_SUBSCRIBERS);
        publisher.disconnect();
    }
    subscribers.iter_mut().for_each(|subscriber| subscriber.expect_no_publish(SILENCE / 4));
}

/// Once a client has received its SUBACK, it receives everything that any other client publishes afterward.
#[test]
#[ignore = "slow"]
fn suback_means_subscribed_everywhere() {
    let cluster = Cluster::start(2);
    let mut publisher = cluster.client(0, "publisher");
    let mut subscriber = cluster.client(1, "subscriber");
    for round in 0..2_000 {
        let topic = format!("round/{round}");
        subscriber.subscribe(&topic, 1);
        publisher.publish(&topic, "now", (round % 2) as u8);
        assert_eq!(subscriber.recv().topic, topic);
        subscriber.unsubscribe(&topic);
    }
}

#[test]
#[ignore = "slow"]
fn per_publisher_order_is_preserved_across_nodes() {
    let cluster = Cluster::start(2);
    let mut subscriber = cluster.client(1, "subscriber");
    subscriber.subscribe("count/#", 2);
    let mut publisher = cluster.client(0, "publisher");
    for qos in 0..3 {
        for n in 0..500 {
            publisher.publish("count/up", format!("{n}"), qos);
        }
        let arrived: Vec<Vec<u8>> = subscriber.recv_publishes(500).into_iter().map(|message| message.payload).collect();
        let expected: Vec<Vec<u8>> = (0..500).map(|n| format!("{n}").into_bytes()).collect();
        assert_eq!(arrived, expected, "QoS {qos}");
    }
}

/// Starts node 0 in its own zone, and two more nodes in a second zone.
fn two_zone_cluster() -> Cluster {
    let mut cluster = Cluster::start_with(3, DATA);
    cluster.nodes[0].add_args(&["--set", "cluster.zone=van"]);
    cluster.nodes[0].restart();
    let receives_all =
        |node| json(node, &["cluster", "status"]).to_string().matches(r#""state":"connected""#).count() == 2;
    eventually("the van reconnects", || cluster.nodes.iter().all(receives_all));
    cluster
}

#[test]
fn qos_0_messages_cross_zones_in_order() {
    let cluster = two_zone_cluster();
    let mut subscribers = [1, 2].map(|node| cluster.client(node, &format!("subscriber{node}")));
    for subscriber in &mut subscribers {
        subscriber.subscribe("position", 0);
    }
    let mut publisher = cluster.client(0, "publisher");
    for number in 0..500 {
        publisher.publish("position", number.to_string(), 0);
    }
    for subscriber in &mut subscribers {
        let got = subscriber.recv_publishes(500);
        let numbers: Vec<u32> = got.iter().map(|publish| publish.text().parse().expect("a number")).collect();
        assert_eq!(numbers, Vec::from_iter(0..500));
    }
}

/// The messages wait for rows that arrive on a different connection, and therefore on a different thread.
#[test]
#[ignore = "slow"]
fn retained_messages_cross_zones_in_order() {
    let cluster = two_zone_cluster();
    let mut subscribers = [1, 2].map(|node| cluster.client(node, &format!("subscriber{node}")));
    for subscriber in &mut subscribers {
        subscriber.subscribe("parcel/+", 1);
    }
    let mut publisher = cluster.client(0, "publisher");
    for number in 0..500 {
        publisher.publish_retained(&format!("parcel/{number}"), number.to_string(), 0);
    }
    for subscriber in &mut subscribers {
        let got = subscriber.recv_publishes(500);
        let numbers: Vec<u32> = got.iter().map(|publish| publish.text().parse().expect("a number")).collect();
        assert_eq!(numbers, Vec::from_iter(0..500));
    }
}
