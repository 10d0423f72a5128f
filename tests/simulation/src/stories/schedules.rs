//! The smallest schedules of seeds that have failed. Each runs under the load and the checkers of a random run.

use std::ops::Range;

use crate::{
    run::run,
    schedule::{Fault, Schedule, Spell, Workload, WrongTime},
    world::{Observers, SLOW_BYTES},
};

/// Runs faults, each at a node and for a range of steps, and asserts that all invariants hold.
#[track_caller]
fn replay(seed: u64, nodes: usize, workloads: &[Workload], faults: &[(Fault, usize, Range<u64>)]) {
    let spells = faults.iter().cloned().map(|(fault, node, steps)| Spell { fault, node, steps }).collect();
    let schedule = Schedule { seed, nodes, workloads: workloads.iter().copied().collect(), spells };
    let violations = run(&schedule, Observers::default());
    assert!(violations.is_empty(), "{violations:?}");
}

/// The only node with some records gave no answer while it was reconciling, and the group gave the records up.
#[test]
fn a_group_waits_for_the_records_of_a_node_that_returns_from_an_old_image() {
    let faults = [
        (Fault::SyncFails, 0, 900..974),
        (Fault::Isolation, 0, 1096..1563),
        (Fault::ThinLinks(SLOW_BYTES), 0, 1563..2063),
        (Fault::OldImage, 0, 1950..2111),
    ];
    replay(116_841, 2, &[Workload::Sessions, Workload::Log, Workload::Devices, Workload::Bulk], &faults);
}

/// The node with the full disk handed the wills of the far side to a third node at once, which took the clients for
/// dead.
#[test]
fn refused_wills_from_a_cut_wait_until_the_rows_have_merged() {
    let faults = [
        (Fault::BootsWith(WrongTime::MonthAhead), 0, 900..956),
        (Fault::Split, 0, 1304..1736),
        (Fault::BootsWith(WrongTime::HourLate), 0, 850..937),
        (Fault::DiskSmall(0), 0, 850..2236),
    ];
    replay(122_962, 3, &[Workload::Subscriptions, Workload::Rule, Workload::Bridge, Workload::Devices], &faults);
}
