//! How a queue distributes its messages, and redelivers them after a consumer fails, disconnects or rejects one.

use std::collections::BTreeSet;

use primer_harness::{
    Broker, Client, Publish, SILENCE, Version,
    cli::against,
    wire::{Ack, ack_with, prop},
};

const JOBS: &str = "$queue/jobs";
/// Reason code IMPLEMENTATION_SPECIFIC.
const FAILED: u8 = 0x83;

fn worker(broker: &Broker, version: Version, id: &str, filter: &str, qos: u8) -> Client {
    let mut client = Client::connect_with(broker.addr(), version, id, |c| c);
    client.manual_ack();
    assert_eq!(client.subscribe(filter, qos), qos);
    client
}

/// Starts a broker with the queue `jobs`, whose consumers hold several messages from the start.
fn with_prefetch() -> Broker {
    let broker = Broker::start();
    against(&broker, "queue create jobs --prefetch 10").printed(0, &[]);
    broker
}

fn push(broker: &Broker, topic: &str, payloads: &[&str]) {
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for text in payloads {
        assert_eq!(publisher.publish(topic, text, 1), 0, "the message must have a recipient");
    }
    publisher.disconnect();
}

fn payloads(messages: &[Publish]) -> Vec<String> {
    messages.iter().map(Publish::text).collect()
}

/// Returns the value of a user property.
fn user<'p>(message: &'p Publish, name: &str) -> Option<&'p str> {
    prop::user_properties(&message.props).into_iter().find(|(known, _)| *known == name).map(|(_, value)| value)
}

/// Messages wait for the first consumer and arrive in order, for every QoS and protocol version. Acknowledged messages
/// are removed.
#[test]
fn queue_keeps_messages_until_acked() {
    for version in Version::BOTH {
        for qos in 0..=2 {
            let broker = Broker::start();
            if qos == 0 {
                against(&broker, "queue create jobs --at-most-once").text();
            }
            push(&broker, JOBS, &["a", "b", "c"]);
            let mut client = Client::connect_with(broker.addr(), version, "worker", |c| c);
            client.subscribe(JOBS, qos);
            let messages = client.recv_publishes(3);
            assert_eq!(payloads(&messages), ["a", "b", "c"], "{version:?} QoS {qos}");
            assert!(messages.iter().all(|message| message.qos == qos && !message.dup && message.topic == JOBS));
            client.ping();
            client.disconnect();
            worker(&broker, version, "other", JOBS, 1).expect_no_publish(SILENCE);
        }
    }
}

/// A lost connection's unacknowledged messages go to the other consumers, oldest first, with their delivery count.
#[test]
fn lost_consumer_messages_are_redelivered_to_others() {
    for version in Version::BOTH {
        for qos in 1..=2 {
            let broker = with_prefetch();
            let mut first = worker(&broker, version, "first", JOBS, qos);
            push(&broker, JOBS, &["a", "b", "c"]);
            let had = first.recv_publishes(3);
            first.ack(&had[1]);
            first.ping();
            first.abort();
            let mut second = worker(&broker, Version::V5, "second", JOBS, qos);
            for text in ["a", "c"] {
                let again = second.recv();
                assert_eq!((&*again.text(), again.dup), (text, false), "{version:?} QoS {qos}");
                assert_eq!((user(&again, "primer-redelivered"), user(&again, "primer-attempt")), (Some("true"), None));
                second.ack(&again);
            }
        }
    }
}

/// Client libraries send PUBREC before the application has seen the message, and hand it over at PUBREL. A worker that
/// died in between used to lose its messages.
#[test]
fn qos_2_message_is_acked_only_at_pubcomp() {
    for version in Version::BOTH {
        let broker = with_prefetch();
        let persistent = |c: primer_harness::wire::Connect| c.clean(false).session_expiry(600);
        let mut first = Client::connect_with(broker.addr(), version, "first", persistent);
        first.manual_ack();
        first.subscribe(JOBS, 2);
        push(&broker, JOBS, &["a", "b"]);
        let had = first.recv_publishes(2);
        for message in &had {
            let pid = message.pid.expect("QoS 2");
            first.send_ack(Ack::Pubrec, pid);
            first.await_ack(Ack::Pubrel, pid);
        }
        first.send_ack(Ack::Pubcomp, had[0].pid.expect("QoS 2"));
        first.ping();
        assert_eq!(first.unsubscribe(JOBS), 0, "unsubscribing must succeed with messages in flight");
        let mut second = worker(&broker, Version::V5, "second", JOBS, 2);
        second.expect_no_publish(SILENCE / 2);
        first.abort();
        assert_eq!(second.recv().text(), "b");
        second.expect_no_publish(SILENCE / 2);
        let mut first = Client::connect_with(broker.addr(), version, "first", persistent);
        assert!(first.session_present());
        first.expect_no_publish(SILENCE / 2);
    }
}

/// Regression: a client that unsubscribed and disconnected with unacknowledged messages held them until its session
/// ended.
#[test]
fn disconnect_after_unsubscribe_requeues_messages() {
    let broker = Broker::start();
    let mut first = Client::v5_with(broker.addr(), "first", |c| c.clean(false).session_expiry(600));
    first.manual_ack();
    first.subscribe(JOBS, 1);
    push(&broker, JOBS, &["a"]);
    first.recv();
    first.unsubscribe(JOBS);
    first.abort();
    let mut second = worker(&broker, Version::V5, "second", JOBS, 1);
    assert_eq!(second.recv().text(), "a");
}

/// A disconnected session holds no queue messages. They go to other consumers.
#[test]
fn offline_session_holds_no_queue_messages() {
    let broker = Broker::start();
    let persistent = |c: primer_harness::wire::Connect| c.clean(false).session_expiry(600);
    let mut first = Client::v5_with(broker.addr(), "first", persistent);
    first.manual_ack();
    first.subscribe(JOBS, 1);
    push(&broker, JOBS, &["a"]);
    assert_eq!(first.recv().text(), "a");
    first.abort();
    let _line = broker.wait_for_line("Client first disconnected");
    push(&broker, JOBS, &["b"]);
    let mut second = worker(&broker, Version::V5, "second", JOBS, 1);
    let again = second.recv();
    second.ack(&again);
    let taken = second.recv();
    assert_eq!([again.text(), taken.text()], ["a", "b"]);
    // The first client reconnects with its subscription intact, and receives new messages.
    let mut first = Client::v5_with(broker.addr(), "first", persistent);
    assert!(first.session_present());
    first.expect_no_publish(SILENCE);
    second.ack(&taken);
    second.disconnect();
    push(&broker, JOBS, &["c"]);
    assert_eq!(first.recv().text(), "c");
}

/// An error code in PUBACK or PUBREC causes a redelivery, and the message eventually becomes a dead letter.
#[test]
fn message_is_dead_lettered_after_max_deliveries() {
    for qos in 1..=2 {
        let broker = Broker::start();
        against(&broker, "queue create jobs --retry-delay 0").text();
        let mut client = worker(&broker, Version::V5, "worker", JOBS, qos);
        push(&broker, JOBS, &["poison"]);
        let kind = if qos == 1 { Ack::Puback } else { Ack::Pubrec };
        for attempt in 1..=20 {
            let message = client.recv();
            let wanted = (attempt > 1).then(|| attempt.to_string());
            assert_eq!(user(&message, "primer-attempt"), wanted.as_deref());
            client.send(&ack_with(kind, message.pid.expect("QoS 1 and 2 messages have a packet ID"), FAILED, None));
        }
        client.expect_no_publish(SILENCE);
        let mut dead = worker(&broker, Version::V5, "dead", "$dead/jobs", qos);
        let letter = dead.recv();
        assert_eq!((letter.text(), &*letter.topic), ("poison".to_owned(), "$dead/jobs"));
        assert_eq!(user(&letter, "primer-topic"), Some(JOBS));
        let properties = ["primer-dead-reason", "primer-dead-queue", "primer-dead-group", "primer-dead-deliveries"]
            .map(|name| user(&letter, name).expect("missing dead-letter property"));
        assert_eq!(properties, ["max_deliveries", "jobs", "default", "20"]);
    }
}

#[test]
fn each_group_receives_all_messages_split_among_members() {
    let broker = with_prefetch();
    let mut a = ["a1", "a2"].map(|id| worker(&broker, Version::V5, id, "$share/a/$queue/jobs", 1));
    let mut b = worker(&broker, Version::V311, "b", "$share/b/$queue/jobs", 1);
    let all: Vec<String> = (0..10).map(|n| n.to_string()).collect();
    push(&broker, JOBS, &all.iter().map(String::as_str).collect::<Vec<_>>());
    let of_a: Vec<Vec<String>> = a.iter_mut().map(|client| payloads(&client.recv_publishes(5))).collect();
    assert_eq!(of_a.concat().into_iter().collect::<BTreeSet<_>>(), all.iter().cloned().collect());
    assert_eq!(payloads(&b.recv_publishes(10)), all);
}

/// A queue never has more messages in flight than the client's Receive Maximum. Other consumers receive the rest.
#[test]
fn receive_maximum_limits_prefetch() {
    let broker = with_prefetch();
    let mut slow = Client::v5_with(broker.addr(), "slow", |c| c.props(&[prop::receive_maximum(2)]));
    slow.manual_ack();
    slow.subscribe(JOBS, 1);
    push(&broker, JOBS, &["1", "2", "3", "4", "5"]);
    let had = slow.recv_publishes(2);
    slow.expect_no_publish(SILENCE);
    let mut fast = worker(&broker, Version::V5, "fast", JOBS, 1);
    assert_eq!(payloads(&fast.recv_publishes(3)), ["3", "4", "5"], "messages must not wait for the slow consumer");
    push(&broker, JOBS, &["6"]);
    assert_eq!(fast.recv().text(), "6");
    assert_eq!(fast.unsubscribe(JOBS), 0);
    push(&broker, JOBS, &["7", "8"]);
    slow.ack(&had[0]);
    assert_eq!(slow.recv().text(), "7", "the ack must free one slot");
    slow.expect_no_publish(SILENCE);
}

/// Queue and topic messages share one session, one window and one sequence of packet identifiers.
#[test]
fn queues_and_topics_share_a_session() {
    let broker = with_prefetch();
    let mut client = worker(&broker, Version::V5, "both", JOBS, 1);
    client.subscribe("plain/#", 2);
    push(&broker, JOBS, &["a", "b"]);
    push(&broker, "plain/x", &["c"]);
    push(&broker, "$queue/more", &["d"]);
    client.subscribe_with(&[("$queue/more", 1)], &[prop::subscription_identifier(7)]);
    let messages = client.recv_publishes(4);
    let pids: BTreeSet<_> = messages.iter().map(|message| message.pid).collect();
    assert_eq!((pids.len(), payloads(&messages).len()), (4, 4));
    let more = messages.iter().find(|message| message.text() == "d").expect("it came");
    assert_eq!(prop::number(&more.props, prop::SUBSCRIPTION_IDENTIFIER), Some(7));
    assert_eq!(client.unsubscribe(JOBS), 0);
    assert_eq!(client.unsubscribe(JOBS), 0x11, "the subscription must already be removed");
    push(&broker, JOBS, &["e"]);
    client.expect_no_publish(SILENCE);
    // Messages delivered before the unsubscribe may still be acknowledged.
    messages.iter().filter(|message| message.topic == JOBS).for_each(|message| client.ack(message));
    client.ping();
    let mut other = worker(&broker, Version::V5, "other", JOBS, 1);
    assert_eq!(other.recv().text(), "e");
    other.expect_no_publish(SILENCE);
}

#[test]
fn invalid_queue_filters_are_rejected() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "wrong");
    for filter in ["$queue/", "$share/g/$queue/a/+/#", "$share/g/$queue/a//b", "$dead/a/+", "$browse/a/from/x"] {
        assert_eq!(client.subscribe(filter, 1), 0x8f, "{filter}");
    }
    let mut old = Client::v311(broker.addr(), "wrong-old");
    assert_eq!(old.subscribe("$queue/", 1), 0x80);
}
