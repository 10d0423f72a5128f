//! Realistic power cuts: the broker writes to ext4 on a loop device, whose image is copied under load without syncing.
//! The copy contains only what the kernel has sent to the device, like a card that loses power.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use primer_harness::{Broker, Client, TIMEOUT, Version, cli::against};

use crate::durable::fixture::{broker_with, create_offline_session, persistent_client, wait_for_condition};
use crate::durable::mount::Mount;

/// Default number of cuts. `PRIMER_POWER_CUTS` overrides it.
const CUTS: u64 = 20;

/// The test switches to a fresh card after this many cuts, which keeps the checks short.
const CUTS_PER_CARD: u64 = 20;

/// Each publisher's topic and payload size. The last one bypasses the journal.
const LOADS: [(&str, usize); 4] = [("cut/small", 50), ("$queue/cut", 1_500), ("$log/cut", 200), ("cut/large", 30_000)];

fn broker_on(card: &Mount) -> Broker {
    let data = card.path().join("data");
    broker_with(&["--data", data.to_str().expect("a path"), "--disk-limit", "60M"])
}

/// Publishes up to `allowed` batches of numbered messages, and stops when `allowed` drops to 0. Counts the acknowledged
/// messages.
fn publish(addr: SocketAddr, topic: &str, len: usize, acknowledged: &AtomicU64, allowed: &AtomicU64) {
    let mut client = Client::v5(addr, &format!("publisher-{len}"));
    while let limit @ 1.. = allowed.load(Ordering::Acquire) {
        let number = acknowledged.load(Ordering::Relaxed);
        let share = if len > 10_000 { 5 } else { 100 };
        if number >= limit * share {
            std::thread::sleep(Duration::from_millis(2));
            continue;
        }
        // QoS 0 publishes interleave unsynced commits with the others.
        client.publish_retained("noise", number.to_string(), 0);
        assert_eq!(client.publish(topic, format!("{len} {number:<len$}"), 1), 0, "{topic}");
        acknowledged.store(number + 1, Ordering::Release);
    }
}

/// Starts a broker on a card's copy, and asserts that it has all acknowledged messages and reports no corruption.
fn check(card: &Mount, acknowledged: [u64; LOADS.len()]) {
    let broker = broker_on(card);
    let mut missing: BTreeSet<String> = BTreeSet::new();
    for ((_, len), count) in LOADS.into_iter().zip(acknowledged) {
        missing.extend((0..count).map(|number| format!("{len} {number}")));
    }
    let mut client = persistent_client(broker.addr(), Version::V5, "sleeper");
    client.subscribe_with(&[("$queue/cut", 1), ("$log/cut/from/earliest", 1)], &[]);
    while !missing.is_empty() {
        let Some(message) = client.recv_publish(TIMEOUT) else {
            panic!("acknowledged messages were lost: {missing:?}")
        };
        missing.remove(message.text().trim_end());
    }
    let log = broker.stderr();
    assert!(!log.contains("ERROR") && !log.contains("damaged") && !log.contains("corrupt"), "{log}");
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn power_cuts_lose_no_acked_messages() {
    let cuts = std::env::var("PRIMER_POWER_CUTS")
        .map_or(CUTS, |cuts| cuts.parse().expect("PRIMER_POWER_CUTS must be a number"));
    let mut total = 0;
    for _ in 0..cuts.div_ceil(CUTS_PER_CARD) {
        let card = Mount::card();
        let mut broker = broker_on(&card);
        create_offline_session(broker.addr(), Version::V5, "sleeper", "cut/#", 1);
        assert!(against(&broker, "log create cut --json").json().is_object());
        let acknowledged = LOADS.map(|_| AtomicU64::new(0));
        let allowed = AtomicU64::new(1);
        let counts = || acknowledged.each_ref().map(|count| count.load(Ordering::Acquire));
        std::thread::scope(|scope| {
            for ((topic, len), count) in LOADS.into_iter().zip(&acknowledged) {
                let addr = broker.addr();
                let allowed = &allowed;
                scope.spawn(move || publish(addr, topic, len, count, allowed));
            }
            // Stops the publishers, even after a panic.
            let _ending = ZeroOnDrop(&allowed);
            for cut in 1..=CUTS_PER_CARD {
                // Each cut happens at a different point within its batch.
                allowed.store(cut, Ordering::Release);
                let due = (cut - 1) * 100 + 5 + cut * 37 % 60;
                wait_for_condition("the load goes on", Duration::from_secs(60), || counts()[0] >= due);
                // Copying takes time, so pause the broker to get a consistent snapshot.
                broker.pause();
                let copy = card.copy_of_card();
                let before = counts();
                broker.resume();
                check(&copy, before);
                total += before.iter().sum::<u64>();
            }
        });
    }
    println!("{cuts} cuts, {total} acknowledged messages checked");
}

/// Returns the numbers of the segments with a summary, and of those without one.
fn segments(data: &Path) -> (BTreeSet<String>, BTreeSet<String>) {
    let names =
        std::fs::read_dir(data).expect("failed to read the data directory").flatten().map(|entry| entry.file_name());
    let names: BTreeSet<String> = names.filter_map(|name| name.into_string().ok()).collect();
    let numbers = names.iter().filter_map(|name| name.strip_suffix(".redb")).map(str::to_owned);
    numbers.partition(|number| names.contains(&format!("{number}.summary")))
}

/// Publishes a backlog interleaved with three times as many bytes of retained messages that overwrite each other.
fn publish_with_garbage(addr: SocketAddr, acknowledged: &AtomicU64) {
    let (topic, len) = LOADS[3];
    let mut client = Client::v5(addr, "camera");
    for number in 0..400 {
        client.publish_retained("picture", vec![number as u8; 3 * len], 1);
        assert_eq!(client.publish(topic, format!("{len} {number:<len$}"), 1), 0);
        acknowledged.store(number + 1, Ordering::Release);
    }
}

/// The store removes a segment's summary when compaction starts, and the segment file when it finishes.
#[test]
#[ignore = "needs root, to mount a file system"]
fn power_cuts_during_compaction_lose_nothing() {
    let wanted =
        std::env::var("PRIMER_POWER_CUTS").map_or(4, |cuts| cuts.parse().expect("PRIMER_POWER_CUTS must be a number"));
    let mut cuts = 0;
    for _ in 0..5 * wanted {
        let card = Mount::card();
        let data = card.path().join("data");
        let mut broker = broker_on(&card);
        create_offline_session(broker.addr(), Version::V5, "sleeper", "cut/#", 1);
        assert!(against(&broker, "log create cut --json").json().is_object());
        let (addr, acknowledged) = (broker.addr(), AtomicU64::new(0));
        std::thread::scope(|scope| {
            let publisher = scope.spawn(|| publish_with_garbage(addr, &acknowledged));
            let mut summarized = BTreeSet::new();
            while !publisher.is_finished() && cuts < wanted {
                let (with_summary, without) = segments(&data);
                summarized.extend(with_summary);
                let Some(compacted) = summarized.intersection(&without).next().cloned() else { continue };
                summarized.remove(&compacted);
                std::thread::sleep(Duration::from_micros(cuts * 1_700 % 10_000));
                broker.pause();
                let copy = segments(&data).1.contains(&compacted).then(|| card.copy_of_card());
                let before = acknowledged.load(Ordering::Acquire);
                broker.resume();
                copy.inspect(|_| cuts += 1).into_iter().for_each(|copy| check(&copy, [0, 0, 0, before]));
            }
        });
        if cuts == wanted {
            return;
        }
    }
    panic!("only {cuts} of {wanted} cuts happened during compaction");
}

/// Resets the counter to 0 on drop, including during a panic.
struct ZeroOnDrop<'a>(&'a AtomicU64);

impl Drop for ZeroOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Release);
    }
}
