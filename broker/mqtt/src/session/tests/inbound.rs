//! Individual publishes from the client at QoS 0, 1 and 2.

use super::rig::{Rig, SUCCESS, ServerPacket, VERSIONS, ack, connect, publish};
use crate::{
    ReasonCode, Version,
    codec::{
        packet::{Packet, Publish, QoS},
        properties::{PropertiesBuf, Property},
    },
    session::{ServerOptions, SessionStep, TopicRef},
};

/// Handles a publish that must be routed, and returns its topic.
fn topic_of(rig: &mut Rig, publish: Publish<'_>) -> String {
    match rig.handle(Packet::Publish(publish)) {
        Ok(SessionStep::Publish { incoming, .. }) => incoming.topic.to_string(),
        other => panic!("not routed: {other:?}"),
    }
}

/// [MQTT-4.3.1-1]
#[test]
fn qos0_is_routed_without_ack() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        match rig.handle(Packet::Publish(Publish { retain: true, ..publish(QoS::AtMostOnce, 0) })) {
            Ok(SessionStep::Publish { incoming, token: None }) => {
                assert_eq!((&*incoming.topic, incoming.payload), ("up/1", &b"payload"[..]));
                assert!(matches!(incoming.topic, TopicRef::Packet(_)) && incoming.retain);
            }
            other => panic!("{other:?}"),
        }
        assert!(rig.server_packets().is_empty() && rig.session.is_idle());
    }
}

/// [MQTT-4.3.2-4], [MQTT-3.4.2-1]
#[test]
fn qos1_is_acked_after_commit() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let token = rig.take_in(QoS::AtLeastOnce, 7);
        assert!(rig.server_packets().is_empty(), "acknowledged before the commit");
        rig.acknowledge(token);
        assert_eq!(rig.server_packets(), [ServerPacket::Ack(7, SUCCESS)]);
    }
}

/// Only 5.0 has the reason code 0x10.
#[test]
fn unrouted_publish_acks_with_no_matching_subscribers() {
    for version in VERSIONS {
        let reason = if version.is_v5() { ReasonCode::NO_MATCHING_SUBSCRIBERS } else { SUCCESS };
        let mut rig = Rig::connected(version);
        for (qos, server_packets) in
            [(QoS::AtLeastOnce, ServerPacket::Ack(3, reason)), (QoS::ExactlyOnce, ServerPacket::Rec(3, reason))]
        {
            let token = rig.take_in(qos, 3);
            rig.session.acknowledge(super::rig::committed(token, false), &mut rig.out);
            assert_eq!(rig.server_packets(), [server_packets]);
        }
    }
}

/// [MQTT-4.3.3-8], [MQTT-4.3.3-11]
#[test]
fn qos2_completes_four_way_handshake() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let token = rig.take_in(QoS::ExactlyOnce, 7);
        assert!(rig.server_packets().is_empty(), "acknowledged before the commit");
        rig.acknowledge(token);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)]);
        assert!(!rig.session.is_idle());
        rig.handle(Packet::PubRel(ack(7, SUCCESS))).unwrap();
        assert_eq!(rig.server_packets(), [ServerPacket::Comp(7, SUCCESS)]);
        assert!(rig.session.is_idle());
    }
}

/// [MQTT-4.3.3-10]: retransmissions with or without DUP, before and after the commit, are the same message.
#[test]
fn qos2_retransmission_is_deduplicated() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let token = rig.take_in(QoS::ExactlyOnce, 7);
        let again = |rig: &mut Rig, dup| {
            let step = rig.handle(Packet::Publish(Publish { dup, ..publish(QoS::ExactlyOnce, 7) })).map(drop);
            assert_eq!(step, Ok(()));
        };
        again(&mut rig, true);
        again(&mut rig, false);
        assert!(rig.server_packets().is_empty(), "acknowledged before the commit");
        rig.acknowledge(token);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)], "one publish must get exactly one PUBREC");
        again(&mut rig, true);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)], "PUBREC must be resent");
        rig.handle(Packet::PubRel(ack(7, SUCCESS))).unwrap();
        rig.server_packets();
        let next = rig.take_in(QoS::ExactlyOnce, 7); // [MQTT-4.3.3-12]: after PUBCOMP the identifier is free
        rig.acknowledge(next);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)]);
    }
}

/// Regression: a device that reboots before its PUBREL restarts its packet identifiers, and its next message was
/// mistaken for the old one, acknowledged and dropped. The old exchange is over and no longer counts against the
/// Receive Maximum.
#[test]
fn different_payload_with_reused_packet_id_is_new() {
    for version in VERSIONS {
        for (reconnects, dup) in [(true, false), (true, true), (false, false)] {
            let mut rig = Rig::connected(version);
            for payload in [&b"first"[..], b"second", b"third"] {
                let packet = Packet::Publish(Publish { dup, payload, ..publish(QoS::ExactlyOnce, 1) });
                let Ok(SessionStep::Publish { incoming, token: Some(token) }) = rig.handle(packet) else {
                    panic!("{payload:?} was discarded");
                };
                assert_eq!(incoming.payload, payload);
                rig.acknowledge(token);
                assert_eq!(rig.server_packets(), [ServerPacket::Rec(1, SUCCESS)]);
                if reconnects {
                    rig.reconnect();
                }
            }
            rig.handle(Packet::PubRel(ack(1, SUCCESS))).unwrap();
            assert_eq!(rig.server_packets(), [ServerPacket::Comp(1, SUCCESS)]);
            assert!(rig.session.is_idle());
        }
    }
}

/// For a retransmitted publish, `handle` returns [`SessionStep::Nothing`].
#[test]
fn qos2_retransmission_is_not_routed() {
    let mut rig = Rig::connected(Version::V5);
    let token = rig.take_in(QoS::ExactlyOnce, 7);
    for _ in 0..3 {
        let step = rig.handle(Packet::Publish(publish(QoS::ExactlyOnce, 7)));
        assert!(matches!(step, Ok(SessionStep::Nothing)), "{step:?}");
    }
    rig.acknowledge(token);
    let step = rig.handle(Packet::Publish(publish(QoS::ExactlyOnce, 7)));
    assert!(matches!(step, Ok(SessionStep::Nothing)), "{step:?}");
}

/// [MQTT-4.3.3-11], table 3-7.
#[test]
fn pubrel_for_unknown_id_gets_pubcomp() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let reason = if version.is_v5() { ReasonCode::PACKET_IDENTIFIER_NOT_FOUND } else { SUCCESS };
        rig.handle(Packet::PubRel(ack(9, SUCCESS))).unwrap();
        assert_eq!(rig.server_packets(), [ServerPacket::Comp(9, reason)]);
    }
}

/// A client that sends PUBREL before receiving PUBREC violates 4.3.3, and must not get a PUBCOMP for an uncommitted
/// message.
#[test]
fn pubrel_before_pubrec_is_protocol_error() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let token = rig.take_in(QoS::ExactlyOnce, 7);
        let violation = rig.handle(Packet::PubRel(ack(7, SUCCESS))).map(drop).unwrap_err();
        assert_eq!(violation.reason, ReasonCode::PROTOCOL_ERROR);
        assert!(rig.server_packets().is_empty(), "PUBCOMP sent before the commit");
        rig.acknowledge(token);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)], "the exchange must continue");
    }
}

/// [MQTT-3.2.2-11], [MQTT-3.2.2-14]
#[test]
fn unsupported_qos_and_retain_get_specific_codes() {
    let options = ServerOptions { qos_max: QoS::AtLeastOnce, retain_available: false, ..ServerOptions::default() };
    let mut rig = Rig::new(Version::V5, options);
    rig.accept(&connect(Version::V5), |_| ());
    let code = |rig: &mut Rig, publish| rig.handle(Packet::Publish(publish)).map(drop).unwrap_err().reason;
    assert_eq!(code(&mut rig, publish(QoS::ExactlyOnce, 1)), ReasonCode::QOS_NOT_SUPPORTED);
    let retained = Publish { retain: true, ..publish(QoS::AtMostOnce, 0) };
    assert_eq!(code(&mut rig, retained), ReasonCode::RETAIN_NOT_SUPPORTED);
    rig.take_in(QoS::AtLeastOnce, 1);
}

/// [MQTT-3.3.2-9], [MQTT-3.3.2-7], MQTT5 3.3.4.
#[test]
fn client_aliases_are_scoped_to_connection() {
    let options = ServerOptions { alias_maximum: 2, ..ServerOptions::default() };
    let mut rig = Rig::new(Version::V5, options);
    rig.accept(&connect(Version::V5), |_| ());
    let alias = |topic, alias| Publish { topic, topic_alias: Some(alias), ..publish(QoS::AtMostOnce, 0) };
    let code = |rig: &mut Rig, publish| rig.handle(Packet::Publish(publish)).map(drop).unwrap_err().reason;
    assert_eq!(code(&mut rig, alias("", 1)), ReasonCode::PROTOCOL_ERROR);
    assert_eq!(code(&mut rig, alias("a", 3)), ReasonCode::TOPIC_ALIAS_INVALID);
    assert_eq!(topic_of(&mut rig, alias("a", 1)), "a");
    assert_eq!(topic_of(&mut rig, alias("b", 2)), "b");
    assert_eq!(topic_of(&mut rig, alias("", 1)), "a");
    assert_eq!(topic_of(&mut rig, alias("c", 1)), "c");
    assert_eq!(topic_of(&mut rig, alias("", 1)), "c");
    rig.reconnect();
    assert_eq!(code(&mut rig, alias("", 1)), ReasonCode::PROTOCOL_ERROR);
}

/// A retransmitted QoS 2 publish also sets its topic alias, because the client sent the alias on this connection.
#[test]
fn retransmitted_publish_sets_alias() {
    let mut rig = Rig::new(Version::V5, ServerOptions::default());
    rig.reconnect();
    let first = Publish { topic: "a", topic_alias: Some(1), ..publish(QoS::ExactlyOnce, 5) };
    rig.handle(Packet::Publish(first)).unwrap();
    rig.reconnect();
    assert!(matches!(rig.handle(Packet::Publish(first)), Ok(SessionStep::Nothing)));
    assert_eq!(topic_of(&mut rig, Publish { topic: "", packet_id: None, qos: QoS::AtMostOnce, ..first }), "a");
}

#[test]
fn publish_properties_pass_through_unchanged() {
    let mut buf = PropertiesBuf::new();
    buf.extend([Property::MessageExpiry(5), Property::UserProperty("a", "b")]);
    let properties = buf.as_properties();
    let publish = Publish { expiry: Some(5), properties, forwards_unchanged: false, ..publish(QoS::AtMostOnce, 0) };
    match Rig::connected(Version::V5).handle(Packet::Publish(publish)) {
        Ok(SessionStep::Publish { incoming, .. }) => {
            assert_eq!((incoming.expiry_s, incoming.properties), (Some(5), properties));
            assert!(!incoming.forwards_unchanged);
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn detached_session_ignores_publishes() {
    let mut rig = Rig::connected(Version::V5);
    rig.session.detach();
    let step = rig.handle(Packet::Publish(publish(QoS::ExactlyOnce, 1)));
    assert!(matches!(step, Ok(SessionStep::Nothing)), "{step:?}");
    assert!(rig.session.is_idle() && rig.server_packets().is_empty());
}
