//! A machine with its disk, and the process of a broker on it. Each process has a runtime whose clock moves only in
//! steps. Dropping the runtime ends all tasks at once, as a power cut does.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer::{
    Definition, Node,
    cluster::{self, NodeId},
};
use primer_broker::{
    Broker, DataOptions, Options,
    access::{Anonymous, Open},
    cluster::{ClusterOptions, Secret},
    options::Ports,
};
use tokio::runtime::{Builder, Runtime};

use crate::{
    network::{Interface, Network},
    sim::{SimDisk, drive::small},
};

/// Simulated time of one step.
pub(crate) const STEP: Duration = Duration::from_millis(10);

/// Queues that get all messages of the load.
pub(crate) const QUEUES: [&str; 2] = ["jobs", "archive"];

pub(crate) struct Machine {
    /// Identifier, which belongs to the disk.
    pub(crate) id: NodeId,
    pub(crate) disk: SimDisk,
    pub(crate) level: u32,
    pub(crate) process: Option<Process>,
}

pub(crate) struct Process {
    pub(crate) runtime: Runtime,
    /// The broker, until it is told to stop.
    pub(crate) broker: Option<Broker>,
    pub(crate) node: Node,
    /// Time that the process has missed; `None` while the process is awake.
    pub(crate) slept: Option<Duration>,
}

impl Machine {
    pub(crate) fn boot(&mut self, network: &Arc<Mutex<Network>>, at: usize, machines: usize) {
        let node = cluster::ClusterOptions {
            name: format!("node{at}"),
            addresses: vec![at.to_string()],
            seeds: (0..machines).filter(|other| *other != at).map(|other| other.to_string()).collect(),
            feature_level: Some(self.level),
            ..Default::default()
        };
        // A message comes again after each fault, and must not become a dead letter.
        let bound = Definition { bind: vec!["n/#".to_owned()], deliveries_max: 1_000, ..Definition::default() };
        let options = Options {
            listeners: Vec::new(),
            sys_interval: Duration::ZERO,
            data: Some(DataOptions { directory: "simulated".into(), store: small(), probe: None }),
            ports: Ports {
                disk: Some(Arc::new(self.disk.clone())),
                transport: Some(Arc::new(Interface::plug_in(network, at, self.id))),
            },
            cluster: ClusterOptions {
                secret: Some(Secret::new("a secret for the tests").unwrap()),
                node,
                ..ClusterOptions::default()
            },
            queues: QUEUES.map(|name| (name.to_owned(), bound.clone())).into(),
            ..Options::default()
        };
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let broker = runtime.block_on(async { Broker::start(options, Anonymous, Open) }).unwrap();
        self.process = Some(Process { runtime, node: broker.node(), broker: Some(broker), slept: None });
    }

    /// Lets one step pass. If `flushes`, also waits for the threads of the store, which know only the real time.
    pub(crate) fn step(&mut self, flushes: bool) {
        let Some(process) = &mut self.process else { return };
        match &mut process.slept {
            Some(slept) => *slept += STEP,
            None => process.runtime.block_on(async { tokio::time::sleep(STEP).await }),
        }
        if flushes && !self.disk.is_stalled() {
            process.flush();
        }
    }

    /// Ends the process. The caller has taken what the disk keeps.
    pub(crate) fn end_process(&mut self) {
        self.disk.set_stalled(false);
        if let Some(Process { runtime, node, .. }) = self.process.take() {
            drop(runtime);
            node.journal().unwrap().store().close();
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.end_process();
    }
}

impl Process {
    pub(crate) fn wake_up(&mut self) {
        if let Some(slept) = self.slept.take() {
            self.runtime.block_on(tokio::time::advance(slept));
        }
    }

    /// Returns true if the store takes messages. After a failure, the store tries again in real time.
    pub(crate) fn is_store_well(&self) -> bool {
        self.node.journal().unwrap().store().admits().is_ok()
    }

    fn flush(&self) {
        if self.broker.is_none() || !self.is_store_well() {
            return; // the store may be closed, or repeat a read for seconds
        }
        let store = self.node.journal().unwrap().store();
        let (last, (sender, loaded)) = (store.last(), std::sync::mpsc::sync_channel(1));
        store.hurry();
        store.load(Vec::new(), move |_| sender.send(()).unwrap());
        loaded.recv().unwrap();
        while store.outcome(last).is_none() && self.is_store_well() {
            std::thread::park_timeout(Duration::from_micros(100));
        }
    }
}
