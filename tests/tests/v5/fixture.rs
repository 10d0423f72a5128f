//! The shared test brokers, and common setup steps.
//!
//! Tests on a shared broker use distinct client identifiers and topics, prefixed with the test's subject.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use primer_harness::{Broker, Client};

/// Reason code MALFORMED_PACKET.
pub(crate) const MALFORMED: u8 = 0x81;
/// Reason code PROTOCOL_ERROR.
pub(crate) const PROTOCOL_ERROR: u8 = 0x82;
/// The No Local subscription option.
pub(crate) const NO_LOCAL: u8 = 0x04;
/// The Retain As Published subscription option.
pub(crate) const RETAIN_AS_PUBLISHED: u8 = 0x08;

thread_local! {
    /// The shared brokers in use by this thread, and therefore by this test.
    static HELD: RefCell<Vec<Arc<Broker>>> = const { RefCell::new(Vec::new()) };
}

/// A broker shared by all concurrently running tests. It stops with the last test that uses it. A plain static would
/// never be dropped, and would leave the process running.
pub(crate) struct Shared {
    running: Mutex<Weak<Broker>>,
    args: &'static [&'static str],
}

impl Shared {
    pub(crate) const fn new(args: &'static [&'static str]) -> Self {
        Self { running: Mutex::new(Weak::new()), args }
    }

    /// Returns the broker, which runs at least until the test's thread ends.
    pub(crate) fn get(&self) -> Arc<Broker> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let broker = running.upgrade().unwrap_or_else(|| Arc::new(Broker::with_args(self.args)));
        *running = Arc::downgrade(&broker);
        HELD.with_borrow_mut(|held| {
            if !held.iter().any(|known| Arc::ptr_eq(known, &broker)) {
                held.push(Arc::clone(&broker));
            }
        });
        broker
    }
}

/// Returns the shared broker with default options.
pub(crate) fn broker() -> Arc<Broker> {
    static PLAIN: Shared = Shared::new(&[]);
    PLAIN.get()
}

/// Returns a client identifier that no other test uses.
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
