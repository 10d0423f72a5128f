//! Cluster simulator: the state machines of 2 to 200 nodes, a faulty network, and checks of the cluster's guarantees. A
//! seed determines an entire run. `PRIMER_SEED=N` runs only seed N and prints its events, and `PRIMER_SEEDS=N` runs N
//! seeds.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    reason = "the simulator is a program, not a state machine"
)]

mod clients;
mod faults;
mod gossip;
mod logs;
mod network;
mod queues;
mod seeds;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use self::{
    faults::{Faults, Mutant},
    world::{Plan, Trace, World, Zones},
};

/// Up to seven nodes for twelve seconds.
const LARGE: Plan = Plan {
    nodes_min: 2,
    nodes_max: 7,
    zones: Zones::Any,
    busy_ms: 12_000,
    faults: Faults::None,
    mutant: None,
    trace: Trace::Nothing,
};

/// Two or three nodes for two seconds. Thousands of these run per second.
const SMALL: Plan = Plan { nodes_max: 3, busy_ms: 2_000, ..LARGE };

/// Runs seeds until one fails. The panic message names the seed.
fn run(usual_seeds: u64, plan: Plan) {
    let trace = if seeds::ONLY.is_some() { Trace::Print } else { Trace::Nothing };
    for seed in seeds::seeds(usual_seeds) {
        World::new(seed, Plan { trace, ..plan }).run();
    }
}

#[test]
fn first_seeds_survive_crashes() {
    run(100, Plan { faults: Faults::Crashes, ..SMALL });
}

#[test]
#[ignore = "slow"]
fn healthy_cluster_neither_loses_nor_duplicates() {
    run(300, LARGE);
}

#[test]
#[ignore = "slow"]
fn cluster_recovers_from_partitions_and_dropped_connections() {
    run(400, Plan { faults: Faults::Network, ..LARGE });
}

#[test]
#[ignore = "slow"]
fn cluster_recovers_from_crashes() {
    run(400, Plan { faults: Faults::Crashes, ..LARGE });
}

#[test]
#[ignore = "slow"]
fn small_clusters_recover_from_partitions() {
    run(10_000, Plan { faults: Faults::Network, ..SMALL });
}

#[test]
#[ignore = "slow"]
fn small_clusters_recover_from_crashes() {
    run(10_000, Plan { faults: Faults::Crashes, ..SMALL });
}

#[test]
#[ignore = "slow"]
fn clusters_with_multi_level_trees_survive_crashes() {
    run(100, Plan { nodes_min: 8, nodes_max: 16, busy_ms: 6_000, faults: Faults::Crashes, ..LARGE });
}

#[test]
#[ignore = "slow"]
fn fifty_nodes_recover_from_partitions() {
    run(3, Plan { nodes_min: 50, nodes_max: 50, busy_ms: 3_000, faults: Faults::Network, ..LARGE });
}

/// Produces the statistics in docs/internals/cluster-costs.md.
#[test]
#[ignore = "slow"]
fn idle_traffic_stays_low() {
    let traffic = |nodes| {
        World::new(1, Plan { nodes_min: nodes, nodes_max: nodes, zones: Zones::Exactly(1), ..LARGE }).idle_traffic()
    };
    let all = [3, 10, 50].map(traffic);
    println!("bytes per second of a node in a cluster of 3, 10 and 50: {all:?}");
    assert!(all[0] < 500 && all[1] < 2_000 && all[2] < 10_000, "{all:?}");
}

#[test]
#[ignore = "slow"]
fn same_seed_reproduces_same_events() {
    for seed in 0..20 {
        let run = || World::new(seed, Plan { faults: Faults::Crashes, trace: Trace::Hash, ..LARGE }).run();
        assert_eq!(run(), run(), "seed {seed}");
    }
}

/// The checks must catch every injected bug.
#[test]
#[ignore = "slow"]
fn every_mutant_is_caught() {
    std::panic::set_hook(Box::new(|_| {})); // hundreds of runs fail
    let is_caught = |mutant: &Mutant| {
        let plan = |faults| Plan { faults, mutant: Some(*mutant), ..LARGE };
        let fails = |seed, faults| catch_unwind(AssertUnwindSafe(|| World::new(seed, plan(faults)).run())).is_err();
        (0..500).any(|seed| fails(seed, Faults::Network) || fails(seed, Faults::Crashes))
    };
    let missed: Vec<Mutant> = Mutant::ALL.into_iter().filter(|mutant| !is_caught(mutant)).collect();
    drop(std::panic::take_hook());
    assert!(missed.is_empty(), "no check catches {missed:?}");
}
