//! Using a queue from a node other than its leader.

use std::{collections::BTreeSet, time::Duration};

use primer::{Consumer, Definition, Delivery, Full, JobError, KeyOf, Message, Queue};
use tokio::time::timeout;

use super::{Listeners, TIMEOUT, start, until};
use crate::workers::Events;

/// Returns handles to the same queue on its leader and on the other node.
async fn pair(definition: Definition) -> [Queue; 2] {
    let nodes = start(&Listeners::default(), 1..=2).await;
    nodes[0].0.create_queue("jobs", definition).unwrap();
    let is_in_sync = |queue: Queue| queue.info().leader.is_some() && queue.info().followers.len() == 1;
    until("both nodes have the queue", || {
        nodes.iter().all(|(node, _)| node.find_queue("jobs").is_some_and(is_in_sync))
    })
    .await;
    let mut queues = [0, 1].map(|at| nodes[at].0.queue("jobs").unwrap());
    queues.sort_by_key(|queue| {
        queue.info().leader != queue.node().cluster().map(primer::frontend::cluster::Cluster::node)
    });
    queues
}

async fn next(consumer: &mut Consumer) -> Delivery {
    timeout(TIMEOUT, consumer.next()).await.unwrap().unwrap()
}

#[tokio::test]
async fn follower_settles_messages_and_requeues_dead_letters() {
    let [leader, away] = pair(Definition::default()).await;
    leader.push("a").await.unwrap();
    let mut worker = away.consume(1).unwrap();
    next(&mut worker).await.release().unwrap();
    next(&mut worker).await.nack(Duration::ZERO).unwrap();
    drop(next(&mut worker).await);
    let slow = next(&mut worker).await;
    slow.extend(Duration::from_millis(1)).unwrap();
    let last = away.group("default").unwrap().pull(1, TIMEOUT).await.unwrap().remove(0);
    assert_eq!(last.attempt(), 4);
    last.reject("no paint").unwrap();
    drop(slow);
    let dead = away.node().dead_letters("jobs").unwrap();
    until("the message has moved", || (away.info().messages, dead.info().messages) == (0, 1)).await;
    assert_eq!(dead.move_to(None, 9).await.unwrap().moved, 1);
    assert_eq!(next(&mut worker).await.header("primer-reason"), Some("no paint"));
    until("the letter is gone", || leader.node().dead_letters("jobs").unwrap().info().messages == 0).await;
}

#[tokio::test]
async fn worker_on_follower_renews_retries_and_rejects() {
    // A busy machine can delay a renewal, so retry with a longer lease. Without renewals, every lease expires.
    for lease in [1, 4, 16].map(Duration::from_secs) {
        let [leader, away] = pair(Definition { lease: Some(lease), ..Definition::default() }).await;
        leader.push_all(&["0".into(), "1".into(), "2".into()]).await;
        let events = Events::new();
        let seen = events.clone();
        let worker = away.typed::<u32>().worker().concurrency(3).stop_when_empty().run(async move |job| {
            seen.push((job.data, job.attempt()));
            match (job.data, job.attempt()) {
                (0, 1) => tokio::time::sleep(2 * lease).await,
                (1, 1) => return Err("busy".into()),
                (2, _) => return Err(JobError::permanent("no paint")),
                _ => {}
            }
            Ok(())
        });
        timeout(TIMEOUT + 4 * lease, worker).await.unwrap().unwrap();
        if events.all().contains(&(0, 2)) {
            continue;
        }
        assert_eq!(events.all(), [(0, 1), (1, 1), (2, 1), (1, 2)]);
        let letter = next(&mut leader.node().dead_letters("jobs").unwrap().consume(1).unwrap()).await;
        assert_eq!((letter.text(), letter.reject_reason()), (Some("2"), Some("no paint")));
        return;
    }
    panic!("the lease of a running job was not renewed");
}

#[tokio::test]
async fn worker_finishes_all_jobs_after_leader_stops() {
    let [leader, away] = pair(Definition::default()).await;
    for number in 0..10 {
        leader.typed().push(&number).await.unwrap();
    }
    let events = Events::new();
    let seen = events.clone();
    let worker = away.typed::<u32>().worker().concurrency(2).stop_when_empty().run(async move |job| {
        if job.data == 3 {
            leader.node().shutdown(Duration::ZERO).await;
        }
        seen.push(job.data);
        Ok(())
    });
    timeout(TIMEOUT, worker).await.unwrap().unwrap();
    assert_eq!(BTreeSet::from_iter(events.all()), BTreeSet::from_iter(0..10));
}

/// Regression: shutdown ignored jobs from another node's leader, and cut the link before they were acknowledged.
#[tokio::test]
async fn shutdown_waits_for_running_jobs_on_either_node() {
    for (at_most_once, at) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let queues = pair(Definition { at_most_once, ..Definition::default() }).await;
        let (stopping, staying) = (&queues[at], &queues[1 - at]);
        stopping.push_all(&["0".into(), "1".into(), "2".into()]).await;
        let events = Events::new();
        let seen = events.clone();
        let worker = tokio::spawn(stopping.typed::<u32>().worker().run(async move |job| {
            seen.push(("started", job.data));
            tokio::time::sleep(Duration::from_millis(500)).await;
            seen.push(("finished", job.data));
            Ok(())
        }));
        until("a job is running", || !events.all().is_empty()).await;
        assert_eq!(stopping.node().shutdown(TIMEOUT).await.unsettled, 0);
        let events = events.all();
        let finished = events.iter().filter(|(event, _)| *event == "finished").count();
        assert_eq!(events.len(), 2 * finished, "{events:?}");
        worker.await.unwrap().unwrap();
        until("only the finished jobs have left the queue", || staying.info().messages == 3 - finished).await;
    }
}

#[tokio::test]
async fn worker_on_follower_drains_at_most_once_queue() {
    let [leader, away] = pair(Definition { at_most_once: true, ..Definition::default() }).await;
    for number in 0..20 {
        leader.typed().push(&number).await.unwrap();
    }
    let events = Events::new();
    let seen = events.clone();
    let worker = away.typed::<u32>().worker().concurrency(3).stop_when_empty().run(async move |job| {
        seen.push(job.data);
        Ok(())
    });
    timeout(TIMEOUT, worker).await.unwrap().unwrap();
    assert_eq!(events.all(), Vec::from_iter(0..20));
}

/// Regression: a move completed before the other node had learned of it. After a kill -9 at that moment, the other node
/// sent the messages back, leaving them in both queues.
#[tokio::test]
async fn move_completes_after_other_node_drops_messages() {
    let [leader, away] = pair(Definition::default()).await;
    let later = away.node().create_queue("later", Definition::default()).unwrap();
    away.push_all(&["1".into(), "2".into(), "3".into()]).await;
    assert_eq!(leader.info().messages, 3);
    assert_eq!(away.move_to(Some(&later), 2).await.unwrap().moved, 2);
    away.backend().known_everywhere().unwrap().wait().await.unwrap();
    assert_eq!(leader.info().messages, 1);
}

#[tokio::test]
async fn key_has_one_message_in_flight_cluster_wide() {
    let [leader, away] = pair(Definition { by_key: true, key: KeyOf::Topic, ..Definition::default() }).await;
    let mut far = away.consume(10).unwrap();
    leader.push_all(&["1".into(), "2".into()]).await;
    let first = next(&mut far).await;
    let mut near = leader.consume(10).unwrap();
    drop(far);
    away.backend().known_everywhere().unwrap().wait().await.unwrap();
    assert!(near.try_next().is_none());
    first.ack().unwrap();
    assert_eq!(next(&mut near).await.text(), Some("2"));
}

#[tokio::test]
async fn by_key_set_on_follower_applies_to_existing_group() {
    let [leader, away] = pair(Definition::default()).await;
    let mut worker = away.consume(10).unwrap();
    away.backend().known_everywhere().unwrap().wait().await.unwrap();
    away.redefine(Definition { by_key: true, key: KeyOf::Topic, ..Definition::default() }).unwrap();
    until("the leader has the new definition", || leader.definition().by_key).await;
    leader.push_all(&["a1", "a2", "b1"].map(|text| Message::new(text).topic(&text[..1]))).await;
    let first = next(&mut worker).await;
    assert_eq!((first.text(), next(&mut worker).await.text()), (Some("a1"), Some("b1")));
}

#[tokio::test]
async fn call_receives_reply_from_another_node() {
    let queues = pair(Definition::default()).await;
    for at in 0..2 {
        let answer = async { next(&mut queues[1 - at].consume(1).unwrap()).await.reply("pong").unwrap() };
        let (answer, _) = tokio::join!(queues[at].call(Message::new("ping"), TIMEOUT), answer);
        assert_eq!(answer.unwrap().text(), Some("pong"));
    }
}

#[tokio::test]
async fn shutdown_hands_over_at_most_once_group() {
    let [leader, away] = pair(Definition { at_most_once: true, ..Definition::default() }).await;
    let mut worker = away.consume(1).unwrap();
    leader.push("a").await.unwrap();
    assert_eq!(next(&mut worker).await.text(), Some("a"));
    leader.node().shutdown(TIMEOUT).await;
    away.push("b").await.unwrap();
    assert_eq!(next(&mut worker).await.text(), Some("b"));
}

/// Regression: the follower accepted the message, and the leader trimmed the whole queue to make room.
#[tokio::test]
async fn message_above_max_bytes_is_rejected_on_every_node() {
    for queue in pair(Definition { max_bytes: 1_000, overflow: Full::DropOldest, ..Definition::default() }).await {
        assert!(queue.push("x".repeat(2_000)).await.is_err());
    }
}

/// Regression: the acknowledgement started a new window on the follower, which then removed the next message on all
/// nodes.
#[tokio::test]
async fn message_id_is_reusable_after_dedupe_window() {
    let dedupe_window = Duration::from_millis(500);
    let [leader, _away] = pair(Definition { dedupe_window, ..Definition::default() }).await;
    for text in ["first", "second"] {
        leader.push(Message::new(text).id("x")).await.unwrap();
        tokio::time::sleep(dedupe_window).await;
        let job = next(&mut leader.consume(1).unwrap()).await;
        assert_eq!(job.text(), Some(text));
        job.ack().unwrap();
    }
}

/// Regression: a node that couldn't see an offline node's consumers removed their group on all nodes.
#[tokio::test]
#[ignore = "slow"]
async fn group_does_not_expire_while_node_is_offline() {
    let [leader, away] =
        pair(Definition { group_expiry: Some(Duration::from_millis(1)), ..Definition::default() }).await;
    let _worker = away.consume(1).unwrap();
    away.backend().known_everywhere().unwrap().wait().await.unwrap();
    away.node().backend().begin_stop();
    tokio::time::sleep(Duration::from_secs(11)).await; // two sweeps
    assert_eq!(leader.info().groups.len(), 1);
}
