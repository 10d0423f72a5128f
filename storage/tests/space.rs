//! Tests behavior at the disk budget: new messages are rejected, and acknowledgments always free space.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    sync::mpsc::sync_channel,
    time::{Duration, Instant},
};

use crate::sim::{
    Error, Fault, SimDisk, What,
    drive::{Driver, open, small},
};
use primer_storage::{EvictionRequest, EvictionTerms, Holder, LoadRequest, LoadedMessage, Options, QueueId, Store};

fn options() -> Options {
    Options { evicts: false, ..small() }
}

/// Publishes until the store rejects messages. Returns the driver and its only queue.
fn full() -> (Driver, u32) {
    let mut driver = Driver::new(&SimDisk::new(), &options());
    let queue = driver.define();
    while driver.store.admits().is_ok() {
        for _ in 0..40 {
            driver.message(&[queue], 4_000);
        }
        assert!(driver.submit(), "an admitted commit was rejected: {:?}", driver.store.stats());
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

/// Regression: every segment held live messages, and cleaning had no space to move them. All messages were rejected
/// until some segment was fully acknowledged.
#[test]
#[ignore = "slow"]
fn out_of_order_acks_free_space() {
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

/// Regression: a failed commit causes the whole state to be rewritten. Without a free segment, all writes stopped and
/// acknowledgments freed no space.
#[test]
#[ignore = "slow"]
fn full_store_recovers_from_failed_commit() {
    let (mut driver, queue) = full();
    // Fill the segment reserved for changes, using changes alone.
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
    // Space is freed gradually, so an admitted message may still hit a full file.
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

/// Handles a pending eviction request as the store's owner would. Returns the number of messages removed.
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
        driver.advance_clock_ms(10);
        evicted += evict(&mut driver, queue);
    }
    let stats = driver.store.stats();
    assert!(stats.file_bytes <= small().budget_bytes, "{stats:?}");
    assert!(stats.payload_bytes > small().budget_bytes && evicted > 0, "{stats:?}");
    assert_eq!(stats.cleaned_bytes, 0);
    assert_eq!(
        driver.model().queues[&queue].messages.keys().next(),
        Some(&evicted),
        "the oldest messages must be evicted"
    );
    driver.store.close();
    let (_store, found) = open(&driver.disk, &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

/// Commits 160 KB, with the first `sensor_messages` messages from user "sensor", and handles the store's eviction
/// requests.
fn flood(driver: &mut Driver, terms: &EvictionTerms, sensor_messages: usize) {
    for index in 0..40 {
        driver.user = if index < sensor_messages { "sensor" } else { "flood" };
        driver.message(&[terms.holders[0].queue.0], 4_000);
    }
    assert!(driver.submit(), "{:?}", driver.store.stats());
    driver.advance_clock_ms(10);
    evict_with(driver, terms.clone());
}

/// Regression: if a queue's first position was written after later ones, victim selection reread one segment forever.
#[test]
#[ignore = "slow"]
fn eviction_handles_position_written_out_of_order() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &small());
    let queue = driver.define();
    driver.next_position.insert(queue, 1);
    (0..40).for_each(|_| flood(&mut driver, &terms(queue), 16));
    let next = driver.next_position.insert(queue, 0).unwrap();
    driver.message(&[queue], 4_000);
    driver.next_position.insert(queue, next);
    (0..300).for_each(|_| flood(&mut driver, &terms(queue), 0));
    let old = driver.model().queues[&queue].messages.range(..next).map(|(position, _)| *position);
    assert!(
        old.eq((1..next).filter(|position| (position - 1) % 40 < 16)),
        "only the sensor's old messages must remain"
    );
}

/// Every message spared between evicted ones costs memory.
#[test]
#[ignore = "slow"]
fn small_user_is_spared_until_holes_exceed_memory_limit() {
    for (hole_bytes_max, is_spared) in [(usize::MAX, true), (1_000, false)] {
        let mut driver = Driver::without_threads(&SimDisk::new(), &small());
        let queue = driver.define();
        (0..400).for_each(|_| flood(&mut driver, &EvictionTerms { hole_bytes_max, ..terms(queue) }, 1));
        let messages = &driver.model().queues[&queue].messages;
        assert_eq!((messages.contains_key(&0), messages.contains_key(&1)), (is_spared, false));
    }
}

/// Regression: a store with eviction disabled kept expired messages and rejected new ones.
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

/// Regression: victim selection fell behind a writer that was never idle, so messages were rejected.
#[test]
#[ignore = "nightly"]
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

/// Regression: segments that were more than half live were never compacted, so consumed traffic caused a backlog to be
/// evicted.
#[test]
#[ignore = "slow"]
fn garbage_is_compacted_before_anything_is_evicted() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &small());
    let [backlog, consumed] = [driver.define(), driver.define()];
    // The backlog is three quarters of the 18.5 MB at which it would be evicted with no other traffic.
    for _ in 0..139 {
        (0..25).for_each(|_| drop(driver.message(&[backlog], 4_000)));
        (0..15).for_each(|_| drop(driver.message(&[consumed], 4_000)));
        assert!(driver.submit(), "{:?}", driver.store.stats());
        acknowledge(&mut driver, consumed, |_| true);
        driver.advance_clock_ms(10);
        assert_eq!(evict(&mut driver, backlog), 0, "{:?}", driver.store.stats());
    }
    assert!(driver.submit() && driver.store.stats().cleaned_bytes > 0);
    let (_store, found) = open(&SimDisk::of(driver.disk.snapshot()), &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

/// Returns a store with one large file, reopened with a budget smaller than that file.
fn store_with_lowered_budget(evicts: bool) -> (Driver, u32) {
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
        driver.advance_clock_ms(200);
        assert!(driver.store.take_eviction_request().is_none());
    }
    driver.store.set_holders(terms(queue));
    driver.advance_clock_ms(10);
    let evicted = evict(&mut driver, queue);
    assert!(evicted > 0 && driver.model().queues[&queue].messages.len() as u64 > 3 * evicted, "{evicted} evicted");
}

/// Regression: with a budget smaller than the only file, all messages were rejected forever, because the active segment
/// is never removed.
#[test]
#[ignore = "slow"]
fn lowered_budget_keeps_newest_messages() {
    let (mut driver, queue) = store_with_lowered_budget(true);
    let budget = small().budget_bytes;
    let before = driver.model().queues[&queue].messages.len();
    let end = Instant::now() + Duration::from_secs(20);
    while driver.store.stats().file_bytes > budget {
        assert!(Instant::now() < end, "{:?}", driver.store.stats());
        driver.store.admits().expect("messages must still be accepted");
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
    assert_eq!(
        last - first + 1,
        driver.model().queues[&queue].messages.len() as u64,
        "the remaining messages must be contiguous"
    );
    driver.store.close();
    let (_store, found) = open(&driver.disk, &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}

/// Regression: after the budget was lowered, the store requested evictions until the large file was empty, even though
/// its messages fit in the new budget.
#[test]
#[ignore = "slow"]
fn lowered_budget_does_not_evict_messages_that_fit() {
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
fn draining_backlog_frees_space_after_budget_is_lowered() {
    let (mut driver, queue) = store_with_lowered_budget(false);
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

/// Regression: the state snapshot did not fit in any segment, so no new segment could be created and all writes
/// stopped.
#[test]
#[ignore = "slow"]
fn state_larger_than_segment_is_persisted() {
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
    // An oversized change is rejected without affecting others.
    let before = driver.model().clone();
    driver.put(queue, b"huge", &vec![1; 5 << 20]);
    assert!(!driver.submit());
    driver.store.admits().expect("other messages must still be accepted");
    driver.store.close();
    let (_store, found) = open(&driver.disk, &options()).expect("it opens");
    assert_eq!(found.differs(&before), None);
}

/// Regression: messages longer than a page left gaps in the files, so they could use only 37 to 50% of the budget, with
/// up to 2x write amplification. One of eight slots stays free, and a file is considered full at 85%.
#[test]
#[ignore = "slow"]
fn large_messages_use_budget_as_efficiently_as_small_ones() {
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
        assert!(percent >= 55 && written < 1.7, "{len} bytes: {percent}%, {written:.2}");
    }
}

/// Regression: a full segment is reopened with a smaller cache. The writer did this while the loader was still reading
/// it, hit the file lock, and reported the segment as unreadable.
#[test]
fn segment_is_not_reopened_during_read() {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &options());
    let queue = driver.define();
    let ticket = driver.message(&[queue], 40_000); // too large for the journal
    assert!(driver.submit());
    let first = disk.snapshot().segments().remove(0);
    let want = LoadRequest { slack: 0, sequence: ticket.written().unwrap().0, queue: QueueId(queue), position: 0 };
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

/// Regression: a drained segment with one long-lived record, such as a device's presence, was cleaned only after a
/// second with no commits. With a sensor publishing twice a second, it stayed until the disk filled up.
#[test]
fn drained_segment_is_removed_despite_steady_commits() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &options());
    let long_lived = driver.define();
    let backlog = driver.define();
    driver.message(&[long_lived], 50);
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
        driver.advance_clock_ms(500);
    }
    assert_eq!(driver.store.stats().segments, 1);
}
