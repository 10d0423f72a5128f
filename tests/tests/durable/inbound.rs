//! QoS 2 publishes that are interrupted when the broker stops: each message is delivered once.

use primer_harness::wire::{Ack, publish, pubrel};
use primer_harness::{Client, SILENCE, Version};

use crate::durable::fixture::{
    Stop, broker, create_offline_session, each, fetch, payloads, persistent_client, settle, stop_and_restart,
};

/// The broker stops after sending PUBREC. The client misses the PUBREC and resends its PUBLISH [MQTT-4.3.3-10].
#[test]
#[ignore = "slow"]
fn resent_publish_is_not_delivered_twice() {
    for (stop, version) in each() {
        let mut broker = broker();
        create_offline_session(broker.addr(), version, "away", "in", 2);
        let packet = publish(version, "in", b"once").qos(2, 77);
        let mut publisher = persistent_client(broker.addr(), version, "publisher");
        publisher.send(&packet.build());
        assert_eq!(publisher.await_ack(Ack::Pubrec, 77), 0);
        for _ in 0..2 {
            stop_and_restart(&mut broker, stop);
            publisher = persistent_client(broker.addr(), version, "publisher");
            assert!(publisher.session_present());
            publisher.send(&packet.clone().dup().build());
            assert!(publisher.await_ack(Ack::Pubrec, 77) < 0x80);
        }
        publisher.send(&pubrel(77));
        assert_eq!(publisher.await_ack(Ack::Pubcomp, 77), 0);
        publisher.publish("in", "next", 2);
        assert_eq!(payloads(&fetch(broker.addr(), version, "away", 2)), ["once", "next"]);
    }
}

/// A device restarts before sending PUBREL and starts over at packet identifier 1. Its next PUBLISH is a new message
/// rather than a duplicate, even for a process that loaded the exchange from the store.
#[test]
#[ignore = "slow"]
fn new_message_reusing_pending_packet_id_is_delivered() {
    for (stop, version) in each() {
        let mut broker = broker();
        create_offline_session(broker.addr(), version, "away", "in", 2);
        for text in ["one", "two", "three"] {
            let mut device = persistent_client(broker.addr(), version, "device");
            device.send(&publish(version, "in", text.as_bytes()).qos(2, 1).build());
            assert_eq!(device.await_ack(Ack::Pubrec, 1), 0);
            device.abort();
            if text == "two" {
                stop_and_restart(&mut broker, stop);
            }
        }
        assert_eq!(payloads(&fetch(broker.addr(), version, "away", 3)), ["one", "two", "three"]);
    }
}

/// The client has received the PUBREC. Its PUBREL is answered by a different process than the one that sent the PUBREC.
#[test]
#[ignore = "slow"]
fn pubrel_is_answered_after_restart() {
    for (stop, version) in each() {
        let mut broker = broker();
        create_offline_session(broker.addr(), version, "away", "in", 2);
        let mut publisher = persistent_client(broker.addr(), version, "publisher");
        for pid in 1..=5 {
            publisher.send(&publish(version, "in", pid.to_string().as_bytes()).qos(2, pid).build());
            assert_eq!(publisher.await_ack(Ack::Pubrec, pid), 0);
        }
        stop_and_restart(&mut broker, stop);
        let mut publisher = persistent_client(broker.addr(), version, "publisher");
        for pid in 1..=5 {
            publisher.send(&pubrel(pid));
            assert_eq!(publisher.await_ack(Ack::Pubcomp, pid), 0);
        }
        assert_eq!(payloads(&fetch(broker.addr(), version, "away", 5)), ["1", "2", "3", "4", "5"]);
    }
}

/// The exchange is complete, but the client misses the PUBCOMP and resends its PUBREL. The broker answers it, and the
/// packet identifier is free for a new message.
#[test]
#[ignore = "slow"]
fn released_packet_id_can_be_reused() {
    for (stop, version) in each() {
        let mut broker = broker();
        create_offline_session(broker.addr(), version, "away", "in", 2);
        let mut publisher = persistent_client(broker.addr(), version, "publisher");
        let send = |broker: &primer_harness::Broker, publisher: &mut Client, text: &str| {
            publisher.send(&publish(version, "in", text.as_bytes()).qos(2, 5).build());
            assert_eq!(publisher.await_ack(Ack::Pubrec, 5), 0);
            publisher.send(&pubrel(5));
            assert_eq!(publisher.await_ack(Ack::Pubcomp, 5), 0, "on {}", broker.port());
        };
        send(&broker, &mut publisher, "first");
        stop_and_restart(&mut broker, stop);
        let mut publisher = persistent_client(broker.addr(), version, "publisher");
        publisher.send(&pubrel(5));
        let unknown = if version.is_v5() { 0x92 } else { 0 };
        assert_eq!(publisher.await_ack(Ack::Pubcomp, 5), unknown);
        send(&broker, &mut publisher, "second");
        stop_and_restart(&mut broker, stop);
        let mut publisher = persistent_client(broker.addr(), version, "publisher");
        send(&broker, &mut publisher, "third");
        assert_eq!(payloads(&fetch(broker.addr(), version, "away", 3)), ["first", "second", "third"]);
    }
}

/// The broker is killed at various moments after a PUBLISH. The publisher resends it, and the message arrives once.
#[test]
#[ignore = "slow"]
fn publish_interrupted_at_any_point_is_delivered_once() {
    for sync in ["batch", "each"] {
        let mut broker = crate::durable::fixture::broker_with(&["--set", &format!("storage.sync={sync}")]);
        create_offline_session(broker.addr(), Version::V5, "away", "in", 2);
        for round in 0..15_u16 {
            let mut publisher = persistent_client(broker.addr(), Version::V5, "publisher");
            let packets: Vec<_> = (1..=4)
                .map(|n| publish(Version::V5, "in", (round * 4 + n).to_string().as_bytes()).qos(2, round * 4 + n))
                .collect();
            packets.iter().for_each(|packet| publisher.send(&packet.build()));
            std::thread::sleep(std::time::Duration::from_micros(u64::from(round) * 400));
            broker.restart();
            let mut publisher = persistent_client(broker.addr(), Version::V5, "publisher");
            for packet in packets {
                let pid = packet.pid.unwrap_or_default();
                publisher.send(&packet.dup().build());
                assert!(publisher.await_ack(Ack::Pubrec, pid) < 0x80);
                publisher.send(&pubrel(pid));
                assert_eq!(publisher.await_ack(Ack::Pubcomp, pid), 0);
            }
            publisher.disconnect();
        }
        let wanted: Vec<String> = (1..=60).map(|number: u32| number.to_string()).collect();
        assert_eq!(payloads(&fetch(broker.addr(), Version::V5, "away", 60)), wanted, "--set storage.sync={sync}");
    }
}

/// An exchange's state is stored even when its message isn't, for lack of a subscriber with a persistent session.
#[test]
fn exchange_state_persists_without_persistent_subscriber() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        let mut publisher = persistent_client(broker.addr(), Version::V5, "publisher");
        let mut live = Client::v5(broker.addr(), "live");
        live.subscribe("in/live", 2);
        for (pid, topic) in [(1, "in/live"), (2, "in/nobody")] {
            publisher.send(&publish(Version::V5, topic, b"x").qos(2, pid).build());
            assert!(publisher.await_ack(Ack::Pubrec, pid) < 0x80);
        }
        assert_eq!(live.recv().text(), "x");
        settle(&broker);
        stop_and_restart(&mut broker, stop);
        let mut live = Client::v5(broker.addr(), "live");
        live.subscribe("in/#", 2);
        let mut publisher = persistent_client(broker.addr(), Version::V5, "publisher");
        for (pid, topic) in [(1, "in/live"), (2, "in/nobody")] {
            publisher.send(&publish(Version::V5, topic, b"x").qos(2, pid).dup().build());
            assert!(publisher.await_ack(Ack::Pubrec, pid) < 0x80);
            publisher.send(&pubrel(pid));
            assert_eq!(publisher.await_ack(Ack::Pubcomp, pid), 0);
        }
        live.expect_no_publish(SILENCE / 4);
    }
}
