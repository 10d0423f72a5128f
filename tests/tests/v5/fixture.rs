//! Common constants, setup steps and assertions.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use primer_harness::Client;

/// Reason code MALFORMED_PACKET.
pub(crate) const MALFORMED: u8 = 0x81;
/// Reason code PROTOCOL_ERROR.
pub(crate) const PROTOCOL_ERROR: u8 = 0x82;
/// The No Local subscription option.
pub(crate) const NO_LOCAL: u8 = 0x04;
/// The Retain As Published subscription option.
pub(crate) const RETAIN_AS_PUBLISHED: u8 = 0x08;

/// Returns a different client identifier on every call, so that connections do not take over each other's sessions.
pub(crate) fn unique(name: &str) -> String {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    format!("{name}-{}", NUMBER.fetch_add(1, Ordering::Relaxed))
}

/// Connects a client whose session outlives its connection by a minute.
#[track_caller]
pub(crate) fn durable(addr: SocketAddr, id: &str) -> Client {
    Client::v5_with(addr, id, |c| c.clean(false).session_expiry(60))
}

/// Connects a client whose session outlives its connection, with manual acknowledgment.
#[track_caller]
pub(crate) fn durable_manual(addr: SocketAddr, id: &str) -> Client {
    let mut client = durable(addr, id);
    client.manual_ack();
    client
}

/// Connects a client with manual acknowledgment.
#[track_caller]
pub(crate) fn manual(addr: SocketAddr, id: &str) -> Client {
    let mut client = Client::v5(addr, id);
    client.manual_ack();
    client
}

/// Sends bytes on a newly accepted connection. Returns the reason code of the DISCONNECT that precedes the close.
#[track_caller]
pub(crate) fn closed_after(addr: SocketAddr, bytes: &[u8]) -> Option<u8> {
    let mut client = Client::v5(addr, &unique("breach"));
    client.send(bytes);
    client.expect_closed()
}

/// Asserts that the broker responds to these bytes with a DISCONNECT that has one of these reason codes, and then
/// closes the connection.
#[track_caller]
pub(crate) fn assert_closed_with(addr: SocketAddr, bytes: &[u8], reasons: &[u8]) {
    let reason = closed_after(addr, bytes);
    assert!(
        reason.is_some_and(|reason| reasons.contains(&reason)),
        "expected a DISCONNECT with a reason in {reasons:02x?}, received {reason:02x?} for {bytes:02x?}"
    );
}

/// Asserts that the broker accepts these bytes and keeps the connection open. Used for the valid counterpart of
/// rejected input.
#[track_caller]
pub(crate) fn assert_packet_accepted(addr: SocketAddr, bytes: &[u8]) {
    let mut client = Client::v5(addr, &unique("taken"));
    client.send(bytes);
    client.ping();
}
