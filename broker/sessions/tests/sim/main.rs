//! Simulates a replicated session. The replicas and views are real; the queue, disk and network are modeled.
//! `PRIMER_SEEDS=N` runs N seeds of each scenario.

#![expect(clippy::disallowed_methods, clippy::disallowed_macros, reason = "the simulator is not a state machine")]

mod node;
mod world;

use std::{panic::catch_unwind, sync::LazyLock};

use self::world::{Faults, Mutant, World};

/// The single seed to run, if set. Its events are printed.
static ONLY: LazyLock<Option<u64>> = LazyLock::new(|| env_number("PRIMER_SEED"));

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

fn run(faults: Faults) {
    let seeds = ONLY.map_or(0..env_number("PRIMER_SEEDS").unwrap_or(10_000), |seed| seed..seed + 1);
    let mut messages = 0;
    let mut injected = 0;
    for world in seeds.clone().map(|seed| World::run(seed, faults, None)) {
        messages += world.acknowledged.len();
        injected += world.injected;
    }
    println!("{faults:?}: seeds {seeds:?}, {injected} faults and repairs, {messages} acknowledged messages");
}

#[test]
fn no_data_loss_in_first_seeds() {
    for seed in 0..300 {
        World::run(seed, Faults::Many, None);
    }
}

#[test]
#[ignore = "slow"]
fn session_moves_preserve_order_without_loss_or_duplicates() {
    run(Faults::None);
}

#[test]
#[ignore = "slow"]
fn single_disk_failure_loses_no_messages() {
    run(Faults::OneLoss);
}

#[test]
#[ignore = "slow"]
fn crashes_and_partitions_lose_no_messages() {
    run(Faults::Many);
}

#[test]
#[ignore = "nightly"]
fn crashes_and_partitions_preserve_order_for_offline_client() {
    run(Faults::ManyWhileAway);
}

#[test]
fn same_seed_reproduces_same_state() {
    for seed in 0..20 {
        let run = || format!("{:?}", World::run(seed, Faults::Many, None));
        assert_eq!(run(), run());
    }
}

#[test]
#[ignore = "slow"]
fn every_mutant_is_caught() {
    use Mutant::*;
    let all: [(Faults, &[Mutant]); 4] = [
        (Faults::None, &[SendsInOrderOfQueue, ServesWithoutAsking, MergeOnlyAdds]),
        (Faults::OneLoss, &[AcknowledgesBeforeFollower, TakesLossForDone]),
        (Faults::Many, &[AcknowledgesBeforeDisk, NeverStandsIn, KeepsWriterOverRestart, KeepsHoldersInNewView]),
        (Faults::Many, &[DropsCopyEarly, IgnoresRestarts, IgnoresPlacement]),
    ];
    for (faults, mutants) in all {
        for mutant in mutants.iter().copied() {
            let fails = |seed| catch_unwind(|| World::run(seed, faults, Some(mutant))).is_err();
            assert!((0..5_000).any(fails), "no check caught {mutant:?}");
        }
    }
}

/// Regression: a late message reached one holder after its offer, while its other copy was on a node from an older
/// view.
#[test]
fn message_sent_to_former_holders_reaches_current_ones() {
    World::run(2219, Faults::Many, None);
}

/// Regression: the holders were the same nodes, but one had lost its disk.
#[test]
fn message_reaches_holder_that_restarted_after_copy() {
    World::run(1836, Faults::OneLoss, None);
}

/// Regression: a node requested its corrupt message while the other copy was still in flight.
#[test]
fn search_for_lost_message_is_retried() {
    World::run(43120, Faults::OneLoss, None);
}

/// Regression: the client moved away and back, and the message published in between arrived last.
#[test]
fn fetched_message_is_ordered_between_parked_ones() {
    World::run(19758, Faults::None, None);
}

/// Regression: the node that sent the message had a gap itself.
#[test]
fn fetched_message_waits_for_older_one() {
    World::run(96539, Faults::None, None);
}
