//! Brokers with a data directory, and ways to stop them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use primer_harness::{Broker, Client, SILENCE, TIMEOUT, Version, sys::await_sys};

/// The No Local subscription option.
pub(crate) const NO_LOCAL: u8 = 0x04;
/// The Retain As Published subscription option.
pub(crate) const RETAIN_AS_PUBLISHED: u8 = 0x08;
pub(crate) const QUOTA_EXCEEDED: u8 = 0x97;
/// NO_MATCHING_SUBSCRIBERS, which is a success code.
pub(crate) const NO_SUBSCRIBERS: u8 = 0x10;

/// How to stop a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// SIGKILL: the process dies immediately.
    Kill,
    /// SIGTERM: the broker shuts down gracefully.
    Term,
}

impl Stop {
    pub(crate) const BOTH: [Self; 2] = [Self::Kill, Self::Term];
}

/// Returns every combination of stop method and protocol version.
pub(crate) fn each() -> impl Iterator<Item = (Stop, Version)> {
    Stop::BOTH.into_iter().flat_map(|stop| Version::BOTH.map(|version| (stop, version)))
}

/// Starts a broker with its own data directory. The drain timeout is 0, because some tests withhold acknowledgments.
#[track_caller]
pub(crate) fn broker() -> Broker {
    broker_with(&[])
}

/// Starts a broker with its own data directory and extra arguments.
#[track_caller]
pub(crate) fn broker_with(args: &[&str]) -> Broker {
    // The path is relative to the process's own working directory.
    let data = if args.contains(&"--data") { &[][..] } else { &["--data", "data"] };
    Broker::with_args(&[data, &["--set", "node.drain_timeout=0"], args].concat())
}

/// Stops the broker and starts it again on the same data.
#[track_caller]
pub(crate) fn stop_and_restart(broker: &mut Broker, stop: Stop) {
    end(broker, stop);
    broker.start_again();
}

#[track_caller]
pub(crate) fn end(broker: &mut Broker, stop: Stop) {
    match stop {
        Stop::Kill => broker.kill9(),
        Stop::Term => {
            broker.terminate();
            let status = broker.wait(TIMEOUT).expect("the broker must exit on SIGTERM");
            assert!(status.success(), "{status}");
        }
    }
}

/// Connects a client with a persistent session.
#[track_caller]
pub(crate) fn persistent_client(addr: SocketAddr, version: Version, id: &str) -> Client {
    Client::connect_with(addr, version, id, |c| c.clean(false).session_expiry(3600))
}

/// Connects a client with a persistent session and manual acknowledgment.
#[track_caller]
pub(crate) fn connect_persistent_manual_ack(addr: SocketAddr, version: Version, id: &str) -> Client {
    let mut client = persistent_client(addr, version, id);
    client.manual_ack();
    client
}

/// Creates a persistent session with a subscription and disconnects its client.
#[track_caller]
pub(crate) fn create_offline_session(addr: SocketAddr, version: Version, id: &str, filter: &str, options: u8) {
    let mut client = persistent_client(addr, version, id);
    assert_eq!(client.subscribe(filter, options), options & 3);
    client.disconnect();
}

/// Waits until all earlier changes are durable, including those that the broker doesn't acknowledge. This works because
/// a persistent session's SUBACK follows a commit, and commits are ordered.
#[track_caller]
pub(crate) fn settle(broker: &Broker) {
    settle_at(broker.addr());
}

#[track_caller]
fn settle_at(addr: SocketAddr) {
    let mut client = persistent_client(addr, Version::V5, "settle");
    client.subscribe("settle/nothing", 0);
    client.disconnect();
}

/// Reconnects a client, asserts that its session is still present, and returns its queued messages.
#[track_caller]
pub(crate) fn fetch(addr: SocketAddr, version: Version, id: &str, count: usize) -> Vec<primer_harness::Publish> {
    let mut client = persistent_client(addr, version, id);
    assert!(client.session_present(), "the session of {id} was lost");
    let messages = client.recv_publishes(count);
    client.expect_no_publish(SILENCE / 4);
    client.ping();
    client.disconnect();
    settle_at(addr); // PUBACKs have no answer that shows that they are durable
    messages
}

/// Returns the payloads as strings.
pub(crate) fn payloads(messages: &[primer_harness::Publish]) -> Vec<String> {
    messages.iter().map(primer_harness::Publish::text).collect()
}

/// Polls until the condition holds. Panics after `limit`.
#[track_caller]
pub(crate) fn wait_for_condition(what: &str, limit: Duration, mut predicate: impl FnMut() -> bool) {
    let deadline = Instant::now() + limit;
    while !predicate() {
        assert!(Instant::now() < deadline, "{what}: timed out after {limit:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns a store statistic from a report that is published after this call.
pub(crate) fn store_stat(broker: &Broker, name: &str) -> u64 {
    let mut client = Client::v5(broker.addr(), "figures");
    client.subscribe("$SYS/broker/uptime", 0);
    client.recv_publishes(3);
    await_sys(broker, &format!("store/{name}"), |_| true)
}
