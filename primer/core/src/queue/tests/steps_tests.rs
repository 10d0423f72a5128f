//! Short random schedules involving publishers, consumers, a store and crashes, each derived from a seed.
//!
//! The store is a log. Its entries become durable in order at some later point, and a crash loses the rest. Publishers
//! and consumers are confirmed once their entries are durable, and an at-most-once delivery is sent once its record is
//! durable. After a crash, the queue is rebuilt from the durable entries.

mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use self::world::World;

/// Runs a schedule. Returns the trace if `is_traced` is true.
fn run(seed: u64, is_traced: bool) -> String {
    let mut world = World::new(seed, is_traced);
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    let trace = world.take_trace();
    assert!(result.is_ok(), "the schedule for seed {seed} failed; {trace}");
    trace
}

fn run_all(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        run(seed, false);
    }
}

#[test]
#[ignore = "slow"]
fn random_schedules_uphold_guarantees_part_1() {
    run_all(0..25_000);
}

#[test]
#[ignore = "nightly"]
fn random_schedules_uphold_guarantees_part_2() {
    run_all(25_000..50_000);
}

#[test]
#[ignore = "nightly"]
fn random_schedules_uphold_guarantees_part_3() {
    run_all(50_000..75_000);
}

#[test]
#[ignore = "nightly"]
fn random_schedules_uphold_guarantees_part_4() {
    run_all(75_000..100_000);
}

#[test]
fn same_seed_reproduces_schedule() {
    for seed in 0..200 {
        let trace = run(seed, true);
        assert!(trace.len() > 500, "{trace}");
        assert_eq!(trace, run(seed, true), "seed {seed}");
    }
    assert_ne!(run(0, true), run(1, true));
}

/// Checks that the schedules cover every kind of event, to catch a simulator that exercises too little.
#[test]
fn schedules_cover_all_event_kinds() {
    let all: String = (0..300).map(|seed| run(seed, true)).collect();
    for word in [
        "Acked",
        "Expired",
        "Trimmed",
        "Rejected",
        "Deliveries",
        "Overflow",
        "Lost",
        "Void",
        "crash",
        "leaves",
        "late",
        "told",
        "confirmed",
        "handed over",
        "duplicate",
        "QueueFull",
        "attempt 3",
    ] {
        assert!(all.contains(word), "no schedule covers {word}");
    }
}
