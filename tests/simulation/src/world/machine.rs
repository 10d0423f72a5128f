//! A machine with its disk and its wall clock, and the process of a broker on it. Each process has a runtime whose
//! clock moves only in steps. Dropping the runtime ends all tasks at once, as a power cut does.

use std::{
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use primer::{
    Node,
    internal::{
        cluster::{NodeId, UnderReplicated},
        system,
    },
};
use primer_broker::{Broker, StartError};
use tokio::runtime::{Builder, Runtime};

use super::{
    STEP, Time,
    software::{Access, Parts},
    system::{SimulatedSystem, WallClock},
};
use crate::{
    dice::Dice,
    sim::{Folder, SimDisk},
};

pub(crate) struct Machine {
    name: String,
    /// Identifier, which belongs to the disk.
    pub(crate) id: NodeId,
    pub(crate) disk: SimDisk,
    pub(crate) clock: WallClock,
    /// Policy for too few copies, from the next start on.
    pub(crate) short: UnderReplicated,
    /// Users and their rights, from the next start on; `None` lets everybody do everything.
    pub(crate) access: Option<Access>,
    /// False while no client knows the address of the machine.
    pub(crate) is_in_service: bool,
    pub(crate) process: Option<Process>,
    does_disk_hang: Arc<AtomicBool>,
    dice: Dice,
}

pub(crate) struct Process {
    pub(crate) runtime: Runtime,
    /// The broker, until it is told to stop.
    pub(crate) broker: Option<Broker>,
    pub(crate) node: Node,
    /// Time that the process has missed; `None` while the process is awake.
    slept: Option<Duration>,
    system: Rc<SimulatedSystem>,
    /// Name of the machine in the broker's log lines.
    span: tracing::Span,
    _parts: Parts,
}

impl Machine {
    pub(crate) fn new(seed: u64, name: String, time: &Time) -> Self {
        let mut machine = Self {
            dice: Dice::new(seed, &name),
            name,
            id: NodeId(0),
            disk: SimDisk::new(),
            clock: WallClock::new(time.clone()),
            short: UnderReplicated::Accept,
            access: None,
            is_in_service: true,
            process: None,
            does_disk_hang: Arc::default(),
        };
        machine.replace_box();
        machine
    }

    /// Puts an empty box in the place of this one.
    pub(crate) fn replace_box(&mut self) {
        self.id = NodeId(self.dice.next());
        self.load_image(Folder::default());
    }

    /// Replaces the content of the disk.
    pub(crate) fn load_image(&mut self, image: Folder) {
        self.disk = SimDisk::of(image).record();
    }

    pub(crate) fn set_disk_hangs(&self, does_hang: bool) {
        self.does_disk_hang.store(does_hang, Ordering::Relaxed);
    }

    /// Runs `start` as the beginning of a new process.
    pub(crate) fn boot(
        &mut self,
        start: impl FnOnce() -> Result<(Broker, Parts), StartError>,
    ) -> Result<(), StartError> {
        let dice = Dice::new(self.dice.next(), "process");
        self.disk.set_salt(self.dice.next());
        let system = Rc::new(SimulatedSystem::new(self.clock.clone(), dice, Arc::clone(&self.does_disk_hang)));
        let _system = system::enter(system.clone());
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

    /// Returns the disk as a power cut at this moment leaves it, and the number of operations that were not durable.
    ///
    /// The cut may fall into a commit. A step of the writer cannot be interrupted, so the writer takes whole steps that
    /// no other task sees, and the disk forgets their last operations.
    pub(crate) fn tear_disk(&mut self) -> (SimDisk, usize) {
        let before = self.disk.log().len();
        if let Some(process) = &self.process {
            process.enter(|| process.system.write_unheard());
        }
        let unheard = self.disk.log().len() - before;
        self.disk.forget_after(before + self.dice.index(unheard + 1));
        let seed = if self.dice.one_in(2) { 0 } else { self.dice.next() };
        self.disk.after_power_cut(seed)
    }

    pub(crate) fn end_process(&mut self) {
        let Some(process) = self.process.take() else { return };
        let _system = system::enter(process.system.clone());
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

    /// Returns the time for which the process has been asleep; `None` while it is awake.
    pub(crate) const fn slept(&self) -> Option<Duration> {
        self.slept
    }

    /// Calls code of the broker, which then sees the clocks and the random numbers of this process.
    pub(crate) fn enter<T>(&self, action: impl FnOnce() -> T) -> T {
        let _system = system::enter(self.system.clone());
        let _runtime = self.runtime.enter();
        self.span.in_scope(action)
    }

    /// Returns true if the store takes messages.
    pub(crate) fn is_store_well(&self) -> bool {
        self.node.backend().storage().unwrap().store().admits().is_ok()
    }

    fn block_on(&self, future: impl Future<Output = ()>) {
        let _system = system::enter(self.system.clone());
        self.span.in_scope(|| self.runtime.block_on(future));
    }
}
