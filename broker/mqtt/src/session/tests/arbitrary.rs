//! Random packets, commits, rejections and reconnects. The session never panics, and never acknowledges a publish
//! before it is committed.

use std::collections::{BTreeMap, BTreeSet};

use primer_core::backlog::Position;
use proptest::prelude::*;

use super::rig::{Rig, SUCCESS, ServerPacket, VERSIONS, committed, connect, delivery, id, publish};
use crate::{
    ReasonCode, Version,
    codec::{
        DecodeOptions, Decoded, EndpointRole, FiltersBuf, decode, encode,
        packet::{Ack, Packet, Publish, QoS, ReasonPacket, Subscribe, SubscribeOptions, Unsubscribe},
        properties::{Properties, PropertiesBuf, Property},
    },
    session::{PublishToken, SendOutcome, ServerOptions, SessionStep, WriteOrder},
};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Ack,
    Rec,
    Rel,
    Comp,
}

#[derive(Debug, Clone)]
enum RandomAction {
    Publish { qos: QoS, id: u16, alias: Option<u16>, is_named: bool },
    Answer { kind: Kind, id: u16, is_error: bool },
    Subscribe { id: u16 },
    Unsubscribe { id: u16 },
    Ping,
    Connect,
    Disconnect { code: u8, expiry: Option<u32> },
    Authenticate { method: &'static str },
    Accept { window: u16, packet_bytes_max: u32, is_clean: bool },
    Detach,
    Commit { nth: usize, reached: bool },
    Refuse { nth: usize },
    Abandon { nth: usize },
    Send { qos: QoS },
    SendAgain,
    GiveUp,
}

fn qos() -> impl Strategy<Value = QoS> {
    prop_oneof![Just(QoS::AtMostOnce), Just(QoS::AtLeastOnce), Just(QoS::ExactlyOnce)]
}

fn kind() -> impl Strategy<Value = Kind> {
    prop_oneof![Just(Kind::Ack), Just(Kind::Rec), Just(Kind::Rel), Just(Kind::Comp)]
}

fn next_move() -> impl Strategy<Value = RandomAction> {
    prop_oneof![
        8 => (qos(), 1_u16..5, proptest::option::weighted(0.2, 1_u16..4), any::<bool>())
            .prop_map(|(qos, id, alias, is_named)| RandomAction::Publish { qos, id, alias, is_named }),
        8 => (kind(), 1_u16..7, proptest::bool::weighted(0.1))
            .prop_map(|(kind, id, is_error)| RandomAction::Answer { kind, id, is_error }),
        1 => (1_u16..5).prop_map(|id| RandomAction::Subscribe { id }),
        1 => (1_u16..5).prop_map(|id| RandomAction::Unsubscribe { id }),
        1 => Just(RandomAction::Ping),
        1 => Just(RandomAction::Connect),
        1 => (prop_oneof![Just(0_u8), Just(4), Just(0x81)], proptest::option::of(0_u32..2))
            .prop_map(|(code, expiry)| RandomAction::Disconnect { code, expiry }),
        1 => prop_oneof![Just("M"), Just("N")].prop_map(|method| RandomAction::Authenticate { method }),
        3 => (1_u16..5, prop_oneof![3 => Just(u32::MAX), 1 => 4_u32..40], proptest::bool::weighted(0.2))
            .prop_map(|(window, packet_bytes_max, is_clean)| RandomAction::Accept { window, packet_bytes_max, is_clean }),
        1 => Just(RandomAction::Detach),
        6 => (0_usize..8, any::<bool>()).prop_map(|(nth, reached)| RandomAction::Commit { nth, reached }),
        2 => (0_usize..8).prop_map(|nth| RandomAction::Refuse { nth }),
        1 => (0_usize..8).prop_map(|nth| RandomAction::Abandon { nth }),
        5 => qos().prop_map(|qos| RandomAction::Send { qos }),
        4 => Just(RandomAction::SendAgain),
        1 => Just(RandomAction::GiveUp),
    ]
}

/// A publish from the client, returned by the session for routing.
struct RoutedPublish {
    token: PublishToken,
    id: u16,
    qos: QoS,
    connection: u32,
}

/// A session, together with a model of the packets that it may write.
struct SessionModel {
    rig: Rig,
    connection: u32,
    open: Vec<(usize, RoutedPublish)>,
    handed_out: usize,
    committed: BTreeSet<usize>,
    /// The client's QoS 2 exchanges: publishes by packet identifier.
    held: BTreeMap<u16, usize>,
    /// Outbound exchanges: positions by packet identifier.
    in_use: BTreeMap<u16, u64>,
    /// Positions that the client has not settled.
    unsettled: BTreeMap<u64, QoS>,
    sent: u64,
}

impl SessionModel {
    fn new(version: Version) -> Self {
        let options = ServerOptions { receive_maximum: 4, alias_maximum: 2, ..ServerOptions::default() };
        Self {
            rig: Rig::new(version, options),
            connection: 0,
            open: Vec::new(),
            handed_out: 0,
            committed: BTreeSet::new(),
            held: BTreeMap::new(),
            in_use: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            sent: 0,
        }
    }

    fn go(&mut self, next: &RandomAction) {
        match *next {
            RandomAction::Accept { window, packet_bytes_max, is_clean } => {
                self.accept(window, packet_bytes_max, is_clean);
            }
            RandomAction::Detach => self.rig.session.detach(),
            RandomAction::Commit { nth, reached } => self.commit(nth, reached),
            RandomAction::Refuse { nth } => self.refuse(nth),
            RandomAction::Abandon { nth } => {
                if let Some((index, asked)) = self.take(nth) {
                    self.held.retain(|_, held| *held != index);
                    self.rig.session.abandon(asked.token);
                }
            }
            RandomAction::Send { qos } => self.send(qos),
            RandomAction::SendAgain => self.send_again(),
            RandomAction::GiveUp => {
                if let Some(resend) = self.rig.session.poll_resend() {
                    self.rig.session.give_up(resend);
                    self.end(resend.position.0);
                }
            }
            ref packet => {
                let mut bytes = Vec::new();
                write(packet, self.rig.version, &mut bytes);
                self.receive_bytes(&bytes);
            }
        }
        assert_eq!(self.rig.session.in_flight(), self.in_use.len());
    }

    fn accept(&mut self, window: u16, packet_bytes_max: u32, is_clean: bool) {
        if is_clean {
            self.rig.session.clear();
            self.held.clear();
            self.in_use.clear();
            self.unsettled.clear();
        }
        self.connection += 1;
        let mut buf = PropertiesBuf::new();
        buf.push(&Property::AuthenticationMethod("M"));
        let properties = if self.rig.version.is_v5() { buf.as_properties() } else { Properties::EMPTY };
        let connect = crate::codec::packet::Connect { properties, ..connect(self.rig.version) };
        let server_packets = self.rig.accept(&connect, |terms| {
            terms.window = window;
            terms.packet_bytes_max = packet_bytes_max;
            terms.alias_out_maximum = u16::from(terms.version.is_v5());
        });
        assert!(
            server_packets.iter().all(|server_packets| matches!(server_packets, ServerPacket::Rel(_, SUCCESS))),
            "{server_packets:?}"
        );
    }

    fn take(&mut self, nth: usize) -> Option<(usize, RoutedPublish)> {
        (!self.open.is_empty()).then(|| self.open.remove(nth % self.open.len()))
    }

    fn commit(&mut self, nth: usize, reached: bool) {
        let Some((index, asked)) = self.take(nth) else { return };
        self.committed.insert(index);
        self.rig.session.acknowledge(committed(asked.token, reached), &mut self.rig.out);
        let is_here = self.rig.session.inspect().version().is_some() && asked.connection == self.connection;
        match (&self.rig.server_packets()[..], asked.qos) {
            ([ServerPacket::Ack(id, reason)], QoS::AtLeastOnce) => {
                assert!(is_here && *id == asked.id && !reason.is_error(), "PUBACK {id} {reason}");
            }
            ([ServerPacket::Rec(id, reason)], QoS::ExactlyOnce) => {
                assert!(*id == asked.id && !reason.is_error(), "PUBREC {id} {reason}");
                assert_eq!(self.held.get(id), Some(&index), "PUBREC {id} used the proof of another publish");
            }
            ([], QoS::AtLeastOnce) => assert!(!is_here, "a publish on this connection was not acknowledged"),
            ([], _) => {}
            (server_packets, _) => panic!("unexpected response {server_packets:?} to {:?} {}", asked.qos, asked.id),
        }
    }

    fn refuse(&mut self, nth: usize) {
        let Some((index, asked)) = self.take(nth) else { return };
        self.held.retain(|_, held| *held != index);
        let refusal = self.rig.refuse(asked.token, ReasonCode::QUOTA_EXCEEDED);
        if refusal.is_err() {
            assert!(!self.rig.version.is_v5());
            self.rig.session.detach();
        }
        for server_packets in self.rig.server_packets() {
            let (ServerPacket::Ack(id, reason) | ServerPacket::Rec(id, reason)) = server_packets else {
                panic!("{server_packets:?}")
            };
            assert!(id == asked.id && reason.is_error(), "{id} {reason}");
        }
    }

    fn send(&mut self, qos: QoS) {
        if qos == QoS::AtMostOnce {
            self.rig.session.send_at_most_once(&delivery(qos), &mut self.rig.out);
            self.rig.server_packets();
        } else if self.rig.session.credit() > 0 {
            self.sent += 1;
            let sent =
                self.rig.session.send(&delivery(qos), Position(self.sent), WriteOrder::Immediate, &mut self.rig.out);
            match (sent, &self.rig.server_packets()[..]) {
                (SendOutcome::Written, [ServerPacket::Publish { id: Some(id), dup: false, .. }]) => {
                    assert_eq!(self.in_use.insert(*id, self.sent), None, "packet ID {id} is already in use");
                    self.unsettled.insert(self.sent, qos);
                }
                (SendOutcome::TooLarge, []) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    fn send_again(&mut self) {
        let Some(resend) = self.rig.session.poll_resend() else { return };
        let position = resend.position.0;
        let qos = *self.unsettled.get(&position).expect("a settled message must not be resent");
        let sent = self.rig.session.send_again(resend, &delivery(qos), &mut self.rig.out);
        match (sent, &self.rig.server_packets()[..]) {
            (SendOutcome::Written, [ServerPacket::Publish { id: Some(id), dup: true, .. }]) => {
                assert_eq!(self.in_use.get(id), Some(&position));
            }
            (SendOutcome::TooLarge, []) => self.end(position),
            other => panic!("{other:?}"),
        }
    }

    /// Ends a message's exchange without a response.
    fn end(&mut self, position: u64) {
        self.unsettled.remove(&position);
        self.in_use.retain(|_, known| *known != position);
    }

    /// Handles the packet in `bytes`, if the codec accepts it.
    fn receive_bytes(&mut self, bytes: &[u8]) {
        let rules =
            DecodeOptions { role: EndpointRole::Server, version: Some(self.rig.version), max_packet_size: u32::MAX };
        let Ok(Decoded::Packet { packet, .. }) = decode(bytes, &rules) else { return };
        let heard = match &packet {
            Packet::Publish(publish) => publish.packet_id.map(std::num::NonZero::get),
            Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack) => Some(ack.packet_id.get()),
            _ => None,
        };
        let is_pubrec = matches!(&packet, Packet::PubRec(ack) if !ack.reason.is_error());
        match self.rig.session.handle_packet(packet, &mut self.rig.out) {
            Ok(SessionStep::Publish { incoming, token: Some(token) }) => {
                let id = heard.unwrap();
                let qos = incoming.qos;
                let index = self.handed_out;
                self.handed_out += 1;
                self.open.push((index, RoutedPublish { token, id, qos, connection: self.connection }));
                if qos == QoS::ExactlyOnce {
                    assert_eq!(self.held.insert(id, index), None, "held packet ID {id} was treated as a new publish");
                }
            }
            Ok(SessionStep::Delivered { position, .. }) => {
                assert!(self.unsettled.remove(&position.0).is_some(), "{position:?} was settled twice");
                if !is_pubrec {
                    self.in_use.remove(&heard.unwrap());
                }
            }
            Ok(SessionStep::Credit) => assert!(self.in_use.remove(&heard.unwrap()).is_some()),
            Ok(_) => {}
            Err(_) => self.rig.session.detach(), // as the broker does
        }
        self.rig.server_packets().iter().for_each(|server_packets| self.judge(server_packets));
    }

    /// Checks a packet that the session wrote in response to another.
    fn judge(&mut self, server_packets: &ServerPacket) {
        match server_packets {
            ServerPacket::Rec(id, SUCCESS) => {
                let index = self.held.get(id).unwrap_or_else(|| panic!("PUBREC {id} has no matching publish"));
                assert!(self.committed.contains(index), "PUBREC {id} sent before the commit");
            }
            ServerPacket::Comp(id, reason) => match self.held.remove(id) {
                Some(index) => assert!(self.committed.contains(&index), "PUBCOMP {id} sent before the commit"),
                None => assert!(reason.is_error() || !self.rig.version.is_v5()),
            },
            ServerPacket::Rel(..) => {}
            ServerPacket::Other(other) => assert_eq!(other, "PingResp"),
            other => panic!("{other:?} sent without a commit"),
        }
    }
}

/// Encodes a client packet.
fn write(next: &RandomAction, version: Version, out: &mut Vec<u8>) {
    let mut buf = PropertiesBuf::new();
    let mut filters = match next {
        RandomAction::Subscribe { .. } => FiltersBuf::subscribe(),
        _ => FiltersBuf::unsubscribe(),
    };
    filters.push("a/#", SubscribeOptions::from_qos(QoS::AtLeastOnce));
    match *next {
        RandomAction::Publish { alias, .. } => buf.extend(alias.map(Property::TopicAlias)),
        RandomAction::Disconnect { expiry, .. } => buf.extend(expiry.map(Property::SessionExpiry)),
        RandomAction::Authenticate { method } => buf.extend([Property::AuthenticationMethod(method)]),
        _ => {}
    }
    let properties = buf.as_properties();
    let packet = match *next {
        RandomAction::Publish { qos, id, is_named, .. } => {
            let topic = if is_named { "up" } else { "" };
            Packet::Publish(Publish { topic, properties, ..publish(qos, id) })
        }
        RandomAction::Answer { kind, id: packet_id, is_error } => {
            let reason = if is_error { ReasonCode::UNSPECIFIED_ERROR } else { SUCCESS };
            let ack = Ack { packet_id: id(packet_id), reason, properties };
            match kind {
                Kind::Ack => Packet::PubAck(ack),
                Kind::Rec => Packet::PubRec(ack),
                Kind::Rel => Packet::PubRel(Ack { reason: SUCCESS, ..ack }),
                Kind::Comp => Packet::PubComp(Ack { reason: SUCCESS, ..ack }),
            }
        }
        RandomAction::Subscribe { id: packet_id } => {
            let filters = filters.as_filters();
            Packet::Subscribe(Subscribe { packet_id: id(packet_id), subscription_id: None, properties, filters })
        }
        RandomAction::Unsubscribe { id: packet_id } => {
            Packet::Unsubscribe(Unsubscribe { packet_id: id(packet_id), properties, filters: filters.as_filters() })
        }
        RandomAction::Connect => Packet::Connect(Box::new(connect(version))),
        RandomAction::Disconnect { code, .. } => {
            Packet::Disconnect(ReasonPacket { reason: ReasonCode(code), properties })
        }
        RandomAction::Authenticate { .. } => {
            Packet::Auth(ReasonPacket { reason: ReasonCode::RE_AUTHENTICATE, properties })
        }
        _ => Packet::PingReq,
    };
    let _ = encode(&packet, version, out); // AUTH has no encoding before 5.0; then no packet is handled
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn publish_is_never_acked_before_commit(
        version in (0..VERSIONS.len()).prop_map(|index| VERSIONS[index]),
        moves in proptest::collection::vec(next_move(), 1..150),
    ) {
        let mut judge = SessionModel::new(version);
        judge.go(&RandomAction::Accept { window: 3, packet_bytes_max: u32::MAX, is_clean: false });
        for next in &moves {
            judge.go(next);
        }
    }
}
