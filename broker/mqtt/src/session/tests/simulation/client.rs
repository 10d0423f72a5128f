//! A spec-compliant client with its own exchanges, quota and responses. It shares no code with the session.

use std::collections::{BTreeMap, VecDeque};

use primer_random::Random;

use super::{
    ledger::Ledger,
    message::{number_of, payload_of, topic_of},
    plan::{Plan, between, random_qos},
    tally::Event,
};
use crate::{
    ReasonCode, Version,
    codec::{
        AckKind, DecodeOptions, Decoded, EndpointRole, decode, encode, encode_ack,
        packet::{Connect, Packet, Publish, QoS},
        properties::{PropertiesBuf, Property},
    },
    session::tests::rig::{connect, id, publish},
};

const UNKNOWN: ReasonCode = ReasonCode::PACKET_IDENTIFIER_NOT_FOUND;
/// A maximum packet size that only the simulation's large messages exceed.
const SMALL_PACKET_BYTES: u32 = 50;

/// One of the client's incomplete publishes.
struct Exchange {
    id: u16,
    number: u32,
    qos: QoS,
    /// True after PUBREC; the next packet is PUBREL.
    is_received: bool,
    /// True if PUBLISH or PUBREL was sent on this connection.
    sent_here: bool,
    /// True if PUBLISH was sent on this connection.
    published_here: bool,
}

/// A response that the client still owes.
#[derive(Clone, Copy)]
struct PendingResponse {
    kind: AckKind,
    id: u16,
    reason: ReasonCode,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionStage {
    Down,
    /// Waiting for CONNACK.
    AwaitingConnAck,
    Up,
}

/// Client state, kept across connections.
pub(super) struct Client {
    version: Version,
    line: ConnectionStage,
    /// True from a clean start until its CONNACK.
    is_new: bool,
    /// True if the session ends with the connection.
    ends: bool,
    exchanges: Vec<Exchange>,
    /// QoS 2 publishes from the server that are awaiting PUBREL.
    received: BTreeMap<u16, u32>,
    due: VecDeque<PendingResponse>,
    last_id: u16,
    next_number: u32,
    /// Packet identifiers of exchanges to resume on this connection.
    resend: VecDeque<u16>,
    quota: usize,
    quota_max: usize,
    aliases_in: BTreeMap<u16, String>,
    alias_in_maximum: u16,
    aliases_out: BTreeMap<String, u16>,
    alias_out_maximum: u16,
    inbox: Vec<u8>,
    pub(super) out: Vec<u8>,
}

impl Client {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            version: plan.version,
            line: ConnectionStage::Down,
            is_new: false,
            ends: false,
            exchanges: Vec::new(),
            received: BTreeMap::new(),
            due: VecDeque::new(),
            last_id: 0,
            next_number: 1,
            resend: VecDeque::new(),
            quota: 0,
            quota_max: 0,
            aliases_in: BTreeMap::new(),
            alias_in_maximum: 0,
            aliases_out: BTreeMap::new(),
            alias_out_maximum: 0,
            inbox: Vec::new(),
            out: Vec::new(),
        }
    }

    pub(super) fn is_down(&self) -> bool {
        self.line == ConnectionStage::Down
    }

    /// Returns true if nothing is left to do.
    pub(super) fn is_idle(&self) -> bool {
        self.line == ConnectionStage::Up && self.exchanges.is_empty() && self.due.is_empty()
    }

    /// Opens a connection.
    pub(super) fn connect(&mut self, clean_start: bool, plan: &Plan, random: &mut Random, ledger: &mut Ledger) {
        let clean_start = clean_start || self.is_new;
        self.ends = if self.version.is_v5() { plan.clean_percent == 100 } else { clean_start };
        if clean_start {
            self.is_new = true;
            self.forget(ledger);
        }
        let mut properties = PropertiesBuf::new();
        if self.version.is_v5() {
            self.alias_in_maximum = between(random, 0, 3);
            properties.push(&Property::ReceiveMaximum(between(random, 1, 8)));
            properties.push(&Property::TopicAliasMaximum(self.alias_in_maximum));
            if !self.ends {
                properties.push(&Property::SessionExpiry(1000));
            }
            if random.chance(plan.small_percent) {
                properties.push(&Property::MaximumPacketSize(SMALL_PACKET_BYTES));
            }
        }
        let connect = Connect { clean_start, properties: properties.as_properties(), ..connect(self.version) };
        encode(&Packet::Connect(Box::new(connect)), self.version, &mut self.out).unwrap();
        self.line = ConnectionStage::AwaitingConnAck;
    }

    /// Handles the loss of the connection.
    pub(super) fn lose(&mut self, plan: &Plan, ledger: &mut Ledger) {
        self.line = ConnectionStage::Down;
        self.inbox.clear();
        self.out.clear();
        self.resend.clear();
        self.aliases_in.clear();
        self.aliases_out.clear();
        if plan.answers_late {
            // Drop rejections, which the client will decide again, and PUBRELs, which the resumed exchanges send
            // anyway.
            self.due.retain(|due| !due.reason.is_error() && due.kind != AckKind::PubRel);
        } else {
            self.due.clear();
        }
        if self.ends {
            self.forget(ledger);
        }
    }

    fn forget(&mut self, ledger: &mut Ledger) {
        ledger.record_clean_start();
        self.exchanges.clear();
        self.received.clear();
        self.due.clear();
        self.last_id = 0;
    }

    /// Resumes an exchange or starts a new one.
    pub(super) fn send(&mut self, may_begin: bool, plan: &Plan, random: &mut Random, ledger: &mut Ledger) {
        if self.line != ConnectionStage::Up {
            return;
        }
        let may_publish = self.may_publish(plan);
        match self.resend.front() {
            Some(&id) => {
                let exchange = self.exchanges.iter_mut().find(|exchange| exchange.id == id).unwrap();
                if exchange.is_received {
                    exchange.sent_here = true;
                    self.queue_response(AckKind::PubRel, id, ReasonCode::SUCCESS);
                } else if may_publish {
                    self.quota -= 1;
                    exchange.sent_here = true;
                    exchange.published_here = true;
                    let number = exchange.number;
                    let qos = exchange.qos;
                    ledger.tally.count(Event::ClientRepeated);
                    self.write_publish(number, qos, id, true, random);
                } else {
                    return;
                }
                self.resend.pop_front();
            }
            None if may_begin => self.begin(may_publish, random, ledger),
            None => {}
        }
    }

    /// Returns true if a publish with QoS 1 or 2 may be sent.
    fn may_publish(&self, plan: &Plan) -> bool {
        let begun = self.exchanges.len();
        let here = self.exchanges.iter().filter(|exchange| exchange.published_here);
        match (self.version.is_v5(), plan.counts_freely) {
            (false, _) => begun < plan.client_window || !self.resend.is_empty(),
            (true, false) => self.quota > 0 && here.count() < self.quota_max,
            (true, true) => self.quota > 0 && (begun < 2 * self.quota_max || !self.resend.is_empty()),
        }
    }

    fn begin(&mut self, may_publish: bool, random: &mut Random, ledger: &mut Ledger) {
        let number = self.next_number;
        let qos = random_qos(random);
        let mut id = 0;
        if qos != QoS::AtMostOnce {
            if !may_publish {
                return;
            }
            self.quota -= 1;
            self.last_id += 1;
            id = self.last_id;
            let exchange = Exchange { id, number, qos, is_received: false, sent_here: true, published_here: true };
            self.exchanges.push(exchange);
        }
        self.next_number += 1;
        ledger.publish(number, qos);
        self.write_publish(number, qos, id, false, random);
    }

    fn write_publish(&mut self, number: u32, qos: QoS, id: u16, dup: bool, random: &mut Random) {
        let topic = topic_of("up", number);
        let payload = payload_of(number);
        let mut properties = PropertiesBuf::new();
        let mut name = topic.as_str();
        if let Some(&alias) = self.aliases_out.get(&topic) {
            properties.push(&Property::TopicAlias(alias));
            name = "";
        } else if self.aliases_out.len() < usize::from(self.alias_out_maximum) && random.chance(50) {
            let alias = u16::try_from(self.aliases_out.len()).unwrap() + 1;
            properties.push(&Property::TopicAlias(alias));
            self.aliases_out.insert(topic.clone(), alias);
        }
        let packet = if qos == QoS::AtMostOnce { publish(qos, 1) } else { publish(qos, id) };
        let properties = properties.as_properties();
        let packet = Publish { dup, topic: name, properties, payload: &payload, ..packet };
        encode(&Packet::Publish(packet), self.version, &mut self.out).unwrap();
    }

    /// Sends one of the pending responses.
    pub(super) fn answer(&mut self, plan: &Plan, random: &mut Random) {
        if self.line != ConnectionStage::Up {
            return;
        }
        let index = if plan.is_orderly { 0 } else { random.index(self.due.len()) };
        if let Some(PendingResponse { kind, id: number, reason }) = self.due.remove(index) {
            encode_ack(kind, id(number), reason, self.version, &mut self.out);
        }
    }

    fn queue_response(&mut self, kind: AckKind, id: u16, reason: ReasonCode) {
        self.due.push_back(PendingResponse { kind, id, reason });
    }

    /// Handles bytes from the server.
    pub(super) fn receive_bytes(&mut self, bytes: &[u8], plan: &Plan, random: &mut Random, ledger: &mut Ledger) {
        self.inbox.extend_from_slice(bytes);
        let inbox = std::mem::take(&mut self.inbox);
        let rules =
            DecodeOptions { role: EndpointRole::Client, version: Some(self.version), max_packet_size: u32::MAX };
        let mut rest = &inbox[..];
        loop {
            match decode(rest, &rules) {
                Ok(Decoded::Incomplete { .. }) => break,
                Ok(Decoded::Packet { packet, len }) => {
                    self.handle(packet, plan, random, ledger);
                    rest = &rest[len..];
                }
                Err(violation) => panic!("the client failed to decode a server packet: {violation}"),
            }
        }
        self.inbox = rest.to_vec();
    }

    fn handle(&mut self, packet: Packet<'_>, plan: &Plan, random: &mut Random, ledger: &mut Ledger) {
        assert_eq!(self.line == ConnectionStage::AwaitingConnAck, matches!(packet, Packet::ConnAck(_)), "{packet:?}");
        match packet {
            Packet::ConnAck(connack) => {
                self.line = ConnectionStage::Up;
                self.is_new = false;
                if !connack.session_present {
                    self.forget(ledger);
                }
                self.quota_max = usize::from(connack.properties.receive_maximum().unwrap_or(u16::MAX));
                self.alias_out_maximum = connack.properties.topic_alias_maximum().unwrap_or(0);
                self.quota = self.quota_max;
                for exchange in &mut self.exchanges {
                    exchange.sent_here = false;
                    exchange.published_here = false;
                }
                self.resend = self.exchanges.iter().map(|exchange| exchange.id).collect();
                if connack.session_present {
                    ledger.tally.count(Event::Resumed);
                }
            }
            Packet::Publish(publish) => self.receive(&publish, plan, random, ledger),
            Packet::PubAck(ack) => self.finish(ack.packet_id.get(), false, ack.reason, ledger),
            Packet::PubRec(ack) if ack.reason.is_error() => self.finish(ack.packet_id.get(), false, ack.reason, ledger),
            Packet::PubRec(ack) => {
                let id = ack.packet_id.get();
                let exchange = self.exchanges.iter_mut().find(|exchange| exchange.id == id);
                let exchange = exchange.unwrap_or_else(|| panic!("PUBREC {id} has no matching publish"));
                assert!(exchange.sent_here && !exchange.is_received, "PUBREC {id} is not expected on this connection");
                exchange.is_received = true;
                self.queue_response(AckKind::PubRel, id, ReasonCode::SUCCESS);
            }
            Packet::PubRel(ack) => {
                let is_known = self.received.remove(&ack.packet_id.get()).is_some();
                let reason = if is_known { ReasonCode::SUCCESS } else { UNKNOWN };
                self.queue_response(AckKind::PubComp, ack.packet_id.get(), reason);
            }
            Packet::PubComp(ack) => self.finish(ack.packet_id.get(), true, ReasonCode::SUCCESS, ledger),
            other => panic!("unexpected packet from the server: {other:?}"),
        }
    }

    /// Completes one of the client's exchanges. The quota increases by one regardless of the reason code (4.9).
    fn finish(&mut self, id: u16, is_received: bool, reason: ReasonCode, ledger: &mut Ledger) {
        let index = self.exchanges.iter().position(|exchange| exchange.id == id);
        let exchange = self.exchanges.remove(index.unwrap_or_else(|| panic!("ack for unknown packet ID {id}")));
        assert!(exchange.sent_here, "ack for {id}, which was not sent on this connection");
        assert_eq!(exchange.is_received, is_received, "out-of-sequence ack for {id}");
        self.quota = self.quota_max.min(self.quota + 1);
        ledger.record_response(exchange.number, reason);
    }

    fn receive(&mut self, publish: &Publish<'_>, plan: &Plan, random: &mut Random, ledger: &mut Ledger) {
        let number = number_of(publish.payload);
        assert_eq!(self.resolve(publish, ledger), topic_of("down", number), "wrong topic for message {number}");
        let rejects = self.version.is_v5() && random.chance(plan.rejected_percent);
        let reason = if rejects { ReasonCode::UNSPECIFIED_ERROR } else { ReasonCode::SUCCESS };
        match (publish.qos, publish.packet_id.map_or(0, std::num::NonZero::get)) {
            (QoS::AtMostOnce, _) => ledger.deliver(number, publish.qos),
            (QoS::AtLeastOnce, id) => {
                ledger.deliver(number, publish.qos);
                self.queue_response(AckKind::PubAck, id, reason);
            }
            (QoS::ExactlyOnce, id) => match self.received.get(&id) {
                Some(known) => {
                    assert_eq!(
                        *known, number,
                        "packet ID {id} is already in use; the client would lose message {number}"
                    );
                    ledger.tally.count(Event::PublishKnown);
                    self.queue_response(AckKind::PubRec, id, ReasonCode::SUCCESS);
                }
                None => {
                    if rejects {
                        ledger.reject(number, publish.qos);
                    } else {
                        ledger.deliver(number, publish.qos);
                        self.received.insert(id, number);
                    }
                    self.queue_response(AckKind::PubRec, id, reason);
                }
            },
        }
    }

    fn resolve(&mut self, publish: &Publish<'_>, ledger: &mut Ledger) -> String {
        let Some(alias) = publish.topic_alias else { return publish.topic.to_owned() };
        assert!((1..=self.alias_in_maximum).contains(&alias), "alias {alias} [MQTT-3.3.2-8]");
        if publish.topic.is_empty() {
            ledger.tally.count(Event::AliasUsed);
        } else {
            self.aliases_in.insert(alias, publish.topic.to_owned());
        }
        self.aliases_in.get(&alias).expect("the alias must have been set earlier").clone()
    }
}
