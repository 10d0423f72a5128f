//! Simulated machines, their network, faults in both, and the passage of time.

mod connection;
mod machine;
mod network;
pub(crate) mod software;
mod system;
pub(crate) mod trace;

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use primer::{ClusterOptions, Node, Redundancy};
use primer_broker::access::COMMAND_LINE_PREFIX;
use primer_harness::wire::{self, Connect, Packet, Version};
use serde_json::{Value, json};
use tokio::{io::DuplexStream, sync::oneshot, task::JoinHandle};

pub(crate) use self::{
    connection::Connection,
    machine::Process,
    network::{LinkFaults, REMOTE, SLOW_BYTES},
};
use self::{
    machine::Machine,
    network::{Interface, Network, Socket},
    software::{Configuration, Parts},
    trace::Trace,
};
use crate::{
    rng::Rng,
    schedule::{ROUTINE_FROM, Workload, Workloads},
};

/// Simulated duration of one step.
pub(crate) const STEP: Duration = Duration::from_millis(10);

/// Steps in a simulated second.
pub(crate) const SECOND: u64 = 100;

/// Steps after which a wait times out.
pub(crate) const TIMEOUT: u64 = 40 * SECOND;

/// A run's true time, in steps.
#[derive(Debug, Clone, Default)]
pub(crate) struct Time(Arc<AtomicU64>);

impl Time {
    pub(crate) fn now(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Formats a step as a timestamp for a story.
pub(crate) fn seconds(step: u64) -> String {
    format!("{}.{:02} s", step / SECOND, step % SECOND)
}

/// Default workloads for scripted tests.
pub(crate) const DEFAULT_WORKLOADS: [Workload; 4] =
    [Workload::Sessions, Workload::Queues, Workload::Wills, Workload::Expiry];

#[derive(Debug, Clone, Default)]
pub(crate) struct Observers {
    pub(crate) time: Time,
    pub(crate) trace: Trace,
}

pub(crate) struct World {
    pub(crate) seed: u64,
    /// Number of zones. Nodes are assigned to them round-robin.
    pub(crate) zones: usize,
    pub(crate) steps: u64,
    pub(crate) workloads: Workloads,
    /// Source of a script's random choices.
    pub(crate) rng: Rng,
    pub(crate) machines: Vec<Machine>,
    pub(crate) network: Arc<Mutex<Network>>,
    /// The machine at the far end of the bridge, which never has faults.
    remote: Machine,
    observers: Observers,
    story: Vec<String>,
}

impl World {
    /// Starts the machines with the default workloads and waits until the cluster is whole.
    pub(crate) fn start(seed: u64, nodes: usize) -> Self {
        Self::start_with(seed, nodes, DEFAULT_WORKLOADS.into(), Observers::default())
    }

    pub(crate) fn start_with(seed: u64, nodes: usize, workloads: Workloads, observers: Observers) -> Self {
        let machine = |name| Machine::new(seed, name, &observers.time);
        let network = Network::new(Rng::new(seed, "network"), observers.trace.clone());
        let mut world = Self {
            seed,
            zones: if seed % 4 == 3 || seed >= ROUTINE_FROM { 2 } else { 1 },
            steps: 0,
            workloads,
            rng: Rng::new(seed, "script"),
            machines: (0..nodes).map(|at| machine(format!("node{at}"))).collect(),
            network: Arc::new(Mutex::new(network)),
            remote: machine("remote".to_owned()),
            observers,
            story: Vec::new(),
        };
        if world.has_bridge() {
            world.remote.boot(|| Ok((software::start_remote(), Parts::default()))).unwrap();
        }
        for at in world.all() {
            world.boot(at);
        }
        world.await_fully_connected();
        world
    }

    pub(crate) fn has(&self, workload: Workload) -> bool {
        self.workloads.contains(&workload)
    }

    pub(crate) fn has_bridge(&self) -> bool {
        self.has(Workload::Bridge) || self.has(Workload::Commands)
    }

    pub(crate) const fn all(&self) -> Range<usize> {
        0..self.machines.len()
    }

    /// Returns the machines with a running broker.
    pub(crate) fn running(&self) -> Vec<usize> {
        self.all().filter(|at| self.machines[*at].process.is_some()).collect()
    }

    /// Returns a random machine index.
    pub(crate) fn any(&mut self) -> usize {
        self.rng.index(self.machines.len())
    }

    /// Adds a line to the run's story.
    pub(crate) fn note(&mut self, line: impl AsRef<str>) {
        tracing::info!("*** {}", line.as_ref());
        self.story.push(format!("{:>9}  {}", seconds(self.steps), line.as_ref()));
    }

    pub(crate) fn step(&mut self) {
        self.steps += 1;
        self.observers.time.0.store(self.steps, Ordering::Relaxed);
        self.observers.trace.set_step(self.steps);
        self.network.lock().step();
        let bridges = std::mem::take(&mut self.network.lock().for_remote);
        for stream in bridges {
            self.serve(REMOTE, stream);
        }
        self.remote.step();
        self.machines.iter_mut().for_each(Machine::step);
    }

    pub(crate) fn run(&mut self, steps: u64) {
        for _ in 0..steps {
            self.step();
        }
    }

    /// Advances at most `steps` steps, until `result` returns a value.
    pub(crate) fn within<T>(&mut self, steps: u64, mut result: impl FnMut(&mut Self) -> Option<T>) -> Option<T> {
        let end = self.steps + steps;
        loop {
            let result = result(self);
            if result.is_some() || self.steps >= end {
                return result;
            }
            self.step();
        }
    }

    /// Advances time until `result` returns a value.
    #[track_caller]
    pub(crate) fn until<T>(&mut self, what: &str, result: impl FnMut(&mut Self) -> Option<T>) -> T {
        let Some(result) = self.within(TIMEOUT, result) else { panic!("timed out waiting: {what}") };
        result
    }
}

/// # Faults
impl World {
    /// Starts the broker on a machine that is down. A broker that fails to start stays down.
    pub(crate) fn boot(&mut self, at: usize) {
        if self.machines[at].process.is_some() {
            return;
        }
        self.note(format!("node{at} starts"));
        let others = self.all().filter(|other| *other != at);
        let log_copies = if self.seed.is_multiple_of(2) { 2 } else { 3 };
        let is_skewed = self.has(Workload::SkewedClocks);
        let machine = &mut self.machines[at];
        if is_skewed {
            machine.clock.skew_ms = Rng::new(self.seed, &format!("skew{at}")).below(2001).cast_signed() - 1000;
        }
        let configuration = Configuration {
            node: ClusterOptions {
                name: format!("node{at}"),
                zone: format!("zone{}", at % self.zones),
                is_wan: self.workloads.contains(&Workload::Wan),
                addresses: vec![at.to_string()],
                seeds: others.map(|other| other.to_string()).collect(),
                redundancy: Redundancy { under_replicated: machine.under_replicated, ..Default::default() },
                ..Default::default()
            },
            workloads: &self.workloads,
            log_copies,
            disk: Arc::new(machine.disk.clone()),
            transport: Arc::new(Interface::plug_in(&self.network, at, machine.id)),
            dialer: network::dialer(&self.network, at),
            access: machine.access.clone(),
        };
        if let Err(error) = machine.boot(|| software::start(configuration)) {
            self.network.lock().unplug(at);
            self.note(format!("node{at} cannot start: {error:?}"));
        }
    }

    /// Starts an additional node and returns its index.
    pub(crate) fn add_machine(&mut self) -> usize {
        let at = self.machines.len();
        self.machines.push(Machine::new(self.seed, format!("node{at}"), &self.observers.time));
        self.boot(at);
        at
    }

    /// Disconnects a machine and ends its process, possibly mid-commit. Unsynced writes may be lost or torn.
    pub(crate) fn cut_power(&mut self, at: usize) {
        let (disk, unsynced) = self.machines[at].tear_disk();
        self.note(format!("node{at} loses its power, with {unsynced} operations of its disk not synced"));
        self.end(at, disk);
    }

    /// Cuts the power between commits. All unsynced writes are lost.
    pub(crate) fn cut_power_losing_unsynced(&mut self, at: usize) {
        let (disk, unsynced) = self.machines[at].disk.after_power_cut(0);
        self.note(format!("node{at} loses its power, and {unsynced} operations of its disk"));
        self.end(at, disk);
    }

    /// Begins a graceful shutdown, as on SIGTERM. Returns a task that completes when the broker has stopped.
    pub(crate) fn terminate(&mut self, at: usize) -> Option<JoinHandle<u64>> {
        self.note(format!("node{at} begins to stop"));
        let process = self.machines[at].process.as_mut()?;
        Some(process.runtime.spawn(process.broker.take()?.shutdown(Duration::from_secs(1))))
    }

    /// Ends a process as `kill -9` would. The disk keeps all writes, and the other machines see their connections
    /// close.
    pub(crate) fn kill(&mut self, at: usize) {
        let (disk, _) = self.machines[at].disk.after_power_cut(1);
        self.note(format!("the process at node{at} ends"));
        self.network.lock().reset(at);
        self.end(at, disk);
    }

    fn end(&mut self, at: usize, disk: crate::sim::SimDisk) {
        self.network.lock().unplug(at);
        let machine = &mut self.machines[at];
        self.observers.trace.record_disk_operations(at, || machine.disk.log());
        machine.end_process();
        machine.set_disk_hangs(false);
        machine.disk = disk;
    }

    /// Cuts the links between one machine and all others.
    pub(crate) fn cut_off(&mut self, at: usize) {
        self.note(format!("node{at} is cut off"));
        let others = self.all().filter(|other| *other != at);
        self.network.lock().links.cut.extend(others.flat_map(|other| [(at, other), (other, at)]));
    }

    pub(crate) fn slow_down(&mut self) {
        self.note("the network is slow");
        self.network.lock().links.bandwidth = Some(SLOW_BYTES);
    }

    pub(crate) fn heal(&mut self) {
        self.note("the network heals");
        self.network.lock().links = LinkFaults::default();
    }
}

/// # Use of the brokers
impl World {
    /// Waits until every node is in contact with all the others.
    #[track_caller]
    pub(crate) fn await_fully_connected(&mut self) {
        self.until("the cluster is whole", |world| world.is_fully_connected().then_some(()));
    }

    /// Returns true if every running node is in contact with all other running nodes.
    pub(crate) fn is_fully_connected(&self) -> bool {
        let steady_peers = |node: &Node| node.cluster().unwrap().peers().iter().filter(|peer| peer.is_steady()).count();
        let running = self.running();
        running.iter().all(|at| self.with(*at, steady_peers) == running.len())
    }

    /// Waits until every store has recovered from its disk faults.
    #[track_caller]
    pub(crate) fn await_stores(&mut self) {
        let is_healthy = |world: &Self| world.all().all(|at| world.process(at).is_store_healthy());
        self.until("all stores take messages", |world| is_healthy(world).then_some(()));
    }

    pub(crate) fn process(&self, at: usize) -> &Process {
        self.machines[at].process.as_ref().unwrap()
    }

    /// Calls into a node as its host application would.
    pub(crate) fn with<T>(&self, at: usize, action: impl FnOnce(&Node) -> T) -> T {
        let process = self.process(at);
        process.enter(|| action(&process.node))
    }

    /// Spawns a host application task on a node, and returns a receiver for its result.
    pub(crate) fn spawn<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        at: usize,
        task: impl FnOnce(Node) -> F,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        self.with(at, |node| {
            let task = task(node.clone());
            tokio::spawn(async move { sender.send(task.await).is_ok() });
        });
        result
    }

    /// Opens a connection and sends the CONNECT. Returns `None` if no broker is running on the machine.
    pub(crate) fn dial(&self, at: usize, connect: Connect) -> Option<Connection> {
        let (socket, stream) = Socket::pair();
        self.serve(at, stream)?;
        let mut connection = Connection::new(socket, at, connect.id.clone(), self.observers.trace.clone());
        connection.send(&connect.keep_alive(0).build());
        Some(connection)
    }

    /// Hands a connection to a machine's broker. Returns `None` if no broker is running there.
    fn serve(&self, at: usize, stream: DuplexStream) -> Option<()> {
        let machine = if at == REMOTE { &self.remote } else { &self.machines[at] };
        let process = machine.process.as_ref().filter(|_| machine.is_in_service)?;
        let broker = process.broker.as_ref()?;
        process.enter(|| broker.serve_stream(stream, ([127, 0, 0, 1], 1).into()));
        Some(())
    }

    /// Connects a client and subscribes to each filter, waiting for the CONNACK and every SUBACK.
    #[track_caller]
    pub(crate) fn connect(&mut self, at: usize, connect: Connect, filters: &[(&str, u8)]) -> Connection {
        let mut connection = self.dial(at, connect).unwrap();
        assert_eq!(self.until("a CONNACK", |_| connection.next()).reason(), Some(0));
        for filter in filters {
            connection.send(&wire::subscribe(Version::V5, 1, &[*filter]));
            let answer = self.until("a SUBACK", |_| connection.next());
            assert!(matches!(&answer, Packet::Suback { codes, .. } if *codes == [filter.1]), "{answer:?}");
        }
        connection
    }

    /// Returns the CLI's CONNECT, which a node accepts even when it is not ready.
    pub(crate) fn operator(&self) -> Connect {
        wire::connect(Version::V5, &format!("{COMMAND_LINE_PREFIX}{}", self.steps))
    }

    /// Sends a command to `$CONTROL/{subject}/v1` and returns its response.
    #[track_caller]
    pub(crate) fn command(&mut self, at: usize, subject: &str, command: &Value) -> Value {
        let mut operator = self.connect(at, self.operator(), &[]);
        operator.send(&request(subject, std::slice::from_ref(command)));
        let Packet::Publish(answer) = self.until("a response", |_| operator.next()) else { panic!("no response") };
        responses(&answer.payload).remove(0)
    }

    /// Returns the reasons why a node must not be stopped now, like `primer cluster ready`.
    pub(crate) fn stop_blockers(&mut self, at: usize) -> Vec<String> {
        let mut response = self.command(at, "cluster", &json!({"command": "ready"}));
        serde_json::from_value(response["data"]["objections"].take()).unwrap()
    }
}

/// Builds a PUBLISH that carries commands for `$CONTROL/{subject}/v1`.
pub(crate) fn request(subject: &str, commands: &[Value]) -> Vec<u8> {
    let body = json!({"commands": commands}).to_string();
    wire::publish(Version::V5, &format!("$CONTROL/{subject}/v1"), body.as_bytes()).build()
}

/// Parses the responses from the reply to a [`request`].
pub(crate) fn responses(payload: &[u8]) -> Vec<Value> {
    let mut answer: Value = serde_json::from_slice(payload).unwrap();
    serde_json::from_value(answer["responses"].take()).unwrap()
}

impl Drop for World {
    fn drop(&mut self) {
        for (at, machine) in self.machines.iter().enumerate() {
            self.observers.trace.record_disk_operations(at, || machine.disk.log());
        }
        if std::thread::panicking() {
            println!("The seed {} has failed at {}:\n{}", self.seed, seconds(self.steps), self.story.join("\n"));
        }
    }
}
