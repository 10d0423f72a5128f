//! The server's Receive Maximum: which publishes consume quota, and which packets release it (MQTT 5.0, 3.3.4, 4.9).

use super::rig::{Rig, SUCCESS, ServerPacket, ack, connect, publish};
use crate::{
    ReasonCode, Version,
    codec::packet::{Packet, QoS},
    session::{ServerOptions, SessionStep},
};

fn rig(version: Version, receive_maximum: u16) -> Rig {
    let mut rig = Rig::new(version, ServerOptions { receive_maximum, ..ServerOptions::default() });
    rig.accept(&connect(version), |_| ());
    rig
}

/// Sends another publish and returns the reason code if it ends the connection.
fn overflow(rig: &mut Rig, qos: QoS, packet_id: u16) -> Option<ReasonCode> {
    rig.handle(Packet::Publish(publish(qos, packet_id))).err().map(|violation| violation.reason)
}

const EXCEEDED: Option<ReasonCode> = Some(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED);

/// [MQTT-3.3.4-9]
#[test]
fn exceeding_receive_maximum_closes_connection() {
    let mut rig = rig(Version::V5, 3);
    for (packet_id, qos) in [(1, QoS::AtLeastOnce), (2, QoS::ExactlyOnce), (3, QoS::AtLeastOnce)] {
        assert_eq!(overflow(&mut rig, qos, packet_id), None);
    }
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 4), EXCEEDED);
    assert_eq!(overflow(&mut rig, QoS::ExactlyOnce, 4), EXCEEDED);
    assert_eq!(overflow(&mut rig, QoS::AtMostOnce, 0), None, "QoS 0 must not count against the quota");
    assert_eq!(overflow(&mut rig, QoS::ExactlyOnce, 2), None, "a retransmission must not count against the quota");
}

/// As in 4.9: PUBACK, PUBCOMP and an error PUBREC release quota; a successful PUBREC does not.
#[test]
fn completed_exchange_releases_quota() {
    let mut rig = rig(Version::V5, 1);
    let token = rig.take_in(QoS::AtLeastOnce, 1);
    rig.acknowledge(token);
    let token = rig.take_in(QoS::AtLeastOnce, 1);
    rig.refuse(token, ReasonCode::QUOTA_EXCEEDED).unwrap();
    let token = rig.take_in(QoS::ExactlyOnce, 1);
    rig.refuse(token, ReasonCode::QUOTA_EXCEEDED).unwrap();
    let token = rig.take_in(QoS::ExactlyOnce, 1);
    rig.acknowledge(token);
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 2), EXCEEDED, "PUBREC must not release quota");
    rig.handle(Packet::PubRel(ack(1, SUCCESS))).unwrap();
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 2), None);
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 3), EXCEEDED);
}

/// 4.9: every connection starts with the full quota. A late response for an earlier connection must not count on this
/// one.
#[test]
fn quota_resets_on_each_connection() {
    let mut rig = rig(Version::V5, 2);
    let old = [rig.take_in(QoS::AtLeastOnce, 1), rig.take_in(QoS::AtLeastOnce, 2)];
    rig.reconnect();
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 1), None);
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 2), None);
    old.into_iter().for_each(|token| rig.acknowledge(token));
    assert!(rig.server_packets().is_empty(), "acks for the previous connection must not be sent");
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 3), EXCEEDED);
}

/// 4.9: the client regains quota with each PUBCOMP, "regardless of whether [it] contained an error code".
#[test]
fn pubcomp_releases_quota_regardless_of_reason() {
    let mut rig = rig(Version::V5, 2);
    let token = rig.take_in(QoS::ExactlyOnce, 1);
    rig.acknowledge(token);
    rig.handle(Packet::PubRel(ack(1, SUCCESS))).unwrap();
    rig.reconnect(); // the PUBCOMP is lost
    rig.take_in(QoS::AtLeastOnce, 2);
    rig.take_in(QoS::AtLeastOnce, 3);
    rig.handle(Packet::PubRel(ack(1, SUCCESS))).unwrap();
    assert_eq!(rig.server_packets(), [ServerPacket::Comp(1, ReasonCode::PACKET_IDENTIFIER_NOT_FOUND)]);
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 4), None, "PUBCOMP must release quota");
}

/// A publish retransmitted on this connection consumes quota here. Rejecting it releases that quota, and must not use
/// up the extra allowance from the previous test.
#[test]
fn rejected_retransmission_releases_quota() {
    let mut rig = rig(Version::V5, 1);
    let token = rig.take_in(QoS::ExactlyOnce, 1);
    rig.reconnect();
    assert_eq!(overflow(&mut rig, QoS::ExactlyOnce, 1), None);
    rig.handle(Packet::PubRel(ack(9, SUCCESS))).unwrap(); // the earlier PUBCOMP was lost
    rig.take_in(QoS::AtLeastOnce, 3);
    rig.refuse(token, ReasonCode::QUOTA_EXCEEDED).unwrap();
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 4), None, "PUBCOMP and the rejection must release quota");
    assert_eq!(overflow(&mut rig, QoS::AtLeastOnce, 5), EXCEEDED);
}

/// The extra allowance must not defeat the limit: a client that releases unknown identifiers can have at most twice the
/// Receive Maximum outstanding.
#[test]
fn bogus_pubrels_cannot_bypass_receive_maximum() {
    let mut rig = rig(Version::V5, 10);
    let mut taken = 0_u16;
    for packet_id in 1..=1000 {
        match rig.handle(Packet::Publish(publish(QoS::AtLeastOnce, packet_id))) {
            Ok(SessionStep::Publish { .. }) => taken += 1,
            other => {
                assert_eq!(other.unwrap_err().reason, ReasonCode::RECEIVE_MAXIMUM_EXCEEDED);
                break;
            }
        }
        rig.handle(Packet::PubRel(ack(2000, SUCCESS))).unwrap();
    }
    assert!((10..=20).contains(&taken), "{taken} unacknowledged publishes were accepted");
}

/// There is no Receive Maximum before 5.0, so a client may use all packet identifiers.
#[test]
fn v3_clients_have_no_receive_maximum() {
    for version in [Version::V31, Version::V311] {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut rig = rig(version, 2);
            for packet_id in 1..=u16::MAX {
                assert_eq!(overflow(&mut rig, qos, packet_id), None, "{version:?} {qos:?} {packet_id}");
            }
        }
    }
}
