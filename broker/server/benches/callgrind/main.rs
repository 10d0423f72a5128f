//! Instruction counts for the three main paths through the whole broker. `cargo xtask perf` runs them under callgrind.
//!
//! Everything between the socket read and the socket write is the real broker. The clients are scripted streams
//! (`client.rs`) on the same thread. The benchmark measures no time, opens no sockets, and makes the same calls on
//! every run. When run by hand, it takes a path name and a message count.

mod client;

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::ExitCode,
    time::Duration,
};

use primer_broker::{
    Broker, Options,
    access::{AnonymousAuthenticator, OpenAuthorizer},
};
use primer_mqtt::codec::packet::QoS;

use crate::client::{BenchPublisher, BenchSubscriber, Countdown};

/// A path through the broker.
#[derive(Clone, Copy)]
struct BenchPath {
    name: &'static str,
    qos: QoS,
    subscribers: u64,
}

/// `cargo xtask perf` uses the same names.
const PATHS: [BenchPath; 3] = [
    BenchPath { name: "p2p-qos0", qos: QoS::AtMostOnce, subscribers: 1 },
    BenchPath { name: "p2p-qos1", qos: QoS::AtLeastOnce, subscribers: 1 },
    BenchPath { name: "fanout-qos0", qos: QoS::AtMostOnce, subscribers: 500 },
];

const PEER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if args.iter().any(|arg| arg == "--bench") {
        // `cargo bench` passes this argument to all benchmarks of a crate.
        println!("callgrind: instructions a message are counted by `cargo xtask perf`");
        return ExitCode::SUCCESS;
    }
    let Some((path, messages)) = chosen(&args) else {
        eprintln!("usage: callgrind {} MESSAGES", PATHS.map(|path| path.name).join("|"));
        return ExitCode::FAILURE;
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(run(path, messages));
    ExitCode::SUCCESS
}

fn chosen(args: &[String]) -> Option<(BenchPath, u64)> {
    let [name, messages] = args else { return None };
    let path = PATHS.into_iter().find(|path| path.name == name)?;
    Some((path, messages.parse().ok().filter(|&messages| messages > 0)?))
}

/// Publishes `messages` messages. Waits until every subscriber has received all of them and, at QoS 1, until the
/// publisher has received all acknowledgments.
async fn run(path: BenchPath, messages: u64) {
    let options = Options { listeners: Vec::new(), sys_interval: Duration::ZERO, ..Options::default() };
    let broker =
        Broker::start(options, AnonymousAuthenticator, OpenAuthorizer).expect("a broker without listeners must start");
    let subscribed = Countdown::new(path.subscribers);
    let delivered = Countdown::new(messages * path.subscribers);
    for number in 0..path.subscribers {
        broker.serve_stream(BenchSubscriber::new(number, path.qos, &subscribed, &delivered), PEER);
    }
    subscribed.over().await;
    let acknowledged = Countdown::new(if path.qos == QoS::AtMostOnce { 0 } else { messages });
    broker.serve_stream(BenchPublisher::new(path.qos, messages, &acknowledged), PEER);
    delivered.over().await;
    acknowledged.over().await;
}
