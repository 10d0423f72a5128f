//! Tests the journal under crashes, corruption and disk faults. The store runs without threads and in simulated time,
//! so each test is reproducible from its seed.

use std::{collections::BTreeSet, sync::Arc, task::Waker, time::Instant};

use crate::sim::{
    CrashSimulator, Error, Fault, Folder, Op, Random, SimDisk, What,
    drive::{Driver, Found, Profile, check_crash, identify, open, small, whole},
    seed,
};
use primer_storage::{
    LoadRequest, OpenedStore, QueueId, StepOutcome, Store, StoreRefusal,
    limits::JOURNAL_BYTES,
    offline::{DiskView, check},
};

const PAGE: u64 = 4096;

/// Commits of a few pages each. One in 60 is too large for the journal.
const SMALL: Profile = Profile { messages: 2, bytes: 900, long_in: 120, long_bytes: 30_000, backlog: 4 };

/// Returns a store with one queue on a recording disk. Its next commit is written to the journal.
fn with_queue(disk: SimDisk) -> (Driver, u32) {
    let mut driver = Driver::without_threads(&disk.record(), &small());
    let queue = driver.define();
    assert!(driver.submit());
    (driver, queue)
}

/// Returns a store whose journal holds `messages` synced commits of one message each.
fn with_messages(disk: SimDisk, messages: usize) -> (Driver, u32) {
    let (mut driver, queue) = with_queue(disk);
    for _ in 0..messages {
        driver.message(&[queue], 600);
        assert!(driver.submit());
    }
    (driver, queue)
}

fn reopen(folder: Folder) -> Found {
    open(&SimDisk::of(folder), &small()).expect("it opens").1
}

/// Runs a workload in which half of the commits are not synced.
fn record(from: u64, steps: usize) -> Driver {
    let mut driver = Driver::without_threads(&SimDisk::new().record(), &small());
    let mut random = Random::new(from);
    for _ in 0..steps {
        driver.random_step(&mut random, &SMALL);
        assert!(if random.below(2) == 0 { driver.submit() } else { driver.commit(Store::write) });
        if random.below(20) == 0 {
            driver.advance_clock_ms(5_000);
            driver.disk.say(Op::Durable(driver.models.len() - 1));
        }
    }
    driver
}

#[test]
#[ignore = "slow"]
fn power_cut_across_journal_wraparound_preserves_durable_data() {
    let driver = record(seed(1), 900);
    let log = driver.disk.log();
    let journal = driver.disk.snapshot().names["JOURNAL"];
    let begin = log.iter().position(|op| matches!(op, Op::Submitted(_))).expect("a commit");
    let laps = log[begin..].iter().filter(|op| matches!(op, Op::Write { file, offset: 0, .. } if *file == journal));
    assert!(laps.count() >= 3, "the ring must have wrapped twice");
    let mut crashes = CrashSimulator::default();
    let mut random = Random::new(seed(2));
    let mut cuts = 0;
    for (at, op) in log.iter().enumerate() {
        // The number of unsynced writes peaks just before a sync. Every checkpoint sync is tested.
        let is_checkpoint = matches!(op, Op::Sync { file } if *file != journal);
        if is_checkpoint || random.below(if matches!(op, Op::Sync { .. }) { 2 } else { 20 }) == 0 {
            let fate = random.next_u64();
            let context = format!("before operation {at}");
            check_crash(crashes.cut(fate), &driver.models, crashes.durable, crashes.submitted, &context);
            cuts += 1;
        }
        crashes.pass(op);
    }
    assert!(cuts > 300, "only {cuts} crash points tested");
}

/// A cheap card may corrupt the entire page being written, not just the sectors that were sent.
#[test]
fn synced_pages_are_not_rewritten_before_checkpoint() {
    let driver = record(seed(3), 640);
    let journal = driver.disk.snapshot().names["JOURNAL"];
    let mut open_pages = BTreeSet::new();
    let mut needed_pages = BTreeSet::new();
    for op in driver.disk.log().iter().skip_while(|op| !matches!(op, Op::Submitted(_))) {
        match op {
            Op::Write { file, offset, data } if *file == journal => {
                assert!(offset + data.len() as u64 <= JOURNAL_BYTES, "the journal file must not grow");
                open_pages.extend(offset / PAGE..(offset + data.len() as u64).div_ceil(PAGE));
                assert!(open_pages.is_disjoint(&needed_pages), "at {offset}");
            }
            Op::Sync { file } if *file == journal => needed_pages.append(&mut open_pages),
            Op::Sync { .. } => needed_pages.clear(),
            _ => {}
        }
    }
}

#[test]
fn same_seed_produces_same_writes() {
    let shape = |op: Op| match op {
        Op::Write { file, offset, data } => format!("{file} {offset} {}", data.len()), // the salts differ
        other => format!("{other:?}"),
    };
    let [first, second] = [(); 2].map(|()| record(4, 200).disk.log().into_iter().map(shape).collect::<Vec<_>>());
    assert_eq!(first, second);
}

#[test]
#[ignore = "slow"]
fn mid_journal_damage_is_reported_and_loses_one_commit() {
    let (driver, _) = with_messages(SimDisk::new(), 30);
    for page in 0..29 {
        let mut flipped = driver.disk.snapshot();
        flipped.file("JOURNAL").flip((page * PAGE + 100) * 8);
        let mut blank = driver.disk.snapshot();
        blank.file("JOURNAL").write(page * PAGE, &[0; PAGE as usize]);
        for folder in [flipped, blank] {
            assert!(!check(Arc::new(SimDisk::of(folder.clone()))).expect("a check").is_intact(), "page {page}");
            let disk = SimDisk::of(folder);
            let (store, found) = open(&disk, &small()).expect("it opens");
            found.assert_only_submitted_messages(&driver, "damaged");
            assert_eq!((found.messages.len(), found.report.damaged, found.report.incarnation), (29, 1, 1), "{page}");
            assert_eq!(reopen(disk.snapshot()).messages, found.messages, "after another kill");
            drop(store);
            let again = reopen(disk.snapshot());
            assert_eq!((again.messages, again.report.damaged), (found.messages, 0), "after a clean shutdown");
        }
    }
}

#[test]
fn hole_in_unsynced_tail_ends_journal() {
    let (mut driver, queue) = with_messages(SimDisk::new(), 3);
    for _ in 0..20 {
        driver.message(&[queue], 600);
        assert!(driver.commit(Store::write));
    }
    let mut folder = driver.disk.snapshot();
    folder.file("JOURNAL").write(4 * PAGE, &[0; 512]);
    let disk = SimDisk::of(folder);
    let (store, found) = open(&disk, &small()).expect("it opens");
    assert_eq!((found.messages.len(), found.report.damaged), (3 + 6, 0));
    drop(store);
    assert_eq!(reopen(disk.snapshot()).messages, found.messages, "commits after the hole must never reappear");
}

#[test]
fn missing_truncated_or_foreign_journal_is_reported() {
    let (driver, _) = with_messages(SimDisk::new(), 10);
    let mut missing = driver.disk.snapshot();
    let mut short = driver.disk.snapshot();
    missing.lose("JOURNAL");
    short.file("JOURNAL").set_len(4 * PAGE);
    assert_eq!(reopen(missing).report.missing, ["JOURNAL"]);
    let found = reopen(short);
    assert_eq!((found.messages.len(), found.report.damaged), (4, 1));
    let mut foreign = driver.disk.snapshot();
    foreign.put("JOURNAL", &with_messages(SimDisk::new(), 10).0.disk.snapshot().file("JOURNAL").bytes());
    assert!(!check(Arc::new(SimDisk::of(foreign.clone()))).expect("a check").is_intact());
    assert_eq!(reopen(foreign).report.damaged, 1);
}

#[test]
fn journal_survives_damaged_segment() {
    let (driver, _) = with_messages(SimDisk::new(), 300);
    let mut folder = driver.disk.snapshot();
    let segment = folder.segments().remove(0);
    folder.file(&segment).write(0, &[0xEE; 64]);
    let disk = SimDisk::of(folder);
    let (_store, found) = open(&disk, &small()).expect("it opens");
    assert_eq!((found.report.set_aside.len(), found.differs(driver.model())), (1, None));
    assert_eq!(reopen(disk.snapshot()).differs(driver.model()), None, "after another kill");
}

#[test]
#[ignore = "slow"]
fn faults_between_unsynced_commits_preserve_durable_data() {
    for seed in seed(0)..seed(0) + 60 {
        let mut driver = record(seed, 20);
        let mut random = Random::new(seed);
        for _ in 0..3 {
            let what = [What::Write, What::Sync, What::Names, What::Any][random.below(4) as usize];
            let error = [Error::Eio, Error::NoSpace][random.below(2) as usize];
            driver.disk.set_fault(Some(Fault { what, after: random.below(6), times: 1 + random.below(9), error }));
            for _ in 0..8 {
                driver.random_step(&mut random, &SMALL);
                driver.commit([Store::submit, Store::write][random.below(2) as usize]);
                driver.advance_clock_ms(random.below(2_000));
            }
            driver.disk.set_fault(None);
            driver.advance_clock_ms(10_000);
            assert_eq!(driver.store.admits(), Ok(()), "seed {seed}");
            for fate in 0..3 {
                let found = reopen(driver.disk.after_power_cut(fate).0.snapshot());
                assert_eq!((found.report.damaged, found.report.files_damaged()), (0, 0), "seed {seed}");
                assert_eq!(
                    found.diff_ignoring_rejected(driver.model(), &driver.refused),
                    None,
                    "seed {seed}, fate {fate}"
                );
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn full_disk_with_full_journal_accepts_checkpoint_and_acks() {
    let (mut driver, queue) = with_messages(SimDisk::new(), 200);
    let folder = driver.disk.snapshot();
    let used = folder.names.values().map(|file| folder.files[*file].stored()).sum();
    driver.disk.clone().with_capacity(used);
    let accepted = (0..1_000).take_while(|_| {
        driver.message(&[queue], 600);
        driver.submit()
    });
    assert!(accepted.count() < 100);
    driver.advance_clock_ms(1_000);
    assert_eq!((driver.store.admits(), driver.store.is_read_only()), (Err(StoreRefusal::DiskFull), false));
    driver.gone(queue, 0);
    assert!(driver.submit());
    let killed = SimDisk::of(driver.disk.snapshot()).with_capacity(used);
    let (_store, found) = open(&killed, &small()).expect("the store must open on a full disk");
    assert_eq!(found.diff_ignoring_rejected(driver.model(), &driver.refused), None);
}

/// Regression: the sync timer stayed disabled until a checkpoint succeeded, which might never happen.
#[test]
fn failed_checkpoint_does_not_block_journal_sync() {
    let (mut driver, queue) = with_queue(SimDisk::new());
    driver.message(&[queue], 600);
    assert!(driver.commit(Store::write));
    driver.disk.set_fault(Some(Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace }));
    driver.message(&[queue], 100_000);
    assert!(!driver.submit());
    driver.advance_clock_ms(5_000);
    assert_eq!(reopen(driver.disk.after_power_cut(0).0.snapshot()).messages.len(), 1);
}

/// Regression: a QoS 2 client was disconnected if the disk recovered after its commit failed but before its connection
/// checked the result.
#[test]
fn read_only_rejection_is_still_reported_after_recovery() {
    let (mut driver, queue) = with_queue(SimDisk::new());
    driver.disk.set_fault(Some(Fault { what: What::Any, after: 0, times: u64::MAX, error: Error::Eio }));
    driver.put(queue, b"key", b"refused");
    assert!(!driver.submit());
    let refused = driver.store.last();
    driver.disk.set_fault(None);
    driver.put(queue, b"other", b"durable");
    assert!(driver.submit() && !driver.store.is_read_only());
    assert!(driver.store.was_read_only_since(refused) && !driver.store.was_read_only_since(driver.store.last()));
}

#[test]
fn read_only_disk_serves_journal_only_messages() {
    let (driver, queue) = with_messages(SimDisk::new(), 5);
    let view = DiskView::for_serving(Arc::new(SimDisk::of(driver.disk.snapshot()))).expect("a view");
    let now = Instant::now();
    let mut wants = Vec::new();
    let opened = Store::open_without_threads(Arc::new(view), small(), now, None, &mut |_, scan_item| {
        let stored = whole(scan_item);
        wants.push(LoadRequest {
            slack: 0,
            queue: QueueId(queue),
            position: stored.position,
            sequence: stored.sequence,
        });
    });
    let OpenedStore { store, mut loader, .. } = opened.expect("it opens");
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    store.load(wants, move |loaded| sender.send(loaded).expect("the test holds the receiver"));
    assert_eq!([(); 2].map(|()| loader.step(now, Waker::noop())), [StepOutcome::Again, StepOutcome::Wait(None)]);
    let loaded = receiver.try_recv().expect("an answer").into_iter();
    let loaded: Vec<_> = loaded.map(|result| identify(&result.message.expect("a message").content)).collect();
    assert_eq!(loaded, (1..=5).map(|identity| Ok((identity, 600))).collect::<Vec<_>>());
}

/// Without the sync, a power cut would leave the message in neither its old location nor its new one.
#[test]
#[ignore = "slow"]
fn segment_is_deleted_only_after_last_move_is_synced() {
    let (mut driver, queue) = with_queue(SimDisk::new());
    let other = driver.define();
    // The first message is too large to be worth cleaning.
    driver.message(&[queue], 700_000);
    while driver.store.stats().segments < 2 {
        driver.message(&[other], 400_000);
        assert!(driver.submit());
    }
    driver.drop_queue(other);
    assert!(driver.submit());
    let durable = driver.models.len() - 1;
    driver.gone(queue, 0);
    driver.message(&[queue], 10);
    assert!(driver.commit(Store::write));
    assert_eq!(driver.store.stats().segments, 1);
    check_crash(driver.disk.after_power_cut(0).0.snapshot(), &driver.models, durable, durable + 1, "after the removal");
}
