//! Transactions: a message's results and its acknowledgement take effect together or not at all, even if the disk fails
//! or the process crashes.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{sync::Arc, time::Duration};

use primer::{
    Consumer, Definition, Message, Node, Queue, StoreOptions, Transaction,
    error::{PublishError, Refused},
    frontend::{publish::IngressOutput, storage},
};

use crate::sim::{CrashSimulator, Error, Fault, Folder, Op, Random, SimDisk, What, seed};

const LONG: Duration = Duration::from_secs(10);

async fn open(disk: &SimDisk) -> Node {
    let small = StoreOptions { budget_bytes: storage::BUDGET_BYTES_MIN, ..StoreOptions::default() };
    Node::builder().disk(Arc::new(disk.clone())).store(small).start().await.unwrap()
}

fn into(queue: &str, payload: &str) -> IngressOutput {
    IngressOutput { queue: Some(queue.to_owned()), message: Message::new(payload) }
}

async fn next(consumer: &mut Consumer) -> primer::Delivery {
    tokio::time::timeout(LONG, consumer.next()).await.expect("in time").expect("the node is running")
}

/// Acknowledges all of a group's pending messages, and returns their numbers in order.
async fn drain(node: &Node, name: &str, group: &str) -> Vec<u64> {
    let Some(queue) = node.find_queue(name) else { return Vec::new() };
    let group = queue.group(group).unwrap();
    let pending = group.info().unwrap().stats.pending;
    let mut consumer = group.consume(100).unwrap();
    let mut all = Vec::new();
    while all.len() < pending {
        let delivery = next(&mut consumer).await;
        all.push(delivery.text().unwrap().parse().unwrap());
        delivery.ack().map(drop).unwrap_or_default();
    }
    all
}

/// Consumes up to five available messages and sends a copy of each to every queue in `to`, in one transaction.
async fn step(node: &Node, consumer: &mut Consumer, to: &[&str], counts: bool) {
    let Ok(batch) = tokio::time::timeout(Duration::from_millis(2), consumer.next_batch(5)).await else { return };
    let table = node.table("counts");
    let mut transaction = node.transaction();
    let mut count = table.get("done").map_or(0, |value| String::from_utf8(value).unwrap().parse::<u64>().unwrap());
    for delivery in batch {
        let products: Vec<IngressOutput> = to.iter().map(|to| into(to, delivery.text().unwrap())).collect();
        transaction.produce(&products).unwrap();
        transaction.ack(delivery);
        count += 1;
    }
    if counts {
        transaction.set(&table, "done", Some(count.to_string().into_bytes())).unwrap();
    }
    transaction.commit().await.unwrap();
}

struct Recorded {
    log: Vec<Op>,
    pushed: Vec<u64>,
}

async fn record(from: u64, steps: usize) -> Recorded {
    let disk = SimDisk::new().record();
    let mut node = open(&disk).await;
    let mut random = Random::new(from);
    let mut pushed = Vec::new();
    let mut number = 0;
    for incarnation in 0..2 {
        let source = node.queue("in").unwrap();
        let left = node.queue("left").unwrap();
        let mut first = source.group("rule").unwrap().consume(7).unwrap();
        let _other = source.group("other").unwrap();
        let mut second = left.group("rule").unwrap().consume(7).unwrap();
        for _ in 0..steps {
            match random.below(4) {
                0 => {
                    let messages: Vec<Message> = (number..number + 3).map(|n| n.to_string().into()).collect();
                    disk.say(Op::Submitted(number as usize + 3));
                    source.push_all(&messages).await.into_iter().for_each(|receipt| assert!(receipt.is_ok()));
                    pushed.extend(number..number + 3);
                    number += 3;
                    disk.say(Op::Durable(pushed.len()));
                }
                1 => step(&node, &mut second, &["far"], false).await,
                _ => step(&node, &mut first, &["left", "right"], true).await,
            }
        }
        drop((first, second));
        if incarnation == 0 {
            node.shutdown(Duration::ZERO).await;
            node = open(&disk).await;
        }
    }
    let log = disk.log();
    node.shutdown(Duration::ZERO).await;
    Recorded { log, pushed }
}

async fn check(folder: Folder, confirmed: &[u64], context: &str) -> usize {
    let node = open(&SimDisk::of(folder)).await;
    let count = node.table("counts").get("done").map_or(0, |value| String::from_utf8(value).unwrap().parse().unwrap());
    let source = drain(&node, "in", "rule").await;
    let left = drain(&node, "left", "rule").await;
    let far = drain(&node, "far", "rule").await;
    let right = drain(&node, "right", "rule").await;
    for queue in [&source, &left, &right, &far] {
        assert!(queue.windows(2).all(|pair| pair[0] < pair[1]), "{context}: duplicated or out of order: {queue:?}");
    }
    assert_eq!(right.len(), count, "{context}: the count must match the messages");
    for number in confirmed {
        let in_source = source.contains(number);
        let in_right = right.contains(number);
        let behind = [left.contains(number), far.contains(number)];
        assert!(in_source != in_right, "{context}: {number} in source: {in_source}, in output: {in_right}");
        assert!(
            in_source || behind[0] != behind[1],
            "{context}: {number} must be in exactly one of left and far: {behind:?}"
        );
    }
    node.shutdown(Duration::ZERO).await;
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn transaction_is_atomic_at_any_crash_point() {
    let mut cuts = 0;
    let mut processed = 0;
    for incarnation in 0..3 {
        let from = seed(70 + incarnation);
        let Recorded { log, pushed } = record(from, 120).await;
        let mut crashes = CrashSimulator::default();
        let mut random = Random::new(from);
        for (at, op) in log.iter().enumerate() {
            if random.below(10) == 0 {
                cuts += 1;
                let fate = random.next_u64();
                let context = format!("seed {from}, before operation {at} of {}, fate {fate}", log.len());
                processed += check(crashes.cut(fate), &pushed[..crashes.durable], &context).await;
            }
            crashes.pass(op);
        }
    }
    assert!(cuts > 60 && processed > 1_000, "too little activity: {cuts} crash points, {processed} processed");
}

fn break_disk(disk: &SimDisk) {
    disk.set_fault(Some(Fault { what: What::Any, after: 0, times: u64::MAX, error: Error::Eio }));
}

/// A transaction that fails on disk leaves nothing behind: the message is redelivered, and its results are removed.
#[tokio::test]
async fn disk_failure_rolls_back_whole_transaction() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let source = node.queue("in").unwrap();
    let out = node.queue("out").unwrap();
    source.push("1").await.unwrap();
    let mut worker = source.consume(1).unwrap();
    let delivery = next(&mut worker).await;
    break_disk(&disk);
    let mut transaction = node.transaction();
    // The disk failure surfaces either here or at commit, depending on when the store notices it.
    let table = node.table("counts");
    transaction.produce(&[into("out", "1")]).unwrap();
    transaction.set(&table, "done", Some(b"1".to_vec())).unwrap();
    transaction.ack(delivery);
    let failed = transaction.commit().await.unwrap_err();
    assert_eq!((failed.deliveries.len(), out.info().messages, table.get("done")), (1, 0, None));
    drop(failed);
    disk.set_fault(None);
    let end = tokio::time::Instant::now() + LONG;
    while source.push("2").await.is_err() {
        assert!(tokio::time::Instant::now() < end);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let again = next(&mut worker).await;
    assert_eq!((again.text(), again.attempt()), (Some("1"), 2));
    let mut transaction = node.transaction();
    transaction.produce(&[into("out", "1")]).unwrap();
    transaction.ack(again);
    transaction.commit().await.unwrap();
    drop(worker);
    node.shutdown(Duration::ZERO).await;
    let node = open(&disk).await;
    assert_eq!((drain(&node, "in", "default").await, drain(&node, "out", "x").await), (vec![2], vec![1]));
    assert_eq!(node.table("counts").get("done"), None, "a later commit must not include the rejected write");
    node.shutdown(Duration::ZERO).await;
}

async fn transaction_with_rejected_call(node: &Node) -> (Queue, Transaction) {
    let full = node.create_queue("full", Definition { max_messages: 1, ..Definition::default() }).unwrap();
    full.push("x").await.unwrap();
    let mut transaction = node.transaction();
    transaction.produce(&[into("out", "before")]).unwrap();
    let error = transaction.produce(&[into("out", "1"), into("full", "1"), into("out", "2")]).unwrap_err();
    assert!(matches!(error, PublishError::Refused { why: Refused::QueueFull, .. }), "{error}");
    (node.queue("out").unwrap(), transaction)
}

/// If a queue rejects a message, that whole call is undone, but the transaction's earlier calls remain valid.
#[tokio::test]
async fn rejected_produce_rolls_back_only_that_call() {
    let disk = SimDisk::new();
    for node in [open(&disk).await, Node::builder().start().await.unwrap()] {
        let (out, transaction) = transaction_with_rejected_call(&node).await;
        assert_eq!(out.info().messages, 1);
        transaction.commit().await.unwrap();
        let mut worker = out.consume(10).unwrap();
        assert_eq!(next(&mut worker).await.text(), Some("before"));
        node.shutdown(Duration::ZERO).await;
    }
    let node = open(&disk).await;
    assert_eq!(node.queue("out").unwrap().info().messages, 1);
    node.shutdown(Duration::ZERO).await;
}

/// A dropped transaction has no effect.
#[tokio::test]
async fn dropped_transaction_has_no_effect() {
    let disk = SimDisk::new();
    for node in [open(&disk).await, Node::builder().start().await.unwrap()] {
        let source = node.queue("in").unwrap();
        let out = node.queue("out").unwrap();
        source.push("1").await.unwrap();
        let mut worker = source.consume(1).unwrap();
        let mut screen = node.subscribe("alarms/+", 10).unwrap();
        let mut transaction = node.transaction();
        let shown = IngressOutput { queue: None, message: Message::new("hot").topic("alarms/kitchen") };
        transaction.produce(&[into("out", "1"), shown]).unwrap();
        transaction.ack(next(&mut worker).await);
        assert_eq!(out.info().messages, 1);
        drop(transaction);
        node.publish(Message::new("behind it").topic("alarms/kitchen")).await.unwrap();
        assert_eq!(
            screen.next().await.unwrap().text(),
            Some("behind it"),
            "the dropped transaction's message must not be delivered"
        );
        assert_eq!((out.info().messages, next(&mut worker).await.attempt()), (0, 2));
        node.shutdown(Duration::ZERO).await;
    }
}

/// Messages published in a transaction reach subscribers and the queues bound to the topic.
#[tokio::test]
async fn transactional_publish_reaches_subscribers_and_bound_queues() {
    let node = Node::builder().start().await.unwrap();
    let bind = vec!["alarms/#".to_owned()];
    let log = node.create_queue("log", Definition { bind, ..Definition::default() }).unwrap();
    let mut screen = node.subscribe("alarms/+", 10).unwrap();
    let mut transaction = node.transaction();
    let message = Message::new("hot").topic("alarms/kitchen").hops(3).qos(2);
    transaction.produce(&[IngressOutput { queue: None, message }]).unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(screen.next().await.unwrap().text(), Some("hot"));
    let kept = next(&mut log.consume(1).unwrap()).await;
    assert_eq!((kept.topic(), kept.sent().hops, kept.sent().qos), ("alarms/kitchen", 3, 2));
    node.shutdown(Duration::ZERO).await;
}

/// A message dead-lettered in a transaction either becomes a dead letter with the reason, or is redelivered.
#[tokio::test]
async fn transactional_dead_letter_keeps_reason() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let source = node.queue("in").unwrap();
    source.push(Message::new("1").id("a").header("unit", "C")).await.unwrap();
    let mut worker = source.group("rule").unwrap().consume(1).unwrap();
    let mut transaction = node.transaction();
    transaction.dead_letter(next(&mut worker).await, "no number").unwrap();
    drop(transaction);
    assert_eq!(node.find_queue("$dead/in").map_or(0, |dead| dead.info().messages), 0);
    let mut transaction = node.transaction();
    transaction.dead_letter(next(&mut worker).await, "no number").unwrap();
    transaction.commit().await.unwrap();
    drop(worker);
    node.shutdown(Duration::ZERO).await;
    let node = open(&disk).await;
    assert_eq!(drain(&node, "in", "rule").await, Vec::<u64>::new());
    let dead = next(&mut node.queue("$dead/in").unwrap().consume(1).unwrap()).await;
    let why = dead.dead_letter().unwrap();
    assert_eq!((&*why.queue, &*why.group, why.reason, why.deliveries), ("in", "rule", "rule", 2));
    assert_eq!((dead.header("primer-reason"), dead.header("unit")), (Some("no number"), Some("C")));
    // Dead-lettering a dead letter deletes it, which is counted on commit.
    let given_up = || node.drops().get(primer::drops::Reason::RejectedByConsumer);
    let mut transaction = node.transaction();
    transaction.dead_letter(dead, "again").unwrap();
    assert_eq!(given_up(), 0);
    transaction.commit().await.unwrap();
    assert_eq!((given_up(), node.queue("$dead/in").unwrap().info().messages), (1, 0));
    node.shutdown(Duration::ZERO).await;
}

/// `check_capacity` and a push agree on expired messages.
#[tokio::test(start_paused = true)]
async fn capacity_check_ignores_expired_messages() {
    let node = Node::builder().start().await.unwrap();
    let single_slot = Definition { max_messages: 1, overflow: primer::Full::Reject, ..Definition::default() };
    let small = node.create_queue("small", single_slot).unwrap();
    assert!(small.backend().check_capacity(None, [10].into_iter()).is_ok());
    small.push(Message::new("1").ttl(Duration::from_millis(20))).await.unwrap();
    assert!(small.backend().check_capacity(None, [10].into_iter()).is_err());
    tokio::time::sleep(Duration::from_millis(40)).await;
    assert!(small.backend().check_capacity(None, [10].into_iter()).is_ok());
    small.push("2").await.unwrap();
}

/// Regression: a slow transaction that created a queue delayed writing the queue's record, so messages that others
/// pushed to it were lost in a crash.
#[tokio::test]
async fn push_to_queue_created_by_open_transaction_is_durable() {
    let disk = SimDisk::new().record();
    let node = open(&disk).await;
    let mut slow = node.transaction();
    slow.produce(&[into("new", "1")]).unwrap();
    node.queue("new").unwrap().push("2").await.unwrap();
    let mut crashes = CrashSimulator::default();
    disk.log().iter().for_each(|op| crashes.pass(op));
    let after = open(&SimDisk::of(crashes.cut(1))).await;
    assert_eq!(drain(&after, "new", "x").await, [2]);
    after.shutdown(Duration::ZERO).await;
    slow.commit().await.unwrap();
    node.shutdown(Duration::ZERO).await;
}

/// Tables survive restarts and enforce their limits.
#[tokio::test]
#[ignore = "slow"]
async fn tables_survive_restart_and_enforce_limits() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let table = node.table("settings");
    for (key, value) in [("b/2", "two"), ("a/1", "one"), ("b/1", "first"), ("c", "gone")] {
        table.set(key, Some(value.as_bytes())).unwrap().durable().await.unwrap();
    }
    table.set("c", None).unwrap().durable().await.unwrap();
    node.shutdown(Duration::ZERO).await;
    let node = open(&disk).await;
    let table = node.table("settings");
    let keys: Vec<String> = table.entries("b/").into_iter().map(|(key, _)| key).collect();
    assert_eq!((keys, table.get("c")), (vec!["b/1".to_owned(), "b/2".to_owned()], None));
    let large = vec![0; primer::limits::TABLE_VALUE_BYTES_MAX];
    assert!(table.set("x", Some(&[&large[..], &[1]].concat())).unwrap_err().to_string().contains("524288"));
    assert!(table.set("", Some(b"x")).unwrap_err().to_string().contains("1 to 1024"));
    let fits = (0..).take_while(|number| table.set(&format!("large/{number}"), Some(&large)).is_ok()).count();
    assert_eq!(fits, primer::limits::TABLE_BYTES_MAX / large.len() - 1);
    node.shutdown(Duration::ZERO).await;
}

/// Messages pushed in a transaction are not delivered before the commit, because a transaction that handles them could
/// then become durable first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactional_push_is_not_delivered_before_commit() {
    let node = open(&SimDisk::new()).await;
    let source = node.queue("in").unwrap();
    let left = node.queue("left").unwrap();
    let mut consumer = left.group("rule").unwrap().consume(7).unwrap();
    source.push("1").await.unwrap();
    left.push("0").await.unwrap();
    next(&mut consumer).await.ack().unwrap();
    let delivery = source.group("rule").unwrap().consume(1).unwrap().next().await.unwrap();
    let mut step = node.transaction();
    step.produce(&[into("left", "1")]).unwrap();
    step.produce(&[into("left", "2")]).unwrap();
    step.ack(delivery);
    let early = tokio::time::timeout(Duration::from_millis(100), consumer.next()).await;
    assert!(early.is_err(), "message was delivered before the commit");
    step.commit().await.unwrap();
    for text in ["1", "2"] {
        let delivery = next(&mut consumer).await;
        assert_eq!(delivery.text(), Some(text));
        delivery.ack().unwrap();
    }
    // A dropped transaction releases the queue as well.
    let mut step = node.transaction();
    step.produce(&[into("left", "3")]).unwrap();
    drop(step);
    left.push("4").await.unwrap();
    assert_eq!(next(&mut consumer).await.text(), Some("4"));
    node.shutdown(Duration::ZERO).await;
}

/// Regression: a transaction became durable before the earlier transaction whose message it had acknowledged. After a
/// crash, both were repeated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn chained_transactions_become_durable_in_order() {
    let mut cuts = 0;
    let mut moved = 0;
    for incarnation in 0..3 {
        let disk = SimDisk::new().record();
        let node = open(&disk).await;
        let source = node.queue("in").unwrap();
        let left = node.queue("left").unwrap();
        let mut first = source.group("rule").unwrap().consume(50).unwrap();
        let mut second = left.group("rule").unwrap().consume(50).unwrap();
        let messages: Vec<Message> = (0..200_u64).map(|number| number.to_string().into()).collect();
        source.push_all(&messages).await.into_iter().for_each(|receipt| assert!(receipt.is_ok()));
        let task_node = node.clone();
        let far = node.clone();
        let one = tokio::spawn(async move {
            for _ in 0..100 {
                step(&task_node, &mut first, &["left"], false).await;
            }
        });
        let two = tokio::spawn(async move {
            for _ in 0..100 {
                step(&far, &mut second, &["far"], false).await;
            }
        });
        one.await.unwrap();
        two.await.unwrap();
        let log = disk.log();
        node.shutdown(Duration::ZERO).await;
        let mut crashes = CrashSimulator::default();
        let mut random = Random::new(seed(60 + incarnation));
        for (at, op) in log.iter().enumerate() {
            if random.below(12) == 0 {
                let node = open(&SimDisk::of(crashes.cut(random.next_u64()))).await;
                let far = drain(&node, "far", "rule").await;
                let left = drain(&node, "left", "rule").await;
                let rest = drain(&node, "in", "rule").await;
                let all: Vec<u64> = far.iter().chain(&left).chain(&rest).copied().collect();
                let context = format!("incarnation {incarnation}, before operation {at}: {rest:?}, {left:?}, {far:?}");
                assert_eq!(all, (0..all.len() as u64).collect::<Vec<_>>(), "{context}");
                node.shutdown(Duration::ZERO).await;
                cuts += 1;
                moved += far.len();
            }
            crashes.pass(op);
        }
    }
    assert!(cuts > 60 && moved > 1_000, "too little activity: {cuts} crash points, {moved} moved");
}
