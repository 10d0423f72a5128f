//! Handles that are kept, dropped, shared or canceled at unusual moments.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{path::Path, sync::Arc, time::Duration};

use primer::{
    Definition, Delivery, Durability, GroupOptions, Mode, Node, Order, Queue,
    error::{PushError, QueueError, Refused},
};
use primer_scratch::ScratchDir;
use tokio::time::{Instant, timeout};

const SOON: Duration = Duration::from_millis(60);
const LONG: Duration = Duration::from_secs(10);

async fn node() -> Node {
    Node::builder().start().await.unwrap()
}

async fn push(queue: &Queue, payloads: impl IntoIterator<Item = &str>) {
    for text in payloads {
        queue.push(text).await.unwrap();
    }
}

async fn next(consumer: &mut primer::Consumer) -> Delivery {
    timeout(LONG, consumer.next()).await.expect("timed out waiting for a message").expect("the node is running")
}

async fn open(folder: &Path) -> Node {
    Node::builder().data_dir(folder).start().await.unwrap()
}

/// Regression: removing a group dropped the waker of a waiting consumer, which then waited forever.
#[tokio::test]
async fn group_removal_ends_waiting_consumer() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let mut worker = jobs.group("g").unwrap().consume(1).unwrap();
    let waiting = tokio::spawn(async move { worker.next().await.is_none() });
    tokio::time::sleep(SOON).await;
    jobs.group("g").unwrap().remove();
    assert!(timeout(LONG, waiting).await.expect("the consumer must be woken").unwrap());
}

/// Regression: group IDs are reused, so a handle to a removed group acted on a later group.
#[tokio::test]
async fn stale_group_handle_does_not_affect_new_group() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let old = jobs.group("old").unwrap();
    let older = jobs.group("old").unwrap();
    jobs.group("old").unwrap().remove();
    let new = jobs.group("new").unwrap();
    push(&jobs, ["a"]).await;
    assert!(old.info().is_none());
    assert!(matches!(old.consume(1), Err(QueueError::Unknown(_))));
    assert!(matches!(old.pull(1, Duration::ZERO).await, Err(QueueError::Unknown(_))));
    older.remove();
    assert_eq!(new.pull(1, LONG).await.unwrap().len(), 1, "the new group must not be removed");
}

/// Regression: two pulls on one handle shared a membership, so the second stole the first one's waker, and later its
/// credit.
#[tokio::test(start_paused = true)]
async fn concurrent_pulls_on_one_handle_do_not_interfere() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let group = Arc::new(jobs.group("g").unwrap());
    let pulls: Vec<_> = (0..4)
        .map(|_| {
            let group = Arc::clone(&group);
            tokio::spawn(async move {
                let pulled = group.pull(1, LONG).await.unwrap();
                let count = pulled.len();
                Delivery::ack_all(pulled);
                count
            })
        })
        .collect();
    tokio::time::sleep(SOON).await;
    for text in ["a", "b", "c", "d"] {
        push(&jobs, [text]).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let begun = Instant::now();
    for pull in pulls {
        assert_eq!(pull.await.unwrap(), 1);
    }
    assert!(begun.elapsed() < LONG / 2, "no pull should wait until its timeout");
    assert_eq!(jobs.info().messages, 0);
    assert!(group.info().unwrap().stats.consumers <= 1, "{:?}", group.info());
}

#[tokio::test]
async fn canceled_pull_holds_no_messages() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let group = jobs.group("g").unwrap();
    for _ in 0..100 {
        // The timeout cancels the pull.
        let _pulled = timeout(Duration::from_micros(50), group.pull(5, LONG)).await;
        jobs.push("x").await.unwrap();
        let pulled = group.pull(5, LONG).await.unwrap();
        assert_eq!((pulled.len(), pulled[0].attempt()), (1, 1));
        Delivery::ack_all(pulled);
    }
    let stats = group.info().unwrap().stats;
    assert_eq!((stats.pending, stats.leased), (0, 0));
}

/// Regression: a push to a deleted queue returned a receipt, but the message could never be consumed.
#[tokio::test]
async fn deleted_queue_rejects_all_operations() {
    for is_durable in [false, true] {
        let folder = ScratchDir::new("deleted");
        let node = if is_durable { open(&folder).await } else { node().await };
        let jobs = node.queue("jobs").unwrap();
        let group = jobs.group("g").unwrap();
        let mut worker = group.consume(1).unwrap();
        push(&jobs, ["a", "b"]).await;
        let held = next(&mut worker).await;
        assert_eq!(node.delete_queue("jobs").unwrap(), 2);
        assert!(held.ack().is_err());
        assert!(worker.next().await.is_none());
        let refused = jobs.push("c").await.unwrap_err();
        assert!(matches!(refused, PushError::Refused { why: Refused::Deleted, .. }), "{refused}");
        assert!(group.consume(1).is_err() && jobs.redefine(Definition::default()).is_err() && jobs.is_deleted());
        assert_eq!(node.delete_queue("jobs"), Err(QueueError::Unknown("jobs".into())));
        let again = node.queue("jobs").unwrap();
        push(&again, ["d"]).await;
        assert_eq!(next(&mut again.consume(1).unwrap()).await.text(), Some("d"));
        node.shutdown(Duration::ZERO).await;
    }
}

/// Regression: at-most-once messages wait for the disk before delivery, and separate tasks delivered them out of order.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn stored_at_most_once_messages_stay_in_order() {
    let folder = ScratchDir::new("once");
    let node = open(&folder).await;
    let jobs = node.queue("jobs").unwrap();
    let once = GroupOptions { mode: Mode::AtMostOnce, order: Order::Any };
    let mut worker = jobs.group_with("once", once, false).unwrap().consume(1_000).unwrap();
    const COUNT: usize = 20_000;
    let pushing = tokio::spawn(async move {
        let mut publisher = jobs.publisher("p", 1, 500);
        for number in 0..COUNT {
            publisher.send(number.to_string()).await.unwrap();
        }
        publisher.flush().await.unwrap();
    });
    for number in 0..COUNT {
        assert_eq!(next(&mut worker).await.text(), Some(&*number.to_string()));
    }
    pushing.await.unwrap();
    node.shutdown(Duration::ZERO).await;
}

/// Regression: a queue redefined as durable stayed in memory, but still acknowledged messages.
#[tokio::test]
async fn queue_redefined_as_durable_survives_restart() {
    let folder = ScratchDir::new("resync");
    let node = open(&folder).await;
    let memory = Definition { sync: Durability::Memory, ..Definition::default() };
    let jobs = node.create_queue("jobs", memory.clone()).unwrap();
    let group = jobs.group("g").unwrap();
    push(&jobs, ["before"]).await;
    assert!(!jobs.info().is_durable);
    jobs.pause();
    jobs.redefine(Definition::default()).unwrap();
    assert!(jobs.info().is_durable);
    push(&jobs, ["a", "b"]).await;
    jobs.resume();
    let pulled = group.pull(2, LONG).await.unwrap();
    assert_eq!(pulled[0].text(), Some("before"), "in-memory messages must still be delivered");
    Delivery::ack_all(pulled);
    assert!(jobs.redefine(memory).unwrap_err().to_string().contains("already stored on disk"));
    push(&jobs, ["c"]).await;
    node.shutdown(Duration::ZERO).await;
    drop((jobs, group, node));
    let node = open(&folder).await;
    let mut worker = node.queue("jobs").unwrap().group("g").unwrap().consume(10).unwrap();
    for text in ["b", "c"] {
        let job = next(&mut worker).await;
        assert_eq!(job.text(), Some(text));
        job.ack().unwrap();
    }
    assert!(timeout(SOON, worker.next()).await.is_err());
    node.shutdown(Duration::ZERO).await;
}

/// Regression: a consumer that joined while the node was stopping waited forever.
#[tokio::test]
async fn consumer_created_after_shutdown_ends_immediately() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let group = jobs.group("g").unwrap();
    push(&jobs, ["a"]).await;
    node.shutdown(Duration::ZERO).await;
    let mut worker = group.consume(1).unwrap();
    assert!(timeout(LONG, worker.next()).await.expect("an end").is_none());
    assert!(timeout(LONG, group.pull(1, Duration::from_secs(60))).await.expect("an end").unwrap().is_empty());
    let refused = jobs.push("b").await.unwrap_err();
    assert!(matches!(refused, PushError::Refused { why: Refused::Stopping, .. }));
}

/// Drops the group before the delivery, the queue before the consumer, and the node before everything else.
#[tokio::test]
async fn handles_can_be_dropped_in_any_order() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let group = jobs.group("g").unwrap();
    let mut worker = group.consume(2).unwrap();
    push(&jobs, ["a", "b"]).await;
    let a = next(&mut worker).await;
    let b = next(&mut worker).await;
    drop(group);
    drop(worker);
    drop(a); // its consumer is already dropped
    let mut other = jobs.consume(1).unwrap();
    let mut same = jobs.group("g").unwrap().consume(5).unwrap();
    drop((jobs, node));
    let again = next(&mut same).await;
    assert_eq!((again.text(), again.attempt()), (Some("a"), 2));
    b.ack().unwrap();
    again.ack().unwrap();
    next(&mut other).await.ack().unwrap();
}

/// Deliveries can be dropped after their runtime has shut down.
#[test]
fn deliveries_outlive_their_runtime() {
    let folder = ScratchDir::new("runtime");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (node, worker, held) = runtime.block_on(async {
        let node = open(&folder).await;
        let jobs = node.queue("jobs").unwrap();
        let once = GroupOptions { mode: Mode::AtMostOnce, order: Order::Any };
        let once = jobs.group_with("once", once, false).unwrap().consume(1).unwrap();
        let mut worker = jobs.consume(2).unwrap();
        push(&jobs, ["a", "b"]).await;
        let held = [next(&mut worker).await, next(&mut worker).await];
        (node, (worker, once), held)
    });
    runtime.shutdown_timeout(LONG);
    let [a, b] = held;
    drop(a);
    drop(b.ack().unwrap());
    drop(worker);
    drop(node);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let node = timeout(LONG, async {
            loop {
                match Node::builder().data_dir(&folder).start().await {
                    Ok(node) => return node,
                    Err(_) => tokio::time::sleep(SOON).await, // the store releases the directory when it is closed
                }
            }
        });
        let node = node.await.expect("dropping the last handle must release the directory");
        let mut worker = node.queue("jobs").unwrap().consume(2).unwrap();
        let a = next(&mut worker).await;
        assert!(a.text() == Some("a") && a.attempt() > 1);
        node.shutdown(Duration::ZERO).await;
    });
}

#[tokio::test]
async fn data_directory_is_exclusive_to_one_node() {
    let folder = ScratchDir::new("taken");
    let first = open(&folder).await;
    push(&first.queue("jobs").unwrap(), ["a"]).await;
    assert!(Node::builder().data_dir(&folder).start().await.is_err());
    let other = ScratchDir::new("other");
    let second = open(&other).await;
    push(&second.queue("jobs").unwrap(), ["b"]).await;
    first.shutdown(Duration::ZERO).await;
    assert_eq!(second.queue("jobs").unwrap().info().messages, 1);
    let again = open(&folder).await;
    assert_eq!(again.queue("jobs").unwrap().info().messages, 1);
    again.shutdown(Duration::ZERO).await;
    second.shutdown(Duration::ZERO).await;
}

#[tokio::test]
async fn handler_panic_causes_redelivery() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    push(&jobs, ["a"]).await;
    let group = jobs.group("g").unwrap();
    for attempt in 1..5 {
        let mut worker = group.consume(1).unwrap();
        let handler = tokio::spawn(async move {
            let job = worker.next().await.unwrap();
            assert_ne!(job.attempt(), attempt, "on purpose");
        });
        assert!(handler.await.is_err());
    }
    let mut worker = group.consume(1).unwrap();
    let job = next(&mut worker).await;
    assert_eq!(job.attempt(), 5);
    job.ack().unwrap();
}

/// Many short-lived consumers, groups and queues leave no state behind.
#[tokio::test]
#[ignore = "slow"]
async fn short_lived_groups_and_queues_leave_no_state() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let stays = jobs.group("stays").unwrap();
    push(&jobs, ["a"]).await;
    for round in 0..10_000 {
        let by_key = GroupOptions { mode: Mode::AtLeastOnce, order: Order::ByKey };
        let group = jobs.group_with(&format!("g{round}"), by_key, false).unwrap();
        let mut workers = [group.consume(1).unwrap(), group.consume(1).unwrap()];
        let job = workers.iter_mut().find_map(primer::Consumer::try_next).expect("one worker must have the job");
        match round % 3 {
            0 => drop(job),
            1 => drop(job.ack().unwrap()),
            _ => drop(workers),
        }
        group.remove();
    }
    for round in 0..1_000 {
        let name = format!("short/{round}");
        push(&node.queue(&name).unwrap(), ["x"]).await;
        node.delete_queue(&name).unwrap();
    }
    let info = jobs.info();
    assert_eq!((info.messages, info.groups.len(), node.queues(None, 10).len()), (1, 1, 1));
    assert_eq!(stays.info().unwrap().stats.pending, 1);
}

/// Errors must not mention brokers or protocol specification clauses, which mean nothing to users of embedded queues.
#[tokio::test]
async fn errors_do_not_mention_mqtt_or_broker() {
    let node = Node::builder().start().await.unwrap();
    let filter = node.subscribe("a/#/b", 1).unwrap_err().to_string();
    let topic = node.publish(primer::Message::new("x").topic("a/+")).await.unwrap_err().to_string();
    let jobs = node.queue("jobs").unwrap();
    node.shutdown(Duration::ZERO).await;
    let stopped = jobs.push("x").await.unwrap_err().to_string();
    for error in [filter, topic, stopped] {
        assert!(!error.contains("MQTT") && !error.contains("broker"), "{error}");
    }
}

/// Users once had to find `queue` among 64 methods, most of them for frontends. Those belong in `frontend::Backend`.
#[test]
fn node_has_at_most_25_public_methods() {
    let listing = include_str!("../public-api.txt");
    let node_section = listing.split("\n\n").find(|item| item.starts_with("// primer::Node\n")).unwrap();
    let count = node_section.matches(" fn ").count();
    assert!((20..=25).contains(&count), "{count} methods");
}
