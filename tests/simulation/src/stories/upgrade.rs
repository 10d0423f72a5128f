//! Nodes with different feature levels. All run this build, and act on the level that they announce; the test with an
//! older program is in `tests/tests/cluster/load.rs`.

use std::time::Duration;

use primer::cluster::FEATURE_LEVEL;
use primer_harness::wire::{self, Version};

use super::{check, simulate};
use crate::{
    load::Load,
    world::{SECOND, World},
};

/// Stops a broker as SIGTERM does, and starts it with another level.
fn restart(world: &mut World, load: &mut Load, at: usize, level: u32) {
    world.note(format!("node{at} restarts with the level {level}"));
    let process = world.machines[at].process.as_mut().unwrap();
    let stopping = process.runtime.spawn(process.broker.take().unwrap().shutdown(Duration::from_secs(1)));
    world.until("the broker has stopped", |world| {
        load.run(world, 1);
        stopping.is_finished().then_some(())
    });
    world.kill(at);
    load.run(world, SECOND / 2);
    world.machines[at].level = level;
    world.boot(at);
}

fn roll(world: &mut World, load: &mut Load, level: u32) {
    for at in world.all() {
        // `ready` objects as long as too few nodes copy queues, so the first upgrade waits only for the connections.
        if world.machines.iter().all(|machine| machine.level > 0) {
            load.await_ready(world);
        }
        world.await_whole();
        load.run(world, SECOND);
        restart(world, load, at, level);
    }
}

/// From level 0 to this level, on to the next one, and back.
#[test]
fn a_rolling_upgrade_under_load_loses_nothing() {
    simulate(6, 0, |world| {
        let mut load = Load::begin(world);
        for level in [FEATURE_LEVEL, FEATURE_LEVEL + 1, FEATURE_LEVEL] {
            roll(world, &mut load, level);
        }
        check(world, load);
    });
}

#[test]
fn only_nodes_of_level_1_or_more_get_copies_of_queues() {
    let mut world = World::start(0, &[FEATURE_LEVEL, 0, FEATURE_LEVEL + 1]);
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    publisher.send(&wire::publish(Version::V5, "$queue/jobs", b"paint").qos(1, 1).build());
    assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
    world.until("the newer node is a copy", |world| world.objections(0).is_empty().then_some(()));
    let messages = |at| world.with(at, |node| node.queue("jobs").unwrap().info().messages);
    assert_eq!([0, 1, 2].map(messages), [1, 0, 1]);

    world.cut_power(2);
    world.run(5 * SECOND);
    let objections = world.objections(0);
    assert!(objections.concat().contains("feature level 0"), "{objections:?}");
}
