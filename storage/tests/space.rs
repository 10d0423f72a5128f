//! Behavior at the disk budget: new messages are refused, and acknowledgements free space in every situation.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    sync::mpsc::sync_channel,
    time::{Duration, Instant},
};

use crate::sim::{
    Error, Fault, SimDisk, What,
    drive::{Driver, open, small},
};
use primer_storage::{EvictionRequest, EvictionTerms, Holder, LoadedMessage, Options, QueueId, Store, Want};

fn options() -> Options {
    Options { evicts: false, ..small() }
}

/// Publishes until the store refuses messages. Returns the driver and its only queue.
fn full() -> (Driver, u32) {
    let mut driver = Driver::new(&SimDisk::new(), &options());
    let queue = driver.define();
    while driver.store.admits().is_ok() {
        for _ in 0..40 {
            driver.message(&[queue], 4_000);
        }
        assert!(driver.submit(), "what was admitted was refused: {:?}", driver.store.stats());
    }
    assert!(driver.store.stats().file_bytes <= options().budget_bytes);
    (driver, queue)
}

fn acknowledge(driver: &mut Driver, queue: u32, which: impl Fn(u64) -> bool) {
    let held: Vec<u64> = driver.model().queues[&queue].messages.keys().copied().collect();
    held.into_iter().filter(|position| which(*position)).for_each(|position| driver.gone(queue, position));
}

fn until_admitted(driver: &Driver) {
    let end = Instant::now() + Duration::from_secs(20);
    while let Err(refusal) = driver.store.admits() {
        assert!(Instant::now() < end, "{refusal}: {:?}", driver.store.stats());
        std::thread::yield_now();
    }
}

/// Regression: every segment had live messages, and cleaning had no room to move them. No messages were accepted until
/// the last one of some segment was acknowledged.
#[test]
#[ignore = "slow"]
fn acknowledgements_in_no_order_make_room() {
    let (mut driver, queue) = full();
    for round in 0..3 {
        acknowledge(&mut driver, queue, |position| position % 10 != 0 && position % 3 == round);
        assert!(driver.submit());
    }
    until_admitted(&driver);
    for _ in 0..20 {
        for _ in 0..40 {
            driver.message(&[queue], 4_000);
        }
        assert!(driver.submit(), "{:?}", driver.store.stats());
    }
    assert!(driver.store.stats().file_bytes <= options().budget_bytes, "{:?}", driver.store.stats());
    driver.store.close();
    let (_store, found) = open(&driver.disk, &options()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

/// Regression: after a failed commit, the whole state is written again. Without a free segment, nothing was written any
/// more, and acknowledgements freed no space.
#[test]
#[ignore = "slow"]
fn a_failed_commit_with_no_room_left_does_not_stop_it() {
    let (mut driver, queue) = full();
    // Changes alone fill the segment that is reserved for them.
    for round in 0..6 {
        driver.put(queue, &[round; 8], &vec![round; 700_000]);
        driver.submit();
    }
    for round in 0..6 {
        driver.put(queue, &[round; 8], b"");
        driver.submit();
    }
    driver.disk.set_fault(Some(Fault { what: What::Sync, after: 0, times: 60, error: Error::Eio }));
    acknowledge(&mut driver, queue, |position| position % 10 != 0);
    driver.submit();
    driver.disk.set_fault(None);
    // Space is freed step by step, so an admitted message may still meet a full file.
    let end = Instant::now() + Duration::from_secs(20);
    loop {
        until_admitted(&driver);
        driver.message(&[queue], 4_000);
        if driver.submit() {
            break;
        }
        assert!(Instant::now() < end, "{:?}", driver.store.stats());
    }
    driver.store.close();
    let (_store, found) = open(&driver.disk, &options()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

fn terms(queue: u32) -> EvictionTerms {
    let holders = vec![Holder { queue: QueueId(queue), account: 0 }];
    EvictionTerms { holders, now_steady_ms: 1_000, hole_bytes_max: usize::MAX }
}

/// Answers a pending eviction request, like the owner of the store. Returns the number of removed messages.
fn evict(driver: &mut Driver, queue: u32) -> u64 {
    evict_with(driver, terms(queue))
}

fn evict_with(driver: &mut Driver, terms: EvictionTerms) -> u64 {
    let QueueId(queue) = terms.holders[0].queue;
    let Some(request) = driver.store.take_eviction_request() else { return 0 };
    let EvictionRequest::Remove(victims) = request else {
        driver.store.set_holders(terms);
        return 0;
    };
    let removed = [victims.expired, victims.evicted].map(|mut all| all.remove(&QueueId(queue)).unwrap_or_default());
    let positions: Vec<u64> = removed.iter().flat_map(|positions| positions.numbers()).collect();
    positions.iter().for_each(|position| driver.gone(queue, *position));
    assert!(driver.submit(), "{:?}", driver.store.stats());
    driver.store.evicted();
    positions.len() as u64
}

#[test]
#[ignore = "slow"]
fn plain_backlog_is_evicted_without_compaction() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &small());
    let queue = driver.define();
    let mut evicted = 0;
    for _ in 0..300 {
        (0..40).for_each(|_| drop(driver.message(&[queue], 4_000)));
        assert!(driver.submit(), "{:?}", driver.store.stats());
        driver.pass_ms(10);
        evicted += evict(&mut driver, queue);
    }
    let stats = driver.store.stats();
    assert!(stats.file_bytes <= small().budget_bytes, "{stats:?}");
    assert!(stats.payload_bytes > small().budget_bytes && evicted > 0, "{stats:?}");
    assert_eq!(stats.cleaned_bytes, 0);
    assert_eq!(driver.model().queues[&queue].messages.keys().next(), Some(&evicted), "the oldest were evicted");
    driver.store.close();
    let (_store, found) = open(&driver.disk, &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

/// Commits 160 KB, in which the user "sensor" has the first messages, and answers the store's requests.
fn flood(driver: &mut Driver, terms: &EvictionTerms, of_sensor: usize) {
    for index in 0..40 {
        driver.user = if index < of_sensor { "sensor" } else { "flood" };
        driver.message(&[terms.holders[0].queue.0], 4_000);
    }
    assert!(driver.submit(), "{:?}", driver.store.stats());
    driver.pass_ms(10);
    evict_with(driver, terms.clone());
}

/// Regression: if a queue's first position was written after later ones, the selection read one segment forever.
#[test]
#[ignore = "slow"]
fn eviction_passes_position_that_was_written_late() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &small());
    let queue = driver.define();
    driver.next_position.insert(queue, 1);
    (0..40).for_each(|_| flood(&mut driver, &terms(queue), 16));
    let next = driver.next_position.insert(queue, 0).unwrap();
    driver.message(&[queue], 4_000);
    driver.next_position.insert(queue, next);
    (0..300).for_each(|_| flood(&mut driver, &terms(queue), 0));
    let old = driver.model().queues[&queue].messages.range(..next).map(|(position, _)| *position);
    assert!(old.eq((1..next).filter(|position| (position - 1) % 40 < 16)), "only the sensor's old messages are left");
}

/// Each message that is spared among evicted ones takes memory.
#[test]
#[ignore = "slow"]
fn small_user_is_spared_until_its_holes_take_too_much_memory() {
    for (hole_bytes_max, is_spared) in [(usize::MAX, true), (1_000, false)] {
        let mut driver = Driver::without_threads(&SimDisk::new(), &small());
        let queue = driver.define();
        (0..400).for_each(|_| flood(&mut driver, &EvictionTerms { hole_bytes_max, ..terms(queue) }, 1));
        let messages = &driver.model().queues[&queue].messages;
        assert_eq!((messages.contains_key(&0), messages.contains_key(&1)), (is_spared, false));
    }
}

/// Regression: a store that may not evict kept expired messages, and rejected new ones.
#[test]
#[ignore = "slow"]
fn expired_messages_are_removed_without_eviction() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &options());
    let queue = driver.define();
    driver.message(&[queue], 100);
    driver.expires_steady_ms = Some(500);
    (0..300).for_each(|_| flood(&mut driver, &terms(queue), 0));
    assert!(driver.model().queues[&queue].messages.contains_key(&0));
}

/// Regression: the selection of victims fell behind a writer that was never idle, and messages were rejected.
#[test]
#[ignore = "slow"]
fn eviction_keeps_up_with_continuous_commits() {
    const SMALL_USERS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let mut driver = Driver::without_threads(&SimDisk::new(), &Options { budget_bytes: 66 << 20, ..small() });
    let queue = driver.define();
    for round in 0..200 {
        // Victims are sparse, so the selection has to read several segments to free one.
        for index in 0..300 {
            driver.user = if index % 8 < 5 { SMALL_USERS[index / 8 % 8] } else { "flood" };
            driver.expires_steady_ms = (index % 8 == 1).then_some(500);
            driver.message(&[queue], 3_000);
        }
        commit_without_idling(&mut driver, round);
        match driver.store.take_eviction_request() {
            Some(EvictionRequest::Remove(victims)) => {
                let removed = victims.expired.values().chain(victims.evicted.values());
                removed.flat_map(|positions| positions.numbers()).for_each(|position| driver.gone(queue, position));
                commit_without_idling(&mut driver, round);
                driver.store.evicted();
            }
            Some(EvictionRequest::Holders) => driver.store.set_holders(terms(queue)),
            None => {}
        }
    }
}

/// Runs the writer until the draft is durable, and no longer.
fn commit_without_idling(driver: &mut Driver, round: u32) {
    let commit = driver.hand_over(Store::submit);
    let outcome = (0..100_000).find_map(|_| {
        driver.slow_step(Duration::from_millis(1));
        driver.store.outcome(commit)
    });
    assert_eq!(outcome, Some(true), "commit {round} was rejected: {:?}", driver.store.stats());
}

/// Regression: segments that were more than half live were never compacted, so consumed traffic pushed a backlog out.
#[test]
#[ignore = "slow"]
fn garbage_is_compacted_before_anything_is_evicted() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &small());
    let [backlog, consumed] = [driver.define(), driver.define()];
    // The backlog is three quarters of the 18.5 MB at which it would be evicted alone.
    for _ in 0..139 {
        (0..25).for_each(|_| drop(driver.message(&[backlog], 4_000)));
        (0..15).for_each(|_| drop(driver.message(&[consumed], 4_000)));
        assert!(driver.submit(), "{:?}", driver.store.stats());
        acknowledge(&mut driver, consumed, |_| true);
        driver.pass_ms(10);
        assert_eq!(evict(&mut driver, backlog), 0, "{:?}", driver.store.stats());
    }
    assert!(driver.submit() && driver.store.stats().cleaned_bytes > 0);
    let (_store, found) = open(&SimDisk::of(driver.disk.snapshot()), &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

/// Returns a store with one large file, opened with a budget below the size of this file.
fn shrunk(evicts: bool) -> (Driver, u32) {
    let large = Options { budget_bytes: 1 << 30, evicts, ..Options::default() };
    let mut driver = Driver::new(&SimDisk::new(), &large);
    let queue = driver.define();
    for _ in 0..100 {
        (0..50).for_each(|_| drop(driver.message(&[queue], 8_000)));
        assert!(driver.submit());
    }
    driver.store.close();
    driver.store = open(&driver.disk, &Options { evicts, ..small() }).expect("it opens").0;
    let end = Instant::now() + Duration::from_secs(20);
    // The large segment is being reopened for reading.
    while driver.store.stats().file_bytes <= small().budget_bytes {
        assert!(Instant::now() < end, "{:?}", driver.store.stats());
        std::thread::yield_now();
    }
    (driver, queue)
}

/// Regression: a busy owner received a larger request every second, and would have evicted all of its messages.
#[test]
#[ignore = "slow"]
fn slow_owner_gets_one_eviction_request() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &small());
    let queue = driver.define();
    while driver.store.take_eviction_request().is_none() {
        (0..40).for_each(|_| drop(driver.message(&[queue], 4_000)));
        assert!(driver.submit(), "{:?}", driver.store.stats());
    }
    for _ in 0..100 {
        driver.put(queue, b"k", b"v");
        assert!(driver.submit());
        driver.pass_ms(200);
        assert!(driver.store.take_eviction_request().is_none());
    }
    driver.store.set_holders(terms(queue));
    driver.pass_ms(10);
    let evicted = evict(&mut driver, queue);
    assert!(evicted > 0 && driver.model().queues[&queue].messages.len() as u64 > 3 * evicted, "{evicted} evicted");
}

/// Regression: with a budget below the size of the only file, all messages were refused forever, because the active
/// segment is never removed.
#[test]
#[ignore = "slow"]
fn the_newest_of_a_larger_budget_stay() {
    let (mut driver, queue) = shrunk(true);
    let budget = small().budget_bytes;
    let before = driver.model().queues[&queue].messages.len();
    let end = Instant::now() + Duration::from_secs(20);
    while driver.store.stats().file_bytes > budget {
        assert!(Instant::now() < end, "{:?}", driver.store.stats());
        driver.store.admits().expect("messages are taken in meanwhile");
        driver.message(&[queue], 100);
        assert!(driver.submit());
        evict(&mut driver, queue);
    }
    let (first, last) = {
        let messages = &driver.model().queues[&queue].messages;
        (*messages.keys().next().expect("some stay"), *messages.keys().next_back().expect("some stay"))
    };
    let stayed = driver.model().queues[&queue].messages.values().filter(|(_, len)| *len == 8_000).count();
    println!("{stayed} of {before} stay: {:?}", driver.store.stats());
    assert!(stayed * 8_000 > budget as usize / 5, "{stayed} of {before}");
    assert_eq!(last - first + 1, driver.model().queues[&queue].messages.len() as u64, "without a gap");
    driver.store.close();
    let (_store, found) = open(&driver.disk, &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

/// Regression: after the budget was lowered, the store asked for evictions until the large file was empty, although its
/// messages had room in the new budget.
#[test]
#[ignore = "slow"]
fn a_smaller_budget_evicts_nothing_that_fits_into_it() {
    let mut driver = Driver::new(&SimDisk::new(), &Options { budget_bytes: 1 << 30, ..Options::default() });
    let queue = driver.define();
    for _ in 0..100 {
        (0..50).for_each(|_| drop(driver.message(&[queue], 8_000)));
        assert!(driver.submit());
    }
    acknowledge(&mut driver, queue, |position| position % 10 != 0);
    assert!(driver.submit());
    driver.store.close();
    let large_file = driver.disk.snapshot().segments()[0].clone();

    driver.store = open(&driver.disk, &small()).expect("it opens").0;
    let end = Instant::now() + Duration::from_secs(60);
    while driver.disk.snapshot().segments().contains(&large_file) {
        assert!(driver.store.take_eviction_request().is_none());
        assert!(Instant::now() < end, "{:?}", driver.store.stats());
        std::thread::park_timeout(Duration::from_millis(20));
    }
    assert!(driver.store.take_eviction_request().is_none());
    driver.store.close();
    let (_store, found) = open(&driver.disk, &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

#[test]
#[ignore = "slow"]
fn what_is_of_a_larger_budget_is_fetched_and_then_there_is_room() {
    let (mut driver, queue) = shrunk(false);
    while driver.store.admits().is_ok() {
        driver.message(&[queue], 4_000);
        assert!(driver.submit(), "{:?}", driver.store.stats());
    }
    acknowledge(&mut driver, queue, |_| true);
    assert!(driver.submit());
    until_admitted(&driver);
    for _ in 0..10 {
        driver.message(&[queue], 4_000);
        assert!(driver.submit(), "{:?}", driver.store.stats());
    }
    assert!(driver.store.stats().file_bytes <= small().budget_bytes, "{:?}", driver.store.stats());
}

/// Regression: a snapshot of the state did not fit into any segment. No new segment could be started,
/// and nothing was written.
#[test]
#[ignore = "slow"]
fn a_state_that_is_larger_than_a_segment_is_kept() {
    let mut driver = Driver::new(&SimDisk::new(), &options());
    let queue = driver.define();
    for round in 0..12 {
        driver.put(queue, &[round; 8], &vec![round; 500_000]);
        assert!(driver.submit(), "{:?}", driver.store.stats());
    }
    for _ in 0..60 {
        for _ in 0..40 {
            driver.message(&[queue], 4_000);
        }
        assert!(driver.submit(), "{:?}", driver.store.stats());
        acknowledge(&mut driver, queue, |_| true);
        assert!(driver.submit(), "{:?}", driver.store.stats());
    }
    // A change that is too large is refused without any effect on others.
    let before = driver.model().clone();
    driver.put(queue, b"huge", &vec![1; 5 << 20]);
    assert!(!driver.submit());
    driver.store.admits().expect("others are taken in");
    driver.store.close();
    let (_store, found) = open(&driver.disk, &options()).expect("it opens");
    assert_eq!(found.differs(&before), None);
}

/// Regression: messages longer than a page left gaps in the files. They could use only 37 to 50 % of the budget, and up
/// to twice their bytes were written. One of eight slots stays free, and a file counts as full at 85 %.
#[test]
#[ignore = "slow"]
fn large_messages_use_what_small_ones_do() {
    for len in [4_000, 9_000, 50_000, 120_000] {
        let mut driver = Driver::new(&SimDisk::new(), &options());
        let queue = driver.define();
        while driver.store.admits().is_ok() {
            (0..(200_000 / len).max(1)).for_each(|_| drop(driver.message(&[queue], len)));
            if !driver.submit() {
                break;
            }
        }
        let stats = driver.store.stats();
        let percent = stats.payload_bytes * 100 / options().budget_bytes;
        let written = stats.written_bytes as f64 / stats.payload_bytes as f64;
        println!("{len} bytes: {percent} % of the budget, {written:.2} bytes written a byte");
        assert!(percent >= 55 && written < 1.7, "{len} bytes: {percent} %, {written:.2}");
    }
}

/// Regression: a full segment is reopened with a smaller cache. The writer did that while the loader still read from
/// it, ran into the lock of the file, and told the operator that the segment could not be read.
#[test]
fn a_segment_is_not_opened_again_while_a_read_is_under_way() {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &options());
    let queue = driver.define();
    let ticket = driver.message(&[queue], 40_000); // too large for the journal
    assert!(driver.submit());
    let first = disk.snapshot().segments().remove(0);
    let want = Want { slack: 0, sequence: ticket.written().unwrap().0, queue: QueueId(queue), position: 0 };
    let (begun, has_begun) = sync_channel(1);
    let (ended, handles_max) = sync_channel(1);
    let watched = disk.clone();
    let read_slowly = move |_, _: LoadedMessage<&[u8]>| {
        begun.send(()).unwrap();
        let count_handles = |_| {
            std::thread::park_timeout(Duration::from_millis(1));
            watched.handles(&first)
        };
        let is_first_active = |_: &_| watched.snapshot().segments().len() == 1;
        (0..30_000).take_while(is_first_active).chain(0..100).map(count_handles).max().unwrap()
    };
    driver.store.load_with(vec![want], read_slowly, move |loaded| ended.send(loaded[0].message).unwrap());
    has_begun.recv().unwrap();
    while disk.snapshot().segments().len() == 1 {
        driver.message(&[queue], 100_000);
        assert!(driver.submit());
    }
    assert_eq!(handles_max.recv().unwrap(), Some(1));
}

/// Regression: a drained segment with one lasting record, such as the presence of a device, was cleaned only after a
/// second without any commit. With a sensor that publishes twice a second it stayed, until the disk was full.
#[test]
fn a_drained_segment_goes_although_commits_keep_coming() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &options());
    let lasting = driver.define();
    let backlog = driver.define();
    driver.message(&[lasting], 50);
    while driver.store.stats().segments < 2 {
        for _ in 0..40 {
            driver.message(&[backlog], 4_000);
        }
        assert!(driver.submit());
    }
    acknowledge(&mut driver, backlog, |_| true);
    for _ in 0..6 {
        driver.message(&[backlog], 50);
        assert!(driver.submit());
        driver.pass_ms(500);
    }
    assert_eq!(driver.store.stats().segments, 1);
}
