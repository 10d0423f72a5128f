//! The server's packet identifiers are never zero, and never shared by two messages [MQTT-2.2.1-3], [MQTT-2.2.1-4].

use std::collections::BTreeMap;

use primer_core::backlog::Position;

use super::rig::{Rig, SUCCESS, ServerPacket, ack, connect, delivery, publish_ids};
use crate::{
    Version,
    codec::packet::{Packet, QoS},
    session::{OutboundMessage, SendOutcome, ServerOptions, SessionStep, WriteOrder},
};

/// A connection without limits, with its in-flight messages by packet identifier.
struct Flights {
    rig: Rig,
    in_flight: BTreeMap<u16, u64>,
    sent: u64,
}

impl Flights {
    fn new(window: u16) -> Self {
        let mut rig = Rig::new(Version::V311, ServerOptions { inflight_max: u16::MAX, ..ServerOptions::default() });
        rig.accept(&connect(Version::V311), |terms| terms.window = window);
        Self { rig, in_flight: BTreeMap::new(), sent: 0 }
    }

    /// Sends another message and returns its packet identifier.
    fn send(&mut self, qos: QoS) -> u16 {
        assert_eq!(self.rig.send(qos, self.sent), SendOutcome::Written);
        let &[(id, false)] = &publish_ids(&self.rig.server_packets())[..] else { panic!("no new publish was written") };
        assert_ne!(id, 0);
        assert_eq!(self.in_flight.insert(id, self.sent), None, "packet ID {id} is already in use");
        self.sent += 1;
        id
    }

    /// Acknowledges a message, and checks that the session settles the right one.
    fn ack(&mut self, id: u16) {
        let position = self.in_flight.remove(&id).unwrap();
        match self.rig.handle(Packet::PubAck(ack(id, SUCCESS))) {
            Ok(SessionStep::Delivered { position: Position(settled), .. }) => assert_eq!(settled, position, "{id}"),
            other => panic!("the ack for {id} was lost: {other:?}"),
        }
        assert_eq!(self.rig.session.in_flight(), self.in_flight.len());
    }
}

#[test]
#[ignore = "slow"]
fn unacked_packet_id_is_never_reassigned() {
    let mut flights = Flights::new(20);
    let stuck = flights.send(QoS::AtLeastOnce);
    let mut recent = Vec::new();
    for n in 0..200_000_usize {
        recent.push(flights.send(QoS::AtLeastOnce));
        if recent.len() > 10 {
            let id = recent.remove(n % 7); // out of order
            flights.ack(id);
        }
    }
    assert!(recent.iter().all(|&id| id != stuck));
    recent.into_iter().for_each(|id| flights.ack(id));
    flights.ack(stuck);
    assert!(flights.rig.session.is_idle());
}

/// QoS 2 exchanges without a PUBCOMP keep their identifiers across connections.
#[test]
fn exchange_awaiting_pubcomp_reserves_packet_id() {
    let mut flights = Flights::new(20);
    let stuck = flights.send(QoS::ExactlyOnce);
    flights.rig.handle(Packet::PubRec(ack(stuck, SUCCESS))).unwrap();
    flights.rig.out.clear();
    for n in 0..140_000 {
        if n % 1000 == 0 {
            assert_eq!(flights.rig.reconnect(), [ServerPacket::Rel(stuck, SUCCESS)]);
        }
        let id = flights.send(QoS::AtLeastOnce);
        flights.ack(id);
    }
}

/// With a window of more than half of all identifiers, the counter wraps around to identifiers that are still in use.
#[test]
#[ignore = "slow"]
fn large_window_keeps_packet_ids_unique() {
    for stuck in [30_000, 40_000, 60_000, 65_530] {
        let mut flights = Flights::new(u16::MAX);
        for _ in 0..stuck {
            flights.send(QoS::AtLeastOnce);
        }
        for _ in 0..80_000.min(3 * (65_535 - stuck)) {
            let id = flights.send(QoS::AtLeastOnce);
            flights.ack(id);
        }
        let mut rest: Vec<_> = flights.in_flight.keys().copied().collect();
        rest.reverse();
        rest.into_iter().for_each(|id| flights.ack(id));
        assert!(flights.rig.session.is_idle());
    }
}

#[test]
fn exhausted_packet_ids_block_sending() {
    let mut flights = Flights::new(u16::MAX);
    for _ in 0..u16::MAX {
        flights.send(QoS::AtLeastOnce);
    }
    assert_eq!((flights.rig.session.credit(), flights.in_flight.len()), (0, 65_535));
    assert_eq!(flights.rig.send(QoS::AtLeastOnce, 0), SendOutcome::Offline);
    flights.ack(777);
    assert_eq!(flights.send(QoS::AtLeastOnce), 777);
}

/// A message that is not sent does not use up an identifier.
#[test]
fn oversized_messages_do_not_consume_packet_ids() {
    let mut flights = Flights::new(2);
    flights.rig.accept(&connect(Version::V311), |terms| (terms.window, terms.packet_bytes_max) = (2, 64));
    let large = OutboundMessage { payload: &[0; 64], ..delivery(QoS::AtLeastOnce) };
    flights.send(QoS::AtLeastOnce);
    for _ in 0..4 {
        let id = flights.send(QoS::AtLeastOnce);
        flights.ack(id);
        for _ in 0..65_533 {
            assert_eq!(
                flights.rig.session.send(&large, Position(0), WriteOrder::Immediate, &mut flights.rig.out),
                SendOutcome::TooLarge
            );
        }
    }
    assert_eq!(flights.rig.session.credit(), 1);
}

#[test]
fn choose_packet_id_wraps_and_skips_used_and_reserved() {
    let mut flights = Flights::new(10);
    let send = |flights: &mut Flights| {
        let has_one = flights.rig.session.replication().choose_packet_id(65_532..=65_535, |id| id.get() == 65_534);
        has_one.then(|| flights.send(QoS::AtLeastOnce))
    };
    assert_eq!([(); 4].map(|()| send(&mut flights)), [Some(65_533), Some(65_535), Some(65_532), None]);
    flights.ack(65_535);
    assert_eq!([(); 2].map(|()| send(&mut flights)), [Some(65_535), None]);
}
