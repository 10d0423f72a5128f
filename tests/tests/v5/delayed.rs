//! Delayed messages: `$delayed/SECONDS/TOPIC`.

use std::time::{Duration, Instant};

use primer_harness::wire::{prop, publish};
use primer_harness::{Broker, Client, SILENCE, Version};

/// A delayed message arrives on its target topic once it is due, with its QoS and properties.
#[test]
fn delayed_message_arrives_on_target_topic_when_due() {
    let broker = Broker::start();
    let mut subscriber = Client::v5(broker.addr(), "delayed-sub");
    subscriber.subscribe("delayed/#", 2);
    subscriber.subscribe("$delayed/#", 2);
    let mut publisher = Client::v5(broker.addr(), "delayed-pub");
    let started = Instant::now();
    let packet = publish(Version::V5, "$delayed/1/delayed/a/b", b"later").props(&[prop::content_type("text")]);
    assert_eq!(publisher.publish_packet(packet, 2), 0);
    assert_eq!(publisher.publish("delayed/a", "at once", 1), 0);
    assert_eq!(publisher.publish("$delayed/0/delayed/a", "soon", 1), 0);
    assert_eq!(subscriber.recv().text(), "at once");
    assert_eq!(subscriber.recv().text(), "soon");
    let message = subscriber.recv();
    assert_eq!((message.topic.as_str(), message.text().as_str(), message.qos), ("delayed/a/b", "later", 2));
    assert_eq!(message.props, [prop::content_type("text")]);
    assert!(started.elapsed() >= Duration::from_millis(950), "after {:?}", started.elapsed());
    subscriber.expect_no_publish(SILENCE / 4);
}

/// Clients that subscribe after the publish still receive the message, and a retained message is stored only when it is
/// due.
#[test]
fn delayed_message_is_routed_and_retained_when_due() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "delaykeep-pub");
    let packet = publish(Version::V5, "$delayed/1/delaykeep", b"later").retain();
    publisher.publish_packet(packet, 1);
    publisher.disconnect();
    let mut subscriber = Client::v5(broker.addr(), "delaykeep");
    subscriber.subscribe("delaykeep", 1);
    subscriber.expect_no_publish(SILENCE / 4);
    assert_eq!(subscriber.recv().text(), "later");
    subscriber.unsubscribe("delaykeep");
    subscriber.subscribe("delaykeep", 1);
    let retained = subscriber.recv();
    assert_eq!((retained.text().as_str(), retained.retain), ("later", true));
}

#[test]
fn delayed_messages_arrive_in_due_time_order() {
    let broker = Broker::start();
    let mut subscriber = Client::v5(broker.addr(), "delayorder");
    subscriber.subscribe("delayorder", 1);
    let mut publisher = Client::v5(broker.addr(), "delayorder-pub");
    for (seconds, text) in [(2, "third"), (1, "first"), (1, "second")] {
        publisher.publish(&format!("$delayed/{seconds}/delayorder"), text, 1);
    }
    let got: Vec<_> = subscriber.recv_publishes(3).iter().map(primer_harness::Publish::text).collect();
    assert_eq!(got, ["first", "second", "third"]);
}

/// A topic without a valid delay or without a topic name is rejected.
#[test]
fn invalid_delayed_topic_is_rejected() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "delaybad");
    for topic in ["$delayed/", "$delayed/5", "$delayed/5/", "$delayed/x/t", "$delayed/-1/t", "$delayed/99999999999/t"] {
        assert_eq!(publisher.publish(topic, "x", 1), 0x90, "{topic}");
        assert_eq!(publisher.publish(topic, "x", 2), 0x90, "{topic}");
    }
}
