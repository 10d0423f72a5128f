//! Messages that are in flight to a client when the broker stops: the next process resumes each exchange.

use primer_harness::wire::{Ack, prop, pubrec};
use primer_harness::{Client, Packet, Publish, SILENCE, TIMEOUT, Version};

use crate::durable::fixture::{Stop, broker, connect_persistent_manual_ack, each, fetch, settle, stop_and_restart};

fn pid(message: &Publish) -> u16 {
    message.pid.unwrap_or_default()
}

/// Returns the fields that identify each message: packet identifier, text and QoS.
fn identifying_fields(messages: &[Publish]) -> Vec<(u16, String, u8)> {
    messages.iter().map(|message| (pid(message), message.text(), message.qos)).collect()
}

/// Connects a subscriber with manual acknowledgment and puts one message in flight for each given QoS.
#[track_caller]
fn in_flight(addr: std::net::SocketAddr, version: Version, qos: &[u8]) -> (Client, Vec<Publish>) {
    let mut subscriber = connect_persistent_manual_ack(addr, version, "sub");
    subscriber.subscribe("out", 2);
    let mut publisher = Client::connect_with(addr, version, "pub", |c| c);
    for (number, qos) in qos.iter().enumerate() {
        publisher.publish("out", number.to_string(), *qos);
    }
    let messages = subscriber.recv_publishes(qos.len());
    (subscriber, messages)
}

/// Messages are resent after the first restart and again after a second [MQTT-4.4.0-1] [MQTT-3.3.1-1] [MQTT-4.6.0-1].
#[test]
#[ignore = "slow"]
fn unacked_messages_are_resent_with_dup_and_same_packet_id() {
    for (stop, version) in each() {
        let mut broker = broker();
        let (mut subscriber, first) = in_flight(broker.addr(), version, &[1, 2, 1, 2, 1]);
        assert!(first.iter().all(|message| !message.dup));
        subscriber.ping();
        settle(&broker);
        for _ in 0..2 {
            stop_and_restart(&mut broker, stop);
            subscriber = connect_persistent_manual_ack(broker.addr(), version, "sub");
            assert!(subscriber.session_present());
            let again = subscriber.recv_publishes(5);
            assert_eq!(identifying_fields(&again), identifying_fields(&first));
            assert!(again.iter().all(|message| message.dup), "{again:?}");
            subscriber.expect_no_publish(SILENCE / 4);
        }
        Client::v5(broker.addr(), "pub2").publish("out", "new", 2);
        let new = subscriber.recv();
        assert_eq!((new.dup, new.text().as_str()), (false, "new"));
        assert!(first.iter().all(|old| old.pid != new.pid), "in-flight packet identifiers must not be reused");
        first.iter().for_each(|message| subscriber.ack(message));
        subscriber.ack(&new);
        subscriber.ping();
        settle(&broker);
        stop_and_restart(&mut broker, stop);
        fetch(broker.addr(), version, "sub", 0);
    }
}

/// A PUBREC completes the PUBLISH, so the broker resends the PUBREL instead [MQTT-4.3.3-6]. PUBRELs are sent in PUBREC
/// order [MQTT-4.6.0-4].
#[test]
#[ignore = "slow"]
fn only_pubrel_is_resent_after_pubrec() {
    for (stop, version) in each() {
        let mut broker = broker();
        let (mut subscriber, messages) = in_flight(broker.addr(), version, &[2, 2, 2, 2]);
        let order = [2, 0, 3].map(|n: usize| pid(&messages[n]));
        let pubrecs: Vec<u8> = order.iter().flat_map(|pid| pubrec(*pid)).collect();
        subscriber.send(&pubrecs);
        assert_eq!(releases(&mut subscriber, 3), order);
        // The PUBREC is durable before the PUBREL is sent, so the broker may stop immediately afterwards.
        for _ in 0..2 {
            stop_and_restart(&mut broker, stop);
            subscriber = connect_persistent_manual_ack(broker.addr(), version, "sub");
            assert!(subscriber.session_present());
            assert_eq!(releases(&mut subscriber, 3), order);
            let left = subscriber.recv();
            assert_eq!((pid(&left), left.text().as_str(), left.dup), (pid(&messages[1]), "1", true));
            subscriber.expect_no_publish(SILENCE / 4);
        }
        for pid in order {
            subscriber.send_ack(Ack::Pubcomp, pid);
        }
        subscriber.ack(&messages[1]);
        subscriber.ping();
        settle(&broker);
        stop_and_restart(&mut broker, stop);
        let mut subscriber = connect_persistent_manual_ack(broker.addr(), version, "sub");
        subscriber.expect_no_publish(SILENCE / 2);
        assert_eq!(subscriber.recv_other(SILENCE / 4), None, "no more packets expected");
    }
}

/// Returns the packet identifiers of the next `count` PUBRELs.
#[track_caller]
fn releases(subscriber: &mut Client, count: usize) -> Vec<u16> {
    let mut pids = Vec::new();
    while pids.len() < count {
        match subscriber.recv_other(TIMEOUT) {
            Some(Packet::Ack { kind: Ack::Pubrel, pid, reason: 0, .. }) => pids.push(pid),
            other => panic!("expected PUBREL, got {other:02x?}"),
        }
    }
    pids
}

/// The client answers a QoS 2 message with PUBREC and the broker is killed immediately, possibly before the PUBREC is
/// durable. The next process either resends the message with the same packet identifier or sends the PUBREL. It never
/// sends the message as a new one.
#[test]
#[ignore = "slow"]
fn lost_pubrec_does_not_duplicate_message() {
    for version in Version::BOTH {
        let mut broker = broker();
        for round in 0..6 {
            let (mut subscriber, messages) = in_flight(broker.addr(), version, &[2]);
            subscriber.send(&pubrec(pid(&messages[0])));
            stop_and_restart(&mut broker, Stop::Kill);
            let mut subscriber = connect_persistent_manual_ack(broker.addr(), version, "sub");
            match subscriber.recv_publish(SILENCE) {
                None => assert_eq!(releases(&mut subscriber, 1), [pid(&messages[0])], "round {round}"),
                Some(again) => {
                    assert_eq!((again.pid, again.dup), (messages[0].pid, true), "round {round}");
                    subscriber.send(&pubrec(pid(&again)));
                    assert_eq!(releases(&mut subscriber, 1), [pid(&messages[0])]);
                }
            }
            subscriber.send_ack(Ack::Pubcomp, pid(&messages[0]));
            subscriber.ping();
            settle(&broker);
        }
    }
}

/// Once a QoS 2 message has reached the client, it keeps its packet identifier no matter how soon the broker is killed.
#[test]
#[ignore = "slow"]
fn qos_2_packet_id_is_durable_before_first_send() {
    for version in Version::BOTH {
        let mut broker = broker();
        for round in 0..6 {
            let (_, messages) = in_flight(broker.addr(), version, &[2, 2, 2]);
            stop_and_restart(&mut broker, Stop::Kill);
            let mut subscriber = connect_persistent_manual_ack(broker.addr(), version, "sub");
            let again = subscriber.recv_publishes(3);
            assert_eq!(identifying_fields(&again), identifying_fields(&messages), "round {round}");
            again.iter().for_each(|message| subscriber.ack(message));
            subscriber.ping();
            settle(&broker);
        }
    }
}

/// After a reconnect to the same process, a resent message's identifier must be durable too.
#[test]
fn qos_2_packet_id_survives_reconnect_and_kill() {
    let mut broker = crate::durable::fixture::broker_with(&["--set", "storage.commit_delay=200ms"]);
    for round in 0..5 {
        let mut subscriber = connect_persistent_manual_ack(broker.addr(), Version::V5, "sub");
        subscriber.subscribe("out", 2);
        let mut publisher = Client::v5(broker.addr(), "pub");
        publisher.publish("out", round.to_string(), 2);
        subscriber.abort(); // before the broker can have sent the PUBLISH
        let mut subscriber = connect_persistent_manual_ack(broker.addr(), Version::V5, "sub");
        let first = subscriber.recv();
        stop_and_restart(&mut broker, Stop::Kill);
        let mut subscriber = connect_persistent_manual_ack(broker.addr(), Version::V5, "sub");
        let again = subscriber.recv();
        assert_eq!((again.pid, again.text()), (first.pid, first.text()), "round {round}");
        subscriber.ack(&again);
        subscriber.expect_no_publish(SILENCE / 4);
        settle(&broker);
    }
}

/// A client that reconnects with a smaller Receive Maximum never has more than that many messages in flight
/// [MQTT-3.3.4-9].
#[test]
fn redeliveries_respect_smaller_receive_maximum() {
    let mut broker = broker();
    let (mut subscriber, first) = in_flight(broker.addr(), Version::V5, &[1, 1, 1, 1, 1]);
    subscriber.ping();
    settle(&broker);
    stop_and_restart(&mut broker, Stop::Kill);
    let two = [prop::receive_maximum(2)];
    let mut subscriber = Client::v5_with(broker.addr(), "sub", |c| c.clean(false).session_expiry(600).props(&two));
    subscriber.manual_ack();
    let mut again = subscriber.recv_publishes(2);
    subscriber.expect_no_publish(SILENCE / 4);
    while again.len() < 5 {
        let done = again[again.len() - 2].clone();
        subscriber.ack(&done);
        again.push(subscriber.recv());
    }
    assert_eq!(identifying_fields(&again), identifying_fields(&first));
}

/// Messages that were in flight are delivered before the rest of the backlog.
#[test]
fn redeliveries_precede_queued_messages() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        let two = [prop::receive_maximum(2)];
        let mut subscriber = Client::v5_with(broker.addr(), "sub", |c| c.clean(false).session_expiry(600).props(&two));
        subscriber.manual_ack();
        subscriber.subscribe("out", 1);
        let mut publisher = Client::v5(broker.addr(), "pub");
        for number in 0..6 {
            publisher.publish("out", number.to_string(), 1);
        }
        subscriber.recv_publishes(2);
        subscriber.ping();
        settle(&broker);
        stop_and_restart(&mut broker, stop);
        let got: Vec<_> = fetch(broker.addr(), Version::V5, "sub", 6).iter().map(|m| (m.text(), m.dup)).collect();
        let wanted: Vec<_> = (0..6).map(|number| (number.to_string(), number < 2)).collect();
        assert_eq!(got, wanted);
    }
}
