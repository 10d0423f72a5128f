//! One or two brokers, plus their workers' ledger. With two, jobs are pushed to the first and workers connect to the
//! second.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use primer_harness::{Broker, Client, ScratchDir, cli::against, port::free_port};
use serde_json::{Value, json};

use crate::workers::worker::{Kind, Worker};

/// Timeout for each wait. Node-RED takes seconds to start on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Arguments for every node.
const NODE_ARGS: [&str; 4] = ["--data", "data", "--set", "sys.interval=1"];

/// The rule from the README.
pub(crate) const RULE: &str = r#"rule("overheat", "sensors/+/temp", |msg| { enqueue("alarms", msg); ok });"#;

pub(crate) struct Site {
    pub(crate) nodes: Vec<Broker>,
    /// The workers' protocol level: 4 or 5.
    pub(crate) version: u8,
    pub(crate) folder: ScratchDir,
}

/// Runs a case concurrently with MQTT 3.1.1 on one node and with MQTT 5.0 on two.
pub(crate) fn run_on_all_sites(kind: Kind, case: fn(&Site, Kind)) {
    std::thread::scope(|scope| {
        for (version, nodes) in [(4, 1), (5, 2)] {
            let thread = std::thread::Builder::new().name(format!("{kind:?}, level {version}, {nodes} nodes"));
            thread.spawn_scoped(scope, move || case(&Site::start(version, nodes), kind)).expect("a thread");
        }
    });
}

impl Site {
    pub(crate) fn start(version: u8, count: usize) -> Self {
        let folder = ScratchDir::new("workers");
        let ports: Vec<u16> = (0..count).map(|_| free_port()).collect();
        let seeds: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let join = format!("a secret for the tests@{}", seeds.join(","));
        let start = |own: &String| match count {
            1 => Broker::with_args(&NODE_ARGS),
            _ => Broker::with_args(&[&NODE_ARGS[..], &["--join", &join, "--cluster-bind", own]].concat()),
        };
        let site = Self { nodes: seeds.iter().map(start).collect(), version, folder };
        if count > 1 {
            site.nodes.iter().for_each(|node| drop(node.wait_for_line("connected to peer")));
        }
        site
    }

    /// Returns the node that the workers connect to.
    pub(crate) fn entry_node(&self) -> &Broker {
        self.nodes.last().expect("a node")
    }

    /// Runs `primer` against the first node and returns its JSON output.
    #[track_caller]
    pub(crate) fn primer(&self, words: &str) -> Value {
        against(&self.nodes[0], &format!("{words} --json")).json()
    }

    /// Publishes to the first node.
    #[track_caller]
    pub(crate) fn publish(&self, topic: &str, payloads: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        let mut publisher = Client::v5(self.nodes[0].addr(), "");
        for payload in payloads {
            assert!(publisher.publish(topic, payload, 1) < 0x80);
        }
    }

    pub(crate) fn spawn_worker(&self, kind: Kind, filters: &[&str]) -> Worker {
        self.spawn_worker_with_ledger(kind, filters, "ledger")
    }

    /// Starts a worker that writes to the named ledger.
    pub(crate) fn spawn_worker_with_ledger(&self, kind: Kind, filters: &[&str], ledger: &str) -> Worker {
        Worker::start(kind, self.entry_node().port(), self.version, filters, &self.folder.file(ledger))
    }

    /// Returns the ledger lines that start with `word`, with that word removed.
    pub(crate) fn lines_of(&self, ledger: &str, word: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.folder.file(ledger)).unwrap_or_default();
        let complete_lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        complete_lines.filter_map(|line| Some(line.strip_prefix(word)?.trim_start().to_owned())).collect()
    }

    /// Returns the names of the finished jobs, including duplicates.
    pub(crate) fn done(&self) -> Vec<String> {
        self.lines_of("ledger", "done")
    }

    /// Returns a queue's statistics from the first node. Tests poll this, so it avoids spawning a process.
    pub(crate) fn queue(&self, name: &str) -> Value {
        let mut operator = Client::v5(self.nodes[0].addr(), "");
        let request = json!({"commands": [{"command": "getQueue", "name": name}]});
        operator.publish("$CONTROL/queue/v1", request.to_string(), 1);
        let mut answer: Value = serde_json::from_slice(&operator.recv().payload).expect("JSON");
        operator.disconnect();
        assert!(answer["responses"][0]["error"].is_null(), "{answer}");
        answer["responses"][0]["data"].take()
    }

    /// Returns the number of messages in a queue.
    pub(crate) fn waiting(&self, queue: &str) -> u64 {
        self.queue(queue)["messages"].as_u64().expect("a count")
    }

    /// Returns the names of the dead-lettered jobs from `jobs`.
    pub(crate) fn dead(&self) -> BTreeSet<String> {
        if self.primer("queue show jobs")["dead_letters"] == 0 {
            return BTreeSet::new();
        }
        let page = self.primer("queue browse jobs --dead -n 1000");
        let payloads = page["messages"].as_array().into_iter().flatten().filter_map(|message| message["text"].as_str());
        payloads.filter_map(|text| text.split(' ').next()).map(str::to_owned).collect()
    }

    /// Waits until a condition holds.
    #[track_caller]
    pub(crate) fn until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        let end = Instant::now() + TIMEOUT;
        while !condition() {
            assert!(
                Instant::now() < end,
                "timed out waiting until {what}; the ledger has {:?}",
                self.lines_of("ledger", "")
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
