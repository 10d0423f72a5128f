//! Clusters of real processes on loopback, connected through relays that can be cut.

use std::{
    io::{ErrorKind, Read, Write},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use primer_harness::{Broker, Client, Launch, port::free_port};
pub(crate) use primer_harness::{cluster::*, eventually};
use serde_json::Value;

/// A connection between two nodes that can be cut in either direction, as by a firewall or a broken cable.
#[derive(Debug)]
pub(crate) struct Relay {
    pub(crate) port: u16,
    state: Arc<RelayState>,
}

#[derive(Debug, Default)]
struct RelayState {
    /// Whether traffic is blocked from the dialing node, and to it.
    cut: [AtomicBool; 2],
    /// Speed in kilobytes per second; 0 for no limit.
    speed: AtomicU32,
    /// Total bytes relayed in both directions.
    passed: AtomicUsize,
    is_over: AtomicBool,
}

impl Relay {
    /// Starts a relay to a port.
    pub(crate) fn to(port: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("failed to bind the relay port");
        let state = Arc::<RelayState>::default();
        let relay = Self { port: listener.local_addr().expect("an address").port(), state: Arc::clone(&state) };
        thread::spawn(move || {
            for stream in listener.incoming() {
                if state.is_over.load(Ordering::Relaxed) {
                    return;
                }
                let Ok(from) = stream else { continue };
                let Ok(to) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) else { continue };
                for (direction, (from, to)) in [(&from, &to), (&to, &from)].into_iter().enumerate() {
                    let from = from.try_clone().expect("a socket");
                    let to = to.try_clone().expect("a socket");
                    let state = Arc::clone(&state);
                    thread::spawn(move || pass(&state, direction, from, to));
                }
            }
        });
        relay
    }

    /// Blocks traffic in both directions. Connections stay open, and new ones get no response.
    pub(crate) fn cut(&self) {
        self.state.cut.iter().for_each(|cut| cut.store(true, Ordering::Relaxed));
    }

    /// Blocks traffic either to or from the node behind the relay.
    pub(crate) fn cut_one_way(&self, is_to_node: bool) {
        self.state.cut[usize::from(!is_to_node)].store(true, Ordering::Relaxed);
    }

    /// Limits each direction to `speed` kilobytes per second, like a mobile network. 0 means no limit.
    pub(crate) fn slow_down(&self, speed: u32) {
        self.state.speed.store(speed, Ordering::Relaxed);
    }

    /// Returns the total bytes relayed in both directions.
    pub(crate) fn passed(&self) -> usize {
        self.state.passed.load(Ordering::Relaxed)
    }

    /// Unblocks traffic in both directions.
    pub(crate) fn heal(&self) {
        self.state.cut.iter().for_each(|cut| cut.store(false, Ordering::Relaxed));
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.state.is_over.store(true, Ordering::Relaxed);
        drop(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))); // wakes the listener
    }
}

fn pass(state: &RelayState, direction: usize, mut from: TcpStream, mut to: TcpStream) {
    from.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");
    let mut buffer = vec![0; 64 << 10];
    while !state.is_over.load(Ordering::Relaxed) {
        if state.cut[direction].load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(10));
            continue;
        }
        let speed = state.speed.load(Ordering::Relaxed);
        let chunk_size = if speed == 0 { buffer.len() } else { 4 << 10 };
        match from.read(&mut buffer[..chunk_size]) {
            Ok(0) => break,
            Ok(len) if to.write_all(&buffer[..len]).is_ok() => {
                state.passed.fetch_add(len, Ordering::Relaxed);
                thread::sleep(Duration::from_micros((len as u64 * 1_000).checked_div(speed.into()).unwrap_or(0)));
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            _ => break,
        }
    }
    // Both sockets may already be closed.
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}

/// Two nodes that can reach each other only through relays.
pub(crate) struct Pair {
    pub(crate) nodes: [Broker; 2],
    pub(crate) relays: [Relay; 2],
}

pub(crate) fn pair(more: &[&str]) -> Pair {
    let ports = [free_port(), free_port()];
    let relays = ports.map(Relay::to);
    let start = |at: usize| {
        let join = format!("{SECRET}@127.0.0.1:{}", relays[1 - at].port);
        let bind = format!("127.0.0.1:{}", ports[at]);
        let own = format!("127.0.0.1:{}", relays[at].port);
        let name = format!("node{at}");
        let args =
            ["--join", &join, "--cluster-bind", &bind, "--set", &format!("cluster.advertise={own}"), "--node", &name];
        Broker::with_args(&[&args, more].concat())
    };
    let pair = Pair { nodes: [start(0), start(1)], relays };
    for (at, node) in pair.nodes.iter().enumerate() {
        let _line = node.wait_for_line(&format!("connected to peer node=\"node{}\"", 1 - at));
        // A node that is cut off before logging this line rejects all clients.
        let _line = node.wait_for_line("user accounts are in sync with the cluster");
    }
    pair
}

/// Waits until the other nodes have copies of everything that a node holds.
#[track_caller]
pub(crate) fn await_ready(node: &Broker) {
    eventually("the node is safe to stop", || primer(node, &["cluster", "ready"]).status.success());
}

/// Connects a client and subscribes at QoS 1.
#[track_caller]
pub(crate) fn worker(node: &Broker, filter: &str) -> Client {
    let mut client = Client::v5(node.addr(), "");
    assert_eq!(client.subscribe(filter, 1), 1);
    client
}

/// Returns a node's statistics for a queue, or null if it does not have the queue.
pub(crate) fn queue_info(node: &Broker, queue: &str) -> Value {
    serde_json::from_slice(&primer(node, &["queue", "show", queue, "--json"]).stdout).unwrap_or_default()
}

/// Waits until a node reports `count` messages in a queue.
#[track_caller]
pub(crate) fn await_messages(node: &Broker, queue: &str, count: u32) {
    eventually(&format!("{count} messages in {queue}"), || queue_info(node, queue)["messages"] == count);
}

/// Returns the index of the node that dispatches a queue's messages.
#[track_caller]
pub(crate) fn leader_of(node: &Broker, queue: &str) -> usize {
    let leader = || queue_info(node, queue)["leader"].as_str()?.strip_prefix("node")?.parse().ok();
    eventually("the queue has a leader", || leader().is_some());
    leader().expect("a leader")
}

/// Returns what a node knows about another node.
#[track_caller]
pub(crate) fn status_of(node: &Broker, other: usize) -> Value {
    let status = json(node, &["cluster", "status"]);
    status["nodes"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|peer| peer["name"] == format!("node{other}"))
        .cloned()
        .unwrap_or_default()
}

/// Nodes with a relay for each direction, so that any set of nodes can be cut off.
pub(crate) struct Sites {
    pub(crate) nodes: Vec<Broker>,
    relays: Vec<Vec<Relay>>,
}

impl Sites {
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, &Launch::new())
    }

    pub(crate) fn start_with(count: usize, launch: &Launch) -> Self {
        Self::start_each(&vec![launch.clone(); count])
    }

    pub(crate) fn start_each(launches: &[Launch]) -> Self {
        let count = launches.len();
        let ports: Vec<u16> = (0..count).map(|_| free_port()).collect();
        let relays: Vec<Vec<Relay>> = (0..count).map(|_| ports.iter().copied().map(Relay::to).collect()).collect();
        let start = |at: usize| {
            let seeds: Vec<String> = relays[at].iter().map(|relay| format!("127.0.0.1:{}", relay.port)).collect();
            let own = cluster_args(&format!("node{at}"), ports[at]);
            let join = format!("{SECRET}@{}", seeds.join(","));
            // Nothing listens on the advertised address, so nodes can connect only through the seeds.
            let args = own.iter().map(String::as_str).chain([
                "--join",
                &join,
                "--set",
                "cluster.advertise=127.0.0.1:1",
                "--data",
                "data",
            ]);
            launches[at].clone().args(&args.collect::<Vec<_>>()).start()
        };
        let sites = Self { nodes: (0..count).map(start).collect(), relays };
        sites.heal();
        for node in &sites.nodes {
            let _line = node.wait_for_line("user accounts are in sync with the cluster");
        }
        sites
    }

    /// Partitions the nodes according to `sides`, and waits until all of them have noticed.
    #[track_caller]
    pub(crate) fn split(&self, sides: &[u8]) {
        let pairs = || {
            (0..sides.len()).flat_map(|from| (0..sides.len()).filter(move |to| *to != from).map(move |to| (from, to)))
        };
        for (from, to) in pairs() {
            if sides[from] == sides[to] { self.relays[from][to].heal() } else { self.relays[from][to].cut() }
        }
        for (from, to) in pairs() {
            let state = if sides[from] == sides[to] { "connected" } else { "lost" };
            eventually(state, || status_of(&self.nodes[from], to)["state"] == state);
        }
    }

    #[track_caller]
    pub(crate) fn heal(&self) {
        self.split(&vec![0; self.nodes.len()]);
    }

    /// Returns the relays for all of a node's connections, each with a flag that is true if the node is behind the
    /// relay.
    pub(crate) fn relays_of(&self, node: usize) -> impl Iterator<Item = (&Relay, bool)> {
        let others = (0..self.nodes.len()).filter(move |other| *other != node);
        others.flat_map(move |other| [(&self.relays[other][node], true), (&self.relays[node][other], false)])
    }
}

/// Applies a script that defines rule `r`, and waits until all nodes have it.
#[track_caller]
pub(crate) fn apply(nodes: &[Broker], script: &str) {
    let path = nodes[0].dir().join("script.rhai");
    std::fs::write(&path, script).expect("a file");
    json(&nodes[0], &["rule", "apply", path.to_str().expect("a path")]);
    eventually("all nodes have the rule", || {
        nodes.iter().all(|node| queue_info(node, "rules/r")["consumers"] == nodes.len())
    });
}
