//! Runs the same workload on clusters of different sizes and totals the nodes' resource usage.
//!
//! The workload consists of offline sessions and queued messages, with clients spread evenly across the nodes. If
//! adding nodes adds capacity, the totals stay flat.

use std::{
    fmt, fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use primer_mqtt::codec::packet::QoS;
use serde::Serialize;

use crate::{
    Stop,
    compare::{Contestant, Running, free_port},
    error::BenchError,
    limits::{LOOK_INTERVAL, START_MAX},
    number::{float, per, short},
    process::{Process, Usage},
    progress::Progress,
    wear::client::Client,
};

/// Number of queues, and of concurrent clients. Divisible by the usual cluster sizes.
const CLIENTS: usize = 30;

const PAYLOAD: [u8; 1000] = [b'x'; 1000];

/// Time allowed for the nodes to flush in-memory data to disk.
const SETTLING: Duration = Duration::from_secs(2);

/// Configuration for a cluster scaling benchmark.
#[derive(Debug, Clone)]
pub struct ScalingBenchmark {
    /// Path to the `primer` binary.
    pub program: PathBuf,
    /// Number of nodes in each cluster, at least 1.
    pub sizes: Vec<usize>,
    /// Number of persistent sessions, each with one subscription.
    pub sessions: usize,
    /// Number of 1,000-byte messages, spread across 30 queues.
    pub messages: usize,
    /// Whether to print progress to stderr.
    pub progress: bool,
    /// Aborts the benchmark with an error.
    pub stop: Stop,
}

/// Resource usage summed across all nodes in one cluster.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterTotals {
    /// Number of nodes.
    pub nodes: usize,
    /// Resident memory added by the sessions, in bytes.
    pub session_memory_bytes: u64,
    /// Data directory growth caused by the messages, in bytes.
    pub queue_disk_bytes: u64,
    /// Loopback traffic while publishing, in bytes. Includes traffic from the clients and from other programs.
    pub queue_network_bytes: u64,
    /// CPU time used while publishing, in seconds.
    pub queue_cpu_seconds: f64,
}

/// Results of a cluster scaling benchmark.
#[derive(Debug, Clone, Serialize)]
pub struct ScalingReport {
    /// Totals for each cluster size.
    pub clusters: Vec<ClusterTotals>,
}

impl ScalingBenchmark {
    /// Measures each cluster in turn.
    ///
    /// # Errors
    /// Fails if a node does not start or rejects a client, or if a stop was requested.
    pub fn run(&self) -> Result<ScalingReport, BenchError> {
        let progress = Progress::new(self.progress);
        let mut clusters = Vec::new();
        for size in &self.sizes {
            progress.say(&format!("{size} nodes"));
            let sums = self.measure(&self.start(*size)?);
            if self.stop.is_asked() {
                return Err(BenchError::Interrupted { stage: "cluster" });
            }
            clusters.push(sums.map_err(BenchError::Worker)?);
        }
        Ok(ScalingReport { clusters })
    }

    fn start(&self, size: usize) -> Result<Vec<Running>, BenchError> {
        let ports = (0..size).map(|_| free_port()).collect::<io::Result<Vec<u16>>>().map_err(BenchError::Worker)?;
        let seeds: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let start_node = |(number, address): (usize, &String)| {
            let mut node = Contestant::durable_primer(&self.program);
            if size > 1 {
                let join = format!("the-secret-of-a-benchmark@{}", seeds.join(","));
                let options =
                    format!("--join {join} --cluster-bind {address} --node node{number} --set node.drain_timeout=0");
                node.command = format!("{} {options}", node.command);
            }
            node.start(&self.stop)
        };
        let nodes = seeds.iter().enumerate().map(start_node).collect::<Result<Vec<_>, _>>()?;
        let deadline = Instant::now() + START_MAX;
        while size > 1 && !nodes.iter().all(|node| self.known_member_count(node) == size) {
            if Instant::now() > deadline || self.stop.is_asked() {
                return Err(BenchError::Worker(io::Error::other("nodes failed to form a cluster")));
            }
            thread::park_timeout(LOOK_INTERVAL);
        }
        Ok(nodes)
    }

    fn known_member_count(&self, node: &Running) -> usize {
        let port = node.port().to_string();
        let output = Command::new(&self.program).args(["cluster", "status", "--json", "-p", &port]).output();
        let status = output.ok().and_then(|output| serde_json::from_slice::<serde_json::Value>(&output.stdout).ok());
        status.and_then(|status| Some(status.get("nodes")?.as_array()?.len())).unwrap_or(0)
    }

    fn measure(&self, nodes: &[Running]) -> io::Result<ClusterTotals> {
        let empty = Readings::take(nodes)?;
        self.distribute_work(nodes, self.sessions, |port, numbers| {
            for number in numbers {
                Client::connect(port, &format!("device-{number}"), false)?.subscribe(&format!("commands/{number}"))?;
            }
            Ok(())
        })?;
        let with_sessions = Readings::take(nodes)?;
        self.distribute_work(nodes, self.messages, |port, numbers| {
            let mut client = Client::connect(port, "", true)?;
            for number in numbers {
                // Each client publishes to all queues in turn.
                let topic = format!("$queue/bench-{}", number / CLIENTS % CLIENTS);
                client.publish(&topic, &PAYLOAD, QoS::AtLeastOnce, false)?;
            }
            Ok(())
        })?;
        let full = Readings::take(nodes)?;
        Ok(ClusterTotals {
            nodes: nodes.len(),
            session_memory_bytes: with_sessions.memory_bytes.saturating_sub(empty.memory_bytes),
            queue_disk_bytes: full.disk_bytes.saturating_sub(with_sessions.disk_bytes),
            queue_network_bytes: full.network_bytes.saturating_sub(with_sessions.network_bytes),
            queue_cpu_seconds: float(full.cpu_ns.saturating_sub(with_sessions.cpu_ns)) / 1e9,
        })
    }

    /// Distributes `0..count` among the clients, and runs each client with its node's port.
    fn distribute_work(
        &self,
        nodes: &[Running],
        count: usize,
        client: impl Fn(u16, &mut dyn Iterator<Item = usize>) -> io::Result<()> + Sync,
    ) -> io::Result<()> {
        thread::scope(|scope| {
            let start = |(first, node): (usize, &Running)| {
                let port = node.port();
                let client = &client;
                let mut numbers = (first..count).step_by(CLIENTS).take_while(|_| !self.stop.is_asked());
                scope.spawn(move || client(port, &mut numbers))
            };
            let clients: Vec<_> = (0..CLIENTS).zip(nodes.iter().cycle()).map(start).collect();
            clients
                .into_iter()
                .try_for_each(|handle| handle.join().map_err(|_| io::Error::other("a client panicked"))?)
        })
    }
}

/// A snapshot of the counters, summed across all nodes.
#[derive(Debug, Default)]
struct Readings {
    memory_bytes: u64,
    cpu_ns: u64,
    disk_bytes: u64,
    network_bytes: u64,
}

impl Readings {
    fn take(nodes: &[Running]) -> io::Result<Self> {
        thread::park_timeout(SETTLING);
        let mut sum = Self { network_bytes: loopback_bytes()?, ..Self::default() };
        for node in nodes {
            let usage = Process::find_by_pid(node.pid()).and_then(Process::usage);
            let Usage { cpu_ns, memory_bytes } = usage.ok_or_else(|| io::Error::other("a node exited unexpectedly"))?;
            sum.memory_bytes += memory_bytes;
            sum.cpu_ns += cpu_ns;
            sum.disk_bytes += allocated_bytes(&node.folder().join("data"))?;
        }
        Ok(sum)
    }
}

/// Returns the disk space used by the files under a directory.
fn allocated_bytes(folder: &Path) -> io::Result<u64> {
    const BLOCK_BYTES: u64 = 512;
    let mut bytes = 0;
    for entry in fs::read_dir(folder)?.flatten() {
        // A node may remove a file at any moment.
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += if metadata.is_dir() { allocated_bytes(&entry.path())? } else { metadata.blocks() * BLOCK_BYTES };
    }
    Ok(bytes)
}

fn loopback_bytes() -> io::Result<u64> {
    let table = fs::read_to_string("/proc/net/dev")?;
    let counters = table.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let received = counters.and_then(|counters| counters.split_ascii_whitespace().next()?.parse().ok());
    received.ok_or_else(|| io::Error::other("/proc/net/dev has no loopback interface"))
}

impl fmt::Display for ScalingReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| nodes | session memory (MB) | queue disk (MB) | network (MB) | CPU seconds |")?;
        writeln!(f, "|{}", "---:|".repeat(5))?;
        let figures = |sums: &ClusterTotals| {
            let megabytes = |bytes| float(bytes) / 1e6;
            let ClusterTotals {
                session_memory_bytes: memory,
                queue_disk_bytes: disk,
                queue_network_bytes: network,
                ..
            } = *sums;
            [megabytes(memory), megabytes(disk), megabytes(network), sums.queue_cpu_seconds]
        };
        let pair = self.clusters.iter().find(|sums| sums.nodes == 2).map(figures);
        for sums in &self.clusters {
            let cell = |(column, figure): (usize, f64)| match pair {
                Some(pair) => format!("{} ({:.2})", short(figure), per(figure, pair[column])),
                None => short(figure),
            };
            let cells: Vec<String> = figures(sums).into_iter().enumerate().map(cell).collect();
            writeln!(f, "| {} | {} |", sums.nodes, cells.join(" | "))?;
        }
        if pair.is_some() {
            writeln!(f, "\nTotals across all nodes. Ratios in parentheses are relative to a two-node cluster.")?;
        }
        Ok(())
    }
}
