//! A well-behaved blocking client for message delivery tests.
//!
//! The client has no background thread, so packets are read only while a call is waiting for one. Any other packets are
//! buffered in order: messages for `recv_publish`, and everything else for `recv_other`. Messages are acknowledged as
//! they are read, unless [`Client::manual_ack`] was called. The test is responsible for keep-alives (`ping`).

mod receive;

use std::collections::{HashSet, VecDeque};
use std::net::SocketAddr;

use crate::raw::Raw;
use crate::twin;
use crate::wire::{self, Ack, Connect, Packet, Prop, Publish, Version};

/// A connected client.
#[derive(Debug)]
pub struct Client {
    raw: Raw,
    version: Version,
    session_present: bool,
    connack_props: Vec<Prop>,
    last_pid: u16,
    auto_ack: bool,
    /// IDs of received QoS 2 messages that have not been released yet. Duplicates of them are dropped.
    unreleased: HashSet<u16>,
    messages: VecDeque<Publish>,
    others: VecDeque<Packet>,
    /// True once the end of the stream has been read.
    closed: bool,
}

/// A connection that the broker rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The CONNACK code, or `None` if the connection was closed without a CONNACK.
    pub code: Option<u8>,
    /// The CONNACK properties.
    pub props: Vec<Prop>,
}

impl Client {
    /// Connects with MQTT 5.0 and a clean start.
    ///
    /// # Panics
    /// Panics if the broker rejects the request, as do all methods on this type that do not return an error.
    #[must_use]
    #[track_caller]
    pub fn v5(addr: SocketAddr, id: &str) -> Self {
        Self::open(addr, &wire::connect(Version::V5, id))
    }

    /// Connects with MQTT 3.1.1 and a clean session.
    #[must_use]
    #[track_caller]
    pub fn v311(addr: SocketAddr, id: &str) -> Self {
        Self::open(addr, &wire::connect(Version::V311, id))
    }

    /// Connects with MQTT 5.0 and the options set by the closure: `Client::v5_with(addr, "a", |c| c.clean(false))`.
    #[must_use]
    #[track_caller]
    pub fn v5_with(addr: SocketAddr, id: &str, options: impl FnOnce(Connect) -> Connect) -> Self {
        Self::connect_with(addr, Version::V5, id, options)
    }

    /// Connects with MQTT 3.1.1 and the options set by the closure.
    #[must_use]
    #[track_caller]
    pub fn v311_with(addr: SocketAddr, id: &str, options: impl FnOnce(Connect) -> Connect) -> Self {
        Self::connect_with(addr, Version::V311, id, options)
    }

    /// Connects with the given version and the options set by the closure.
    #[must_use]
    #[track_caller]
    pub fn connect_with(
        addr: SocketAddr,
        version: Version,
        id: &str,
        options: impl FnOnce(Connect) -> Connect,
    ) -> Self {
        Self::open(addr, &options(wire::connect(version, id)))
    }

    /// Connects with this CONNECT packet.
    #[must_use]
    #[track_caller]
    pub fn open(addr: SocketAddr, connect: &Connect) -> Self {
        match Self::try_open(addr, connect) {
            Ok(client) => client,
            Err(refused) => panic!("{:?} was refused: {refused:02x?}", connect.id),
        }
    }

    /// Connects with this CONNECT packet, or returns the rejection.
    ///
    /// # Errors
    /// Returns an error if the CONNACK code is not 0, or the connection is closed without a CONNACK.
    #[track_caller]
    pub fn try_open(addr: SocketAddr, connect: &Connect) -> Result<Self, Refused> {
        Self::try_over(Raw::connect(twin::node_for(addr, &connect.id)), connect)
    }

    /// Sends this CONNECT packet on an open connection.
    ///
    /// # Errors
    /// As for [`Client::try_open`].
    #[track_caller]
    pub fn try_over(mut raw: Raw, connect: &Connect) -> Result<Self, Refused> {
        raw.send(&connect.build());
        let Some(bytes) = raw.recv_packet() else { return Err(Refused { code: None, props: Vec::new() }) };
        let (session_present, connack_props) = match wire::parse(&bytes, connect.version.is_v5()) {
            Packet::Connack { session_present, code: 0, props } => (session_present, props),
            Packet::Connack { code, props, .. } => return Err(Refused { code: Some(code), props }),
            other => panic!("expected a CONNACK, got {other:02x?}"),
        };
        Ok(Self {
            raw,
            version: connect.version,
            session_present,
            connack_props,
            last_pid: 0,
            auto_ack: true,
            unreleased: HashSet::new(),
            messages: VecDeque::new(),
            others: VecDeque::new(),
            closed: false,
        })
    }

    /// Turns off automatic acknowledgment. The test must then call [`Client::ack`] or [`Client::send_ack`].
    pub fn manual_ack(&mut self) {
        self.auto_ack = false;
    }

    /// Subscribes to a filter with a QoS (an options byte in 5.0) and returns the SUBACK code.
    #[track_caller]
    pub fn subscribe(&mut self, filter: &str, options: u8) -> u8 {
        self.subscribe_with(&[(filter, options)], &[])[0]
    }

    /// Subscribes to several filters, with properties, and returns a code for each filter.
    #[track_caller]
    pub fn subscribe_with(&mut self, filters: &[(&str, u8)], props: &[Prop]) -> Vec<u8> {
        let pid = self.next_pid();
        self.send(&wire::subscribe_with(self.version, pid, filters, props));
        let answer = self.await_other(|packet| matches!(packet, Packet::Suback { pid: theirs, .. } if *theirs == pid));
        match answer {
            Packet::Suback { codes, .. } if codes.len() == filters.len() => codes,
            other => panic!("unexpected response for {} filters: {other:02x?}", filters.len()),
        }
    }

    /// Unsubscribes from a filter and returns the UNSUBACK code, which is always 0 in 3.1.1.
    #[track_caller]
    pub fn unsubscribe(&mut self, filter: &str) -> u8 {
        self.unsubscribe_with(&[filter], &[])[0]
    }

    /// Unsubscribes from several filters, with properties, and returns a code for each filter.
    #[track_caller]
    pub fn unsubscribe_with(&mut self, filters: &[&str], props: &[Prop]) -> Vec<u8> {
        let pid = self.next_pid();
        self.send(&wire::unsubscribe_with(self.version, pid, filters, props));
        let answer =
            self.await_other(|packet| matches!(packet, Packet::Unsuback { pid: theirs, .. } if *theirs == pid));
        match answer {
            Packet::Unsuback { codes, .. } if codes.len() == filters.len() => codes,
            Packet::Unsuback { codes, .. } if codes.is_empty() && !self.version.is_v5() => vec![0; filters.len()],
            other => panic!("unexpected response for {} filters: {other:02x?}", filters.len()),
        }
    }

    /// Publishes a message, completes the QoS handshake and returns its reason code, which is 0 for QoS 0 and in 3.1.1.
    #[track_caller]
    pub fn publish(&mut self, topic: &str, payload: impl AsRef<[u8]>, qos: u8) -> u8 {
        self.publish_packet(wire::publish(self.version, topic, payload.as_ref()), qos)
    }

    /// Publishes a retained message like [`Client::publish`]. An empty payload clears the topic.
    #[track_caller]
    pub fn publish_retained(&mut self, topic: &str, payload: impl AsRef<[u8]>, qos: u8) -> u8 {
        self.publish_packet(wire::publish(self.version, topic, payload.as_ref()).retain(), qos)
    }

    /// Publishes a message with properties like [`Client::publish`].
    #[track_caller]
    pub fn publish_with(&mut self, topic: &str, payload: impl AsRef<[u8]>, qos: u8, props: &[Prop]) -> u8 {
        self.publish_packet(wire::publish(self.version, topic, payload.as_ref()).props(props), qos)
    }

    /// Publishes this packet and completes the QoS handshake. Assigns a packet identifier if the QoS requires one and
    /// the packet has none. A PUBREC with an error code ends the handshake.
    #[track_caller]
    pub fn publish_packet(&mut self, mut packet: Publish, qos: u8) -> u8 {
        packet.qos = qos;
        if qos == 0 {
            self.send(&packet.build());
            return 0;
        }
        let pid = *packet.pid.get_or_insert_with(|| self.next_pid());
        self.send(&packet.build());
        if qos == 1 {
            return self.await_ack(Ack::Puback, pid);
        }
        let reason = self.await_ack(Ack::Pubrec, pid);
        if reason >= 0x80 {
            return reason;
        }
        self.send(&wire::pubrel(pid));
        self.await_ack(Ack::Pubcomp, pid)
    }

    /// Fully acknowledges a message: PUBACK, or PUBREC, PUBREL and PUBCOMP.
    #[track_caller]
    pub fn ack(&mut self, message: &Publish) {
        match (message.qos, message.pid) {
            (1, Some(pid)) => self.send(&wire::puback(pid)),
            (2, Some(pid)) => {
                self.send(&wire::pubrec(pid));
                self.await_ack(Ack::Pubrel, pid);
                self.send(&wire::pubcomp(pid));
            }
            _ => {}
        }
    }

    /// Sends a single short-form acknowledgment packet.
    #[track_caller]
    pub fn send_ack(&mut self, kind: Ack, pid: u16) {
        self.send(&wire::frame(kind.first_byte(), &pid.to_be_bytes()));
    }

    /// Waits for an acknowledgment and returns its reason code. Other packets are buffered.
    #[track_caller]
    pub fn await_ack(&mut self, kind: Ack, pid: u16) -> u8 {
        let is_match =
            |packet: &Packet| matches!(packet, Packet::Ack { kind: k, pid: p, .. } if *k == kind && *p == pid);
        self.await_other(is_match).reason().unwrap_or(0)
    }

    /// Sends a PINGREQ and waits for the PINGRESP, reading every packet that the broker sent before it.
    #[track_caller]
    pub fn ping(&mut self) {
        self.send(&wire::pingreq());
        self.await_other(|packet| *packet == Packet::Pingresp);
    }

    /// Sends raw bytes.
    #[track_caller]
    pub fn send(&mut self, bytes: &[u8]) {
        self.raw.send(bytes);
    }

    /// Returns a packet identifier that differs from the previous 65,534 on this connection.
    pub fn next_pid(&mut self) -> u16 {
        self.last_pid = self.last_pid.checked_add(1).unwrap_or(1);
        self.last_pid
    }

    /// Sends a DISCONNECT and waits until the broker closes the connection.
    #[track_caller]
    pub fn disconnect(mut self) {
        self.send(&wire::disconnect());
        self.raw.recv_until_closed();
    }

    /// Sends a DISCONNECT with a reason code and properties (5.0) and waits until the broker closes the connection.
    #[track_caller]
    pub fn disconnect_with(mut self, reason: u8, props: &[Prop]) {
        self.send(&wire::disconnect_with(reason, Some(props)));
        self.raw.recv_until_closed();
    }

    /// Closes the connection without DISCONNECT.
    pub fn abort(self) {
        self.raw.abort();
    }

    /// Resets the connection without DISCONNECT.
    #[track_caller]
    pub fn abort_rst(self) {
        self.raw.abort_rst();
    }

    /// Returns true if the broker had a session for the client.
    #[must_use]
    pub fn session_present(&self) -> bool {
        self.session_present
    }

    /// Returns the CONNACK properties.
    #[must_use]
    pub fn connack_props(&self) -> &[Prop] {
        &self.connack_props
    }

    /// Returns the connection's protocol version.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the underlying connection, for operations that this type does not provide. Packets read from it directly
    /// bypass the client.
    pub fn raw(&mut self) -> &mut Raw {
        &mut self.raw
    }
}
