//! The simulation's observer. It records every event and panics at the first step that breaks a guarantee.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    message::{number_of, topic_of},
    tally::{Event, Tally},
};
use crate::{
    ReasonCode, Version,
    codec::{
        DecodeOptions, Decoded, EndpointRole, decode,
        packet::{Packet, QoS},
    },
    session::tests::rig::{ServerPacket, server_packets},
};

/// A message from the server's queue to the client.
#[derive(Debug)]
struct Pushed {
    qos: QoS,
    delivered: u32,
    rejected: bool,
    /// True if a clean start or the client's Maximum Packet Size has canceled the delivery.
    canceled: bool,
}

/// A message from the client.
#[derive(Debug)]
struct Published {
    qos: QoS,
    committed: u32,
    /// Final reason code received by the client.
    final_reason: Option<ReasonCode>,
    forgotten: bool,
}

/// A publish returned by the session: either a message's first transmission, or a retransmission treated as a new
/// message.
#[derive(Debug)]
struct PublishInstance {
    number: u32,
    qos: QoS,
    connection: u32,
    /// `Some(true)` after a commit, `Some(false)` after a rejection.
    outcome: Option<bool>,
}

/// One use of a server packet identifier, from the first PUBLISH to the acknowledgment that ends the exchange.
#[derive(Debug)]
struct PacketIdUse {
    number: u32,
    sent_on: u32,
    has_pubrec: bool,
    is_released: bool,
}

/// A record of all messages and exchanges in a run.
pub(super) struct Ledger {
    version: Version,
    pushed: BTreeMap<u32, Pushed>,
    published: BTreeMap<u32, Published>,
    last_first_delivery: Option<u32>,
    instances: Vec<PublishInstance>,
    /// QoS 2 instances that the server has not completed, by packet identifier.
    held: BTreeMap<u16, usize>,
    /// QoS 1 instances on the current connection, by packet identifier.
    asked: BTreeMap<u16, usize>,
    in_use: BTreeMap<u16, PacketIdUse>,
    /// The server's most recent packet identifier.
    last_id: u16,
    /// Packet identifiers that count against the client's Receive Maximum.
    here: BTreeSet<u16>,
    connection: u32,
    window: u16,
    packet_bytes_max: u32,
    pub(super) tally: Tally,
}

impl Ledger {
    pub(super) fn new(version: Version) -> Self {
        Self {
            version,
            pushed: BTreeMap::new(),
            published: BTreeMap::new(),
            last_first_delivery: None,
            instances: Vec::new(),
            held: BTreeMap::new(),
            asked: BTreeMap::new(),
            in_use: BTreeMap::new(),
            last_id: 0,
            here: BTreeSet::new(),
            connection: 0,
            window: 0,
            packet_bytes_max: u32::MAX,
            tally: Tally::default(),
        }
    }

    /// Records that the queue has accepted a message.
    pub(super) fn push(&mut self, number: u32, qos: QoS) {
        self.pushed.insert(number, Pushed { qos, delivered: 0, rejected: false, canceled: false });
    }

    /// Records that the client has started sending a message.
    pub(super) fn publish(&mut self, number: u32, qos: QoS) {
        self.published.insert(number, Published { qos, committed: 0, final_reason: None, forgotten: false });
    }

    /// Records that the session has returned a publish for routing.
    pub(super) fn route(&mut self, number: u32, topic: &str, token: Option<(u16, QoS)>) -> Option<usize> {
        assert_eq!(topic, topic_of("up", number), "wrong topic for message {number}");
        let (id, qos) = token?;
        assert_eq!(self.published[&number].qos, qos);
        let instance = self.instances.len();
        self.instances.push(PublishInstance { number, qos, connection: self.connection, outcome: None });
        let known = if qos == QoS::ExactlyOnce { &mut self.held } else { &mut self.asked };
        let earlier = known.insert(id, instance);
        assert!(earlier.is_none() || qos == QoS::AtLeastOnce, "held packet ID {id} was treated as a new message");
        Some(instance)
    }

    /// Records that an instance was committed or rejected.
    pub(super) fn decide(&mut self, instance: usize, is_committed: bool) {
        let PublishInstance { number, qos, connection, ref mut outcome } = self.instances[instance];
        assert_eq!(outcome.replace(is_committed), None);
        if is_committed {
            self.tally.count(if connection == self.connection { Event::Committed } else { Event::CommittedLate });
            let published = self.published.get_mut(&number).unwrap();
            published.committed += 1;
            assert!(qos != QoS::ExactlyOnce || published.committed == 1, "{number} was committed twice");
        } else {
            self.tally.count(Event::Refused);
            if qos == QoS::ExactlyOnce {
                self.held.retain(|_, held| *held != instance); // a refusal stores nothing
            }
        }
    }

    /// Records the final response to a client publish.
    pub(super) fn record_response(&mut self, number: u32, reason: ReasonCode) {
        let published = self.published.get_mut(&number).unwrap();
        assert_eq!(published.final_reason.replace(reason), None);
        assert!(reason.is_error() || published.committed > 0, "{number} was acknowledged but not committed");
    }

    /// Records a clean start by the client, which abandons its incomplete publishes.
    pub(super) fn record_clean_start(&mut self) {
        self.tally.count(Event::CleanStart);
        self.published.values_mut().for_each(|published| published.forgotten |= published.final_reason.is_none());
    }

    /// Records that the server has deleted the session.
    pub(super) fn record_session_deleted(&mut self) {
        self.pushed.values_mut().for_each(|pushed| pushed.canceled |= pushed.delivered == 0);
        self.held.clear();
        self.asked.clear();
        self.in_use.clear();
        self.here.clear();
    }

    /// Records the start of a connection.
    pub(super) fn connect(&mut self, window: u16, packet_bytes_max: u32) {
        self.connection += 1;
        self.window = window;
        self.packet_bytes_max = packet_bytes_max;
        self.here.clear();
        self.asked.clear();
    }

    /// Records that the session skipped a message that exceeds the client's maximum packet size.
    pub(super) fn record_skipped(&mut self, number: u32) {
        self.tally.count(Event::TooLarge);
        self.pushed.get_mut(&number).unwrap().canceled = true;
        self.in_use.retain(|_, entry| entry.number != number);
    }

    /// Records that the client's application has received a message.
    pub(super) fn deliver(&mut self, number: u32, qos: QoS) {
        self.notice(number, qos);
        self.tally.count(Event::Delivered);
        let pushed = self.pushed.get_mut(&number).unwrap();
        pushed.delivered += 1;
        assert!(qos == QoS::AtLeastOnce || pushed.delivered == 1, "{number} was delivered twice");
    }

    /// Records that the client's application has rejected a message.
    pub(super) fn reject(&mut self, number: u32, qos: QoS) {
        self.notice(number, qos);
        self.tally.count(Event::Rejected);
        self.pushed.get_mut(&number).unwrap().rejected = true;
    }

    fn notice(&mut self, number: u32, qos: QoS) {
        let pushed = &self.pushed[&number];
        assert_eq!(pushed.qos, qos, "wrong QoS for message {number}");
        if pushed.delivered == 0 && !pushed.rejected {
            assert!(self.last_first_delivery < Some(number), "{number} arrived after a later message [MQTT-4.6.0-6]");
            self.last_first_delivery = Some(number);
        }
    }

    /// Checks complete packets written by the server.
    pub(super) fn check_output(&mut self, mut bytes: &[u8]) {
        let rules =
            DecodeOptions { role: EndpointRole::Client, version: Some(self.version), max_packet_size: u32::MAX };
        while !bytes.is_empty() {
            let Ok(Decoded::Packet { len, .. }) = decode(bytes, &rules) else {
                panic!("the server wrote an undecodable packet: {bytes:02x?}")
            };
            for server_packets in server_packets(&bytes[..len], self.version) {
                self.check_server_packet(&server_packets, len);
            }
            bytes = &bytes[len..];
        }
    }

    fn check_server_packet(&mut self, server_packets: &ServerPacket, len: usize) {
        assert!(
            len <= self.packet_bytes_max as usize,
            "{server_packets:?} is too large for the client [MQTT-3.1.2-24]"
        );
        match server_packets {
            ServerPacket::Greeted { .. } | ServerPacket::Publish { id: None, .. } => {}
            ServerPacket::Publish { id: Some(id), dup, payload, .. } => {
                self.check_server_publish(*id, *dup, number_of(payload));
            }
            ServerPacket::Rel(id, reason) => self.check_server_pubrel(*id, *reason),
            ServerPacket::Ack(id, reason) => {
                let instance = self
                    .asked
                    .remove(id)
                    .unwrap_or_else(|| panic!("PUBACK {id} has no matching publish on this connection"));
                self.check_proof(instance, *reason);
            }
            ServerPacket::Rec(id, reason) if reason.is_error() => {
                assert!(!self.held.contains_key(id), "packet ID {id} was rejected while still held");
            }
            ServerPacket::Rec(id, reason) => {
                let instance = *self.held.get(id).unwrap_or_else(|| panic!("PUBREC {id} has no matching publish"));
                self.check_proof(instance, *reason);
            }
            ServerPacket::Comp(id, reason) => match self.held.remove(id) {
                Some(instance) => self.check_proof(instance, *reason),
                None => assert!(reason.is_error() || !self.version.is_v5(), "PUBCOMP {id} has no matching exchange"),
            },
            ServerPacket::Other(other) => panic!("unexpected packet from the server: {other}"),
        }
    }

    /// Checks that a successful acknowledgment is backed by a commit.
    fn check_proof(&self, instance: usize, reason: ReasonCode) {
        let instance = &self.instances[instance];
        assert_eq!(instance.outcome, Some(!reason.is_error()), "{reason} for {instance:?}");
    }

    fn check_server_publish(&mut self, id: u16, dup: bool, number: u32) {
        let connection = self.connection;
        match self.in_use.get_mut(&id) {
            None => {
                assert!(!dup, "{number} has DUP set on its first transmission");
                let entry = PacketIdUse { number, sent_on: connection, has_pubrec: false, is_released: false };
                self.in_use.insert(id, entry);
                if id < std::mem::replace(&mut self.last_id, id) {
                    self.tally.count(Event::IdentifiersTurned);
                }
            }
            Some(entry) => {
                assert_eq!(entry.number, number, "packet ID {id} is already in use [MQTT-2.2.1-4]");
                assert!(dup && entry.sent_on != connection, "{number} was resent without a reconnect");
                assert!(!entry.is_released, "PUBLISH {id} after its PUBREL [MQTT-4.3.3-6]");
                entry.sent_on = connection;
                self.tally.count(Event::PublishRepeated);
            }
        }
        self.here.insert(id);
        assert!(self.here.len() <= usize::from(self.window), "exceeded the Receive Maximum of {}", self.window);
    }

    fn check_server_pubrel(&mut self, id: u16, reason: ReasonCode) {
        match self.in_use.get_mut(&id) {
            Some(entry) if !reason.is_error() => {
                assert!(entry.has_pubrec, "PUBREL {id} before PUBREC");
                if entry.is_released {
                    self.tally.count(Event::PubrelRepeated);
                }
                entry.is_released = true;
            }
            in_use => assert!(in_use.is_none() && (reason.is_error() || !self.version.is_v5()), "PUBREL {id}"),
        }
    }

    /// Records a client packet before the server handles it.
    pub(super) fn record_client_packet(&mut self, packet: &Packet<'_>) {
        let (id, ends) = match packet {
            Packet::PubRec(ack) => {
                let id = ack.packet_id.get();
                let Some(entry) = self.in_use.get_mut(&id) else { return };
                entry.has_pubrec |= !ack.reason.is_error();
                (id, ack.reason.is_error() && !entry.has_pubrec)
            }
            Packet::PubAck(ack) | Packet::PubComp(ack) => (ack.packet_id.get(), true),
            _ => return,
        };
        if ends && self.in_use.remove(&id).is_some() {
            self.here.remove(&id);
        }
    }

    /// Checks at the end of a run that every guarantee held.
    pub(super) fn settle(&self) {
        for (number, pushed) in &self.pushed {
            let is_accounted_for =
                pushed.delivered > 0 || pushed.rejected || pushed.canceled || pushed.qos == QoS::AtMostOnce;
            assert!(is_accounted_for, "message {number} was lost: {pushed:?}");
        }
        for (number, published) in self.published.iter().filter(|(_, published)| !published.forgotten) {
            let Published { qos, committed, final_reason, .. } = published;
            let is_accounted_for = match (qos, final_reason.map(ReasonCode::is_error)) {
                (QoS::AtMostOnce, _) | (QoS::AtLeastOnce, Some(true)) => true,
                (QoS::AtLeastOnce, Some(false)) => *committed >= 1,
                (QoS::ExactlyOnce, Some(refused)) => *committed == u32::from(!refused),
                (_, None) => false,
            };
            assert!(is_accounted_for, "publish {number} was lost: {published:?}");
        }
        assert!(self.in_use.is_empty() && self.held.is_empty() && self.asked.is_empty(), "an exchange never completed");
    }
}
