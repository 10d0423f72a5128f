//! A thin client built on the mqttbytes crate, used to generate load and cross-check the packet format.
//!
//! The client sends only valid packets, keeps a window of unacknowledged messages and counts received messages. Each
//! payload starts with the publisher's number and the message's position in that publisher's sequence.

mod tally;
mod v311;
mod v5;

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use mqttbytes::{Error, QoS};

pub use self::tally::{Stamp, Tally};
use crate::{TIMEOUT, Version};

/// Maximum size of a received packet.
const PACKET_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Number of buffered bytes that triggers a write to the socket.
const WRITE_BYTES: usize = 64 * 1024;

/// A load-generating client connection.
#[derive(Debug)]
pub struct LoadClient {
    stream: TcpStream,
    version: Version,
    input: BytesMut,
    output: BytesMut,
}

/// Messages to publish.
#[derive(Clone, Debug)]
pub struct Load {
    /// Topic of all messages.
    pub topic: String,
    /// Publisher number, included in each message.
    pub publisher: u32,
    /// Position of the first message in the sequence.
    pub first: u64,
    /// Number of messages.
    pub count: u64,
    /// QoS, 0 to 2.
    pub qos: u8,
    /// Maximum number of unacknowledged messages (QoS 1 and 2), 1 to 65,535.
    pub window: u16,
    /// Length of each payload; at least the length of the stamp.
    pub payload_bytes: usize,
}

/// Received packet, reduced to the fields that a load client needs.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Event {
    Connack {
        accepted: bool,
        session_present: bool,
    },
    Publish {
        qos: u8,
        pid: u16,
        payload: Bytes,
    },
    Puback(u16),
    Pubrec(u16),
    Pubrel(u16),
    Pubcomp(u16),
    Suback {
        refused: bool,
    },
    /// A packet that the broker should not send to this client, in mqttbytes debug format.
    Other(String),
}

/// Packet to send.
enum Command<'a> {
    Connect { id: &'a str, clean: bool },
    Subscribe { pid: u16, filter: &'a str, qos: QoS },
    Publish { pid: u16, topic: &'a str, payload: Bytes, qos: QoS },
    Puback(u16),
    Pubrec(u16),
    Pubrel(u16),
    Pubcomp(u16),
    Disconnect,
}

impl Load {
    /// Returns a load of 1,000 messages of 64 bytes with QoS 1 and a window of 100.
    #[must_use]
    pub fn to(topic: &str) -> Self {
        let topic = topic.to_owned();
        Self { topic, publisher: 0, first: 0, count: 1000, qos: 1, window: 100, payload_bytes: 64 }
    }
}

impl LoadClient {
    /// Connects with 3.1.1 or 5.0, with keep-alive disabled. If `clean` is false, the session never expires.
    ///
    /// # Panics
    /// Panics if the broker rejects the request, as do all methods on this type.
    #[must_use]
    #[track_caller]
    pub fn connect(addr: SocketAddr, version: Version, id: &str, clean: bool) -> Self {
        let stream = TcpStream::connect_timeout(&addr, TIMEOUT).expect("failed to connect to the broker");
        stream.set_nodelay(true).expect("TCP_NODELAY");
        stream.set_write_timeout(Some(TIMEOUT)).expect("failed to set the write timeout");
        let mut client = Self { stream, version, input: BytesMut::new(), output: BytesMut::new() };
        client.send(Command::Connect { id, clean });
        client.flush();
        match client.next(TIMEOUT) {
            Some(Event::Connack { accepted: true, .. }) => client,
            other => panic!("{id} was refused: {other:?}"),
        }
    }

    /// Subscribes to a filter and waits for the SUBACK. Messages that arrive before the SUBACK are dropped, so
    /// subscribe before publishing.
    #[track_caller]
    pub fn subscribe(&mut self, filter: &str, qos: u8) {
        self.send(Command::Subscribe { pid: u16::MAX, filter, qos: qos_from_number(qos) });
        self.flush();
        loop {
            match self.next(TIMEOUT) {
                Some(Event::Suback { refused: false }) => return,
                Some(Event::Publish { .. }) => {}
                other => panic!("failed to subscribe to {filter}: {other:?}"),
            }
        }
    }

    /// Publishes the load, waits until all messages are acknowledged, and returns the elapsed time.
    #[track_caller]
    pub fn publish_many(&mut self, load: &Load) -> Duration {
        let started = Instant::now();
        let qos = qos_from_number(load.qos);
        let window = if load.qos == 0 { u64::MAX } else { u64::from(load.window.max(1)) };
        let mut sent = 0;
        let mut done = 0;
        while done < load.count {
            while sent < load.count && sent - done < window {
                // Identifiers are assigned round-robin, so no two messages in the window share one.
                let pid = if load.qos == 0 { 0 } else { u16::try_from(sent % 65_534).expect("below 65,534") + 1 };
                let stamp = Stamp { publisher: load.publisher, index: load.first + sent };
                let payload = stamp.payload(load.payload_bytes);
                self.send(Command::Publish { pid, topic: &load.topic, payload, qos });
                sent += 1;
            }
            self.flush();
            done += if load.qos == 0 { sent - done } else { self.take_acks() };
        }
        started.elapsed()
    }

    /// Receives and acknowledges messages until `count` have arrived or none arrives for `idle`. Returns their tally.
    #[track_caller]
    pub fn receive_many(&mut self, count: u64, idle: Duration) -> Tally {
        let mut tally = Tally::default();
        while tally.received() < count {
            let Some(event) = self.next(idle) else { break };
            match event {
                Event::Publish { qos, pid, payload } => {
                    tally.note(Stamp::of(&payload));
                    match qos {
                        1 => self.send(Command::Puback(pid)),
                        2 => self.send(Command::Pubrec(pid)),
                        _ => {}
                    }
                }
                Event::Pubrel(pid) => self.send(Command::Pubcomp(pid)),
                other => panic!("expected messages, received {other:?}"),
            }
        }
        self.flush();
        tally
    }

    /// Sends a DISCONNECT and closes the connection.
    #[track_caller]
    pub fn disconnect(mut self) {
        self.send(Command::Disconnect);
        self.flush();
    }

    /// Waits until at least one QoS handshake is complete and returns the number of handshakes that completed.
    #[track_caller]
    fn take_acks(&mut self) -> u64 {
        let mut finished = 0;
        loop {
            match self.next(TIMEOUT) {
                Some(Event::Puback(_) | Event::Pubcomp(_)) => finished += 1,
                Some(Event::Pubrec(pid)) => self.send(Command::Pubrel(pid)),
                Some(other) => panic!("expected acknowledgements, received {other:?}"),
                None => panic!("no acknowledgement within {TIMEOUT:?}"),
            }
            if finished > 0 && self.input.is_empty() {
                return finished;
            }
        }
    }

    /// Returns the next packet, or `None` if no packet arrives in time. Sends buffered packets before waiting.
    #[track_caller]
    fn next(&mut self, wait: Duration) -> Option<Event> {
        let deadline = Instant::now() + wait;
        loop {
            let decoded = match self.version {
                Version::V5 => v5::decode(&mut self.input, PACKET_BYTES_MAX),
                Version::V31 | Version::V311 => v311::decode(&mut self.input, PACKET_BYTES_MAX),
            };
            match decoded {
                Ok(event) => return Some(event),
                Err(Error::InsufficientBytes(_)) => {}
                Err(error) => panic!("mqttbytes failed to decode the broker's packet: {error:?}: {:02x?}", self.input),
            }
            self.flush();
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || !self.fill(left) {
                return None;
            }
        }
    }

    /// Reads from the socket once. Returns false if no data arrives in time.
    #[track_caller]
    fn fill(&mut self, wait: Duration) -> bool {
        self.stream.set_read_timeout(Some(wait.max(Duration::from_millis(1)))).expect("failed to set the read timeout");
        let mut chunk = [0; 64 * 1024];
        match self.stream.read(&mut chunk) {
            Ok(0) => panic!("the broker closed the connection"),
            Ok(count) => {
                self.input.extend_from_slice(&chunk[..count]);
                true
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => false,
            Err(error) => panic!("failed to read from the broker: {error}"),
        }
    }

    #[track_caller]
    fn send(&mut self, command: Command<'_>) {
        let encoded = match self.version {
            Version::V5 => v5::encode(command, &mut self.output),
            Version::V31 | Version::V311 => v311::encode(command, &mut self.output),
        };
        encoded.expect("mqttbytes failed to encode the packet");
        if self.output.len() >= WRITE_BYTES {
            self.flush();
        }
    }

    #[track_caller]
    fn flush(&mut self) {
        self.stream.write_all(&self.output).expect("failed to write to the broker");
        self.output.clear();
    }
}

fn qos_from_number(number: u8) -> QoS {
    match number {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        2 => QoS::ExactlyOnce,
        _ => panic!("invalid QoS {number}"),
    }
}
