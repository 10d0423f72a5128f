//! Badly timed consumers and commands, and unusual loads.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use primer_harness::{
    Broker, Client, Packet, Publish, SILENCE, TIMEOUT, Version, eventually, race,
    wire::{self, Ack, ack_with, prop},
};
use serde_json::{Value, json};

const JOBS: &str = "$queue/jobs";
/// Reason code QUOTA_EXCEEDED.
const FULL: u8 = 0x97;
/// Reason code for a message that the queue has already seen.
const DUPLICATE: u8 = 0x10;

/// Sends a command to the broker and returns the response's `data`.
#[track_caller]
fn command(broker: &Broker, command: &Value) -> Value {
    let mut client = Client::v5(broker.addr(), "operator");
    client.publish("$CONTROL/queue/v1", json!({ "commands": [command] }).to_string(), 1);
    let answer: Value = serde_json::from_slice(&client.recv().payload).expect("JSON");
    client.disconnect();
    let response = &answer["responses"][0];
    assert!(response["error"].is_null(), "{answer}");
    response["data"].clone()
}

#[track_caller]
fn create(broker: &Broker, definition: &Value) {
    command(broker, &json!({"command": "createQueue", "name": "jobs", "definition": definition}));
}

#[track_caller]
fn info(broker: &Broker) -> Value {
    command(broker, &json!({"command": "getQueue", "name": "jobs"}))
}

/// Connects a worker that can hold many unacknowledged messages.
fn worker(broker: &Broker, id: &str, filter: &str, qos: u8) -> Client {
    let mut client = Client::v5_with(broker.addr(), id, |connect| connect.props(&[prop::prefetch(1_000)]));
    client.manual_ack();
    assert_eq!(client.subscribe(filter, qos), qos);
    client
}

fn push(broker: &Broker, payloads: &[&str]) {
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for text in payloads {
        assert_eq!(publisher.publish(JOBS, text, 1), 0);
    }
    publisher.disconnect();
}

/// Asserts that the queue is empty. A second node learns of an acknowledgment slightly later.
#[track_caller]
fn expect_empty(broker: &Broker) {
    if primer_harness::has_twins() { await_empty(broker) } else { assert_eq!(info(broker)["messages"], 0) }
}

/// Waits until the queue is empty. The broker notices a closed connection slightly later, on another thread.
#[track_caller]
fn await_empty(broker: &Broker) {
    let end = Instant::now() + TIMEOUT;
    while info(broker)["messages"] != 0 {
        assert!(Instant::now() < end, "{}", info(broker));
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn payloads(messages: &[Publish]) -> Vec<String> {
    messages.iter().map(Publish::text).collect()
}

/// Regression: a message that was too large for a consumer bounced between the queue and that consumer in a tight loop
/// while the session was locked. Without a delivery limit, as for dead letters, this never ended. With a limit, the
/// message became a dead letter before any other consumer had seen it.
#[test]
#[ignore = "slow"]
fn oversized_message_goes_to_another_consumer() {
    for deliveries_max in [0, 20] {
        let broker = Broker::start();
        create(&broker, &json!({ "max_deliveries": deliveries_max }));
        let mut small = Client::v5_with(broker.addr(), "small", |c| c.props(&[prop::maximum_packet_size(100)]));
        small.subscribe(JOBS, 1);
        push(&broker, &[&"x".repeat(1_000)]);
        small.ping();
        let mut large = Client::v5(broker.addr(), "large");
        large.subscribe(JOBS, 1);
        assert_eq!(large.recv_publish(TIMEOUT).map(|m| m.payload.len()), Some(1_000));
        small.ping();
        push(&broker, &["y"]);
    }
}

/// A consumer keeps its subscription when the queue is deleted, and consumes from the next queue of that name.
#[test]
fn consumer_survives_queue_deletion() {
    for version in Version::BOTH {
        let broker = Broker::start();
        push(&broker, &["a"]);
        let mut client = Client::connect_with(broker.addr(), version, "worker", |c| c);
        client.subscribe(JOBS, 1);
        assert_eq!(client.recv().text(), "a");
        for round in 0..3 {
            command(&broker, &json!({"command": "deleteQueue", "name": "jobs"}));
            client.ping();
            push(&broker, &[&round.to_string()]);
            assert_eq!(client.recv().text(), round.to_string());
        }
    }
}

/// Messages that are in flight when their queue is deleted no longer belong to any queue, so acknowledging them has no
/// effect.
#[test]
fn ack_for_deleted_queue_is_ignored() {
    for qos in 1..=2 {
        let broker = Broker::start();
        let mut client = worker(&broker, "worker", JOBS, qos);
        push(&broker, &["a", "b"]);
        let had = client.recv_publishes(2);
        command(&broker, &json!({"command": "deleteQueue", "name": "jobs"}));
        push(&broker, &["c"]);
        had.iter().for_each(|message| client.ack(message));
        let c = client.recv();
        assert_eq!(c.text(), "c");
        client.ack(&c);
        client.ping();
        expect_empty(&broker);
    }
}

#[test]
fn full_queue_rejects_v5_and_disconnects_v311() {
    for data in [&[][..], &["--data", "data", "--set", "node.drain_timeout=0"]] {
        for qos in 1..=2 {
            let broker = Broker::with_args(data);
            create(&broker, &json!({"max_messages": 2, "bind": ["t/#"], "overflow": "reject"}));
            for topic in [JOBS, "t/1"] {
                push(&broker, &["a", "b"]);
                let mut new = Client::v5(broker.addr(), "new");
                assert_eq!(new.publish(topic, "c", qos), FULL, "{topic} QoS {qos}");
                new.ping();
                new.disconnect();
                let mut old = Client::v311(broker.addr(), "old");
                old.manual_ack();
                let pid = old.next_pid();
                let packet = wire::publish(Version::V311, topic, b"d").qos(qos, pid).build();
                old.send(&packet);
                old.expect_closed();
                let mut subscriber = Client::v5(broker.addr(), "taker");
                subscriber.subscribe(JOBS, 1);
                assert_eq!(payloads(&subscriber.recv_publishes(2)), ["a", "b"]);
                subscriber.ping();
                subscriber.disconnect();
            }
        }
    }
}

/// The new connection doesn't inherit the old one's messages, which return to the queue exactly once.
#[test]
fn takeover_requeues_in_flight_messages_once() {
    for qos in 1..=2 {
        let broker = Broker::start();
        // Without a delivery limit, requeued messages aren't dispatched one at a time.
        create(&broker, &json!({"prefetch": 10, "max_deliveries": 0}));
        push(&broker, &["a", "b", "c"]);
        for round in 1..=5 {
            let mut client = Client::v5_with(broker.addr(), "same", |c| c.clean(false).session_expiry(100));
            client.manual_ack();
            if round == 1 {
                client.subscribe(JOBS, qos);
            }
            let messages = client.recv_publishes(3);
            assert_eq!(payloads(&messages), ["a", "b", "c"]);
            assert_eq!(info(&broker)["groups"][0]["leased"], 3, "{}", info(&broker));
            std::mem::forget(client); // stays connected until the next client takes over
        }
    }
}

#[test]
fn expired_session_requeues_in_flight_messages() {
    let broker = Broker::start();
    let mut first = Client::v5_with(broker.addr(), "first", |c| c.clean(false).session_expiry(1));
    first.manual_ack();
    first.subscribe("$share/g/$queue/jobs", 1);
    push(&broker, &["a"]);
    first.recv();
    first.abort();
    eventually("the session expires", || {
        let group = info(&broker)["groups"][0].take();
        group["consumers"] == 0 && group["pending"] == 1
    });
    assert_eq!(worker(&broker, "second", "$share/g/$queue/jobs", 1).recv().text(), "a");
}

/// A consumer with a Receive Maximum of 1 receives one message at a time, in order, at every QoS.
#[test]
fn receive_maximum_of_one_delivers_in_order() {
    for qos in 0..=2 {
        let broker = Broker::start();
        create(&broker, &json!({"at_most_once": qos == 0}));
        let mut client = Client::v5_with(broker.addr(), "one", |c| c.props(&[prop::receive_maximum(1)]));
        client.manual_ack();
        client.subscribe(JOBS, qos);
        let all: Vec<String> = (0..50).map(|n| n.to_string()).collect();
        push(&broker, &all.iter().map(String::as_str).collect::<Vec<_>>());
        for text in &all {
            let message = client.recv();
            assert_eq!(message.text(), *text);
            client.ack(&message);
        }
        client.ping();
        expect_empty(&broker);
    }
}

/// A consumer that doesn't read receives only as many large messages as fit. The other consumers receive the rest.
#[test]
#[ignore = "slow"]
fn stalled_consumer_does_not_hoard_large_messages() {
    let broker = Broker::start();
    let mut stuck = Client::v5(broker.addr(), "stuck");
    stuck.raw().shrink_receive_buffer();
    stuck.manual_ack();
    stuck.subscribe(JOBS, 1);
    let mut fast = worker(&broker, "fast", JOBS, 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for number in 0..60_u8 {
        assert_eq!(publisher.publish(JOBS, vec![number; 1 << 20], 1), 0);
    }
    let mut seen = BTreeSet::new();
    let end = Instant::now() + Duration::from_secs(20);
    let mut is_stuck = true;
    while seen.len() < 60 {
        assert!(Instant::now() < end, "timed out after {} messages: {}", seen.len(), info(&broker));
        match fast.recv_publish(Duration::from_secs(1)) {
            Some(message) => {
                seen.insert(message.payload[0]);
                fast.ack(&message);
            }
            None if is_stuck => {
                is_stuck = false;
                assert!(seen.len() > 20, "{}: {}", seen.len(), info(&broker));
                std::mem::replace(&mut stuck, Client::v5(broker.addr(), "another")).abort_rst();
            }
            None => {}
        }
    }
    fast.ping();
    expect_empty(&broker);
}

#[test]
#[ignore = "slow"]
fn many_consumers_share_one_queue_fairly() {
    const CONSUMERS: usize = 1_500;
    let broker = Broker::start();
    let mut clients: Vec<Client> = (0..CONSUMERS)
        .map(|n| {
            let mut client = Client::v5_with(broker.addr(), &format!("c{n}"), |c| c.props(&[prop::receive_maximum(2)]));
            client.subscribe(JOBS, 1);
            client
        })
        .collect();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for number in 0..CONSUMERS {
        publisher.publish(JOBS, number.to_string(), 1);
    }
    let seen: BTreeSet<String> = clients.iter_mut().map(|client| client.recv().text()).collect();
    assert_eq!(seen.len(), CONSUMERS, "each consumer must get a turn");
    clients.into_iter().for_each(Client::abort);
    publisher.ping();
    await_empty(&broker);
}

#[test]
#[ignore = "nightly"]
fn one_client_consumes_from_thousands_of_queues() {
    const QUEUES: usize = 3_000;
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "many");
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for number in 0..QUEUES {
        publisher.publish(&format!("$queue/many/{number}"), number.to_string(), 1);
    }
    let filters: Vec<String> = (0..QUEUES).map(|number| format!("$queue/many/{number}")).collect();
    for some in filters.chunks(500) {
        let some: Vec<(&str, u8)> = some.iter().map(|filter| (&**filter, 1)).collect();
        assert!(client.subscribe_with(&some, &[]).iter().all(|code| *code == 1));
    }
    let started = Instant::now();
    assert_eq!(client.recv_publishes(QUEUES).len(), QUEUES);
    println!("{QUEUES} queues emptied in {:?}", started.elapsed());
    client.ping();
    let started = Instant::now();
    for number in 0..500 {
        publisher.publish(&format!("$queue/many/{number}"), "again", 1);
        assert_eq!(client.recv().text(), "again");
    }
    println!("500 messages, one at a time, in {:?}", started.elapsed());
}

/// When a lease expires over MQTT, the message goes to another consumer and a late acknowledgment has no effect.
#[test]
fn expired_lease_is_reassigned_and_late_ack_is_ignored() {
    for qos in 1..=2 {
        race(1, |timer| {
            let broker = Broker::start();
            create(&broker, &json!({"lease": format!("{}s", timer.seconds)}));
            let mut slow = worker(&broker, "slow", JOBS, qos);
            let second_lease_start = Instant::now() + timer.duration();
            let (late, mut other) = timer.before_expiry(|| {
                push(&broker, &["a"]);
                (slow.recv(), worker(&broker, "other", JOBS, qos))
            })?;
            let again = other.recv_publish(timer.timeout()).expect("the lease must expire");
            assert_eq!(again.text(), "a");
            timer.before_expiry_since(second_lease_start, || {
                slow.ack(&late);
                slow.ping();
                assert_eq!(info(&broker)["messages"], 1, "the other consumer must still hold the message");
                other.ack(&again);
                other.ping();
                expect_empty(&broker);
                // Both consumers still receive new messages.
                push(&broker, &["b", "c"]);
                let got = [slow.recv().text(), other.recv().text()];
                assert_eq!(got.iter().map(String::as_str).collect::<BTreeSet<_>>(), BTreeSet::from(["b", "c"]));
            })?;
            Some(())
        });
    }
}

#[test]
fn failed_message_waits_for_retry_delay() {
    let broker = Broker::start();
    create(&broker, &json!({"retry_delay": "700ms"}));
    let mut client = worker(&broker, "worker", JOBS, 1);
    push(&broker, &["a"]);
    let message = client.recv();
    let started = Instant::now();
    client.send(&ack_with(Ack::Puback, message.pid.expect("QoS 1"), 0x83, None));
    assert_eq!(client.recv().text(), "a");
    assert!(started.elapsed() > Duration::from_millis(650));
}

/// When memory is exhausted, publishers are rejected while consumers continue. A purge frees memory again.
#[test]
fn memory_limit_rejects_publishes_until_purge() {
    let broker = Broker::with_args(&["--memory-limit", "16M"]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let payload = vec![b'x'; 100_000];
    let mut taken = 0;
    while publisher.publish(JOBS, &payload, 1) == 0 {
        taken += 1;
        assert!(taken < 1_000, "the memory limit must be enforced");
    }
    let mut client = Client::v5(broker.addr(), "worker");
    publisher.disconnect();
    command(&broker, &json!({"command": "purgeQueue", "name": "jobs"}));
    assert_eq!(client.subscribe(JOBS, 1), 1);
    push(&broker, &["a"]);
    assert_eq!(client.recv().text(), "a");
}

/// A graceful shutdown waits for in-flight queue messages to be acknowledged, and delivers no new ones.
#[test]
fn graceful_shutdown_waits_for_acks() {
    for qos in 1..=2 {
        let mut broker = Broker::with_args(&["--data", "data", "--set", "node.drain_timeout=1h"]);
        let mut client = Client::v5_with(broker.addr(), "worker", |c| c.props(&[prop::receive_maximum(1)]));
        client.manual_ack();
        client.subscribe(JOBS, qos);
        push(&broker, &["a", "b"]);
        let a = client.recv();
        broker.terminate();
        std::thread::sleep(Duration::from_millis(300));
        client.ack(&a);
        let status = broker.wait(TIMEOUT).expect("the broker must exit once everything is acknowledged");
        assert!(status.success());
        drop(client);
        broker.start_again();
        let mut client = worker(&broker, "worker", JOBS, qos);
        assert_eq!(client.recv().text(), "b", "a was acknowledged, so b must be next");
        client.expect_no_publish(SILENCE);
    }
}

/// A message with a known identifier is acknowledged once the original message is durable.
#[test]
fn duplicates_are_acked_and_detected_across_restart() {
    for qos in 1..=2 {
        let mut broker = Broker::with_args(&["--data", "data", "--set", "node.drain_timeout=0"]);
        create(&broker, &json!({"dedupe_window": "1m", "bind": ["t"]}));
        for first in [0, DUPLICATE] {
            let mut publisher = Client::v5(broker.addr(), "publisher");
            let headers = [prop::user_property("primer-id", "7")];
            let codes = [JOBS, "t", JOBS].map(|topic| publisher.publish_with(topic, "a", qos, &headers));
            // At QoS 2, the harness returns the PUBCOMP's reason code.
            assert_eq!(codes, if qos == 1 { [first, DUPLICATE, DUPLICATE] } else { [0; 3] });
            publisher.disconnect();
            assert_eq!(info(&broker)["messages"], 1);
            broker.restart();
        }
    }
}

/// These duplicates arrive in the same read as their originals, which have therefore not been written yet.
#[test]
fn pipelined_duplicates_are_acked_and_stored_once() {
    let mut broker = Broker::with_args(&["--data", "data"]);
    create(&broker, &json!({"dedupe_window": "1m", "bind": ["t"]}));
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let (mut packets, mut expected) = (Vec::new(), Vec::new());
    for (number, pid) in (0..36_usize).zip(1..) {
        let (id, is_original) = (number / 3, number % 3 == 0);
        let headers = [prop::user_property("primer-id", &id.to_string())];
        let packet = wire::publish(Version::V5, [JOBS, "t"][number % 2], b"a").props(&headers);
        if is_original && id % 3 == 0 {
            packets.extend(packet.build());
        } else {
            packets.extend(packet.qos(1, pid).build());
            expected.push(if is_original { 0 } else { DUPLICATE });
        }
    }
    publisher.send(&packets);
    for code in expected {
        let puback = publisher.await_other(|packet| matches!(packet, Packet::Ack { kind: Ack::Puback, .. }));
        assert_eq!(puback.reason(), Some(code));
    }
    broker.restart();
    eventually("the queue has each message once", || info(&broker)["messages"] == 12);
}

/// Consumers of a removed group receive no more messages. Subscribing again recreates the group.
#[test]
fn removed_group_stops_delivering_until_resubscribe() {
    let broker = Broker::start();
    let filter = "$share/g/$queue/jobs";
    let mut client = worker(&broker, "worker", filter, 1);
    push(&broker, &["a"]);
    let a = client.recv();
    command(&broker, &json!({"command": "removeGroup", "name": "jobs", "group": "g"}));
    client.ack(&a);
    client.ping();
    push(&broker, &["b"]);
    client.expect_no_publish(SILENCE);
    assert_eq!(client.subscribe(filter, 1), 1);
    assert_eq!(payloads(&client.recv_publishes(2)), ["a", "b"], "messages must be kept until a group exists");
}

/// Publishes until `end`; returns the number of messages.
fn publish_until(end: Instant, addr: SocketAddr, number: u8) -> u64 {
    let topic = if number == 0 { "load/x" } else { JOBS };
    let mut client = Client::v5(addr, &format!("p{number}"));
    let mut count = 0;
    while Instant::now() < end {
        let code = client.publish(topic, "x", 1 + number % 2);
        assert!(matches!(code, 0 | 0x10), "{code:#x}");
        count += 1;
    }
    count
}

/// Consumes until `end` over a series of connections, leaving some messages unacknowledged. Returns the number of
/// acknowledged messages.
fn consume_until(end: Instant, addr: SocketAddr, number: u8) -> u64 {
    let filter = if number.is_multiple_of(2) { JOBS } else { "$share/g/$queue/jobs" };
    let qos = 1 + number / 2;
    let mut count = 0;
    let mut step = number;
    while Instant::now() < end {
        let mut client = Client::v5(addr, &format!("c{number}"));
        client.manual_ack();
        if client.subscribe(filter, qos) != qos {
            continue;
        }
        for _ in 0..50 {
            step = step.wrapping_add(1);
            let Some(message) = client.recv_publish(Duration::from_millis(30)) else { break };
            if !step.is_multiple_of(7) {
                client.ack(&message);
                count += 1;
            }
        }
        match step % 3 {
            0 => client.abort(),
            1 => {
                client.unsubscribe(filter);
                client.disconnect();
            }
            _ => client.disconnect(),
        }
    }
    count
}

/// Sends commands until `end`; returns the number of rounds.
fn command_until(end: Instant, broker: &Broker) -> u64 {
    let mut rounds = 0;
    while Instant::now() < end {
        for command_name in ["pauseQueue", "resumeQueue", "purgeQueue"] {
            command(broker, &json!({"command": command_name, "name": "jobs"}));
        }
        let definition = json!({"max_messages": 1_000_000 - rounds, "bind": ["load/#"]});
        command(broker, &json!({"command": "updateQueue", "name": "jobs", "definition": definition}));
        if rounds % 4 == 3 {
            command(broker, &json!({"command": "deleteQueue", "name": "jobs"}));
            let mut client = Client::v5(broker.addr(), "operator");
            let create = json!({"command": "createQueue", "name": "jobs", "definition": definition});
            client.publish("$CONTROL/queue/v1", json!({ "commands": [create] }).to_string(), 1);
            client.recv(); // a publish may have created the queue meanwhile
            client.disconnect();
        }
        rounds += 1;
    }
    rounds
}

/// Running every kind of command under load doesn't break the broker or the queue.
#[test]
#[ignore = "slow"]
fn queue_survives_admin_commands_under_load() {
    let broker = Broker::with_args(&["--data", "data", "--set", "node.drain_timeout=0"]);
    create(&broker, &json!({"bind": ["load/#"]}));
    let addr = broker.addr();
    let end = Instant::now() + Duration::from_secs(5);
    std::thread::scope(|scope| {
        let publishers = [0, 1, 2].map(|number| scope.spawn(move || publish_until(end, addr, number)));
        let consumers = [0, 1, 2, 3].map(|number| scope.spawn(move || consume_until(end, addr, number)));
        let rounds = command_until(end, &broker);
        let published: u64 = publishers.into_iter().map(|thread| thread.join().expect("a publisher")).sum();
        let consumed: u64 = consumers.into_iter().map(|thread| thread.join().expect("a consumer")).sum();
        println!("{published} published, {consumed} acknowledged, {rounds} rounds of commands");
    });
    command(&broker, &json!({"command": "resumeQueue", "name": "jobs"}));
    // A purge skips leased messages, and the broker may not have noticed every disconnect yet.
    eventually("no message is leased", || {
        info(&broker)["groups"].as_array().expect("groups").iter().all(|group| group["leased"] == 0)
    });
    command(&broker, &json!({"command": "purgeQueue", "name": "jobs"}));
    await_empty(&broker);
    push(&broker, &["last"]);
    assert_eq!(worker(&broker, "last", JOBS, 1).recv().text(), "last");
}
