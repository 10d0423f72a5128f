//! Simulates a replicated queue with two at-least-once groups and one at-most-once group. The replicas and views are
//! real; the disk, network and consumers are modeled. `PRIMER_SEEDS=N` runs N seeds of each scenario.

mod world;

use std::panic::catch_unwind;

use self::world::{Faults, Mutant, World};
use crate::seeds::seeds;

fn run(faults: Faults) {
    let seeds = seeds(3_000);
    let mut messages = 0;
    let mut injected = 0;
    let mut given_away = 0;
    for world in seeds.clone().map(|seed| World::run(seed, faults, None)) {
        messages += world.acknowledged.len();
        injected += world.injected;
        given_away += world.given_away;
    }
    println!(
        "queues, {faults:?}: seeds {seeds:?}, {injected} faults and repairs, {messages} acknowledged messages, \
         {given_away} surplus copies dropped"
    );
}

#[test]
fn no_data_loss_in_first_seeds() {
    for seed in 0..100 {
        World::run(seed, Faults::Many, None);
    }
}

#[test]
#[ignore = "slow"]
fn handovers_preserve_order_without_loss_or_duplicates() {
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
#[ignore = "slow"]
fn every_mutant_is_caught() {
    use Mutant::*;
    let all: [(Faults, &[Mutant]); 3] = [
        (Faults::None, &[DispatchesWithoutAgreement, MergeOnlyAdds]),
        (Faults::OneLoss, &[AcknowledgesAlone, TakesLossForDone, HidesRefusal]),
        (Faults::Many, &[KeepsWriter, KeepsRounds, IgnoresToken, ForgetsToStoreToken, ConfirmsBeforeStoring]),
    ];
    for (faults, mutant) in
        all.into_iter().flat_map(|(faults, mutants)| mutants.iter().map(move |mutant| (faults, *mutant)))
    {
        assert!(
            (0..20_000).any(|seed| catch_unwind(|| World::run(seed, faults, Some(mutant))).is_err()),
            "no check catches {mutant:?}"
        );
    }
}
