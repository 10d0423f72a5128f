//! Crash test: truncates a node's recorded disk operations at many points, and checks that every confirmed operation
//! survives a restart.
//!
//! A simulated disk logs each operation, along with the application's requests and their confirmations. The test
//! truncates the log at random points, opens a node on the files that a crash would have left, and consumes all
//! messages. Set `PRIMER_SEED` to replay a run.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use crate::sim::{CrashSimulator, Folder, Op, Random, SimDisk, seed};
use primer::{
    Consumer, Definition, Delivery, Full, GroupOptions, KeyOf, Message, Mode, Node, Order, Queue, StoreOptions,
    frontend::storage,
};

const LONG: Duration = Duration::from_secs(10);

/// The queue's groups: at-least-once, by-key and at-most-once.
const GROUPS: [(&str, Mode, Order); 3] = [
    ("any", Mode::AtLeastOnce, Order::Any),
    ("keys", Mode::AtLeastOnce, Order::ByKey),
    ("once", Mode::AtMostOnce, Order::Any),
];

/// A request made by the application.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum UserAction {
    Push(u64),
    Ack(&'static str, u64),
    Reject(u64),
    /// A delivery in the at-most-once group.
    Once(u64),
}

struct Incarnation {
    disk: SimDisk,
    jobs: Queue,
    consumers: Vec<(&'static str, Consumer)>,
    begun: Vec<UserAction>,
    confirmed: Vec<UserAction>,
    random: Random,
    next: u64,
}

impl Incarnation {
    fn begin(&mut self, action: UserAction) {
        self.begun.push(action);
        self.disk.say(Op::Submitted(self.begun.len()));
    }

    fn confirm(&mut self, action: UserAction) {
        self.confirmed.push(action);
        self.disk.say(Op::Durable(self.confirmed.len()));
    }

    async fn push(&mut self) {
        let count = 1 + self.random.below(4);
        let mut messages = Vec::new();
        for number in self.next..self.next + count {
            let len = if self.random.below(20) == 0 { 90_000 } else { self.random.below(300) as usize };
            messages.push(Message::new(format!("{number} {}", "x".repeat(len))).key(format!("key {}", number % 5)));
            self.begin(UserAction::Push(number));
        }
        let receipts = self.jobs.push_all(&messages).await;
        for (number, receipt) in (self.next..).zip(receipts) {
            receipt.expect("the write must succeed");
            self.confirm(UserAction::Push(number));
        }
        self.next += count;
    }

    async fn consume(&mut self) {
        let which = self.random.below(self.consumers.len() as u64) as usize;
        let (group, consumer) = &mut self.consumers[which];
        let group = *group;
        let Ok(Some(delivery)) = tokio::time::timeout(Duration::from_millis(2), consumer.next()).await else { return };
        let number = number_of(&delivery);
        if group == "once" {
            self.begin(UserAction::Once(number));
            self.confirm(UserAction::Once(number));
            return;
        }
        match self.random.below(8) {
            0 => drop(delivery),
            1 if group == "any" => {
                self.begin(UserAction::Reject(number));
                let settled = delivery.reject("bad").expect("no other consumer holds the message");
                if settled.durable().await.is_ok() {
                    self.confirm(UserAction::Reject(number));
                }
            }
            _ => {
                self.begin(UserAction::Ack(group, number));
                let settled = delivery.ack().expect("no other consumer holds the message");
                if self.random.below(3) > 0 && settled.durable().await.is_ok() {
                    self.confirm(UserAction::Ack(group, number));
                }
            }
        }
    }
}

fn number_of(delivery: &Delivery) -> u64 {
    delivery.text().unwrap().split(' ').next().unwrap().parse().unwrap()
}

fn small() -> StoreOptions {
    StoreOptions { budget_bytes: storage::BUDGET_BYTES_MIN, ..StoreOptions::default() }
}

async fn open(disk: &SimDisk) -> Node {
    Node::builder().disk(Arc::new(disk.clone())).store(small()).start().await.unwrap()
}

/// Records two consecutive processes. When the second starts, the first one's messages are only on disk.
async fn record(from: u64, steps: usize) -> (Vec<Op>, Incarnation) {
    let disk = SimDisk::new().record();
    let mut node = open(&disk).await;
    let (jobs, consumers) = consume(&node);
    let begun = Vec::new();
    let confirmed = Vec::new();
    let random = Random::new(from);
    let mut incarnation = Incarnation { disk: disk.clone(), jobs, consumers, begun, confirmed, random, next: 0 };
    for step in 0..steps {
        if step == steps / 2 {
            incarnation.consumers.clear();
            node.shutdown(Duration::ZERO).await;
            node = open(&disk).await;
            (incarnation.jobs, incarnation.consumers) = consume(&node);
        }
        if incarnation.random.below(3) == 0 { incarnation.push().await } else { incarnation.consume().await }
    }
    let log = disk.log();
    node.shutdown(Duration::ZERO).await;
    (log, incarnation)
}

fn consume(node: &Node) -> (Queue, Vec<(&'static str, Consumer)>) {
    let definition = Definition { max_deliveries: 0, key: KeyOf::Nothing, ..Definition::default() };
    let jobs = node.create_queue("jobs", definition).unwrap();
    let mut consumers = Vec::new();
    for (name, mode, order) in GROUPS {
        let group = jobs.group_with(name, GroupOptions { mode, order }, false).unwrap();
        consumers.push((name, group.consume(1).unwrap()));
        consumers.push((name, group.consume(2).unwrap()));
    }
    (jobs, consumers)
}

/// Acknowledges all of a group's pending messages, and returns them in order.
async fn drain(queue: &Queue, name: &str) -> Vec<u64> {
    let group = queue.group(name).unwrap();
    let pending = group.info().unwrap().stats.pending;
    let mut consumer = group.consume(100).unwrap();
    let mut all = Vec::new();
    while all.len() < pending {
        let delivery =
            tokio::time::timeout(LONG, consumer.next()).await.expect("in time").expect("the node is running");
        all.push(number_of(&delivery));
        delivery.ack().map(drop).unwrap_or_default();
    }
    all
}

async fn check(folder: Folder, begun: &[UserAction], confirmed: &[UserAction], context: &str) {
    let node = open(&SimDisk::of(folder)).await;
    let jobs = node.queue("jobs").unwrap();
    let dead: Vec<u64> = match node.find_queue("$dead/jobs") {
        Some(dead) => drain(&dead, "default").await,
        None => Vec::new(),
    };
    let mut found: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let exists = jobs.exists();
    for (name, ..) in GROUPS.into_iter().filter(|_| exists) {
        found.insert(name, drain(&jobs, name).await);
    }
    let began = |action: UserAction| begun.contains(&action);
    for (group, numbers) in &found {
        let once: BTreeSet<&u64> = numbers.iter().collect();
        assert_eq!(once.len(), numbers.len(), "{context}: {group} received duplicates: {numbers:?}");
        assert!(numbers.iter().all(|number| began(UserAction::Push(*number))), "{context}: {group}: phantom message");
        for key in 0..5 {
            let for_key = numbers.iter().filter(|number| **number % 5 == key);
            assert!(*group != "keys" || for_key.is_sorted(), "{context}: key {key} out of order: {numbers:?}");
        }
    }
    let has = |group: &str, number: u64| found.get(group).is_some_and(|numbers| numbers.contains(&number));
    let once: BTreeSet<&u64> = dead.iter().collect();
    assert_eq!(once.len(), dead.len(), "{context}: duplicate dead letter: {dead:?}");
    for action in confirmed {
        match action {
            UserAction::Push(number) => {
                let number = *number;
                let is_done = began(UserAction::Ack("any", number)) || dead.contains(&number);
                assert!(has("any", number) || is_done, "{context}: group `any` lost {number}");
                assert!(
                    has("keys", number) || began(UserAction::Ack("keys", number)),
                    "{context}: group `keys` lost {number}"
                );
            }
            UserAction::Ack(group, number) => {
                assert!(!has(group, *number), "{context}: {number} was acked in {group} but reappeared");
            }
            UserAction::Reject(number) => {
                assert!(
                    dead.contains(number) && !has("any", *number),
                    "{context}: rejected message {number} must be dead-lettered"
                );
            }
            UserAction::Once(number) => {
                assert!(!has("once", *number), "{context}: {number} was redelivered to an at-most-once group");
            }
        }
    }
    for number in &dead {
        assert!(began(UserAction::Reject(*number)) && !has("any", *number), "{context}: {number} is in two places");
    }
    node.shutdown(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn confirmed_operations_survive_crash_at_any_point() {
    let mut cuts = 0;
    for incarnation in 0..3 {
        let from = seed(40 + incarnation);
        let (log, incarnation) = record(from, 240).await;
        let mut crashes = CrashSimulator::default();
        let mut random = Random::new(from);
        assert!(incarnation.confirmed.len() > 100, "little happened");
        for (at, op) in log.iter().enumerate() {
            if random.below(12) == 0 {
                cuts += 1;
                let fate = random.next_u64();
                let context = format!("seed {from}, before operation {at} of {}, fate {fate}", log.len());
                let begun = &incarnation.begun[..crashes.submitted];
                let confirmed = &incarnation.confirmed[..crashes.durable];
                check(crashes.cut(fate), begun, confirmed, &context).await;
            }
            crashes.pass(op);
        }
        let end = "at the end";
        check(crashes.cut(1), &incarnation.begun, &incarnation.confirmed, end).await;
    }
    assert!(cuts > 100, "only {cuts} crash points tested");
}

/// Regression: a trimmed message that is only on disk must be loaded before it is dead-lettered. In the meantime,
/// acknowledgements raised the queue's floor past it, which deleted it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn overflow_dead_letter_is_in_exactly_one_queue_after_crash() {
    let disk = SimDisk::new().record();
    let definition = Definition { max_messages: 20, overflow: Full::DeadLetter, ..Definition::default() };
    let mut begun = Vec::new();
    let mut confirmed = Vec::new();
    for incarnation in 0..3_u64 {
        let node = open(&disk).await;
        let jobs = node.create_queue("jobs", definition.clone()).unwrap();
        let group = jobs.group("any").unwrap();
        for number in incarnation * 20..incarnation * 20 + 20 {
            begun.push(UserAction::Push(number));
            disk.say(Op::Submitted(begun.len()));
            jobs.push(number.to_string()).await.unwrap();
            confirmed.push(UserAction::Push(number));
            disk.say(Op::Durable(confirmed.len()));
            if number % 3 == 0 {
                for delivery in group.pull(1, Duration::from_secs(1)).await.unwrap() {
                    let number = number_of(&delivery);
                    begun.push(UserAction::Ack("any", number));
                    disk.say(Op::Submitted(begun.len()));
                    delivery.ack().unwrap();
                }
            }
        }
        drop(group);
        node.shutdown(Duration::ZERO).await;
    }
    let mut crashes = CrashSimulator::default();
    let mut random = Random::new(seed(3));
    let mut dead_seen = 0;
    let log = disk.log();
    for (at, op) in log.iter().enumerate() {
        if random.below(6) == 0 {
            let context = format!("before operation {at} of {}", log.len());
            let node = open(&SimDisk::of(crashes.cut(random.next_u64()))).await;
            let all = match node.find_queue("jobs") {
                Some(jobs) => drain(&jobs, "any").await,
                None => Vec::new(),
            };
            let dead = match node.find_queue("$dead/jobs") {
                Some(dead) => drain(&dead, "default").await,
                None => Vec::new(),
            };
            dead_seen += dead.len();
            for action in &confirmed[..crashes.durable] {
                let UserAction::Push(number) = action else { continue };
                let places = [all.contains(number), dead.contains(number)].into_iter().filter(|is| *is).count();
                let is_done = begun[..crashes.submitted].contains(&UserAction::Ack("any", *number));
                assert!(places == 1 || is_done, "{context}: {number} is in {places} places");
            }
            node.shutdown(Duration::ZERO).await;
        }
        crashes.pass(op);
    }
    assert!(dead_seen > 100, "too few overflow dead letters: {dead_seen}");
}
