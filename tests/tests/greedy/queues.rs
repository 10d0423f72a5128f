//! Sessions that read from queues.

use std::time::Duration;

use primer_harness::{Broker, Client, wire::prop};

use crate::greedy::neighbour::{Neighbour, assert_idle};

/// User properties of a job's first delivery.
const FIRST_DELIVERY: [(&str, &str); 1] = [("primer-topic", "$queue/jobs")];

fn fill(broker: &Broker, queue: &str, messages: usize) {
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for n in 0..messages {
        assert_eq!(publisher.publish(&format!("$queue/{queue}"), n.to_string(), 1), 0);
    }
    publisher.disconnect();
}

/// Regression: a full session rejected a queue's messages, and the queue immediately redelivered them. This kept a core
/// busy forever, and no other client was served.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn full_session_stops_consuming_from_queue() {
    let mut broker = Broker::with_args(&["--set", "sessions.max_queued_messages=10"]);
    fill(&broker, "jobs", 11);
    let neighbour = Neighbour::of(&broker);
    let mut worker = Client::v5_with(broker.addr(), "worker", |connect| connect.props(&[prop::prefetch(100)]));
    worker.manual_ack();
    worker.subscribe("$queue/jobs", 1);
    let taken = worker.recv_publishes(10);
    worker.expect_no_publish(Duration::from_millis(300));
    assert_idle(&broker);
    taken.iter().for_each(|message| worker.ack(message));
    let last = worker.recv();
    assert_eq!(last.text(), "10");
    assert_eq!(prop::user_properties(&last.props), FIRST_DELIVERY);
    worker.ack(&last);
    neighbour.leave("a full session that reads a queue");
    broker.terminate();
    assert!(broker.wait(Duration::from_secs(10)).is_some_and(|status| status.success()));
}

/// The same with the byte limit: unacknowledged messages fill the session, and the queue's next message exceeds the
/// remaining capacity.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn session_at_byte_limit_stops_consuming_from_queue() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_bytes=1M"]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let neighbour = Neighbour::of(&broker);
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.manual_ack();
    worker.subscribe("big", 1);
    worker.subscribe("$queue/jobs", 1);
    assert_eq!(publisher.publish("big", vec![0; 900_000], 1), 0);
    let big = worker.recv();
    for _ in 0..2 {
        assert_eq!(publisher.publish("$queue/jobs", vec![1; 600_000], 1), 0);
    }
    let first = worker.recv();
    assert_eq!(first.payload.len(), 600_000, "the first job must be delivered while under the limit");
    worker.expect_no_publish(Duration::from_millis(300));
    assert_idle(&broker);
    worker.ack(&big);
    worker.ack(&first);
    let second = worker.recv();
    worker.ack(&second);
    neighbour.leave("a session full of bytes that reads a queue");
}

/// Regression: a healthy worker received 100 of 400 jobs. The rest became dead letters without ever being sent.
#[test]
fn worker_with_small_session_receives_all_jobs() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_messages=100"]);
    fill(&broker, "jobs", 400);
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$queue/jobs", 1);
    let jobs = worker.recv_publishes(400);
    for (n, job) in jobs.iter().enumerate() {
        assert_eq!(job.text(), n.to_string(), "in order");
        assert_eq!(prop::user_properties(&job.props), FIRST_DELIVERY);
    }
    worker.subscribe("$browse/dead/jobs", 1);
    worker.expect_no_publish_before_ping();
}
