//! One node at a time fails under load. No acknowledged message may be lost, and no QoS 2 message may be delivered
//! twice.

use primer_harness::wire;

use super::{check, simulate};
use crate::{
    load::Load,
    world::{Process, SECOND, World},
};

/// Waits for a random time: too short for a node to count as silent, too short for it to count as lost, or longer.
fn pause(world: &mut World, load: &mut Load) {
    let steps_max = world.rng.pick(&[SECOND / 4, SECOND / 4, 2 * SECOND, 5 * SECOND]);
    let steps = world.rng.within(steps_max / 2..steps_max);
    load.run(world, steps);
}

/// Cuts a machine's power after its disk has been stalled for up to 150 ms.
fn cut_power(world: &mut World, load: &mut Load, at: usize) {
    world.machines[at].set_disk_hangs(true);
    let steps = world.rng.below(16);
    load.run(world, steps);
    world.cut_power(at);
}

/// Each node in turn dies along with its disk, and an empty node takes over its name. Only replication can preserve a
/// message.
#[test]
#[ignore = "slow"]
fn rolling_node_replacement_loses_nothing() {
    simulate(6, |world| {
        let mut load = Load::begin(world);
        let first = world.any();
        for at in world.all().cycle().skip(first).take(world.machines.len()) {
            load.await_ready(world);
            load.wills.connect_will_clients(world, &mut load.numbers, at);
            load.run(world, SECOND / 2);
            cut_power(world, &mut load, at);
            load.wills.drop_will_clients(world, &mut load.numbers);
            world.note(format!("an empty box replaces node{at}"));
            world.machines[at].replace_hardware();
            pause(world, &mut load);
            world.boot(at);
        }
        check(world, load);
    });
}

/// One node at a time loses power or freezes, and returns with its disk. Wills count as QoS 2 messages, so each is
/// delivered once.
#[test]
#[ignore = "slow"]
fn single_faults_cause_no_qos_2_duplicates() {
    simulate(6, |world| {
        let mut load = Load::begin(world);
        for _ in 0..4 {
            let at = world.any();
            load.await_ready(world);
            load.wills.connect_will_clients(world, &mut load.numbers, at);
            let survivor = load.wills.add_failover_client(world, &mut load.numbers, at);
            load.run(world, SECOND / 2);
            if world.rng.one_in(2) {
                cut_power(world, &mut load, at);
            } else {
                world.note(format!("node{at} falls asleep"));
                world.machines[at].process.as_mut().unwrap().fall_asleep();
            }
            let mut returned = survivor.reconnect_to_next_node(world);
            load.wills.drop_will_clients(world, &mut load.numbers);
            load.run(world, SECOND);
            pause(world, &mut load);
            // A node that was frozen for less than 2 s is not considered dead, and publishes the will of a lost
            // connection.
            let slept = world.machines[at].process.as_ref().and_then(Process::slept);
            if slept.is_some_and(|slept| slept.as_secs() < 2) {
                load.wills.allow_last();
            }
            world.boot(at);
            world.machines[at].process.as_mut().unwrap().wake_up();
            load.await_ready(world);
            returned.send(&wire::disconnect());
            // Wills are published 3 s after a restart. A node that dies while publishing one may publish it again.
            load.run(world, 4 * SECOND);
        }
        check(world, load);
    });
}
