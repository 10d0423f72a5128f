//! The MQTT client role: a sans-I/O session driven by the command-line clients, bridges and tests.
//!
//! [`ClientSession::received`] accepts bytes from the broker, [`ClientSession::output`] holds the bytes to send, and
//! [`ClientSession::next_event`] returns events. A session outlives its connections: [`ClientSession::begin`] starts
//! the next connection, on which incomplete publishes are resent.

mod in_flight;
mod packets;

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

pub use self::packets::{connect_packet, publish_packet};
use self::{
    in_flight::{PendingPublish, PendingPublishes, PublishStage},
    packets::{options_byte, packet_id},
};
use crate::{
    ReasonCode, Version, Violation,
    codec::{
        self, AckKind, DecodeOptions, Decoded, EncodeError, EndpointRole, FiltersBuf, encode_ack,
        packet::{
            Ack, ConnAck, Packet, PacketId, Publish, QoS, ReasonPacket, SubAck, Subscribe, SubscribeOptions,
            Unsubscribe,
        },
        properties::{Properties, PropertiesBuf},
    },
    limits::PACKET_BYTES_MAX,
};

/// A client's will message.
#[derive(Debug, Clone)]
pub struct ClientWill {
    /// Topic to publish the will to.
    pub topic: String,
    /// Payload of the will message.
    pub payload: Vec<u8>,
    /// QoS to publish the will with.
    pub qos: QoS,
    /// Whether the will is retained.
    pub retain: bool,
    /// Will properties (MQTT 5.0).
    pub properties: PropertiesBuf,
}

/// Session options, which apply to all of its connections.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    /// MQTT protocol version.
    pub version: Version,
    /// Client identifier; the broker assigns one if this is `None` or empty.
    pub client_id: Option<String>,
    /// True if each connection starts with an empty session.
    pub clean_start: bool,
    /// Keep alive in seconds; 0 disables it.
    pub keep_alive: u16,
    /// User name to send in CONNECT.
    pub username: Option<String>,
    /// Password to send in CONNECT.
    pub password: Option<Vec<u8>>,
    /// Message that the broker publishes if the connection is lost.
    pub will: Option<ClientWill>,
    /// Maximum number of QoS 1 and 2 publishes in flight. The broker's Receive Maximum also applies.
    pub inflight_max: u16,
    /// CONNECT properties (MQTT 5.0).
    pub connect_properties: PropertiesBuf,
    /// DISCONNECT properties (MQTT 5.0).
    pub disconnect_properties: PropertiesBuf,
    /// True to record a trace line for each packet, in the same format as mosquitto's clients.
    pub is_traced: bool,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self {
            version: Version::V5,
            client_id: None,
            clean_start: true,
            keep_alive: 60,
            username: None,
            password: None,
            will: None,
            inflight_max: 20,
            connect_properties: PropertiesBuf::new(),
            disconnect_properties: PropertiesBuf::new(),
            is_traced: false,
        }
    }
}

/// A message to publish.
#[derive(Debug, Clone, PartialEq)]
pub struct OutgoingMessage {
    /// Topic to publish to.
    pub topic: String,
    /// Message payload.
    pub payload: Vec<u8>,
    /// QoS to publish with.
    pub qos: QoS,
    /// Whether the broker should retain the message.
    pub retain: bool,
    /// PUBLISH properties (MQTT 5.0). With a topic alias, the topic is only sent once per connection.
    pub properties: PropertiesBuf,
}

/// A received message.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientMessage {
    /// Topic name, with any alias resolved.
    pub topic: String,
    /// Message payload.
    pub payload: Vec<u8>,
    /// QoS at which the message was delivered.
    pub qos: QoS,
    /// Whether the retain flag was set.
    pub retain: bool,
    /// PUBLISH properties (MQTT 5.0).
    pub properties: PropertiesBuf,
    /// Packet identifier; 0 for QoS 0.
    pub mid: u16,
}

/// An event reported by a session.
#[derive(Debug, PartialEq)]
pub enum SessionEvent {
    /// The broker accepted the connection.
    Connected,
    /// The broker rejected the connection. Depending on the version, the code is 1 to 5 or an MQTT 5.0 reason code.
    Refused {
        /// Return code or reason code.
        code: u8,
        /// The broker's Reason String, if any.
        why: Option<String>,
    },
    /// A message arrived. The caller acknowledges it with [`ClientSession::acknowledge`].
    Message(ClientMessage),
    /// A publish completed: it was written to the output (QoS 0) or acknowledged (QoS 1 and 2).
    Published {
        /// Packet identifier.
        mid: u16,
        /// Reason code, which is an error code if the broker rejected the message.
        reason: ReasonCode,
        /// The broker's Reason String, if any.
        why: Option<String>,
    },
    /// The broker responded to SUBSCRIBE.
    Subscribed {
        /// Packet identifier.
        mid: u16,
        /// Reason codes, one for each filter.
        codes: Vec<u8>,
        /// The broker's Reason String, if any.
        why: Option<String>,
    },
    /// The broker responded to UNSUBSCRIBE.
    Unsubscribed,
    /// The broker is closing the connection (MQTT 5.0).
    Ended {
        /// The DISCONNECT reason code.
        reason: ReasonCode,
        /// The broker's Reason String, if any.
        why: Option<String>,
    },
}

/// Why a message could not be published. The session is unchanged.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClientPublishError {
    /// The QoS exceeds the Maximum QoS in CONNACK.
    #[error("QoS exceeds the broker's maximum of {max}")]
    QoS {
        /// The broker's maximum QoS.
        max: u8,
    },
    /// CONNACK said that retained messages are not supported.
    #[error("the broker does not support retained messages")]
    Retain,
    /// The packet exceeds the Maximum Packet Size in CONNACK.
    #[error("packet size of {bytes} bytes exceeds the broker's maximum of {max} bytes")]
    TooLarge {
        /// Size of the packet in bytes.
        bytes: usize,
        /// The broker's Maximum Packet Size.
        max: u32,
    },
    /// The message cannot be encoded as an MQTT packet.
    #[error("failed to encode message: {0}")]
    Encode(EncodeError),
}

/// A client's session, without its connection.
#[derive(Debug)]
pub struct ClientSession {
    options: SessionOptions,
    unread: Vec<u8>,
    /// Number of bytes of `unread` that have already been decoded.
    taken: usize,
    output: Vec<u8>,
    events: VecDeque<SessionEvent>,
    /// Trace lines; `None` without [`SessionOptions::is_traced`].
    trace: Option<Vec<String>>,
    /// Client ID shown in trace lines.
    shown_id: String,
    mid: u16,
    flights: PendingPublishes,
    /// QoS 2 messages awaiting PUBREL, by packet ID.
    arrived: BTreeMap<u16, ClientMessage>,
    /// Topic aliases that the broker has set on this connection.
    aliases: BTreeMap<u16, String>,
    server: BrokerCapabilities,
    /// Topic aliases that the client has set on this connection.
    named: BTreeMap<u16, String>,
}

/// The broker's capabilities, from CONNACK.
#[derive(Debug, Clone, Copy)]
struct BrokerCapabilities {
    is_connected: bool,
    receive_max: u16,
    qos_max: u8,
    retains: bool,
    packet_bytes_max: u32,
}

impl BrokerCapabilities {
    const UNKNOWN: Self = Self {
        is_connected: false,
        receive_max: u16::MAX,
        qos_max: 2,
        retains: true,
        packet_bytes_max: PACKET_BYTES_MAX,
    };
}

impl ClientSession {
    /// Creates a session that has not connected yet.
    #[must_use]
    pub fn new(options: SessionOptions) -> Self {
        let shown_id = options.client_id.clone().filter(|id| !id.is_empty()).unwrap_or_else(|| "(null)".to_owned());
        Self {
            trace: options.is_traced.then(Vec::new),
            options,
            unread: Vec::new(),
            taken: 0,
            output: Vec::new(),
            events: VecDeque::new(),
            shown_id,
            mid: 0,
            flights: PendingPublishes::default(),
            arrived: BTreeMap::new(),
            aliases: BTreeMap::new(),
            server: BrokerCapabilities::UNKNOWN,
            named: BTreeMap::new(),
        }
    }

    /// Starts a connection, replacing any pending output with a CONNECT packet.
    ///
    /// # Errors
    /// Returns an error if the packet cannot be encoded, for example because a string is too long.
    pub fn begin(&mut self) -> Result<(), EncodeError> {
        self.unread.clear();
        self.taken = 0;
        self.output.clear();
        self.aliases.clear();
        self.server = BrokerCapabilities::UNKNOWN;
        self.named.clear();
        self.note(|id| format!("Client {id} sending CONNECT"));
        codec::encode(&connect_packet(&self.options), self.options.version, &mut self.output)
    }

    /// Sends a message, or queues it behind the publishes in flight. Returns its packet identifier.
    ///
    /// # Errors
    /// Returns an error if the message would make the broker close the connection.
    pub fn publish(&mut self, message: OutgoingMessage) -> Result<u16, ClientPublishError> {
        if message.qos as u8 > self.server.qos_max {
            return Err(ClientPublishError::QoS { max: self.server.qos_max });
        }
        if message.retain && !self.server.retains {
            return Err(ClientPublishError::Retain);
        }
        let mid = self.next_mid();
        if message.qos == QoS::AtMostOnce {
            self.send_publish(&publish_packet(&message, None, self.options.version), mid)?;
            self.events.push_back(SessionEvent::Published { mid, reason: ReasonCode::SUCCESS, why: None });
            return Ok(mid);
        }
        self.check_size(&message)?;
        self.flights.push(PendingPublish { mid, message, stage: PublishStage::Waiting });
        self.send_waiting();
        Ok(mid)
    }

    /// Subscribes to filters, all with the same options.
    ///
    /// # Errors
    /// Returns an error if the packet cannot be encoded.
    pub fn subscribe(
        &mut self,
        filters: &[impl AsRef<str>],
        options: SubscribeOptions,
        properties: Properties<'_>,
    ) -> Result<(), EncodeError> {
        let mid = self.next_mid();
        let mut list = FiltersBuf::subscribe();
        for filter in filters.iter().map(AsRef::as_ref) {
            list.push(filter, options);
            self.note(|id| {
                let bits = options_byte(options);
                let qos = options.qos as u8;
                format!(
                    "Client {id} sending SUBSCRIBE (Mid: {mid}, Topic: {filter}, QoS: {qos}, Options: 0x{bits:02x})"
                )
            });
        }
        let packet = Packet::Subscribe(Subscribe {
            packet_id: packet_id(mid),
            subscription_id: properties.subscription_ids().next(),
            properties,
            filters: list.as_filters(),
        });
        codec::encode(&packet, self.options.version, &mut self.output)
    }

    /// Unsubscribes from a filter.
    ///
    /// # Errors
    /// Returns an error if the packet cannot be encoded.
    pub fn unsubscribe(&mut self, filter: &str, properties: Properties<'_>) -> Result<(), EncodeError> {
        let mid = self.next_mid();
        self.note(|id| format!("Client {id} sending UNSUBSCRIBE (Mid: {mid}, Topic: {filter})"));
        let mut filters = FiltersBuf::unsubscribe();
        filters.push(filter, SubscribeOptions::from_qos(QoS::AtMostOnce));
        let packet =
            Packet::Unsubscribe(Unsubscribe { packet_id: packet_id(mid), properties, filters: filters.as_filters() });
        codec::encode(&packet, self.options.version, &mut self.output)
    }

    /// Acknowledges a message so that the broker does not resend it.
    pub fn acknowledge(&mut self, message: &ClientMessage) {
        self.answer(message.qos, message.mid, ReasonCode::SUCCESS);
    }

    /// Acknowledges a message with a reason code (MQTT 5.0). An error code indicates that the message was not
    /// processed.
    pub fn answer(&mut self, qos: QoS, mid: u16, reason: ReasonCode) {
        let kind = match qos {
            QoS::AtMostOnce => return,
            QoS::AtLeastOnce => AckKind::PubAck,
            QoS::ExactlyOnce => AckKind::PubComp,
        };
        self.note(|id| match kind {
            AckKind::PubAck => format!("Client {id} sending PUBACK (m{mid}, rc{})", reason.0),
            _ => format!("Client {id} sending PUBCOMP (m{mid})"),
        });
        encode_ack(kind, packet_id(mid), reason, self.options.version, &mut self.output);
    }

    /// Sends PINGREQ.
    pub fn ping(&mut self) {
        self.note(|id| format!("Client {id} sending PINGREQ"));
        self.output.extend_from_slice(&[0xC0, 0]);
    }

    /// Sends DISCONNECT, the last packet of the connection.
    ///
    /// # Errors
    /// Returns an error if the packet cannot be encoded, for example because a string is too long.
    pub fn disconnect(&mut self, reason: ReasonCode) -> Result<(), EncodeError> {
        self.note(|id| format!("Client {id} sending DISCONNECT"));
        let properties = self.options.disconnect_properties.as_properties();
        codec::encode(&Packet::Disconnect(ReasonPacket { reason, properties }), self.options.version, &mut self.output)
    }

    /// Appends bytes received from the broker.
    pub fn received(&mut self, bytes: &[u8]) {
        self.unread.drain(..self.taken);
        self.taken = 0;
        self.unread.extend_from_slice(bytes);
    }

    /// Returns the next event, or `None` until more bytes arrive.
    ///
    /// # Errors
    /// Returns an error if the broker violates the protocol. The connection cannot continue.
    pub fn next_event(&mut self) -> Result<Option<SessionEvent>, Violation> {
        let unread = mem::take(&mut self.unread);
        let mut result = Ok(());
        while self.events.is_empty() && result.is_ok() {
            let rules = DecodeOptions {
                role: EndpointRole::Client,
                version: Some(self.options.version),
                max_packet_size: PACKET_BYTES_MAX,
            };
            match codec::decode(unread.get(self.taken..).unwrap_or_default(), &rules) {
                Ok(Decoded::Packet { packet, len }) => {
                    self.taken += len;
                    result = self.handle(&packet);
                }
                Ok(Decoded::Incomplete { .. }) => break,
                Err(violation) => result = Err(violation),
            }
        }
        self.unread = unread;
        result?;
        Ok(self.events.pop_front())
    }

    /// Returns true if the broker answered CONNECT with a TLS alert (RFC 8446, 5.1).
    #[must_use]
    pub fn received_tls_alert(&self) -> bool {
        !self.server.is_connected && self.unread.starts_with(&[0x15, 0x03])
    }

    /// Returns the bytes to send. The caller removes written bytes from the front.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Returns the trace lines recorded since the last call.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.trace.as_mut().map(mem::take).unwrap_or_default()
    }

    /// Returns the number of incomplete QoS 1 and 2 publishes.
    #[must_use]
    pub fn pending_publishes(&self) -> usize {
        self.flights.len()
    }

    /// Returns true if publishes are waiting for others to complete, because of [`SessionOptions::inflight_max`] or the
    /// broker's Receive Maximum.
    #[must_use]
    pub fn is_window_full(&self) -> bool {
        self.flights.has_waiting()
    }

    /// Returns true if the broker accepts publishes with this QoS.
    #[must_use]
    pub fn supports(&self, qos: QoS) -> bool {
        qos as u8 <= self.server.qos_max
    }

    /// Returns true if the broker has accepted the connection.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.server.is_connected
    }

    fn next_mid(&mut self) -> u16 {
        loop {
            self.mid = self.mid.checked_add(1).unwrap_or(1);
            if !self.flights.has(self.mid) {
                return self.mid;
            }
        }
    }

    fn note(&mut self, line: impl FnOnce(&str) -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line(&self.shown_id));
        }
    }
}

/// Sending publishes within the window and the broker's limits.
impl ClientSession {
    /// Sends as many publishes as the window allows. A publish that the broker would not accept completes with an error
    /// event.
    fn send_waiting(&mut self) {
        let window = usize::from(self.options.inflight_max.min(self.server.receive_max));
        while self.server.is_connected
            && let Some((flight, is_resend)) = self.flights.start_next(window)
        {
            let mid = flight.mid;
            let qos = flight.message.qos;
            let packet = publish_packet(&flight.message, Some(packet_id(mid)), self.options.version);
            let result = self.send_publish(&Publish { dup: is_resend, ..packet }, mid);
            self.flights.put_back(flight);
            if let Err(error) = result {
                self.flights.remove(mid, qos);
                let reason = ReasonCode::PACKET_TOO_LARGE;
                let why = Some(error.to_string());
                self.events.push_back(SessionEvent::Published { mid, reason, why });
            }
        }
    }

    fn send_publish(&mut self, publish: &Publish<'_>, mid: u16) -> Result<(), ClientPublishError> {
        let is_known = |alias: u16| self.named.get(&alias).is_some_and(|topic| topic == publish.topic);
        let topic = if publish.topic_alias.is_some_and(is_known) { "" } else { publish.topic };
        let start = self.output.len();
        let packet = Packet::Publish(Publish { topic, ..*publish });
        codec::encode(&packet, self.options.version, &mut self.output).map_err(ClientPublishError::Encode)?;
        let bytes = self.output.len() - start;
        let max = self.server.packet_bytes_max;
        if bytes > usize::try_from(max).unwrap_or(usize::MAX) {
            self.output.truncate(start);
            return Err(ClientPublishError::TooLarge { bytes, max });
        }
        if let Some(alias) = publish.topic_alias {
            self.named.insert(alias, publish.topic.to_owned());
        }
        self.note(|id| {
            let dup = u8::from(publish.dup);
            let qos = publish.qos as u8;
            let retain = u8::from(publish.retain);
            let topic = if topic.is_empty() { "(null)" } else { topic };
            let len = publish.payload.len();
            format!("Client {id} sending PUBLISH (d{dup}, q{qos}, r{retain}, m{mid}, '{topic}', ... ({len} bytes))")
        });
        Ok(())
    }

    pub(super) fn check_size(&self, message: &OutgoingMessage) -> Result<(), ClientPublishError> {
        // Up to 5 bytes for the fixed header, 2 for the topic length, 2 for the packet ID and 1 for the property
        // length.
        let properties = message.properties.as_properties().as_bytes().len();
        let bytes = message.payload.len() + message.topic.len() + properties + 5 + 2 + 2 + 1;
        let max = self.server.packet_bytes_max;
        if bytes > usize::try_from(max).unwrap_or(usize::MAX) {
            return Err(ClientPublishError::TooLarge { bytes, max });
        }
        Ok(())
    }
}

/// Handling packets from the broker: session updates and responses.
impl ClientSession {
    pub(super) fn handle(&mut self, packet: &Packet<'_>) -> Result<(), Violation> {
        if self.server.is_connected == matches!(packet, Packet::ConnAck(_)) && !matches!(packet, Packet::Auth(_)) {
            return Err(Violation::protocol(
                "MQTT-3.2.0-1",
                "broker must send exactly one CONNACK, before any other packet",
            ));
        }
        match packet {
            Packet::ConnAck(ack) => self.handle_connack(ack),
            Packet::Publish(publish) => return self.handle_publish(publish),
            Packet::PubAck(ack) => self.handle_final_ack(ack, "PUBACK", QoS::AtLeastOnce),
            Packet::PubComp(ack) => self.handle_final_ack(ack, "PUBCOMP", QoS::ExactlyOnce),
            Packet::PubRec(ack) => self.handle_pubrec(ack),
            Packet::PubRel(ack) => self.handle_pubrel(ack),
            Packet::SubAck(SubAck { packet_id, codes, properties }) => {
                let why = properties.reason_string().map(str::to_owned);
                self.note(|id| format!("Client {id} received SUBACK"));
                self.events.push_back(SessionEvent::Subscribed { mid: packet_id.get(), codes: codes.to_vec(), why });
            }
            Packet::UnsubAck(_) => {
                self.note(|id| format!("Client {id} received UNSUBACK"));
                self.events.push_back(SessionEvent::Unsubscribed);
            }
            Packet::PingResp => self.note(|id| format!("Client {id} received PINGRESP")),
            Packet::Disconnect(ReasonPacket { reason, properties }) => {
                let reason = *reason;
                let why = properties.reason_string().map(str::to_owned);
                self.note(|id| format!("Client {id} received DISCONNECT ({})", reason.0));
                self.events.push_back(SessionEvent::Ended { reason, why });
            }
            _ => return Err(Violation::protocol("MQTT5 4.12", "enhanced authentication (AUTH) is not supported")),
        }
        Ok(())
    }

    fn handle_connack(&mut self, ack: &ConnAck<'_>) {
        let code = ack.reason.0;
        let properties = ack.properties;
        if let Some(id) = properties.assigned_client_id() {
            id.clone_into(&mut self.shown_id);
        }
        self.note(|id| format!("Client {id} received CONNACK ({code})"));
        if code != 0 {
            let why = properties.reason_string().map(str::to_owned);
            self.events.push_back(SessionEvent::Refused { code, why });
            return;
        }
        self.server = BrokerCapabilities {
            is_connected: true,
            receive_max: properties.receive_maximum().unwrap_or(u16::MAX),
            qos_max: properties.maximum_qos().unwrap_or(2),
            retains: properties.retain_available().unwrap_or(true),
            packet_bytes_max: properties.maximum_packet_size().unwrap_or(PACKET_BYTES_MAX),
        };
        if !ack.session_present {
            self.arrived.clear();
        }
        self.events.push_back(SessionEvent::Connected);
        self.resume(ack.session_present);
    }

    /// Resends incomplete publishes. If the broker lost the session, they all start over, except for those that it had
    /// already received (PUBREC), which are treated as complete.
    fn resume(&mut self, session_present: bool) {
        for flight in self.flights.rewind(session_present) {
            self.events.push_back(SessionEvent::Published { mid: flight, reason: ReasonCode::SUCCESS, why: None });
        }
        let version = self.options.version;
        for mid in self.flights.released() {
            self.note(|id| format!("Client {id} sending PUBREL (m{mid})"));
            encode_ack(AckKind::PubRel, packet_id(mid), ReasonCode::SUCCESS, version, &mut self.output);
        }
        self.send_waiting();
    }

    fn handle_publish(&mut self, publish: &Publish<'_>) -> Result<(), Violation> {
        let mid = publish.packet_id.map_or(0, PacketId::get);
        let topic = self.topic_of(publish)?;
        self.note(|id| {
            let dup = u8::from(publish.dup);
            let qos = publish.qos as u8;
            let retain = u8::from(publish.retain);
            let len = publish.payload.len();
            format!("Client {id} received PUBLISH (d{dup}, q{qos}, r{retain}, m{mid}, '{topic}', ... ({len} bytes))")
        });
        let mut properties = PropertiesBuf::new();
        properties.extend(publish.properties.iter());
        let payload = publish.payload.to_vec();
        let qos = publish.qos;
        let retain = publish.retain;
        let message = ClientMessage { topic, payload, qos, retain, properties, mid };
        if qos == QoS::ExactlyOnce {
            self.note(|id| format!("Client {id} sending PUBREC (m{mid}, rc0)"));
            self.arrived.entry(mid).or_insert(message);
            encode_ack(AckKind::PubRec, packet_id(mid), ReasonCode::SUCCESS, self.options.version, &mut self.output);
        } else {
            self.events.push_back(SessionEvent::Message(message));
        }
        Ok(())
    }

    fn topic_of(&mut self, publish: &Publish<'_>) -> Result<String, Violation> {
        match publish.topic_alias {
            Some(alias) if publish.topic.is_empty() => self.aliases.get(&alias).cloned().ok_or_else(|| {
                let detail = "broker sent an unknown topic alias";
                Violation::with(ReasonCode::TOPIC_ALIAS_INVALID, "MQTT5 3.3.2.3.4", detail)
            }),
            Some(alias) => {
                self.aliases.insert(alias, publish.topic.to_owned());
                Ok(publish.topic.to_owned())
            }
            None => Ok(publish.topic.to_owned()),
        }
    }

    fn handle_pubrel(&mut self, ack: &Ack<'_>) {
        let mid = ack.packet_id.get();
        self.note(|id| format!("Client {id} received PUBREL (Mid: {mid})"));
        match self.arrived.remove(&mid) {
            Some(message) => self.events.push_back(SessionEvent::Message(message)),
            // The message was already delivered on an earlier connection.
            None => {
                self.note(|id| format!("Client {id} sending PUBCOMP (m{mid})"));
                let reason = ReasonCode::SUCCESS;
                encode_ack(AckKind::PubComp, ack.packet_id, reason, self.options.version, &mut self.output);
            }
        }
    }

    fn handle_pubrec(&mut self, ack: &Ack<'_>) {
        let mid = ack.packet_id.get();
        self.note(|id| format!("Client {id} received PUBREC (Mid: {mid})"));
        if ack.reason.is_error() {
            self.end_exchange(ack, QoS::ExactlyOnce);
        } else if self.flights.release(mid) {
            self.note(|id| format!("Client {id} sending PUBREL (m{mid})"));
            encode_ack(AckKind::PubRel, ack.packet_id, ReasonCode::SUCCESS, self.options.version, &mut self.output);
        }
    }

    fn handle_final_ack(&mut self, ack: &Ack<'_>, name: &str, qos: QoS) {
        let mid = ack.packet_id.get();
        let code = ack.reason.0;
        self.note(|id| format!("Client {id} received {name} (Mid: {mid}, RC:{code})"));
        self.end_exchange(ack, qos);
    }

    fn end_exchange(&mut self, ack: &Ack<'_>, qos: QoS) {
        let mid = ack.packet_id.get();
        if !self.flights.remove(mid, qos) {
            return; // answers no publish in flight
        }
        let why = ack.properties.reason_string().map(str::to_owned);
        self.events.push_back(SessionEvent::Published { mid, reason: ack.reason, why });
        self.send_waiting();
    }
}

#[cfg(test)]
mod tests;
