//! Schedules of faults under load. Nothing that was acknowledged may be lost.

use primer::cluster::{FEATURE_LEVEL, NodeId};
use primer_harness::wire;

use crate::{
    load::Load,
    sim::{Error, Fault, SimDisk, What},
    simulate,
    world::{SECOND, World},
};

/// Lets time pass: less than a node needs to count as silent, less than it needs to count as lost, or more.
fn pause(world: &mut World, load: &mut Load) {
    let steps_max = [SECOND / 4, SECOND / 4, 2 * SECOND, 5 * SECOND][world.random.below(4) as usize];
    let steps = steps_max / 2 + world.random.below(steps_max / 2);
    load.run(world, steps);
}

/// Cuts the power of machines whose disks have not finished a sync for up to 150 ms.
fn cut_power(world: &mut World, load: &mut Load, mut machines: Vec<usize>) {
    machines.retain(|at| world.machines[*at].process.is_some());
    machines.iter().for_each(|at| world.machines[*at].disk.set_stalled(true));
    let steps = world.random.below(16);
    load.run(world, steps);
    machines.into_iter().for_each(|at| world.cut_power(at));
}

fn fail(world: &mut World, load: &mut Load) {
    let (at, kind) = (world.any(), world.random.below(14));
    let mut fail_disk = |name, what, times, error| {
        world.note(name, at);
        let after = world.random.below(4);
        world.machines[at].disk.set_fault(Some(Fault { what, after, times, error }));
    };
    match kind {
        0 => fail_disk("full disks", What::Write, u64::MAX, Error::NoSpace),
        1 => fail_disk("failed syncs", What::Sync, 1, Error::Eio),
        13 => fail_disk("worn cards", What::Write, u64::MAX, Error::Eio),
        2 | 3 => world.cut_off(at),
        4 => {
            world.note("one-way cuts", at);
            world.network.lock().cut.insert((at, (at + 1) % world.machines.len()));
        }
        5 => {
            world.note("slow networks", at);
            world.network.lock().is_slow = true;
        }
        6 => {
            world.note("resets", at);
            world.network.lock().reset(at);
        }
        7 => {
            world.note("sleeps", at);
            if let Some(process) = &mut world.machines[at].process {
                process.slept.get_or_insert_default();
            }
        }
        8..=10 => cut_power(world, load, vec![at]),
        _ => cut_power(world, load, world.all().collect()),
    }
}

fn repair(world: &mut World, at: usize) {
    world.machines[at].disk.set_fault(None);
    world.boot(at);
    world.machines[at].process.as_mut().unwrap().wake_up();
}

/// Faults overlap, and all nodes may lose power at once. Only the disks that synced a message keep it then.
#[test]
fn power_cuts_splits_and_failing_disks_lose_nothing() {
    simulate("faults", 6, FEATURE_LEVEL, |world| {
        let mut load = Load::begin(world);
        load.has_overlaps = true;
        load.run(world, SECOND / 2);
        for _ in 0..6 {
            let at = world.any();
            load.add_mortals(world, at);
            load.run(world, SECOND / 4);
            fail(world, &mut load);
            load.end_mortals();
            pause(world, &mut load);
            for at in world.all() {
                if world.random.below(3) > 0 {
                    repair(world, at);
                }
            }
            if world.random.below(2) == 0 {
                world.heal();
            }
            pause(world, &mut load);
        }
        world.all().for_each(|at| repair(world, at));
        world.heal();
        world.await_stores();
        load.check(world);
    });
}

/// Each box in turn dies with its disk, and an empty box takes its name. Only the copies keep a message then.
#[test]
fn boxes_that_are_replaced_one_after_another_lose_nothing() {
    simulate("replaced boxes", 2, FEATURE_LEVEL, |world| {
        let (mut load, first) = (Load::begin(world), world.any());
        for at in world.all().cycle().skip(first).take(world.machines.len()) {
            load.await_ready(world);
            load.add_mortals(world, at);
            load.run(world, SECOND / 2);
            cut_power(world, &mut load, vec![at]);
            load.end_mortals();
            world.note("lost disks", at);
            (world.machines[at].id, world.machines[at].disk) = (NodeId(world.random.next()), SimDisk::new().record());
            pause(world, &mut load);
            world.boot(at);
        }
        assert_eq!(load.check(world), 0, "repetitions at QoS 2");
    });
}

/// One node at a time loses its power or sleeps, and returns with its disk. Wills count as messages at QoS 2, so
/// each comes once.
#[test]
fn single_faults_repeat_nothing_at_qos_2() {
    simulate("single faults", 2, FEATURE_LEVEL, |world| {
        let mut load = Load::begin(world);
        for _ in 0..4 {
            let at = world.any();
            load.await_ready(world);
            load.add_mortals(world, at);
            let mut returned = load.outlive(world, at, |world, load| {
                load.run(world, SECOND / 2);
                if world.random.below(2) == 0 {
                    cut_power(world, load, vec![at]);
                } else {
                    world.note("sleeps", at);
                    world.machines[at].process.as_mut().unwrap().slept.get_or_insert_default();
                }
            });
            load.end_mortals();
            load.run(world, SECOND);
            pause(world, &mut load);
            // A node that has slept for less than 2 s is not dead, and publishes the will of a lost connection.
            if world.machines[at]
                .process
                .as_ref()
                .and_then(|process| process.slept)
                .is_some_and(|slept| slept.as_secs() < 2)
            {
                load.allow_will();
            }
            repair(world, at);
            load.await_ready(world);
            returned.send(&wire::disconnect());
        }
        assert_eq!(load.check(world), 0, "repetitions at QoS 2");
    });
}
