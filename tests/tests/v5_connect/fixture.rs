//! Common constants, setup steps and assertions.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use primer_harness::wire::{self, Connect, connect};
use primer_harness::{Packet, Prop, Raw, Version};

/// The protocol version for these tests.
pub(crate) const V: Version = Version::V5;
/// Reason code MALFORMED_PACKET.
pub(crate) const MALFORMED: u8 = 0x81;
/// Reason code PROTOCOL_ERROR.
pub(crate) const PROTOCOL_ERROR: u8 = 0x82;

/// Returns a different client identifier on every call, so that connections do not take over each other's sessions.
pub(crate) fn unique(name: &str) -> String {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    format!("{name}-{}", NUMBER.fetch_add(1, Ordering::Relaxed))
}

/// Opens a connection and sends these bytes.
#[track_caller]
pub(crate) fn open_and_send_connect(addr: SocketAddr, bytes: &[u8]) -> Raw {
    let mut raw = Raw::connect(addr);
    raw.send(bytes);
    raw
}

/// Returns an accepted connection, for tests that send exact bytes.
#[track_caller]
pub(crate) fn opened(addr: SocketAddr, name: &str) -> Raw {
    accepted_connection_with(addr, &connect(V, &unique(name))).0
}

/// Connects with this CONNECT. Returns the connection, its session present flag, and the CONNACK properties.
#[track_caller]
pub(crate) fn accepted_connection_with(addr: SocketAddr, packet: &Connect) -> (Raw, bool, Vec<Prop>) {
    let mut raw = open_and_send_connect(addr, &packet.build());
    match raw.recv(true) {
        Packet::Connack { session_present, code: 0, props } => (raw, session_present, props),
        other => panic!("{packet:?} was answered with {other:02x?}"),
    }
}

/// Asserts that a connection starting with these bytes is rejected: the broker closes it, either without a CONNACK or
/// with one of these codes.
#[track_caller]
pub(crate) fn assert_connection_rejected(addr: SocketAddr, bytes: &[u8], codes: &[u8]) {
    let code = open_and_send_connect(addr, bytes).expect_refused(true);
    assert!(code.is_none_or(|code| codes.contains(&code)), "{code:02x?} is not one of {codes:02x?}: {bytes:02x?}");
}

/// Asserts that a CONNECT is rejected with this code and that the connection is closed.
#[track_caller]
pub(crate) fn assert_refused(addr: SocketAddr, packet: &Connect, code: u8) {
    assert_eq!(open_and_send_connect(addr, &packet.build()).expect_refused(true), Some(code), "{packet:02x?}");
}

/// Asserts that these bytes make the broker close an accepted connection with this DISCONNECT reason code.
#[track_caller]
pub(crate) fn assert_closes(addr: SocketAddr, bytes: &[u8], reason: u8) {
    let mut raw = opened(addr, "breach");
    raw.send(bytes);
    assert_eq!(raw.expect_refused(true), Some(reason), "{bytes:02x?}");
}

/// Asserts that the broker accepts these bytes and keeps the connection open, whatever it responds.
#[track_caller]
pub(crate) fn assert_accepts_bytes(addr: SocketAddr, bytes: &[u8]) {
    let mut raw = opened(addr, "taken");
    raw.send(&[bytes, &wire::pingreq()].concat());
    loop {
        match raw.recv(true) {
            Packet::Pingresp => return,
            Packet::Disconnect { reason, .. } => panic!("{bytes:02x?} was answered with DISCONNECT {reason:#04x}"),
            _ => {}
        }
    }
}
