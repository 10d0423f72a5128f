//! Failing disks: refused messages are not in their queues, and the node recovers with the disk.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{sync::Arc, time::Duration};

use crate::sim::{Error, Fault, SimDisk, What};
use primer::{
    Definition, Full, GroupOptions, Message, Mode, Node, Order, Receipt,
    error::{DiskError, Refused},
    internal::{
        frontend::{OfferOptions, Offered},
        storage,
        storage::Ticket,
    },
};
use primer_core::{
    message::{NEVER_MS, Parts},
    properties::{Property, put},
};

const LONG: Duration = Duration::from_secs(10);

async fn open(disk: &SimDisk) -> Node {
    Node::builder().disk(Arc::new(disk.clone())).start().await.unwrap()
}

fn break_disk(disk: &SimDisk) {
    disk.set_fault(Some(Fault { what: What::Any, after: 0, times: u64::MAX, error: Error::Eio }));
}

/// Retries a push until the disk accepts it.
async fn insist(queue: &primer::Queue, message: &Message) -> Receipt {
    let end = tokio::time::Instant::now() + LONG;
    loop {
        match queue.push(message.clone()).await {
            Ok(receipt) => return receipt,
            Err(error) => assert!(tokio::time::Instant::now() < end, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Regression: a message refused by the disk and sent again with the same identifier was acknowledged as a duplicate,
/// but was in no queue.
#[tokio::test]
async fn a_message_that_the_disk_refused_is_no_duplicate_when_it_comes_again() {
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
    let receipt = insist(&jobs, &message).await;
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

/// An at-most-once message is not delivered if the disk refuses to record the delivery. Regression: the consumer never
/// got its credit back.
#[tokio::test]
async fn a_consumer_of_messages_that_come_once_survives_the_disk() {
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
        tokio::time::timeout(Duration::from_millis(300), worker.next()).await.is_err(),
        "the disk does not know it"
    );
    disk.set_fault(None);
    insist(&jobs, &Message::new("c")).await;
    let c = tokio::time::timeout(LONG, worker.next()).await.expect("it has room").expect("the node runs");
    assert_eq!(c.text(), Some("c"));
    node.shutdown(Duration::ZERO).await;
}

/// Regression: a failed transaction returned a message that the disk had refused. A rule tried that message again for
/// ever, and got no other one.
#[tokio::test]
async fn a_failed_transaction_does_not_return_a_message_that_the_disk_has_refused() {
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
    assert_eq!(again.iter().map(|one| one.text().unwrap()).collect::<Vec<_>>(), ["stored"]);
    disk.set_fault(None);
    insist(&jobs, &Message::new("next")).await;
    assert_eq!(tokio::time::timeout(LONG, worker.next()).await.unwrap().unwrap().text(), Some("next"));
    node.shutdown(Duration::ZERO).await;
}

/// Regression: after a failure, a publisher confirmed a number although an earlier message was missing.
#[tokio::test]
async fn a_publisher_confirms_nothing_beyond_a_gap() {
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
    insist(&jobs, &Message::new("disk")).await;
    publisher.send("3").await.unwrap();
    publisher.flush().await.unwrap();
    assert_eq!(publisher.confirmed(), 1, "2 is missing");
    node.shutdown(Duration::ZERO).await;
}

/// Cancelling a flush loses no confirmation.
#[tokio::test]
async fn a_flush_that_is_cancelled_is_taken_up_again() {
    let node = open(&SimDisk::new()).await;
    let jobs = node.queue("jobs").unwrap();
    let mut publisher = jobs.publisher("p", 1, 10);
    for number in 1..=10 {
        publisher.send(number.to_string()).await.unwrap();
        let cancelled = publisher.flush();
        let mut cancelled = std::pin::pin!(cancelled);
        let cx = &mut std::task::Context::from_waker(std::task::Waker::noop());
        // The future is pending, because it waits for the disk.
        let _pending = Future::poll(cancelled.as_mut(), cx);
    }
    publisher.flush().await.unwrap();
    assert_eq!(publisher.confirmed(), 10);
    assert_eq!(jobs.info().messages, 10);
    node.shutdown(Duration::ZERO).await;
}

/// Both queues refuse messages on a full disk. Regression: moved messages had left the first queue by then and were in
/// neither queue, although the move reported them as still there.
#[tokio::test]
#[ignore = "slow"]
async fn what_cannot_be_moved_stays_where_it_was() {
    async fn open(disk: SimDisk) -> Node {
        let small = storage::Options { budget_bytes: storage::BUDGET_BYTES_MIN, evicts: false, ..Default::default() };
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
    // A queue that rejects leaves a share of the disk to queues that drop their oldest messages. Those take the rest.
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

/// Offers a message as a frontend does, without writing the message to the store.
fn offer_and_forget(queue: &primer::Queue, id: &str) {
    let mut properties = Vec::new();
    assert!(put(&mut properties, Property::User("primer-id", id)));
    let parts = Parts { topic: "$queue/jobs", properties: &properties, payload: b"lost", expires_at_ms: NEVER_MS };
    let ticket = Arc::new(Ticket::new());
    let offered = queue
        .backend()
        .offer(
            &primer_core::message::Message::new(&parts),
            OfferOptions { ticket: Some(&ticket), ..OfferOptions::default() },
        )
        .unwrap();
    assert!(matches!(offered, Offered::ToStore { .. }));
}

async fn killed(disk: &SimDisk) -> (SimDisk, Node) {
    let disk = SimDisk::of(disk.snapshot());
    let node = open(&disk).await;
    (disk, node)
}

/// Regression: a group acknowledged a message that never reached the disk. After a restart, the next message got the
/// same position and was lost for this group at the following start.
#[tokio::test]
async fn no_message_gets_a_position_that_a_group_is_done_with() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    let a = jobs.group("a").unwrap();
    let _b = jobs.group("b").unwrap();
    jobs.push("first").await.unwrap();
    offer_and_forget(&jobs, "1");
    for delivery in a.pull(2, LONG).await.unwrap() {
        delivery.ack().unwrap().durable().await.unwrap();
    }
    let (disk, node) = killed(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    jobs.push("second").await.unwrap();
    let (_disk, node) = killed(&disk).await;
    let pulled = node.queue("jobs").unwrap().group("a").unwrap().pull(2, LONG).await.unwrap();
    assert_eq!(pulled.iter().filter_map(|delivery| delivery.text()).collect::<Vec<_>>(), ["second"]);
}

/// Regression: the disk had the identifier of a message but not the message itself. The publisher sent it again and was
/// told that it was a duplicate.
#[tokio::test]
async fn an_identifier_without_its_message_is_not_known_after_a_crash() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let jobs = node
        .create_queue("jobs", Definition { dedupe_window: Duration::from_millis(60_000), ..Definition::default() })
        .unwrap();
    let group = jobs.group("g").unwrap();
    offer_and_forget(&jobs, "1");
    jobs.push(Message::new("other").id("2")).await.unwrap();
    let (disk, node) = killed(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    assert!(!jobs.push(Message::new("again").id("1")).await.unwrap().is_duplicate());
    assert!(jobs.push(Message::new("other").id("2")).await.unwrap().is_duplicate());
    drop(group);
    let (_disk, node) = killed(&disk).await;
    let jobs = node.queue("jobs").unwrap();
    assert!(jobs.push(Message::new("again").id("1")).await.unwrap().is_duplicate());
    let pulled = jobs.group("g").unwrap().pull(5, LONG).await.unwrap();
    assert_eq!(pulled.iter().filter_map(|delivery| delivery.text()).collect::<Vec<_>>(), ["other", "again"]);
}

/// Regression: when one group rejected a message that another group still needed, the store deleted the message, and it
/// was missing after a restart.
#[tokio::test]
async fn what_one_group_gives_up_stays_for_the_others() {
    for is_cold in [false, true] {
        let disk = SimDisk::new();
        let node = open(&disk).await;
        let jobs = node.queue("jobs").unwrap();
        let a = jobs.group("a").unwrap();
        let b = jobs.group("b").unwrap();
        jobs.push("bad").await.unwrap();
        jobs.push("good").await.unwrap();
        drop((a, b));
        let (disk, node) = if is_cold { killed(&disk).await } else { (disk, node) };
        let jobs = node.queue("jobs").unwrap();
        let mut pulled = jobs.group("a").unwrap().pull(1, LONG).await.unwrap();
        let settled = pulled.pop().unwrap().reject("bad").unwrap();
        settled.durable().await.unwrap();
        let dead = node.dead_letters("jobs").unwrap();
        while dead.info().messages == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        jobs.push("later").await.unwrap();
        let (_disk, node) = killed(&disk).await;
        let jobs = node.queue("jobs").unwrap();
        assert_eq!(jobs.info().messages, 3, "cold: {is_cold}");
        let pulled = jobs.group("b").unwrap().pull(3, LONG).await.unwrap();
        assert_eq!(pulled.iter().filter_map(|one| one.text()).collect::<Vec<_>>(), ["bad", "good", "later"]);
        let pulled = jobs.group("a").unwrap().pull(3, LONG).await.unwrap();
        assert_eq!(pulled.iter().filter_map(|one| one.text()).collect::<Vec<_>>(), ["good", "later"]);
        assert_eq!(node.dead_letters("jobs").unwrap().info().messages, 1);
    }
}

/// Regression: the same before the message was written. It was never written, although the publisher got a
/// confirmation.
#[tokio::test]
async fn what_one_group_gives_up_at_once_is_written_for_the_others() {
    let disk = SimDisk::new();
    let gather = storage::Options { gather: Duration::from_millis(300), ..storage::Options::default() };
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
    let (_disk, node) = killed(&disk).await;
    let pulled = node.queue("jobs").unwrap().group("b").unwrap().pull(2, LONG).await.unwrap();
    assert_eq!(pulled.iter().filter_map(|one| one.text()).collect::<Vec<_>>(), ["bad", "later"]);
}

#[tokio::test]
async fn a_wait_for_the_disk_says_why_it_has_failed() {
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
async fn a_full_disk_is_told_from_a_broken_one() {
    let disk = SimDisk::new();
    let node = open(&disk).await;
    let settings = node.table("settings");
    node.sync().await.unwrap();
    disk.set_fault(Some(Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace }));
    assert_eq!(settings.set("limit", Some(b"80")).unwrap().durable().await, Err(DiskError::Full));
}

#[tokio::test]
async fn a_shutdown_reports_unsettled_messages_and_closes_the_store() {
    let node = open(&SimDisk::new()).await;
    let jobs = node.queue("jobs").unwrap();
    jobs.push("a").await.unwrap();
    let job = jobs.consume(1).unwrap().next().await.unwrap();
    let report = node.shutdown(Duration::ZERO).await;
    assert_eq!((report.unsettled, report.disk_error), (1, None));
    assert_eq!(job.ack().unwrap().durable().await, Err(DiskError::Closed));
}
