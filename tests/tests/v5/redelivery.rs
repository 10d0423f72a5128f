//! Redelivery when a client resumes its session (4.4): only unacknowledged packets are resent.

use primer_harness::wire::{Ack, ack_with, publish, pubrel};
use primer_harness::{Broker, Client, Publish, Version};

use crate::v5::fixture::durable_manual;

fn pid(message: &Publish) -> u16 {
    message.pid.unwrap_or_default()
}

/// Connects a subscriber with a persistent session and manual acknowledgment, and a publisher.
fn pair(name: &str, addr: std::net::SocketAddr) -> (Client, Client) {
    let mut subscriber = durable_manual(addr, &format!("{name}-sub"));
    subscriber.subscribe(&format!("{name}/t"), 2);
    (subscriber, Client::v5(addr, &format!("{name}-pub")))
}

/// Unacknowledged QoS 1 and 2 messages are resent with DUP set [MQTT-3.3.1-1], with their original identifiers
/// [MQTT-4.4.0-1] and in order [MQTT-4.6.0-1]. The broker holds them until PUBACK or PUBREC [MQTT-4.3.2-3]
/// [MQTT-4.3.3-3].
#[test]
fn unacked_messages_are_resent_in_order_with_dup() {
    let broker = Broker::start();
    let (mut subscriber, mut publisher) = pair("again", broker.addr());
    for n in 0..6 {
        publisher.publish("again/t", n.to_string(), 1 + n % 2);
    }
    let first = subscriber.recv_publishes(6);
    subscriber.ack(&first[1]);
    subscriber.ack(&first[4]);
    subscriber.ping();
    let unacked: Vec<_> = [0, 2, 3, 5].map(|n: usize| (pid(&first[n]), n.to_string(), first[n].qos)).into();
    for _ in 0..2 {
        subscriber.abort();
        subscriber = durable_manual(broker.addr(), "again-sub");
        assert!(subscriber.session_present());
        let again = subscriber.recv_publishes(4);
        assert!(again.iter().all(|message| message.dup), "{again:?}");
        let got: Vec<_> = again.iter().map(|message| (pid(message), message.text(), message.qos)).collect();
        assert_eq!(got, unacked);
        subscriber.expect_no_publish_before_ping();
    }
    publisher.publish("again/t", "new", 1);
    let new = subscriber.recv();
    assert_eq!((new.dup, new.text().as_str()), (false, "new"));
    assert!(unacked.iter().all(|(old, _, _)| *old != pid(&new)), "reused a packet ID that is still in use");
}

/// Messages are also resent after a DISCONNECT, and new messages follow the old ones [MQTT-4.4.0-1] [MQTT-4.6.0-1].
#[test]
fn redeliveries_precede_queued_messages() {
    let broker = Broker::start();
    let (mut subscriber, mut publisher) = pair("oldfirst", broker.addr());
    publisher.publish("oldfirst/t", "sent 1", 1);
    publisher.publish("oldfirst/t", "sent 2", 1);
    subscriber.recv_publishes(2);
    subscriber.disconnect();
    publisher.publish("oldfirst/t", "queued 1", 1);
    publisher.publish("oldfirst/t", "queued 2", 1);
    let mut subscriber = durable_manual(broker.addr(), "oldfirst-sub");
    let got: Vec<_> = subscriber.recv_publishes(4).iter().map(|message| (message.text(), message.dup)).collect();
    let expected = [("sent 1", true), ("sent 2", true), ("queued 1", false), ("queued 2", false)];
    assert_eq!(got, expected.map(|(text, dup)| (text.to_owned(), dup)));
}

/// After PUBREC, the broker holds the PUBREL until PUBCOMP [MQTT-4.3.3-5] and resends it [MQTT-4.4.0-1], but never the
/// PUBLISH [MQTT-4.3.3-6]. PUBRELs are sent and resent in PUBREC order [MQTT-4.6.0-4].
#[test]
fn pubrels_are_resent_in_pubrec_order() {
    let broker = Broker::start();
    let (mut subscriber, mut publisher) = pair("relagain", broker.addr());
    for n in 0..4 {
        publisher.publish("relagain/t", n.to_string(), 2);
    }
    let messages = subscriber.recv_publishes(4);
    let order: Vec<u16> = [2, 0, 3, 1].map(|n: usize| pid(&messages[n])).into();
    let mut pubrecs = Vec::new();
    for pid in &order {
        pubrecs.extend(primer_harness::wire::pubrec(*pid));
    }
    subscriber.send(&pubrecs);
    let released = |subscriber: &mut Client| -> Vec<u16> {
        let packets = (0..4).filter_map(|_| subscriber.recv_other(primer_harness::TIMEOUT));
        let pids = packets.map(|packet| match packet {
            primer_harness::Packet::Ack { kind: Ack::Pubrel, pid, reason: 0, .. } => pid,
            other => panic!("{other:02x?}"),
        });
        pids.collect()
    };
    assert_eq!(released(&mut subscriber), order);
    for _ in 0..2 {
        subscriber.abort();
        subscriber = durable_manual(broker.addr(), "relagain-sub");
        assert_eq!(released(&mut subscriber), order);
        subscriber.expect_no_publish_before_ping();
    }
    for pid in order {
        subscriber.send_ack(Ack::Pubcomp, pid);
    }
    subscriber.ping();
    subscriber.abort();
    let mut subscriber = durable_manual(broker.addr(), "relagain-sub");
    subscriber.expect_no_publish_before_ping();
    assert_eq!(subscriber.recv_other(primer_harness::SILENCE / 4), None, "nothing must be resent after PUBCOMP");
}

/// [MQTT-4.4.0-2]
#[test]
fn messages_rejected_by_receiver_are_not_resent() {
    let broker = Broker::start();
    let (mut subscriber, mut publisher) = pair("refusedend", broker.addr());
    publisher.publish("refusedend/t", "1", 1);
    publisher.publish("refusedend/t", "2", 2);
    publisher.publish("refusedend/t", "3", 1);
    let messages = subscriber.recv_publishes(3);
    subscriber.send(&ack_with(Ack::Puback, pid(&messages[0]), 0x83, Some(&[])));
    subscriber.send(&ack_with(Ack::Pubrec, pid(&messages[1]), 0x80, Some(&[])));
    subscriber.ping();
    subscriber.abort();
    let mut subscriber = durable_manual(broker.addr(), "refusedend-sub");
    assert_eq!(subscriber.recv().text(), "3");
    subscriber.expect_no_publish_before_ping();
}

/// The broker recognizes a QoS 2 message that is resent after a lost connection [MQTT-4.3.3-10] [MQTT-4.4.0-1].
#[test]
fn reconnected_publisher_completes_exchange_without_duplicate() {
    let broker = Broker::start();
    let (mut subscriber, _) = pair("pubback", broker.addr());
    let packet = publish(Version::V5, "pubback/t", b"once").qos(2, 11);
    let mut publisher = durable_manual(broker.addr(), "pubback-pub2");
    publisher.send(&packet.build());
    publisher.await_ack(Ack::Pubrec, 11);
    publisher.abort();
    let mut publisher = durable_manual(broker.addr(), "pubback-pub2");
    publisher.send(&packet.dup().build());
    assert!(publisher.await_ack(Ack::Pubrec, 11) < 0x80);
    publisher.send(&pubrel(11));
    assert_eq!(publisher.await_ack(Ack::Pubcomp, 11), 0);
    assert_eq!(subscriber.recv().text(), "once");
    subscriber.expect_no_publish_before_ping();
}

/// A clean start discards the messages in flight [MQTT-4.4.0-1].
#[test]
fn clean_start_discards_in_flight_messages() {
    let broker = Broker::start();
    let (mut subscriber, mut publisher) = pair("cleanagain", broker.addr());
    publisher.publish("cleanagain/t", "1", 1);
    subscriber.recv();
    subscriber.abort();
    let mut subscriber = Client::v5(broker.addr(), "cleanagain-sub");
    assert!(!subscriber.session_present());
    subscriber.expect_no_publish(primer_harness::SILENCE / 2);
}

/// A clean start also discards the identifiers that the client had in use [MQTT-4.3.3-12].
#[test]
fn clean_start_discards_inbound_qos_2_state() {
    let broker = Broker::start();
    let (mut subscriber, _) = pair("cleanpub", broker.addr());
    let packet = publish(Version::V5, "cleanpub/t", b"x").qos(2, 21);
    let mut publisher = durable_manual(broker.addr(), "cleanpub-pub2");
    publisher.send(&packet.build());
    publisher.await_ack(Ack::Pubrec, 21);
    publisher.abort();
    let mut publisher = Client::v5(broker.addr(), "cleanpub-pub2");
    publisher.send(&pubrel(21));
    assert_eq!(publisher.await_ack(Ack::Pubcomp, 21), 0x92);
    publisher.send(&packet.build());
    assert_eq!(publisher.await_ack(Ack::Pubrec, 21), 0);
    assert_eq!(subscriber.recv_publishes(2).len(), 2);
}
