//! Tests graceful restarts, as during an upgrade, and a restart after a site-wide power cut.

use primer_harness::wire::{self, Publish, Version};

use super::{check, logs::take_all, simulate};
use crate::{
    load::{Load, client::FAILURE, persistent},
    schedule::Workload,
    world::{Observers, SECOND, World},
};

/// Stops a broker as SIGTERM would, and restarts it.
fn restart(world: &mut World, load: &mut Load, at: usize) {
    let stopping = world.terminate(at).unwrap();
    world.until("the broker has stopped", |world| {
        load.run(world, 1);
        stopping.is_finished().then_some(())
    });
    world.kill(at);
    load.run(world, SECOND / 2);
    world.boot(at);
}

#[test]
#[ignore = "slow"]
fn rolling_restarts_under_load_lose_nothing() {
    simulate(6, |world| {
        let mut load = Load::begin(world);
        for at in world.all() {
            load.await_ready(world);
            world.await_fully_connected();
            load.run(world, SECOND);
            restart(world, &mut load, at);
        }
        check(world, load);
    });
}

#[test]
#[ignore = "slow"]
fn rolling_restarts_keep_rule_state() {
    for seed in 0..6 {
        let workloads = [Workload::StatefulRules, Workload::SkewedClocks];
        let world = &mut World::start_with(seed, 2, workloads.into(), Observers::default());
        let mut load = Load::begin(world);
        for at in world.all() {
            load.run(world, 3 * SECOND);
            load.await_ready(world);
            restart(world, &mut load, at);
        }
        load.run(world, 3 * SECOND);
        check(world, load);
    }
}

/// Regression: followers confirmed copies that they held only in memory, so the latest messages were lost with the
/// leader's disk.
#[test]
#[ignore = "slow"]
fn blackout_that_destroys_one_disk_loses_nothing() {
    for seed in 0..3 {
        for (topic, filter) in [("away", "away"), ("n/1", "$queue/jobs"), ("state", "state")] {
            let world = &mut World::start(seed, 2);
            let mut session = world.connect(0, persistent("offline"), &[("away", 1)]);
            session.send(&wire::disconnect());
            let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
            world.run(5 * SECOND);
            let message = wire::publish(Version::V5, topic, b"1").qos(1, 1);
            publisher.send(&Publish { retain: topic == "state", ..message }.build());
            assert!(world.until("a PUBACK", |_| publisher.next()).reason() < Some(FAILURE));
            world.all().for_each(|at| world.cut_power_losing_unsynced(at));

            world.boot(1);
            world.run(5 * SECOND);
            let mut subscriber = world.dial(1, persistent("offline")).unwrap();
            subscriber.send(&wire::subscribe(Version::V5, 1, &[(filter, 1)]));
            assert!(!take_all(world, &mut subscriber, 5).is_empty(), "seed {seed} lost the message on {topic:?}");
        }
    }
}
