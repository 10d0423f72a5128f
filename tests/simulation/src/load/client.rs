//! An MQTT client that behaves like a typical library: it acknowledges messages and gives up on an unresponsive broker.

use std::collections::BTreeMap;

use primer_harness::wire::{self, Ack, Connect, Packet, Publish};

use crate::world::{Connection, SECOND, World};

/// CONNECT timeout, in steps.
const CONNECT_TIMEOUT: u64 = 5 * SECOND;

/// Lowest reason code that indicates failure (MQTT 5.0, 2.4).
pub(crate) const FAILURE: u8 = 0x80;

#[derive(Debug)]
pub(crate) enum Event {
    Connected {
        session_present: bool,
    },
    /// A message. At QoS 2 it is delivered on PUBREL, as in most client libraries.
    Message(Publish),
    /// The response to a PUBLISH, SUBSCRIBE or UNSUBSCRIBE.
    Answer {
        pid: u16,
        is_success: bool,
    },
    Closed,
}

#[derive(Default)]
pub(crate) struct Client {
    connection: Option<Connection>,
    /// Node that the client last connected to.
    pub(crate) node: usize,
    pub(crate) dialed_at: u64,
    is_connected: bool,
    /// True once a node has sent "Use another server".
    pub(crate) was_redirected: bool,
    unreleased: BTreeMap<u16, Publish>,
}

impl Client {
    /// Drops the current connection and opens a new one. Returns false if no broker is running on the node.
    pub(crate) fn dial(&mut self, world: &World, node: usize, connect: Connect) -> bool {
        self.connection = world.dial(node, connect);
        self.node = node;
        self.dialed_at = world.steps;
        self.is_connected = false;
        self.connection.is_some()
    }

    /// Returns true if the client is neither connected nor waiting for a CONNACK.
    pub(crate) const fn is_idle(&self) -> bool {
        self.connection.is_none()
    }

    pub(crate) const fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// Returns the QoS 2 messages that are waiting for their PUBREL.
    pub(crate) fn unreleased(&self) -> impl Iterator<Item = &Publish> {
        self.unreleased.values()
    }

    pub(crate) fn send(&mut self, packet: &[u8]) {
        if let Some(connection) = &mut self.connection {
            connection.send(packet);
        }
    }

    /// Drops the connection without a DISCONNECT.
    pub(crate) fn hang_up(&mut self) {
        self.connection = None;
        self.is_connected = false;
    }

    /// Returns the next event, if any.
    pub(crate) fn poll(&mut self, now: u64) -> Option<Event> {
        while let Some(packet) = self.connection.as_mut()?.next() {
            if let Some(event) = self.handle(packet) {
                return Some(event);
            }
        }
        let has_timed_out = !self.is_connected && now > self.dialed_at + CONNECT_TIMEOUT;
        if self.connection.as_ref()?.is_closed || has_timed_out {
            self.hang_up();
            return Some(Event::Closed);
        }
        None
    }

    fn handle(&mut self, packet: Packet) -> Option<Event> {
        match packet {
            Packet::Connack { code: 0, session_present, .. } => {
                self.is_connected = true;
                if !session_present {
                    self.unreleased.clear();
                }
                Some(Event::Connected { session_present })
            }
            Packet::Disconnect { reason: 0x9C, .. } => {
                self.was_redirected = true;
                None
            }
            Packet::Publish(message) => self.receive(message),
            Packet::Ack { kind: Ack::Pubrel, pid, .. } => {
                self.send(&wire::pubcomp(pid));
                self.unreleased.remove(&pid).map(Event::Message)
            }
            Packet::Ack { kind: kind @ (Ack::Puback | Ack::Pubrec), pid, reason, .. } => {
                let is_success = reason < FAILURE;
                if kind == Ack::Pubrec && is_success {
                    self.send(&wire::pubrel(pid));
                }
                Some(Event::Answer { pid, is_success })
            }
            Packet::Suback { pid, codes, .. } | Packet::Unsuback { pid, codes, .. } => {
                Some(Event::Answer { pid, is_success: codes.iter().all(|code| *code < FAILURE) })
            }
            _ => None,
        }
    }

    fn receive(&mut self, message: Publish) -> Option<Event> {
        match (message.qos, message.pid) {
            (1, Some(pid)) => self.send(&wire::puback(pid)),
            (2, Some(pid)) => {
                self.send(&wire::pubrec(pid));
                self.unreleased.entry(pid).or_insert(message);
                return None;
            }
            _ => {}
        }
        Some(Event::Message(message))
    }
}
