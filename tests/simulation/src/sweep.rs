//! Multi-seed runs, the list of known failing seeds, and the check that a seed replays deterministically.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use parking_lot::Mutex;

use crate::{
    run::run,
    schedule::{Fault, MEMBERSHIP_CHANGES_FROM, ROUTINE_FROM, Schedule},
    story,
    world::{
        DEFAULT_WORKLOADS, Observers,
        trace::{Source, Trace},
    },
};

/// Number of seeds in the slow tier. `.ci/nightly` runs more, for all the tests in this file.
const SEEDS: u64 = 30;

const KNOWN_FAILURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/known-failures.txt");

/// Parses a number from an environment variable.
pub(crate) fn number_from_env(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, got {text:?}")))
}

/// Runs `work` for each seed, using all cores.
fn for_seeds<T: Send>(seeds: impl Iterator<Item = u64> + Send, work: impl Fn(u64) -> T + Sync) -> BTreeMap<u64, T> {
    let seeds = Mutex::new(seeds);
    let take = || seeds.lock().next();
    let worker = || std::iter::from_fn(take).map(|seed| (seed, work(seed))).collect::<Vec<_>>();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(worker)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

/// Returns the entries of the known-failures list, each a seed and a checker.
fn known_failures() -> BTreeSet<(u64, String)> {
    let text = std::fs::read_to_string(KNOWN_FAILURES).unwrap();
    let entry = |line: &str| {
        let (seed, checker) = line.split_once(' ').unwrap();
        (seed.parse().unwrap(), checker.to_owned())
    };
    text.lines().filter(|line| !line.starts_with('#')).map(entry).collect()
}

/// Rewrites the entries of the known-failures list, preserving its comments.
fn record(failures: &BTreeSet<(u64, String)>) {
    let text = std::fs::read_to_string(KNOWN_FAILURES).unwrap();
    let comments = text.lines().filter(|line| line.starts_with('#')).map(str::to_owned);
    let lines: Vec<String> =
        comments.chain(failures.iter().map(|(seed, checker)| format!("{seed} {checker}"))).collect();
    std::fs::write(KNOWN_FAILURES, lines.join("\n") + "\n").unwrap();
}

fn replay(seed: u64) {
    let schedule = Schedule::of(seed);
    println!("{}\n", story::run_with_logs(&schedule));
    let violations = run(&schedule, Observers::default());
    for checker in violations.keys() {
        println!("{}\n", story::explain_failure(&schedule, checker));
    }
    let known = known_failures();
    let is_known = violations.keys().all(|checker| known.contains(&(seed, (*checker).to_owned())));
    let note = if is_known { "as listed in known-failures.txt" } else { "which known-failures.txt does not list" };
    assert!(violations.is_empty(), "seed {seed} violates {:?}, {note}", violations.keys());
    println!("The seed {seed} keeps all invariants.");
}

/// Returns the seeds requested by `cargo xtask sim`, or the default ones.
fn chosen_seeds() -> BTreeSet<u64> {
    let first = number_from_env("PRIMER_FIRST_SEED").unwrap_or(0);
    let count = number_from_env("PRIMER_SEEDS").unwrap_or(SEEDS);
    let mut seeds: BTreeSet<u64> = (first..first + count).collect();
    if first == 0 && count >= SEEDS {
        seeds.extend(known_failures().into_iter().map(|(seed, _)| seed));
    }
    seeds
}

/// `cargo xtask sim` looks this test up by name.
#[test]
#[ignore = "slow"]
fn seeds_keep_all_invariants_except_for_the_known_failures() {
    if let Some(seed) = number_from_env("PRIMER_SEED") {
        return replay(seed);
    }
    let results = for_seeds(chosen_seeds().into_iter(), |seed| run(&Schedule::of(seed), Observers::default()));
    let mut failures = BTreeSet::new();
    for (seed, violations) in &results {
        if !violations.is_empty() {
            println!("{}", Schedule::of(*seed));
        }
        for (checker, what) in violations {
            println!("  VIOLATED {checker}: {what}");
            failures.insert((*seed, (*checker).to_owned()));
        }
    }
    println!("{} of {} seeds pass", results.values().filter(|violations| violations.is_empty()).count(), results.len());
    let (known, others): (BTreeSet<_>, _) =
        known_failures().into_iter().partition(|(seed, _)| results.contains_key(seed));
    if std::env::var_os("PRIMER_RECORD").is_some() {
        return record(&(&failures | &others));
    }
    let new: Vec<_> = failures.difference(&known).collect();
    if let Some((seed, checker)) = new.first() {
        println!("{}", story::explain_failure(&Schedule::of(*seed), checker));
    }
    assert!(new.is_empty(), "new failures (replay one with `cargo xtask sim --seed N`): {new:?}");
    let fixed: Vec<_> = known.difference(&failures).collect();
    assert!(fixed.is_empty(), "known failures now pass (update the list with `cargo xtask sim --record`): {fixed:?}");
}

/// With correct clocks, and disks that keep what they have synced, no failure may be listed as known.
#[test]
#[ignore = "slow"]
fn power_cuts_splits_and_failing_disks_lose_nothing() {
    let results = for_seeds(0..number_from_env("PRIMER_SEEDS").unwrap_or(5), |seed| {
        let mut schedule = Schedule::of(seed);
        schedule.workloads = DEFAULT_WORKLOADS.into();
        let is_clock = |fault| matches!(fault, Fault::BootsWith(_) | Fault::JumpsTo(_));
        schedule.faults.retain(|entry| !is_clock(entry.fault) && !entry.fault.loses_disk());
        let violations = run(&schedule, Observers::default());
        (!violations.is_empty()).then(|| format!("{schedule}\n{violations:?}"))
    });
    let failures: Vec<String> = results.into_values().flatten().collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
#[ignore = "slow"]
fn nodes_join_and_depart_under_faults() {
    assert_pass_from(MEMBERSHIP_CHANGES_FROM);
}

#[test]
#[ignore = "slow"]
fn routine_operations_lose_nothing() {
    assert_pass_from(ROUTINE_FROM);
}

fn assert_pass_from(first: u64) {
    let seeds = first..first + number_from_env("PRIMER_SEEDS").unwrap_or(6);
    let mut results = for_seeds(seeds, |seed| run(&Schedule::of(seed), Observers::default()));
    results.retain(|_, violations| !violations.is_empty());
    assert!(results.is_empty(), "failing seeds (replay one with `cargo xtask sim --seed N`): {results:#?}");
}

/// Hash tables and tokio are seeded differently on each run, so any dependence on either shows up here.
///
/// The test also prints a digest of each run. A pure refactoring leaves the digests unchanged.
#[test]
#[ignore = "slow"]
fn same_seed_sends_and_writes_identical_bytes() {
    assert_replay(0..number_from_env("PRIMER_SEEDS").unwrap_or(3));
}

/// A quick version of the tests above. In an unoptimized build, even a two-node seed takes seconds.
#[test]
fn two_small_seeds_keep_all_invariants_and_replay() {
    let is_small = |seed: &u64| Schedule::of(*seed).nodes == 2;
    assert_replay((0..SEEDS).filter(is_small).take(2));
}

fn assert_replay(seeds: impl Iterator<Item = u64> + Send) {
    let differences = for_seeds(seeds, |seed| {
        let [first, second] = [(); 2].map(|()| {
            let trace = Trace::recording();
            let violations = run(&Schedule::of(seed), Observers { trace: trace.clone(), ..Observers::default() });
            assert!(violations.is_empty(), "violations (replay with `cargo xtask sim --seed {seed}`): {violations:#?}");
            trace.events()
        });
        assert!(
            first.iter().any(|event| matches!(event.source, Source::Disk { .. })),
            "the trace must include disk events"
        );
        println!("seed {seed} has the digest {:016x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(&first));
        let index = (0..first.len().max(second.len())).find(|index| first.get(*index) != second.get(*index))?;
        Some(format!("seed {seed}, event {index}: first {:?}, then {:?}", first.get(index), second.get(index)))
    });
    let differences: Vec<String> = differences.into_values().flatten().collect();
    assert!(differences.is_empty(), "{differences:#?}");
}
