//! A sans-I/O client connection: bytes in, bytes out. The worker owns the socket and the clock.
//!
//! A client sends CONNECT and SUBSCRIBE, then publishes and receives. All packets are decoded with the strict
//! `primer-mqtt` codec, which catches protocol violations by the broker.

mod publishing;
mod receiving;

use std::{ops::Range, sync::Arc};

use primer_mqtt::{
    ReasonCode, Version,
    codec::{
        self, AckKind, DecodeOptions, Decoded, EndpointRole, FiltersBuf, encode_ack,
        packet::{Connect, Packet, PacketId, QoS, SubAck, Subscribe, SubscribeOptions},
        properties::{Properties, PropertiesBuf, Property},
    },
};

pub(crate) use self::{
    publishing::{PublishPlan, PublisherState},
    receiving::SubscriberState,
};
use crate::{limits::PACKET_BYTES_MAX, tally::Tally};

/// Maximum number of filters per SUBSCRIBE.
const FILTERS_PER_PACKET: usize = 200;

/// Settings shared by all clients in a run.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) version: Version,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) keep_alive_s: u16,
    /// Run number, used to recognize this run's messages.
    pub(crate) run: u32,
    /// Maximum number of unacknowledged QoS 1 and 2 publishes per client.
    pub(crate) inflight: u16,
}

/// Describes what a client does during a run.
#[derive(Debug, Clone)]
pub(crate) struct ClientPlan {
    pub(crate) id: String,
    pub(crate) clean: bool,
    /// Session expiry interval in seconds (MQTT 5.0). Earlier versions use only `clean`.
    pub(crate) session_expiry_s: u32,
    pub(crate) subscribe: Vec<(String, QoS)>,
    pub(crate) expects: ExpectedMessages,
    /// QoS at which this run's messages must arrive.
    pub(crate) qos: QoS,
    pub(crate) publish: Option<PublishPlan>,
    /// Connection wave. Clients in a wave connect once all clients in earlier waves are ready.
    pub(crate) wave: usize,
    pub(crate) worker: usize,
}

/// Messages that a client expects.
#[derive(Debug, Clone)]
pub(crate) enum ExpectedMessages {
    /// No messages.
    Nothing,
    /// All messages from these publishers.
    All(Range<u32>),
    /// A share of the messages from these publishers. Each message is delivered to exactly one subscriber.
    Part(Range<u32>),
    /// Messages from other programs, starting at any sequence number.
    Others,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientState {
    Connecting,
    /// Waiting for the SUBACK to the SUBSCRIBE with this zero-based index, before sending the next one.
    Subscribing(usize),
    Ready,
}

/// State of one client connection.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) plan: ClientPlan,
    /// Bytes to send.
    pub(crate) out: Vec<u8>,
    pub(crate) publishing: Option<PublisherState>,
    pub(crate) receiving: SubscriberState,
    state: ClientState,
    /// Number of unanswered PINGREQ packets.
    pings: u32,
    /// Idle time after which the client sends a PINGREQ.
    ping_after_ns: Option<u64>,
    rules: DecodeOptions,
    settings: Arc<Settings>,
}

impl Client {
    pub(crate) fn new(plan: ClientPlan, publishing: Option<PublisherState>, settings: &Arc<Settings>) -> Self {
        let rules = DecodeOptions {
            role: EndpointRole::Client,
            version: Some(settings.version),
            max_packet_size: PACKET_BYTES_MAX,
        };
        let receiving = SubscriberState::new(&plan.expects, plan.qos);
        Self {
            plan,
            out: Vec::new(),
            publishing,
            receiving,
            state: ClientState::Connecting,
            pings: 0,
            ping_after_ns: ping_after_ns(settings.keep_alive_s),
            rules,
            settings: Arc::clone(settings),
        }
    }

    /// Writes a CONNECT packet.
    pub(crate) fn connect(&mut self) {
        let mut properties = PropertiesBuf::new();
        if self.settings.version.is_v5() {
            properties.push(&Property::SessionExpiry(self.plan.session_expiry_s));
        }
        let connect = Connect {
            version: self.settings.version,
            is_bridge: false,
            clean_start: self.plan.clean,
            keep_alive: self.settings.keep_alive_s,
            client_id: &self.plan.id,
            will: None,
            username: self.settings.username.as_deref(),
            password: self.settings.password.as_deref().map(str::as_bytes),
            properties: properties.as_properties(),
        };
        encode(&Packet::Connect(Box::new(connect)), self.settings.version, &mut self.out);
    }

    pub(crate) const fn is_ready(&self) -> bool {
        matches!(self.state, ClientState::Ready)
    }

    /// Returns true if the broker has accepted the connection.
    pub(crate) const fn is_connected(&self) -> bool {
        !matches!(self.state, ClientState::Connecting)
    }

    /// Returns the idle time after which the client must send a PINGREQ, or `None` if keep-alive is disabled.
    pub(crate) const fn ping_after_ns(&self) -> Option<u64> {
        self.ping_after_ns
    }

    /// Writes a PINGREQ packet.
    pub(crate) fn ping(&mut self) {
        self.pings = self.pings.saturating_add(1);
        self.out.extend_from_slice(&[0xC0, 0]);
    }

    /// Writes a DISCONNECT packet.
    pub(crate) fn disconnect(&mut self) {
        self.out.extend_from_slice(&[0xE0, 0]);
    }

    /// Processes all complete packets in `bytes`; returns the number of bytes consumed.
    ///
    /// # Errors
    /// Fails if the broker violated the protocol or rejected a request.
    pub(crate) fn take_in(&mut self, bytes: &[u8], now_ns: u64, tally: &mut Tally) -> Result<usize, String> {
        let mut used = 0;
        while let Some(rest) = bytes.get(used..).filter(|rest| !rest.is_empty()) {
            match codec::decode(rest, &self.rules) {
                Ok(Decoded::Packet { packet, len }) => {
                    used += len;
                    self.handle(&packet, now_ns, tally)?;
                }
                Ok(Decoded::Incomplete { .. }) => break,
                Err(violation) => {
                    return Err(format!(
                        "protocol violation by the broker: {} [{}]",
                        violation.detail, violation.clause
                    ));
                }
            }
        }
        self.receiving.end_batch(tally);
        Ok(used)
    }

    #[inline]
    fn handle(&mut self, packet: &Packet<'_>, now_ns: u64, tally: &mut Tally) -> Result<(), String> {
        if self.state == ClientState::Connecting {
            return self.handle_first(packet);
        }
        match packet {
            Packet::Publish(publish) => {
                self.receiving.take(publish, now_ns, tally)?;
                match (publish.qos, publish.packet_id) {
                    (QoS::AtLeastOnce, Some(id)) => self.answer(AckKind::PubAck, id),
                    (QoS::ExactlyOnce, Some(id)) => self.answer(AckKind::PubRec, id),
                    _ => {}
                }
                Ok(())
            }
            Packet::PubRel(ack) => {
                self.answer(AckKind::PubComp, ack.packet_id);
                Ok(())
            }
            Packet::PubAck(ack) => self.publisher()?.on_puback(ack, now_ns, tally),
            Packet::PubRec(ack) => {
                if self.publisher()?.on_pubrec(ack, tally)? {
                    self.answer(AckKind::PubRel, ack.packet_id);
                }
                Ok(())
            }
            Packet::PubComp(ack) => self.publisher()?.on_pubcomp(ack, now_ns, tally),
            other => self.handle_rare(other, tally),
        }
    }

    fn handle_first(&mut self, packet: &Packet<'_>) -> Result<(), String> {
        let Packet::ConnAck(connack) = packet else {
            return Err("expected CONNACK as the first packet from the broker".to_owned());
        };
        if connack.reason != ReasonCode::SUCCESS {
            return Err(match return_code(connack.reason.0).filter(|_| !self.settings.version.is_v5()) {
                Some(why) => format!("connection refused: {why}"),
                None => refusal("connection refused", connack.reason, connack.properties),
            });
        }
        // MQTT 3.1 does not report whether the session is present.
        let is_return = !self.plan.clean && self.plan.subscribe.is_empty() && self.settings.version != Version::V31;
        if is_return && !connack.session_present {
            return Err("the broker lost the persistent session".to_owned());
        }
        if let Some(seconds) = connack.properties.server_keep_alive() {
            self.ping_after_ns = ping_after_ns(seconds);
        }
        if let Some(publishing) = &mut self.publishing {
            publishing.agree(connack.properties)?;
        }
        self.subscribe(0);
        Ok(())
    }

    #[cold]
    fn handle_rare(&mut self, packet: &Packet<'_>, tally: &mut Tally) -> Result<(), String> {
        match packet {
            Packet::SubAck(suback) => self.on_suback(suback),
            Packet::PingResp => {
                self.pings = self.pings.checked_sub(1).ok_or("the broker sent an unexpected PINGRESP")?;
                if let Some(publishing) = self.publishing.as_mut().filter(|_| self.pings == 0) {
                    publishing.on_last_pong(tally);
                }
                Ok(())
            }
            Packet::Disconnect(outcome) => Err(refusal("the broker disconnected", outcome.reason, outcome.properties)),
            _ => Err("the broker sent an unexpected packet".to_owned()),
        }
    }

    fn on_suback(&mut self, suback: &SubAck<'_>) -> Result<(), String> {
        let ClientState::Subscribing(at) = self.state else {
            return Err("the broker sent an unexpected SUBACK".to_owned());
        };
        let asked = self.plan.subscribe.chunks(FILTERS_PER_PACKET).nth(at).unwrap_or_default();
        if suback.packet_id != subscribe_id(at) || suback.codes.len() != asked.len() {
            return Err("the broker sent a SUBACK that does not match the SUBSCRIBE".to_owned());
        }
        for ((_, qos), code) in asked.iter().zip(suback.codes) {
            if *code >= 0x80 {
                return Err(refusal("subscription refused", ReasonCode(*code), suback.properties));
            }
            if *code != *qos as u8 {
                return Err(format!("the broker granted QoS {code} instead of the requested QoS {}", *qos as u8));
            }
        }
        self.subscribe(at + 1);
        Ok(())
    }

    /// Sends the SUBSCRIBE with index `at`, or marks the client ready if none are left.
    fn subscribe(&mut self, at: usize) {
        let mut filters = self.plan.subscribe.chunks(FILTERS_PER_PACKET).skip(at);
        let Some(filters) = filters.next() else {
            self.state = ClientState::Ready;
            return;
        };
        self.state = ClientState::Subscribing(at);
        let mut buffer = FiltersBuf::subscribe();
        for (filter, qos) in filters {
            buffer.push(filter, SubscribeOptions::from_qos(*qos));
        }
        let subscribe = Subscribe {
            packet_id: subscribe_id(at),
            subscription_id: None,
            properties: Properties::EMPTY,
            filters: buffer.as_filters(),
        };
        encode(&Packet::Subscribe(subscribe), self.settings.version, &mut self.out);
    }

    #[inline]
    fn answer(&mut self, kind: AckKind, id: PacketId) {
        encode_ack(kind, id, ReasonCode::SUCCESS, self.settings.version, &mut self.out);
    }

    fn publisher(&mut self) -> Result<&mut PublisherState, String> {
        self.publishing
            .as_mut()
            .ok_or_else(|| "the broker sent an acknowledgment to a client that does not publish".to_owned())
    }
}

/// Returns 70% of the keep-alive interval, leaving a margin for network delays.
fn ping_after_ns(keep_alive_s: u16) -> Option<u64> {
    (keep_alive_s > 0).then(|| u64::from(keep_alive_s) * 700_000_000)
}

/// Returns the packet identifier of the SUBSCRIBE with index `at`.
fn subscribe_id(at: usize) -> PacketId {
    u16::try_from(at + 1).ok().and_then(PacketId::new).unwrap_or(PacketId::MIN)
}

/// Describes a pre-5.0 CONNACK return code (3.1.1, table 3.1).
const fn return_code(code: u8) -> Option<&'static str> {
    match code {
        1 => Some("unacceptable protocol version"),
        2 => Some("identifier rejected"),
        3 => Some("server unavailable"),
        4 => Some("bad user name or password"),
        5 => Some("not authorized"),
        _ => None,
    }
}

/// Formats a rejection with the reason code's name and the broker's reason string.
fn refusal(what: &str, reason: ReasonCode, properties: Properties<'_>) -> String {
    match properties.reason_string() {
        Some(why) => format!("{what}: {} ({why:?})", reason.name()),
        None => format!("{what}: {}", reason.name()),
    }
}

/// Encodes a packet. This crate only builds valid packets; after an empty one, the broker would close the connection.
fn encode(packet: &Packet<'_>, version: Version, out: &mut Vec<u8>) {
    let encoded = codec::encode(packet, version, out);
    debug_assert!(encoded.is_ok(), "{encoded:?}");
}

#[cfg(test)]
mod tests;
