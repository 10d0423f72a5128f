//! A machine with a disk, a wall clock and a broker process. Each process has a runtime whose clock advances only in
//! steps. Dropping the runtime ends all tasks immediately, like a power cut.

use std::{
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use primer::{Node, NodeId, UnderReplicated, drops::Reason, simulation};
use primer_broker::{Broker, BrokerStartError};
use tokio::runtime::{Builder, Runtime};

use super::{
    STEP, Time,
    software::{Access, Parts},
    system::{SimulatedSystem, WallClock},
};
use crate::{
    rng::Rng,
    sim::{Folder, SimDisk},
};

pub(crate) struct Machine {
    name: String,
    /// Node ID, which is tied to the disk.
    pub(crate) id: NodeId,
    pub(crate) disk: SimDisk,
    pub(crate) clock: WallClock,
    /// Under-replication policy, applied at the next start.
    pub(crate) under_replicated: UnderReplicated,
    /// Users and their permissions, applied at the next start. `None` allows everything.
    pub(crate) access: Option<Access>,
    /// False while no client knows the machine's address.
    pub(crate) is_in_service: bool,
    pub(crate) process: Option<Process>,
    does_disk_hang: Arc<AtomicBool>,
    rng: Rng,
}

pub(crate) struct Process {
    pub(crate) runtime: Runtime,
    /// The broker, until it is told to stop.
    pub(crate) broker: Option<Broker>,
    pub(crate) node: Node,
    /// Time that the process has missed while asleep, or `None` if it is awake.
    slept: Option<Duration>,
    system: Rc<SimulatedSystem>,
    /// Tags the broker's logs with the machine's name.
    span: tracing::Span,
    _parts: Parts,
}

impl Machine {
    pub(crate) fn new(seed: u64, name: String, time: &Time) -> Self {
        let mut machine = Self {
            rng: Rng::new(seed, &name),
            name,
            id: NodeId(0),
            disk: SimDisk::new(),
            clock: WallClock::new(time.clone()),
            under_replicated: UnderReplicated::Accept,
            access: None,
            is_in_service: true,
            process: None,
            does_disk_hang: Arc::default(),
        };
        machine.replace_hardware();
        machine
    }

    /// Replaces this machine with an empty one.
    pub(crate) fn replace_hardware(&mut self) {
        self.id = NodeId(self.rng.next());
        self.load_image(Folder::default());
    }

    /// Replaces the disk's contents.
    pub(crate) fn load_image(&mut self, image: Folder) {
        self.disk = SimDisk::of(image).record();
    }

    pub(crate) fn set_disk_hangs(&self, does_hang: bool) {
        self.does_disk_hang.store(does_hang, Ordering::Relaxed);
    }

    /// Starts a new process by running `start` in it.
    pub(crate) fn boot(
        &mut self,
        start: impl FnOnce() -> Result<(Broker, Parts), BrokerStartError>,
    ) -> Result<(), BrokerStartError> {
        let rng = Rng::new(self.rng.next(), "process");
        self.disk.set_salt(self.rng.next());
        let system = Rc::new(SimulatedSystem::new(self.clock.clone(), rng, Arc::clone(&self.does_disk_hang)));
        let _system = simulation::enter(system.clone());
        let span = tracing::error_span!("", at = %self.name);
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (broker, parts) = span.in_scope(|| runtime.block_on(async { start() }))?;
        let node = broker.node();
        self.process = Some(Process { runtime, broker: Some(broker), node, slept: None, system, span, _parts: parts });
        Ok(())
    }

    pub(crate) fn step(&mut self) {
        let Some(process) = &mut self.process else { return };
        match &mut process.slept {
            Some(slept) => *slept += STEP,
            None => process.block_on(async { tokio::time::sleep(STEP).await }),
        }
    }

    /// Returns the disk as a power cut right now would leave it, and the number of operations that were not durable.
    ///
    /// The cut may land in the middle of a commit. Since a writer step cannot be interrupted, the writer runs whole
    /// steps that no other task observes, and the disk then drops their last operations.
    pub(crate) fn tear_disk(&mut self) -> (SimDisk, usize) {
        let before = self.disk.log().len();
        if let Some(process) = &self.process {
            process.enter(|| process.system.write_unobserved());
        }
        let unheard = self.disk.log().len() - before;
        self.disk.truncate_log(before + self.rng.index(unheard + 1));
        let seed = if self.rng.one_in(2) { 0 } else { self.rng.next() };
        self.disk.after_power_cut(seed)
    }

    pub(crate) fn end_process(&mut self) {
        let Some(process) = self.process.take() else { return };
        let _system = simulation::enter(process.system.clone());
        drop(process);
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.end_process();
    }
}

impl Process {
    pub(crate) fn fall_asleep(&mut self) {
        self.slept.get_or_insert_default();
    }

    pub(crate) fn wake_up(&mut self) {
        if let Some(slept) = self.slept.take() {
            self.block_on(tokio::time::advance(slept));
        }
    }

    /// Returns how long the process has been asleep, or `None` if it is awake.
    pub(crate) const fn slept(&self) -> Option<Duration> {
        self.slept
    }

    /// Runs broker code with this process's clocks and random numbers.
    pub(crate) fn enter<T>(&self, action: impl FnOnce() -> T) -> T {
        let _system = simulation::enter(self.system.clone());
        let _runtime = self.runtime.enter();
        self.span.in_scope(action)
    }

    /// Returns true if the store accepts messages.
    pub(crate) fn is_store_healthy(&self) -> bool {
        self.node.backend().storage().unwrap().store().admits().is_ok()
    }

    /// Returns the number of messages that the broker has dropped for a reason.
    pub(crate) fn drops(&self, reason: Reason) -> u64 {
        self.enter(|| self.broker.as_ref().unwrap().console().snapshot().dropped_for(reason))
    }

    fn block_on(&self, future: impl Future<Output = ()>) {
        let _system = simulation::enter(self.system.clone());
        self.span.in_scope(|| self.runtime.block_on(future));
    }
}
