//! The receiving side of the client: reads and acknowledges packets, and waits for specific ones.

use std::time::{Duration, Instant};

use super::Client;
use crate::TIMEOUT;
use crate::raw::Received;
use crate::wire::{self, Ack, Packet, Publish};

/// Result of reading one packet.
enum Step {
    Message,
    Other,
    Closed,
    Silence,
}

impl Client {
    /// Returns the next message, or `None` if no message arrives in time or the connection is closed.
    #[track_caller]
    pub fn recv_publish(&mut self, timeout: Duration) -> Option<Publish> {
        let deadline = Instant::now() + timeout;
        while self.messages.is_empty() {
            match self.step(deadline) {
                Step::Message | Step::Other => {}
                Step::Closed | Step::Silence => break,
            }
        }
        self.messages.pop_front()
    }

    /// Returns the next message.
    ///
    /// # Panics
    /// Panics if no message arrives within [`TIMEOUT`].
    #[track_caller]
    pub fn recv(&mut self) -> Publish {
        match self.recv_publish(TIMEOUT) {
            Some(message) => message,
            None => panic!("no message within {TIMEOUT:?}; {}", self.state()),
        }
    }

    /// Returns the next `count` messages.
    ///
    /// # Panics
    /// Panics if a message does not arrive within [`TIMEOUT`] after the previous message.
    #[track_caller]
    pub fn recv_publishes(&mut self, count: usize) -> Vec<Publish> {
        let mut messages = Vec::with_capacity(count);
        while messages.len() < count {
            match self.recv_publish(TIMEOUT) {
                Some(message) => messages.push(message),
                None => panic!("received only {} of {count} messages; {}", messages.len(), self.state()),
            }
        }
        messages
    }

    /// Checks that no message arrives during `wait`. [`crate::SILENCE`] is a good value.
    ///
    /// # Panics
    /// Panics if a message arrives.
    #[track_caller]
    pub fn expect_no_publish(&mut self, wait: Duration) {
        if let Some(message) = self.recv_publish(wait) {
            panic!("expected no message, received {message:02x?}");
        }
    }

    /// Checks that the broker sends no message before responding to a PINGREQ. This is faster than waiting, and
    /// sufficient as long as the broker routes messages before it responds.
    ///
    /// # Panics
    /// Panics if a message has arrived.
    #[track_caller]
    pub fn expect_no_publish_before_ping(&mut self) {
        self.ping();
        assert!(self.messages.is_empty(), "expected no message, received {:02x?}", self.messages);
    }

    /// Returns the next packet that is neither a message nor an acknowledgment step that the client handles
    /// automatically.
    #[track_caller]
    pub fn recv_other(&mut self, timeout: Duration) -> Option<Packet> {
        let deadline = Instant::now() + timeout;
        while self.others.is_empty() {
            match self.step(deadline) {
                Step::Message | Step::Other => {}
                Step::Closed | Step::Silence => break,
            }
        }
        self.others.pop_front()
    }

    /// Waits for a non-message packet that matches the predicate. Other packets are buffered.
    ///
    /// # Panics
    /// Panics if no such packet arrives within [`TIMEOUT`] or the connection is closed.
    #[track_caller]
    pub fn await_other(&mut self, predicate: impl Fn(&Packet) -> bool) -> Packet {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(packet) = self.others.iter().position(&predicate).and_then(|at| self.others.remove(at)) {
                return packet;
            }
            match self.step(deadline) {
                Step::Message | Step::Other => {}
                Step::Closed => panic!("connection closed while waiting for a response; {}", self.state()),
                Step::Silence => panic!("no response within {TIMEOUT:?}; {}", self.state()),
            }
        }
    }

    /// Waits until the connection is closed and returns the DISCONNECT reason code, if the broker sent one. Messages
    /// that arrive first are buffered.
    ///
    /// # Panics
    /// Panics if the connection stays open.
    #[track_caller]
    pub fn expect_closed(&mut self) -> Option<u8> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.step(deadline) {
                Step::Message | Step::Other => {}
                Step::Closed => break,
                Step::Silence => panic!("the connection stayed open for {TIMEOUT:?}; {}", self.state()),
            }
        }
        let is_disconnect = |packet: &Packet| matches!(packet, Packet::Disconnect { .. });
        self.others.iter().find(|packet| is_disconnect(packet)).and_then(Packet::reason)
    }

    /// Reads one packet, acknowledges it automatically if needed, and buffers it.
    #[track_caller]
    fn step(&mut self, deadline: Instant) -> Step {
        if self.closed {
            return Step::Closed;
        }
        let bytes = match self.raw.recv_within(deadline.saturating_duration_since(Instant::now())) {
            Received::Packet(bytes) => bytes,
            Received::Silence => return Step::Silence,
            Received::Closed => {
                self.closed = true;
                return Step::Closed;
            }
        };
        let packet = wire::parse(&bytes, self.version.is_v5());
        assert!(packet.is_valid_from_server(self.version), "invalid packet from a server: {packet:02x?}");
        match packet {
            Packet::Publish(message) => {
                self.take_message(message);
                Step::Message
            }
            Packet::Ack { kind: Ack::Pubrel, pid, .. } if self.auto_ack => {
                self.unreleased.remove(&pid);
                self.answer(&wire::pubcomp(pid));
                Step::Other
            }
            other => {
                self.others.push_back(other);
                Step::Other
            }
        }
    }

    fn take_message(&mut self, message: Publish) {
        let mut is_new = true;
        match (self.auto_ack, message.qos, message.pid) {
            (true, 1, Some(pid)) => self.answer(&wire::puback(pid)),
            (true, 2, Some(pid)) => {
                is_new = self.unreleased.insert(pid);
                self.answer(&wire::pubrec(pid));
            }
            _ => {}
        }
        if is_new {
            self.messages.push_back(message);
        }
    }

    /// Sends an acknowledgment. Errors are ignored, because the next read reports the closed connection.
    fn answer(&mut self, bytes: &[u8]) {
        let _ = self.raw.try_send(bytes);
    }

    fn state(&self) -> String {
        let closed = if self.closed { "closed" } else { "open" };
        format!("the connection is {closed}, kept are {:02x?} and {:02x?}", self.messages, self.others)
    }
}
