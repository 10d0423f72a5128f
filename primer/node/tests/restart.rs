//! Restoring queues from a data directory after a restart.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{path::Path, time::Duration};

use primer::{
    Browse, BrowseFrom, Definition, Delivery, Durability, Full, GroupOptions, Message, Mode, Node, Order, Queue,
};
use primer_scratch::ScratchDir;

const LONG: Duration = Duration::from_secs(10);

async fn open(folder: &Path) -> Node {
    Node::builder().data_dir(folder).start().await.unwrap()
}

async fn stop(node: Node) {
    node.shutdown(Duration::ZERO).await;
}

async fn take(queue: &Queue, group: &str, count: usize) -> Vec<Delivery> {
    let mut consumer = queue.group(group).unwrap().consume(100).unwrap();
    let mut taken = Vec::new();
    while taken.len() < count {
        taken.push(tokio::time::timeout(LONG, consumer.next()).await.expect("in time").expect("runs"));
    }
    taken
}

fn payloads(deliveries: &[Delivery]) -> Vec<&str> {
    deliveries.iter().map(|delivery| delivery.text().unwrap()).collect()
}

#[tokio::test]
async fn messages_and_group_progress_survive_restart() {
    let folder = ScratchDir::new("groups");
    let node = open(&folder).await;
    let jobs = node.queue("jobs").unwrap();
    let a = jobs.group("a").unwrap();
    let b = jobs.group("b").unwrap();
    for n in 0..6 {
        jobs.push(Message::new(n.to_string()).header("n", "x").priority(4)).await.unwrap();
    }
    for delivery in take(&jobs, "a", 3).await {
        delivery.ack().unwrap().durable().await.unwrap();
    }
    for delivery in take(&jobs, "b", 1).await {
        delivery.ack().unwrap().durable().await.unwrap();
    }
    drop((a, b));
    stop(node).await;

    let node = open(&folder).await;
    let jobs = node.find_queue("jobs").expect("the queue must survive the restart");
    let info = jobs.info();
    let pending: Vec<_> = info.groups.iter().map(|group| (&*group.name, group.stats.pending)).collect();
    assert_eq!((info.messages, pending), (5, vec![("a", 3), ("b", 5)]));
    let left = take(&jobs, "a", 3).await;
    assert_eq!((payloads(&left), left[0].header("n")), (vec!["3", "4", "5"], Some("x")));
    let other = take(&jobs, "b", 5).await;
    assert_eq!(payloads(&other), ["1", "2", "3", "4", "5"]);
    jobs.push("6").await.unwrap();
    assert_eq!(Delivery::ack_all(left.into_iter().chain(other)), 0);
    stop(node).await;

    let node = open(&folder).await;
    let jobs = node.find_queue("jobs").unwrap();
    assert_eq!(payloads(&take(&jobs, "a", 1).await), ["6"]);
    stop(node).await;
}

#[tokio::test]
async fn attempts_accumulate_across_restarts_until_dead_lettered() {
    let folder = ScratchDir::new("attempts");
    let definition = Definition { max_deliveries: 4, ..Definition::default() };
    let node = open(&folder).await;
    let jobs = node.create_queue("jobs", definition.clone()).unwrap();
    jobs.push("poison").await.unwrap();
    drop(take(&jobs, "default", 1).await);
    let again = take(&jobs, "default", 1).await;
    assert_eq!(again[0].attempt(), 2);
    std::mem::forget(again); // the process ends while it holds the message
    stop(node).await;

    // A restored message may have caused the crash, so its deliveries are counted starting with the first.
    for attempt in 3..=4 {
        let next = copy(&folder);
        std::fs::remove_dir_all(&folder).unwrap();
        std::fs::rename(&next, &folder).unwrap();
        let node = open(&folder).await;
        let jobs = node.create_queue("jobs", definition.clone()).unwrap();
        let again = take(&jobs, "default", 1).await;
        assert_eq!(again[0].attempt(), attempt);
        std::mem::forget(again);
        stop(node).await;
    }
    let next = copy(&folder);
    let node = open(&next).await;
    let jobs = node.find_queue("jobs").unwrap();
    assert_eq!(count_deliveries(&jobs).await, 0, "delivery must stop after four attempts");
    let dead = node.find_queue("$dead/jobs").expect("the message must be dead-lettered");
    assert_eq!((jobs.info().messages, dead.info().messages), (0, 1));
    stop(node).await;
}

/// Consumes until no more messages arrive, and returns how many did.
async fn count_deliveries(queue: &Queue) -> usize {
    let mut consumer = queue.consume(10).unwrap();
    let mut taken = 0;
    while let Ok(Some(delivery)) = tokio::time::timeout(Duration::from_millis(300), consumer.next()).await {
        drop(delivery);
        taken += 1;
    }
    taken
}

#[tokio::test]
async fn queue_metadata_and_dead_letters_survive_restart() {
    let folder = ScratchDir::new("all");
    let node = open(&folder).await;
    let definition = Definition {
        dedupe_window: Duration::from_millis(60_000),
        overflow: Full::DropOldest,
        ttl: Some(Duration::from_millis(3_600_000)),
        ..Definition::default()
    };
    let jobs = node.create_queue("jobs", definition.clone()).unwrap();
    let first = jobs.push(Message::new("once").id("7").key("k")).await.unwrap();
    jobs.push("bad").await.unwrap();
    for delivery in take(&jobs, "default", 2).await {
        match delivery.text() {
            Some("bad") => drop(delivery.reject("bad").unwrap()),
            _ => drop(delivery.release().unwrap()),
        }
    }
    jobs.push(Message::new("later").delay(Duration::from_millis(700))).await.unwrap();
    jobs.pause();
    let in_memory = Definition { sync: Durability::Memory, ..Definition::default() };
    node.create_queue("fleeting", in_memory).unwrap().push("gone").await.unwrap();
    stop(node).await;

    let node = open(&folder).await;
    let jobs = node.find_queue("jobs").unwrap();
    assert_eq!((&*jobs.definition(), jobs.info().is_paused, jobs.info().messages), (&definition, true, 2));
    assert!(node.find_queue("fleeting").is_none());
    let again = jobs.push(Message::new("once").id("7")).await.unwrap();
    assert!(again.is_duplicate() && again.position() == first.position());
    let dead = node.dead_letters("jobs").unwrap();
    let page = dead.browse(&Browse { messages_max: 9, ..Browse::default() }).await;
    let letter = page.messages[0].envelope.dead_letter().unwrap();
    assert_eq!((page.messages.len(), letter.reason, &*letter.queue, letter.deliveries), (1, "rejected", "jobs", 1));
    assert_eq!(dead.move_to(None, 10).await.unwrap().moved, 1);
    jobs.resume();
    let all = take(&jobs, "default", 3).await;
    let mut seen = payloads(&all);
    assert_eq!(all[0].key(), Some(&b"k"[..]));
    seen.sort_unstable();
    assert_eq!(seen, ["bad", "later", "once"]);
    assert_eq!(seen.len(), jobs.info().messages);
    Delivery::ack_all(all);
    assert_eq!(node.delete_queue("jobs").unwrap(), 0);
    stop(node).await;

    let node = open(&folder).await;
    assert!(node.find_queue("jobs").is_none());
    assert_eq!(node.find_queue("$dead/jobs").unwrap().info().messages, 0);
    stop(node).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn restored_backlog_is_delivered_in_order() {
    const MESSAGES: usize = 20_000;
    let folder = ScratchDir::new("backlog");
    let node = open(&folder).await;
    let jobs = node.queue("jobs").unwrap();
    let batch: Vec<Message> = (0..MESSAGES).map(|n| Message::new(format!("{n:0200}"))).collect();
    for some in batch.chunks(1000) {
        assert!(jobs.push_all(some).await.iter().all(Result::is_ok));
    }
    stop(node).await;
    let node = open(&folder).await;
    let jobs = node.find_queue("jobs").unwrap();
    assert_eq!(jobs.info().messages, MESSAGES);
    let newest = jobs.browse(&Browse { from: BrowseFrom::Newest, messages_max: 1, ..Browse::default() }).await;
    assert_eq!(newest.messages[0].envelope.text().unwrap().trim_start_matches('0'), (MESSAGES - 1).to_string());
    let mut consumer = jobs.consume(500).unwrap();
    let mut next = 0;
    while next < MESSAGES {
        let some = tokio::time::timeout(LONG, consumer.next_batch(100)).await.unwrap();
        for delivery in &some {
            assert_eq!(delivery.text().unwrap().parse::<usize>().unwrap(), next);
            next += 1;
        }
        assert_eq!(Delivery::ack_all(some), 0);
    }
    assert_eq!(jobs.info().messages, 0);
    drop(consumer);
    stop(node).await;
}

#[tokio::test]
async fn at_most_once_holds_across_restart() {
    let folder = ScratchDir::new("once");
    let node = open(&folder).await;
    let jobs = node.queue("jobs").unwrap();
    let options = GroupOptions { mode: Mode::AtMostOnce, order: Order::Any };
    let group = jobs.group_with("g", options, false).unwrap();
    for n in 0..4 {
        jobs.push(n.to_string()).await.unwrap();
    }
    let mut consumer = group.consume(2).unwrap();
    for wanted in ["0", "1"] {
        let got = tokio::time::timeout(LONG, consumer.next()).await.unwrap().unwrap();
        assert_eq!(got.text(), Some(wanted));
    }
    std::mem::forget(consumer); // for this consumer, the process ends here
    node.shutdown(Duration::ZERO).await;
    drop((group, jobs, node));
    // Messages that were delivered but never read count as handled. The others are delivered now.
    let folder_again = copy(&folder);
    let node = Node::builder().data_dir(&folder_again).start().await.unwrap();
    let jobs = node.find_queue("jobs").unwrap();
    let info = jobs.info();
    assert_eq!((info.groups[0].options.mode, info.messages <= 2), (Mode::AtMostOnce, true));
    let left: Vec<String> =
        take(&jobs, "g", info.messages).await.iter().map(|delivery| delivery.text().unwrap().to_owned()).collect();
    assert!(left.iter().all(|text| text == "2" || text == "3"), "{left:?}");
    stop(node).await;
}

/// Copies the directory as the next process would find it, because this process still holds the original.
fn copy(from: &Path) -> ScratchDir {
    let to = ScratchDir::new("copy");
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
    to
}

/// Regression: the store records the message's own expiry, so a restart lost the expiry set by the queue.
#[tokio::test]
async fn queue_ttl_applies_across_restart() {
    let folder = ScratchDir::new("ttl");
    let node = open(&folder).await;
    let brief = Definition { ttl: Some(Duration::from_millis(400)), ..Definition::default() };
    let jobs = node.create_queue("jobs", brief).unwrap();
    jobs.push("old").await.unwrap();
    jobs.push(Message::new("older").ttl(LONG)).await.unwrap();
    stop(node).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let node = open(&folder).await;
    let jobs = node.find_queue("jobs").unwrap();
    // A consumer that is already waiting receives the new message before it can expire.
    let mut consumer = jobs.consume(1).unwrap();
    let (pushed, first) = tokio::join!(jobs.push("young"), tokio::time::timeout(LONG, consumer.next()));
    pushed.unwrap();
    assert_eq!(first.unwrap().unwrap().text(), Some("young"));
    drop(consumer);
    stop(node).await;
}

/// Regression: the timer task kept a dropped node alive, so the data directory stayed locked.
#[tokio::test]
async fn dropped_node_releases_data_directory() {
    let folder = ScratchDir::new("dropped");
    let node = open(&folder).await;
    let jobs = node.queue("jobs").unwrap();
    let held = {
        jobs.push("a").await.unwrap();
        take(&jobs, "default", 1).await
    };
    drop((node, jobs));
    assert!(Node::builder().data_dir(&folder).start().await.is_err(), "a delivery must keep the directory locked");
    drop(held);
    let mut again = Node::builder().data_dir(&folder).start().await;
    for _ in 0..LONG.as_millis() / 50 {
        if again.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await; // the store is closed on another thread
        again = Node::builder().data_dir(&folder).start().await;
    }
    let node = again.unwrap();
    let jobs = node.find_queue("jobs").unwrap();
    assert_eq!(take(&jobs, "default", 1).await[0].text(), Some("a"));
    stop(node).await;
}
