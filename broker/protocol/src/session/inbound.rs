//! Publishes from the client: Receive Maximum, topic aliases, and the QoS 1 and 2 exchanges (MQTT 5.0, 4.3, 4.9).
//!
//! A publish is returned as [`Incoming`] with a token. Its successful PUBACK or PUBREC is written only when the token
//! comes back in a [`Committed`].

use std::{collections::BTreeMap, sync::Arc};

use primer_core::commit::Committed;

use super::{Session, Step, connect::write, link::Link};
use crate::{
    ReasonCode,
    codec::{
        ack::{AckKind, encode_ack},
        packet::{Ack, Packet, PacketId, Publish, QoS},
        properties::{Properties, PropertiesBuf, Property},
    },
    violation::Violation,
};

/// Reason string for a publish that a destination had already.
const DUPLICATE: &str = "duplicate: its primer-seq or primer-id is known, so it was not stored again";

/// Topic of a publish, from the packet or from a topic alias.
#[derive(Debug, Clone)]
pub enum TopicRef<'a> {
    /// Topic name in the packet.
    Packet(&'a str),
    /// Topic name set earlier for the alias in the packet.
    Alias(Arc<str>),
}

impl std::ops::Deref for TopicRef<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Packet(topic) => topic,
            Self::Alias(topic) => topic,
        }
    }
}

/// A publish accepted by the session, but not acknowledged yet.
#[derive(Debug, Clone)]
pub struct Incoming<'a> {
    /// Topic name, with any alias resolved.
    pub topic: TopicRef<'a>,
    /// QoS of the publish.
    pub qos: QoS,
    /// Retain flag of the publish.
    pub retain: bool,
    /// Message expiry interval in seconds.
    pub expiry_s: Option<u32>,
    /// All properties.
    pub properties: Properties<'a>,
    /// True if all properties can be forwarded unchanged.
    pub forwards_unchanged: bool,
    /// The application message.
    pub payload: &'a [u8],
}

/// Identifies a QoS 1 or 2 publish of one connection until its acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishToken {
    packet_id: PacketId,
    qos: QoS,
    epoch: u32,
    /// Distinguishes a QoS 2 exchange from an earlier one with the same packet identifier.
    serial: u32,
    /// Checksum of topic and payload; 0 for QoS 1.
    fingerprint: u32,
}

impl PublishToken {
    /// Token of a publish without a connection, for a caller that reads the outcome itself.
    pub const DETACHED: Self =
        Self { packet_id: PacketId::MIN, qos: QoS::AtLeastOnce, epoch: 0, serial: 0, fingerprint: 0 };

    /// Returns the packet identifier of a QoS 2 publish. Until the PUBREL, a publish with the same
    /// identifier may be a retransmission.
    #[must_use]
    pub fn exactly_once(&self) -> Option<PacketId> {
        (self.qos == QoS::ExactlyOnce).then_some(self.packet_id)
    }

    /// Returns the checksum of topic and payload, which distinguishes a retransmitted QoS 2 publish from a new
    /// publish with the same identifier.
    #[must_use]
    pub const fn fingerprint(&self) -> u32 {
        self.fingerprint
    }
}

#[derive(Debug, Clone, Copy)]
struct Exchange {
    serial: u32,
    /// `None` if the exchange was restored from a dump, which has no fingerprints.
    fingerprint: Option<u32>,
    /// Connection on which the client last sent the publish and waits for the PUBREC.
    epoch: u32,
    /// Connection on which the publish took a place of the Receive Maximum.
    counted: u32,
    /// True once all destinations have accepted the message, so that PUBREC may be sent.
    is_committed: bool,
}

/// QoS 2 exchanges started by the client. They outlive the connection.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    received: BTreeMap<PacketId, Exchange>,
    pub(super) serials: u32,
}

impl Inbound {
    pub(super) fn clear(&mut self) {
        self.received.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.received.is_empty()
    }
}

impl Session {
    /// Restores a QoS 2 exchange whose message was committed before the server restarted. `fingerprint` is the
    /// value from the token, if known.
    pub fn restore_received(&mut self, packet_id: PacketId, fingerprint: Option<u32>) {
        let serial = self.inbound.next_serial();
        let epoch = self.epoch;
        let counted = epoch.wrapping_sub(1); // takes its place when the client sends the publish again
        self.inbound.received.insert(packet_id, Exchange { serial, fingerprint, epoch, counted, is_committed: true });
    }

    /// Returns the committed QoS 2 publishes that wait for their PUBREL, each with its fingerprint.
    pub fn received(&self) -> impl Iterator<Item = (PacketId, Option<u32>)> {
        let committed = self.inbound.received.iter().filter(|(_, exchange)| exchange.is_committed);
        committed.map(|(packet_id, exchange)| (*packet_id, exchange.fingerprint))
    }

    pub(super) fn handle_publish<'a>(
        &mut self,
        publish: Publish<'a>,
        out: &mut Vec<u8>,
    ) -> Result<Step<'a>, Violation> {
        let epoch = self.epoch;
        let Some(link) = &mut self.link else { return Ok(Step::Nothing) };
        if publish.qos > link.qos_max {
            let detail = "QoS above the maximum that CONNACK announced";
            return Err(Violation::with(ReasonCode::QOS_NOT_SUPPORTED, "MQTT-3.2.2-11", detail));
        }
        if publish.retain && !link.retain_available {
            let detail = "retain is not available";
            return Err(Violation::with(ReasonCode::RETAIN_NOT_SUPPORTED, "MQTT-3.2.2-14", detail));
        }
        let topic = match publish.topic_alias {
            None => TopicRef::Packet(publish.topic),
            Some(alias) => match link.aliases_in.resolve(alias, publish.topic)? {
                None => TopicRef::Packet(publish.topic),
                Some(topic) => TopicRef::Alias(topic),
            },
        };
        let token = match publish.packet_id {
            None => None,
            Some(packet_id) if publish.qos == QoS::ExactlyOnce => {
                let fingerprint = crc32c::crc32c_append(crc32c::crc32c(topic.as_bytes()), publish.payload);
                if self.inbound.is_repeated(packet_id, fingerprint, link, epoch, out)? {
                    return Ok(Step::Nothing);
                }
                take_place(link)?;
                let serial = self.inbound.begin(packet_id, fingerprint, epoch);
                Some(PublishToken { packet_id, qos: publish.qos, epoch, serial, fingerprint })
            }
            Some(packet_id) => {
                take_place(link)?;
                Some(PublishToken { packet_id, qos: publish.qos, epoch, serial: 0, fingerprint: 0 })
            }
        };
        Ok(Step::Publish {
            incoming: Incoming {
                topic,
                qos: publish.qos,
                retain: publish.retain,
                expiry_s: publish.expiry,
                properties: publish.properties,
                forwards_unchanged: publish.forwards_unchanged,
                payload: publish.payload,
            },
            token,
        })
    }

    /// Answers a publish with PUBACK or PUBREC, and consumes the proof. No other function writes a successful answer,
    /// except for [`discard`](Self::discard) on a bridge before 5.0.
    ///
    /// With a proof the code compiles:
    ///
    /// ```
    /// use primer_core::commit::Committed;
    /// use primer_mqtt::session::{PublishToken, Session};
    ///
    /// fn answer(session: &mut Session, proof: Committed<PublishToken>, out: &mut Vec<u8>) {
    ///     session.acknowledge(proof, out);
    /// }
    /// ```
    ///
    /// With only the token of the publish, which exists before anything is stored, the code does not compile:
    ///
    /// ```compile_fail,E0308
    /// use primer_core::commit::Committed;
    /// use primer_mqtt::session::{PublishToken, Session};
    ///
    /// fn answer(session: &mut Session, token: PublishToken, out: &mut Vec<u8>) {
    ///     session.acknowledge(token, out);
    /// }
    /// ```
    ///
    /// A proof cannot be used for two answers:
    ///
    /// ```compile_fail,E0382
    /// use primer_core::commit::Committed;
    /// use primer_mqtt::session::{PublishToken, Session};
    ///
    /// fn answer(session: &mut Session, proof: Committed<PublishToken>, out: &mut Vec<u8>) {
    ///     session.acknowledge(proof, out);
    ///     session.acknowledge(proof, out);
    /// }
    /// ```
    pub fn acknowledge(&mut self, proof: Committed<PublishToken>, out: &mut Vec<u8>) {
        let reason = if proof.reached() { ReasonCode::SUCCESS } else { ReasonCode::NO_MATCHING_SUBSCRIBERS };
        let is_duplicate = proof.is_duplicate();
        let token = proof.into_token();
        let epoch = self.epoch;
        let waits_on = match token.qos {
            QoS::ExactlyOnce => self.inbound.commit(token),
            _ => Some(token.epoch),
        };
        let Some(link) = self.link.as_mut().filter(|_| waits_on == Some(epoch)) else { return };
        // Five bytes always fit: a client with a smaller maximum packet size could not receive its CONNACK.
        let reason = if link.tells_no_match { reason } else { ReasonCode::SUCCESS };
        if token.qos == QoS::AtLeastOnce {
            link.give_place(true);
        }
        if is_duplicate && link.version.is_v5() {
            // A retry has succeeded, so the code is no error. It is the only one besides 0 that says so.
            write_explained(link, token, ReasonCode::NO_MATCHING_SUBSCRIBERS, DUPLICATE, out);
        } else if token.qos == QoS::AtLeastOnce {
            encode_ack(AckKind::PubAck, token.packet_id, reason, link.version, out);
        } else {
            encode_ack(AckKind::PubRec, token.packet_id, reason, link.version, out);
        }
    }

    /// Answers a publish that was refused, and of which nothing was stored.
    ///
    /// # Errors
    /// Clients before 5.0 cannot receive a refusal. Their connection must end, so that they send the message again.
    pub fn refuse(
        &mut self,
        token: PublishToken,
        reason: ReasonCode,
        why: &str,
        out: &mut Vec<u8>,
    ) -> Result<(), Violation> {
        let (waits_on, counted) = match token.qos {
            QoS::ExactlyOnce => self.inbound.forget(token).map(|exchange| (exchange.epoch, exchange.counted)),
            _ => Some((token.epoch, token.epoch)),
        }
        .unzip();
        let Some(link) = self.link.as_mut().filter(|_| waits_on == Some(self.epoch)) else { return Ok(()) };
        if !link.version.is_v5() {
            return Err(Violation::with(reason, "MQTT-3.3.5-2", "the publish was refused and 3.x has no word for it"));
        }
        link.give_place(counted == Some(self.epoch));
        write_explained(link, token, reason, why, out);
        Ok(())
    }

    /// Answers a publish of another broker that will never be accepted, so that it does not come again. Before 5.0, the
    /// only such answer is an acknowledgement; the caller has counted the loss.
    pub fn discard(&mut self, token: PublishToken, reason: ReasonCode, out: &mut Vec<u8>) {
        if self.refuse(token, reason, "", out).is_err()
            && let Some(link) = &mut self.link
        {
            link.give_place(true);
            let kind = if token.qos == QoS::AtLeastOnce { AckKind::PubAck } else { AckKind::PubRec };
            encode_ack(kind, token.packet_id, ReasonCode::SUCCESS, link.version, out);
        }
    }

    /// Removes a publish that will not be completed because its connection ends. A retransmission by the client
    /// then counts as a new publish.
    pub fn abandon(&mut self, token: PublishToken) {
        if token.qos == QoS::ExactlyOnce {
            self.inbound.forget(token);
        }
    }

    pub(super) fn handle_pubrel(&mut self, ack: &Ack<'_>, out: &mut Vec<u8>) -> Result<(), Violation> {
        let Some(link) = self.link.as_mut() else { return Ok(()) };
        let mut reason = ReasonCode::SUCCESS;
        match self.inbound.received.get(&ack.packet_id) {
            Some(exchange) if !exchange.is_committed => {
                return Err(Violation::protocol("MQTT-4.3.3-3", "PUBREL comes before its PUBREC"));
            }
            Some(exchange) => {
                link.give_place(exchange.counted == self.epoch);
                self.inbound.received.remove(&ack.packet_id);
            }
            None => {
                if link.version.is_v5() {
                    reason = ReasonCode::PACKET_IDENTIFIER_NOT_FOUND;
                }
                link.give_place(false); // the client gains a place with each PUBCOMP, also one with an error (4.9)
            }
        }
        encode_ack(AckKind::PubComp, ack.packet_id, reason, link.version, out);
        Ok(())
    }
}

fn take_place(link: &mut Link) -> Result<(), Violation> {
    if !link.take_place() {
        let detail = "more publishes in flight than the server's Receive Maximum";
        return Err(Violation::with(ReasonCode::RECEIVE_MAXIMUM_EXCEEDED, "MQTT-3.3.4-9", detail));
    }
    Ok(())
}

impl Inbound {
    /// Returns true if the publish is a retransmission, and then repeats the PUBREC if the message is committed.
    ///
    /// A different message with the same identifier is a new publish: the client has restarted its identifiers, like
    /// a device that restarts before its PUBREL, and will not end the old exchange. The DUP flag is not reliable:
    /// some clients never set it, and a client that restarts and loses its connection again sets it for a message
    /// that the server has not received.
    fn is_repeated(
        &mut self,
        packet_id: PacketId,
        fingerprint: u32,
        link: &mut Link,
        epoch: u32,
        out: &mut Vec<u8>,
    ) -> Result<bool, Violation> {
        let Some(exchange) = self.received.get_mut(&packet_id) else { return Ok(false) };
        if exchange.fingerprint.is_some_and(|known| known != fingerprint) {
            if exchange.counted == epoch {
                link.give_place(true);
            }
            return Ok(false);
        }
        if exchange.counted != epoch {
            take_place(link)?; // a retransmission on a new connection takes a place there
            exchange.counted = epoch;
        }
        exchange.epoch = epoch;
        if exchange.is_committed {
            encode_ack(AckKind::PubRec, packet_id, ReasonCode::SUCCESS, link.version, out);
        }
        Ok(true)
    }

    fn next_serial(&mut self) -> u32 {
        self.serials = self.serials.wrapping_add(1);
        self.serials
    }

    /// Adds a new QoS 2 publish and returns its serial.
    fn begin(&mut self, packet_id: PacketId, fingerprint: u32, epoch: u32) -> u32 {
        let serial = self.next_serial();
        let fingerprint = Some(fingerprint);
        self.received.insert(packet_id, Exchange { serial, fingerprint, epoch, counted: epoch, is_committed: false });
        serial
    }

    /// Marks a QoS 2 publish as committed. Returns the connection on which the client waits for the PUBREC.
    fn commit(&mut self, token: PublishToken) -> Option<u32> {
        let exchange = self.received.get_mut(&token.packet_id).filter(|exchange| exchange.serial == token.serial)?;
        exchange.is_committed = true;
        Some(exchange.epoch)
    }

    /// Removes and returns the QoS 2 exchange of `token`.
    fn forget(&mut self, token: PublishToken) -> Option<Exchange> {
        self.received.get(&token.packet_id).filter(|exchange| exchange.serial == token.serial)?;
        self.received.remove(&token.packet_id)
    }
}

/// Writes a PUBACK or PUBREC of MQTT 5.0 with a reason string, if the client takes one.
#[cold]
fn write_explained(link: &Link, token: PublishToken, reason: ReasonCode, why: &str, out: &mut Vec<u8>) {
    let mut properties = PropertiesBuf::new();
    if link.problem_information {
        properties.push(&Property::ReasonString(why));
    }
    let start = out.len();
    for properties in [properties.as_properties(), Properties::EMPTY] {
        let ack = Ack { packet_id: token.packet_id, reason, properties };
        let packet = if token.qos == QoS::AtLeastOnce { Packet::PubAck(ack) } else { Packet::PubRec(ack) };
        write(&packet, link.version, out);
        if out.len() - start <= link.packet_bytes_max as usize {
            break; // the packet fits, with or without the reason string [MQTT-3.4.2-2]
        }
        out.truncate(start);
    }
}
