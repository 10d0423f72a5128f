//! Tests of message content after a restart: large and empty payloads, properties, and topic aliases.

use std::time::Duration;

use primer_harness::wire::{prop, publish};
use primer_harness::{Client, Packet, Version};

use crate::durable::fixture::{Stop, broker, create_offline_session, each, fetch, persistent_client, stop_and_restart};

/// Returns poorly compressible bytes in which any reordering is detectable.
fn noise_bytes(len: usize) -> Vec<u8> {
    (0..len as u64).map(|at| (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect()
}

#[test]
#[ignore = "slow"]
fn payloads_of_all_sizes_survive_restart() {
    const SIZES: [usize; 10] = [0, 1, 255, 4096, 65_399, 65_400, 65_401, 200_000, 1 << 20, 10 << 20];
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "away", "size/#", 2);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        for (n, size) in SIZES.into_iter().enumerate() {
            assert_eq!(publisher.publish(&format!("size/{size}"), noise_bytes(size), 1 + n as u8 % 2), 0);
        }
        stop_and_restart(&mut broker, stop);
        for (message, size) in fetch(broker.addr(), Version::V5, "away", SIZES.len()).iter().zip(SIZES) {
            assert_eq!((message.topic.as_str(), message.payload.len()), (format!("size/{size}").as_str(), size));
            assert!(message.payload == noise_bytes(size), "the {size}-byte payload differs from the one sent");
        }
    }
}

/// Large in-flight messages are resent in full.
#[test]
#[ignore = "slow"]
fn large_in_flight_payload_is_redelivered() {
    let mut broker = broker();
    let mut subscriber = persistent_client(broker.addr(), Version::V311, "slow");
    subscriber.manual_ack();
    subscriber.subscribe("large", 2);
    let mut publisher = Client::v311(broker.addr(), "publisher");
    publisher.publish("large", noise_bytes(10 << 20), 1);
    publisher.publish("large", noise_bytes(3 << 20), 2);
    let first = subscriber.recv_publishes(2);
    crate::durable::fixture::settle(&broker);
    stop_and_restart(&mut broker, Stop::Kill);
    let again = fetch(broker.addr(), Version::V311, "slow", 2);
    for (message, before) in again.iter().zip(&first) {
        assert!(message.dup && message.pid == before.pid);
        assert!(message.payload == before.payload, "the redelivered {}-byte payload differs", before.payload.len());
    }
}

/// All properties that 5.0 forwards are restored in order. A 3.1.1 client receives the message without properties.
#[test]
fn properties_survive_restart() {
    let props = [
        prop::payload_format_indicator(1),
        prop::content_type("text/plain; charset=utf-8"),
        prop::response_topic("answers/é"),
        prop::correlation_data(&[0, 1, 255]),
        prop::user_property("key", "first"),
        prop::user_property("key", "second"),
        prop::user_property("", ""),
    ];
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "five", "props", 1);
        create_offline_session(broker.addr(), Version::V311, "three", "props", 1);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        assert_eq!(publisher.publish_with("props", "grüße", 1, &props), 0);
        stop_and_restart(&mut broker, stop);
        let messages = fetch(broker.addr(), Version::V5, "five", 1);
        assert_eq!((messages[0].text().as_str(), messages[0].props.as_slice()), ("grüße", &props[..]));
        assert_eq!(fetch(broker.addr(), Version::V311, "three", 1)[0].text(), "grüße");
    }
}

/// Message expiry keeps running while the broker is down: expired messages are dropped, and the rest have less time
/// remaining.
#[test]
#[ignore = "slow"]
fn message_expiry_runs_while_broker_is_down() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "away", "ttl", 1);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        publisher.publish_with("ttl", "short", 1, &[prop::message_expiry_interval(2)]);
        publisher.publish_with("ttl", "long", 1, &[prop::message_expiry_interval(100)]);
        publisher.publish("ttl", "for ever", 1);
        crate::durable::fixture::end(&mut broker, stop);
        std::thread::sleep(Duration::from_millis(2300));
        broker.start_again();
        let messages = fetch(broker.addr(), Version::V5, "away", 2);
        let left = prop::number(&messages[0].props, prop::MESSAGE_EXPIRY_INTERVAL);
        assert_eq!((messages[0].text().as_str(), messages[1].text().as_str()), ("long", "for ever"));
        assert!(left.is_some_and(|left| (60..=98).contains(&left)), "{left:?} s of 100 remaining");
        assert_eq!(prop::number(&messages[1].props, prop::MESSAGE_EXPIRY_INTERVAL), None);
    }
}

/// Topic aliases are scoped to a connection. An aliased QoS 2 publish is stored with its full topic, and after the
/// restart the broker sends that topic again to a subscriber that uses aliases.
#[test]
fn topic_aliases_do_not_outlive_their_connection() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        let with_aliases = |c: primer_harness::wire::Connect| {
            c.clean(false).session_expiry(600).props(&[prop::topic_alias_maximum(10)])
        };
        let mut subscriber = Client::v5_with(broker.addr(), "aliased", with_aliases);
        subscriber.manual_ack();
        subscriber.subscribe("alias/+", 2);
        let mut publisher = persistent_client(broker.addr(), Version::V5, "publisher");
        for (n, topic) in ["alias/topic", "", ""].into_iter().enumerate() {
            let packet = publish(Version::V5, topic, n.to_string().as_bytes()).props(&[prop::topic_alias(3)]);
            assert_eq!(publisher.publish_packet(packet, 2), 0);
        }
        let first = subscriber.recv_publishes(3);
        assert_eq!(first[0].topic, "alias/topic");
        stop_and_restart(&mut broker, stop);
        let mut subscriber = Client::v5_with(broker.addr(), "aliased", with_aliases);
        let again = subscriber.recv_publishes(3);
        assert_eq!(again[0].topic, "alias/topic", "the old connection's alias must not be used");
        let names: Vec<_> = again.iter().map(|message| (message.text(), message.dup, message.pid)).collect();
        let wanted: Vec<_> = first.iter().map(|message| (message.text(), true, message.pid)).collect();
        assert_eq!(names, wanted);
        let unknown = publish(Version::V5, "", b"x").qos(2, 9).props(&[prop::topic_alias(3)]);
        let mut publisher = persistent_client(broker.addr(), Version::V5, "publisher");
        publisher.send(&unknown.build());
        assert_eq!(publisher.expect_closed(), Some(0x82), "the old connection's alias must be rejected");
    }
}

/// A message that is too large for the reconnecting client is dropped, and the next message is delivered.
#[test]
fn message_exceeding_new_maximum_packet_size_is_dropped() {
    for (stop, _) in each().filter(|(_, version)| version.is_v5()) {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "away", "toolarge", 2);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        publisher.publish("toolarge", noise_bytes(2000), 1);
        publisher.publish("toolarge", noise_bytes(3000), 2);
        publisher.publish("toolarge", "small", 2);
        stop_and_restart(&mut broker, stop);
        let small = [prop::maximum_packet_size(500)];
        let mut subscriber =
            Client::v5_with(broker.addr(), "away", |c| c.clean(false).session_expiry(600).props(&small));
        assert_eq!(subscriber.recv().text(), "small");
        subscriber.ping();
        subscriber.disconnect();
        crate::durable::fixture::settle(&broker); // the PUBREC is durable; the client has not waited for the PUBREL
        stop_and_restart(&mut broker, stop);
        fetch(broker.addr(), Version::V5, "away", 0);
    }
}

/// A PUBACK is final: after a restart, the broker sends the publisher nothing more about that message.
#[test]
fn puback_is_not_repeated_after_restart() {
    let mut broker = broker();
    let mut publisher = persistent_client(broker.addr(), Version::V5, "publisher");
    create_offline_session(broker.addr(), Version::V5, "away", "told", 1);
    publisher.publish("told", "x", 1);
    stop_and_restart(&mut broker, Stop::Kill);
    let mut publisher = persistent_client(broker.addr(), Version::V5, "publisher");
    publisher.ping();
    assert_eq!(publisher.recv_other(Duration::from_millis(100)), None::<Packet>);
}
