//! Simulation of logs: the real state machines at 3 to 5 nodes, with models of disk, network and clients.

mod joining;
mod orphans;
mod register;
mod world;

use std::panic::catch_unwind;

use self::world::World;
use crate::seeds::seeds;

/// Rule that the host breaks on purpose, by changing packets or the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// R1, R8: a replica confirms batches that it has not taken.
    HolesConfirmed,
    /// R2: packets leave before the writes are durable.
    SendBeforeSync,
    /// R2: the head acknowledges alone.
    AckAtHead,
    /// R2: one replica confirms for all.
    AckAtMiddle,
    /// R3: a restart forgets the fence.
    FenceForgotten,
    /// R4: a range ends at the watermark.
    EndIsWatermark,
    /// R5: a replica keeps batches beyond the agreed end.
    TailKept,
    /// R6: a range is closed before the next chain has it.
    CloseWithoutCopy,
    /// R6: readers see batches above the watermark.
    ReadAboveWatermark,
    /// R7: an empty disk continues the old incarnation.
    IncarnationIgnored,
    /// R9: a time-out closes a range without a fence.
    TimeoutDecides,
    /// R10: a hand-over lacks the entries.
    HeadWithoutState,
}

#[test]
fn the_first_seeds_lose_nothing() {
    for seed in 0..50 {
        World::new(seed, None).run();
    }
}

#[test]
#[ignore = "slow"]
fn each_acknowledged_record_is_at_one_offset_for_ever() {
    let all = seeds(2_000);
    let sums = all
        .clone()
        .map(|seed| World::new(seed, None).run())
        .fold([0; 3], |sums, one| [0, 1, 2].map(|at| sums[at] + one[at]));
    println!("seeds {all:?}: {} records acknowledged, {} decisions, {} faults", sums[0], sums[1], sums[2]);
}

#[test]
#[ignore = "slow"]
fn each_broken_rule_is_caught() {
    use Mutant::*;
    for mutant in [
        HolesConfirmed,
        SendBeforeSync,
        AckAtHead,
        AckAtMiddle,
        FenceForgotten,
        EndIsWatermark,
        TailKept,
        CloseWithoutCopy,
        ReadAboveWatermark,
        IncarnationIgnored,
        TimeoutDecides,
        HeadWithoutState,
    ] {
        let seed = (0..6_000).find(|seed| catch_unwind(|| World::new(*seed, Some(mutant)).run()).is_err());
        println!("{mutant:?} is caught by seed {}", seed.unwrap_or_else(|| panic!("{mutant:?} is not caught")));
    }
}

/// The only voter took a record and closed the range in one turn, and crashed before the record was written. The retry
/// was then acknowledged as a duplicate.
#[test]
fn a_range_is_closed_only_at_a_durable_end() {
    World::new(544, None).run();
}
