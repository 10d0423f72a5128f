//! Packet-level tests of explicit acknowledgment, prefetch and failure attribution. `tests/tests/workers` covers real
//! clients.

use std::time::{Duration, Instant};

use primer_harness::{
    Broker, Client, Packet, Publish, SILENCE, Version,
    cli::against,
    eventually, race,
    wire::{self, Ack, prop},
};

const JOBS: &str = "$queue/jobs";
const EXPLICIT: &str = "$ack/+/$queue/jobs";

fn worker(broker: &Broker, version: Version, id: &str, filter: &str) -> Client {
    let mut client = Client::connect_with(broker.addr(), version, id, |connect| connect);
    assert_eq!(client.subscribe(filter, 1), 1);
    client
}

fn push(broker: &Broker, topic: &str, payloads: &[&str]) {
    let mut publisher = Client::v5(broker.addr(), "publisher");
    payloads.iter().for_each(|text| assert_eq!(publisher.publish(topic, text, 1), 0));
}

fn user<'p>(message: &'p Publish, name: &str) -> Option<&'p str> {
    prop::user_properties(&message.props).into_iter().find(|(known, _)| *known == name).map(|(_, value)| value)
}

fn queue(broker: &Broker, words: &str) -> serde_json::Value {
    against(broker, &format!("queue {words} --json")).json()
}

#[test]
fn ack_token_is_valid_only_on_its_own_connection() {
    let broker = Broker::start();
    push(&broker, JOBS, &["a"]);
    let mut first = worker(&broker, Version::V5, "first", EXPLICIT);
    let job = first.recv();
    let mut other = worker(&broker, Version::V5, "other", EXPLICIT);
    assert_eq!(other.publish(&job.topic, "ack", 1), 0x90);
    let mut old = Client::v311(broker.addr(), "old");
    old.publish(&job.topic, "ack", 1);
    old.ping(); // a closed connection would make the client repeat the answer for ever
    assert_eq!(first.publish(&job.topic, "done", 1), 0x99, "an invalid ack payload must be rejected");
    other.expect_no_publish(SILENCE);

    first.abort();
    let again = other.recv();
    assert_eq!((again.text(), user(&again, "primer-attempt")), ("a".to_owned(), Some("2")));
    let mut first = worker(&broker, Version::V5, "first", EXPLICIT);
    assert_eq!(first.publish(&job.topic, "ack", 1), 0x90, "the token must expire with its connection");
    assert_eq!(other.publish(user(&again, "primer-ack").expect("a topic"), "ack", 2), 0);
    assert_eq!(other.publish(&again.topic, "nack", 1), 0x90, "the job was already acknowledged");
    eventually("the job is done", || queue(&broker, "show jobs")["messages"] == 0);
}

#[test]
fn group_can_require_explicit_ack() {
    let broker = Broker::start();
    let mut early = worker(&broker, Version::V311, "early", "$share/g/$queue/jobs");
    queue(&broker, "create jobs --group g --explicit-ack");
    queue(&broker, "update jobs --group g --prefetch 2");
    let mut plain = worker(&broker, Version::V311, "plain", JOBS);
    let mut old = Client::v311(broker.addr(), "old");
    assert_eq!(old.subscribe("$share/g/$queue/jobs", 1), 0x80, "an MQTT 3.1.1 client cannot receive the token");
    push(&broker, JOBS, &["a", "b", "c"]);
    assert_eq!(plain.recv_publishes(3).len(), 3, "the other group must be unaffected");
    early.expect_no_publish(SILENCE);

    let mut new = worker(&broker, Version::V5, "new", "$share/g/$queue/jobs");
    let jobs = new.recv_publishes(2);
    new.expect_no_publish(SILENCE);
    assert_eq!((&*jobs[0].topic, user(&jobs[0], "primer-attempt")), (JOBS, None));
    assert_eq!(new.publish(user(&jobs[1], "primer-ack").expect("a topic"), "ack", 0), 0);
    assert_eq!(new.recv().text(), "c");
}

#[test]
fn client_can_set_fixed_prefetch() {
    let broker = Broker::start();
    push(&broker, JOBS, &["a", "b", "c", "d"]);
    let connect = |number| wire::connect(Version::V5, "w").props(&[prop::user_property("primer-prefetch", number)]);
    assert_eq!(Client::try_open(broker.addr(), &connect("many")).err().and_then(|refused| refused.code), Some(0x83));
    let mut client = Client::open(broker.addr(), &connect("3"));
    client.subscribe(EXPLICIT, 0);
    assert_eq!(client.recv_publishes(3).len(), 3);
    client.expect_no_publish(SILENCE);
}

/// Regression: `mosquitto_sub -C 1` closes without a DISCONNECT if the next job arrives in time, and that job was
/// counted as failed.
#[test]
fn job_sent_to_departing_client_does_not_count_as_failed() {
    let broker = Broker::start();
    queue(&broker, "create jobs --max-deliveries 1");
    push(&broker, JOBS, &["a", "b"]);
    let mut leaving = worker(&broker, Version::V311, "leaving", JOBS);
    leaving.manual_ack();
    let job = leaving.recv();
    leaving.ack(&job);
    assert_eq!(leaving.recv().text(), "b");
    leaving.abort();
    assert_eq!(worker(&broker, Version::V5, "next", JOBS).recv().text(), "b");
}

/// The two queues' groups are unaware of each other, so each would repeatedly see its own job fail alone.
#[test]
fn poison_job_does_not_dead_letter_jobs_from_other_queues() {
    for filters in [[JOBS, "$queue/more"], ["$queue/more", JOBS]] {
        let broker = Broker::start();
        ["jobs", "more"].iter().for_each(|name| drop(queue(&broker, &format!("create {name} --max-deliveries 1"))));
        push(&broker, JOBS, &["crash"]);
        push(&broker, "$queue/more", &["good"]);
        for _ in 0..2 {
            let mut client = Client::v5(broker.addr(), "worker");
            client.manual_ack();
            client.subscribe_with(&filters.map(|filter| (filter, 1)), &[]);
            // Like paho, the worker runs the next handler before sending the previous acknowledgment.
            let mut jobs = Vec::new();
            while jobs.iter().all(|job: &Publish| job.text() != "crash") {
                jobs.drain(..).for_each(|job| client.ack(&job));
                jobs.push(client.recv());
                jobs.extend(client.recv_publish(SILENCE));
            }
            client.abort();
        }
        eventually("the poison job is dead-lettered", || queue(&broker, "show jobs")["dead_letters"] == 1);
        assert_eq!(queue(&broker, "show more")["dead_letters"], 0, "{filters:?}");
    }
}

#[test]
fn shutdown_waits_for_explicit_ack_of_running_job() {
    let mut broker = Broker::with_args(&["--data", "data"]);
    push(&broker, JOBS, &["a"]);
    let mut client = worker(&broker, Version::V5, "worker", EXPLICIT);
    let job = client.recv();
    broker.terminate();
    assert!(client.recv_other(SILENCE).is_none(), "the connection must stay open");
    assert_eq!(client.publish(&job.topic, "ack", 1), 0);
    assert_eq!(client.expect_closed(), Some(0x8B));
    assert!(broker.wait(primer_harness::TIMEOUT).is_some());
    broker.start_again();
    assert_eq!(queue(&broker, "show jobs")["messages"], 0);
}

#[test]
fn publisher_cannot_forge_delivery_properties() {
    let broker = Broker::start();
    queue(&broker, "create jobs --bind in/#");
    let forged = ["primer-topic", "primer-ack", "primer-attempt", "own"].map(|name| prop::user_property(name, "7"));
    Client::v5(broker.addr(), "publisher").publish_with("in/x", "a", 1, &forged);
    let job = worker(&broker, Version::V5, "worker", JOBS).recv();
    assert_eq!(prop::user_properties(&job.props), [("own", "7"), ("primer-topic", "in/x")]);
}

#[test]
fn puback_reports_duplicate() {
    for arguments in [&[][..], &["--data", "data"]] {
        let broker = Broker::with_args(arguments);
        queue(&broker, "create jobs --dedupe-window 1h");
        let mut publisher = Client::v5(broker.addr(), "publisher");
        let packet = wire::publish(Version::V5, JOBS, b"a").props(&[prop::user_property("primer-id", "7")]);
        assert_eq!(publisher.publish_packet(packet.clone(), 1), 0);
        publisher.send(&packet.qos(1, 9).build());
        let puback = publisher.await_other(|packet| matches!(packet, Packet::Ack { kind: Ack::Puback, .. }));
        assert_eq!(puback.reason(), Some(0x10));
        assert!(prop::text(puback.props(), prop::REASON_STRING).is_some_and(|why| why.starts_with("duplicate")));
    }
}

/// Regression: the command sent only a PUBACK, so it printed the same job until that job became a dead letter.
#[test]
fn queue_get_sends_explicit_ack_when_required() {
    let broker = Broker::start();
    queue(&broker, "create jobs --explicit-ack");
    push(&broker, JOBS, &["a", "b", "c"]);
    assert_eq!(against(&broker, "queue get jobs -n 2").text(), "a\nb\n");
    assert_eq!(against(&broker, "queue get jobs --reject").text(), "c\n");
    eventually("only the rejected job is left", || {
        let info = queue(&broker, "show jobs");
        info["messages"] == 0 && queue(&broker, "show jobs --dead")["messages"] == 1
    });
}

/// Regression: the second attempt was recorded as failed in advance, and a graceful shutdown didn't undo that.
#[test]
fn graceful_shutdown_does_not_count_as_failed_attempt() {
    let mut broker = Broker::with_args(&["--data", "data", "--set", "node.drain_timeout=0"]);
    queue(&broker, "create jobs --max-deliveries 2");
    push(&broker, JOBS, &["a"]);
    let mut first = worker(&broker, Version::V5, "first", EXPLICIT);
    let job = first.recv();
    first.publish(&job.topic, "nack", 1);
    assert_eq!(user(&first.recv(), "primer-attempt"), Some("2"));
    broker.terminate();
    assert!(broker.wait(primer_harness::TIMEOUT).is_some());
    broker.start_again();
    assert_eq!(user(&worker(&broker, Version::V5, "second", JOBS).recv(), "primer-attempt"), Some("2"));
}

/// Regression: a long job that was delivered alongside another after its pause was blamed for each crash that the other
/// job caused.
#[test]
fn suspect_job_is_not_blamed_while_others_are_in_flight() {
    let broker = Broker::start();
    queue(&broker, "create jobs --max-deliveries 2");
    push(&broker, JOBS, &["long"]);
    push(&broker, "$queue/more", &["poison"]);
    for _ in 0..2 {
        let mut client = worker(&broker, Version::V5, "worker", EXPLICIT);
        client.subscribe("$ack/+/$queue/more", 1);
        client.recv_publishes(2);
        client.abort();
    }
    assert_eq!(user(&worker(&broker, Version::V5, "last", JOBS).recv(), "primer-attempt"), None);
}

/// Regression: each queue ran the lease timer for its own oldest job, even though the worker handled the jobs from all
/// queues in sequence.
#[test]
#[ignore = "slow"]
fn job_waiting_behind_other_queues_keeps_its_lease() {
    race(2, |timer| {
        let broker = Broker::start();
        let mut client = Client::v5(broker.addr(), "worker");
        for name in 0..8 {
            queue(&broker, &format!("create q{name} --lease {}s --max-deliveries 1", timer.seconds));
            client.subscribe(&format!("$ack/+/$queue/q{name}"), 1);
        }
        let mut lease_start = Instant::now();
        (0..8).for_each(|name| push(&broker, &format!("$queue/q{name}"), &["job"]));
        for job in client.recv_publishes(8) {
            std::thread::sleep(timer.duration() / 4);
            let start = std::mem::replace(&mut lease_start, Instant::now());
            timer.before_expiry_since(start, || {
                assert_eq!(client.publish(&job.topic, "ack", 1), 0, "{}", job.topic);
            })?;
        }
        assert_eq!(queue(&broker, "ls")["queues"].as_array().map(Vec::len), Some(8), "there must be no dead letters");
        Some(())
    });
}

/// Regression: the leases expired before the broker read the acknowledgments that were waiting in its sockets.
#[test]
fn broker_freeze_does_not_expire_leases_acked_in_time() {
    race(2, |timer| {
        let mut broker = Broker::start();
        queue(&broker, &format!("create jobs --lease {}s --max-deliveries 1", timer.seconds));
        let mut workers: Vec<Client> =
            (0..10).map(|id| worker(&broker, Version::V5, &id.to_string(), EXPLICIT)).collect();
        let jobs = timer.before_expiry(|| {
            push(&broker, JOBS, &["job"; 10]);
            let jobs: Vec<Publish> = workers.iter_mut().map(Client::recv).collect();
            broker.pause();
            jobs
        })?;
        for (client, job) in workers.iter_mut().zip(jobs) {
            client.publish(&job.topic, "ack", 0);
        }
        std::thread::sleep(timer.duration() + Duration::from_secs(1));
        broker.resume();
        eventually("the queue is empty", || queue(&broker, "show jobs")["messages"] == 0);
        assert_eq!(queue(&broker, "ls")["queues"].as_array().map(Vec::len), Some(1), "there must be no dead letters");
        Some(())
    });
}
