//! Explicit acknowledgement, prefetch and blame, at the level of packets. `tests/tests/workers` has the real clients.

use std::time::Duration;

use primer_harness::{
    Broker, Client, Packet, Publish, SILENCE, Version, eventually,
    ran::against,
    wire::{self, Ack, prop},
};

const JOBS: &str = "$queue/jobs";
const EXPLICIT: &str = "$ack/+/$queue/jobs";

fn worker(broker: &Broker, version: Version, id: &str, filter: &str) -> Client {
    let mut client = Client::connect_with(broker.addr(), version, id, |connect| connect);
    assert_eq!(client.subscribe(filter, 1), 1);
    client
}

fn push(broker: &Broker, topic: &str, texts: &[&str]) {
    let mut publisher = Client::v5(broker.addr(), "publisher");
    texts.iter().for_each(|text| assert_eq!(publisher.publish(topic, text, 1), 0));
}

fn user<'p>(message: &'p Publish, name: &str) -> Option<&'p str> {
    prop::user_properties(&message.props).into_iter().find(|(known, _)| *known == name).map(|(_, value)| value)
}

fn queue(broker: &Broker, words: &str) -> serde_json::Value {
    against(broker, &format!("queue {words} --json")).json()
}

#[test]
fn nobody_answers_for_the_message_of_another_connection() {
    let broker = Broker::start();
    push(&broker, JOBS, &["a"]);
    let mut first = worker(&broker, Version::V5, "first", EXPLICIT);
    let job = first.recv();
    let mut other = worker(&broker, Version::V5, "other", EXPLICIT);
    assert_eq!(other.publish(&job.topic, "ack", 1), 0x90);
    let mut old = Client::v311(broker.addr(), "old");
    old.publish(&job.topic, "ack", 1);
    old.ping(); // a closed connection would make the client repeat the answer for ever
    assert_eq!(first.publish(&job.topic, "done", 1), 0x99, "that is no answer");
    other.expect_no_publish(SILENCE);

    first.abort();
    let again = other.recv();
    assert_eq!((again.text(), user(&again, "primer-attempt")), ("a".to_owned(), Some("2")));
    let mut first = worker(&broker, Version::V5, "first", EXPLICIT);
    assert_eq!(first.publish(&job.topic, "ack", 1), 0x90, "the token has ended with its connection");
    assert_eq!(other.publish(user(&again, "primer-ack").expect("a topic"), "ack", 2), 0);
    assert_eq!(other.publish(&again.topic, "nack", 1), 0x90, "it is answered");
    eventually("the job is done", || queue(&broker, "show jobs")["messages"] == 0);
}

#[test]
fn a_group_can_demand_explicit_acknowledgements() {
    let broker = Broker::start();
    let mut early = worker(&broker, Version::V311, "early", "$share/g/$queue/jobs");
    queue(&broker, "create jobs --group g --explicit-ack");
    queue(&broker, "update jobs --group g --prefetch 2");
    let mut plain = worker(&broker, Version::V311, "plain", JOBS);
    let mut old = Client::v311(broker.addr(), "old");
    assert_eq!(old.subscribe("$share/g/$queue/jobs", 1), 0x80, "it could not learn the token");
    push(&broker, JOBS, &["a", "b", "c"]);
    assert_eq!(plain.recv_publishes(3).len(), 3, "the other group is as before");
    early.expect_no_publish(SILENCE);

    let mut new = worker(&broker, Version::V5, "new", "$share/g/$queue/jobs");
    let jobs = new.recv_publishes(2);
    new.expect_no_publish(SILENCE);
    assert_eq!((&*jobs[0].topic, user(&jobs[0], "primer-attempt")), (JOBS, None));
    assert_eq!(new.publish(user(&jobs[1], "primer-ack").expect("a topic"), "ack", 0), 0);
    assert_eq!(new.recv().text(), "c");
}

#[test]
fn a_client_can_fix_its_prefetch() {
    let broker = Broker::start();
    push(&broker, JOBS, &["a", "b", "c", "d"]);
    let connect = |number| wire::connect(Version::V5, "w").props(&[prop::user_property("primer-prefetch", number)]);
    assert_eq!(Client::try_open(broker.addr(), &connect("many")).err().and_then(|refused| refused.code), Some(0x83));
    let mut client = Client::open(broker.addr(), &connect("3"));
    client.subscribe(EXPLICIT, 0);
    assert_eq!(client.recv_publishes(3).len(), 3);
    client.expect_no_publish(SILENCE);
}

/// Regression: `mosquitto_sub -C 1` hangs up without a goodbye if the next job arrives in time, and that job was
/// blamed.
#[test]
fn a_job_that_reaches_a_leaving_client_has_not_failed() {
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

/// The groups of two queues know nothing of each other. Each would see its job fail alone, again and again.
#[test]
fn a_crashing_job_spares_the_jobs_of_the_worker_s_other_queues() {
    for filters in [[JOBS, "$queue/more"], ["$queue/more", JOBS]] {
        let broker = Broker::start();
        ["jobs", "more"].iter().for_each(|name| drop(queue(&broker, &format!("create {name} --max-deliveries 1"))));
        push(&broker, JOBS, &["crash"]);
        push(&broker, "$queue/more", &["good"]);
        for _ in 0..2 {
            let mut client = Client::v5(broker.addr(), "worker");
            client.manual_ack();
            client.subscribe_with(&filters.map(|filter| (filter, 1)), &[]);
            // Like paho, the worker runs the next handler before it sends the last acknowledgement.
            let mut jobs = Vec::new();
            while jobs.iter().all(|job: &Publish| job.text() != "crash") {
                jobs.drain(..).for_each(|job| client.ack(&job));
                jobs.push(client.recv());
                jobs.extend(client.recv_publish(SILENCE));
            }
            client.abort();
        }
        eventually("the bad job is dead", || queue(&broker, "show jobs")["dead_letters"] == 1);
        assert_eq!(queue(&broker, "show more")["dead_letters"], 0, "{filters:?}");
    }
}

#[test]
fn a_broker_that_stops_waits_for_the_answer_to_a_job_that_is_being_done() {
    let mut broker = Broker::with_args(&["--data", "data"]);
    push(&broker, JOBS, &["a"]);
    let mut client = worker(&broker, Version::V5, "worker", EXPLICIT);
    let job = client.recv();
    broker.terminate();
    assert!(client.recv_other(SILENCE).is_none(), "the connection stays");
    assert_eq!(client.publish(&job.topic, "ack", 1), 0);
    assert_eq!(client.expect_closed(), Some(0x8B));
    assert!(broker.wait(primer_harness::TIMEOUT).is_some());
    broker.start_again();
    assert_eq!(queue(&broker, "show jobs")["messages"], 0);
}

#[test]
fn a_publisher_cannot_forge_the_facts_of_a_delivery() {
    let broker = Broker::start();
    queue(&broker, "create jobs --bind in/#");
    let forged = ["primer-topic", "primer-ack", "primer-attempt", "own"].map(|name| prop::user_property(name, "7"));
    Client::v5(broker.addr(), "publisher").publish_with("in/x", "a", 1, &forged);
    let job = worker(&broker, Version::V5, "worker", JOBS).recv();
    assert_eq!(prop::user_properties(&job.props), [("own", "7"), ("primer-topic", "in/x")]);
}

#[test]
fn the_puback_of_a_duplicate_says_so() {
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

/// Regression: the command sent only PUBACK, so that it printed the same job until that was a dead letter.
#[test]
fn the_command_line_answers_a_queue_that_demands_answers() {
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

/// Regression: the second attempt was stored as failed in advance, and a stop in good order did not take that back.
#[test]
fn a_stop_of_the_broker_is_no_failure() {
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

/// Regression: a long job that had company after its pause took the blame for each crash of the other job.
#[test]
fn a_suspect_in_company_has_not_failed() {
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

/// Regression: each queue ran the lease of its own oldest job, although the jobs of all queues waited in one line.
#[test]
#[ignore = "slow"]
fn a_job_that_waits_behind_jobs_of_other_queues_keeps_its_lease() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "worker");
    for name in 0..8 {
        queue(&broker, &format!("create q{name} --lease 2s --max-deliveries 1"));
        client.subscribe(&format!("$ack/+/$queue/q{name}"), 1);
    }
    (0..8).for_each(|name| push(&broker, &format!("$queue/q{name}"), &["job"]));
    for job in client.recv_publishes(8) {
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!(client.publish(&job.topic, "ack", 1), 0, "{}", job.topic);
    }
    assert_eq!(queue(&broker, "ls")["queues"].as_array().map(Vec::len), Some(8), "there are no dead letters");
}

/// Regression: the leases ended before the answers were read, which had waited in the sockets.
#[test]
fn a_frozen_broker_blames_no_worker_that_has_answered_in_time() {
    let mut broker = Broker::start();
    queue(&broker, "create jobs --lease 2s --max-deliveries 1");
    let mut workers: Vec<Client> = (0..10).map(|id| worker(&broker, Version::V5, &id.to_string(), EXPLICIT)).collect();
    push(&broker, JOBS, &["job"; 10]);
    let jobs: Vec<Publish> = workers.iter_mut().map(Client::recv).collect();
    broker.pause();
    for (client, job) in workers.iter_mut().zip(jobs) {
        client.publish(&job.topic, "ack", 0);
    }
    std::thread::sleep(Duration::from_secs(3));
    broker.resume();
    eventually("the queue is empty", || queue(&broker, "show jobs")["messages"] == 0);
    assert_eq!(queue(&broker, "ls")["queues"].as_array().map(Vec::len), Some(1), "there are no dead letters");
}
