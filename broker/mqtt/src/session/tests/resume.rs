//! Retransmission on a new connection: PUBRELs, DUP publishes, and their order and identifiers (MQTT 5.0, 4.4, 4.6).

use primer_core::backlog::Position;

use super::rig::{Rig, SUCCESS, ServerPacket, VERSIONS, ack, connect, delivery, publish_ids};
use crate::{
    ReasonCode, Version,
    codec::packet::{Packet, QoS},
    session::{SendOutcome, SessionStep},
};

const MIXED: [QoS; 4] = [QoS::AtLeastOnce, QoS::ExactlyOnce, QoS::ExactlyOnce, QoS::AtLeastOnce];

/// Sends all pending retransmissions, each with the QoS for its position in [`MIXED`].
fn retransmit_mixed(rig: &mut Rig) -> Vec<(u64, u16, bool)> {
    let mut sent = Vec::new();
    while let Some(resend) = rig.session.poll_resend() {
        let position = resend.position.0;
        let qos = MIXED[usize::try_from(position).unwrap()];
        assert_eq!(rig.session.send_again(resend, &delivery(qos), &mut rig.out), SendOutcome::Written);
        let server_packets = rig.server_packets();
        assert!(matches!(&server_packets[..], [ServerPacket::Publish { qos: written, .. }] if *written == qos));
        sent.extend(publish_ids(&server_packets).into_iter().map(|(id, dup)| (position, id, dup)));
    }
    sent
}

/// [MQTT-4.4.0-1], [MQTT-3.3.1-1], [MQTT-4.6.0-1], [MQTT-4.6.0-6]
#[test]
fn retransmissions_keep_order_and_ids_and_set_dup() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        for (position, qos) in MIXED.into_iter().enumerate() {
            rig.send(qos, position as u64);
        }
        for _ in 0..3 {
            assert_eq!(rig.reconnect(), [], "no publish may be resent until it is polled");
            assert_eq!(rig.session.credit(), 0, "new messages must wait for retransmissions");
            assert_eq!(retransmit_mixed(&mut rig), [(0, 1, true), (1, 2, true), (2, 3, true), (3, 4, true)]);
            assert!(rig.session.credit() > 0);
        }
        rig.send(QoS::AtLeastOnce, 9);
        assert_eq!(publish_ids(&rig.server_packets()), [(5, false)]);
    }
}

#[test]
fn settled_messages_are_not_retransmitted() {
    let mut rig = Rig::connected(Version::V5);
    for (position, qos) in MIXED.into_iter().enumerate() {
        rig.send(qos, position as u64);
    }
    rig.handle(Packet::PubAck(ack(1, SUCCESS))).unwrap();
    rig.handle(Packet::PubRec(ack(3, ReasonCode::UNSPECIFIED_ERROR))).unwrap();
    rig.reconnect();
    assert_eq!(retransmit_mixed(&mut rig), [(1, 2, true), (3, 4, true)]);
}

/// [MQTT-4.6.0-4]: PUBRELs are sent in the order of their PUBRECs, on every connection until PUBCOMP.
#[test]
fn pubrels_are_resent_in_pubrec_order() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        for position in 0..4 {
            rig.send(QoS::ExactlyOnce, position);
        }
        for packet_id in [3, 1] {
            rig.handle(Packet::PubRec(ack(packet_id, SUCCESS))).unwrap();
        }
        assert_eq!(rig.reconnect(), [ServerPacket::Rel(3, SUCCESS), ServerPacket::Rel(1, SUCCESS)]);
        assert_eq!(rig.send_again(QoS::ExactlyOnce), [1, 3]);
        rig.handle(Packet::PubRec(ack(2, SUCCESS))).unwrap();
        rig.handle(Packet::PubComp(ack(3, SUCCESS))).unwrap();
        assert_eq!(rig.reconnect(), [ServerPacket::Rel(1, SUCCESS), ServerPacket::Rel(2, SUCCESS)]);
        assert_eq!(rig.send_again(QoS::ExactlyOnce), [3]);
    }
}

/// [MQTT-3.3.4-7], 4.9: the current connection's Receive Maximum also applies to retransmissions.
#[test]
fn retransmissions_respect_smaller_window() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        for position in 0..6 {
            rig.send(QoS::AtLeastOnce, position);
        }
        rig.reconnect_with_window(2);
        assert_eq!(rig.send_again(QoS::AtLeastOnce), [0, 1]);
        assert_eq!(rig.session.credit(), 0);
        rig.handle(Packet::PubAck(ack(2, SUCCESS))).unwrap();
        assert_eq!(rig.send_again(QoS::AtLeastOnce), [2]);
        rig.handle(Packet::PubAck(ack(5, SUCCESS))).unwrap(); // late answer: not sent on this connection
        assert!(rig.send_again(QoS::AtLeastOnce).is_empty(), "a late ack must not free a slot on this connection");
        rig.reconnect_with_window(3);
        assert_eq!(rig.send_again(QoS::AtLeastOnce), [0, 2, 3]);
        rig.handle(Packet::PubAck(ack(1, SUCCESS))).unwrap();
        assert_eq!(rig.send_again(QoS::AtLeastOnce), [5]);
        assert_eq!(rig.session.credit(), 0);
    }
}

/// 4.9: a PUBREL consumes no quota, so its PUBCOMP releases none.
#[test]
fn pubcomp_for_earlier_connection_adds_no_credit() {
    let mut rig = Rig::connected(Version::V5);
    rig.send(QoS::ExactlyOnce, 0);
    rig.handle(Packet::PubRec(ack(1, SUCCESS))).unwrap();
    rig.reconnect_with_window(2);
    assert_eq!(rig.session.credit(), 2);
    rig.send(QoS::AtLeastOnce, 1);
    rig.send(QoS::AtLeastOnce, 2);
    rig.handle(Packet::PubComp(ack(1, SUCCESS))).unwrap();
    assert_eq!(rig.session.credit(), 0);
}

/// [MQTT-4.3.3-6]: a client may answer a publish of the earlier connection on the new one. After PUBREL the PUBLISH is
/// not sent again, and the identifier stays in use until PUBCOMP.
#[test]
fn late_pubrec_cancels_retransmission() {
    for version in VERSIONS {
        let mut rig = Rig::connected(version);
        rig.send(QoS::ExactlyOnce, 0);
        rig.send(QoS::ExactlyOnce, 1);
        rig.reconnect_with_window(1);
        assert_eq!(rig.send_again(QoS::ExactlyOnce), [0]);
        rig.server_packets();
        let step = rig.handle(Packet::PubRec(ack(2, SUCCESS)));
        assert!(matches!(step, Ok(SessionStep::Delivered { position: Position(1), .. })), "{step:?}");
        assert_eq!(rig.server_packets(), [ServerPacket::Rel(2, SUCCESS)]);
        rig.handle(Packet::PubRec(ack(1, SUCCESS))).unwrap();
        rig.handle(Packet::PubComp(ack(1, SUCCESS))).unwrap();
        rig.server_packets();
        assert_eq!(rig.session.poll_resend(), None, "PUBLISH must not be resent after PUBREL");
        assert_eq!(rig.session.in_flight(), 1);
        assert_eq!(rig.reconnect(), [ServerPacket::Rel(2, SUCCESS)], "PUBCOMP is still outstanding");
    }
}

#[test]
fn late_puback_cancels_retransmission() {
    let mut rig = Rig::connected(Version::V311);
    for position in 0..3 {
        rig.send(QoS::AtLeastOnce, position);
    }
    rig.reconnect();
    rig.handle(Packet::PubAck(ack(2, SUCCESS))).unwrap();
    assert_eq!(rig.send_again(QoS::AtLeastOnce), [0, 2]);
    assert_eq!(rig.session.in_flight(), 2);
}

/// A client that reconnects with a smaller Maximum Packet Size loses the messages that exceed it [MQTT-3.1.2-25].
#[test]
fn oversized_retransmission_ends_exchange() {
    let mut rig = Rig::connected(Version::V5);
    rig.send(QoS::AtLeastOnce, 0);
    rig.accept(&connect(Version::V5), |terms| terms.packet_bytes_max = 10);
    let resend = rig.session.poll_resend().unwrap();
    assert_eq!(rig.session.send_again(resend, &delivery(QoS::AtLeastOnce), &mut rig.out), SendOutcome::TooLarge);
    assert!(rig.out.is_empty() && rig.session.is_idle() && rig.session.credit() > 0);
}

#[test]
fn give_up_ends_exchange_without_using_credit() {
    let mut rig = Rig::connected(Version::V5);
    rig.send(QoS::AtLeastOnce, 0);
    rig.send(QoS::AtLeastOnce, 1);
    rig.reconnect_with_window(1);
    let resend = rig.session.poll_resend().unwrap();
    rig.session.give_up(resend);
    assert_eq!(rig.send_again(QoS::AtLeastOnce), [1], "giving up must not use a window slot");
    assert_eq!(rig.session.in_flight(), 1);
}

/// If the connection ends before a retransmission is written, the next connection retransmits the publish.
#[test]
fn unwritten_retransmission_is_retried_on_reconnect() {
    let mut rig = Rig::connected(Version::V5);
    rig.send(QoS::AtLeastOnce, 0);
    rig.reconnect();
    let resend = rig.session.poll_resend().unwrap();
    rig.session.detach();
    assert_eq!(rig.session.send_again(resend, &delivery(QoS::AtLeastOnce), &mut rig.out), SendOutcome::Offline);
    rig.reconnect();
    assert_eq!(rig.send_again(QoS::AtLeastOnce), [0]);
}

/// Nothing is retransmitted after a clean start. Identifiers keep counting up, so a late acknowledgment for the old
/// session cannot match a new message.
#[test]
fn clean_start_retransmits_nothing() {
    let mut rig = Rig::connected(Version::V5);
    rig.send(QoS::AtLeastOnce, 0);
    rig.send(QoS::ExactlyOnce, 1);
    rig.handle(Packet::PubRec(ack(2, SUCCESS))).unwrap();
    rig.session.clear();
    assert!(rig.session.is_idle());
    assert_eq!(rig.reconnect(), []);
    assert_eq!(rig.session.poll_resend(), None);
    rig.send(QoS::AtLeastOnce, 2);
    assert_eq!(publish_ids(&rig.server_packets()), [(3, false)]);
}

/// A client may reconnect with another protocol version; the exchanges continue.
#[test]
fn session_resumes_across_protocol_versions() {
    let mut rig = Rig::connected(Version::V5);
    rig.send(QoS::AtLeastOnce, 0);
    rig.send(QoS::ExactlyOnce, 1);
    rig.handle(Packet::PubRec(ack(2, SUCCESS))).unwrap();
    let token = rig.take_in(QoS::ExactlyOnce, 7);
    rig.version = Version::V311;
    assert_eq!(rig.reconnect(), [ServerPacket::Rel(2, SUCCESS)]);
    assert_eq!(rig.send_again(QoS::AtLeastOnce), [0]);
    assert_eq!(publish_ids(&rig.server_packets()), [(1, true)]);
    assert!(matches!(rig.handle(Packet::Publish(super::rig::publish(QoS::ExactlyOnce, 7))), Ok(SessionStep::Nothing)));
    rig.acknowledge(token);
    assert_eq!(rig.server_packets(), [ServerPacket::Rec(7, SUCCESS)]);
}
