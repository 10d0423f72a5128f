//! Simulator of a replicated session. Replicas and views are the real ones; queue, disk and network are models.
//! `PRIMER_SEEDS=N` runs N seeds of each scenario.

mod node;
mod world;

use std::panic::catch_unwind;

use self::world::{Faults, Mutant, World};
use crate::seeds::{ONLY, seeds};

fn run(faults: Faults) {
    let seeds = seeds(10_000);
    let mut messages = 0;
    let mut injected = 0;
    for world in seeds.clone().map(|seed| World::run(seed, faults, None)) {
        messages += world.acknowledged.len();
        injected += world.injected;
    }
    println!("{faults:?}: seeds {seeds:?}, {injected} faults and repairs, {messages} acknowledged messages");
}

#[test]
fn the_first_seeds_lose_nothing() {
    for seed in 0..300 {
        World::run(seed, Faults::Many, None);
    }
}

#[test]
#[ignore = "slow"]
fn moves_lose_nothing_repeat_nothing_and_keep_the_order() {
    run(Faults::None);
}

#[test]
#[ignore = "slow"]
fn the_loss_of_one_disk_loses_nothing() {
    run(Faults::OneLoss);
}

#[test]
#[ignore = "slow"]
fn crashes_and_cuts_lose_nothing() {
    run(Faults::Many);
}

#[test]
#[ignore = "slow"]
fn crashes_and_cuts_keep_the_order_for_a_client_that_is_away() {
    run(Faults::ManyWhileAway);
}

#[test]
fn a_seed_determines_the_whole_state() {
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
            assert!((0..5_000).any(fails), "no check notices {mutant:?}");
        }
    }
}

/// Regression: a late message reached one holder after its offer, and its other copy was at a node of an older view.
#[test]
fn a_message_for_former_holders_reaches_the_present_ones() {
    World::run(2219, Faults::Many, None);
}

/// Regression: the holders were the same nodes, but one had lost its disk.
#[test]
fn a_message_reaches_a_holder_that_has_restarted_since_its_copy() {
    World::run(1836, Faults::OneLoss, None);
}

/// Regression: a node asked for its damaged message while the other copy was still on its way.
#[test]
fn a_lost_message_is_searched_for_more_than_once() {
    World::run(43120, Faults::OneLoss, None);
}

/// Regression: the client moved away and back, and the message in between came last.
#[test]
fn a_fetched_message_finds_its_place_between_parked_ones() {
    World::run(19758, Faults::None, None);
}

/// Regression: the node that sent the message had a gap itself.
#[test]
fn a_fetched_message_waits_for_an_older_one() {
    World::run(96539, Faults::None, None);
}
