//! Disk failures: rejected messages don't end up in their queues, and the node recovers when the disk does.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};

use crate::sim::{Error, Fault, SimDisk, What};
use primer::{
    Definition, Full, GroupOptions, Message, Mode, Node, Order, Receipt, StoreOptions,
    error::{DiskError, Refused},
    frontend::{
        publish::{OfferOptions, OfferOutcome},
        storage::{self, Ticket},
    },
};
use primer_core::{
    message::{MessageParts, NEVER_MS},
    properties::{MessageProperty, put},
};
use tokio::time::timeout;

const BRIEF: Duration = Duration::from_millis(20);
const LONG: Duration = Duration::from_secs(10);

async fn open(disk: &SimDisk) -> Node {
    Node::builder().disk(Arc::new(disk.clone())).start().await.unwrap()
}

fn break_disk(disk: &SimDisk) {
    disk.set_fault(Some(Fault { what: What::Any, after: 0, times: u64::MAX, error: Error::Eio }));
}

/// Retries a push until the disk accepts it.
async fn push_with_retry(queue: &primer::Queue, message: &Message) -> Receipt {
    let end = tokio::time::Instant::now() + LONG;
    loop {
        match queue.push(message.clone()).await {
            Ok(receipt) => return receipt,
            Err(error) => assert!(tokio::time::Instant::now() < end, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Regression: a message rejected by the disk and resent with the same ID was acknowledged as a duplicate, but was not
/// in any queue.
#[tokio::test]
async fn retry_after_disk_failure_is_not_duplicate() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let jobs = node
        .create_queue("jobs", Definition { dedupe_window: Duration::from_millis(60_000), ..Definition::default() })
        .unwrap();
    jobs.push(Message::new("a").id("a")).await.unwrap();
    break_disk(&disk);
    let message = Message::new("b").id("b");
    jobs.push(message.clone()).await.unwrap_err();
    disk.set_fault(None);
    let receipt = push_with_retry(&jobs, &message).await;
    assert!(!receipt.is_duplicate());
    assert!(jobs.push(message.clone()).await.unwrap().is_duplicate());
    assert_eq!(jobs.info().messages, 2);
    node.shutdown(Duration::ZERO).await;
    let node = open(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    assert_eq!(jobs.info().messages, 2);
    assert!(jobs.push(message).await.unwrap().is_duplicate());
    node.shutdown(Duration::ZERO).await;
}

/// An at-most-once message is not delivered if the disk fails to record the delivery. Regression: the consumer never
/// got its credit back.
#[tokio::test]
async fn at_most_once_consumer_recovers_from_disk_failure() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    let once = GroupOptions { mode: Mode::AtMostOnce, order: Order::Any };
    let group = jobs.group_with("once", once, false).unwrap();
    jobs.push("a").await.unwrap();
    jobs.push("b").await.unwrap();
    break_disk(&disk);
    let mut worker = group.consume(2).unwrap();
    assert!(
        timeout(Duration::from_millis(300), worker.next()).await.is_err(),
        "delivery must wait until it is recorded on disk"
    );
    disk.set_fault(None);
    push_with_retry(&jobs, &Message::new("c")).await;
    let c =
        timeout(LONG, worker.next()).await.expect("the consumer must regain its credit").expect("the node is running");
    assert_eq!(c.text(), Some("c"));
    node.shutdown(Duration::ZERO).await;
}

/// Regression: a failed transaction returned a message that the disk had rejected. A rule retried that message forever
/// and never received another.
#[tokio::test]
async fn failed_transaction_omits_unwritten_deliveries() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    let mut worker = jobs.consume(2).unwrap();
    jobs.push("stored").await.unwrap();
    let mut step = node.transaction();
    step.ack(worker.next().await.unwrap());
    disk.set_stalled(true);
    let (pushed, ()) = tokio::join!(jobs.push("refused"), async {
        step.ack(worker.next().await.unwrap());
        break_disk(&disk);
        disk.set_stalled(false);
    });
    pushed.unwrap_err();
    let again = step.commit().await.unwrap_err().deliveries;
    assert_eq!(again.iter().map(|delivery| delivery.text().unwrap()).collect::<Vec<_>>(), ["stored"]);
    disk.set_fault(None);
    push_with_retry(&jobs, &Message::new("next")).await;
    assert_eq!(timeout(LONG, worker.next()).await.unwrap().unwrap().text(), Some("next"));
    node.shutdown(Duration::ZERO).await;
}

/// Regression: after a failure, a publisher confirmed a sequence number even though an earlier message was missing.
#[tokio::test]
async fn publisher_does_not_confirm_past_gap() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    let mut publisher = jobs.publisher("p", 1, 10);
    publisher.send("1").await.unwrap();
    publisher.flush().await.unwrap();
    break_disk(&disk);
    publisher.send("2").await.unwrap();
    publisher.flush().await.unwrap_err();
    disk.set_fault(None);
    push_with_retry(&jobs, &Message::new("disk")).await;
    publisher.send("3").await.unwrap();
    publisher.flush().await.unwrap();
    assert_eq!(publisher.confirmed(), 1, "must not confirm past missing message 2");
    node.shutdown(Duration::ZERO).await;
}

/// Canceling a flush doesn't lose any confirmations.
#[tokio::test]
async fn canceled_flush_loses_no_confirmations() {
    let node = open(&SimDisk::new()).await;
    let jobs = node.queue("jobs").unwrap();
    let mut publisher = jobs.publisher("p", 1, 10);
    for number in 1..=10 {
        publisher.send(number.to_string()).await.unwrap();
        let cancelled = publisher.flush();
        let mut cancelled = std::pin::pin!(cancelled);
        let cx = &mut std::task::Context::from_waker(std::task::Waker::noop());
        // The future is pending because it is waiting for the disk.
        let _pending = Future::poll(cancelled.as_mut(), cx);
    }
    publisher.flush().await.unwrap();
    assert_eq!(publisher.confirmed(), 10);
    assert_eq!(jobs.info().messages, 10);
    node.shutdown(Duration::ZERO).await;
}

/// Both queues reject messages when the disk is full. Regression: the messages had already left the source queue and
/// ended up in neither, although the move reported them as still there.
#[tokio::test]
#[ignore = "slow"]
async fn move_on_full_disk_leaves_messages_in_source() {
    async fn open(disk: SimDisk) -> Node {
        let small = StoreOptions { budget_bytes: storage::BUDGET_BYTES_MIN, evicts: false, ..Default::default() };
        Node::builder().disk(Arc::new(disk)).store(small).start().await.unwrap()
    }
    let disk = SimDisk::new();
    let node = open(disk.clone()).await;
    let jobs = node.queue("jobs").unwrap();
    let later = node.queue("later").unwrap();
    let mut pushed = 0;
    while jobs.push(vec![b'x'; 60_000]).await.is_ok() {
        pushed += 1;
    }
    assert!(pushed > 100, "{pushed}");
    // A rejecting queue leaves a share of the disk for drop-oldest queues. Use one of those to fill the rest.
    let latest = Definition { overflow: Full::DropOldest, ..Definition::default() };
    let latest = node.create_queue("latest", latest).unwrap();
    while latest.push(vec![b'x'; 60_000]).await.is_ok() {}
    let moved = jobs.move_to(Some(&later), 20).await.unwrap();
    assert_eq!((moved.moved, moved.refused), (0, 20));
    assert_eq!((jobs.info().messages, later.info().messages), (pushed, 0));
    let _ = node.sync().await; // the last commit may be that of the refused push
    let node = open(SimDisk::of(disk.snapshot())).await;
    assert_eq!(node.queue("jobs").unwrap().info().messages, pushed);
    assert_eq!(node.queue("later").unwrap().info().messages, 0);
}

/// Offers a message like a frontend does.
fn offer(queue: &primer::Queue, id: &str) -> OfferOutcome {
    let mut properties = Vec::new();
    assert!(put(&mut properties, MessageProperty::User("primer-id", id)));
    let parts =
        MessageParts { topic: "$queue/jobs", properties: &properties, payload: b"lost", expires_at_ms: NEVER_MS };
    let ticket = Arc::new(Ticket::new());
    queue
        .backend()
        .offer(
            &primer_core::message::Message::new(&parts),
            OfferOptions { ticket: Some(&ticket), ..OfferOptions::default() },
        )
        .unwrap()
}

/// Offers a new message, but never writes it to the store.
fn offer_without_writing(queue: &primer::Queue, id: &str) {
    assert!(matches!(offer(queue, id), OfferOutcome::ToStore { .. }));
}

async fn reopen_after_crash(disk: &SimDisk) -> (SimDisk, Node) {
    let disk = SimDisk::of(disk.snapshot());
    let node = open(&disk).await;
    (disk, node)
}

/// Regression: a group acknowledged a message that never reached the disk. After a restart, the next message reused its
/// position, and the group lost that message at the following restart.
#[tokio::test]
async fn settled_position_is_not_reused_after_crash() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    let a = jobs.group("a").unwrap();
    let _b = jobs.group("b").unwrap();
    jobs.push("first").await.unwrap();
    offer_without_writing(&jobs, "1");
    for delivery in a.pull(2, LONG).await.unwrap() {
        delivery.ack().unwrap().durable().await.unwrap();
    }
    let (disk, node) = reopen_after_crash(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    jobs.push("second").await.unwrap();
    let (_disk, node) = reopen_after_crash(&disk).await;
    let pulled = node.queue("jobs").unwrap().group("a").unwrap().pull(2, LONG).await.unwrap();
    assert_eq!(pulled.iter().filter_map(|delivery| delivery.text()).collect::<Vec<_>>(), ["second"]);
}

/// Regression: a message's ID reached the disk but the message didn't. When the publisher resent it, it was reported as
/// a duplicate.
#[tokio::test]
async fn id_of_unwritten_message_is_forgotten_after_crash() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let jobs = node
        .create_queue("jobs", Definition { dedupe_window: Duration::from_millis(60_000), ..Definition::default() })
        .unwrap();
    let group = jobs.group("g").unwrap();
    offer_without_writing(&jobs, "1");
    jobs.push(Message::new("other").id("2")).await.unwrap();
    let (disk, node) = reopen_after_crash(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    assert!(!jobs.push(Message::new("again").id("1")).await.unwrap().is_duplicate());
    assert!(jobs.push(Message::new("other").id("2")).await.unwrap().is_duplicate());
    drop(group);
    let (_disk, node) = reopen_after_crash(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    assert!(jobs.push(Message::new("again").id("1")).await.unwrap().is_duplicate());
    let pulled = jobs.group("g").unwrap().pull(5, LONG).await.unwrap();
    assert_eq!(pulled.iter().filter_map(|delivery| delivery.text()).collect::<Vec<_>>(), ["other", "again"]);
}

/// Regression: a duplicate was acknowledged while its original had not been submitted to the store. A crash or a
/// rollback then lost the message.
#[tokio::test]
async fn duplicate_shares_outcome_of_unwritten_original() {
    for is_committed in [false, true] {
        let disk = SimDisk::new();
        let node = open(&disk).await;
        let jobs = node.create_queue("jobs", Definition { dedupe_window: LONG * 6, ..Definition::default() }).unwrap();
        let mut original = node.transaction();
        original.push("jobs", Message::new("original").id("1")).unwrap();

        let (pushed, ()) = tokio::join!(biased; jobs.push(Message::new("retry").id("1")), async {
            let OfferOutcome::Deferred(offered) = offer(&jobs, "1") else { panic!("the duplicate must wait") };
            node.sync().await.unwrap();
            assert!(!offered.is_complete());
            if is_committed {
                original.commit().await.unwrap();
            } else {
                drop(original);
            }
            assert_eq!(offered.wait().await.is_ok(), is_committed);
        });
        assert_eq!(pushed.ok().map(|receipt| receipt.is_duplicate()), is_committed.then_some(true));

        assert_eq!(jobs.push(Message::new("retry").id("1")).await.unwrap().is_duplicate(), is_committed);
        let (_disk, node) = reopen_after_crash(&disk).await;
        assert_eq!(node.queue("jobs").unwrap().info().messages, 1);
    }
}

fn create_deduplicating_queue(node: &Node) -> primer::Queue {
    node.create_queue("jobs", Definition { dedupe_window: LONG * 6, ..Definition::default() }).unwrap()
}

fn transaction_with(node: &Node, ids: &[&str]) -> primer::Transaction {
    let mut transaction = node.transaction();
    for id in ids {
        transaction.push("jobs", Message::new(*id).id(*id)).unwrap();
    }
    transaction
}

/// Regression: a transaction skipped a duplicate whose original was then rolled back. Its source was acknowledged, and
/// its result was lost.
#[tokio::test]
async fn transaction_pushes_duplicate_if_original_rolls_back() {
    for (is_committed, is_lazy) in [(false, false), (false, true), (true, false), (true, true)] {
        let disk = SimDisk::new();
        let node = open(&disk).await;
        create_deduplicating_queue(&node);
        let orders = node.queue("orders").unwrap();
        orders.push("order").await.unwrap();
        let original = transaction_with(&node, &["1"]);
        let mut duplicate = transaction_with(&node, &["1"]);
        duplicate.ack(orders.group("default").unwrap().pull(1, LONG).await.unwrap().remove(0));

        let commit = async { if is_lazy { duplicate.commit_lazily().await } else { duplicate.commit().await } };
        let (result, ()) = tokio::join!(biased; commit, async {
            node.sync().await.unwrap();
            if is_committed { original.commit().await.unwrap() } else { drop(original) }
        });
        result.unwrap();
        node.sync().await.unwrap();
        let (_disk, node) = reopen_after_crash(&disk).await;
        assert_eq!(["orders", "jobs"].map(|name| node.queue(name).unwrap().info().messages), [0, 1]);
    }
}

/// Three transactions push overlapping IDs in a random order, and then commit concurrently or roll back. This includes
/// transactions that duplicate each other's messages, and in-memory queues, which used to keep rolled-back IDs.
#[tokio::test]
async fn overlapping_transactions_enqueue_each_committed_id_once() {
    for seed in 0..60 {
        let mut random = primer_random::Random::new(seed);
        let is_durable = seed % 2 == 0;
        let node = if is_durable { open(&SimDisk::new()).await } else { Node::builder().start().await.unwrap() };
        let jobs = create_deduplicating_queue(&node);
        let mut transactions = [(); 3].map(|()| (node.transaction(), random.below(3) > 0));
        let mut expected = BTreeSet::new();
        for _ in 0..8 {
            let (transaction, is_committed) = &mut transactions[random.below(3) as usize];
            let id = random.below(4).to_string();
            transaction.push("jobs", Message::new(id.as_str()).id(id.as_str())).unwrap();
            expected.extend(is_committed.then_some(id));
        }

        let [first, second, third] = transactions.map(async |(transaction, is_committed)| {
            if is_committed {
                transaction.commit().await.unwrap();
            }
        });
        timeout(LONG, async { tokio::join!(first, second, third) }).await.expect("deadlock");
        let pulled = jobs.group("default").unwrap().pull(10, Duration::ZERO).await.unwrap();
        let mut ids: Vec<_> = pulled.iter().filter_map(|delivery| delivery.text()).collect();
        ids.sort_unstable();
        assert_eq!(ids, Vec::from_iter(&expected), "seed {seed}");
    }
}

/// Regression: a transaction that only pushed a duplicate reported success without waiting for the original's write.
#[tokio::test]
async fn transaction_with_duplicate_waits_until_original_is_durable() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    create_deduplicating_queue(&node);
    node.sync().await.unwrap();
    disk.set_stalled(true);
    let mut original = pin!(transaction_with(&node, &["1"]).commit());
    assert!(timeout(BRIEF, &mut original).await.is_err());
    let mut duplicate = pin!(transaction_with(&node, &["1"]).commit());
    let is_waiting = timeout(BRIEF, &mut duplicate).await.is_err();
    disk.set_stalled(false);
    assert!(is_waiting, "the duplicate must wait for the sync");
    tokio::try_join!(original, duplicate).unwrap();
}

/// Regression: when one group rejected a message that another group still needed, the store deleted the message, and it
/// was missing after a restart.
#[tokio::test]
async fn reject_by_one_group_keeps_message_for_others() {
    for is_cold in [false, true] {
        let disk = SimDisk::new();
        let node = open(&disk).await;
        let jobs = node.queue("jobs").unwrap();
        let a = jobs.group("a").unwrap();
        let b = jobs.group("b").unwrap();
        jobs.push("bad").await.unwrap();
        jobs.push("good").await.unwrap();
        drop((a, b));
        let (disk, node) = if is_cold { reopen_after_crash(&disk).await } else { (disk, node) };
        let jobs = node.queue("jobs").unwrap();
        let mut pulled = jobs.group("a").unwrap().pull(1, LONG).await.unwrap();
        let settled = pulled.pop().unwrap().reject("bad").unwrap();
        settled.durable().await.unwrap();
        let dead = node.dead_letters("jobs").unwrap();
        while dead.info().messages == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        jobs.push("later").await.unwrap();
        let (_disk, node) = reopen_after_crash(&disk).await;
        let jobs = node.queue("jobs").unwrap();
        assert_eq!(jobs.info().messages, 3, "cold: {is_cold}");
        let pulled = jobs.group("b").unwrap().pull(3, LONG).await.unwrap();
        assert_eq!(pulled.iter().filter_map(|delivery| delivery.text()).collect::<Vec<_>>(), ["bad", "good", "later"]);
        let pulled = jobs.group("a").unwrap().pull(3, LONG).await.unwrap();
        assert_eq!(pulled.iter().filter_map(|delivery| delivery.text()).collect::<Vec<_>>(), ["good", "later"]);
        assert_eq!(node.dead_letters("jobs").unwrap().info().messages, 1);
    }
}

/// Regression: the same bug, but before the message was written. It was never written, even though the publisher
/// received a confirmation.
#[tokio::test]
async fn reject_before_write_still_stores_message_for_others() {
    let disk = SimDisk::new();
    let gather = StoreOptions { gather: Duration::from_millis(300), ..StoreOptions::default() };
    let node = Node::builder().disk(Arc::new(disk.clone())).store(gather).start().await.unwrap();
    let jobs = node.queue("jobs").unwrap();
    let a = jobs.group("a").unwrap();
    let _b = jobs.group("b").unwrap();
    let mut worker = a.consume(1).unwrap();
    let pushing = tokio::spawn({
        let jobs = jobs.clone();
        async move { jobs.push("bad").await }
    });
    drop(worker.next().await.unwrap().reject("bad").unwrap());
    pushing.await.unwrap().unwrap();
    jobs.push("later").await.unwrap();
    let (_disk, node) = reopen_after_crash(&disk).await;
    let pulled = node.queue("jobs").unwrap().group("b").unwrap().pull(2, LONG).await.unwrap();
    assert_eq!(pulled.iter().filter_map(|delivery| delivery.text()).collect::<Vec<_>>(), ["bad", "later"]);
}

#[tokio::test]
async fn durability_errors_report_disk_failure() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    jobs.push("a").await.unwrap();
    let job = jobs.consume(1).unwrap().next().await.unwrap();
    break_disk(&disk);
    let error = job.ack().unwrap().durable().await.unwrap_err();
    assert!(matches!(&error, DiskError::Failed(text) if text.contains("os error 5")), "{error}");

    let mut transaction = node.transaction();
    transaction.set(&node.table("settings"), "limit", Some(b"80".to_vec())).unwrap();
    assert_eq!(transaction.commit().await.unwrap_err().why, Refused::DiskFailed);

    let report = node.shutdown(Duration::ZERO).await;
    assert!(matches!(report.disk_error, Some(DiskError::Failed(_))), "{report:?}");
}

#[tokio::test]
async fn out_of_space_is_reported_as_disk_full() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let settings = node.table("settings");
    node.sync().await.unwrap();
    disk.set_fault(Some(Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace }));
    assert_eq!(settings.set("limit", Some(b"80")).unwrap().durable().await, Err(DiskError::Full));
}

#[tokio::test]
async fn shutdown_reports_unsettled_messages_and_closes_store() {
    let node = open(&SimDisk::new()).await;
    let jobs = node.queue("jobs").unwrap();
    jobs.push("a").await.unwrap();
    let job = jobs.consume(1).unwrap().next().await.unwrap();
    let report = node.shutdown(Duration::ZERO).await;
    assert_eq!((report.unsettled, report.disk_error), (1, None));
    assert_eq!(job.ack().unwrap().durable().await, Err(DiskError::Closed));
}
