//! A blocking MQTT 5.0 client for commands. It uses one connection and never reconnects; any error aborts the command
//! with a message.

use std::{
    collections::VecDeque,
    io,
    time::{Duration, Instant},
};

use anyhow::bail;
use primer_broker::access::COMMAND_LINE_PREFIX;
use primer_core::humanize::describe_reason;
use primer_diagnostic::Diagnostic;
use primer_mqtt::{
    ReasonCode,
    client::{ClientMessage, ClientSession, OutgoingMessage, SessionEvent, SessionOptions},
    codec::{
        packet::{PacketId, QoS, SubscribeOptions},
        properties::{Properties, PropertiesBuf, Property},
    },
};

use super::{
    ConnectionArgs, TargetArgs,
    stream::{BlockingStream, BrokerRoute},
};

/// How long to wait without a packet before sending PINGREQ, and then how long to wait for the response.
const SILENCE: Duration = Duration::from_secs(15);

const READ_BYTES: usize = 64 * 1024;

/// Maximum number of publishes in flight.
const WINDOW_MAX: u16 = 100;

/// A received message.
#[derive(Debug)]
#[cfg_attr(not(feature = "rules"), expect(dead_code, reason = "only the rules dry run reads all fields"))]
pub(crate) struct ReceivedMessage {
    pub(crate) topic: String,
    pub(crate) payload: Vec<u8>,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) content_type: Option<String>,
    pub(crate) response_topic: Option<String>,
    pub(crate) correlation: Option<Vec<u8>>,
    /// True if the publisher marked the payload as UTF-8.
    pub(crate) is_text: Option<bool>,
    /// The packet identifier to acknowledge, or `None` for QoS 0.
    pub(crate) packet_id: Option<PacketId>,
}

pub(crate) struct ControlClient {
    stream: BlockingStream,
    address: String,
    session: ClientSession,
    arrived: VecDeque<ReceivedMessage>,
    /// Number of publishes that the broker rejected.
    refused: usize,
}

impl ControlClient {
    /// Connects to the broker, which will send at most `receive_max` unacknowledged messages and prefetch that many
    /// from a queue.
    pub(crate) fn connect(target: &TargetArgs, receive_max: Option<u16>) -> anyhow::Result<Self> {
        let (connection, context) = target.connection()?;
        let client = Self::open(connection, receive_max);
        let Some(name) = context else { return client };
        client.map_err(|error| crate::context::add_context_to_error(&name, error))
    }

    fn open(connection: ConnectionArgs, receive_max: Option<u16>) -> anyhow::Result<Self> {
        let (stream, BrokerRoute { address, needs_login }) = BlockingStream::open(&connection)?;
        let mut connect_properties = PropertiesBuf::new();
        if let Some(receive_max) = receive_max {
            connect_properties.push(&Property::ReceiveMaximum(receive_max));
            connect_properties.push(&Property::UserProperty("primer-prefetch", &receive_max.to_string()));
        }
        let session = ClientSession::new(SessionOptions {
            client_id: Some(format!("{COMMAND_LINE_PREFIX}{:016x}", primer::frontend::system::random())),
            keep_alive: 0, // `put` may read its standard input for hours
            username: connection.username.filter(|_| needs_login),
            password: connection.password.filter(|_| needs_login).map(String::into_bytes),
            inflight_max: WINDOW_MAX,
            connect_properties,
            ..SessionOptions::default()
        });
        let mut client = Self { stream, address, session, arrived: VecDeque::new(), refused: 0 };
        client.session.begin()?;
        client.flush()?;
        while !client.session.is_connected() {
            client.wait_for_event(None)?;
        }
        Ok(client)
    }

    /// Returns true if the broker acknowledges publishes. Otherwise it silently drops the ones it rejects.
    pub(crate) fn has_acks(&self) -> bool {
        self.session.supports(QoS::AtLeastOnce)
    }

    /// Publishes at QoS 1 if the broker allows it.
    ///
    /// Only blocks while too many publishes are in flight. See [`await_acks`](Self::await_acks).
    pub(crate) fn publish(&mut self, topic: &str, properties: &PropertiesBuf, payload: &[u8]) -> anyhow::Result<()> {
        let topic = topic.to_owned();
        let payload = payload.to_vec();
        let properties = properties.clone();
        let qos = if self.has_acks() { QoS::AtLeastOnce } else { QoS::AtMostOnce };
        self.session.publish(OutgoingMessage { topic, payload, qos, retain: false, properties })?;
        self.flush()?;
        while self.session.is_window_full() {
            self.wait_for_event(None)?;
        }
        Ok(())
    }

    /// Waits until all publishes are acknowledged.
    pub(crate) fn await_acks(&mut self) -> anyhow::Result<()> {
        while self.session.pending_publishes() > 0 {
            self.wait_for_event(None)?;
        }
        Ok(())
    }

    /// Returns the number of publishes that the broker has not accepted.
    pub(crate) fn pending_publishes(&self) -> usize {
        self.session.pending_publishes() + self.refused
    }

    /// Subscribes to a filter.
    pub(crate) fn subscribe(&mut self, filter: &str, options: SubscribeOptions) -> anyhow::Result<()> {
        self.session.subscribe(&[filter], options, Properties::EMPTY)?;
        self.flush()?;
        while !matches!(self.wait_for_event(None)?, Some(SessionEvent::Subscribed { .. })) {}
        Ok(())
    }

    /// Unsubscribes from a filter. No further messages arrive once this returns.
    pub(crate) fn unsubscribe(&mut self, filter: &str) -> anyhow::Result<()> {
        self.session.unsubscribe(filter, Properties::EMPTY)?;
        self.flush()?;
        while !matches!(self.wait_for_event(None)?, Some(SessionEvent::Unsubscribed)) {}
        Ok(())
    }

    /// Returns the next message, or `None` if none arrives by `end`.
    pub(crate) fn next(&mut self, end: Instant) -> anyhow::Result<Option<ReceivedMessage>> {
        while self.arrived.is_empty() {
            if self.wait_for_event(Some(end))?.is_none() && self.arrived.is_empty() && Instant::now() >= end {
                return Ok(None);
            }
        }
        Ok(self.arrived.pop_front())
    }

    /// Acknowledges a message with the given reason code.
    pub(crate) fn acknowledge(&mut self, id: PacketId, reason: ReasonCode) -> anyhow::Result<()> {
        self.session.answer(QoS::AtLeastOnce, id.get(), reason);
        self.flush()
    }

    /// Sends DISCONNECT, and waits until the broker has read everything.
    pub(crate) fn disconnect(mut self) -> anyhow::Result<()> {
        self.session.disconnect(ReasonCode::SUCCESS)?;
        self.flush()?;
        let end = Instant::now() + SILENCE;
        let mut rest = [0; READ_BYTES];
        while let Some(left) = end.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            if !matches!(self.stream.read(&mut rest, left), Ok(1..)) {
                break; // closed; errors do not matter any more
            }
        }
        Ok(())
    }

    /// Waits for the next event. Returns `None` if a message arrives or `end` is reached. Without a deadline, the
    /// client sends PINGREQ when nothing arrives for a while.
    fn wait_for_event(&mut self, end: Option<Instant>) -> anyhow::Result<Option<SessionEvent>> {
        let mut is_ping_pending = false;
        loop {
            if let Some(event) = self.next_event()? {
                return Ok(match event {
                    SessionEvent::Message(message) => {
                        self.arrived.push_back(arrived(message));
                        None
                    }
                    event => Some(event),
                });
            }
            let left = end.map_or(SILENCE, |end| end.saturating_duration_since(Instant::now()).min(SILENCE));
            if left.is_zero() {
                return Ok(None);
            }
            if self.read(left)? {
                is_ping_pending = false;
            } else if left >= SILENCE {
                if is_ping_pending {
                    bail!("broker at {} stopped responding", self.address);
                }
                self.session.ping();
                self.flush()?;
                is_ping_pending = true;
            }
        }
    }

    /// Returns the next event, treating a rejection by the broker as an error.
    fn next_event(&mut self) -> anyhow::Result<Option<SessionEvent>> {
        let address = &self.address;
        let event = match self.session.next_event() {
            Ok(event) => event,
            Err(error) => bail!("protocol violation by broker at {address}: {} [{}]", error.detail, error.clause),
        };
        match &event {
            Some(SessionEvent::Refused { code, why }) => {
                let reason = ReasonCode(*code);
                let mut error = refusal(&format!("broker at {address} refused the connection"), reason, why.as_deref());
                if matches!(reason, ReasonCode::BAD_USER_NAME_OR_PASSWORD | ReasonCode::NOT_AUTHORIZED) {
                    error.hint.get_or_insert_with(|| "pass valid credentials with `-u NAME -P PASSWORD`".to_owned());
                }
                bail!(error);
            }
            Some(SessionEvent::Published { reason, why, .. }) if reason.is_error() => {
                self.refused += 1;
                bail!(refusal("broker rejected the message", *reason, why.as_deref()));
            }
            Some(SessionEvent::Subscribed { codes, why, .. }) => {
                if let Some(code) = codes.iter().map(|code| ReasonCode(*code)).find(|code| code.is_error()) {
                    bail!(refusal("broker rejected the subscription", code, why.as_deref()));
                }
            }
            Some(SessionEvent::Ended { reason, why }) => {
                bail!(refusal(&format!("broker at {address} closed the connection"), *reason, why.as_deref()));
            }
            _ => {}
        }
        self.flush()?; // acknowledgements of the session
        Ok(event)
    }

    /// Reads available data. Returns false if nothing arrives before the timeout.
    fn read(&mut self, timeout: Duration) -> anyhow::Result<bool> {
        let address = &self.address;
        let mut bytes = [0; READ_BYTES];
        match self.stream.read(&mut bytes, timeout) {
            Ok(0) => bail!("broker at {address} closed the connection"),
            Ok(n) => {
                self.session.received(bytes.get(..n).unwrap_or_default());
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Ok(false),
            Err(error) => bail!(primer_dial::reason(&error).context(format!("lost connection to {address}"))),
        }
    }

    /// Writes the session's pending output.
    fn flush(&mut self) -> anyhow::Result<()> {
        let output = std::mem::take(self.session.output());
        if output.is_empty() {
            return Ok(());
        }
        let Err(error) = self.stream.write_all(&output) else { return Ok(()) };
        // The broker's last packets may explain why it closed the connection.
        while self.read(Duration::from_secs(1))? {
            while self.next_event()?.is_some() {}
        }
        bail!(primer_dial::reason(&error).context(format!("lost connection to {}", self.address)))
    }
}

fn arrived(message: ClientMessage) -> ReceivedMessage {
    let ClientMessage { topic, payload, qos, retain, properties, mid } = message;
    let properties = properties.as_properties();
    let pair = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    ReceivedMessage {
        topic,
        payload,
        qos,
        retain,
        headers: properties.user_properties().map(pair).collect(),
        content_type: properties.content_type().map(str::to_owned),
        response_topic: properties.response_topic().map(str::to_owned),
        is_text: properties.payload_format().map(|format| format == 1),
        correlation: properties.correlation_data().map(<[u8]>::to_vec),
        packet_id: PacketId::new(mid),
    }
}

/// Describes a rejection. A Reason String has the form `MESSAGE` or `MESSAGE (hint: HINT)`.
fn refusal(what: &str, reason: ReasonCode, why: Option<&str>) -> Diagnostic {
    let name = reason.name();
    let Some(why) = why else { return Diagnostic::new(format!("{what}: {name}")) };
    match why.strip_suffix(')').and_then(|why| why.split_once(" (hint: ")) {
        Some((why, hint)) => Diagnostic::new(format!("{what}: {}", describe_reason(name, Some(why)))).with_hint(hint),
        None => Diagnostic::new(format!("{what}: {}", describe_reason(name, Some(why)))),
    }
}
