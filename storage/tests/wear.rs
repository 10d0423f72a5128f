//! Tests what the store writes and syncs, and when. The store runs without threads and in simulated time.

use crate::sim::{
    CrashSimulator, Op, SimDisk,
    drive::{Driver, check_crash, open, open_from_summaries, small},
};
use primer_storage::{LatencyProbe, Options, Patience, QueueId, Store, StoreChange, Ticket, Wear};

/// An idle store with one queue, on a recording disk.
struct IdleStore {
    driver: Driver,
    queue: u32,
    /// Length of the disk log when it was last checked.
    seen: usize,
}

impl IdleStore {
    fn new(options: &Options) -> Self {
        let mut driver = Driver::without_threads(&SimDisk::new().record(), options);
        let queue = driver.define();
        assert!(driver.submit());
        driver.advance_clock_ms(100_000);
        Self { seen: driver.disk.log().len(), driver, queue }
    }

    /// Returns the number of writes and syncs since the last call.
    fn traffic(&mut self) -> (usize, usize) {
        let log = self.driver.disk.log();
        let new = &log[std::mem::replace(&mut self.seen, log.len())..];
        let count = |predicate: fn(&&Op) -> bool| new.iter().filter(predicate).count();
        (count(|op| matches!(op, Op::Write { .. })), count(|op| matches!(op, Op::Sync { .. })))
    }

    /// Submits a 50-byte message and returns the milliseconds until it is acknowledged.
    fn publish(&mut self, patience: Patience) -> u64 {
        self.driver.message(&[self.queue], 50);
        self.driver.draft.set_patience(patience);
        let commit = self.driver.hand_over(Store::submit_messages);
        self.driver.time_until(commit)
    }

    fn messages_after(disk: &SimDisk) -> usize {
        open(&SimDisk::of(disk.snapshot()), &small()).expect("it opens").1.messages.len()
    }
}

/// Marks one of the message's destinations as a prompt consumer.
fn expect_release(ticket: &Ticket) {
    let mut latency_probe = LatencyProbe::default();
    let wait = Options::default().delivery_wait;
    latency_probe.on_arrival(0, wait, 0, ticket);
    latency_probe.on_finished(0, || 1);
    latency_probe.on_arrival(1, wait, 1, ticket);
}

#[test]
fn ack_writes_one_page_plus_amortized_checkpoint() {
    let mut quiet = IdleStore::new(&small());
    let before = quiet.driver.store.stats().written_bytes;
    assert_eq!((quiet.publish(Patience::Unknown), quiet.traffic()), (0, (1, 1)));
    for _ in 1..1_000 {
        quiet.publish(Patience::Unknown);
        quiet.driver.advance_clock_ms(2_000);
    }
    let bytes = (quiet.driver.store.stats().written_bytes - before) / 1_000;
    assert!((4_096..4_600).contains(&bytes), "{bytes} bytes per message");
}

#[test]
fn unawaited_commit_is_written_immediately_and_synced_after_5s() {
    let mut quiet = IdleStore::new(&small());
    for _ in 0..25 {
        quiet.driver.message(&[quiet.queue], 50);
        assert!(quiet.driver.commit(Store::write));
        quiet.driver.advance_clock_ms(199);
    }
    let disk = quiet.driver.disk.clone();
    assert_eq!(quiet.traffic(), (25, 0));
    assert_eq!((IdleStore::messages_after(&disk), IdleStore::messages_after(&disk.after_power_cut(0).0)), (25, 0));
    quiet.driver.advance_clock_ms(25);
    assert_eq!((quiet.traffic(), IdleStore::messages_after(&disk.after_power_cut(0).0)), ((0, 1), 25));
    quiet.driver.advance_clock_ms(86_400_000);
    assert_eq!(quiet.traffic(), (0, 0), "an idle store must not write or sync");
}

#[test]
fn flush_syncs_only_when_dirty() {
    let mut quiet = IdleStore::new(&small());
    quiet.driver.put(quiet.queue, b"key", b"value");
    assert!(quiet.driver.commit(Store::note));
    for traffic in [(1, 1), (0, 0)] {
        let commit = quiet.driver.store.flush();
        assert_eq!((quiet.driver.time_until(commit), quiet.traffic()), (0, traffic));
    }
}

#[test]
fn messages_consumed_between_checkpoints_never_reach_segment() {
    let mut quiet = IdleStore::new(&small());
    for position in 0..300 {
        quiet.driver.message(&[quiet.queue], 2_000);
        assert!(quiet.driver.submit());
        quiet.driver.gone(quiet.queue, position);
    }
    let mut folder = quiet.driver.disk.snapshot();
    let segment = folder.segments().remove(0);
    assert!(folder.file(&segment).stored() * 4_096 < 30 * 2_000 + 100_000);
}

#[test]
fn prompt_delivery_avoids_disk_write() {
    let mut quiet = IdleStore::new(&small());
    for position in 0..100 {
        let ticket = quiet.driver.message(&[quiet.queue], 50);
        expect_release(&ticket);
        let commit = quiet.driver.hand_over(Store::submit_messages);
        quiet.driver.draft.change(StoreChange::Lease {
            queue: QueueId(quiet.queue),
            position,
            tag: 1,
            ticket: Some(ticket),
        });
        quiet.driver.hand_over(Store::note);
        quiet.driver.advance_clock_ms(19);
        assert_eq!(quiet.driver.store.outcome(commit), None, "the commit must still be pending");
        quiet.driver.gone(quiet.queue, position);
        quiet.driver.hand_over(Store::note);
        assert_eq!((quiet.driver.time_until(commit), quiet.driver.store.outcome(commit)), (0, Some(true)));
        quiet.driver.advance_clock_ms(200);
    }
    assert_eq!(quiet.traffic(), (0, 0));
    // The next commit also persists the floor.
    quiet.publish(Patience::Unknown);
    let (_store, found) = open(&SimDisk::of(quiet.driver.disk.snapshot()), &small()).expect("it opens");
    assert_eq!(found.differs(quiet.driver.model()), None);
}

#[test]
fn late_delivery_or_slow_destination_forces_write() {
    let mut quiet = IdleStore::new(&small());
    let other = quiet.driver.define();
    assert!(quiet.driver.submit());
    quiet.traffic();
    for (queues, waits_ms) in [(vec![quiet.queue], 20), (vec![quiet.queue, other], 0)] {
        expect_release(&quiet.driver.message(&queues, 50));
        let commit = quiet.driver.hand_over(Store::submit_messages);
        assert_eq!((quiet.driver.time_until(commit), quiet.traffic()), (waits_ms, (1, 1)));
    }
}

#[test]
#[ignore = "slow"]
fn fifty_sensors_meet_write_budget_and_150_ms_ack_latency() {
    let mut quiet = IdleStore::new(&small());
    let before = quiet.driver.store.stats().written_bytes;
    let mut commits = Vec::new();
    for number in 0_usize..6_000 {
        quiet.driver.message(&[quiet.queue], 50);
        quiet.driver.draft.set_patience(Patience::Patient);
        commits.push(quiet.driver.hand_over(Store::submit_messages));
        quiet.driver.advance_clock_ms(20);
        let earlier = number.checked_sub(7).map(|earlier| commits[earlier]);
        assert!(earlier.is_none_or(|commit| quiet.driver.store.outcome(commit) == Some(true)));
    }
    let bytes_per_day = (quiet.driver.store.stats().written_bytes - before) * 86_400 / 120;
    assert!(bytes_per_day < small().daily_write_budget_bytes / 10 * 11, "{bytes_per_day} bytes per day");
}

#[test]
fn only_patient_publishers_are_batched_and_others_raise_alarm() {
    let mut quiet = IdleStore::new(&Options { daily_write_budget_bytes: 1 << 20, ..small() });
    for _ in 0..40 {
        assert_eq!((quiet.publish(Patience::Impatient), quiet.publish(Patience::Unknown)), (0, 0));
        assert_eq!(quiet.publish(Patience::Patient), 150);
        quiet.driver.advance_clock_ms(10_000);
    }
    assert_eq!(quiet.driver.store.stats().wear, Wear::Excessive);
    quiet.driver.advance_clock_ms(60_000);
    assert_eq!((quiet.driver.store.stats().wear, quiet.publish(Patience::Patient)), (Wear::Within, 0));
}

#[test]
fn impatient_publisher_ends_gather_window_for_all() {
    let mut quiet = IdleStore::new(&Options { gather: std::time::Duration::from_secs(1), ..small() });
    assert_eq!(quiet.publish(Patience::Unknown), 1_000);
    quiet.driver.message(&[quiet.queue], 50);
    let waiting = quiet.driver.hand_over(Store::submit_messages);
    quiet.driver.advance_clock_ms(300);
    assert_eq!((quiet.publish(Patience::Impatient), quiet.driver.store.outcome(waiting)), (0, Some(true)));
}

/// Returns a store with a backlog of 400 KB and `megabytes` of entries, and an empty queue.
fn with_large_state(disk: &SimDisk, options: &Options, megabytes: u8) -> (Driver, u32) {
    let mut driver = Driver::without_threads(disk, options);
    let [backlog, queue] = [driver.define(), driver.define()];
    (0..100).for_each(|_| drop(driver.message(&[backlog], 4_000)));
    for commit in 0..megabytes {
        (0..100).for_each(|index| driver.put(backlog, &[commit, index], &[index; 10_000]));
        assert!(driver.submit(), "{:?}", driver.store.stats());
    }
    (driver, queue)
}

/// Passes `megabytes` of messages through a queue. Each commit also adds an entry and leaves one message behind.
fn pass_traffic(driver: &mut Driver, queue: u32, megabytes: u64) {
    for _ in 0..megabytes * 2 {
        let first = driver.next_position.get(&queue).copied().unwrap_or(0);
        (0..25).for_each(|_| drop(driver.message(&[queue], 20_000)));
        driver.put(queue, &first.to_be_bytes(), b"value");
        assert!(driver.submit(), "{:?}", driver.store.stats());
        (first + 1..first + 25).for_each(|position| driver.gone(queue, position));
        assert!(driver.submit(), "{:?}", driver.store.stats());
        assert!(driver.store.take_eviction_request().is_none(), "{:?}", driver.store.stats());
    }
}

/// Regression: a large snapshot was counted as segment content. Every commit then started a new segment with another
/// snapshot, and the snapshots crowded backlogs out of the disk limit.
#[test]
#[ignore = "slow"]
fn writes_stay_proportional_with_large_state() {
    for (limit_megabytes, state_megabytes) in [(36, 1), (36, 16), (80, 6)] {
        let options = Options { budget_bytes: limit_megabytes << 20, ..small() };
        let (mut driver, queue) = with_large_state(&SimDisk::new(), &options, state_megabytes);
        let state_bytes = u64::from(state_megabytes) << 20;
        let before = driver.store.stats().written_bytes;
        assert!(before < 8 * state_bytes, "{before} bytes for a state of {state_bytes}");

        for _ in 0..20 {
            driver.message(&[queue], 16);
            assert!(driver.submit(), "{:?}", driver.store.stats());
        }
        let written = driver.store.stats().written_bytes - before;
        assert!(written < 1 << 20, "{written} bytes for 20 tiny messages with a state of {state_bytes}");

        for _ in 0..40 {
            pass_traffic(&mut driver, queue, 1);
            let stats = driver.store.stats();
            assert!(stats.file_bytes < options.budget_bytes + 4 * state_bytes, "{stats:?}");
        }
        let written = driver.store.stats().written_bytes - before;
        assert!(written < 3 * (40 << 20), "{written} bytes for 40 MB with a state of {state_bytes}");
        let (_store, found) = open_from_summaries(&SimDisk::of(driver.disk.snapshot()), &options).expect("it opens");
        assert_eq!(found.differs(driver.model()), None);
    }
}

/// A large state is spread over several segments: a snapshot in one, and deltas in those that follow.
#[test]
#[ignore = "slow"]
fn large_state_survives_power_cut_at_any_rotation() {
    let (mut driver, queue) = with_large_state(&SimDisk::new().record(), &small(), 3);
    pass_traffic(&mut driver, queue, 16);
    let mut crashes = CrashSimulator::default();
    for (at, op) in driver.disk.log().iter().enumerate() {
        crashes.pass(op);
        if matches!(op, Op::Rename { to: name, .. } | Op::Remove { name } if name.ends_with(".redb")) {
            let context = format!("after operation {at}");
            check_crash(crashes.cut(at as u64), &driver.models, crashes.durable, crashes.submitted, &context);
        }
    }
}

#[test]
#[ignore = "slow"]
fn large_state_survives_corruption_of_any_segment() {
    let (mut driver, queue) = with_large_state(&SimDisk::new(), &small(), 4);
    // These messages are kept, so their segments get summaries, which must not hide the corruption at startup.
    for commit in 0..16 {
        (0..25).for_each(|_| drop(driver.message(&[queue], 20_000)));
        driver.put(queue, &[commit], b"value");
        assert!(driver.submit());
    }
    driver.advance_clock_ms(600_000);
    let folder = driver.disk.snapshot();
    for name in folder.segments() {
        let mut corrupt = folder.clone();
        let file = corrupt.file(&name);
        file.write(0, &vec![0; file.len() as usize / 2]);
        let (_store, found) = open_from_summaries(&SimDisk::of(corrupt), &small()).expect("it opens");
        let entries: Vec<_> = found.state.queues().map(|(_, queue)| queue.entries.iter().count()).collect();
        assert_eq!(entries, [400, 16], "{name}: {:?}", found.report);
    }
}
