//! In-memory queues, as used by an application.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use primer::{
    Browse, BrowseFrom, ConsumeOptions, Definition, Delivery, Full, GroupOptions, KeyOf, Message, Mode, Node, Order,
    Queue,
    error::{CallError, PushError, Refused},
    info::DeliveryState,
};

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

fn payloads(deliveries: &[Delivery]) -> Vec<&str> {
    deliveries.iter().map(|delivery| delivery.text().unwrap()).collect()
}

async fn next(consumer: &mut primer::Consumer) -> Delivery {
    tokio::time::timeout(LONG, consumer.next())
        .await
        .expect("timed out waiting for a message")
        .expect("the node is running")
}

#[tokio::test]
async fn message_is_redelivered_until_acked() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    push(&jobs, ["a", "b"]).await;
    let mut worker = jobs.consume(10).unwrap();
    let a = next(&mut worker).await;
    let b = next(&mut worker).await;
    assert_eq!((a.text(), b.text(), a.attempt(), a.topic()), (Some("a"), Some("b"), 1, "$queue/jobs"));
    b.ack().unwrap();
    drop(a); // a handler that returns early or panics
    let again = next(&mut worker).await;
    assert_eq!((again.text(), again.attempt()), (Some("a"), 2));
    again.ack().unwrap();
    assert_eq!((jobs.info().messages, jobs.info().counts.acked), (0, 2));
}

#[tokio::test]
async fn each_group_gets_all_messages_split_across_consumers() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let first = jobs.group("first").unwrap();
    let second = jobs.group("second").unwrap();
    let mut workers = [first.consume(10).unwrap(), first.consume(10).unwrap(), second.consume(10).unwrap()];
    push(&jobs, ["1", "2", "3", "4"]).await;
    let mut got = Vec::new();
    for worker in &mut workers {
        let mut received = Vec::new();
        while let Some(delivery) = worker.try_next() {
            received.push(delivery.text().unwrap().to_owned());
            delivery.ack().unwrap();
        }
        got.push(received.join(" "));
    }
    assert_eq!(got, ["1 3", "2 4", "1 2 3 4"]);
    assert!(jobs.info().messages == 0);
}

#[tokio::test]
async fn failed_and_rejected_messages_are_dead_lettered_and_requeued() {
    let node = node().await;
    let jobs = node.create_queue("jobs", Definition { max_deliveries: 3, ..Definition::default() }).unwrap();
    push(&jobs, ["poison", "bad"]).await;
    let mut worker = jobs.consume(10).unwrap();
    for _ in 0..4 {
        let delivery = next(&mut worker).await;
        match delivery.text() {
            Some("poison") => drop(delivery),
            _ => drop(delivery.reject("bad").unwrap()),
        }
    }
    let dead = node.dead_letters("jobs").unwrap();
    let page = dead.browse(&Browse { messages_max: 10, ..Browse::default() }).await;
    let mut letters: Vec<_> = page
        .messages
        .iter()
        .map(|seen| {
            let letter = seen.envelope.dead_letter().unwrap();
            (seen.envelope.text().unwrap(), letter.reason, letter.deliveries, &*letter.queue, &*letter.group)
        })
        .collect();
    letters.sort_unstable();
    assert_eq!(
        letters,
        [("bad", "rejected", 1, "jobs", "default"), ("poison", "max_deliveries", 3, "jobs", "default")]
    );
    assert_eq!(jobs.info().counts.dead, 2);
    let moved = dead.move_to(None, 10).await.unwrap();
    assert_eq!((moved.moved, moved.refused, dead.info().messages), (2, 0, 0));
    let back = next(&mut worker).await;
    assert_eq!((back.attempt(), back.dead_letter()), (1, None));
    back.ack().unwrap();
}

#[tokio::test(start_paused = true)]
async fn lease_expires_unless_extended() {
    let node = node().await;
    let jobs = node
        .create_queue("jobs", Definition { lease: Some(Duration::from_millis(100)), ..Definition::default() })
        .unwrap();
    push(&jobs, ["a"]).await;
    let group = jobs.group("g").unwrap();
    let mut slow = group.consume(1).unwrap();
    let first = next(&mut slow).await;
    first.extend(LONG).unwrap();
    let mut other = group.consume(1).unwrap();
    assert!(
        tokio::time::timeout(Duration::from_millis(300), other.next()).await.is_err(),
        "the extended lease must not expire"
    );
    first.extend(Duration::from_millis(1)).unwrap();
    let second = next(&mut other).await;
    assert_eq!(second.attempt(), 2);
    first.ack().unwrap_err();
    second.ack().unwrap();
}

#[tokio::test(start_paused = true)]
async fn delivery_respects_priority_delay_and_ttl() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    for message in [
        Message::new("low").priority(1),
        Message::new("usual"),
        Message::new("high").priority(9),
        Message::new("gone").ttl(Duration::from_millis(1)),
        Message::new("later").delay(Duration::from_millis(150)).priority(9),
    ] {
        jobs.push(message).await.unwrap();
    }
    tokio::time::sleep(SOON).await;
    let group = jobs.group("default").unwrap();
    let pulled = group.pull(10, Duration::ZERO).await.unwrap();
    assert_eq!(payloads(&pulled), ["high", "usual", "low"]);
    assert_eq!(Delivery::ack_all(pulled), 0);
    let pulled = group.pull(10, LONG).await.unwrap();
    assert_eq!(payloads(&pulled), ["later"]);
    Delivery::ack_all(pulled);
    assert_eq!((jobs.info().messages, jobs.info().counts.expired), (0, 1));
    assert!(group.pull(10, SOON).await.unwrap().is_empty());
}

#[tokio::test]
async fn each_key_is_delivered_in_order_to_one_consumer() {
    let node = node().await;
    let definition = Definition { by_key: true, key: KeyOf::Topic, ..Definition::default() };
    let jobs = node.create_queue("jobs", definition).unwrap();
    let mut workers: Vec<_> = (0..3).map(|_| jobs.consume(10).unwrap()).collect();
    for n in 0..60 {
        let key = ["a", "b", "c", "d", "e", "f"][n % 6];
        jobs.push(Message::new(n.to_string()).topic(key)).await.unwrap();
    }
    let mut seen: std::collections::BTreeMap<String, (usize, Vec<u32>)> = std::collections::BTreeMap::new();
    let mut count = 0;
    while count < 60 {
        for (at, worker) in workers.iter_mut().enumerate() {
            let Some(delivery) = worker.try_next() else { continue };
            let entry = seen.entry(delivery.topic().to_owned()).or_insert((at, Vec::new()));
            assert_eq!(entry.0, at, "the key moved to another consumer");
            entry.1.push(delivery.text().unwrap().parse().unwrap());
            delivery.ack().unwrap();
            count += 1;
        }
    }
    assert!(seen.values().all(|(_, numbers)| numbers.is_sorted() && numbers.len() == 10));
}

#[tokio::test]
async fn full_queue_applies_overflow_policy() {
    let node = node().await;
    let small = |overflow| Definition { max_messages: 10, overflow, ..Definition::default() };
    let rejects = node.create_queue("rejects", small(Full::Reject)).unwrap();
    let drops = node.create_queue("drops", small(Full::DropOldest)).unwrap();
    let buries = node.create_queue("buries", small(Full::DeadLetter)).unwrap();
    for n in 0..12 {
        let answer = rejects.push(n.to_string()).await;
        assert_eq!(answer.is_ok(), n < 10);
        if let Err(error) = answer {
            assert!(matches!(error, PushError::Refused { why: Refused::QueueFull, .. }));
            assert_eq!(error.to_string(), r#"failed to push to queue "rejects": queue is full"#);
        }
        drops.push(n.to_string()).await.unwrap();
        buries.push(n.to_string()).await.unwrap();
    }
    assert_eq!((drops.info().messages, drops.info().counts.trimmed), (10, 2));
    assert_eq!((buries.info().messages, node.dead_letters("buries").unwrap().info().messages), (10, 2));
}

#[tokio::test(start_paused = true)]
async fn duplicate_id_is_dropped_within_window() {
    let node = node().await;
    let jobs = node
        .create_queue("jobs", Definition { dedupe_window: Duration::from_millis(200), ..Definition::default() })
        .unwrap();
    let first = jobs.push(Message::new("x").id("7")).await.unwrap();
    let second = jobs.push(Message::new("x").id("7")).await.unwrap();
    assert!(!first.is_duplicate() && second.is_duplicate());
    assert_eq!((jobs.info().messages, first.position()), (1, second.position()));
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(
        !jobs.push(Message::new("x").id("7")).await.unwrap().is_duplicate(),
        "the deduplication window must have expired"
    );
}

#[tokio::test]
async fn at_most_once_group_does_not_redeliver() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let options = GroupOptions { mode: Mode::AtMostOnce, order: Order::Any };
    let group = jobs.group_with("g", options, false).unwrap();
    let mut worker = group.consume(1).unwrap();
    push(&jobs, ["a", "b"]).await;
    drop(next(&mut worker).await);
    let second = next(&mut worker).await;
    assert_eq!(second.text(), Some("b"), "the next poll must restore credit");
    assert_eq!(jobs.info().messages, 0);
}

#[tokio::test]
async fn queue_can_be_paused_purged_and_deleted() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let mut worker = jobs.consume(1).unwrap();
    jobs.pause();
    push(&jobs, ["a", "b", "c"]).await;
    assert!(worker.try_next().is_none());
    jobs.resume();
    let held = next(&mut worker).await;
    assert_eq!(jobs.purge().await.unwrap(), 2, "purge must skip in-flight messages");
    held.ack().unwrap();
    push(&jobs, ["d"]).await;
    assert_eq!(node.delete_queue("jobs").unwrap(), 1);
    let last = next(&mut worker).await;
    last.ack().unwrap_err();
    assert!(worker.next().await.is_none());
    assert_eq!(node.delete_queue("jobs").unwrap_err().to_string(), r#"queue "jobs" not found"#);
}

#[tokio::test]
async fn browse_pages_and_filters_without_consuming() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    for n in 0..25_u8 {
        let topic = if n % 2 == 0 { "even/x" } else { "odd/x" };
        let message = Message::new(n.to_string()).topic(topic).header("n", &n.to_string()).priority(n % 3);
        jobs.push(message).await.unwrap();
    }
    let mut worker = jobs.consume(1).unwrap();
    let held = next(&mut worker).await;
    let mut from = Some(BrowseFrom::Oldest);
    let mut all = Vec::new();
    while let Some(at) = from {
        let page = jobs.browse(&Browse { from: at, messages_max: 7, ..Browse::default() }).await;
        assert!(page.messages.len() <= 7);
        all.extend(page.messages);
        from = page.next;
    }
    let numbers: Vec<u8> = all.iter().map(|seen| seen.envelope.text().unwrap().parse().unwrap()).collect();
    assert_eq!(numbers, (0..25).collect::<Vec<u8>>());
    assert_eq!(all.iter().filter(|seen| seen.state == DeliveryState::Leased).count(), 1);
    let newest = jobs.browse(&Browse { from: BrowseFrom::Newest, messages_max: 2, ..Browse::default() }).await;
    let newest: Vec<_> = newest.messages.iter().map(|seen| seen.envelope.text().unwrap()).collect();
    assert_eq!(newest, ["24", "23"]);
    let odd = Browse { topic: Some("odd/+".to_owned()), messages_max: 100, ..Browse::default() };
    assert_eq!(jobs.browse(&odd).await.messages.len(), 12);
    let seven = Browse { header: Some(("n".to_owned(), Some("7".to_owned()))), messages_max: 9, ..Browse::default() };
    assert_eq!(jobs.browse(&seven).await.messages.len(), 1);
    held.ack().unwrap();
    assert_eq!(jobs.info().messages, 24);
}

#[tokio::test]
async fn call_returns_reply_or_times_out() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    let mut worker = jobs.consume(1).unwrap();
    let handler = tokio::spawn(async move {
        while let Some(job) = worker.next().await {
            let answer = format!("done: {}", job.text().unwrap());
            job.reply(answer).unwrap();
        }
    });
    let (one, two) = tokio::join!(jobs.call("a", LONG), jobs.call("b", LONG));
    assert_eq!((one.unwrap().text(), two.unwrap().text()), (Some("done: a"), Some("done: b")));
    let nobody = node.queue("nobody").unwrap();
    assert_eq!(nobody.call("x", SOON).await.unwrap_err(), CallError::TimedOut(SOON));
    node.shutdown(LONG).await;
    handler.await.unwrap();
}

#[tokio::test]
async fn publish_reaches_subscribers_and_bound_queues() {
    let node = node().await;
    let bound = Definition { bind: vec!["plant/#".to_owned(), "plant/+/x".to_owned()], ..Definition::default() };
    let alarms = node.create_queue("alarms", bound).unwrap();
    let mut all = node.subscribe("#", 2).unwrap();
    assert!(node.publish(Message::new("1").topic("plant/7/x")).await.unwrap());
    assert!(node.publish(Message::new("2").topic("other")).await.unwrap());
    assert!(node.publish(Message::new("3").topic("$queue/alarms")).await.unwrap());
    assert_eq!(alarms.info().messages, 2, "a queue bound by two filters must get the message once");
    assert_eq!(all.next().await.unwrap().topic(), "plant/7/x");
    for _ in 0..3 {
        node.publish(Message::new("4").topic("other")).await.unwrap();
    }
    assert_eq!(all.missed(), 2);
    drop(all);
    assert!(!node.publish(Message::new("5").topic("other")).await.unwrap(), "no subscriber should match");
    let error = node.publish(Message::new("6").topic("a/+")).await.unwrap_err().to_string();
    assert!(error.starts_with(r#"invalid publish topic "a/+": "#), "{error}");
    assert!(node.queue("a//b").unwrap_err().to_string().contains("must not start or end with '/' or contain \"//\""));
}

#[tokio::test]
async fn definition_comes_from_most_specific_pattern() {
    let of = |deliveries_max| Definition { max_deliveries: deliveries_max, ..Definition::default() };
    let node = Node::builder()
        .queue("jobs/#", of(1))
        .queue("jobs/print", of(2))
        .queue("jobs/+/urgent", of(3))
        .start()
        .await
        .unwrap();
    let of = |name: &str| node.queue(name).unwrap().definition().max_deliveries;
    assert_eq!((of("jobs/scan"), of("jobs/print"), of("jobs/x/urgent"), of("other")), (1, 2, 3, 20));
    let names: Vec<String> = node.queues(None, 10).iter().map(|queue| queue.name().to_owned()).collect();
    assert_eq!(
        names,
        ["jobs/print", "jobs/scan", "jobs/x/urgent"],
        "queues that were never defined or used must not be listed"
    );
    let error = node.create_queue("jobs/print", Definition::default()).unwrap_err();
    assert_eq!(error.to_string(), r#"queue "jobs/print" already exists with a different definition"#);
}

#[tokio::test]
async fn dropped_consumer_returns_unread_messages() {
    let node = node().await;
    let jobs = node.queue("jobs").unwrap();
    push(&jobs, ["a", "b", "c"]).await;
    let mut first = jobs.consume(10).unwrap();
    let held = next(&mut first).await;
    drop(first);
    let mut second = jobs.consume(10).unwrap();
    let b = next(&mut second).await;
    let c = next(&mut second).await;
    assert_eq!(
        (b.text(), b.attempt(), c.text()),
        (Some("b"), 1, Some("c")),
        "unread messages must not count as attempted"
    );
    held.ack().unwrap();
    b.ack().unwrap();
    c.ack().unwrap();
    assert_eq!(jobs.info().messages, 0);
    let keeps = ConsumeOptions { keeps_leases: true, ..ConsumeOptions::prefetch(1) };
    let group = jobs.group("default").unwrap();
    drop(group.consume_with(keeps).unwrap());
    assert_eq!(group.info().unwrap().stats.consumers, 1);
}

/// An at-most-once message that its consumer never read is lost, and counted as dropped.
#[tokio::test]
async fn unread_at_most_once_messages_count_as_dropped() {
    let node = Node::builder().start().await.unwrap();
    let queue = node.queue("once").unwrap();
    let once = GroupOptions { mode: Mode::AtMostOnce, order: Order::Any };
    let mut consumer = queue.group_with("g", once, false).unwrap().consume(10).unwrap();
    queue.push_all(&["a".into(), "b".into(), "c".into(), "d".into()]).await;
    assert_eq!(consumer.next().await.unwrap().text(), Some("a"));
    drop(consumer);
    assert_eq!(node.drops().get(primer::drops::Reason::Abandoned), 3);
    node.shutdown(Duration::ZERO).await;
}

/// A dead letter carries the reason for its latest rejection, not an earlier one.
#[tokio::test]
async fn dead_letter_carries_latest_reject_reason() {
    let node = Node::builder().queue("jobs", Definition { max_deliveries: 1, ..Definition::default() }).start();
    let node = node.await.unwrap();
    let jobs = node.queue("jobs").unwrap();
    let dead = node.dead_letters("jobs").unwrap();
    let mut worker = jobs.consume(10).unwrap();
    jobs.push("7 pumps").await.unwrap();
    worker.next().await.unwrap().reject(format_args!("no such article: {}", "pumps")).unwrap();
    let seen = dead.browse(&Browse::default()).await.messages.pop().unwrap().envelope;
    assert_eq!(seen.dead_letter().unwrap().reason, "rejected");
    assert_eq!(seen.reject_reason(), Some("no such article: pumps"));

    assert_eq!(dead.move_to(None, usize::MAX).await.unwrap().moved, 1, "the dead letter must return to its queue");
    let again = worker.next().await.unwrap();
    assert_eq!((again.text(), again.reject_reason()), (Some("7 pumps"), None), "it must no longer be a dead letter");
    again.nack(Duration::ZERO).unwrap(); // the only attempt
    let seen = dead.browse(&Browse::default()).await.messages.pop().unwrap().envelope;
    assert_eq!((seen.dead_letter().unwrap().reason, seen.reject_reason()), ("max_deliveries", None));
}

#[tokio::test]
async fn delivery_reports_last_attempt() {
    let node = Node::builder().queue("jobs", Definition { max_deliveries: 3, ..Definition::default() }).start();
    let node = node.await.unwrap();
    let jobs = node.queue("jobs").unwrap();
    let mut worker = jobs.consume(1).unwrap();
    jobs.push("a").await.unwrap();
    for is_last in [false, false, true] {
        let job = worker.next().await.unwrap();
        assert_eq!(job.is_last_attempt(), is_last, "attempt {}", job.attempt());
        job.nack(Duration::ZERO).unwrap();
    }
    let letter = node.dead_letters("jobs").unwrap().consume(1).unwrap().next().await.unwrap();
    assert!(!letter.is_last_attempt(), "dead letters have no attempt limit");
    letter.ack().unwrap();
}

#[tokio::test]
async fn default_browse_lists_queued_messages() {
    let node = Node::builder().start().await.unwrap();
    let jobs = node.queue("jobs").unwrap();
    jobs.push_all(&["a".into(), "b".into(), "c".into()]).await;
    assert_eq!(jobs.browse(&Browse::default()).await.messages.len(), 3);
}
