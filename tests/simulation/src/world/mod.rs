//! Machines and their network, the faults of both, and the passing of time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer::{Node, cluster::NodeId};
use primer_harness::wire::{self, Connect, Packet, Version};
use serde_json::{Value, json};

use crate::{
    client::Connection,
    machine::{Machine, Process, STEP},
    network::{Network, Socket},
    sim::{Random, SimDisk},
};

/// Steps in a simulated second.
pub(crate) const SECOND: u64 = 100;

/// Steps after which a wait has failed.
pub(crate) const PATIENCE: u64 = 40 * SECOND;

pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) random: Random,
    pub(crate) machines: Vec<Machine>,
    pub(crate) network: Arc<Mutex<Network>>,
    pub(crate) steps: u64,
    /// Counts of faults and messages.
    pub(crate) figures: BTreeMap<&'static str, usize>,
    history: Vec<String>,
    /// Source of the delays. A wait for the threads of a store must not change the later faults.
    delays: Random,
}

impl World {
    /// Starts a machine for each feature level, and waits until the cluster is whole.
    pub(crate) fn start(seed: u64, levels: &[u32]) -> Self {
        let mut random = Random(seed);
        let machine = |level: &u32| Machine {
            id: NodeId(random.next()),
            disk: SimDisk::new().record(),
            level: *level,
            process: None,
        };
        let (machines, delays) = (levels.iter().map(machine).collect(), Random(random.next()));
        let (network, figures, history) = Default::default();
        let mut world = Self { seed, random, machines, network, steps: 0, figures, history, delays };
        world.all().for_each(|at| world.boot(at));
        world.await_whole();
        world
    }

    pub(crate) fn all(&self) -> std::ops::Range<usize> {
        0..self.machines.len()
    }

    /// Returns the number of a machine at random.
    pub(crate) fn any(&mut self) -> usize {
        self.random.below(self.machines.len() as u64) as usize
    }

    pub(crate) fn step(&mut self) {
        self.steps += 1;
        self.network.lock().step(&mut self.delays);
        // On average after 50 ms, the time after which a store writes copies by itself.
        self.machines.iter_mut().for_each(|machine| machine.step(self.delays.below(5) == 0));
    }

    pub(crate) fn run(&mut self, steps: u64) {
        (0..steps).for_each(|_| self.step());
    }

    /// Moves the clocks of all machines ahead, as if all had slept.
    pub(crate) fn skip(&mut self, steps: u64) {
        for process in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            process.slept = Some(STEP * steps as u32);
            process.wake_up();
        }
        self.step();
    }

    /// Lets time pass until `result` returns a value.
    #[track_caller]
    pub(crate) fn until<T>(&mut self, what: &str, mut result: impl FnMut(&mut Self) -> Option<T>) -> T {
        let end = self.steps + PATIENCE;
        loop {
            if let Some(result) = result(self) {
                return result;
            }
            assert!(self.steps < end, "waited in vain: {what}");
            self.step();
        }
    }

    /// Adds to a figure.
    pub(crate) fn count(&mut self, name: &'static str, count: usize) {
        *self.figures.entry(name).or_default() += count;
    }

    /// Counts a fault, and keeps it for the report of a failure.
    pub(crate) fn note(&mut self, fault: &'static str, at: usize) {
        self.count(fault, 1);
        self.history.push(format!("step {}: {fault}, node{at}", self.steps));
    }

    /// Starts the broker of a machine that is off.
    pub(crate) fn boot(&mut self, at: usize) {
        if self.machines[at].process.is_none() {
            let count = self.machines.len();
            self.machines[at].boot(&self.network, at, count);
            self.history.push(format!("step {}: node{at} starts", self.steps));
        }
    }

    /// Silences a machine, ends its process, and loses or tears the writes that were not synced.
    pub(crate) fn cut_power(&mut self, at: usize) {
        let seed = self.random.next();
        self.cut_power_keeping(at, if seed.is_multiple_of(2) { 0 } else { seed });
    }

    /// Does the same with a seed for the unsynced writes that the disk keeps; 0 for none.
    pub(crate) fn cut_power_keeping(&mut self, at: usize, seed: u64) {
        self.note("power cuts", at);
        self.network.lock().unplug(at);
        let (disk, unsynced) = self.machines[at].disk.after_power_cut(seed);
        self.count("unsynced operations at power cuts", unsynced);
        self.machines[at].end_process();
        self.machines[at].disk = disk;
    }

    /// Cuts the cables between one machine and all others.
    pub(crate) fn cut_off(&mut self, at: usize) {
        self.note("splits", at);
        let others = self.all().filter(|other| *other != at);
        self.network.lock().cut.extend(others.flat_map(|other| [(at, other), (other, at)]));
    }

    pub(crate) fn heal(&mut self) {
        let mut network = self.network.lock();
        (network.cut, network.is_slow) = Default::default();
        self.history.push(format!("step {}: the network heals", self.steps));
    }

    /// Waits until each node hears all others.
    #[track_caller]
    pub(crate) fn await_whole(&mut self) {
        self.until("the cluster is whole", |world| world.is_whole().then_some(()));
    }

    pub(crate) fn is_whole(&self) -> bool {
        let heard = |node: &Node| node.cluster().unwrap().peers().iter().filter(|peer| peer.is_steady()).count();
        self.all().all(|at| self.with(at, heard) == self.machines.len())
    }

    pub(crate) fn process(&self, at: usize) -> &Process {
        self.machines[at].process.as_ref().unwrap()
    }

    /// Uses a node as its host program does.
    pub(crate) fn with<T>(&self, at: usize, action: impl FnOnce(&Node) -> T) -> T {
        let _its_clock = self.process(at).runtime.enter();
        action(&self.process(at).node)
    }

    /// Opens a connection and sends the CONNECT; `None` if no broker runs on the machine.
    pub(crate) fn dial(&self, at: usize, connect: Connect) -> Option<Connection> {
        let (broker, (socket, stream)) = (self.machines[at].process.as_ref()?.broker.as_ref()?, Socket::pair());
        self.with(at, |_| broker.serve_stream(stream, ([127, 0, 0, 1], 1).into()));
        let mut connection = Connection::new(socket);
        connection.send(&connect.keep_alive(0).build());
        Some(connection)
    }

    /// Connects a client, and waits for the answers to its CONNECT and to a SUBSCRIBE for each filter.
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

    /// Returns the reasons why a node must not be stopped now, as `primer cluster ready` does.
    pub(crate) fn objections(&mut self, at: usize) -> Vec<String> {
        let mut operator = self.connect(at, wire::connect(Version::V5, ""), &[]);
        let request = json!({"commands": [{"command": "ready"}]}).to_string();
        operator.send(&wire::publish(Version::V5, "$CONTROL/cluster/v1", request.as_bytes()).build());
        let Packet::Publish(answer) = self.until("a response", |_| operator.next()) else { panic!("no response") };
        let mut answer: Value = serde_json::from_slice(&answer.payload).unwrap();
        serde_json::from_value(answer["responses"][0]["data"]["objections"].take()).unwrap()
    }

    /// Waits in real time until each store has recovered from the faults of its disk.
    pub(crate) fn await_stores(&self) {
        let is_well = || self.all().all(|at| self.process(at).is_store_well());
        let has_recovered = (0..3_000).any(|_| {
            std::thread::park_timeout(Duration::from_millis(10));
            is_well()
        });
        assert!(has_recovered, "a store does not recover");
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("PRIMER_SEED={} has failed at step {}:\n{}", self.seed, self.steps, self.history.join("\n"));
        }
    }
}
