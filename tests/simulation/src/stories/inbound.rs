//! Tests commands from inbound bridges.

use primer::Node;

use super::clients::{connect, expect_numbers, publish_numbers, start};
use crate::{
    exemptions::Exemptions,
    load::Load,
    run::settle,
    schedule::Workload,
    world::{Observers, REMOTE, SECOND, World},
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

/// Regression: the node took over the remote session, and dropped the commands for the cluster's subscribers.
#[test]
#[ignore = "slow"]
fn bridge_waits_until_node_has_synced() {
    let world = &mut start(1, &[Workload::Commands]);
    let mut valve = connect(world, 0, &["cmd/down5/valve"]);
    world.network.lock().links.cut.extend([(0, 1), (1, 0)]);
    world.add_machine();
    // A node that is alone elects itself after 3 seconds.
    for number in 0..20 {
        publish_numbers(world, REMOTE, "cmd/down5/valve", number..number + 1);
        expect_numbers(world, &mut valve, number..number + 1);
    }
    world.heal();
    world.await_fully_connected();
    publish_numbers(world, REMOTE, "cmd/down5/valve", 20..21);
    expect_numbers(world, &mut valve, 20..21);
}
