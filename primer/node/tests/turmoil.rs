//! Stress test in which many threads use one node concurrently.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use primer::{Browse, Definition, GroupOptions, KeyOf, Message, Mode, Node, Order, Queue};
use primer_scratch::ScratchDir;
use tokio::time::timeout;

const LONG: Duration = Duration::from_secs(60);
const PUBLISHERS: u64 = 3;
const COUNT: u64 = 3_000;
const WANTED: usize = (PUBLISHERS * COUNT) as usize;

/// Messages handled by a group.
#[derive(Debug, Default)]
struct Seen {
    all: BTreeSet<(u64, u64)>,
    last: BTreeMap<u64, u64>,
    is_out_of_order: bool,
}

impl Seen {
    fn add(&mut self, text: &str) {
        let (key, number) = text.split_once(' ').unwrap();
        let key = key.parse().unwrap();
        let number = number.parse().unwrap();
        self.all.insert((key, number));
        self.is_out_of_order |= self.last.insert(key, number).is_some_and(|before| before > number);
    }
}

fn definition() -> Definition {
    Definition {
        max_deliveries: 0,
        key: KeyOf::Property("k".into()),
        bind: vec!["t/#".into()],
        ..Definition::default()
    }
}

async fn publish(jobs: Queue, publisher: u64) {
    for number in 0..COUNT {
        let message = Message::new(format!("{publisher} {number}")).header("k", &publisher.to_string());
        jobs.push(message).await.unwrap();
    }
}

/// Consumes with a succession of consumers until the group has handled all messages.
async fn consume(jobs: Queue, name: &'static str, seen: Arc<Mutex<Seen>>, mut step: u64) {
    let group = jobs.group(name).unwrap();
    while seen.lock().all.len() < WANTED {
        let mut consumer = group.consume(7).unwrap();
        for _ in 0..200 {
            step += 1;
            let Ok(Some(job)) = timeout(Duration::from_millis(5), consumer.next()).await else { break };
            match step % 13 {
                0 => drop(job),
                1 => drop(job.nack(Duration::from_millis(1))),
                2 => drop(job.release()),
                _ => {
                    seen.lock().add(job.text().unwrap());
                    drop(job.ack().unwrap());
                }
            }
        }
    }
}

/// Cycles through all administrative operations until the test ends. Returns the number of rounds.
async fn run_admin_operations(node: Node, jobs: Queue, is_over: Arc<AtomicBool>) -> usize {
    let mut rounds = 0;
    while !is_over.load(Ordering::Relaxed) {
        jobs.pause();
        jobs.redefine(Definition { max_messages: 100_000 + rounds, ..definition() }).unwrap();
        let page = jobs.browse(&Browse { messages_max: 100, ..Browse::default() }).await;
        assert!(page.messages.len() <= 100);
        jobs.resume();
        let extra = jobs.group_with("extra", GroupOptions::default(), rounds % 2 == 0).unwrap();
        let pulled = extra.pull(3, Duration::ZERO).await.unwrap();
        extra.remove();
        drop(pulled);
        let other = node.queue("other").unwrap();
        // Another task may have deleted the queue.
        let _ = other.push("x").await;
        // The queue may already have been deleted.
        let _ = node.delete_queue("other");
        drop(node.infos());
        tokio::time::sleep(Duration::from_millis(1)).await;
        rounds += 1;
    }
    rounds
}

/// The test terminates, every message is handled, and messages with the same key stay in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn concurrent_operations_neither_deadlock_nor_lose_messages() {
    let folder = ScratchDir::new("turmoil");
    let node = Node::builder().data_dir(&folder).start().await.unwrap();
    let jobs = node.create_queue("jobs", definition()).unwrap();
    let by_key = GroupOptions { mode: Mode::AtLeastOnce, order: Order::ByKey };
    drop((jobs.group("any").unwrap(), jobs.group_with("keys", by_key, false).unwrap()));
    let mut tasks: Vec<_> = (0..PUBLISHERS).map(|publisher| tokio::spawn(publish(jobs.clone(), publisher))).collect();
    let any: Arc<Mutex<Seen>> = Arc::default();
    let keys: Arc<Mutex<Seen>> = Arc::default();
    for (name, seen) in [("any", Arc::clone(&any)), ("keys", Arc::clone(&keys))] {
        tasks.extend((0..3).map(|step| tokio::spawn(consume(jobs.clone(), name, Arc::clone(&seen), step))));
    }
    let is_over = Arc::new(AtomicBool::new(false));
    let admin = tokio::spawn(run_admin_operations(node.clone(), jobs.clone(), Arc::clone(&is_over)));
    // Each push waits for the disk, so this can take minutes on a slow one. Only a lack of progress counts as a
    // deadlock.
    let handled = || [&any, &keys].map(|seen| seen.lock().all.len());
    for mut task in tasks {
        loop {
            let before = handled();
            if let Ok(ended) = timeout(LONG, &mut task).await {
                ended.unwrap();
                break;
            }
            assert_ne!(handled(), before, "deadlock: no message was handled in {LONG:?}");
        }
    }
    is_over.store(true, Ordering::Relaxed);
    let rounds = timeout(LONG, admin).await.expect("no deadlock").unwrap();
    println!("{rounds} rounds of meddling");
    assert!(!keys.lock().is_out_of_order, "each key's messages must stay in order");
    assert_eq!(jobs.info().messages, 0);
    node.shutdown(LONG).await;
}
