//! Tests TCP connections between nodes that are blocked or slow.

use primer_harness::Client;

use crate::cluster::fixture::{Relay, pair};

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
}
