//! The limits that the broker advertises in CONNACK (3.2.2.3), and how it handles clients that ignore them.

use primer_harness::wire::{Will, connect, prop, publish, subscribe_with};
use primer_harness::{Broker, Client, Packet, Prop};

use crate::v5_connect::fixture::{V, accepted_connection_with, assert_refused};

const TOPIC_ALIAS_INVALID: u8 = 0x94;
const PACKET_TOO_LARGE: u8 = 0x95;
const RETAIN_NOT_SUPPORTED: u8 = 0x9a;
const QOS_NOT_SUPPORTED: u8 = 0x9b;

/// Returns the CONNACK properties for a plain client.
#[track_caller]
fn connack_properties(broker: &Broker) -> Vec<Prop> {
    accepted_connection_with(broker.addr(), &connect(V, "")).2
}

/// Sends a packet. Returns the DISCONNECT reason code, or `None` if the connection stays open.
#[track_caller]
fn disconnect_reason_after(broker: &Broker, bytes: &[u8]) -> Option<u8> {
    let mut client = Client::v5(broker.addr(), "");
    client.send(bytes);
    client.send(&[0xc0, 0]);
    match client.await_other(|packet| matches!(packet, Packet::Pingresp | Packet::Disconnect { .. })) {
        Packet::Disconnect { reason, .. } => Some(reason),
        _ => None,
    }
}

/// A broker without QoS 2, or without QoS 1 and 2, advertises its maximum QoS [MQTT-3.2.2-9] and still accepts
/// subscriptions that request more [MQTT-3.2.2-10]. A PUBLISH above the maximum [MQTT-3.2.2-11] is a protocol error
/// with code 0x9B [MQTT5-3.2.2.3.4], and a CONNECT whose will exceeds it is rejected [MQTT-3.2.2-12].
#[test]
fn maximum_qos_is_advertised_and_enforced() {
    for (maximum, option) in [(0_u8, "0"), (1, "1"), (2, "2")] {
        let broker = Broker::with_args(&["--set", &format!("mqtt.max_qos={option}")]);
        let expected = (maximum < 2).then_some(u32::from(maximum));
        assert_eq!(prop::number(&connack_properties(&broker), prop::MAXIMUM_QOS), expected);
        let mut client = Client::v5(broker.addr(), "qos");
        for asked in 0..=2 {
            let granted = client.subscribe("qos/t", asked);
            assert!(granted <= asked, "QoS {asked} was answered with {granted:#04x}");
            client.publish("qos/t", "x", asked.min(maximum));
            assert_eq!(client.recv().qos, asked.min(maximum));
        }
        for qos in 0..=2 {
            let mut packet = publish(V, "qos/u", b"x");
            packet.qos = qos;
            packet.pid = (qos > 0).then_some(1);
            assert_eq!(disconnect_reason_after(&broker, &packet.build()), (qos > maximum).then_some(QOS_NOT_SUPPORTED));
            let with_will = connect(V, "qos-will").will(Will::new("qos/will", b"x").qos(qos));
            if qos > maximum {
                assert_refused(broker.addr(), &with_will, QOS_NOT_SUPPORTED);
            } else {
                accepted_connection_with(broker.addr(), &with_will).0.expect_alive();
            }
        }
    }
}

/// A broker without retained messages says so in CONNACK. A retained PUBLISH [MQTT-3.2.2-14] is a protocol error with
/// code 0x9A [MQTT5-3.2.2.3.5], and a CONNECT with a retained will is rejected [MQTT-3.2.2-13].
#[test]
fn retain_unavailable_is_advertised_and_enforced() {
    let broker = Broker::with_args(&["--set", "mqtt.retain_available=false"]);
    assert_eq!(prop::number(&connack_properties(&broker), prop::RETAIN_AVAILABLE), Some(0));
    let retained = publish(V, "retain/t", b"x").retain();
    assert_eq!(disconnect_reason_after(&broker, &retained.build()), Some(RETAIN_NOT_SUPPORTED));
    assert_eq!(disconnect_reason_after(&broker, &retained.qos(1, 1).build()), Some(RETAIN_NOT_SUPPORTED));
    assert_eq!(disconnect_reason_after(&broker, &publish(V, "retain/t", b"x").build()), None);
    let with_will = |will| connect(V, "retain-will").will(will);
    assert_refused(broker.addr(), &with_will(Will::new("retain/t", b"x").retain()), RETAIN_NOT_SUPPORTED);
    accepted_connection_with(broker.addr(), &with_will(Will::new("retain/t", b"x"))).0.expect_alive();

    let with_retain = Broker::start();
    assert_ne!(prop::number(&connack_properties(&with_retain), prop::RETAIN_AVAILABLE), Some(0));
    assert_eq!(disconnect_reason_after(&with_retain, &publish(V, "retain/yes", b"x").retain().build()), None);
}

/// The broker advertises its maximum packet size. A larger packet [MQTT-3.2.2-15] is a protocol error with code 0x95
/// [MQTT5-3.2.2.3.6], and a packet of exactly that size is accepted.
#[test]
fn maximum_packet_size_is_advertised_and_enforced() {
    let broker = Broker::with_args(&["--set", "mqtt.max_packet_size=1000"]);
    assert_eq!(prop::number(&connack_properties(&broker), prop::MAXIMUM_PACKET_SIZE), Some(1000));
    let packet_of = |bytes: usize| {
        let packet = publish(V, "size/t", &vec![b'x'; bytes - 12]).build();
        assert_eq!(packet.len(), bytes);
        packet
    };
    assert_eq!(disconnect_reason_after(&broker, &packet_of(1000)), None);
    assert_eq!(disconnect_reason_after(&broker, &packet_of(1001)), Some(PACKET_TOO_LARGE));
    // The declared length is enough. The broker doesn't wait for the rest of the packet.
    let mut raw = accepted_connection_with(broker.addr(), &connect(V, "")).0;
    raw.send(&[0x30, 0xff, 0xff, 0xff, 0x7f]);
    assert_eq!(raw.expect_refused(true), Some(PACKET_TOO_LARGE));
}

/// The broker advertises its topic alias maximum. An alias above it [MQTT-3.2.2-17] closes the connection, as does any
/// alias if no maximum was advertised [MQTT-3.2.2-18]. Aliases within the maximum are accepted.
#[test]
fn topic_alias_maximum_is_advertised_and_enforced() {
    let with_alias = |alias| publish(V, "alias/t", b"x").props(&[prop::topic_alias(alias)]).build();
    let broker = Broker::with_args(&["--set", "mqtt.topic_alias_maximum=3"]);
    assert_eq!(prop::number(&connack_properties(&broker), prop::TOPIC_ALIAS_MAXIMUM), Some(3));
    for alias in [1, 2, 3] {
        assert_eq!(disconnect_reason_after(&broker, &with_alias(alias)), None);
    }
    for alias in [4, u16::MAX] {
        assert_eq!(disconnect_reason_after(&broker, &with_alias(alias)), Some(TOPIC_ALIAS_INVALID));
    }
    let without = Broker::with_args(&["--set", "mqtt.topic_alias_maximum=0"]);
    assert!(matches!(prop::number(&connack_properties(&without), prop::TOPIC_ALIAS_MAXIMUM), None | Some(0)));
    for alias in [1, 2, u16::MAX] {
        assert_eq!(disconnect_reason_after(&without, &with_alias(alias)), Some(TOPIC_ALIAS_INVALID));
    }
}

/// Whatever its options, the broker never advertises wildcards [MQTT5-3.2.2.3.11], subscription identifiers
/// [MQTT5-3.2.2.3.12] or shared subscriptions [MQTT5-3.2.2.3.13] as unavailable. All three are always granted without
/// error.
#[test]
fn all_subscription_features_are_always_available() {
    let bare = [
        "--set",
        "mqtt.max_qos=0",
        "--set",
        "mqtt.retain_available=false",
        "--set",
        "mqtt.topic_alias_maximum=0",
        "--set",
        "mqtt.receive_maximum=1",
    ];
    for broker in [Broker::start(), Broker::with_args(&bare)] {
        let props = connack_properties(&broker);
        for id in [
            prop::WILDCARD_SUBSCRIPTION_AVAILABLE,
            prop::SUBSCRIPTION_IDENTIFIER_AVAILABLE,
            prop::SHARED_SUBSCRIPTION_AVAILABLE,
        ] {
            assert_ne!(prop::number(&props, id), Some(0), "property {id:#04x}");
        }
        let mut client = Client::v5(broker.addr(), "available");
        let filters = [("available/+/#", 0), ("$share/g/available/shared", 0)];
        let pid = client.next_pid();
        client.send(&subscribe_with(V, pid, &filters, &[prop::subscription_identifier(7)]));
        client.raw().expect(&[0x90, 5, 0, 1, 0, 0, 0]);
        client.publish("available/x/y", "wild", 0);
        let message = client.recv();
        assert_eq!(prop::number(&message.props, prop::SUBSCRIPTION_IDENTIFIER), Some(7));
        client.publish("available/shared", "both", 0);
        assert_eq!(client.recv_publishes(2).len(), 2);
    }
}
