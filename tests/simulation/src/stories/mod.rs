//! Scripted scenarios. Most of them reproduce one bug found by a random run or a user.

mod calls;
mod cards;
mod clients;
mod exchanges;
mod exclusive;
mod failover;
mod groups;
mod hostile;
mod inbound;
mod logs;
mod merges;
mod mixed;
mod outages;
mod pages;
mod placement;
mod presence;
mod queues;
mod replacements;
mod restarts;
mod results;
mod routes;
mod routine;
mod rules;
mod schedules;
mod session_ends;
mod sessions;
mod stubs;
mod unhealthy_nodes;
mod wills;
mod workers;

use primer_harness::wire::{Publish, prop};
use tracing_subscriber::fmt::TestWriter;

use crate::{
    exemptions::{ExemptionReason, Exemptions},
    load::Load,
    run, story,
    sweep::number_from_env,
    world::{DEFAULT_WORKLOADS, Observers, World},
};

/// Runs a script for each seed, alternating between two and three nodes. `PRIMER_SEEDS=N` runs N seeds, and
/// `PRIMER_SEED=N` runs only seed N. Set `PRIMER_LOG` to print the brokers' logs.
fn simulate(default_seeds: u64, script: fn(&mut World)) {
    let all = 0..number_from_env("PRIMER_SEEDS").unwrap_or(default_seeds);
    for seed in number_from_env("PRIMER_SEED").map_or(all, |seed| seed..seed + 1) {
        let observers = Observers::default();
        let subscriber = story::subscriber(&observers.time, TestWriter::new);
        let _logging = std::env::var_os("PRIMER_LOG").map(|_| tracing::subscriber::set_default(subscriber));
        script(&mut World::start_with(seed, 2 + seed as usize % 2, DEFAULT_WORKLOADS.into(), observers));
    }
}

/// Returns the value of a user property.
fn header<'m>(message: &'m Publish, name: &str) -> Option<&'m str> {
    prop::user_properties(&message.props).into_iter().find(|(known, _)| *known == name).map(|(_, value)| value)
}

/// Checks all invariants except ordering for clients that move, and checks that no QoS 2 message was delivered twice.
#[track_caller]
fn check(world: &mut World, mut load: Load) {
    let mut exemptions = Exemptions::default();
    for at in world.all() {
        exemptions.add(ExemptionReason::Behind, at, 0..u64::MAX);
    }
    let violations = run::settle(world, &mut load, &exemptions);
    assert!(violations.is_empty(), "{violations:#?}");
    assert_eq!(load.subscribers.repetitions_at_qos_2(), 0, "duplicates at QoS 2");
}
