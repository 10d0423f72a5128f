//! Changes to the definition of a queue or log that already has groups and consumers.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use primer::{
    Definition, GroupDefinition, KeyOf, LogDefinition, Message, Mode, Node, Order, error::QueueError, log::LogError,
};
use primer_scratch::ScratchDir;
use tokio::time::{sleep, timeout};

const LONG: Duration = Duration::from_secs(10);

fn by_topic() -> Definition {
    Definition { by_key: true, key: KeyOf::Topic, ..Definition::default() }
}

/// The payload starts with the topic, so "a2" must wait for "a1" and "b1" may overtake it.
fn messages() -> [Message; 3] {
    ["a1", "a2", "b1"].map(|text| Message::new(text).topic(&text[..1]))
}

/// Regression: a group kept the `by_key` value that the queue had when the group was created.
#[tokio::test]
async fn by_key_applies_to_connected_queue_consumer() {
    let node = Node::builder().start().await.unwrap();
    let jobs = node.create_queue("jobs", Definition::default()).unwrap();
    let mut worker = jobs.consume(10).unwrap();
    for (definition, order, second) in [(by_topic(), Order::ByKey, "b1"), (Definition::default(), Order::Any, "a2")] {
        jobs.redefine(Definition { key: KeyOf::Topic, ..definition }).unwrap();
        assert_eq!(jobs.info().groups[0].options.order, order);
        jobs.push_all(&messages()).await;
        let first = timeout(LONG, worker.next()).await.unwrap().unwrap();
        let next = timeout(LONG, worker.next()).await.unwrap().unwrap();
        assert_eq!((first.text(), next.text()), (Some("a1"), Some(second)));
        first.ack().unwrap();
        next.ack().unwrap();
        timeout(LONG, worker.next()).await.unwrap().unwrap().ack().unwrap();
    }
}

#[tokio::test]
async fn by_key_applies_to_older_group_after_restart() {
    let directory = ScratchDir::new("by-key");
    let node = Node::builder().data_dir(&*directory).start().await.unwrap();
    let jobs = node.create_queue("jobs", Definition::default()).unwrap();
    drop(jobs.group("g").unwrap());
    jobs.redefine(by_topic()).unwrap();
    jobs.push_all(&messages()).await;
    node.shutdown(Duration::ZERO).await;
    drop((jobs, node));
    let node = Node::builder().data_dir(&*directory).start().await.unwrap();
    let mut worker = node.queue("jobs").unwrap().group("g").unwrap().consume(10).unwrap();
    let first = timeout(LONG, worker.next()).await.unwrap().unwrap();
    let next = timeout(LONG, worker.next()).await.unwrap().unwrap();
    assert_eq!((first.text(), next.text()), (Some("a1"), Some("b1")));
}

#[tokio::test]
async fn at_most_once_is_rejected_for_existing_queue_group() {
    let node = Node::builder().start().await.unwrap();
    let jobs = node.queue("jobs").unwrap();
    let _worker = jobs.group("old").unwrap().consume(1).unwrap();
    let once = Definition { at_most_once: true, ..Definition::default() };
    assert!(matches!(node.check_queue("jobs", &once), Err(QueueError::Conflict { .. })));
    assert!(matches!(jobs.redefine(once.clone()), Err(QueueError::Conflict { .. })));
    assert!(node.create_queue("jobs", once.clone()).is_err());
    assert!(!jobs.definition().at_most_once);

    let unchanged = GroupDefinition { at_most_once: Some(false), ..GroupDefinition::default() };
    jobs.redefine(Definition { groups: [("old".to_owned(), unchanged)].into(), ..once }).unwrap();
    let modes = ["old", "new"].map(|name| jobs.group(name).unwrap().info().unwrap().options.mode);
    assert_eq!(modes, [Mode::AtLeastOnce, Mode::AtMostOnce]);
}

/// The records are already in the dispatcher's window when the key changes.
#[tokio::test]
async fn by_key_applies_to_connected_log_consumer() {
    let node = Node::builder().start().await.unwrap();
    let log = node.create_log("events", LogDefinition::default()).await.unwrap();
    let mut worker = log.group("g").consume(2).unwrap();
    let held = ["x", "y"].map(|text| Message::new(text).topic(text));
    for message in held.into_iter().chain(messages()) {
        log.append(message).await.unwrap();
    }
    let x = timeout(LONG, worker.next()).await.unwrap().unwrap();
    let y = timeout(LONG, worker.next()).await.unwrap().unwrap();

    let once = LogDefinition { at_most_once: true, ..LogDefinition::default() };
    assert!(matches!(log.redefine(&once).await, Err(LogError::Conflict { .. })));
    log.redefine(&LogDefinition { by_key: true, key: KeyOf::Topic, ..LogDefinition::default() }).await.unwrap();
    let is_shown = async {
        while !log.info().await.unwrap().groups[0].by_key {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LONG, is_shown).await.unwrap();

    x.ack().unwrap();
    y.ack().unwrap();
    let first = timeout(LONG, worker.next()).await.unwrap().unwrap();
    let next = timeout(LONG, worker.next()).await.unwrap().unwrap();
    assert_eq!([first.payload(), next.payload()], [b"a1", b"b1"]);
}
