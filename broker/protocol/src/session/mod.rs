//! Session state machine of the server: packets in, effects and bytes out. No socket, no clock, no lock.
//!
//! A [`Session`] belongs to one client identifier and outlives its connections: a connection begins with
//! [`Session::accept`] and ends with [`Session::detach`]. [`Session::handle`] takes the packets of the client, writes
//! the answers that need nothing else (PINGRESP, PUBREL, PUBCOMP), and returns all other work as a [`Step`]. The caller
//! keeps the queue of messages for the client. The session reports how many messages may be sent ([`Session::credit`]),
//! writes the messages, and reports their delivery.
//!
//! **No path in [`Session::handle`] writes a PUBACK or a successful PUBREC of a new message**: only
//! [`Session::acknowledge`] does, and it requires a `Committed`.

mod alias;
mod by_packet_id;
pub mod connect;
mod inbound;
mod link;
pub mod options;
mod outbound;

use primer_core::backlog::Position;

pub use self::{
    alias::{AliasUse, AliasesOut},
    connect::{Greeting, Opening, SESSION_NEVER_EXPIRES, Terms, refuse_connect},
    inbound::{Incoming, PublishToken, TopicRef},
    options::ServerOptions,
    outbound::{Delivery, Resend, Sent},
};
use self::{connect::write, inbound::Inbound, link::Link, outbound::Outbound};
use crate::{
    ReasonCode, Version,
    codec::{
        packet::{Outcome, Packet, PacketId, SubAck, Subscribe, SubscribeOptions, Unsubscribe},
        properties::{Properties, PropertiesBuf, Property},
    },
    violation::Violation,
};

/// All that is left of a [`Session`] without exchanges: its connection, if any, and the numbers that it goes on from.
#[derive(Debug, Default)]
pub struct HibernatedSession {
    link: Option<Box<Link>>,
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

/// Work for the caller that results from a packet.
#[derive(Debug, Clone)]
pub enum Step<'a> {
    /// No work.
    Nothing,
    /// The send window has a free place.
    Credit,
    /// Route this publish. If there is a token, return the token to the session when the publish
    /// is committed or refused.
    Publish {
        /// The publish to route.
        incoming: Incoming<'a>,
        /// `Some` for QoS 1 and 2.
        token: Option<PublishToken>,
    },
    /// The client has received the message at `position`, or has refused the message if `reason` is an error.
    Delivered {
        /// Position of the message in the queue.
        position: Position,
        /// Reason code sent by the client.
        reason: ReasonCode,
    },
    /// Subscribe, then answer with [`Session::answer_subscribe`].
    Subscribe(Subscribe<'a>),
    /// Unsubscribe, then answer with [`Session::answer_unsubscribe`].
    Unsubscribe(Unsubscribe<'a>),
    /// A step of a re-authentication with the method of CONNECT.
    Authenticate(Outcome<'a>),
    /// The client disconnects.
    Disconnect {
        /// True if the will is published nevertheless (any reason code but 0x00).
        with_will: bool,
        /// New session expiry in seconds.
        session_expiry_s: Option<u32>,
    },
}

/// Protocol state of one client's session, across its connections.
#[derive(Debug, Default)]
pub struct Session {
    link: Option<Box<Link>>,
    /// Number of connections so far. Distinguishes answers to earlier connections from answers to the present one.
    epoch: u32,
    inbound: Inbound,
    outbound: Outbound,
}

impl Session {
    /// Handles a packet that the codec has decoded.
    ///
    /// # Errors
    /// The client broke the protocol. The connection must end with the reason of the violation.
    #[expect(clippy::needless_pass_by_value, reason = "a packet is handled once")]
    pub fn handle<'a>(&mut self, packet: Packet<'a>, out: &mut Vec<u8>) -> Result<Step<'a>, Violation> {
        match packet {
            Packet::Publish(publish) => self.handle_publish(publish, out),
            Packet::PubAck(ack) => self.handle_puback(&ack),
            Packet::PubRec(ack) => self.handle_pubrec(&ack, out),
            Packet::PubRel(ack) => {
                self.handle_pubrel(&ack, out)?;
                Ok(Step::Nothing)
            }
            Packet::PubComp(ack) => self.handle_pubcomp(&ack),
            Packet::Subscribe(subscribe) => Ok(Step::Subscribe(subscribe)),
            Packet::Unsubscribe(unsubscribe) => Ok(Step::Unsubscribe(unsubscribe)),
            Packet::PingReq => {
                if let Some(link) = &self.link {
                    write(&Packet::PingResp, link.version, out);
                }
                Ok(Step::Nothing)
            }
            Packet::Disconnect(outcome) => self.handle_disconnect(&outcome),
            Packet::Auth(outcome) => self.handle_auth(outcome),
            Packet::Connect(_) => Err(Violation::protocol("MQTT-3.1.0-2", "a second CONNECT")),
            Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => {
                Err(Violation::protocol("MQTT5 2.1.2", "a packet that only a server sends"))
            }
        }
    }

    /// Ends the connection. Exchanges in flight stay for the next connection.
    pub fn detach(&mut self) {
        self.link = None;
    }

    /// Removes every exchange, for a clean start or at the end of the session.
    pub fn clear(&mut self) {
        self.inbound.clear();
        self.outbound.clear();
    }

    /// Writes the SUBACK, with one reason code per filter, in the order of the filters [MQTT-3.9.3-1]. Returns false
    /// and writes nothing if the packet exceeds the client's maximum packet size; the connection must then end (0x95).
    pub fn answer_subscribe(
        &mut self,
        packet_id: PacketId,
        codes: &[u8],
        why: Option<&str>,
        out: &mut Vec<u8>,
    ) -> bool {
        self.answer(packet_id, codes, why, out, Packet::SubAck)
    }

    /// Writes the UNSUBACK, with one reason code per filter, or without codes before 5.0. Returns false like
    /// [`answer_subscribe`](Self::answer_subscribe).
    pub fn answer_unsubscribe(&mut self, packet_id: PacketId, codes: &[u8], out: &mut Vec<u8>) -> bool {
        self.answer(packet_id, codes, None, out, Packet::UnsubAck)
    }

    /// Writes the DISCONNECT with which the server ends a connection. Writes nothing before 5.0.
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

    /// Returns the protocol version of the current connection.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        self.link.as_ref().map(|link| link.version)
    }

    /// Returns the options that apply to a subscription. Bridges of MQTT 3.1 and 3.1.1 always have No Local and Retain
    /// As Published, which they cannot request: otherwise a bridge would receive its own messages, and could not
    /// recognise retained messages.
    #[must_use]
    pub fn effective_options(&self, asked: SubscribeOptions) -> SubscribeOptions {
        let is_bridge = self.link.as_ref().is_some_and(|link| link.is_bridge);
        SubscribeOptions {
            no_local: asked.no_local || is_bridge,
            retain_as_published: asked.retain_as_published || is_bridge,
            ..asked
        }
    }

    /// Returns the method of the current connection's enhanced authentication.
    #[must_use]
    pub fn authentication_method(&self) -> Option<&str> {
        self.link.as_ref()?.authentication_method.as_deref()
    }

    /// Returns true if nothing is in flight in either direction.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.inbound.is_empty() && self.outbound.is_empty()
    }

    /// Returns the small form of the session.
    ///
    /// # Panics
    /// Panics unless the session [is idle](Self::is_idle).
    #[must_use]
    pub fn hibernate(self) -> HibernatedSession {
        assert!(self.is_idle(), "the small form has no room for exchanges");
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

    fn handle_disconnect(&self, outcome: &Outcome<'_>) -> Result<Step<'static>, Violation> {
        let session_expiry_s = outcome.properties.session_expiry();
        let ends = self.link.as_ref().is_some_and(|link| link.ends_with_connection);
        if ends && session_expiry_s.is_some_and(|seconds| seconds > 0) {
            let detail = "DISCONNECT sets a session expiry after CONNECT set none";
            return Err(Violation::protocol("MQTT-3.14.2-2", detail));
        }
        // Only 0x00 discards the will [MQTT-3.14.4-3]; the client may also disconnect with an error.
        Ok(Step::Disconnect { with_will: outcome.reason != ReasonCode::SUCCESS, session_expiry_s })
    }

    fn handle_auth<'a>(&self, outcome: Outcome<'a>) -> Result<Step<'a>, Violation> {
        match self.authentication_method() {
            None => Err(Violation::protocol("MQTT-4.12.0-7", "AUTH without an authentication method in CONNECT")),
            Some(method) if outcome.properties.authentication_method() != Some(method) => {
                let detail = "AUTH names another method than CONNECT did";
                Err(Violation::with(ReasonCode::BAD_AUTHENTICATION_METHOD, "MQTT-4.12.0-5", detail))
            }
            Some(_) => Ok(Step::Authenticate(outcome)),
        }
    }
}

/// Writes a DISCONNECT of the server. Omits the reason string if the packet would exceed the client's maximum
/// packet size [MQTT-3.14.2-3].
pub fn write_disconnect(reason: ReasonCode, why: Option<&str>, packet_bytes_max: u32, out: &mut Vec<u8>) {
    let start = out.len();
    let mut properties = PropertiesBuf::new();
    if let Some(why) = why {
        properties.push(&Property::ReasonString(why));
        let outcome = Outcome { reason, properties: properties.as_properties() };
        write(&Packet::Disconnect(outcome), Version::V5, out);
        if out.len() - start <= packet_bytes_max as usize {
            return;
        }
        out.truncate(start);
    }
    // Use the long form, because a widely used client mishandles the short form.
    out.extend_from_slice(&[0xE0, 0x02, reason.0, 0x00]);
}

/// Writes an AUTH of the server.
pub fn write_auth(reason: ReasonCode, method: &str, data: Option<&[u8]>, version: Version, out: &mut Vec<u8>) {
    let mut properties = PropertiesBuf::new();
    properties.push(&Property::AuthenticationMethod(method));
    if let Some(data) = data {
        properties.push(&Property::AuthenticationData(data));
    }
    write(&Packet::Auth(Outcome { reason, properties: properties.as_properties() }), version, out);
}

#[cfg(test)]
mod tests;
