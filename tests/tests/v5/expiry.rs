//! Message expiry (3.3.2.3.3): expired messages aren't delivered, and others carry their remaining interval.

use std::thread::sleep;
use std::time::{Duration, Instant};

use primer_harness::wire::{Ack, prop, publish, pubrel};
use primer_harness::{Broker, Client, SILENCE, Version, race};

use crate::v5::fixture::{durable, durable_manual};

/// Long enough for a message with a one-second interval to expire.
const EXPIRED: Duration = Duration::from_millis(1300);

/// An expired message is dropped [MQTT-3.3.2-5]; others carry their interval minus the waiting time [MQTT-3.3.2-6].
#[test]
fn expiry_counts_down_while_message_is_queued() {
    let broker = Broker::start();
    let mut subscriber = durable(broker.addr(), "expqueue");
    subscriber.subscribe("expqueue/t", 1);
    subscriber.disconnect();
    let mut publisher = Client::v5(broker.addr(), "expqueue-pub");
    for (payload, seconds) in [("short", 1), ("long", 100), ("longest", u32::MAX)] {
        publisher.publish_with("expqueue/t", payload, 1, &[prop::message_expiry_interval(seconds)]);
    }
    publisher.publish("expqueue/t", "for ever", 1);
    sleep(EXPIRED);
    let mut subscriber = durable(broker.addr(), "expqueue");
    let remaining = |message: &primer_harness::Publish| prop::number(&message.props, prop::MESSAGE_EXPIRY_INTERVAL);
    let message = subscriber.recv();
    assert_eq!(message.text(), "long");
    assert!(remaining(&message).is_some_and(|remaining| (80..=99).contains(&remaining)), "{message:?}");
    let message = subscriber.recv();
    assert_eq!(message.text(), "longest");
    assert!(remaining(&message).is_some_and(|remaining| (u32::MAX - 20..u32::MAX).contains(&remaining)), "{message:?}");
    let message = subscriber.recv();
    assert_eq!((message.text().as_str(), remaining(&message)), ("for ever", None));
    subscriber.expect_no_publish_before_ping();
}

/// A message that waits behind a full window expires, too [MQTT-3.3.2-5].
#[test]
fn message_blocked_by_full_window_expires() {
    let broker = Broker::start();
    let mut subscriber = Client::v5_with(broker.addr(), "expwindow", |c| c.props(&[prop::receive_maximum(1)]));
    subscriber.manual_ack();
    subscriber.subscribe("expwindow/t", 1);
    let mut publisher = Client::v5(broker.addr(), "expwindow-pub");
    publisher.publish("expwindow/t", "first", 1);
    publisher.publish_with("expwindow/t", "expires", 1, &[prop::message_expiry_interval(1)]);
    publisher.publish_with("expwindow/t", "stays", 1, &[prop::message_expiry_interval(50)]);
    let first = subscriber.recv();
    sleep(EXPIRED);
    subscriber.ack(&first);
    assert_eq!(subscriber.recv().text(), "stays");
}

/// Retained messages expire and count down in the same way [MQTT-3.3.2-5] [MQTT-3.3.2-6].
#[test]
fn expiry_counts_down_while_message_is_retained() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "expkept-pub");
    for (topic, seconds) in [("expkept/short", 1), ("expkept/long", 100)] {
        let packet = publish(Version::V5, topic, b"x").retain().props(&[prop::message_expiry_interval(seconds)]);
        publisher.publish_packet(packet, 1);
    }
    sleep(EXPIRED);
    let mut subscriber = Client::v5(broker.addr(), "expkept");
    subscriber.subscribe("expkept/+", 1);
    let message = subscriber.recv();
    assert_eq!(message.topic, "expkept/long");
    let remaining = prop::number(&message.props, prop::MESSAGE_EXPIRY_INTERVAL);
    assert!(remaining.is_some_and(|remaining| (80..=99).contains(&remaining)), "{message:?}");
    subscriber.expect_no_publish(SILENCE / 4);
}

/// Once a QoS 2 message has been sent, it is resent even after its expiry [MQTT-4.3.3-7].
#[test]
fn in_flight_qos_2_message_does_not_expire() {
    race(1, |timer| {
        let broker = Broker::start();
        let mut subscriber = durable_manual(broker.addr(), "expsent");
        subscriber.subscribe("expsent/t", 2);
        let mut publisher = Client::v5(broker.addr(), "expsent-pub");
        let first = timer.before_expiry(|| {
            publisher.publish_with("expsent/t", "x", 2, &[prop::message_expiry_interval(timer.seconds)]);
            subscriber.recv()
        })?;
        subscriber.abort();
        sleep(EXPIRED * timer.seconds);
        let mut subscriber = durable_manual(broker.addr(), "expsent");
        let again = subscriber.recv();
        assert_eq!((again.pid, again.dup, again.payload.as_slice()), (first.pid, true, &b"x"[..]));
        subscriber.ack(&again);
        subscriber.expect_no_publish_before_ping();
        Some(())
    });
}

/// [MQTT-4.3.3-13]
#[test]
fn qos_2_exchange_completes_after_message_expiry() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "expexchange-pub");
    let packet = publish(Version::V5, "expexchange/t", b"x").qos(2, 3).props(&[prop::message_expiry_interval(1)]);
    publisher.send(&packet.build());
    publisher.await_ack(Ack::Pubrec, 3);
    sleep(EXPIRED);
    publisher.send(&packet.dup().build());
    assert!(publisher.await_ack(Ack::Pubrec, 3) < 0x80);
    publisher.send(&pubrel(3));
    assert_eq!(publisher.await_ack(Ack::Pubcomp, 3), 0);
}

/// A message that is delivered immediately carries its full interval [MQTT-3.3.2-6].
#[test]
fn immediate_delivery_keeps_full_expiry_interval() {
    let broker = Broker::start();
    let mut subscriber = Client::v5(broker.addr(), "exponline");
    subscriber.subscribe("exponline", 2);
    let mut publisher = Client::v5(broker.addr(), "exponline-pub");
    for qos in 0..3 {
        let sent_at = Instant::now();
        publisher.publish_with("exponline", "x", qos, &[prop::message_expiry_interval(1000)]);
        let message = subscriber.recv();
        let remaining = prop::number(&message.props, prop::MESSAGE_EXPIRY_INTERVAL);
        let least = 999 - sent_at.elapsed().as_secs() as u32;
        assert!(remaining.is_some_and(|remaining| (least..=1000).contains(&remaining)), "{message:?}");
    }
}
