//! Client role of MQTT: a session without IO, as the command line clients, bridges and tests drive it.
//!
//! [`Session::received`] takes the bytes of the broker, [`Session::output`] holds the bytes to send, and
//! [`Session::next_event`] returns the events. A session outlives its connections: [`Session::begin`] starts the next
//! connection, and unfinished publishes are sent again.

mod in_flight;
mod packets;

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

pub use self::packets::{connect_packet, publish_packet};
use self::{
    in_flight::{Flight, Flights, Stage},
    packets::{options_byte, packet_id},
};
use crate::{
    ReasonCode, Version, Violation,
    codec::{
        self, AckKind, Decoded, EncodeError, FiltersBuf, Role, Rules, encode_ack,
        packet::{
            Ack, ConnAck, Outcome, Packet, PacketId, Publish, QoS, SubAck, Subscribe, SubscribeOptions, Unsubscribe,
        },
        properties::{Properties, PropertiesBuf},
    },
    limits::PACKET_BYTES_MAX,
};

/// Will of a client.
#[derive(Debug, Clone)]
pub struct Will {
    /// Topic of the will.
    pub topic: String,
    /// Payload of the will.
    pub payload: Vec<u8>,
    /// QoS of the will.
    pub qos: QoS,
    /// Retain flag of the will.
    pub retain: bool,
    /// Properties of the will (MQTT 5.0).
    pub properties: PropertiesBuf,
}

/// Options of a session, which hold for all of its connections.
#[derive(Debug, Clone)]
pub struct Options {
    /// Version of MQTT.
    pub version: Version,
    /// Client identifier; the broker assigns one if this is `None` or empty.
    pub client_id: Option<String>,
    /// True if each connection starts with an empty session.
    pub clean_start: bool,
    /// Keep alive in seconds; 0 turns it off.
    pub keep_alive: u16,
    /// User name.
    pub username: Option<String>,
    /// Password.
    pub password: Option<Vec<u8>>,
    /// Will.
    pub will: Option<Will>,
    /// Maximum number of publishes of QoS 1 and 2 in flight. The broker's Receive Maximum counts as well.
    pub inflight_max: u16,
    /// Properties of CONNECT (MQTT 5.0).
    pub connect_properties: PropertiesBuf,
    /// Properties of DISCONNECT (MQTT 5.0).
    pub disconnect_properties: PropertiesBuf,
    /// True if the session records a line for each packet, in the format of mosquitto's clients.
    pub is_traced: bool,
}

impl Default for Options {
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

/// Message to be published.
#[derive(Debug, Clone, PartialEq)]
pub struct Outgoing {
    /// Topic name.
    pub topic: String,
    /// Payload.
    pub payload: Vec<u8>,
    /// QoS.
    pub qos: QoS,
    /// Retain flag.
    pub retain: bool,
    /// Properties (MQTT 5.0). With a topic alias, the topic is sent once per connection.
    pub properties: PropertiesBuf,
}

/// A received message.
#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    /// Topic name.
    pub topic: String,
    /// Payload.
    pub payload: Vec<u8>,
    /// QoS of the delivery.
    pub qos: QoS,
    /// Retain flag.
    pub retain: bool,
    /// Properties (MQTT 5.0).
    pub properties: PropertiesBuf,
    /// Packet identifier; 0 for QoS 0.
    pub mid: u16,
}

/// Event of a session.
#[derive(Debug, PartialEq)]
pub enum Event {
    /// The broker has accepted the connection.
    Connected,
    /// The broker has refused the connection. The code depends on the version: 1 to 5, or a reason code of MQTT 5.0.
    Refused {
        /// Return code or reason code.
        code: u8,
        /// Reason String of the broker.
        why: Option<String>,
    },
    /// A message has arrived. The caller confirms it with [`Session::acknowledge`].
    Message(Message),
    /// A publish is done: written to the output for QoS 0, otherwise acknowledged.
    Published {
        /// Packet identifier.
        mid: u16,
        /// Reason code; an error if the broker has refused the message.
        reason: ReasonCode,
        /// Reason String of the broker.
        why: Option<String>,
    },
    /// The broker has answered SUBSCRIBE.
    Subscribed {
        /// Packet identifier.
        mid: u16,
        /// Reason codes, one for each filter.
        codes: Vec<u8>,
        /// Reason String of the broker.
        why: Option<String>,
    },
    /// The broker has answered UNSUBSCRIBE.
    Unsubscribed,
    /// The broker ends the connection (MQTT 5.0).
    Ended {
        /// Reason code of DISCONNECT.
        reason: ReasonCode,
        /// Reason String of the broker.
        why: Option<String>,
    },
}

/// Error of a publish. The session is unchanged.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum PublishError {
    /// The QoS exceeds the Maximum QoS of CONNACK.
    #[error("QoS exceeds the broker's maximum of {max}")]
    QoS {
        /// Maximum QoS of the broker.
        max: u8,
    },
    /// CONNACK excludes retained messages.
    #[error("the broker does not support retained messages")]
    Retain,
    /// The packet exceeds the Maximum Packet Size of CONNACK.
    #[error("packet size of {bytes} bytes exceeds the broker's maximum of {max} bytes")]
    TooLarge {
        /// Size of the packet in bytes.
        bytes: usize,
        /// Maximum Packet Size of the broker.
        max: u32,
    },
    /// The message has no encoding in MQTT.
    #[error("failed to encode message: {0}")]
    Encode(#[from] EncodeError),
}

/// A client's session, without its connection.
#[derive(Debug)]
pub struct Session {
    options: Options,
    unread: Vec<u8>,
    /// Number of bytes of `unread` that are decoded.
    taken: usize,
    output: Vec<u8>,
    events: VecDeque<Event>,
    /// Trace lines; `None` without [`Options::is_traced`].
    trace: Option<Vec<String>>,
    /// Client identifier in trace lines.
    shown_id: String,
    mid: u16,
    flights: Flights,
    /// Messages of QoS 2 that wait for PUBREL, by packet identifier.
    arrived: BTreeMap<u16, Message>,
    /// Topic aliases that the broker has set on this connection.
    aliases: BTreeMap<u16, String>,
    server: Server,
    /// Topics that the broker knows by an alias of the client, on the current connection.
    named: BTreeMap<u16, String>,
}

/// Capabilities of the broker, from CONNACK.
#[derive(Debug, Clone, Copy)]
struct Server {
    is_connected: bool,
    receive_max: u16,
    qos_max: u8,
    retains: bool,
    packet_bytes_max: u32,
}

impl Server {
    const UNKNOWN: Self = Self {
        is_connected: false,
        receive_max: u16::MAX,
        qos_max: 2,
        retains: true,
        packet_bytes_max: PACKET_BYTES_MAX,
    };
}

impl Session {
    /// Creates a session before its first connection.
    #[must_use]
    pub fn new(options: Options) -> Self {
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
            flights: Flights::default(),
            arrived: BTreeMap::new(),
            aliases: BTreeMap::new(),
            server: Server::UNKNOWN,
            named: BTreeMap::new(),
        }
    }

    /// Begins a connection: resets the output to a CONNECT packet.
    ///
    /// # Errors
    /// Returns an error if the packet cannot be encoded, for example because a text is too long.
    pub fn begin(&mut self) -> Result<(), EncodeError> {
        self.unread.clear();
        self.taken = 0;
        self.output.clear();
        self.aliases.clear();
        self.server = Server::UNKNOWN;
        self.named.clear();
        self.note(|id| format!("Client {id} sending CONNECT"));
        codec::encode(&connect_packet(&self.options), self.options.version, &mut self.output)
    }

    /// Sends a message, or queues it behind the publishes in flight. Returns its packet identifier.
    ///
    /// # Errors
    /// Returns an error if the broker would end the connection because of the message.
    pub fn publish(&mut self, message: Outgoing) -> Result<u16, PublishError> {
        if message.qos as u8 > self.server.qos_max {
            return Err(PublishError::QoS { max: self.server.qos_max });
        }
        if message.retain && !self.server.retains {
            return Err(PublishError::Retain);
        }
        let mid = self.next_mid();
        if message.qos == QoS::AtMostOnce {
            self.send_publish(&publish_packet(&message, None, self.options.version), mid)?;
            self.events.push_back(Event::Published { mid, reason: ReasonCode::SUCCESS, why: None });
            return Ok(mid);
        }
        self.check_size(&message)?;
        self.flights.push(Flight { mid, message, stage: Stage::Waiting });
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

    /// Acknowledges a message, so that the broker does not send it again.
    pub fn acknowledge(&mut self, message: &Message) {
        self.answer(message.qos, message.mid, ReasonCode::SUCCESS);
    }

    /// Acknowledges a message with a reason code (MQTT 5.0). An error reports that the message was not handled.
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
    /// Returns an error if the packet cannot be encoded, for example because a text is too long.
    pub fn disconnect(&mut self, reason: ReasonCode) -> Result<(), EncodeError> {
        self.note(|id| format!("Client {id} sending DISCONNECT"));
        let properties = self.options.disconnect_properties.as_properties();
        codec::encode(&Packet::Disconnect(Outcome { reason, properties }), self.options.version, &mut self.output)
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
    pub fn next_event(&mut self) -> Result<Option<Event>, Violation> {
        let unread = mem::take(&mut self.unread);
        let mut result = Ok(());
        while self.events.is_empty() && result.is_ok() {
            let rules =
                Rules { role: Role::Client, version: Some(self.options.version), max_packet_size: PACKET_BYTES_MAX };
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
    pub fn is_answered_by_tls(&self) -> bool {
        !self.server.is_connected && self.unread.starts_with(&[0x15, 0x03])
    }

    /// Returns the bytes to send. The caller removes written bytes from the front.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Takes the trace lines since the last call.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.trace.as_mut().map(mem::take).unwrap_or_default()
    }

    /// Returns the number of unfinished publishes of QoS 1 and 2.
    #[must_use]
    pub fn underway(&self) -> usize {
        self.flights.len()
    }

    /// Returns true if publishes wait for others to finish, because of [`Options::inflight_max`] or the broker's
    /// Receive Maximum.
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

/// Sending of publishes, within the window and the broker's limits.
impl Session {
    /// Sends as many publishes as the window allows. A publish that the broker would not accept is finished with
    /// an error event.
    fn send_waiting(&mut self) {
        let window = usize::from(self.options.inflight_max.min(self.server.receive_max));
        while self.server.is_connected
            && let Some((flight, is_again)) = self.flights.start_next(window)
        {
            let mid = flight.mid;
            let qos = flight.message.qos;
            let packet = publish_packet(&flight.message, Some(packet_id(mid)), self.options.version);
            let result = self.send_publish(&Publish { dup: is_again, ..packet }, mid);
            self.flights.put_back(flight);
            if let Err(error) = result {
                self.flights.remove(mid, qos);
                let reason = ReasonCode::PACKET_TOO_LARGE;
                let why = Some(error.to_string());
                self.events.push_back(Event::Published { mid, reason, why });
            }
        }
    }

    fn send_publish(&mut self, publish: &Publish<'_>, mid: u16) -> Result<(), PublishError> {
        let is_known = |alias: u16| self.named.get(&alias).is_some_and(|topic| topic == publish.topic);
        let topic = if publish.topic_alias.is_some_and(is_known) { "" } else { publish.topic };
        let start = self.output.len();
        let packet = Packet::Publish(Publish { topic, ..*publish });
        codec::encode(&packet, self.options.version, &mut self.output)?;
        let bytes = self.output.len() - start;
        let max = self.server.packet_bytes_max;
        if bytes > usize::try_from(max).unwrap_or(usize::MAX) {
            self.output.truncate(start);
            return Err(PublishError::TooLarge { bytes, max });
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

    pub(super) fn check_size(&self, message: &Outgoing) -> Result<(), PublishError> {
        // Up to 5 bytes of fixed header, 2 of topic length, 2 of packet identifier, 1 of property length.
        let properties = message.properties.as_properties().as_bytes().len();
        let bytes = message.payload.len() + message.topic.len() + properties + 5 + 2 + 2 + 1;
        let max = self.server.packet_bytes_max;
        if bytes > usize::try_from(max).unwrap_or(usize::MAX) {
            return Err(PublishError::TooLarge { bytes, max });
        }
        Ok(())
    }
}

/// Handling of the broker's packets: changes of the session, and answers.
impl Session {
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
            Packet::PubAck(ack) => self.handle_done(ack, "PUBACK", QoS::AtLeastOnce),
            Packet::PubComp(ack) => self.handle_done(ack, "PUBCOMP", QoS::ExactlyOnce),
            Packet::PubRec(ack) => self.handle_pubrec(ack),
            Packet::PubRel(ack) => self.handle_pubrel(ack),
            Packet::SubAck(SubAck { packet_id, codes, properties }) => {
                let why = properties.reason_string().map(str::to_owned);
                self.note(|id| format!("Client {id} received SUBACK"));
                self.events.push_back(Event::Subscribed { mid: packet_id.get(), codes: codes.to_vec(), why });
            }
            Packet::UnsubAck(_) => {
                self.note(|id| format!("Client {id} received UNSUBACK"));
                self.events.push_back(Event::Unsubscribed);
            }
            Packet::PingResp => self.note(|id| format!("Client {id} received PINGRESP")),
            Packet::Disconnect(Outcome { reason, properties }) => {
                let reason = *reason;
                let why = properties.reason_string().map(str::to_owned);
                self.note(|id| format!("Client {id} received DISCONNECT ({})", reason.0));
                self.events.push_back(Event::Ended { reason, why });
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
            self.events.push_back(Event::Refused { code, why });
            return;
        }
        self.server = Server {
            is_connected: true,
            receive_max: properties.receive_maximum().unwrap_or(u16::MAX),
            qos_max: properties.maximum_qos().unwrap_or(2),
            retains: properties.retain_available().unwrap_or(true),
            packet_bytes_max: properties.maximum_packet_size().unwrap_or(PACKET_BYTES_MAX),
        };
        if !ack.session_present {
            self.arrived.clear();
        }
        self.events.push_back(Event::Connected);
        self.resume(ack.session_present);
    }

    /// Resends unfinished publishes. If the broker has lost the session, all start again, except messages that it had
    /// received (PUBREC): those are finished.
    fn resume(&mut self, session_present: bool) {
        for flight in self.flights.rewind(session_present) {
            self.events.push_back(Event::Published { mid: flight, reason: ReasonCode::SUCCESS, why: None });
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
        let message = Message { topic, payload, qos, retain, properties, mid };
        if qos == QoS::ExactlyOnce {
            self.note(|id| format!("Client {id} sending PUBREC (m{mid}, rc0)"));
            self.arrived.entry(mid).or_insert(message);
            encode_ack(AckKind::PubRec, packet_id(mid), ReasonCode::SUCCESS, self.options.version, &mut self.output);
        } else {
            self.events.push_back(Event::Message(message));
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
            Some(message) => self.events.push_back(Event::Message(message)),
            // An earlier connection delivered the message.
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

    fn handle_done(&mut self, ack: &Ack<'_>, name: &str, qos: QoS) {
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
        self.events.push_back(Event::Published { mid, reason: ack.reason, why });
        self.send_waiting();
    }
}

#[cfg(test)]
mod tests;
