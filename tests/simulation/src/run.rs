//! One run: the load under a schedule's faults, a fault-free period, and then the checks.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    panic::{self, AssertUnwindSafe},
    sync::Once,
};

use primer::frontend::cluster::LOST_MS;
use serde_json::json;

use crate::{
    checks::{self, Evidence},
    exemptions::Exemptions,
    load::{BUSY, Load},
    nemesis::Nemesis,
    schedule::{BEGIN, Fault, Schedule, Workload},
    survey::Survey,
    world::{Observers, SECOND, TIMEOUT, World, software::LOG},
};

/// Longest retry delay, in steps, of a bridge that lost its connection across a partition.
const BRIDGE_BACKOFF_MAX: u64 = 60 * SECOND;

/// Violation descriptions, by checker name.
pub(crate) type Violations = BTreeMap<&'static str, String>;

thread_local! {
    /// Panics recorded by the run on this thread, or `None` outside a run. Tokio swallows task panics.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Runs a schedule. The result, and everything that the observers see, depend only on the schedule.
pub(crate) fn run(schedule: &Schedule, observers: Observers) -> Violations {
    record_panics();
    PANICS.set(Some(Vec::new()));
    let mut violations = panic::catch_unwind(AssertUnwindSafe(|| execute(schedule, observers))).unwrap_or_default();
    if let Some(first) = PANICS.take().into_iter().flatten().next() {
        violations.insert("panic", first);
    }
    violations
}

fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let default_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANICS.with_borrow_mut(|panics| match panics {
                Some(panics) => panics.push(info.to_string()),
                None => default_hook(info),
            });
        }));
    });
}

fn execute(schedule: &Schedule, observers: Observers) -> Violations {
    let nodes = schedule.nodes - usize::from(schedule.has_join());
    let world = &mut World::start_with(schedule.seed, nodes, schedule.workloads.clone(), observers);
    let mut load = Load::begin(world);
    assert!(world.steps < BEGIN, "the load must be set up before the first fault");
    let mut nemesis = Nemesis::new(schedule);
    while world.steps < schedule.end() {
        nemesis.act(world);
        trigger_load_around_faults(schedule, world, &mut load);
        let is_soon = |step: u64| (world.steps..world.steps + BUSY).contains(&step);
        let is_busy = schedule.faults.iter().any(|entry| is_soon(entry.steps.start) || is_soon(entry.steps.end));
        load.step(world, is_busy);
    }
    world.note("the load ends");
    let is_dead = |at| schedule.faults.iter().any(|entry| entry.fault == Fault::NeverReturns && entry.node == at);
    if let Some(at) = world.all().find(|at| world.machines[*at].process.is_none() && !is_dead(*at)) {
        return [("answers", format!("node{at} does not start"))].into();
    }
    promote_without_majority(world);
    if schedule.has_join() {
        finish_replacing(schedule, world, &mut load);
    }
    settle(world, &mut load, &Exemptions::of(schedule))
}

/// Follows the operator guide for when two of three voters are lost: one permanently, and one to a damaged store.
fn promote_without_majority(world: &mut World) {
    let is_damaged =
        |at: &usize| world.machines[*at].disk.snapshot().names.keys().any(|name| name.contains(".damaged"));
    let (damaged, intact): (Vec<usize>, Vec<usize>) = world.running().into_iter().partition(is_damaged);
    // If only two of three nodes are running now, the third never returns.
    if let ([_], [survivor], 3) = (&damaged[..], &intact[..], world.machines.len()) {
        world.command(*survivor, "cluster", &json!({"command": "promote", "accept_loss": true}));
    }
}

/// Follows the operator guide for when a node was added and another node's disk was lost: forgets the dead node, and
/// unblocks the log if its voters or replicas were lost with the disk.
fn finish_replacing(schedule: &Schedule, world: &mut World, load: &mut Load) {
    world.await_fully_connected();
    world.machines.iter_mut().for_each(|machine| machine.is_in_service = true);
    let Some(loss) = schedule.faults.iter().find(|entry| entry.fault.loses_disk()) else { return };
    let at = world.all().find(|at| *at != loss.node).expect("a cluster has at least two nodes");
    load.rest(world, 5 * SECOND);
    if loss.fault == Fault::NeverReturns {
        world.command(at, "cluster", &json!({"command": "forget", "node": world.machines[loss.node].id.to_string()}));
    }
    load.rest(world, 10 * SECOND);
    // The node rejects these commands as long as enough voters and a replica respond.
    let response = world.command(at, "cluster", &json!({"command": "promote", "accept_loss": true}));
    world.note(format!("an operator asks for a promotion: {response}"));
    let response = world.command(at, "log", &json!({"command": "forceClose", "name": LOG, "accept_loss": true}));
    world.note(format!("an operator asks for a new range of the log: {response}"));
}

/// Performs the riskiest operations around the start of each fault.
fn trigger_load_around_faults(schedule: &Schedule, world: &World, load: &mut Load) {
    for entry in schedule.faults.iter().filter(|entry| entry.fault != Fault::Joins) {
        let start = entry.steps.start;
        if world.has(Workload::Wills) && world.steps + SECOND / 4 == start {
            load.wills.connect_will_clients(world, &mut load.numbers, entry.node);
        }
        if world.steps == start + 1 {
            load.wills.drop_will_clients(world, &mut load.numbers);
        }
        if world.has(Workload::Bulk) && entry.fault.is_split() && world.steps == start + SECOND / 4 {
            load.publish_bulk(world, entry.node);
        }
    }
}

/// Gives the now fault-free cluster time to merge and deliver. Returns the violations that remain.
pub(crate) fn settle(world: &mut World, load: &mut Load, exemptions: &Exemptions) -> Violations {
    let timeout = if world.has_bridge() { BRIDGE_BACKOFF_MAX + 10 * SECOND } else { TIMEOUT };
    let end = world.steps + timeout;
    // Delay the first check until all aftereffects of the last fault, such as wills, have happened.
    let mut pause = LOST_MS * SECOND / 1000 + SECOND / 2;
    loop {
        load.rest(world, pause);
        let survey = Survey::take(world, load);
        // The survey advanced time while the load's clients were not reading.
        load.rest(world, 1);
        let silence = survey.as_ref().err().cloned();
        let survey = &survey.unwrap_or_default();
        let evidence = Evidence { load, survey, exemptions, workloads: &world.workloads };
        let mut violations = silence.map_or_else(|| checks::eventual(&evidence), |what| [("answers", what)].into());
        if violations.is_empty() || world.steps >= end {
            violations.extend(checks::permanent(&evidence));
            world.note(format!("the checkers have judged {} numbered messages", load.numbers.all().len()));
            return violations;
        }
        pause = (3 * pause).min(end - world.steps);
    }
}
