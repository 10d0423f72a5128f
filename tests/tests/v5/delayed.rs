//! Delayed messages: `$delayed/SECONDS/TOPIC`.

use std::time::Instant;

use primer_harness::wire::{prop, publish};
use primer_harness::{Broker, Client, SILENCE, Version, race};

/// A delayed message arrives on its target topic once it is due, with its QoS and properties.
#[test]
fn delayed_message_arrives_on_target_topic_when_due() {
    race(1, |timer| {
        let broker = Broker::start();
        let mut subscriber = Client::v5(broker.addr(), "delayed-sub");
        subscriber.subscribe("delayed/#", 2);
        subscriber.subscribe("$delayed/#", 2);
        let mut publisher = Client::v5(broker.addr(), "delayed-pub");
        let started = Instant::now();
        let topic = format!("$delayed/{}/delayed/a/b", timer.seconds);
        let packet = publish(Version::V5, &topic, b"later").props(&[prop::content_type("text")]);
        timer.before_expiry(|| {
            assert_eq!(publisher.publish_packet(packet, 2), 0);
            assert_eq!(publisher.publish("delayed/a", "at once", 1), 0);
            assert_eq!(publisher.publish("$delayed/0/delayed/a", "soon", 1), 0);
        })?;
        assert_eq!(subscriber.recv().text(), "at once");
        assert_eq!(subscriber.recv().text(), "soon");
        let message = subscriber.recv_publish(timer.timeout()).expect("the delayed message");
        assert_eq!((message.topic.as_str(), message.text().as_str(), message.qos), ("delayed/a/b", "later", 2));
        assert_eq!(message.props, [prop::content_type("text")]);
        assert!(started.elapsed() + SILENCE / 4 >= timer.duration(), "after {:?}", started.elapsed());
        subscriber.expect_no_publish(SILENCE / 4);
        Some(())
    });
}

/// Clients that subscribe after the publish still receive the message, and a retained message is stored only when it is
/// due.
#[test]
fn delayed_message_is_routed_and_retained_when_due() {
    race(1, |timer| {
        let broker = Broker::start();
        let mut publisher = Client::v5(broker.addr(), "delaykeep-pub");
        let packet = publish(Version::V5, &format!("$delayed/{}/delaykeep", timer.seconds), b"later").retain();
        let mut subscriber = Client::v5(broker.addr(), "delaykeep");
        timer.before_expiry(|| {
            publisher.publish_packet(packet, 1);
            publisher.disconnect();
            subscriber.subscribe("delaykeep", 1);
            subscriber.expect_no_publish(SILENCE / 4);
        })?;
        assert_eq!(subscriber.recv_publish(timer.timeout()).expect("the delayed message").text(), "later");
        subscriber.unsubscribe("delaykeep");
        subscriber.subscribe("delaykeep", 1);
        let retained = subscriber.recv();
        assert_eq!((retained.text().as_str(), retained.retain), ("later", true));
        Some(())
    });
}

#[test]
fn delayed_messages_arrive_in_due_time_order() {
    race(1, |timer| {
        let broker = Broker::start();
        let mut subscriber = Client::v5(broker.addr(), "delayorder");
        subscriber.subscribe("delayorder", 1);
        let mut publisher = Client::v5(broker.addr(), "delayorder-pub");
        timer.before_expiry(|| {
            for (factor, text) in [(2, "third"), (1, "first"), (1, "second")] {
                publisher.publish(&format!("$delayed/{}/delayorder", factor * timer.seconds), text, 1);
            }
        })?;
        let got = [(); 3].map(|()| subscriber.recv_publish(timer.timeout()).expect("a delayed message").text());
        assert_eq!(got, ["first", "second", "third"]);
        Some(())
    });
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
