//! Common constants, setup steps and assertions.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use primer_harness::wire::{Connect, connect};
use primer_harness::{Client, Raw, Version};

/// The protocol version for all of these tests.
pub(crate) const V: Version = Version::V311;

/// CONNACK: accepted, no session present.
pub(crate) const ACCEPTED: [u8; 4] = [0x20, 2, 0, 0];
/// CONNACK: accepted, session present.
pub(crate) const RESUMED: [u8; 4] = [0x20, 2, 1, 0];

/// Returns a different client identifier on every call, so that connections do not take over each other's sessions.
pub(crate) fn unique(name: &str) -> String {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    format!("{name}-{}", NUMBER.fetch_add(1, Ordering::Relaxed))
}

/// Connects a client whose session outlives its connection.
#[track_caller]
pub(crate) fn durable(addr: SocketAddr, id: &str) -> Client {
    Client::v311_with(addr, id, |c| c.clean(false))
}

/// Connects a client whose session outlives its connection, with manual acknowledgment.
#[track_caller]
pub(crate) fn durable_manual(addr: SocketAddr, id: &str) -> Client {
    let mut client = durable(addr, id);
    client.manual_ack();
    client
}

/// Opens a connection and sends this CONNECT.
#[track_caller]
pub(crate) fn open_and_send_connect(addr: SocketAddr, connect: &Connect) -> Raw {
    let mut raw = Raw::connect(addr);
    raw.send(&connect.build());
    raw
}

/// Returns an accepted connection with a clean session, for tests that send exact bytes.
#[track_caller]
pub(crate) fn opened(addr: SocketAddr, name: &str) -> Raw {
    let mut raw = open_and_send_connect(addr, &connect(V, &unique(name)));
    raw.expect(&ACCEPTED);
    raw
}

/// Asserts that these bytes make the broker close an accepted connection without a response.
#[track_caller]
pub(crate) fn assert_closes(addr: SocketAddr, bytes: &[u8]) {
    let mut raw = opened(addr, "breach");
    raw.send(bytes);
    let answers = raw.recv_until_closed();
    assert!(answers.is_empty(), "{bytes:02x?} was answered with {answers:02x?}");
}

/// Asserts that the broker accepts these bytes: it responds with `answers` and keeps the connection open.
#[track_caller]
pub(crate) fn assert_accepts_bytes(addr: SocketAddr, bytes: &[u8], answers: &[u8]) {
    let mut raw = opened(addr, "taken");
    raw.send(bytes);
    raw.expect(answers);
    raw.expect_alive();
}

/// Asserts that these bytes make the broker close a new connection without a CONNACK.
#[track_caller]
pub(crate) fn assert_no_connack(addr: SocketAddr, bytes: &[u8]) {
    let mut raw = Raw::connect(addr);
    raw.send(bytes);
    let answers = raw.recv_until_closed();
    assert!(answers.is_empty(), "{bytes:02x?} was answered with {answers:02x?}");
}
