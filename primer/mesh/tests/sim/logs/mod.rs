//! Log simulation: the real state machines on 3 to 5 nodes, with modeled disks, network and clients.

mod joining;
mod orphans;
mod register;
mod world;

use std::panic::catch_unwind;

use self::world::World;
use crate::seeds::seeds;

/// A rule that the host deliberately breaks by tampering with packets or the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// R1, R8: a replica confirms batches that it has not accepted.
    HolesConfirmed,
    /// R2: packets are sent before the writes are durable.
    SendBeforeSync,
    /// R2: the head acknowledges on its own.
    AckAtHead,
    /// R2: one replica confirms on behalf of all.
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
    /// R9: a timeout closes a range without a fence.
    TimeoutDecides,
    /// R10: a handover omits the entries.
    HeadWithoutState,
}

#[test]
fn no_data_loss_in_first_seeds() {
    for seed in 0..50 {
        World::new(seed, None).run();
    }
}

#[test]
#[ignore = "slow"]
fn acked_record_keeps_exactly_one_offset() {
    let all = seeds(2_000);
    let sums = all
        .clone()
        .map(|seed| World::new(seed, None).run())
        .fold([0; 3], |sums, totals| [0, 1, 2].map(|at| sums[at] + totals[at]));
    println!("seeds {all:?}: {} records acknowledged, {} decisions, {} faults", sums[0], sums[1], sums[2]);
}

#[test]
#[ignore = "slow"]
fn every_rule_violation_is_caught() {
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
        println!("{mutant:?} is caught by seed {}", seed.unwrap_or_else(|| panic!("{mutant:?} was not caught")));
    }
}

/// The only voter accepted a record and closed the range in the same turn, then crashed before the record was written.
/// The retry was then acknowledged as a duplicate.
#[test]
fn range_closes_only_at_durable_end() {
    World::new(544, None).run();
}
