//! CONNECT (3.1): its position, protocol name and version, flags, and the order of its payload.

use primer_harness::wire::{Will, binary, connect, disconnect, frame, pingreq, prop, publish, string, subscribe};
use primer_harness::{Broker, Client, Raw, SILENCE};

use crate::v5_connect::fixture::{
    MALFORMED, PROTOCOL_ERROR, V, accepted_connection_with, assert_connection_rejected, open_and_send_connect, unique,
};

const TOPIC_NAME_INVALID: u8 = 0x90;

/// Returns a CONNECT with the given protocol name, version, connect flags and payload fields, and no properties.
/// [`NO_PROPS`] stands for a will's empty properties, which are a single zero byte.
fn custom_connect(name: &str, version: u8, flags: u8, fields: &[&[u8]]) -> Vec<u8> {
    let mut body = string(name);
    body.extend([version, flags, 0, 60, 0]);
    for &field in fields {
        if field == NO_PROPS {
            body.push(0);
        } else {
            body.extend(binary(field));
        }
    }
    frame(0x10, &body)
}

const NO_PROPS: &[u8] = b"\x00";

#[track_caller]
fn assert_connect_accepted(raw: &mut Raw) {
    assert_eq!(raw.recv(true).reason(), Some(0));
}

/// A first packet other than CONNECT closes the connection [MQTT-3.1.0-1] and has no effect.
#[test]
fn first_packet_must_be_connect() {
    let broker = Broker::start();
    let mut watcher = Client::v5(broker.addr(), "first-watch");
    watcher.subscribe("first/#", 0);
    for first in [
        publish(V, "first/0", b"").build(),
        publish(V, "first/1", b"").qos(1, 1).build(),
        subscribe(V, 1, &[("first/t", 0)]),
        pingreq(),
        disconnect(),
        vec![0xf0, 0],
    ] {
        open_and_send_connect(broker.addr(), &first).expect_refused(true);
        open_and_send_connect(broker.addr(), &[first, connect(V, "first-late").build()].concat()).expect_refused(true);
    }
    watcher.expect_no_publish(SILENCE);
    assert_connect_accepted(&mut open_and_send_connect(broker.addr(), &connect(V, "first-right").build()));
}

/// A second CONNECT is a protocol error and closes the connection [MQTT-3.1.0-2]. It gets no second CONNACK
/// [MQTT-3.2.0-2], and the will is published.
#[test]
fn second_connect_is_protocol_error() {
    let broker = Broker::start();
    let mut watcher = Client::v5(broker.addr(), "second-watch");
    watcher.subscribe("second/will", 0);
    let packet = connect(V, "second").will(Will::new("second/will", b"second"));
    let (mut raw, ..) = accepted_connection_with(broker.addr(), &packet);
    raw.expect_alive();
    raw.send(&packet.build());
    let packets = raw.recv_until_closed();
    assert!(matches!(&packets[..], [only] if only[0] == 0xe0 && only[2] == PROTOCOL_ERROR), "{packets:02x?}");
    assert_eq!(watcher.recv().text(), "second");
}

/// A protocol name other than MQTT is rejected [MQTT-3.1.2-1]: the connection is closed, with or without an error
/// CONNACK.
#[test]
fn wrong_protocol_name_is_rejected() {
    let broker = Broker::start();
    for name in ["MQTX", "mqtt", "MQT", "MQTTT", "", "HTTP", "MQIsdp"] {
        let packets =
            open_and_send_connect(broker.addr(), &custom_connect(name, 5, 0x02, &[b"name"])).recv_until_closed();
        let is_expected = match packets.first().map(Vec::as_slice) {
            None => true,
            Some([0x20, _, 0, code, ..]) => packets.len() == 1 && [0x01, 0x84].contains(code),
            Some(_) => false,
        };
        assert!(is_expected, "{name:?} was answered with {packets:02x?}");
    }
    assert_connect_accepted(&mut open_and_send_connect(broker.addr(), &custom_connect("MQTT", 5, 0x02, &[b"name"])));
}

/// An unsupported version gets 0x84 or its MQTT 3.1.1 equivalent, and the connection is closed [MQTT-3.1.2-2].
#[test]
fn unsupported_version_is_rejected() {
    let broker = Broker::start();
    for version in [0, 1, 2, 6, 7, 0x7f] {
        let packets = open_and_send_connect(broker.addr(), &custom_connect("MQTT", version, 0x02, &[b"version"]))
            .recv_until_closed();
        let is_expected = matches!(packets.first().map(Vec::as_slice), Some([0x20, _, 0, 0x01 | 0x84, ..]));
        assert!(is_expected && packets.len() == 1, "version {version} was answered with {packets:02x?}");
    }
}

/// The reserved flag must be clear [MQTT-3.1.2-3] [MQTT-3.1.4-1].
#[test]
fn reserved_connect_flag_must_be_clear() {
    let broker = Broker::start();
    for flags in [0x01, 0x03] {
        assert_connection_rejected(broker.addr(), &connect(V, "reserved").flags(flags).build(), &[MALFORMED]);
    }
    assert_connect_accepted(&mut open_and_send_connect(broker.addr(), &connect(V, "reserved").flags(0x02).build()));
}

/// Without the will flag, will QoS [MQTT-3.1.2-11] and will retain [MQTT-3.1.2-13] must be 0. With the will flag, will
/// QoS must not be 3 [MQTT-3.1.2-12].
#[test]
fn will_flags_must_be_consistent() {
    let broker = Broker::start();
    for flags in [0x0a, 0x12, 0x1a, 0x22, 0x32] {
        let without_will = custom_connect("MQTT", 5, flags, &[b"will-flags"]);
        assert_connection_rejected(broker.addr(), &without_will, &[MALFORMED, PROTOCOL_ERROR]);
        let with_will = custom_connect("MQTT", 5, flags, &[b"will-flags", NO_PROPS, b"w/t", b"x"]);
        assert_connection_rejected(broker.addr(), &with_will, &[MALFORMED, PROTOCOL_ERROR]);
    }
    for flags in [0x06 | 0x18, 0x06 | 0x18 | 0x20] {
        let packet = custom_connect("MQTT", 5, flags, &[b"will-flags", NO_PROPS, b"w/t", b"x"]);
        assert_connection_rejected(broker.addr(), &packet, &[MALFORMED]);
    }
    for flags in [0x06, 0x0e, 0x16, 0x26, 0x36] {
        let id = unique("will-flags");
        let packet = custom_connect("MQTT", 5, flags, &[id.as_bytes(), NO_PROPS, b"will-flags/t", b"x"]);
        let mut raw = open_and_send_connect(broker.addr(), &packet);
        assert_connect_accepted(&mut raw);
        raw.send(&disconnect());
        raw.expect_closed();
    }
}

/// The payload contains exactly the fields that the flags indicate: the will's properties, topic and payload
/// [MQTT-3.1.2-9], the user name [MQTT-3.1.2-16] [MQTT-3.1.2-17], the password [MQTT-3.1.2-18] [MQTT-3.1.2-19], and
/// always the client identifier [MQTT-3.1.3-3].
#[test]
fn payload_fields_must_match_flags() {
    let broker = Broker::start();
    let all: [&[u8]; 6] = [b"fields", NO_PROPS, b"fields/will", b"x", b"user", b"pass"];
    for (flags, count) in [(0x02, 1), (0x06, 4), (0x86, 5), (0xc6, 6)] {
        let mut raw = open_and_send_connect(broker.addr(), &custom_connect("MQTT", 5, flags, &all[..count]));
        assert_connect_accepted(&mut raw);
        raw.send(&disconnect());
        raw.expect_closed();
        for wrong in (0..=all.len()).filter(|wrong| *wrong != count) {
            let packet = custom_connect("MQTT", 5, flags, &all[..wrong]);
            assert_connection_rejected(broker.addr(), &packet, &[MALFORMED, PROTOCOL_ERROR]);
        }
    }
    for (flags, count) in [(0x82, 1), (0x42, 1), (0xc2, 2)] {
        let fields: [&[u8]; 4] = [b"fields", b"a", b"b", b"c"];
        for wrong in [count - 1, count, count + 2] {
            let packet = custom_connect("MQTT", 5, flags, &fields[..wrong]);
            assert_connection_rejected(broker.addr(), &packet, &[MALFORMED, PROTOCOL_ERROR]);
        }
        assert_connect_accepted(&mut open_and_send_connect(
            broker.addr(),
            &custom_connect("MQTT", 5, flags, &fields[..=count]),
        ));
    }
}

/// A truncated, padded or otherwise malformed CONNECT closes the connection [MQTT-3.1.4-1].
#[test]
fn malformed_connect_closes_connection() {
    let broker = Broker::start();
    let will = Will::new("broken/will", b"x").props(&[prop::will_delay_interval(5)]);
    let packet = connect(V, "broken").will(will).user("u").password(b"p").props(&[prop::receive_maximum(5)]);
    let valid = packet.build();
    for cut in 0..valid.len() - 2 {
        let short = frame(0x10, &valid[2..2 + cut]);
        assert_connection_rejected(broker.addr(), &short, &[MALFORMED, PROTOCOL_ERROR, 0x84]);
    }
    let padded = frame(0x10, &[&valid[2..], &[0]].concat());
    assert_connection_rejected(broker.addr(), &padded, &[MALFORMED, PROTOCOL_ERROR]);
    for topic in ["broken/#", "broken/+", ""] {
        let packet = connect(V, "broken").will(Will::new(topic, b"x")).build();
        assert_connection_rejected(broker.addr(), &packet, &[MALFORMED, PROTOCOL_ERROR, TOPIC_NAME_INVALID]);
    }
    assert_connect_accepted(&mut open_and_send_connect(broker.addr(), &valid));
}

/// The payload fields appear in the order client identifier, will properties, will topic, will payload, user name,
/// password
/// [MQTT-3.1.3-1], with the client identifier first [MQTT-3.1.3-3]. Each field's effect confirms its position
/// [MQTT-3.1.2-9].
#[test]
fn payload_fields_are_parsed_in_order() {
    let broker = Broker::with_args(&["--user", "ann:secret"]);
    let authorized = |id: &str| connect(V, id).user("ann").password(b"secret");
    let mut watcher = Client::open(broker.addr(), &authorized("order-watch"));
    watcher.subscribe("order/#", 0);
    let mut body = b"\x00\x04MQTT\x05\xc6\x00\x3c\x00".to_vec();
    body.extend(binary(b"order-id"));
    body.extend(b"\x07\x26\x00\x01k\x00\x01v");
    for field in [&b"order/will"[..], b"gone", b"ann", b"secret"] {
        body.extend(binary(field));
    }
    let mut raw = open_and_send_connect(broker.addr(), &frame(0x10, &body));
    assert_connect_accepted(&mut raw);
    let mut second = Client::open(broker.addr(), &authorized("order-id"));
    assert_eq!(raw.expect_refused(true), Some(0x8e));
    let will = watcher.recv();
    assert_eq!((will.topic.as_str(), will.text().as_str()), ("order/will", "gone"));
    assert_eq!(prop::user_properties(&will.props), [("k", "v")]);
    second.ping();
    let swapped = custom_connect("MQTT", 5, 0xc2, &[b"order-id", b"secret", b"ann"]);
    assert_eq!(open_and_send_connect(broker.addr(), &swapped).expect_refused(true), Some(0x86));
    second.ping();
}
