//! Tests commands from inbound bridges in a cluster that has been healthy for longer than a random run lasts.

use primer::Node;

use crate::{
    exemptions::Exemptions,
    load::Load,
    run::settle,
    schedule::Workload,
    world::{Observers, SECOND, World},
};

/// Steps after which a node forgets a disruption or a stale message.
const RECOVERY: u64 = 65 * SECOND;

fn recorded_topics(world: &World) -> usize {
    let rows = |node: &Node| node.shared_table("$cluster-inbound").entries("").len();
    world.all().map(|at| world.with(at, rows)).sum()
}

/// A healthy cluster records nothing, so the first side has no rows for the commands from just before the partition.
#[test]
#[ignore = "slow"]
fn newest_commands_are_recorded_only_around_partition() {
    for seed in 0..6 {
        let world = &mut World::start_with(seed, 2, [Workload::Commands].into(), Observers::default());
        world.run(RECOVERY);
        let mut load = Load::begin(world);
        load.run(world, 3 * SECOND);
        assert_eq!(recorded_topics(world), 0, "seed {seed}");

        world.cut_off(0);
        load.run(world, 20 * SECOND);
        assert_ne!(recorded_topics(world), 0, "seed {seed}");
        world.heal();
        let violations = settle(world, &mut load, &Exemptions::default());
        assert!(violations.is_empty(), "seed {seed}: {violations:?}");

        load.rest(world, RECOVERY);
        assert_eq!(recorded_topics(world), 0, "seed {seed}");
    }
}
