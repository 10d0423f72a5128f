//! What the store writes and syncs, and when. The store runs without threads and in simulated time.

use crate::sim::{
    Crashes, Op, SimDisk,
    drive::{Driver, check_crash, open, open_by_summaries, small},
};
use primer_storage::{Change, LatencyProbe, Options, Patience, QueueId, Store, Ticket, Wear};

/// A recorded store with one queue, which has nothing left to do.
struct Quiet {
    driver: Driver,
    queue: u32,
    /// Length of the disk's log at the last look.
    seen: usize,
}

impl Quiet {
    fn new(options: &Options) -> Self {
        let mut driver = Driver::without_threads(&SimDisk::new().record(), options);
        let queue = driver.define();
        assert!(driver.submit());
        driver.pass_ms(100_000);
        Self { seen: driver.disk.log().len(), driver, queue }
    }

    /// Returns the numbers of writes and syncs since the last call.
    fn traffic(&mut self) -> (usize, usize) {
        let log = self.driver.disk.log();
        let new = &log[std::mem::replace(&mut self.seen, log.len())..];
        let count = |is_it: fn(&&Op) -> bool| new.iter().filter(is_it).count();
        (count(|op| matches!(op, Op::Write { .. })), count(|op| matches!(op, Op::Sync { .. })))
    }

    /// Submits a message of 50 bytes, and returns the milliseconds until its answer.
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

/// Tells the store that one destination of a message is prompt.
fn expect_release(ticket: &Ticket) {
    let mut latency_probe = LatencyProbe::default();
    let wait = Options::default().delivery_wait;
    latency_probe.on_arrival(0, wait, 0, ticket);
    latency_probe.on_finished(0, || 1);
    latency_probe.on_arrival(1, wait, 1, ticket);
}

#[test]
fn an_acknowledgement_costs_one_page_and_a_share_of_a_checkpoint() {
    let mut quiet = Quiet::new(&small());
    let before = quiet.driver.store.stats().written_bytes;
    assert_eq!((quiet.publish(Patience::Unknown), quiet.traffic()), (0, (1, 1)));
    for _ in 1..1_000 {
        quiet.publish(Patience::Unknown);
        quiet.driver.pass_ms(2_000);
    }
    let bytes = (quiet.driver.store.stats().written_bytes - before) / 1_000;
    assert!((4_096..4_600).contains(&bytes), "{bytes} bytes a message");
}

#[test]
fn what_nobody_waits_for_survives_a_kill_at_once_and_a_power_cut_after_five_seconds() {
    let mut quiet = Quiet::new(&small());
    for _ in 0..25 {
        quiet.driver.message(&[quiet.queue], 50);
        assert!(quiet.driver.commit(Store::write));
        quiet.driver.pass_ms(199);
    }
    let disk = quiet.driver.disk.clone();
    assert_eq!(quiet.traffic(), (25, 0));
    assert_eq!((Quiet::messages_after(&disk), Quiet::messages_after(&disk.after_power_cut(0).0)), (25, 0));
    quiet.driver.pass_ms(25);
    assert_eq!((quiet.traffic(), Quiet::messages_after(&disk.after_power_cut(0).0)), ((0, 1), 25));
    quiet.driver.pass_ms(86_400_000);
    assert_eq!(quiet.traffic(), (0, 0), "an idle store");
}

#[test]
fn a_flush_syncs_what_was_written_and_costs_nothing_otherwise() {
    let mut quiet = Quiet::new(&small());
    quiet.driver.put(quiet.queue, b"key", b"value");
    assert!(quiet.driver.commit(Store::note));
    for traffic in [(1, 1), (0, 0)] {
        let commit = quiet.driver.store.flush();
        assert_eq!((quiet.driver.time_until(commit), quiet.traffic()), (0, traffic));
    }
}

#[test]
fn messages_that_come_and_go_between_two_checkpoints_never_reach_a_segment() {
    let mut quiet = Quiet::new(&small());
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
fn a_prompt_delivery_replaces_the_write() {
    let mut quiet = Quiet::new(&small());
    for position in 0..100 {
        let ticket = quiet.driver.message(&[quiet.queue], 50);
        expect_release(&ticket);
        let commit = quiet.driver.hand_over(Store::submit_messages);
        quiet.driver.draft.change(Change::Lease {
            queue: QueueId(quiet.queue),
            position,
            tag: 1,
            ticket: Some(ticket),
        });
        quiet.driver.hand_over(Store::note);
        quiet.driver.pass_ms(19);
        assert_eq!(quiet.driver.store.outcome(commit), None, "there is no proof yet");
        quiet.driver.gone(quiet.queue, position);
        quiet.driver.hand_over(Store::note);
        assert_eq!((quiet.driver.time_until(commit), quiet.driver.store.outcome(commit)), (0, Some(true)));
        quiet.driver.pass_ms(200);
    }
    assert_eq!(quiet.traffic(), (0, 0));
    // The next commit takes the floor along.
    quiet.publish(Patience::Unknown);
    let (_store, found) = open(&SimDisk::of(quiet.driver.disk.snapshot()), &small()).expect("it opens");
    assert_eq!(found.differs(quiet.driver.model()), None);
}

#[test]
fn a_delivery_that_is_late_is_written_and_one_slow_destination_ends_the_wait() {
    let mut quiet = Quiet::new(&small());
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
fn fifty_sensors_stay_within_the_budget_and_get_their_answers_within_150_ms() {
    let mut quiet = Quiet::new(&small());
    let before = quiet.driver.store.stats().written_bytes;
    let mut commits = Vec::new();
    for number in 0_usize..6_000 {
        quiet.driver.message(&[quiet.queue], 50);
        quiet.driver.draft.set_patience(Patience::Patient);
        commits.push(quiet.driver.hand_over(Store::submit_messages));
        quiet.driver.pass_ms(20);
        let earlier = number.checked_sub(7).map(|earlier| commits[earlier]);
        assert!(earlier.is_none_or(|commit| quiet.driver.store.outcome(commit) == Some(true)));
    }
    let a_day = (quiet.driver.store.stats().written_bytes - before) * 86_400 / 120;
    assert!(a_day < small().daily_write_budget_bytes / 10 * 11, "{a_day} bytes a day");
}

#[test]
fn only_patient_publishers_are_gathered_and_the_others_raise_the_alarm() {
    let mut quiet = Quiet::new(&Options { daily_write_budget_bytes: 1 << 20, ..small() });
    for _ in 0..40 {
        assert_eq!((quiet.publish(Patience::Impatient), quiet.publish(Patience::Unknown)), (0, 0));
        assert_eq!(quiet.publish(Patience::Patient), 150);
        quiet.driver.pass_ms(10_000);
    }
    assert_eq!(quiet.driver.store.stats().wear, Wear::Excessive);
    quiet.driver.pass_ms(60_000);
    assert_eq!((quiet.driver.store.stats().wear, quiet.publish(Patience::Patient)), (Wear::Within, 0));
}

#[test]
fn an_impatient_publisher_ends_the_gathering_for_all() {
    let mut quiet = Quiet::new(&Options { gather: std::time::Duration::from_secs(1), ..small() });
    assert_eq!(quiet.publish(Patience::Unknown), 1_000);
    quiet.driver.message(&[quiet.queue], 50);
    let waiting = quiet.driver.hand_over(Store::submit_messages);
    quiet.driver.pass_ms(300);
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

/// Passes `megabytes` of messages through a queue. Each commit also adds an entry, and leaves one message behind.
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

/// Regression: a large snapshot counted as the content of its segment. Every commit then started another segment with
/// another snapshot, and the snapshots pushed backlogs out of the disk limit.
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
        let (_store, found) = open_by_summaries(&SimDisk::of(driver.disk.snapshot()), &options).expect("it opens");
        assert_eq!(found.differs(driver.model()), None);
    }
}

/// A large state is spread over several segments: a snapshot in one, and deltas in those that follow.
#[test]
#[ignore = "slow"]
fn large_state_survives_power_cut_at_any_rotation() {
    let (mut driver, queue) = with_large_state(&SimDisk::new().record(), &small(), 3);
    pass_traffic(&mut driver, queue, 16);
    let mut crashes = Crashes::default();
    for (at, op) in driver.disk.log().iter().enumerate() {
        crashes.pass(op);
        if matches!(op, Op::Rename { to: name, .. } | Op::Remove { name } if name.ends_with(".redb")) {
            let says = format!("after operation {at}");
            check_crash(crashes.cut(at as u64), &driver.models, crashes.durable, crashes.submitted, &says);
        }
    }
}

#[test]
#[ignore = "slow"]
fn large_state_survives_corruption_of_any_segment() {
    let (mut driver, queue) = with_large_state(&SimDisk::new(), &small(), 4);
    // These messages stay, so their segments get summaries, which must not hide the corruption at startup.
    for commit in 0..16 {
        (0..25).for_each(|_| drop(driver.message(&[queue], 20_000)));
        driver.put(queue, &[commit], b"value");
        assert!(driver.submit());
    }
    driver.pass_ms(600_000);
    let folder = driver.disk.snapshot();
    for name in folder.segments() {
        let mut corrupt = folder.clone();
        let file = corrupt.file(&name);
        file.write(0, &vec![0; file.len() as usize / 2]);
        let (_store, found) = open_by_summaries(&SimDisk::of(corrupt), &small()).expect("it opens");
        let entries: Vec<_> = found.state.queues().map(|(_, queue)| queue.entries.iter().count()).collect();
        assert_eq!(entries, [400, 16], "{name}: {:?}", found.report);
    }
}
