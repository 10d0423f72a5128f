//! Brokers with a data directory, and the ways to stop them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use primer_harness::{Broker, Client, SILENCE, TIMEOUT, Version, sys::await_sys};

/// Subscription option No Local.
pub(crate) const NO_LOCAL: u8 = 0x04;
/// Subscription option Retain As Published.
pub(crate) const RETAIN_AS_PUBLISHED: u8 = 0x08;
/// QUOTA_EXCEEDED
pub(crate) const QUOTA_EXCEEDED: u8 = 0x97;
/// NO_MATCHING_SUBSCRIBERS, which is a success code.
pub(crate) const NOBODY: u8 = 0x10;

/// Way to stop a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// SIGKILL: the process ends at once.
    Kill,
    /// SIGTERM: the broker shuts down gracefully.
    Term,
}

impl Stop {
    pub(crate) const BOTH: [Self; 2] = [Self::Kill, Self::Term];
}

/// Returns all combinations of ways to stop and protocol versions.
pub(crate) fn each() -> impl Iterator<Item = (Stop, Version)> {
    Stop::BOTH.into_iter().flat_map(|stop| Version::BOTH.map(|version| (stop, version)))
}

/// Starts a broker with its own data directory. The drain timeout is 0, because some tests hold back acknowledgements.
#[track_caller]
pub(crate) fn broker() -> Broker {
    broker_with(&[])
}

/// Starts a broker with its own data directory and further arguments.
#[track_caller]
pub(crate) fn broker_with(args: &[&str]) -> Broker {
    // The process runs in its own folder, which contains this relative directory.
    let data = if args.contains(&"--data") { &[][..] } else { &["--data", "data"] };
    Broker::with_args(&[data, &["--set", "node.drain_timeout=0"], args].concat())
}

/// Stops the broker and starts it again on the same data.
#[track_caller]
pub(crate) fn bounce(broker: &mut Broker, stop: Stop) {
    end(broker, stop);
    broker.start_again();
}

/// Stops the broker.
#[track_caller]
pub(crate) fn end(broker: &mut Broker, stop: Stop) {
    match stop {
        Stop::Kill => broker.kill9(),
        Stop::Term => {
            broker.terminate();
            let status = broker.wait(TIMEOUT).expect("the broker ends when it is asked to");
            assert!(status.success(), "{status}");
        }
    }
}

/// Connects a client with a persistent session.
#[track_caller]
pub(crate) fn lasting(addr: SocketAddr, version: Version, id: &str) -> Client {
    Client::connect_with(addr, version, id, |c| c.clean(false).session_expiry(3600))
}

/// Connects a client with a persistent session and without automatic acknowledgement.
#[track_caller]
pub(crate) fn lasting_manual(addr: SocketAddr, version: Version, id: &str) -> Client {
    let mut client = lasting(addr, version, id);
    client.manual_ack();
    client
}

/// Creates a persistent session with a subscription and disconnects its client.
#[track_caller]
pub(crate) fn sleeper(addr: SocketAddr, version: Version, id: &str, filter: &str, options: u8) {
    let mut client = lasting(addr, version, id);
    assert_eq!(client.subscribe(filter, options), options & 3);
    client.disconnect();
}

/// Waits until all earlier changes are durable, including changes that the broker does not acknowledge. The SUBACK of a
/// persistent session follows a commit, and commits keep their order.
#[track_caller]
pub(crate) fn settle(broker: &Broker) {
    settle_at(broker.addr());
}

#[track_caller]
fn settle_at(addr: SocketAddr) {
    let mut client = lasting(addr, Version::V5, "settle");
    client.subscribe("settle/nothing", 0);
    client.disconnect();
}

/// Returns the messages for a reconnecting client, and checks that the broker has its session.
#[track_caller]
pub(crate) fn fetch(addr: SocketAddr, version: Version, id: &str, count: usize) -> Vec<primer_harness::Publish> {
    let mut client = lasting(addr, version, id);
    assert!(client.session_present(), "{id} is not known any more");
    let messages = client.recv_publishes(count);
    client.expect_no_publish(SILENCE / 4);
    client.ping();
    client.disconnect();
    settle_at(addr); // PUBACKs have no answer that shows that they are durable
    messages
}

/// Returns the texts of the messages.
pub(crate) fn texts(messages: &[primer_harness::Publish]) -> Vec<String> {
    messages.iter().map(primer_harness::Publish::text).collect()
}

/// Waits until the condition is true.
#[track_caller]
pub(crate) fn await_that(what: &str, limit: Duration, mut is_it: impl FnMut() -> bool) {
    let deadline = Instant::now() + limit;
    while !is_it() {
        assert!(Instant::now() < deadline, "{what}: not within {limit:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns a statistic of the store from a report that is made after this call.
pub(crate) fn figure(broker: &Broker, name: &str) -> u64 {
    let mut client = Client::v5(broker.addr(), "figures");
    client.subscribe("$SYS/broker/uptime", 0);
    client.recv_publishes(3);
    await_sys(broker, &format!("store/{name}"), |_| true)
}
