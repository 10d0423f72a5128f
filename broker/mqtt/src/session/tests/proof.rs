//! Acknowledgments and their commit proofs: late responses, rejections, and responses for earlier connections.

use super::rig::{Rig, SUCCESS, ServerPacket, VERSIONS, ack, connect, packets, publish};
use crate::{
    ReasonCode, Version,
    codec::{
        packet::{Connect, Packet, QoS},
        properties::{PropertiesBuf, Property},
    },
    session::{ServerOptions, SessionStep},
};

const QUOTA: ReasonCode = ReasonCode::QUOTA_EXCEEDED;

/// Retransmits a publish that the session must recognize as a duplicate.
fn repeat(rig: &mut Rig, packet_id: u16) {
    let step = rig.handle(Packet::Publish(publish(QoS::ExactlyOnce, packet_id)));
    assert!(matches!(step, Ok(SessionStep::Nothing)), "treated as a new message: {step:?}");
}

#[test]
fn late_puback_is_not_sent_on_new_connection() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let old = rig.take_in(QoS::AtLeastOnce, 7);
        rig.reconnect();
        let new = rig.take_in(QoS::AtLeastOnce, 7);
        rig.acknowledge(old);
        assert!(rig.server_packets().is_empty());
        rig.acknowledge(new);
        assert_eq!(rig.server_packets(), [ServerPacket::Ack(7, SUCCESS)]);
    }
}

#[test]
fn late_pubrec_waits_for_retransmission() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let token = rig.take_in(QoS::ExactlyOnce, 7);
        rig.reconnect();
        rig.acknowledge(token);
        assert!(rig.server_packets().is_empty(), "the client has not resent the publish on this connection");
        repeat(&mut rig, 7);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)]);
    }
}

#[test]
fn commit_after_retransmission_sends_pubrec() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let token = rig.take_in(QoS::ExactlyOnce, 7);
        for _ in 0..3 {
            rig.reconnect();
            repeat(&mut rig, 7);
        }
        assert!(rig.server_packets().is_empty());
        rig.acknowledge(token);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)]);
    }
}

#[test]
fn commit_while_detached_survives_reconnect() {
    let mut rig = Rig::connected(Version::V5);
    let at_least = rig.take_in(QoS::AtLeastOnce, 1);
    let exactly = rig.take_in(QoS::ExactlyOnce, 2);
    rig.session.detach();
    rig.acknowledge(at_least);
    rig.acknowledge(exactly);
    assert!(rig.server_packets().is_empty());
    rig.reconnect();
    repeat(&mut rig, 2);
    assert_eq!(rig.server_packets(), [ServerPacket::Rec(2, SUCCESS)]);
}

/// [MQTT-3.4.2-1], [MQTT-3.5.2-1]
#[test]
fn rejection_includes_code_and_reason_string() {
    let mut rig = Rig::connected(Version::V5);
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let token = rig.take_in(qos, 7);
        rig.refuse(token, QUOTA).unwrap();
        let bytes = std::mem::take(&mut rig.out);
        match (qos, &packets(&bytes, Version::V5)[..]) {
            (QoS::AtLeastOnce, [Packet::PubAck(ack)]) | (QoS::ExactlyOnce, [Packet::PubRec(ack)]) => {
                assert_eq!((ack.packet_id.get(), ack.reason), (7, QUOTA));
                assert_eq!(ack.properties.reason_string(), Some("no room"));
            }
            other => panic!("{other:?}"),
        }
        assert!(rig.session.is_idle(), "a rejection must end the exchange [MQTT-4.3.3-4]");
    }
}

/// [MQTT-3.1.2-29]
#[test]
fn reason_string_is_omitted_without_problem_information() {
    let mut buf = PropertiesBuf::new();
    buf.push(&Property::RequestProblemInformation(false));
    let mut rig = Rig::new(Version::V5, ServerOptions::default());
    rig.accept(&Connect { properties: buf.as_properties(), ..connect(Version::V5) }, |_| ());
    let token = rig.take_in(QoS::AtLeastOnce, 7);
    rig.refuse(token, QUOTA).unwrap();
    assert_eq!(rig.out, [0x40, 3, 0, 7, 0x97]);
}

/// [MQTT-3.4.2-2], [MQTT-3.5.2-2]
#[test]
fn reason_string_is_omitted_if_too_large() {
    let written = |packet_bytes_max, qos| {
        let mut rig = Rig::connected_with(Version::V5, |terms| terms.packet_bytes_max = packet_bytes_max);
        let token = rig.take_in(qos, 7);
        rig.out.clear();
        rig.refuse(token, QUOTA).unwrap();
        rig.out
    };
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let long = written(u32::MAX, qos);
        let len = u32::try_from(long.len()).unwrap();
        assert_eq!(written(len, qos), long);
        assert_eq!(written(len - 1, qos)[1..], [3, 0, 7, 0x97]);
        assert_eq!(written(5, qos)[1..], [3, 0, 7, 0x97]);
    }
}

/// 3.x cannot express a rejection, so the connection is closed and the client resends the message as a new publish.
#[test]
fn rejection_closes_v3_connection() {
    for version in [Version::V31, Version::V311] {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut rig = Rig::connected(version);
            let token = rig.take_in(qos, 7);
            assert_eq!(rig.refuse(token, QUOTA).unwrap_err().reason, QUOTA);
            assert!(rig.server_packets().is_empty());
            rig.reconnect();
            let again = rig.take_in(qos, 7);
            rig.acknowledge(again);
            assert_eq!(rig.server_packets().len(), 1);
        }
    }
}

#[test]
fn stale_rejection_is_not_sent_on_new_connection() {
    for version in VERSIONS {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut rig = Rig::connected(version);
            let old = rig.take_in(qos, 7);
            rig.reconnect();
            assert_eq!(rig.refuse(old, QUOTA), Ok(()), "the client has not resent the publish on this connection");
            assert!(rig.server_packets().is_empty());
            let new = rig.take_in(qos, 7);
            rig.acknowledge(new);
            assert_eq!(rig.server_packets().len(), 1);
        }
    }
}

/// The client retransmitted the publish on this connection, so the rejection must be sent here.
#[test]
fn rejection_goes_to_connection_that_retransmitted() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let token = rig.take_in(QoS::ExactlyOnce, 7);
        rig.reconnect();
        repeat(&mut rig, 7);
        let refusal = rig.refuse(token, QUOTA);
        if version.is_v5() {
            refusal.unwrap();
            assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, QUOTA)]);
        } else {
            assert_eq!(refusal.unwrap_err().reason, QUOTA, "only a disconnect makes a 3.x client retransmit");
        }
        assert!(rig.session.is_idle());
    }
}

/// A clean start removes the exchange. A late commit must not apply to the next exchange with the same identifier.
#[test]
fn commit_from_before_clean_start_is_ignored() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let old = rig.take_in(QoS::ExactlyOnce, 7);
        rig.session.clear();
        rig.reconnect();
        let new = rig.take_in(QoS::ExactlyOnce, 7);
        rig.acknowledge(old);
        assert!(rig.server_packets().is_empty(), "PUBREC used the proof of another message");
        rig.acknowledge(new);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)]);
    }
}

#[test]
fn rejection_from_before_clean_start_is_ignored() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let old = rig.take_in(QoS::ExactlyOnce, 7);
        rig.session.clear();
        rig.reconnect();
        let new = rig.take_in(QoS::ExactlyOnce, 7);
        assert_eq!(rig.refuse(old, QUOTA), Ok(()));
        repeat(&mut rig, 7);
        rig.acknowledge(new);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)]);
    }
}

/// QoS 1 exchanges leave no state, so the client may reuse the identifier for QoS 2 while an old token still exists.
#[test]
fn late_qos1_rejection_does_not_affect_qos2_exchange() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let old = rig.take_in(QoS::AtLeastOnce, 7);
        rig.reconnect();
        let resent = rig.take_in(QoS::AtLeastOnce, 7);
        rig.acknowledge(resent);
        let exactly = rig.take_in(QoS::ExactlyOnce, 7);
        assert_eq!(rig.refuse(old, QUOTA), Ok(()));
        repeat(&mut rig, 7);
        rig.server_packets();
        rig.acknowledge(exactly);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)]);
    }
}

/// The token will never be answered, so a retransmission from the client must be treated as a new message.
#[test]
fn abandoned_publish_can_be_resent() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        let at_least = rig.take_in(QoS::AtLeastOnce, 1);
        let exactly = rig.take_in(QoS::ExactlyOnce, 2);
        rig.session.abandon(at_least);
        rig.session.abandon(exactly);
        assert!(rig.server_packets().is_empty() && rig.session.is_idle());
        rig.reconnect();
        let again = rig.take_in(QoS::ExactlyOnce, 2);
        rig.session.abandon(exactly); // does not affect the next exchange
        repeat(&mut rig, 2);
        rig.acknowledge(again);
        assert_eq!(rig.server_packets(), [ServerPacket::Rec(2, SUCCESS)]);
    }
}

/// Acknowledgments are sent in commit order, not publish order.
#[test]
fn acks_follow_commit_order() {
    let mut rig = Rig::connected(Version::V5);
    let tokens: Vec<_> = (1..=4).map(|packet_id| rig.take_in(QoS::AtLeastOnce, packet_id)).collect();
    for index in [2, 0, 3, 1] {
        rig.acknowledge(tokens[index]);
    }
    assert_eq!(rig.server_packets(), [3, 1, 4, 2].map(|packet_id| ServerPacket::Ack(packet_id, SUCCESS)));
    rig.handle(Packet::PubRel(ack(1, SUCCESS))).unwrap();
    assert_eq!(
        rig.server_packets(),
        [ServerPacket::Comp(1, ReasonCode::PACKET_IDENTIFIER_NOT_FOUND)],
        "PUBREL must not match a QoS 1 publish"
    );
}
