//! Publishes to the client on one connection: window, credit, exchanges, invalid responses and packet sizes.

use primer_core::backlog::Position;

use super::rig::{Rig, SUCCESS, ServerPacket, VERSIONS, ack, delivery, publish_ids};
use crate::{
    ReasonCode, Version,
    codec::packet::{Packet, QoS},
    session::{OutboundMessage, SendOutcome, ServerOptions, SessionStep, WriteOrder},
};

const REFUSED: ReasonCode = ReasonCode::UNSPECIFIED_ERROR;
const UNKNOWN: ReasonCode = ReasonCode::PACKET_IDENTIFIER_NOT_FOUND;

/// Returns the position and reason code if a client packet settles a message.
fn settled(rig: &mut Rig, packet: Packet<'_>) -> Option<(u64, ReasonCode)> {
    match rig.handle(packet) {
        Ok(SessionStep::Delivered { position, reason }) => Some((position.0, reason)),
        Ok(SessionStep::Nothing | SessionStep::Credit) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn detached_session_sends_nothing() {
    let mut rig = Rig::new(Version::V5, ServerOptions::default());
    assert_eq!(rig.session.credit(), 0);
    assert_eq!(rig.send(QoS::AtLeastOnce, 0), SendOutcome::Offline);
    assert_eq!(rig.session.send_at_most_once(&delivery(QoS::AtMostOnce), &mut rig.out), SendOutcome::Offline);
    assert_eq!(rig.session.poll_resend(), None);
    assert!(rig.out.is_empty() && rig.session.is_idle());
    assert_eq!((rig.session.inspect().version(), rig.session.shared_frame_version(1)), (None, None));
}

/// [MQTT-3.3.1-2], [MQTT-2.2.1-2]
#[test]
fn qos0_needs_no_packet_id_or_credit() {
    for version in VERSIONS {
        let mut rig = Rig::connected_with(version, |terms| terms.window = 1);
        rig.send(QoS::AtLeastOnce, 0);
        rig.server_packets();
        assert_eq!(rig.session.credit(), 0);
        assert_eq!(rig.session.send_at_most_once(&delivery(QoS::AtMostOnce), &mut rig.out), SendOutcome::Written);
        let server_packets = rig.server_packets();
        assert!(
            matches!(&server_packets[..], [ServerPacket::Publish { id: None, dup: false, qos: QoS::AtMostOnce, .. }]),
            "{server_packets:?}"
        );
        assert_eq!(rig.session.in_flight(), 1);
    }
}

/// [MQTT-3.3.4-7], 4.9
#[test]
fn credit_equals_window_minus_in_flight() {
    for version in VERSIONS {
        let mut rig = Rig::connected_with(version, |terms| terms.window = 3);
        for left in (0..3).rev() {
            assert_eq!(rig.send(QoS::AtLeastOnce, 10 + left), SendOutcome::Written);
            assert_eq!(rig.session.credit() as u64, left);
        }
        assert_eq!(publish_ids(&rig.server_packets()), [(1, false), (2, false), (3, false)]);
        assert_eq!(settled(&mut rig, Packet::PubAck(ack(2, SUCCESS))), Some((11, SUCCESS)));
        assert_eq!((rig.session.credit(), rig.session.in_flight()), (1, 2));
        assert_eq!(settled(&mut rig, Packet::PubAck(ack(2, SUCCESS))), None, "settled already");
        assert_eq!(rig.session.credit(), 1);
    }
}

/// [MQTT-4.3.3-2] to [MQTT-4.3.3-7]: PUBREC completes the delivery, and PUBCOMP frees its window slot.
#[test]
fn qos2_holds_window_slot_until_pubcomp() {
    for version in VERSIONS {
        let mut rig = Rig::connected_with(version, |terms| terms.window = 1);
        rig.send(QoS::ExactlyOnce, 40);
        assert_eq!(publish_ids(&rig.server_packets()), [(1, false)]);
        assert_eq!(settled(&mut rig, Packet::PubRec(ack(1, SUCCESS))), Some((40, SUCCESS)));
        assert_eq!(rig.server_packets(), [ServerPacket::Rel(1, SUCCESS)]);
        assert_eq!((rig.session.credit(), rig.session.in_flight()), (0, 1));
        assert_eq!(settled(&mut rig, Packet::PubRec(ack(1, SUCCESS))), None, "delivered already");
        assert_eq!(rig.server_packets(), [ServerPacket::Rel(1, SUCCESS)], "PUBREL must be resent");
        assert!(matches!(rig.handle(Packet::PubComp(ack(1, SUCCESS))), Ok(SessionStep::Credit)));
        assert_eq!(rig.session.credit(), 1);
        assert!(rig.session.is_idle() && rig.server_packets().is_empty());
    }
}

/// 4.9, 4.3.3: a PUBREC with an error ends the exchange.
#[test]
fn error_pubrec_ends_exchange() {
    let mut rig = Rig::connected_with(Version::V5, |terms| terms.window = 1);
    rig.send(QoS::ExactlyOnce, 5);
    rig.server_packets();
    assert_eq!(settled(&mut rig, Packet::PubRec(ack(1, REFUSED))), Some((5, REFUSED)));
    assert!(rig.server_packets().is_empty(), "PUBREL must not follow an error PUBREC");
    assert_eq!(rig.session.credit(), 1);
    assert!(rig.session.is_idle());
}

#[test]
fn error_puback_ends_exchange() {
    let mut rig = Rig::connected_with(Version::V5, |terms| terms.window = 1);
    rig.send(QoS::AtLeastOnce, 5);
    assert_eq!(settled(&mut rig, Packet::PubAck(ack(1, REFUSED))), Some((5, REFUSED)));
    assert_eq!(rig.session.credit(), 1);
}

/// A PUBREC for an unknown identifier gets an error response in 5.0 (table 3-6). Other acknowledgments for unknown
/// identifiers are ignored.
#[test]
fn acks_for_unknown_ids_leave_state_unchanged() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        rig.send(QoS::AtLeastOnce, 0);
        rig.server_packets();
        for packet in [Packet::PubAck(ack(9, SUCCESS)), Packet::PubComp(ack(9, SUCCESS))] {
            assert!(matches!(rig.handle(packet), Ok(SessionStep::Nothing)));
            assert!(rig.server_packets().is_empty());
        }
        assert!(matches!(rig.handle(Packet::PubRec(ack(9, SUCCESS))), Ok(SessionStep::Nothing)));
        assert_eq!(rig.server_packets(), [ServerPacket::Rel(9, if version.is_v5() { UNKNOWN } else { SUCCESS })]);
        assert_eq!(rig.session.in_flight(), 1);
    }
    let mut rig = Rig::connected(Version::V5);
    assert!(matches!(rig.handle(Packet::PubRec(ack(9, REFUSED))), Ok(SessionStep::Nothing)));
    assert!(rig.server_packets().is_empty(), "only a successful PUBREC may trigger PUBREL");
}

#[test]
fn wrong_ack_type_is_protocol_error() {
    for version in VERSIONS {
        let wrong = |rig: &mut Rig, packet| {
            let violation = rig.handle(packet).map(drop).unwrap_err();
            assert_eq!(violation.reason, ReasonCode::PROTOCOL_ERROR);
            assert!(rig.server_packets().is_empty());
        };
        let mut rig = Rig::connected(version);
        rig.send(QoS::AtLeastOnce, 0);
        rig.send(QoS::ExactlyOnce, 1);
        rig.server_packets();
        wrong(&mut rig, Packet::PubRec(ack(1, SUCCESS)));
        wrong(&mut rig, Packet::PubComp(ack(1, SUCCESS)));
        wrong(&mut rig, Packet::PubAck(ack(2, SUCCESS)));
        wrong(&mut rig, Packet::PubComp(ack(2, SUCCESS)));
        rig.handle(Packet::PubRec(ack(2, SUCCESS))).unwrap();
        rig.server_packets();
        wrong(&mut rig, Packet::PubAck(ack(2, SUCCESS)));
        assert_eq!(rig.session.in_flight(), 2);
    }
}

/// [MQTT-3.1.2-24], [MQTT-3.1.2-25]: the limit is exact, and an omitted message starts no exchange.
#[test]
fn packet_above_client_maximum_is_not_sent() {
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let send = |packet_bytes_max| {
            let mut rig = Rig::connected_with(Version::V5, |terms| terms.packet_bytes_max = packet_bytes_max);
            let sent = match qos {
                QoS::AtMostOnce => rig.session.send_at_most_once(&delivery(qos), &mut rig.out),
                _ => rig.send(qos, 0),
            };
            (sent, rig)
        };
        let len = u32::try_from(send(u32::MAX).1.out.len()).unwrap();
        assert_eq!(send(len).0, SendOutcome::Written);
        let (sent, rig) = send(len - 1);
        assert_eq!(sent, SendOutcome::TooLarge);
        assert!(rig.out.is_empty() && rig.session.is_idle());
        assert_eq!(rig.session.credit(), usize::from(ServerOptions::default().inflight_max));
    }
}

/// A message too large for any PUBLISH cannot be sent to any client, and its exchange would never complete.
#[test]
fn message_above_protocol_maximum_is_too_large() {
    let payload = vec![0; crate::limits::REMAINING_LENGTH_MAX as usize];
    for version in VERSIONS {
        for packet_bytes_max in [u32::MAX, u32::MAX - 1] {
            let mut rig = Rig::connected_with(version, |terms| terms.packet_bytes_max = packet_bytes_max);
            let delivery = OutboundMessage { payload: &payload, ..delivery(QoS::AtLeastOnce) };
            assert_eq!(
                rig.session.send(&delivery, Position(0), WriteOrder::Immediate, &mut rig.out),
                SendOutcome::TooLarge,
                "{version:?}"
            );
            assert!(rig.out.is_empty() && rig.session.is_idle());
        }
    }
}

/// A connection may use a shared frame if it would have written the same bytes itself.
#[test]
fn shared_frame_requires_no_aliases_and_fitting_size() {
    for version in VERSIONS {
        let rig = Rig::connected_with(version, |terms| terms.packet_bytes_max = 100);
        assert_eq!(rig.session.shared_frame_version(100), Some(version));
        assert_eq!(rig.session.shared_frame_version(101), None);
    }
    let rig = Rig::connected_with(Version::V5, |terms| terms.alias_out_maximum = 1);
    assert_eq!(rig.session.shared_frame_version(1), None, "a session with topic aliases must not share frames");
}

#[test]
fn delivery_is_encoded_with_all_fields() {
    let forward = [0x26, 0, 1, b'k', 0, 1, b'v'];
    let delivery = OutboundMessage {
        forward: &forward,
        expiry_s: Some(9),
        retain: true,
        subscription_ids: &[3, 300],
        ..delivery(QoS::AtLeastOnce)
    };
    let mut rig = Rig::connected(Version::V5);
    rig.session.send(&delivery, Position(0), WriteOrder::Immediate, &mut rig.out);
    match &super::rig::packets(&rig.out, Version::V5)[..] {
        [Packet::Publish(publish)] => {
            assert!(publish.retain && !publish.dup);
            assert_eq!((publish.topic, publish.payload, publish.expiry), ("down/1", &b"payload"[..], Some(9)));
            assert_eq!(publish.properties.subscription_ids().collect::<Vec<_>>(), [3, 300]);
            assert_eq!(publish.properties.forwardable().flatten().copied().collect::<Vec<_>>(), forward);
        }
        other => panic!("{other:?}"),
    }
}
