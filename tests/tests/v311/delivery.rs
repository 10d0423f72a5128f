//! QoS 0 and 1 (4.3.1, 4.3.2), and the recipients of a message (4.5).

use primer_harness::wire::{Ack, publish};
use primer_harness::{Broker, Client, SILENCE};

use crate::v311::fixture::{V, durable, opened, unique};

/// A message goes to every client with a matching subscription, connected or not, and to no other [MQTT-4.5.0-1].
#[test]
fn message_reaches_every_matching_subscriber() {
    let broker = Broker::start();
    let mut offline = durable(broker.addr(), "all-away");
    offline.subscribe("all/own", 1);
    offline.disconnect();
    let filters = ["all/own", "all/+", "all/#", "+/own"];
    let mut online: Vec<Client> = filters
        .iter()
        .map(|filter| {
            let mut client = Client::v311(broker.addr(), &unique("all"));
            client.subscribe(filter, 1);
            client
        })
        .collect();
    let mut other = Client::v311(broker.addr(), "all-other");
    other.subscribe("all/u", 1);
    let mut sender = Client::v311(broker.addr(), "all-pub");
    sender.subscribe("all/own", 1);
    sender.publish("all/own", "x", 1);
    for client in online.iter_mut().chain([&mut sender, &mut durable(broker.addr(), "all-away")]) {
        assert_eq!(client.recv().text(), "x");
        client.expect_no_publish_before_ping();
    }
    other.expect_no_publish(SILENCE / 4);
}

/// A QoS 0 message is sent once, with QoS 0 and DUP clear [MQTT-4.3.1-1], and is not acknowledged.
#[test]
fn qos_0_is_sent_once() {
    let broker = Broker::start();
    let mut subscriber = Client::v311(broker.addr(), "zero-sub");
    subscriber.manual_ack();
    subscriber.subscribe("zero/t", 2);
    let mut sender = Client::v311(broker.addr(), "zero-pub");
    sender.publish("zero/t", "x", 0);
    let message = subscriber.recv();
    assert_eq!((message.qos, message.dup, message.pid), (0, false, None));
    subscriber.expect_no_publish(SILENCE / 2);
}

/// The broker holds a QoS 1 message until its PUBACK [MQTT-4.3.2-1]. It is sent with DUP clear and an unused
/// identifier, and resent on the next connection if no PUBACK arrived.
#[test]
fn qos_1_is_held_until_puback() {
    let broker = Broker::start();
    let mut subscriber = durable(broker.addr(), "held");
    subscriber.manual_ack();
    subscriber.subscribe("held/t", 1);
    let mut sender = Client::v311(broker.addr(), "held-pub");
    sender.publish("held/t", "a", 1);
    sender.publish("held/t", "b", 1);
    let first = subscriber.recv_publishes(2);
    assert!(first.iter().all(|m| m.qos == 1 && !m.dup && m.pid.is_some_and(|pid| pid > 0)), "{first:?}");
    assert_ne!(first[0].pid, first[1].pid);
    subscriber.send_ack(Ack::Puback, first[0].pid.unwrap_or(0));
    subscriber.ping();
    subscriber.abort();
    let mut subscriber = durable(broker.addr(), "held");
    let again = subscriber.recv();
    assert_eq!((again.text().as_str(), again.pid, again.dup), ("b", first[1].pid, true));
    subscriber.expect_no_publish_before_ping();
    subscriber.abort();
    durable(broker.addr(), "held").expect_no_publish(SILENCE);
}

/// A QoS 1 identifier is free again after its PUBACK: the next PUBLISH that uses it is a new message, with or without
/// DUP [MQTT-4.3.2-2].
#[test]
fn reused_qos_1_packet_id_is_new_message() {
    let broker = Broker::start();
    let mut subscriber = Client::v311(broker.addr(), "next-sub");
    subscriber.subscribe("next/t", 1);
    let mut raw = opened(broker.addr(), "next");
    for payload in [b"a", b"a", b"b"] {
        raw.send(&publish(V, "next/t", payload).qos(1, 7).build());
        raw.expect(&[0x40, 2, 0, 7]);
    }
    raw.send(&publish(V, "next/t", b"b").qos(1, 7).dup().build());
    raw.expect(&[0x40, 2, 0, 7]);
    let got: Vec<_> = subscriber.recv_publishes(4).iter().map(primer_harness::Publish::text).collect();
    assert_eq!(got, ["a", "a", "b", "b"]);
}

/// The broker sends PUBACK once it owns the message [MQTT-4.3.2-2], so a publisher that loses its connection right
/// afterward loses nothing. Of the two QoS 2 methods that the standard allows (figure 4.3), Primer uses the one that
/// forwards the message before PUBREC.
#[test]
fn acked_message_is_delivered_after_publisher_reset() {
    let broker = Broker::start();
    let mut offline = durable(broker.addr(), "own");
    offline.subscribe("own/t", 2);
    offline.disconnect();
    for qos in [1, 2] {
        let mut raw = opened(broker.addr(), "own-pub");
        raw.send(&publish(V, "own/t", &[qos]).qos(qos, 7).build());
        raw.expect(&[if qos == 1 { 0x40 } else { 0x50 }, 2, 0, 7]);
        raw.abort_rst();
    }
    let got: Vec<u8> = durable(broker.addr(), "own").recv_publishes(2).iter().map(|m| m.payload[0]).collect();
    assert_eq!(got, [1, 2]);
}
