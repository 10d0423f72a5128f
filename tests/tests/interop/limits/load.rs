//! A hundred thousand retained messages, and their effect on other clients.

use std::collections::HashSet;
use std::time::Duration;

use primer_harness::wire;
use primer_harness::{Broker, Client, TIMEOUT, Version};

use super::longest_stall_during;

const TOPICS: usize = 100_000;

/// The most CPU time that the broker may use while another client waits for a response.
const STALL_MAX: Duration = Duration::from_secs(1);

/// Publishes a retained message to each of `topics` topics, starting at `kept/0/0`.
fn publish_retained(client: &mut Client, topics: usize) {
    for block in (0..topics).collect::<Vec<_>>().chunks(1000) {
        let bytes: Vec<u8> = block
            .iter()
            .flat_map(|number| {
                let topic = format!("kept/{}/{number}", number % 100);
                let packet = wire::publish(Version::V5, &topic, number.to_string().as_bytes()).retain();
                if number % 2 == 0 { packet.build() } else { packet.qos(1, (number % 1000) as u16 + 1).build() }
            })
            .collect();
        client.send(&bytes);
        for _ in 0..block.len() / 2 {
            let answer = client.recv_other(TIMEOUT).expect("a PUBACK");
            assert!(answer.reason().is_some_and(|reason| reason < 0x80), "{answer:?}");
        }
    }
    client.ping();
}

fn receive_each_once(client: &mut Client, what: &str) {
    let mut seen = HashSet::new();
    while seen.len() < TOPICS {
        let Some(message) = client.recv_publish(TIMEOUT) else {
            panic!("{what}: received only {} of {TOPICS} retained messages", seen.len());
        };
        if message.topic.starts_with("stall/") {
            continue; // from the client that measures
        }
        assert!(message.retain, "{what}: {}", message.topic);
        assert!(message.topic.ends_with(&format!("/{}", message.text())), "{what}: {}", message.topic);
        assert!(seen.insert(message.topic.clone()), "{what}: received {} twice", message.topic);
    }
    client.ping();
    while let Some(message) = client.recv_publish(Duration::ZERO) {
        assert!(message.topic.starts_with("stall/"), "{what}: unexpected extra message on {}", message.topic);
    }
}

#[test]
#[ignore = "slow"]
fn many_retained_messages_arrive_once_without_stalling_others() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let ((), stall) = longest_stall_during(&broker, "early", || publish_retained(&mut publisher, TOPICS));
    assert!(stall < STALL_MAX, "another client waited for {stall:?} of CPU time during publishing");
    for qos in [0, 1] {
        let what = format!("QoS {qos}");
        let mut subscriber = Client::v5(broker.addr(), "taker");
        let ((), stall) = longest_stall_during(&broker, "meanwhile", || {
            assert_eq!(subscriber.subscribe("#", qos), qos);
            receive_each_once(&mut subscriber, &what);
        });
        assert!(stall < STALL_MAX, "{what}: another client waited for {stall:?} of CPU time");
    }
}

#[test]
#[ignore = "slow"]
fn unread_retained_messages_do_not_stall_other_clients() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publish_retained(&mut publisher, TOPICS / 4);
    let mut deaf: Vec<Client> = (0..8)
        .map(|number| {
            let mut client = Client::v5(broker.addr(), &format!("deaf-{number}"));
            client.send(&wire::subscribe(Version::V5, 1, &[("#", 1), ("+/+/+", 1), ("kept/#", 0)]));
            client
        })
        .collect();
    let ((), stall) = longest_stall_during(&broker, "meanwhile", || {
        for number in 0..200 {
            publisher.publish_retained(&format!("kept/{number}/{number}"), "newer", 1);
        }
        std::thread::sleep(Duration::from_millis(500));
    });
    assert!(stall < STALL_MAX, "another client waited for {stall:?} of CPU time");
    // If a message is replaced in the meantime, its old version may arrive first, but the new version must arrive last.
    let reader = deaf.last_mut().expect("eight clients");
    let mut last = None;
    let mut wait = TIMEOUT;
    while let Some(message) = reader.recv_publish(wait) {
        if message.topic == "kept/7/7" {
            if message.text() == "newer" {
                wait = Duration::from_secs(1);
            }
            last = Some(message.text());
        }
    }
    assert_eq!(last.as_deref(), Some("newer"));
}
