//! Publishes that arrive in a single read: the broker batches those with the same topic and QoS, transparently to
//! clients.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use primer_harness::{
    Broker, Client, Prop, Publish, TIMEOUT, Version,
    wire::{Packet, prop, publish},
};

use crate::v5::fixture::{NO_LOCAL, durable, durable_manual, unique};

/// Returns QoS 1 publishes to a topic, numbered from 1. Each number is both the packet identifier and the payload.
fn burst(topic: &str, count: u16) -> Vec<u8> {
    (1..=count).flat_map(|n| publish(Version::V5, topic, n.to_string().as_bytes()).qos(1, n).build()).collect()
}

/// Returns the reason codes of the next acknowledgments, which arrive in publish order.
#[track_caller]
fn answers(client: &mut Client, count: u16) -> Vec<u8> {
    let answer = |n| match client.await_other(|packet| matches!(packet, Packet::Ack { .. })) {
        Packet::Ack { pid, reason, .. } if pid == n => reason,
        other => panic!("expected an ack for publish {n}, received {other:02x?}"),
    };
    (1..=count).map(answer).collect()
}

fn numbers(messages: &[Publish]) -> Vec<u16> {
    messages.iter().map(|message| message.text().parse().expect("a number")).collect()
}

/// One queue fills up midway: earlier publishes are acknowledged and later ones rejected, each individually. Other
/// subscribers receive all the accepted ones.
#[test]
fn each_publish_in_burst_is_acked_individually() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_messages=10", "--set", "sessions.overflow=reject"]);
    let mut offline = durable(broker.addr(), "away");
    offline.subscribe("t", 1);
    offline.disconnect();
    let mut live = Client::v5(broker.addr(), "live");
    live.subscribe("t", 0);
    let mut publisher = Client::v5(broker.addr(), "pub");
    publisher.send(&burst("t", 30));
    assert_eq!(answers(&mut publisher, 30), [vec![0; 10], vec![0x97; 20]].concat());
    assert_eq!(numbers(&live.recv_publishes(10)), (1..=10).collect::<Vec<_>>());
    live.expect_no_publish_before_ping();
    let mut offline = durable(broker.addr(), "away");
    assert_eq!(numbers(&offline.recv_publishes(10)), (1..=10).collect::<Vec<_>>());
    offline.expect_no_publish_before_ping();
}

/// With no subscribers, or only the publisher itself with No Local, every publish in the burst gets 0x10.
#[test]
fn each_unmatched_publish_in_burst_gets_0x10() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), &unique("burst-nobody"));
    publisher.send(&burst("burst/nobody", 20));
    assert_eq!(answers(&mut publisher, 20), [0x10; 20]);
    publisher.subscribe("burst/nobody", 1 | NO_LOCAL);
    publisher.send(&burst("burst/nobody", 20));
    assert_eq!(answers(&mut publisher, 20), [0x10; 20]);
    publisher.expect_no_publish_before_ping();
}

/// Regression: a whole burst was queued before any of it was sent, so its first messages were dropped even though the
/// client's window was open.
#[test]
fn burst_that_fits_window_is_not_trimmed() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_messages=10"]);
    let mut subscriber = Client::v5(broker.addr(), "sub");
    subscriber.manual_ack();
    subscriber.subscribe("t", 1);
    let mut publisher = Client::v5(broker.addr(), "pub");
    publisher.send(&burst("t", 30));
    let accepted: Vec<u16> =
        (1..).zip(answers(&mut publisher, 30)).filter(|(_, code)| *code == 0).map(|(n, _)| n).collect();
    let got = numbers(&subscriber.recv_publishes(accepted.len()));
    assert_eq!(got, accepted, "acknowledged messages were dropped although they could have been sent");
    subscriber.expect_no_publish_before_ping();
}

const TOPICS: [&str; 2] = ["burst/whole/a-topic", "burst/whole/b-topic"];

/// The payloads for each topic and QoS, in order.
type Payloads = BTreeMap<(String, u8), Vec<Vec<u8>>>;

/// Returns the topic index and QoS of the message with this number.
fn kind(number: usize) -> (usize, u8) {
    (number / 7 % 2, u8::try_from(number / 3 % 3).expect("the value is 0 to 2"))
}

/// Returns publishes with varied sizes, QoS levels and properties, alternating between two topics by name and by alias.
fn mixed(count: usize, large: usize) -> (Vec<u8>, Payloads) {
    let mut bytes = Vec::new();
    let mut sent = Payloads::new();
    let mut pid = 0;
    let mut known = [false; 2];
    for number in 0..count {
        let (topic_index, qos) = kind(number);
        let mut payload = format!("{number}:").into_bytes();
        let size = match number % 97 {
            50 => large,
            51 => 2_100,
            other => other,
        };
        payload.resize(payload.len().max(size), b'.');
        let mut packet = publish(Version::V5, TOPICS[topic_index], &payload);
        if number % 5 == 1 {
            packet = packet.props(&[prop::user_property("n", &number.to_string())]);
        }
        if number % 11 == 2 {
            packet = packet.props(&[prop::message_expiry_interval(1000)]);
        }
        if number % 4 > 1 {
            packet = packet.props(&[prop::topic_alias(u16::try_from(topic_index + 1).expect("the alias is 1 or 2"))]);
            if std::mem::replace(&mut known[topic_index], true) && number % 4 == 3 {
                packet.topic.clear();
            }
        }
        if qos > 0 {
            pid += 1;
            packet = packet.qos(qos, pid);
        }
        bytes.extend(packet.build());
        sent.entry((TOPICS[topic_index].to_owned(), qos)).or_default().push(payload);
    }
    (bytes, sent)
}

/// Connects five subscribers to both topics: one with 3.1.1, one at QoS 0, one with defaults, one with an alias, and
/// one with overlapping filters.
fn readers(broker: &Broker, id: &str) -> [Client; 5] {
    let mut readers = [
        Client::v311(broker.addr(), &format!("{id}-0")),
        Client::v5(broker.addr(), &format!("{id}-1")),
        Client::v5(broker.addr(), &format!("{id}-2")),
        Client::v5_with(broker.addr(), &format!("{id}-3"), |c| c.props(&[prop::topic_alias_maximum(1)])),
        Client::v5(broker.addr(), &format!("{id}-4")),
    ];
    for (reader, qos) in readers.iter_mut().zip([2, 0, 2, 2]) {
        reader.subscribe("burst/whole/+", qos);
    }
    readers[4].subscribe_with(&[("burst/whole/+", 1)], &[prop::subscription_identifier(5)]);
    readers[4].subscribe_with(&[(TOPICS[0], 2)], &[prop::subscription_identifier(6)]);
    readers
}

/// Asserts that a message has its publish's properties, plus those that its subscription adds.
#[track_caller]
fn assert_message_intact(reader: usize, message: &Publish, number: usize) {
    let (topic_index, published) = kind(number);
    let granted = [2, 0, 2, 2, if topic_index == 0 { 2 } else { 1 }][reader];
    assert_eq!(
        (message.topic.as_str(), message.qos),
        (TOPICS[topic_index], published.min(granted)),
        "message {number}"
    );
    let has = |wanted: &Prop| message.props.contains(wanted);
    let user = prop::user_property("n", &number.to_string());
    assert_eq!(has(&user), reader > 0 && number % 5 == 1, "message {number}: {:?}", message.props);
    let expires = message.props.iter().any(|prop| prop.id == prop::message_expiry_interval(1).id);
    assert_eq!(expires, reader > 0 && number % 11 == 2, "message {number}: {:?}", message.props);
    for (id, is_expected) in [(5, reader == 4), (6, reader == 4 && topic_index == 0)] {
        assert_eq!(has(&prop::subscription_identifier(id)), is_expected, "message {number}");
    }
}

/// However a burst is batched and split, each subscriber receives each message once, intact, and in order per topic and
/// QoS.
#[test]
fn batched_routing_is_transparent_to_subscribers() {
    let broker = Broker::start();
    for (chunk, count, large) in [(1, 60, 99), (13, 400, 99), (1400, 400, 80_000), (70_000, 400, 80_000)] {
        let id = unique("burst-whole");
        let mut readers = readers(&broker, &id);
        let (bytes, sent) = mixed(count, large);
        let mut publisher = Client::v5(broker.addr(), &format!("{id}-pub"));
        bytes.chunks(chunk).for_each(|chunk| publisher.send(chunk));
        for (reader, client) in readers.iter_mut().enumerate() {
            let mut got = Payloads::new();
            let mut alias = String::new();
            for mut message in client.recv_publishes(count) {
                if message.topic.is_empty() {
                    message.topic.clone_from(&alias);
                } else if message.props.contains(&prop::topic_alias(1)) {
                    alias.clone_from(&message.topic);
                }
                let text = message.text();
                let number = text.split_once(':').and_then(|(number, _)| number.parse().ok()).expect("a number");
                assert_message_intact(reader, &message, number);
                got.entry((message.topic, kind(number).1)).or_default().push(message.payload);
            }
            client.expect_no_publish_before_ping();
            assert!(got == sent, "reader {reader}, chunks of {chunk} bytes: wrong messages or wrong order");
        }
    }
}

/// The group's members have small windows, and one of them disconnects midway, ending its session. No message is lost.
#[test]
fn share_group_loses_nothing_when_member_leaves_mid_burst() {
    let broker = Broker::start();
    let mut members: Vec<Client> = (0..3)
        .map(|n| {
            let id = format!("burst-share-{n}");
            let mut client = Client::v5_with(broker.addr(), &id, |c| c.props(&[prop::receive_maximum(5)]));
            client.manual_ack();
            client.subscribe("$share/g/burst/share", 1);
            client
        })
        .collect();
    let mut publisher = Client::v5(broker.addr(), "burst-share-pub");
    publisher.send(&burst("burst/share", 300));
    let leaving = members.pop().expect("three");
    leaving.abort_rst();
    assert_eq!(answers(&mut publisher, 300), [0; 300]);
    let mut got = Vec::new();
    let deadline = Instant::now() + TIMEOUT;
    while got.len() < 300 && Instant::now() < deadline {
        for member in &mut members {
            while let Some(message) = member.recv_publish(Duration::from_millis(5)) {
                member.ack(&message);
                got.push(message);
            }
        }
    }
    members.iter_mut().for_each(Client::expect_no_publish_before_ping);
    let mut got = numbers(&got);
    got.sort_unstable();
    assert_eq!(got, (1..=300).collect::<Vec<_>>());
}

/// A session that is taken over repeatedly during bursts receives every message, with first deliveries in order.
#[test]
fn takeover_during_bursts_preserves_messages_and_order() {
    let broker = Broker::start();
    let mut subscriber = durable(broker.addr(), "burst-over");
    subscriber.subscribe("burst/over", 1);
    let mut publisher = Client::v5(broker.addr(), "burst-over-pub");
    let mut seen: Vec<u32> = Vec::new();
    for round in 0..20_u32 {
        let bytes: Vec<u8> = (1..=200_u16)
            .flat_map(|n| {
                let number = round * 200 + u32::from(n);
                publish(Version::V5, "burst/over", number.to_string().as_bytes()).qos(1, n).build()
            })
            .collect();
        publisher.send(&bytes);
        for _ in 0..50 {
            seen.push(subscriber.recv().text().parse().expect("a number"));
        }
        subscriber = durable_manual(broker.addr(), "burst-over");
        subscriber.recv();
        subscriber = durable(broker.addr(), "burst-over");
        assert_eq!(answers(&mut publisher, 200), [0; 200]);
    }
    while seen.last() != Some(&4000) {
        seen.push(subscriber.recv().text().parse().expect("a number"));
    }
    let mut next = 1;
    for number in seen {
        assert!(number <= next, "received {number} before {next}");
        next = next.max(number + 1);
    }
}
