//! DISCONNECT (3.14) from clients and from the server.

use std::time::Duration;

use primer_harness::wire::{self, Packet, disconnect_with, frame, prop, publish};
use primer_harness::{Broker, Client, Raw, SILENCE, Version};

use crate::v5::fixture::{MALFORMED, PROTOCOL_ERROR, assert_closed_with, unique};

const SHUTTING_DOWN: u8 = 0x8b;
const TAKEN_OVER: u8 = 0x8e;

/// [MQTT-3.14.0-1]
#[test]
fn disconnect_is_never_sent_before_successful_connack() {
    let broker = Broker::start();
    for first in [publish(Version::V5, "t", b"x").build(), wire::pingreq(), wire::disconnect(), vec![0, 0]] {
        let mut raw = Raw::connect(broker.addr());
        raw.send(&first);
        for packet in raw.recv_until_closed() {
            assert_ne!(packet[0] >> 4, 14, "{packet:02x?}");
        }
    }
    let mut raw = Raw::connect(broker.addr());
    raw.send(&wire::connect(Version::V5, "early").flags(0x03).build());
    for packet in raw.recv_until_closed() {
        assert_eq!(packet[0] >> 4, 2, "a rejection must be sent as a CONNACK: {packet:02x?}");
    }
}

/// [MQTT-3.14.1-1]
#[test]
fn disconnect_with_reserved_bits_is_malformed() {
    let broker = Broker::start();
    for first_byte in [0xe1, 0xe2, 0xe8] {
        assert_closed_with(broker.addr(), &frame(first_byte, &[]), &[MALFORMED]);
        assert_closed_with(broker.addr(), &frame(first_byte, &[0, 0]), &[MALFORMED]);
    }
}

/// [MQTT-3.14.2-1]
#[test]
fn disconnect_with_non_client_reason_code_is_rejected() {
    let broker = Broker::start();
    for code in [0x01, 0x02, 0x10, 0x8b, 0x8e, 0x9d] {
        assert_closed_with(broker.addr(), &disconnect_with(code, Some(&[])), &[MALFORMED, PROTOCOL_ERROR]);
    }
    for code in [0x00, 0x04, 0x80, 0x93, 0x99] {
        let mut client = Client::v5(broker.addr(), &unique("code"));
        client.send(&disconnect_with(code, Some(&[])));
        client.raw().expect_closed();
    }
}

/// After any form of DISCONNECT [MQTT5-3.14.2.1], the server closes the connection without a response [MQTT-3.14.4-2].
#[test]
fn disconnect_closes_connection_without_response() {
    let broker = Broker::start();
    let properties = [prop::reason_string("enough"), prop::user_property("k", "v")];
    for bytes in [
        wire::disconnect(),
        disconnect_with(0, None),
        disconnect_with(0, Some(&[])),
        disconnect_with(0, Some(&properties)),
    ] {
        let mut client = Client::v5(broker.addr(), &unique("bye"));
        client.send(&bytes);
        client.raw().expect_closed();
    }
}

/// [MQTT-3.14.4-1]
#[test]
fn packets_after_disconnect_are_ignored() {
    let broker = Broker::start();
    let mut subscriber = Client::v5(broker.addr(), "behind-sub");
    subscriber.subscribe("behind", 1);
    let mut client = Client::v5(broker.addr(), "behind");
    let mut bytes = publish(Version::V5, "behind", b"before").build();
    bytes.extend(wire::disconnect());
    bytes.extend(publish(Version::V5, "behind", b"behind").build());
    client.send(&bytes);
    client.raw().expect_closed();
    assert_eq!(subscriber.recv().text(), "before");
    subscriber.expect_no_publish(SILENCE / 2);
}

/// A session expiry interval in DISCONNECT overrides the one from CONNECT [MQTT5-3.14.2.2.2-2].
#[test]
fn disconnect_overrides_session_expiry_from_connect() {
    let broker = Broker::start();
    let open = |seconds| Client::v5_with(broker.addr(), "newexpiry", |c| c.clean(false).session_expiry(seconds));
    open(60).disconnect_with(0, &[prop::session_expiry_interval(0)]);
    let client = open(1);
    assert!(!client.session_present(), "the DISCONNECT must end the session");
    client.disconnect_with(0, &[prop::session_expiry_interval(60)]);
    std::thread::sleep(Duration::from_millis(1400));
    let client = open(60);
    assert!(client.session_present(), "the DISCONNECT must extend the session");
    client.disconnect_with(0x04, &[]);
    assert!(open(0).session_present(), "a DISCONNECT without the property must not change the expiry");
}

/// [MQTT5-3.14.2.2.2]
#[test]
fn raising_zero_session_expiry_is_protocol_error() {
    let broker = Broker::start();
    let later = disconnect_with(0, Some(&[prop::session_expiry_interval(10)]));
    assert_closed_with(broker.addr(), &later, &[PROTOCOL_ERROR]);
    let mut subscriber = Client::v5(broker.addr(), "noexpiry-sub");
    subscriber.subscribe("noexpiry", 1);
    let will = wire::Will::new("noexpiry", b"gone").qos(1);
    let mut client = Client::v5_with(broker.addr(), "noexpiry", |c| c.will(will));
    client.send(&later);
    assert_eq!(client.expect_closed(), Some(PROTOCOL_ERROR));
    assert_eq!(subscriber.recv().text(), "gone", "an invalid DISCONNECT must trigger the will");
    let mut client = Client::v5(broker.addr(), "noexpiry");
    client.send(&disconnect_with(0, Some(&[prop::session_expiry_interval(0)])));
    client.raw().expect_closed();
}

/// A DISCONNECT with a duplicate property, or with another packet's property, is rejected.
#[test]
fn invalid_or_duplicate_disconnect_properties_are_rejected() {
    let broker = Broker::start();
    let twice = [prop::reason_string("a"), prop::reason_string("a")];
    for props in [&twice[..], &[prop::topic_alias(1)], &[prop::content_type("t")]] {
        let bytes = disconnect_with(0, Some(props));
        assert_closed_with(broker.addr(), &bytes, &[MALFORMED, PROTOCOL_ERROR]);
    }
}

/// When a client connects twice, the first connection gets 0x8E. A server DISCONNECT has a valid reason code
/// [MQTT-3.14.2-1] and no session expiry interval [MQTT-3.14.2-2], and the connection is closed after it
/// [MQTT-3.14.4-2], even if the session continues.
#[test]
fn takeover_disconnects_old_connection_with_0x8e() {
    let broker = Broker::start();
    let mut first = Client::v5_with(broker.addr(), "takeover", |c| c.clean(false).session_expiry(60));
    first.subscribe("takeover", 1);
    let mut second = Client::v5_with(broker.addr(), "takeover", |c| c.clean(false).session_expiry(60));
    assert!(second.session_present());
    let disconnect_packet = first.raw().recv(true);
    let Packet::Disconnect { reason: TAKEN_OVER, props } = disconnect_packet else {
        panic!("{disconnect_packet:02x?}")
    };
    assert!(props.iter().all(|prop| [prop::REASON_STRING, prop::USER_PROPERTY].contains(&prop.id)), "{props:?}");
    first.raw().expect_closed();
    assert_eq!(second.publish("takeover", "x", 1), 0);
    assert_eq!(second.recv().text(), "x");
    let _third = Client::v5(broker.addr(), "takeover");
    assert_eq!(second.expect_closed(), Some(TAKEN_OVER));
}

/// On SIGTERM, the server sends 0x8B to 5.0 clients, closes all connections, and exits [MQTT-3.14.2-1]
/// [MQTT-3.14.2-2] [MQTT-3.14.4-2].
#[test]
fn shutdown_disconnects_clients_with_0x8b() {
    let mut broker = Broker::start();
    let mut new = Client::v5_with(broker.addr(), "new", |c| c.clean(false).session_expiry(60));
    let mut idle = Client::v5(broker.addr(), "idle");
    let mut old = Client::v311(broker.addr(), "old");
    new.subscribe("t", 1);
    broker.terminate();
    let disconnect_packet = new.raw().recv(true);
    let Packet::Disconnect { reason: SHUTTING_DOWN, props } = disconnect_packet else {
        panic!("{disconnect_packet:02x?}")
    };
    assert!(props.iter().all(|prop| prop.id != prop::SESSION_EXPIRY_INTERVAL), "{props:?}");
    new.raw().expect_closed();
    assert_eq!(idle.expect_closed(), Some(SHUTTING_DOWN));
    old.raw().expect_closed();
    let status = broker.wait(primer_harness::TIMEOUT);
    assert!(status.is_some_and(|status| status.success()), "{status:?}");
}

/// When many connections use the same identifier at once, all are accepted and exactly one remains.
#[test]
fn concurrent_takeovers_leave_exactly_one_connection() {
    let broker = Broker::start();
    let addr = broker.addr();
    let connects: Vec<_> = (0..6)
        .map(|_| {
            std::thread::spawn(move || {
                (0..4).map(|_| Client::v5_with(addr, "storm", |c| c.clean(false).session_expiry(5))).collect::<Vec<_>>()
            })
        })
        .collect();
    let mut clients: Vec<_> =
        connects.into_iter().flat_map(|thread| thread.join().expect("all connections must be accepted")).collect();
    let mut open = 0;
    for client in &mut clients {
        // The send may fail on a closed connection, so rely on the received packet instead.
        let _ = client.raw().try_send(&wire::pingreq());
        match client.raw().recv(true) {
            Packet::Pingresp => open += 1,
            Packet::Disconnect { reason: TAKEN_OVER, .. } => client.raw().expect_closed(),
            other => panic!("{other:02x?}"),
        }
    }
    assert_eq!(open, 1);
}
