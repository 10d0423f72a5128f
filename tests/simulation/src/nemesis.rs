//! Injects a schedule's faults. Each machine's state is derived from the active faults, so faults may overlap
//! arbitrarily.
//!
//! Faults take effect in three ways. One-time actions, such as operator commands, run in [`Nemesis::begin`]. Network
//! faults come from [`Schedule::links`]. All others determine a [`MachineCondition`], which is recomputed at each step.

use primer::frontend::cluster::Peer;
use serde_json::{Value, json};

use crate::{
    schedule::{Fault, Schedule, ScheduledFault, WrongTime},
    sim::{self, Error, Folder, What},
    world::{Connection, SECOND, World, request},
};

/// Steps before a machine goes down during which its disk completes nothing, so that commits are in flight.
const STALL_BEFORE_POWER_CUT: u64 = 8;

/// Steps from the start of one [`Fault::Stalls`] freeze to the next. Not a multiple of the heartbeat interval, so the
/// freezes hit every phase of it.
const STALL_PERIOD: u64 = 137;

/// State of a machine at one step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct MachineCondition {
    /// Fault that keeps the machine down.
    down_fault: Option<Fault>,
    /// True if the process is frozen.
    is_asleep: bool,
    does_disk_hang: bool,
    /// Fault that makes writes or syncs fail.
    disk_fault: Option<Fault>,
    /// `None` if no fault affects the clock.
    clock: Option<WrongTime>,
}

pub(crate) struct Nemesis<'s> {
    schedule: &'s Schedule,
    /// Each machine's condition at the latest step, by node index.
    conditions: Vec<MachineCondition>,
    /// Disk snapshot from the start of a [`Fault::OldImage`], until the disk is rolled back to it.
    image: Option<Folder>,
    /// Operator connections, kept open so that their commands arrive. The responses are never read.
    operators: Vec<Connection>,
}

impl<'s> Nemesis<'s> {
    pub(crate) fn new(schedule: &'s Schedule) -> Self {
        Self {
            schedule,
            conditions: vec![MachineCondition::default(); schedule.nodes],
            image: None,
            operators: Vec::new(),
        }
    }

    /// Applies the faults for the world's current step.
    pub(crate) fn act(&mut self, world: &mut World) {
        let now = world.steps;
        for entry in &self.schedule.faults {
            if now == entry.steps.start {
                self.begin(world, entry);
            } else if now == entry.steps.end && entry.fault != Fault::NeverReturns {
                world.note(format!("{:?} at node{} ends", entry.fault, entry.node));
            } else {
                continue;
            }
            world.network.lock().links = self.schedule.links(now);
        }
        for at in world.all() {
            let condition = self.condition(at, now);
            let before = std::mem::replace(&mut self.conditions[at], condition);
            if condition != before {
                self.apply_condition(world, at, before);
            }
            if !world.machines[at].is_in_service {
                world.machines[at].is_in_service = has_joined(world, at);
            }
        }
    }

    /// Performs a fault's one-time action, if it has one.
    fn begin(&mut self, world: &mut World, entry: &ScheduledFault) {
        world.note(format!("{:?} at node{} begins", entry.fault, entry.node));
        match entry.fault {
            Fault::Reset => world.network.lock().reset(entry.node),
            Fault::OldImage => self.image = Some(world.machines[entry.node].disk.snapshot()),
            Fault::Joins => {
                assert_eq!(world.add_machine(), entry.node);
                world.machines[entry.node].is_in_service = false;
            }
            Fault::Drains => self.command(world, entry.node, json!({"command": "drain"})),
            Fault::Resumes => self.command(world, entry.node, json!({"command": "resume"})),
            Fault::Leaves => self.command(world, entry.node, json!({"command": "leave"})),
            Fault::Rotates => self.command(world, entry.node, json!({"command": "rotate"})),
            Fault::Restarts => drop(world.terminate(entry.node)),
            Fault::Readmitted => {
                let readmit = json!({"command": "readmit", "node": world.machines[entry.node].id.to_string()});
                self.command(world, (entry.node + 1) % world.machines.len(), readmit);
            }
            Fault::Forgotten => {
                let forget = json!({"command": "forget", "node": format!("node{}", entry.node)});
                self.command(world, (entry.node + 1) % world.machines.len(), forget);
            }
            _ => {}
        }
    }

    /// Sends a cluster command to node `at` as an operator. The command is dropped if the connection fails.
    fn command(&mut self, world: &World, at: usize, command: Value) {
        if let Some(mut operator) = world.dial(at, world.operator()) {
            operator.send(&request("cluster", &[command]));
            self.operators.push(operator);
        }
    }

    /// Returns the combined effect of all faults on machine `at` at step `now`.
    fn condition(&self, at: usize, now: u64) -> MachineCondition {
        let mut condition = MachineCondition::default();
        for entry in self.schedule.faults.iter().filter(|entry| entry.affects(at)) {
            let downtime = entry.downtime_steps();
            // `OldImage` takes precedence, or an overlapping outage would prevent the rollback.
            if downtime.contains(&now) && condition.down_fault != Some(Fault::OldImage) {
                condition.down_fault = Some(entry.fault);
            }
            condition.does_disk_hang |=
                !downtime.is_empty() && (downtime.start - STALL_BEFORE_POWER_CUT..downtime.start).contains(&now);
            match entry.fault {
                _ if !entry.steps.contains(&now) => {}
                Fault::Sleep => condition.is_asleep = true,
                Fault::Stalls => condition.is_asleep |= (now - entry.steps.start) % STALL_PERIOD < SECOND / 2,
                Fault::DiskHangs => condition.does_disk_hang = true,
                Fault::BootsWith(time) | Fault::JumpsTo(time) => condition.clock = Some(time),
                fault if fault.rejects_writes() => condition.disk_fault = Some(fault),
                _ => {}
            }
        }
        condition
    }

    /// Moves machine `at` from the condition `before` to its current one, stopping or booting it as needed.
    fn apply_condition(&mut self, world: &mut World, at: usize, before: MachineCondition) {
        let condition = self.conditions[at];
        if let Some(fault) = condition.down_fault {
            if world.machines[at].process.is_some() {
                // For `Restarts`, this ends the process whose graceful shutdown was started in `begin`.
                if matches!(fault, Fault::Kill | Fault::Restarts) { world.kill(at) } else { world.cut_power(at) }
            }
            if let Some(image) = self.image.take_if(|_| fault == Fault::OldImage) {
                world.note(format!("the disk of node{at} goes back to its image"));
                world.machines[at].load_image(image);
            }
            return;
        }
        let is_boot = world.machines[at].process.is_none();
        if is_boot || condition.disk_fault != before.disk_fault {
            // The disk may fail in the middle of a commit.
            let good_operations = world.rng.below(4);
            set_disk(&world.machines[at].disk, condition.disk_fault, good_operations);
        }
        if is_boot || condition.clock != before.clock {
            let clock = &world.machines[at].clock;
            match condition.clock {
                None => clock.set_ahead(0),
                Some(WrongTime::Year1970) => clock.set_to_1970(),
                Some(WrongTime::HourLate) => clock.set_ahead(-3_600_000),
                Some(WrongTime::MonthAhead) => clock.set_ahead(30 * 86_400_000),
            }
        }
        world.machines[at].set_disk_hangs(condition.does_disk_hang);
        world.boot(at); // does nothing if the broker is already running
        if let Some(process) = &mut world.machines[at].process {
            if condition.is_asleep { process.fall_asleep() } else { process.wake_up() }
        }
    }
}

/// Returns true once a new node's status reports `connected`. Until then it is a standalone broker, and an operator
/// would not send clients to it.
fn has_joined(world: &World, at: usize) -> bool {
    let is_connected = |peer: &Peer| peer.is_steady() && peer.link.as_ref().is_some_and(|link| !link.is_syncing);
    world.running().contains(&at) && world.with(at, |node| node.cluster().unwrap().peers().iter().any(is_connected))
}

/// Injects a disk fault, or clears it if `fault` is `None`. I/O errors begin after `after` successful operations.
fn set_disk(disk: &sim::SimDisk, fault: Option<Fault>, after: u64) {
    let failing = |what, times, error| Some(sim::Fault { what, after, times, error });
    disk.set_fault(match fault {
        Some(Fault::DiskReadOnly) => failing(What::Any, u64::MAX, Error::Eio),
        Some(Fault::DiskFull) => failing(What::Write, u64::MAX, Error::NoSpace),
        Some(Fault::SyncFails) => failing(What::Sync, 1, Error::Eio),
        _ => None,
    });
    disk.set_free_pages(if let Some(Fault::DiskSmall(pages)) = fault { Some(pages) } else { None });
}
