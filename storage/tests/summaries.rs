//! Tests summaries: startup reads only a small part of a backlog, yet finds the same messages as a full scan.

use std::{sync::Arc, task::Waker, time::Duration, time::Instant};

use crate::sim::{
    CrashSimulator, Op, Random, SimDisk,
    drive::{Driver, Found, Profile, check_crash, meta, open, open_from_summaries, small},
    seed,
};
use primer_storage::{LoadRequest, MessageMeta, MessageRun, OpenedStore, Options, ScanItem, StepOutcome, Store};

const MESSAGES: u64 = 3_000;
const FIRST_SUMMARY: &str = "0000000001.summary";

/// Returns options under which a 3 MB backlog spans more segments than are kept open.
fn short_segments() -> Options {
    Options { rotation_bytes: 256 << 10, ..small() }
}

/// Creates a store with a backlog in two queues, which share every third message.
fn backlog() -> (Driver, [u32; 2]) {
    let mut driver = Driver::without_threads(&SimDisk::new(), &short_segments());
    let queues = [driver.define(), driver.define()];
    for number in 1..=MESSAGES {
        driver.message(&queues[..1 + usize::from(number % 3 == 0)], 900);
        if number % 50 == 0 {
            assert!(driver.submit());
        }
    }
    driver.advance_clock_ms(2_000);
    (driver, queues)
}

/// Opens the store as if after a kill, and compares its messages with the model.
#[track_caller]
fn start(driver: &Driver) -> Found {
    let (_store, found) =
        open_from_summaries(&SimDisk::of(driver.disk.snapshot()), &short_segments()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
    assert_eq!((found.report.damaged, found.report.files_damaged()), (0, 0));
    found
}

#[test]
fn startup_reads_only_newest_segment() {
    let (driver, _) = backlog();
    let found = start(&driver);
    let (_store, thorough) = open(&SimDisk::of(driver.disk.snapshot()), &short_segments()).expect("it opens");
    assert!(found.report.segments > 12, "{:?}", found.report);
    assert!(found.read_bytes < thorough.read_bytes / 8, "{} of {}", found.read_bytes, thorough.read_bytes);
    assert_eq!((found.report.messages, thorough.report.messages), (MESSAGES, MESSAGES));
}

/// Regression: with thousands of queues, no segment got a summary, and each load read all rows between its messages.
#[test]
#[ignore = "slow"]
fn sparse_queues_are_summarized_and_loaded_by_index() {
    const QUEUES: usize = 1_000;
    const ROUNDS: u64 = 150;
    let mut driver = Driver::without_threads(&SimDisk::new(), &small());
    let queues: Vec<u32> = (0..QUEUES).map(|_| driver.define()).collect();
    for _ in 0..ROUNDS {
        queues.iter().for_each(|queue| drop(driver.message(&[*queue], 86)));
        assert!(driver.submit());
        driver.models.clear();
    }
    driver.advance_clock_ms(2_000);
    let mut wants = Vec::new();
    let mut visit = |_: &_, item: ScanItem<'_>| {
        let ScanItem::Run(run) = item else { return };
        let MessageRun { queue, slack, .. } = *run;
        let want = |position| LoadRequest { sequence: run.sequence_at(position), slack, queue, position };
        wants.extend(run.positions.iter().map(want).filter(|_| queue.0 == queues[7]));
    };
    let disk = Arc::new(SimDisk::of(driver.disk.snapshot()));
    let opened = Store::open_without_threads(
        disk,
        small(),
        Instant::now(),
        Some(|_, _| Some(MessageMeta::default())),
        &mut visit,
    );
    let OpenedStore { store, mut loader, .. } = opened.expect("it opens");
    assert!(wants.len() as u64 > ROUNDS / 2, "{} messages are in runs", wants.len());
    let mut bytes_to_load = || {
        let before = store.stats().read_bytes;
        store.load(wants.clone(), |loaded| assert!(loaded.iter().all(|result| result.message.is_some())));
        assert_eq!(loader.step(Instant::now(), Waker::noop()), StepOutcome::Again);
        store.stats().read_bytes - before
    };
    bytes_to_load(); // the first read verifies each file
    let bytes_each = bytes_to_load() / wants.len() as u64;
    assert!(bytes_each < 10_000, "{bytes_each} bytes read per message");
}

#[test]
fn startup_skips_removed_messages_and_fully_reads_leased_ones() {
    let (mut driver, [first, second]) = backlog();
    (0..20).chain(70..90).chain([1_000]).for_each(|position| driver.gone(first, position));
    assert!(driver.submit());
    let before = start(&driver);
    driver.lease(second, 500, 7);
    assert!(driver.submit());
    let after = start(&driver);
    assert!((before.in_runs / 5 * 4..before.in_runs).contains(&after.in_runs), "only one more segment should be read");
}

#[test]
fn corrupt_missing_or_mismatched_summary_loses_nothing() {
    let (driver, _) = backlog();
    let in_runs = start(&driver).in_runs;
    let intact = driver.disk.snapshot().file(FIRST_SUMMARY).bytes();
    let other = driver.disk.snapshot().file("0000000002.summary").bytes();
    let mut flipped = intact.clone();
    flipped[50] ^= 1;
    for bytes in [&flipped, &intact[..50], &other, &[]] {
        driver.disk.edit(|folder| folder.put(FIRST_SUMMARY, bytes));
        assert!(start(&driver).in_runs < in_runs);
    }
    driver.disk.edit(|folder| folder.put(FIRST_SUMMARY, &intact[..intact.len() - 1]));
    assert_eq!(start(&driver).in_runs, in_runs, "startup must not need the index");
    driver.disk.edit(|folder| folder.lose(FIRST_SUMMARY));
    assert!(start(&driver).in_runs < in_runs);
}

#[test]
fn scrub_finds_damage_skipped_at_startup() {
    let (driver, _) = backlog();
    let disk = SimDisk::of(driver.disk.snapshot());
    disk.edit(|folder| folder.file("0000000001.redb").write(30 * 4096, &[0; 4096]));
    let mut now = Instant::now();
    let opened = Store::open_without_threads(Arc::new(disk.clone()), short_segments(), now, Some(meta), &mut |_, _| {});
    let OpenedStore { store, mut writer, report, .. } = opened.expect("it opens");
    assert_eq!(report.files_damaged(), 0);
    for _ in 0..90 {
        assert!(
            (0..10_000).any(|_| writer.step(now, Waker::noop()) != StepOutcome::Again),
            "the writer never goes idle"
        );
        now += Duration::from_secs(1);
    }
    let lost = store.take_lost().expect("the damage must be detected");
    let count: u64 = lost.values().flat_map(|positions| positions.iter()).map(|(first, last)| last + 1 - first).sum();
    assert!((4..=6).contains(&count), "{lost:?}");
    let (_store, found) = open_from_summaries(&SimDisk::of(disk.snapshot()), &short_segments()).expect("it opens");
    assert_eq!(found.report.files_damaged(), 1, "startup must report the damage until the owner has handled it");
}

#[test]
fn backup_reads_closed_segments_after_deletion() {
    let mut driver = Driver::new(&SimDisk::new(), &short_segments());
    let queue = driver.define();
    for _ in 0..MESSAGES / 50 {
        (0..50).for_each(|_| drop(driver.message(&[queue], 900)));
        assert!(driver.submit());
    }
    let (mut image, _handle) = driver.store.image(Duration::ZERO).expect("an image");
    driver.drop_queue(queue);
    assert!(driver.submit());
    // Files are deleted between commits.
    driver.define();
    assert!(driver.submit());
    assert_eq!(driver.disk.snapshot().names.keys().filter(|name| name.starts_with("00")).count(), 1);
    image.visit(&mut |_, _| {}).expect("all files must be readable");
    assert_eq!((image.report().messages, image.report().damaged), (MESSAGES, 0));
}

#[test]
fn power_cut_does_not_revive_message_missing_from_summary() {
    let disk = SimDisk::new().record();
    let mut driver = Driver::without_threads(&disk, &short_segments());
    let queue = driver.define();
    for _ in 0..4 {
        (0..50).for_each(|_| drop(driver.message(&[queue], 900)));
        assert!(driver.submit());
    }
    (0..50).for_each(|_| drop(driver.message(&[queue], 900)));
    driver.hand_over(Store::submit);
    driver.slow_step(Duration::ZERO);
    assert_eq!(disk.snapshot().segments().len(), 2);
    // This commit is not synced, and happens before the first segment is scanned.
    driver.gone(queue, 3);
    driver.hand_over(Store::write);
    driver.advance_clock_ms(10);
    assert!(disk.snapshot().names.contains_key(FIRST_SUMMARY));
    let mut crashes = CrashSimulator::default();
    disk.log().iter().for_each(|op| crashes.pass(op));
    check_crash(crashes.cut(0), &driver.models, crashes.durable, crashes.submitted, "after the summary");
}

#[test]
#[ignore = "nightly"]
fn crashes_with_many_short_segments_preserve_durable_data() {
    let profile = Profile { messages: 40, bytes: 600, long_in: 150, long_bytes: 20_000, backlog: 150 };
    let disk = SimDisk::new().record();
    let mut driver = Driver::without_threads(&disk, &Options { rotation_bytes: 96 << 10, ..small() });
    let mut random = Random::new(seed(3));
    for _ in 0..60 {
        driver.random_step(&mut random, &profile);
        assert!(driver.submit());
        driver.advance_clock_ms(random.below(1_500));
    }
    let log = disk.log();
    let summaries = log.iter().filter(|op| matches!(op, Op::Create { name, .. } if name.ends_with(".summary"))).count();
    assert!(summaries > 10 && driver.store.stats().cleaned_bytes > 0, "{summaries} summaries");
    let mut crashes = CrashSimulator::default();
    for (at, op) in log.iter().enumerate() {
        if !matches!(op, Op::Write { .. }) {
            let fate = random.next_u64();
            let context = format!("before operation {at} of {}, fate {fate}", log.len());
            check_crash(crashes.cut(fate), &driver.models, crashes.durable, crashes.submitted, &context);
        }
        crashes.pass(op);
    }
}
