//! Full queues: rejected messages get an error code, and acknowledged messages are delivered.

use primer_harness::wire::{Ack, publish, pubrel};
use primer_harness::{Broker, Client, Publish, Version};

use crate::v5::fixture::durable;

fn payloads(messages: &[Publish]) -> Vec<String> {
    messages.iter().map(Publish::text).collect()
}

/// Creates an offline session that is subscribed to `t`.
fn create_offline_session(broker: &Broker) {
    let mut subscriber = durable(broker.addr(), "sub");
    subscriber.subscribe("t", 2);
    subscriber.disconnect();
}

/// With `sessions.overflow = "reject"`, PUBACK and PUBREC carry 0x97, and exactly the accepted messages arrive.
#[test]
fn full_queue_rejects_with_0x97_and_keeps_accepted_messages() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_messages=10", "--set", "sessions.overflow=reject"]);
    create_offline_session(&broker);
    let mut publisher = Client::v5(broker.addr(), "pub");
    let mut accepted = Vec::new();
    for n in 0..20 {
        match publisher.publish("t", n.to_string(), 1 + n % 2) {
            0 => accepted.push(n.to_string()),
            code => assert_eq!(code, 0x97),
        }
    }
    assert_eq!(accepted, (0..10).map(|n| n.to_string()).collect::<Vec<_>>());
    publisher.send(&publish(Version::V5, "t", b"later").qos(2, 500).build());
    assert_eq!(publisher.await_ack(Ack::Pubrec, 500), 0x97);
    let mut subscriber = durable(broker.addr(), "sub");
    assert_eq!(payloads(&subscriber.recv_publishes(10)), accepted);
    subscriber.expect_no_publish_before_ping();
    publisher.send(&publish(Version::V5, "t", b"later").qos(2, 500).build());
    assert_eq!(
        publisher.await_ack(Ack::Pubrec, 500),
        0,
        "the queue must have space and the packet ID must be free [MQTT-4.3.3-9]"
    );
    publisher.send(&pubrel(500));
    assert_eq!(publisher.await_ack(Ack::Pubcomp, 500), 0);
    assert_eq!(subscriber.recv().text(), "later");
}

/// MQTT 3.1.1 has no code for a rejection, so the connection is closed without an acknowledgment.
#[test]
fn full_queue_disconnects_v311_publisher_without_ack() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_messages=10", "--set", "sessions.overflow=reject"]);
    create_offline_session(&broker);
    let mut publisher = Client::v311(broker.addr(), "pub");
    for n in 0..10 {
        publisher.publish("t", n.to_string(), 1);
    }
    let last = publish(Version::V311, "t", b"refused").qos(1, 100);
    publisher.send(&last.build());
    publisher.raw().expect_closed();
    let mut publisher = Client::v311(broker.addr(), "pub");
    publisher.send(&publish(Version::V311, "t", b"refused").qos(2, 100).build());
    publisher.raw().expect_closed();
    let mut subscriber = durable(broker.addr(), "sub");
    assert_eq!(payloads(&subscriber.recv_publishes(10)), (0..10).map(|n| n.to_string()).collect::<Vec<_>>());
    // The subscriber's acknowledgments travel on a different connection. The ping response shows that they have been
    // processed and freed space.
    subscriber.expect_no_publish_before_ping();
    let mut publisher = Client::v311(broker.addr(), "pub");
    publisher.publish_packet(last.dup(), 1);
    assert_eq!(subscriber.recv().text(), "refused", "the resent message must be accepted");
}

/// By default the oldest messages are dropped. Up to 10% more than necessary are dropped, so that trimming doesn't run
/// on every publish.
#[test]
fn full_queue_drops_oldest_by_default() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_messages=10"]);
    create_offline_session(&broker);
    let mut publisher = Client::v5(broker.addr(), "pub");
    for n in 0..25 {
        assert_eq!(publisher.publish("t", n.to_string(), 1), 0);
    }
    let mut subscriber = durable(broker.addr(), "sub");
    let mut got = Vec::new();
    while got.last().is_none_or(|last| last != "24") {
        got.push(subscriber.recv().text());
    }
    assert!((9..=10).contains(&got.len()), "{got:?}");
    assert_eq!(got, (25 - got.len()..25).map(|n| n.to_string()).collect::<Vec<_>>());
    subscriber.expect_no_publish_before_ping();
}

/// A byte limit behaves like a message limit.
#[test]
fn queue_at_byte_limit_rejects_publishes() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_bytes=20K", "--set", "sessions.overflow=reject"]);
    create_offline_session(&broker);
    let mut publisher = Client::v5(broker.addr(), "pub");
    let codes: Vec<u8> = (0..30).map(|_| publisher.publish("t", [b'x'; 1000], 1)).collect();
    let accepted = codes.iter().take_while(|code| **code == 0).count();
    assert!((10..=20).contains(&accepted) && codes.iter().skip(accepted).all(|code| *code == 0x97), "{codes:02x?}");
    let mut subscriber = durable(broker.addr(), "sub");
    subscriber.recv_publishes(accepted);
    subscriber.expect_no_publish_before_ping();
}

/// QoS 0 messages aren't queued for an offline session unless `sessions.queue_qos0 = true`.
#[test]
fn qos_0_is_queued_only_if_configured() {
    for (args, expected) in
        [(&[][..], &["kept"][..]), (&["--set", "sessions.queue_qos0=true"], &["live", "kept", "last"])]
    {
        let broker = Broker::with_args(args);
        create_offline_session(&broker);
        let mut publisher = Client::v5(broker.addr(), "pub");
        for (text, qos) in [("live", 0), ("kept", 1), ("last", 0)] {
            publisher.publish("t", text, qos);
        }
        publisher.ping();
        let mut subscriber = durable(broker.addr(), "sub");
        assert_eq!(payloads(&subscriber.recv_publishes(expected.len())), expected);
        subscriber.expect_no_publish_before_ping();
    }
}
