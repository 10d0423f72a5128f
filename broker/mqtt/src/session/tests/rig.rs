//! Test rig: a session with its output buffer, decoded server packets, and on-demand commits.

use primer_core::{
    backlog::Position,
    commit::{CommitNotifier, CommitOutcome as Decision, Committed},
};

use crate::{
    ReasonCode, Version, Violation,
    codec::{
        DecodeOptions, Decoded, EndpointRole, decode,
        packet::{Ack, Connect, Packet, PacketId, Publish, QoS},
        properties::Properties,
    },
    session::{
        ConnAckOptions, ConnectionTerms, OpenToken, OutboundMessage, PublishToken, SendOutcome, ServerOptions, Session,
        SessionStep, WriteOrder,
    },
};

pub(super) const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];
pub(super) const SUCCESS: ReasonCode = ReasonCode::SUCCESS;

/// A server packet, as decoded by the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ServerPacket {
    Greeted { session_present: bool },
    Publish { id: Option<u16>, dup: bool, qos: QoS, topic: String, alias: Option<u16>, payload: Vec<u8> },
    Ack(u16, ReasonCode),
    Rec(u16, ReasonCode),
    Rel(u16, ReasonCode),
    Comp(u16, ReasonCode),
    Other(String),
}

/// Decodes all server packets in the client role. Panics on an incomplete packet.
pub(super) fn server_packets(bytes: &[u8], version: Version) -> Vec<ServerPacket> {
    packets(bytes, version)
        .into_iter()
        .map(|packet| match packet {
            Packet::ConnAck(connack) => ServerPacket::Greeted { session_present: connack.session_present },
            Packet::Publish(publish) => ServerPacket::Publish {
                id: publish.packet_id.map(PacketId::get),
                dup: publish.dup,
                qos: publish.qos,
                topic: publish.topic.to_owned(),
                alias: publish.topic_alias,
                payload: publish.payload.to_vec(),
            },
            Packet::PubAck(ack) => ServerPacket::Ack(ack.packet_id.get(), ack.reason),
            Packet::PubRec(ack) => ServerPacket::Rec(ack.packet_id.get(), ack.reason),
            Packet::PubRel(ack) => ServerPacket::Rel(ack.packet_id.get(), ack.reason),
            Packet::PubComp(ack) => ServerPacket::Comp(ack.packet_id.get(), ack.reason),
            other => ServerPacket::Other(format!("{other:?}")),
        })
        .collect()
}

/// Like [`server_packets`], but returns the packets with all fields.
pub(super) fn packets(bytes: &[u8], version: Version) -> Vec<Packet<'_>> {
    let rules = DecodeOptions { role: EndpointRole::Client, version: Some(version), max_packet_size: u32::MAX };
    let mut packets = Vec::new();
    let mut rest = bytes;
    while !rest.is_empty() {
        match decode(rest, &rules) {
            Ok(Decoded::Packet { packet, len }) => {
                packets.push(packet);
                rest = &rest[len..];
            }
            other => panic!("a client cannot decode {rest:02x?}: {other:?}"),
        }
    }
    packets
}

/// Returns the proof for `token`. `reached` is true if the publish reached a destination.
pub(super) fn committed<T: std::fmt::Debug>(token: T, reached: bool) -> Committed<T> {
    let mut notifier = CommitNotifier::default();
    let ack = notifier.open(token);
    if reached {
        notifier.reach(ack);
    }
    notifier.close(ack);
    match notifier.release() {
        Some(Decision::Committed(proof)) => proof,
        other => panic!("a closed acknowledgment with no rejection must commit: {other:?}"),
    }
}

pub(super) fn id(value: u16) -> PacketId {
    PacketId::new(value).unwrap()
}

/// Options for which CONNACK needs no properties.
pub(super) fn quiet() -> ServerOptions {
    ServerOptions {
        receive_maximum: u16::MAX,
        packet_bytes_max: crate::limits::REMAINING_LENGTH_MAX + 5,
        alias_maximum: 0,
        keep_alive_max_s: 0,
        ..ServerOptions::default()
    }
}

/// A plain CONNECT with no optional fields.
pub(super) fn connect(version: Version) -> Connect<'static> {
    Connect {
        version,
        is_bridge: false,
        clean_start: false,
        keep_alive: 30,
        client_id: "client",
        will: None,
        username: None,
        password: None,
        properties: Properties::EMPTY,
    }
}

/// A publish from the client.
pub(super) fn publish(qos: QoS, packet_id: u16) -> Publish<'static> {
    Publish {
        dup: false,
        qos,
        retain: false,
        topic: "up/1",
        packet_id: (qos != QoS::AtMostOnce).then(|| id(packet_id)),
        topic_alias: None,
        expiry: None,
        properties: Properties::EMPTY,
        forwards_unchanged: true,
        payload: b"payload",
    }
}

/// A publish to the client.
pub(super) fn delivery(qos: QoS) -> OutboundMessage<'static> {
    OutboundMessage {
        topic: "down/1",
        forward: &[],
        payload: b"payload",
        expiry_s: None,
        qos,
        retain: false,
        subscription_ids: &[],
    }
}

pub(super) fn ack(packet_id: u16, reason: ReasonCode) -> Ack<'static> {
    Ack { packet_id: id(packet_id), reason, properties: Properties::EMPTY }
}

/// A session with its output buffer.
pub(super) struct Rig {
    pub(super) session: Session,
    pub(super) options: ServerOptions,
    pub(super) version: Version,
    pub(super) out: Vec<u8>,
}

impl Rig {
    /// Returns a session without a connection.
    pub(super) fn new(version: Version, options: ServerOptions) -> Self {
        Self { session: Session::default(), options, version, out: Vec::new() }
    }

    /// Returns a connected session whose CONNACK has already been read.
    pub(super) fn connected(version: Version) -> Self {
        Self::connected_with(version, |_| ())
    }

    /// Returns a connected session whose terms have been modified by `change`.
    pub(super) fn connected_with(version: Version, change: impl FnOnce(&mut ConnectionTerms)) -> Self {
        let mut rig = Self::new(version, quiet());
        rig.accept(&connect(version), change);
        rig
    }

    /// Starts a connection and returns the packets that follow CONNACK. No connection is established if the CONNACK
    /// exceeds the client's maximum packet size.
    pub(super) fn accept(
        &mut self,
        connect: &Connect<'_>,
        change: impl FnOnce(&mut ConnectionTerms),
    ) -> Vec<ServerPacket> {
        let mut terms = ConnectionTerms::negotiate(connect, &self.options).unwrap();
        change(&mut terms);
        self.session.detach();
        self.out.clear();
        let proof = committed(OpenToken { session_present: true }, true);
        if !self.session.accept(proof, &terms, &self.options, ConnAckOptions::default(), &mut self.out) {
            assert!(self.out.is_empty(), "output was written without a connection");
            return Vec::new();
        }
        let mut server_packets = self.server_packets();
        assert!(
            matches!(server_packets.remove(0), ServerPacket::Greeted { .. }),
            "CONNACK must be the first packet [MQTT-3.2.0-1]"
        );
        server_packets
    }

    /// Closes the connection and starts the next one, like [`accept`](Self::accept).
    pub(super) fn reconnect(&mut self) -> Vec<ServerPacket> {
        self.accept(&connect(self.version), |_| ())
    }

    pub(super) fn reconnect_with_window(&mut self, window: u16) -> Vec<ServerPacket> {
        self.accept(&connect(self.version), |terms| terms.window = window)
    }

    pub(super) fn handle<'a>(&mut self, packet: Packet<'a>) -> Result<SessionStep<'a>, Violation> {
        self.session.handle_packet(packet, &mut self.out)
    }

    /// Handles a publish that must be routed, and returns its token.
    pub(super) fn take_in(&mut self, qos: QoS, packet_id: u16) -> PublishToken {
        match self.handle(Packet::Publish(publish(qos, packet_id))) {
            Ok(SessionStep::Publish { token: Some(token), .. }) => token,
            other => panic!("no token: {other:?}"),
        }
    }

    pub(super) fn acknowledge(&mut self, token: PublishToken) {
        self.session.acknowledge(committed(token, true), &mut self.out);
    }

    pub(super) fn refuse(&mut self, token: PublishToken, reason: ReasonCode) -> Result<(), Violation> {
        self.session.refuse(token, reason, "no room", &mut self.out)
    }

    /// Sends a new message at queue position `position`, if the connection allows it.
    pub(super) fn send(&mut self, qos: QoS, position: u64) -> SendOutcome {
        self.session.send(&delivery(qos), Position(position), WriteOrder::Immediate, &mut self.out)
    }

    /// Sends all pending retransmissions and returns their positions.
    pub(super) fn send_again(&mut self, qos: QoS) -> Vec<u64> {
        let mut positions = Vec::new();
        while let Some(resend) = self.session.poll_resend() {
            assert_eq!(self.session.send_again(resend, &delivery(qos), &mut self.out), SendOutcome::Written);
            positions.push(resend.position.0);
        }
        positions
    }

    /// Returns the packets written since the last call.
    pub(super) fn server_packets(&mut self) -> Vec<ServerPacket> {
        server_packets(&std::mem::take(&mut self.out), self.version)
    }
}

/// Returns the packet identifiers and DUP flags of the publishes in `server_packets`.
pub(super) fn publish_ids(server_packets: &[ServerPacket]) -> Vec<(u16, bool)> {
    server_packets
        .iter()
        .filter_map(|server_packets| match server_packets {
            ServerPacket::Publish { id: Some(id), dup, .. } => Some((*id, *dup)),
            _ => None,
        })
        .collect()
}
