//! The server's session state machine: packets in, effects and bytes out. [`Session`] describes how to drive it.
//!
//! **No path in [`Session::handle_packet`] writes a PUBACK or a successful PUBREC for a new message**: only
//! [`Session::acknowledge`] does, and it requires a `Committed`.

mod alias;
mod by_packet_id;
pub mod connect;
mod inbound;
mod inspect;
mod link;
pub mod options;
mod outbound;
mod replication;
mod storage;

use primer_core::{backlog::Position, commit::Committed};

pub use self::{
    alias::{AliasUse, AliasesOut},
    connect::{ConnAckOptions, ConnectionTerms, OpenToken, SESSION_NEVER_EXPIRES, refuse_connect},
    inbound::{InboundPublish, PublishToken, TopicRef},
    inspect::{SessionInspectView, UnacknowledgedPublish},
    options::ServerOptions,
    outbound::{OutboundMessage, Resend, SendOutcome, WriteOrder},
    replication::SessionReplicationView,
    storage::SessionStorageView,
};
use self::{
    connect::{announce, write},
    inbound::{Inbound, take_place, write_ack_with_reason},
    link::ConnectionState,
    outbound::{Outbound, OutboundPhase, write_publish},
};
use crate::{
    ReasonCode, Version,
    codec::{
        ack::{AckKind, encode_ack},
        packet::{
            Ack, ConnAck, Packet, PacketId, Publish, QoS, ReasonPacket, SubAck, Subscribe, SubscribeOptions,
            Unsubscribe,
        },
        properties::{Properties, PropertiesBuf, Property},
    },
    violation::Violation,
};

/// Reason string for a publish that a destination has already stored.
const DUPLICATE: &str = "duplicate: a message with this primer-seq or primer-id was already stored";

/// The compact form of a [`Session`] with no open exchanges: its connection, if any, and the counters it resumes from.
#[derive(Debug, Default)]
pub struct HibernatedSession {
    link: Option<Box<ConnectionState>>,
    epoch: u32,
    serials: u32,
    last_packet_id: u16,
}

impl From<HibernatedSession> for Session {
    fn from(hibernated: HibernatedSession) -> Self {
        let mut session = Self { link: hibernated.link, epoch: hibernated.epoch, ..Self::default() };
        session.inbound.serials = hibernated.serials;
        session.outbound.last_packet_id = hibernated.last_packet_id;
        session
    }
}

/// What the caller must do in response to a packet.
#[derive(Debug, Clone)]
pub enum SessionStep<'a> {
    /// Nothing to do.
    Nothing,
    /// A slot in the send window has been freed.
    Credit,
    /// Route this publish. If there is a token, pass it back to the session once the publish is committed or rejected.
    Publish {
        /// The publish to route.
        incoming: InboundPublish<'a>,
        /// `Some` for QoS 1 and 2.
        token: Option<PublishToken>,
    },
    /// The client has received the message at `position`, or has rejected it if `reason` is an error.
    Delivered {
        /// Position of the message in the queue.
        position: Position,
        /// Reason code sent by the client.
        reason: ReasonCode,
    },
    /// Subscribe, then respond with [`Session::answer_subscribe`].
    Subscribe(Subscribe<'a>),
    /// Unsubscribe, then respond with [`Session::answer_unsubscribe`].
    Unsubscribe(Unsubscribe<'a>),
    /// A re-authentication step, using the method from CONNECT.
    Authenticate(ReasonPacket<'a>),
    /// The client is disconnecting.
    Disconnect {
        /// True if the will must still be published (any reason code other than 0x00).
        with_will: bool,
        /// New session expiry in seconds.
        session_expiry_s: Option<u32>,
    },
}

/// Protocol state of one client's session, across its connections. It uses no sockets, clocks or locks.
///
/// The driver owns the socket, the keep-alive timer and the client's message queue, whose messages the session knows
/// only by position. Methods append packets to an `out` buffer, which the driver must send in order, except for
/// [held](WriteOrder::Held) publishes.
///
/// A connection starts with [`accept`](Self::accept), preceded by [`clear`](Self::clear) for a clean start. A bridge
/// calls [`receive_from_server`](Self::receive_from_server) instead. The driver then runs this loop:
///
/// 1. Pass each packet to [`handle_packet`](Self::handle_packet), and carry out the [`SessionStep`] that it returns.
///    The session writes the responses that need nothing else, such as PINGRESP, PUBREL and PUBCOMP.
/// 2. Hand back each [`PublishToken`] once: to [`acknowledge`](Self::acknowledge) when the message is committed, or
///    else to [`refuse`](Self::refuse), [`discard`](Self::discard) or [`abandon`](Self::abandon). Responses are written
///    immediately, so the driver must keep them in publish order.
/// 3. Call [`poll_resend`](Self::poll_resend) until it returns `None`. Pass each result to
///    [`send_again`](Self::send_again) or [`give_up`](Self::give_up). If its message is not loaded yet,
///    [`postpone`](Self::postpone) it and stop polling.
/// 4. [`send`](Self::send) new messages while there is [`credit`](Self::credit), and keep each one queued until
///    [`SessionStep::Delivered`] reports it. [`send_at_most_once`](Self::send_at_most_once) needs no credit.
///
/// Before closing a connection, for example after a [`Violation`], call [`disconnect`](Self::disconnect) to report the
/// reason. Whenever a connection ends, call [`detach`](Self::detach); open exchanges resume on the next one. An
/// [idle](Self::is_idle) session can [`hibernate`](Self::hibernate) to save memory.
///
/// Each of the session's other collaborators has its own view, which borrows the session for one call:
///
/// | View | Purpose |
/// |---|---|
/// | [`storage`](Self::storage) | restore open exchanges |
/// | [`replication`](Self::replication) | continue another server's exchanges, and choose packet identifiers |
/// | [`inspect`](Self::inspect) | read the connection's parameters and the open exchanges |
#[derive(Debug, Default)]
pub struct Session {
    link: Option<Box<ConnectionState>>,
    /// Number of connections so far. Distinguishes responses meant for earlier connections from those for the current
    /// one.
    epoch: u32,
    inbound: Inbound,
    outbound: Outbound,
}

impl Session {
    /// Handles a decoded packet.
    ///
    /// # Errors
    /// Returns an error if the client violated the protocol. The connection must then be closed with the violation's
    /// reason code.
    #[expect(clippy::needless_pass_by_value, reason = "each packet is handled only once")]
    pub fn handle_packet<'a>(&mut self, packet: Packet<'a>, out: &mut Vec<u8>) -> Result<SessionStep<'a>, Violation> {
        match packet {
            Packet::Publish(publish) => self.handle_publish(publish, out),
            Packet::PubAck(ack) => self.handle_puback(&ack),
            Packet::PubRec(ack) => self.handle_pubrec(&ack, out),
            Packet::PubRel(ack) => {
                self.handle_pubrel(&ack, out)?;
                Ok(SessionStep::Nothing)
            }
            Packet::PubComp(ack) => self.handle_pubcomp(&ack),
            Packet::Subscribe(subscribe) => Ok(SessionStep::Subscribe(subscribe)),
            Packet::Unsubscribe(unsubscribe) => Ok(SessionStep::Unsubscribe(unsubscribe)),
            Packet::PingReq => {
                if let Some(link) = &self.link {
                    write(&Packet::PingResp, link.version, out);
                }
                Ok(SessionStep::Nothing)
            }
            Packet::Disconnect(outcome) => self.handle_disconnect(&outcome),
            Packet::Auth(outcome) => self.handle_auth(outcome),
            Packet::Connect(_) => Err(Violation::protocol("MQTT-3.1.0-2", "duplicate CONNECT packet")),
            Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => {
                Err(Violation::protocol("MQTT5 2.1.2", "client sent a server-only packet type"))
            }
        }
    }

    /// Ends the connection. In-flight exchanges are kept for the next connection.
    pub fn detach(&mut self) {
        self.link = None;
    }

    /// Removes every exchange, for a clean start or when the session ends.
    pub fn clear(&mut self) {
        self.inbound.clear();
        self.outbound.clear();
    }

    /// Writes a SUBACK with one reason code per filter, in filter order [MQTT-3.9.3-1]. Returns false and writes
    /// nothing if the packet exceeds the client's maximum packet size; the connection must then be closed (0x95).
    pub fn answer_subscribe(
        &mut self,
        packet_id: PacketId,
        codes: &[u8],
        why: Option<&str>,
        out: &mut Vec<u8>,
    ) -> bool {
        self.answer(packet_id, codes, why, out, Packet::SubAck)
    }

    /// Writes an UNSUBACK with one reason code per filter, or with no codes before 5.0. Returns false under the same
    /// conditions as [`answer_subscribe`](Self::answer_subscribe).
    pub fn answer_unsubscribe(&mut self, packet_id: PacketId, codes: &[u8], out: &mut Vec<u8>) -> bool {
        self.answer(packet_id, codes, None, out, Packet::UnsubAck)
    }

    /// Writes a server-initiated DISCONNECT. Writes nothing before 5.0.
    pub fn disconnect(&self, reason: ReasonCode, why: Option<&str>, out: &mut Vec<u8>) {
        if let Some(link) = self.link.as_ref().filter(|link| link.version.is_v5()) {
            let why = why.filter(|_| link.problem_information);
            write_disconnect(reason, why, link.packet_bytes_max, out);
        }
    }

    /// Writes an AUTH for a re-authentication started by the client.
    pub fn continue_authentication(&self, reason: ReasonCode, data: Option<&[u8]>, out: &mut Vec<u8>) {
        let Some((link, method)) = self.link.as_ref().and_then(|l| Some((l, l.authentication_method.as_deref()?)))
        else {
            return;
        };
        write_auth(reason, method, data, link.version, out);
    }

    /// Returns the options that apply to a subscription. MQTT 3.1 and 3.1.1 bridges always get No Local and Retain As
    /// Published, which they have no way to request. Otherwise, a bridge would receive its own messages and could not
    /// recognize retained ones.
    #[must_use]
    pub fn effective_options(&self, asked: SubscribeOptions) -> SubscribeOptions {
        let is_bridge = self.link.as_ref().is_some_and(|link| link.is_bridge);
        SubscribeOptions {
            no_local: asked.no_local || is_bridge,
            retain_as_published: asked.retain_as_published || is_bridge,
            ..asked
        }
    }

    /// Returns true if nothing is in flight in either direction.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.inbound.is_empty() && self.outbound.is_empty()
    }

    /// Converts the session to its compact form.
    ///
    /// # Panics
    /// Panics unless the session [is idle](Self::is_idle).
    #[must_use]
    pub fn hibernate(self) -> HibernatedSession {
        assert!(self.is_idle(), "cannot hibernate a session with messages in flight");
        let Self { link, epoch, inbound, outbound } = self;
        HibernatedSession { link, epoch, serials: inbound.serials, last_packet_id: outbound.last_packet_id }
    }

    fn answer<'p>(
        &self,
        packet_id: PacketId,
        codes: &'p [u8],
        why: Option<&str>,
        out: &mut Vec<u8>,
        kind: impl Fn(SubAck<'p>) -> Packet<'p>,
    ) -> bool {
        let Some(link) = &self.link else { return true };
        let start = out.len();
        if let Some(why) = why.filter(|_| link.version.is_v5() && link.problem_information) {
            let mut properties = PropertiesBuf::new();
            properties.push(&Property::ReasonString(why));
            let ack = SubAck { packet_id, properties: properties.as_properties(), codes };
            write(&Packet::SubAck(ack), link.version, out);
            if out.len() - start <= link.packet_bytes_max as usize {
                return true;
            }
            out.truncate(start); // the reason string exceeds the client's maximum packet size [MQTT-3.9.2-1]
        }
        write(&kind(SubAck { packet_id, properties: Properties::EMPTY, codes }), link.version, out);
        let fits = out.len() - start <= link.packet_bytes_max as usize;
        if !fits {
            out.truncate(start); // [MQTT-3.1.2-24]
        }
        fits
    }

    fn handle_disconnect(&self, outcome: &ReasonPacket<'_>) -> Result<SessionStep<'static>, Violation> {
        let session_expiry_s = outcome.properties.session_expiry();
        let ends = self.link.as_ref().is_some_and(|link| link.ends_with_connection);
        if ends && session_expiry_s.is_some_and(|seconds| seconds > 0) {
            let detail = "DISCONNECT must not set a session expiry interval if it was 0 in CONNECT";
            return Err(Violation::protocol("MQTT-3.14.2-2", detail));
        }
        // Only 0x00 discards the will [MQTT-3.14.4-3]; the client may also disconnect with an error.
        Ok(SessionStep::Disconnect { with_will: outcome.reason != ReasonCode::SUCCESS, session_expiry_s })
    }

    fn handle_auth<'a>(&self, outcome: ReasonPacket<'a>) -> Result<SessionStep<'a>, Violation> {
        match self.inspect().authentication_method() {
            None => Err(Violation::protocol("MQTT-4.12.0-7", "unexpected AUTH: CONNECT had no authentication method")),
            Some(method) if outcome.properties.authentication_method() != Some(method) => {
                let detail = "authentication method in AUTH must match CONNECT";
                Err(Violation::with(ReasonCode::BAD_AUTHENTICATION_METHOD, "MQTT-4.12.0-5", detail))
            }
            Some(_) => Ok(SessionStep::Authenticate(outcome)),
        }
    }
}

/// Connection negotiation.
impl Session {
    /// Starts a connection under `terms` and writes a successful CONNACK. `proof` guarantees that the session is stored
    /// as its policy requires.
    ///
    /// Returns false and writes nothing if the CONNACK exceeds the client's maximum packet size. The connection must
    /// then be closed without a packet [MQTT-3.1.2-24].
    pub fn accept(
        &mut self,
        proof: Committed<OpenToken>,
        terms: &ConnectionTerms,
        options: &ServerOptions,
        greeting: ConnAckOptions<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let start = out.len();
        let session_present = proof.into_token().session_present;
        self.epoch = self.epoch.wrapping_add(1);
        self.link = Some(Box::new(ConnectionState::new(terms, options)));
        let properties = if terms.version.is_v5() { announce(terms, options, greeting) } else { PropertiesBuf::new() };
        let packet = Packet::ConnAck(ConnAck {
            session_present: session_present && terms.version != Version::V31,
            reason: ReasonCode::SUCCESS,
            properties: properties.as_properties(),
        });
        write(&packet, terms.version, out);
        if out.len() - start > terms.packet_bytes_max as usize {
            out.truncate(start);
            self.link = None;
            return false;
        }
        self.outbound.resume(terms.version, out);
        true
    }

    /// Starts an outgoing connection to another broker, on which this side receives publishes. `options` holds the
    /// limits announced in CONNECT.
    pub fn receive_from_server(&mut self, version: Version, options: &ServerOptions) {
        let terms = ConnectionTerms {
            version,
            is_bridge: false,
            clean_start: false,
            session_expiry_s: 0,
            keep_alive_s: 0,
            window: 0,
            packet_bytes_max: u32::MAX,
            alias_out_maximum: 0,
            problem_information: false,
            wants_response_information: false,
            assign_client_id: false,
            authentication_method: None,
            asked_for_no_expiry: false,
            shortened_expiry: false,
            server_keep_alive: false,
        };
        self.epoch = self.epoch.wrapping_add(1);
        self.link =
            Some(Box::new(ConnectionState { reports_no_match: false, ..ConnectionState::new(&terms, options) }));
    }
}

/// Publishes from the client (MQTT 5.0, 4.3, 4.9).
impl Session {
    fn handle_publish<'a>(&mut self, publish: Publish<'a>, out: &mut Vec<u8>) -> Result<SessionStep<'a>, Violation> {
        let epoch = self.epoch;
        let Some(link) = &mut self.link else { return Ok(SessionStep::Nothing) };
        if publish.qos > link.qos_max {
            let detail = "QoS exceeds the server's Maximum QoS";
            return Err(Violation::with(ReasonCode::QOS_NOT_SUPPORTED, "MQTT-3.2.2-11", detail));
        }
        if publish.retain && !link.retain_available {
            let detail = "retained messages are not supported";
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
                if self.inbound.is_retransmission(packet_id, fingerprint, link, epoch, out)? {
                    return Ok(SessionStep::Nothing);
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
        Ok(SessionStep::Publish {
            incoming: InboundPublish {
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

    /// Acknowledges a publish with PUBACK or PUBREC, consuming the proof. No other function writes a successful
    /// acknowledgment, except [`discard`](Self::discard) on a bridge before 5.0.
    ///
    /// With a proof, the code compiles:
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
    /// With only the publish's token, which exists before anything is stored, it does not:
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
    /// A proof cannot be used twice:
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
        let reason = if link.reports_no_match { reason } else { ReasonCode::SUCCESS };
        if token.qos == QoS::AtLeastOnce {
            link.release_receive_quota(true);
        }
        if is_duplicate && link.version.is_v5() {
            // The retry succeeded, so the code must not be an error. This is the only success code besides 0.
            write_ack_with_reason(link, token, ReasonCode::NO_MATCHING_SUBSCRIBERS, DUPLICATE, out);
        } else if token.qos == QoS::AtLeastOnce {
            encode_ack(AckKind::PubAck, token.packet_id, reason, link.version, out);
        } else {
            encode_ack(AckKind::PubRec, token.packet_id, reason, link.version, out);
        }
    }

    /// Responds to a publish that was rejected and not stored anywhere.
    ///
    /// # Errors
    /// Returns an error for clients before 5.0, which cannot be sent a rejection. Their connection must be closed so
    /// that they resend the message.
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
            return Err(Violation::with(
                reason,
                "MQTT-3.3.5-2",
                "publish rejected, and MQTT 3.x has no negative acknowledgment",
            ));
        }
        link.release_receive_quota(counted == Some(self.epoch));
        write_ack_with_reason(link, token, reason, why, out);
        Ok(())
    }

    /// Responds to another broker's publish that will never be accepted, so that it is not resent. Before 5.0, the only
    /// way to do that is to acknowledge it; the caller has already counted the loss.
    pub fn discard(&mut self, token: PublishToken, reason: ReasonCode, out: &mut Vec<u8>) {
        if self.refuse(token, reason, "", out).is_err()
            && let Some(link) = &mut self.link
        {
            link.release_receive_quota(true);
            let kind = if token.qos == QoS::AtLeastOnce { AckKind::PubAck } else { AckKind::PubRec };
            encode_ack(kind, token.packet_id, ReasonCode::SUCCESS, link.version, out);
        }
    }

    /// Forgets a publish that will not be completed because its connection is closing. A retransmission from the client
    /// is then treated as a new publish.
    pub fn abandon(&mut self, token: PublishToken) {
        if token.qos == QoS::ExactlyOnce {
            self.inbound.forget(token);
        }
    }

    fn handle_pubrel(&mut self, ack: &Ack<'_>, out: &mut Vec<u8>) -> Result<(), Violation> {
        let Some(link) = self.link.as_mut() else { return Ok(()) };
        let mut reason = ReasonCode::SUCCESS;
        match self.inbound.received.get(&ack.packet_id) {
            Some(exchange) if !exchange.is_committed => {
                return Err(Violation::protocol("MQTT-4.3.3-3", "received PUBREL before PUBREC was sent"));
            }
            Some(exchange) => {
                link.release_receive_quota(exchange.counted == self.epoch);
                self.inbound.received.remove(&ack.packet_id);
            }
            None => {
                if link.version.is_v5() {
                    reason = ReasonCode::PACKET_IDENTIFIER_NOT_FOUND;
                }
                link.release_receive_quota(false); // the client gains a place with each PUBCOMP, also one with an error (4.9)
            }
        }
        encode_ack(AckKind::PubComp, ack.packet_id, reason, link.version, out);
        Ok(())
    }
}

/// Publishes to the client (MQTT 5.0, 4.3, 4.4, 4.6, 4.9).
impl Session {
    /// Returns how many new QoS 1 and 2 publishes may be sent now. This is 0 without a connection or while
    /// retransmissions are pending, and never exceeds the client's Receive Maximum [MQTT-3.3.4-7].
    #[must_use]
    pub fn credit(&self) -> usize {
        match &self.link {
            Some(link) if self.outbound.resend.is_empty() => usize::from(link.window.saturating_sub(link.unacked)),
            _ => 0,
        }
    }

    /// Releases memory that an idle session does not need. Call this occasionally rather than for every message;
    /// otherwise a window that keeps emptying and filling would reallocate each time.
    pub fn release_idle_memory(&mut self) {
        self.outbound.release_idle_memory();
    }

    /// Returns true if publishes are waiting for retransmission.
    #[must_use]
    pub fn has_resends(&self) -> bool {
        !self.outbound.resend.is_empty()
    }

    /// Returns the number of open outbound exchanges.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.outbound.in_flight.len()
    }

    /// Returns the protocol version if this connection can use a frame shared by all connections of that version. That
    /// requires that the client allows no topic aliases and that the frame fits its maximum packet size.
    #[must_use]
    pub fn shared_frame_version(&self, frame_bytes: usize) -> Option<Version> {
        let link = self.link.as_ref()?;
        (link.aliases_out.is_off() && frame_bytes <= link.packet_bytes_max as usize).then_some(link.version)
    }

    /// Writes a QoS 0 publish.
    pub fn send_at_most_once(&mut self, delivery: &OutboundMessage<'_>, out: &mut Vec<u8>) -> SendOutcome {
        let Some(link) = &mut self.link else { return SendOutcome::Offline };
        write_publish(link, delivery, false, WriteOrder::Immediate, None, out)
    }

    /// Writes a new QoS 1 or 2 publish for the message at `position`. The caller must have checked
    /// [`credit`](Self::credit).
    pub fn send(
        &mut self,
        delivery: &OutboundMessage<'_>,
        position: Position,
        order: WriteOrder,
        out: &mut Vec<u8>,
    ) -> SendOutcome {
        let Some(link) = &mut self.link else { return SendOutcome::Offline };
        let before = self.outbound.last_packet_id;
        let Some(packet_id) = self.outbound.next_packet_id() else { return SendOutcome::Offline };
        let sent = write_publish(link, delivery, false, order, Some(packet_id), out);
        if sent == SendOutcome::Written {
            link.unacked = link.unacked.saturating_add(1);
            self.outbound.begin(packet_id, OutboundPhase::first(delivery.qos), position, true);
        } else {
            self.outbound.last_packet_id = before;
        }
        sent
    }

    /// Returns the next publish to retransmit, if the window allows one. Write it with
    /// [`send_again`](Self::send_again).
    pub fn poll_resend(&mut self) -> Option<Resend> {
        let link = self.link.as_ref()?;
        if link.unacked >= link.window {
            return None;
        }
        while let Some(packet_id) = self.outbound.resend.pop_front() {
            // The exchange may have received a late PUBREC; its PUBLISH must not be sent again [MQTT-4.3.3-6].
            if let Some(entry) = self.outbound.find(packet_id)
                && matches!(entry.phase, OutboundPhase::AtLeastOnce | OutboundPhase::ExactlyOnce)
            {
                return Some(Resend { packet_id, position: entry.position });
            }
        }
        None
    }

    /// Retransmits a publish with the same packet identifier and DUP set [MQTT-3.3.1-1].
    pub fn send_again(&mut self, resend: Resend, delivery: &OutboundMessage<'_>, out: &mut Vec<u8>) -> SendOutcome {
        let Some(link) = &mut self.link else { return SendOutcome::Offline };
        let sent = write_publish(link, delivery, true, WriteOrder::Immediate, Some(resend.packet_id), out);
        match sent {
            SendOutcome::Written => {
                link.unacked = link.unacked.saturating_add(1);
                if let Some(entry) = self.outbound.find(resend.packet_id) {
                    entry.counted = true;
                }
            }
            SendOutcome::TooLarge => self.outbound.finish(resend.packet_id),
            SendOutcome::Offline => {}
        }
        sent
    }

    /// Puts a publish back at the front of the retransmission queue because its message is not loaded.
    pub fn postpone(&mut self, resend: Resend) {
        self.outbound.resend.push_front(resend.packet_id);
    }

    /// Removes an exchange whose message will not be sent again.
    pub fn give_up(&mut self, resend: Resend) {
        self.outbound.finish(resend.packet_id);
    }

    fn handle_puback(&mut self, ack: &Ack<'_>) -> Result<SessionStep<'static>, Violation> {
        match self.outbound.find(ack.packet_id).map(|entry| (entry.phase, entry.position)) {
            Some((OutboundPhase::AtLeastOnce, position)) => {
                self.end_exchange(ack.packet_id);
                Ok(SessionStep::Delivered { position, reason: ack.reason })
            }
            Some(_) => Err(Violation::protocol("MQTT-4.3.3-1", "received PUBACK for a QoS 2 message")),
            None => Ok(SessionStep::Nothing),
        }
    }

    fn handle_pubrec(&mut self, ack: &Ack<'_>, out: &mut Vec<u8>) -> Result<SessionStep<'static>, Violation> {
        let Some(version) = self.link.as_ref().map(|link| link.version) else { return Ok(SessionStep::Nothing) };
        let order = self.outbound.next_order;
        let mut reason = ReasonCode::SUCCESS;
        let step = match self.outbound.find(ack.packet_id) {
            Some(entry) => match entry.phase {
                OutboundPhase::ExactlyOnce if ack.reason.is_error() => {
                    let position = entry.position;
                    self.end_exchange(ack.packet_id);
                    return Ok(SessionStep::Delivered { position, reason: ack.reason });
                }
                OutboundPhase::ExactlyOnce => {
                    entry.phase = OutboundPhase::Released;
                    entry.order = order;
                    let position = entry.position;
                    self.outbound.next_order += 1;
                    SessionStep::Delivered { position, reason: ack.reason }
                }
                OutboundPhase::AtLeastOnce => {
                    return Err(Violation::protocol("MQTT-4.3.2-1", "received PUBREC for a QoS 1 message"));
                }
                OutboundPhase::Released => SessionStep::Nothing,
            },
            None if ack.reason.is_error() => return Ok(SessionStep::Nothing),
            None => {
                reason = ReasonCode::PACKET_IDENTIFIER_NOT_FOUND;
                SessionStep::Nothing
            }
        };
        let reason = if version.is_v5() { reason } else { ReasonCode::SUCCESS };
        encode_ack(AckKind::PubRel, ack.packet_id, reason, version, out);
        Ok(step)
    }

    fn handle_pubcomp(&mut self, ack: &Ack<'_>) -> Result<SessionStep<'static>, Violation> {
        match self.outbound.find(ack.packet_id).map(|entry| entry.phase) {
            Some(OutboundPhase::Released) => {
                self.end_exchange(ack.packet_id);
                Ok(SessionStep::Credit)
            }
            Some(_) => Err(Violation::protocol("MQTT-4.3.3-6", "received PUBCOMP before PUBREL was sent")),
            None => Ok(SessionStep::Nothing),
        }
    }

    /// Ends an exchange and frees its slot in the window.
    fn end_exchange(&mut self, packet_id: PacketId) {
        let counted = self.outbound.in_flight.remove(packet_id).is_some_and(|entry| entry.counted);
        if let Some(link) = self.link.as_mut().filter(|_| counted) {
            link.unacked = link.unacked.saturating_sub(1);
        }
    }
}

/// Views for the session's other collaborators.
impl Session {
    /// Returns the view that restores open exchanges.
    #[inline]
    pub const fn storage(&mut self) -> SessionStorageView<'_> {
        SessionStorageView { session: self }
    }

    /// Returns the view for a session that moves between servers.
    #[inline]
    pub const fn replication(&mut self) -> SessionReplicationView<'_> {
        SessionReplicationView { session: self }
    }

    /// Returns the read-only view.
    #[inline]
    #[must_use]
    pub const fn inspect(&self) -> SessionInspectView<'_> {
        SessionInspectView { session: self }
    }
}

/// Writes a server DISCONNECT. Omits the reason string if the packet would exceed the client's maximum packet size
/// [MQTT-3.14.2-3].
pub fn write_disconnect(reason: ReasonCode, why: Option<&str>, packet_bytes_max: u32, out: &mut Vec<u8>) {
    let start = out.len();
    let mut properties = PropertiesBuf::new();
    if let Some(why) = why {
        properties.push(&Property::ReasonString(why));
        let outcome = ReasonPacket { reason, properties: properties.as_properties() };
        write(&Packet::Disconnect(outcome), Version::V5, out);
        if out.len() - start <= packet_bytes_max as usize {
            return;
        }
        out.truncate(start);
    }
    // Use the long form, because a widely used client mishandles the short form.
    out.extend_from_slice(&[0xE0, 0x02, reason.0, 0x00]);
}

/// Writes a server AUTH packet.
pub fn write_auth(reason: ReasonCode, method: &str, data: Option<&[u8]>, version: Version, out: &mut Vec<u8>) {
    let mut properties = PropertiesBuf::new();
    properties.push(&Property::AuthenticationMethod(method));
    if let Some(data) = data {
        properties.push(&Property::AuthenticationData(data));
    }
    write(&Packet::Auth(ReasonPacket { reason, properties: properties.as_properties() }), version, out);
}

#[cfg(test)]
mod tests;
