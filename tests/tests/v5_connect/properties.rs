//! Properties (2.2.2.2, 3.1.2.11, 3.1.3.2): which packets may carry them, how often, and with which values.

use primer_harness::wire::{Ack, Value, Will, ack_with, connect, disconnect_with, prop};
use primer_harness::wire::{publish, subscribe_with, unsubscribe_with};
use primer_harness::{Broker, Prop};

use crate::v5_connect::fixture::{
    MALFORMED, PROTOCOL_ERROR, V, accepted_connection_with, assert_accepts_bytes, assert_closes, assert_refused, unique,
};

/// Returns one of each property, with a value that is valid where the property is allowed.
fn all() -> Vec<Prop> {
    vec![
        prop::payload_format_indicator(0),
        prop::message_expiry_interval(60),
        prop::content_type("text"),
        prop::response_topic("props/answer"),
        prop::correlation_data(b"c"),
        prop::subscription_identifier(5),
        prop::session_expiry_interval(0),
        prop::assigned_client_identifier("id"),
        prop::server_keep_alive(60),
        prop::authentication_method("m"),
        prop::authentication_data(b"d"),
        prop::request_problem_information(1),
        prop::will_delay_interval(0),
        prop::request_response_information(1),
        prop::response_information("r"),
        prop::server_reference("s"),
        prop::reason_string("why"),
        prop::receive_maximum(10),
        prop::topic_alias_maximum(10),
        prop::topic_alias(1),
        prop::maximum_qos(1),
        prop::retain_available(1),
        prop::user_property("k", "v"),
        prop::maximum_packet_size(10_000),
        prop::wildcard_subscription_available(1),
        prop::subscription_identifier_available(1),
        prop::shared_subscription_available(1),
        Prop { id: 0x7f, value: Value::Byte(0) },
        Prop { id: 0x00, value: Value::Byte(0) },
    ]
}

fn disallowed_properties(allowed: &[u8]) -> impl Iterator<Item = Prop> {
    all().into_iter().filter(move |prop| !allowed.contains(&prop.id))
}

fn allowed_properties(allowed: &[u8]) -> impl Iterator<Item = Prop> {
    all().into_iter().filter(move |prop| allowed.contains(&prop.id))
}

/// CONNECT properties, except the two for enhanced authentication, which need a method that the broker supports.
const CONNECT_PROPERTIES: [u8; 7] = [0x11, 0x17, 0x19, 0x21, 0x22, 0x26, 0x27];
const WILL_PROPERTIES: [u8; 7] = [0x01, 0x02, 0x03, 0x08, 0x09, 0x18, 0x26];
const PUBLISH_PROPERTIES: [u8; 7] = [0x01, 0x02, 0x03, 0x08, 0x09, 0x23, 0x26];

/// A property that isn't valid for CONNECT makes the packet malformed [MQTT5-2.2.2.2] [MQTT-3.1.4-1]. CONNECT's own
/// properties are accepted.
#[test]
fn connect_accepts_only_connect_properties() {
    let broker = Broker::start();
    for prop in disallowed_properties(&[&CONNECT_PROPERTIES[..], &[0x15, 0x16]].concat()) {
        assert_refused(broker.addr(), &connect(V, "props").props(&[prop]), MALFORMED);
    }
    for prop in allowed_properties(&CONNECT_PROPERTIES) {
        accepted_connection_with(broker.addr(), &connect(V, "props").props(&[prop])).0.expect_alive();
    }
    accepted_connection_with(
        broker.addr(),
        &connect(V, "props").props(&allowed_properties(&CONNECT_PROPERTIES).collect::<Vec<_>>()),
    )
    .0
    .expect_alive();
}

/// A property that isn't valid for a will makes the packet malformed [MQTT5-2.2.2.2].
#[test]
fn will_accepts_only_will_properties() {
    let broker = Broker::start();
    let connect_with_will_property =
        |prop: Prop| connect(V, &unique("props-will")).will(Will::new("props/will", b"x").props(&[prop]));
    for prop in disallowed_properties(&WILL_PROPERTIES) {
        assert_refused(broker.addr(), &connect_with_will_property(prop), MALFORMED);
    }
    for prop in allowed_properties(&WILL_PROPERTIES) {
        accepted_connection_with(broker.addr(), &connect_with_will_property(prop)).0.expect_alive();
    }
}

/// The packets after CONNECT also accept only their own properties [MQTT5-2.2.2.2].
#[test]
fn other_packets_accept_only_their_own_properties() {
    let broker = Broker::start();
    type Build = fn(&[Prop]) -> Vec<u8>;
    let packets: [(&[u8], &[u8], Build); 5] = [
        // A subscription identifier is a valid PUBLISH property, but not from a client.
        (&PUBLISH_PROPERTIES, &[0x0b], |props| publish(V, "props/t", b"x").props(props).build()),
        (&[0x0b, 0x26], &[], |props| subscribe_with(V, 1, &[("props/s", 0)], props)),
        (&[0x26], &[], |props| unsubscribe_with(V, 1, &["props/s"], props)),
        (&[0x1f, 0x26], &[], |props| ack_with(Ack::Puback, 9, 0, Some(props))),
        (&[0x1f, 0x26], &[], |props| ack_with(Ack::Pubcomp, 9, 0, Some(props))),
    ];
    for (allowed, elsewhere, build) in packets {
        for prop in disallowed_properties(&[allowed, elsewhere].concat()) {
            assert_closes(broker.addr(), &build(&[prop]), MALFORMED);
        }
        for prop in allowed_properties(allowed) {
            assert_accepts_bytes(broker.addr(), &build(&[prop]));
        }
    }
    for prop in disallowed_properties(&[0x11, 0x1f, 0x26, 0x1c]) {
        assert_closes(broker.addr(), &disconnect_with(0, Some(&[prop])), MALFORMED);
    }
}

/// A value that doesn't match the property's type makes the packet malformed [MQTT5-2.2.2.2]. Here the value is either
/// truncated or longer than the property length.
#[test]
fn property_value_of_wrong_type_is_malformed() {
    let broker = Broker::start();
    for raw in [
        &[0x21, 0x01][..],
        &[0x11, 0, 0, 1],
        &[0x17],
        &[0x26, 0, 1, b'k'],
        &[0x26, 0, 1, b'k', 0, 9, b'v'],
        &[0x21, 0, 1, 0],
    ] {
        assert_refused(broker.addr(), &connect(V, "props-type").raw_props(raw), MALFORMED);
    }
}

/// Repeating a CONNECT property that is allowed only once is a protocol error: session expiry [MQTT5-3.1.2.11.2-2],
/// receive maximum [MQTT5-3.1.2.11.3], maximum packet size [MQTT5-3.1.2.11.4], topic alias maximum [MQTT5-3.1.2.11.5],
/// request response information [MQTT5-3.1.2.11.6], request problem information [MQTT5-3.1.2.11.7], authentication
/// method [MQTT5-3.1.2.11.9] and data [MQTT5-3.1.2.11.10]. User properties may occur any number of times.
#[test]
fn duplicate_connect_property_is_protocol_error() {
    let broker = Broker::start();
    for prop in
        allowed_properties(&[&CONNECT_PROPERTIES[..], &[0x15]].concat()).filter(|prop| prop.id != prop::USER_PROPERTY)
    {
        let twice = [prop.clone(), prop];
        assert_refused(broker.addr(), &connect(V, "props-twice").props(&twice), PROTOCOL_ERROR);
    }
    let data = prop::authentication_data(b"d");
    let props = [prop::authentication_method("SCRAM-SHA-256"), data.clone(), data];
    assert_refused(broker.addr(), &connect(V, "props-twice").props(&props), PROTOCOL_ERROR);
    let user = prop::user_property("k", "v");
    accepted_connection_with(broker.addr(), &connect(V, "props-twice").props(&[user.clone(), user])).0.expect_alive();
}

/// A will property that occurs twice is a protocol error, except for user properties [MQTT5-3.1.3.2].
#[test]
fn duplicate_will_property_is_protocol_error() {
    let broker = Broker::start();
    for prop in allowed_properties(&WILL_PROPERTIES) {
        let will = Will::new("props/will-twice", b"x").props(&[prop.clone(), prop.clone()]);
        let packet = connect(V, "props-will-twice").will(will);
        if prop.id == prop::USER_PROPERTY {
            accepted_connection_with(broker.addr(), &packet).0.expect_alive();
        } else {
            assert_refused(broker.addr(), &packet, PROTOCOL_ERROR);
        }
    }
}

/// Well-typed but disallowed values are protocol errors: a receive maximum of 0 [MQTT5-3.1.2.11.3], a maximum packet
/// size of 0 [MQTT5-3.1.2.11.4], and information requests other than 0 and 1 [MQTT5-3.1.2.11.6] [MQTT5-3.1.2.11.7]. The
/// nearest allowed values are accepted.
#[test]
fn connect_property_values_are_validated() {
    let broker = Broker::start();
    for prop in [
        prop::receive_maximum(0),
        prop::maximum_packet_size(0),
        prop::request_response_information(2),
        prop::request_response_information(255),
        prop::request_problem_information(2),
        prop::request_problem_information(255),
    ] {
        assert_refused(broker.addr(), &connect(V, "props-value").props(&[prop]), PROTOCOL_ERROR);
    }
    for prop in [
        prop::receive_maximum(1),
        prop::receive_maximum(u16::MAX),
        prop::maximum_packet_size(100),
        prop::maximum_packet_size(u32::MAX),
        prop::topic_alias_maximum(0),
        prop::topic_alias_maximum(u16::MAX),
        prop::session_expiry_interval(0),
        prop::request_response_information(0),
        prop::request_problem_information(0),
    ] {
        accepted_connection_with(broker.addr(), &connect(V, "props-value").props(&[prop])).0.expect_alive();
    }
}

/// Authentication data without a method is a protocol error [MQTT5-3.1.2.11.10].
#[test]
fn authentication_data_requires_method() {
    let broker = Broker::start();
    let packet = connect(V, "props-auth").props(&[prop::authentication_data(b"d")]);
    assert_refused(broker.addr(), &packet, PROTOCOL_ERROR);
}
