//! Fixtures: a broker with one bridge, and numbered messages.

use std::{fs, net::SocketAddr, ops::Range};

use primer_harness::{
    Broker, Client, ScratchDir,
    cli::against,
    eventually,
    wire::{self, Ack},
};
use serde_json::Value;

/// A broker with a data directory and a bridge named `up`.
pub(crate) struct Edge {
    pub(crate) broker: Broker,
    pub(crate) files: ScratchDir,
}

fn configure(files: &ScratchDir, keys: &str) -> String {
    let path = files.join("primer.toml");
    let head = "[sys]\ninterval = \"1s\"\n[bridges.up]\nclient_id = \"edge\"\nretry = [\"20ms\", \"100ms\"]\n";
    fs::write(&path, format!("{head}{keys}\n")).expect("a file");
    path.display().to_string()
}

impl Edge {
    /// Starts a broker whose bridge connects to `port`, with additional configuration keys.
    #[track_caller]
    pub(crate) fn to(port: u16, keys: &str) -> Self {
        Self::start(ScratchDir::new("edge"), &format!("address = \"mqtt://127.0.0.1:{port}\"\n{keys}"))
    }

    /// Starts a broker whose configuration is stored in `files` and ends with `keys`.
    #[track_caller]
    pub(crate) fn start(files: ScratchDir, keys: &str) -> Self {
        Self { broker: Broker::with_args(&["--data", "data", "--config", &configure(&files, keys)]), files }
    }

    /// Replaces the keys for the next start or reload.
    pub(crate) fn configure(&self, keys: &str) {
        configure(&self.files, keys);
    }

    #[track_caller]
    pub(crate) fn status(&self) -> Value {
        against(&self.broker, "bridge show up --json").json()
    }

    #[track_caller]
    pub(crate) fn await_status(&self, key: &str, value: impl Into<Value>) {
        let value = value.into();
        eventually(&format!("{key} is {value}"), || self.status()[key] == value);
    }

    #[track_caller]
    pub(crate) fn await_error(&self, words: &str) {
        eventually(words, || self.status()["error"].as_str().is_some_and(|error| error.contains(words)));
    }

    /// Waits for a problem that leaves the connection open.
    #[track_caller]
    pub(crate) fn await_problem(&self, words: &str) {
        let has_words = |problem: &Value| problem.as_str().is_some_and(|problem| problem.contains(words));
        eventually(words, || self.status()["problems"].as_array().into_iter().flatten().any(has_words));
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.broker.addr()
    }
}

/// Connects a client that subscribes at QoS 2.
#[track_caller]
pub(crate) fn reader(address: SocketAddr, filter: &str) -> Client {
    let mut client = Client::v5(address, "");
    client.subscribe(filter, 2);
    client
}

/// Publishes numbers as 200-byte payloads and waits for all acknowledgments.
#[track_caller]
pub(crate) fn publish_numbers(address: SocketAddr, topic: &str, numbers: Range<u32>, qos: u8) {
    publish_padded(address, topic, numbers, qos, 200);
}

/// Like [`publish_numbers`], with payloads of `len` bytes.
#[track_caller]
pub(crate) fn publish_padded(address: SocketAddr, topic: &str, numbers: Range<u32>, qos: u8, len: usize) {
    let mut client = Client::v311(address, "numbers");
    // mosquitto drops messages beyond its limit of 20 open exchanges.
    for some in numbers.collect::<Vec<_>>().chunks(if qos == 2 { 10 } else { 1_000 }) {
        let version = client.version();
        let pids = || (1..).take(some.len());
        let packet =
            |(number, pid)| wire::publish(version, topic, format!("{number:len$}").as_bytes()).qos(qos, pid).build();
        client.send(&some.iter().zip(pids()).flat_map(packet).collect::<Vec<_>>());
        pids().for_each(|pid| assert_eq!(client.await_ack(if qos == 2 { Ack::Pubrec } else { Ack::Puback }, pid), 0));
        for pid in pids().filter(|_| qos == 2) {
            client.send(&wire::pubrel(pid));
            client.await_ack(Ack::Pubcomp, pid);
        }
    }
    client.disconnect();
}

pub(crate) fn number_of(payload: &[u8]) -> u32 {
    String::from_utf8_lossy(payload).trim().parse().expect("a number")
}

/// Checks that the next messages are these numbers, in order.
#[track_caller]
pub(crate) fn expect_numbers(client: &mut Client, topic: &str, numbers: Range<u32>) {
    for number in numbers {
        let message = client.recv();
        assert_eq!((&*message.topic, number_of(&message.payload)), (topic, number));
    }
}
