//! A connection to a broker that may be killed at any moment. Losing the connection doesn't cause a panic.

use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use primer_harness::raw::Received;
use primer_harness::wire::{self, Connect, Packet};
use primer_harness::{Raw, TIMEOUT, Version};

#[derive(Debug)]
pub(super) struct FallibleConnection {
    raw: Raw,
    v5: bool,
    pub(super) session_present: bool,
}

/// The result of waiting for a packet.
#[derive(Debug)]
pub(super) enum RecvOutcome {
    Packet(Packet),
    Nothing,
    /// The connection was closed.
    End,
}

/// Returns a CONNECT packet for a persistent session.
pub(super) fn persistent_connect(version: Version, id: &str) -> Connect {
    wire::connect(version, id).clean(false).session_expiry(3600)
}

impl FallibleConnection {
    /// Connects. Returns `None` if the broker is down or stops during the handshake.
    pub(super) fn open(addr: SocketAddr, connect: &Connect) -> Option<Self> {
        let stream = TcpStream::connect_timeout(&addr, TIMEOUT).ok()?;
        let mut link = Self { raw: Raw::over(stream), v5: connect.version.is_v5(), session_present: false };
        if !link.send(&connect.build()) {
            return None;
        }
        match link.recv(TIMEOUT) {
            RecvOutcome::Packet(Packet::Connack { session_present, code: 0, .. }) => {
                link.session_present = session_present;
                Some(link)
            }
            // The broker is shutting down or has exited.
            RecvOutcome::Packet(Packet::Connack { code: 3 | 0x88 | 0x8b, .. }) | RecvOutcome::End => None,
            other => panic!("{} expected CONNACK, got {other:02x?}", connect.id),
        }
    }

    /// Sends the bytes. Returns false if the connection is closed.
    pub(super) fn send(&mut self, bytes: &[u8]) -> bool {
        self.raw.try_send(bytes).is_ok()
    }

    pub(super) fn recv(&mut self, wait: Duration) -> RecvOutcome {
        match self.raw.recv_within(wait) {
            Received::Packet(bytes) => RecvOutcome::Packet(wire::parse(&bytes, self.v5)),
            Received::Silence => RecvOutcome::Nothing,
            Received::Closed => RecvOutcome::End,
        }
    }
}

/// A deadline for a waiting thread. Checking it panics once the time is up.
#[derive(Debug)]
pub(super) struct WaitDeadline(Instant);

impl WaitDeadline {
    pub(super) fn new(limit: Duration) -> Self {
        Self(Instant::now() + limit)
    }

    #[track_caller]
    pub(super) fn check(&self, story: impl FnOnce() -> String) {
        assert!(Instant::now() < self.0, "{}", story());
    }
}
