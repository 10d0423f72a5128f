//! Session state (4.1) is kept while the connection is open, and discarded after the expiry interval.

use std::time::Duration;

use primer_harness::wire::{Ack, prop, publish, pubrel};
use primer_harness::{Broker, Client, Version, eventually, race};

use crate::v5::fixture::durable;

/// The expiry interval runs only while the client is disconnected [MQTT-4.1.0-1].
#[test]
fn session_does_not_expire_while_connected() {
    let broker = Broker::start();
    let mut client = Client::v5_with(broker.addr(), "stays", |c| c.session_expiry(1));
    client.subscribe("stays/t", 2);
    client.send(&publish(Version::V5, "stays/t", b"once").qos(2, 9).build());
    client.await_ack(Ack::Pubrec, 9);
    assert_eq!(client.recv().text(), "once");
    std::thread::sleep(Duration::from_millis(1500));
    client.send(&publish(Version::V5, "stays/t", b"once").qos(2, 9).dup().build());
    client.await_ack(Ack::Pubrec, 9);
    client.expect_no_publish_before_ping();
    client.send(&pubrel(9));
    assert_eq!(client.await_ack(Ack::Pubcomp, 9), 0, "the packet ID must still be known");
    Client::v5(broker.addr(), "stays-pub").publish("stays/t", "more", 1);
    assert_eq!(client.recv().text(), "more");
}

/// Subscriptions and messages are discarded with the session [MQTT-4.1.0-2].
#[test]
fn session_state_is_discarded_on_expiry() {
    race(1, |timer| {
        let broker = Broker::start();
        let open = |seconds| Client::v5_with(broker.addr(), "ends", |c| c.clean(false).session_expiry(seconds));
        let mut publisher = Client::v5(broker.addr(), "ends-pub");
        let mut client = open(timer.seconds);
        client.subscribe("ends/t", 1);
        timer.before_expiry(|| {
            client.disconnect();
            let mut client = open(timer.seconds);
            assert!(client.session_present(), "the session expired too early");
            client.ping();
            client.disconnect();
            assert_eq!(publisher.publish("ends/t", "kept for it", 1), 0);
        })?;
        std::thread::sleep(timer.duration());
        eventually("the session expires", || publisher.publish("ends/t", "too late", 1) != 0);
        let mut client = open(0);
        assert!(!client.session_present());
        publisher.publish("ends/t", "nobody hears", 1);
        client.expect_no_publish_before_ping();
        client.subscribe("ends/t", 1);
        client.disconnect();
        assert!(!open(0).session_present(), "an interval of 0 must end the session immediately");
        Some(())
    });
}

/// [MQTT-4.5.0-1]
#[test]
fn message_is_added_to_every_matching_session() {
    let broker = Broker::start();
    let mut online: Vec<_> = (0..4).map(|n| Client::v5(broker.addr(), &format!("every-on-{n}"))).collect();
    for (n, client) in online.iter_mut().enumerate() {
        client.subscribe(["every/t", "every/+", "every/#", "every/other"][n], 2);
    }
    for n in 0..4 {
        let mut client = durable(broker.addr(), &format!("every-off-{n}"));
        client.subscribe(["every/t", "every/+", "every/#", "every/other"][n], 2);
        client.disconnect();
    }
    let mut publisher = Client::v5(broker.addr(), "every-pub");
    publisher.publish("every/t", "1", 1);
    publisher.publish("every/t", "2", 2);
    let mut offline: Vec<_> = (0..4).map(|n| durable(broker.addr(), &format!("every-off-{n}"))).collect();
    for clients in [&mut online, &mut offline] {
        let Some((other, matching)) = clients.split_last_mut() else { return };
        for client in matching {
            let got: Vec<_> = client.recv_publishes(2).iter().map(|message| (message.text(), message.qos)).collect();
            assert_eq!(got, [("1".to_owned(), 1), ("2".to_owned(), 2)]);
            client.expect_no_publish_before_ping();
        }
        other.expect_no_publish_before_ping();
    }
}

/// A session survives a protocol version change, including its queued and in-flight messages.
#[test]
fn session_survives_protocol_version_change() {
    let broker = Broker::start();
    let mut client = crate::v5::fixture::durable_manual(broker.addr(), "change");
    client.subscribe_with(&[("change/t", 2)], &[prop::subscription_identifier(7)]);
    let mut publisher = Client::v5(broker.addr(), "change-pub");
    let props = [prop::content_type("text"), prop::message_expiry_interval(1000)];
    publisher.publish_with("change/t", "under way", 1, &props);
    client.recv();
    client.disconnect();
    publisher.publish_with("change/t", "queued", 2, &props);
    let mut client = Client::v311_with(broker.addr(), "change", |c| c.clean(false));
    assert!(client.session_present());
    let got: Vec<_> = client.recv_publishes(2).iter().map(|message| (message.text(), message.dup)).collect();
    assert_eq!(got, [("under way".to_owned(), true), ("queued".to_owned(), false)]);
    client.ping();
    client.disconnect();
    let mut client = durable(broker.addr(), "change");
    assert!(client.session_present());
    publisher.publish_with("change/t", "new", 1, &props[..1]);
    let mut got = client.recv().props;
    got.sort_by_key(|prop| prop.id);
    assert_eq!(got, [prop::content_type("text"), prop::subscription_identifier(7)]);
}
