//! Tests disk faults at runtime: durable data survives, rejected writes are reported, and the store recovers.

use std::{
    sync::mpsc,
    time::{Duration, Instant},
};

use crate::sim::{
    CrashSimulator, Error, Fault, Random, SimDisk, What,
    drive::{Driver, Profile, identify, open, small},
    seed,
};
use primer_storage::{Draft, LoadRequest, Move, OpenError, QueueId, Store, limits::RETRY_PAUSE};

const PROFILE: Profile = Profile { messages: 5, bytes: 500, long_in: 12, long_bytes: 150_000, backlog: 6 };

fn wait_until_writable(store: &Store) {
    let end = Instant::now() + RETRY_PAUSE + Duration::from_secs(20);
    while let Err(refusal) = store.admits() {
        assert!(Instant::now() < end, "still rejecting writes after the fault cleared: {refusal}");
        std::thread::yield_now();
    }
}

fn run_with_fault(fault: Fault, seed: u64) {
    let context = format!("{fault:?}, seed {seed}");
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let mut random = Random::new(seed);
    for _ in 0..4 {
        driver.random_step(&mut random, &PROFILE);
        assert!(driver.submit(), "{context}");
    }
    disk.set_fault(Some(fault));
    for _ in 0..5 {
        driver.random_step(&mut random, &PROFILE);
        driver.submit();
    }
    disk.set_fault(None);
    wait_until_writable(&driver.store);
    for _ in 0..3 {
        driver.random_step(&mut random, &PROFILE);
        assert!(driver.submit(), "{context}: commit failed after the fault cleared");
    }
    let check = |folder, how: &str| {
        let (_store, found) = open(&SimDisk::of(folder), &small()).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert!(found.report.files_damaged() == 0 && found.report.damaged == 0, "{context}: {:?}", found.report);
        found.assert_order();
        let differs = found.diff_ignoring_rejected(driver.model(), &driver.refused);
        assert_eq!(differs, None, "{context}, {how}");
    };
    check(disk.snapshot(), "killed");
    assert_eq!(load_all(&driver), Vec::<String>::new(), "{context}");
    driver.store.close();
    check(disk.snapshot(), "closed");
}

/// Loads every message in the model and returns the mismatches.
fn load_all(driver: &Driver) -> Vec<String> {
    let mut wants = Vec::new();
    for (id, queue) in &driver.model().queues {
        for position in queue.messages.keys() {
            let (sequence, _) = driver.tickets[&(*id, *position)].written().expect("the message is durable");
            wants.push(LoadRequest { slack: 0, queue: QueueId(*id), position: *position, sequence });
        }
    }
    let (sender, receiver) = mpsc::sync_channel(1);
    driver.store.load(wants, move |loaded| sender.send(loaded).expect("the test holds the receiver"));
    let loaded = receiver.recv_timeout(Duration::from_secs(20)).expect("an answer");
    let mut wrong = Vec::new();
    for result in loaded {
        let known = driver.model().queues[&result.want.queue.0].messages[&result.want.position];
        match result.message.map(|message| identify(&message.content)) {
            Some(Ok(what)) if what == known => {}
            other => wrong.push(format!("{:?}: {other:?}, not {known:?}", result.want)),
        }
    }
    wrong
}

#[test]
#[ignore = "slow"]
fn store_recovers_from_faults_with_all_durable_data() {
    let mut cases = Vec::new();
    let mut random = Random::new(seed(3));
    for what in [What::Write, What::Sync, What::SetLen, What::Names, What::Any, What::Read] {
        for error in [Error::Eio, Error::NoSpace] {
            for times in [1, 2, 25, u64::MAX] {
                let after = random.below(if what == What::Write { 60 } else { 6 });
                cases.push((Fault { what, after, times, error }, random.next_u64()));
            }
        }
    }
    // Run the cases in parallel, since they mostly wait for the writer to retry.
    std::thread::scope(|scope| {
        let cases = &cases;
        let threads: Vec<_> = (0..8)
            .map(|first| {
                scope.spawn(move || cases.iter().skip(first).step_by(8).for_each(|(f, seed)| run_with_fault(*f, *seed)))
            })
            .collect();
        threads.into_iter().for_each(|thread| thread.join().expect("a test case failed"));
    });
}

/// The process crashes before the disk has recovered from the fault.
#[test]
#[ignore = "slow"]
fn crash_during_fault_preserves_durable_data() {
    let first = seed(0);
    for seed in first..first + 12 {
        let mut random = Random::new(seed);
        let disk = SimDisk::new().record();
        let mut driver = Driver::new(&disk, &small());
        let what = [What::Write, What::Sync, What::Names, What::Any][seed as usize % 4];
        let mut durable = 0;
        for step in 0..10 {
            if step == 4 {
                let after = random.below(30);
                disk.set_fault(Some(Fault { what, after, times: 1 + random.below(40), error: Error::Eio }));
            }
            driver.random_step(&mut random, &PROFILE);
            if driver.submit() {
                durable = driver.models.len() - 1;
            }
        }
        let mut crashes = CrashSimulator::default();
        disk.log().iter().for_each(|op| crashes.pass(op));
        for cut in 0..6 {
            let (_store, found) = open(&SimDisk::of(crashes.cut(cut)), &small()).expect("it opens");
            found.assert_only_submitted_messages(&driver, &format!("seed {seed}, cut {cut}"));
            if durable + 1 == driver.models.len() {
                let differs = found.diff_ignoring_rejected(driver.model(), &driver.refused);
                assert_eq!(differs, None, "seed {seed}, cut {cut}");
            }
        }
    }
}

/// Regression: after a failed sync, the kernel marks the pages clean. Reads still return their data, but the pages
/// never reach the disk. The next successful sync triggered an acknowledgment, and a power failure then lost the data.
#[test]
#[ignore = "slow"]
fn failed_sync_is_not_retried_on_same_file() {
    let first = seed(0);
    for seed in first..first + 60 {
        let mut random = Random::new(seed);
        let disk = SimDisk::new().record();
        let mut driver = Driver::new(&disk, &small());
        let faults = 1 + random.below(3);
        for step in 0..14 {
            if step == 4 {
                let fault = Fault { what: What::Sync, after: random.below(8), times: faults, error: Error::Eio };
                disk.set_fault(Some(fault));
            }
            driver.random_step(&mut random, &PROFILE);
            driver.submit();
        }
        disk.set_fault(None);
        wait_until_writable(&driver.store);
        driver.random_step(&mut random, &PROFILE);
        assert!(driver.submit(), "seed {seed}");
        let mut crashes = CrashSimulator::default();
        disk.log().iter().for_each(|op| crashes.pass(op));
        for cut in 0..4 {
            let (_store, found) = open(&SimDisk::of(crashes.cut(cut)), &small()).expect("it opens");
            let differs = found.diff_ignoring_rejected(driver.model(), &driver.refused);
            assert_eq!(differs, None, "seed {seed}, cut {cut}: {:?}", found.report);
        }
    }
}

/// Regression: files that failed to open were renamed before their records had been rewritten elsewhere, so a full disk
/// lost all of those records. A single failed sync also caused an intact file to be treated as damaged.
#[test]
#[ignore = "slow"]
fn fault_during_open_loses_nothing() {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let mut random = Random::new(5);
    for _ in 0..6 {
        driver.random_step(&mut random, &PROFILE);
        assert!(driver.submit());
    }
    let killed = disk.snapshot();
    driver.store.close();
    let mut damaged = disk.snapshot();
    let name = damaged.segments()[0].clone();
    damaged.file(&name).write(0, &[0xEE; 64]);
    let closed = disk.snapshot();
    for (which, folder) in [("killed", killed), ("closed", closed), ("damaged", damaged)] {
        for what in [What::Read, What::Write, What::Sync, What::SetLen, What::Names] {
            for (after, times) in (0..12).flat_map(|after| [(after, 1), (after, u64::MAX)]) {
                let context = format!("{which}, {what:?} fails after {after}, {times} times");
                let disk = SimDisk::of(folder.clone());
                disk.set_fault(Some(Fault { what, after, times, error: Error::Eio }));
                match open(&disk, &small()) {
                    Ok((store, found)) => {
                        found.assert_only_submitted_messages(&driver, &context);
                        let is_transient = times == 1 && which != "damaged";
                        assert!(!is_transient || found.report.set_aside.is_empty(), "{context}: {:?}", found.report);
                        drop(store);
                    }
                    Err(error) => assert!(
                        !matches!(error, OpenError::UnknownFormat { .. })
                            && ["data directory", "store file"].iter().any(|place| error.to_string().contains(place)),
                        "{context}: {error}"
                    ),
                }
                disk.set_fault(None);
                let (_store, found) = open(&disk, &small()).unwrap_or_else(|error| panic!("{context}: {error}"));
                assert_eq!(found.differs(driver.model()), None, "{context}: {:?}", found.report);
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn lying_syncs_never_yield_corrupt_content() {
    for seed in 0..10 {
        let disk = SimDisk::new().record();
        let mut driver = Driver::new(&disk, &small());
        let mut random = Random::new(seed);
        for step in 0..10 {
            disk.set_lying_syncs(step > 2);
            driver.random_step(&mut random, &PROFILE);
            assert!(driver.submit());
        }
        let mut crashes = CrashSimulator::default();
        disk.log().iter().for_each(|op| crashes.pass(op));
        for cut in 0..20 {
            let context = format!("seed {seed}, cut {cut}");
            let (_store, found) = open(&SimDisk::of(crashes.cut(cut)), &small()).expect(&context);
            found.assert_only_submitted_messages(&driver, &context);
        }
    }
}

#[test]
#[ignore = "slow"]
fn runtime_bit_flips_never_yield_corrupt_content() {
    for seed in 0..12 {
        let disk = SimDisk::new();
        let mut driver = Driver::new(&disk, &small());
        let mut random = Random::new(seed);
        for _ in 0..6 {
            driver.random_step(&mut random, &PROFILE);
            assert!(driver.submit());
        }
        for round in 0..4 {
            disk.edit(|folder| {
                let name = folder.segments()[0].clone();
                let len = folder.file(&name).len();
                for _ in 0..1 + random.below(4) {
                    folder.file(&name).flip(random.below(len * 8));
                }
            });
            let wrong = load_all(&driver);
            assert!(wrong.iter().all(|what| what.contains("None")), "seed {seed}, round {round}: {wrong:?}");
            assert!(wrong.is_empty() || driver.store.stats().damaged > 0);
            driver.random_step(&mut random, &PROFILE);
            driver.submit();
        }
        let (_store, found) = open(&SimDisk::of(disk.snapshot()), &small()).expect("it opens");
        found.assert_only_submitted_messages(&driver, &format!("seed {seed}"));
    }
}

/// Regression: a message too large for any segment made the writer create segments endlessly and reject all messages.
#[test]
fn oversized_message_is_rejected_without_affecting_others() {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let queue = driver.define();
    assert!(driver.submit());
    driver.message(&[queue], 3 << 20);
    assert!(!driver.submit());
    driver.store.admits().expect("other messages must still be accepted");
    driver.message(&[queue], driver.store.draft_bytes_max() - 1_000);
    assert!(driver.submit());
    assert!(driver.store.stats().segments <= 2, "{:?}", driver.store.stats());
    driver.store.close();
    let (_store, found) = open(&disk, &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

/// Regression: a change longer than a row was written without a seal, and was missing after a restart.
#[test]
fn changes_larger_than_row_survive_restart() {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let queue = driver.define();
    driver.put(queue, b"large", &vec![7; 200_000]);
    driver.put(queue, &[1; 70_000], b"a long key");
    assert!(driver.submit());
    for folder in [disk.snapshot(), {
        driver.store.close();
        disk.snapshot()
    }] {
        let (_store, found) = open(&SimDisk::of(folder), &small()).expect("it opens");
        assert_eq!(found.differs(driver.model()), None);
    }
}

/// Regression: a publisher panicked if its message, including the data preceding the content, barely fit in a row.
#[test]
fn messages_near_row_size_boundary_round_trip() {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let queue = driver.define();
    for row in [1, 2, 3] {
        (row * 4_048 - 60..row * 4_048 + 10).for_each(|len| drop(driver.message(&[queue], len)));
        assert!(driver.submit());
    }
    assert_eq!(load_all(&driver), Vec::<String>::new());
    driver.store.close();
    let (_store, found) = open(&disk, &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

#[test]
fn submit_after_close_is_rejected_immediately() {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let queue = driver.define();
    assert!(driver.submit());
    driver.store.close();
    let ticket = driver.message(&[queue], 10);
    assert!(!driver.submit());
    assert!(ticket.is_withdrawn());
}

/// Regression: after a read error, a segment was not read again until restart, and trying to clean it blocked all
/// writes.
#[test]
#[ignore = "slow"]
fn segment_read_is_retried_after_error() {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let queue = driver.define();
    for _ in 0..30 {
        for _ in 0..100 {
            driver.message(&[queue], 4_000);
        }
        assert!(driver.submit());
    }
    assert!(driver.store.stats().segments > 2);
    let mut failed = 0;
    for round in 0..3 {
        disk.set_fault(Some(Fault { what: What::Read, after: round, times: 3, error: Error::Eio }));
        assert_eq!(load_all(&driver), Vec::<String>::new());
        failed += disk.failed();
    }
    assert!(failed > 0 && driver.store.admits().is_ok(), "{failed} reads failed, {:?}", driver.store.admits());
}

/// Regression: if a move failed to commit, the message vanished from both queues. It now stays in the source queue,
/// even across a crash, until the move is retried successfully.
#[test]
fn failed_move_keeps_message_in_source_queue() {
    for what in [What::Write, What::Sync] {
        let disk = SimDisk::new();
        let mut driver = Driver::new(&disk, &small());
        let from = driver.define();
        let to = driver.define();
        for _ in 0..3 {
            driver.message(&[from], 100);
        }
        assert!(driver.submit());
        driver.lease(from, 1, 7);
        assert!(driver.submit());
        disk.set_fault(Some(Fault { what, after: 0, times: u64::MAX, error: Error::Eio }));
        driver.move_on(from, 1, to);
        let is_durable = driver.submit();
        disk.set_fault(None);
        wait_until_writable(&driver.store);
        assert!(!is_durable && driver.model().queues[&from].messages.contains_key(&1));
        driver.put(to, b"key", b"the state is written anew");
        assert!(driver.submit());
        let check = |driver: &Driver, context: &str| {
            let (_store, found) = open(&SimDisk::of(driver.disk.snapshot()), &small()).expect("it opens");
            assert_eq!(found.diff_ignoring_rejected(driver.model(), &driver.refused), None, "{context}, {what:?}");
        };
        check(&driver, "after the fault");
        driver.move_on(from, 1, to);
        assert!(driver.submit());
        check(&driver, "moved");
        for position in [0, 2] {
            driver.gone(from, position);
        }
        let last = *driver.model().queues[&to].messages.keys().next_back().expect("the message must have moved");
        driver.gone(to, last);
        assert!(driver.submit());
        let end = Instant::now() + Duration::from_secs(10);
        // A rejected message may still be in the file.
        while driver.store.stats().live_records > u64::from(what == What::Sync) {
            assert!(Instant::now() < end, "the removed message still counts as live: {:?}", driver.store.stats());
            std::thread::yield_now();
        }
    }
}

/// A change in a later draft of the same commit overrides the earlier removal of the entry.
#[test]
fn later_put_overrides_pending_entry_removal() {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let queue = driver.define();
    driver.put(queue, b"will", b"the first");
    assert!(driver.submit());
    let mut first = Draft::default();
    first.when_durable(Move::Remove { queue: QueueId(queue), key: b"will".as_slice().into() });
    // The note is committed with the next write.
    let _noted = driver.store.note(first);
    driver.put(queue, b"will", b"the second");
    assert!(driver.submit());
    driver.store.close();
    let (_store, found) = open(&disk, &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

/// Regression: on a card that takes longer to fail than the writer's retry delay, a retry was always due. Commits never
/// completed, so acknowledgments could not free any space.
#[test]
fn commits_complete_while_slow_disk_keeps_failing() {
    let disk = SimDisk::new();
    let mut driver = Driver::without_threads(&disk, &small());
    let queue = driver.define();
    assert!(driver.submit());
    disk.set_fault(Some(Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::Eio }));
    driver.message(&[queue], 100);
    assert!(!driver.submit());
    for _ in 0..3 {
        driver.slow_step(2 * RETRY_PAUSE);
    }
    driver.put(queue, b"key", b"value");
    let commit = driver.hand_over(Store::submit);
    for _ in 0..20 {
        driver.slow_step(2 * RETRY_PAUSE);
    }
    assert_eq!(driver.store.outcome(commit), Some(false));
}
