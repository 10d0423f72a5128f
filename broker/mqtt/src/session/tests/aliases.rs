//! Server topic aliases never exceed the client's maximum, and the client always resolves them to the right topic.

use std::collections::BTreeMap;

use primer_core::backlog::Position;

use super::rig::{Rig, ServerPacket, connect, delivery};
use crate::{
    Version,
    codec::packet::QoS,
    session::{OutboundMessage, SendOutcome, WriteOrder},
};

fn rig(alias_out_maximum: u16, packet_bytes_max: u32) -> Rig {
    Rig::connected_with(Version::V5, |terms| {
        terms.alias_out_maximum = alias_out_maximum;
        terms.packet_bytes_max = packet_bytes_max;
    })
}

/// Topic aliases as stored by the client on one connection.
#[derive(Default)]
struct ClientAliases {
    topics: BTreeMap<u16, String>,
    spared: usize,
}

impl ClientAliases {
    /// Returns the topic of the only publish in `server_packets`.
    fn read(&mut self, server_packets: &[ServerPacket], maximum: u16) -> String {
        let [ServerPacket::Publish { topic, alias, .. }] = server_packets else { panic!("{server_packets:?}") };
        let Some(alias) = *alias else { return topic.clone() };
        assert!((1..=maximum).contains(&alias), "alias {alias} of {maximum} [MQTT-3.3.2-8], [MQTT-3.3.2-10]");
        if topic.is_empty() {
            self.spared += 1;
        } else {
            self.topics.insert(alias, topic.clone());
        }
        self.topics.get(&alias).expect("the alias must have been set earlier").clone()
    }
}

/// Returns a mix of frequent and rare, short and long topics.
fn topics() -> impl Iterator<Item = String> {
    (0..600_usize).map(|n| match n % 5 {
        0 | 1 => "frequent/topic".to_owned(),
        2 => format!("rare/{n}"),
        3 => format!("some/{}", n * n % 11),
        _ => "abc".to_owned(),
    })
}

#[test]
fn client_resolves_every_alias() {
    for maximum in [0, 1, 2, 7, 32] {
        let mut rig = rig(maximum, u32::MAX);
        let mut known = ClientAliases::default();
        for topic in topics() {
            let delivery = OutboundMessage { topic: &topic, ..delivery(QoS::AtMostOnce) };
            assert_eq!(rig.session.send_at_most_once(&delivery, &mut rig.out), SendOutcome::Written);
            assert_eq!(known.read(&rig.server_packets(), maximum), topic);
        }
        assert_eq!(known.spared > 200, maximum > 0, "{} topics omitted with alias maximum {maximum}", known.spared);
    }
}

/// [MQTT-3.3.2-7]: aliases end with the connection, and a retransmission may be the first packet that sets an alias.
#[test]
fn aliases_reset_on_new_connection() {
    let mut rig = rig(4, u32::MAX);
    for (position, topic) in topics().take(50).enumerate() {
        let delivery = OutboundMessage { topic: &topic, ..delivery(QoS::AtLeastOnce) };
        rig.session.send(&delivery, Position(position as u64), WriteOrder::Immediate, &mut rig.out);
    }
    for maximum in [4, 2, 0] {
        rig.accept(&connect(Version::V5), |terms| terms.alias_out_maximum = maximum);
        let mut known = ClientAliases::default();
        for topic in topics().take(50) {
            let resend = rig.session.poll_resend().unwrap();
            let delivery = OutboundMessage { topic: &topic, ..delivery(QoS::AtLeastOnce) };
            rig.session.send_again(resend, &delivery, &mut rig.out);
            assert_eq!(known.read(&rig.server_packets(), maximum), topic);
        }
    }
}

/// [MQTT-3.1.2-24]: the packet must fit with its alias, and an omitted packet sets no alias.
#[test]
fn alias_never_pushes_packet_over_size_limit() {
    let payloads = [&[0; 96][..], &[0; 110], &[0; 120], &[0; 130]];
    for packet_bytes_max in 100..150 {
        let mut rig = rig(3, packet_bytes_max);
        let mut known = ClientAliases::default();
        for (topic, payload) in topics().zip(payloads.into_iter().cycle()).take(80) {
            let delivery = OutboundMessage { topic: &topic, payload, ..delivery(QoS::AtMostOnce) };
            if rig.session.send_at_most_once(&delivery, &mut rig.out) == SendOutcome::Written {
                assert!(rig.out.len() <= packet_bytes_max as usize);
                assert_eq!(known.read(&rig.server_packets(), 3), topic);
            } else {
                assert!(rig.out.is_empty());
            }
        }
    }
}

/// If a packet is too large to be written, its alias must not be considered set.
#[test]
fn unwritten_packet_does_not_set_alias() {
    let payload = vec![0; crate::limits::REMAINING_LENGTH_MAX as usize];
    let mut rig = rig(3, u32::MAX);
    let delivery = OutboundMessage { payload: &payload, ..delivery(QoS::AtMostOnce) };
    assert_eq!(rig.session.send_at_most_once(&delivery, &mut rig.out), SendOutcome::TooLarge);
    let small = OutboundMessage { payload: b"", ..delivery };
    assert_eq!(rig.session.send_at_most_once(&small, &mut rig.out), SendOutcome::Written);
    assert_eq!(ClientAliases::default().read(&rig.server_packets(), 3), small.topic);
}
