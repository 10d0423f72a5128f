//! Clusters of real brokers on loopback, and the client steps that most cluster tests need.

use std::{ops::Range, process::Output};

use serde_json::Value;

use crate::{
    Broker, Client,
    port::free_port,
    program,
    wire::{self, Ack, Publish},
};

/// The secret of every test cluster.
pub const SECRET: &str = "a secret for the tests";

/// Returns the arguments for a broker that listens for other nodes on `port`.
pub fn cluster_args(name: &str, port: u16) -> Vec<String> {
    let bind = format!("127.0.0.1:{port}");
    ["--cluster-bind", &bind, "--node", name, "--set", "node.drain_timeout=0"].map(str::to_owned).into()
}

/// The brokers in one cluster.
#[derive(Debug)]
pub struct Cluster {
    /// The brokers, which are named `node0`, `node1` and so on.
    pub nodes: Vec<Broker>,
}

impl Cluster {
    /// Starts nodes that all know each other's addresses, and waits until they are fully connected.
    #[track_caller]
    pub fn start(count: usize) -> Self {
        Self::start_with(count, &[])
    }

    /// Like `start`, with additional arguments for all nodes.
    #[track_caller]
    pub fn start_with(count: usize, args: &[&str]) -> Self {
        let ports: Vec<u16> = (0..count).map(|_| free_port()).collect();
        let seeds = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",");
        let join = format!("{SECRET}@{seeds}");
        let start = |(at, port): (usize, &u16)| {
            let own = cluster_args(&format!("node{at}"), *port);
            let own = own.iter().map(String::as_str).chain(["--join", &join]);
            Broker::with_args(&own.chain(args.iter().copied()).collect::<Vec<_>>())
        };
        let nodes: Vec<Broker> = ports.iter().enumerate().map(start).collect();
        let cluster = Self { nodes };
        cluster.wait_until_fully_connected();
        for node in &cluster.nodes {
            let _line = node.wait_for_line("user accounts are in sync with the cluster");
        }
        cluster
    }

    /// Waits until each node has connected to all others.
    #[track_caller]
    pub fn wait_until_fully_connected(&self) {
        for (at, node) in self.nodes.iter().enumerate() {
            for other in (0..self.nodes.len()).filter(|other| *other != at) {
                let _line = node.wait_for_line(&format!("connected to peer node=\"node{other}\""));
            }
        }
    }

    /// Connects an MQTT 5.0 client to a node.
    #[track_caller]
    pub fn client(&self, node: usize, id: &str) -> Client {
        Client::v5(self.nodes[node].addr(), id)
    }
}

/// Runs `primer` against a node.
#[track_caller]
pub fn primer(node: &Broker, arguments: &[&str]) -> Output {
    let port = node.port().to_string();
    program::command().args(arguments).args(["--port", &port]).output().expect("failed to run primer")
}

/// Runs `primer` against a node, and parses its `--json` output.
#[track_caller]
pub fn json(node: &Broker, arguments: &[&str]) -> Value {
    let output = primer(node, &[arguments, &["--json"]].concat());
    // The status is still valid output while a node is lost.
    let reports_degraded = arguments == ["cluster", "status"] && output.status.code() == Some(3);
    assert!(output.status.success() || reports_degraded, "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Arguments for a node with a data directory.
pub const DATA: &[&str] = &["--data", "data"];

/// Connects a client with a persistent session.
#[track_caller]
pub fn resume(node: &Broker, id: &str) -> Client {
    Client::v5_with(node.addr(), id, |connect| connect.clean(false).session_expiry(3600))
}

/// Creates a persistent session with a subscription, then disconnects.
#[track_caller]
pub fn subscribe_and_leave(node: &Broker, id: &str, filter: &str) {
    let mut client = resume(node, id);
    client.subscribe(filter, 2);
    client.disconnect();
}

/// Publishes numbers at QoS 1 and waits for all acknowledgments.
#[track_caller]
pub fn publish_numbers(node: &Broker, topic: &str, numbers: Range<u32>) {
    let mut client = Client::v5(node.addr(), "");
    for some in numbers.collect::<Vec<_>>().chunks(100) {
        let pids: Vec<u16> = some.iter().map(|_| client.next_pid()).collect();
        for (number, pid) in some.iter().zip(&pids) {
            let packet = wire::publish(client.version(), topic, number.to_string().as_bytes());
            client.send(&Publish { qos: 1, pid: Some(*pid), ..packet }.build());
        }
        pids.into_iter().for_each(|pid| assert_eq!(client.await_ack(Ack::Puback, pid), 0));
    }
}

/// Checks that the next messages are these numbers, in order.
#[track_caller]
pub fn expect_numbers(client: &mut Client, numbers: Range<u32>) {
    for number in numbers {
        assert_eq!(client.recv().text(), number.to_string());
    }
}
