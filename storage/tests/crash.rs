//! Crashes at every point in a recorded workload, and checks that all durable drafts survive and no other data appears.

use crate::sim::{
    CrashSimulator, Op, Random, SimDisk,
    drive::{Driver, Profile, check_crash, small},
    seed,
};

fn record(from: u64, steps: usize, profile: &Profile) -> (Vec<Op>, Driver) {
    let disk = SimDisk::new().record();
    let mut driver = Driver::new(&disk, &small());
    let mut random = Random::new(from);
    for step in 0..steps {
        driver.random_step(&mut random, profile);
        assert!(driver.submit(), "step {step}: {:?}", driver.store.stats());
    }
    driver.store.close();
    (disk.log(), driver)
}

/// A quick version of the tests below, in which each power loss discards everything that was not synced.
#[test]
fn durable_data_survives_power_loss_after_each_ack() {
    let profile = Profile { messages: 3, bytes: 300, long_in: 8, long_bytes: 140_000, backlog: 4 };
    let (log, driver) = record(seed(1), 10, &profile);
    let mut crashes = CrashSimulator::default();
    for (at, op) in log.iter().enumerate() {
        crashes.pass(op);
        if matches!(op, Op::Durable(_)) {
            let context = format!("after operation {at} of {}", log.len());
            check_crash(crashes.cut(0), &driver.models, crashes.durable, crashes.submitted, &context);
        }
    }
}

/// Crashes at every operation in a short workload, with several outcomes for the unsynced operations.
#[test]
#[ignore = "slow"]
fn short_workload_survives_every_crash_point() {
    let profile = Profile { messages: 3, bytes: 300, long_in: 8, long_bytes: 140_000, backlog: 4 };
    let (log, driver) = record(seed(1), 20, &profile);
    let mut crashes = CrashSimulator::default();
    for (at, op) in log.iter().enumerate() {
        for fate in [at as u64 % 2, 2 + seed(0) + at as u64] {
            let context = format!("before operation {at} of {}, fate {fate}", log.len());
            check_crash(crashes.cut(fate), &driver.models, crashes.durable, crashes.submitted, &context);
        }
        crashes.pass(op);
    }
}

/// Tests a workload with rotation and cleaning, crashing at every change to a file's name or length, and at random
/// points.
#[test]
#[ignore = "nightly"]
fn long_workload_survives_sampled_crash_points() {
    let profile = Profile { messages: 60, bytes: 4_000, long_in: 40, long_bytes: 200_000, backlog: 60 };
    let (log, driver) = record(seed(7), 150, &profile);
    let stats = driver.store.stats();
    assert!(stats.cleaned_bytes > 0, "nothing was cleaned: {stats:?}");
    let mut crashes = CrashSimulator::default();
    let mut random = Random::new(seed(99));
    let mut cuts = 0;
    for (at, op) in log.iter().enumerate() {
        let is_special = !matches!(op, Op::Write { .. } | Op::Submitted(_) | Op::Durable(_) | Op::Sync { .. });
        if is_special || random.below(90) == 0 {
            cuts += 1;
            let fate = random.next_u64();
            let context = format!("before operation {at} of {} ({cuts} cuts), fate {fate}", log.len());
            check_crash(crashes.cut(fate), &driver.models, crashes.durable, crashes.submitted, &context);
        }
        crashes.pass(op);
    }
    assert!(cuts > 300, "only {cuts} of {} crash points tested", log.len());
}
