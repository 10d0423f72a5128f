//! Typed queues and workers. Tests without a disk or threads run on paused time.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod random;

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer::{
    Browse, Definition, Envelope, Job, JobError, Message, Node, Queue, TypedQueue,
    error::{MessageError, PushError, QueueError},
};
use tokio::{
    sync::{Notify, Semaphore},
    task::block_in_place,
    time::{sleep, timeout},
};

use crate::sim::{Error, Fault, SimDisk, What};

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Events that handlers record, in order.
#[derive(Debug, Clone)]
pub(crate) struct Events<T>(Arc<Mutex<Vec<T>>>);

impl<T: Clone> Events<T> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    pub(crate) fn push(&self, event: T) {
        self.0.lock().push(event);
    }

    pub(crate) fn all(&self) -> Vec<T> {
        self.0.lock().clone()
    }

    async fn wait_for(&self, count: usize) {
        finish(async {
            while self.0.lock().len() < count {
                sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
    }
}

async fn finish<F: Future>(future: F) -> F::Output {
    timeout(TIMEOUT, future).await.expect("timed out")
}

async fn open(disk: &SimDisk) -> Node {
    Node::builder().disk(Arc::new(disk.clone())).start().await.unwrap()
}

/// Creates a queue that contains the jobs `0..count`.
async fn fill(node: &Node, definition: Definition, count: u32) -> TypedQueue<u32> {
    let jobs = node.create_queue("jobs", definition).unwrap().typed();
    for number in 0..count {
        jobs.push(&number).await.unwrap();
    }
    jobs
}

async fn in_memory(definition: Definition, count: u32) -> TypedQueue<u32> {
    fill(&Node::builder().start().await.unwrap(), definition, count).await
}

/// Runs a worker until the queue is empty. Returns each job and its attempt number.
async fn drain(jobs: &TypedQueue<u32>) -> Vec<(u32, u32)> {
    let events = Events::new();
    let seen = events.clone();
    let worker = jobs.worker().stop_when_empty().run(async move |job| {
        seen.push((job.data, job.attempt()));
        Ok(())
    });
    finish(worker).await.unwrap();
    events.all()
}

async fn dead_letters(queue: &Queue) -> Vec<Envelope> {
    let browse = Browse { messages_max: 1_000, ..Browse::default() };
    let page = queue.node().dead_letters(queue.name()).unwrap().browse(&browse).await;
    page.messages.into_iter().map(|seen| seen.envelope).collect()
}

fn at_most_once() -> Definition {
    Definition { at_most_once: true, ..Definition::default() }
}

#[tokio::test(start_paused = true)]
async fn success_acks_job_and_exposes_metadata() {
    let jobs = in_memory(Definition::default(), 1).await;
    jobs.push_with(&7, |message| message.priority(9).header("from", "ada")).await.unwrap();
    let events = Events::new();
    let seen = events.clone();
    let worker = jobs.worker().stop_when_empty().run(async move |job| {
        assert_eq!(job.envelope().content_type(), Some("application/json"));
        seen.push((job.data, job.envelope().header("from") == Some("ada")));
        Ok(())
    });
    finish(worker).await.unwrap();
    assert_eq!(events.all(), [(7, true), (0, false)]);
    assert_eq!(jobs.untyped().info().counts.acked, 2);
}

#[tokio::test(start_paused = true)]
async fn push_reports_serialization_error() {
    let queue = in_memory(Definition::default(), 0).await.untyped().clone();
    let error = queue.typed().push(&BTreeMap::from([((1, 2), 3)])).await.unwrap_err();
    assert!(matches!(error, PushError::Message(MessageError::Json(_))), "{error}");
    assert_eq!(queue.info().messages, 0);
}

#[tokio::test(start_paused = true)]
async fn errors_and_panics_retry_until_max_deliveries() {
    let jobs = in_memory(Definition { max_deliveries: 3, ..Definition::default() }, 1).await;
    let events = Events::new();
    let seen = events.clone();
    let worker = jobs.worker().stop_when_empty().run(async move |job| {
        seen.push((job.attempt(), job.is_redelivered(), job.is_last_attempt()));
        assert_ne!(job.attempt(), 2, "deliberate panic");
        Err("out of paper".into())
    });
    finish(worker).await.unwrap();
    assert_eq!(events.all(), [(1, false, false), (2, true, false), (3, true, true)]);
    assert_eq!(dead_letters(jobs.untyped()).await[0].dead_letter().unwrap().reason, "max_deliveries");
}

#[tokio::test(start_paused = true)]
async fn failed_job_frees_its_slot_during_retry_delay() {
    let jobs = in_memory(Definition { retry_delay: Some(10 * SECOND), ..Definition::default() }, 1).await;
    jobs.push_with(&1, |message| message.delay(9 * SECOND)).await.unwrap();
    jobs.push_with(&2, |message| message.delay(11 * SECOND)).await.unwrap();
    let events = Events::new();
    let seen = events.clone();
    let worker = jobs.worker().stop_when_empty().run(async move |job| {
        seen.push(job.data);
        if (job.data, job.attempt()) == (0, 1) { Err("busy".into()) } else { Ok(()) }
    });
    finish(worker).await.unwrap();
    assert_eq!(events.all(), [0, 1, 0, 2]);
}

#[tokio::test(start_paused = true)]
async fn permanent_error_and_invalid_payload_are_dead_lettered_in_both_modes() {
    #[derive(Debug, thiserror::Error)]
    #[error("failed to print")]
    struct PrintError(#[source] std::io::Error);

    for definition in [Definition::default(), at_most_once()] {
        let jobs = in_memory(definition, 1).await;
        jobs.untyped().push("seven").await.unwrap();
        let events = Events::new();
        let seen = events.clone();
        let worker = jobs.worker().stop_when_empty().run(async move |job| {
            seen.push(job.data);
            Err(JobError::permanent(PrintError(std::io::Error::other("no such printer"))))
        });
        finish(worker).await.unwrap();
        assert_eq!(events.all(), [0]);
        let [failed, invalid] = &dead_letters(jobs.untyped()).await[..] else { panic!("expected two dead letters") };
        assert_eq!((failed.text(), failed.reject_reason()), (Some("0"), Some("failed to print: no such printer")));
        assert_eq!(invalid.text(), Some("seven"));
        assert!(invalid.reject_reason().unwrap().starts_with("invalid payload: expected value"));
    }
}

#[tokio::test(start_paused = true)]
async fn worker_on_dead_letter_queue_keeps_invalid_payload() {
    let jobs = in_memory(Definition::default(), 0).await;
    jobs.untyped().push("seven").await.unwrap();
    assert_eq!(drain(&jobs).await, []);
    let dead = jobs.untyped().node().dead_letters("jobs").unwrap();
    dead.typed::<u32>().worker().run_until(sleep(TIMEOUT), async |_| Ok(())).await.unwrap();
    assert_eq!(dead_letters(jobs.untyped()).await[0].text(), Some("seven"));
}

#[tokio::test(start_paused = true)]
async fn concurrency_is_reached_but_not_exceeded() {
    for (concurrency, expected) in [(0, 1), (1, 1), (4, 4)] {
        let jobs = in_memory(Definition::default(), 10).await;
        let (events, gate) = (Events::new(), Arc::new(Semaphore::new(0)));
        let (seen, permits) = (events.clone(), Arc::clone(&gate));
        let worker = tokio::spawn(jobs.worker().concurrency(concurrency).stop_when_empty().run(async move |job| {
            seen.push(job.data);
            permits.acquire().await?.forget();
            Ok(())
        }));
        sleep(SECOND).await;
        assert_eq!((events.all().len(), jobs.untyped().info().groups[0].stats.leased), (expected, expected));
        gate.add_permits(10);
        finish(worker).await.unwrap().unwrap();
        assert_eq!(events.all().len(), 10);
    }
}

#[tokio::test(start_paused = true)]
async fn same_key_runs_in_order_while_other_keys_proceed() {
    let jobs = in_memory(Definition { by_key: true, ..Definition::default() }, 0).await;
    for (number, key) in [(0, "a"), (1, "a"), (2, "b")] {
        jobs.push_with(&number, |message| message.key(key)).await.unwrap();
    }
    let events = Events::new();
    let seen = events.clone();
    let worker = jobs.worker().concurrency(3).stop_when_empty().run(async move |job| {
        seen.push(job.data);
        sleep(SECOND).await;
        if job.data == 0 && job.attempt() < 3 { Err("busy".into()) } else { Ok(()) }
    });
    finish(worker).await.unwrap();
    assert_eq!(events.all(), [0, 2, 0, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn leases_are_renewed_even_after_definition_shortens_them() {
    let with_lease = |lease| Definition { lease: Some(lease), ..Definition::default() };
    let jobs = in_memory(with_lease(3 * SECOND), 3).await;
    let events = Events::new();
    let seen = events.clone();
    let worker = tokio::spawn(jobs.worker().concurrency(3).stop_when_empty().run(async move |job| {
        sleep((job.data + 1) * 10 * SECOND).await;
        seen.push((job.data, job.is_redelivered()));
        Ok(())
    }));
    sleep(SECOND).await;
    jobs.untyped().redefine(with_lease(SECOND / 10)).unwrap();
    let mut rival = jobs.untyped().consume(3).unwrap();
    finish(worker).await.unwrap().unwrap();
    assert_eq!(events.all(), [(0, false), (1, false), (2, false)]);
    assert!(rival.try_next().is_none());
}

/// The handler blocks until its lease has expired, and so has that of the redelivery in the worker's buffer.
#[tokio::test(flavor = "multi_thread")]
async fn lost_lease_cancels_handler_and_skips_stale_delivery() {
    let definition = Definition { lease: Some(SECOND / 2), max_deliveries: 2, ..Definition::default() };
    let jobs = in_memory(definition, 1).await;
    let mut dead = jobs.untyped().node().dead_letters("jobs").unwrap().consume(1).unwrap();
    let (events, unblock) = (Events::new(), Arc::new(Notify::new()));
    let (seen, unblocked) = (events.clone(), Arc::clone(&unblock));
    let worker = tokio::spawn(jobs.worker().stop_when_empty().run(async move |job| {
        seen.push(job.attempt());
        block_in_place(|| tokio::runtime::Handle::current().block_on(finish(unblocked.notified())));
        pending().await
    }));
    finish(dead.next()).await.unwrap().ack().unwrap();
    unblock.notify_one();
    finish(worker).await.unwrap().unwrap();
    assert_eq!(events.all(), [1]);
}

#[tokio::test(start_paused = true)]
async fn stop_returns_prefetched_jobs_and_waits_for_running_ones() {
    let jobs = in_memory(Definition::default(), 4).await;
    let (events, stop) = (Events::new(), Arc::new(Notify::new()));
    let (seen, stopper) = (events.clone(), Arc::clone(&stop));
    let worker = jobs.worker().concurrency(2).run_until(stop.notified(), async move |job| {
        match job.data {
            0 => sleep(10 * SECOND).await,
            _ => stopper.notify_one(), // the acknowledgment prefetches job 2 before the worker sees this
        }
        seen.push(job.data);
        Ok(())
    });
    let rival = async {
        sleep(SECOND).await;
        let mut consumer = jobs.untyped().consume(2).unwrap();
        for expected in ["2", "3"] {
            let job = consumer.try_next().unwrap();
            assert_eq!((job.text(), job.is_redelivered()), (Some(expected), false));
            job.ack().unwrap();
        }
    };
    finish(async { tokio::join!(worker, rival) }).await.0.unwrap();
    assert_eq!((events.all(), jobs.untyped().info().messages), (vec![1, 0], 0));
}

#[tokio::test(start_paused = true)]
async fn dropped_worker_cancels_handlers_and_jobs_are_retried() {
    let jobs = in_memory(Definition::default(), 3).await;
    let captured = Arc::new(());
    let held = Arc::clone(&captured);
    let worker = jobs.worker().concurrency(2).run(async move |_| {
        let _held = held;
        pending().await
    });
    timeout(SECOND, worker).await.unwrap_err();
    let mut retried = drain(&jobs).await;
    retried.sort_unstable();
    assert_eq!((retried, Arc::strong_count(&captured)), (vec![(0, 2), (1, 2), (2, 1)], 1));
}

#[tokio::test(start_paused = true)]
async fn node_shutdown_finishes_running_jobs_and_leaves_backlog() {
    for (count, left) in [(0, 0), (10, 8)] {
        let jobs = in_memory(Definition::default(), count).await;
        let worker = tokio::spawn(jobs.worker().concurrency(2).run(async |_| {
            sleep(2 * SECOND).await;
            Ok(())
        }));
        sleep(SECOND).await;
        assert_eq!(jobs.untyped().node().shutdown(TIMEOUT).await.unsettled, 0);
        finish(worker).await.unwrap().unwrap();
        assert_eq!(jobs.untyped().info().messages, left);
        finish(jobs.worker().run(async |_| Ok(()))).await.unwrap();
        assert_eq!(jobs.untyped().info().messages, left);
    }
}

#[tokio::test(start_paused = true)]
async fn deleting_queue_or_group_cancels_handlers_and_fails_worker() {
    for deletes_queue in [true, false] {
        let jobs = in_memory(Definition::default(), 1).await;
        let worker = tokio::spawn(jobs.worker().run(async |_| pending().await));
        sleep(SECOND).await;
        if deletes_queue {
            jobs.untyped().node().delete_queue("jobs").unwrap();
        } else {
            jobs.untyped().group("default").unwrap().remove();
        }
        assert_eq!(finish(worker).await.unwrap(), Err(QueueError::Unknown("jobs".to_owned())));
    }
}

#[tokio::test(start_paused = true)]
async fn stop_when_empty_waits_for_own_group_only() {
    let jobs = in_memory(Definition::default(), 2).await;
    let mut rival = jobs.untyped().group("billing").unwrap().consume(1).unwrap();
    let held = rival.try_next().unwrap();
    drop(rival);
    assert_eq!(drain(&jobs).await, [(0, 1), (1, 1)]);

    let worker = tokio::spawn(jobs.worker().group("billing").stop_when_empty().run(async |_| Ok(())));
    sleep(SECOND).await;
    assert_eq!((worker.is_finished(), jobs.untyped().info().messages), (false, 1));
    held.ack().unwrap();
    finish(worker).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn at_most_once_job_is_not_retried_and_slow_job_keeps_its_credit() {
    let jobs = in_memory(Definition { lease: Some(SECOND), ..at_most_once() }, 3).await;
    let events = Events::new();
    let (seen, queue) = (events.clone(), jobs.untyped().clone());
    let worker = jobs.worker().stop_when_empty().run(async move |job| {
        sleep(10 * SECOND).await;
        seen.push((job.data, job.is_last_attempt(), queue.info().messages));
        Err("out of paper".into())
    });
    finish(worker).await.unwrap();
    assert_eq!(events.all(), [(0, true, 2), (1, true, 1), (2, true, 0)]);
    assert!(dead_letters(jobs.untyped()).await.is_empty());
}

/// The queue removes a job before it writes that to disk, and hands it to the consumer only afterward.
#[tokio::test]
async fn stop_runs_at_most_once_jobs_that_are_waiting_for_disk() {
    let disk = SimDisk::new();
    let jobs = fill(&open(&disk).await, at_most_once(), 3).await;
    let events = Events::new();
    let seen = events.clone();
    disk.set_stalled(true);
    let worker = tokio::spawn(jobs.worker().concurrency(2).run_until(async {}, async move |job| {
        seen.push(job.data);
        Ok(())
    }));
    sleep(SECOND / 4).await;
    disk.set_stalled(false);
    finish(worker).await.unwrap().unwrap();
    assert_eq!((events.all(), jobs.untyped().info().messages), (vec![0, 1], 1));
}

#[tokio::test]
async fn power_cut_repeats_only_running_job() {
    let disk = SimDisk::new().record();
    let jobs = fill(&open(&disk).await, Definition::default(), 4).await;
    let cuts = Events::new();
    let saved = cuts.clone();
    let worker = jobs.worker().stop_when_empty().run(async move |job| {
        if job.data == 2 {
            saved.push(disk.after_power_cut(1).0);
        }
        Ok(())
    });
    finish(worker).await.unwrap();
    let restored = open(&cuts.all()[0]).await.queue("jobs").unwrap().typed();
    assert_eq!(drain(&restored).await, [(2, 1), (3, 1)]);
}

#[tokio::test]
async fn worker_continues_when_acks_cannot_be_stored() {
    let disk = SimDisk::new();
    let jobs = fill(&open(&disk).await, Definition::default(), 2).await;
    disk.set_fault(Some(Fault { what: What::Any, after: 0, times: u64::MAX, error: Error::Eio }));
    assert_eq!(drain(&jobs).await, [(0, 1), (1, 1)]);
    assert!(disk.failed() > 0);
}

#[tokio::test]
async fn job_that_outlasts_shutdown_deadline_is_redelivered_after_restart() {
    let disk = SimDisk::new();
    let jobs = fill(&open(&disk).await, Definition::default(), 1).await;
    let (events, resume) = (Events::new(), Arc::new(Notify::new()));
    let (seen, resumed) = (events.clone(), Arc::clone(&resume));
    let worker = tokio::spawn(jobs.worker().run(async move |job: Job<u32>| {
        seen.push(job.data);
        resumed.notified().await;
        Ok(())
    }));
    events.wait_for(1).await;
    assert_eq!(jobs.untyped().node().shutdown(Duration::ZERO).await.unsettled, 1);
    resume.notify_one();
    finish(worker).await.unwrap().unwrap();
    assert_eq!(drain(&open(&disk).await.queue("jobs").unwrap().typed()).await, [(0, 1)]);
}

/// Regression: each acknowledgment refilled the closed inbox, so the consumer worked through the whole backlog.
#[tokio::test(start_paused = true)]
async fn consumer_stream_ends_at_shutdown_despite_backlog() {
    let node = Node::builder().start().await.unwrap();
    let queue = node.queue("jobs").unwrap();
    for _ in 0..10 {
        queue.push("job").await.unwrap();
    }
    let mut consumer = queue.consume(2).unwrap();
    let consume = async {
        let mut received = 0;
        while let Some(delivery) = consumer.next().await {
            received += 1;
            let _ = delivery.ack().unwrap();
            consumer.set_prefetch(2);
        }
        received
    };
    let (report, received) = tokio::join!(biased; node.shutdown(TIMEOUT), consume);
    assert_eq!((received, report.unsettled), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn dead_letter_keeps_error_of_last_attempt() {
    let jobs = in_memory(Definition { max_deliveries: 3, ..Definition::default() }, 1).await;
    let worker = jobs.worker().stop_when_empty().run(async |job| Err(format!("attempt {}", job.attempt()).into()));
    finish(worker).await.unwrap();
    let letter = dead_letters(jobs.untyped()).await.remove(0);
    assert_eq!((letter.dead_letter().unwrap().reason, letter.reject_reason()), ("max_deliveries", Some("attempt 3")));
}

/// Regression: `shutdown` and `pull` panicked when they added the duration to the current time.
#[tokio::test(start_paused = true)]
async fn longest_duration_is_accepted_everywhere() {
    let node = Node::builder().start().await.unwrap();
    let jobs = node.queue("jobs").unwrap();
    jobs.push(Message::new("now").ttl(Duration::MAX)).await.unwrap();
    // The queue may reject such a delay, but must not panic.
    let _ = jobs.push(Message::new("later").delay(Duration::MAX)).await;
    let job = jobs.group("default").unwrap().pull(1, Duration::MAX).await.unwrap().remove(0);
    job.extend(Duration::MAX).unwrap();
    job.nack(Duration::MAX).unwrap();

    let mut consumer = jobs.consume(1).unwrap();
    let replying = async { consumer.next().await.unwrap().reply("pong").unwrap() };
    let (reply, _) = finish(async { tokio::join!(jobs.call("ping", Duration::MAX), replying) }).await;
    assert_eq!(reply.unwrap().text(), Some("pong"));
    assert_eq!(finish(node.shutdown(Duration::MAX)).await.unsettled, 0);
}
