//! One node at a time fails under load. Nothing that was acknowledged may be lost, and nothing at QoS 2 comes twice.

use primer_harness::wire;

use super::{check, simulate};
use crate::{
    load::Load,
    world::{Process, SECOND, World},
};

/// Lets time pass: less than a node needs to count as silent, less than it needs to count as lost, or more.
fn pause(world: &mut World, load: &mut Load) {
    let steps_max = world.dice.pick(&[SECOND / 4, SECOND / 4, 2 * SECOND, 5 * SECOND]);
    let steps = world.dice.within(steps_max / 2..steps_max);
    load.run(world, steps);
}

/// Cuts the power of a machine whose disk has not finished a sync for up to 150 ms.
fn cut_power(world: &mut World, load: &mut Load, at: usize) {
    world.machines[at].set_disk_hangs(true);
    let steps = world.dice.below(16);
    load.run(world, steps);
    world.cut_power(at);
}

/// Each box in turn dies with its disk, and an empty box takes its name. Only the copies keep a message then.
#[test]
#[ignore = "slow"]
fn boxes_that_are_replaced_one_after_another_lose_nothing() {
    simulate(6, |world| {
        let mut load = Load::begin(world);
        let first = world.any();
        for at in world.all().cycle().skip(first).take(world.machines.len()) {
            load.await_ready(world);
            load.wills.add_mortals(world, &mut load.numbers, at);
            load.run(world, SECOND / 2);
            cut_power(world, &mut load, at);
            load.wills.end_mortals(world, &mut load.numbers);
            world.note(format!("an empty box replaces node{at}"));
            world.machines[at].replace_box();
            pause(world, &mut load);
            world.boot(at);
        }
        check(world, load);
    });
}

/// One node at a time loses its power or sleeps, and returns with its disk. Wills count as messages at QoS 2, so
/// each comes once.
#[test]
#[ignore = "slow"]
fn single_faults_repeat_nothing_at_qos_2() {
    simulate(6, |world| {
        let mut load = Load::begin(world);
        for _ in 0..4 {
            let at = world.any();
            load.await_ready(world);
            load.wills.add_mortals(world, &mut load.numbers, at);
            let survivor = load.wills.add_survivor(world, &mut load.numbers, at);
            load.run(world, SECOND / 2);
            if world.dice.one_in(2) {
                cut_power(world, &mut load, at);
            } else {
                world.note(format!("node{at} falls asleep"));
                world.machines[at].process.as_mut().unwrap().fall_asleep();
            }
            let mut returned = survivor.move_on(world);
            load.wills.end_mortals(world, &mut load.numbers);
            load.run(world, SECOND);
            pause(world, &mut load);
            // A node that has slept for less than 2 s is not dead, and publishes the will of a lost connection.
            let slept = world.machines[at].process.as_ref().and_then(Process::slept);
            if slept.is_some_and(|slept| slept.as_secs() < 2) {
                load.wills.allow_last();
            }
            world.boot(at);
            world.machines[at].process.as_mut().unwrap().wake_up();
            load.await_ready(world);
            returned.send(&wire::disconnect());
            // The wills come 3 s after a restart. A node that dies while it publishes one may publish it again.
            load.run(world, 4 * SECOND);
        }
        check(world, load);
    });
}
